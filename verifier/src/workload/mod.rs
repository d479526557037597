//! What clients ask for: one generator of requests for `verify`, for comparisons and for measurements.
//!
//! A workload is worth what it reaches. Values come from what the program itself mentions ([`constants`]), with their
//! neighbours, since a condition such as `if y > 5` changes there; from a small pool, so that keys meet; from the time of the run, if rules read the clock; and spread over
//! all nodes by the hash that routes them ([`pool`]). What earlier answers gave is asked about ([`requests`]). Programs that
//! are known as text only have shapes too ([`shape`]).

pub mod constants;
pub mod pool;
pub mod requests;
pub mod shape;
pub(crate) mod text;

pub use constants::Constants;
pub(crate) use pool::made_up_id;
pub use pool::{BEGIN_MS, Pool};
pub use requests::{After, Asked, Part, Request, Requests};
