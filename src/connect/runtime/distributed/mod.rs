//! The cluster of workers: what Kafka Connect's `DistributedHerder` does.
//!
//! `assignor`, `configs`, `statuses` and `state` decide, and have no I/O. The other modules are
//! loops that watch one `state::State` and act when it differs from what should be.
//! The crate's `README.md` describes the protocol.
//!
//! Invariants: no two members of a generation hold the same task; only the holder of the leader's
//! transactional ID writes the config topic; a set of tasks starts only after the producers of the
//! earlier sets are fenced (KIP-618).

mod assignor;
mod codec;
mod configs;
mod error;
mod follower;
mod group;
mod herder;
mod leader;
mod losses;
mod pins;
mod publisher;
mod settings;
mod shared;
mod state;
mod statuses;
mod supervisor;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use error::HerderError;
pub(crate) use herder::{ConnectorInfo, Health, Herder, TaskInfo};
pub(crate) use settings::{Settings, StorageTopic};
