//! Commits files and source offsets together, so that each record is in a table once.
//!
//! `ledger` holds the decisions and invariants, without I/O. The crate's `README.md`
//! has the proof.

mod files;
mod handover;
mod ledger;
mod output;
mod repair;
mod rewrite;
mod snapshot;
mod staging;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

pub(super) use self::{
    files::{DataName, Layout},
    ledger::Ledger,
    output::{CONCURRENCY, Files, WORK_BYTES, never_data},
    rewrite::{is_copy_on_write, rewrite, write_deletes},
    snapshot::{Edit, WRITER_KEY, select_merge},
    writer::{Plan, Work},
};
pub(crate) use self::{
    files::{NewFile, WrittenFile},
    handover::Handover,
    ledger::{Offsets, Source, TOPICS, Topics},
    repair::{Begin, Repair, Staged},
    writer::TableWriter,
};

/// A mistake that the simulation must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PlantedBug {
    /// Appends again after an unknown outcome, without reading the offsets.
    Reapply,
    IgnoreOwner,
    /// Resumes from an offset below which the log was rewritten.
    IgnoreRewrite,
    /// Merges files that another writer has removed, or deleted rows from.
    IgnoreOtherWriters,
    /// Deletes files that their writer may still commit.
    DeleteUndecided,
    /// Takes no delete file for referenced.
    SweepDeleteFiles,
    /// Commits a merge without the deletes that arrived while it ran.
    DropLateDeletes,
    /// After a conflict, does not search the files that are new.
    SkipNewFiles,
    /// After a conflict, reuses a delete file whose predecessor has changed.
    ReuseDeleteFile,
    /// Publishes a repair after the first partition's `End`.
    PublishEarly,
    /// Stages a partition's records from before its `Begin`.
    StageSuperseded,
}

/// Always empty outside tests.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Planted(Option<PlantedBug>);

impl Planted {
    pub(super) fn is(self, bug: PlantedBug) -> bool {
        cfg!(test) && self.0 == Some(bug)
    }
}
