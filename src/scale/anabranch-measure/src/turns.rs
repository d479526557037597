//! A fixed number of operations, with the nodes running freely or one at a time.
//!
//! On one machine, the scheduler decides how much input a node finds when it wakes, and a small batch costs several times as
//! much per operation as a large one. So for a measurement of CPU time, all nodes are stopped, and each in turn is continued
//! until it has drained its sockets. It then always finds a full queue, as a saturated node on its own machine does. Signals
//! to one's own processes need no privileges. A saturated node never sleeps, so the cost of a turn without input is
//! subtracted from every turn.

use crate::deployed::{SESSION, outcome};
use crate::report::median;
use crate::{Deployed, NodeProcess, Outcome, Target, Usage};
use anabranch::client::{Completion, LoadClient};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::io::{Error, Result};
use std::time::{Duration, Instant};

/// Requests count as unanswered once no response has arrived for this long.
const STALL: Duration = Duration::from_secs(3);
/// A node that is still busy after this long is stopped until its next turn.
const LONGEST_TURN: Duration = Duration::from_millis(50);
/// Rounds of turns after the last response, for messages that clients do not wait for.
const TRAILING_ROUNDS: u64 = 2;
/// Rounds without input, which show what a turn itself costs.
const IDLE_ROUNDS: u64 = 5;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Run {
    pub answered: u64,
    pub refused: u64,
    pub unanswered: u64,
    /// The number of successful responses that are just `false`.
    pub negative: u64,
    /// Until the last response.
    pub elapsed: Duration,
    /// By node.
    pub cpu_ns: Vec<f64>,
}

/// Stopped nodes. They continue when this is dropped, or when this process dies: each has asked the kernel for SIGCONT
/// at the death of its parent.
struct Stopped<'a>(&'a [NodeProcess]);

impl<'a> Stopped<'a> {
    fn new(nodes: &'a [NodeProcess]) -> Stopped<'a> {
        nodes.iter().for_each(|node| signal(node, Signal::SIGSTOP));
        Stopped(nodes)
    }

    fn give_turns(&self) {
        for node in self.0 {
            let until = Instant::now() + LONGEST_TURN;
            signal(node, Signal::SIGCONT);
            loop {
                std::thread::sleep(Duration::from_micros(50));
                if !is_running(node.pid) || Instant::now() > until {
                    break;
                }
            }
            signal(node, Signal::SIGSTOP);
        }
    }
}

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|node| signal(node, Signal::SIGCONT));
    }
}

/// A node that has exited is noticed when its CPU time is read.
fn signal(node: &NodeProcess, signal: Signal) {
    if let Ok(pid @ 1..) = i32::try_from(node.pid) {
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// Whether any thread of a process is runnable.
fn is_running(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut states = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    states.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('R')))
}

fn cpu_ns(nodes: &[NodeProcess]) -> Result<Vec<u64>> {
    let exited = |node: &NodeProcess| {
        Error::other(format!(
            "{} exited under this workload\n  help: `anabranch verify` finds rules that stop a node, such as two rows for one key",
            node.name
        ))
    };
    nodes
        .iter()
        .map(|node| Usage::of(node.pid).map(|usage| usage.cpu_ns).ok_or_else(|| exited(node)))
        .collect()
}

/// Closed-loop clients of a deployment.
pub(crate) struct Clients<'a> {
    target: &'a Deployed,
    sessions: Vec<LoadClient>,
    count: usize,
}

impl<'a> Clients<'a> {
    pub fn connect(target: &'a Deployed, count: usize) -> Result<Clients<'a>> {
        let sessions = (0..count.div_ceil(SESSION)).map(|_| target.session()).collect::<Result<_>>()?;
        Ok(Clients { target, sessions, count })
    }

    /// Sends some waves of requests, beginning with request number `first` of the workload.
    pub fn run(&mut self, first: u64, waves: u64, in_turns: bool) -> Result<Run> {
        let (nodes, workload, operations) =
            (self.target.nodes(), &self.target.workload, waves * self.count as u64);
        let stopped = in_turns.then(|| Stopped::new(&nodes));
        let give_turns =
            |rounds: u64| stopped.iter().for_each(|stopped| (0..rounds).for_each(|_| stopped.give_turns()));
        let before = cpu_ns(&nodes)?;
        let (mut run, mut sent, mut rounds, mut done) =
            (Run::default(), 0, TRAILING_ROUNDS, Vec::<Completion>::new());
        let mut submit = |session: &mut LoadClient| {
            if sent < operations {
                let request = workload.nth(first + sent);
                session.submit(request.tag, &request.args, request.route, sent);
                sent += 1;
            }
        };
        (0..self.count).for_each(|client| submit(&mut self.sessions[client / SESSION]));
        let is_false = |completion: &Completion| {
            completion.outcome.as_deref() == Ok(&[0][..])
                && self.target.replies_bool(workload.nth(first + completion.token).tag)
        };
        let (started, mut answered_at) = (Instant::now(), Instant::now());
        let wait = if in_turns { Duration::ZERO } else { Duration::from_micros(200) };
        while self.sessions.iter().any(|session| session.open() > 0) && answered_at.elapsed() < STALL {
            for (i, session) in self.sessions.iter_mut().enumerate() {
                // Polling again writes the requests that follow the responses.
                loop {
                    session.poll(if i == 0 { wait } else { Duration::ZERO }, &mut done)?;
                    let is_drained = done.is_empty();
                    for completion in done.drain(..) {
                        match outcome(&completion) {
                            Outcome::Answered => run.answered += 1,
                            Outcome::Refused => run.refused += 1,
                            Outcome::Unknown => continue,
                        }
                        run.negative += u64::from(is_false(&completion));
                        submit(session);
                    }
                    if !is_drained {
                        answered_at = Instant::now();
                    }
                    if is_drained || !in_turns {
                        break;
                    }
                }
            }
            give_turns(1);
            rounds += 1;
        }
        give_turns(TRAILING_ROUNDS);
        let mut readings = vec![cpu_ns(&nodes)?];
        for _ in (0..IDLE_ROUNDS).filter(|_| in_turns) {
            give_turns(1);
            readings.push(cpu_ns(&nodes)?);
        }
        let used = |node: usize| {
            let idle = readings.windows(2).map(|pair| (pair[1][node] - pair[0][node]) as f64);
            let (all, turn) =
                ((readings[0][node] - before[node]) as f64, median(idle.collect()).unwrap_or(0.0));
            (all - rounds as f64 * turn).max(all / 10.0)
        };
        run.cpu_ns = (0..nodes.len()).map(used).collect();
        (run.unanswered, run.elapsed) = (sent - run.answered - run.refused, answered_at - started);
        Ok(run)
    }
}
