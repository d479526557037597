//! Tests of the `planted` command.

#[cfg(unix)]
#[test]
fn planted_ends_quietly_when_its_reader_has_gone() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    // With no mutants, the command prints only its summary line.
    let mut planted = std::process::Command::new(env!("CARGO_BIN_EXE_planted"));
    let out = planted.args(["--faults", "0"]).stdout(writer).output().unwrap();
    assert_eq!(out.status.code(), Some(141), "{}", String::from_utf8_lossy(&out.stderr));
}
