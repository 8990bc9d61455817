//! How appends become durable: write buffers, the journal and flushes. Also truncation.

pub(super) mod buffering;
pub(super) mod direct;
pub(super) mod durable;
mod file_end;
pub(super) mod flush;
pub(super) mod journal;
pub(super) mod truncate;
pub(super) mod write_buffer;
