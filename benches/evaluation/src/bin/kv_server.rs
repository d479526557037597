//! The nodes, RESP proxy and allocator of `anabranch kv`, without the long build of the whole command.
//!
//! As in the command, nodes are processes if they have a data directory, and share workers otherwise.

use anabranch::core::node::Protocol;
use anabranch::deploy::{Deployment, Workers};
use anabranch::embed::LocalCluster;
use anabranch::launch::{self, Cluster, LaunchOptions};
use anabranch_allocator as _;
use anabranch_kv::proxy;
use anabranch_kv::session::Order;
use anyhow::Result;
use clap::Parser;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Parser)]
enum Command {
    /// Serves a durable store.
    Disk { port: u16, data_dir: PathBuf },
    /// Serves a store without durability.
    Memory {
        port: u16,
        #[arg(long, default_value_t = 1)]
        shards: u32,
        #[arg(long, default_value = "connection", value_parser = ["connection", "shard"])]
        order: String,
        /// Gives each node a thread, whose CPU time can then be measured.
        #[arg(long)]
        thread_per_node: bool,
    },
    /// Runs one node of a durable store.
    #[command(hide = true)]
    Node,
}

fn main() -> Result<()> {
    let protocol: Arc<dyn Protocol> = Arc::new(anabranch_kv::protocol(false));
    match Command::parse() {
        Command::Node => std::process::exit(launch::child(|_| Some(protocol.clone()))),
        Command::Disk { port, data_dir } => {
            let deployment =
                anabranch_kv::deployment(protocol.as_ref(), "kv", 3, 0, Some(data_dir.as_path()));
            let options = LaunchOptions::this_program(&["node"])?;
            let cluster = Cluster::launch(protocol, deployment, options, &mut |_| {})?;
            serve(port, &[cluster.deployment()], true, Order::Connection)
        }
        Command::Memory { port, shards, order, thread_per_node } => {
            let start = |shard: u32| {
                let deployment =
                    anabranch_kv::deployment(protocol.as_ref(), &format!("kv-{shard}"), 3, 0, None);
                let workers =
                    anabranch_kv::workers_in_memory(&deployment, shards).filter(|_| !thread_per_node);
                LocalCluster::start(
                    protocol.clone(),
                    Deployment { workers: workers.map(Workers::new), ..deployment },
                )
            };
            let clusters = (0..shards).map(start).collect::<Result<Vec<_>, _>>()?;
            let order = if order == "shard" { Order::Shard } else { Order::Connection };
            serve(port, &Vec::from_iter(clusters.iter().map(LocalCluster::deployment)), false, order)
        }
    }
}

fn serve(port: u16, shards: &[&Deployment], is_durable: bool, order: Order) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let connect =
        |shard: &&Deployment| runtime.block_on(proxy::connect(anabranch_kv::protocol(false), shard));
    let lanes = shards.iter().map(connect).collect::<Result<_, _>>()?;
    let listener = runtime.block_on(tokio::net::TcpListener::bind(("127.0.0.1", port)))?;
    runtime.block_on(proxy::serve_in_order(
        listener,
        lanes,
        is_durable,
        None,
        order,
        proxy::MaxMemory::Unlimited,
    ));
    Ok(())
}
