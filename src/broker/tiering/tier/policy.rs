//! The settings that govern one partition, with Kafka's special values resolved.

use ottla_core::config::{RemoteConfig, RemoteTopicConfig};

use super::manifest::TopicInfo;

/// Limits by age and by size. `None` is no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retention {
    pub ms: Option<i64>,
    pub(crate) bytes: Option<u64>,
}

impl Retention {
    /// A negative value is no limit.
    pub(crate) fn new(ms: i64, bytes: i64) -> Self {
        Self { ms: (ms >= 0).then_some(ms), bytes: u64::try_from(bytes).ok() }
    }

    /// The first time at which records are too old. A large limit saturates (KAFKA-17995).
    pub(super) fn expires_ms(self, newest_ms: i64) -> Option<i64> {
        self.ms.map(|ms| newest_ms.saturating_add(ms).saturating_add(1))
    }

    /// Whether the oldest records may go, if they leave `remaining_bytes`.
    pub(super) fn allows(self, newest_ms: i64, remaining_bytes: u64, now: Now) -> bool {
        let is_old = self.expires_ms(newest_ms).is_some_and(|at_ms| now.has_reached(at_ms));
        is_old || self.bytes.is_some_and(|limit| remaining_bytes >= limit)
    }
}

/// The time of one decision.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    pub monotonic_ms: u64,
    pub wall_ms: i64,
    /// Whether data may expire by `wall_ms`.
    pub is_trusted: bool,
}

impl Now {
    pub(super) fn has_reached(self, wall_ms: i64) -> bool {
        self.is_trusted && self.wall_ms >= wall_ms
    }

    pub(super) fn after(self, ms: u64) -> u64 {
        self.monotonic_ms.saturating_add(ms)
    }

    /// When to check again whether the wall clock has reached `wall_ms`. It can jump meanwhile.
    pub(super) fn deadline_for(self, wall_ms: i64, policy: &Policy) -> u64 {
        const HOUR_MS: u64 = 3_600_000;
        let left_ms = u64::try_from(wall_ms.saturating_sub(self.wall_ms)).unwrap_or(0);
        self.after(left_ms.min(HOUR_MS).max(policy.task_interval_ms))
    }
}

/// How often a whole copy, or the manifest of a tiered partition, is read back. A rate of 0 turns that off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubPolicy {
    pub interval_ms: u64,
    pub bytes_per_second: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// Whether the log stays local, and the bucket has a copy for a restore.
    pub is_copy: bool,
    pub uploads: bool,
    pub(crate) upload_bytes: u64,
    pub upload_interval_ms: u64,
    /// Replaces that interval for the records that a stored tail has. `None` if there are no tails.
    pub tail_interval_ms: Option<u64>,
    /// The shortest time between two rounds of retention, and between two early uploads.
    pub(crate) task_interval_ms: u64,
    pub(crate) delete_delay_ms: i64,
    pub scrub: Option<ScrubPolicy>,
    /// How often each object of evicted records is checked, if at all.
    pub evicted_scrub_ms: Option<u64>,
    /// `remote.copy.lag.*`: what a segment must exceed before it is uploaded.
    pub lag: Option<Retention>,
    /// Unlimited for a copy and for a read-only mirror, whose log start offset others raise.
    pub total: Retention,
    /// `None` if nothing may be evicted, even from a full disk.
    pub(crate) local: Option<Retention>,
    pub topic: TopicInfo,
    /// The ID of the key with which this node encrypts copies, or 0.
    pub key_id: u64,
}

impl Policy {
    /// For a tiered topic with the given `retention.ms` and `retention.bytes`.
    pub fn tiered(
        broker: &RemoteConfig,
        topic: &RemoteTopicConfig,
        (total_ms, total_bytes): (i64, i64),
        task_interval_ms: u64,
    ) -> Self {
        let or = |value, special, other| if value == special { other } else { value };
        let local_ms = or(topic.local_retention_ms, -2, total_ms);
        let local_bytes = or(topic.local_retention_bytes, -2, total_bytes);
        let lag_ms = or(topic.copy_lag_ms, -1, local_ms);
        let lag_bytes = or(topic.copy_lag_bytes, -1, local_bytes);
        Self {
            is_copy: false,
            uploads: !topic.is_copy_disabled,
            upload_interval_ms: broker.upload_interval_ms.unsigned_abs(),
            lag: (lag_ms != 0 && lag_bytes != 0).then(|| Retention::new(lag_ms, lag_bytes)),
            total: Retention::new(total_ms, total_bytes),
            local: Some(Retention::new(local_ms, local_bytes)),
            ..Self::copy(broker, task_interval_ms)
        }
    }

    /// Whether the requests for so many bytes cost more than their disk space is worth.
    pub(super) const fn is_small(&self, bytes: u64) -> bool {
        bytes < self.upload_bytes / 16
    }

    /// For a log that stays local.
    pub fn copy(broker: &RemoteConfig, task_interval_ms: u64) -> Self {
        Self {
            is_copy: true,
            uploads: true,
            upload_bytes: broker.upload_bytes.unsigned_abs().into(),
            // The rest of the interval is for the upload itself.
            upload_interval_ms: broker.backup_interval_ms.unsigned_abs() / 5 * 4,
            tail_interval_ms: None,
            task_interval_ms,
            delete_delay_ms: broker.delete_delay_ms,
            scrub: None,
            evicted_scrub_ms: None,
            lag: None,
            total: Retention::default(),
            local: None,
            topic: TopicInfo::default(),
            key_id: 0,
        }
    }
}
