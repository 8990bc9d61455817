//! `ottla quorum recover`: a quorum from a survivor that does not run.
//!
//! Before it does anything it asks the survivor's seeds whether the quorum lives. That only guards
//! against a mistake: a majority that is cut off from here, or not among the seeds, is not found.

use std::{
    borrow::Cow,
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use ottla_cluster::{Cluster, ClusterConfig, Description};
use ottla_core::{
    base::{Clock as _, NodeId, Runtimes, SystemClock, TopicPartition},
    config::{NodeConfig, Sources},
};
use ottla_metadata::MetadataImage;
use ottla_quorum::{Member, RocksStore};
use ottla_transport::{
    NotServed, PeerInfo, Service, Socket, Stream, StreamClass, SystemResolver, Transport,
    TransportConfig, cert::Credentials,
};
use rand::{TryRng as _, rngs::SysRng};
use tokio::time::Instant;

use super::{
    ProcessError, credentials,
    directories::locked::{Identified, Locked, QUORUM_DIRECTORY},
    recover_bucket::{Differences, ShorterLog, compared_partitions, differences},
};

/// How long the leader that the seeds know may take to be confirmed by its majority.
const LOOK_MAX: Duration = Duration::from_secs(5);

/// Why nothing was recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The configuration is not usable, or the store cannot be opened.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// There is no store.
    #[error(
        "there is no metadata store at {0}: check that this is the surviving node's config file"
    )]
    NoStore(PathBuf),
    /// The store is another node's.
    #[error("the metadata store belongs to node {found}, but node.id is {node}")]
    ForeignNode {
        /// Whose it is.
        found: NodeId,
        /// Who asks.
        node: NodeId,
    },
    /// There is no majority to give up.
    #[error(
        "the metadata quorum is available: node {leader} is the leader in term {term}, with \
         {active} of {voters} voters active. Start node {node} to rejoin it"
    )]
    Alive {
        /// Who was asked to go on alone.
        node: NodeId,
        /// Who leads.
        leader: u32,
        /// In which term.
        term: u64,
        /// Voters that the leader hears of, itself included.
        active: usize,
        /// All of them.
        voters: usize,
    },
    /// The quorum refuses, or its store fails.
    #[error(transparent)]
    Quorum(#[from] ottla_quorum::RecoverError),
}

/// A voter that the survivor knew.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct FormerVoter {
    /// The node.
    pub node: u32,
    /// Its peer id.
    pub peer: u64,
    /// Its directory.
    pub directory: String,
}

/// What a survivor holds.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Survivor {
    /// The node.
    pub node: u32,
    /// Its peer id before.
    pub peer: u64,
    /// Its cluster.
    pub cluster_id: String,
    /// Its term.
    pub term: u64,
    /// Term of its last entry.
    pub last_term: u64,
    /// Index of its last entry.
    pub last_index: u64,
    /// Last index that it knows to be committed.
    pub committed: u64,
    /// Last index that it has applied.
    pub applied: u64,
    /// The voters that it knew.
    pub voters: Vec<FormerVoter>,
    /// What confirms the recovery.
    pub confirmation: String,
    /// Its peer id from now on, once it is recovered.
    pub recovered_as: Option<u64>,
}

/// A survivor, and what a recovery from it means for the partitions.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Recovery {
    /// The survivor's metadata log.
    #[serde(flatten)]
    pub survivor: Survivor,
    /// Partitions whose in-sync replicas are all on lost nodes.
    pub lost_partitions: Vec<AffectedPartition>,
    /// The other partitions without an in-sync replica on the survivor. Each needs another node.
    pub dependent_partitions: Vec<AffectedPartition>,
    /// Changes of topics that the object store shows and the survivor's metadata lacks. The recovery
    /// can lose the store's records of these topics.
    pub object_store_conflicts: Vec<String>,
    /// The survivor's replicas that lack records which the object store has.
    pub shorter_logs: Vec<ShorterLog>,
    /// Why the logs could not be compared with the object store.
    pub object_store_error: Option<String>,
    /// How many partitions get no leader until that has the object store's records.
    pub compared_partitions: usize,
}

/// A partition without an in-sync replica on the survivor.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct AffectedPartition {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: i32,
    /// The nodes that had every committed record: the ISR and the eligible leader replicas.
    pub in_sync: Vec<u32>,
    /// The other replicas that are not on lost nodes. An unclean election can choose one.
    pub out_of_sync: Vec<u32>,
}

/// Why [`recover`] changed nothing.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// See [`RecoverError`].
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// A node that is named as lost is the survivor, or is unknown.
    #[error("node {0} cannot be lost: it is not one of the cluster's other nodes")]
    NotAPeer(NodeId),
    /// A seed is running but cannot be queried.
    #[error("{explanation}. That node is running, so the quorum may be available")]
    Unverified {
        /// Why the seed cannot be queried, and the remedy.
        explanation: String,
    },
    /// The survivor completes a majority.
    #[error("the majority is not lost: enough other voters are running. Start node {0}")]
    MajorityRemains(NodeId),
}

/// Inspects the stopped node whose config file is `config`. With the right `confirmation`, makes it
/// the only voter. `lost` are the nodes whose partition logs are permanently lost.
///
/// # Errors
/// See [`RecoveryError`].
pub async fn recover(
    config: &Path,
    confirmation: Option<&str>,
    lost: &BTreeSet<NodeId>,
) -> Result<Recovery, RecoveryError> {
    let config = load(config)?;
    let stopped = Stopped::open(&config, confirmation)?;
    let (survey, running) = (&stopped.survey, stopped.query_seeds(&config).await?);
    let running = running.map_err(|explanation| RecoveryError::Unverified { explanation })?;
    let own = survey.identity.member;
    let voters = survey.voters();
    let available = voters.iter().filter(|(_, voter)| *voter == own || running.contains(voter));
    // A sole voter gets here only to take over an object store.
    if voters.len() > 1 && available.count() > voters.len() / 2 {
        return Err(RecoveryError::MajorityRemains(own.node_id));
    }
    let image = ottla_quorum::last_image(&stopped.store)
        .map_err(|error| RecoverError::Quorum(error.into()))?;
    let is_peer = |node: NodeId| {
        let is_member = survey.configuration.members.values().any(|one| one.node_id == node);
        let is_broker = image.broker(node).is_some() || image.replica_count(node) > 0;
        node != own.node_id && (is_member || is_broker)
    };
    if let Some(node) = lost.iter().find(|node| !is_peer(**node)) {
        return Err(RecoveryError::NotAPeer(*node));
    }
    let (lost_partitions, dependent_partitions) = affected_partitions(&image, own.node_id, lost)
        .into_iter()
        .partition(|one| one.in_sync.iter().all(|node| lost.contains(&NodeId(*node))));
    let (differences, object_store_error) = match differences(&config, &image).await {
        Ok(differences) => (differences, None),
        Err(error) => (Differences::default(), Some(error)),
    };
    let compared = compared_partitions(&config, &image);
    let survivor = stopped.recover(lost, &compared)?;
    Ok(Recovery {
        survivor,
        lost_partitions,
        dependent_partitions,
        object_store_conflicts: differences.conflicts,
        shorter_logs: differences.shorter_logs,
        object_store_error,
        compared_partitions: compared.len(),
    })
}

fn affected_partitions(
    image: &MetadataImage,
    survivor: NodeId,
    lost: &BTreeSet<NodeId>,
) -> Vec<AffectedPartition> {
    let mut affected = Vec::new();
    for topic in image.topics() {
        for (index, partition) in &topic.partitions {
            let in_sync = partition.complete_replicas();
            if in_sync.contains(&survivor) {
                continue;
            }
            let others = partition.replicas.iter().filter(|node| !in_sync.contains(node));
            affected.push(AffectedPartition {
                topic: topic.name.to_string(),
                partition: index.0,
                out_of_sync: others.filter(|node| !lost.contains(node)).map(|id| id.0).collect(),
                in_sync: in_sync.iter().map(|node| node.0).collect(),
            });
        }
    }
    affected
}

/// The members that respond at the seeds, or why a seed that is running cannot be queried.
type RunningMembers = Result<Vec<Member>, String>;

fn load(config: &Path) -> Result<NodeConfig, RecoverError> {
    Ok(Sources::of_process(Some(config)).load().map_err(ProcessError::from)?.config)
}

/// The survivor, which cannot start while this exists.
struct Stopped<'a> {
    /// Read-only.
    store: RocksStore,
    survey: ottla_quorum::Survey,
    directories: Identified<'a>,
    confirmation: Option<&'a str>,
}

impl<'a> Stopped<'a> {
    fn open(config: &'a NodeConfig, confirmation: Option<&'a str>) -> Result<Self, RecoverError> {
        let (locked, home) = (Locked::new(config, confirmation.is_some())?, config.metadata_home());
        let Some(store) = locked.read_store(home)? else {
            return Err(RecoverError::NoStore(home.join(QUORUM_DIRECTORY)));
        };
        let survey = ottla_quorum::survey(&store)?;
        let (found, node) = (survey.identity.member.node_id, config.node_id);
        if found != node {
            return Err(RecoverError::ForeignNode { found, node });
        }
        Ok(Self { store, survey, directories: locked.identify(None)?, confirmation })
    }

    /// Fails if the seeds know a confirmed leader.
    async fn query_seeds(&self, config: &NodeConfig) -> Result<RunningMembers, RecoverError> {
        let loaded =
            credentials::load(config, SystemClock.wall_ms()).map_err(ProcessError::from)?;
        let Some(credentials) = loaded else { return Ok(Ok(Vec::new())) };
        let member = self.survey.identity.member;
        let (description, running) = query_seeds(config, &credentials, member).await?;
        let Some(description) = description else { return Ok(running) };
        let voters = description.replicas.iter().filter(|replica| replica.is_voter);
        Err(RecoverError::Alive {
            node: config.node_id,
            leader: description.leader,
            term: description.term,
            active: voters.clone().filter(|voter| voter.is_active).count(),
            voters: voters.count(),
        })
    }

    /// Opens the store for writing only with the right confirmation, because that alone rewrites it.
    fn recover(
        self,
        lost: &BTreeSet<NodeId>,
        compared: &[TopicPartition],
    ) -> Result<Survivor, RecoverError> {
        let Self { store, survey, directories, confirmation } = self;
        let Some(confirmation) = confirmation else { return Ok(survivor(&survey, None)) };
        survey.confirm(confirmation)?;
        drop(store);
        let recovered = directories.keeping_owner(|| -> Result<_, RecoverError> {
            let store = directories.open_store(QUORUM_DIRECTORY)?;
            Ok(ottla_quorum::recover(&store, confirmation, lost, compared)?)
        })??;
        Ok(survivor(&survey, Some(recovered.peer_id)))
    }
}

/// The quorum as described by a leader that the seeds know, and the seeds that are members.
pub(super) async fn query_seeds(
    config: &NodeConfig,
    credentials: &Credentials,
    member: Member,
) -> Result<(Option<Description>, RunningMembers), ProcessError> {
    let system = |what| move |source| ProcessError::System { what, source };
    let clock = Arc::new(SystemClock);
    let cluster_config = ClusterConfig {
        member,
        cluster_id: Some(credentials.cluster_id()),
        seeds: config.seeds.clone(),
        voters_target: 0,
        suspicion_timeout: Duration::ZERO,
        seed: 0,
    };
    let cluster = Cluster::new(cluster_config, Runtimes::default());
    let socket = Socket::bind_host(&config.cluster_listener.host, 0);
    let socket = socket.map_err(system("open a socket"))?;
    let seed = SysRng.try_next_u64();
    let seed =
        seed.map_err(|error| system("generate a random seed")(std::io::Error::other(error)))?;
    let seams = ottla_transport::Seams { socket, clock, resolver: Arc::new(SystemResolver), seed };
    let transport_config = TransportConfig::new(config, member.directory_id);
    let options = ottla_transport::Options::default();
    let started = Transport::start(transport_config, credentials, seams, Arc::new(Away), options);
    let transport = started.map_err(|error| ProcessError::Start(Box::new(error.into())))?;
    cluster.local.connect(transport.clone());
    let deadline = Instant::now() + LOOK_MAX;
    let found =
        tokio::join!(cluster.seeds.describe_quorum(deadline), cluster.seeds.running_members());
    transport.stop().await;
    Ok(found)
}

/// Serves nobody: the node does not run.
struct Away;

impl Service for Away {
    fn admit(&self, _: &PeerInfo) -> Result<(), Cow<'static, str>> {
        Err(Cow::Borrowed("this node is offline; a quorum recovery from it may be in progress"))
    }

    fn message(&self, _: &Arc<PeerInfo>, _: Bytes) {}

    fn call(
        &self,
        _: Arc<PeerInfo>,
        _: Bytes,
        _: Instant,
    ) -> BoxFuture<'static, Result<Bytes, NotServed>> {
        std::future::ready(Err(NotServed::NotReady)).boxed()
    }

    fn stream(&self, _: Arc<PeerInfo>, _: StreamClass, _: Stream) {}
}

fn survivor(survey: &ottla_quorum::Survey, recovered_as: Option<u64>) -> Survivor {
    let voters = survey.voters().into_iter().map(|(peer, member)| FormerVoter {
        node: member.node_id.0,
        peer,
        directory: member.directory_id.to_string(),
    });
    Survivor {
        node: survey.identity.member.node_id.0,
        peer: survey.identity.peer_id,
        cluster_id: survey.identity.cluster_id.to_string(),
        term: survey.term,
        last_term: survey.last_term,
        last_index: survey.last_index,
        committed: survey.commit,
        applied: survey.applied,
        voters: voters.collect(),
        confirmation: survey.confirmation(),
        recovered_as,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ottla_core::base::{ClusterId, DirectoryId};
    use ottla_quorum::{Configuration, Identity, Member, Store as _};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn only_a_used_store_that_no_node_holds_is_recovered() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("quorum");
        let config = |node: u32| {
            let directory = directory.path().display().to_string();
            let settings = [("node.id", node.to_string()), ("log.dirs", directory)];
            NodeConfig::from_settings(settings.map(|(key, value)| (key.to_owned(), value)).into())
                .unwrap()
        };
        let recover = |node, text: Option<&str>| {
            Stopped::open(&config(node), text)?.recover(&BTreeSet::new(), &[])
        };
        assert!(matches!(recover(1, None), Err(RecoverError::NoStore(_))));
        assert!(!path.exists());

        let first = config(1);
        let lock = Locked::new(&first, true).unwrap();
        let running = RocksStore::open(&path).unwrap();
        let member = |id: u32| Member {
            node_id: NodeId(id),
            directory_id: DirectoryId(Uuid::from_u128(id.into())),
        };
        let cluster_id = ClusterId(Uuid::from_u128(9));
        let identity = Identity { cluster_id, member: member(1), peer_id: 1 };
        let voters = BTreeMap::from([1, 2, 3].map(|id| (u64::from(id), member(id))));
        running.initialize(identity, Some(Configuration::of_voters(voters))).unwrap();
        let held = recover(1, None).unwrap_err();
        assert!(matches!(held, RecoverError::Process(ProcessError::Directory { .. })), "{held}");
        drop((running, lock));

        assert!(matches!(recover(2, None), Err(RecoverError::ForeignNode { .. })));
        let survivor = recover(1, None).unwrap();
        assert_eq!((survivor.voters.len(), survivor.recovered_as), (3, None));
        assert!(recover(1, Some("yes")).is_err());
        let recovered = recover(1, Some(&survivor.confirmation)).unwrap();
        assert!(recovered.recovered_as.is_some_and(|peer| peer > 3));
        let again = recover(1, Some(&survivor.confirmation)).unwrap_err();
        assert!(again.to_string().contains("the only voter"), "{again}");
    }
}
