//! The node's directories: whose they are, and which of them it cannot do without.

pub(super) mod foreign;
pub(super) mod locked;
pub(super) mod owner;

use std::sync::Arc;

use ottla_core::{
    base::{Blocking, DirectoryId},
    config::NodeConfig,
};
use ottla_log::{Dir, LogDirectory, LogError, MetaProperties, OpenError};
use ottla_metadata::directory;
use ottla_quorum::Identity;
use ottla_replication::{SPACE_RETRY, with_space};
use rand::Rng;
use tracing::warn;

use self::owner::Label;
use super::{Seams, StartError, new_directory_id, readiness::DIRECTORIES};

/// A directory that this node has claimed.
pub(super) struct Directory {
    pub(super) id: DirectoryId,
    pub(super) log: Arc<LogDirectory>,
}

/// All that it has claimed.
pub(super) struct Directories {
    /// The one with the metadata first.
    all: Vec<Directory>,
    /// Whether that one has no logs.
    is_apart: bool,
}

impl Directories {
    /// The one with the metadata, which the node is known by.
    pub(super) fn home(&self) -> &Directory {
        &self.all[0]
    }

    /// Those for logs.
    pub(super) fn logs(&self) -> &[Directory] {
        &self.all[usize::from(self.is_apart)..]
    }

    /// All of them.
    pub(super) fn all(&self) -> &[Directory] {
        &self.all
    }
}

/// Opens the directories; one that was never used gets an id.
pub(super) async fn open(
    config: &NodeConfig,
    seams: &Seams,
    rng: &mut impl Rng,
) -> Result<Directories, StartError> {
    let dirs: Vec<_> = seams.metadata.iter().chain(&seams.directories).cloned().collect();
    let (mut directories, blocking) = (Vec::new(), &seams.log_io);
    for (dir, opened) in dirs.iter().zip(open_all(&dirs, seams).await?) {
        let log = match opened {
            Ok(log) => Arc::new(log),
            // The node needs only the first directory, which has the metadata.
            Err(error) if !directories.is_empty() => {
                let log = Arc::new(LogDirectory::failed(Arc::clone(dir), error));
                directories.push(Directory { id: directory::LOST, log });
                continue;
            }
            Err(error) => return Err(OpenError::Log(error).into()),
        };
        let mut meta = log.ownership().meta();
        if let Some(other) = meta.take_if(|meta| meta.node_id != config.node_id) {
            let (location, found, node) = (log.location(), other.node_id, config.node_id);
            Label::of(&log).check_node(node, has_joined(seams).await?)?;
            // It also gets a new directory id, so other nodes see it as an empty disk.
            warn!(location, %found, %node, "changing the node id of a directory that was never in a cluster");
        }
        let id = meta.map_or_else(|| new_directory_id(rng), |meta| meta.directory_id);
        if meta.is_none() {
            // Durable before the id is told to anybody.
            let meta =
                MetaProperties { cluster_id: None, node_id: config.node_id, directory_id: id };
            write_meta(&log, meta, directories.is_empty(), blocking).await?;
        }
        directories.push(Directory { id, log });
    }
    Ok(Directories { all: directories, is_apart: seams.metadata.is_some() })
}

/// The metadata store gets its identity before the directories get the cluster's id. A store that
/// cannot be read may have one.
async fn has_joined(seams: &Seams) -> Result<bool, StartError> {
    let store = Arc::clone(&seams.store);
    let is_unused = move || store.load().is_ok_and(|loaded| loaded.identity.is_none());
    Ok(!seams.quorum_io.run(is_unused).await?)
}

/// Waits while a directory lacks the space to replay its journal.
async fn open_all(
    dirs: &[Arc<dyn Dir>],
    seams: &Seams,
) -> Result<Vec<Result<LogDirectory, LogError>>, StartError> {
    let mut is_logged = false;
    loop {
        let dirs = dirs.to_vec();
        match seams.log_io.run(move || LogDirectory::open_all(&dirs)).await? {
            Err(OpenError::Log(error)) if error.is_no_space() => {
                if !std::mem::replace(&mut is_logged, true) {
                    warn!(%error, "the start waits for disk space");
                    seams
                        .readiness
                        .set(DIRECTORIES, Err(format!("waiting for disk space: {error}")));
                }
                tokio::time::sleep(SPACE_RETRY).await;
            }
            opened => return Ok(opened?),
        }
    }
}

/// The ids of those that have not failed.
pub(super) fn working(directories: &[Directory]) -> Vec<DirectoryId> {
    let working = directories.iter().filter(|one| one.log.failure().is_none());
    working.map(|one| one.id).collect()
}

/// Notes the cluster in directories that belong to none yet; refuses those of another.
pub(super) async fn claim(
    directories: &[Directory],
    identity: &Identity,
    blocking: &Blocking,
) -> Result<(), StartError> {
    let cluster = identity.cluster_id;
    for (at, Directory { id, log }) in directories.iter().enumerate() {
        if log.failure().is_some() {
            continue;
        }
        let label = Label::of(log);
        label.check_cluster(cluster)?;
        if label.cluster().is_none() {
            let node_id = identity.member.node_id;
            let meta = MetaProperties { cluster_id: Some(cluster), node_id, directory_id: *id };
            write_meta(log, meta, at == 0, blocking).await?;
        }
    }
    Ok(())
}

/// A directory that fails is offline from then on, and the node goes on without it, unless it must
/// have it.
async fn write_meta(
    log: &Arc<LogDirectory>,
    meta: MetaProperties,
    is_needed: bool,
    blocking: &Blocking,
) -> Result<(), StartError> {
    let (directories, log) = (std::slice::from_ref(log), Arc::clone(log));
    let written = with_space(blocking, directories, move || log.ownership().set_meta(meta)).await?;
    if is_needed { Ok(written?) } else { Ok(()) }
}
