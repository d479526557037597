//! Real hosts and a real client in one thread, with buffers for sockets and a virtual clock, so that a run repeats
//! exactly. There is no durability.

use crate::Result;
use anabranch::core::host::client::Client;
use anabranch::core::host::{Config, Environment, Host, Sock};
use anabranch::core::node::{Batch, Ids, Layout, Node, NodeIndex, Protocol, Setup};
use anabranch_measure::{Shape, Workload};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, IoSlice, Read};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Clocks start here, so that times and request numbers have their usual lengths.
const EPOCH: Duration = Duration::from_secs(1_800_000_000);
const TURN: Duration = Duration::from_micros(50);

/// The connections of a node or client that have something to read.
type Readable = Rc<RefCell<Vec<usize>>>;

/// One direction of a connection.
#[derive(Default)]
struct Buffer {
    bytes: VecDeque<u8>,
    reader: Option<(Readable, usize)>,
}

#[derive(Default)]
struct Pipe {
    incoming: Rc<RefCell<Buffer>>,
    outgoing: Rc<RefCell<Buffer>>,
}

impl Pipe {
    fn other_end(&self) -> Pipe {
        Pipe { incoming: self.outgoing.clone(), outgoing: self.incoming.clone() }
    }

    fn registered(self, readable: &Readable, link: usize) -> Pipe {
        self.incoming.borrow_mut().reader = Some((readable.clone(), link));
        readable.borrow_mut().push(link);
        self
    }
}

impl Sock for Pipe {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = &mut self.incoming.borrow_mut().bytes;
        // A short read must mean that the socket is empty.
        if bytes.make_contiguous().is_empty() {
            Err(io::ErrorKind::WouldBlock.into())
        } else {
            bytes.read(into)
        }
    }
    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut buffer = self.outgoing.borrow_mut();
        buffer.reader.iter().for_each(|(readable, link)| readable.borrow_mut().push(*link));
        io::Write::write_vectored(&mut buffer.bytes, from)
    }
    fn connected(&mut self) -> io::Result<bool> {
        Ok(true)
    }
}

#[derive(Default)]
struct Network {
    readable: Readable,
    dialled: Vec<(u32, Pipe)>,
}

impl Environment for Network {
    type Sock = Pipe;
    type Error = io::Error;

    fn dial(&mut self, node: u32, link: usize) -> io::Result<Pipe> {
        let pipe = Pipe::default().registered(&self.readable, link);
        self.dialled.push((node, pipe.other_end()));
        Ok(pipe)
    }
    fn forgets(&self) -> bool {
        true
    }
    fn append(&mut self, _: &mut Vec<u8>) -> u64 {
        0
    }
    fn stable(&mut self) -> io::Result<u64> {
        Ok(0)
    }
    fn unstable_bytes(&self) -> usize {
        0
    }
    fn wants_snapshot(&self, _: u64) -> bool {
        false
    }
    fn snapshot(&mut self, _: &dyn Node, _: u64) {}
    fn listens(&self) -> bool {
        false
    }
    fn tell(&mut self, _: &Batch) -> io::Result<()> {
        Ok(())
    }
    fn call(&mut self, _: &Batch) {}
}

pub struct Cluster {
    /// Each host, with the time of its next round if no input arrives.
    hosts: Vec<(Host<Network>, Duration)>,
    client: Client<Pipe>,
    /// The client's side of the network.
    network: Network,
    workload: Workload,
    now: Duration,
}

impl Cluster {
    pub fn new(protocol: &dyn Protocol, instances: &[u32]) -> Result<Cluster> {
        let (layout, now) = (Arc::new(Layout::of(instances)), Duration::ZERO);
        let names: Arc<[String]> = (0..layout.nodes()).map(|node| format!("node {node}")).collect();
        let mut hosts = Vec::new();
        for (name, seat) in (1..).zip((0..layout.nodes()).filter_map(|node| layout.seat(NodeIndex(node)))) {
            let (params, ids) = (Default::default(), Ids::Counted { name });
            let mut node = protocol.node(Setup {
                layout: layout.clone(),
                seat,
                params,
                incarnation: 1,
                replaced: false,
                ids,
            });
            node.without_log();
            node.begin();
            let config = Config::new(protocol, &layout, seat, names.clone(), 1, name.into());
            hosts.push((Host::new(config, node, Network::default(), now)?, now));
        }
        let workload = Workload::new(protocol, &layout, &[], &Shape::default())?;
        let mut client = Client::new(protocol, layout, &names, 0, 16 << 20, u64::MAX / 3, now);
        client.number_by_time(EPOCH);
        Ok(Cluster { hosts, client, network: Network::default(), workload, now })
    }

    /// Completes `requests` requests from `clients` closed-loop clients.
    pub fn serve(&mut self, clients: usize, requests: u64) -> Result<()> {
        let mut numbers = 0..requests;
        while !numbers.is_empty() || self.client.open() > 0 {
            while self.client.open() < clients
                && !self.client.is_far_ahead()
                && let Some(number) = numbers.next()
            {
                let request = self.workload.nth(number as _);
                self.client.submit(
                    request.tag,
                    &request.args,
                    request.route,
                    number,
                    Duration::from_secs(30),
                    self.now,
                );
            }
            self.turn()?;
            for completion in self.client.done.drain(..) {
                completion.outcome?;
            }
        }
        Ok(())
    }

    fn turn(&mut self) -> Result<()> {
        self.now += TURN;
        let (now, clock_ms) = (self.now, (EPOCH + self.now).as_millis() as u64);
        for node in self.client.dials(now) {
            self.client.dialled(node, self.network.dial(node as u32, node), now);
        }
        self.client.flush(now);
        for (host, due) in &mut self.hosts {
            while let Some(link) = next(&host.outside.readable) {
                host.ready(link, true, now);
                *due = now;
            }
            if *due <= now {
                host.round(now, clock_ms, &mut ()).map_err(|exit| exit.to_string())?;
                *due = now + host.idle(now, clock_ms);
                self.network.dialled.append(&mut host.outside.dialled);
            }
        }
        for (node, pipe) in self.network.dialled.drain(..) {
            self.hosts[node as usize]
                .0
                .accept(now, |network, link| Ok(pipe.registered(&network.readable, link)))?;
        }
        while let Some(node) = next(&self.network.readable) {
            self.client.ready(node, now);
        }
        self.client.alarms(now);
        Ok(())
    }
}

fn next(readable: &Readable) -> Option<usize> {
    readable.borrow_mut().pop()
}
