//! The memory budgets for the state that clients create.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The `ottla.budget.*` settings. A budget that is not set is a share of the memory limit.
    BudgetConfig from BrokerLayers<'_>:
    "ottla.memory.limit.bytes" as memory_limit_bytes: Option<i64> =
        None, at_least(1), Medium, ReadOnly,
        "Memory that the default budgets and buffer sizes are shares of; defaults to the lowest of \
         the cgroup limit, the process's data and address space limits, and the machine's memory. \
         The budgets first subtract 256 MiB, or half of a limit below 512 MiB";
    "ottla.memory.cache.percent" as cache_percent: i32 =
        Some("100"), Between(1, 100), Low, ReadOnly,
        "Size of the tail cache, the retained metadata log and the metadata store's buffers, in \
         percent of their defaults";
    "ottla.cluster.replica.window.bytes" as replica_window_bytes: Option<i64> =
        None, at_least(1_048_576), Low, ReadOnly,
        "Memory for records in flight on all replica connections, in each direction; defaults to \
         1/16 of ottla.memory.limit.bytes, between 32 MiB and 4 GiB";
    "ottla.budget.groups.bytes" as groups_bytes: Option<i64> = None, at_least(0), Low, ClusterWide,
        "Memory per node for groups, their members, subscriptions and assignments; defaults to \
         1/16 of ottla.memory.limit.bytes";
    "ottla.budget.http.consumers.bytes" as http_consumers_bytes: Option<i64> =
        None, at_least(0), Low, ClusterWide,
        "Memory per node for the consumer instances, tails and reads of the HTTP API; defaults to \
         1/8 of ottla.memory.limit.bytes";
    "ottla.budget.metadata.bytes" as metadata_bytes: Option<i64> =
        None, at_least(0), Low, ClusterWide,
        "Memory per node for ACLs, users, quotas, configs and delegation tokens; defaults to 1/32 \
         of ottla.memory.limit.bytes";
    "ottla.budget.offsets.bytes" as offsets_bytes: Option<i64> =
        None, at_least(0), Low, ClusterWide,
        "Memory per node for committed offsets; defaults to 1/8 of ottla.memory.limit.bytes";
    "ottla.budget.open.transactions.bytes" as open_transactions_bytes: Option<i64> =
        None, at_least(0), Low, ClusterWide,
        "Memory per node for the partition lists and pending offsets of open transactions; \
         defaults to 1/32 of ottla.memory.limit.bytes";
    "ottla.budget.partitions.bytes" as partitions_bytes: Option<i64> =
        None, at_least(0), Low, ClusterWide,
        "Memory per node for topics, partitions and replicas; defaults to 1/4 of \
         ottla.memory.limit.bytes";
    "ottla.budget.producers.bytes" as producers_bytes: Option<i64> =
        None, at_least(0), Low, ClusterWide,
        "Memory per node for the state of idempotent and transactional producers in its \
         partitions; defaults to 1/8 of ottla.memory.limit.bytes";
    "ottla.budget.schemas.bytes" as schemas_bytes: Option<i64> =
        None, at_least(0), Low, ClusterWide,
        "Memory per node for the Schema Registry's schemas, configs and modes; defaults to 1/16 of \
         ottla.memory.limit.bytes";
    "ottla.budget.share.bytes" as share_bytes: Option<i64> = None, at_least(0), Low, ClusterWide,
        "Memory per node for the sessions and delivery state of share groups; \
         defaults to 1/16 of ottla.memory.limit.bytes";
    "ottla.budget.telemetry.bytes" as telemetry_bytes: Option<i64> =
        None, at_least(0), Low, ClusterWide,
        "Memory per node for client instances and the metrics that they push; defaults to 1/32 of \
         ottla.memory.limit.bytes, and at most 128 MiB";
    "ottla.budget.transactional.ids.bytes" as transactional_ids_bytes: Option<i64> =
        None, at_least(0), Low, ClusterWide,
        "Memory per node for transactional ids; defaults to 1/16 of ottla.memory.limit.bytes";
}

impl BudgetConfig {
    /// The size of a cache under `ottla.memory.cache.percent`.
    #[must_use]
    pub const fn cache_bytes(&self, default_bytes: usize) -> usize {
        default_bytes * self.cache_percent.unsigned_abs() as usize / 100
    }
}
