//! The `.snapshot` files of a log, each with the producer state at the offset in its name.
//!
//! A snapshot is written without a sync, so readers must expect a torn or missing one.

use std::{io::IoSlice, sync::Arc};

use ottla_core::base::Offset;

use super::Producers;
use crate::{
    error::{LogError, Operation},
    fs::{
        dir::{Open, read_all},
        disk::Disk,
    },
    segment::path,
};

/// See the module.
#[derive(Debug)]
pub(crate) struct Snapshots {
    disk: Arc<Disk>,
    /// The log's name.
    name: Arc<str>,
}

impl Snapshots {
    pub(crate) fn new(disk: &Arc<Disk>, name: &Arc<str>) -> Self {
        Self { disk: Arc::clone(disk), name: Arc::clone(name) }
    }

    pub(crate) fn list(&self) -> Result<Vec<Offset>, LogError> {
        let entries = self.disk.run(Operation::List, &self.name, |dir| dir.list(&self.name))?;
        let snapshots = entries
            .iter()
            .filter_map(|entry| entry.name.strip_suffix(".snapshot")?.parse().ok().map(Offset));
        Ok(snapshots.collect())
    }

    /// The producers at a segment's base offset, if their snapshot is intact.
    pub(crate) fn read(&self, base: Offset) -> Option<Producers> {
        if base == Offset::ZERO {
            return Some(Producers::default());
        }
        let file = path(&self.name, base, ".snapshot");
        let read = self.disk.run(Operation::Read, &file, |dir| Ok(read_all(dir, &file)));
        Producers::decode(&read.ok()?.ok()?).ok()
    }

    /// Writes the result of [`Producers::snapshot`], without a sync.
    pub(crate) fn write(&self, at: Offset, bytes: Option<Vec<u8>>) -> Result<(), LogError> {
        let Some(bytes) = bytes else { return Ok(()) };
        let file = path(&self.name, at, ".snapshot");
        self.disk.run(Operation::Write, &file, |dir| {
            dir.open(&file, Open::Truncated)?.write_at(0, &mut [IoSlice::new(&bytes)])
        })
    }

    /// Syncs the producer snapshot at `offset`, if there is one.
    pub(crate) fn sync(&self, offset: Offset) -> Result<(), LogError> {
        let snapshot = path(&self.name, offset, ".snapshot");
        let synced = self.disk.run_optional(Operation::Sync, &snapshot, |dir| {
            dir.open(&snapshot, Open::Existing)?.sync_data()
        });
        synced.map(|_| ())
    }

    pub(crate) fn remove(&self, which: impl Fn(Offset) -> bool) -> Result<(), LogError> {
        for at in self.list()?.into_iter().filter(|at| which(*at)) {
            let file = path(&self.name, at, ".snapshot");
            self.disk.run(Operation::Remove, &file, |dir| dir.remove_file(&file))?;
        }
        Ok(())
    }
}
