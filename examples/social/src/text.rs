//! Mentions and URL shortening in a post's text.

use anabranch_workflows::{Ctx, Table, Tx, Workflow};
use std::collections::BTreeSet;

/// Resolves a short URL.
pub const LINK: Workflow<String, Option<String>> = Workflow::new("link");

const LINKS: Table<String, String> = Table::new("links");

/// The users that the text mentions, as in `@Ada`.
pub fn mentions(text: &str) -> BTreeSet<String> {
    let name = |word: &str| {
        let name = word.strip_prefix('@')?.trim_end_matches(|c: char| !c.is_alphanumeric());
        (!name.is_empty()).then(|| name.to_string())
    };
    text.split_whitespace().filter_map(name).collect()
}

/// Replaces the text's URLs with short ones. Returns the new text, and the pairs of short and long URLs.
pub async fn shorten(ctx: &mut Ctx, text: &str) -> (String, Vec<(String, String)>) {
    let (mut words, mut links) = (Vec::new(), Vec::new());
    for word in text.split_whitespace() {
        if word.starts_with("http://") || word.starts_with("https://") {
            let short = format!("s/{:x}", ctx.random().await);
            words.push(short.clone());
            links.push((short, word.to_string()));
        } else {
            words.push(word.to_string());
        }
    }
    (words.join(" "), links)
}

/// Stores pairs of short and long URLs.
pub async fn keep(tx: &mut Tx<'_>, links: Vec<(String, String)>) {
    for (short, long) in links {
        tx.put(LINKS, short, long).await;
    }
}

pub(crate) async fn link(mut ctx: Ctx, short: String) -> Option<String> {
    ctx.get(LINKS, short).await
}

#[cfg(test)]
mod tests {
    use super::mentions;

    #[test]
    fn mentions_are_extracted() {
        let names: Vec<String> = mentions("@Ada, have you seen @Ben? me@home @ @Ada").into_iter().collect();
        assert_eq!(names, ["Ada", "Ben"]);
    }
}
