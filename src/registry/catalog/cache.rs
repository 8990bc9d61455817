//! A size-bounded cache of parsed schemas, with second-chance eviction.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use uuid::Uuid;

use crate::{
    format::Schema,
    state::{Digest, Version},
};

/// The estimated memory of all cached schemas.
const CAPACITY_BYTES: usize = 64 << 20;
/// The estimated memory of a parsed schema for each byte of its text.
const EXPANSION: usize = 16;
/// The estimated memory of the smallest parsed schema.
const OVERHEAD_BYTES: usize = 4 << 10;

/// Never stale: the content covers the text, and the ID and 0.2.0's GUID fix what its references mean.
type Key = (i32, Digest, Uuid);

fn key(version: &Version) -> Key {
    (version.id, version.schema.content, version.schema.former_guid.unwrap_or(version.guid))
}

struct Cached {
    schema: Arc<Schema>,
    bytes: usize,
    was_used: AtomicBool,
}

#[derive(Default)]
pub(super) struct Cache {
    schemas: BTreeMap<Key, Cached>,
    /// The keys in the order in which eviction visits them.
    queue: VecDeque<Key>,
    bytes: usize,
}

impl Cache {
    pub(super) fn get(&self, version: &Version) -> Option<Arc<Schema>> {
        let cached = self.schemas.get(&key(version))?;
        cached.was_used.store(true, Ordering::Relaxed);
        Some(Arc::clone(&cached.schema))
    }

    /// `text_bytes` includes the references. A schema above the capacity evicts all others.
    pub(super) fn insert(&mut self, version: &Version, schema: Arc<Schema>, text_bytes: usize) {
        let key = key(version);
        if self.schemas.contains_key(&key) {
            return;
        }
        let bytes = OVERHEAD_BYTES + text_bytes * EXPANSION;
        while self.bytes + bytes > CAPACITY_BYTES
            && let Some(oldest) = self.queue.pop_front()
        {
            let cached = self.schemas.get(&oldest);
            if cached.is_some_and(|cached| cached.was_used.swap(false, Ordering::Relaxed)) {
                self.queue.push_back(oldest);
            } else if let Some(evicted) = self.schemas.remove(&oldest) {
                self.bytes -= evicted.bytes;
            }
        }
        self.bytes += bytes;
        self.queue.push_back(key);
        self.schemas.insert(key, Cached { schema, bytes, was_used: AtomicBool::new(false) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        format::Format,
        state::SchemaRequest,
        testing::{Fixture, caller},
    };

    #[tokio::test]
    async fn eviction_bounds_the_size_and_spares_schemas_in_use() {
        let (catalog, request) =
            (Fixture::new().catalog, SchemaRequest::new(Format::Avro, "\"int\""));
        let first = catalog.register(&caller(), "s", request, false).await.unwrap();
        let schema = Arc::new(Schema::parse(Format::Avro, "\"int\"", &[]).unwrap());
        let version = |id| Version { id, ..first.clone() };
        let mut cache = Cache::default();
        for id in 1..100 {
            cache.insert(&version(id), Arc::clone(&schema), 1 << 20);
            assert!(cache.get(&first).is_some() && cache.bytes <= CAPACITY_BYTES);
        }
        assert!(cache.get(&version(2)).is_none() && cache.get(&version(99)).is_some());
        cache.insert(&version(100), schema, CAPACITY_BYTES);
        assert_eq!(cache.schemas.len(), 1);
    }
}
