//! Hotels, their locations and their prices.

use anabranch::Data;
use anabranch_workflows::{Ctx, Table, Workflow};

/// A location, in metres north and east of the town centre.
pub type Spot = (i64, i64);

/// A hotel in the town's list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Hotel {
    /// Its name.
    pub name: String,
    /// Its location.
    pub at: Spot,
    /// Its guest rating.
    pub stars: u32,
    /// Its usual price per night.
    pub cents: i64,
}

/// The criterion for a recommendation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum By {
    /// Nearest to this location.
    Distance(Spot),
    /// Highest rating.
    Stars,
    /// Lowest price.
    Price,
}

/// The five nearest hotels within ten kilometres, with tonight's prices.
pub const SEARCH: Workflow<Spot, Vec<(String, i64)>> = Workflow::new("search");
/// The best hotels by one criterion.
pub const RECOMMEND: Workflow<By, Vec<String>> = Workflow::new("recommend");
/// A hotel's description.
pub const PROFILE: Workflow<String, Option<String>> = Workflow::new("profile");

/// All hotels are in one row, since tables cannot be searched.
const HOTELS: Table<String, Vec<Hotel>> = Table::new("hotels");
const TOWN: &str = "town";
const RATES: Table<String, i64> = Table::new("rates");
const PROFILES: Table<String, String> = Table::new("profiles");
/// The price per night of a hotel that has no rate.
const USUAL_RATE: i64 = 12_000;

/// Stores the town's hotels.
pub async fn open(ctx: &mut Ctx, hotels: Vec<Hotel>) {
    for hotel in &hotels {
        ctx.put(RATES, &hotel.name, hotel.cents).await;
        ctx.put(PROFILES, &hotel.name, format!("{} has {} stars", hotel.name, hotel.stars)).await;
    }
    ctx.put(HOTELS, TOWN, hotels).await;
}

pub(crate) async fn search(mut ctx: Ctx, from: Spot) -> Vec<(String, i64)> {
    let mut found = Vec::new();
    for name in near(&mut ctx, from).await {
        let cents = rate(&mut ctx, &name).await;
        found.push((name, cents));
    }
    found
}

async fn near(ctx: &mut Ctx, from: Spot) -> Vec<String> {
    let mut near = ctx.get(HOTELS, TOWN).await.unwrap_or_default();
    near.retain(|hotel| distance(hotel.at, from) <= 10_000 * 10_000);
    near.sort_by_key(|hotel| distance(hotel.at, from));
    near.into_iter().take(5).map(|hotel| hotel.name).collect()
}

/// A hotel's price per night, in cents.
pub async fn rate(ctx: &mut Ctx, hotel: &str) -> i64 {
    ctx.get(RATES, hotel).await.unwrap_or(USUAL_RATE)
}

pub(crate) async fn recommend(mut ctx: Ctx, by: By) -> Vec<String> {
    let hotels = ctx.get(HOTELS, TOWN).await.unwrap_or_default();
    let cost = |hotel: &Hotel| match by {
        By::Distance(from) => distance(hotel.at, from),
        By::Stars => -i64::from(hotel.stars),
        By::Price => hotel.cents,
    };
    let least = hotels.iter().map(cost).min();
    hotels.iter().filter(|hotel| Some(cost(hotel)) == least).map(|hotel| hotel.name.clone()).collect()
}

pub(crate) async fn profile(mut ctx: Ctx, hotel: String) -> Option<String> {
    ctx.get(PROFILES, hotel).await
}

/// The squared distance, which suffices for comparisons. It saturates instead of overflowing.
fn distance(a: Spot, b: Spot) -> i64 {
    let [north, east] = [a.0.saturating_sub(b.0), a.1.saturating_sub(b.1)];
    north.saturating_mul(north).saturating_add(east.saturating_mul(east))
}
