//! The check of placement on hand-written routings: pairs of programs that differ in one place.

use anabranch_lang::placement::check;

const PARTITIONED: &str = "protocol p; role store, partitioned; role sink;
    request put(k: u64, v: u64) -> () at store routed by k;
    message probe(k: u64, other: u64) to store routed by k;
    message sweep(n: u64) to store routed to all;
    message report(part: u64, n: u64) to sink;
    request ask(a: u64, b: u64) -> () at sink;
    at sink { on ask(req, a, b), store(s) { probe(a, b) @ s <~; sweep(a) @ s <~; reply ask(req) <~; } }
    at store {
        durable table kv(k: u64 => v: u64) routed by k;
        kv(k, max(v)) <+ put(_, k, v);
        reply put(req) <~ put(req, ..);
        RULES
    }";

const SHARDED: &str = "protocol p; sharded; role shop;
    request order(user: u64, item: u64) -> () at shop routed by user;
    request clear(shard: u64) -> () at shop routed to shard;
    at shop { reply order(req) <~ order(req, ..); reply clear(req) <~ clear(req, _); RULES }";

/// Rules that are accepted, a text in the program, its replacement, and a part of the error that the replacement causes.
type Pair = (&'static str, &'static str, &'static str, &'static str);

#[track_caller]
fn errors(text: &str) -> Vec<String> {
    let outcome = anabranch_lang::parse_str(text);
    let protocol = outcome.protocol.unwrap_or_else(|| panic!("{text}: {:?}", outcome.diagnostics));
    check(&protocol).into_iter().map(|error| error.message).collect()
}

#[track_caller]
fn judge(frame: &str, pairs: &[Pair]) {
    for (rules, from, to, message) in pairs {
        let right = frame.replace("RULES", rules);
        assert_eq!(errors(&right), [""; 0], "{rules}");
        assert_eq!(right.matches(from).count(), 1, "`{from}` in {rules}");
        let found = errors(&right.replace(from, to));
        assert!(found.iter().any(|error| error.contains(message)), "`{to}` in {rules}: {found:?}");
    }
}

#[test]
fn an_input_needs_a_routing() {
    for input in ["at store", "to store"] {
        let text = PARTITIONED.replace("RULES", "").replace(&format!("{input} routed by k"), input);
        let found = anabranch_lang::parse_str(&text).diagnostics;
        assert!(
            found.iter().any(|error| error.message.contains("say which of them takes")),
            "{input}: {found:?}"
        );
    }
}

#[test]
fn stored_rows_need_a_routing() {
    let pairs = [
        ("", "v: u64) routed by k;", "v: u64);", "which partition stores the rows of `kv`"),
        (
            "durable table hits(v: u64) routed to partition; hits(v) <= put(_, _, v);",
            " routed to partition",
            "",
            "which partition stores the rows of `hits`",
        ),
        (
            "table seen(k: u64); seen(k) <= put(_, k, _);",
            "table seen",
            "durable table seen",
            "which partition stores the rows of `seen`",
        ),
    ];
    judge(PARTITIONED, &pairs);
}

#[test]
fn copies_are_equal() {
    let (copy, differs) =
        ("durable table c(n: u64) routed to all; c(n * 1) <= sweep(n);", "each may derive other rows");
    judge(PARTITIONED, &[(copy, "n * 1", "partition as u64", differs), (copy, "n * 1", "random()", differs)]);
}

#[test]
fn the_rows_that_a_rule_reads_are_in_its_partition() {
    let pairs = [
        (
            "report(k, v) @ s <~ probe(k, o), kv(k, v), sink(s);",
            "kv(k, v)",
            "kv(o, v)",
            "`kv` that this rule joins may be in another partition",
        ),
        (
            "report(k, o) @ s <~ probe(k, o), !kv(k, _), sink(s);",
            "!kv(k, _)",
            "!kv(_, o)",
            "`kv` that this rule negates may be in another partition",
        ),
        (
            "report(o, kv[k].unwrap_or(0)) @ s <~ probe(k, o), sink(s);",
            "kv[k]",
            "kv[k ^ 1]",
            "`kv` that this rule looks up may be in another partition",
        ),
        (
            "event asked(a, b) <= probe(a, b); view large(k) <= kv(k, v), if v > 9;
          report(a, b) @ s <~ asked(a, b), large(a), sink(s);",
            "large(a)",
            "large(b)",
            "`large` that this rule joins may be in another partition",
        ),
        (
            "report(o, v) @ s <~ probe(k, o), kv(j, v), if j == k && o > 0, sink(s);",
            "&&",
            "||",
            "`kv` that this rule joins may be in another partition",
        ),
        (
            "view sizes(k => count(v)) <= kv(k, v); report(k, n) @ s <~ new sizes(k, n), sink(s);",
            "k => count(v)",
            "v => count(k)",
            "rows that this rule aggregates may be in several partitions",
        ),
        (
            "report(0, v) @ s <~ new kv(k, v), sink(s);",
            "new kv(k, v)",
            "new kv(_, v)",
            "trigger one `new` may be in several partitions",
        ),
    ];
    judge(PARTITIONED, &pairs);
}

#[test]
fn the_rows_that_a_rule_changes_are_in_its_partition() {
    let pairs = [
        (
            "kv(k, max(o)) <+ probe(k, o);",
            "k, max(o)",
            "o, max(k)",
            "may store a row of `kv` in another partition",
        ),
        (
            "kv(k, _) <- probe(k, o);",
            "kv(k, _)",
            "kv(o, _)",
            "`kv` that this rule deletes may be in another partition",
        ),
        (
            "kv(_, _) <- sweep(_);",
            "<- sweep(_)",
            "<- probe(..)",
            "`kv` that this rule deletes may be in another partition",
        ),
        (
            "table last(k: u64 => o: u64); last(k, max(o)) <+ probe(k, o);",
            "last(k, max(o)) <+",
            "last(o, k) <+",
            "changes `last` in one partition",
        ),
        (
            "table fresh(n: u64); fresh(k) <= put(_, k, v); timer due(n: u64) after 1s while fresh(n);
          report(n, 0) @ s <~ due(n), sink(s);",
            "fresh(k)",
            "fresh(v)",
            "`due` fires only in the partitions that have its rows",
        ),
        (
            "timer due(k: u64) after 1s while kv(k, v), !kv(k, 0); kv(k, _) <- due(k);",
            "!kv(k, 0)",
            "!kv(v, 0)",
            "`kv` that this rule negates may be in another partition",
        ),
    ];
    judge(PARTITIONED, &pairs);
}

#[test]
fn a_durable_table_counts_without_writers_or_readers() {
    let pairs = [
        (
            "durable table legacy(a: u64, b: u64) routed by b; report(k, a) @ s <~ probe(k, _), legacy(a, k), sink(s);",
            "routed by b",
            "routed by a",
            "`legacy` that this rule joins may be in another partition",
        ),
        (
            "durable table legacy(a: u64 => b: u64) routed to all; report(k, legacy[o].unwrap_or(0)) @ s <~ probe(k, o), sink(s);",
            "b: u64) routed to all",
            "b: u64) routed by a",
            "`legacy` that this rule looks up may be in another partition",
        ),
        (
            "durable table audit(a: u64, b: u64) routed by a; audit(k, v) <= put(_, k, v);",
            "routed by a",
            "routed by b",
            "may store a row of `audit` in another partition",
        ),
        (
            "durable table audit(a: u64, b: u64) routed by a; audit(k, v) <= put(_, k, v); audit(k, _) <- probe(k, o);",
            "audit(k, _)",
            "audit(_, o)",
            "`audit` that this rule deletes may be in another partition",
        ),
    ];
    judge(PARTITIONED, &pairs);
}

#[test]
fn stored_rows_keep_only_the_equations_of_their_declaration() {
    const ITEMS: &str = "durable table items(id: u64 => shelf: u64) routed by id / 10 where shelf == id / 10;
        items(o, o / 10) <+ probe(k, o), if k == o / 10;
        report(k, id) @ s <~ probe(k, _), items(id, k), sink(s);";
    let pairs = [
        (ITEMS, " where shelf == id / 10", "", "`items` that this rule joins may be in another partition"),
        (ITEMS, "shelf == id / 10", "shelf >= id / 10", "breaks an equation of its table"),
        (ITEMS, "items(o, o / 10)", "items(o, o / 20)", "breaks an equation of its table"),
        (ITEMS, "shelf: u64)", "shelf: u64 = 0)", "need not hold for the rows of `items`"),
        (ITEMS, "shelf: u64)", "shelf: Max<u64>)", "need not hold for the rows of `items`"),
        // Old rows are where the default routes them, so a rule must name that column.
        (
            "durable table tags(id: u64, owner: u64 = 0) routed by owner; tags(k, k) <= put(_, k, _);
          report(k, 0) @ s <~ probe(k, _), tags(_, k), sink(s);",
            "tags(_, k)",
            "tags(k, _)",
            "`tags` that this rule joins may be in another partition",
        ),
    ];
    judge(PARTITIONED, &pairs);
}

#[test]
fn copies_change_in_all_partitions() {
    const LIMITS: &str = "durable table limits(n: u64) routed to all;
        limits(n) <= sweep(n); limits(0) <- sweep(_);
        report(k, n) @ s <~ probe(k, _), limits(n), sink(s);";
    let pairs = [
        (LIMITS, "<= sweep(n)", "<= probe(_, n)", "changes `limits` in one partition"),
        (LIMITS, "<= sweep(n)", "<= sweep(n), kv(n, _)", "changes `limits` in one partition"),
        (LIMITS, "<- sweep(_)", "<- probe(..)", "changes `limits` in one partition"),
        (
            "report(n, 0) @ s <~ sweep(n), kv(n, _), sink(s);",
            ", kv(n, _)",
            ", !kv(n, _)",
            "also fires in the partitions that lack the rows",
        ),
    ];
    judge(PARTITIONED, &pairs);
}

#[test]
fn a_share_is_read_only_to_be_gathered() {
    const SIZE: &str =
        "view size(=> count(k)) <= kv(k, _); report(partition, n) @ s <~ sweep(_), size(n), sink(s);";
    let pairs = [
        (
            SIZE,
            "report(partition, n)",
            "report(0, n)",
            "rows that this rule aggregates may be in several partitions",
        ),
        (
            SIZE,
            "view size",
            "kv(k, _) <- probe(k, _), size(9); view size",
            "`size`, of which each partition has only a share",
        ),
    ];
    judge(PARTITIONED, &pairs);
}

#[test]
fn an_error_stops_only_the_partition_with_the_key() {
    // The other effect of `sweep` makes the error stop the node.
    const RATE: &str = "table swept(n: u64); swept(n) <= sweep(n);
        table rate(k: u64, each: u64); rate(n, each) <= sweep(n), kv(n, _), let each = 100 / kv[n].unwrap_or(0);";
    let (behind, ahead) =
        ("kv(n, _), let each = 100 / kv[n].unwrap_or(0)", "let each = 100 / kv[n].unwrap_or(0), kv(n, _)");
    judge(PARTITIONED, &[(RATE, behind, ahead, "may stop a partition only because rows are in another one")]);
}

#[test]
fn an_exemption_covers_one_rule_block_or_timer() {
    let pairs = [
        (
            "#[allow(placement)] report(k, v) @ s <~ probe(k, o), kv(o, v), sink(s);",
            "#[allow(placement)]",
            "",
            "`kv` that this rule joins",
        ),
        (
            "#[allow(placement)] on probe(k, o), sink(s) { kv(o, _) <-; report(k, kv[o].unwrap_or(0)) @ s <~; }",
            "#[allow(placement)]",
            "",
            "`kv` that this rule deletes",
        ),
        (
            "#[allow(placement)] timer due(k: u64) after 1s while kv(k, v), !kv(v, _); report(k, 0) @ s <~ due(k), sink(s);",
            "#[allow(placement)]",
            "",
            "`kv` that this rule negates",
        ),
        (
            "#[allow(placement)] kv(o, _) <- probe(_, o); report(k, o) @ s <~ probe(k, o), !kv(k, _), sink(s);",
            "!kv(k, _)",
            "!kv(o, _)",
            "`kv` that this rule negates",
        ),
    ];
    judge(PARTITIONED, &pairs);
}

#[test]
fn a_table_of_a_shard_is_routed_by_the_column_that_holds_the_key() {
    const BOUGHT: &str = "durable table bought(user: u64, buyer: u64) routed by buyer;
        bought(i, u) <= order(_, u, i); bought(_, _) <- clear(..);";
    let pairs = [
        (BOUGHT, "routed by buyer", "routed by user", "may store a row of `bought` in another partition"),
        (BOUGHT, " routed by buyer", "", "which partition stores the rows of `bought`"),
        (
            BOUGHT,
            "<- clear(..)",
            "<- order(..)",
            "`bought` that this rule deletes may be in another partition",
        ),
        (BOUGHT, "<= order(_, u, i)", "<+ order(_, u, i), !bought(i, _)", "`bought` that this rule negates"),
    ];
    judge(SHARDED, &pairs);
}
