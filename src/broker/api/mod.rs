//! The request pipeline and the handlers, one file per family of APIs.
//!
//! Every request takes one path: `handler` decodes it, `table` applies its access rule and calls its
//! handler with a `RequestContext`, `meter` charges its quotas, and `reply` encodes the response. The
//! requests of a connection start one after the other, as in Kafka; only one that waits (for
//! replicas, records or a rebalance) lets the next one start.
//!
//! State: fetch sessions, quota usage, a block of producer ids and liveness probes. The image, the
//! partitions and the coordinators belong to other modules.
//!
//! Must not: decide metadata changes (the controller does), or access a file.

mod access;
mod acls;
mod admin;
mod alter_configs;
mod audit;
mod can_stop;
mod changes;
mod cluster;
mod commit_throttle;
mod configs;
mod consumer_groups;
mod context;
mod coordinators;
mod damage;
mod delete_records;
mod deprecated;
mod describe;
mod discovery;
mod error;
mod error_counts;
mod fetch;
mod fetch_poll;
mod fetch_session;
mod fetch_table;
#[cfg(test)]
mod fetch_tests;
mod grants;
mod group_handlers;
pub mod groups;
mod handler;
mod leadership;
mod link_audit;
mod links;
mod liveness;
mod log_dirs;
mod loggers;
mod markers;
mod meter;
mod mirrors;
mod node_report;
mod offsets;
mod operator;
mod probes;
mod produce;
mod produce_transaction;
mod producer_budget;
mod producers;
mod quorum;
mod quotas;
mod reject;
mod reply;
mod request;
mod schema_validation;
mod service_rights;
mod session;
mod table;
mod telemetry;
mod throttler;
mod timestamps;
mod tokens;
mod topic_ids;
mod topics;
pub(crate) mod traffic;
mod transactions;
mod txn_offsets;
mod undecodable;
mod users;
mod validate;

pub use context::{Context, ContextParts};
#[expect(deprecated)]
pub use deprecated::serve_forwarded;
pub use handler::Api;
pub(crate) use node_report::Host;

pub use crate::cluster::view::Published;

/// The first of those with the same key each: to ask for the same thing over and over must not
/// multiply the response.
fn each_once<T, K: Ord>(items: Vec<T>, key: impl Fn(&T) -> K) -> impl Iterator<Item = T> {
    let mut seen = std::collections::BTreeSet::new();
    items.into_iter().filter(move |item| seen.insert(key(item)))
}
