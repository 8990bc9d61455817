//! Keys of groups.

use crate::config::definition::definitions;

definitions! {
    GROUP_RESOURCE:
    "streams.assignor.name": String = Some("sticky"), Any, Medium, ClusterWide,
        "Task assignor of this streams group";
}
