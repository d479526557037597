//! Mutants of generated code: bugs ("code_mutants") of the kind that the code generator might have.
//!
//! [`super::faults`] mutates plans; this module mutates the Rust generated from them, to show that comparing compiled
//! programs with the interpreter would detect such bugs. Compiling is slow, so all mutations of a program are compiled
//! at once, each behind a run-time switch ([`CALL`]) that the test sets.
//!
//! A mutation is a token pattern and its replacement. The code generator knows nothing of them. If its output changes
//! so that a pattern never matches, the test reports that.

use crate::random::Rng;

/// A kind of bug in generated code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mutation {
    /// A description of the bug.
    pub name: &'static str,
    /// The pattern: tokens separated by spaces. `$` matches any token, `$$` any balanced sequence, and `#` at the end
    /// of a name matches digits. A leading `^` anchors the pattern at the start of a statement.
    pub find: &'static str,
    /// The replacement. `$0` is the whole match, `$1` and up are the wildcards' captures, and `ENABLED` is the switch.
    pub put: &'static str,
}

/// The path of the switch, a `fn(u32) -> bool`, in the generated code.
pub const CALL: &str = "crate::is_bug_active";

/// The replacement that skips a statement.
const LEFT_OUT: &str = "if ! ENABLED { $0 }";

/// All kinds.
pub const ALL: &[Mutation] = &[
    one(
        "a deferred tick is forgotten",
        "self . __deferred |=",
        "self . __deferred &= ! ENABLED ; self . __deferred |=",
    ),
    one("`new` rows stay new", "^ self . __n# . clear ( ) ;", LEFT_OUT),
    one("`new` rows go unnoticed", "^ self . __n# . plus ( __r ) ;", LEFT_OUT),
    one(
        "`new` rows are not looked at",
        "self . __n# . appeared ( )",
        "self . __n$1 . appeared ( ) . into_iter ( ) . take ( if ENABLED { 0 } else { usize :: MAX } )",
    ),
    one("`old` changes stay", "^ self . __o# . clear ( ) ;", LEFT_OUT),
    one(
        "rows that are gone are not `old`",
        "self . __o# . disappeared ( )",
        "self . __o$1 . disappeared ( ) . into_iter ( ) . take ( if ENABLED { 0 } else { usize :: MAX } )",
    ),
    one(
        "rows that are new are `old`",
        "if self . __o# . sign ( & __row ) <= 0 {",
        "if ENABLED || self . __o$1 . sign ( & __row ) <= 0 {",
    ),
    one("the phase of deletions is not told", "^ self . __phase_a = true ;", LEFT_OUT),
    one("a view is not released", "^ self . __release# ( __args ) ;", LEFT_OUT),
    one("a deletion has no consequences", "^ self . __dropped# ( $$ ) ;", LEFT_OUT),
    one("deltas of insertions are dropped", "^ self . __deltas# ( $$ , 1 ) ;", LEFT_OUT),
    one("deltas of deletions are dropped", "^ self . __deltas# ( $$ , - 1 ) ;", LEFT_OUT),
    one(
        "a deletion adds",
        "self . __deltas# ( $$ , - 1 )",
        "self . __deltas$1 ( $2 , if ENABLED { 1 } else { - 1 } )",
    ),
    one(
        "a negated delta has the wrong sign",
        "let __w = - __w ;",
        "let __w = if ENABLED { __w } else { - __w } ;",
    ),
    one("a contribution is lost", "^ self . __c# . add ( $$ ) ;", LEFT_OUT),
    one(
        "a loss counts as a gain",
        ". settle ( __r ) == Some ( false )",
        ". settle ( __r ) == Some ( ENABLED )",
    ),
    one(
        "a gain counts as a loss",
        ". settle ( __r ) == Some ( true )",
        ". settle ( __r ) == Some ( ! ENABLED )",
    ),
    one(
        "a deletion is logged as an insertion",
        "__core :: code :: DELETE )",
        "if ENABLED { __core :: code :: PUT } else { __core :: code :: DELETE } )",
    ),
    one("a change is not logged", "if self . __logging {", "if self . __logging && ! ENABLED {"),
    one("a snapshot ends too early", "^ self . __machine# . snapshot (", "if ENABLED { return ; } $0"),
    one("a restored row is lost", "^ self . __add# ( & __row ) ;", LEFT_OUT),
    one("a step is missing", "^ self . __step# ( __args , __out ) ? ;", LEFT_OUT),
    one(
        "two steps have changed places",
        "^ self . __step# ( __args , __out ) ? ; self . __step# ( __args , __out ) ? ;",
        "if ENABLED { self . __step$2 ( __args , __out ) ? ; self . __step$1 ( __args , __out ) ? ; } else { $0 }",
    ),
    one(
        "a deletion does not compare values",
        "if * ( & __s# . $ ) == * ( & __key . $ ) {",
        "if ENABLED || * ( & __s$1 . $2 ) == * ( & __key . $3 ) {",
    ),
    one("a replaced row stays", "&& ! ( true && __old", "&& ! ENABLED && ! ( true && __old"),
    one(
        "a repeated row conflicts",
        "if true && __old . $ == __row . $",
        "if ! ENABLED && __old . $1 == __row . $2",
    ),
    one(
        "a row that is inserted again is deleted",
        "if ! __again . contains ( & __row ) {",
        "if ENABLED || ! __again . contains ( & __row ) {",
    ),
    one("a negated atom is missing", "if ! ( '__f# :", "if ENABLED || ! ( '__f$1 :"),
    one(
        "a repeated variable is not compared",
        "if * ( & __r . $ ) == * __v# {",
        "if ENABLED || * ( & __r . $1 ) == * __v$2 {",
    ),
    one(
        "a message is sent twice",
        "if self . __sent# . insert (",
        "if ENABLED || self . __sent$1 . insert (",
    ),
    one("events stay", "^ __core :: tables :: clear ( & mut self . __e# ) ;", LEFT_OUT),
    one("groups of events stay", "^ self . __g# . clear ( ) ;", LEFT_OUT),
    one("a row is missing in an index", "^ self . __t# . insert ( $$ ) ;", LEFT_OUT),
    one("a row stays in an index", "^ self . __t# . remove ( $$ ) ;", LEFT_OUT),
    one("a recursive view is not recomputed", "^ self . __dirty# = true ;", LEFT_OUT),
    one("recursion stops early", "^ self . __fq# . push ( $$ ) ;", LEFT_OUT),
    one("a conflict goes unnoticed", "^ return Err ( __core :: code :: conflict_at ( $$ ) ) ;", LEFT_OUT),
    one("a view's key is not checked", "| * __n > 1 )", "| * __n > if ENABLED { 9 } else { 1 } )"),
    one("a standing rule is not woken", "^ self . __stand# . push ( $$ ) ;", LEFT_OUT),
    one("`<+` is dropped", "^ self . __x# . push ( $$ ) ;", LEFT_OUT),
    one("`<-` is dropped", "^ self . __d# . push ( $$ ) ;", LEFT_OUT),
    one("`<=` is dropped", "^ self . __b# . push ( $$ ) ;", LEFT_OUT),
    one(
        "the greatest is the least (event)",
        "^ __core :: tables :: fold :: keep_max ( $$ ) ;",
        "if ENABLED { __core :: tables :: fold :: keep_min ( $1 ) ; } else { $0 }",
    ),
    one(
        "a lattice is upside down",
        "^ __core :: tables :: fold :: merge_max ( $$ ) ;",
        "if ENABLED { __core :: tables :: fold :: merge_min ( $1 ) ; } else { $0 }",
    ),
    one("a timer's rows never wait", "^ self . __timer# . plus ( $$ ) ;", LEFT_OUT),
    one("a timer's rows wait for ever", "^ self . __timer# . minus ( $$ ) ;", LEFT_OUT),
    one("answers are not given", "^ self . __answers . reply ( $$ ) ;", LEFT_OUT),
];

const fn one(name: &'static str, find: &'static str, put: &'static str) -> Mutation {
    Mutation { name, find, put }
}

/// Splits `text` into tokens, as byte ranges. Sufficient for the generated code of random programs, which has no
/// comments, no raw strings and no brackets in character literals.
fn tokens(text: &str) -> Vec<(usize, usize)> {
    let bytes = text.as_bytes();
    let mut out = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let begin = at;
        match bytes[at] {
            b if b.is_ascii_whitespace() => {
                at += 1;
                continue;
            }
            b'(' | b')' | b'[' | b']' | b'{' | b'}' | b',' | b';' => at += 1,
            b'"' => {
                at += 1;
                while at < bytes.len() && bytes[at] != b'"' {
                    at += if bytes[at] == b'\\' { 2 } else { 1 };
                }
                at += 1;
            }
            _ => {
                let ends = |b: u8| b.is_ascii_whitespace() || b"()[]{},;\"".contains(&b);
                while at < bytes.len() && !ends(bytes[at]) {
                    at += 1;
                }
            }
        }
        out.push((begin, at.min(bytes.len())));
    }
    out
}

/// Matches `pattern` against the tokens from index `at`. Returns the end of the match, and pushes the wildcards'
/// captures (token sequences, or the digits at the end of a name) to `found`.
fn matches(words: &[&str], pattern: &[&str], at: usize, found: &mut Vec<String>) -> Option<usize> {
    let Some((&first, rest)) = pattern.split_first() else { return Some(at) };
    if first == "$$" {
        let mut depth = 0usize;
        let mut end = at;
        loop {
            if depth == 0 {
                let kept = found.len();
                found.push(words[at..end].join(" "));
                if let Some(end) = matches(words, rest, end, found) {
                    return Some(end);
                }
                found.truncate(kept);
            }
            match *words.get(end)? {
                "(" | "[" | "{" => depth += 1,
                ")" | "]" | "}" => depth = depth.checked_sub(1)?,
                _ => {}
            }
            end += 1;
        }
    }
    let word = *words.get(at)?;
    match first.strip_suffix('#') {
        _ if first == "$" => found.push(word.to_string()),
        Some(name) => {
            let digits = word.strip_prefix(name)?;
            let number = |b: u8| b.is_ascii_digit() || b == b'_';
            if digits.is_empty() || !digits.bytes().all(number) {
                return None;
            }
            found.push(digits.to_string());
        }
        None if first == word => {}
        None => return None,
    }
    matches(words, rest, at + 1, found)
}

/// A mutation site: the kind of mutation, the range of matched tokens, and the captures.
struct Place {
    kind: usize,
    begin: usize,
    end: usize,
    found: Vec<String>,
}

fn places(words: &[&str]) -> Vec<Place> {
    let mut all = Vec::new();
    for (kind, misprint) in ALL.iter().enumerate() {
        let mut pattern: Vec<&str> = misprint.find.split_whitespace().collect();
        let statement = pattern[0] == "^";
        if statement {
            pattern.remove(0);
        }
        for begin in 0..words.len() {
            if statement && begin > 0 && !matches!(words[begin - 1], "{" | "}" | ";") {
                continue;
            }
            let mut found = Vec::new();
            if let Some(end) = matches(words, &pattern, begin, &mut found) {
                all.push(Place { kind, begin, end, found });
            }
        }
    }
    all
}

/// Returns the mutated code and the kind of each bug. Bug `n` is active while [`CALL`] returns true for `n`.
///
/// Only the first role's node is mutated, since only that node is run. Sites are chosen at random, do not overlap, and
/// are limited to `most` of each kind.
pub fn inject(code: &str, most: usize, rng: &mut Rng) -> (String, Vec<&'static str>) {
    let begin = code.find("pub struct __Role0").unwrap_or(code.len());
    let end = code[begin..].find("pub struct __Role1").map_or(code.len(), |n| begin + n);
    let spans = tokens(&code[begin..end]);
    let words: Vec<&str> = spans.iter().map(|&(a, b)| &code[begin + a..begin + b]).collect();
    let mut open = places(&words);
    let mut taken: Vec<Place> = Vec::new();
    while !open.is_empty() {
        let place = open.swap_remove(rng.below(open.len()));
        let apart = |other: &Place| place.end <= other.begin || other.end <= place.begin;
        if taken.iter().all(apart) && taken.iter().filter(|p| p.kind == place.kind).count() < most {
            taken.push(place);
        }
    }
    taken.sort_by_key(|p| p.begin);
    let mut out = code[..begin].to_string();
    let mut at = 0;
    for (number, place) in taken.iter().enumerate() {
        let (from, to) = (spans[place.begin].0, spans[place.end - 1].1);
        out.push_str(&code[begin + at..begin + from]);
        let mut put = ALL[place.kind].put.replace("ENABLED", &format!("{CALL}({number})"));
        for (i, text) in place.found.iter().enumerate() {
            put = put.replace(&format!("${}", i + 1), text);
        }
        out.push_str(&put.replace("$0", &code[begin + from..begin + to]));
        at = to;
    }
    out.push_str(&code[begin + at..]);
    (out, taken.iter().map(|p| ALL[p.kind].name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mutated(code: &str) -> (String, Vec<&'static str>) {
        inject(&format!("pub struct __Role0 ; {code} pub struct __Role1 ; {code}"), 9, &mut Rng::new(1))
    }

    #[test]
    fn only_a_standalone_statement_is_skipped() {
        let (out, kinds) =
            mutated("{ self . __t7_0 . insert (f (a) , \"; )\") ; let x = self . __t7_0 . insert (a) ; }");
        assert_eq!(kinds, ["a row is missing in an index"]);
        assert_eq!(
            out,
            "pub struct __Role0 ; { if ! crate::is_bug_active(0) { self . __t7_0 . insert (f (a) , \"; )\") ; } let x = self . __t7_0 . \
             insert (a) ; } pub struct __Role1 ; { self . __t7_0 . insert (f (a) , \"; )\") ; let x = self . __t7_0 . insert (a) ; }"
        );
    }

    #[test]
    fn captures_are_substituted() {
        let (out, kinds) = mutated("; self . __deltas5 (& x (1) , - 1) ;");
        assert_eq!(kinds.len(), 1);
        assert!(
            out.contains("self . __deltas5 ( & x ( 1 ) , if crate::is_bug_active(0) { 1 } else { - 1 } )")
                || out.contains("if ! crate::is_bug_active(0) { self . __deltas5 (& x (1) , - 1) ; }"),
            "{out}"
        );
    }

    #[test]
    fn places_do_not_overlap_and_are_bounded() {
        let step = "self . __step1 (__args , __out) ? ; ";
        let (out, kinds) = mutated(&step.repeat(30));
        assert!(kinds.iter().filter(|k| **k == "a step is missing").count() <= 9);
        assert!(kinds.iter().filter(|k| **k == "two steps have changed places").count() <= 9);
        assert!((1..=18).contains(&kinds.len()));
        assert_eq!(out.matches("crate::is_bug_active").count(), kinds.len());
    }
}
