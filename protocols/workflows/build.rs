//! Writes the protocol with two faults in it, for `tests/simulated.rs`: a test that does not find them finds nothing. A parameter switches each on,
//! so that they are compiled once.

use std::path::Path;

/// Texts, and what is put in their places.
const FAULTS: [(&str, &str); 2] = [
    (
        "role shard, partitioned;",
        "role shard, partitioned; param loses_locks: bool = false; param tells_late: bool = false;",
    ),
    (
        "post(whose, key, result) @ shard.of(whose) <~ let",
        "untold(key, result) <= if tells_late; post(whose, key, result) @ shard.of(whose) <~ if !tells_late, let",
    ),
];

/// Further rules. Whoever waits for a run hears of its result when that run is over and forgotten.
const MORE: &str = "
    at shard {
        lock(place, _) <- start(_), lock(place, _), if loses_locks;
        table untold(key: Text => result: Option<Bytes>);
        timer tell(key: Text) after 300ms while untold(key, _);
        on tell(key), untold(key, result) {
            post(whose, key, result) @ shard.of(whose) <~ let Some(whose) = parent(&key);
            untold(key, _) <-;
        }
    }
";

fn main() {
    println!("cargo::rerun-if-changed=src/workflows.rs");
    println!("cargo::rerun-if-changed=build.rs");
    let source = std::fs::read_to_string("src/workflows.rs").expect("src/workflows.rs");
    let begin = source.find("anabranch::protocol! {").expect("a protocol");
    let mut protocol = source[begin..].replace("use crate::", "use anabranch_workflows::");
    for (right, wrong) in FAULTS {
        assert_eq!(protocol.matches(right).count(), 1, "the rules have changed: {right}");
        protocol = protocol.replace(right, wrong);
    }
    protocol.insert_str(protocol.rfind('}').expect("its end"), MORE);
    let folder = std::env::var("OUT_DIR").expect("cargo sets it");
    std::fs::write(Path::new(&folder).join("planted.rs"), protocol).expect("the folder is there");
}
