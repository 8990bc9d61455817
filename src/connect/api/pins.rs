//! The pinned columns of a capture's tables, and the changes that await a review. No I/O.
//!
//! Only the task writes a [`Pin`]. An approval is a separate record with the pin's digest, so it
//! cannot race with the task, and it is void once the pin has changed.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::Result;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedColumn {
    pub name: String,
    /// PostgreSQL's attribute number, which outlasts a rename. 0 if it is unknown.
    pub number: u16,
    /// How many characters of a value are published. `None` if the column is not hidden.
    pub visible_chars: Option<usize>,
    /// On PostgreSQL, it changes whenever the column is altered, or its table gains or loses a parent.
    pub stamp: u32,
}

impl PinnedColumn {
    /// The exposure of a column that the config does not hide.
    pub const WHOLE: usize = usize::MAX;

    /// `exposure` is how many characters the records have of a value.
    pub fn new(name: &str, number: u16, exposure: usize) -> Self {
        let visible_chars = (exposure < Self::WHOLE).then_some(exposure);
        Self { name: name.to_owned(), number, visible_chars, stamp: 0 }
    }

    pub fn exposure(&self) -> usize {
        self.visible_chars.unwrap_or(Self::WHOLE)
    }

    pub const fn is_hidden(&self) -> bool {
        self.visible_chars.is_some()
    }

    /// Whether `later` is this column, and reveals no more. A published column needs no number,
    /// because the numbers of the hidden ones show that it is none of them.
    pub fn covers(&self, later: &Self) -> bool {
        let lacks_number = self.number == 0 || later.number == 0;
        self.name == later.name
            && later.exposure() <= self.exposure()
            && (self.number == later.number || lacks_number && !later.is_hidden())
    }
}

/// A table's columns in their order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// 0 on MySQL.
    pub oid: u32,
    pub columns: Vec<PinnedColumn>,
}

/// A partition whose rows are published under the name of a table above it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PinnedPartition {
    pub name: String,
    pub oid: u32,
    /// Changes whenever it is attached. 0 if it is no longer below the table.
    pub link: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Version {
    Approved(Layout),
    /// Describes a logged statement. No earlier layout applies after it.
    Ended(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The serial of the version that it follows, or 0.
    pub after: u64,
    /// Continues a sentence after the table's name.
    pub reason: String,
    /// `None` removes the pin, because the config no longer hides anything.
    pub layout: Option<Layout>,
    /// Those that the pin lacks.
    pub partitions: BTreeSet<PinnedPartition>,
}

/// What a connector may publish of one table. A stored format, in the status topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pin {
    /// In the order of the database's log, from the last committed offset on. Each has a serial.
    pub versions: Vec<(u64, Version)>,
    pub last_serial: u64,
    pub partitions: BTreeSet<PinnedPartition>,
    pub proposal: Option<Proposal>,
    /// Whether a user has approved the proposal.
    #[serde(skip)]
    pub is_approved: bool,
}

/// A digest of the UUID of a sink's table or index. It takes the place of an OID in a pin.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TargetId(pub u32);

impl TargetId {
    pub fn new(uuid: &str) -> Self {
        let hash = digest(&SHA256, uuid.as_bytes());
        Self(hash.as_ref()[..4].iter().fold(0, |id, byte| id << 8 | u32::from(*byte)))
    }

    pub fn in_pin(pin: &Pin) -> Option<Self> {
        Some(Self(pin.versions.last()?.1.layout()?.oid))
    }

    pub fn to_pin(self, serial: u64) -> Pin {
        let version = Version::Approved(Layout { oid: self.0, columns: Vec::new() });
        Pin { versions: vec![(serial, version)], last_serial: serial, ..Pin::default() }
    }
}

/// By `schema.table`.
pub type Pins = BTreeMap<String, Pin>;
/// `None` removes a pin.
pub type PinChanges = BTreeMap<String, Option<Pin>>;

impl Version {
    pub const fn layout(&self) -> Option<&Layout> {
        match self {
            Self::Approved(layout) => Some(layout),
            Self::Ended(_) => None,
        }
    }
}

impl Pin {
    pub fn digest(&self) -> String {
        json_digest(self)
    }

    pub fn position(&self, serial: u64) -> Option<usize> {
        self.versions.iter().position(|(own, _)| *own == serial)
    }
}

fn json_digest(value: &impl Serialize) -> String {
    let json = serde_json::to_vec(value).expect("every map has strings as keys");
    digest(&SHA256, &json).as_ref()[..12].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A connector's proposals, as the REST API shows them.
#[derive(Debug, Serialize)]
pub struct Review {
    /// Identifies exactly these proposals. `None` if there are none.
    pub digest: Option<String>,
    pub tables: Vec<ReviewedTable>,
}

#[derive(Debug, Serialize)]
pub struct ReviewedTable {
    pub table: String,
    pub reason: String,
    pub approved: Option<Layout>,
    pub proposed: Option<Layout>,
    pub partitions: BTreeSet<PinnedPartition>,
    #[serde(skip)]
    pub pin_digest: String,
}

impl Review {
    pub fn new(pins: &Pins) -> Self {
        let describe = |(table, pin): (&String, &Pin)| {
            let Proposal { after, reason, layout, partitions } = pin.proposal.clone()?;
            let earlier = &pin.versions[..pin.position(after).map_or(0, |index| index + 1)];
            Some(ReviewedTable {
                table: table.clone(),
                reason,
                approved: earlier.iter().rev().find_map(|(_, version)| version.layout()).cloned(),
                proposed: layout,
                partitions,
                pin_digest: pin.digest(),
            })
        };
        let tables = Vec::from_iter(pins.iter().filter_map(describe));
        let digests = Vec::from_iter(tables.iter().map(|it| (&it.table, &it.pin_digest)));
        Self { digest: (!tables.is_empty()).then(|| json_digest(&digests)), tables }
    }
}

/// Where the pins of one connector are stored.
pub trait PinStore: Send + Sync {
    /// Includes every change that is durable.
    fn load(&self) -> BoxFuture<'_, Result<Pins>>;

    /// Returns once the changes are durable.
    fn store<'a>(&'a self, changes: &'a PinChanges) -> BoxFuture<'a, Result<()>>;
}

/// A copy in memory, for a reader that must not change the connector's own pins.
impl PinStore for parking_lot::Mutex<Pins> {
    fn load(&self) -> BoxFuture<'_, Result<Pins>> {
        Box::pin(async { Ok(self.lock().clone()) })
    }

    fn store<'a>(&'a self, changes: &'a PinChanges) -> BoxFuture<'a, Result<()>> {
        let mut pins = self.lock();
        pins.retain(|table, _| !changes.contains_key(table));
        pins.extend(changes.iter().filter_map(|(table, pin)| Some((table.clone(), pin.clone()?))));
        Box::pin(async { Ok(()) })
    }
}
