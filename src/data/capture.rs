//! What a capture adds to a topic beside its change events: Ottla's own headers, and the markers of a repair.
//!
//! A repair replaces a table's copy. The capture writes a [`Phase::Begin`] marker to every partition of the
//! table's topic, then a snapshot of the table, and then a [`Phase::End`] marker to every partition. It
//! publishes no change of that table in between. At the last `End`, the table consists of exactly the
//! records since each `Begin`.
//!
//! A marker has no key and no value. It bypasses converters, and the transforms that do not route it.

use ottla_client::{ConsumedRecord, Header, Record};
use serde::{Deserialize, Serialize};

/// Its value is a [`Marker`] as JSON.
pub const REPAIR_HEADER: &str = "__ottla.repair";
/// On a change that precedes the first complete snapshot of its table.
pub const SNAPSHOT_PENDING_HEADER: &str = "__ottla.snapshot.pending";
/// On a truncate that `DebeziumTransform` has made a row, to which other transforms may add fields.
pub const TRUNCATE_HEADER: &str = "__ottla.truncate";
/// On a truncate whose topic does not have exactly the rows of its table. SQL also puts it on a lone
/// `End` marker, in place of a removal that a query cannot pass on.
pub const MERGED_HEADER: &str = "__ottla.merged";
/// Followed by the name of a field that cannot represent its value. The header has that value.
pub const EXACT_PREFIX: &str = "__ottla.exact.";
/// Followed by the name of a field that has the placeholder, inside a whole change event.
pub const UNCHANGED_PREFIX: &str = "__ottla.unchanged.";
/// Followed by the name of any other field that lacks its unchanged value: one whose type has no
/// placeholder, or one that a transform has taken out of its event.
pub const MISSING_PREFIX: &str = "__ottla.missing.";
/// The remedy in each error about a field that lacks its unchanged value.
pub const SEND_UNCHANGED: &str = "set REPLICA IDENTITY FULL on the source table";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    Begin,
    End,
}

/// The start or the end of a repair in one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The wall time of the repair's start in milliseconds, raised above the table's previous ID.
    /// A repair supersedes each unfinished one with a lower ID.
    pub id: i64,
    pub phase: Phase,
    /// The source table, as `ottla connect resync` takes it.
    pub table: String,
    /// How many partitions receive this marker. The source's runtime sets it.
    pub partitions: i32,
}

impl Marker {
    /// The record in a topic.
    pub fn to_produced(&self, timestamp_ms: i64) -> Record {
        let value = Some(self.to_text().into());
        let headers = vec![Header { name: REPAIR_HEADER.into(), value }];
        Record { key: None, value: None, headers, timestamp_ms }
    }

    /// The inverse of [`to_produced`](Self::to_produced). `None` for any other record.
    pub fn from_consumed(record: &ConsumedRecord) -> Option<Self> {
        if record.value.is_some() || record.key.is_some() {
            return None;
        }
        let header = record.headers.iter().find(|header| &*header.name == REPAIR_HEADER)?;
        Self::parse(header.value.as_deref()?)
    }

    pub fn to_text(&self) -> String {
        serde_json::json!(self).to_string()
    }

    pub fn parse(text: &[u8]) -> Option<Self> {
        serde_json::from_slice(text).ok()
    }

    /// When the repair started, for a message.
    pub fn time(&self) -> String {
        format!("{:.0}", jiff::Timestamp::from_millisecond(self.id).unwrap_or_default())
    }
}
