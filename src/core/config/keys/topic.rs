//! Keys of topics.

use crate::config::definition::definitions;

definitions! {
    TOPIC:
    "file.delete.delay.ms": Long = Some("60000"), at_least(0), Medium, ClusterWide,
        "Delay before a deleted file is removed from disk";
    internal "internal.segment.bytes": Int = None, Any, Medium, ClusterWide,
        "Size of a segment without its lower bound, for tests";
    "preallocate": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Preallocate the file of a new segment on disk";
}
