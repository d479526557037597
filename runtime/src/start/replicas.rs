//! Starts the drivers of a replica: those of its three parts, and the one that may become the primary.

use super::{Site, StartError, prepare, security, subscribe};
use crate::data_dir::{self, ARCHIVE, MET, PROGRAM, Program, ROUTING, Sampler, Samples, StoreError, VERSION};
use crate::driver::{Driver, Incarnation, Primary, Setting};
use crate::observe::Observer;
use crate::replicas::Local;
use crate::worker::Station;
use anabranch_core::host::Pace;
use anabranch_core::node::{NodeIndex, NodePosition};
use anabranch_core::replica::{Promoted, STANDBY};
use anabranch_core::value::Value;
use std::io;
use std::sync::{Arc, PoisonError};

impl Site {
    /// The state of a replica. It lasts while one of the replica's drivers does.
    pub fn local(&self, worker: &Station, replica: NodeIndex) -> io::Result<Arc<Local>> {
        let mut locals = self.locals.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(local) = locals.get(&replica).and_then(std::sync::Weak::upgrade) {
            return Ok(local);
        }
        let local = Arc::new(Local::new(self, worker, replica)?);
        locals.insert(replica, Arc::downgrade(&local));
        Ok(local)
    }

    pub(super) fn start_part(
        &self,
        worker: &Arc<Station>,
        part: NodeIndex,
        role: u16,
    ) -> Result<Driver, StartError> {
        let (replica, protocol) = (part.whole(), &*self.protocol);
        let (local, name) = (self.local(worker, replica)?, self.name(replica));
        let failed = |error| StartError::Store { node: name.clone(), error };
        if local.known().directory.is_absent(replica.0) {
            return Err(failed(StoreError::NotMember(name.clone())));
        }
        let admission = local.admission.lock().unwrap_or_else(PoisonError::into_inner);
        let founders = data_dir::admit_replica(protocol, &self.deployment, replica).map_err(failed)?;
        drop(admission);

        let parts = self.deployment.of_parts(replica).with_param("founders", Value::Int(founders.0.into()));
        let names = parts.node_names();
        let site = Site {
            protocol: local.replica.clone().parts(),
            addresses: vec![worker.network.address; names.len()].into(),
            names: names.into(),
            groups: Arc::default(),
            deployment: Arc::new(parts),
            ..self.clone()
        };
        let position =
            NodePosition { role, instance: replica.slot().expect("a replica").into(), partition: 0 };
        let (mut config, setting, node) =
            prepare(&site, worker, (part, position), security(&self.deployment, part)?, 0, None)?;
        let (own, mut routed) = (self.deployment.position(replica).expect("a node of the layout"), Ok(()));
        let partitions = self.deployment.roles[usize::from(own.role)].partitions;
        if role == STANDBY {
            local.replica.inspect(&mut |node, notes| {
                let samples = Samples::parse(notes.get(ROUTING).map(String::as_str));
                routed = data_dir::check_routing(protocol, own, partitions, node, &samples);
            });
        }
        routed.map_err(failed)?;
        local.merge_parts(&config.directory);
        // A part never moves, and groups that were founded with other members must not meet.
        (config.directory, config.address, config.agreed_params) =
            (local.directory_of_parts(), None, founders.0.into());
        config.deployment ^= self.deployment.group_id(replica);
        let setting = Setting { replica: Some((local, Some(role))), ..setting };
        Driver::new(config, setting, node).map_err(|exit| self.unstarted(part, exit))
    }

    pub(super) fn start_replica(
        &self,
        worker: &Arc<Station>,
        replica: NodeIndex,
        observer: Option<Box<dyn Observer>>,
    ) -> Result<Driver, StartError> {
        let (local, name) = (self.local(worker, replica)?, self.name(replica));
        let position = self.deployment.position(replica).expect("a node of the layout");
        let (directory, security) = (self.deployment.directory()?, security(&self.deployment, replica)?);
        let setting = self.setting(worker, (replica, position), name.clone(), security, &directory)?;
        let (subscription, event_file) = subscribe(self, position, &name, observer)?;
        let (site, shared, remote) = (self.clone(), local.clone(), setting.remote.clone());
        let incarnation = move |promoted: Option<Promoted>| -> io::Result<Incarnation> {
            let mut incarnation = site.incarnation(position, &shared, promoted);
            if incarnation.config.incarnation > 0 {
                incarnation.calling = site.calling(position, &name, remote.clone())?;
            }
            Ok(incarnation)
        };
        let Incarnation { mut config, node, .. } = incarnation(None)?;
        config.directory = directory;
        let setting = Setting { replica: Some((local.clone(), None)), subscription, ..setting };
        let driver = Driver::new(config, setting, node).map_err(|exit| self.unstarted(replica, exit))?;
        Ok(driver.with_primary(Primary::new(local, Box::new(incarnation), event_file)))
    }

    /// The node and the settings of a new primary, or else those of a standby, whose node is empty and never ticks.
    fn incarnation(&self, position: NodePosition, local: &Local, promoted: Option<Promoted>) -> Incarnation {
        let (protocol, number) =
            (&*self.protocol, promoted.as_ref().map_or(0, |promoted| promoted.incarnation));
        let (mut config, (setup, skipped)) =
            (self.config(position, number), self.setup(position, number, false));
        let Some(Promoted { mut node, extent, .. }) = promoted else {
            return Incarnation {
                config,
                node: protocol.node(setup),
                calling: None,
                sampler: Sampler::default(),
            };
        };
        // An `early` call would bypass the commit that fences a deposed primary.
        (config.pace, config.early) = (Pace::PRIMARY, Vec::new());
        if data_dir::may_lose(protocol, &self.deployment, position) {
            config.extent = extent;
        }
        node.renew(&setup);
        node.skip_ids(skipped);
        node.record_histories();
        node.begin();
        protocol.functions.as_deref().inspect(|functions| functions.recovered(&*node));
        let mut samples = Samples::default();
        local.replica.inspect(&mut |_, notes| {
            samples = Samples::parse(notes.get(ROUTING).map(String::as_str));
            // `restore` has left this note.
            let met = notes.get(MET).and_then(|file| data_dir::parse_met(file, &self.names));
            (config.met, config.archive) =
                (met.unwrap_or_default(), data_dir::archive_id(notes.get(ARCHIVE)));
        });
        local.replica.note(PROGRAM, Program::of(protocol, position.role).text());
        local.replica.note(VERSION, data_dir::version(protocol));
        let partitions = self.deployment.roles[usize::from(position.role)].partitions;
        Incarnation {
            config,
            node,
            calling: None,
            sampler: Sampler::new(protocol, position, partitions, &[samples]),
        }
    }
}
