//! The node's implementation of [`Host`].
//!
//! A service starts after the node has caught up with the quorum, so its users and ACLs are those of
//! the client listeners.

use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{Arc, Weak},
    time::Duration,
};

use axum::http::StatusCode;
use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_access::audit::{denial_detail, truncate};
use ottla_cluster::{reports::log_offsets::OffsetRanges, view::Published};
use ottla_core::{
    base::{Blocking, Clock, ClusterId, NodeId, Offset, PartitionIndex, host_port},
    config::{BudgetConfig, NodeConfig},
    http::{Caller, Credentials, Event, Guard as _, HttpError, LoginError, Outcome, Policy},
    link::Phase,
    security::{
        CallerIdentity, LoginFactors, Operation, Principal, Resource, acl::Decision,
        scram::ScramHash,
    },
    service::{
        Actor, Duplex, Host, HostError, Origin, RecordValidator, Reservation, ServiceBudget,
        ServiceName,
    },
};
use ottla_limits::budget::{Budgets, memory_limit};
use ottla_metadata::Broker;
use ottla_transport::StreamClass;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};

use super::{
    ListenerExposure, Services, listener_of, reservation::BudgetReservation, streams::Dialer,
};
use crate::endpoint::{Availability, NodeGuard};

/// The bootstrap address, which stays valid if the broker's listeners change.
const LOCAL_HOST: &str = "local-broker.invalid";
const LOCAL_PORT: u16 = 9092;
/// What one direction of a connection to the local broker may buffer.
const LOCAL_BUFFER_BYTES: usize = 256 << 10;
/// The same for a caller's connection. These are many, and a buffer never shrinks.
const CALLER_BUFFER_BYTES: usize = 16 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The most threads of a service's pool.
const THREADS_MAX: usize = 8;

/// Each purpose has its own limit, so that callers cannot displace the service's own traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    OwnConnection,
    CallerConnection,
    Call,
}

impl Purpose {
    /// The most streams to one node. Their sum fits the transport's service lane.
    const fn limit(self) -> usize {
        match self {
            Self::OwnConnection | Self::Call => 64,
            Self::CallerConnection => 896,
        }
    }
}

pub(super) struct NodeHost {
    name: ServiceName,
    services: Weak<Services>,
    config: Arc<NodeConfig>,
    clock: Arc<dyn Clock>,
    blocking: Blocking,
    budgets: Budgets,
    rng: Mutex<StdRng>,
    published: Published,
    quorum: ottla_quorum::Handle,
    /// `None` if the node has no cluster listener.
    dialer: Option<Dialer>,
    slots: Mutex<BTreeMap<(NodeId, Purpose), Arc<Semaphore>>>,
    guard: NodeGuard,
    availability: Availability,
    /// The policy under the image with this applied index.
    policy: Mutex<Option<(u64, Policy)>>,
    /// The log offsets that the controller relayed for the last sample.
    relayed_offsets: Mutex<OffsetRanges>,
}

impl NodeHost {
    pub(super) fn new(
        services: &Arc<Services>,
        name: ServiceName,
        ListenerExposure { exposes_credentials, availability }: ListenerExposure,
    ) -> Self {
        let context = &services.context;
        let (config, security) = (Arc::clone(&context.node), services.security.clone());
        let threads = services.blocking.parallelism().clamp(2, THREADS_MAX);
        let transport = context.cluster.local.transport().cloned();
        Self {
            name,
            services: Arc::downgrade(services),
            clock: Arc::clone(&context.clock),
            blocking: services.blocking.sibling(&format!("ottla-{}", name.as_str()), threads),
            budgets: context.budgets.clone(),
            rng: Mutex::new(StdRng::seed_from_u64(services.seed ^ name as u64)),
            published: context.published.clone(),
            quorum: context.quorum.clone(),
            dialer: transport.map(|transport| Dialer { service: name, transport }),
            slots: Mutex::default(),
            guard: NodeGuard::new(
                listener_of(name),
                Arc::clone(&config),
                security,
                exposes_credentials,
            ),
            availability,
            policy: Mutex::default(),
            relayed_offsets: Mutex::default(),
            config,
        }
    }

    fn slots(&self, node: NodeId, purpose: Purpose) -> Arc<Semaphore> {
        let new = || Arc::new(Semaphore::new(purpose.limit()));
        Arc::clone(self.slots.lock().entry((node, purpose)).or_insert_with(new))
    }

    /// The broker that responses to the service list under this address.
    fn broker_at(&self, host: &str, port: u16) -> io::Result<NodeId> {
        if (host, port) == (LOCAL_HOST, LOCAL_PORT) {
            return Ok(self.node_id());
        }
        let is_at = |broker: &&Arc<Broker>| {
            let endpoint = broker.endpoint(listener_of(self.name).name);
            endpoint.is_some_and(|at| at.host == host && at.port == u32::from(port))
        };
        // A fenced broker may have been replaced at the same address.
        let image = self.published.image();
        let found = image.brokers().filter(is_at).min_by_key(|broker| broker.fenced);
        found.map(|broker| broker.id).ok_or_else(|| {
            let message = format!("no broker is registered at {}", host_port(host, port));
            io::Error::new(io::ErrorKind::NotFound, message)
        })
    }

    fn dialer(&self) -> io::Result<&Dialer> {
        self.dialer.as_ref().ok_or_else(|| io::Error::other("this node has no cluster listener"))
    }

    async fn connect_to(&self, node: NodeId, actor: &Actor) -> io::Result<Box<dyn Duplex>> {
        let purpose = match actor {
            Actor::Service => Purpose::OwnConnection,
            Actor::Caller(_) => Purpose::CallerConnection,
        };
        let slot = self.slots(node, purpose).try_acquire_owned().map_err(|_| {
            let limit = purpose.limit();
            io::Error::other(format!("{limit} connections to node {node} are open; retry later"))
        })?;
        if node != self.node_id() {
            let (class, deadline) =
                (StreamClass::ServiceConnection, Instant::now() + CONNECT_TIMEOUT);
            let opened = self.dialer()?.open(node, class, actor, deadline).await;
            return Ok(Box::new(opened.map_err(io::Error::other)?.into_byte_stream(slot)));
        }
        let services = self.services.upgrade().ok_or(io::ErrorKind::ConnectionRefused)?;
        let buffer_bytes = match actor {
            Actor::Service => LOCAL_BUFFER_BYTES,
            Actor::Caller(_) => CALLER_BUFFER_BYTES,
        };
        let (client, server) = tokio::io::duplex(buffer_bytes);
        let connection = services.serve(self.name, actor.clone(), server);
        services.spawn(async move {
            connection.await;
            drop(slot);
        });
        Ok(Box::new(client))
    }
}

impl Host for NodeHost {
    fn node_id(&self) -> NodeId {
        self.config.node_id
    }

    fn cluster_id(&self) -> ClusterId {
        self.quorum.status().identity.cluster_id
    }

    fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    fn blocking(&self) -> &Blocking {
        &self.blocking
    }

    fn random(&self) -> u64 {
        self.rng.lock().random()
    }

    fn bootstrap_servers(&self) -> Vec<String> {
        vec![host_port(LOCAL_HOST, LOCAL_PORT)]
    }

    fn connect<'a>(
        &'a self,
        actor: &'a Actor,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        Box::pin(async move { self.connect_to(self.broker_at(host, port)?, actor).await })
    }

    fn state_topic_leader(
        &self,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Option<NodeId>, HostError>> {
        let read = async {
            let index = self.quorum.read_index().await.ok()?;
            self.published.catch_up(&self.quorum, index).await;
            Some(self.published.image())
        };
        Box::pin(async move {
            let image =
                timeout_at(deadline, read).await.ok().flatten().ok_or(HostError::NoQuorum)?;
            let topic = image.topic_by_name(self.name.state_topic());
            Ok(topic.and_then(|topic| topic.partition(PartitionIndex(0))?.leader))
        })
    }

    fn state_topic_link(&self) -> Option<String> {
        let image = self.published.image();
        let topic = image.topic_by_name(self.name.state_topic())?;
        let (mirror, phase) = image.read_only_mirror(topic.id, PartitionIndex(0))?;
        let link = image.links().links.get(&mirror.link).filter(|_| phase == Phase::Copying)?;
        Some(link.spec.name.clone())
    }

    fn state_topic_origin(&self, log_start_offset: Offset) -> Option<Origin> {
        let image = self.published.image();
        let topic = image.topic_by_name(self.name.state_topic())?;
        let mirror = image.links().mirrors.get(&topic.id);
        let cutover = match mirror.and_then(|mirror| mirror.partitions.first()).map(|it| it.phase) {
            Some(Phase::Writable { writable_epoch, .. }) => Some(writable_epoch.0),
            _ => None,
        };
        let (generation, deletions) = (image.remote_generation(), image.schemas_deletions());
        // Compaction leaves the log start offset at 0.
        let has_event =
            cutover.is_some() || generation > 1 || deletions > 0 || log_start_offset > Offset::ZERO;
        let cutover = cutover.unwrap_or(-1);
        let name = format!("{} {generation} {cutover} {deletions} {log_start_offset}", topic.id);
        (has_event && image.skips_schema_ids()).then_some(Origin { name, deletions })
    }

    fn call(
        &self,
        node: NodeId,
        request: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Bytes, HostError>> {
        let call = async move {
            if node == self.node_id() {
                let running = |all: Arc<Services>| all.running.lock().get(&self.name).cloned();
                let service = self.services.upgrade().and_then(running);
                return Ok(service.ok_or(HostError::NotServed(node))?.handle_call(request).await);
            }
            let dialer = self.dialer().map_err(|_| HostError::NotServed(node))?;
            let _slot = self.slots(node, Purpose::Call).acquire_owned().await;
            dialer.call(node, request, deadline).await
        };
        Box::pin(async move {
            timeout_at(deadline, call).await.unwrap_or(Err(HostError::NoResponse(node)))
        })
    }

    /// Stricter than the operator endpoint's, because a caller's connections reach every broker.
    fn policy(&self) -> Result<Policy, HttpError> {
        let image = self.quorum.image();
        let known = self.policy.lock().filter(|(index, _)| *index == image.applied_index());
        if let Some((_, policy)) = known {
            return Ok(policy);
        }
        let policy = if image.has_secured_listener() {
            Policy::Authenticated
        } else {
            self.guard.current_policy()
        };
        // The last secured listener may have been removed since the endpoint admitted the request.
        self.availability.check(|| policy)?;
        if policy == Policy::Authenticated {
            self.guard.warn_of_plaintext();
        }
        *self.policy.lock() = Some((image.applied_index(), policy));
        Ok(policy)
    }

    fn serves_host(&self, name: &str) -> bool {
        self.guard.serves_host(name)
    }

    fn login_factors(&self) -> LoginFactors {
        self.guard.login_factors()
    }

    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
    ) -> BoxFuture<'a, Result<CallerIdentity, LoginError>> {
        Box::pin(self.guard.authenticate(credentials))
    }

    /// Clients choose a new salt for each change.
    fn password_version(&self, user: &str) -> Vec<u8> {
        let image = self.quorum.image();
        let stored = ScramHash::ALL.map(|hash| image.scram_credential(user, hash));
        stored.into_iter().flatten().flat_map(|one| one.salt.iter().copied()).collect()
    }

    fn authorize(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), HttpError> {
        let image = self.published.image();
        let decision = self.guard.decide(&image, caller, operation, resource);
        let Some(denial) = decision.filter(|decision| !decision.is_allowed()) else {
            return Ok(());
        };
        let is_browsing = self.name == ServiceName::Console
            && (operation, resource) == (Operation::Read, Resource::topic(resource.name));
        let masked = is_browsing.then(|| self.guard.masked_denial(&image, caller, resource.name));
        let denial = masked.flatten().unwrap_or(denial);
        let principal = &caller.principal;
        let event = Event {
            outcome: Outcome::Denied,
            principal: Some(principal.clone()),
            address: caller.address,
            action: "HTTP".to_owned(),
            detail: denial_detail(operation, Some(&denial)),
        };
        let kind = resource.kind.name().to_ascii_lowercase();
        self.guard.record(event, format!("{kind}:{}", truncate(resource.name)));
        // Many clients send their credentials only after a 401.
        let is_anonymous = *principal == Principal::anonymous();
        let status = if is_anonymous { StatusCode::UNAUTHORIZED } else { StatusCode::FORBIDDEN };
        let message = if let Decision::Acl { acl, .. } = &denial {
            let via = denial.via_text().map(|via| format!(" through {via}")).unwrap_or_default();
            let denied = acl.operation;
            format!("{principal} is denied {operation} on {resource} by a DENY of {denied}{via}")
        } else {
            format!("{principal} needs an ACL for {operation} on {resource}")
        };
        Err(HttpError::new(status, message))
    }

    fn is_allowed(&self, caller: &Caller, operation: Operation, resource: Resource<'_>) -> bool {
        let image = self.published.image();
        self.guard.decide(&image, caller, operation, resource).is_none_or(|it| it.is_allowed())
    }

    fn audit(&self, event: Event) {
        self.guard.record(event, format!("service:{}", self.name.as_str()));
    }

    fn sample(&self) -> BoxFuture<'_, Option<ottla_core::service::NodeSample>> {
        Box::pin(async {
            let services = self.services.upgrade()?;
            let (sample, relayed) = super::sample::node(&services.context, &services.metrics).await;
            *self.relayed_offsets.lock() = relayed;
            Some(sample)
        })
    }

    fn cluster_counts(&self) -> Option<ottla_core::service::ClusterCounts> {
        Some(super::sample::cluster(&self.services.upgrade()?.context))
    }

    fn topic_samples(&self) -> Vec<ottla_core::service::TopicSample> {
        let Some(services) = self.services.upgrade() else { return Vec::new() };
        let samples = services.context.partitions.topic_samples(&self.published.image());
        samples.into_iter().map(|(sample, _)| sample).collect()
    }

    fn share_samples(&self, group: &str) -> Option<Vec<ottla_core::service::ShareSample>> {
        Some(self.services.upgrade()?.context.share_leader.samples(group))
    }

    /// Also returns the offsets that were relayed for the last sample, so that the service needs no
    /// connection to their leaders.
    fn readable_offsets(&self, topic: &str, partition: i32) -> Option<std::ops::Range<i64>> {
        let services = self.services.upgrade()?;
        let relayed = self.relayed_offsets.lock();
        super::sample::readable_offsets(&services.context, &relayed, topic, partition)
    }

    fn memory_limit_bytes(&self) -> usize {
        let limit = memory_limit(&BudgetConfig::resolve(self.config.layers(&(), &())));
        usize::try_from(limit).unwrap_or(usize::MAX)
    }

    fn reserve(
        &self,
        budget: ServiceBudget,
        principal: Option<&Principal>,
        object: &str,
    ) -> Option<Box<dyn Reservation>> {
        Some(Box::new(BudgetReservation::new(&self.budgets, budget, principal, object)))
    }

    fn failure_delay(&self) -> Duration {
        self.guard.failure_delay()
    }

    fn set_record_validator(&self, validator: Arc<dyn RecordValidator>) {
        if let Some(services) = self.services.upgrade() {
            services.context.record_validator.get_or_init(|| validator);
        }
    }
}

impl fmt::Debug for NodeHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHost").field("name", &self.name).finish_non_exhaustive()
    }
}
