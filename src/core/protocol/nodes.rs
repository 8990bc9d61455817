//! Ottla's extension that shows controller-only nodes to operators: one private tagged field.
//!
//! - In DescribeCluster, the empty field adds those nodes to the brokers, with their cluster
//!   listeners, if the caller may describe the cluster. It also adds the brokers that lack the
//!   caller's listener, with the port -1. Each entry's field then holds [`Details`].
//! - In DescribeLogDirs, the field holds the id of such a node as an INT32. The broker relays the
//!   request to that node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The tag of the field, far above those that Kafka assigns.
pub const TAG: i32 = crate::protocol::tags::NODES;

/// The parts of a registration that DescribeCluster lacks.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    /// The roles in effect, as a value of `process.roles`.
    pub roles: String,
    /// The highest level that the node supports, by feature.
    pub max_levels: BTreeMap<String, i16>,
}

impl Details {
    /// The value of the field.
    #[must_use]
    pub fn encode(&self) -> bytes::Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// `None` if the value is malformed.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }
}
