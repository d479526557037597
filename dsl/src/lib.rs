//! The Anabranch language under one name: the front end of `anabranch-lang`, the code generator of
//! `anabranch-codegen`, and dataflow graphs.
//!
//! ```
//! let outcome = anabranch_dsl::parse_str("protocol p; role n; request ping() -> () at n; at n { reply ping(req) <~ ping(req); }");
//! let protocol = outcome.protocol.expect("it has no errors");
//! assert!(anabranch_dsl::print::print(&protocol).contains("reply ping(req) <~ ping(req);"));
//! ```
//!
//! Some items are also exported under the paths at which released programs import them.

pub mod graph;

#[doc(hidden)]
pub use anabranch_codegen as codegen;
pub use anabranch_lang::{
    Files, Outcome, diag, ir, parse_file, parse_file_with, parse_protocol, parse_protocol_with, parse_str,
    reparse, with_modules,
};
#[doc(hidden)]
pub use anabranch_lang::{expand, keys, plan};

/// Checks of a resolved protocol.
#[doc(hidden)]
pub mod check {
    pub use anabranch_lang::check::*;

    /// Finds errors and warnings. Kept for programs of release 9982fdd5.
    #[doc(hidden)]
    pub fn check(protocol: &crate::ir::Protocol, whole: bool, found: &mut Vec<crate::diag::Diagnostic>) {
        errors(protocol, whole, found);
        warnings(protocol, whole, found);
    }

    /// Checks of requests and their responses.
    pub mod requests {
        pub use anabranch_lang::check::requests::*;

        /// Finds errors and warnings. Kept for programs of release 9982fdd5.
        #[doc(hidden)]
        pub fn check(protocol: &crate::ir::Protocol, found: &mut Vec<crate::diag::Diagnostic>) {
            wrong(protocol, found);
            lost(protocol, found);
        }
    }

    /// Checks of events and state.
    pub mod events {
        pub use anabranch_lang::check::events::*;
        pub use anabranch_lang::ir::summary::{has_event, is_driver};
    }

    /// Finds the parts of rules.
    pub mod walk {
        pub use anabranch_lang::expr::idents;
        pub use anabranch_lang::ir::query::*;
    }
}

/// The source formatter.
pub mod fmt {
    pub use anabranch_lang::fmt::*;
    pub use anabranch_lang::layout::{items, lines as layout, space};
    pub use anabranch_lang::token::lex;
}

/// Names for generated relations, roles and variables.
#[doc(hidden)]
pub mod fresh {
    pub use anabranch_lang::fresh::*;
    pub use anabranch_lang::names::is_name;
}

/// The canonical text of a protocol.
pub mod print {
    pub use anabranch_lang::driver::{reread, settle};
    pub use anabranch_lang::print::*;
}

/// Name resolution and type inference.
#[doc(hidden)]
pub mod resolve {
    pub use anabranch_lang::expr as vars;
    pub use anabranch_lang::ir::number_leaves;
    pub use anabranch_lang::names::imported;
    pub use anabranch_lang::resolve::*;

    /// The durations of a timer. Kept for programs of release 9982fdd5.
    #[doc(hidden)]
    pub fn delays(schedule: &crate::ir::Schedule) -> Vec<&crate::ir::Delay> {
        schedule.delays()
    }
}

/// Dependencies within a tick, and stratification.
#[doc(hidden)]
pub mod strata {
    pub use anabranch_lang::ir::query::{has_aggregate, head_exprs, head_exprs_mut};
    pub use anabranch_lang::strata::*;
}

/// The parser.
#[doc(hidden)]
pub mod syntax {
    pub use anabranch_lang::driver::{
        Outcome, parse_protocol, parse_protocol_with, parse_str, parse_str_with, reparse, with_modules,
    };
    pub use anabranch_lang::file::{Found, parse_file, parse_file_with};
    pub use anabranch_lang::syntax::*;
    pub use anabranch_lang::token::{cursor, limits};
}
