//! Tests of the cost notes that `anabranch check` prints.

use anabranch_lang::plan::cost::costly;
use std::collections::BTreeSet;

#[track_caller]
fn check(rules: &str, expected: &[&str]) {
    let text = format!(
        "protocol p; role n; message go(q: u64, x: u64) to n; message out(x: u64) to n; at n {{
            table waiting(q: u64, who: u64); table line(q: u64, pos: u64 => job: u64); table votes(q: u64, by: n);
            on go(q, x) {{ waiting(q, x) <=; line(q, x, x) <=; votes(q, me) <=; }} waiting(_, x) <- out(x); {rules} }}"
    );
    let outcome = anabranch_lang::parse_str(&text);
    let p = outcome.protocol.unwrap_or_else(|| panic!("{:?}", outcome.diagnostics));
    let found: Vec<String> = costly(&p).iter().map(|c| format!("{} | {}", c.what, c.order)).collect();
    assert_eq!(found, expected);
}

#[test]
fn work_proportional_to_the_change_is_not_reported() {
    check("out(j) @ me <~ go(q, pos), line(q, pos, j);", &[]);
    check("out(who) @ me <~ go(q, _), waiting(q, who);", &[]);
    check("out(q) @ me <~ go(q, _), waiting(q, _), !line(q, ..);", &[]);
    check("out(q) @ by <~ go(q, _), votes(q, by), if by != me;", &[]);
    check("out(j) @ me <~ go(q, low), for pos in low..low + 9, line(q, pos, j);", &[]);
    check("out(j) @ me <~ go(q, low), line(q, pos, j), if pos >= low;", &[]);
    check("event page(q, least(len, (pos, j))) <= go(q, len), line(q, pos, j), if j % 2 == 0;", &[]);
    check("out(who) @ me <~ start(_), waiting(_, who);", &[]);
    check("view idle(q, who) <= waiting(q, who), !line(q, ..); out(who) @ me <~ new idle(_, who);", &[]);
    check(
        "view idle(q) <= waiting(q, _); view some(q) <= line(q, ..); out(q) @ me <~ new (idle(q), some(q));",
        &[],
    );
}

#[test]
fn work_that_grows_with_a_table_is_reported() {
    check(
        "out(q) @ me <~ new (waiting(q, ..), line(q, ..));",
        &[
            "for each change of `line` this reads all rows of `waiting` with one `q`, though many give the same | line -> waiting[q]",
            "for each change of `waiting` this reads all rows of `line` with one `q`, though many give the same | waiting -> line[q]",
        ],
    );
    check(
        "out(j) @ me <~ go(q, low), line(q, pos, j), if pos % 2 >= low;",
        &["for each `go` this reads all rows of `line` with one `q`, and tests each | go -> line[q] -> if"],
    );
    check(
        "event page(q, least(len, pos % 7)) <= go(q, len), line(q, pos, _);",
        &["for each `go` this reads all rows of `line` with one `q`, for one page | go -> line[q]"],
    );
    check(
        "event page(q, least(9, pos), count()) <= go(q, low), line(q, pos, _), if pos > low;",
        &["for each `go` this reads a whole range of `line` for one page | go -> line[q, pos] -> if"],
    );
    check(
        "timer t every 1s; out(q + who) @ me <~ t(), waiting(q, who);",
        &["for each `t` this reads all rows of `waiting` | t -> waiting"],
    );
    check(
        "view all(q => collect(who)) <= waiting(q, who);",
        &["`all` rebuilds a group's whole list when one of its rows changes | "],
    );
    check(
        "view far(a, b) <= waiting(a, b); far(a, c) <= far(a, b), waiting(b, c);",
        &["`far` is recursive over rows that can be deleted, so each change recomputes all of it | "],
    );
}

/// Programs that between them use every library module, both expansions, and the templates of the rewriter.
const EXPANDED: [&str; 12] = [
    "examples/ledger/src/lib.rs",
    "examples/membership/src/lib.rs",
    "examples/raft/src/lib.rs",
    "protocols/craq/src/lib.rs",
    "protocols/multi_paxos/src/lib.rs",
    "benches/paper/src/micro/partial_scaled.rs",
    "protocols/two_pc/src/two_pc_ender.rs",
    "tests/cases/club_scaled.rs",
    "tests/cases/ledger_scaled.rs",
    "tests/cases/quota_scaled.rs",
    "tests/cases/till_scaled.rs",
    "tests/compiled/tests/modules.rs",
];

/// Parts of the notes about generated rules, each with the reason why the work is bounded or needed.
const JUSTIFIED: [(&str, &str); 13] = [
    ("`members` this reads all rows of `pre_vote_quorum_voters`", "a row for each open pre-vote"),
    ("rows of `election_votes`", "once for each own ballot, to delete the votes for older ones"),
    ("rows of `configuration_", "at most a row for each member"),
    ("`configuration_member_list` rebuilds", "an item for each member"),
    ("`configuration_heartbeat_timer` this reads all rows of `config`", "a row for each member, on a timer"),
    ("rows of `gossip_own`", "one row"),
    ("rows of `gossip_first_missing`", "a digest has an item for each source"),
    ("rows of `gossip_highest`", "a digest is compared for each source"),
    ("_log_self_own`", "every row that is read is delivered and deleted"),
    ("_held_open` this reads all rows of", "when no tick is open, all waiting ticks leave"),
    ("rows of `sequencer_", "one row, since one step runs at a time"),
    ("`no_step` this reads all rows of", "once for each step, which then takes all these rows"),
    ("`decide` this reads all of the tick's", "a tick decides at most one step"),
];

/// `check` skips the rules that a user did not write. Printed and parsed again, they count as the user's.
#[test]
fn generated_rules_do_no_unjustified_work() {
    let notes = |p: &_| BTreeSet::from_iter(costly(p).into_iter().map(|note| note.what));
    let (mut generated, mut sources) = (BTreeSet::new(), String::new());
    for file in EXPANDED {
        let text = std::fs::read_to_string(format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let is_rewritten = file.ends_with("_scaled.rs");
        for p in anabranch_lang::parse_file(&text).into_iter().filter_map(|found| found.outcome.protocol) {
            let printed = anabranch_lang::print::print(&anabranch_lang::expand::expand(&p).unwrap());
            let own = if is_rewritten { BTreeSet::new() } else { notes(&p) };
            generated.extend(&notes(&anabranch_lang::parse_str(&printed).protocol.unwrap()) - &own);
        }
        sources += &text;
    }
    let unjustified = generated.iter().filter(|note| !JUSTIFIED.iter().any(|(part, _)| note.contains(part)));
    assert_eq!(Vec::from_iter(unjustified), Vec::<&String>::new());
    for (part, _) in JUSTIFIED {
        assert!(generated.iter().any(|note| note.contains(part)), "no note has: {part}");
    }
    let library = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/library")).unwrap();
    let modules = Vec::from_iter(library.map(|entry| entry.unwrap().path()));
    sources.extend(modules.iter().map(|path| std::fs::read_to_string(path).unwrap()));
    for name in modules.iter().map(|path| path.file_stem().unwrap().to_str().unwrap()) {
        assert!(sources.contains(&format!("use module {name}(")), "no program uses `{name}`");
    }
}
