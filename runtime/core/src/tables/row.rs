//! Hashing only some columns of a row, so that payloads are not hashed. Rows are still compared whole.

use super::map::hash_of;
use std::hash::{Hash, Hasher};

/// A set of columns, one bit for each.
pub type Columns = u16;

/// A tuple of columns.
pub trait Row: Eq {
    /// Feeds the scalar columns, which are small and own no memory, and the columns `also`.
    fn hash_columns(&self, also: Columns, state: &mut impl Hasher);
}

macro_rules! rows {
    ($($($name:ident $at:tt)*;)*) => {$(
        impl<$($name: Hash + Eq),*> Row for ($($name,)*) {
            #[inline(always)]
            #[allow(unused_variables, reason = "the empty row has no columns")]
            fn hash_columns(&self, also: Columns, state: &mut impl Hasher) {
                $(if const { !std::mem::needs_drop::<$name>() && size_of::<$name>() <= 64 } || also >> $at & 1 == 1 {
                    self.$at.hash(state);
                })*
            }
        }
    )*};
}
rows! {
    ;
    A 0;
    A 0 B 1;
    A 0 B 1 C 2;
    A 0 B 1 C 2 D 3;
    A 0 B 1 C 2 D 3 E 4;
    A 0 B 1 C 2 D 3 E 4 F 5;
    A 0 B 1 C 2 D 3 E 4 F 5 G 6;
    A 0 B 1 C 2 D 3 E 4 F 5 G 6 H 7;
    A 0 B 1 C 2 D 3 E 4 F 5 G 6 H 7 I 8;
    A 0 B 1 C 2 D 3 E 4 F 5 G 6 H 7 I 8 J 9;
    A 0 B 1 C 2 D 3 E 4 F 5 G 6 H 7 I 8 J 9 K 10;
    A 0 B 1 C 2 D 3 E 4 F 5 G 6 H 7 I 8 J 9 K 10 L 11;
}

/// The hash of what [`Row::hash_columns`] feeds.
#[inline]
pub fn hash_row<R: Row>(row: &R, also: Columns) -> u64 {
    struct Part<'a, R>(&'a R, Columns);
    impl<R: Row> Hash for Part<'_, R> {
        #[inline(always)]
        fn hash<H: Hasher>(&self, state: &mut H) {
            self.0.hash_columns(self.1, state);
        }
    }
    hash_of(&Part(row, also))
}

/// A column of an index that the other columns determine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unhashed<T>(pub T);

impl<T> Hash for Unhashed<T> {
    #[inline(always)]
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
