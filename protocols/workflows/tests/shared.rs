//! Tests functions that publish rows to other programs through the read-atomic store.

use anabranch_read_atomic::client::{Client, Id};
use anabranch_read_atomic::service::{CACHE, Service, connect};
use anabranch_test_support::TempDir;
use anabranch_workflows::{Ctx, Workflow, Workflows};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

const MOVE: Workflow<i64, i64> = Workflow::new("move");

async fn number(store: &Client, key: &str) -> Result<i64, String> {
    let transaction = store.begin().await.map_err(|error| error.to_string())?;
    let value = transaction.get(key).await.map_err(|error| error.to_string())?;
    Ok(value.map_or(0, |value| String::from_utf8_lossy(&value).parse().expect("a number")))
}

/// The step writes both accounts, and is then interrupted. Its retry finds the commit, and must not add again.
#[test]
fn rows_that_others_read_are_written_once() {
    let directory = TempDir::new("workflows-shared");
    std::fs::create_dir_all(&directory).expect("a folder");
    let storage = connect(&format!("file:{}", directory.join("rows.redb").display())).expect("storage");
    let service = Service::start(storage, 1, CACHE).expect("shims");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    runtime.block_on(async {
        let store = service.client().await.expect("a client");
        let (tries, kept) = (Arc::new(AtomicU32::new(0)), store.clone());
        let moves = move |mut ctx: Ctx, amount: i64| {
            let (store, tries) = (kept.clone(), tries.clone());
            async move {
                ctx.run("move", |id| async move {
                    if let Some(rows) = store.once(Id(id.0)).await.map_err(|error| error.to_string())? {
                        let alice = number(&store, "alice").await?;
                        rows.put("alice", (alice - amount).to_string())
                            .await
                            .map_err(|error| error.to_string())?;
                        rows.put("bob", (amount - alice).to_string())
                            .await
                            .map_err(|error| error.to_string())?;
                        rows.put(&format!("done/{id}"), "").await.map_err(|error| error.to_string())?;
                        rows.commit().await.map_err(|error| error.to_string())?;
                    }
                    match tries.fetch_add(1, Ordering::SeqCst) {
                        0 => Err("interrupted before it has said so".to_string()),
                        _ => number(&store, "bob").await,
                    }
                })
                .await
            }
        };
        let workflows = Workflows::open(directory.join("runs"), [MOVE.is(moves)]).await.expect("a folder");
        assert_eq!(workflows.run(MOVE, "a", 10).await, Ok(10));
        assert_eq!(number(&store, "alice").await, Ok(-10));
        workflows.close();
    });
    drop(service);
}
