//! Nodes that come, leave and move while the others serve: what `anabranch member` does.
//!
//! One node that runs is told, and tells the others ([`anabranch_core::session::directory`]).

use crate::control::{AskError, Control};
use crate::deploy::Deployment;
use crate::deploy::directory::move_to;
use anabranch_core::node::{NodeIndex, Protocol};
use anabranch_core::session::directory::Directory;
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// What becomes of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// It joins, at this address.
    Add(SocketAddr),
    /// It leaves.
    Remove,
    /// It goes on elsewhere.
    Move(SocketAddr),
}

/// Why a change was not made.
#[derive(Debug)]
pub enum ChangeError {
    /// The deployment does not allow it; how to go on.
    Impossible(String),
    /// No node could be told.
    Unheard(AskError),
    /// It was asked for, and no node knows that it is made.
    Pending,
    /// Somebody has decided otherwise at the same time.
    Otherwise(Option<SocketAddr>),
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeError::Impossible(why) => f.write_str(why),
            ChangeError::Unheard(error) => write!(f, "no node could be told: {error}"),
            ChangeError::Pending => f.write_str(
                "no node knows of the change yet, which may still be made\n  help: a node that speculates leaves once its last changes are \
                 certain: keep it running, and mend what `status` says",
            ),
            ChangeError::Otherwise(Some(address)) => {
                write!(f, "somebody else has let it be at {address}, at the same time")
            }
            ChangeError::Otherwise(None) => f.write_str("somebody else has removed it, at the same time"),
        }
    }
}
impl std::error::Error for ChangeError {}

/// What nodes know before a change, and who can be told and who cannot.
struct Survey {
    directory: Directory,
    reached: Vec<(NodeIndex, Control)>,
    late: Vec<NodeIndex>,
}

/// Fails as [`change`] would before it changes anything: for whoever has to do something else first.
pub fn check(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
    change: Change,
) -> Result<(), ChangeError> {
    survey(protocol, deployment, node, change).map(drop)
}

fn survey(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
    change: Change,
) -> Result<Survey, ChangeError> {
    let mut directory = deployment.directory().unwrap_or_default();
    let (mut reached, mut late, mut problem) = (Vec::new(), Vec::new(), None);
    // The node itself may be gone, or about to go.
    for other in (0..deployment.layout().nodes()).map(NodeIndex).filter(|&other| other != node) {
        if directory.is_absent(other.0) {
            continue;
        }
        let asked = Control::connect(protocol, deployment, other).and_then(|mut control| {
            let heard = control.directory()?;
            Ok((control, heard))
        });
        match asked {
            Ok((control, heard)) => {
                directory.merge(&heard);
                reached.push((other, control));
            }
            Err(error) => {
                late.push(other);
                problem = Some(error);
            }
        }
    }
    allowed(protocol, deployment, &directory, node, change).map_err(ChangeError::Impossible)?;
    if reached.is_empty() {
        let nobody = || AskError::Declined("there is no other node".into());
        return Err(ChangeError::Unheard(problem.unwrap_or_else(nobody)));
    }
    let role = |node| deployment.layout().seat(node).map(|seat| seat.role);
    if change == Change::Remove && !reached.iter().any(|(other, _)| role(*other) == role(node)) {
        let why = "no other node of its role can be reached\n  help: start one first";
        return Err(ChangeError::Impossible(format!("{} stays: {why}", deployment.node_name(node))));
    }
    late.retain(|other| !directory.is_absent(other.0));
    Ok(Survey { directory, reached, late })
}

/// Makes a change and waits until all nodes know of it that can be reached, for at most so long. Gives those that do not know yet: they
/// hear of it when they connect to others.
pub fn change(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
    change: Change,
    patience: Duration,
) -> Result<Vec<NodeIndex>, ChangeError> {
    let Survey { directory, mut reached, mut late } = survey(protocol, deployment, node, change)?;
    let address = match change {
        Change::Add(address) | Change::Move(address) => Some(address),
        Change::Remove => None,
    };
    // If others may rest on its log, only the node itself can say where that ends, or the arbiter if it was cut off.
    let speculates = deployment.speculates(protocol);
    let retires = change == Change::Remove && speculates[node.0 as usize];
    let mut told = match retires.then(|| Control::connect(protocol, deployment, node)) {
        Some(Ok(mut itself)) => itself.seat(node, address),
        _ => Err(AskError::Declined("no node that speculates can be reached".into())),
    };
    for (_, control) in reached.iter_mut().filter(|(other, _)| !retires || speculates[other.0 as usize]) {
        if told.is_ok() {
            break;
        }
        // It is asked once more: one that cannot keep the change, on a full disk, has ended by then and told nobody.
        told = control.seat(node, address).and_then(|()| control.directory()).map(drop);
    }
    told.map_err(ChangeError::Unheard)?;

    let before = directory.entry(node.0).map_or(0, |entry| entry.version);
    let until = Instant::now() + patience;
    let mut known = false;
    for (other, mut control) in reached {
        loop {
            match control.directory().map(|heard| heard.entry(node.0)) {
                Ok(Some(entry)) if entry.version > before => match entry.address == address {
                    true => {
                        known = true;
                        break;
                    }
                    false => return Err(ChangeError::Otherwise(entry.address)),
                },
                Ok(_) if Instant::now() < until => std::thread::sleep(Duration::from_millis(20)),
                // It has ended meanwhile, or hears of nobody.
                Ok(_) | Err(_) => {
                    late.push(other);
                    break;
                }
            }
        }
    }
    if known { Ok(late) } else { Err(ChangeError::Pending) }
}

/// Whether a change makes sense where these nodes are.
fn allowed(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    directory: &Directory,
    node: NodeIndex,
    change: Change,
) -> Result<(), String> {
    let name = deployment.node_name(node);
    match (change, directory.is_absent(node.0)) {
        (Change::Add(_), false) => {
            return Err(format!(
                "{name} is there already\n  help: `member move` lets it go on elsewhere; for a further node its role needs a \
                 `spare` instance in the deployment file"
            ));
        }
        (Change::Remove | Change::Move(_), true) => return Err(format!("{name} is not there")),
        (Change::Add(address) | Change::Move(address), _) => {
            deployment.exposes(address).map_or(Ok(()), Err)?;
            let mut addresses = deployment.addresses().unwrap_or_default();
            move_to(directory, &mut addresses);
            let has_it = |&(other, at): &(u32, SocketAddr)| {
                at == address && other != node.0 && !directory.is_absent(other)
            };
            let Some((other, _)) = (0..).zip(addresses).find(has_it) else { return Ok(()) };
            return Err(format!("{address} is the address of {}", deployment.node_name(NodeIndex(other))));
        }
        (Change::Remove, false) => {}
    }
    let layout = deployment.layout();
    let role = layout.seat(node).expect("a node of the layout").role;
    let instances = layout.roles[usize::from(role)].instances;
    let partitions = layout.roles[usize::from(role)].partitions;
    let first = layout.first(role);
    let whole = |instance: &u32| {
        let mut nodes = (0..partitions).map(|partition| first + instance * partitions + partition);
        nodes.all(|other| other != node.0 && !directory.is_absent(other))
    };
    let rest = (0..instances).filter(whole).count() as u32;
    let needs = match deployment.asks_majority(protocol, role) {
        true if rest <= instances / 2 => "a majority of them",
        false if rest == 0 => "one",
        _ => return Ok(()),
    };
    Err(format!(
        "without {name} there would be {rest} of {instances} instances, and the protocol needs {needs}\n  help: add another one first, or let \
         this one go on elsewhere: `member move`"
    ))
}
