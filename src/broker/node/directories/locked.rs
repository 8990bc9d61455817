//! The one way in which a process opens a node's directories: lock, identify, and only then open.
//!
//! | Type | Proves | Allows |
//! |---|---|---|
//! | [`Locked`] | No node runs in the directories that exist | Reading the metadata store |
//! | [`Identified`] | They also belong to this node, and to one cluster | Creating directories, and writing |
//!
//! Invariant: until a method of [`Identified`] writes, no file or directory is created or changed. A
//! dry run or a refusal therefore leaves no trace. RocksDB's own lock cannot give that: it renames its
//! log file before it takes the lock, and rewrites the store as it opens.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::{Path, PathBuf},
    sync::Arc,
};

use ottla_core::{
    base::{ClusterId, error_text::DIRECTORY_IN_USE},
    config::{BudgetConfig, NodeConfig},
};
use ottla_log::{
    Dir, OpenError, StdDir,
    checkpoint::META_PROPERTIES,
    directory::{ballast, root_files},
    is_log_name, name_owner,
};
use ottla_metadata::directory;
use ottla_quorum::{Identity, Member, ReplaceableStore, RocksStore, Store as _, StoreError};
use rustix::{
    fs::{Access, AtFlags, CWD, accessat},
    io::Errno,
    process::geteuid,
};
use tracing::warn;

use super::owner::{self, Label};
use crate::{Beginning, ProcessError, StartError};

/// The metadata store, within the metadata directory.
pub(crate) const QUORUM_DIRECTORY: &str = "quorum";
/// The metadata store while a restore writes it.
pub(crate) const STAGING_DIRECTORY: &str = "quorum.restoring";

/// See the module.
pub(crate) struct Locked<'a> {
    config: &'a NodeConfig,
    is_writable: bool,
    /// The metadata directory is first. `None` for a directory that is missing or has failed.
    directories: Vec<(&'a Path, Option<Arc<StdDir>>)>,
}

/// See the module.
pub(crate) struct Identified<'a> {
    locked: Locked<'a>,
    labels: Vec<Label>,
    certified: Option<ClusterId>,
    /// An error is damage.
    stored: Result<Option<Identity>, StoreError>,
}

impl<'a> Locked<'a> {
    /// Unless `is_writable`, read access to the files suffices, and other readers are admitted.
    pub(crate) fn new(config: &'a NodeConfig, is_writable: bool) -> Result<Self, ProcessError> {
        let mut directories = Vec::new();
        for path in config.metadata_dir.iter().chain(&config.data_dirs) {
            let dir = match StdDir::locked(path, is_writable) {
                Ok(dir) => Some(Arc::new(dir)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                Err(error) if directories.is_empty() || is_in_use(&error) => {
                    return Err(unusable(path, error));
                }
                // The node runs without a further log directory, and reports its failure.
                Err(_) => None,
            };
            directories.push((path.as_path(), dir));
        }
        Ok(Self { config, is_writable, directories })
    }

    /// The metadata store in one of the directories, read-only. `None` if it was never written.
    pub(crate) fn read_store(&self, directory: &Path) -> Result<Option<RocksStore>, ProcessError> {
        let path = directory.join(QUORUM_DIRECTORY);
        self.check_access(&path).map_err(|error| unusable(directory, error))?;
        RocksStore::open_read_only(&path).map_err(|source| ProcessError::Store { path, source })
    }

    /// The member that the metadata store in one of the directories belongs to.
    pub(crate) fn stored_identity(
        &self,
        directory: &Path,
    ) -> Result<Option<Identity>, ProcessError> {
        let Some(store) = self.read_store(directory)? else { return Ok(None) };
        Ok(store.load().map_err(|source| store_failure(directory, source))?.identity)
    }

    /// RocksDB names no owner in its errors, and fails on a permission only after its first writes.
    fn check_access(&self, store: &Path) -> io::Result<()> {
        let entries = fs::read_dir(store).into_iter().flatten().flatten();
        // Other files, such as an operator's notes, do not keep the store from opening.
        let is_read = |name: &str| {
            let (number, kind) = name.split_once('.').unwrap_or_default();
            ["CURRENT", "IDENTITY"].contains(&name)
                || name.strip_prefix("MANIFEST-").is_some_and(|rest| rest.parse::<u64>().is_ok())
                || number.parse::<u64>().is_ok() && ["sst", "log"].contains(&kind)
        };
        let files = entries.filter(|entry| is_read(&entry.file_name().to_string_lossy()));
        let files = files.map(|entry| entry.path());
        let write = if self.is_writable { Access::WRITE_OK } else { Access::empty() };
        let written = [store.to_owned(), store.join("LOCK")].map(|path| (path, write));
        for (path, access) in written.into_iter().chain(files.map(|path| (path, Access::empty()))) {
            if accessat(CWD, &path, access | Access::READ_OK, AtFlags::EACCESS)
                == Err(Errno::ACCESS)
            {
                return Err(name_owner(&path, Errno::ACCESS.into()));
            }
        }
        Ok(())
    }

    /// Checks that the directories and the store are this node's, and of the `certified` cluster.
    pub(crate) fn identify(
        self,
        certified: Option<ClusterId>,
    ) -> Result<Identified<'a>, ProcessError> {
        let mut labels = Vec::new();
        for (path, dir) in &self.directories {
            let meta = match dir.as_deref().map(|dir| root_files::read_meta(dir)) {
                Some(Err(error)) if labels.is_empty() => {
                    return Err(refusal(OpenError::Log(error).into()));
                }
                meta => meta.and_then(|meta| meta.ok()?),
            };
            let entries = dir.iter().flat_map(|dir| dir.list("").unwrap_or_default());
            let has_logs =
                entries.into_iter().any(|entry| entry.is_dir && is_log_name(&entry.name));
            let location =
                dir.as_ref().map_or_else(|| path.display().to_string(), |dir| dir.location());
            labels.push(Label { location, meta, has_logs });
        }
        let stored = match self.stored_identity(self.config.metadata_home()) {
            Err(ProcessError::Store { source, .. }) if source.is_damage() => Err(source),
            stored => Ok(stored?),
        };
        let identified = Identified { locked: self, labels, certified, stored };
        identified.check_owner().map_err(refusal)?;
        Ok(identified)
    }
}

impl<'a> Identified<'a> {
    pub(crate) const fn locked(&self) -> &Locked<'a> {
        &self.locked
    }

    fn check_owner(&self) -> Result<(), StartError> {
        let config = self.locked.config;
        // A damaged store may have had an identity.
        let has_joined = !matches!(self.stored, Ok(None));
        self.labels.iter().try_for_each(|label| label.check_node(config.node_id, has_joined))?;
        let mut cluster = owner::cluster(config, &self.labels, self.certified)?;
        if let Ok(Some(found)) = self.stored {
            let expected = *cluster.get_or_insert(found.cluster_id);
            if found.member.node_id != config.node_id || found.cluster_id != expected {
                return Err(self.foreign_store(found, cluster));
            }
        }
        let check = |cluster| self.labels.iter().try_for_each(|label| label.check_cluster(cluster));
        cluster.map_or(Ok(()), check)
    }

    fn member(&self) -> Member {
        let directory_id =
            self.labels[0].meta.map_or(directory::UNASSIGNED, |meta| meta.directory_id);
        Member { node_id: self.locked.config.node_id, directory_id }
    }

    fn foreign_store(&self, found: Identity, cluster_id: Option<ClusterId>) -> StartError {
        let (found, member) = (Box::new(found), self.member());
        ottla_quorum::StartError::Foreign { found, member, cluster_id }.into()
    }

    /// Fails if the node can neither start with its metadata store nor get a new one.
    pub(crate) fn check_start(self, beginning: Beginning) -> Result<Self, ProcessError> {
        let (config, has_certificate) = (self.locked.config, self.certified.is_some());
        let (home, can_rejoin) =
            (config.metadata_home(), owner::can_rejoin(config, has_certificate));
        let has_store = |path: &&PathBuf| !matches!(self.locked.stored_identity(path), Ok(None));
        if !home.join(QUORUM_DIRECTORY).exists()
            && let Some(found) = config.data_dirs.iter().find(has_store)
        {
            return Err(ProcessError::MetadataElsewhere {
                found: found.clone(),
                home: home.into(),
            });
        }
        match self.stored {
            Ok(None) => owner::check_unused_store(config, &self.labels, has_certificate, beginning)
                .map_err(refusal)?,
            Ok(Some(found)) if found.member != self.member() && !can_rejoin => {
                return Err(refusal(self.foreign_store(found, Some(found.cluster_id))));
            }
            Err(damage) if !can_rejoin => return Err(store_failure(home, damage)),
            _ => {}
        }
        Ok(self)
    }

    /// Creates and locks the directory at `index`, if it was missing.
    fn create(&mut self, index: usize) -> io::Result<Arc<StdDir>> {
        assert!(self.locked.is_writable, "the directories are locked only for reading");
        match &mut self.locked.directories[index] {
            (_, Some(dir)) => Ok(Arc::clone(dir)),
            (path, missing) => {
                StdDir::create(path)?;
                Ok(Arc::clone(missing.insert(Arc::new(StdDir::locked(path, true)?))))
            }
        }
    }

    /// The metadata directory, which is created if it is missing.
    pub(crate) fn home(&mut self) -> Result<Arc<StdDir>, ProcessError> {
        self.create(0).map_err(|error| unusable(self.locked.config.metadata_home(), error))
    }

    /// Returns a node's store and its directories, the metadata directory first. The store opens on
    /// its first use, and keeps that directory locked.
    pub(crate) fn open(mut self) -> Result<(ReplaceableStore, Vec<Arc<dyn Dir>>), ProcessError> {
        let (config, home) = (self.locked.config, self.home()?);
        if let Some(owner) = self.owner_other_than_root() {
            warn!(
                directory = home.location(),
                owner = owner.uid(),
                "running as root in another user's directory; that user cannot start the node \
                 again before `chown -R` has returned the new files"
            );
        }
        let mut directories: Vec<Arc<dyn Dir>> = Vec::new();
        for index in 0..self.locked.directories.len() {
            let path = self.locked.directories[index].0;
            directories.push(match self.create(index) {
                Ok(dir) => dir,
                Err(error) if is_in_use(&error) => return Err(unusable(path, error)),
                Err(error) => {
                    warn!(directory = %path.display(), %error, "cannot use a log directory");
                    Arc::new(StdDir::at(&path.canonicalize().unwrap_or_else(|_| path.to_owned())))
                }
            });
        }
        let memory = BudgetConfig::resolve(config.layers(&(), &()));
        let store = ReplaceableStore::new(&config.metadata_home().join(QUORUM_DIRECTORY), &memory);
        Ok((store.freeing_space_with(Box::new(move || ballast::release(&*home))), directories))
    }

    /// Opens or creates the store `name` in the metadata directory, for an offline command.
    pub(crate) fn open_store(&self, name: &str) -> Result<RocksStore, ProcessError> {
        let (home, dir) = &self.locked.directories[0];
        assert!(
            self.locked.is_writable && dir.is_some(),
            "the directory is not locked for writing"
        );
        let path = home.join(name);
        RocksStore::open(&path).map_err(|source| ProcessError::Store { path, source })
    }

    /// Runs an offline command's `write`. If root runs it, the new files get the node's owner, who
    /// could not start the node otherwise. Other users cannot give files away, and are rejected.
    /// `write` must close the store that it opens.
    pub(crate) fn keeping_owner<T>(&self, write: impl FnOnce() -> T) -> Result<T, ProcessError> {
        let (home, user) = (self.locked.config.metadata_home(), geteuid().as_raw());
        if let Ok(owner) = fs::metadata(home.join(META_PROPERTIES)).map(|file| file.uid())
            && user != 0
            && ![0, user].contains(&owner)
        {
            let cause = format!(
                "it belongs to user {owner}, who may not be able to use the files that user {user} \
                 would write. Run the command as user {owner}, or as root"
            );
            return Err(unusable(home, io::Error::other(cause)));
        }
        let Some(owner) = self.owner_other_than_root() else { return Ok(write()) };
        let files_of_root = || -> BTreeSet<PathBuf> {
            let folders = ["", QUORUM_DIRECTORY, STAGING_DIRECTORY].map(|name| home.join(name));
            let entries = folders.iter().flat_map(fs::read_dir).flatten().flatten();
            let of_root =
                entries.filter(|entry| entry.metadata().is_ok_and(|file| file.uid() == 0));
            of_root.map(|entry| entry.path()).collect()
        };
        let (before, written) = (files_of_root(), write());
        for path in files_of_root().difference(&before) {
            lchown(path, Some(owner.uid()), Some(owner.gid()))
                .map_err(|error| unusable(path, error))?;
        }
        Ok(written)
    }

    /// If root runs this process, the node's own user. A volume's top directory can belong to root
    /// although the node's files do not.
    fn owner_other_than_root(&self) -> Option<fs::Metadata> {
        let home = self.locked.config.metadata_home();
        let owner =
            fs::metadata(home.join(META_PROPERTIES)).or_else(|_| fs::metadata(home)).ok()?;
        (geteuid().is_root() && owner.uid() != 0).then_some(owner)
    }
}

fn is_in_use(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

fn unusable(path: &Path, error: io::Error) -> ProcessError {
    let in_use = || io::Error::new(io::ErrorKind::WouldBlock, format!("it is {DIRECTORY_IN_USE}"));
    let source = if is_in_use(&error) { in_use() } else { error };
    ProcessError::Directory { path: path.to_owned(), source }
}

pub(crate) fn store_failure(directory: &Path, source: StoreError) -> ProcessError {
    ProcessError::Store { path: directory.join(QUORUM_DIRECTORY), source }
}

fn refusal(error: StartError) -> ProcessError {
    ProcessError::Start(Box::new(error))
}
