//! The small files in the root of a log directory, verified by two checksummed copies each.
//!
//! Kafka's formats have no checksum, so they are read only until they have copies (`conversion`).
//! The node uses `ottla-copy.0.<name>` and `ottla-copy.1.<name>`, which start with a sequence number
//! and a CRC. The newest intact copy wins, and the other files are rebuilt from it.
//!
//! Invariant: all temporary files of a write are synced before the first is renamed. If a crash
//! leaves the files different, a temporary file therefore remains, and no damage is reported.

use std::{io, sync::Arc};

use parking_lot::Mutex;
use tracing::error;

use super::checkpoint::{
    CLEANER, HIGH_WATERMARKS, LOG_STARTS, META_PROPERTIES, MOVED, MetaProperties, RECOVERY_POINTS,
};
use crate::{
    error::{LogError, Operation, StorageError},
    fs::{
        dir::{Dir, Open, is_media_error, read_all, replace_all},
        disk::Disk,
    },
};

/// See `directory_state`. Exists only as copies.
pub(crate) const STATE: &str = "state";
/// See `inventory`. Exists only as copies.
pub(crate) const INVENTORY: &str = "logs";
pub(crate) const NAMES: [&str; 8] = [
    META_PROPERTIES,
    RECOVERY_POINTS,
    LOG_STARTS,
    HIGH_WATERMARKS,
    CLEANER,
    MOVED,
    INVENTORY,
    STATE,
];

/// The paths of the copies of the file `name`.
pub fn copies_of(name: &str) -> [String; 2] {
    [0, 1].map(|index| format!("ottla-copy.{index}.{name}"))
}

fn kafka_path(name: &str) -> Option<String> {
    (![STATE, INVENTORY].contains(&name)).then(|| name.to_owned())
}

/// One version of a file.
#[derive(Debug)]
pub(crate) struct Version {
    /// 0 if it has no copies yet.
    sequence: u64,
    pub(crate) content: Vec<u8>,
}

impl Version {
    fn encode(&self, name: &str) -> Vec<u8> {
        let prefix = format!("1 {name} {}", self.sequence);
        let crc = crc32c::crc32c_append(crc32c::crc32c(prefix.as_bytes()), &self.content);
        [format!("{prefix} {crc:08x}\n").as_bytes(), &self.content].concat()
    }

    fn decode(name: &str, bytes: &[u8]) -> Option<Self> {
        let (header, content) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n')? + 1);
        let sequence = str::from_utf8(header).ok()?.split(' ').nth(2)?.parse().ok()?;
        let version = Self { sequence, content: content.to_vec() };
        // Encoding it again checks the format version, the name and the CRC in one comparison.
        (version.encode(name) == bytes).then_some(version)
    }
}

/// What the disk has of one file: its two copies, and then Kafka's file if it has one.
pub(crate) struct Stored {
    name: &'static str,
    files: Vec<(String, io::Result<Vec<u8>>)>,
    pub(crate) was_interrupted: bool,
}

fn is_missing(read: &io::Result<Vec<u8>>) -> bool {
    read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

impl Stored {
    /// Changes nothing. Fails for errors that are not damage, such as a missing permission, with the
    /// path of the file that has the error.
    pub(crate) fn read(dir: &dyn Dir, name: &'static str) -> Result<Self, (String, io::Error)> {
        let mut files = Vec::new();
        let mut was_interrupted = false;
        for path in copies_of(name).into_iter().chain(kafka_path(name)) {
            let read = read_all(dir, &path);
            let is_missing = is_missing(&read);
            match read {
                Err(error) if !is_missing && !is_media_error(&error) => return Err((path, error)),
                read => {
                    was_interrupted |= dir.open(&format!("{path}.tmp"), Open::Existing).is_ok();
                    files.push((path, read));
                }
            }
        }
        Ok(Self { name, files, was_interrupted })
    }

    pub(crate) fn has_copies(&self) -> bool {
        !self.files[..2].iter().all(|(_, read)| is_missing(read))
    }

    pub(crate) fn exists(&self) -> bool {
        !self.files.iter().all(|(_, read)| is_missing(read))
    }

    /// The newest intact copy.
    pub(crate) fn newest(&self) -> Option<Version> {
        let copies = self.files[..2].iter().filter_map(|(_, read)| read.as_ref().ok());
        copies.filter_map(|bytes| Version::decode(self.name, bytes)).max_by_key(|one| one.sequence)
    }

    /// The files that do not hold `version`, each with the cause.
    pub(crate) fn differences(&self, version: &Version) -> Vec<(String, String)> {
        let copy = version.encode(self.name);
        let files = self.files.iter().zip([&copy, &copy, &version.content]);
        let differences = files.filter_map(|((path, read), expected)| {
            let cause = match read {
                Ok(bytes) if bytes == expected => return None,
                Ok(_) => "the file is damaged or outdated".to_owned(),
                Err(_) if is_missing(read) => "the file is missing".to_owned(),
                Err(error) => format!("the file is unreadable: {error}"),
            };
            Some((path.clone(), cause))
        });
        differences.collect()
    }
}

/// The identity of a directory that is not open. Changes nothing. Also fails if another root file
/// would keep the directory from opening.
pub fn read_meta(dir: &dyn Dir) -> Result<Option<MetaProperties>, LogError> {
    let absolute = |path: &str| format!("{}/{path}", dir.location());
    let failed = |(path, error): (String, io::Error)| StorageError {
        operation: Operation::Read,
        path: absolute(&path),
        source: Arc::new(error),
    };
    NAMES.iter().try_for_each(|name| Stored::read(dir, name).map(drop)).map_err(failed)?;
    let mut stored = Stored::read(dir, META_PROPERTIES).map_err(failed)?;
    let content = match (stored.newest(), stored.files.pop()) {
        (Some(newest), _) => newest.content,
        (None, Some((path, read))) if !is_missing(&read) => {
            read.map_err(|error| failed((path, error)))?
        }
        (None, _) => return Ok(None),
    };
    let corrupt =
        |damage| LogError::Corrupt { path: absolute(META_PROPERTIES), position: 0, damage };
    MetaProperties::decode(&content).map(Some).map_err(corrupt)
}

/// The current version of each of [`NAMES`]. Each lock is held over that file's I/O.
#[derive(Debug, Default)]
pub(crate) struct RootFiles([Mutex<Option<Version>>; NAMES.len()]);

impl RootFiles {
    fn of(&self, name: &str) -> &Mutex<Option<Version>> {
        &self.0[NAMES.iter().position(|one| *one == name).expect("it is a root file")]
    }
}

impl Disk {
    fn read_stored(&self, name: &'static str) -> Result<Stored, LogError> {
        let stored = self.run(Operation::Read, name, |dir| Ok(Stored::read(dir, name)))?;
        stored.map_err(|(path, error)| self.failed(Operation::Read, &path, error))
    }

    /// Reads a root file while the directory opens, and rebuilds its damaged parts. If no copy is
    /// intact, a checkpoint counts as empty, which is safe: logs are then validated in full.
    pub(crate) fn read_root(&self, name: &'static str) -> Result<Option<Vec<u8>>, LogError> {
        let stored = self.read_stored(name)?;
        if stored.has_copies() {
            self.end_old_layout();
        }
        let had_copies = stored.has_copies() || (stored.exists() && self.state().has_all_copies);
        let version = if let Some(newest) = stored.newest() {
            self.rebuild_root(&stored, &newest)?;
            Some(newest)
        } else if had_copies && ![META_PROPERTIES, MOVED].contains(&name) {
            error!(
                directory = self.location(),
                file = name,
                "no copy of a file is intact; continuing without its contents. Check the disk"
            );
            stored.files.iter().rev().try_for_each(|(path, _)| self.quarantine(path))?;
            None
        } else if kafka_path(name).is_some() && stored.exists() {
            if had_copies {
                error!(
                    file = self.absolute(name),
                    "no copy of a file is intact; using it without verification. Check the disk"
                );
            }
            self.read_optional(name)?.map(|content| Version { sequence: 0, content })
        } else {
            None
        };
        let content = version.as_ref().map(|version| version.content.clone());
        *self.root_files.of(name).lock() = version;
        Ok(content)
    }

    /// Durably replaces a root file, unless it is unchanged. In the old layout, only Kafka's file is
    /// written.
    pub(crate) fn write_root(&self, name: &str, content: Vec<u8>) -> Result<(), LogError> {
        let mut current = self.root_files.of(name).lock();
        let sequence = current.as_ref().map_or(0, |version| version.sequence);
        // A file without copies is written even if it is unchanged, so that it can get them.
        if sequence > 0 && current.as_ref().is_some_and(|version| version.content == content) {
            return self.check();
        }
        let sequence = if self.has_old_layout() { 0 } else { sequence + 1 };
        let version = Version { sequence, content };
        self.write_version(name, &version)?;
        *current = Some(version);
        Ok(())
    }

    fn write_version(&self, name: &str, version: &Version) -> Result<(), LogError> {
        let copy = (version.sequence > 0).then(|| version.encode(name));
        let copies = copy.iter().flat_map(|copy| copies_of(name).map(|path| (path, &copy[..])));
        let kafka = kafka_path(name).map(|path| (path, &version.content[..]));
        let files: Vec<_> = copies.chain(kafka).collect();
        self.run(Operation::Write, name, |dir| replace_all(dir, &files))
    }

    fn rebuild_root(&self, stored: &Stored, version: &Version) -> Result<(), LogError> {
        let mut differences = stored.differences(version);
        if differences.is_empty() {
            return Ok(());
        }
        let _critical = self.critical()?;
        // An interrupted write explains the differences. The files are rewritten, but not as
        // damage.
        differences.retain(|_| !stored.was_interrupted);
        // An unreadable file stays until it is replaced. It may be intact, on a disk that is failing.
        let is_readable =
            |path: &&String| stored.files.iter().any(|(one, read)| one == *path && read.is_ok());
        let mut wrong = differences.iter().map(|(path, _)| path).filter(is_readable);
        wrong.try_for_each(|path| self.quarantine(path))?;
        self.write_version(stored.name, version)?;
        differences.iter().for_each(|(path, cause)| self.note_rebuilt(path, cause));
        Ok(())
    }

    /// Writes the copies of the files that have none, and records that all have them.
    pub(crate) fn copy_root_files(&self) -> Result<(), LogError> {
        for name in NAMES {
            let mut current = self.root_files.of(name).lock();
            if let Some(version) = current.as_mut().filter(|version| version.sequence == 0) {
                let copied = Version { sequence: 1, content: version.content.clone() };
                self.write_version(name, &copied)?;
                *version = copied;
            }
        }
        // Last, because from then on a file without copies counts as damaged.
        self.update_state(|state| state.has_all_copies = true)
    }

    /// Rebuilds the root files that differ from what was last written.
    pub(crate) fn scrub_root_files(&self) -> Result<(), LogError> {
        for name in NAMES {
            let current = self.root_files.of(name).lock();
            if let Some(version) = current.as_ref().filter(|version| version.sequence > 0) {
                self.rebuild_root(&self.read_stored(name)?, version)?;
            }
        }
        Ok(())
    }
}
