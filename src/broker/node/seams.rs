//! What connects a node to its environment: clocks, disks, the network and randomness.

use std::{path::PathBuf, sync::Arc};

use ottla_core::{
    base::{Blocking, Clock},
    tls::FileValues,
};
use ottla_log::Dir;
use ottla_metadata::Release;
use ottla_observability::{Readiness, Registry};
use ottla_quorum::{FatalHook, Store};
use ottla_tiering::bucket::SharedBucket;

use super::{Beginning, ClusterSeams, Operator};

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
    /// The TLS settings and the object store's access key that were read from files.
    pub tls_files: FileValues,
    /// Replaces the store that `ottla.remote.url` names. That key must still be set.
    pub bucket: Option<SharedBucket>,
    /// The directory in which `kafka-storage format` may have left users.
    pub first_users: Option<PathBuf>,
}
