//! The nodes, RESP proxy and allocator of `anabranch kv`, without the long build of the whole command.
//!
//! As in the command, nodes are processes if they have a data directory, and threads otherwise.

use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::launch::{self, Cluster, LaunchOptions};
use anabranch_allocator as _;
use anabranch_kv::edge;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

const NODE: &str = "node";

fn main() -> Result<(), Box<dyn Error>> {
    let protocol: Arc<dyn Protocol> = Arc::new(anabranch_kv::protocol(false));
    let args: Vec<String> = std::env::args().skip(1).collect();
    let port: u16 = match args.first().map(String::as_str) {
        Some(NODE) => std::process::exit(launch::child(|_| Some(protocol.clone()))),
        Some(port) => port.parse()?,
        None => return Err("usage: kv-server PORT [DATA_DIRECTORY]".into()),
    };
    let directory = args.get(1).map(Path::new);
    let deployment = anabranch_kv::deployment(protocol.as_ref(), "kv", 3, 0, directory);
    if directory.is_some() {
        let cluster =
            Cluster::launch(protocol, deployment, LaunchOptions::this_program(&[NODE])?, &mut |_| {})?;
        serve(port, cluster.deployment(), true)
    } else {
        let cluster = LocalCluster::start(protocol, deployment)?;
        serve(port, cluster.deployment(), false)
    }
}

fn serve(port: u16, deployment: &Deployment, is_durable: bool) -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let lanes = runtime.block_on(edge::connect(anabranch_kv::protocol(false), deployment))?;
    let listener = runtime.block_on(tokio::net::TcpListener::bind(("127.0.0.1", port)))?;
    runtime.block_on(edge::serve(listener, vec![lanes], is_durable, None));
    Ok(())
}
