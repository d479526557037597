//! Splits the tokens of a `protocol!` block into statements, blocks and comments.
//!
//! This does not parse: a statement ends at `;`, and a block starts with `at role` or `on …`. An invalid or incomplete
//! program can therefore be laid out, as long as its brackets match.

use crate::token::lex::{Kind, Tok};

/// A statement, nested block or comment in a block.
#[derive(Debug)]
pub struct Item {
    /// Whether an empty line precedes it.
    pub gap: bool,
    /// Its kind and contents.
    pub what: ItemKind,
    /// The comments that follow it on its last line.
    pub trailing: Vec<Tok>,
}

/// The kind and contents of an item.
#[derive(Debug)]
pub enum ItemKind {
    /// A comment on its own line.
    Comment(Tok),
    /// All tokens up to and including `;`.
    Statement(Vec<Tok>),
    /// A block: the tokens before `{`, the comments after `{` on the same line, and the items inside.
    Block(Vec<Tok>, Vec<Tok>, Vec<Item>),
}

/// Splits tokens into items. Their brackets must match.
pub fn items(toks: &[Tok]) -> Vec<Item> {
    let mut out: Vec<Item> = Vec::new();
    let mut at = 0;
    while let Some(tok) = toks.get(at) {
        if tok.is_comment() {
            let trailing = tok.newlines == 0 && !tok.text.contains('\n');
            match out.last_mut().filter(|_| trailing) {
                Some(last) => last.trailing.push(tok.clone()),
                None => out.push(item(tok, ItemKind::Comment(tok.clone()))),
            }
            at += 1;
            continue;
        }
        let (end, block) = statement(&toks[at..]);
        let what = match block {
            None => ItemKind::Statement(toks[at..at + end].to_vec()),
            Some(open) => {
                let mut inside = &toks[at + open + 1..at + end - 1];
                let behind = inside.iter().take_while(|t| t.is_comment() && t.newlines == 0).count();
                let opening = inside[..behind].to_vec();
                inside = &inside[behind..];
                ItemKind::Block(toks[at..at + open].to_vec(), opening, items(inside))
            }
        };
        out.push(item(tok, what));
        at += end;
    }
    out
}

fn item(first: &Tok, what: ItemKind) -> Item {
    Item { gap: first.newlines > 1, what, trailing: Vec::new() }
}

/// The length of the statement at the beginning of `toks`, and where its block opens if it has one.
fn statement(toks: &[Tok]) -> (usize, Option<usize>) {
    // An attribute has a line of its own.
    if toks[0].is("#")
        && let Some(end) = toks.iter().position(|t| t.is("]"))
    {
        return (end + 1, None);
    }
    let first = toks.iter().position(|t| !t.is_comment() && !t.is("forget")).unwrap_or(0);
    let opens = |word: &str| toks[first].is(word) && !toks.get(first + 1).is_some_and(|t| t.is("("));
    let block = opens("at") || opens("on") || opens("module");
    let mut depth = 0_usize;
    let mut open = None;
    for (i, tok) in toks.iter().enumerate() {
        match tok.kind {
            Kind::Open => {
                if depth == 0 && tok.is("{") {
                    open = Some(i);
                }
                depth += 1;
            }
            Kind::Close => {
                depth = depth.saturating_sub(1);
                if block && depth == 0 && tok.is("}") && ends_block(&toks[i + 1..]) {
                    return (i + 1, open);
                }
            }
            Kind::Op if depth == 0 && tok.is(";") => return (i + 1, None),
            _ => {}
        }
    }
    (toks.len(), None)
}

/// Whether the tokens after `}` begin another item, instead of continuing an expression in the prefix.
fn ends_block(rest: &[Tok]) -> bool {
    match rest.iter().find(|t| !t.is_comment()) {
        None => true,
        Some(next) => (next.kind == Kind::Word && !next.is("else") && !next.is("as")) || next.is("#"),
    }
}
