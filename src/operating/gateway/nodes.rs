//! The gateway's client, which is replaced when the nodes' addresses or its certificates change.

use anabranch::client::Client;
use anabranch::core::node::Protocol;
use anabranch::deploy::{Deployment, Running};
use anyhow::anyhow;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// How often the files are looked at.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The current client, or why there has been none yet.
pub(super) struct Nodes(watch::Receiver<Result<Client, Arc<anyhow::Error>>>);

impl Nodes {
    /// Connects in the background, so that the gateway may start before the nodes.
    pub fn follow(
        protocol: &'static dyn Protocol,
        file: PathBuf,
        tls: Option<PathBuf>,
        timeout: Duration,
    ) -> Nodes {
        let (publish, current) = watch::channel(Err(Arc::new(anyhow!("the nodes cannot be reached"))));
        tokio::spawn(async move {
            let mut connected = None;
            loop {
                let now = Some(sources(&file, tls.as_deref()));
                if now != connected {
                    match connect(protocol, file.clone(), timeout).await {
                        Ok(client) => (connected, _) = (now, publish.send_replace(Ok(client))),
                        // The earlier client may still reach the nodes.
                        Err(_) if connected.is_some() => {}
                        Err(why) => _ = publish.send_replace(Err(Arc::new(why))),
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        Nodes(current)
    }

    /// The client. Waits for the first one, at most for `timeout`.
    pub async fn client(&self, timeout: Duration) -> Result<Client, Arc<anyhow::Error>> {
        if self.0.borrow().is_err() {
            let _ = tokio::time::timeout(timeout, self.0.clone().wait_for(Result::is_ok)).await;
        }
        self.0.borrow().clone()
    }
}

/// The addresses that a supervisor has chosen, and when the deployment file and the certificates were written.
fn sources(file: &Path, tls: Option<&Path>) -> (Option<Vec<SocketAddr>>, Vec<Option<SystemTime>>) {
    let certificates =
        tls.into_iter().flat_map(|tls| ["authority.pem", "client.pem"].map(|name| tls.join(name)));
    let written =
        certificates.chain([file.into()]).map(|file| file.metadata().and_then(|it| it.modified()).ok());
    (Running::read(file).map(|running| running.addresses), written.collect())
}

async fn connect(
    protocol: &'static dyn Protocol,
    file: PathBuf,
    timeout: Duration,
) -> anyhow::Result<Client> {
    // Host names are resolved here.
    let deployment = tokio::task::spawn_blocking(move || Deployment::load_running(&file, protocol)).await??;
    let client =
        Client::connect_within(protocol, &deployment, (timeout / 2).min(Duration::from_secs(2))).await;
    Ok(client?.with_timeout(timeout))
}
