//! A social network. Despite crashes, a post is on the timelines of all its readers, or on none.
//!
//! `cargo run -p social` shows a page with all runs, and takes posts over HTTP.

pub mod graph;
pub mod posts;
pub mod text;

use anabranch::Data;
use anabranch_workflows::{Ctx, Definition, Workflow};
use posts::{Post, Timeline};

/// A post as a user submits it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Draft {
    /// The author.
    pub who: String,
    /// The text. `@Ada` makes Ada a reader, and URLs are shortened.
    pub text: String,
    /// The names of attached images and videos.
    pub media: Vec<String>,
}

/// Publishes a post, and returns its id.
pub const POST: Workflow<Draft, String> = Workflow::new("post");
/// Like [`POST`], but with a separate transaction for each step, to measure the cost of atomicity. Some readers may see
/// the post before others.
pub const POST_APART: Workflow<Draft, String> = Workflow::new("post apart");

/// All functions of this program.
pub fn functions() -> [Definition; 7] {
    [
        POST.is(post),
        POST_APART.is(post_apart),
        posts::READ.is(posts::read),
        graph::FOLLOW.is(graph::follow),
        graph::UNFOLLOW.is(graph::unfollow),
        graph::GATHER.is(graph::gather),
        text::LINK.is(text::link),
    ]
}

async fn post(mut ctx: Ctx, Draft { who, text, media }: Draft) -> String {
    let id = ctx.key();
    let mut readers = text::mentions(&text);
    let (text, links) = text::shorten(&mut ctx, &text).await;
    let mut tx = ctx.begin();
    text::keep(&mut tx, links).await;
    readers.append(&mut graph::followers(&mut tx, &who).await);
    let post = Post { who, text, media, readers };
    posts::store(&mut tx, &id, &post).await;
    for timeline in timelines(post) {
        posts::list(&mut tx, &id, timeline).await;
    }
    tx.commit().await;
    id
}

async fn post_apart(mut ctx: Ctx, Draft { who, text, media }: Draft) -> String {
    let id = ctx.key();
    let mut readers = text::mentions(&text);
    let (text, links) = text::shorten(&mut ctx, &text).await;
    let mut tx = ctx.begin();
    text::keep(&mut tx, links).await;
    tx.commit().await;
    let mut tx = ctx.begin();
    readers.append(&mut graph::followers(&mut tx, &who).await);
    tx.commit().await;
    let post = Post { who, text, media, readers };
    let mut tx = ctx.begin();
    posts::store(&mut tx, &id, &post).await;
    tx.commit().await;
    for timeline in timelines(post) {
        let mut tx = ctx.begin();
        posts::list(&mut tx, &id, timeline).await;
        tx.commit().await;
    }
    id
}

/// The timelines on which a post appears. The order is fixed, so that two posts rarely deadlock.
fn timelines(post: Post) -> impl Iterator<Item = Timeline> {
    std::iter::once(Timeline::By(post.who)).chain(post.readers.into_iter().map(Timeline::For))
}
