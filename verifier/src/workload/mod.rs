//! Generates client requests for `verify`, for equivalence checks and for measurements.
//!
//! Arguments are chosen to reach as much of the program as possible. They come from:
//! - the program's own [`constants`] and their neighbours, since a condition such as `if y > 5` changes there;
//! - a small [`pool`], so that keys collide, which the routing hash spreads over all nodes;
//! - times within the run, if rules read the clock;
//! - earlier responses ([`requests`]).
//!
//! Lists of requests are random (`script`), enumerated for the model checker (`enumerate`), or written by the user
//! (`explicit`).
//!
//! [`shape`] derives the schemas of arguments for programs that are available only as source text.

pub(crate) mod call;
pub(crate) mod constants;
pub(crate) mod enumerate;
pub(crate) mod explicit;
pub mod pool;
pub mod requests;
pub(crate) mod script;
pub mod shape;
pub(crate) mod text;
mod value;

pub use call::{Call, RequestError, response_part};
pub use constants::Constants;
pub use explicit::parse_requests;
pub(crate) use pool::{BEGIN_MS, Pool, made_up_id};
pub use requests::{After, GeneratedRequest, Part, Request, Requests};
pub use value::compose;
