//! Verification from source and compiled rules must agree on arithmetic: the same values, and the same errors.

use anabranch_core::data::Data;
use anabranch_core::node::{Env, Layout, Leaves, NodePosition};
use anabranch_core::value::Value;
use anabranch_lang::ir::{Head, Literal};
use anabranch_verifier::eval::ty::{Ty, Width};
use anabranch_verifier::eval::{Closed, Items};
use anabranch_verifier::random::Rng;
use std::collections::{BTreeMap, BTreeSet};

// A `match` selects the operation, because a rule for each would take long to compile. The cast to `u128` keeps
// different results of one type apart.
anabranch::protocol! {
    protocol numbers;
    role n;

    module common(ask: relation, T: type) {
        request ask(case: u32, a: T, b: T) -> (result: u128) at n;
        at n {
            reply ask(req, match case {
                    0 => (a + b) as u128,
                    1 => (a - b) as u128,
                    2 => (a * b) as u128,
                    3 => (a / b) as u128,
                    4 => (a % b) as u128,
                    5 => (a << b) as u128,
                    6 => (a >> b) as u128,
                    7 => (a << (b as i8)) as u128,
                    8 => (a & b) as u128,
                    9 => (a | b) as u128,
                    10 => (a ^ b) as u128,
                    11 => (!a) as u128,
                    12 => (a == b) as u128,
                    13 => (a != b) as u128,
                    14 => (a < b) as u128,
                    15 => (a <= b) as u128,
                    16 => (a > b) as u128,
                    17 => (a >= b) as u128,
                    18 => (a == T::MAX) as u128,
                    19 => (a == T::MIN) as u128,
                    20 => matches!(a, 1..) as u128,
                    21 => a.wrapping_add(b) as u128,
                    22 => a.wrapping_sub(b) as u128,
                    23 => a.wrapping_mul(b) as u128,
                    24 => a.saturating_add(b) as u128,
                    25 => a.saturating_sub(b) as u128,
                    26 => a.saturating_mul(b) as u128,
                    27 => a.div_euclid(b) as u128,
                    28 => a.rem_euclid(b) as u128,
                    29 => a.abs_diff(b) as u128,
                    30 => a.min(b) as u128,
                    31 => a.max(b) as u128,
                    32 => a.checked_add(b).unwrap_or(77) as u128,
                    33 => a.checked_sub(b).unwrap_or(77) as u128,
                    34 => a.checked_mul(b).unwrap_or(77) as u128,
                    35 => a.checked_div(b).unwrap_or(77) as u128,
                    36 => (a.abs_diff(b) + 1) as u128,
                    37 => a.pow(b as u32) as u128,
                    38 => a.clamp(b.min(1), b.max(1)) as u128,
                    39 => (a.cmp(&b) == std::cmp::Ordering::Less) as u128,
                    40 => (a.to_string() == format!("{b}")) as u128,
                    41 => a.to_string().len() as u128,
                    42 => (a as u8) as u128,
                    43 => (a as u16) as u128,
                    44 => (a as u32) as u128,
                    45 => (a as u64) as u128,
                    46 => (a as i8) as u128,
                    47 => (a as i16) as u128,
                    48 => (a as i32) as u128,
                    49 => (a as i64) as u128,
                    50 => (a as i128) as u128,
                    51 => u8::try_from(a).is_ok() as u128,
                    52 => u64::try_from(a).is_ok() as u128,
                    53 => u128::try_from(a).is_ok() as u128,
                    54 => i8::try_from(a).is_ok() as u128,
                    55 => i64::try_from(a).is_ok() as u128,
                    56 => i128::try_from(a).is_ok() as u128,
                    57 => ({ let mut x = a; x %= b; x <<= b; x }) as u128,
                    58 => ({ let mut x = a; x >>= b; x ^= a; x |= 1; x &= b; x }) as u128,
                    _ => 0,
                }) <~ ask(req, case, a, b);
        }
    }

    module signed(ask: relation, T: type) {
        request ask(case: u32, a: T, b: T) -> (result: u128) at n;
        at n {
            reply ask(req, match case {
                    0 => (-a) as u128,
                    1 => a.abs() as u128,
                    _ => 0,
                }) <~ ask(req, case, a, b);
        }
    }

    module unsigned(ask: relation, T: type, S: type) {
        request ask(case: u32, a: T, b: T) -> (result: u128) at n;
        at n {
            reply ask(req, match case {
                    0 => a.div_ceil(b) as u128,
                    1 => a.next_multiple_of(b) as u128,
                    2 => a.wrapping_add_signed(b as S) as u128,
                    3 => a.saturating_add_signed(b as S) as u128,
                    4 => a.checked_add_signed(b as S).unwrap_or(77) as u128,
                    _ => 0,
                }) <~ ask(req, case, a, b);
        }
    }

    use module common(any_u8, u8) as cu8;
    use module common(any_i8, i8) as ci8;
    use module signed(only_i8, i8) as s8;
    use module unsigned(only_u8, u8, i8) as us8;
    use module common(any_u16, u16) as cu16;
    use module common(any_i16, i16) as ci16;
    use module signed(only_i16, i16) as s16;
    use module unsigned(only_u16, u16, i16) as us16;
    use module common(any_u32, u32) as cu32;
    use module common(any_i32, i32) as ci32;
    use module signed(only_i32, i32) as s32;
    use module unsigned(only_u32, u32, i32) as us32;
    use module common(any_u64, u64) as cu64;
    use module common(any_i64, i64) as ci64;
    use module signed(only_i64, i64) as s64;
    use module unsigned(only_u64, u64, i64) as us64;
    use module common(any_u128, u128) as cu128;
    use module common(any_i128, i128) as ci128;
    use module signed(only_i128, i128) as s128;
    use module unsigned(only_u128, u128, i128) as us128;
}

/// Truncates `bits` to an integer of the given width.
fn integer(bits: u128, width: Width) -> Value {
    let unused = 128 - u32::from(width.bits);
    match width.signed {
        true => Value::Int(((bits << unused) as i128) >> unused),
        false => ((bits << unused) >> unused).to_value(),
    }
}

/// Operands near zero, the type's limits, the longest shift and the largest square, plus a few random ones.
fn operands(width: Width, rng: &mut Rng) -> BTreeSet<Value> {
    let size = u32::from(width.bits);
    let edges: [u128; 5] = [0, 2, 1 << (size - 1), size.into(), 1 << (size / 2)];
    let near = edges.into_iter().flat_map(|edge| [edge.wrapping_sub(1), edge, edge + 1]);
    let random = (0..4).map(|_| (u128::from(rng.word()) << 64) | u128::from(rng.word()));
    near.chain([u128::MAX - 1]).chain(random).map(|bits| integer(bits, width)).collect()
}

#[test]
fn the_verifier_calculates_as_compiled_rules_do() {
    let compiled = numbers::protocol();
    let rules = anabranch_lang::reparse(compiled.text).expect("canonical text parses");
    let items = Items::of_file("");
    Closed::require_exact(&rules, &items).expect("every operation is built in");
    let source = Closed::with_symbols(&rules, &items, 0);
    let position = NodePosition { role: 0, instance: 0, partition: 0 };
    let env = Env { layout: Layout::of(&[1]).into(), position, params: BTreeMap::new() };
    let mut rng = Rng::new(81);
    let (mut values, mut errors, mut differences) = (0, 0, BTreeMap::new());
    assert_eq!(rules.rules.len(), 20, "two rules for each integer type");
    for rule in &rules.rules {
        let (Head::Reply { args, .. }, [Literal::Atom(ask)]) = (&rule.head, &rule.body[..]) else {
            panic!("each rule responds to a request")
        };
        let (expr, request) = (&args[0], rules.relation(ask.rel));
        let width = Ty::parse(&request.columns[2].ty, &rules).width().expect("an integer type");
        let operands = operands(width, &mut rng);
        let pairs = operands.iter().flat_map(|a| operands.iter().map(move |b| (a, b)));
        let cases = expr.tokens.stream().to_string().matches("=>").count();
        for (case, (a, b)) in pairs.flat_map(|pair| (0..cases).map(move |case| (case, pair))) {
            let variable = |name: &String| match name.as_str() {
                "a" => a.clone(),
                "b" => b.clone(),
                "case" => Value::Int(case as i128),
                other => panic!("unknown variable `{other}`"),
            };
            let given: Vec<Value> = expr.vars.iter().map(variable).collect();
            let expected = compiled.leaves().eval(expr.leaf.0, &given, &env);
            let found = source.eval(expr.leaf.0, &given, &env);
            values += usize::from(expected.is_ok());
            errors += usize::from(expected.is_err());
            if found != expected {
                let example = format!("a = {a:?}, b = {b:?}: compiled {expected:?}, from source {found:?}");
                differences.entry((&request.name, case)).or_insert(example);
            }
        }
    }
    assert!(differences.is_empty(), "by request and case: {differences:#?}");
    assert!(values > 100_000 && errors > 10_000, "{values} values, {errors} arithmetic errors");
}
