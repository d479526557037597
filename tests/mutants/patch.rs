//! Injects bugs into the text of a protocol. The build scripts of several test packages include this file.

/// A piece of the original text, and its replacement.
pub(crate) type Edit<'a> = (&'a str, &'a str);

/// Returns the first `protocol!` block of a file, with the edits applied. Each edit must match exactly once.
pub(crate) fn patched(file: &str, edits: &[Edit<'_>]) -> String {
    println!("cargo::rerun-if-changed={file}");
    let source = std::fs::read_to_string(file).expect("the protocol's file can be read");
    let begin = source.find("\nanabranch::protocol! {").expect("the file has a protocol");
    let length = source[begin..].find("\n}\n").expect("the protocol ends");
    let mut text = format!("{}\n}}\n", &source[begin..begin + length]);
    for (original, replacement) in edits {
        assert_eq!(text.matches(original).count(), 1, "{file} has changed: where is `{original}` now?");
        text = text.replace(original, replacement);
    }
    text
}

/// Writes `NAME.rs` to `OUT_DIR`, for `include!`.
pub(crate) fn write(name: &str, text: &str) {
    let directory = std::env::var("OUT_DIR").expect("Cargo sets OUT_DIR");
    std::fs::write(format!("{directory}/{name}.rs"), text).expect("OUT_DIR is writable");
}
