//! The command line of a test binary that consists of one long-running test.

use libtest_mimic::{Arguments, Trial};

/// Runs `test` directly if one of its own `options` is given, and otherwise as `cargo test` and nextest expect.
pub fn run(name: &str, options: &[&str], ignored: bool, test: fn()) {
    if std::env::args().any(|arg| options.contains(&arg.as_str())) {
        return test();
    }
    let trial = Trial::test(name, move || {
        test();
        Ok(())
    });
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    libtest_mimic::run(&arguments, vec![trial.with_ignored_flag(ignored)]).exit();
}
