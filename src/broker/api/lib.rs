//! The request pipeline and the handlers, in one folder per job and one file per family of APIs.
//!
//! Every request takes one path: `handler` decodes it, `table` applies its access rule and calls its
//! handler with a `RequestContext`, `meter` charges its quotas, and `reply` encodes the response. The
//! requests of a connection start one after the other, as in Kafka; only one that waits (for
//! replicas, records or a rebalance) lets the next one start.
//!
//! State: fetch sessions, quota usage, a block of producer ids and liveness probes. The image, the
//! partitions and the coordinators belong to other crates.
//!
//! Must not: decide metadata changes (the controller does), or access a file.
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod admin;
pub mod groups;
mod pipeline;
pub mod records;
mod security;
mod share;
mod transactions;

pub use admin::{node_report::Host, relay::Delegate, tiering::Tiering};
pub use pipeline::{
    context::{Context, ContextParts},
    handler::Api,
};
pub use share::delivery::share_leader;

/// The first of those with the same key each: to ask for the same thing over and over must not
/// multiply the response.
fn each_once<T, K: Ord>(items: Vec<T>, key: impl Fn(&T) -> K) -> impl Iterator<Item = T> {
    let mut seen = std::collections::BTreeSet::new();
    items.into_iter().filter(move |item| seen.insert(key(item)))
}
