//! Starts the baseline's processes, and puts load on them.
//!
//! Each node runs the current executable with the arguments `baseline-node` and its [`Role`]. A node exits when its last
//! accepted connection closes.

use super::coordinator::Coordinator;
use super::drive::Clients;
use super::participant::Participant;
use super::run;
use super::wire::Message;
use anabranch_measure::{NodeProcess, Recorder, Target};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Error, Read, Result, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};

/// A node of the baseline.
#[derive(clap::Subcommand)]
pub enum Role {
    Coordinator { participants: Vec<SocketAddr> },
    Participant { number: u32 },
}

impl Role {
    /// Prints the address at which the node listens, and runs the node.
    pub fn serve(&self) -> Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        println!("{}", listener.local_addr()?);
        std::io::stdout().flush()?;
        match self {
            Role::Coordinator { participants } => {
                let outgoing: Vec<TcpStream> =
                    participants.iter().map(TcpStream::connect).collect::<Result<_>>()?;
                run(&mut Coordinator::new(outgoing.len()), outgoing, Some(listener))
            }
            Role::Participant { number } => run(&mut Participant::new(*number), Vec::new(), Some(listener)),
        }
    }
}

/// A running baseline: one coordinator, some participants.
pub struct Cluster {
    nodes: Vec<(NodeProcess, SocketAddr, Child)>,
    /// Connections that keep the nodes alive between runs, and query their counters.
    control: Vec<TcpStream>,
}

impl Cluster {
    /// Starts the processes and connects to them.
    pub fn start(participants: usize) -> Result<Cluster> {
        let mut cluster = Cluster { nodes: Vec::new(), control: Vec::new() };
        for p in 0..participants {
            cluster.spawn(format!("participant.{p}"), &["participant".into(), p.to_string()])?;
        }
        let mut args = vec!["coordinator".to_owned()];
        args.extend(cluster.nodes.iter().map(|n| n.1.to_string()));
        cluster.spawn("coordinator.0".into(), &args)?;
        cluster.nodes.rotate_right(1);
        for (_, address, _) in &cluster.nodes {
            cluster.control.push(TcpStream::connect(address)?);
        }
        Ok(cluster)
    }

    fn spawn(&mut self, name: String, args: &[String]) -> Result<()> {
        let mut child = Command::new(std::env::current_exe()?)
            .arg("baseline-node")
            .args(args)
            .stdout(Stdio::piped())
            .stdin(Stdio::null())
            .spawn()?;
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("stdout is piped")).read_line(&mut line)?;
        let node = NodeProcess { name, pid: child.id() };
        let address = line.trim().parse();
        if address.is_err() {
            let _ = child.kill();
            let _ = child.wait();
        }
        let address = address.map_err(|_| Error::other(format!("{} printed no address", node.name)))?;
        self.nodes.push((node, address, child));
        Ok(())
    }

    fn query_counters(control: &mut TcpStream) -> Result<BTreeMap<String, u64>> {
        let mut bytes = Vec::new();
        Message::GetCounters.put(&mut bytes);
        control.write_all(&bytes)?;
        let mut response = [0; 17];
        control.read_exact(&mut response)?;
        match Message::get(&response) {
            Some((Message::Counters { rounds, messages }, _)) => {
                Ok(BTreeMap::from([("ticks".into(), rounds), ("messages".into(), messages)]))
            }
            other => Err(Error::other(format!("expected counters, got {other:?}"))),
        }
    }
}

impl Target for Cluster {
    fn name(&self) -> String {
        "by hand (tokio)".into()
    }

    fn nodes(&self) -> Vec<NodeProcess> {
        self.nodes.iter().map(|n| n.0.clone()).collect()
    }

    fn drive(&mut self, recorder: &mut Recorder) -> Result<()> {
        let stream = TcpStream::connect(self.nodes[0].1)?;
        run(&mut Clients::new(recorder), vec![stream], None)
    }

    fn counters(&mut self) -> BTreeMap<String, BTreeMap<String, u64>> {
        let names = self.nodes.iter().map(|n| n.0.name.clone());
        names
            .zip(&mut self.control)
            .filter_map(|(name, c)| Some((name, Cluster::query_counters(c).ok()?)))
            .collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.control.clear();
        for (_, _, child) in &mut self.nodes {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
