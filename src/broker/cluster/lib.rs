//! Connects the quorum, the controller and the transport: how a cluster forms, how a node joins it,
//! how Raft's messages and snapshots travel, and how a request reaches the active controller.
//!
//! [`Cluster`] creates the parts below and passes the traffic of peers to them (`service`). Each part
//! owns its state. It holds only parts that are created before it, and never the `Cluster`, so the
//! parts form no reference cycle. A caller holds the part that it needs.
//!
//! | Purpose | Parts |
//! |---|---|
//! | Identity, transport and quorum handle, for the other parts | [`LocalNode`] |
//! | Raft over the transport | [`RaftPeers`], [`AddressBook`] |
//! | Bootstrap, joining and rejoining | [`Seeds`], [`Formation`], [`LeaderSearch`], [`ForeignSeeds`], [`LogReportDelay`] |
//! | Metadata of an older level | [`Migration`] |
//! | Requests to the quorum leader | [`Controllers`], [`Members`] |
//! | Failure detection | [`Contacts`], [`ExitWatch`], [`Fencer`] |
//! | Calls for other crates | [`ReplicaCalls`], [`ChannelCalls`], [`AuditForwarder`] |
//! | Reports | [`ClockExchange`], [`MetricsExchange`], [`OffsetExchange`], [`UsageExchange`], [`HealthChecks`], [`ZoneSurvey`] |
//!
//! "Bootstrap and joining" in src/broker/quorum/README.md has the membership protocol. `driver` runs
//! the controller's decisions on the quorum leader; see src/broker/controller/README.md.
//!
//! Invariant: a response of "not the leader" means that nothing was done.
//!
//! Must not: decide metadata changes (`ottla-controller` does), or draw a random number that does
//! not come from its seed.
//!
//! References: Ongaro's thesis 4.1 (catching up), 6.2 (finding the leader); KIP-853, KIP-590
//! (forwarding).

mod address_book;
mod audit;
pub mod clock;
mod controllers;
pub mod driver;
mod local_node;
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
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use ottla_core::{
    base::{ClusterId, Runtimes},
    config::Address,
};
use ottla_quorum::Member;
use ottla_transport::{Stream, StreamClass};

pub use self::{
    address_book::AddressBook,
    audit::{AuditAppendError, AuditForwarder},
    controllers::Controllers,
    local_node::{LeaderError, LocalNode},
    membership::{
        foreign_seeds::ForeignSeeds,
        formation::{
            Formation,
            bootstrap::{BootstrapError, Founded},
        },
        leaderless::LeaderSearch,
        migration::{MIGRATES, Migration, OutdatedCluster},
        rejoin::RESTORE_ADVICE,
        restored::LogReportDelay,
        seeds::Seeds,
        successors::promote_successors,
        voters::{Members, VotersChange, VotersError},
    },
    peers::RaftPeers,
    replicas::{
        CompactionQuery, REPLICA_STATES_MAX, ReplicaCallError, ReplicaCalls, ReplicaRequest,
        ReplicaResponse, ReplicaState, WantedRange,
    },
    reports::{
        damage_survey::DamageSurvey,
        description::{Description, Replica},
        figures::{
            BrokerState, BrokerSummary, ClusterSummary, LagFigures, MetricsExchange, MovesSummary,
            NodeFigures,
        },
        loopback::{is_loopback, loopback_warnings},
        status::ClusterStatus,
        summary::{FoundingSummary, MemberRole, MemberSummary, NodeSummary, QuorumSummary},
    },
    suspicion::{Contacts, EXIT_WATCH_FEATURE, ExitWatch, Fencer, SUSPICION_MAX},
    transactions::ChannelCalls,
};
use self::{
    can_stop::HealthChecks,
    clock::ClockExchange,
    membership::formation::LastBlocker,
    reports::{log_offsets::OffsetExchange, storage_usage::UsageExchange},
    transactions::Channel,
    zones::ZoneSurvey,
};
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

/// The parts that make this node a member of its cluster. Peers are served until it is dropped.
pub struct Cluster {
    pub local: Arc<LocalNode>,
    pub raft_peers: Arc<RaftPeers>,
    pub address_book: Arc<AddressBook>,
    pub seeds: Arc<Seeds>,
    pub formation: Formation,
    pub leader_search: Arc<LeaderSearch>,
    pub foreign_seeds: Arc<ForeignSeeds>,
    pub log_report_delay: Arc<LogReportDelay>,
    pub migration: Arc<Migration>,
    pub controllers: Controllers,
    pub members: Arc<Members>,
    pub contacts: Arc<Contacts>,
    pub exit_watch: Arc<ExitWatch>,
    pub fencer: Arc<Fencer>,
    pub replica_calls: Arc<ReplicaCalls>,
    pub transaction_calls: Arc<ChannelCalls>,
    pub share_calls: Arc<ChannelCalls>,
    pub audit: Arc<AuditForwarder>,
    pub clocks: Arc<ClockExchange>,
    pub metrics: Arc<MetricsExchange>,
    pub log_offsets: Arc<OffsetExchange>,
    pub storage_usage: Arc<UsageExchange>,
    pub health: Arc<HealthChecks>,
    pub zones: ZoneSurvey,
    blocker: Arc<LastBlocker>,
    replica_streams: OnceLock<ServeReplicas>,
    service_streams: OnceLock<ServeServices>,
}

/// Serves a stream of replicas that a peer has opened. Must not block.
pub type ServeReplicas = Box<dyn Fn(StreamClass, Stream) + Send + Sync>;

/// Serves a stream of a service that a peer has opened. Must not block.
type ServeServices = Box<dyn Fn(StreamClass, Stream) + Send + Sync>;

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("member", &self.local.member()).finish_non_exhaustive()
    }
}

impl Cluster {
    /// The node is on its own until [`LocalNode::connect`] gives it a transport.
    #[must_use]
    pub fn new(config: ClusterConfig, runtimes: Runtimes) -> Arc<Self> {
        let local = LocalNode::new(config, runtimes);
        let blocker = Arc::<LastBlocker>::default();
        let seeds = Seeds::new(local.clone());
        let migration = Migration::new(local.clone(), seeds.clone(), blocker.clone());
        let controllers = Controllers::new(local.clone());
        let contacts = Contacts::new(local.clone());
        let fencer = Fencer::new(local.clone(), contacts.clone(), controllers.clone());
        let members = Members::new(local.clone(), controllers.clone(), fencer.clone());
        let metrics = MetricsExchange::new(local.clone());
        Arc::new(Self {
            raft_peers: RaftPeers::new(local.clone(), migration.clone()),
            address_book: AddressBook::new(local.clone()),
            formation: Formation::new(local.clone(), seeds.clone(), blocker.clone()),
            leader_search: LeaderSearch::new(local.clone(), seeds.clone(), blocker.clone()),
            foreign_seeds: ForeignSeeds::new(local.clone(), seeds.clone(), members.clone()),
            log_report_delay: LogReportDelay::new(contacts.clone(), metrics.clone()),
            exit_watch: ExitWatch::new(local.clone(), contacts.clone()),
            replica_calls: ReplicaCalls::new(local.clone()),
            transaction_calls: ChannelCalls::new(local.clone(), Channel::Transactions),
            share_calls: ChannelCalls::new(local.clone(), Channel::Shares),
            audit: AuditForwarder::new(local.clone()),
            clocks: ClockExchange::new(local.clone()),
            log_offsets: OffsetExchange::new(local.clone()),
            storage_usage: UsageExchange::new(local.clone()),
            health: HealthChecks::new(local.clone(), members.clone()),
            zones: ZoneSurvey::new(local.clone()),
            replica_streams: OnceLock::new(),
            service_streams: OnceLock::new(),
            local,
            blocker,
            seeds,
            migration,
            controllers,
            contacts,
            fencer,
            members,
            metrics,
        })
    }

    /// Sets the handler for the streams of peers' replicas. Only the first one has an effect.
    pub fn serve_replicas(&self, serve: ServeReplicas) {
        drop(self.replica_streams.set(serve));
    }

    /// Sets the handler for the streams of peers' services. Only the first one has an effect.
    pub fn serve_services(&self, serve: ServeServices) {
        drop(self.service_streams.set(serve));
    }
}
