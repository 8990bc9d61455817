//! The keyed operators of continuous queries, with the semantics of Kafka Streams 4.4.
//!
//! A [`Task`] runs one stage for one partition. It does no I/O other than through its `Store`, and
//! reads no clock. Its results depend on the order of its input, but not on how the input is divided
//! into batches, or on restarts.

#[cfg(test)]
mod driver;
mod memory_store;
mod task;

#[cfg(test)]
pub(crate) use driver::Driver;
pub use memory_store::MemoryStore;
pub use task::{Collected, Options, Output, Task, is_stateful};
