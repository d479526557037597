//! Prints what is published on a topic: `cargo run -p membership --example listen ada news`.

use anabranch::deploy::Deployment;
use membership::membership::{Client, protocol};
use std::error::Error;
use std::path::Path;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut words = std::env::args().skip(1);
    let (Some(who), Some(topic)) = (words.next(), words.next()) else {
        return Err("say who listens to which topic: listen ada news".into());
    };
    // The members' deployment file. If it omits addresses, `deploy` has written them to a file beside it.
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("deployment.toml");
    let client = Client::connect(&Deployment::load_running(&file, protocol())?).await?;
    let mut from = 0;
    loop {
        // The member responds when it has messages, or after `hold`. Offsets are per member, so `who` routes every
        // request to the same one.
        let (next, texts) = client.subscribe(who.clone(), topic.clone(), from).await?;
        texts.iter().for_each(|(_, text)| println!("{text}"));
        from = next;
    }
}
