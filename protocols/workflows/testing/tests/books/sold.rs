//! The test in `docs/workflows.md`, and a check that it can fail.

// From here
use anabranch_workflows::{Ctx, Table, Workflow};
use anabranch_workflows_testing::{Ask, History, Simulations};

const BUY: Workflow<(), bool> = Workflow::new("buy");
const SOLD: Table<(), i64> = Table::new("sold");

/// There are ten books.
async fn buy(mut ctx: Ctx, _: ()) -> bool {
    let mut tx = ctx.begin();
    let sold = tx.get(SOLD, ()).await.unwrap_or(0);
    tx.put(SOLD, (), sold + 1).await;
    tx.commit().await;
    sold < 10
}

fn check(told: &History<'_>) -> Result<(), String> {
    let sold = told.runs(BUY).iter().filter(|run| run.result == Some(true)).count();
    if sold <= 10 { Ok(()) } else { Err(format!("{sold} of 10 books were sold")) }
}

#[test]
fn no_book_is_sold_twice() {
    Simulations::new([BUY.is(buy)], |_, n| Ask::run(BUY, &format!("order-{n}"), ()), check).pass(10);
}
// to here the page has it.

#[test]
fn without_a_transaction_a_book_is_sold_twice() {
    let careless = |mut ctx: Ctx, _: ()| async move {
        let sold = ctx.get(SOLD, ()).await.unwrap_or(0);
        ctx.put(SOLD, (), sold + 1).await;
        sold < 10
    };
    Simulations::new([BUY.is(careless)], |_, n| Ask::run(BUY, &format!("order-{n}"), ()), check).fail(100);
}
