//! Opens the log directories of a node together.
//!
//! Invariant: all directories are read before any journal is replayed, because a journal's entries
//! may belong to a log that is now in another directory (`relocation`).

use std::{io, sync::Arc};

use ottla_core::base::TopicId;
use parking_lot::{Mutex, RwLock};

use super::{
    Found, LogDirectory, OpenError,
    checkpoint::{
        CLEAN_SHUTDOWN, CLEANER, HIGH_WATERMARKS, LOG_STARTS, META_PROPERTIES, MetaProperties,
        PARTITION_METADATA, RECOVERY_POINTS, encode_partition_metadata,
    },
    incarnations::read_clean_shutdown,
    inventory::{Inventory, Listed},
    is_log_name,
    moves::{self, MovedLogs},
    number_of,
    ownership::{MARKED, Ownership},
    read_offsets,
    relocation::{Expected, Relocations},
};
use crate::{
    error::{LogError, Operation, StorageError},
    fs::{
        dir::{Dir, is_directory_link},
        disk::Disk,
    },
    write::journal::{RECEIPT_FILES, Survey},
};

/// A sync of the volume, the reserve and a deletion would all miss a log behind a link.
// Differs from Kafka: the link is not followed.
pub(crate) const LINKED_LOG: &str = "a partition's directory must not be a symbolic link. \
    Replace the link with the directory, or remove it and move the directory into another of the \
    node's log.dirs";

/// A directory that is locked and read, but whose journal is not replayed yet.
struct Opening {
    directory: LogDirectory,
    survey: Survey,
    listed: Listed,
    expected: Expected,
    /// The symbolic links that are named like logs.
    links: Vec<String>,
}

impl LogDirectory {
    /// Locks a directory, reads its checkpoints and replays its journal. No log is loaded yet.
    ///
    /// # Errors
    /// If another process has locked it, its files cannot be read, or a log is a symbolic link.
    pub fn open(dir: Arc<dyn Dir>) -> Result<Self, OpenError> {
        Ok(Self::open_all(&[dir])?.remove(0)?)
    }

    /// [`Self::open`] for all directories of a node. Returns a result for each, in order, or an error
    /// that prevents the start. After a lack of space, the call can be repeated.
    pub fn open_all(dirs: &[Arc<dyn Dir>]) -> Result<Vec<Result<Self, LogError>>, OpenError> {
        let mut all = Vec::new();
        for dir in dirs {
            all.push(match Opening::read(Arc::clone(dir)) {
                Err(OpenError::Log(error)) if !error.is_no_space() => Err(error),
                read => Ok(read?),
            });
        }
        all.iter().flatten().try_for_each(Opening::reject_links)?;
        for at in 0..all.len() {
            let Ok(one) = &all[at] else { continue };
            // A journaled log that any directory has is not lost, although it may have been moved.
            let mut missing = one.survey.logs.clone();
            missing.retain(|name, _| {
                !all.iter().flatten().any(|other| other.directory.found.has(name))
            });
            let Ok(one) = &mut all[at] else { continue };
            let created = one.recreate(missing);
            one.fail_on(created)?;
        }
        let expected: Vec<_> =
            all.iter().flatten().map(|one| (&one.directory, &one.expected)).collect();
        let relocations = Relocations::find(&expected);
        for one in all.iter().flatten() {
            let replay = |()| one.directory.replay_journal(&one.survey, &relocations);
            one.fail_on(relocations.hand_over(&one.directory).and_then(replay))?;
            if one.directory.failure().is_some() {
                relocations.suspect_departed(&one.directory);
            }
        }
        Ok(all.into_iter().map(|one| one?.finish()).collect())
    }
}

impl Opening {
    fn read(dir: Arc<dyn Dir>) -> Result<Self, OpenError> {
        let disk = Arc::new(Disk::new(dir));
        let lock = disk.run(Operation::Lock, "", |dir| match dir.lock() {
            Ok(lock) => Ok(Some(lock)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        })?;
        let lock = lock.ok_or_else(|| OpenError::Locked { location: disk.location() })?;
        // After a kill or a failed sync, a rename can be visible without being durable.
        disk.run(Operation::Sync, "", |dir| dir.sync_dir(""))?;
        // This comes first: if it is unreadable, the disk has failed and nothing is rebuilt.
        let meta = match disk.read_root(META_PROPERTIES)? {
            Some(bytes) => Some(
                MetaProperties::decode(&bytes)
                    .map_err(|damage| disk.corrupt(META_PROPERTIES, 0, damage))?,
            ),
            None => None,
        };
        let has_state = disk.read_state()?;
        let mut is_marked = disk.state().has_all_copies;
        let mut found = Found {
            has_state,
            recovery_points: read_offsets(&disk, RECOVERY_POINTS)?,
            log_starts: read_offsets(&disk, LOG_STARTS)?,
            ..Found::default()
        };
        *disk.high_watermarks.offsets.lock() = read_offsets(&disk, HIGH_WATERMARKS)?;
        *disk.cleaner_points.offsets.lock() = read_offsets(&disk, CLEANER)?;
        // Numbers from earlier incarnations are not reused.
        let mut last_number = 0;
        let mut has_marker = false;
        let mut has_receipts = false;
        let mut links = Vec::new();
        for entry in disk.run(Operation::List, "", |dir| dir.list(""))? {
            last_number = last_number.max(number_of(&entry.name).unwrap_or(0));
            is_marked |= entry.name == MARKED;
            has_marker |= entry.name == CLEAN_SHUTDOWN;
            has_receipts |= RECEIPT_FILES.contains(&entry.name.as_str());
            if entry.is_dir && is_log_name(&entry.name) {
                found.names.push(entry.name);
            } else if let Some(key) = moves::key_of(&entry.name).filter(|_| entry.is_dir) {
                found.futures.insert(key.to_owned(), entry.name);
            } else if is_log_name(&entry.name)
                && disk
                    .run(Operation::Read, &entry.name, |dir| Ok(is_directory_link(dir, &entry)))?
            {
                links.push(entry.name);
            }
        }
        let moved = moves::read_moved(&disk, &found.names)?;
        disk.recovery_points.offsets.lock().clone_from(&found.recovery_points);
        disk.log_starts.offsets.lock().clone_from(&found.log_starts);
        let mut directory = LogDirectory {
            lock: Mutex::new(Some(lock)),
            logs: RwLock::default(),
            futures: RwLock::default(),
            moved: MovedLogs::new(&disk, moved),
            broker_epoch: Mutex::default(),
            found,
            inventory: Inventory::new(&disk),
            ownership: Ownership::new(&disk, meta, is_marked, last_number),
            closed: RwLock::default(),
            disk,
        };
        if directory.disk.has_old_layout()
            && (has_receipts || directory.ownership.has_own_manifest(&directory.found.names)?)
        {
            directory.disk.end_old_layout();
        }
        let clean_epoch = read_clean_shutdown(&directory.disk, has_marker)?;
        directory.found.clean_epoch = clean_epoch;
        *directory.broker_epoch.get_mut() = clean_epoch;
        let survey = directory.survey_journal()?;
        let listed = directory.inventory.read(&directory.found)?;
        let expected = directory.inventory.expected_logs(&directory.moved, &listed, &survey.logs);
        Ok(Self { directory, survey, listed, expected, links })
    }

    /// Fails if a link stands for one of the node's logs. Other links are ignored like any other file.
    fn reject_links(&self) -> Result<(), LogError> {
        for name in &self.links {
            if self.expected.contains_key(name) || self.directory.ownership.has_own_marker(name)? {
                let path = self.directory.disk.absolute(name);
                let source = Arc::new(io::Error::other(LINKED_LOG));
                return Err(StorageError { operation: Operation::Open, path, source }.into());
            }
        }
        Ok(())
    }

    /// Creates the directories of journaled logs that the node has lost, so that replay keeps their
    /// newest records.
    fn recreate(&mut self, mut logs: Expected) -> Result<(), LogError> {
        let directory = &mut self.directory;
        let records_deletions = directory.disk.state().has_all_copies;
        logs.retain(|name, topic_id| {
            records_deletions && self.expected.contains_key(name) && *topic_id != TopicId::NONE
        });
        for (name, topic_id) in logs {
            tracing::error!(
                log = name,
                directory = directory.location(),
                "a log is missing; re-creating it from the journal as an incomplete replica"
            );
            directory.inventory.suspect_lost_tail(&name, topic_id)?;
            directory.ownership.create_log_directory(&name, &name, topic_id)?;
            let metadata = encode_partition_metadata(topic_id);
            directory.disk.replace(&format!("{name}/{PARTITION_METADATA}"), metadata.as_bytes())?;
            directory.disk.sync_names()?;
            // The names stay sorted for `Found::has`.
            let at = directory.found.names.partition_point(|found| *found < name);
            directory.found.names.insert(at, name);
        }
        Ok(())
    }

    /// Returns a lack of space. Any other error takes the directory offline, with its journal intact.
    fn fail_on(&self, result: Result<(), LogError>) -> Result<(), LogError> {
        match result {
            Err(error) if !error.is_no_space() => {
                self.directory.disk.fail(error);
                Ok(())
            }
            result => result,
        }
    }

    fn finish(self) -> Result<LogDirectory, LogError> {
        let Self { mut directory, listed, .. } = self;
        let LogDirectory { disk, found, .. } = &mut directory;
        if let Some(error) = disk.failure() {
            return Err(LogError::clone(error));
        }
        // The replays and the moved logs have changed these.
        found.recovery_points.clone_from(&disk.recovery_points.offsets.lock());
        found.log_starts.clone_from(&disk.log_starts.offsets.lock());
        // A log that was moved in from a crashed directory has removed the marker (`hand_over`).
        found.clean_epoch.take_if(|_| !*disk.marked_clean.lock());
        directory.inventory.expect_logs(listed, &directory.found);
        Ok(directory)
    }
}
