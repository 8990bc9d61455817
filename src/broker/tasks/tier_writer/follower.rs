//! A follower evicts what the leader has uploaded. It reads the manifest only when a segment is due,
//! and reads records back only if the leader has not just done so. If the bucket has lost those, it
//! takes over the leadership to upload them again.

use std::ops::Range;

use rand::RngExt as _;
use tracing::{error, warn};

use super::{
    local::Local,
    settings::TopicSettings,
    verify::{verify_chunk, verify_footer},
};
use crate::{
    base::{LeaderEpoch, Offset},
    bucket::probe_as,
    tier::{self, Check, Chunk, Fence, LoadError, Manifest, Replica, Rescue, Verified, Wait},
};

/// How soon a follower whose disk is full reads the manifest again.
const PRESSURE_INTERVAL_MS: u64 = 1_000;
/// For how many reads of the manifest a follower leaves the verification to its leader, whose
/// segments may be due later.
const WAITS_MAX: u32 = 8;
const WAITS_MAX_UNDER_PRESSURE: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Follower {
    /// When it last read the manifest.
    loaded_ms: Option<u64>,
    /// How many reads in a row allowed no eviction.
    fruitless: u32,
    /// The high watermark in the last round.
    committed: Offset,
    verified: Verified,
    /// The offsets that failed the last verification.
    suspect: Option<Range<Offset>>,
    rescue: Rescue,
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
                let leader = Fence { generation, leader_epoch };
                let has_evicted = match load(local, &settings).await {
                    Ok(Stored::Manifest(manifest)) => {
                        let lost = log.lost_by(&manifest, leader).filter(|_| policy.uploads);
                        if let Some(offset) = lost.filter(|offset| *offset >= log.local_start) {
                            // No eviction: a second loss that it finds would restart the grace period.
                            report_loss(local, offset, "the manifest ends below the leader's log");
                            self.rescue.handle_damage(offset, leader_epoch, local.shared.now());
                            false
                        } else {
                            self.evict(local, &log, &manifest, leader, &settings).await
                        }
                    }
                    Ok(Stored::OnlyChunks) => {
                        report_loss(local, log.local_start, "the manifest is missing");
                        self.rescue.handle_damage(log.start, leader_epoch, local.shared.now());
                        false
                    }
                    Ok(Stored::Nothing) => {
                        let now = local.shared.now();
                        self.rescue.handle_empty_directory(log.start, leader_epoch, policy, now);
                        if self.rescue.is_due(leader_epoch, &log, policy)
                            && !accepts_writes(local).await
                        {
                            local.shared.metrics.count_error("probe");
                            self.rescue.handle_store_failure();
                        }
                        false
                    }
                    Err(error) => {
                        local.report("load", &error);
                        self.rescue.handle_store_failure();
                        false
                    }
                };
                self.fruitless = if has_evicted { 0 } else { self.fruitless.saturating_add(1) };
                self.loaded_ms = Some(local.shared.now().monotonic_ms);
                if self.rescue.is_due(leader_epoch, &log, policy) && local.partition.is_in_sync() {
                    self.take_over(local, leader_epoch).await;
                }
                return;
            }
        }
        // An active partition is checked by time, and a quiet one at its next commit.
        let soon = is_active.then(|| now.monotonic_ms.saturating_add(policy.task_interval_ms));
        let until_ms = until_ms.into_iter().chain(soon).min();
        local.sleep(Wait { until_ms, bytes: if is_active { u64::MAX } else { 1 } }, &log).await;
    }

    async fn take_over(&mut self, local: &Local, leader_epoch: LeaderEpoch) {
        if local.shared.reporter.take_over(local.partition.id(), leader_epoch).await {
            self.rescue.handle_requested(local.shared.now());
            warn!(
                log = local.partition.log().name(),
                "requested the leadership, to re-upload records that the bucket has lost"
            );
        }
    }

    /// Verifies and evicts the segments that are due. Returns whether that freed any.
    async fn evict(
        &mut self,
        local: &Local,
        log: &Replica,
        manifest: &Manifest,
        leader: Fence,
        settings: &TopicSettings,
    ) -> bool {
        let (now, covered) = (local.shared.now(), log.covered_by(manifest, leader));
        let waits_max = if log.lacks_space { WAITS_MAX_UNDER_PRESSURE } else { WAITS_MAX };
        let clearance =
            self.verified.clear(manifest, log, covered, self.fruitless < waits_max, now);
        let Some(end) = log.eviction(clearance.end, &settings.policy, now) else { return false };
        let start = log.local_start.max(manifest.start_offset);
        // Known damage goes first, so that a retry downloads little and relies on no leader.
        if let Some(suspect) = self.suspect.take()
            && let offsets = (suspect.start.max(start)..suspect.end.min(covered))
            && !self.verify(local, manifest, offsets, Check::Records).await
        {
            return false;
        }
        let (mut verified, mut has_evicted) = (Offset::ZERO, false);
        for segment in log.segments.iter().take_while(|segment| segment.end <= end) {
            for (part, check) in clearance.checks(segment.start.max(start)..segment.end) {
                has_evicted |= local.evict(log, verified, settings).await;
                if !self.verify(local, manifest, part, check).await {
                    return has_evicted;
                }
            }
            verified = segment.end;
        }
        local.evict(log, verified, settings).await || has_evicted
    }

    /// Returns whether the bucket has `offsets` intact. Gives up if the replica's role changes.
    async fn verify(
        &mut self,
        local: &Local,
        manifest: &Manifest,
        offsets: Range<Offset>,
        check: Check,
    ) -> bool {
        let mut left = offsets;
        while !left.is_empty() {
            self.suspect = Some(left.clone());
            let is_following =
                local.partition.confirmed_epoch() == Some(manifest.writer.leader_epoch);
            if !is_following || !local.is_wanted() {
                return false;
            }
            // No replica can write the entries of evicted records again.
            let local_start = local.partition.log().local_start_offset();
            let mut is_replaceable = manifest
                .find(left.start)
                .is_none_or(|part| part.offsets().start.max(manifest.start_offset) >= local_start);
            let verified = match find_chunk(local, manifest, left.start).await {
                Ok(Some(chunk)) => {
                    is_replaceable = true;
                    let end = left.end.min(chunk.end_offset);
                    let (shared, place) = (&local.shared, manifest.place);
                    let read = match check {
                        Check::Footer => verify_footer(shared, place, &chunk).await.map(drop),
                        Check::Records => {
                            verify_chunk(shared, place, &chunk, left.start..end).await
                        }
                    };
                    read.map(|()| Some(end))
                }
                found => found.map(|_| None),
            };
            let cause = match verified {
                Ok(Some(end)) => {
                    self.rescue.handle_intact(left.start..end);
                    left.start = end;
                    continue;
                }
                Ok(None) => "the manifest has a gap".to_owned(),
                Err(error) if error.is_damage() => error.to_string(),
                Err(error) => {
                    local.report("verify", &error);
                    return false;
                }
            };
            if is_replaceable {
                let (leader_epoch, now) = (manifest.writer.leader_epoch, local.shared.now());
                self.rescue.handle_damage(left.start, leader_epoch, now);
            }
            report_loss(local, left.start, &cause);
            return false;
        }
        self.suspect = None;
        true
    }
}

/// A full or read-only store explains an empty directory, and another leader would not help.
async fn accepts_writes(local: &Local) -> bool {
    let Ok(claimed) = local.shared.remote.claimed() else { return false };
    let _permit = local.shared.limits.request().await;
    let random = local.shared.random.lock().random();
    probe_as(&*claimed.bucket, random).await.is_ok()
}

fn report_loss(local: &Local, offset: Offset, cause: &str) {
    local.shared.metrics.count_error("verify");
    if let Some(more) = local.shared.warnings.permits() {
        error!(
            log = local.partition.log().name(), %offset, cause, more,
            "the bucket has lost records, so this follower keeps those that it has; unless the \
             leader repairs that, a replica that can upload them again takes over"
        );
    }
}

/// `None` in a gap.
async fn find_chunk(
    local: &Local,
    manifest: &Manifest,
    offset: Offset,
) -> Result<Option<Chunk>, LoadError> {
    let (bucket, _permit) = (local.shared.remote.readable()?, local.shared.limits.request().await);
    tier::find_chunk(&*bucket, manifest, offset).await
}

/// What the bucket has of a partition.
enum Stored {
    Manifest(Box<Manifest>),
    /// The manifest is lost. Only a replica that has evicted nothing can write it again.
    OnlyChunks,
    Nothing,
}

async fn load(local: &Local, settings: &TopicSettings) -> Result<Stored, LoadError> {
    let _permit = local.shared.limits.request().await;
    let (bucket, place) = (local.shared.remote.readable()?, local.place(settings));
    if let Some((manifest, _)) = tier::load_manifest(&*bucket, place).await? {
        return Ok(Stored::Manifest(Box::new(manifest)));
    }
    let chunks = bucket.list(&format!("{place}/chunks"), 1).await?;
    Ok(if chunks.is_empty() { Stored::Nothing } else { Stored::OnlyChunks })
}
