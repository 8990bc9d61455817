//! Lists a log's files, compares them with its manifest, and completes what a crash interrupted.

use std::collections::BTreeMap;

use ottla_core::base::{DamageBug, Offset, TopicId};

use super::Checkpointed;
use crate::{
    checkpoint::{
        LEADER_EPOCHS, MIRROR, PARTITION_METADATA, decode_partition_metadata,
        encode_partition_metadata,
    },
    cleanup::swap,
    directory::{moves::key_of, ownership::list_log_files},
    epochs::Epochs,
    error::{LogError, Operation},
    fs::{dir::Entry, disk::Disk},
    integrity::{
        damage::LostTail,
        manifest::{Listed, Loaded, Manifest, ManifestFile, Stamp},
        small_files::Stored,
    },
    mirror::MirrorEpochs,
    producers::producer_owners::PRODUCER_OWNERS,
    segment::{Kind, path},
};

/// How far below the log start offset the batch that contains it is assumed to start, at most.
const BATCH_OFFSETS_MAX: i64 = 1 << 24;

/// A segment that exists or should exist.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Slot {
    /// The lengths of its files, by [`Kind`].
    pub(super) lengths: [Option<u64>; 4],
    pub(super) listed: Option<Listed>,
    /// Whether the manifest records damage, and no swap has replaced the segment since.
    pub(super) was_damaged: bool,
}

/// What a log's directory contains, without the contents of its segments.
pub(super) struct Files {
    /// What the log directory's checkpoints record of the log.
    pub(super) checkpointed: Checkpointed,
    pub(super) segments: BTreeMap<Offset, Slot>,
    pub(super) snapshots: Vec<Offset>,
    pub(super) has_producer_owners: bool,
    pub(super) epochs: Stored<Epochs>,
    /// [`Manifest::empty`] if the log has no usable one.
    pub(super) manifest: Manifest,
    pub(super) manifest_file: ManifestFile,
    pub(super) manifest_problem: Option<String>,
    /// The end of the latest manifest, even if that is unusable.
    pub(super) stamped_end: Offset,
    /// Set if the manifest is an older copy. A backup that ends here may have overwritten other files.
    pub(super) restored_end: Option<Offset>,
    /// Whether the log may open with damage. The copy that ends a move may not.
    pub(super) tolerates_damage: bool,
}

impl Files {
    pub(super) fn of_new_log(topic_id: TopicId) -> Self {
        Self {
            checkpointed: Checkpointed::NEW,
            segments: BTreeMap::new(),
            snapshots: Vec::new(),
            has_producer_owners: false,
            epochs: Stored::Missing,
            manifest: Manifest::empty(topic_id, MirrorEpochs::NONE),
            manifest_file: ManifestFile::default(),
            manifest_problem: None,
            stamped_end: Offset::ZERO,
            restored_end: None,
            tolerates_damage: true,
        }
    }

    pub(super) fn read(disk: &Disk, name: &str, known: Checkpointed) -> Result<Self, LogError> {
        let mut entries = list_log_files(disk, name)?;
        let mut loaded =
            disk.run(Operation::Read, name, |dir| Ok(Loaded::read(dir, name, &entries)))?;
        let mut files = Self { checkpointed: known, ..Self::of_new_log(TopicId::NONE) };
        files.manifest_file = ManifestFile::open(disk, name, &entries, &loaded)?;
        let topic_id = Self::read_topic_id(disk, name, &entries, &mut loaded, known)?;
        let mirror = Self::read_mirror(disk, name, &entries, &loaded, known)?;
        files.epochs = Stored::read(disk, &format!("{name}/{LEADER_EPOCHS}"), Epochs::decode)?;
        // The stamp's name preserves a lost tail if the manifest is unusable.
        let lost = loaded.stamp.filter(|stamp| stamp.has_lost_tail);
        files.manifest.lost_tail = lost.map(|stamp| LostTail::new(stamp.end, false));
        files.manifest = Manifest { topic_id, mirror, ..loaded.manifest.unwrap_or(files.manifest) };
        let evicted = loaded.stamp.and_then(Stamp::evicted);
        if let Some((evicted, to)) = &evicted {
            if (files.manifest.evicted_below, files.manifest.evicted_to) != (evicted.end, *to) {
                files.manifest.evicted_newest_ms = None;
            }
            files.manifest.evicted_to = *to;
            (files.manifest.start, files.manifest.evicted_below) = (evicted.start, evicted.end);
        }
        files.manifest_problem = loaded.problem;
        files.restored_end = loaded.restored_end;
        for listed in files.manifest.segments.iter().filter(|listed| listed.is_damaged) {
            files.segments.entry(listed.base).or_default().was_damaged = true;
        }
        // A swap renames and removes files, so the directory is listed again afterwards.
        if swap::was_interrupted(&entries) {
            files.complete_swaps(disk, name, &entries)?;
            entries = list_log_files(disk, name)?;
        }
        files.add_entries(disk, name, &entries)?;
        // A listed segment gets a slot even without files, so that its loss is noticed.
        for listed in &files.manifest.segments {
            files.segments.entry(listed.base).or_default().listed = Some(*listed);
        }
        if let Some(stamp) = loaded.stamp.filter(|stamp| stamp.first < stamp.end) {
            let first = Listed { base: stamp.first, summary: None, is_damaged: false };
            files.segments.entry(stamp.first).or_default().listed.get_or_insert(first);
            files.stamped_end = stamp.end;
        }
        if let Some((evicted, _)) = evicted {
            files.expect_segment(evicted.end);
        }
        // A future's start offset is stored only when it replaces its source.
        if loaded.stamp.is_none() && disk.state().has_all_copies && key_of(name).is_none() {
            files.expect_start(known.log_start_offset);
        }
        files.remove_unlisted(disk, name)?;
        while DamageBug::MissingIsDeleted.is_planted()
            && let Some(first) = files.segments.first_entry()
            && first.get().lengths[0].is_none()
        {
            first.remove();
        }
        Ok(files)
    }

    fn read_topic_id(
        disk: &Disk,
        name: &str,
        entries: &[Entry],
        loaded: &mut Loaded,
        known: Checkpointed,
    ) -> Result<TopicId, LogError> {
        let file = format!("{name}/{PARTITION_METADATA}");
        let stored = Stored::read(disk, &file, decode_partition_metadata)?;
        let listed = loaded.manifest.as_ref().map(|manifest| manifest.topic_id);
        let has_marker =
            |id: TopicId| entries.iter().any(|entry| entry.name.contains(&id.to_string()));
        // The first flush syncs the file, so a power cut can tear it before.
        let was_synced = known.clean || known.recovery_point > Offset::ZERO;
        match (stored, listed.filter(|id| *id != TopicId::NONE)) {
            (Stored::Valid(id), listed) if listed.is_none_or(|listed| listed == id) => Ok(id),
            // The two IDs differ, and the owner marker sides with `partition.metadata`.
            (Stored::Valid(id), _) if has_marker(id) => {
                let problem = Some("it belongs to another topic".into());
                *loaded = Loaded { problem, ..Loaded::default() };
                Ok(id)
            }
            (_, Some(id)) => {
                let stored = if was_synced { stored } else { Stored::Missing };
                stored.rewrite(disk, &file, encode_partition_metadata(id), was_synced).map(|()| id)
            }
            (_, None) => {
                if let (Stored::Damaged(damage), true) = (stored, was_synced) {
                    disk.note_rebuilt(&file, damage);
                }
                // The node writes it again from the cluster's metadata.
                remove(disk, &file).map(|()| TopicId::NONE)
            }
        }
    }

    fn read_mirror(
        disk: &Disk,
        name: &str,
        entries: &[Entry],
        loaded: &Loaded,
        known: Checkpointed,
    ) -> Result<MirrorEpochs, LogError> {
        let file = format!("{name}/{MIRROR}");
        let mut stored = Stored::Missing;
        if entries.iter().any(|entry| entry.name == MIRROR) {
            stored = Stored::read(disk, &file, MirrorEpochs::decode)?;
        }
        let found = stored.valid().copied().unwrap_or(MirrorEpochs::NONE);
        // If both are lost, `Log::prepare_mirror_with` restores the state from the cluster's metadata.
        let mirror = loaded.manifest.as_ref().map_or(found, |manifest| manifest.mirror);
        match stored {
            Stored::Missing | Stored::Valid(_) if found == mirror => Ok(mirror),
            _ => stored.rewrite(disk, &file, mirror.encode(), known.clean).map(|()| mirror),
        }
    }

    fn complete_swaps(
        &mut self,
        disk: &Disk,
        name: &str,
        entries: &[Entry],
    ) -> Result<(), LogError> {
        let manifest = &mut self.manifest;
        let file = &self.manifest_file;
        swap::complete(disk, name, entries, |offsets| {
            self.segments.retain(|base, _| !offsets.contains(base));
            let segments = &mut manifest.segments;
            segments
                .retain(|listed| listed.base == offsets.start || !offsets.contains(&listed.base));
            let Some(at) = segments.iter().position(|it| it.base == offsets.start) else {
                return Ok(());
            };
            segments[at].summary = None;
            file.write(disk, name, || manifest.clone())?;
            // Makes recovery validate the new segment, which yields its summary.
            manifest.segments[at].is_damaged = true;
            Ok(())
        })
    }

    fn add_entries(&mut self, disk: &Disk, name: &str, entries: &[Entry]) -> Result<(), LogError> {
        for entry in entries {
            if entry.name.ends_with(".tmp") {
                remove(disk, &format!("{name}/{}", entry.name))?;
                continue;
            }
            self.has_producer_owners |= entry.name == PRODUCER_OWNERS;
            let Some((stem, suffix)) = entry.name.split_at_checked(20) else { continue };
            let Ok(base) = stem.parse().map(Offset) else { continue };
            if suffix == ".snapshot" {
                self.snapshots.push(base);
            } else if let Some(kind) = Kind::ALL.iter().position(|kind| kind.suffix() == suffix) {
                self.segments.entry(base).or_default().lengths[kind] = Some(entry.len_bytes);
            }
        }
        Ok(())
    }

    /// Lists a segment for `start` if only later ones exist. A deletion would have left a manifest.
    fn expect_start(&mut self, start: Offset) {
        let first = self.segments.iter().find(|(_, slot)| slot.lengths[0].is_some());
        if first.is_none_or(|(base, _)| *base <= start) {
            return;
        }
        let traces = self.segments.keys().chain(&self.snapshots).copied();
        let base = traces.filter(|base| *base <= start).max();
        let base = base.unwrap_or(start.plus(-BATCH_OFFSETS_MAX).max(Offset::ZERO));
        self.segments.entry(base).or_default().listed =
            Some(Listed { base, summary: None, is_damaged: false });
    }

    /// Lists a segment at `base` if later ones exist, so that its loss does not pass for an eviction.
    fn expect_segment(&mut self, base: Offset) {
        if self.segments.range(base.plus(1)..).any(|(_, slot)| slot.lengths[0].is_some()) {
            let listed = Listed { base, summary: None, is_damaged: false };
            self.segments.entry(base).or_default().listed.get_or_insert(listed);
        }
    }

    /// Removes what an interrupted deletion has left, and quarantines segments that have reappeared.
    fn remove_unlisted(&mut self, disk: &Disk, name: &str) -> Result<(), LogError> {
        let Manifest { start, end, evicted_below, .. } = self.manifest;
        let start = start.max(evicted_below);
        let mut earlier = self.segments.range(..=start);
        let first = earlier.rfind(|(_, slot)| slot.listed.is_some() || slot.lengths[0].is_some());
        let first = first.map_or(Offset::ZERO, |(base, _)| *base).max(evicted_below);
        let unlisted = self.segments.extract_if(.., |base, slot| {
            slot.listed.is_none() && (slot.lengths[0].is_none() || *base < first.max(end))
        });
        for (base, _) in unlisted.collect::<Vec<_>>() {
            if base >= start.max(end) {
                tracing::warn!(
                    file = disk.absolute(&path(name, base, Kind::Log.suffix())),
                    "found indexes without their segment; unless a crash interrupted its removal, \
                     its records are missing from this replica"
                );
            }
            // Below `first`, the records were deleted or evicted deliberately, so nothing is kept.
            if base >= first {
                disk.quarantine(&path(name, base, Kind::Log.suffix()))?;
            }
            for kind in Kind::ALL {
                remove(disk, &path(name, base, kind.suffix()))?;
            }
        }
        Ok(())
    }
}

pub(super) fn remove(disk: &Disk, file: &str) -> Result<(), LogError> {
    disk.run(Operation::Remove, file, |dir| dir.remove_file(file))
}
