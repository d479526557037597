//! The nodes, RESP proxy and allocator of `anabranch kv`, without the long build of the whole command.
//!
//! As in the command, nodes are processes if they have a data directory, and threads otherwise.

use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch::embed::LocalCluster;
use anabranch::launch::{self, Cluster, LaunchOptions};
use anabranch_allocator as _;
use anabranch_kv::edge;
use anabranch_kv::session::Order;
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
        None => return Err("usage: kv-server PORT [DATA_DIRECTORY | --shards N connection|shard]".into()),
    };
    let deployment =
        |name: &str, directory| anabranch_kv::deployment(protocol.as_ref(), name, 3, 0, directory);
    let (shards, order) = match &args[1..] {
        [directory] => {
            let (deployment, options) =
                (deployment("kv", Some(Path::new(directory))), LaunchOptions::this_program(&[NODE])?);
            let cluster = Cluster::launch(protocol.clone(), deployment, options, &mut |_| {})?;
            return serve(port, &[cluster.deployment()], true, Order::Connection);
        }
        [_, shards, order] => {
            (shards.parse()?, if order == "shard" { Order::Shard } else { Order::Connection })
        }
        _ => (1, Order::Connection),
    };
    let start = |shard: u32| LocalCluster::start(protocol.clone(), deployment(&format!("kv-{shard}"), None));
    let clusters = (0..shards).map(start).collect::<Result<Vec<_>, _>>()?;
    serve(port, &Vec::from_iter(clusters.iter().map(LocalCluster::deployment)), false, order)
}

fn serve(port: u16, shards: &[&Deployment], is_durable: bool, order: Order) -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let connect = |shard: &&Deployment| runtime.block_on(edge::connect(anabranch_kv::protocol(false), shard));
    let lanes = shards.iter().map(connect).collect::<Result<_, _>>()?;
    let listener = runtime.block_on(tokio::net::TcpListener::bind(("127.0.0.1", port)))?;
    runtime.block_on(edge::serve_in_order(listener, lanes, is_durable, None, order));
    Ok(())
}
