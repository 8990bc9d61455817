//! What a node offers to a service.

use std::{fmt, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::Instant,
};

use super::{RecordValidator, Reservation, ServiceBudget};
use crate::{
    base::{Blocking, Clock, ClusterId, NodeId, Offset},
    http::{Caller, Credentials, Event, HttpError, LoginError, Policy},
    security::{CallerIdentity, LoginFactors, Operation, Principal, Resource, ResourceType},
};

/// A service that runs inside a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceName {
    Registry,
    /// The web console. It has no state, so it reserves nothing and has no rights of its own.
    Console,
    /// Cluster links. Their state is in the metadata. The service may describe topics and groups,
    /// and commit offsets for the partitions of mirror topics.
    Links,
}

impl ServiceName {
    pub const ALL: [Self; 3] = [Self::Registry, Self::Console, Self::Links];
    /// The services with a state topic, a group and a transactional ID.
    const STATEFUL: [Self; 1] = [Self::Registry];

    /// The name in messages between nodes.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Registry => "registry",
            Self::Console => "console",
            Self::Links => "links",
        }
    }

    /// The service whose state topic, group or transactional ID has the name of `resource`.
    #[must_use]
    pub fn user_of(resource: Resource<'_>) -> Option<Self> {
        Self::STATEFUL.into_iter().find(|service| match resource.kind {
            ResourceType::Topic => resource.name == service.state_topic(),
            ResourceType::Group | ResourceType::TransactionalId => {
                resource.name == service.coordination_id()
            }
            _ => false,
        })
    }

    /// The name of the service's principal. If it has state, also its group and transactional ID.
    #[must_use]
    pub const fn coordination_id(self) -> &'static str {
        match self {
            Self::Registry => "_ottla-registry",
            Self::Console => "_ottla-console",
            Self::Links => "_ottla-links",
        }
    }

    /// The topic that holds the service's state. Empty, which is no topic's name, if it has none.
    #[must_use]
    pub const fn state_topic(self) -> &'static str {
        match self {
            Self::Registry => "_schemas",
            Self::Console | Self::Links => "",
        }
    }
}

/// The last event that may have dropped records of a state topic: a restore, a quorum recovery, a
/// link's cutover, or a deletion of the topic or of its first records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// No two events have the same name.
    pub name: String,
    /// How often a topic with the state topic's name was deleted.
    pub deletions: u32,
}

/// The identity of a connection that a service opens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Actor {
    /// The service. It may use its state topic, group and transactional ID. Only
    /// [`ServiceName::Links`] has other rights.
    Service,
    /// A caller that the service authenticated. Its ACLs, quotas and audit events apply.
    Caller(Caller),
}

/// A byte stream that carries the Kafka protocol.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Duplex for T {}

/// Why a request to the cluster failed. Every case is temporary.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    #[error("cannot reach the metadata quorum")]
    NoQuorum,
    /// The request may have been handled.
    #[error("node {0} did not respond")]
    NoResponse(NodeId),
    /// The request was not handled.
    #[error("node {0} does not run this service")]
    NotServed(NodeId),
}

/// A running service.
pub trait Service: Send + Sync + 'static {
    /// Handles a [`Host::call`] from another node, in bounded time.
    fn handle_call(&self, request: Bytes) -> BoxFuture<'_, Bytes>;

    /// Finishes in-flight work. The node calls it before its controlled shutdown.
    fn stop(&self) -> BoxFuture<'_, ()>;
}

/// The node that runs a service. Each service has its own instance.
pub trait Host: fmt::Debug + Send + Sync + 'static {
    fn node_id(&self) -> NodeId;

    fn cluster_id(&self) -> ClusterId;

    fn clock(&self) -> &dyn Clock;

    /// Threads for parsing and other long computations, apart from those of the logs.
    fn blocking(&self) -> &Blocking;

    /// Random bits, which a simulation derives from its seed.
    fn random(&self) -> u64;

    /// Bootstrap servers for [`Self::connect`], as `host:port`.
    fn bootstrap_servers(&self) -> Vec<String>;

    /// Opens a Kafka connection to the broker with this address. The connection is authenticated
    /// as `actor`, so it needs neither TLS nor SASL.
    fn connect<'a>(
        &'a self,
        actor: &'a Actor,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>>;

    /// Waits until this node serves all metadata that was committed before the call. Returns the
    /// leader of the state topic's only partition, or `None` if it is missing or leaderless.
    fn state_topic_leader(
        &self,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Option<NodeId>, HostError>>;

    /// The cluster link that mirrors the state topic, until its promotion starts. The topic is
    /// read-only meanwhile. The result is current after [`Self::state_topic_leader`].
    fn state_topic_link(&self) -> Option<String> {
        None
    }

    /// The origin of the state topic, whose log starts at `log_start_offset`. `None` if it has lost
    /// nothing. The result is current after [`Self::state_topic_leader`].
    fn state_topic_origin(&self, _log_start_offset: Offset) -> Option<Origin> {
        None
    }

    /// Sends a request of at most 16 MiB to the same service on another node.
    fn call(
        &self,
        node: NodeId,
        request: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Bytes, HostError>>;

    /// What the service's HTTP listener currently requires of callers.
    fn policy(&self) -> Result<Policy, HttpError>;

    /// See [`Guard::serves_host`](crate::http::Guard::serves_host).
    fn serves_host(&self, _name: &str) -> bool {
        true
    }

    /// Which logins count only together with another.
    fn login_factors(&self) -> LoginFactors {
        LoginFactors::default()
    }

    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
    ) -> BoxFuture<'a, Result<CallerIdentity, LoginError>>;

    /// A value that changes whenever the user's stored password is set, even to an earlier one.
    fn password_version(&self, _user: &str) -> Vec<u8> {
        Vec::new()
    }

    /// Checks a right and audits a denial. The error names the right. Its status is 403, or 401 for
    /// an anonymous caller.
    fn authorize(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), HttpError>;

    /// Checks a right without an audit event, for filtering a list.
    fn is_allowed(&self, caller: &Caller, operation: Operation, resource: Resource<'_>) -> bool;

    /// Records an event of the HTTP layer. Must not block.
    fn audit(&self, event: Event);

    /// Samples this node within about a second. `None` if the host has no broker, or has stopped.
    fn sample(&self) -> BoxFuture<'_, Option<super::NodeSample>> {
        Box::pin(async { None })
    }

    /// `None` if the host has no broker, or has stopped.
    fn cluster_counts(&self) -> Option<super::ClusterCounts> {
        None
    }

    /// The topics that have a replica on this node, ordered by id. It checks no rights.
    fn topic_samples(&self) -> Vec<super::TopicSample> {
        Vec::new()
    }

    /// The partitions that this node has loaded for a share group. It checks no rights. `None` if the
    /// host has no broker, or has stopped.
    fn share_samples(&self, _group: &str) -> Option<Vec<super::ShareSample>> {
        None
    }

    /// From the log start offset to the high watermark, if this node has an in-sync replica or
    /// received the offsets for its last sample.
    fn readable_offsets(&self, _topic: &str, _partition: i32) -> Option<std::ops::Range<i64>> {
        None
    }

    /// The memory that the whole node may use.
    fn memory_limit_bytes(&self) -> usize {
        usize::MAX
    }

    /// An empty reservation for `object`, which the log names if it is rejected. `None` if the host
    /// has no budgets.
    fn reserve(
        &self,
        _budget: ServiceBudget,
        _principal: Option<&Principal>,
        _object: &str,
    ) -> Option<Box<dyn Reservation>> {
        None
    }

    /// How long the response to a failed login is delayed.
    fn failure_delay(&self) -> Duration;

    /// Sets the validator of produced records. Only the first call has an effect. A host that serves
    /// no producers ignores it.
    fn set_record_validator(&self, _validator: Arc<dyn RecordValidator>) {}
}
