//! Movies: their ids, years, casts and plots. Only this module writes these tables.

use anabranch::Data;
use anabranch_workflows::{Ctx, Table, Workflow};

/// A movie.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Movie {
    /// The title, by which the movie is looked up.
    pub title: String,
    /// The year of release.
    pub year: u32,
    /// The actors.
    pub cast: Vec<String>,
    /// A summary of the plot.
    pub plot: String,
}

/// Adds or updates a movie, and returns its id.
pub const ADD_MOVIE: Workflow<Movie, u64> = Workflow::new("add movie");

const IDS: Table<String, u64> = Table::new("movie ids");
const YEARS: Table<u64, u32> = Table::new("years");
const CASTS: Table<u64, Vec<String>> = Table::new("casts");
const PLOTS: Table<u64, String> = Table::new("plots");

pub(crate) async fn add_movie(mut ctx: Ctx, movie: Movie) -> u64 {
    let new = ctx.random().await;
    let mut tx = ctx.begin();
    let id = tx.get(IDS, &movie.title).await.unwrap_or(new);
    tx.put(IDS, movie.title, id).await;
    tx.put(YEARS, id, movie.year).await;
    tx.put(CASTS, id, movie.cast).await;
    tx.put(PLOTS, id, movie.plot).await;
    tx.commit().await;
    id
}

/// The id of the movie with this title.
pub async fn id(ctx: &mut Ctx, title: &str) -> Option<u64> {
    ctx.get(IDS, title).await
}

/// A movie's year of release.
pub async fn year(ctx: &mut Ctx, id: u64) -> u32 {
    ctx.get(YEARS, id).await.unwrap_or_default()
}

/// A movie's actors.
pub async fn cast(ctx: &mut Ctx, id: u64) -> Vec<String> {
    ctx.get(CASTS, id).await.unwrap_or_default()
}

/// A movie's plot.
pub async fn plot(ctx: &mut Ctx, id: u64) -> String {
    ctx.get(PLOTS, id).await.unwrap_or_default()
}
