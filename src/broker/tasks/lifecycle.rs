//! This node as a broker of the cluster: registration and heartbeats.
//!
//! Heartbeats run on the control runtime. They must not take a partition's lock or wait for a log
//! directory.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use kafka_protocol::messages::{
    BrokerHeartbeatRequest, BrokerRegistrationRequest,
    broker_registration_request::{Feature, Listener as RegisteredListener},
};
use ottla_cluster::{
    Controllers, EXIT_WATCH_FEATURE, LeaderError,
    view::{DynamicConfig, Published},
};
use ottla_controller::{AddressConflict, Request, Response};
use ottla_core::{
    base::{BrokerEpoch, DirectoryId, Runtimes},
    config::{Address, SecurityProtocol},
    protocol::{ResponseError, StrBytes, tags},
};
use ottla_metadata::{Broker, CLUSTER_LISTENER, MetadataImage, Release, features};
use ottla_observability::Readiness;
use ottla_quorum::Handle;
use ottla_replication::Partitions;
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tracing::{error, info, warn};
use uuid::Uuid;

use super::watchdog::Stuck;

/// The readiness check that passes once the controller has registered and unfenced this broker.
pub const REGISTRATION: &str = "registration";

/// How long the controller may take for one answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The controller does not take this node.
#[derive(Debug, thiserror::Error)]
pub enum RegistrationError {
    /// It said why.
    #[error("the controller rejected this broker: {}", remedy(*.0))]
    Refused(ResponseError),
    /// It does not answer.
    #[error("the controller does not respond")]
    Unanswered(#[from] LeaderError),
}

/// What a refusal means, and what to do about it.
fn remedy(refusal: ResponseError) -> String {
    match refusal {
        ResponseError::UnsupportedVersion => {
            "the cluster was upgraded to a feature level that this release does not support: run a \
             newer release"
                .to_owned()
        }
        ResponseError::DuplicateBrokerRegistration => {
            "another process is running with the same node.id: stop it, or give this node a unique \
             id"
            .to_owned()
        }
        ResponseError::InvalidRegistration => {
            "it has no listener or no log directory, or it is controller-only and was just \
             assigned a replica: start it again for details"
                .to_owned()
        }
        other => other.to_string(),
    }
}

/// Where clients reach this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub(crate) name: String,
    pub host: String,
    pub port: u16,
    pub(crate) protocol: SecurityProtocol,
}

/// Whether `broker` is registered with exactly these client endpoints.
fn has_endpoints(broker: &Broker, endpoints: &[Endpoint]) -> bool {
    let registered = broker.endpoints.iter().filter(|one| one.name != CLUSTER_LISTENER);
    let registered = registered.map(|one| (&one.name, &one.host, one.port, one.security_protocol));
    registered.eq(endpoints
        .iter()
        .map(|one| (&one.name, &one.host, u32::from(one.port), i32::from(one.protocol.wire()))))
}

/// Whether a clean shutdown in `epoch` ended the registration `known`. A restored backup has an
/// earlier epoch, and a recovered quorum may not know the latest one.
fn is_last_shutdown(epoch: BrokerEpoch, known: &Broker) -> bool {
    epoch >= known.epoch || (epoch.0 < 0 && !records_clean_epoch(known))
}

/// Whether the release that made this registration stores the epoch of a clean shutdown.
fn records_clean_epoch(node: &Broker) -> bool {
    const FIRST_LEVEL: i32 = 4;
    !node.features.iter().any(|feature| {
        feature.name == features::METADATA_VERSION && feature.max_supported_version < FIRST_LEVEL
    })
}

/// What this node tells the cluster of itself.
#[derive(Debug, Clone)]
pub struct Registration {
    /// They change with the listeners.
    pub endpoints: watch::Receiver<Vec<Endpoint>>,
    /// Where other nodes reach this one; none for a node that is alone.
    pub cluster: Option<Address>,
    pub directories: Vec<DirectoryId>,
    pub incarnation: Uuid,
    /// Whether the node accepts TCP connections on its cluster port.
    pub has_exit_watch: bool,
    /// The broker epoch in which all its logs were closed cleanly, if they are still complete.
    pub clean_epoch: Option<BrokerEpoch>,
    pub release: Release,
}

/// How long a refusal may last that time may cure.
const REGISTRATION_MAX: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(200);
/// The minimum interval between amendments of the registration.
const AMEND_PAUSE: Duration = Duration::from_secs(1);

/// How long the controller may take to relieve a node that stops, with a change of controllers. Docker
/// kills after ten seconds.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(7);
/// The interval between heartbeats during controlled shutdown. The broker keeps leading for one
/// interval, then redirects producers for at least one more before it closes their connections.
const STEP: Duration = Duration::from_millis(30);

/// How long a heartbeat may take before this node assumes that others lead its partitions. See
/// [`Lifecycle::silence_limit`].
const SILENCE: Duration = Duration::from_secs(2);

/// How long a received metadata entry may stay unapplied before an extra heartbeat checks whether
/// this node has been fenced.
const APPLY_STALL: Duration = Duration::from_millis(500);

/// Registers the broker, renews its lease and performs its controlled shutdown.
#[derive(Clone)]
pub struct Lifecycle {
    pub config: DynamicConfig,
    pub published: Published,
    pub partitions: Arc<Partitions>,
    pub quorum: Handle,
    pub controllers: Controllers,
    pub runtimes: Runtimes,
    pub stuck: watch::Receiver<Stuck>,
    /// The metadata index of the latest response which showed that this broker leads nothing.
    pub fenced_at: watch::Sender<u64>,
}

impl Lifecycle {
    /// Registers this node after its start, retrying for as long as no controller responds.
    ///
    /// # Errors
    /// If the controller rejects the registration.
    pub async fn register_at_startup(
        &self,
        registration: &Registration,
        readiness: &Readiness,
    ) -> Result<BrokerEpoch, RegistrationError> {
        let started = Instant::now();
        let mut logged = None;
        loop {
            match self.register(registration).await {
                // An earlier process of this node lives until its lease ends, for all that is known.
                Err(RegistrationError::Refused(
                    error @ ResponseError::DuplicateBrokerRegistration,
                )) if started.elapsed() < REGISTRATION_MAX => {
                    let why = format!(
                        "a previous incarnation of this broker is still registered with the \
                             controller ({error})"
                    );
                    readiness.set(REGISTRATION, Err(why));
                }
                // The response has no message, so this node finds the cause in its own metadata.
                Err(RegistrationError::Refused(ResponseError::BrokerNotAvailable)) => {
                    let request = self.registration_request(registration);
                    let conflict =
                        AddressConflict::find(&self.quorum.image(), &request, Broker::is_active);
                    let why = match &conflict {
                        Some(conflict) => conflict.to_string(),
                        // This ends when their leases expire, at the latest.
                        None => "the controller is checking whether other brokers have crashed too"
                            .to_owned(),
                    };
                    if conflict.is_some() && conflict != logged {
                        error!("the controller rejects this broker, because {why}");
                        logged = conflict;
                    }
                    readiness.set(REGISTRATION, Err(why));
                }
                Err(RegistrationError::Unanswered(error)) => {
                    readiness.set(REGISTRATION, Err(error.to_string()));
                }
                outcome => return outcome,
            }
            time::sleep(PAUSE).await;
        }
    }

    /// Registers this node and waits until it is unfenced: from then on it may lead.
    pub(crate) async fn register(
        &self,
        registration: &Registration,
    ) -> Result<BrokerEpoch, RegistrationError> {
        let request = Request::BrokerRegistration(self.registration_request(registration));
        let (response, index) = self.call_controller(request).await?;
        let Response::BrokerRegistration(response) = response else {
            return Err(RegistrationError::Refused(ResponseError::UnknownServerError));
        };
        if let Some(error) = ResponseError::try_from_code(response.error_code) {
            return Err(RegistrationError::Refused(error));
        }
        let epoch = BrokerEpoch(response.broker_epoch);
        self.published.catch_up(&self.quorum, index).await;
        loop {
            self.published.catch_up(&self.quorum, self.quorum.applied_index()).await;
            if !self.beat_and_follow(epoch, false).await? {
                break;
            }
            time::sleep(Duration::from_millis(10)).await;
        }
        info!(%epoch, "registered as a broker");
        Ok(epoch)
    }

    /// Registers a node that the controller does not know any more. One that the quorum does not know
    /// either would never learn what comes of it.
    async fn register_again(
        &self,
        registration: &Registration,
    ) -> Result<BrokerEpoch, RegistrationError> {
        match time::timeout(REQUEST_TIMEOUT, self.quorum.read_index()).await {
            Ok(Ok(_)) => self.register(registration).await,
            _ => Err(LeaderError::NoLeader.into()),
        }
    }

    /// Amends the registration whenever its endpoints are outdated, until the task is aborted.
    pub async fn amend_registration(self, registration: Registration) {
        let (node, mut endpoints) = (self.config.node_id(), registration.endpoints.clone());
        loop {
            let wanted = endpoints.borrow_and_update().clone();
            let is_stale = |image: &MetadataImage| {
                image.broker(node).is_some_and(|own| {
                    own.incarnation_id == registration.incarnation && !has_endpoints(own, &wanted)
                })
            };
            tokio::select! {
                biased;
                changed = endpoints.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
                () = self.published.wait_until(is_stale) => {}
            }
            let request = Request::BrokerRegistration(self.registration_request(&registration));
            if let Err(error) = self.call_controller(request).await {
                warn!(%error, "cannot register the changed listeners; retrying");
            }
            time::sleep(AMEND_PAUSE).await;
        }
    }

    fn registration_request(&self, registration: &Registration) -> BrokerRegistrationRequest {
        let image = self.quorum.image();
        let node = self.config.node_id();
        let cluster = registration.cluster.iter().map(|address| {
            RegisteredListener::default()
                .with_name(StrBytes::from_static_str(CLUSTER_LISTENER))
                .with_host(StrBytes::from_string(address.host.clone()))
                .with_port(address.port)
                .with_security_protocol(SecurityProtocol::Ssl.wire())
        });
        let endpoints = registration.endpoints.borrow();
        let listeners = endpoints.iter().map(|endpoint| {
            RegisteredListener::default()
                .with_name(StrBytes::from_string(endpoint.name.clone()))
                .with_host(StrBytes::from_string(endpoint.host.clone()))
                .with_port(endpoint.port)
                .with_security_protocol(endpoint.protocol.wire())
        });
        // A disk that returns may have been closed cleanly, but by an earlier incarnation.
        let has_same_disks = |known: &Broker| {
            known.directories.iter().all(|id| registration.directories.contains(id))
        };
        let known = image.broker(node).filter(|known| {
            registration.clean_epoch.is_some_and(|epoch| is_last_shutdown(epoch, known))
                && has_same_disks(known)
        });
        let cluster_id = image.cluster_id().map(|id| id.to_string()).unwrap_or_default();
        let mut features = registration.release.registered();
        features.extend(ottla_metadata::services::service_features(self.config.node()));
        features.extend(ottla_metadata::roles::roles_feature(self.config.node().roles()));
        features.extend(ottla_metadata::security::security_features(self.config.node()));
        features.push(ottla_metadata::deletion::deletion_feature(self.config.node()));
        if registration.has_exit_watch {
            let name = StrBytes::from_static_str(EXIT_WATCH_FEATURE);
            features.push(Feature::default().with_name(name).with_max_supported_version(1));
        }
        // The start has rejected invalid settings.
        let remote =
            ottla_core::config::RemoteStoreConfig::resolve(self.config.node().layers(&(), &()));
        if let Ok(Some(store)) = ottla_tiering::bucket::Store::from_config(&remote) {
            features.push(ottla_metadata::remote::store_feature(&store.fingerprint()));
        }
        BrokerRegistrationRequest::default()
            .with_broker_id(node.wire().into())
            .with_cluster_id(StrBytes::from_string(cluster_id))
            .with_incarnation_id(registration.incarnation)
            .with_listeners(listeners.chain(cluster).collect())
            .with_features(features)
            .with_rack(self.config.node().rack.clone().map(StrBytes::from_string))
            .with_log_dirs(registration.directories.iter().map(|id| id.0).collect())
            .with_previous_broker_epoch(known.map_or(-1, |broker| broker.epoch.0))
    }

    /// One heartbeat. Returns whether this node is fenced, once it follows all that this brought, such as
    /// leaderships.
    async fn beat_and_follow(
        &self,
        epoch: BrokerEpoch,
        want_shut_down: bool,
    ) -> Result<bool, RegistrationError> {
        let (is_fenced, index) = self.beat(epoch, want_shut_down).await?;
        self.published.catch_up(&self.quorum, index).await;
        Ok(is_fenced)
    }

    /// One heartbeat. Returns whether this node is fenced, as of the entry at an index.
    async fn beat(
        &self,
        epoch: BrokerEpoch,
        want_shut_down: bool,
    ) -> Result<(bool, u64), RegistrationError> {
        let directories = self.partitions.directories();
        let offline = directories.iter().filter(|directory| directory.failure().is_some());
        let offline =
            offline.filter_map(|directory| Some(directory.ownership().meta()?.directory_id.0));
        let applied = i64::try_from(self.published.image().applied_index()).unwrap_or(i64::MAX);
        let mut request = BrokerHeartbeatRequest::default()
            .with_broker_id(self.config.node_id().wire().into())
            .with_broker_epoch(epoch.0)
            .with_current_metadata_offset(applied)
            .with_want_fence(self.wants_fence())
            .with_want_shut_down(want_shut_down)
            .with_offline_log_dirs(offline.collect());
        if self.partitions.has_faulty_disk() {
            request.unknown_tagged_fields.insert(tags::FAULTY_DISK, Bytes::new());
        }
        let (response, index) = self.call_controller(Request::BrokerHeartbeat(request)).await?;
        let Response::BrokerHeartbeat(response) = response else {
            return Err(RegistrationError::Refused(ResponseError::UnknownServerError));
        };
        let error = ResponseError::try_from_code(response.error_code);
        let is_replaced = error.map_or(response.is_fenced, |error| {
            matches!(error, ResponseError::StaleBrokerEpoch | ResponseError::BrokerIdNotRegistered)
        });
        // A controlled shutdown drains its connections instead.
        if is_replaced && !want_shut_down {
            self.fenced_at.send_replace(index);
        }
        match error {
            Some(error) => Err(RegistrationError::Refused(error)),
            None => Ok((response.is_fenced, index)),
        }
    }

    /// Whether other brokers should lead because this one is stuck.
    fn wants_fence(&self) -> bool {
        // The published image is stale while the data runtime is stuck.
        let (image, node) = (self.quorum.image(), self.config.node_id());
        let others = || image.brokers().filter(|broker| broker.id != node);
        let active = others().filter(|broker| broker.is_active()).count();
        self.stuck.borrow().wants_fence(active, others().count() - active)
    }

    fn others_may_lead(&self) -> bool {
        let node = self.config.node_id();
        self.published.image().brokers().any(|broker| broker.id != node && broker.is_active())
    }

    async fn call_controller(&self, request: Request) -> Result<(Response, u64), LeaderError> {
        // Registrations and heartbeats are idempotent, so they need no request id.
        self.controllers.request(request, None, Instant::now() + REQUEST_TIMEOUT).await
    }

    /// Asks the controller to move this broker's leaderships to other brokers, if there are any, so
    /// that clients need not wait for its lease to expire.
    pub async fn controlled_shutdown(&self) {
        let image = self.published.image();
        let node = self.config.node_id();
        // Also where it is fenced for all it knows: a heartbeat that undoes that may be on its way.
        let Some(own) = image.broker(node) else { return };
        if !self.others_may_lead() {
            return;
        }
        // Fenced as soon as all others say that they know who leads instead.
        let relieved = async {
            while !self.beat_and_follow(own.epoch, true).await? {
                time::sleep(STEP).await;
            }
            Ok::<_, RegistrationError>(())
        };
        match time::timeout(SHUTDOWN_TIMEOUT, relieved).await {
            Ok(Ok(())) => info!("controlled shutdown succeeded"),
            Ok(Err(error)) => warn!(%error, "controlled shutdown failed; shutting down anyway"),
            Err(_) => warn!(
                "controlled shutdown timed out; some brokers may not know the new leaders yet"
            ),
        }
    }

    /// [`SILENCE`], or longer if a controller election can take longer.
    fn silence_limit(&self) -> Duration {
        SILENCE.max(4 * self.quorum.election_timeout())
    }

    /// Awaits a response from the controller. While the controller is unreachable, marks the
    /// partitions as out of touch, so that requests which depend on it are rejected.
    async fn track_contact<T>(
        &self,
        answer: impl Future<Output = Result<T, RegistrationError>>,
    ) -> Result<T, RegistrationError> {
        let mut answer = pin!(answer);
        let answer = match time::timeout(self.silence_limit(), &mut answer).await {
            Ok(answer) => answer,
            Err(_) => {
                self.partitions.lose_touch(&self.runtimes);
                answer.await
            }
        };
        if matches!(answer, Err(RegistrationError::Unanswered(_))) {
            self.partitions.lose_touch(&self.runtimes);
        } else if self.partitions.is_out_of_touch() {
            // It may tell clients of topics again when it knows what it had not heard of.
            let caught_up = time::timeout(SILENCE, self.catch_up_with_leader()).await;
            if matches!(caught_up, Ok(true)) {
                self.partitions.set_out_of_touch(false);
            }
        }
        answer
    }

    /// Returns whether the published image includes everything committed before this call.
    async fn catch_up_with_leader(&self) -> bool {
        let Ok(index) = self.quorum.read_index().await else { return false };
        self.published.catch_up(&self.quorum, index).await;
        true
    }

    /// Returns once a received metadata entry has stayed unapplied for [`APPLY_STALL`].
    async fn wait_for_apply_stall(&self) {
        let mut status = self.quorum.watch_status();
        loop {
            let received = status.borrow_and_update().raft.last_index;
            let applied = self.published.catch_up(&self.quorum, received);
            if time::timeout(APPLY_STALL, applied).await.is_err() {
                return;
            }
            if status.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Keeps the lease of this node alive until it stops.
    pub async fn heartbeat(
        self,
        registration: Registration,
        mut epoch: BrokerEpoch,
        mut stop: watch::Receiver<bool>,
    ) {
        let mut failures = self.partitions.failures();
        let mut stuck = self.stuck.clone();
        let own = self.config.node_id();
        let mut told = 0;
        let mut quorum = self.quorum.watch_status();
        let mut term = 0;
        let mut was_fenced = false;
        loop {
            let every = self.config.current().broker_heartbeat_interval_ms;
            let every = Duration::from_millis(u64::try_from(every).unwrap_or(2_000));
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                () = time::sleep(every) => {}
                // The sooner others lead what was in a log directory that has failed.
                Ok(()) = failures.changed() => {}
                Ok(()) = stuck.changed() => {}
                () = self.wait_for_apply_stall() => {}
                // A new controller shrinks no ISR before it has heard from a remaining member.
                true = async {
                    quorum.wait_for(|now| now.raft.term > term && now.leader().is_some()).await.is_ok()
                } => term = self.quorum.status().raft.term,
                // The sooner one that waits for this node to know may go, and this one is unfenced.
                () = self.published.wait_until(|image| {
                    let waits = |one: &Broker| if one.id == own { one.fenced } else { one.is_leaving() };
                    image.applied_index() > told && image.nodes().any(|one| waits(one))
                }) => {}
            }
            told = self.published.image().applied_index();
            // Waits for nothing that this node has to do: its lease must not end over that.
            match self.track_contact(self.beat(epoch, false)).await {
                Ok((is_fenced, _)) => {
                    if is_fenced && !was_fenced {
                        warn!("this broker is fenced");
                    }
                    was_fenced = is_fenced;
                }
                Err(RegistrationError::Refused(
                    ResponseError::StaleBrokerEpoch | ResponseError::BrokerIdNotRegistered,
                )) => match self.track_contact(self.register_again(&registration)).await {
                    Ok(registered) => epoch = registered,
                    Err(error) => warn!(%error, "cannot re-register with the controller"),
                },
                Err(error) => warn!(%error, "a heartbeat failed"),
            }
        }
    }
}
