//! `anabranch member`: nodes that join, leave and move while the others serve.

use crate::Protocols;
use crate::args::{Format, Member, MemberVerb};
use crate::deploy::runtime;
use crate::deployment::{nodes, running};
use crate::exit::{CommandError, Exit, Result};
use anabranch::client::Client;
use anabranch::core::data::Schema;
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use anabranch::members::{Change, ChangeError, change, check};
use serde_json::json;
use std::fs::File;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

/// How long nodes may take to hear of a change.
const PATIENCE: Duration = Duration::from_secs(10);

/// Runs the command.
pub fn run(args: &Member, protocols: &Protocols) -> Result {
    let (MemberVerb::Add { who, .. } | MemberVerb::Remove { who } | MemberVerb::Move { who, .. }) =
        &args.verb;
    let (protocol, deployment) = running(&who.deployment, protocols)?;
    let node = nodes(&deployment, Some(&who.node))?[0];
    let wanted = match &args.verb {
        MemberVerb::Add { address: Some(address), .. } => Change::Add(resolve(address)?),
        MemberVerb::Add { address: None, .. } => Change::Add(in_file(&deployment, node)?),
        MemberVerb::Remove { .. } => Change::Remove,
        MemberVerb::Move { address, .. } => Change::Move(resolve(address)?),
    };
    if let Change::Move(at) = wanted
        && deployment.directory().is_ok_and(|known| known.address(node.0) == Some(at))
    {
        return Err(CommandError::usage(format!("{} is at {at} already", who.node)));
    }
    // Each tells the protocol all who are to count, so two at once would undo each other. The file itself may be `deploy`'s to lock.
    let folder = std::path::absolute(&who.deployment).ok().and_then(|file| File::open(file.parent()?).ok());
    let _turn = folder.inspect(|folder| _ = folder.lock());
    let failed = |error, note: &str| match error {
        ChangeError::Impossible(why) => CommandError::usage(format!("{why}{note}")),
        error => CommandError::failure(format!("{}: {error}{note}", who.node)),
    };
    let (mut uncounted, mut note) = (false, "");
    if wanted == Change::Remove {
        // Its vote is taken first, so not unless the rest can follow.
        check(protocol, &deployment, node, wanted).map_err(|error| failed(error, ""))?;
        match count(protocol, &deployment, node, false)? {
            true => {
                note = "\n  note: its vote does not count any more: run this again, or give it back by the request `membership`"
            }
            false => uncounted = true,
        }
    }
    let late = change(protocol, &deployment, node, wanted, PATIENCE).map_err(|error| failed(error, note))?;
    if let Change::Add(_) = wanted {
        count(protocol, &deployment, node, true)?;
    }
    let late: Vec<String> = late.into_iter().map(|node| deployment.node_name(node)).collect();
    let name = &who.node;
    let (address, text) = match wanted {
        Change::Add(at) => (Some(at), format!("{name} may join: start it at {at}")),
        Change::Move(at) => (Some(at), format!("{name} goes on at {at}: start it there")),
        Change::Remove => (None, format!("{name} has left")),
    };
    match who.format {
        Format::Json => println!("{}", json!({ "node": name, "address": address, "late": late })),
        Format::Text => {
            println!("{text}");
            if uncounted {
                println!(
                    "to the protocol it is a node that is down: what needs all nodes of its role fails, or waits, until `member add` fills the seat"
                );
            }
            if !late.is_empty() {
                println!("out of reach, and told when they are back: {}", late.join(", "));
            }
        }
    }
    Ok(Exit::Ok)
}

/// Has a protocol that counts members, and not seats, count one more or one less. Its request `membership` takes a list of addresses for each
/// role that it counts, and gives one; an empty list changes nothing. Gives whether it counts this role so.
fn count(
    protocol: &'static dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
    joins: bool,
) -> Result<bool> {
    let seat = deployment.layout().seat(node).expect("a node of the layout");
    let role = protocol.role_infos()[usize::from(seat.role)].whole.unwrap_or(seat.role);
    let list = Schema::List(Box::new(Schema::Addr(role)));
    let requests = protocol.requests();
    let Some(request) = requests.iter().find(|request| request.name == "membership") else {
        return Ok(false);
    };
    let Some(place) = request.args.iter().position(|(_, schema)| *schema == list) else { return Ok(false) };
    let failed = |why: String| {
        let name = deployment.node_name(node);
        CommandError::failure(match joins {
            true => format!(
                "{name} may join, and does not count yet: {why}\n  help: `anabranch call` with the request `membership`"
            ),
            false => format!("{name} counts still: {why}"),
        })
    };
    runtime()?.block_on(async {
        let client =
            Client::connect(protocol, deployment).await.map_err(|error| failed(error.to_string()))?;
        let client = client.with_timeout(2 * PATIENCE);
        let mut wished = vec![Value::List([].into()); request.args.len()];
        let now = client.call(request.name, &wished).await.map_err(|error| failed(error.to_string()))?;
        let Value::Tuple(now) = now else { unreachable!("replies are tuples") };
        let Value::List(now) = &now[place] else { unreachable!("it gives what it takes") };
        let own = Value::Addr(role, seat.instance);
        let mut next: Vec<Value> = now.iter().filter(|member| **member != own).cloned().collect();
        next.extend(joins.then_some(own));
        if next.is_empty() {
            return Err(failed("it is the only one whose vote counts\n  help: add another one first".into()));
        }
        wished[place] = Value::List(next.into());
        client.call(request.name, &wished).await.map_err(|error| failed(error.to_string())).map(|_| true)
    })
}

fn resolve(text: &str) -> Result<SocketAddr> {
    let found = text.to_socket_addrs().ok().and_then(|mut all| all.next()).filter(|at| at.port() != 0);
    found.ok_or_else(|| {
        let help = "write it as 10.0.0.7:7000";
        CommandError::usage(format!("{text:?} is not an address with a port\n  help: {help}"))
    })
}

fn in_file(deployment: &Deployment, node: NodeIndex) -> Result<SocketAddr> {
    let found = deployment.addresses().map(|all| all[node.0 as usize]).filter(|at| at.port() != 0);
    found.ok_or_else(|| {
        let name = deployment.node_name(node);
        CommandError::usage(format!(
            "the deployment file does not say where {name} listens\n  help: give its address behind its name"
        ))
    })
}
