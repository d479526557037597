//! The configuration that a supervisor sends to a node process, as one line of JSON.

use crate::deploy::names::Names;
use crate::deploy::{
    Deployment, Durability, Limits, NodeProcess, RoleDeployment, Secret, Syncs, TraceOptions, Workers,
};
use anabranch_core::node::Protocol;
use anabranch_core::wire::Reader;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

/// A deployment, and the nodes that the process runs.
#[derive(Serialize, Deserialize)]
pub(super) struct Spec {
    name: String,
    pub protocol: String,
    pub process: NodeProcess,
    workers: Option<Workers>,
    pub incarnation: u64,
    /// Whether the supervisor has seen the nodes run.
    #[serde(default)]
    pub has_run: bool,
    roles: Vec<RoleDeployment>,
    /// The host names behind addresses.
    #[serde(default)]
    hosts: Vec<(SocketAddr, String)>,
    /// Parameter values, encoded by their schemas.
    params: BTreeMap<String, Vec<u8>>,
    durability: Durability,
    data_dir: PathBuf,
    storage: Option<PathBuf>,
    events_dir: Option<PathBuf>,
    limits: [u64; 5],
    syncs: Syncs,
    compatible: Vec<u64>,
    #[serde(default)]
    added: Vec<String>,
    traces: Option<TraceOptions>,
    /// Where this node serves metrics and health.
    pub monitor: Option<SocketAddr>,
    tls: Option<PathBuf>,
    secret: Secret,
    insecure: bool,
}

impl Spec {
    /// `monitor` is where the node serves metrics and health.
    pub fn new(
        protocol: &dyn Protocol,
        deployment: &Deployment,
        process: NodeProcess,
        incarnation: u64,
        monitor: Option<SocketAddr>,
    ) -> Spec {
        let mut params = BTreeMap::new();
        for info in &protocol.params {
            let Some(value) = deployment.params.get(info.name) else { continue };
            let mut bytes = Vec::new();
            let fits = info.schema.encode(value, &mut bytes);
            assert!(fits.is_ok(), "the param `{}` was checked", info.name);
            params.insert(info.name.to_string(), bytes);
        }
        let limits = deployment.limits;
        Spec {
            name: deployment.name.clone(),
            protocol: deployment.protocol.clone(),
            process,
            workers: deployment.workers.clone(),
            incarnation,
            has_run: false,
            roles: deployment.roles.clone(),
            hosts: Names::of(deployment).export(),
            params,
            durability: deployment.durability,
            data_dir: deployment.data_dir.clone(),
            storage: deployment.storage.clone(),
            events_dir: deployment.events_dir.clone(),
            limits: [
                limits.batch_bytes as u64,
                limits.frame_bytes as u64,
                limits.pressure_bytes as u64,
                limits.queue_bytes as u64,
                limits.snapshot_bytes,
            ],
            syncs: deployment.syncs,
            compatible: deployment.compatible.clone(),
            added: deployment.added.clone(),
            traces: deployment.traces.clone(),
            monitor,
            tls: deployment.tls.clone(),
            secret: deployment.secret.clone(),
            insecure: deployment.insecure,
        }
    }

    /// The inverse of [`Spec::new`]. Returns `None` if the spec does not match the protocol.
    pub fn deployment(&self, protocol: &dyn Protocol) -> Option<Deployment> {
        if self.roles.len() != protocol.roles.len() {
            return None;
        }
        let mut params = BTreeMap::new();
        for info in &protocol.params {
            if let Some(bytes) = self.params.get(info.name) {
                params.insert(info.name.to_string(), info.schema.decode(&mut Reader::new(bytes)).ok()?);
            }
        }
        Names::import(&self.hosts);
        let [batch, frame, pressure, queue, snapshot] = self.limits;
        Some(Deployment {
            name: self.name.clone(),
            protocol: self.protocol.clone(),
            file: None,
            roles: self.roles.clone(),
            workers: self.workers.clone(),
            params,
            durability: self.durability,
            data_dir: self.data_dir.clone(),
            storage: self.storage.clone(),
            events_dir: self.events_dir.clone(),
            limits: Limits {
                batch_bytes: batch as usize,
                frame_bytes: frame as usize,
                pressure_bytes: pressure as usize,
                queue_bytes: queue as usize,
                snapshot_bytes: snapshot,
            },
            syncs: self.syncs,
            compatible: self.compatible.clone(),
            added: self.added.clone(),
            traces: self.traces.clone(),
            monitor: None,
            tls: self.tls.clone(),
            secret: self.secret.clone(),
            insecure: self.insecure,
            group: None,
        })
    }
}
