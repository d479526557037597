//! Empty: this package only has the compatibility tests in `tests/main.rs`.
