//! Compaction, and the expiry of segments.

pub(super) mod clean;
pub(super) mod compact;
pub(super) mod compaction;
pub(super) mod expiry;
pub(super) mod output;
pub(super) mod swap;
