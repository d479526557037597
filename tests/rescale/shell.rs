//! Shell commands and polling.

use std::process::Command;

/// Runs shell commands, and returns their output.
pub fn sh(commands: &str) -> Result<String, String> {
    let output = Command::new("sh").args(["-c", commands]).output().map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.success() {
        true => Ok(text),
        false => Err(format!("{commands}: {text}{}", String::from_utf8_lossy(&output.stderr))),
    }
}

pub fn must(commands: &str) -> String {
    sh(commands).unwrap_or_else(|error| panic!("{error}"))
}

/// Polls a condition. The limit only keeps a failing test from hanging.
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..1200 {
        if condition() {
            return;
        }
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    panic!("this never happened: {what}");
}
