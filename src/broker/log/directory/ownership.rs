//! Tells the logs and files that this node created from all others, which it never deletes.
//!
//! Kafka and Ottla write the same format, so a log's contents do not show who wrote it. Each log
//! directory therefore contains an empty *owner marker*, whose name binds the cluster, the node, the
//! topic ID and the log's name. A log that was copied from elsewhere, renamed or overwritten has no
//! marker that matches. The marker becomes durable with the directory sync of the log's first flush.
//!
//! Invariants:
//! - A foreign log is not opened, because recovery would truncate it. It is renamed to `-stray`.
//! - A directory that contains a log directory, a metadata store or a bucket is never renamed.
//! - Only files with names that Ottla writes are removed.
//! - A lost marker is harmless: the next start restores it for a current replica, and sets any other
//!   log aside instead of deleting it.
//!
//! Releases without markers wrote no [`MARKED`] file. In such a directory, the recovery point
//! checkpoint lists the node's logs.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ottla_core::base::{Offset, TopicId};
use parking_lot::{Mutex, RwLock};
use tracing::warn;

use super::{
    DELETED, LogDirectory, NAME_MAX,
    checkpoint::{
        LEADER_EPOCHS, META_PROPERTIES, MIRROR, MetaProperties, PARTITION_METADATA,
        decode_partition_metadata, encode_partition_metadata,
    },
    moves::{FUTURE, STRAY},
    number_of,
    space::unless_no_space,
};
use crate::{
    error::{LogError, Operation, StorageError},
    fs::{
        dir::{Dir, Entry, Open},
        disk::Disk,
    },
    integrity::manifest::{MANIFEST, Stamp},
    partition::Log,
    producers::producer_owners::PRODUCER_OWNERS,
    segment::Kind,
};

/// An empty file in the root of a log directory: all of the node's logs there have owner markers.
pub const MARKED: &str = "ottla-log-directory";
const MARKER_PREFIX: &str = "ottla-owner.";
/// The lock files of a log directory or a bucket, and of a metadata store.
const LOCK_FILES: [&str; 2] = [".lock", "LOCK"];
/// How many levels of a foreign directory are searched for [`LOCK_FILES`].
const NESTING_MAX: u8 = 8;

/// What the cluster's metadata has under a log's name.
#[derive(Debug, Clone, Copy)]
pub struct KnownTopic {
    pub id: TopicId,
    /// Whether this node is a replica of the log's partition.
    pub is_replica: bool,
}

/// The parts of `ottla-owner.<cluster ID>.<node ID>.<topic ID>.<CRC of the log's name>`.
struct Marker<'a> {
    owner: &'a str,
    topic_id: TopicId,
    name_crc: &'a str,
}

impl<'a> Marker<'a> {
    fn parse(file: &'a str) -> Option<Self> {
        let (rest, name_crc) = file.strip_prefix(MARKER_PREFIX)?.rsplit_once('.')?;
        let (owner, topic_id) = rest.rsplit_once('.')?;
        Some(Self { owner, topic_id: topic_id.parse().ok()?, name_crc })
    }
}

/// A log's name can be as long as a file name, so the marker holds only its checksum.
fn name_crc(log: &str) -> String {
    format!("{:08x}", crc32c::crc32c(log.as_bytes()))
}

/// The number of characters in which two topic IDs differ.
fn distance(a: TopicId, b: TopicId) -> usize {
    a.to_string().bytes().zip(b.to_string().bytes()).filter(|(a, b)| a != b).count()
}

/// What a log's directory contains, read without changing it.
struct Contents {
    entries: Vec<Entry>,
    /// From `partition.metadata`, if that exists and is intact.
    topic_id: Option<TopicId>,
}

impl Contents {
    fn markers(&self) -> impl Iterator<Item = Marker<'_>> {
        self.entries.iter().filter_map(|entry| Marker::parse(&entry.name))
    }

    /// The markers of `owner` that `partition.metadata` does not contradict.
    fn markers_of<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = Marker<'a>> {
        self.markers().filter(move |marker| {
            marker.owner == owner && self.topic_id.is_none_or(|id| id == marker.topic_id)
        })
    }

    fn is_unmarked(&self) -> bool {
        self.markers().next().is_none()
    }

    fn has_damaged_metadata(&self) -> bool {
        self.topic_id.is_none() && self.entries.iter().any(|entry| entry.name == PARTITION_METADATA)
    }
}

/// Whether a file in a log's directory has a name that Ottla writes.
pub fn is_log_file(name: &str) -> bool {
    let small = name.strip_suffix(".tmp").unwrap_or(name);
    if [PARTITION_METADATA, LEADER_EPOCHS, MIRROR, MANIFEST, PRODUCER_OWNERS].contains(&small)
        || Stamp::parse(name).is_some()
        || Marker::parse(name).is_some()
    {
        return true;
    }
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let Some((_, suffix)) = name.split_at_checked(20).filter(|(base, _)| is_number(base)) else {
        return false;
    };
    if let Some(log) = suffix.strip_suffix(".torn") {
        return log == ".log" || log.strip_prefix(".log.").is_some_and(is_number);
    }
    let kind =
        [".cleaned", ".patch", ".swap", ".tmp"].iter().find_map(|end| suffix.strip_suffix(end));
    let kind = kind.unwrap_or(suffix);
    [".snapshot", ".snapshot.tmp"].contains(&suffix)
        || Kind::ALL.iter().any(|one| one.suffix() == kind)
}

fn is_log_entry(entry: &Entry) -> bool {
    !entry.is_dir && is_log_file(&entry.name)
}

/// Whether the directory `path` with these `entries` may have a lock file, at any depth. A symbolic
/// link is listed like a file, and is not searched, because it can lead anywhere.
fn may_hold_lock(dir: &dyn Dir, path: &str, entries: &[Entry], depth: u8) -> bool {
    entries.iter().any(|entry| {
        let path = format!("{path}/{}", entry.name);
        if !entry.is_dir {
            let is_link = || !is_log_file(&entry.name) && dir.list(&path).is_ok();
            return LOCK_FILES.contains(&entry.name.as_str()) || is_link();
        }
        let is_plain = |entries: Vec<Entry>| !may_hold_lock(dir, &path, &entries, depth + 1);
        // A directory that cannot be searched completely counts as holding a lock.
        depth == NESTING_MAX || !dir.list(&path).is_ok_and(is_plain)
    })
}

/// The entries of a log's directory that recovery may change or remove.
pub(crate) fn list_log_files(disk: &Disk, path: &str) -> Result<Vec<Entry>, LogError> {
    let mut entries = disk.run(Operation::List, path, |dir| dir.list(path))?;
    entries.retain(is_log_entry);
    Ok(entries)
}

/// The logs that were set aside, which only an operator removes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Strays {
    pub logs: u64,
    pub bytes: u64,
}

/// The identity of a log directory, by which it marks, sets aside and removes its logs' directories.
#[derive(Debug)]
pub struct Ownership {
    disk: Arc<Disk>,
    meta: RwLock<Option<MetaProperties>>,
    /// Whether the node's logs had owner markers when the directory was opened. Earlier releases
    /// wrote none.
    is_marked: bool,
    deletions: Mutex<u64>,
    /// Deleted logs whose directory could not be renamed for lack of space. Held over the renames.
    unrenamed: Mutex<BTreeMap<Arc<str>, TopicId>>,
    /// Whether a log was deleted or set aside since the last [`Self::sweep`].
    needs_sweep: AtomicBool,
    strays: Mutex<Strays>,
}

impl LogDirectory {
    /// Decides whether a log that was found belongs to this node and may be loaded. A foreign log is
    /// set aside, and a directory without any log files is left alone.
    pub fn claim(&self, name: &str, known: Option<KnownTopic>) -> Result<bool, LogError> {
        let contents = self.ownership.contents(name)?;
        // Before the first flush, a power cut can tear the metadata or drop the marker.
        let was_flushed = self.checkpointed(name).recovery_point > Offset::ZERO;
        if let Some(topic_id) = self.ownership.marked_topic(&contents, name) {
            if contents.topic_id.is_none() {
                let path = format!("{name}/{PARTITION_METADATA}");
                self.disk.replace(&path, encode_partition_metadata(topic_id).as_bytes())?;
                if was_flushed {
                    self.disk.note_rebuilt(&path, "it did not match the log's owner marker");
                }
            }
            return Ok(true);
        }
        let is_listed = contents.is_unmarked() && self.found.recovery_points.contains_key(name);
        if let Some(topic_id) = contents.topic_id {
            let is_replica = known.is_some_and(|known| known.id == topic_id && known.is_replica);
            // If the name now stands for another topic, the log may be a copy from another cluster
            // that an operator put in place of the listed one.
            let is_legacy = is_listed
                && !self.ownership.is_marked
                && known.is_none_or(|known| known.id == topic_id);
            if is_replica || is_legacy {
                self.ownership.write_marker(name, name, topic_id)?;
                if was_flushed && self.inventory.expected_topic(name) == Some(topic_id) {
                    self.disk.note_rebuilt(name, "the log's owner marker was missing");
                }
                return Ok(true);
            }
        } else if is_listed
            && self.inventory.expected_topic(name).is_none()
            && (contents.has_damaged_metadata() || contents.entries.is_empty())
        {
            // Recovery reports the damage. Setting it aside would silently empty the replica.
            return Ok(true);
        }
        if contents.entries.iter().any(is_log_entry) {
            self.ownership.set_foreign_aside(name, &contents)?;
        }
        Ok(false)
    }
}

impl Ownership {
    /// `last_number` is the highest one in the name of a directory that was taken out of use.
    pub(super) fn new(
        disk: &Arc<Disk>,
        meta: Option<MetaProperties>,
        is_marked: bool,
        last_number: u64,
    ) -> Self {
        Self {
            disk: Arc::clone(disk),
            meta: RwLock::new(meta),
            is_marked,
            deletions: Mutex::new(last_number),
            unrenamed: Mutex::default(),
            needs_sweep: AtomicBool::default(),
            strays: Mutex::default(),
        }
    }

    /// The directory's identity. `None` if it was never used.
    #[must_use]
    pub fn meta(&self) -> Option<MetaProperties> {
        *self.meta.read()
    }

    /// Stores the directory's identity.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set_meta(&self, meta: MetaProperties) -> Result<(), LogError> {
        let mut held = self.meta.write();
        self.disk.write_root(META_PROPERTIES, meta.encode().into_bytes())?;
        *held = Some(meta);
        Ok(())
    }

    pub(super) fn write_metadata(&self, name: &str, topic_id: TopicId) -> Result<(), LogError> {
        let metadata = format!("{name}/{PARTITION_METADATA}");
        self.disk.run(Operation::Write, &metadata, |dir| {
            let file = dir.open(&metadata, Open::Truncated)?;
            let text = encode_partition_metadata(topic_id);
            file.write_at(0, &mut [io::IoSlice::new(text.as_bytes())])
        })
    }

    /// Whether [`Self::sweep`] has deleted logs to remove. Does no I/O.
    pub fn needs_sweep(&self) -> bool {
        self.needs_sweep.load(Ordering::Acquire)
    }

    /// Closes a log and renames its directory for [`Self::sweep`]. Works on a full disk.
    pub(super) fn delete_log(&self, log: &Log) -> Result<(), LogError> {
        let mut unrenamed = self.unrenamed.lock();
        match self.put_away(log, DELETED) {
            Err(error) if error.is_no_space() => {
                // Removing the segments frees space, so that `finish_deletions` can repeat the
                // rename.
                unrenamed.insert(Arc::clone(&log.name), log.topic_id());
                self.needs_sweep.store(true, Ordering::Release);
                let segments = log.state.read().segments.clone();
                segments.iter().try_for_each(|segment| segment.remove(&self.disk))
            }
            renamed => renamed,
        }
    }

    /// Renames the directories that [`Self::delete_log`] could not, which frees their names.
    pub(super) fn finish_deletions(&self) -> Result<(), LogError> {
        let mut unrenamed = self.unrenamed.lock();
        while let Some(entry) = unrenamed.first_entry() {
            self.rename_away(entry.key(), *entry.get(), DELETED)?;
            entry.remove();
            self.disk.sync_names()?;
        }
        Ok(())
    }

    /// Closes a log and renames its directory. The new name is durable only after
    /// [`Disk::sync_names`].
    pub(super) fn put_away(&self, log: &Log, suffix: &str) -> Result<(), LogError> {
        // Other threads open the log's files by name, and those names are about to be free.
        let halted = log.halt();
        halted.discard();
        self.rename_away(&log.name, log.topic_id(), suffix).map(drop)
    }

    /// Gives a directory a unique name that ends in `suffix`, and returns that name.
    fn rename_away(&self, name: &str, topic_id: TopicId, suffix: &str) -> Result<String, LogError> {
        let number = {
            let mut deletions = self.deletions.lock();
            *deletions += 1;
            *deletions
        };
        // The ID distinguishes it from a later log of that name, and the number from its other
        // deletions. A long name is truncated.
        let end = format!(".{}{number}{suffix}", topic_id.0.simple());
        let to = format!("{}{end}", name.get(..NAME_MAX - end.len()).unwrap_or(name));
        self.disk.run(Operation::Rename, name, |dir| dir.rename(name, &to))?;
        self.needs_sweep.fetch_or(suffix == DELETED || suffix == STRAY, Ordering::AcqRel);
        Ok(to)
    }

    /// Records that [`LogDirectory::claim`] has seen every log that was found.
    pub fn finish_claims(&self) -> Result<(), LogError> {
        self.disk.run(Operation::Create, MARKED, |dir| dir.open(MARKED, Open::OrCreate).map(drop))
    }

    /// Creates and marks the directory `path` for the log `name`. If a directory that is not this log
    /// has appeared under that path, it is set aside first. Returns false if it already has files
    /// of this log.
    pub(crate) fn create_log_directory(
        &self,
        path: &str,
        name: &str,
        topic_id: TopicId,
    ) -> Result<bool, LogError> {
        let contents = self.contents(path)?;
        let is_same_log = contents.topic_id == Some(topic_id);
        if !contents.entries.is_empty() && !is_same_log {
            self.set_foreign_aside(path, &contents)?;
        }
        self.disk.run(Operation::Create, path, |dir| dir.create_dir(path))?;
        self.write_marker(path, name, topic_id)?;
        Ok(!is_same_log)
    }

    /// Decides whether the directory `path` is a future of the log `name` of `topic_id`, or one that
    /// this node created for an earlier topic. Any other is set aside.
    pub(crate) fn claim_future(
        &self,
        path: &str,
        name: &str,
        topic_id: TopicId,
    ) -> Result<bool, LogError> {
        let contents = self.contents(path)?;
        let is_blank = contents.entries.is_empty() && path == future_name(name, topic_id);
        if contents.topic_id == Some(topic_id) {
            self.write_marker(path, name, topic_id)?;
        } else if is_blank || self.marked_topic(&contents, name) == Some(topic_id) {
            // A power cut before the first flush has torn or removed the files.
            self.write_marker(path, name, topic_id)?;
            let text = encode_partition_metadata(topic_id);
            self.disk.replace(&format!("{path}/{PARTITION_METADATA}"), text.as_bytes())?;
        } else if !self.is_own(&contents, path, name) {
            self.set_foreign_aside(path, &contents)?;
            return Ok(false);
        }
        Ok(true)
    }

    /// Deletes the unopened directory `path` of the log `name` if this node created it, and otherwise
    /// sets it aside.
    pub(crate) fn delete_unopened(&self, path: &str, name: &str) -> Result<(), LogError> {
        let contents = self.contents(path)?;
        if !self.is_own(&contents, path, name) {
            return self.set_foreign_aside(path, &contents);
        }
        self.rename_away(path, TopicId::NONE, DELETED)?;
        self.disk.sync_names()
    }

    /// Removes the files of deleted logs, including logs deleted before a restart, and returns the
    /// number of logs. Files that Ottla did not write stay, in a directory that ends in `-stray`.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn sweep(&self) -> Result<usize, LogError> {
        // Cleared before the listing, so that a deletion during the sweep sets it again.
        self.needs_sweep.store(false, Ordering::Release);
        let renamed = self.finish_deletions();
        self.needs_sweep.fetch_or(renamed.is_err(), Ordering::AcqRel);
        unless_no_space(renamed)?;
        let mut removed = 0;
        let mut strays = Strays::default();
        for entry in self.disk.run(Operation::List, "", |dir| dir.list(""))? {
            let path = &entry.name;
            // Kafka's `-delete` directories have no number after their unique ID.
            if entry.is_dir && path.ends_with(DELETED) && number_of(path).is_some() {
                removed += usize::from(self.remove_deleted(path)?);
            } else if entry.is_dir && path.ends_with(STRAY) {
                // It may belong to another user or have been removed, which is no disk failure.
                let files = self.disk.run(Operation::List, path, |dir| Ok(dir.list(path).ok()))?;
                strays.logs += 1;
                strays.bytes += files.iter().flatten().map(|file| file.len_bytes).sum::<u64>();
            }
        }
        *self.strays.lock() = strays;
        Ok(removed)
    }

    /// The stray logs as of the last [`Self::sweep`]. Does no I/O.
    pub fn strays(&self) -> Strays {
        *self.strays.lock()
    }

    fn remove_deleted(&self, path: &str) -> Result<bool, LogError> {
        let contents = self.contents(path)?;
        if !contents.is_unmarked() && contents.markers_of(&self.owner()).next().is_none() {
            self.set_foreign_aside(path, &contents)?;
            return Ok(false);
        }
        let Some(unknown) = contents.entries.iter().find(|entry| !is_log_entry(entry)) else {
            self.disk.run(Operation::Remove, path, |dir| dir.remove_dir(path))?;
            return Ok(true);
        };
        for entry in contents.entries.iter().filter(|entry| is_log_entry(entry)) {
            let file = format!("{path}/{}", entry.name);
            self.disk.run(Operation::Remove, &file, |dir| dir.remove_file(&file))?;
        }
        let to = self.rename_away(path, TopicId::NONE, STRAY)?;
        warn!(
            directory = self.disk.absolute(&to),
            file = unknown.name,
            "kept files that Ottla did not create in the directory of a deleted log; remove the \
             directory when you no longer need them"
        );
        Ok(true)
    }

    /// Fails if a log cannot get the name `path`, because a node's directory is nested there.
    pub(super) fn check_name(&self, path: &str) -> Result<(), LogError> {
        self.check_not_nested(path, &self.contents(path)?)
    }

    /// The error concerns one log, so the directory stays online.
    fn check_not_nested(&self, path: &str, contents: &Contents) -> Result<(), LogError> {
        let search = |dir: &dyn Dir| Ok(may_hold_lock(dir, path, &contents.entries, 0));
        if !self.disk.run(Operation::List, path, search)? {
            return Ok(());
        }
        let source = Arc::new(io::Error::other(
            "a log needs this name, but the directory may contain a log directory, a metadata store \
             or a bucket, so it is left alone. Use another topic name, or stop the node and move \
             the directory out of log.dirs",
        ));
        Err(StorageError { operation: Operation::Create, path: self.disk.absolute(path), source }
            .into())
    }

    fn set_foreign_aside(&self, path: &str, contents: &Contents) -> Result<(), LogError> {
        self.check_not_nested(path, contents)?;
        let to = self.rename_away(path, contents.topic_id.unwrap_or(TopicId::NONE), STRAY)?;
        warn!(
            log = path,
            directory = self.disk.absolute(&to),
            "set aside a directory that this node did not create; its files are unchanged and \
             not served. To import records, produce them to a topic"
        );
        self.disk.sync_names()
    }

    /// Whether the directory `name` still holds the log of `topic_id` that this node wrote. An operator
    /// may have replaced it while the node was down.
    pub(crate) fn is_same_log(&self, name: &str, topic_id: TopicId) -> Result<bool, LogError> {
        let contents = self.contents(name)?;
        let marked = self.marked_topic(&contents, name);
        let is_own = contents.is_unmarked() || marked.is_some();
        // A log has no topic ID if a power cut tore `partition.metadata` before its first flush.
        Ok(is_own && (topic_id == TopicId::NONE || contents.topic_id.or(marked) == Some(topic_id)))
    }

    /// Whether the directory `name` has this node's marker for a log of that name.
    pub(super) fn has_own_marker(&self, name: &str) -> Result<bool, LogError> {
        Ok(self.marked_topic(&self.contents(name)?, name).is_some())
    }

    /// Whether one of this node's logs has a manifest. A foreign log's proves nothing about the node.
    pub(super) fn has_own_manifest(&self, names: &[String]) -> Result<bool, LogError> {
        let is_manifest =
            |entry: &Entry| entry.name == MANIFEST || Stamp::parse(&entry.name).is_some();
        for name in names {
            if list_log_files(&self.disk, name)?.iter().any(is_manifest)
                && self.has_own_marker(name)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn is_own(&self, contents: &Contents, path: &str, name: &str) -> bool {
        // Kafka names a future after a random ID, and Ottla after the topic ID.
        let is_own_name = path == name
            || contents.topic_id.is_some_and(|topic_id| path == future_name(name, topic_id));
        let is_legacy = !self.is_marked && contents.is_unmarked() && is_own_name;
        contents.entries.is_empty() || is_legacy || self.marked_topic(contents, name).is_some()
    }

    /// The topic ID in this node's marker for the log `name`.
    fn marked_topic(&self, contents: &Contents, name: &str) -> Option<TopicId> {
        let owner = self.owner();
        let crc = name_crc(name);
        let marker = contents.markers_of(&owner).find(|marker| marker.name_crc == crc)?;
        Some(marker.topic_id)
    }

    pub(crate) fn write_marker(
        &self,
        path: &str,
        name: &str,
        topic_id: TopicId,
    ) -> Result<(), LogError> {
        let file = format!("{path}/{MARKER_PREFIX}{}.{topic_id}.{}", self.owner(), name_crc(name));
        self.disk.run(Operation::Create, &file, |dir| dir.open(&file, Open::OrCreate).map(drop))
    }

    /// The cluster and the node. It omits the directory ID, so that an operator can move a log between
    /// the directories of a stopped node.
    pub(super) fn owner(&self) -> String {
        match self.meta().and_then(|meta| Some((meta.cluster_id?, meta.node_id))) {
            Some((cluster, node)) => format!("{cluster}.{node}"),
            None => "none".to_owned(),
        }
    }

    /// A directory that does not exist has no entries.
    fn contents(&self, path: &str) -> Result<Contents, LogError> {
        let entries = self.disk.run_optional(Operation::List, path, |dir| dir.list(path))?;
        let entries = entries.unwrap_or_default();
        let mut topic_id = None;
        if entries.iter().any(|entry| !entry.is_dir && entry.name == PARTITION_METADATA) {
            let bytes = self.disk.read_if_readable(&format!("{path}/{PARTITION_METADATA}"))?;
            topic_id = bytes.and_then(|bytes| decode_partition_metadata(&bytes).ok());
        }
        let mut contents = Contents { entries, topic_id };
        // Topic IDs are random, so one that almost matches a marker is damaged, not foreign.
        let distance = |id| contents.markers().map(|marker| distance(id, marker.topic_id)).min();
        if topic_id.and_then(distance) == Some(1) {
            contents.topic_id = None;
        }
        Ok(contents)
    }
}

/// The directory of the future of the log `name`.
pub(crate) fn future_name(name: &str, topic_id: TopicId) -> String {
    format!("{name}.{}{FUTURE}", topic_id.0.simple())
}
