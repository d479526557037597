//! Movie reviews. Despite crashes, a review appears under its movie, under its author and in the rating, or nowhere.
//!
//! `cargo run -p movies` shows a page with all runs, and takes reviews over HTTP.

pub mod films;
pub mod reviews;
pub mod users;

use anabranch::Data;
use anabranch_workflows::{Ctx, Definition, Workflow};
use films::Movie;
use reviews::{Rating, Review};

/// A review as a user submits it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Draft {
    /// The author's name.
    pub user: String,
    /// The movie's title.
    pub title: String,
    /// The review's text.
    pub text: String,
    /// From 1 to 5.
    pub stars: u32,
}

/// A movie with its rating and reviews.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Page {
    /// The movie.
    pub movie: Movie,
    /// The movie's rating.
    pub rating: Rating,
    /// The newest reviews.
    pub reviews: Vec<Review>,
}

/// Publishes a review. Returns its id, or the reason why it is invalid.
pub const REVIEW: Workflow<Draft, Result<String, String>> = Workflow::new("review");
/// Like [`REVIEW`], but with a separate transaction for each write, to measure the cost of atomicity. Readers may see
/// the review in one place before another.
pub const REVIEW_APART: Workflow<Draft, Result<String, String>> = Workflow::new("review apart");
/// Shows a movie.
pub const PAGE: Workflow<String, Option<Page>> = Workflow::new("page");

/// All functions of this program.
pub fn functions() -> [Definition; 4] {
    [REVIEW.is(review), REVIEW_APART.is(review_apart), PAGE.is(page), films::ADD_MOVIE.is(films::add_movie)]
}

async fn review(mut ctx: Ctx, draft: Draft) -> Result<String, String> {
    let review = compose(&mut ctx, draft).await?;
    let id = ctx.key();
    let mut tx = ctx.begin();
    reviews::store(&mut tx, &id, &review).await;
    reviews::list_with_movie(&mut tx, &id, &review).await;
    reviews::list_with_user(&mut tx, &id, &review).await;
    reviews::rate(&mut tx, &review).await;
    tx.commit().await;
    Ok(id)
}

async fn review_apart(mut ctx: Ctx, draft: Draft) -> Result<String, String> {
    let review = compose(&mut ctx, draft).await?;
    let id = ctx.key();
    let mut tx = ctx.begin();
    reviews::store(&mut tx, &id, &review).await;
    tx.commit().await;
    let mut tx = ctx.begin();
    reviews::list_with_movie(&mut tx, &id, &review).await;
    tx.commit().await;
    let mut tx = ctx.begin();
    reviews::list_with_user(&mut tx, &id, &review).await;
    tx.commit().await;
    let mut tx = ctx.begin();
    reviews::rate(&mut tx, &review).await;
    tx.commit().await;
    Ok(id)
}

/// Validates a draft, and resolves its user and movie to ids.
async fn compose(ctx: &mut Ctx, draft: Draft) -> Result<Review, String> {
    let text = tidy(&draft.text)?;
    if !(1..=5).contains(&draft.stars) {
        return Err(format!("{} stars: there are 1 to 5", draft.stars));
    }
    let movie = films::id(ctx, &draft.title).await;
    let movie = movie.ok_or_else(|| format!("there is no movie {:?}", draft.title))?;
    let user = users::id(ctx, &draft.user).await;
    Ok(Review { user, movie, text, stars: draft.stars })
}

/// The text without superfluous spaces.
fn tidy(text: &str) -> Result<String, String> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match text.chars().count() {
        0 => Err("the review is empty".into()),
        1..=1000 => Ok(text),
        long => Err(format!("the review has {long} characters: 1000 are allowed")),
    }
}

async fn page(mut ctx: Ctx, title: String) -> Option<Page> {
    let id = films::id(&mut ctx, &title).await?;
    let year = films::year(&mut ctx, id).await;
    let cast = films::cast(&mut ctx, id).await;
    let plot = films::plot(&mut ctx, id).await;
    let (reviews, rating) = reviews::of_movie(&mut ctx, id, 10).await;
    Some(Page { movie: Movie { title, year, cast, plot }, rating, reviews })
}
