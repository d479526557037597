//! The thread of a worker.

use super::gate::{self, Gate};
use super::trunks::{Source, Trunks};
use super::{GATE, HALF, INBOX, Message, OnExit, Station, TRUNKS, spawn};
use crate::driver::{Awaited, Driver, Next};
use crate::linger::Linger;
use crate::slow;
use crate::transport::preamble::Preamble;
use crate::transport::{Socket, Tcp};
use crate::wal::journal::SharedJournal;
use anabranch_core::link::mux::Event;
use anabranch_core::node::NodeIndex;
use mio::net::TcpStream;
use mio::{Events, Poll};
use std::collections::BTreeSet;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

/// How often a turn passes on messages between the worker's own nodes before it writes to other workers.
const PASSES: usize = 4;
/// A turn that has taken this long writes without another pass, so that other workers can go on meanwhile.
const LONG_TURN: Duration = Duration::from_micros(200);
/// The longest sleep, after which trunks are checked for timeouts.
const IDLE: Duration = Duration::from_secs(1);
const NEVER: Duration = Duration::MAX;
const STARTING: &str = "it is starting";

enum Slot {
    /// With the reason.
    Down(String),
    Running(Box<Driver>, OnExit),
    /// Its round runs on another thread.
    Away(OnExit, Missed),
}

/// What has happened while a node was away.
#[derive(Default)]
struct Missed {
    is_due: bool,
    ready: BTreeSet<usize>,
    /// New connections, and whether each is from this worker.
    accepted: Vec<(Socket, bool)>,
}

pub(super) struct EventLoop {
    station: Arc<Station>,
    poll: Poll,
    gate: Gate,
    messages: Receiver<Message>,
    journal: Option<Arc<SharedJournal>>,
    slots: Vec<Slot>,
    /// By slot: when its next round is due.
    due: Vec<Duration>,
    clock: slow::Clock,
    /// Each connection that a client or a tool has opened holds a clone.
    guests: Arc<()>,
    max_guests: usize,
    /// Busy-waiting state, by what the last round [awaits](Awaited).
    lingers: [Linger; 2],
    awaited: Option<Awaited>,
    /// A trunk or a local channel has input left.
    has_input: bool,
    channel_events: (Vec<(Source, Event)>, Vec<Event>),
}

impl EventLoop {
    pub fn new(
        station: Arc<Station>,
        poll: Poll,
        listener: TcpListener,
        messages: Receiver<Message>,
        max_guests: usize,
    ) -> io::Result<EventLoop> {
        Ok(EventLoop {
            gate: Gate::new(listener, poll.registry())?,
            poll,
            messages,
            journal: None,
            slots: (0..station.len()).map(|_| Slot::Down(STARTING.into())).collect(),
            due: vec![NEVER; station.len()],
            station,
            clock: slow::Clock::start(),
            guests: Arc::default(),
            max_guests,
            lingers: Default::default(),
            awaited: None,
            has_input: false,
            channel_events: Default::default(),
        })
    }

    pub fn run(mut self) {
        let (station, mut events) = (self.station.clone(), Events::with_capacity(1024));
        loop {
            match self.wait(&mut events) {
                Ok(()) if self.turn(&station, &events) => {}
                Ok(()) => return,
                // For example after SIGCONT. Poll again first, since much input may have arrived.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return tracing::error!("a worker cannot poll its sockets: {error}"),
            }
        }
    }

    /// Sleeps until there is work. Busy-polls briefly first, if a node with in-process functions awaits a result.
    fn wait(&mut self, events: &mut Events) -> io::Result<()> {
        slow::pay();
        let due = self.due.iter().copied().chain(self.gate.accept_at).min().unwrap_or(NEVER);
        let wait =
            if self.has_input { Duration::ZERO } else { due.saturating_sub(self.clock.now()).min(IDLE) };
        let lingered = self.awaited.take().filter(|_| !wait.is_zero()).and_then(|awaited| {
            self.lingers[awaited as usize].until(|| {
                let polled = self.poll.poll(events, Some(Duration::ZERO));
                (polled.is_err() || !events.is_empty()).then_some(polled)
            })
        });
        lingered.unwrap_or_else(|| self.poll.poll(events, Some(self.clock.real(wait))))
    }

    /// Returns false if the worker is to end.
    fn turn(&mut self, station: &Station, events: &Events) -> bool {
        self.clock.set_factor(slow::factor());
        let (began, trunks) = (self.clock.now(), station.network.trunks.as_ref());
        for event in events {
            match (event.token().0 >> HALF, event.token().0 & INBOX) {
                (INBOX, _) if !self.read_messages(began) => return false,
                (INBOX, _) => {}
                (GATE, number) => self.gate.ready(number, self.poll.registry()),
                (TRUNKS, number) => trunks.iter().for_each(|trunks| trunks.ready(number, event)),
                (slot, link) => self.ready(slot, link, event.is_writable(), began),
            }
        }
        if self.gate.accept_at.is_some_and(|at| at <= began) || !self.gate.arrived.is_empty() {
            self.accept(trunks, began);
        }
        let Some(trunks) = trunks else {
            self.run_rounds(began);
            return true;
        };
        self.has_input = trunks.read(began);
        self.turn_journal();
        let mut now = began;
        self.dispatch(trunks, now);
        for _ in 0..PASSES {
            now = self.run_rounds(now);
            if !trunks.carry_local() {
                break;
            }
            self.dispatch(trunks, now);
            if now > began + LONG_TURN {
                break;
            }
        }
        self.turn_journal();
        trunks.write();
        // Whatever this makes a node write, it also makes that node's round due.
        self.dispatch(trunks, now);
        true
    }

    fn turn_journal(&mut self) {
        self.journal.iter().for_each(|journal| journal.turn(|slot| self.due[slot] = Duration::ZERO));
    }

    fn read_messages(&mut self, now: Duration) -> bool {
        while let Ok(message) = self.messages.try_recv() {
            match message {
                Message::Wake(slot) => self.due[slot] = Duration::ZERO,
                Message::Run(slot, mut driver, on_exit) => {
                    driver.begin(now);
                    self.journal = self.station.current_journal().clone();
                    (self.slots[slot], self.due[slot]) = (Slot::Running(driver, on_exit), Duration::ZERO);
                }
                Message::Back(slot, driver, next) => self.back(slot, driver, next, now),
                Message::Down(slot, why) => {
                    if let Slot::Down(known) = &mut self.slots[slot] {
                        *known = why;
                    }
                }
                Message::Slots(count) => {
                    self.slots.resize_with(count, || Slot::Down(STARTING.into()));
                    self.due.resize(count, NEVER);
                }
                Message::Shutdown => return false,
            }
        }
        true
    }

    #[inline]
    fn ready(&mut self, slot: usize, link: usize, writable: bool, now: Duration) {
        match &mut self.slots[slot] {
            Slot::Running(driver, _) => driver.ready(link, writable, now),
            Slot::Away(_, missed) => _ = missed.ready.insert(link),
            Slot::Down(_) => {}
        }
        self.due[slot] = Duration::ZERO;
    }

    /// Passes the events of channels on to their nodes.
    fn dispatch(&mut self, trunks: &Trunks, now: Duration) {
        let (mut all, mut scratch) = std::mem::take(&mut self.channel_events);
        trunks.events(&mut all, &mut scratch);
        for (source, event) in all.drain(..) {
            match event {
                Event::Ready((slot, link)) => self.ready(slot as usize, link, true, now),
                Event::Opened(node, channel) => {
                    // A refusal is output, too.
                    self.has_input = true;
                    if let Ok(slot) = self.slot_for(Some(node))
                        && trunks.admits(source)
                    {
                        self.hand_over(slot, Socket::Shared(channel), source == Source::Local, now);
                    }
                }
            }
        }
        self.channel_events = (all, scratch);
    }

    /// Runs a round of each node that is due, and returns the time of the last.
    fn run_rounds(&mut self, began: Duration) -> Duration {
        let (mut now, is_alone) = (began, self.slots.len() == 1);
        for slot in 0..self.due.len() {
            if self.due[slot] > began {
                continue;
            }
            self.due[slot] = NEVER;
            if let Slot::Away(_, missed) = &mut self.slots[slot] {
                missed.is_due = true;
            }
            let Slot::Running(driver, _) = &mut self.slots[slot] else { continue };
            if !is_alone && driver.may_stall(now) {
                self.send_away(slot, now);
                continue;
            }
            match driver.round(now) {
                Next::At(at) => (self.due[slot], self.awaited) = (at, driver.awaited().or(self.awaited)),
                end => self.finish(slot, end),
            }
            if !is_alone {
                now = self.clock.now();
            }
        }
        now
    }

    fn take_running(&mut self, slot: usize) -> Option<(Box<Driver>, OnExit)> {
        match std::mem::replace(&mut self.slots[slot], Slot::Down("it has stopped".into())) {
            Slot::Running(driver, on_exit) => Some((driver, on_exit)),
            _ => None,
        }
    }

    /// Runs a node's round on another thread.
    #[cold]
    fn send_away(&mut self, slot: usize, now: Duration) {
        let Some((mut driver, on_exit)) = self.take_running(slot) else { return };
        let inbox = self.station.inbox.clone();
        let round = move || {
            let next = driver.round(now);
            inbox.send(Message::Back(slot, driver, next));
        };
        if spawn("snapshot", round).is_ok() {
            self.slots[slot] = Slot::Away(on_exit, Missed::default());
        }
    }

    #[cold]
    fn back(&mut self, slot: usize, driver: Box<Driver>, next: Next, now: Duration) {
        let away = std::mem::replace(&mut self.slots[slot], Slot::Down(String::new()));
        let Slot::Away(on_exit, Missed { is_due, ready, accepted }) = away else {
            unreachable!("only a node that is away comes back")
        };
        self.slots[slot] = Slot::Running(driver, on_exit);
        let Next::At(at) = next else { return self.finish(slot, next) };
        self.due[slot] = if is_due { now } else { at.min(self.due[slot]) };
        ready.into_iter().for_each(|link| self.ready(slot, link, true, now));
        accepted.into_iter().for_each(|(socket, is_local)| self.hand_over(slot, socket, is_local, now));
    }

    /// Closes a node's WAL and frees its state, on another thread.
    #[cold]
    fn finish(&mut self, slot: usize, next: Next) {
        let (Some((driver, mut on_exit)), Next::End(ended)) = (self.take_running(slot), next) else { return };
        let inbox = self.station.inbox.clone();
        // If there is no thread, dropping `on_exit` reports that.
        let _ = spawn("exit", move || {
            let exit = driver.finish(ended);
            // The worker must tell the peers that the node's channels are closed.
            inbox.send(Message::Down(slot, exit.to_string()));
            on_exit.call(exit);
        });
    }

    /// The slot that takes a connection for `node`, or why there is none. If this worker does not have that node, any
    /// other explains to the caller what is wrong with its deployment file.
    fn slot_for(&self, node: Option<u32>) -> Result<usize, &str> {
        let (node, nodes) = (node.map(NodeIndex), self.station.nodes());
        let runs = |slot: &usize| self.slots.get(*slot).is_some_and(|slot| !matches!(slot, Slot::Down(_)));
        let mut others =
            nodes.iter().filter(|(node, _)| node.part_role().is_none()).map(|(_, (slot, _))| *slot);
        let slot = match node.and_then(|node| nodes.get(&node)) {
            Some((slot, _)) if *slot < self.slots.len() => *slot,
            // Replicas move, so the caller's file may have been right.
            _ if node.is_some_and(|node| node.slot().is_some()) => {
                return Err("no such replica is at this address");
            }
            _ => others.find(runs).unwrap_or(0),
        };
        if let Slot::Down(why) = &self.slots[slot] { Err(why) } else { Ok(slot) }
    }

    fn hand_over(&mut self, slot: usize, socket: Socket, is_local: bool, now: Duration) {
        match &mut self.slots[slot] {
            Slot::Running(driver, _) => {
                if driver.make_room(now)
                    && let Err(error) = driver.accept(socket, is_local, now)
                {
                    self.gate.failed(&error, now);
                }
                self.due[slot] = Duration::ZERO;
            }
            Slot::Away(_, missed) => missed.accepted.push((socket, is_local)),
            Slot::Down(_) => {}
        }
    }

    #[cold]
    fn accept(&mut self, trunks: Option<&Trunks>, now: Duration) {
        let Some(trunks) = trunks else {
            // Connections wait in the listen queue while the only node has no room, or does not run.
            loop {
                let has_room = match &mut self.slots[0] {
                    Slot::Running(driver, _) => driver.make_room(now),
                    _ => false,
                };
                let Some(socket) = self.gate.accept(has_room, now) else { return };
                self.hand_over(0, Socket::Own(Tcp(socket), None), false, now);
            }
        };
        self.gate.accept_with_preambles(self.poll.registry(), now);
        for (socket, preamble) in std::mem::take(&mut self.gate.arrived) {
            match preamble {
                // If that fails, the other worker dials again.
                Some(Preamble::Shared { id, from }) => _ = trunks.accept(socket, id, from),
                Some(Preamble::Node(node)) => self.admit_guest(socket, Some(node), now),
                None => self.admit_guest(socket, None, now),
            }
        }
    }

    fn admit_guest(&mut self, mut socket: TcpStream, node: Option<u32>, now: Duration) {
        let full = "its worker has reached the limit of open files: raise the limit, or find out what holds the connections";
        let has_room = Arc::strong_count(&self.guests) <= self.max_guests;
        match self.slot_for(node).and_then(|slot| if has_room { Ok(slot) } else { Err(full) }) {
            Ok(slot) if node.is_none() || gate::confirm(&mut socket) => {
                self.hand_over(slot, Socket::Own(Tcp(socket), Some(self.guests.clone())), false, now);
            }
            Err(why) if node.is_some() => gate::refuse(socket, why),
            _ => {}
        }
    }
}
