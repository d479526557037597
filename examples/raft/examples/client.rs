//! Counts visitors, from any number of processes at once: `cargo run -p raft --example client`.

use anabranch::Bytes;
use anabranch::deploy::Deployment;
use raft::raft::{Client, protocol};
use raft::store::{Command, Outcome};
use std::error::Error;
use std::path::Path;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    // The servers' deployment file. If it omits addresses, `deploy` has written them to a file beside it.
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("deployment.toml");
    let client = Client::connect(&Deployment::load_running(&file, protocol())?).await?;
    let key = Bytes::from("visitors");
    loop {
        let Outcome::Value(before) = client.submit(Command::Get(key.clone())).await? else {
            return Err("a `Get` gives a value".into());
        };
        let count: u64 = match &before {
            Some(text) => std::str::from_utf8(text)?.parse()?,
            None => 0,
        };
        let next = Bytes::from((count + 1).to_string());
        // Retry if another client has incremented the count meanwhile.
        if client.submit(Command::CompareAndSet(key.clone(), before, next)).await? == Outcome::Swapped(true) {
            println!("visitor {}", count + 1);
            return Ok(());
        }
    }
}
