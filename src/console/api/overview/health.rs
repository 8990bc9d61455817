//! The doctor's findings. The checks read every topic's configs, so each caller's result is cached.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use axum::Json;
use ottla_core::security::{CallerIdentity, Operation, Resource};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Mutex as AsyncMutex, Semaphore},
    time::{Instant, timeout},
};

use crate::{
    ApiError,
    call::{Call, Params},
    tools::HealthReport,
};

const MAX_AGE: Duration = Duration::from_secs(30);
/// Even a refresh returns a result that is this recent.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
/// A node gets a third of this for each step of its inspection.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(6);
/// The bound on a request, with its wait for other callers' checks.
const TIMEOUT: Duration = Duration::from_secs(15);
const CONCURRENT_RUNS: usize = 2;
/// The cached results. A further one replaces the least recently used.
const CALLERS: usize = 32;

#[derive(Debug, Deserialize)]
pub(super) struct Query {
    #[serde(default)]
    refresh: bool,
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Health {
    checked_at_ms: i64,
    #[serde(flatten)]
    report: HealthReport,
}

/// What a caller's rights depend on.
type Key = (CallerIdentity, IpAddr);
/// Locked while the checks run, so that a caller's concurrent requests share one run.
type Entry = Arc<AsyncMutex<Option<(Instant, Result<Health, ApiError>)>>>;

#[derive(Debug)]
pub(crate) struct HealthCache {
    /// Each entry with its last use.
    entries: Mutex<BTreeMap<Key, (Instant, Entry)>>,
    runs: Semaphore,
}

impl Default for HealthCache {
    fn default() -> Self {
        Self { entries: Mutex::default(), runs: Semaphore::new(CONCURRENT_RUNS) }
    }
}

impl HealthCache {
    fn entry(&self, key: Key) -> Entry {
        let mut entries = self.entries.lock();
        let entry = entries.remove(&key).map(|(_, entry)| entry).unwrap_or_default();
        if entries.len() >= CALLERS
            && let Some((oldest, _)) = entries.iter().min_by_key(|(_, (used, _))| *used)
        {
            let oldest = oldest.clone();
            entries.remove(&oldest);
        }
        entries.insert(key, (Instant::now(), Arc::clone(&entry)));
        entry
    }
}

pub(super) async fn get(
    call: Call,
    Params(query): Params<Query>,
) -> Result<Json<Health>, ApiError> {
    call.require(Operation::Describe, Resource::CLUSTER)?;
    let health = timeout(TIMEOUT, cached(&call, query.refresh)).await.map_err(|_| {
        ApiError::unavailable(format!(
            "the health checks did not finish within {TIMEOUT:?}: try again, or run 'ottla doctor'"
        ))
    })?;
    health.map(Json)
}

async fn cached(call: &Call, refresh: bool) -> Result<Health, ApiError> {
    let cache = &call.shared.health;
    let entry = cache.entry((call.caller.identity.clone(), call.caller.address.ip()));
    let mut entry = entry.lock().await;
    if let Some((finished, result)) = &*entry {
        let max_age = if refresh || result.is_err() { REFRESH_INTERVAL } else { MAX_AGE };
        if finished.elapsed() < max_age {
            return result.clone();
        }
    }
    let _run = cache.runs.acquire().await;
    let result = check(call).await;
    *entry = Some((Instant::now(), result.clone()));
    result
}

async fn check(call: &Call) -> Result<Health, ApiError> {
    let (client, doctor) = (call.new_client()?, &call.shared.tools.doctor);
    let report = doctor.diagnose(&client, call.connector(), INSPECTION_TIMEOUT).await?;
    Ok(Health { checked_at_ms: call.shared.host.clock().wall_ms(), report })
}

#[cfg(test)]
mod tests {
    use ottla_core::security::acl::Groups;

    use super::*;

    #[test]
    fn callers_have_separate_entries_and_their_number_is_bounded() {
        let cache = HealthCache::default();
        let entry = |caller| cache.entry((caller, IpAddr::from([127, 0, 0, 1])));
        let user = CallerIdentity::user;
        assert!(Arc::ptr_eq(&entry(user("a")), &entry(user("a"))));
        let member = CallerIdentity { groups: Groups::new(["g"]).unwrap(), ..user("a") };
        for other in [user("b"), member] {
            assert!(!Arc::ptr_eq(&entry(user("a")), &entry(other)));
        }
        for number in 0..100 {
            entry(CallerIdentity::user(&number.to_string()));
        }
        assert_eq!(cache.entries.lock().len(), CALLERS);
    }
}
