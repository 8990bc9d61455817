//! The tasks that maintain log directories: retention, compaction, scrub, repair, moves and free
//! space.

pub mod cleaner;
pub mod failure;
pub mod maintenance;
pub mod moves;
pub mod repair;
pub mod replacement;
pub mod resignations;
pub mod scrub;
pub mod space;
pub mod tombstones;
pub mod volumes;
