//! What both connectors need to list and read their tables, as a [`Capture`](ottla_connect_api::Capture).

use std::time::Duration;

use ottla_connect_api::SourcePartition;

/// The longest wait for a batch of a reading.
pub(super) const BATCH_TIMEOUT: Duration = Duration::from_millis(500);
pub(super) const NO_KEY: &str = "has no key that identifies each row; add a primary key, or name \
                                 unique columns without nulls in the capture's message.key.columns";

pub(super) fn partition(prefix: &str) -> SourcePartition {
    SourcePartition::new(&serde_json::json!({ "server": prefix }))
}
