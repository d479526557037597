//! Fenced blocks of Markdown pages.

use std::ops::Range;

/// A fenced block.
pub struct Block {
    /// The info string after the opening fence, such as `rust`.
    pub kind: String,
    /// The line of the page on which its text begins, from 1.
    pub line: usize,
    /// Where its text is in the page.
    pub text: Range<usize>,
}

/// All fenced blocks of a page.
pub fn blocks(page: &str) -> Vec<Block> {
    let (mut found, mut open, mut at) = (Vec::new(), None::<Block>, 0);
    for (number, line) in page.split_inclusive('\n').enumerate() {
        let begin = at;
        at += line.len();
        match (open.take(), line.trim_end().strip_prefix("```")) {
            (None, Some(kind)) => {
                open = Some(Block { kind: kind.to_string(), line: number + 2, text: at..at })
            }
            (Some(block), Some("")) => found.push(Block { text: block.text.start..begin, ..block }),
            (still, _) => open = still,
        }
    }
    found
}

/// The name of the protocol that a block defines, if any.
pub fn protocol(text: &str) -> Option<&str> {
    text.lines().find_map(|line| line.strip_prefix("protocol ")?.strip_suffix(';'))
}
