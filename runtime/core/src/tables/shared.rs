//! How a node stores the columns that are declared `String` or `Vec`, or as tuples that contain these.
//!
//! A row is cloned several times as it is joined, indexed and sent. These types clone without allocation. Each has the
//! encoding, the order, the stable hash and the schema of the declared type, so nothing outside the node can tell them
//! apart.

mod list;
mod text;
mod tuple;

use crate::data::Data;
pub use list::List;
use std::borrow::Cow;
pub use text::Text;
pub use tuple::Tuple;

/// The type that stores a column of type `T`.
pub type Shared<T> = <T as Share>::Stored;

/// A column type that is stored as another.
pub trait Share {
    /// That type.
    type Stored;
}

impl Share for String {
    type Stored = Text;
}

impl<T> Share for Vec<T> {
    type Stored = List<T>;
}

/// The conversions between a stored value and the value that users' code sees.
pub trait Stored: Data {
    /// The declared type.
    type User: Clone;

    /// Converts a value, and keeps its memory if that saves a copy.
    fn from_user(value: Self::User) -> Self;
    /// Copies a value.
    #[inline]
    fn copy_of(value: &Self::User) -> Self {
        Self::from_user(value.clone())
    }
    /// The value for an expression that borrows it. Only a short one may be copied.
    fn view(&self) -> Cow<'_, Self::User>;
    /// The value for an expression that consumes it.
    #[inline]
    fn to_user(&self) -> Self::User {
        self.view().into_owned()
    }
}
