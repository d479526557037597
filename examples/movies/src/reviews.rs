//! Reviews, their lists by movie and by author, and ratings. Only this module writes these tables.

use anabranch::Data;
use anabranch_workflows::{Ctx, Table, Tx};

/// How many of the newest reviews are listed for each movie and each user.
pub const LISTED: usize = 100;

/// A review.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Review {
    /// The author's id.
    pub user: u64,
    /// The movie's id.
    pub movie: u64,
    /// The review's text.
    pub text: String,
    /// From 1 to 5.
    pub stars: u32,
}

/// The totals of a movie's reviews.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Rating {
    /// The number of reviews.
    pub reviews: u64,
    /// The sum of their stars.
    pub stars: u64,
}

const REVIEWS: Table<String, Review> = Table::new("reviews");
const OF_MOVIE: Table<u64, Vec<String>> = Table::new("reviews of movie");
const BY_USER: Table<u64, Vec<String>> = Table::new("reviews by user");
const RATINGS: Table<u64, Rating> = Table::new("ratings");

/// Stores a review.
pub async fn store(tx: &mut Tx<'_>, id: &str, review: &Review) {
    tx.put(REVIEWS, id, review.clone()).await;
}

/// Adds a review to its movie's list.
pub async fn list_with_movie(tx: &mut Tx<'_>, id: &str, review: &Review) {
    tx.update(OF_MOVIE, review.movie, |ids| add(ids, id)).await;
}

/// Adds a review to its author's list.
pub async fn list_with_user(tx: &mut Tx<'_>, id: &str, review: &Review) {
    tx.update(BY_USER, review.user, |ids| add(ids, id)).await;
}

/// Adds a review to its movie's rating.
pub async fn rate(tx: &mut Tx<'_>, review: &Review) {
    let count = |rating: &mut Rating| {
        rating.reviews += 1;
        rating.stars += u64::from(review.stars);
    };
    tx.update(RATINGS, review.movie, count).await;
}

fn add(ids: &mut Vec<String>, id: &str) {
    ids.push(id.to_string());
    if ids.len() > LISTED {
        ids.remove(0);
    }
}

/// Up to `most` of a movie's newest reviews, oldest first, and its rating.
pub async fn of_movie(ctx: &mut Ctx, movie: u64, most: usize) -> (Vec<Review>, Rating) {
    let rating = ctx.get(RATINGS, movie).await.unwrap_or_default();
    let ids = ctx.get(OF_MOVIE, movie).await.unwrap_or_default();
    let mut reviews = Vec::new();
    for id in &ids[ids.len().saturating_sub(most)..] {
        // A review that is listed is stored, or about to be.
        reviews.extend(ctx.get(REVIEWS, id).await);
    }
    (reviews, rating)
}

/// A review, if there is one.
pub async fn review(tx: &mut Tx<'_>, id: &str) -> Option<Review> {
    tx.get(REVIEWS, id).await
}

/// The ids of a movie's listed reviews, and its rating.
pub async fn listed_with_movie(tx: &mut Tx<'_>, movie: u64) -> (Vec<String>, Rating) {
    let ids = tx.get(OF_MOVIE, movie).await.unwrap_or_default();
    (ids, tx.get(RATINGS, movie).await.unwrap_or_default())
}

/// The ids of a user's listed reviews.
pub async fn listed_with_user(tx: &mut Tx<'_>, user: u64) -> Vec<String> {
    tx.get(BY_USER, user).await.unwrap_or_default()
}
