//! User accounts.

use anabranch_workflows::{Ctx, Table, Workflow};

/// Checks a user's name and password.
pub const SIGN_IN: Workflow<(String, String), bool> = Workflow::new("sign in");

/// Plain text, for this example only. Store real passwords as slow, salted hashes.
const PASSWORDS: Table<String, String> = Table::new("passwords");

/// Registers a user.
pub async fn sign_up(ctx: &mut Ctx, name: &str, password: &str) {
    ctx.put(PASSWORDS, name, password.to_string()).await;
}

pub(crate) async fn sign_in(mut ctx: Ctx, (name, password): (String, String)) -> bool {
    ctx.get(PASSWORDS, name).await == Some(password)
}
