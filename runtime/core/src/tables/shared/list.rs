//! The stored form of a `Vec`.

use super::Stored;
use crate::data::{Data, Schema, StableHasher};
use crate::value::Value;
use crate::wire::{Reader, WireError};
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

/// An immutable list whose clones share memory. The empty list is `None`, which sorts first and needs no allocation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct List<T>(Option<Arc<Vec<T>>>);

impl<T> Default for List<T> {
    fn default() -> List<T> {
        List(None)
    }
}

impl<T: Data + Sync> Stored for List<T> {
    type User = Vec<T>;

    #[inline]
    fn from_user(items: Vec<T>) -> List<T> {
        List((!items.is_empty()).then(|| Arc::new(items)))
    }
    #[inline]
    fn view(&self) -> Cow<'_, Vec<T>> {
        self.0.as_deref().map_or(Cow::Owned(Vec::new()), Cow::Borrowed)
    }
}

impl<T: Data + Sync> List<T> {
    /// As [`slice::starts_with`], without a conversion.
    pub fn starts_with(&self, prefix: &List<T>) -> bool {
        self.view().starts_with(&prefix.view())
    }
}

impl<T: Data + Sync> PartialEq<Vec<T>> for List<T> {
    fn eq(&self, other: &Vec<T>) -> bool {
        *self.view() == *other
    }
}

impl<T: Data + Sync> fmt::Debug for List<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.view().fmt(f)
    }
}

impl<T: Data + Sync> Data for List<T> {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        self.view().encode(out);
    }
    #[inline]
    fn decode(input: &mut Reader<'_>) -> Result<List<T>, WireError> {
        if input.rest().first() == Some(&0) {
            return input.byte().map(|_| List(None));
        }
        Vec::decode(input).map(List::from_user)
    }
    fn schema() -> Schema {
        Vec::<T>::schema()
    }
    fn to_value(&self) -> Value {
        self.view().to_value()
    }
    fn from_value(value: &Value) -> Option<List<T>> {
        Vec::from_value(value).map(List::from_user)
    }
    fn stable_hash(&self, hasher: &mut StableHasher) {
        self.view().stable_hash(hasher);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_stored_routed_and_ordered_like_a_vec() {
        let all = [vec![], vec![0], vec![0, 0], vec![0, 300], vec![1], vec![u64::MAX; 200]];
        for items in &all {
            let (list, mut bytes, mut expected) = (List::copy_of(items), vec![], vec![]);
            list.encode(&mut bytes);
            items.encode(&mut expected);
            assert_eq!((&bytes, list.route(), list.to_value()), (&expected, items.route(), items.to_value()));
            assert_eq!(format!("{list:?}"), format!("{items:?}"));
            assert_eq!(List::decode_all(&bytes).as_ref(), Ok(&list));
            assert!(all.iter().all(|other| list.cmp(&List::copy_of(other)) == items.cmp(other)));
        }
    }
}
