//! The write side of a log: appends, write buffers, the journal, flushes and truncation.

pub(super) mod append;
pub(super) mod buffering;
pub(super) mod durable;
pub(super) mod flush;
pub(super) mod journal;
pub(super) mod locks;
pub(super) mod truncate;
pub(super) mod write_buffer;
