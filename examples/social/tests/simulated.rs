//! Runs the real workflow functions in deterministic simulation, with many posts while nodes crash.

use anabranch_workflows::{Ctx, Definition, Workflow};
use anabranch_workflows_testing::{Ask, History, Simulations};
use social::graph::FOLLOW;
use social::posts::{self, Post, Timeline};
use social::{Draft, POST, POST_APART, functions};
use std::collections::{BTreeMap, BTreeSet};

const USERS: [&str; 3] = ["Ada", "Ben", "Cem"];

/// Each user's own timeline, each user's home timeline, and the posts on any of them.
type Seen = (Vec<Vec<String>>, Vec<Vec<String>>, BTreeMap<String, Option<Post>>);
const LOOK: Workflow<(), Seen> = Workflow::new("look");

/// Reads everything in one transaction.
async fn look(mut ctx: Ctx, _: ()) -> Seen {
    let mut tx = ctx.begin();
    let (mut by, mut home, mut all) = (Vec::new(), Vec::new(), BTreeMap::new());
    for user in USERS {
        by.push(posts::listed(&mut tx, Timeline::By(user.into())).await);
        home.push(posts::listed(&mut tx, Timeline::For(user.into())).await);
    }
    let ids: BTreeSet<String> = by.iter().chain(&home).flatten().cloned().collect();
    for id in ids {
        let post = posts::post(&mut tx, &id).await;
        all.insert(id, post);
    }
    (by, home, all)
}

fn all_functions() -> impl Iterator<Item = Definition> {
    functions().into_iter().chain([LOOK.is(look)])
}

fn ask(post: Workflow<Draft, String>, n: u32) -> Ask {
    let (key, user) = (format!("run-{n}"), |n: u32| USERS[n as usize % 3].to_string());
    match n % 5 {
        0 => Ask::run(FOLLOW, &key, (user(n / 5), user(n / 5 + 1 + n / 15 % 2))),
        4 => Ask::run(LOOK, &key, ()),
        _ => {
            let text = format!("@{} see http://example.org/{n}", user(n + 1));
            Ask::run(post, &key, Draft { who: user(n), text, media: Vec::new() })
        }
    }
}

fn check(history: &History<'_>) -> Result<(), String> {
    let posted: Vec<_> = history.runs(POST).into_iter().chain(history.runs(POST_APART)).collect();
    let follows = history.runs(FOLLOW);
    for look in history.runs(LOOK) {
        let Some((by, home, all)) = look.result else { continue };
        for (id, post) in &all {
            let Some(post) = post else { return Err(format!("{}: {id} is listed and not stored", look.key)) };
            for (i, user) in USERS.into_iter().enumerate() {
                let times = |timeline: &Vec<String>| timeline.iter().filter(|other| *other == id).count();
                let expected = (usize::from(post.who == user), usize::from(post.readers.contains(user)));
                let found = (times(&by[i]), times(&home[i]));
                if found != expected {
                    return Err(format!(
                        "{}: {id} is on the timelines by and for {user} {found:?} times instead of {expected:?}",
                        look.key
                    ));
                }
            }
            // A user who followed the author before the post must be among its readers.
            let Some(run) = posted.iter().find(|run| run.key == *id) else { continue };
            let follower = follows.iter().find(|follow| {
                let before = follow.responded_us.is_some_and(|at| at < run.requested_us);
                before && follow.args.1 == post.who && !post.readers.contains(&follow.args.0)
            });
            if let Some(follow) = follower {
                return Err(format!("{} follows {} and was not sent {id}", follow.args.0, post.who));
            }
        }
        let over = |at: Option<u64>| at.is_some_and(|at| at < look.requested_us);
        if let Some(run) = posted.iter().find(|run| over(run.responded_us) && !all.contains_key(&run.key)) {
            return Err(format!("{}: {} was published and has gone", look.key, run.key));
        }
    }
    Ok(())
}

#[test]
fn a_post_reaches_all_or_nobody() {
    Simulations::new(all_functions(), |_, n| ask(POST, n), check).pass(6);
}

#[test]
fn without_a_transaction_some_read_it_before_others_can() {
    Simulations::new(all_functions(), |_, n| ask(POST_APART, n), check).fail(300);
}
