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
