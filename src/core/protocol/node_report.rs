//! What a node reports about its host to `ottla doctor`: one private tagged field.
//!
//! A DescribeLogDirs request with the empty field [`TAG`] gets a [`NodeReport`] in the field of the
//! same tag in the response. That API already goes to one broker and needs DESCRIBE on the cluster,
//! the right that `/metrics` needs. Brokers without the extension ignore the field (KIP-482).
//!
//! The value is JSON. A later release may add fields, which must have defaults.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The tag in the request and the response, far above those that Kafka assigns.
pub const TAG: i32 = crate::protocol::tags::NODE_REPORT;

/// Facts about one node and its host. The node does not judge them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The id of the node that responded.
    pub node: i32,
    /// Its release.
    pub version: String,
    /// Its wall clock, in milliseconds since the Unix epoch.
    pub wall_ms: i64,
    /// Whether it knows a leader of the metadata quorum.
    pub has_quorum_leader: bool,
    /// The number of replicas that are assigned to it.
    pub replicas: u64,
    /// The process's open file limit, if it has one.
    pub open_files_max: Option<u64>,
    /// The number of open file descriptors, if the operating system reports it.
    pub open_files: Option<u64>,
    /// The receive buffer of the cluster listener, if the node has a system UDP socket.
    pub udp_receive_bytes: Option<u64>,
    /// The send buffer of the same socket.
    pub udp_send_bytes: Option<u64>,
    /// Whether a write to one of its log directories hangs.
    pub disk_hangs: bool,
    /// `metadata.log.dir`, if that is not also a log directory.
    pub metadata_volume: Option<Volume>,
    /// The certificates in use.
    pub certificates: Vec<Certificate>,
    /// The registered brokers that do not advertise the listener of this request.
    pub nodes_without_listener: Vec<i32>,
    /// The number of topics that the caller may not describe.
    pub hidden_topics: u64,
}

/// A directory and the space on its volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// The directory.
    pub path: String,
    /// The size of the volume; -1 if unknown, as in DescribeLogDirs.
    pub total_bytes: i64,
    /// Its free space; -1 if unknown.
    pub usable_bytes: i64,
}

/// A certificate, or the chain of a listener.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// What it secures.
    pub role: CertificateRole,
    /// When it expires, in milliseconds since the Unix epoch.
    pub expires_ms: i64,
}

/// What a certificate secures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateRole {
    /// The node's identity on the cluster plane.
    Node,
    /// The CA of the cluster plane.
    ClusterCa,
    /// The operator API.
    OperatorApi,
    /// The client listener with this name.
    Listener(String),
}

impl NodeReport {
    /// The value of the tagged field.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        // Serializing plain structs cannot fail.
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// Returns `None` if `value` is not a report. A node sends an empty value if it could not
    /// create one in time.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }
}

/// What a node has found wrong with itself. These are further fields of the report's JSON object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// The cause and the next step, if the node distrusts its clock.
    pub clock_problem: Option<(String, String)>,
    /// The components that make no progress, as the metric `ottla_stalled` names them.
    pub stalled: Vec<String>,
    /// The log directories that reject produce requests, each with the cause.
    pub full_directories: Vec<(String, String)>,
    /// Its memory budgets.
    pub budgets: Vec<BudgetUsage>,
    /// The tenants at their storage limit, each with its usage and its limit in bytes. Empty unless
    /// the caller may describe quotas.
    pub full_tenants: Vec<(String, u64, u64)>,
    /// The certificates whose new files or settings failed to load.
    pub rejected_certificates: Vec<CertificateRole>,
}

/// The usage of a memory budget on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BudgetUsage {
    /// The `budget` label of its metrics.
    pub name: String,
    /// The estimated size of the state.
    pub used_bytes: u64,
    /// The limit in force.
    pub limit_bytes: u64,
    /// The number of rejections since the node started.
    pub rejected: u64,
    /// How to lower the usage or raise the limit.
    pub next: String,
}

impl Health {
    /// The value of the tagged field, with both parts.
    #[must_use]
    pub fn encode_with(&self, report: &NodeReport) -> Bytes {
        #[derive(Serialize)]
        struct Both<'a> {
            #[serde(flatten)]
            report: &'a NodeReport,
            #[serde(flatten)]
            health: &'a Health,
        }
        // Serializing plain structs cannot fail.
        serde_json::to_vec(&Both { report, health: self }).unwrap_or_default().into()
    }

    /// Returns the default if `value` is not a report.
    #[must_use]
    pub fn decode(value: &[u8]) -> Self {
        serde_json::from_slice(value).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_survives_encoding_and_fields_of_a_later_release() {
        let role = CertificateRole::Listener("OUTSIDE".to_owned());
        let certificates = vec![Certificate { role, expires_ms: 7 }];
        let report = NodeReport { node: 3, certificates, ..NodeReport::default() };
        let encoded = report.encode();
        let extended = [br#"{"later":1,"#.as_slice(), &encoded[1..]].concat();
        assert_eq!(NodeReport::decode(&encoded).as_ref(), Some(&report));
        assert_eq!(NodeReport::decode(&extended), Some(report));
    }

    #[test]
    fn health_shares_the_object_and_is_empty_for_an_earlier_release() {
        let report = NodeReport { node: 3, ..NodeReport::default() };
        let health = Health { stalled: vec!["disk_read".to_owned()], ..Health::default() };
        let encoded = health.encode_with(&report);
        assert_eq!(Health::decode(&report.encode()), Health::default());
        assert_eq!(
            (NodeReport::decode(&encoded), Health::decode(&encoded)),
            (Some(report), health)
        );
    }

    #[test]
    fn an_incomplete_report_is_not_mistaken_for_a_healthy_one() {
        for value in ["", "{}", r#"{"node":1}"#, "[", "null"] {
            assert_eq!(NodeReport::decode(value.as_bytes()), None, "{value}");
        }
    }
}
