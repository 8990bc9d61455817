//! Rewrites groups of files as one file each, and replaces them in a table that may have changed since.
//!
//! A merged file has the live rows of its inputs in their order. A row that was deleted during the
//! merge therefore has a known position in it, and the commit deletes it there.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use ottla_connect_api::Result;

use super::Policy;
use crate::{
    catalog::Table,
    commit::{Edit, Plan, PlantedBug, TableWriter, WrittenFile, rewrite, write_deletes},
    rows::{DeleteFile, Deletes, Listing, Positions, Stored},
    spec::Snapshot,
};

/// A file as a merge has read it.
struct Input {
    file: Stored,
    delete_files: Vec<String>,
    dropped: Positions,
}

struct Group {
    inputs: Vec<Input>,
    /// The position of its file, unless all rows were deleted.
    output: Option<usize>,
}

/// The merges of one commit.
pub(super) struct Merges<'a> {
    writer: &'a TableWriter,
    policy: &'a Policy,
    groups: Vec<Group>,
    outputs: Vec<WrittenFile>,
}

impl<'a> Merges<'a> {
    pub(super) fn new(writer: &'a TableWriter, policy: &'a Policy) -> Self {
        Self { writer, policy, groups: Vec::new(), outputs: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// The size of the new files, and the memory for the positions of the dropped rows.
    pub(super) fn sizes(&self) -> (i64, usize) {
        let inputs = self.groups.iter().flat_map(|group| &group.inputs);
        (
            self.outputs.iter().map(|it| it.data.size).sum(),
            inputs.map(|it| it.dropped.memory()).sum(),
        )
    }

    /// Merges files of one partition. `deletes` must be of the snapshot that they were found in.
    pub(super) async fn add(
        &mut self,
        table: &Table,
        deletes: &Deletes,
        schema_id: i32,
        files: Vec<Stored>,
    ) -> Result<()> {
        let mut inputs = Vec::new();
        for file in files {
            let dropped = deletes.positions(table, &file).await?;
            inputs.push(Input { delete_files: paths(&deletes.of(&file)), dropped, file });
        }
        let format = self.policy.formats.rewritten(&table.metadata, schema_id)?;
        let sources = Vec::from_iter(inputs.iter().map(|it| (&it.file, &it.dropped)));
        let file = rewrite(self.writer, table, &format, &sources).await?;
        self.groups.push(Group { inputs, output: file.as_ref().map(|_| self.outputs.len()) });
        self.outputs.extend(file);
        Ok(())
    }

    /// Returns false if no merge is valid any more, or if the writer is fenced.
    pub(super) async fn commit(self) -> Result<bool> {
        self.writer.replace(&self.outputs, &self).await
    }

    async fn plan(&self, table: &Table, parent: Option<&Snapshot>) -> Result<Option<Edit>> {
        let inputs =
            Vec::from_iter(self.groups.iter().flat_map(|it| &it.inputs).map(|it| &it.file));
        let oldest = inputs.iter().map(|it| it.sequence_number).min().unwrap_or(0);
        let wanted = BTreeSet::from_iter(inputs.iter().map(|it| it.path.as_str()));
        let listing =
            Listing::read(table, parent, oldest, |it| wanted.contains(&*it.file.path)).await?;
        let current = BTreeMap::from_iter(listing.files.iter().map(|it| (it.path.as_str(), it)));
        let mut edit = Edit::default();
        for group in &self.groups {
            let Some(late) = self.late_deletes(table, group, &current, &listing.deletes).await?
            else {
                continue;
            };
            for file in group.inputs.iter().filter_map(|it| current.get(&*it.file.path)) {
                edit.remove(file);
                if self.policy.is_mirror {
                    listing.deletes.of(file).iter().for_each(|it| edit.remove(&it.file));
                }
            }
            edit.keeps_rows = true;
            let Some(output) = group.output.map(|it| &self.outputs[it].data) else { continue };
            edit.added.push(output.clone());
            if !late.is_empty() && !self.writer.planted().is(PlantedBug::DropLateDeletes) {
                let format = self.policy.formats.deletes(&table.metadata)?;
                let target = (&*output.path, output.spec_id, &output.partition);
                edit.added.extend(write_deletes(self.writer, &format, target, &late).await?);
            }
        }
        Ok(edit.keeps_rows.then_some(edit))
    }

    /// The rows of a group's output that have been deleted since the merge read them. `None` if the
    /// output cannot replace the inputs any more.
    async fn late_deletes(
        &self,
        table: &Table,
        group: &Group,
        current: &BTreeMap<&str, &Stored>,
        deletes: &Deletes,
    ) -> Result<Option<Positions>> {
        let (mut late, mut first) = (Positions::default(), 0);
        if self.writer.planted().is(PlantedBug::IgnoreOtherWriters) {
            return Ok(Some(late));
        }
        for input in &group.inputs {
            // An upgrade to format 3 gives the inputs row IDs, which the output lacks.
            let file = current.get(&*input.file.path);
            let Some(file) = file.filter(|it| it.first_row_id == input.file.first_row_id) else {
                return Ok(None);
            };
            let delete_files = deletes.of(file);
            if !self.policy.may_merge(&table.metadata, &delete_files) {
                return Ok(None);
            }
            if paths(&delete_files) != input.delete_files {
                let deleted = deletes.positions(table, file).await?;
                // A rollback can restore rows.
                let Some(moved) = deleted.after_dropping(&input.dropped) else { return Ok(None) };
                moved.for_each(|position| late.insert(first + position));
            }
            first += file.rows - input.dropped.len();
        }
        Ok(Some(late))
    }
}

impl Plan for Merges<'_> {
    fn edit<'a>(
        &'a self,
        table: &'a Table,
        parent: Option<&'a Snapshot>,
    ) -> BoxFuture<'a, Result<Option<Edit>>> {
        Box::pin(self.plan(table, parent))
    }
}

fn paths(files: &[&DeleteFile]) -> Vec<String> {
    files.iter().map(|it| it.file.path.clone()).collect()
}
