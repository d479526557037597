//! Pays a salary: `cargo run -p ledger --example payday ada 2027-01`. It is safe to run again: the idempotency key
//! ensures that each month is paid once.

use anabranch::deploy::Deployment;
use ledger::Op;
use ledger::ledger::{Client, protocol};
use std::error::Error;
use std::path::Path;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut words = std::env::args().skip(1);
    let (Some(who), Some(month)) = (words.next(), words.next()) else {
        return Err("say who is paid for which month: payday ada 2027-01".into());
    };
    // The banks' deployment file. If it omits addresses, `deploy` has written them to a file beside it.
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("deployment.toml");
    let client = Client::connect(&Deployment::load_running(&file, protocol())?).await?;
    for account in ["company", &who] {
        client.open(account.into()).await?;
    }
    client.change("company".into(), format!("income {month}"), Op::Deposit(1000)).await?;
    let paid =
        client.change("company".into(), format!("{who} {month}"), Op::Transfer(who.clone(), 100)).await?;
    let (free, _) = client.balance(who.clone()).await?;
    println!("{paid:?}: {who} has {}", free.unwrap_or(0));
    Ok(())
}
