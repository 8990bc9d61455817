//! A store in memory, for tests and for stages without state.

use std::{
    collections::BTreeMap,
    ops::{Bound, Range},
};

use bytes::Bytes;

use crate::model::{Direction, Entry, Result, Store};

/// It has no size limit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MemoryStore {
    pub entries: BTreeMap<Bytes, Bytes>,
}

impl Store for MemoryStore {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.entries.get(key).cloned())
    }

    fn put(&mut self, key: &[u8], value: Bytes) -> Result<()> {
        self.entries.insert(Bytes::copy_from_slice(key), value);
        Ok(())
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.entries.remove(key);
        Ok(())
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
        let bounds = (Bound::Included(range.start), Bound::Excluded(range.end));
        let entries = self.entries.range::<[u8], _>(bounds).map(|(k, v)| (k.clone(), v.clone()));
        Ok(match direction {
            Direction::Forward => entries.take(limit).collect(),
            Direction::Backward => entries.rev().take(limit).collect(),
        })
    }
}
