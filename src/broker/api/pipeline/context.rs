//! The state and handles that request handlers share. Background tasks do not use it.

use std::{
    ops::Deref,
    sync::{Arc, OnceLock, atomic::AtomicU64},
    time::Duration,
};

use ottla_access::{
    audit::Audit,
    auth::{Authenticator, Tokens},
    net::ListenerControl,
};
use ottla_channels::{
    share_channel::ShareChannel, share_leader::ShareLeader, txn_channel::TxnChannel,
};
use ottla_cluster::{
    Cluster, Controllers, LeaderError,
    view::{DynamicConfig, Published, RecentlyFenced},
};
use ottla_controller::{ControllerRequest, Request, Requester};
use ottla_coordinators::{coordinator::WriteThrottle, group::Groups};
use ottla_core::{
    base::{Clock, NodeId},
    config::{BrokerConfig, BudgetConfig, NodeConfig, TelemetryConfig},
    protocol::ResponseError,
    security::acl::Authorizer,
    service::RecordValidator,
};
use ottla_limits::budget::{self, Budgets};
use ottla_metadata::{MetadataImage, security::Authorization};
use ottla_observability::{LogLevel, Registry, telemetry::Telemetry};
use ottla_replication::Partitions;
use tokio::time::Instant;

use super::{
    connections::Connections, error::WireError, error_counts::ErrorCounts, throttler::Throttler,
    undecodable::UndecodableLog,
};
use crate::{
    Tiering,
    admin::{
        links::LinkCommands, liveness::OutOfReach, node_report::Host, probes::Probes, relay::Relay,
    },
    records::{
        fetch_session::{FetchSessions, Limits},
        traffic::Traffic,
        validate::{DefaultProduceConfig, ValidationSlots},
    },
    transactions::producers::ProducerIds,
};

/// The parts of a node that requests are answered from.
#[derive(Debug)]
pub struct ContextParts {
    /// The node's file.
    pub node: Arc<NodeConfig>,
    /// Tells the time.
    pub clock: Arc<dyn Clock>,
    /// The image that clients are served from.
    pub published: Published,
    /// The metadata quorum.
    pub quorum: ottla_quorum::Handle<MetadataImage>,
    /// The active controller, wherever it is.
    pub controllers: Controllers,
    /// This node's part in the cluster.
    pub cluster: Arc<Cluster>,
    /// The replicas of this node.
    pub partitions: Arc<Partitions>,
    /// The group coordinator.
    pub groups: Groups,
    /// The ids of fetch sessions are drawn from a generator with this seed.
    pub seed: u64,
    /// The metadata publisher keeps these two up to date.
    pub dynamic_config: DynamicConfig,
    pub recently_fenced: RecentlyFenced,
    pub authenticator: Authenticator,
    pub audit: Audit,
    pub budgets: Budgets,
    pub listeners: ListenerControl,
    pub transactions: TxnChannel,
    pub shares: ShareChannel,
    pub share_leader: Arc<ShareLeader>,
    pub host: Host,
    /// `None` if the node has no object store.
    pub tiering: Option<Tiering>,
    /// `None` if the node shares its process, and so the log, with others, as in tests.
    pub log_level: Option<LogLevel>,
}

/// The state that request handlers share. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Context(Arc<Shared>);

/// See [`Context`].
#[derive(Debug)]
pub struct Shared {
    parts: ContextParts,
    /// Set once the Schema Registry runs on this node.
    pub record_validator: OnceLock<Arc<dyn RecordValidator>>,
    pub relay: Relay,
    pub link_commands: LinkCommands,
    pub telemetry: Arc<Telemetry>,
    authorization: Authorization,
    /// `None` if delegation tokens are disabled.
    pub tokens: Option<Tokens>,
    pub(crate) connections: Connections,
    pub(crate) fetch_sessions: Arc<FetchSessions>,
    pub(crate) producer_ids: ProducerIds,
    pub(crate) out_of_reach: OutOfReach,
    pub(crate) probes: Probes,
    /// The index of the last image whose successor a request awaited in vain.
    pub(crate) stalled_at: AtomicU64,
    pub(crate) undecodable: UndecodableLog,
    pub(crate) validation_slots: ValidationSlots,
    pub(crate) default_produce_config: DefaultProduceConfig,
    pub(crate) throttler: Throttler,
    pub(crate) commit_throttle: WriteThrottle,
    pub(crate) traffic: Traffic,
    pub(crate) error_counts: Arc<ErrorCounts>,
}

impl Deref for Context {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl Deref for Shared {
    type Target = ContextParts;

    fn deref(&self) -> &ContextParts {
        &self.parts
    }
}

impl Context {
    pub fn new(parts: ContextParts) -> Self {
        let slots = parts.dynamic_config.current().max_incremental_fetch_session_cache_slots;
        let memory = budget::memory_limit(&BudgetConfig::resolve(parts.node.layers(&(), &())));
        // At about 150 bytes each, both limits together take at most a twentieth of the memory.
        let partitions = usize::try_from(memory / 4096).unwrap_or(usize::MAX).min(1_000_000);
        let limits = Limits {
            slots: usize::try_from(slots).unwrap_or(0),
            partitions,
            connection_partitions: partitions / 4,
            eviction_ms: 120_000,
        };
        let fetch_sessions = Arc::new(FetchSessions::new(limits, parts.seed));
        let producer_ids = ProducerIds::default();
        let telemetry = TelemetryConfig::resolve(parts.node.layers(&(), &()));
        Self(Arc::new(Shared {
            record_validator: OnceLock::new(),
            relay: Relay::default(),
            link_commands: LinkCommands::default(),
            // Another seed, so that instance ids are independent of fetch session ids.
            telemetry: Arc::new(Telemetry::new(&telemetry, &parts.budgets, !parts.seed)),
            throttler: Throttler::new(&parts.node),
            commit_throttle: WriteThrottle::default(),
            traffic: Traffic::new(),
            error_counts: Arc::default(),
            authorization: Authorization::new(&parts.node),
            tokens: Tokens::new(&parts.node),
            parts,
            connections: Connections::default(),
            fetch_sessions,
            producer_ids,
            out_of_reach: OutOfReach::default(),
            probes: Probes::default(),
            stalled_at: AtomicU64::new(0),
            undecodable: UndecodableLog::default(),
            validation_slots: ValidationSlots::default(),
            default_produce_config: DefaultProduceConfig::default(),
        }))
    }

    /// Adds the metrics of errors, connections and fetch sessions to `registry`.
    pub fn register_metrics(&self, registry: &Registry) {
        self.error_counts.register(registry);
        let connections = self.connections.clone();
        let sessions = Arc::downgrade(&self.fetch_sessions);
        registry.on_render(Box::new(move |render| {
            connections.render(render);
            if let Some(sessions) = sessions.upgrade() {
                sessions.render(render);
            }
        }));
    }

    /// `None` if the node has no object store.
    pub(crate) fn tiering(&self) -> Option<&Tiering> {
        self.tiering.as_ref()
    }

    /// Returns a weak reference, as a function that upgrades it.
    pub(crate) fn weakly(&self) -> impl Fn() -> Option<Self> + Send + Sync + use<> {
        let shared = Arc::downgrade(&self.0);
        move || shared.upgrade().map(Self)
    }

    /// This node.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.node.node_id
    }

    /// Whether no broker can be a coordinator. Metadata still lists the brokers then, so a client
    /// would take their empty lists of groups or transactions for complete.
    pub(crate) fn are_all_brokers_fenced(&self) -> bool {
        self.image().brokers().all(|broker| broker.fenced)
    }

    /// The image that this answer is made from.
    #[must_use]
    pub fn image(&self) -> Arc<MetadataImage> {
        self.published.image()
    }

    /// `None` if every operation is allowed.
    pub fn authorizer(&self) -> Option<&Authorizer> {
        self.authorization.authorizer(|| self.image())
    }

    /// The settings of this broker that are in force.
    #[must_use]
    pub fn broker_config(&self) -> Arc<BrokerConfig> {
        self.dynamic_config.current()
    }

    /// Has the controller decide a request, and waits until this node has applied the decision.
    /// `requester` is `None` for the node's own requests.
    pub(crate) async fn call_controller<Q: ControllerRequest>(
        &self,
        request: Q,
        requester: Option<Requester>,
        timeout_ms: i32,
    ) -> Result<Q::Response, WireError> {
        let request = requester.into_iter().fold(request.into_request(), Request::on_behalf_of);
        let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
        let deadline = Instant::now() + timeout;
        let id = Some(self.controllers.new_id());
        let answer = self.controllers.request(request, id, deadline).await;
        let (response, index) = answer.map_err(|error| {
            let code = match error {
                LeaderError::NoLeader | LeaderError::NoCluster => ResponseError::NotController,
                LeaderError::Unknown => ResponseError::RequestTimedOut,
            };
            WireError::new(code, error.to_string())
        })?;
        // Too late is no failure: the change has happened, and is about to be seen here.
        let _ = tokio::time::timeout_at(deadline, self.follows(index)).await;
        Q::from_response(response).ok_or_else(|| ResponseError::UnknownServerError.into())
    }

    /// Waits until clients are served from all that this node has applied up to the entry at
    /// `index`.
    pub async fn follows(&self, index: u64) {
        self.published.catch_up(&self.quorum, index).await;
    }
}
