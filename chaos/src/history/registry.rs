//! The operations of the registry workload.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{History, Number, Op, Partition, Times, What};

/// A request to one node's Schema Registry. Each schema is identified by the number in its text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "kebab-case")]
pub enum RegistryRequest {
    /// Registered a schema. Without an `id`, the outcome is unknown.
    Register { subject: String, schema: Number, id: Option<i32> },
    /// Deleted a subject. Unless `done`, the outcome is unknown.
    Delete { subject: String, done: bool },
    /// Read a schema by its ID. `None` if the node did not find it.
    ReadId { id: i32, schema: Option<Number> },
    /// Read the live versions of a subject.
    ReadSubject { subject: String, versions: Vec<SubjectVersion> },
    /// Read all live versions, after the faults and the writes had ended.
    ReadAll { versions: Vec<SubjectVersion> },
}

/// A version of a subject.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SubjectVersion {
    pub subject: String,
    pub version: i32,
    pub id: i32,
    pub schema: Number,
}

impl History {
    /// Counts a registration as a write to each of `partitions`, so that write gaps and recovery
    /// are measured as for records.
    pub(crate) fn registered(&mut self, partitions: Partition, began_us: u64) {
        let sent = self.began + Duration::from_micros(began_us);
        for partition in 0..partitions {
            // A registration is always due, because some client is always waiting for one.
            let times = Times { due: self.began, sent, acknowledged: Instant::now() };
            self.acknowledged.entry(partition).or_default().push(times);
        }
        self.acknowledged_count += 1;
    }
}

/// The counts of a history's registry requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RegistrySummary {
    pub registered: usize,
    pub deleted: usize,
    /// Registrations and deletions without a response.
    pub unknown: usize,
    pub reads: usize,
}

impl RegistrySummary {
    /// Counts the operations of a history.
    #[must_use]
    pub fn of(ops: &[Op]) -> Self {
        let mut summary = Self::default();
        for op in ops {
            let What::Registry { request, .. } = &op.what else { continue };
            *match request {
                RegistryRequest::Register { id: Some(_), .. } => &mut summary.registered,
                RegistryRequest::Delete { done: true, .. } => &mut summary.deleted,
                RegistryRequest::Register { .. } | RegistryRequest::Delete { .. } => {
                    &mut summary.unknown
                }
                _ => &mut summary.reads,
            } += 1;
        }
        summary
    }
}

impl fmt::Display for RegistrySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { registered, deleted, unknown, reads } = self;
        write!(
            f,
            "registry: {registered} registered, {deleted} deleted, {unknown} unknown; {reads} reads"
        )
    }
}
