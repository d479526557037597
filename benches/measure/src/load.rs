//! Closed-loop load on a deployment: each logical client issues its next request when the previous one has completed.

use crate::workload::{Prepared, Setup};
use crate::{Deployed, Recorder, Target};
use anabranch::client::{CallError, Completion, LoadClient};
use anabranch::core::sessions::REMEMBERED;
use std::io::{Error, Result};
use std::time::{Duration, Instant};

/// The logical clients of one session. A state machine remembers only `REMEMBERED` requests of a session, counted from
/// the newest, and responses may arrive out of order.
const CLIENTS_PER_SESSION: usize = REMEMBERED as usize / 2;
const POLL: Duration = Duration::from_millis(100);
/// A first request is sent again at this interval, since it may be lost while a leader is elected.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_REQUEST_ATTEMPTS: u32 = 10;
/// The setup requests in flight.
const SETUP_CLIENTS: usize = 64;

/// The outcome of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The operation got a response.
    Answered,
    /// The operation was definitely refused.
    Refused,
    /// The operation timed out, or the connection broke.
    Unknown,
}

impl Outcome {
    fn of(completion: &Completion) -> Outcome {
        match &completion.outcome {
            Ok(_) => Outcome::Answered,
            Err(CallError::Refused(_)) => Outcome::Refused,
            // An unsent request counts as a failure too, so that the figures do not hide it.
            Err(_) => Outcome::Unknown,
        }
    }
}

/// The error message for a workload whose requests mostly fail.
pub fn mostly_failed(protocol: &str, answered: u64, refused: u64, unanswered: u64) -> String {
    format!(
        "most requests to `{protocol}` fail, so there is nothing to measure: {answered} answered, {refused} refused, \
         {unanswered} without a response\n  help: choose valid requests and arguments with `--workload FILE`, whose \
         `[[setup]]` can create what they need"
    )
}

fn submit(client: &mut LoadClient, request: &Prepared, token: usize) {
    client.submit(request.tag, &request.args, request.route, token as u64);
}

impl Deployed {
    /// Sends the workload's setup requests, and then loads its keys, so that tables do not grow during a measurement.
    /// Returns the last throughput of the loading.
    pub fn prepare(&mut self) -> Result<f64> {
        let workload = self.workload.clone();
        let first = workload.setup.first().map_or(workload.nth(0), |setup| &setup.requests[0]);
        let mut first = Some(self.first_response(first)?);
        let mut client = self.connect()?;
        for setup in workload.setup.iter() {
            self.set_up(&mut client, setup, first.take())?;
        }
        let (until, mut clients) = (Instant::now() + workload.loading_limit, 4);
        loop {
            let mut recorder = Recorder::new(clients, Duration::ZERO, RETRY_INTERVAL, Vec::new());
            recorder.max_operations =
                Some(workload.len().saturating_sub(self.sent).clamp(1, 16 * clients as u64));
            self.drive(&mut recorder)?;
            if self.sent >= workload.len() || Instant::now() >= until {
                return Ok(recorder.answered as f64 / recorder.measured.as_secs_f64().max(1e-9));
            }
            if recorder.measured < RETRY_INTERVAL / 4 {
                clients = (4 * clients).min(4096);
            }
        }
    }

    /// Waits until the deployment serves. A repeated request may be refused because it has succeeded, which counts as
    /// success.
    fn first_response(&self, request: &Prepared) -> Result<Completion> {
        let (mut client, mut done) = (self.connect()?, Vec::new());
        for attempt in 0..FIRST_REQUEST_ATTEMPTS {
            submit(&mut client, request, 0);
            client.poll(RETRY_INTERVAL, &mut done)?;
            match done.pop().map(|completion| completion.outcome) {
                Some(outcome @ Err(CallError::Refused(_))) if attempt == 0 => {
                    return Ok(Completion { token: 0, outcome });
                }
                Some(Ok(response) | Err(CallError::Refused(response))) => {
                    return Ok(Completion { token: 0, outcome: Ok(response) });
                }
                Some(Err(CallError::NotSent(why))) => return Err(self.unsent(&why)),
                _ => self.check_alive()?,
            }
        }
        Err(Error::other(mostly_failed(&self.name(), 0, 0, FIRST_REQUEST_ATTEMPTS.into())))
    }

    /// `first` is the outcome of the first request, if that was sent already.
    fn set_up(&self, client: &mut LoadClient, setup: &Setup, first: Option<Completion>) -> Result<()> {
        let check = |Completion { token, outcome }: Completion| {
            let what = match outcome {
                Ok(_) => return Ok(()),
                // A deployment that was running before may have been set up already.
                Err(CallError::Refused(_)) if self.is_remote => return Ok(()),
                Err(CallError::Refused(error)) => {
                    format!("was refused: {}", self.refusal(setup.requests[0].tag, &error))
                }
                Err(CallError::NotSent(why) | CallError::Unknown(why)) => format!("failed: {why}"),
            };
            self.check_alive()?;
            Err(Error::other(format!(
                "setup request {} of `{}` to `{}` {what}\n  help: check its arguments, and the order of the `[[setup]]` tables",
                token + 1,
                setup.request,
                self.name()
            )))
        };
        let (mut requests, mut done) =
            (setup.requests.iter().enumerate().skip(first.iter().len()), Vec::new());
        first.map_or(Ok(()), check)?;
        loop {
            let room = SETUP_CLIENTS - client.open();
            requests.by_ref().take(room).for_each(|(number, request)| submit(client, request, number));
            let is_last = requests.len() == 0 && client.open() == 0;
            client.poll(if is_last { Duration::ZERO } else { POLL }, &mut done)?;
            done.drain(..).try_for_each(check)?;
            if is_last {
                return Ok(());
            }
        }
    }

    /// See [`Target::drive`].
    pub(crate) fn closed_loop(&mut self, recorder: &mut Recorder) -> Result<()> {
        let mut client = self.client.take().map_or_else(|| self.connect(), Ok)?;
        let sessions =
            recorder.clients.div_ceil(CLIENTS_PER_SESSION).max(self.connections.min(recorder.clients));
        client.set_sessions(sessions).map_err(Error::other)?;
        let (until, mut done) = (Instant::now() + RETRY_INTERVAL * self.slowdown, Vec::new());
        // The first poll also finds the connections that nodes have closed since the last run.
        client.poll(Duration::ZERO, &mut done)?;
        while !client.is_connected() && Instant::now() < until {
            client.poll(Duration::from_millis(1), &mut done)?;
        }
        recorder.begin();
        let mut issued = vec![Instant::now(); recorder.clients];
        let mut sent = self.sent;
        let mut send = |client: &mut LoadClient, token: usize| {
            submit(client, self.workload.nth(sent), token);
            sent += 1;
        };
        (0..recorder.clients).for_each(|token| send(&mut client, token));
        let (mut open, mut is_answered, mut unsent) = (recorder.clients, false, None);
        while open > 0 {
            client.poll(POLL, &mut done)?;
            let now = Instant::now();
            if done.is_empty() {
                self.check_alive()?;
            }
            for completion in done.drain(..) {
                let token = completion.token as usize;
                recorder.ended(issued[token], now, Outcome::of(&completion));
                match completion.outcome {
                    Ok(_) | Err(CallError::Refused(_)) => is_answered = true,
                    Err(CallError::NotSent(why)) => unsent = Some(why),
                    Err(_) => {}
                }
                if recorder.running() {
                    issued[token] = now;
                    send(&mut client, token);
                } else {
                    open -= 1;
                }
            }
            recorder.at(now);
        }
        (self.sent, self.client) = (sent, Some(client));
        unsent.filter(|_| !is_answered).map_or(Ok(()), |why| Err(self.unsent(&why)))
    }

    fn unsent(&self, why: &str) -> Error {
        Error::other(format!("no request to `{}` could be sent: {why}", self.name()))
    }
}
