//! A follower evicts what the leader has uploaded. It reads the manifest only when a segment is due.

use super::{local::Local, settings::TopicSettings};
use crate::{
    base::Offset,
    tier::{self, Fence, Wait},
};

/// How soon a follower whose disk is full reads the manifest again.
const PRESSURE_INTERVAL_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Follower {
    /// When it last read the manifest.
    loaded_ms: Option<u64>,
    /// How many reads in a row allowed no eviction.
    fruitless: u32,
    /// The high watermark in the last round.
    committed: Offset,
}

impl Follower {
    /// Evicts what is due, and then sleeps.
    pub(super) async fn round(&mut self, local: &mut Local, generation: u64) {
        let (settings, now) = (local.settings(), local.shared.now());
        let (policy, confirmed) = (&settings.policy, local.partition.confirmed_epoch());
        let log = local.snapshot(now);
        let is_active =
            std::mem::replace(&mut self.committed, log.high_watermark) != log.high_watermark;
        let is_due = log.eviction(log.high_watermark, policy, now).is_some();
        let mut until_ms = log.eviction_deadline(policy, now).filter(|_| confirmed.is_some());
        if let Some(leader_epoch) = confirmed.filter(|_| is_due) {
            let pause_ms = match log.lacks_space {
                true => policy.task_interval_ms.min(PRESSURE_INTERVAL_MS),
                // The leader may hold records back for long, or indefinitely.
                false => policy.task_interval_ms.saturating_mul(1 << (self.fruitless / 4).min(5)),
            };
            until_ms = self.loaded_ms.map(|at_ms| at_ms.saturating_add(pause_ms));
            if until_ms.is_none_or(|at_ms| at_ms <= now.monotonic_ms) {
                let covered = match load(local, &settings).await {
                    Some(manifest) => log.covered_by(&manifest, Fence { generation, leader_epoch }),
                    None => Offset::ZERO,
                };
                let has_evicted = local.evict(&log, covered, &settings).await;
                self.fruitless = if has_evicted { 0 } else { self.fruitless.saturating_add(1) };
                self.loaded_ms = Some(local.shared.now().monotonic_ms);
                return;
            }
        }
        // An active partition is checked by time, and a quiet one at its next commit.
        let soon = is_active.then(|| now.monotonic_ms.saturating_add(policy.task_interval_ms));
        let until_ms = until_ms.into_iter().chain(soon).min();
        local.sleep(Wait { until_ms, bytes: if is_active { u64::MAX } else { 1 } }, &log).await;
    }
}

async fn load(local: &Local, settings: &TopicSettings) -> Option<tier::Manifest> {
    let _permit = local.shared.limits.request().await;
    let loaded = match local.shared.remote.readable() {
        Ok(bucket) => tier::load_manifest(&*bucket, local.place(settings)).await,
        Err(error) => Err(error.into()),
    };
    loaded.inspect_err(|error| local.report("load", error)).ok()?.map(|(manifest, _)| manifest)
}
