//! Groups of rules that [random programs](crate::program) rarely form by chance. `{a|b}` stands for one of its parts.

use anabranch_verifier::random::Rng;

/// The relations that a group needs, and its rules.
pub type Idiom = (&'static [&'static str], &'static str);

pub const IDIOMS: &[Idiom] = &[
    // A table that only an earlier version wrote.
    (
        &["archive", "swap"],
        "reply swap(r, {archive[j, k]|archive[k, j]|data[k].or(archive[j, k])|archive[1, k]}.unwrap_or(0)) <~ swap(r, k, j);",
    ),
    (&["archive", "get"], "reply get(r, {count(j)|max(v)}) <~ get(r, k), archive({j, k|k, j}, v);"),
    // A computed column that older rows lack.
    (
        &["zone", "get"],
        "zone(k, {k / 2|k % 2|k}) <+ put(_, k, _);\nreply get(r, {count|max}(j)) <~ get(r, k), zone(j, k);",
    ),
    // A column whose name says nothing about its content.
    (
        &["links", "swap", "get"],
        "links({j, k|k, j}) <= swap(_, k, j);\nreply swap(r, 0) <~ swap(r, ..);\nreply get(r, count(j)) <~ get(r, k), links({j, k|k, j});",
    ),
    // A table that no rule reads.
    (
        &["links", "set"],
        "links({v, k|k, v}) <= put(_, k, v);\nlinks({v, _|_, v|..}) <- set(_, v);\nreply set(r, 0) <~ set(r, _);",
    ),
    // Arithmetic on a total, on a copy, on a lookup, and on signed numbers.
    (
        &["total", "summary", "all"],
        "total(n + {count()|sum(v % 3)}) <+ put(_, _, v), total(n);\nsummary({6 / n|4 - n|n % (n / 2)|n}) <= total(n);\n\
         reply all(r, summary[].unwrap_or(0)) <~ all(r);",
    ),
    (
        &["top", "peak", "data", "all"],
        "top(n + 1) <= all(_), old top(n);\nreply all(r, 0) <~ all(r);\ndata(k, n) <+ put(_, k, _), top(n), !data(k, _);\n\
         peak(k, n) <= new top(n), data(k, v), if {10 / (n - v) < 6|n % (n - v) == 0|n > v};",
    ),
    (
        &["hint", "total", "open", "level", "peak", "all"],
        "open(r, k) <= put(r, k, _);\nlevel(k, count(r)) <= open(r, k);\nhint(k) @ me <~ put(_, k, _), open(_, k);\n\
         total(max(v)) <+ hint(v);\nreply all(r, 0) <~ all(r);\n\
         peak(k, v) <= all(_), total(k), if k > 0, let v = {9 / |9 % |}level[k].unwrap_or(0), open(_, k);",
    ),
    (
        &["book", "cents", "summary", "all"],
        "cents(k, max(s)) <+ book(_, k, s);\nreply book(r, 0) <~ book(r, ..);\n\
         summary(sum({s as u64|s.unsigned_abs() as u64|(s / 2) as u64})) <= cents(_, s);\n\
         reply all(r, summary[].unwrap_or(0)) <~ all(r);",
    ),
    // An alarm about two tables that change in different ticks.
    (
        &["touched", "later", "pairs", "member"],
        "touched(k, v) <= put(_, k, v);\nlater(k) {<+|<+|<=} put(_, k, _);\npairs(k, v) <= touched(k, v);\nmember(k) <= later(k);\n\
         view alarm(why: String);\nalarm(String::from(\"look\")) <= {pairs(k, _), !member(k)|member(k), !pairs(k, _)};",
    ),
];

/// Replaces each `{a|b}` by one of its parts.
pub fn choose(rules: &str, rng: &mut Rng) -> String {
    let pieces = rules.split(['{', '}']).enumerate();
    pieces
        .map(|(at, piece)| if at % 2 == 0 { piece } else { *rng.pick(&Vec::from_iter(piece.split('|'))) })
        .collect()
}
