//! Tests of the `mutants` command.

#[cfg(unix)]
#[test]
fn the_command_exits_quietly_on_a_closed_pipe() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    // With no mutants, the command prints only its summary line.
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_mutants"));
    let out = command.args(["--faults", "0"]).stdout(writer).output().unwrap();
    assert_eq!(out.status.code(), Some(141), "{}", String::from_utf8_lossy(&out.stderr));
}
