//! The configuration of a broker, typed: what a node reads besides the defaults of topics.

use super::fields::config_struct;
use super::layers::BrokerLayers;

config_struct! {
    /// What a node needs to know beyond its identity and its listeners.
    BrokerConfig from BrokerLayers<'_>:
    "auto.create.topics.enable" as auto_create_topics_enable: bool =
        Some("true"), Any, High, ReadOnly,
        "Create a topic automatically when a client requests its metadata and allows auto-creation";
    "auto.leader.rebalance.enable" as auto_leader_rebalance_enable: bool =
        Some("true"), Any, High, ReadOnly,
        "Periodically move leadership back to preferred replicas";
    "broker.heartbeat.interval.ms" as broker_heartbeat_interval_ms: i32 =
        Some("2000"), Any, Medium, ReadOnly,
        "Interval between broker heartbeats to the controller";
    "broker.session.timeout.ms" as broker_session_timeout_ms: i32 =
        Some("9000"), Any, Medium, ReadOnly,
        "Time without a heartbeat after which a broker is fenced";
    "connections.max.idle.ms" as connections_max_idle_ms: i64 =
        Some("600000"), Any, Medium, ReadOnly,
        "Close a client connection after this time without a request";
    "default.replication.factor" as default_replication_factor: i32 =
        Some("1"), Any, Medium, ReadOnly,
        "Replication factor of a new topic that states none. If unset, one per broker up to 3";
    "delete.topic.enable" as delete_topic_enable: bool = Some("true"), Any, High, ReadOnly,
        "Allow topics to be deleted";
    "fetch.max.bytes" as fetch_max_bytes: i32 = Some("57671680"), at_least(1024), Medium, ReadOnly,
        "Maximum bytes returned for a fetch request, regardless of the client's limit";
    internal "follower.replication.throttled.rate" as follower_replication_throttled_rate: i64 =
        Some("9223372036854775807"), at_least(0), Medium, ClusterWide,
        "Replication rate limit for throttled followers, in bytes per second";
    /// It applies to classic groups.
    "group.initial.rebalance.delay.ms" as group_initial_rebalance_delay_ms: i32 =
        Some("3000"), Any, Medium, ReadOnly,
        "Time an empty group waits for more members before its first rebalance";
    "group.max.session.timeout.ms" as group_max_session_timeout_ms: i32 =
        Some("1800000"), Any, Medium, ReadOnly,
        "Maximum session timeout that a classic group member may request";
    "group.max.size" as group_max_size: i32 = Some("2147483647"), at_least(1), Medium, ReadOnly,
        "Maximum number of members in a classic group";
    "group.min.session.timeout.ms" as group_min_session_timeout_ms: i32 =
        Some("6000"), Any, Medium, ReadOnly,
        "Minimum session timeout that a classic group member may request";
    internal "leader.replication.throttled.rate" as leader_replication_throttled_rate: i64 =
        Some("9223372036854775807"), at_least(0), Medium, ClusterWide,
        "Replication rate limit for throttled leaders, in bytes per second";
    "leader.imbalance.check.interval.seconds" as leader_imbalance_check_interval_seconds: i64 =
        Some("300"), at_least(1), High, ReadOnly,
        "Interval between checks for partitions not led by their preferred replica";
    "log.cleaner.backoff.ms" as log_cleaner_backoff_ms: i64 =
        Some("15000"), at_least(0), Medium, ClusterWide,
        "Time a log cleaner thread sleeps when there is nothing to compact";
    "log.cleaner.dedupe.buffer.size" as log_cleaner_dedupe_buffer_size_bytes: i64 =
        Some("134217728"), Any, Medium, ClusterWide,
        "Total memory for log cleaner deduplication, across all threads";
    "log.cleaner.enable" as log_cleaner_enable: bool = Some("true"), Any, Medium, ReadOnly,
        "Enable the log cleaner, which compacts logs";
    "log.cleaner.io.max.bytes.per.second" as log_cleaner_io_max_bytes_per_second: f64 =
        Some("1.7976931348623157E308"), Any, Medium, ClusterWide,
        "Rate limit for log cleaner reads and writes, in bytes per second";
    "log.cleaner.threads" as log_cleaner_threads: i32 = Some("1"), at_least(0), Medium, ClusterWide,
        "Number of log cleaner threads";
    "log.dir.failure.timeout.ms" as log_dir_failure_timeout_ms: i64 =
        Some("30000"), at_least(1), Low, ReadOnly,
        "Time allowed for reporting a failed log directory to the controller before the node shuts \
         down";
    "log.flush.offset.checkpoint.interval.ms" as log_flush_offset_checkpoint_interval_ms: i32 =
        Some("60000"), at_least(0), High, ReadOnly,
        "Interval between recovery point checkpoints",
        differs "values below 1000 act as 1000";
    "log.retention.check.interval.ms" as log_retention_check_interval_ms: i64 =
        Some("300000"), at_least(1), Medium, ReadOnly,
        "Interval between checks for segments to delete",
        differs "values below 1000 act as 1000";
    "max.connection.creation.rate" as max_connection_creation_rate: i32 =
        Some("2147483647"), at_least(0), Medium, ClusterWide,
        "Maximum number of new connections per second";
    "max.connections" as max_connections: i32 =
        Some("2147483647"), at_least(1), Medium, ClusterWide,
        "Maximum number of concurrent client connections",
        differs "capped at three quarters of the open file limit, to leave descriptors for logs";
    "max.connections.per.ip" as max_connections_per_ip: i32 =
        Some("2147483647"), at_least(1), Medium, ClusterWide,
        "Maximum number of concurrent connections from one IP address";
    /// See [`BrokerConfig::connections_per_ip`].
    "max.connections.per.ip.overrides" as max_connections_per_ip_overrides: String =
        Some(""), Any, Medium, ClusterWide,
        "Overrides of max.connections.per.ip by IP address or host name, as HOST:LIMIT,…";
    "max.incremental.fetch.session.cache.slots" as max_incremental_fetch_session_cache_slots: i32 =
        Some("1000"), at_least(0), Medium, ReadOnly,
        "Maximum number of cached incremental fetch sessions";
    "max.request.partition.size.limit" as max_request_partition_size_limit: i32 =
        Some("2000"), at_least(1), Medium, ReadOnly,
        "Maximum number of partitions in a DescribeTopicPartitions response";
    "message.max.bytes" as message_max_bytes: i32 = Some("1048588"), at_least(0), High, ClusterWide,
        "Maximum record batch size, after compression";
    /// It limits the concurrent moves. If unset, the limit is the number of log directories.
    "num.replica.alter.log.dirs.threads" as num_replica_alter_log_dirs_threads: Option<i32> =
        None, Any, High, ReadOnly,
        "Threads that move replicas between directories";
    "num.partitions" as num_partitions: i32 = Some("1"), at_least(1), Medium, ReadOnly,
        "Default number of partitions for a new topic";
    "num.recovery.threads.per.data.dir" as num_recovery_threads_per_data_dir: i32 =
        Some("2"), at_least(1), High, ClusterWide,
        "Number of threads per log directory for log recovery at startup";
    "offset.metadata.max.bytes" as offset_metadata_max_bytes: i32 =
        Some("4096"), Any, High, ReadOnly,
        "Maximum size of the metadata of an offset commit";
    "offsets.commit.timeout.ms" as offsets_commit_timeout_ms: i32 =
        Some("5000"), at_least(1), High, ReadOnly,
        "Maximum time an offset commit waits for the replicas of the offsets topic";
    "offsets.load.buffer.size" as offsets_load_buffer_size_bytes: i32 =
        Some("5242880"), at_least(1), High, ReadOnly,
        "Batch size in bytes for loading offsets";
    "offsets.retention.check.interval.ms" as offsets_retention_check_interval_ms: i64 =
        Some("600000"), at_least(1), High, ReadOnly,
        "Interval between checks for expired offsets";
    "offsets.retention.minutes" as offsets_retention_minutes: i32 =
        Some("10080"), at_least(1), High, ReadOnly,
        "Minutes to retain a group's offsets after the group becomes empty";
    "offsets.topic.num.partitions" as offsets_topic_num_partitions: i32 =
        Some("50"), at_least(1), High, ReadOnly,
        "Number of partitions of the offsets topic; cannot change after the topic is created";
    "offsets.topic.replication.factor" as offsets_topic_replication_factor: i16 =
        Some("3"), at_least(1), High, ReadOnly,
        "Replication factor of the offsets topic";
    "offsets.topic.segment.bytes" as offsets_topic_segment_bytes: i32 =
        Some("104857600"), at_least(1), High, ReadOnly,
        "Segment size of the offsets topic";
    "ottla.balancer.enable" as ottla_balancer_enable: bool = Some("true"), Any, High, ClusterWide,
        "Continuously balance replicas and leaders across brokers and racks";
    "ottla.balancer.check.interval.seconds" as ottla_balancer_check_interval_seconds: i32 =
        Some("30"), at_least(1), Medium, ClusterWide,
        "Interval between the controller's checks for unbalanced replicas and leaders";
    "ottla.balancer.concurrent.moves" as ottla_balancer_concurrent_moves: i32 =
        Some("1000"), at_least(1), Medium, ClusterWide,
        "Maximum number of partitions that the balancer reassigns concurrently in the whole cluster";
    "ottla.balancer.throttle.bytes.per.second" as ottla_balancer_throttle_bytes_per_second: i64 =
        Some("52428800"), at_least(0), High, ClusterWide,
        "Rate limit per node for sending and for receiving balancer traffic, in bytes per second; \
         0 for no limit";
    "ottla.broker.drain" as ottla_broker_drain: bool = Some("false"), Any, High, PerBroker,
        "Mark this broker for draining, so it receives no new replicas; set by `ottla node \
         decommission`";
    "ottla.broker.replacement.grace.ms" as ottla_broker_replacement_grace_ms: i64 =
        Some("-1"), at_least(-1), Medium, ClusterWide,
        "Time a broker or log directory may be offline before the balancer re-creates its replicas \
         on other brokers; -1 for never";
    "ottla.feature.upgrade.delay.ms" as ottla_feature_upgrade_delay_ms: i64 =
        Some("86400000"), at_least(-1), Medium, ClusterWide,
        "Time for which every registered node must run a new release, unfenced, before the \
         controller raises the feature levels, which rules out a rollback; -1 for never";
    "ottla.log.dir.replacement.grace.ms" as ottla_log_dir_replacement_grace_ms: i64 =
        Some("600000"), at_least(-1), Medium, ClusterWide,
        "Time after a log directory fails before its replicas are re-created in another one; -1 \
         for never";
    "producer.id.expiration.ms" as producer_id_expiration_ms: i32 =
        Some("86400000"), at_least(1), Low, ClusterWide,
        "Time after a producer's last write at which its producer id expires";
    "queued.max.request.bytes" as queued_max_request_bytes: i64 =
        Some("268435456"), Any, Medium, ReadOnly,
        "Maximum memory for in-flight requests; -1 for no limit",
        differs "256 MiB instead of no limit, and less under a memory limit below 2 GiB";
    internal "replica.alter.log.dirs.io.max.bytes.per.second"
        as replica_alter_log_dirs_io_max_bytes_per_second: i64 =
        Some("9223372036854775807"), at_least(0), Medium, ClusterWide,
        "Rate limit for moving replicas between log directories, in bytes per second";
    "replica.lag.time.max.ms" as replica_lag_time_max_ms: i64 = Some("30000"), Any, High, ReadOnly,
        "Time without catching up after which a follower is removed from the ISR";
    /// If unset, consumers read from the leader.
    "replica.selector.class" as replica_selector_class: Option<String> =
        None, Any, Medium, ReadOnly,
        "Class that chooses the replica a consumer reads from";
    "request.timeout.ms" as request_timeout_ms: i32 = Some("30000"), Any, High, ReadOnly,
        "Timeout for requests to another node";
    "socket.listen.backlog.size" as socket_listen_backlog_size: i32 =
        Some("1024"), at_least(1), Medium, ReadOnly,
        "Listen backlog: maximum number of pending connections, capped by net.core.somaxconn",
        differs "1024 instead of 50, which a burst of clients overflows";
    "socket.receive.buffer.bytes" as socket_receive_buffer_bytes: i32 =
        Some("102400"), Any, High, ReadOnly,
        "Socket receive buffer size of client connections; -1 uses the OS default";
    "socket.request.max.bytes" as socket_request_max_bytes: i32 =
        Some("104857600"), at_least(1), High, ReadOnly,
        "Maximum size of a request";
    "socket.send.buffer.bytes" as socket_send_buffer_bytes: i32 =
        Some("102400"), Any, High, ReadOnly,
        "Socket send buffer size of client connections; -1 uses the OS default";
    internal "unclean.leader.election.interval.ms" as unclean_leader_election_interval_ms: i64 =
        Some("300000"), at_least(1), Medium, ReadOnly,
        "Interval between checks for leaderless partitions that could elect a leader";
}

impl BrokerConfig {
    /// The connection limits that `max.connections.per.ip.overrides` sets by IP address.
    pub fn connections_per_ip(&self) -> impl Iterator<Item = (std::net::IpAddr, i32)> {
        self.connections_per_host().filter_map(|(host, limit)| Some((host.parse().ok()?, limit)))
    }

    /// The connection limits that `max.connections.per.ip.overrides` sets by IP address or host name.
    pub fn connections_per_host(&self) -> impl Iterator<Item = (&str, i32)> {
        self.max_connections_per_ip_overrides.split(',').filter_map(parse_connection_override)
    }
}

/// Parses `HOST:LIMIT`. An IPv6 address may be in brackets.
pub(super) fn parse_connection_override(entry: &str) -> Option<(&str, i32)> {
    let (host, limit) = entry.rsplit_once(':')?;
    let host = host.trim();
    let host = host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')).unwrap_or(host);
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let is_valid =
        host.parse::<std::net::IpAddr>().is_ok() || (!host.is_empty() && host.chars().all(is_name));
    let limit = limit.trim().parse().ok().filter(|limit| *limit >= 0)?;
    is_valid.then_some((host, limit))
}

impl Default for BrokerConfig {
    /// The configuration of a broker for which nothing is set.
    fn default() -> Self {
        Self::resolve(BrokerLayers::DEFAULTS)
    }
}
