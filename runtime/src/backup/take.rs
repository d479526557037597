//! Takes a backup over the nodes' tool connections.

use super::archive::Writer;
use super::{BackupError, Concerning, Listing, Manifest, Result, Source, Step, check_durable, refused};
use crate::control::Control;
use crate::deploy::Deployment;
use crate::members::{Survey, ask_all};
use crate::replace::replaced_together;
use anabranch_core::node::{NodeIndex, NodePosition, Protocol};
use anabranch_core::replica::STANDBY;
use anabranch_core::wal::Catalog;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, Instant};

/// How often a cut is tried, and the delay between the attempts. Together they outlast a failover.
const ATTEMPTS: u32 = 6;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a snapshot in progress may take, and how long the nodes may take to make the cut durable.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the leases of the nodes that wait for their turn are renewed.
const RENEWAL: Duration = Duration::from_secs(5);

/// The voting instances of a node's role, if the protocol tracks them.
type Voters<'a> = &'a dyn Fn(&Deployment, NodeIndex) -> std::result::Result<Option<Vec<u32>>, String>;

/// Writes an archive of a running deployment to `path`, which must not exist.
pub fn take(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    path: &Path,
    voters: Voters<'_>,
) -> Result<Manifest> {
    check_durable(deployment)?;
    let (mut archive, mut attempt) = (Writer::create(path)?, 1);
    let (manifest, mut copies) = loop {
        match cut(protocol, deployment, voters) {
            Err(BackupError::Unavailable { .. }) if attempt < ATTEMPTS => std::thread::sleep(RETRY_DELAY),
            outcome => break outcome?,
        }
        attempt += 1;
    };
    archive.manifest(&manifest)?;
    let mut renewed = Instant::now();
    while let Some((mut link, listing)) = copies.pop() {
        for (name, bytes) in &listing.small_files {
            archive.begin_file(&link.name, name)?;
            archive.data(bytes)?;
        }
        for (file, length) in listing.files {
            archive.begin_file(&link.name, &file)?;
            let mut offset = 0;
            while offset < length {
                link.send(&Step::Read { file: file.clone(), offset })?;
                let chunk = link.receive()?.filter(|chunk| !chunk.is_empty());
                let chunk = chunk.ok_or_else(|| unavailable(&link.name, format!("`{file}` ends early")))?;
                archive.data(&chunk)?;
                offset += chunk.len() as u64;
                if renewed.elapsed() > RENEWAL {
                    let _ = ask(copies.iter_mut().map(|(link, _)| link), &Step::Pin)?;
                    renewed = Instant::now();
                }
            }
        }
    }
    archive.finish()?;
    Ok(manifest)
}

fn unavailable(node: &str, why: impl Display) -> BackupError {
    BackupError::Unavailable { node: node.into(), why: why.to_string() }
}

/// A connection to a node, a primary, or the standby beside a primary. Dropping it releases the node.
struct Link {
    node: NodeIndex,
    name: String,
    control: Control,
    backup: String,
}

impl Link {
    fn ticks(&self) -> bool {
        self.node.part_role().is_none()
    }

    fn has_files(&self) -> bool {
        self.node.slot().is_none() || !self.ticks()
    }

    fn send(&mut self, step: &Step) -> Result<()> {
        let query = format!("backup {} {}", self.backup, serde_json::to_string(step).expect("plain data"));
        self.control.send_query(&query).map_err(|error| unavailable(&self.name, error))
    }

    /// Returns `None` if the step is not done yet.
    fn receive(&mut self) -> Result<Option<Vec<u8>>> {
        let (is_pending, result) = self.control.response().map_err(|error| unavailable(&self.name, error))?;
        Ok((!is_pending).then_some(result))
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        // If this is lost, the lease expires.
        let _ = self.send(&Step::End);
    }
}

/// Asks all nodes in one round trip. Returns their results, or the name of a node that is not done.
fn ask<'a>(
    links: impl Iterator<Item = &'a mut Link>,
    step: &Step,
) -> Result<std::result::Result<Vec<Vec<u8>>, String>> {
    let mut links = Vec::from_iter(links);
    links.iter_mut().try_for_each(|link| link.send(step))?;
    let results = links.iter_mut().map(|link| link.receive()).collect::<Result<Vec<_>>>()?;
    Ok(results
        .into_iter()
        .zip(&links)
        .map(|(result, link)| result.ok_or_else(|| link.name.clone()))
        .collect())
}

/// Repeats a step until it is done at all `chosen` nodes, and returns their results.
fn complete(
    links: &mut [Link],
    chosen: fn(&Link) -> bool,
    step: &Step,
    timeout: Duration,
) -> Result<BTreeMap<NodeIndex, Vec<u8>>> {
    let (began, nodes) =
        (Instant::now(), Vec::from_iter(links.iter().filter(|it| chosen(it)).map(|it| it.node)));
    loop {
        match ask(links.iter_mut().filter(|link| chosen(link)), step)? {
            Ok(results) => return Ok(nodes.into_iter().zip(results).collect()),
            Err(late) if began.elapsed() > timeout => {
                return Err(unavailable(&late, "its writes do not complete"));
            }
            Err(_) => std::thread::sleep(Duration::from_millis(5)),
        }
    }
}

/// Takes a consistent cut. Returns the pinned data directories that have it.
fn cut(
    protocol: &dyn Protocol,
    given: &Deployment,
    voters: Voters<'_>,
) -> Result<(Manifest, Vec<(Link, Listing)>)> {
    let survey = Survey::take(protocol, given);
    let (deployment, (mut manifest, nodes)) = (survey.deployment(), plan(protocol, &survey, voters)?);
    let mut links = Vec::new();
    for (node, control) in ask_all(deployment, &nodes, |node| Control::connect(protocol, deployment, node)) {
        let name = deployment.node_name(node);
        let control = control.map_err(|error| unavailable(&name, error))?;
        links.push(Link { node, name, control, backup: manifest.id.clone() });
    }
    let _ = ask(links.iter_mut(), &Step::Begin)?;
    complete(&mut links, |_| true, &Step::Pin, SNAPSHOT_TIMEOUT)?;
    complete(&mut links, Link::ticks, &Step::Freeze, COMMIT_TIMEOUT)?;
    let positions = complete(&mut links, Link::ticks, &Step::Cut, COMMIT_TIMEOUT)?;
    manifest.created = std::time::SystemTime::now();
    complete(&mut links, Link::ticks, &Step::Commit, COMMIT_TIMEOUT)?;
    let listings = complete(&mut links, Link::has_files, &Step::List, COMMIT_TIMEOUT)?;
    let mut copies = Vec::new();
    for link in links.into_iter().filter(Link::has_files) {
        let listing: Listing = serde_json::from_slice(&listings[&link.node]).concerning(&link.name)?;
        let position: u64 = serde_json::from_slice(&positions[&link.node.whole()]).concerning(&link.name)?;
        let replicated = link.node.slot().map(|_| position);
        let source = Source::Wal { directory: link.name.clone(), last: listing.last, replicated };
        manifest.nodes.insert(deployment.node_name(link.node.logical()), source);
        copies.push((link, listing));
    }
    Ok((manifest, copies))
}

/// Returns a manifest with the nodes that contribute no files, and the nodes and parts that take part in the cut.
fn plan(
    protocol: &dyn Protocol,
    survey: &Survey<'_>,
    voters: Voters<'_>,
) -> Result<(Manifest, Vec<NodeIndex>)> {
    let (deployment, layout) = (survey.deployment(), survey.deployment().layout());
    if let Some(error) = survey.certificate_error() {
        return refused(error.to_string());
    }
    if survey.is_stopped() {
        return refused(format!(
            "no node of `{}` responds\n  help: a backup needs a running deployment; see `anabranch status`",
            deployment.name
        ));
    }
    let is_durable =
        Vec::from_iter((0..layout.roles.len() as u16).map(|role| !Catalog::of(protocol, role).is_empty()));
    let has_state =
        |node: &NodeIndex| layout.position(*node).is_some_and(|at| is_durable[usize::from(at.role)]);
    let has_replicas = |node: &NodeIndex| {
        layout.position(*node).is_some_and(|at| deployment.roles[usize::from(at.role)].replicas > 1)
    };
    let present = (0..layout.nodes()).filter(|&node| !survey.directory().is_absent(node));
    let present = Vec::from_iter(present.map(NodeIndex));
    let down = present.iter().filter(|node| has_state(node) && !has_replicas(node) && !survey.runs(**node));
    let lost = down.flat_map(|&node| replaced_together(protocol, deployment, node));
    let lost = BTreeSet::from_iter(lost.filter(has_state));

    let (mut manifest, mut nodes) = (Manifest::new(protocol, deployment, survey.directory()), Vec::new());
    for stats in deployment.nodes().into_iter().filter_map(|node| survey.stats(node)) {
        manifest.saw_incarnation(stats.incarnation);
        let of_parts = stats.replica.as_ref().map_or(0, |status| status.next_incarnation);
        manifest.former_incarnation = manifest.former_incarnation.max(of_parts);
    }
    for node in present {
        let name = deployment.node_name(node);
        if lost.contains(&node) {
            check_recoverable(protocol, survey, node, &lost, voters)?;
            manifest.warnings.push(format!(
                "{name} did not take part: after a restore it recovers from its peers, as after `replace`"
            ));
            manifest.nodes.insert(name, Source::Lost);
        } else if !has_state(&node) {
            manifest.nodes.insert(name, Source::Empty);
        } else if has_replicas(&node) {
            let primary = survey.stats(node).and_then(|stats| deployment.find(&stats.node));
            let primary = primary.ok_or_else(|| unavailable(&name, "it has no primary"))?;
            nodes.extend([primary, primary.part(STANDBY)]);
        } else {
            nodes.push(node);
        }
    }
    Ok((manifest, nodes))
}

/// Fails unless the protocol loses nothing if all the nodes in `lost` lose their disks, as far as `node` is concerned.
fn check_recoverable(
    protocol: &dyn Protocol,
    survey: &Survey<'_>,
    node: NodeIndex,
    lost: &BTreeSet<NodeIndex>,
    voters: Voters<'_>,
) -> Result<()> {
    let (deployment, layout) = (survey.deployment(), survey.deployment().layout());
    let (name, position) = (deployment.node_name(node), layout.position(node).expect("a node of the layout"));
    let (role, roles) = (protocol.role(position.role), 0..protocol.roles.len() as u16);
    let recovers = |role: u16| {
        let parts = roles.clone().filter(|&part| protocol.whole(part) == protocol.whole(role));
        parts.clone().any(|part| protocol.role(part).votes)
            && parts.clone().any(|part| protocol.role(part).reads_replaced)
    };
    // Beside such voters, mere variables are counters, such as a proposer's ballot.
    let has_tables =
        protocol.logged.iter().any(|relation| relation.role == position.role && relation.key > 0);
    let has_only_counters = !has_tables && !role.has_machine && !role.votes && roles.clone().any(recovers);
    if !recovers(position.role) && !has_only_counters {
        let why = "it or a node that shares its fate does not respond, and the others could not recover its state: \
                   its role does not both vote and read `replaced()`";
        return Err(unavailable(&name, why));
    }
    let sibling = |instance| layout.index(NodePosition { instance, ..position });
    let members = voters(deployment, node).map_err(|why| {
        unavailable(&name, format!("it is down, and no leader reports the voting members: {why}"))
    })?;
    let all = 0..layout.roles[usize::from(position.role)].instances;
    let members =
        members.unwrap_or_else(|| all.filter(|&at| !survey.directory().is_absent(sibling(at).0)).collect());
    let is_healthy = |&&instance: &&u32| {
        let mut parts =
            survey.instance(sibling(instance)).into_iter().filter(|&part| survey.share_shard(node, part));
        parts.all(|part| {
            !lost.contains(&part) && survey.stats(part).is_some_and(|stats| stats.alarms.is_empty())
        })
    };
    match members.iter().filter(is_healthy).count() > members.len() / 2 {
        true => Ok(()),
        false => {
            Err(unavailable(&name, "it is down, and the other instances of its role are no healthy majority"))
        }
    }
}
