//! What partitions count.

use std::sync::Arc;

use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use ottla_log::Origin;

use super::{
    acknowledged::Loss, stages::Stages, topic_traffic::TrafficTable, zone_traffic::ZoneTraffic,
};

/// Handles that all partitions share, from the recorder that is current when they are made.
#[derive(Clone)]
pub struct Metrics {
    pub(super) flush_seconds: Histogram,
    pub(crate) stages: Stages,
    pub(super) failed_flushes: Counter,
    pub(super) leaderships: Counter,
    pub(super) unclean_leaderships: Counter,
    pub(super) isr_shrinks: Counter,
    pub(super) isr_expands: Counter,
    pub(super) pushed_bytes: Counter,
    pub(super) received_bytes: Counter,
    pub(super) truncations: Counter,
    /// In the order of the fields of [`Loss`].
    truncated_records: [Counter; 3],
    pub(super) moved_bytes: Counter,
    pub(super) moved_replicas: Counter,
    pub(super) replaced_replicas: Counter,
    /// Appends that lacked disk space.
    rejected_produces: Counter,
    rejected_replication: Counter,
    rejected_internal: Counter,
    /// Batches of a tenant that is over its storage limit.
    pub(super) rejected_by_tenant_limit: Counter,
    /// Rate and bytes, as `throttle` numbers them.
    pub(super) throttles: [(Gauge, Counter); 4],
    pub(super) topics: TrafficTable,
    pub(super) zones: Arc<ZoneTraffic>,
}

impl Metrics {
    pub(super) fn count_lack_of_space(&self, origin: Origin) {
        let counter = match origin {
            Origin::Client | Origin::ClientAfterRefusal | Origin::Mirror => &self.rejected_produces,
            Origin::Replication => &self.rejected_replication,
            Origin::Coordinator => &self.rejected_internal,
        };
        counter.increment(1);
    }

    pub(super) fn count_loss(&self, loss: Loss) {
        let counts = [loss.committed, loss.acknowledged, loss.unknown];
        for (counter, count) in self.truncated_records.iter().zip(counts) {
            counter.increment(count);
        }
    }

    /// Handles of the current recorder.
    #[must_use]
    pub fn new() -> Self {
        describe_histogram!(
            "ottla_log_flush_duration_seconds",
            "Duration of successful log flushes, measured from the flush request."
        );
        let count = |name: &'static str, help: &'static str| {
            describe_counter!(name, help);
            counter!(name)
        };
        describe_counter!(
            "ottla_storage_rejections_total",
            "Appends that were rejected for lack of disk space, or by a tenant's storage limit."
        );
        let rejected = |reason| counter!("ottla_storage_rejections_total", "reason" => reason);
        describe_counter!(
            "ottla_replication_truncated_records_total",
            "Truncated records that were committed, were acknowledged with acks=1, or may have \
             been before a restart (unknown)."
        );
        let truncated = |state: &'static str| counter!("ottla_replication_truncated_records_total", "state" => state);
        Self {
            truncated_records: ["committed", "acknowledged", "unknown"].map(truncated),
            topics: TrafficTable::default(),
            zones: Arc::default(),
            rejected_produces: rejected("produce"),
            rejected_replication: rejected("replication"),
            rejected_internal: rejected("internal"),
            rejected_by_tenant_limit: rejected("tenant"),
            flush_seconds: histogram!("ottla_log_flush_duration_seconds"),
            stages: Stages::new(),
            failed_flushes: count("ottla_log_flushes_failed_total", "Failed log flushes."),
            leaderships: count(
                "ottla_leaderships_total",
                "Times this node became the leader of a partition.",
            ),
            unclean_leaderships: count(
                "ottla_unclean_leaderships_total",
                "Times this node became a leader through an unclean election, which may lose \
                 records.",
            ),
            isr_shrinks: count(
                "ottla_isr_shrinks_total",
                "ISR shrinks of partitions led by this node.",
            ),
            isr_expands: count(
                "ottla_isr_expands_total",
                "ISR expansions of partitions led by this node.",
            ),
            pushed_bytes: count(
                "ottla_replication_pushed_bytes_total",
                "Bytes of records sent to followers.",
            ),
            received_bytes: count(
                "ottla_replication_received_bytes_total",
                "Bytes of records received from leaders.",
            ),
            truncations: count(
                "ottla_replication_truncations_total",
                "Times a log was truncated or reset to match its leader.",
            ),
            moved_bytes: count(
                "ottla_directory_move_bytes_total",
                "Bytes copied to other log directories of the node.",
            ),
            moved_replicas: count(
                "ottla_directory_moves_total",
                "Replicas that have moved to another log directory of the node.",
            ),
            replaced_replicas: count(
                "ottla_directory_replacements_total",
                "Replicas of failed log directories that were re-created in another one.",
            ),
            throttles: throttles(),
        }
    }
}

fn throttles() -> [(Gauge, Counter); 4] {
    const RATE: &str = "ottla_replication_throttle_bytes_per_second";
    const BYTES: &str = "ottla_replication_throttled_bytes_total";
    describe_gauge!(
        RATE,
        "Rate limit for throttled out-of-sync replicas, from the operator's or the balancer's \
         throttle; +Inf if unlimited."
    );
    describe_counter!(
        BYTES,
        "Throttled replication bytes that this node sent (leader) or allowed others to send \
         (follower)."
    );
    let numbered = [
        ("leader", "operator"),
        ("leader", "balancer"),
        ("follower", "operator"),
        ("follower", "balancer"),
    ];
    numbered.map(|(side, by)| {
        let labels = [("side", side), ("by", by)];
        (gauge!(RATE, &labels), counter!(BYTES, &labels))
    })
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}
