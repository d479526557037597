//! Real hosts and a real client in one thread, with a virtual clock, so that a run repeats exactly.

use crate::counted;
use crate::wal::Wal;
use crate::world::{Pipe, World};
use anabranch::core::host::client::{Client, To};
use anabranch::core::host::{Config, Counters, Environment, Host, SpeculationConfig};
use anabranch::core::node::{Ids, Layout, NodeIndex, NodePosition, Protocol, Setup};
use anabranch::core::wal::Catalog;
use anabranch::deploy::{Durability, Syncs};
use anabranch_measure::workload::Prepared;
use anabranch_measure::{Workload, WorkloadFile};
use anyhow::{Result, anyhow};
use std::sync::Arc;
use std::time::Duration;

/// Clocks start here, so that times and request numbers have their usual lengths.
const EPOCH: Duration = Duration::from_secs(1_800_000_000);
/// The shortest time that a message takes.
const TURN: Duration = Duration::from_micros(50);
/// A staggered message may take several turns. This gives a round trip about as long as on loopback.
const STAGGERED_TURN: Duration = Duration::from_micros(20);
/// The time after which elections have ended.
const SETTLED: Duration = Duration::from_secs(5);

struct Member {
    host: Host<World>,
    role: u16,
    /// The time of the next round if no input arrives.
    due: Duration,
}

pub struct Cluster {
    members: Vec<Member>,
    client: Client<Pipe>,
    /// The client's side of the network.
    world: World,
    workload: Workload,
    submitted: u64,
    now: Duration,
    turn: Duration,
    /// The node whose rounds are [`counted`].
    counted: Option<usize>,
    /// The role that runs no rounds.
    paused_role: Option<u16>,
    /// Whether a node's connections become readable in different turns, as when its peers do not run at the same moment.
    pub is_staggered: bool,
}

fn start(
    protocol: &dyn Protocol,
    layout: &Arc<Layout>,
    names: &Arc<[String]>,
    position: NodePosition,
    durability: Durability,
) -> Result<Host<World>> {
    let index = layout.index(position).0;
    let (params, ids) = (Default::default(), Ids::Counted { name: index as u16 + 1 });
    let mut node = protocol.node(Setup {
        layout: layout.clone(),
        position,
        params,
        incarnation: 1,
        replaced: false,
        ids,
    });
    node.record_histories();
    let mut config = Config::new(protocol, layout, position, names.clone(), 1, u64::from(index) + 1);
    let mut world = World::default();
    if durability == Durability::Off {
        node.without_log();
    } else {
        let (recovered, wal) = Wal::create(protocol, position.role, &names[index as usize])?;
        world.wal = Some(wal);
        config.stateless = Catalog::of(protocol, position.role).is_empty();
        if durability == Durability::Speculative {
            let (_, past) = recovered.rebuild_past(protocol, position.role, &mut *node)?;
            config.speculates = Some(SpeculationConfig {
                nodes: vec![true; names.len()],
                ends: Vec::new(),
                past: Some(past),
                every: Syncs::default().every,
                cut_off: None,
                breach: None,
            });
        }
    }
    node.begin();
    Ok(Host::new(config, node, world, Duration::ZERO)?)
}

fn send(client: &mut Client<Pipe>, request: &Prepared, now: Duration) {
    let to = request.route.map_or(To::Leader, To::Key);
    client.submit(request.tag, &request.args, to, 0, Duration::from_secs(30), now);
}

impl Cluster {
    /// `workload` is the text of a workload file.
    pub fn new(protocol: &dyn Protocol, workload: &str, durability: Durability) -> Result<Cluster> {
        let file = WorkloadFile::parse(workload)?;
        let instances = protocol.roles.iter().map(|role| file.instances().get(*role).copied().unwrap_or(1));
        let (layout, now) = (Arc::new(Layout::of(&Vec::from_iter(instances))), Duration::ZERO);
        let names: Arc<[String]> = (0..layout.nodes()).map(|node| format!("node {node}")).collect();
        let mut members = Vec::new();
        for position in (0..layout.nodes()).filter_map(|node| layout.position(NodeIndex(node))) {
            let host = start(protocol, &layout, &names, position, durability)?;
            members.push(Member { host, role: position.role, due: now });
        }
        let workload = file.workload(protocol, &layout)?;
        let mut client = Client::new(protocol, layout, &names, 0, 16 << 20, u64::MAX / 3, now);
        client.number_by_time(EPOCH);
        let world = World::default();
        let (submitted, turn) = (0, TURN);
        let mut cluster = Cluster {
            members,
            client,
            world,
            workload,
            submitted,
            now,
            turn,
            counted: None,
            paused_role: None,
            is_staggered: false,
        };
        while cluster.now < SETTLED {
            cluster.turn()?;
        }
        for request in cluster.workload.clone().setup_requests() {
            send(&mut cluster.client, request, cluster.now);
            cluster.serve(0, 0)?;
        }
        Ok(cluster)
    }

    /// From now on, runs the busiest node of a role inside [`counted`].
    pub fn count_role(&mut self, role: u16) {
        let nodes = (0..self.members.len()).filter(|node| self.members[*node].role == role);
        self.counted = nodes.max_by_key(|node| self.members[*node].host.counted().messages_out);
    }

    /// Completes `requests` requests from `clients` closed-loop clients.
    pub fn serve(&mut self, clients: usize, requests: u64) -> Result<()> {
        let end = self.submitted + requests;
        // Larger batches take longer, so that periodic work such as trimming keeps its share.
        self.turn = if self.is_staggered { STAGGERED_TURN } else { TURN * (clients as u32 / 32).max(1) };
        while self.submitted < end || self.client.open() > 0 {
            while self.client.open() < clients && !self.client.is_far_ahead() && self.submitted < end {
                self.submit();
            }
            self.turn()?;
        }
        Ok(())
    }

    /// Completes `requests` requests, which arrive one at a time. `role` runs only after each `backlog` of them.
    pub fn serve_backlogs(&mut self, role: u16, backlog: usize, requests: u64) -> Result<()> {
        for _ in 0..requests / backlog as u64 {
            self.paused_role = Some(role);
            for _ in 0..backlog {
                self.submit();
                self.turn()?;
            }
            self.paused_role = None;
            self.serve(0, 0)?;
        }
        Ok(())
    }

    /// A counter, summed over all nodes.
    pub fn total(&self, counter: fn(&Counters) -> u64) -> u64 {
        self.members.iter().map(|member| counter(&member.host.counted())).sum()
    }

    fn submit(&mut self) {
        send(&mut self.client, self.workload.nth(self.submitted), self.now);
        self.submitted += 1;
    }

    fn turn(&mut self) -> Result<()> {
        self.now += self.turn;
        let (now, clock_ms) = (self.now, (EPOCH + self.now).as_millis() as u64);
        for node in self.client.dials(now) {
            self.client.dialled(node, self.world.dial(node as u32, node), now);
        }
        self.client.flush(now);
        for (node, Member { host, role, due }) in self.members.iter_mut().enumerate() {
            if self.paused_role == Some(*role) {
                continue;
            }
            if host.outside.wal.as_mut().is_some_and(|wal| wal.advance(now)) {
                *due = now;
            }
            while let Some(link) = host.outside.next_readable() {
                host.ready(link, true, now);
                *due = now;
                if self.is_staggered {
                    break;
                }
            }
            if *due > now {
                continue;
            }
            let mut round = || {
                host.round(now, clock_ms, &mut ()).map_err(|exit| anyhow!("{exit}"))?;
                *due = now + host.idle(now, clock_ms);
                Ok(())
            };
            if self.counted == Some(node) { counted(&mut round) } else { round() }?;
            self.world.dialled.append(&mut host.outside.dialled);
        }
        for (node, pipe) in self.world.dialled.drain(..) {
            let host = &mut self.members[node as usize].host;
            host.accept(now, |world, link| Ok(pipe.registered(&world.readable, link)))?;
        }
        while let Some(node) = self.world.next_readable() {
            self.client.ready(node, now);
        }
        self.client.alarms(now);
        for completion in self.client.done.drain(..) {
            completion.outcome?;
        }
        Ok(())
    }
}
