//! The log's side of tiered storage: exports for upload, eviction, and the history of evicted
//! offsets.

pub(super) mod eviction;
pub(super) mod export;
pub(super) mod history;
pub(super) mod spare_buffers;
