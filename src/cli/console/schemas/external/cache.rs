//! The schemas of the external registry and the failed lookups, bounded in count and size.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_console::ApiError;
use ottla_schema::{format::Schema, wire::SchemaId};
use tokio::time::Instant;

/// A schema never changes, but its subjects do, and they decide who may use it.
const SCHEMA_LIFETIME: Duration = Duration::from_secs(60);
const FAILURE_LIFETIME: Duration = Duration::from_secs(5);
const ENTRIES_MAX: usize = 1_024;
const BYTES_MAX: usize = 32 << 20;

#[derive(Debug)]
pub(super) struct Loaded {
    pub(super) id: i32,
    pub(super) schema: Schema,
    pub(super) subjects: Vec<String>,
    pub(super) memory_bytes: usize,
}

pub(super) type Lookup = Result<Arc<Loaded>, ApiError>;

/// Each lookup with the time at which it becomes stale.
#[derive(Debug, Default)]
pub(super) struct Cache(BTreeMap<SchemaId, (Lookup, Instant)>);

fn memory_bytes(lookup: &Lookup) -> usize {
    lookup.as_ref().map_or_else(|error| error.to_string().len(), |loaded| loaded.memory_bytes)
}

impl Cache {
    /// The latest lookup, and whether it is fresh.
    pub(super) fn get(&self, id: SchemaId, now: Instant) -> Option<(Lookup, bool)> {
        self.0.get(&id).map(|(lookup, stale_at)| (lookup.clone(), now < *stale_at))
    }

    /// An outage does not replace a known schema. A sole schema always fits.
    pub(super) fn insert(&mut self, id: SchemaId, lookup: Lookup, now: Instant) {
        let stale_at = now + if lookup.is_ok() { SCHEMA_LIFETIME } else { FAILURE_LIFETIME };
        let lookup = match (lookup, self.0.remove(&id)) {
            (Err(error), Some((Ok(known), _))) if error.status().is_server_error() => Ok(known),
            (lookup, _) => lookup,
        };
        let others: usize = self.0.values().map(|(other, _)| memory_bytes(other)).sum();
        let mut bytes = others + memory_bytes(&lookup);
        while self.0.len() >= ENTRIES_MAX || bytes > BYTES_MAX {
            // Failures go first, because binary data can look like any number of unknown IDs.
            let oldest = self.0.iter().min_by_key(|(_, (other, at))| (other.is_ok(), *at));
            let Some((&oldest, (evicted, _))) = oldest else { break };
            bytes -= memory_bytes(evicted);
            self.0.remove(&oldest);
        }
        self.0.insert(id, (lookup, stale_at));
    }
}

#[cfg(test)]
mod tests {
    use ottla_schema::format::Format;

    use super::*;

    fn loaded(memory_bytes: usize) -> Lookup {
        let schema = Schema::parse(Format::Avro, "\"int\"", &[]).unwrap();
        Ok(Arc::new(Loaded { id: 0, schema, subjects: Vec::new(), memory_bytes }))
    }

    #[test]
    fn a_schema_survives_an_outage_but_not_its_deletion() {
        let (mut cache, id, now) = (Cache::default(), SchemaId::Id(1), Instant::now());
        cache.insert(id, loaded(1), now);
        assert!(matches!(cache.get(id, now + SCHEMA_LIFETIME), Some((Ok(_), false))));
        cache.insert(id, Err(ApiError::unavailable("down")), now);
        assert!(matches!(cache.get(id, now), Some((Ok(_), true))));
        cache.insert(id, Err(ApiError::not_found("deleted")), now);
        assert!(matches!(cache.get(id, now + FAILURE_LIFETIME), Some((Err(_), false))));
    }

    #[test]
    fn failures_are_evicted_before_schemas() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        cache.insert(SchemaId::Id(0), loaded(1), now);
        for id in 1..1_100 {
            cache.insert(SchemaId::Id(id), Err(ApiError::not_found("x")), now + SCHEMA_LIFETIME);
        }
        assert!(cache.0.len() == ENTRIES_MAX && cache.get(SchemaId::Id(0), now).is_some());
        cache.insert(SchemaId::Id(-1), loaded(BYTES_MAX), now);
        assert_eq!(cache.0.len(), 1);
    }
}
