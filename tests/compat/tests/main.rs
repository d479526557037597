//! Programs of earlier releases compile unchanged and behave as they did. See the README of this package.

use anabranch::Bytes;
use anabranch::core::machine::Machine;
use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use std::path::{Path, PathBuf};

/// Imports every public path of every release.
mod paths {
    include!(concat!(env!("OUT_DIR"), "/paths.rs"));
}

/// The `main.rs` of a user's crate. It only has to compile.
#[allow(dead_code)]
mod command {
    anabranch_cli::main!(
        crate::template_9982fdd5::kv::protocol(),
        crate::counter_6cdbc3ae::replicated_counter::protocol(),
    );
}

#[rustfmt::skip]
#[allow(unused, deprecated, missing_docs, clippy::all)]
#[path = "frozen/9982fdd5/template/lib.rs"]
mod template_9982fdd5;

#[rustfmt::skip]
#[allow(unused, deprecated, missing_docs, clippy::all)]
#[path = "frozen/9982fdd5/replicated_counter/lib.rs"]
mod counter_9982fdd5;

#[rustfmt::skip]
#[allow(unused, deprecated, missing_docs, clippy::all)]
#[path = "frozen/9982fdd5/machine.rs"]
mod machine_9982fdd5;

#[rustfmt::skip]
#[allow(unused, deprecated, missing_docs, clippy::all)]
#[path = "frozen/9982fdd5/clients.rs"]
mod clients_9982fdd5;

#[rustfmt::skip]
#[allow(unused, deprecated, missing_docs, clippy::all)]
#[path = "frozen/6cdbc3ae/template/lib.rs"]
mod template_6cdbc3ae;

#[rustfmt::skip]
#[allow(unused, deprecated, missing_docs, clippy::all)]
#[path = "frozen/6cdbc3ae/replicated_counter/lib.rs"]
mod counter_6cdbc3ae;

#[rustfmt::skip]
#[allow(unused, deprecated, missing_docs, clippy::all)]
#[path = "frozen/6cdbc3ae/machine.rs"]
mod machine_6cdbc3ae;

#[rustfmt::skip]
#[allow(unused, deprecated, missing_docs, clippy::all)]
#[path = "frozen/6cdbc3ae/clients.rs"]
mod clients_6cdbc3ae;

#[rustfmt::skip]
#[allow(unused, deprecated, missing_docs, clippy::all)]
#[path = "frozen/e5e9d38b/template/lib.rs"]
mod template_e5e9d38b;

#[rustfmt::skip]
#[allow(unused, deprecated, missing_docs, clippy::all)]
#[path = "frozen/e5e9d38b/scaled.rs"]
mod scaled_e5e9d38b;

// The scaled protocol imports this function of its original.
use anabranch_two_pc::acceptable;

fn frozen(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/frozen").join(path)
}

/// Loads the deployment file of a frozen program and replays its transcripts.
fn check_program(protocol: &'static dyn Protocol, directory: &str, transcripts: &[&str]) {
    let directory = frozen(directory);
    if let Err(errors) = Deployment::load(&directory.join("deployment.toml"), protocol) {
        panic!("{errors}");
    }
    for name in transcripts {
        let file = directory.join(name).with_extension("transcript");
        let expected = std::fs::read_to_string(&file).expect("the transcript is readable");
        // Not `transcript::check`, which overwrites the file if `ANABRANCH_UPDATE` is set.
        match anabranch::transcript::run(protocol, &expected) {
            Ok(actual) => assert_eq!(actual, expected, "{}", file.display()),
            Err(error) => panic!("{}: {error}", file.display()),
        }
    }
}

/// Applies `write`, restores the state machine from a snapshot, and returns the output of `read`.
fn read_after_snapshot<M: Machine>(mut machine: M, write: M::Command, read: M::Command) -> M::Output {
    machine.apply(0, &write);
    M::load(&machine.save()).expect("the snapshot loads").apply(1, &read)
}

#[test]
fn template_of_9982fdd5() {
    check_program(template_9982fdd5::kv::protocol(), "9982fdd5/template", &["put_and_get"]);
}

#[test]
fn replicated_counter_of_9982fdd5() {
    let protocol = counter_9982fdd5::replicated_counter::protocol();
    check_program(protocol, "9982fdd5/replicated_counter", &["leader_crash", "loss_and_retry"]);
}

#[test]
fn state_machine_of_9982fdd5() {
    use machine_9982fdd5::{Command, KvStore, Outcome};
    let (key, value) = (Bytes::from_static(b"colour"), Bytes::from_static(b"green"));
    let put = Command::Put(key.clone(), value.clone());
    assert_eq!(read_after_snapshot(KvStore::default(), put, Command::Get(key)), Outcome::Value(Some(value)));
}

#[test]
fn template_of_6cdbc3ae() {
    check_program(template_6cdbc3ae::kv::protocol(), "6cdbc3ae/template", &["put_and_get"]);
}

#[test]
fn replicated_counter_of_6cdbc3ae() {
    let protocol = counter_6cdbc3ae::replicated_counter::protocol();
    check_program(protocol, "6cdbc3ae/replicated_counter", &["leader_crash", "loss_and_retry"]);
}

#[test]
fn state_machine_of_6cdbc3ae() {
    use machine_6cdbc3ae::{Command, Outcome, Store};
    let (key, value) = (Bytes::from_static(b"colour"), Bytes::from_static(b"green"));
    let put = Command::Put(key.clone(), value.clone());
    assert_eq!(read_after_snapshot(Store::default(), put, Command::Get(key)), Outcome::Value(Some(value)));
}

#[test]
fn template_of_e5e9d38b() {
    check_program(template_e5e9d38b::kv::protocol(), "e5e9d38b/template", &["put_and_get"]);
}

#[test]
fn scaled_protocol_of_e5e9d38b() {
    let rules =
        anabranch_lang::parse_str(scaled_e5e9d38b::two_pc_scaled::protocol().text()).protocol.unwrap();
    assert!(rules.roles.iter().any(|role| role.partitioned));
}
