//! A task's store: uncommitted writes in memory, on top of committed state in RocksDB.
//!
//! Invariant: a durable keyspace receives only writes whose transaction has committed.

use std::{
    collections::BTreeMap,
    ops::{Bound, Range},
};

use bytes::Bytes;

use crate::{
    model::{Direction, Entry, Error, Result, Store},
    runtime::{database::Keyspace, protocol::Checkpoint},
};

/// The memory of a buffered write besides its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 96;
/// How far one chunk of records may exceed the query's settings, as with many hopping windows.
const EXCESS_BYTES: usize = 256 << 20;

/// `None` is a deletion.
type Writes = BTreeMap<Box<[u8]>, Option<Bytes>>;

pub(in crate::runtime) struct TaskStore {
    keyspace: Keyspace,
    /// The writes of the current transaction.
    open: Writes,
    open_bytes: usize,
    /// The writes of the transaction whose commit is in flight.
    sealed: Writes,
    /// Above this size, a temporary store writes to RocksDB, and a durable one fails.
    limit_bytes: usize,
}

impl TaskStore {
    /// `expected_bytes` is the query's limit on uncommitted state, plus its cache.
    pub(in crate::runtime) fn durable(keyspace: Keyspace, expected_bytes: usize) -> Self {
        assert!(!keyspace.is_temporary());
        Self::new(keyspace, expected_bytes.saturating_add(EXCESS_BYTES))
    }

    pub(in crate::runtime) fn temporary(keyspace: Keyspace, spill_bytes: usize) -> Self {
        assert!(keyspace.is_temporary());
        Self::new(keyspace, spill_bytes)
    }

    const fn new(keyspace: Keyspace, limit_bytes: usize) -> Self {
        Self { keyspace, open: Writes::new(), open_bytes: 0, sealed: Writes::new(), limit_bytes }
    }

    /// The memory of the current transaction's writes.
    pub(in crate::runtime) const fn open_bytes(&self) -> usize {
        self.open_bytes
    }

    /// Ends the current transaction's writes, and returns them for the changelog.
    pub(in crate::runtime) fn seal(&mut self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        assert!(self.sealed.is_empty(), "the previous commit was not applied");
        (self.sealed, self.open_bytes) = (std::mem::take(&mut self.open), 0);
        changes(&self.sealed)
    }

    /// Moves the sealed writes to RocksDB, after their transaction has committed.
    pub(in crate::runtime) fn apply(&mut self, checkpoint: Option<&Checkpoint>) -> Result<()> {
        self.keyspace.write(changes(&std::mem::take(&mut self.sealed)), checkpoint)
    }

    fn write(&mut self, key: &[u8], value: Option<Bytes>) -> Result<()> {
        let size = |value: &Option<Bytes>| {
            ENTRY_OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len)
        };
        self.open_bytes += size(&value);
        self.open_bytes -= self.open.insert(key.into(), value).as_ref().map_or(0, size);
        if self.open_bytes <= self.limit_bytes {
            return Ok(());
        }
        if !self.keyspace.is_temporary() {
            return Err(Error::fatal(format_args!(
                "a task's uncommitted state exceeds {} MiB; raise \
                 ottla.sql.state.uncommitted.bytes, or create the query again with fewer hopping \
                 windows or smaller aggregates",
                self.limit_bytes >> 20
            )));
        }
        (self.sealed, self.open_bytes) = (std::mem::take(&mut self.open), 0);
        self.apply(None)
    }
}

fn changes(writes: &Writes) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    writes.iter().map(|(key, value)| (&**key, value.as_deref()))
}

impl Store for TaskStore {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>> {
        match self.open.get(key).or_else(|| self.sealed.get(key)) {
            Some(value) => Ok(value.clone()),
            None => self.keyspace.get(key),
        }
    }

    fn put(&mut self, key: &[u8], value: Bytes) -> Result<()> {
        self.write(key, Some(value))
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.write(key, None)
    }

    fn scan(
        &mut self,
        range: Range<&[u8]>,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<Entry>> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let is_forward = direction == Direction::Forward;
        let bounds = (Bound::Included(range.start), Bound::Excluded(range.end));
        // The newest layer comes first.
        let mut layers = [&self.open, &self.sealed].map(|writes| {
            let mut entries = writes.range::<[u8], _>(bounds);
            let next = move || if is_forward { entries.next() } else { entries.next_back() };
            std::iter::from_fn(next).peekable()
        });
        let precedes = |a: &[u8], b: &[u8]| if is_forward { a < b } else { a > b };
        let mut cursor = self.keyspace.cursor(range, direction);
        let mut found = Vec::new();
        while found.len() < limit {
            let heads = layers.iter_mut().filter_map(|layer| layer.peek().copied());
            let buffered = heads.reduce(|new, old| if precedes(old.0, new.0) { old } else { new });
            match (buffered, cursor.entry()?) {
                (None, None) => break,
                (_, Some((key, value))) if buffered.is_none_or(|it| precedes(key, it.0)) => {
                    found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                    cursor.advance();
                }
                (buffered, stored) => {
                    let Some((key, value)) = buffered else { break };
                    if stored.is_some_and(|(stored, _)| *stored == **key) {
                        cursor.advance();
                    }
                    for layer in &mut layers {
                        layer.next_if(|(other, _)| *other == key);
                    }
                    found.extend(value.clone().map(|value| (Bytes::copy_from_slice(key), value)));
                }
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

    use super::*;
    use crate::{
        operators::MemoryStore,
        runtime::{Resources, TaskId, database::Database},
    };

    #[tokio::test]
    async fn uncommitted_writes_are_limited() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::open(directory.path(), &Resources::default()).unwrap();
        let task = TaskId { stage: 0, partition: 0 };
        let (keyspace, _) = database.open_task(&database.lease("Q").await, task, |_| true).unwrap();
        let (mut store, value) =
            (TaskStore::durable(keyspace, 8 << 20), Bytes::from(vec![0; 1 << 20]));
        let mut puts = (0..1_000u32).map(|key| store.put(&key.to_be_bytes(), value.clone()));
        assert_eq!(puts.by_ref().take_while(Result::is_ok).count(), 263);
        assert!(puts.next().unwrap().unwrap_err().message.contains("exceeds 264 MiB"));
        assert_eq!(database.data_entries(), 0);
    }

    #[tokio::test]
    async fn a_store_behaves_like_a_map_and_writes_only_applied_transactions() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::open(directory.path(), &Resources::default()).unwrap();
        let task = TaskId { stage: 0, partition: 0 };
        let (keyspace, _) = database.open_task(&database.lease("Q").await, task, |_| true).unwrap();
        let stores =
            [TaskStore::durable(keyspace, 0), TaskStore::temporary(database.temporary(), 900)];
        for mut store in stores {
            let mut random = SmallRng::seed_from_u64(1);
            let (mut model, mut sealed, mut applied) = (MemoryStore::default(), None, 0);
            let is_durable = !store.keyspace.is_temporary();
            for round in 0..5_000 {
                let [key, end] = [(); 2].map(|()| [random.random_range(0..40u8)]);
                let both: [&mut dyn Store; 2] = [&mut store, &mut model];
                match random.random_range(0..20) {
                    0..6 => {
                        both.into_iter()
                            .for_each(|it| it.put(&key, round.to_string().into()).unwrap());
                    }
                    6..10 => both.into_iter().for_each(|it| it.delete(&key).unwrap()),
                    10..13 => assert_eq!(store.get(&key), model.get(&key)),
                    13..19 => {
                        let direction = [Direction::Forward, Direction::Backward][round % 2];
                        let limit = random.random_range(0..30);
                        let [found, expected] =
                            both.map(|it| it.scan(&key[..]..&end[..], direction, limit));
                        assert_eq!(found, expected);
                    }
                    _ if !is_durable => assert!(store.open_bytes() <= 900),
                    _ => {
                        assert_eq!(database.data_entries(), applied);
                        if let Some(entries) = sealed.take() {
                            store.apply(None).unwrap();
                            applied = entries;
                        } else {
                            store.seal().for_each(drop);
                            sealed = Some(model.entries.len());
                        }
                    }
                }
            }
        }
    }
}
