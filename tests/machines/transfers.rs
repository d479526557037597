//! Clients of the bank that `carry` has partitioned. Each transfer is between one of a few busy accounts and an account
//! of its own, whose balance shows at the end whether the transfer has happened.

use crate::ledger::ledger_scaled::Client;
use crate::{CLIENTS, Shared};
use anabranch::client::CallError;
use anabranch::core::node::Protocol;
use anabranch::deploy::Deployment;
use anabranch_verifier::random::Rng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::JoinSet;

const BUSY: [&str; 6] = ["m0", "m1", "m2", "m3", "m4", "m5"];
const OPENING_BALANCE: i64 = 100;
/// The partition that responds need not be the one that was asked, so only a timeout shows that a response is lost.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
struct Transfer {
    own: String,
    busy: &'static str,
    /// What `own` gets from `busy`. It may be negative.
    gain: i64,
    is_done: Option<bool>,
}

/// Transfers until the run is over, and checks every balance. Returns a report.
pub fn load(_: &dyn Protocol, deployment: &Deployment, shared: &Arc<Shared>, seed: u64) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = Client::connect(deployment).await.expect("all are ready").with_timeout(TIMEOUT);
        let clients = (0..CLIENTS).map(|number| transfer(client.clone(), shared.clone(), number, seed));
        let transfers = JoinSet::from_iter(clients).join_all().await.concat();
        // A read waits for a transfer that has locked its account, so those with unknown outcomes end first.
        let busy = BUSY.map(String::from);
        balances(&client, &busy).await;
        let own = balances(&client, &Vec::from_iter(transfers.iter().map(|one| one.own.clone()))).await;
        let mut expected = BTreeMap::from(busy.clone().map(|account| (account, OPENING_BALANCE)));
        for transfer in &transfers {
            let gain = own[&transfer.own] - OPENING_BALANCE;
            *expected.get_mut(transfer.busy).expect("a busy account") -= gain;
            if ![0, transfer.gain].contains(&gain) || transfer.is_done == Some(gain == 0) {
                shared.wrong(format!("{transfer:?} has changed the balance by {gain}"));
            }
        }
        let found = balances(&client, &busy).await;
        if found != expected {
            shared.wrong(format!("money is not conserved: the balances are {found:?}, and not {expected:?}"));
        }
        format!("{} transfers were checked against the balances", transfers.len())
    })
}

async fn transfer(client: Client, shared: Arc<Shared>, number: usize, seed: u64) -> Vec<Transfer> {
    let (mut rng, mut transfers) = (Rng::part(seed, 1 + number as u64), Vec::new());
    while !shared.over.load(Relaxed) {
        tokio::time::sleep(Duration::from_millis(rng.below(20) as u64)).await;
        // The row of the lesser account travels, so both orders must occur.
        let own = format!("{} {number} {}", rng.pick(&["a", "z"]), transfers.len());
        let (busy, amount) = (*rng.pick(&BUSY), 1 + rng.below(30) as i64);
        let (from, to, gain) = match rng.percent(50) {
            true => (busy.to_string(), own.clone(), amount),
            false => (own.clone(), busy.to_string(), -amount),
        };
        let is_done = match client.transfer(from, to, amount).await.inspect(|_| shared.answer(number)) {
            Ok(is_done) => Some(is_done),
            Err(CallError::Unknown(_)) => None,
            Err(_) => Some(false),
        };
        shared.answered.fetch_add(u64::from(is_done.is_some()), Relaxed);
        shared.written.fetch_add(u64::from(is_done == Some(true)), Relaxed);
        transfers.push(Transfer { own, busy, gain, is_done });
    }
    transfers
}

async fn balances(client: &Client, accounts: &[String]) -> BTreeMap<String, i64> {
    let mut balances = BTreeMap::new();
    for accounts in accounts.chunks(256) {
        let reads = accounts.iter().map(|account| {
            let (client, account) = (client.with_timeout(60 * TIMEOUT), account.clone());
            async move { (account.clone(), client.balance(account).await.expect("no account stays locked")) }
        });
        balances.extend(JoinSet::from_iter(reads).join_all().await);
    }
    balances
}
