//! Runs the real workflow functions in deterministic simulation, with many reviews while nodes crash.

use anabranch_workflows::{Ctx, Definition, Workflow};
use anabranch_workflows_testing::{Ask, History, Simulations};
use movies::films::{self, ADD_MOVIE, Movie};
use movies::reviews::{self, Rating};
use movies::{Draft, REVIEW, REVIEW_APART, functions, users};

const TITLES: [&str; 2] = ["Alien", "Brazil"];
const USERS: [&str; 2] = ["Ada", "Ben"];

/// Each movie's listed reviews and rating; each user's listed reviews; and the stars of each listed review, if it is
/// stored.
type Seen = (Vec<(Vec<String>, Rating)>, Vec<Vec<String>>, Vec<Option<u32>>);
const LOOK: Workflow<(), Seen> = Workflow::new("look");

/// Reads everything in one transaction.
async fn look(mut ctx: Ctx, _: ()) -> Seen {
    let (mut movies, mut people) = (Vec::new(), Vec::new());
    for title in TITLES {
        movies.extend(films::id(&mut ctx, title).await);
    }
    for name in USERS {
        people.push(users::id(&mut ctx, name).await);
    }
    let mut tx = ctx.begin();
    let (mut of_movies, mut by_users, mut stars) = (Vec::new(), Vec::new(), Vec::new());
    for movie in movies {
        let (ids, rating) = reviews::listed_with_movie(&mut tx, movie).await;
        for id in &ids {
            stars.push(reviews::review(&mut tx, id).await.map(|review| review.stars));
        }
        of_movies.push((ids, rating));
    }
    for user in people {
        by_users.push(reviews::listed_with_user(&mut tx, user).await);
    }
    (of_movies, by_users, stars)
}

fn all_functions() -> impl Iterator<Item = Definition> {
    functions().into_iter().chain([LOOK.is(look)])
}

fn ask(review: Workflow<Draft, Result<String, String>>, n: u32) -> Ask {
    let (key, title) = (format!("run-{n}"), TITLES[n as usize % 2].to_string());
    match n {
        0..4 => {
            let (cast, plot) = (vec!["somebody".into()], "It ends.".into());
            Ask::run(ADD_MOVIE, &key, Movie { title, year: 1979, cast, plot })
        }
        _ if n % 5 == 4 => Ask::run(LOOK, &key, ()),
        _ => {
            let user = USERS[n as usize / 2 % 2].to_string();
            Ask::run(review, &key, Draft { user, title, text: "Good.".into(), stars: n % 5 + 1 })
        }
    }
}

fn check(history: &History<'_>) -> Result<(), String> {
    let reviews: Vec<_> = history.runs(REVIEW).into_iter().chain(history.runs(REVIEW_APART)).collect();
    for look in history.runs(LOOK) {
        let Some((of_movies, by_users, stars)) = look.result else { continue };
        // Skip a read that missed a movie: that movie may have been added and reviewed after the id lookup.
        if of_movies.len() < TITLES.len() {
            continue;
        }
        let mut with_movies: Vec<String> = of_movies.iter().flat_map(|(ids, _)| ids.clone()).collect();
        let mut with_users: Vec<String> = by_users.concat();
        with_movies.sort_unstable();
        with_users.sort_unstable();
        if with_movies != with_users || !with_movies.is_sorted_by(|a, b| a < b) {
            return Err(format!("{}: {with_movies:?} are with movies, {with_users:?} with users", look.key));
        }
        let sum: Option<u64> = stars.iter().map(|stars| stars.map(u64::from)).sum();
        let Some(sum) = sum else { return Err(format!("{}: a review is listed and not stored", look.key)) };
        let rated = |part: fn(&Rating) -> u64| of_movies.iter().map(|(_, rating)| part(rating)).sum::<u64>();
        if rated(|rating| rating.reviews) != stars.len() as u64 || rated(|rating| rating.stars) != sum {
            return Err(format!("{}: {of_movies:?} are rated so, with {stars:?}", look.key));
        }
        let published = |key: &String| with_movies.binary_search(key).is_ok();
        let missing = reviews.iter().find(|run| {
            let over = run.responded_us.is_some_and(|at| at < look.requested_us);
            over && matches!(run.result, Some(Ok(_))) && !published(&run.key)
        });
        if let Some(run) = missing {
            return Err(format!("{}: {} was published and has gone", look.key, run.key));
        }
    }
    Ok(())
}

#[test]
fn a_review_appears_everywhere_or_nowhere() {
    Simulations::new(all_functions(), |_, n| ask(REVIEW, n), check).pass(6);
}

#[test]
fn without_a_transaction_it_is_seen_in_one_place_and_not_in_another() {
    Simulations::new(all_functions(), |_, n| ask(REVIEW_APART, n), check).fail(300);
}
