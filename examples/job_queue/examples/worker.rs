//! Takes jobs from the queue `mail` and prints them: `cargo run -p job_queue --example worker`. Start any number of
//! these.

use anabranch::deploy::Deployment;
use job_queue::How;
use job_queue::job_queue::{Client, protocol};
use std::error::Error;
use std::path::Path;
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    // The shards' deployment file. If it omits addresses, `deploy` has written them to a file beside it.
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("deployment.toml");
    let client = Client::connect(&Deployment::load_running(&file, protocol())?).await?;
    loop {
        // The shard responds when it has a job, or after `patience`. Calls time out after ten seconds by default.
        let Some(lease) = client.lease("mail".into(), Duration::from_secs(30)).await? else { continue };
        println!("{}", String::from_utf8_lossy(&lease.payload));
        // Refused if the lease has expired: another worker then has the job.
        if let Err(error) = client.settle("mail".into(), lease.job, lease.token, How::Done).await {
            eprintln!("{error}");
        }
    }
}
