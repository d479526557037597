//! Durable workflows: async functions whose effects on state are applied once, across crashes. External side
//! effects happen at least once.
//!
//! ```
//! use anabranch_workflows::{Ctx, Table, Workflow, Workflows};
//!
//! const GREET: Workflow<String, i64> = Workflow::new("greet");
//! const GREETED: Table<String, i64> = Table::new("greeted");        // private: only functions of this module change it
//!
//! async fn greet(mut ctx: Ctx, name: String) -> i64 {
//!     ctx.run("print", |_| async {
//!         println!("Hello, {name}!");
//!         Ok::<_, String>(())
//!     })
//!     .await;
//!     ctx.add(GREETED, &name, 1).await
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
//! # runtime.block_on(async {
//! # let directory = std::env::temp_dir().join(format!("anabranch-greet-{}", std::process::id()));
//! let workflows = Workflows::open(&directory, [GREET.is(greet)]).await?;
//! assert_eq!(workflows.run(GREET, "first", "Ada".into()).await?, 1);
//! assert_eq!(workflows.run(GREET, "first", "Ada".into()).await?, 1);    // the same run: nothing happens again
//! # workflows.close();
//! # std::fs::remove_dir_all(directory)?;
//! # Ok(())
//! # })
//! # }
//! ```
//!
//! A function runs on a worker, either in a node's process or [in a separate one](Workflows::work). Each operation on
//! its [`Ctx`] is a *step*: the node executes the step, records its result, and resumes the function. An interrupted
//! function is *replayed*: it runs from the start, and completed steps return their recorded results. It must therefore
//! be deterministic between steps. The [rules](mod@rules) are written for one node, and sharded by the rewriter.
//!
//! # Parameters
//! A deployment sets these under `[params]`, as in `keep = "48h"`. An embedded node always uses the defaults.
//! - `keep` (24 h) and `keep_steps` (1 h): how long a run's result and key, and its steps, are kept after its end or
//!   the node's last restart. No other guarantee depends on timing.
//! - `first_pause` (1 s) and `longest_pause` (5 min): the bounds of the doubling backoff, which counts from the step's
//!   start. A node restart retries at once.
//! - `patience` (90 s): how long a forced end waits for a row's node, and a blocked step before it checks that the
//!   lock's holder exists. The locks of a run that was lost with its disk are released then.
//!
//! # Changed functions
//! Replay compares each step's name, kind, and row or child with the record. It does not compare values, operations on
//! rows that a transaction has already locked, or the step at which a run was cancelled. Recorded writes and child
//! arguments remain in effect. [`Workflows::last_error`] and `anabranch workflows show` name a mismatch.
//!
//! Stored values carry a fingerprint of their type's names and field order, and a mismatch pauses the run. So does
//! another key type, unless the run's node holds no rows of that table: the table then looks empty.
//!
//! A failing external step has no record. Its ID derives from the run, the step's name, and the number of preceding
//! `run` steps with that name. If the run is being cancelled or is under a timeout, insert no step before it, not even
//! `within`: the run would be interrupted there, and never learn the outcome.
//!
//! # Publishing rows
//! To publish rows atomically to other programs, write them to the read-atomic store inside [`Ctx::run`], as
//! `tests/shared.rs` does. Begin with `store.once(Id(id.0))`, which returns `None` to a retry after the commit. Also
//! write a key `done/{id}`, so that late retries still find the commit.

mod ctx;
mod error;
mod failure;
pub mod http;
mod key_types;
mod remote;
mod replay;
#[path = "workflows.rs"]
#[doc(hidden)]
pub mod rules;
mod service;
mod signature;
#[doc(hidden)]
pub mod step;
mod text;
mod tx;
mod workers;

pub use anabranch_http::{Access, Endpoint, EndpointError, TlsError, Token, TokenError};
pub use ctx::Awaited;
pub use ctx::{Cancelled, Child, Ctx, Signal, Table, TimedOut};
pub use failure::final_error;
pub use remote::{Apps, describe_step};
pub use replay::{Definition, Workflow, protocol, with_rules};
pub use service::Listed;
pub use service::{Refused, Workflows};
pub use step::NoResult;
pub use tx::Tx;
