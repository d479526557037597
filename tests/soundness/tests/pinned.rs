//! Runs every regression plan in `programs.md`.

use anabranch_soundness::pinned::read;

#[test]
fn programs_that_a_rewrite_got_wrong() {
    let page = include_str!("../programs.md");
    let all = read(page).unwrap_or_else(|e| panic!("programs.md, {e}"));
    assert!(all.len() >= 20, "{} plans", all.len());
    let judged = all.iter().filter_map(|e| Some((e, e.judge().err()?)));
    let wrong: Vec<String> =
        judged.map(|(e, why)| format!("programs.md, line {}, {}: {why}", e.line, e.title)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}
