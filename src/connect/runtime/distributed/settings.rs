//! The worker's keys that the herder reads.

use std::time::Duration;

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// `group.id`.
    pub group_id: String,
    /// The advertised `host:port`, which statuses show.
    pub worker_id: String,
    /// The advertised URL of the REST API, without a trailing slash.
    pub url: String,
    /// `config.storage.*`. The topic always has one partition.
    pub config_topic: StorageTopic,
    /// `status.storage.*`.
    pub status_topic: StorageTopic,
    /// `offset.storage.*`.
    pub offset_topic: StorageTopic,
    /// `session.timeout.ms`.
    pub session_timeout: Duration,
    /// `heartbeat.interval.ms`.
    pub heartbeat_interval: Duration,
    /// `rebalance.timeout.ms`.
    pub rebalance_timeout: Duration,
    /// `scheduled.rebalance.max.delay.ms`.
    pub rebalance_delay: Duration,
    /// `task.shutdown.graceful.timeout.ms`.
    pub task_shutdown_timeout: Duration,
    /// `offset.flush.interval.ms`.
    pub offset_flush_interval: Duration,
    /// Whether `exactly.once.source.support` is `enabled`.
    pub exactly_once: bool,
    /// How often the leader computes each connector's task configs again.
    pub task_config_interval: Duration,
}

/// An internal topic. `None` selects a default when the topic is created.
#[derive(Debug, Clone)]
pub(crate) struct StorageTopic {
    pub name: String,
    pub partitions: Option<i32>,
    /// -1 is the broker's default, and `None` that of state topics.
    pub replication_factor: Option<i16>,
}

impl Settings {
    /// The defaults. The topics are `{group_id}-configs`, `-status` and `-offsets`.
    #[must_use]
    pub(crate) fn new(group_id: &str, worker_id: &str, url: &str) -> Self {
        let topic = |suffix| StorageTopic {
            name: format!("{group_id}-{suffix}"),
            partitions: None,
            replication_factor: None,
        };
        Self {
            group_id: group_id.to_owned(),
            worker_id: worker_id.to_owned(),
            url: url.to_owned(),
            config_topic: topic("configs"),
            status_topic: topic("status"),
            offset_topic: topic("offsets"),
            session_timeout: Duration::from_secs(10),
            heartbeat_interval: Duration::from_secs(1),
            rebalance_timeout: Duration::from_secs(60),
            rebalance_delay: Duration::ZERO,
            task_shutdown_timeout: Duration::from_secs(5),
            offset_flush_interval: Duration::from_secs(60),
            exactly_once: true,
            task_config_interval: Duration::from_secs(60),
        }
    }
}
