//! The ledger's state of a repair, which replaces all rows of a mirror. No I/O.
//!
//! From the first `Begin` marker on, the connector's branch keeps its rows, its schema and its offsets.
//! Changes go to a staging branch that starts empty, until one commit publishes it. Invariants:
//!
//! 1. The staging branch has exactly the records from each partition's `Begin` to its staged position.
//! 2. It is published only once every partition has passed its `End`.
//! 3. A partition's records before its `Begin` are superseded, and no commit includes them.

use std::collections::{BTreeMap, BTreeSet};

use ottla_connect_api::{Mark, Position};
use serde::{Deserialize, Serialize};

use super::{Offsets, Source};
use crate::spec::TableMetadata;

/// The connector's latest repair of a table. A stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Repair {
    pub(crate) id: i64,
    topic_id: String,
    /// How many partitions have its markers. A later partition has only changes that follow `End`.
    pub(crate) partitions: i32,
    /// The offset of each `Begin` that a task has passed.
    pub(crate) begins: BTreeMap<i32, i64>,
    /// `None` once the table is replaced.
    pub(crate) staging: Option<Staging>,
}

/// An offset, a leader epoch and a mark.
type StoredPosition = (i64, Option<i32>, Option<(i64, i64)>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Staging {
    positions: BTreeMap<i32, StoredPosition>,
    ended: BTreeSet<i32>,
    /// Whether a commit has created the branch.
    pub(super) has_branch: bool,
    /// The schema of the staged rows, if it is not the table's current one.
    pub(super) schema_id: Option<i32>,
    /// Whether a staged record has had a problem, which the repair must then not resolve.
    pub(crate) has_suspects: bool,
}

/// What an append adds to the state of a repair in progress.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    /// The partitions whose `End` is among its records.
    pub(crate) ended: BTreeSet<i32>,
    pub(crate) has_suspects: bool,
}

/// A `Begin` marker in one partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Begin {
    pub(crate) id: i64,
    pub(crate) partitions: i32,
    pub(crate) source: Source,
    /// The position after the marker.
    pub(crate) next: Position,
}

impl Repair {
    pub(super) fn new(begin: &Begin) -> Self {
        Self {
            id: begin.id,
            topic_id: begin.source.topic_id.to_string(),
            partitions: begin.partitions,
            begins: BTreeMap::new(),
            staging: Some(Staging::default()),
        }
    }

    pub(crate) const fn is_active(&self) -> bool {
        self.staging.is_some()
    }

    pub(super) fn has_topic_of(&self, source: &Source) -> bool {
        self.topic_id == source.topic_id.to_string()
    }

    /// Whether the partition's current records precede its `Begin`.
    pub(crate) fn supersedes(&self, partition: i32) -> bool {
        self.is_active() && partition < self.partitions && !self.begins.contains_key(&partition)
    }

    /// Whether it is in progress, and some partition has not passed its `Begin`.
    pub(crate) fn lacks_begin(&self) -> bool {
        (0..self.partitions).any(|partition| self.supersedes(partition))
    }

    /// Whether it is a later state of `earlier`, or a later repair.
    pub(crate) fn continues(&self, earlier: &Self) -> bool {
        let has_begins = earlier.begins.keys().all(|it| self.begins.contains_key(it));
        self.id > earlier.id || self.id == earlier.id && has_begins
    }

    /// Whether it is in progress, and has not staged the partition's `End`.
    pub(crate) fn awaits(&self, partition: i32) -> bool {
        let is_open = |staging: &Staging| !staging.ended.contains(&partition);
        partition < self.partitions && self.staging.as_ref().is_some_and(is_open)
    }

    /// Whether it only awaits its publication.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_active() && !(0..self.partitions).any(|partition| self.awaits(partition))
    }

    /// Whether another engine has removed the staging branch or its schema.
    pub(super) fn is_lost(&self, table: &TableMetadata, branch: &str) -> bool {
        self.staging.as_ref().is_some_and(|staging| {
            staging.has_branch && !table.refs.contains_key(branch)
                || staging.schema_id.is_some_and(|id| table.schemas.iter().all(|it| it.id != id))
        })
    }

    pub(super) fn begin(&mut self, begin: &Begin) {
        self.begins.insert(begin.source.partition, begin.next.offset - 1);
        self.stage(&[(begin.source, begin.next)].into(), &Staged::default());
    }

    pub(super) fn stage(&mut self, offsets: &Offsets, staged: &Staged) {
        let Some(staging) = &mut self.staging else { return };
        for (source, position) in offsets {
            let mark = position.mark.map(|mark| (mark.offset, mark.digest));
            staging.positions.insert(source.partition, (position.offset, position.epoch, mark));
        }
        staging.ended.extend(&staged.ended);
        staging.has_suspects |= staged.has_suspects;
    }

    pub(super) fn staged_offsets(&self) -> Offsets {
        let (Some(staging), Ok(topic_id)) = (&self.staging, self.topic_id.parse()) else {
            return Offsets::new();
        };
        let position = |(&partition, &(offset, epoch, mark)): (&i32, &StoredPosition)| {
            let mark = mark.map(|(offset, digest)| Mark { offset, digest });
            (Source { topic_id, partition }, Position { offset, epoch, mark })
        };
        staging.positions.iter().map(position).collect()
    }

    /// Whether no partition would skip its `Begin` if it continued from `offsets`.
    pub(super) fn is_ahead_of(&self, offsets: &Offsets) -> bool {
        offsets.iter().filter(|(source, _)| self.has_topic_of(source)).all(|(source, next)| {
            next.offset <= self.begins.get(&source.partition).copied().unwrap_or(0)
        })
    }
}
