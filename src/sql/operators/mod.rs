//! The keyed operators of continuous queries, with the semantics of Kafka Streams 4.4.
//!
//! A [`Task`] runs one stage for one partition. It does no I/O other than through its `Store`, and
//! reads no clock. Its results depend on the order of its input, but not on how the input is divided
//! into batches, or on restarts.

mod aggregate;
mod cache;
mod coalesce;
mod foreign_key;
mod join;
mod memory_store;
mod pipeline;
mod session;
mod state;
mod stateless;
mod stream_join;
mod sweep;
mod table;
mod task;
#[cfg(test)]
mod tests;
mod timeline;

pub(crate) use memory_store::MemoryStore;
pub(crate) use pipeline::{Batch, Sink};
pub(crate) use sweep::Sweep;
pub(crate) use task::{Options, Task, is_stateful};
#[cfg(test)]
pub(crate) use tests::driver::Driver;
