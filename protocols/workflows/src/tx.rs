//! Transactions, which change several rows atomically.

use crate::ctx::{Ctx, Table};
use crate::step::{ABORT, COMMIT, Given, Job, Op, Owner, Place, Step, Write};
use anabranch::{Bytes, Data, kept};
use std::collections::BTreeMap;
use std::future::pending;

/// A transaction over rows of any tables, created by [`Ctx::begin`]. Helper functions take part through a `&mut Tx`.
///
/// Its writes become visible atomically at [`commit`](Tx::commit). If it is dropped without a commit, for example by
/// `?`, it writes nothing. Its reads see a consistent state. In a lock conflict, the younger transaction restarts, and
/// its function sees no error.
///
/// The oldest run never restarts. The locks of a dropped transaction are released by the run's next step, so a function
/// that panics before that step keeps them.
pub struct Tx<'c> {
    ctx: &'c mut Ctx,
    /// Set once the transaction has requested its first lock.
    owner: Option<Owner>,
    /// The locked rows.
    rows: BTreeMap<Place, Row>,
}

struct Row {
    value: Option<Bytes>,
    written: bool,
}

impl<'c> Tx<'c> {
    pub(crate) fn new(ctx: &'c mut Ctx) -> Tx<'c> {
        Tx { ctx, owner: None, rows: BTreeMap::new() }
    }

    /// Reads a row, including this transaction's own writes.
    pub async fn get<K: Data, V: Data>(&mut self, table: Table<K, V>, key: impl Into<K>) -> Option<V> {
        let place = table.place(&key.into());
        let value = self.read(&place).await?;
        match kept::decode(&value) {
            Ok(value) => Some(value),
            // Fails the function with the decoding error.
            Err(_) => Some(self.ctx.value(self.ctx.step_number(), &place.table, Given::Value(value)).await),
        }
    }

    /// Writes a row.
    pub async fn put<K: Data, V: Data>(&mut self, table: Table<K, V>, key: impl Into<K>, value: V) {
        self.write(table.place(&key.into()), Some(kept::encode(&value))).await;
    }

    /// Applies `change` to a row, and returns the result of `change`. An absent row starts as its type's default.
    ///
    /// ```
    /// # use anabranch_workflows::{Ctx, Table};
    /// const FREE: Table<String, i64> = Table::new("free");
    ///
    /// async fn give_back(mut ctx: Ctx, hotel: String) -> i64 {
    ///     let mut tx = ctx.begin();
    ///     let change = |free: &mut i64| {
    ///         *free += 1;
    ///         *free
    ///     };
    ///     let free = tx.update(FREE, &hotel, change).await;
    ///     tx.commit().await;
    ///     free
    /// }
    /// # let _ = anabranch_workflows::Workflow::<String, i64>::new("give back").is(give_back);
    /// ```
    pub async fn update<K: Data, V: Data + Default, T>(
        &mut self,
        table: Table<K, V>,
        key: impl Into<K>,
        change: impl FnOnce(&mut V) -> T,
    ) -> T {
        let key = key.into();
        let mut value = self.get(table, key.clone()).await.unwrap_or_default();
        let result = change(&mut value);
        self.put(table, key, value).await;
        result
    }

    /// Removes a row.
    pub async fn remove<K: Data, V: Data>(&mut self, table: Table<K, V>, key: impl Into<K>) {
        self.write(table.place(&key.into()), None).await;
    }

    /// Commits the transaction: all its writes become visible atomically.
    pub async fn commit(mut self) {
        let Some(owner) = self.owner.clone() else { return };
        let write = |row: &Row| if row.written { row.value.clone().into() } else { Write::Keep };
        let rows = self.rows.iter().map(|(place, row)| (place.clone(), write(row))).collect();
        self.ctx.step(COMMIT, Step::Release(owner, rows)).await;
        // Cleared only now: before this, a cancellation may drop the transaction, which must then release its locks.
        self.owner = None;
    }

    /// The context, for steps between row operations. Those steps must have no effect, because the transaction may
    /// restart.
    pub(crate) fn ctx(&mut self) -> &mut Ctx {
        self.ctx
    }

    pub(crate) async fn read(&mut self, place: &Place) -> Option<Bytes> {
        self.row(place).await.value.clone()
    }

    pub(crate) async fn write(&mut self, place: Place, value: Option<Bytes>) {
        *self.row(&place).await = Row { value, written: true };
    }

    /// Returns a row, and locks it first if needed.
    async fn row(&mut self, place: &Place) -> &mut Row {
        if !self.rows.contains_key(place) {
            let value = self.lock(place).await;
            self.rows.insert(place.clone(), Row { value, written: false });
        }
        self.rows.get_mut(place).expect("it was there, or has just come")
    }

    async fn lock(&mut self, place: &Place) -> Option<Bytes> {
        self.ctx.release_dropped_tx().await;
        let (at, first) = (self.ctx.step_number(), self.owner.is_none());
        let owner = match &self.owner {
            Some(owner) => owner.clone(),
            None => self.owner.insert(self.ctx.owner()).clone(),
        };
        let job = Job { owner: owner.clone(), at, op: Op::Lock(first) };
        match self.ctx.step(&format!("lock {}", place.table), Step::Touch(place.clone(), job.into())).await {
            (_, Given::Value(value)) => Some(value),
            (_, Given::Died) => self.restart(owner, place).await,
            _ => None,
        }
    }

    /// Releases all locks, waits until the older transaction has released `place`, and restarts. The steps so far are
    /// rolled back.
    async fn restart(&mut self, owner: Owner, place: &Place) -> Option<Bytes> {
        let first = owner.first;
        let rows = self.rows.keys().map(|place| (place.clone(), Write::Keep)).collect();
        self.ctx.step(ABORT, Step::Release(owner, rows)).await;
        let job = Job { owner: self.ctx.owner(), at: self.ctx.step_number(), op: Op::GoBack(first) };
        self.ctx.step("go back", Step::Touch(place.clone(), job.into())).await;
        pending().await
    }
}

impl Drop for Tx<'_> {
    fn drop(&mut self) {
        if let Some(owner) = self.owner.take() {
            self.ctx.note_dropped_tx(owner, std::mem::take(&mut self.rows).into_keys().collect());
        }
    }
}
