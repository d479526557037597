//! Transcript tests of the banks. `ANABRANCH_UPDATE=1` updates the transcripts.

#[test]
fn a_transfer_and_a_crash() {
    anabranch::transcript::check(ledger::ledger::protocol(), "tests/transfer.transcript");
}

#[test]
fn a_transcript_may_have_a_byte_order_mark_crlf_and_tabs() {
    let clean = include_str!("transfer.transcript");
    let saved = clean
        .replace("\n  ", "\n\t")
        .replace("\n> ", "\n>\t")
        .replace(" at ", "\tat\t")
        .replace('\n', "\r\n");
    let path = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("saved.transcript");
    std::fs::write(&path, format!("\u{feff}{saved}")).unwrap();
    anabranch::transcript::check(ledger::ledger::protocol(), path);
}
