//! Exit codes, which distinguish violations, usage errors and operational failures.

use std::io::Write;
use std::process::ExitCode;

/// The outcome of a subcommand.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// Success: no problem was found.
    Ok,
    /// The subcommand ran and found a problem: errors in a protocol, unformatted code, a refused request or a violated
    /// invariant.
    Violation,
    /// The command line, or a file that it names, is invalid.
    Usage,
    /// An operational failure, such as a file that cannot be written, a node that died, or a missing response.
    Failure,
    /// No violation was found, but something that the test had to exercise never happened.
    Vacuous,
    /// Model checking reached a bound, so the unexplored states may contain a violation.
    Incomplete,
}

impl Exit {
    /// The process's exit code.
    pub fn code(self) -> u8 {
        match self {
            Exit::Ok => 0,
            Exit::Violation => 1,
            Exit::Usage => 2,
            Exit::Failure => 3,
            Exit::Vacuous => 4,
            Exit::Incomplete => 5,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit.code())
    }
}

/// The reason why a subcommand failed. Printed as `error: …`.
#[derive(Debug)]
pub struct CommandError {
    /// The exit code.
    pub exit: Exit,
    /// The message for the user. Lines after the first are indented help.
    pub message: String,
}

impl CommandError {
    /// A usage error: invalid arguments or an invalid input file.
    pub fn usage(message: impl Into<String>) -> CommandError {
        CommandError { exit: Exit::Usage, message: message.into() }
    }
    /// An operational failure: a file, port, node or network error.
    pub fn failure(message: impl Into<String>) -> CommandError {
        CommandError { exit: Exit::Failure, message: message.into() }
    }
}

/// The result of a subcommand.
pub type Result<T = Exit> = std::result::Result<T, CommandError>;

/// The exit code for a closed standard output, as shells report SIGPIPE. 0 would claim that no problem was found.
pub(crate) const READER_GONE: i32 = 141;

/// Prints a document. Documents are often redirected to a file, so a full disk is an error.
#[cfg(feature = "verify")]
pub(crate) fn print(text: impl AsRef<[u8]>) -> Result<()> {
    match std::io::stdout().write_all(text.as_ref()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(READER_GONE),
        written => {
            written.map_err(|e| CommandError::failure(format!("standard output cannot be written: {e}")))
        }
    }
}

/// Prints a line and ignores write errors, so that a service keeps running if its log is on a full disk.
pub fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
