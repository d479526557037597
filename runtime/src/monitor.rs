//! Looking at a node from outside its loop: a thread that logs what goes wrong, and answers over HTTP.
//!
//! The loop publishes its figures a few times a second and is never asked, so nothing here can hold it up: no slow
//! reader, no flood of connections. What is published also tells when the loop has stopped to turn.
//!
//! `/metrics` is for Prometheus; `/live` fails if the loop does not turn, when only a restart helps; `/ready` fails until the
//! node has recovered and met the others, and while its disk hangs.

pub(crate) mod http;

use crate::metrics::{NodeStats, Trouble, time};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How often a loop publishes, at most.
const EVERY: Duration = Duration::from_millis(250);
/// How often this thread looks.
const LOOK: Duration = Duration::from_millis(500);
/// Trouble that is seen so often in a row is worth a line: a full queue comes and goes.
const LASTS: u32 = 6;
/// A loop that has published nothing for so long does not turn.
const STUCK: Duration = Duration::from_secs(10);

/// What a node's loop last published.
#[derive(Default)]
pub(crate) struct Board(Mutex<Option<(Instant, NodeStats)>>);

impl Board {
    /// Shows figures to whoever looks, and gives the time for the next ones.
    #[cold]
    pub fn publish(&self, now: Duration, stats: impl FnOnce() -> NodeStats) -> Duration {
        // While somebody reads, the loop has better things to do than to wait.
        let Ok(mut last) = self.0.try_lock() else { return now };
        *last = Some((Instant::now(), stats()));
        now + EVERY
    }

    /// The node resets: it is live but not ready until its next event loop publishes.
    pub fn clear(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// What `/ready` says.
    pub fn is_ready(&self) -> bool {
        self.look().ready().is_ok()
    }

    fn look(&self) -> Look {
        let last = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        match last {
            None => Look::Recovers,
            Some((at, stats)) if at.elapsed() >= STUCK => Look::Stuck(at.elapsed(), Box::new(stats)),
            Some((_, stats)) => Look::Turns(Box::new(stats)),
        }
    }
}

/// What a node's loop is at.
enum Look {
    /// It has not begun: the node reads its log.
    Recovers,
    Turns(Box<NodeStats>),
    /// For so long, since these figures.
    Stuck(Duration, Box<NodeStats>),
}

impl Look {
    fn troubles(&self) -> Vec<Trouble> {
        match self {
            Look::Recovers => Vec::new(),
            Look::Turns(stats) => stats.troubles(),
            // Nothing is known to be well again.
            Look::Stuck(_, stats) => {
                let stuck = Trouble { with: "the loop".into(), text: self.live().unwrap_err() };
                [stats.troubles(), vec![stuck]].concat()
            }
        }
    }

    /// Why the node should be killed, if it should.
    fn live(&self) -> Result<(), String> {
        match self {
            Look::Recovers | Look::Turns(_) => Ok(()),
            Look::Stuck(since, _) => {
                let time = time(since.as_millis() as u64);
                Err(format!("the node has stalled for {time}: kill it, and start it again"))
            }
        }
    }

    /// Why the node cannot be counted on, if it cannot.
    fn ready(&self) -> Result<(), String> {
        self.live()?;
        match self {
            Look::Turns(stats) => stats.serves(),
            _ => Err("it is recovering from its WAL".into()),
        }
    }
}

/// Begins to look at a node, whose loop is to publish on the board; answers over HTTP if there is an address.
pub(crate) fn start(address: Option<SocketAddr>) -> io::Result<Arc<Board>> {
    let board = Arc::new(Board::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let seen = board.clone();
    std::thread::Builder::new().name("monitor".into()).spawn(move || {
        if let Some(address) = address {
            runtime.spawn(http::serve(address, seen.clone()));
        }
        runtime.block_on(async {
            let mut told = Told::default();
            loop {
                tokio::time::sleep(LOOK).await;
                let troubles = seen.look().troubles();
                let (lasting, over) = told.look(&troubles);
                lasting.iter().for_each(|trouble| tracing::warn!("{}", trouble.text));
                over.iter().for_each(|with| tracing::info!("healthy again: {with}"));
            }
        })
    })?;
    Ok(board)
}

/// What the log says of troubles: each once when it lasts, and once when it is over.
#[derive(Default)]
struct Told(BTreeMap<String, u32>);

impl Told {
    /// Those that have lasted long enough by now, and what those were with that are over.
    fn look<'t>(&mut self, troubles: &'t [Trouble]) -> (Vec<&'t Trouble>, Vec<String>) {
        let (mut lasting, mut over) = (Vec::new(), Vec::new());
        for trouble in troubles {
            let seen = self.0.entry(trouble.with.clone()).or_default();
            *seen = (*seen + 1).min(LASTS + 1);
            if *seen == LASTS {
                lasting.push(trouble);
            }
        }
        self.0.retain(|with, seen| {
            let lasts = troubles.iter().any(|trouble| trouble.with == *with);
            if !lasts && *seen >= LASTS {
                over.push(with.clone());
            }
            lasts
        });
        (lasting, over)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trouble_is_told_when_it_lasts_and_when_it_is_over() {
        let mut told = Told::default();
        let trouble = [Trouble { with: "the disk".into(), text: "hangs".into() }];
        let mut looks = |troubles: &[Trouble], times: u32| {
            let mut said = Vec::new();
            for _ in 0..times {
                let (lasting, over) = told.look(troubles);
                said.extend(lasting.iter().map(|trouble| trouble.text.clone()));
                said.extend(over.iter().map(|with| format!("over: {with}")));
            }
            said
        };
        assert!(looks(&trouble, LASTS - 1).is_empty() && looks(&[], 3).is_empty(), "it was short");
        assert_eq!(looks(&trouble, 3 * LASTS), ["hangs"]);
        assert_eq!(looks(&[], 3), ["over: the disk"]);
    }
}
