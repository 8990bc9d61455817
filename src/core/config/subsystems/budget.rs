//! The memory budgets for the state that clients create.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The `ottla.budget.*` settings. A budget that is not set is a share of the memory limit.
    BudgetConfig from BrokerLayers<'_> {
        memory_limit_bytes: Option<i64> = "ottla.memory.limit.bytes",
        cache_percent: i32 = "ottla.memory.cache.percent",
        replica_window_bytes: Option<i64> = "ottla.cluster.replica.window.bytes",
        groups_bytes: Option<i64> = "ottla.budget.groups.bytes",
        http_consumers_bytes: Option<i64> = "ottla.budget.http.consumers.bytes",
        metadata_bytes: Option<i64> = "ottla.budget.metadata.bytes",
        offsets_bytes: Option<i64> = "ottla.budget.offsets.bytes",
        open_transactions_bytes: Option<i64> = "ottla.budget.open.transactions.bytes",
        partitions_bytes: Option<i64> = "ottla.budget.partitions.bytes",
        producers_bytes: Option<i64> = "ottla.budget.producers.bytes",
        schemas_bytes: Option<i64> = "ottla.budget.schemas.bytes",
        share_bytes: Option<i64> = "ottla.budget.share.bytes",
        telemetry_bytes: Option<i64> = "ottla.budget.telemetry.bytes",
        transactional_ids_bytes: Option<i64> = "ottla.budget.transactional.ids.bytes",
    }
}

impl BudgetConfig {
    /// The size of a cache under `ottla.memory.cache.percent`.
    #[must_use]
    pub const fn cache_bytes(&self, default_bytes: usize) -> usize {
        default_bytes * self.cache_percent.unsigned_abs() as usize / 100
    }
}
