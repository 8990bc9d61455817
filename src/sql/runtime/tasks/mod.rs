//! The tasks of a persistent query: their inputs, stores and outputs.

pub(super) mod active;
pub(super) mod early_rows;
pub(super) mod input;
pub(super) mod output;
pub(super) mod relay;
pub(super) mod restore;
pub(super) mod shuffle;
pub(super) mod store;
pub(super) mod task;
