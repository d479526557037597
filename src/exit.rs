//! Exit codes, which distinguish violations, usage errors and operational failures.

use std::error::Error;
use std::fmt::Display;
use std::io::Write;
use std::process::ExitCode;

/// The outcome of a subcommand.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "rewrite"), allow(dead_code))]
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

    /// The exit code of an error. The outermost mark counts.
    pub fn of(error: &anyhow::Error) -> Exit {
        error.downcast_ref::<Marked>().map_or(Exit::Failure, |marked| marked.0)
    }

    /// Gives an error this exit code.
    pub fn mark(self, error: impl Into<anyhow::Error>) -> anyhow::Error {
        Marked(self, error.into()).into()
    }

    /// A new error with this exit code.
    pub fn error(self, message: impl Display) -> anyhow::Error {
        self.mark(anyhow::Error::msg(message.to_string()))
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit.code())
    }
}

/// The result of a subcommand. An error exits with [`Exit::Failure`], unless [`Exit::mark`] has given it another code.
/// The lines of its message after the first are indented help.
pub type Result<T = Exit> = anyhow::Result<T>;

/// An error with its exit code. It has the text and the source of the error.
#[derive(Debug)]
struct Marked(Exit, anyhow::Error);

impl Display for Marked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.1)
    }
}

impl Error for Marked {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.1.source()
    }
}

/// A usage error: invalid arguments or an invalid input file.
pub fn usage(message: impl Display) -> anyhow::Error {
    Exit::Usage.error(message)
}

/// Marks errors as usage errors.
pub trait OrUsage<T> {
    /// Makes the error exit with [`Exit::Usage`].
    fn or_usage(self) -> Result<T>;
}

impl<T, E: Into<anyhow::Error>> OrUsage<T> for std::result::Result<T, E> {
    fn or_usage(self) -> Result<T> {
        self.map_err(|error| Exit::Usage.mark(error))
    }
}

/// The text of an error, followed by each cause that the text does not contain yet.
pub fn describe(error: &anyhow::Error) -> String {
    let causes = error.chain().skip(1).map(ToString::to_string);
    causes.fold(
        error.to_string(),
        |text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") },
    )
}

/// Appends a line of help to an error, which keeps its exit code.
pub fn with_help(error: impl Into<anyhow::Error>, help: &str) -> anyhow::Error {
    let error: anyhow::Error = error.into();
    let text = format!("{}\n  help: {help}", describe(&error));
    error.context(text)
}

/// The exit code for a closed standard output, as shells report SIGPIPE. 0 would claim that no problem was found.
pub(crate) const READER_GONE: i32 = 141;

/// Prints a document. Documents are often redirected to a file, so a full disk is an error.
#[cfg(feature = "verify")]
pub(crate) fn print(text: impl AsRef<[u8]>) -> Result<()> {
    match std::io::stdout().write_all(text.as_ref()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(READER_GONE),
        written => anyhow::Context::context(written, "standard output cannot be written"),
    }
}

/// Prints a line and ignores write errors, so that a service keeps running if its log is on a full disk.
pub fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_and_help_keep_the_exit_code_and_repeat_no_cause() {
        let cause = || Err::<(), _>(std::io::Error::other("disk full"));
        let error = with_help(cause().or_usage().unwrap_err().context("a.toml"), "delete files");
        assert_eq!(describe(&error), "a.toml: disk full\n  help: delete files");
        assert_eq!(Exit::of(&error), Exit::Usage);
        assert_eq!(Exit::of(&Exit::Violation.mark(error)), Exit::Violation);
        assert_eq!(Exit::of(&cause().unwrap_err().into()), Exit::Failure);
    }
}
