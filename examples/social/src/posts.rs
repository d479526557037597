//! Posts, and the timelines that they are on. Only this module changes them.

use anabranch::Data;
use anabranch_workflows::{Ctx, Table, Tx, Workflow};
use std::collections::BTreeSet;

/// How many of the newest posts a timeline keeps.
pub const LISTED: usize = 100;
/// How many posts a read returns.
const SHOWN: usize = 10;

/// A post.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Post {
    /// The author.
    pub who: String,
    /// The text.
    pub text: String,
    /// The names of attached images and videos.
    pub media: Vec<String>,
    /// The users with this post on their home timelines: followers and mentioned users.
    pub readers: BTreeSet<String>,
}

/// A timeline: ids of posts, the oldest first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Timeline {
    /// The posts that this user wrote.
    By(String),
    /// This user's home timeline.
    For(String),
}

/// The newest posts of a timeline.
pub const READ: Workflow<Timeline, Vec<Post>> = Workflow::new("read");

const POSTS: Table<String, Post> = Table::new("posts");
const TIMELINES: Table<Timeline, Vec<String>> = Table::new("timelines");

/// Stores a post.
pub async fn store(tx: &mut Tx<'_>, id: &str, post: &Post) {
    tx.put(POSTS, id, post.clone()).await;
}

/// Adds a post to a timeline.
pub async fn list(tx: &mut Tx<'_>, id: &str, timeline: Timeline) {
    let add = |ids: &mut Vec<String>| {
        ids.push(id.to_string());
        if ids.len() > LISTED {
            ids.remove(0);
        }
    };
    tx.update(TIMELINES, timeline, add).await;
}

pub(crate) async fn read(mut ctx: Ctx, timeline: Timeline) -> Vec<Post> {
    let ids = ctx.get(TIMELINES, timeline).await.unwrap_or_default();
    let mut posts = Vec::new();
    for id in &ids[ids.len().saturating_sub(SHOWN)..] {
        posts.extend(ctx.get(POSTS, id).await);
    }
    posts
}

/// A post, if there is one.
pub async fn post(tx: &mut Tx<'_>, id: &str) -> Option<Post> {
    tx.get(POSTS, id).await
}

/// The ids of the posts on a timeline.
pub async fn listed(tx: &mut Tx<'_>, timeline: Timeline) -> Vec<String> {
    tx.get(TIMELINES, timeline).await.unwrap_or_default()
}
