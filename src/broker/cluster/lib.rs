//! Connects the quorum, the controller and the transport: how a cluster forms, how a node joins it,
//! how Raft's messages and snapshots travel, and how a request reaches the active controller.
//!
//! - `membership` bootstraps a cluster ([`Cluster::bootstrap`]), joins one, and chooses the voters.
//!   "Bootstrap and joining" in src/broker/quorum/README.md has the protocol. A node with metadata
//!   of an older level first waits until all nodes are upgraded (`membership::migration`).
//! - `driver` runs the controller's decisions on the quorum's leader, and `suspicion` has silent
//!   nodes fenced. See src/broker/controller/README.md.
//!
//! State: this node's reservation for a bootstrap, the node ids behind Raft's peer ids, the
//! transport's address book, and the active controller's in-flight proposals.
//!
//! Invariants:
//! - If the configuration has a peer id, its Raft messages and snapshots are accepted only from the
//!   node and directory that it names.
//! - A response of "not the leader" means that nothing was done.
//!
//! Must not: decide metadata changes (`ottla-controller` does), or draw a random number that does
//! not come from its seed.
//!
//! References: Ongaro's thesis 4.1 (catching up), 6.2 (finding the leader); KIP-853, KIP-590
//! (forwarding).

mod audit;
mod book;
pub mod clock;
mod controllers;
pub mod driver;
mod leader;
mod membership;
mod partition_message;
mod peers;
mod replicas;
pub mod reports;
mod service;
mod snapshots;
mod suspicion;
pub mod topic_defaults;
mod transactions;
pub mod view;
mod wire;
pub mod zones;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use ottla_controller::Controller;
use ottla_core::{
    base::{ClusterId, NodeId, Runtimes},
    config::Address,
};
use ottla_quorum::{Handle, Member, Peers};
use ottla_transport::{Stream, StreamClass, Transport};
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::time::Instant;
use uuid::Uuid;

pub use self::{
    audit::AuditAppendError,
    controllers::Controllers,
    leader::LeaderError,
    membership::{
        bootstrap::{BootstrapError, Founded},
        migration::{MIGRATES, OutdatedCluster},
        rejoin::RESTORE_ADVICE,
        voters::{VotersChange, VotersError},
    },
    replicas::{
        CompactionQuery, REPLICA_STATES_MAX, ReplicaCallError, ReplicaRequest, ReplicaResponse,
        ReplicaState, WantedRange,
    },
    reports::{
        damage_survey::DamageSurvey,
        description::{Description, Replica},
        figures::{
            BrokerState, BrokerSummary, ClusterSummary, LagFigures, MovesSummary, NodeFigures,
        },
        loopback::{is_loopback, loopback_warnings},
        status::ClusterStatus,
        summary::{FoundingSummary, MemberRole, MemberSummary, NodeSummary, QuorumSummary},
    },
    suspicion::{EXIT_WATCH_FEATURE, SUSPICION_MAX},
};
use self::{
    membership::formation::Formation,
    reports::{log_offsets, storage_usage},
};
pub(crate) use self::{reports::figures::SayFigures, service::Plane};
pub use reports::{can_stop, damage, tiering};

/// Who this node is, and where it looks for others.
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// The node and the directory that holds its vote.
    pub member: Member,
    /// The cluster that its certificate or its directories name; none where none does.
    pub cluster_id: Option<ClusterId>,
    /// Where others may be.
    pub seeds: Vec<Address>,
    /// `ottla.quorum.voters.target` in the config file, which a dynamic value overrides.
    pub voters_target: usize,
    /// After what silence a leader has a broker fenced; zero for never.
    pub suspicion_timeout: Duration,
    /// Of foundings.
    pub seed: u64,
}

/// This node's part in its cluster. Clones share it.
#[derive(Clone)]
pub struct Cluster(Arc<Shared>);

struct Shared {
    config: ClusterConfig,
    runtimes: Runtimes,
    began: Instant,
    formation: Formation,
    rng: Mutex<SmallRng>,
    /// Nodes that Raft messages came from, by peer id; for peers that the configuration does not
    /// name yet.
    heard: Mutex<BTreeMap<u64, NodeId>>,
    contacts: suspicion::Contacts,
    /// The last quorum leader whose control connection failed, until it is connected again.
    unreachable_leader: tokio::sync::watch::Sender<Option<NodeId>>,
    /// How many brokers were fenced over their silence.
    silenced: AtomicU64,
    /// See `restored`.
    defers_log_reports: AtomicBool,
    transport: OnceLock<Transport>,
    /// Where the transport's socket is bound, unless it is simulated.
    system_address: OnceLock<SocketAddr>,
    quorum: OnceLock<Handle>,
    /// Replaces `quorum` if the node rejoins under a new peer id while it starts.
    rejoined: OnceLock<Handle>,
    /// A local directory that an existing cluster has used. It rules out a bootstrap.
    used_directory: OnceLock<String>,
    /// Why the metadata store could not be read when the node started.
    store_damage: OnceLock<String>,
    /// `ottla.bootstrap.voters`. Set once the node has found that it never had a metadata store.
    bootstrap_voters: OnceLock<BTreeSet<NodeId>>,
    /// `min.insync.replicas` in the config file.
    static_min_isr: OnceLock<usize>,
    /// Why this node has no cluster or no quorum leader, if that is known.
    blocker: Mutex<Option<String>>,
    /// Set while a seed belongs to another quorum.
    seed_warning: Mutex<Option<String>>,
    migration: Mutex<wire::MigrationStage>,
    /// The nodes that the migration ignores, each of which is logged once.
    outdated_peers: Mutex<BTreeSet<NodeId>>,
    /// See [`Cluster::is_shut_out`].
    is_shut_out: Mutex<bool>,
    controller: OnceLock<driver::Client<Controller>>,
    replicas: OnceLock<ServeReplicas>,
    replica_calls: replicas::Calls,
    services: OnceLock<ServeServices>,
    log_offsets: OnceLock<log_offsets::Server>,
    clock: OnceLock<Arc<clock::NodeClock>>,
    figures: OnceLock<SayFigures>,
    storage_usage: Mutex<storage_usage::UsageTable>,
    health: can_stop::Reporter,
    audit: OnceLock<audit::ServeAudit>,
    transactions: OnceLock<transactions::ServeCalls>,
    shares: OnceLock<transactions::ServeCalls>,
    transaction_queues: transactions::Queues,
}

/// Serves a stream of replicas that a peer has opened. Must not block.
pub type ServeReplicas = Box<dyn Fn(StreamClass, Stream) + Send + Sync>;

/// Serves a stream of a service that a peer has opened. Must not block.
type ServeServices = Box<dyn Fn(StreamClass, Stream) + Send + Sync>;

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("member", &self.0.config.member).finish_non_exhaustive()
    }
}

impl Cluster {
    /// A node on its own, until it is [`Cluster::connect`]ed.
    #[must_use]
    pub fn new(config: ClusterConfig, runtimes: Runtimes) -> Self {
        let rng = SmallRng::seed_from_u64(config.seed);
        Self(Arc::new(Shared {
            config,
            runtimes,
            began: Instant::now(),
            formation: Formation::default(),
            rng: Mutex::new(rng),
            heard: Mutex::default(),
            contacts: suspicion::Contacts::default(),
            silenced: AtomicU64::new(0),
            defers_log_reports: AtomicBool::new(false),
            transport: OnceLock::new(),
            system_address: OnceLock::new(),
            quorum: OnceLock::new(),
            rejoined: OnceLock::new(),
            used_directory: OnceLock::new(),
            store_damage: OnceLock::new(),
            bootstrap_voters: OnceLock::new(),
            static_min_isr: OnceLock::new(),
            blocker: Mutex::default(),
            seed_warning: Mutex::default(),
            migration: Mutex::default(),
            outdated_peers: Mutex::default(),
            is_shut_out: Mutex::default(),
            controller: OnceLock::new(),
            replicas: OnceLock::new(),
            replica_calls: replicas::Calls::default(),
            services: OnceLock::new(),
            log_offsets: OnceLock::new(),
            clock: OnceLock::new(),
            figures: OnceLock::new(),
            unreachable_leader: Default::default(),
            storage_usage: Mutex::default(),
            health: can_stop::Reporter::default(),
            audit: OnceLock::new(),
            transactions: OnceLock::new(),
            shares: OnceLock::new(),
            transaction_queues: transactions::Queues::default(),
        }))
    }

    /// Uses `transport`, whose service is [`Cluster::plane`]. Once.
    pub fn connect(&self, transport: Transport) {
        transport.set_seeds(self.0.config.seeds.clone());
        drop(self.0.transport.set(transport));
    }

    /// Records that the transport uses a socket of the operating system. Once.
    pub fn set_system_address(&self, address: SocketAddr) {
        let _ = self.0.system_address.set(address);
    }

    /// What the transport serves.
    #[must_use]
    pub fn plane(&self) -> Plane {
        Plane::new(self)
    }

    /// The way of Raft's messages.
    #[must_use]
    pub fn peers(&self) -> Arc<dyn Peers> {
        Arc::new(self.clone())
    }

    /// The node takes part, by `quorum`. Once.
    pub fn take_part(&self, quorum: Handle) {
        drop(self.0.quorum.set(quorum));
        self.0.formation.belongs();
    }

    /// Switches to the quorum that was restarted under a new peer id. Once.
    pub fn take_part_again(&self, quorum: Handle) {
        drop(self.0.rejoined.set(quorum));
    }

    /// Records that an existing cluster has used the directory at `location`. Once.
    pub fn set_used_directory(&self, location: String) {
        drop(self.0.used_directory.set(location));
    }

    /// Records why the metadata store cannot be read. It rules out a bootstrap. Once.
    pub fn set_store_damage(&self, cause: String) {
        drop(self.0.store_damage.set(cause));
    }

    /// Whoever asks the controller while this node is it asks `controller`. Once.
    pub fn serve_controller(&self, controller: driver::Client<Controller>) {
        drop(self.0.controller.set(controller));
    }

    /// Streams of replicas that peers open from now on go to `serve`. Once.
    pub fn serve_replicas(&self, serve: ServeReplicas) {
        drop(self.0.replicas.set(serve));
    }

    /// Sets the handler for the streams of peers' services. Only the first one has an effect.
    pub fn serve_services(&self, serve: ServeServices) {
        drop(self.0.services.set(serve));
    }

    /// The transport, where there is one.
    #[must_use]
    pub fn transport(&self) -> Option<&Transport> {
        self.0.transport.get()
    }

    fn quorum(&self) -> Option<&Handle> {
        self.0.rejoined.get().or_else(|| self.0.quorum.get())
    }

    fn member(&self) -> Member {
        self.0.config.member
    }

    fn node_id(&self) -> NodeId {
        self.0.config.member.node_id
    }

    fn new_id(&self) -> Uuid {
        let mut bytes = [0; 16];
        self.0.rng.lock().fill(&mut bytes);
        uuid::Builder::from_random_bytes(bytes).into_uuid()
    }
}
