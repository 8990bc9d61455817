//! What connects a node to its environment: clocks, disks, the network and randomness.
//!
//! [`Seams`] is released and cannot gain a field, so the node works with [`NodeSeams`]. Add a new seam
//! there, and to [`ExtraSeams`] if a simulation must replace it.

use std::{path::PathBuf, sync::Arc};

use ottla_core::{
    base::{Blocking, Clock},
    tls::FileValues,
};

use super::{Beginning, ClusterSeams, Operator};
use crate::{
    control::{
        metadata::Release,
        quorum::{FatalHook, Store},
    },
    log::Dir,
    observability::{Readiness, Registry},
    tiering::bucket::SharedBucket,
};

/// All seams. [`Seams`] and [`ExtraSeams`] describe the fields.
pub(super) struct NodeSeams {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) directories: Vec<Arc<dyn Dir>>,
    pub(super) metadata: Option<Arc<dyn Dir>>,
    pub(super) store: Arc<dyn Store>,
    pub(super) log_io: Blocking,
    pub(super) quorum_io: Blocking,
    pub(super) seed: u64,
    pub(super) fatal: FatalHook,
    pub(super) registry: Registry,
    pub(super) readiness: Readiness,
    pub(super) operator: Operator,
    pub(super) cluster: Option<ClusterSeams>,
    pub(super) beginning: Beginning,
    pub(super) release: Release,
    /// The TLS settings and the object store's access key that were read from files.
    pub(super) tls_files: FileValues,
    pub(super) bucket: Option<SharedBucket>,
    /// The directory in which `kafka-storage format` may have left users.
    pub(super) first_users: Option<PathBuf>,
}

impl From<(Seams, ExtraSeams)> for NodeSeams {
    fn from((seams, extra): (Seams, ExtraSeams)) -> Self {
        Self {
            clock: seams.clock,
            directories: seams.directories,
            metadata: seams.metadata,
            store: seams.store,
            log_io: seams.log_io,
            quorum_io: seams.quorum_io,
            seed: seams.seed,
            fatal: seams.fatal,
            registry: seams.registry,
            readiness: seams.readiness,
            operator: seams.operator,
            cluster: seams.cluster,
            beginning: seams.beginning,
            release: seams.release,
            tls_files: FileValues::default(),
            bucket: extra.bucket,
            first_users: None,
        }
    }
}

/// Everything through which a node touches the world, its listeners apart.
pub struct Seams {
    /// Tells the time.
    pub clock: Arc<dyn Clock>,
    /// The log directories.
    pub directories: Vec<Arc<dyn Dir>>,
    /// The directory of [`Self::store`], unless that is the first log directory.
    pub metadata: Option<Arc<dyn Dir>>,
    /// The durable state of the metadata quorum.
    pub store: Arc<dyn Store>,
    /// Runs blocking work that belongs to no log directory. Each directory gets pools of the same kind.
    pub log_io: Blocking,
    /// Where the quorum's store is handled; a pool of its own, so that flushes do not delay it.
    pub quorum_io: Blocking,
    /// Everything random is drawn from generators with this seed.
    pub seed: u64,
    /// What to do when the quorum cannot go on.
    pub fatal: FatalHook,
    /// Where the node counts what it does.
    pub registry: Registry,
    /// Where the node says what it waits for.
    pub readiness: Readiness,
    /// What operators may ask of the node.
    pub operator: Operator,
    /// The way to other nodes; none for a node that stays alone.
    pub cluster: Option<ClusterSeams>,
    /// How a node that was never used comes into a cluster.
    pub beginning: Beginning,
    /// What it takes part as.
    pub release: Release,
}

/// The seams that the released [`Seams`] cannot gain.
#[derive(Debug, Clone, Default)]
pub struct ExtraSeams {
    /// Replaces the store that `ottla.remote.url` names. That key must still be set.
    pub bucket: Option<SharedBucket>,
}
