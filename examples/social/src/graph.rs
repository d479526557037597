//! The follower graph.

use anabranch_workflows::{Ctx, Table, Tx, Workflow};
use std::collections::BTreeSet;

/// Takes `(follower, author)`, and subscribes the follower to the author's future posts.
pub const FOLLOW: Workflow<(String, String), ()> = Workflow::new("follow");
/// Reverses [`FOLLOW`].
pub const UNFOLLOW: Workflow<(String, String), ()> = Workflow::new("unfollow");
/// Replaces a user's whole set of followers.
pub const GATHER: Workflow<(String, BTreeSet<String>), ()> = Workflow::new("gather");

const FOLLOWERS: Table<String, BTreeSet<String>> = Table::new("followers");

pub(crate) async fn follow(mut ctx: Ctx, (follower, author): (String, String)) {
    let mut tx = ctx.begin();
    tx.update(FOLLOWERS, author, |followers| followers.insert(follower)).await;
    tx.commit().await;
}

pub(crate) async fn unfollow(mut ctx: Ctx, (follower, author): (String, String)) {
    let mut tx = ctx.begin();
    tx.update(FOLLOWERS, author, |followers| followers.remove(&follower)).await;
    tx.commit().await;
}

pub(crate) async fn gather(mut ctx: Ctx, (author, followers): (String, BTreeSet<String>)) {
    ctx.put(FOLLOWERS, author, followers).await;
}

/// A user's followers. The set cannot change until the transaction ends.
pub async fn followers(tx: &mut Tx<'_>, author: &str) -> BTreeSet<String> {
    tx.get(FOLLOWERS, author).await.unwrap_or_default()
}
