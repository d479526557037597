//! Containers that compiled roles keep their state in.
//!
//! All are deterministic except for the order of rows (see [`seed_hashes`]). None pauses to grow for a time that
//! depends on its size, and none allocates per row while groups are small. The public items are meant only for
//! generated code.
//!
//! A protocol instantiates the containers for about a hundred row types, which is most of its build time. So code that
//! does not depend on the type is in non-generic functions, and all callers of a generic function share one closure.

#[doc(hidden)]
pub mod aggregate;
mod chunked;
#[doc(hidden)]
pub mod counted;
#[doc(hidden)]
pub mod erased;
#[doc(hidden)]
pub mod event;
#[doc(hidden)]
pub mod fold;
#[doc(hidden)]
pub mod groups;
#[doc(hidden)]
pub mod joint;
mod lazy;
pub mod machine;
pub mod map;
#[doc(hidden)]
pub mod multi;
#[doc(hidden)]
pub mod net;
#[doc(hidden)]
pub mod one;
#[doc(hidden)]
pub mod pairs;
#[doc(hidden)]
pub mod pending;
mod positions;
#[doc(hidden)]
pub mod range;
#[doc(hidden)]
pub mod ring;
mod row;
#[doc(hidden)]
pub mod shared;
#[doc(hidden)]
pub mod sorted;
#[doc(hidden)]
pub mod timer;
mod tree;
mod words;

#[doc(hidden)]
pub use aggregate::Aggregated;
#[doc(hidden)]
pub use counted::Counted;
#[doc(hidden)]
pub use event::{EventIndex, EventSet};
#[doc(hidden)]
pub use groups::EventGroups;
#[doc(hidden)]
pub use joint::Joint;
#[doc(hidden)]
pub use lazy::LazyIndex;
pub use map::{Map, Table};
#[doc(hidden)]
pub use multi::{Group, Multi};
#[doc(hidden)]
pub use net::Net;
#[doc(hidden)]
pub use one::One;
#[doc(hidden)]
pub use pairs::Pairs;
#[doc(hidden)]
pub use pending::Pending;
#[doc(hidden)]
pub use range::{RangeSet, Ranges};
#[doc(hidden)]
pub use ring::Ring;
#[doc(hidden)]
pub use row::{Row, Unhashed};
#[doc(hidden)]
pub use tree::{Paging, Tree};
pub use words::seed_hashes;

/// A few rows, without an allocation up to two.
pub type Few<R> = smallvec::SmallVec<R, 2>;

/// Clears a per-tick list. Most are already empty, so the code that drops rows is not inlined.
#[inline(always)]
pub fn clear<R>(rows: &mut Vec<R>) {
    #[inline(never)]
    fn drop_all<R>(rows: &mut Vec<R>) {
        rows.clear();
    }
    if !std::mem::needs_drop::<R>() {
        rows.clear();
    } else if !rows.is_empty() {
        drop_all(rows);
    }
}

/// Clones a list of rows with `push`, which every row type instantiates anyway. `Vec::clone` is three times the code.
#[doc(hidden)]
#[inline(never)]
pub fn clone_rows<R: Clone>(rows: &[R]) -> Vec<R> {
    let mut copy = Vec::with_capacity(rows.len());
    for row in rows {
        copy.push(row.clone());
    }
    copy
}

/// Implements `Clone` for a container: the fields in brackets by [`clone_rows`], and never inlined into a node's `clone`.
macro_rules! clone_container {
    ($name:ident<$($param:ident),*> { [$($rows:ident),*] $(, $field:ident)* }) => {
        impl<$($param: Clone),*> Clone for $name<$($param),*> {
            #[inline(never)]
            fn clone(&self) -> Self {
                $name { $($rows: $crate::tables::clone_rows(&self.$rows),)* $($field: self.$field.clone(),)* }
            }
        }
    };
}
use clone_container;
