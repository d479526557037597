//! The order example in `docs/workflows.md`.

use anabranch_workflows::NoResult;
use std::time::Duration;

mod bank {
    use anabranch::calls::CallId;
    pub async fn charge(_: CallId, cents: u64) -> Result<String, String> {
        Ok(format!("paid {cents}"))
    }
    pub async fn refund(_: CallId, _receipt: String) -> Result<(), String> {
        Ok(())
    }
}

// From here
use anabranch_workflows::{Ctx, Signal, Table, Workflow, Workflows};

const ORDER: Workflow<(String, u64), String> = Workflow::new("order");
const APPROVED: Signal<bool> = Signal::new("approved");
const STOCK: Table<String, i64> = Table::new("stock"); // private: only this module changes it

async fn order(mut ctx: Ctx, (item, cents): (String, u64)) -> String {
    // A cancellation waits until both steps are done. A dropped transaction writes nothing.
    let paid = ctx.uninterrupted(async |ctx| {
        let mut tx = ctx.begin();
        let left = tx.get(STOCK, &item).await.filter(|left| *left > 0)?;
        tx.put(STOCK, &item, left - 1).await;
        tx.commit().await;
        Some(ctx.run("charge", |id| bank::charge(id, cents)).await)
    });
    let Some(receipt) = paid.await else { return "sold out".into() };

    let day = Duration::from_secs(86_400);
    let approved = ctx.unless_cancelled(async |ctx| ctx.signal_within(APPROVED, day).await).await;
    if approved != Ok(Some(true)) {
        let undo = ctx.uninterrupted(async |ctx| {
            ctx.run("refund", |id| bank::refund(id, receipt)).await;
            ctx.add(STOCK, &item, 1).await;
        });
        undo.await;
        return "not approved".into();
    }
    receipt
}
// to here the page has it.

const FILL: Workflow<i64, i64> = Workflow::new("fill");

#[test]
fn the_page_has_this_program() {
    let (_, rest) = include_str!("page.rs").split_once("// From here\n").expect("its beginning");
    let (program, _) = rest.split_once("// to here").expect("its end");
    assert!(include_str!("../../../docs/workflows.md").contains(program), "put it there:\n{program}");
}

#[test]
fn a_cancelled_order_returns_its_book() {
    let directory = std::env::temp_dir().join(format!("anabranch-workflows-page-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&directory);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let fill = |mut ctx: Ctx, books| async move { ctx.add(STOCK, "book", books).await };
        let workflows =
            Workflows::open(&directory, [ORDER.is(order), FILL.is(fill)]).await.expect("a folder");
        let book = || ("book".to_string(), 1200);
        assert_eq!(workflows.run(FILL, "fill", 1).await, Ok(1));
        assert_eq!(workflows.start(ORDER, "a", book()).await, Ok(()));
        assert!(workflows.cancel("a").await);
        // The run is cancelled either before it has started, or after it has paid.
        let cancelled = workflows.run(ORDER, "a", book()).await;
        assert!(
            matches!(cancelled.as_deref(), Ok("not approved") | Err(NoResult::Cancelled)),
            "{cancelled:?}"
        );
        assert_eq!(workflows.start(ORDER, "b", book()).await, Ok(()));
        assert!(workflows.signal("b", APPROVED, true).await);
        assert_eq!(workflows.run(ORDER, "b", book()).await, Ok("paid 1200".into()));
        assert_eq!(workflows.run(ORDER, "c", book()).await, Ok("sold out".into()));
        workflows.close();
    });
    let _ = std::fs::remove_dir_all(&directory);
}
