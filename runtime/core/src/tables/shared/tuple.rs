//! The stored form of a tuple that contains a `String` or a `Vec`.

use super::{Share, Stored};
use crate::data::{Data, Schema, StableHasher};
use crate::value::Value;
use crate::wire::{Reader, WireError};
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

/// An immutable tuple whose clones share memory.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tuple<T>(Arc<T>);

macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        impl<$first, $($rest),*> Share for ($first, $($rest,)*) {
            type Stored = Tuple<Self>;
        }
        tuples!($($rest)*);
    };
}
tuples!(A B C D E F G H I J K L);

impl<T: Data + Sync> Stored for Tuple<T> {
    type User = T;

    #[inline]
    fn from_user(fields: T) -> Tuple<T> {
        Tuple(Arc::new(fields))
    }
    #[inline]
    fn view(&self) -> Cow<'_, T> {
        Cow::Borrowed(&self.0)
    }
}

impl<T: PartialEq> PartialEq<T> for Tuple<T> {
    fn eq(&self, other: &T) -> bool {
        *self.0 == *other
    }
}

impl<T: fmt::Debug> fmt::Debug for Tuple<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T: Data + Sync> Data for Tuple<T> {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        T::encode(&self.0, out);
    }
    fn decode(input: &mut Reader<'_>) -> Result<Tuple<T>, WireError> {
        T::decode(input).map(Tuple::from_user)
    }
    fn schema() -> Schema {
        T::schema()
    }
    fn to_value(&self) -> Value {
        T::to_value(&self.0)
    }
    fn from_value(value: &Value) -> Option<Tuple<T>> {
        T::from_value(value).map(Tuple::from_user)
    }
    fn stable_hash(&self, hasher: &mut StableHasher) {
        T::stable_hash(&self.0, hasher);
    }
}
