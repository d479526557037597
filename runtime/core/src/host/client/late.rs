//! The client's failure handling: broken connections, dead nodes, deadlines and retries.

use super::{Alarm, CallError, Client, LEFT, OVERDUE, Pending, Phase, RETRY_AFTER, Remote, SILENT, Ticket};
use crate::host::conn::Sock;
use crate::link::search::SILENT_PRIMARY;
use crate::node::NodeIndex;
use std::time::Duration;

impl<S: Sock> Client<S> {
    /// Handles a connection that broke or could not be established.
    pub(super) fn broken(&mut self, node: usize, now: Duration) {
        let Some(remote) = &mut self.remotes[node] else { return };
        // A dead replica says nothing about the primary.
        let dead = matches!(remote.phase, Phase::Dialled | Phase::Down) && remote.search.is_none();
        (remote.conn, remote.phase, remote.is_leaving) = (None, Phase::Down, false);
        remote.backoff = match &remote.search {
            Some(search) => search.pause(),
            None => (remote.backoff * 2).clamp(Duration::from_millis(10), Duration::from_millis(500)),
        };
        remote.dial_at = match remote.absent {
            true => (self.directory.version(node as u32) == 0).then_some(now + super::SPARE_PAUSE),
            false => Some(now + remote.backoff),
        };
        if dead {
            // Nothing listens at that address, so treat the incarnation as gone.
            self.lost(node, now);
        } else {
            // The node now considers the client of these requests gone.
            self.cut_off(node, now, |pending| pending.watched);
        }
    }

    /// Handles the loss of a node's incarnation. Requests sent to it may or may not have been executed.
    pub(super) fn lost(&mut self, node: usize, now: Duration) {
        let Some(remote) = &mut self.remotes[node] else { return };
        if remote.boot.take().is_none() {
            return;
        }
        remote.stream.clear();
        self.cut_off(node, now, |_| true);
    }

    /// Handles the end of a primary that has taken no frame after `taken`. The requests in those wait for the next one.
    pub(super) fn handed_over(&mut self, node: usize, taken: u64, now: Duration) {
        let mut untaken = Vec::new();
        for ticket in self.tickets(self.window_of(node as u32)) {
            let Some(pending) = self.pending_mut(ticket) else { continue };
            if pending.node == node as u32 && pending.sent && !pending.resend && pending.frame > taken {
                pending.sent = false;
                untaken.push(ticket.number);
            }
        }
        self.remote(node as u32).waiting.splice(..0, untaken);
        self.lost(node, now);
    }

    /// Retries or fails the requests that were sent to `node` and match `which`, since no response will arrive.
    fn cut_off(&mut self, node: usize, now: Duration, which: impl Fn(&Pending) -> bool) {
        let name = self.remote(node as u32).name.clone();
        for ticket in self.tickets(self.window_of(node as u32)) {
            let Some(pending) = self.pending_mut(ticket) else { continue };
            if pending.node != node as u32 || !pending.sent || !which(pending) {
                continue;
            }
            if pending.resend {
                self.retry_at(ticket, now);
            } else {
                let why = format!("the connection to {name} broke before a response arrived");
                self.complete(ticket, Err(CallError::Unknown(why)));
            }
        }
    }

    /// Handles the due deadlines and retries of a window.
    #[inline]
    fn window_alarms(&mut self, window: usize, now: Duration) {
        while let Some(first @ (at, number, alarm)) = self.windows[window].alarms.first() {
            let ticket = Ticket { window, number };
            let meant = |p: &mut Pending| alarm == Alarm::Deadline || p.retry_at == Some(at);
            let stale = !self.pending_mut(ticket).is_some_and(meant);
            if !stale && at > now {
                break;
            }
            let oldest = self.windows[window].first;
            self.windows[window].alarms.remove(first, oldest);
            if stale {
                continue;
            }
            match alarm {
                Alarm::Deadline => self.expire(ticket),
                Alarm::Retry => self.retry(ticket, now),
            }
        }
    }

    /// Handles deadlines, retries and heartbeats. Call it at the time that [`Client::next_alarm`] returns.
    pub fn alarms(&mut self, now: Duration) {
        for window in 0..self.windows.len() {
            self.window_alarms(window, now);
        }
        if now < self.house_at {
            return;
        }
        self.house_at = now + self.pace.housekeeping;
        self.lose_orphans();
        self.ask_barriers();
        let time = self
            .epoch
            .filter(|_| self.numbers_are_timestamps)
            .map_or(0, |epoch| (epoch + now).as_micros() as u64);
        for window in &mut self.windows {
            window.lags = window.next_number() + super::MOST_LAG_US < time;
        }
        for node in 0..self.remotes.len() {
            if self.has_failed(node as u32, now) {
                self.detour_waiting(node as u32, now);
            }
            let oldest = self.windows[self.window_of(node as u32)].first;
            let Some(remote) = &mut self.remotes[node] else { continue };
            // The node may be down for weeks, so prune completed requests.
            remote.waiting.retain(|number| *number >= oldest);
            let Some(conn) = &mut remote.conn else { continue };
            let timeout = match &remote.search {
                None => SILENT,
                Some(_) if remote.phase == Phase::Up => SILENT_PRIMARY,
                Some(search) => search.timeout(),
            };
            if now.saturating_sub(conn.last_heard) > timeout {
                remote.search.iter_mut().for_each(|search| search.silent(now));
                remote.problem = Some(super::LinkError::Silent);
                self.broken(node, now);
                continue;
            }
            let idle = now.saturating_sub(conn.last_wrote) > self.pace.beat;
            if remote.phase == Phase::Up
                && !conn.blocked
                && (idle || remote.stream.unacknowledged_bytes() > 0)
            {
                let beat = remote.stream.beat(false);
                conn.push(beat, &[]);
                remote.dirty = true;
            }
            if remote.is_overdue(self.pace, now) {
                self.retry_early(node as u32, now);
            }
        }
    }

    /// Immediately retries the first attempts that were sent to a node which has missed a heartbeat. Their timeouts are
    /// based on recent response times, which the same fault may have inflated.
    fn retry_early(&mut self, node: u32, now: Duration) {
        for ticket in self.tickets(self.window_of(node)) {
            if self.pending_mut(ticket).is_some_and(|p| p.node == node && p.resend && p.sent && p.tries == 0)
            {
                self.retry_at(ticket, now);
            }
        }
    }

    pub(super) fn expire(&mut self, ticket: Ticket) {
        let Some(pending) = self.pending_mut(ticket) else { return };
        let (tries, node) = (pending.tries, pending.node);
        // A node that redirects a request without `resend` has not executed it.
        let perhaps_done = pending.sent || pending.resend && tries > 0;
        if !pending.resend {
            let position = self.layout.position(NodeIndex(node)).expect("a known node");
            let role = usize::from(position.role);
            self.windows[ticket.window].preferred[role] =
                (position.instance + 1) % self.layout.roles[role].instances;
        }
        // The response may have been due from another node than the one that got the request.
        let away =
            self.remotes_of(ticket.window).filter(|remote| remote.phase != Phase::Up && !remote.absent);
        let away: Vec<&str> = away.map(|remote| &remote.name[..]).collect();
        let several = away.len() > 1;
        let away =
            if away.is_empty() { String::new() } else { format!("; out of reach: {}", away.join(", ")) };
        let remote = self.remote(node);
        let name = &remote.name;
        let outcome = match (perhaps_done, remote.phase) {
            (true, _) => {
                let often = if tries > 0 { format!(" ({} tries)", tries + 1) } else { String::new() };
                CallError::Unknown(format!("no response from {name} in time{often}{away}"))
            }
            (false, Phase::Up) if !remote.waiting.is_empty() => {
                CallError::NotSent(format!("{name} has not accepted the earlier requests"))
            }
            // The last node tried is seldom the cause.
            (false, phase) if tries > 0 || phase == Phase::Up => {
                let problem = remote.problem.as_ref().filter(|_| phase != Phase::Up);
                let problem = problem.map_or(String::new(), |problem| format!(" ({problem})"));
                CallError::NotSent(format!(
                    "no node accepted the request (`anabranch status` may say why): redirected {tries} \
                     times, last to {name}{problem}{away}"
                ))
            }
            (false, _) => {
                let problem =
                    remote.problem.as_ref().map_or("not connected".to_string(), ToString::to_string);
                let away = if several { &away } else { "" };
                CallError::NotSent(format!("{name} could not be reached: {problem}{away}"))
            }
        };
        self.complete(ticket, Err(outcome));
    }

    /// Schedules a retry at `at`, replacing any earlier schedule.
    pub(super) fn retry_at(&mut self, ticket: Ticket, at: Duration) {
        self.set_retry(ticket, at, false);
    }

    pub(super) fn set_retry(&mut self, ticket: Ticket, at: Duration, is_timeout: bool) {
        let Some(pending) = self.pending_mut(ticket) else { return };
        (pending.retry_at, pending.is_timeout) = (Some(at), is_timeout);
        self.windows[ticket.window].alarms.push((at, ticket.number, Alarm::Retry));
    }

    /// The new end of a timeout, if the request is probably just queued: responses keep arriving, and have waited
    /// about as long. The timeout was set before the queue grew, and retries would make the queue longer still.
    fn extended_timeout(&mut self, ticket: Ticket, now: Duration) -> Option<Duration> {
        let since = self.pending_mut(ticket).filter(|pending| pending.is_timeout && pending.sent)?.since;
        let window = &self.windows[ticket.window];
        let overdue_at = since + Duration::from_nanos(OVERDUE * window.usual_ns);
        Some(overdue_at.min(window.answered_at + RETRY_AFTER)).filter(|at| *at > now)
    }

    fn retry(&mut self, ticket: Ticket, now: Duration) {
        if let Some(at) = self.extended_timeout(ticket, now) {
            return self.set_retry(ticket, at, true);
        }
        let Some(pending) = self.pending_mut(ticket) else { return };
        let (tag, was_sent, node, named) = (pending.tag, pending.sent, pending.node, pending.named);
        if was_sent && !pending.resend {
            return;
        }
        if was_sent {
            let waited = now.saturating_sub(pending.since);
            self.avoid(node, waited, now);
        }
        let kind = self.kinds[usize::from(tag)].clone().expect("a known request");
        // After a redirect, the request goes to the named instance. Otherwise it goes to the next one.
        if was_sent || !self.remote(node).takes() {
            let position = self.layout.position(NodeIndex(node)).expect("a known node");
            let instances = self.layout.roles[usize::from(kind.role)].instances;
            let nth = |i: u32| self.node(kind.role, (position.instance + i) % instances, position.partition);
            let others = (1..=instances).map(nth);
            let up = |&n: &u32| self.remotes[n as usize].as_ref().is_some_and(Remote::takes);
            let stays = kind.by || named == Some(position.instance);
            let next = if stays { node } else { others.clone().find(up).unwrap_or(node) };
            if next != node {
                self.notify(ticket, LEFT);
            }
            let pending = self.pending_mut(ticket).expect("seen above");
            pending.node = next;
            pending.tries += u32::from(was_sent);
            pending.repeats += u32::from(was_sent);
            pending.sent = false;
        }
        self.send(ticket);
        self.schedule_retry(ticket, now);
    }

    /// When [`Client::alarms`] must be called next, or [`Client::dials`].
    pub fn next_alarm(&self) -> Duration {
        let mut at = self.house_at;
        for (alarm, ..) in self.windows.iter().filter_map(|window| window.alarms.first()) {
            at = at.min(alarm);
        }
        for remote in self.remotes.iter().flatten() {
            if let Some(dial) = remote.dial_at {
                at = at.min(dial);
            }
        }
        at
    }
}
