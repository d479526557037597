//! Writes copies of the shipped rules with injected bugs.

mod patch;

use patch::Edit;

const READ_ATOMIC: &[Edit<'_>] = &[
    (
        "role collector;",
        "role collector; param takes_the_newest: bool = false; param record_at_once: bool = false;
         param deletes_too_soon: bool = false; param tells_nobody_again: bool = false;
         param forgets_what_is_read: bool = false;",
    ),
    (", if seen < v;", ", if seen < v && !takes_the_newest;"),
    (
        "versions_written(txn, version, collect(key)) <= write.done((_, txn)), committing(txn, version), buffer(txn, key, _);",
        "event written(txn, version) <= write.done((_, txn)), committing(txn, version), if !record_at_once;
         written(txn, version) <= attempt(txn, version), if record_at_once;
         versions_written(txn, version, collect(key)) <= written(txn, version), buffer(txn, key, _);",
    ),
    ("if n >= shim.len()", "if n >= shim.len() || deletes_too_soon && n > 0"),
    (
        "unannounced(txn) <= indexed(txn, _, _);",
        "unannounced(txn) <= indexed(txn, _, _), if txn == 0 || !tells_nobody_again;",
    ),
    (
        "on expire(txn, version), !read(_, _, version), !chosen(_, _, _, version), ",
        "event in_use(version) <= expire(_, version), read(_, _, version), if !forgets_what_is_read;
         in_use(version) <= expire(_, version), chosen(_, _, _, version), if !forgets_what_is_read;
         on expire(txn, version), !in_use(version), ",
    ),
];

const WORKFLOWS: &[Edit<'_>] = &[
    (
        "role shard, partitioned;",
        "role shard, partitioned; param loses_locks: bool = false; param tells_late: bool = false;",
    ),
    (
        "post(parent_key, key, result) @ shard.of(parent_key) <~ let",
        "untold(key, result) <= if tells_late; post(parent_key, key, result) @ shard.of(parent_key) <~ if !tells_late, let",
    ),
];

/// With `tells_late`, a run that waits for another gets its result after that one has been forgotten.
const WORKFLOWS_RULES: &str = "
    at shard {
        lock(place, _) <- start(_), lock(place, _), if loses_locks;
        table untold(key: Text => result: Option<Bytes>);
        timer tell(key: Text) after 300ms while untold(key, _);
        on tell(key), untold(key, result) {
            post(parent_key, key, result) @ shard.of(parent_key) <~ let Some(parent_key) = parent(&key);
            untold(key, _) <-;
        }
    }
";

fn write(name: &str, file: &str, edits: &[Edit<'_>], rules: &str) {
    let text = patch::patched(&format!("../../protocols/{name}/src/{file}"), edits);
    let text = text.replace("use crate::", &format!("use anabranch_{name}::"));
    let unclosed = text.strip_suffix("}\n").expect("the protocol ends");
    patch::write(name, &format!("{unclosed}{rules}\n}}\n"));
}

fn main() {
    write("read_atomic", "lib.rs", READ_ATOMIC, "");
    write("workflows", "workflows.rs", WORKFLOWS, WORKFLOWS_RULES);
}
