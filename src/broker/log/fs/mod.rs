//! The file system behind the log: the [`Dir`](super::Dir) trait, its real and simulated
//! implementations, and the open files of a disk.

pub(super) mod dir;
pub(super) mod disk;
pub(super) mod handles;
pub(super) mod page_cache;
pub(super) mod read_only;
pub(super) mod retrying_dir;
pub(super) mod sim_dir;
pub(super) mod std_dir;
pub(super) mod uncached;
