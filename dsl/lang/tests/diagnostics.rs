//! Pins the message and location of every diagnostic.
//!
//! Each file in `testdata/diagnostics/` is a program named after its error. Its diagnostics are the snapshot
//! of the same name.

use anabranch_lang::parse_str;
use std::fs;
use std::path::Path;

#[test]
fn diagnostics_are_as_recorded() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testdata/diagnostics");
    let mut files: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(files.len() > 60, "cases are missing");
    for file in files {
        let outcome = parse_str(&fs::read_to_string(&file).unwrap());
        assert_eq!(outcome.protocol.is_none(), outcome.has_errors(), "{}", file.display());
        let all: Vec<String> = outcome.diagnostics.iter().map(ToString::to_string).collect();
        insta::with_settings!({
            snapshot_path => "snapshots/diagnostics",
            prepend_module_to_snapshot => false,
            omit_expression => true,
        }, {
            insta::assert_snapshot!(file.file_stem().unwrap().to_str().unwrap(), all.join("\n"));
        });
    }
}
