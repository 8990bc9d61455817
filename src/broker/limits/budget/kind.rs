//! The kinds of state that have a budget, with their keys and default sizes.

use ottla_core::config::BudgetConfig;

/// The memory limit of a node whose limit is neither detected nor configured, as when it is embedded.
const ASSUMED_MEMORY_BYTES: u64 = 16 << 30;
/// What a node needs apart from its clients' state: thread stacks, the metadata store and buffers.
const NODE_RESERVE_BYTES: u64 = 256 << 20;
/// Prometheus has to scrape the series, so this default does not grow with the memory.
const TELEMETRY_DEFAULT_MAX_BYTES: u64 = 128 << 20;

/// A kind of state that clients create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Producers,
    TransactionalIds,
    OpenTransactions,
    Groups,
    Offsets,
    Telemetry,
    Metadata,
    Partitions,
    Share,
    Schemas,
    HttpConsumers,
}

impl Kind {
    /// In the order of the discriminants.
    pub const ALL: [Self; 11] = [
        Self::Producers,
        Self::TransactionalIds,
        Self::OpenTransactions,
        Self::Groups,
        Self::Offsets,
        Self::Telemetry,
        Self::Metadata,
        Self::Partitions,
        Self::Share,
        Self::Schemas,
        Self::HttpConsumers,
    ];

    /// The `budget` label of its metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Producers => "producers",
            Self::TransactionalIds => "transactional_ids",
            Self::OpenTransactions => "open_transactions",
            Self::Groups => "groups",
            Self::Offsets => "offsets",
            Self::Telemetry => "telemetry",
            Self::Metadata => "metadata",
            Self::Partitions => "partitions",
            Self::Share => "share",
            Self::Schemas => "schemas",
            Self::HttpConsumers => "http_consumers",
        }
    }

    pub const fn key(self) -> &'static str {
        match self {
            Self::Producers => "ottla.budget.producers.bytes",
            Self::TransactionalIds => "ottla.budget.transactional.ids.bytes",
            Self::OpenTransactions => "ottla.budget.open.transactions.bytes",
            Self::Groups => "ottla.budget.groups.bytes",
            Self::Offsets => "ottla.budget.offsets.bytes",
            Self::Telemetry => "ottla.budget.telemetry.bytes",
            Self::Metadata => "ottla.budget.metadata.bytes",
            Self::Partitions => "ottla.budget.partitions.bytes",
            Self::Share => "ottla.budget.share.bytes",
            Self::Schemas => "ottla.budget.schemas.bytes",
            Self::HttpConsumers => "ottla.budget.http.consumers.bytes",
        }
    }

    /// What to do about a rejection, other than raising the limit.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::Producers => "reuse producers, lower producer.id.expiration.ms",
            Self::TransactionalIds => {
                "reuse transactional ids, lower transactional.id.expiration.ms"
            }
            Self::OpenTransactions => "end open transactions",
            Self::Groups => "delete unused groups, close unused consumers",
            Self::Offsets => "delete unused groups, lower offsets.retention.minutes",
            Self::Telemetry => "subscribe to fewer client metrics",
            Self::Metadata => "delete unused ACLs, users, quotas, configs or delegation tokens",
            Self::Partitions => "delete unused topics, add nodes",
            Self::Share => "delete unused share groups, close unused share consumers",
            Self::Schemas => "delete unused subjects permanently",
            Self::HttpConsumers => "close unused consumer instances and tails, simplify patterns",
        }
    }

    /// The configured limit, or this kind's share of the memory beyond the node's reserve.
    pub fn limit(self, config: &BudgetConfig) -> u64 {
        let memory = memory_limit(config);
        let memory = memory - NODE_RESERVE_BYTES.min(memory / 2);
        let (configured, default) = match self {
            Self::Producers => (config.producers_bytes, memory / 8),
            Self::TransactionalIds => (config.transactional_ids_bytes, memory / 16),
            Self::OpenTransactions => (config.open_transactions_bytes, memory / 32),
            Self::Groups => (config.groups_bytes, memory / 16),
            Self::Offsets => (config.offsets_bytes, memory / 8),
            Self::Telemetry => {
                (config.telemetry_bytes, TELEMETRY_DEFAULT_MAX_BYTES.min(memory / 32))
            }
            Self::Metadata => (config.metadata_bytes, memory / 32),
            Self::Partitions => (config.partitions_bytes, memory / 4),
            Self::Share => (config.share_bytes, memory / 16),
            Self::Schemas => (config.schemas_bytes, memory / 16),
            Self::HttpConsumers => (config.http_consumers_bytes, memory / 8),
        };
        configured.map_or(default, i64::unsigned_abs)
    }
}

/// The memory that the node may use.
pub fn memory_limit(config: &BudgetConfig) -> u64 {
    config.memory_limit_bytes.map_or(ASSUMED_MEMORY_BYTES, i64::unsigned_abs)
}
