use super::{Closed, Items};
use anabranch_core::node::{Env, Layout, Leaves, NodePosition};
use anabranch_core::value::Value;
use anabranch_lang::ir::{Head, Protocol};
use std::collections::BTreeMap;

/// Typical helper functions that users write beside their protocols.
const AROUND: &str = r#"
    pub enum Op { Deposit, Hold, Transfer(String) }
    impl Op {
        pub fn by(&self, n: i64) -> i64 {
            match self { Op::Deposit => n, Op::Hold | Op::Transfer(_) => -n }
        }
    }
    pub struct Lease { pub job: u64, pub token: u64 }
    /// Assigns a range of positions to waiting requests.
    pub fn allot<R: Clone>(wants: &[(R, u64)], mut from: u64, to: u64) -> Vec<(R, u64)> {
        let mut given = Vec::new();
        for (req, n) in wants {
            let end = to.min(from.saturating_add(*n));
            given.extend((from..end).map(|pos| (req.clone(), pos)));
            from = end;
        }
        given
    }
    pub fn fits(n: u64, free: Option<u64>) -> Option<u64> {
        let Some(free) = free else { return None };
        if n == 0 { return Some(0); }
        (n <= free).then_some(n)
    }
    const LIMIT: u64 = 3;
    pub fn elsewhere(n: u64) -> u64 { some_crate::hash(n) }
"#;

macro_rules! also_as_text {
    ($($item:item)*) => {
        $($item)*
        const COMPILED: &str = stringify!($($item)*);
    };
}

also_as_text! {
    #[derive(Default)]
    enum Phase { Paid { second: u64, first: u64 }, #[default] Open }
    #[derive(Default)]
    struct Order { cents: u64, phase: Phase }
    impl Phase {
        const FEE: u64 = 7;
        fn of(n: u64) -> Self {
            use Phase::*;
            if n > 3 { Paid { first: 1, second: n } } else { Open }
        }
        fn first(&self) -> u64 {
            use Phase::Open;
            match self { Self::Paid { first, second } => first + second / 2, Open => Self::FEE }
        }
    }
    fn price(n: u64) -> Result<u64, u8> {
        assert!(n != 1);
        let cents = n.checked_mul(60).ok_or(1)?;
        Ok(Some(cents).and_then(|c| Some(c.checked_sub(200)? / 2)).unwrap_or(5))
    }
    fn pairs(n: u64) -> Vec<(u64, u64)> {
        vec![(3, 1), (n % 5, 2), (0, 3), (3, 4), (3, 4), (1, 5)]
    }
    fn digits(all: Vec<(u64, u64)>) -> u64 {
        all.iter().fold(0, |sum, (a, b)| sum * 100 + a * 10 + b)
    }
    fn by_order(n: u64) -> u64 {
        let mut all = pairs(n);
        all.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| (a.1 % 2).cmp(&(b.1 % 2)).reverse()));
        all.dedup();
        all.truncate(4);
        digits(all)
    }
    fn by_key(n: u64) -> u64 {
        let mut all = pairs(n);
        all.sort_by_key(|(a, b)| (std::cmp::Reverse(*a), b % 2));
        all.retain(|pair| pair.1 != 5);
        all.reverse();
        digits(all)
    }
    fn words(n: u64) -> String {
        let mut all: Vec<String> = format!(" c  {n} a:b ").split_whitespace().map(String::from).collect();
        all.sort();
        all.join("-").replace(':', "--")
    }
}

fn program(e: &str) -> Protocol {
    let text = format!(
        "protocol p; role n; request ask(x: u64) -> (y: u64) at n; at n {{ table t(k: u64 => v: u64); event e(r: Req, y: u64); \
         e(r, 0) <= ask(r, _); reply ask(r, {e}) <~ ask(r, x); }}"
    );
    let parsed = anabranch_lang::parse_str(&text);
    parsed.protocol.unwrap_or_else(|| panic!("{e}: {:?}", parsed.diagnostics))
}

/// Evaluates an expression over `x` under the given reading.
fn value(e: &str, x: u64, reading: u64) -> Value {
    let protocol = program(e);
    let items = Items::of_file(&[AROUND, COMPILED].concat());
    Closed::learn(&protocol, &items);
    let closed = Closed::with_symbols(&protocol, &items, reading);
    let position = NodePosition { role: 0, instance: 0, partition: 0 };
    let env = Env { layout: Layout::of(&[1]).into(), position, params: BTreeMap::new() };
    let Head::Reply { args, .. } = &protocol.rules[1].head else { panic!("the second rule answers") };
    let values: Vec<Value> = args[0].vars.iter().map(|_| Value::Int(i128::from(x))).collect();
    closed.eval(args[0].leaf.0, &values, &env).unwrap_or_else(|_| panic!("{e} has no value"))
}

#[track_caller]
fn gives(e: &str, x: u64, expected: i128) {
    for reading in 0..4 {
        assert_eq!(value(e, x, reading), Value::Int(expected), "{e} under reading {reading}");
    }
}

#[test]
fn functions_beside_a_program_are_run() {
    gives("allot(&[(7u64, x), (8u64, 9)], 1, 4).len() as u64", 2, 3);
    gives("allot(&[(7u64, x), (8u64, 9)], 1, 4)[2].0", 2, 8);
    gives("fits(x, Some(5)).unwrap_or(9)", 3, 3);
    gives("fits(x, Some(5)).unwrap_or(9)", 6, 9);
    gives("fits(x, None).unwrap_or(9)", 3, 9);
    gives("(Op::Transfer(String::from(\"a\")).by(x as i64) + 10) as u64", 3, 7);
    gives("Lease { job: x, token: 4 }.token", 3, 4);
    gives("if matches!(Op::Deposit, Op::Hold | Op::Transfer(_)) { 1 } else { 2 }", 3, 2);
    gives("format!(\"{x}-{}\", x).len() as u64", 3, 3);
    gives("{ let y = x + 1; match y { 4 if x == 3 => 1, _ => 2 } }", 3, 1);
    gives("vec![x, 1].iter().filter(|n| **n > 1).count() as u64", 3, 1);
}

/// Each expression is also compiled, and the results are compared.
#[test]
fn evaluation_matches_compiled_rust() {
    const LIMIT: u64 = 3;
    macro_rules! alike {
        ($x:ident: $($e:expr;)*) => {
            for $x in [0u64, 3, 300, u64::MAX] {
                $(gives(stringify!($e), $x, i128::from($e));)*
            }
        };
    }
    alike! { x:
        1 + u64::from(x > 2);
        u8::try_from(x).map_or(7, |n| n as u64);
        u64::from(matches!(x, LIMIT));
        u64::from(u8::try_from(x).map(|n| n / 2).unwrap_or(9));
        x.wrapping_mul(x);
        x.saturating_mul(x);
        x.checked_mul(x).unwrap_or(1);
        9u64.checked_div(x).unwrap_or(1);
        x.rem_euclid(7);
        (if x > 3 { None } else { Some(x) }).and_then(|n| n.checked_sub(1)).unwrap_or(9);
        [x, 1].iter().filter_map(|n| n.checked_sub(2)).count() as u64;
        u64::from(b"ab"[1]);
        Phase::of(x).first();
        Order { cents: x, ..Default::default() }.phase.first() + Order::default().cents;
        match price(x) { Ok(n) => n, Err(e) => e as u64 };
        std::cmp::max(x, 5);
        u64::from(" aB ".trim().to_lowercase() == "ab" && "aB".to_uppercase() == "AB");
        u64::from([5u64, 0].iter().any(|n| n - 1 > 0));
        by_order(x);
        by_key(x);
        pairs(x).iter().max_by_key(|pair| pair.0).map_or(0, |pair| pair.1);
        pairs(x).iter().min_by_key(|pair| pair.0).map_or(0, |pair| pair.1);
        digits([pairs(x), pairs(1)].concat().into_iter().skip_while(|p| p.0 > 2).take_while(|p| p.1 < 5).collect());
        u64::from(words(x) == format!("{x}-a--b-c"));
        words(x).split('-').nth(2).map_or(9, |word| word.len() as u64);
        words(x).split_once("--").and_then(|(a, _)| a.strip_prefix('3')).map_or(9, |rest| rest.len() as u64);
        match x.cmp(&3) { std::cmp::Ordering::Less => 1u64, std::cmp::Ordering::Equal => 2, _ => 3 };
    }
}

/// Equal arguments give equal results, and a condition is true in some readings and false in others.
#[test]
fn unknown_code_is_an_uninterpreted_function() {
    for e in [
        "elsewhere(x)",
        "unknown::hash(x)",
        "x.rotate_left(3)",
        "{ unsafe { f(x) } }",
        "unknown(format!(\"{x:04}\"))",
        "{ let mut n = 0u64; add(&mut n, x); n }",
    ] {
        let all: Vec<Value> = (0..8).map(|r| value(e, 1, r)).collect();
        assert_eq!(all, (0..8).map(|r| value(e, 1, r)).collect::<Vec<_>>(), "{e}");
        assert!(all.iter().any(|v| *v != all[0]), "{e} is one function only");
        assert!((0..8).any(|r| value(e, 1, r) != value(e, 2, r)), "{e} does not depend on its argument");
    }
    for e in [
        "u64::from(unknown(x))",
        "if unknown(x) { 1 } else { 0 }",
        "if let Some(_) = unknown(x) { 1 } else { 0 }",
    ] {
        let all: Vec<Value> = (0..8).map(|r| value(e, 1, r)).collect();
        assert!(
            e.starts_with("u64") || all.contains(&Value::Int(0)) && all.contains(&Value::Int(1)),
            "{e}: {all:?}"
        );
    }
    // The name of a variable does not matter.
    assert_eq!(value("{ let y = x; y.rotate_left(3) }", 1, 2), value("x.rotate_left(3)", 1, 2));
}
