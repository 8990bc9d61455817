//! A size-bounded cache of parsed schemas, with second-chance eviction.
//!
//! Evicting a schema that a request is using would free nothing, so it stays and counts. The cache
//! therefore also bounds the schemas that requests hold.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ottla_schema::format::Schema;
use uuid::Uuid;

use crate::state::{Digest, Version};

/// The capacity on a node with at least 2 GiB.
const CAPACITY_BYTES: usize = 64 << 20;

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

pub(super) struct Cache {
    schemas: BTreeMap<Key, Cached>,
    /// The keys in the order in which eviction visits them.
    queue: VecDeque<Key>,
    bytes: usize,
    capacity_bytes: usize,
    /// Schemas in use may exceed the capacity up to this size.
    max_bytes: usize,
}

impl Cache {
    pub(super) fn new(memory_limit_bytes: usize) -> Self {
        Self {
            schemas: BTreeMap::new(),
            queue: VecDeque::new(),
            bytes: 0,
            capacity_bytes: CAPACITY_BYTES.min(memory_limit_bytes / 32),
            max_bytes: memory_limit_bytes / 8,
        }
    }

    pub(super) fn get(&self, version: &Version) -> Option<Arc<Schema>> {
        let cached = self.schemas.get(&key(version))?;
        cached.was_used.store(true, Ordering::Relaxed);
        Some(Arc::clone(&cached.schema))
    }

    /// Returns `None` if the schemas in use leave too little memory. A sole schema always fits.
    pub(super) fn insert(
        &mut self,
        version: &Version,
        schema: Schema,
        bytes: usize,
    ) -> Option<Arc<Schema>> {
        if let Some(cached) = self.get(version) {
            return Some(cached);
        }
        self.evict_to(self.capacity_bytes.saturating_sub(bytes));
        if self.bytes > self.max_bytes.saturating_sub(bytes) {
            return None;
        }
        let (schema, was_used) = (Arc::new(schema), AtomicBool::new(false));
        self.bytes += bytes;
        self.queue.push_back(key(version));
        self.schemas.insert(key(version), Cached { schema: Arc::clone(&schema), bytes, was_used });
        Some(schema)
    }

    fn evict_to(&mut self, bytes: usize) {
        let stays = |cached: &Cached| {
            cached.was_used.swap(false, Ordering::Relaxed) || Arc::strong_count(&cached.schema) > 1
        };
        for _ in 0..2 * self.queue.len() {
            let Some(oldest) = self.queue.pop_front_if(|_| self.bytes > bytes) else { return };
            if self.schemas.get(&oldest).is_some_and(stays) {
                self.queue.push_back(oldest);
            } else if let Some(evicted) = self.schemas.remove(&oldest) {
                self.bytes -= evicted.bytes;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_schema::format::Format;

    use super::*;
    use crate::{
        state::SchemaRequest,
        tests::support::{Fixture, caller},
    };

    #[tokio::test]
    async fn eviction_bounds_the_size_and_spares_schemas_in_use() {
        let (catalog, request) =
            (Fixture::new().catalog, SchemaRequest::new(Format::Avro, "\"int\""));
        let first = catalog.register(&caller(), "s", request, false).await.unwrap();
        let schema = || Schema::parse(Format::Avro, "\"int\"", &[]).unwrap();
        let version = |id| Version { id, ..first.clone() };
        let mut cache = Cache::new(2 << 30);
        for id in 1..100 {
            cache.insert(&version(id), schema(), 17 << 20).unwrap();
            assert!(cache.get(&first).is_some() && cache.bytes <= CAPACITY_BYTES);
        }
        assert!(cache.get(&version(2)).is_none() && cache.get(&version(99)).is_some());
        cache.insert(&version(100), schema(), 1 << 30).unwrap();
        assert_eq!(cache.schemas.len(), 1);

        let mut insert = |id| cache.insert(&version(id), schema(), CAPACITY_BYTES);
        let mut in_use: Vec<_> = (1..100).map_while(&mut insert).collect();
        assert_eq!(in_use.len(), 4);
        in_use.pop();
        assert!(insert(5).is_some());
    }

    #[test]
    fn the_size_of_a_schema_includes_its_compiled_patterns() {
        let bytes = |text| Schema::parse(Format::Json, text, &[]).unwrap().measure_bytes();
        assert!(bytes(r#"{"pattern":"^[a-z]+$"}"#) < 64 << 10);
        assert!(bytes(r#"{"pattern":"(.{70}){10}"}"#) > 1 << 20);
    }
}
