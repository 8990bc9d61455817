//! Verifies and rewrites the small files of a log, whose formats are Kafka's and mostly lack checksums.

use std::io;

use ottla_core::base::TopicId;

use super::damage::unless_corrupt;
use crate::{
    checkpoint::{
        LEADER_EPOCHS, MIRROR, PARTITION_METADATA, decode_partition_metadata,
        encode_partition_metadata,
    },
    directory::ownership::list_log_files,
    epochs::Epochs,
    error::{Damage, LogError, Operation},
    fs::{dir::read_all, disk::Disk},
    mirror::MirrorEpochs,
    producers::{Producers, replay::Replay},
    segment::path,
    write::locks::LockedFiles,
};

/// The state of a small file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stored<T> {
    Missing,
    Damaged(Damage),
    Valid(T),
}

impl<T> Stored<T> {
    pub(crate) fn read(
        disk: &Disk,
        path: &str,
        decode: impl FnOnce(&[u8]) -> Result<T, Damage>,
    ) -> Result<Self, LogError> {
        let bytes = match disk.run(Operation::Read, path, |dir| Ok(read_all(dir, path)))? {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::Missing),
            read => unless_corrupt(disk, read.map_err(|error| disk.read_failed(path, error)))?,
        };
        let decoded = bytes.ok_or(Damage::Format).and_then(|bytes| decode(&bytes));
        Ok(decoded.map_or_else(Self::Damaged, Self::Valid))
    }

    pub(crate) const fn valid(&self) -> Option<&T> {
        if let Self::Valid(value) = self { Some(value) } else { None }
    }

    /// Replaces the wrong file. That is reported if the file is damaged, or if it `was_current`, so
    /// that no crash explains the difference.
    pub(crate) fn rewrite(
        &self,
        disk: &Disk,
        path: &str,
        content: impl AsRef<[u8]>,
        was_current: bool,
    ) -> Result<(), LogError> {
        disk.replace(path, content.as_ref())?;
        match self {
            Self::Damaged(damage) => disk.note_rebuilt(path, damage),
            Self::Missing if was_current => disk.note_rebuilt(path, "it is missing"),
            Self::Valid(_) if was_current => disk.note_rebuilt(path, "it contradicts the log"),
            _ => {}
        }
        Ok(())
    }
}

impl LockedFiles<'_> {
    /// Compares the log's small files with its state, and rewrites those that are wrong. Blocks.
    pub(crate) fn scrub(&self) -> Result<(), LogError> {
        self.check_open()?;
        self.scrub_snapshots()?;
        let topic_id = self.topic_id();
        let mirror = self.mirror_epochs();
        if topic_id != TopicId::NONE {
            let text = encode_partition_metadata(topic_id);
            self.scrub_file(PARTITION_METADATA, decode_partition_metadata, &topic_id, &text)?;
        }
        if mirror != MirrorEpochs::NONE {
            self.scrub_file(MIRROR, MirrorEpochs::decode, &mirror, &mirror.encode())?;
        }
        let flusher = self.flusher();
        let epochs = self.epochs().with_records();
        let is_due = self.epochs().needs_checkpoint() || self.epoch_checkpoint.is_dirty();
        // While a write of the file is pending, a difference is not damage.
        if !is_due && epochs.latest().is_some() {
            self.scrub_file(LEADER_EPOCHS, Epochs::decode, &epochs, &epochs.encode())?;
        }
        flusher.scrub_manifest(&list_log_files(&self.disk, &self.name)?)
    }

    fn scrub_file<T: PartialEq>(
        &self,
        name: &str,
        decode: fn(&[u8]) -> Result<T, Damage>,
        expected: &T,
        text: &str,
    ) -> Result<(), LogError> {
        let path = format!("{}/{name}", self.name);
        let stored = Stored::read(&self.disk, &path, decode)?;
        if stored.valid() == Some(expected) {
            return Ok(());
        }
        stored.rewrite(&self.disk, &path, text, true)
    }

    /// Rebuilds the damaged snapshots at the segments' base offsets. Compaction removes snapshots, so
    /// a missing one is not damage.
    fn scrub_snapshots(&self) -> Result<(), LogError> {
        let bases: Vec<_> = self.state.read().segments.iter().map(|it| it.base).collect();
        for base in bases {
            let path = path(&self.name, base, ".snapshot");
            let stored = Stored::read(&self.disk, &path, Producers::decode)?;
            if let Stored::Damaged(_) = stored {
                let mut replay = Replay::new(self, self.snapshots.list()?);
                replay.advance_to(base)?;
                if replay.producers.is_known() {
                    stored.rewrite(&self.disk, &path, replay.producers.encode(), true)?;
                }
            }
        }
        Ok(())
    }
}
