//! Seeded simulations of the metadata quorum and of replication, and the golden Raft scenarios.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod quorum;
mod replicas;
mod stories;
