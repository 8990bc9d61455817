//! One task's part in the repairs of a mirror: it follows the markers of its partitions.
//!
//! The caller's pending changes belong to the repair that it last [followed](Repairs::follow). The ledger
//! rejects them if a later one has begun, so no task waits for another.

use std::collections::BTreeSet;

use ottla_connect_api::{Error, Result};

use crate::commit::{Begin, Repair, Source, Staged, TableWriter, Topics};

pub(crate) struct Repairs {
    writer: TableWriter,
    latest: Option<Repair>,
    /// The partitions whose `End` the next commit includes.
    ended: BTreeSet<i32>,
}

impl Repairs {
    pub(crate) const fn new(writer: TableWriter) -> Self {
        Self { writer, latest: None, ended: BTreeSet::new() }
    }

    pub(crate) const fn latest(&self) -> Option<&Repair> {
        self.latest.as_ref()
    }

    /// The ID of the repair in progress.
    pub(crate) fn active_id(&self) -> Option<i64> {
        self.latest().filter(|repair| repair.is_active()).map(|repair| repair.id)
    }

    /// Whether the partition's records are skipped until its `Begin`.
    pub(crate) fn supersedes(&self, source: Source) -> bool {
        self.latest().is_some_and(|repair| repair.supersedes(source.partition))
    }

    /// Whether the writer has seen a repair that supersedes the pending changes.
    pub(crate) fn is_outdated(&self) -> Result<bool> {
        let stored = self.writer.repair(&self.writer.metadata())?;
        Ok(stored.is_some_and(|it| it.is_active() && Some(it.id) != self.active_id()))
    }

    /// Adopts the state that the writer has last seen. Returns whether the caller must discard its
    /// pending changes.
    pub(crate) fn follow(&mut self) -> Result<bool> {
        let before = self.active_id();
        let stored = self.writer.repair(&self.writer.metadata())?;
        // The group's offsets must not pass the records that this task has staged or skipped.
        if let Some(known) = self.latest().filter(|known| known.is_active())
            && !stored.as_ref().is_some_and(|stored| stored.continues(known))
        {
            return Err(Error::retriable("a repair was abandoned, so the task reads it again"));
        }
        self.latest = stored;
        if self.active_id() != before {
            self.ended.clear();
        }
        Ok(self.active_id().is_some_and(|id| Some(id) != before))
    }

    /// Passes a `Begin`. Call [`Self::follow`] next. Returns false if neither this repair nor a later one
    /// will replace the table.
    pub(crate) async fn begin(&self, begin: Begin, topic: &str) -> Result<bool> {
        if begin.source.partition >= begin.partitions {
            return Ok(false);
        }
        let partitions = [(topic.to_owned(), begin.partitions)].into();
        self.writer.begin_repair(begin, Topics { partitions, has_other_keys: false }).await?;
        let Some(repair) = self.writer.repair(&self.writer.metadata())? else { return Ok(false) };
        let first = repair.begins.get(&begin.source.partition);
        let follows_first = first.is_some_and(|first| begin.next.offset - 1 > *first);
        Ok(match repair.id.cmp(&begin.id) {
            // The topic has grown since the marker was written.
            std::cmp::Ordering::Less => false,
            // A duplicate is harmless, but a replay of only some partitions repeats no repair.
            std::cmp::Ordering::Equal => repair.is_active() || follows_first,
            std::cmp::Ordering::Greater => !follows_first,
        })
    }

    /// Passes an `End`. Returns false if the partition has had no `Begin` for it.
    pub(crate) fn end(&mut self, source: Source, id: i64, partitions: i32) -> bool {
        let Some(repair) = self.latest.as_ref().filter(|repair| repair.id >= id) else {
            return false;
        };
        if repair.id > id || !repair.is_active() {
            return true;
        }
        let has_begun = repair.begins.contains_key(&source.partition);
        // If the topic has grown in between, the capture repeats the repair.
        if has_begun && repair.partitions == partitions {
            self.ended.insert(source.partition);
        }
        has_begun
    }

    /// Whether a commit is needed even without changes.
    pub(crate) fn has_ends(&self) -> bool {
        !self.ended.is_empty()
    }

    /// What the next commit stores. Its offsets must be past each `End`.
    pub(crate) fn take_staged(&mut self, has_suspects: bool) -> Staged {
        Staged { ended: std::mem::take(&mut self.ended), has_suspects }
    }

    /// The repair that awaits [`TableWriter::publish`].
    pub(crate) fn complete(&self) -> Option<&Repair> {
        self.latest().filter(|repair| repair.is_complete())
    }
}
