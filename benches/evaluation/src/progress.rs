//! The progress display, on standard error.

use std::io::IsTerminal;
use std::time::Instant;

pub struct Progress {
    /// The start of the whole evaluation.
    pub started: Instant,
    /// The current part and its position.
    pub label: String,
}

impl Progress {
    /// Shows what starts next. On a terminal, the following output replaces it.
    pub fn step(&self, text: &str) {
        self.show(text, '\r');
    }

    /// Shows a line that stays.
    pub fn line(&self, text: &str) {
        self.show(text, '\n');
    }

    fn show(&self, text: &str, end: char) {
        let (erase, end) = if std::io::stderr().is_terminal() { ("\x1b[K", end) } else { ("", '\n') };
        eprint!("{erase}[{:>4} s] {}: {text}{end}", self.started.elapsed().as_secs(), self.label);
    }
}
