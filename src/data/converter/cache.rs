//! A cache with a bound on the estimated memory of its entries.

use std::{borrow::Borrow, collections::BTreeMap, ops::Bound};

const CAPACITY_BYTES: usize = 32 << 20;
/// The estimate for an entry without its contents.
const ENTRY_BYTES: usize = 512;

/// Starts from scratch when it is full. That is rare, because a task sees few schemas.
pub(super) struct Cache<K, V> {
    entries: BTreeMap<K, V>,
    bytes: usize,
}

impl<K, V> Default for Cache<K, V> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), bytes: 0 }
    }
}

impl<K: Ord, V> Cache<K, V> {
    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.entries.get(key)
    }

    pub(super) fn insert(&mut self, key: K, value: V, bytes: usize) {
        if self.bytes + bytes + ENTRY_BYTES > CAPACITY_BYTES {
            *self = Self::default();
        }
        self.bytes += bytes + ENTRY_BYTES;
        self.entries.insert(key, value);
    }
}

impl<V> Cache<Vec<u8>, V> {
    /// The entry whose key `bytes` starts with, and the rest. No key may be a prefix of another.
    pub(super) fn strip_key<'a>(&self, bytes: &'a [u8]) -> Option<(&V, &'a [u8])> {
        let up_to = (Bound::Unbounded, Bound::Included(bytes));
        let (key, value) = self.entries.range::<[u8], _>(up_to).next_back()?;
        Some((value, bytes.strip_prefix(&key[..])?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_drops_its_older_entries() {
        let mut cache = Cache::default();
        for key in 0..100 {
            cache.insert(key, (), 1 << 20);
            assert!(cache.get(&key).is_some() && cache.entries.len() <= 32);
        }
        assert!(cache.get(&0).is_none());
    }
}
