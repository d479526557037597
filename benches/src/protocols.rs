//! The protocols that the benchmarks know.

use crate::on_runtime::ByHand;
use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch_measure::{Deployed, Shape, Share, Target, Workload};
use anabranch_two_pc::two_pc;
use std::io;
use std::sync::Arc;

/// Finds a protocol by name, for node processes.
pub fn find(name: &str) -> Option<Arc<dyn Protocol>> {
    all().into_iter().find(|p| p.name() == name)
}

/// All benchmark protocols.
pub fn all() -> Vec<Arc<dyn Protocol>> {
    vec![
        Arc::new(ByHand),
        Arc::new(two_pc::protocol()),
        crate::chain::protocol(),
        crate::failover::protocol(false),
        crate::failover::protocol(true),
    ]
}

/// Starts two-phase commit, with 16-byte payloads. With `aborts` they are random letters, and the participants reject
/// one in 676. The hand-written baselines never abort, so comparisons with them go without.
pub fn launch_two_pc(
    name: &str,
    protocol: Arc<dyn Protocol>,
    deployment: Deployment,
    aborts: bool,
) -> io::Result<Box<dyn Target>> {
    let fixed = (!aborts).then(|| ("payload".to_owned(), "\"sixteen letters.\"".to_owned()));
    let mix = [Share { request: "commit".into(), weight: 1, fixed: fixed.into_iter().collect() }];
    let workload = Workload::new(protocol.as_ref(), &deployment.layout(), &mix, &Shape::default());
    let workload = workload.map_err(io::Error::other)?;
    Ok(Box::new(Deployed::launch(name, protocol, deployment)?.with_workload(workload)))
}
