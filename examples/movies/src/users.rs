//! User ids.

use anabranch_workflows::{Ctx, Table};

const IDS: Table<String, u64> = Table::new("user ids");

/// Returns a user's id, and assigns one if the user is new.
pub async fn id(ctx: &mut Ctx, name: &str) -> u64 {
    if let Some(id) = ctx.get(IDS, name).await {
        return id;
    }
    let new = ctx.random().await;
    let mut tx = ctx.begin();
    // A concurrent run may have assigned one meanwhile.
    let id = tx.get(IDS, name).await.unwrap_or(new);
    tx.put(IDS, name, id).await;
    tx.commit().await;
    id
}
