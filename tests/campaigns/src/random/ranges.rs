//! Random programs whose rules read ranges and pages, as text.
//!
//! Each message inserts or deletes several rows, so that ranges are longer than pages although domains are tiny.

use super::Rng;

const START: &str = "protocol random;
role node;
param limit: u64 = 2;
message put(a: u64, b: u64, s: String) to node;
message take(a: u64, b: u64) to node;
message ask(x: u64, y: u64, p: String, o: Option<u64>, n: u64) to node;
at node {
    event row(a: u64, b: u64, s: String);
    row(a, b + i, format!(\"{s}{}\", (a + i) % 3)) <= put(a, b, s), for i in 0..4u64;
    table set(a: u64, b: u64, s: String);
    set(a, b, s) <= row(a, b, s);
    set(a, b + 1, _) <- take(a, b);
    set(a, _, _) <- take(a, 0);
    table by_text(a: u64, s: String => b: u64);
    by_text(a, s, max(b)) <+ row(a, b, s);
    by_text(a, s, _) <- take(a, b), by_text(a, s, b);
    table by_number(a: u64, b: u64 => s: Max<String>);
    by_number(a, b, s) <= row(a, b, s);
    by_number(a, b + 2, _) <- take(a, b);
    view visible(a, b, s) <= set(a, b, s), !by_text(a, s, b);
    view first(a, b => min(s)) <= set(a, b, s);
    view few(a => least(b + 1, s)) <= set(a, b, s);
    event pairs(b, c) <= ask(x, y, ..), set(x, b, _), if b > y, old set(x, c, _), if c < b;
    view last(greatest(limit, (b, s))) <= visible(_, b, s);
";

const RELATIONS: [&str; 5] =
    ["set(A, b, s)", "by_text(A, s, b)", "by_number(A, b, s)", "visible(A, b, s)", "first(A, b, s)"];

/// Conditions on a row's `b` and `s`. Most are bounds, and the others only resemble them.
const CONDITIONS: [&str; 27] = [
    "if b > y",
    "if b >= y + 1",
    "if y + limit >= b",
    "if b < 4 && y < b",
    "if b <= 4 / y",
    "if y > 0 && b >= y - 1",
    "if (y..y + 3).contains(&b)",
    "if (1..=y).contains(&b)",
    "if Some(b) > o",
    "if o.is_none() || Some(b) < o",
    "if b > y || n == 0",
    "if (b, s) > (y, p)",
    "if (s, b) <= (p, y)",
    "if s > p",
    "if s <= p",
    "if s.as_str() < \"bc\"",
    "if s.starts_with(&p)",
    "if s.starts_with(p.as_str()) && b > 0",
    "if s.starts_with(\"b\")",
    "if p.starts_with(&s)",
    "if b > y || b == 0",
    "if !(b > y)",
    "if b % 2 < y",
    "if b > s.len() as u64",
    "!set(y, b, _)",
    "for j in 0..b % 3",
    "set(x, c, _), if c > b",
];

const HEADS: [&str; 16] = [
    "b, s",
    "count()",
    "collect(b)",
    "min(b)",
    "max(s)",
    "max(b => s)",
    "least(n, b)",
    "least(n, s)",
    "least(2, (b, s))",
    "least(n + 1, (x, s, b))",
    "least(b, s)",
    "greatest(n, b)",
    "greatest(limit, (s, b % 2))",
    "greatest(n as i64 - 1, (b, s))",
    "b, greatest(n, s)",
    "least(n, b), count()",
];

/// A random program.
pub fn program(seed: u64) -> String {
    let mut rng = Rng::part(seed, 15);
    let mut text = START.to_owned();
    for rule in 0..24 {
        let (head, version) = (*rng.pick(&HEADS), if rng.percent(25) { "old " } else { "" });
        let atom = rng.pick(&RELATIONS).replace('A', rng.pick(&["x", "x", "1", "_"]));
        let conditions = String::from_iter((0..rng.below(4)).flat_map(|_| [", ", *rng.pick(&CONDITIONS)]));
        // Without all of the message's columns, several messages may contribute to a group.
        let group = rng.pick(&["x, y, p, o, n", "x"]);
        text += &format!(
            "    event e{rule}({group}, {head}) <= ask(x, y, p, o, n), {version}{atom}{conditions};\n"
        );
    }
    text + "}\n"
}
