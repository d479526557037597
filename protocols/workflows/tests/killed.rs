//! Kills and restarts a real process at arbitrary moments until it has finished. Each order must be charged once, and
//! refunded if it was not approved.
//!
//! `ANABRANCH_ORDERS=200 cargo test -p anabranch-workflows killed::` kills it about 200 times. The default is 20.

use anabranch_test_support::TempDir;
use anabranch_workflows::{Ctx, Signal, Table, Workflow, Workflows};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The number of orders. There are at most 1.25 kills per order.
fn orders() -> u64 {
    std::env::var("ANABRANCH_ORDERS").map_or(20, |orders| orders.parse().expect("a number of orders"))
}

/// This environment variable marks the child process, and names its directory.
const DIRECTORY: &str = "ANABRANCH_KILLED_FOLDER";

const FILL: Workflow<i64, ()> = Workflow::new("fill");
const COUNT: Workflow<(), i64> = Workflow::new("count");
const ORDER: Workflow<(String, u64), String> = Workflow::new("order");
const APPROVED: Signal<bool> = Signal::new("approved");
const STOCK: Table<String, i64> = Table::new("stock");

/// Keeps a file for each payment, whose name is the idempotency key.
mod bank {
    use super::{DIRECTORY, PathBuf};
    use anabranch::calls::CallId;

    fn write(what: &str, id: CallId, text: String) -> std::io::Result<()> {
        let directory = PathBuf::from(std::env::var_os(DIRECTORY).expect("the folder"));
        std::fs::write(directory.join(what).join(id.to_string()), text)
    }
    pub async fn charge(id: CallId, cents: u64) -> std::io::Result<String> {
        write("charged", id, cents.to_string())?;
        Ok(format!("{cents} cents"))
    }
    pub async fn refund(id: CallId, receipt: String) -> std::io::Result<()> {
        write("refunded", id, receipt)
    }
}

async fn order(mut ctx: Ctx, (item, cents): (String, u64)) -> String {
    let mut tx = ctx.begin();
    let left = tx.get(STOCK, &item).await.unwrap_or(0);
    if left == 0 {
        return "sold out".into();
    }
    tx.put(STOCK, &item, left - 1).await;
    tx.commit().await;

    let receipt = ctx.run("charge", |id| bank::charge(id, cents)).await;
    if !ctx.signal_within(APPROVED, Duration::from_secs(86_400)).await.unwrap_or(false) {
        ctx.run("refund", |id| bank::refund(id, receipt.clone())).await;
        ctx.add(STOCK, &item, 1).await;
        return "not approved".into();
    }
    receipt
}

async fn fill(mut ctx: Ctx, books: i64) {
    ctx.add(STOCK, "book", books).await;
}

async fn count(mut ctx: Ctx, _: ()) -> i64 {
    ctx.get(STOCK, "book").await.unwrap_or(0)
}

/// The child process. It does not know what earlier incarnations have done, and repeats all requests.
async fn program(directory: &Path) {
    let functions = [ORDER.is(order), FILL.is(fill), COUNT.is(count)];
    let workflows = Workflows::open(directory.join("data"), functions).await.expect("a folder");
    let orders = orders();
    workflows.run(FILL, "fill", orders as i64).await.expect("a result");
    let key = |n: u64| format!("order-{n}");
    for n in 0..orders {
        workflows.start(ORDER, &key(n), ("book".into(), n)).await.expect("it is begun");
    }
    for n in 0..orders {
        workflows.signal(&key(n), APPROVED, n % 4 != 0).await;
        let expected = if n % 4 == 0 { "not approved".into() } else { format!("{n} cents") };
        assert_eq!(workflows.run(ORDER, &key(n), ("book".into(), n)).await, Ok(expected));
    }
    assert_eq!(workflows.run(COUNT, "count", ()).await, Ok(orders.div_ceil(4) as i64));
    workflows.close();
}

#[test]
fn orders_are_paid_once_by_a_program_that_is_killed() {
    if let Some(directory) = std::env::var_os(DIRECTORY) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        return runtime.block_on(program(directory.as_ref()));
    }
    let directory = TempDir::new("workflows-killed");
    for name in ["charged", "refunded"] {
        std::fs::create_dir_all(directory.join(name)).expect("a folder");
    }
    let files = |name: &str| std::fs::read_dir(directory.join(name)).expect("a folder").count() as u64;
    let mut killed = 0;
    let status = 'runs: loop {
        let before = files("charged") + files("refunded");
        let mut child = Command::new(std::env::current_exe().expect("this program"))
            .args(["--exact", "killed::orders_are_paid_once_by_a_program_that_is_killed", "--nocapture"])
            .env(DIRECTORY, directory.path())
            .stdout(Stdio::null())
            .spawn()
            .expect("a process");
        // Kills the process soon after a payment, so that each incarnation gets further than the previous one.
        while files("charged") + files("refunded") == before {
            if let Some(status) = child.try_wait().expect("a child") {
                break 'runs status;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        std::thread::sleep(Duration::from_micros(killed * 700 % 5000));
        child.kill().expect("it is killed");
        child.wait().expect("it is gone");
        killed += 1;
    };
    assert!(status.success(), "{status}");
    assert!(killed > 0);
    assert_eq!(
        (files("charged"), files("refunded")),
        (orders(), orders().div_ceil(4)),
        "after {killed} kills"
    );
    println!("killed {killed} times");
}
