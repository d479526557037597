//! The host of a replica, which acts as its node only while the replica is the primary.
//!
//! The environment of a primary commits WAL records through consensus, and is [contested](Environment::contested). That
//! alone keeps a deposed primary from releasing an output. What is decided here only makes peers and clients find the
//! right replica soon.

use super::links::With;
use super::{Environment, Host};
use crate::link::frame::{Header, Kind};
use crate::link::hello::Refusal;
use crate::link::stream::Stream;
use crate::node::NodeIndex;
use std::time::Duration;

/// A primary that hands over stops ticking once it has responded to all requests. Other nodes may respond instead, so it
/// also stops once its clients have been quiet for this long, or after the second time.
const QUIET: Duration = Duration::from_millis(25);
const LAST_TICK: Duration = Duration::from_millis(250);
/// It waits this long at most for its last outputs.
const LAST_OUTPUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// The node has no replicas, or this is its primary.
    Serving,
    /// The node still ticks, and takes no new connections.
    Leaving { to: Option<u8>, since: Duration, active_at: Duration, traffic: u64 },
    /// The node runs no ticks, and releases its last outputs.
    Draining { to: Option<u8>, since: Duration },
    /// The node runs no ticks, and is connected only to tools. It keeps its state and its sessions.
    Standby { primary: Option<u8> },
}

impl Standing {
    #[inline]
    pub fn is_suspended(&self) -> bool {
        matches!(self, Standing::Draining { .. } | Standing::Standby { .. })
    }
}

impl<O: Environment> Host<O> {
    /// Acts as the node again after [`Host::stand_by`].
    pub fn serve(&mut self, now: Duration) {
        if std::mem::replace(&mut self.standing, Standing::Serving) != Standing::Serving {
            self.housekeeping_at = now;
        }
    }

    /// Stops acting as the node, and refers peers and clients to the replica in the member slot `primary`.
    pub fn stand_by(&mut self, primary: Option<u8>, now: Duration) {
        if let Standing::Standby { .. } = std::mem::replace(&mut self.standing, Standing::Standby { primary })
        {
            return;
        }
        for number in self.net.links.numbers() {
            if self
                .net
                .links
                .get_mut(number)
                .is_some_and(|link| ![With::Tool, With::Stranger].contains(&link.with()))
            {
                self.close(number, now);
            }
        }
    }

    /// Prepares to hand over to another replica. Call it after each round, until it returns true.
    ///
    /// Clients are told to keep their further requests for the next primary, and those in flight get their responses.
    /// Once it has returned true, the host must be dropped: clients then know which requests it has never taken.
    pub fn hand_over(&mut self, to: Option<u8>, now: Duration) -> bool {
        let seen = self.counters.requests_in + self.counters.replies_out;
        self.standing = match self.standing {
            Standing::Serving => {
                self.standing = Standing::Leaving { to, since: now, active_at: now, traffic: seen };
                let referral = self.referral().expect("it is leaving").encode();
                self.tell_clients(|_| Header::side(Kind::Reject), &referral, now);
                self.standing
            }
            Standing::Leaving { since, active_at, traffic, .. } => {
                let is_held = self.net.clients.iter().any(|client| client.stream.holds());
                let active_at = if is_held || traffic != seen { now } else { active_at };
                let has_responded = self.counters.requests_in == self.counters.replies_out;
                match has_responded || now >= (active_at + QUIET).min(since + LAST_TICK) {
                    true => Standing::Draining { to, since },
                    false => Standing::Leaving { to, since, active_at, traffic: seen },
                }
            }
            other => other,
        };
        let is_done = match self.standing {
            Standing::Draining { since, .. } => self.held() == 0 || now >= since + LAST_OUTPUT,
            standing => standing.is_suspended(),
        };
        if is_done {
            let bye = |stream: &Stream| Header { ack: stream.last_begun(), ..Header::side(Kind::Bye) };
            self.tell_clients(bye, &[], now);
        }
        is_done
    }

    /// Sends a frame to each client, after its released responses.
    fn tell_clients(&mut self, header: impl Fn(&Stream) -> Header, payload: &[u8], now: Duration) {
        let all = self.net.clients.iter().filter_map(|client| Some((client.link?, header(&client.stream))));
        for (number, header) in Vec::from_iter(all) {
            self.flush(number, now);
            if let Some(link) = self.net.links.get_mut(number).filter(|link| !link.conn.blocked) {
                link.conn.push(header, payload);
                self.flush(number, now);
            }
        }
    }

    /// The response to the handshake of a peer or a client, unless this host acts as the node.
    pub(super) fn referral(&self) -> Option<Refusal> {
        let primary = match self.standing {
            Standing::Serving => return None,
            Standing::Leaving { to, .. } | Standing::Draining { to, .. } => to,
            Standing::Standby { primary } => primary,
        };
        Some(Refusal::Standby { primary, replicas: self.directory().of_group(NodeIndex(self.config.me)) })
    }
}
