//! The client's core: connections to brokers, metadata, calls with retries.
//!
//! State: one slot per (broker, lane) with at most one live connection, and the newest metadata.
//! A broker handles the requests of a connection one after another, so a long poll must not share
//! a connection with anything that is in a hurry: that is what lanes are for.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use kafka_protocol::{
    messages::{ApiKey, MetadataRequest, TopicName, metadata_request::MetadataRequestTopic},
    protocol::{Message, Request, StrBytes, VersionRange},
};
use ottla_core::base::Backoff;
use parking_lot::{Mutex, RwLock};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

use super::{
    auth::ClientSecurity,
    error::ClientError,
    metadata::{ClusterView, PartitionView, TopicView},
    network::{
        addresses::{Address, AddressOrder},
        codec,
        connect::{ATTEMPT_DELAY, Connect},
        connection::{Connection, wait_for},
        handshake::Handshake,
    },
    wire::{self, Error as WireError},
};
use crate::{base::race, protocol::Key};

/// How a client behaves towards a cluster.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// `host:port` of brokers to ask first.
    pub bootstrap: Vec<String>,
    /// The name in requests.
    pub client_id: String,
    /// How long to wait for a connection.
    pub connect_timeout: Duration,
    /// How long to wait for one response.
    pub request_timeout: Duration,
    /// How long one operation may take with all its retries.
    pub operation_timeout: Duration,
    /// How often one operation is tried.
    pub attempts: u32,
    /// The wait before the second attempt; it doubles with each further one.
    pub backoff: Duration,
    /// The longest wait between attempts.
    pub backoff_max: Duration,
    /// For how long a topic that is unknown may be one that was just made.
    pub unknown_topic_patience: Duration,
    /// How long metadata counts as fresh.
    pub metadata_max_age: Duration,
    /// The largest response that is accepted.
    pub max_response_bytes: usize,
    /// Seeds the jitter of waits, so that a simulation replays.
    pub seed: u64,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            bootstrap: vec!["127.0.0.1:9092".to_owned()],
            client_id: "ottla".to_owned(),
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(30),
            operation_timeout: Duration::from_secs(60),
            attempts: 1000,
            backoff: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            unknown_topic_patience: Duration::from_secs(60),
            metadata_max_age: Duration::from_secs(300),
            max_response_bytes: 256 << 20,
            seed: 0,
        }
    }
}

/// Whom a request is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// Whoever answers.
    Any,
    /// The broker of that id.
    Node(i32),
    /// Whoever takes requests for the controller.
    Controller,
}

/// Separates connections to one broker: see the module's text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lane(u32);

impl Lane {
    /// The lane of short requests.
    pub const GENERAL: Self = Self(0);
    /// The lane of commands that change links, which can take minutes.
    pub(crate) const LINK_CHANGES: Self = Self(u32::MAX);
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    host: Arc<str>,
    port: u16,
    lane: Lane,
}

type Slot = Arc<tokio::sync::Mutex<Option<Arc<Connection>>>>;

/// An operation's attempts so far.
#[derive(Debug)]
pub struct Retry {
    client: Client,
    began: Instant,
    deadline: Instant,
    attempts: u32,
}

impl Retry {
    pub fn new(client: &Client, deadline: Instant) -> Self {
        Self { client: client.clone(), began: Instant::now(), deadline, attempts: 0 }
    }

    /// Waits until the next attempt, or says that there should be none.
    pub async fn again(&mut self, error: ClientError) -> Result<(), ClientError> {
        self.attempts += 1;
        let attempts = self.attempts;
        if error.invalidates_metadata() {
            self.client.invalidate();
        }
        let is_unknown = error.wire() == Some(WireError::UnknownTopicOrPartition)
            && self.began.elapsed() >= self.client.config().unknown_topic_patience;
        if !error.is_retriable() || is_unknown {
            return Err(error);
        }
        let wait = self.client.backoff(attempts);
        if attempts >= self.client.config().attempts || Instant::now() + wait >= self.deadline {
            return Err(ClientError::DeadlineExceeded { attempts, last: Arc::new(error) });
        }
        tracing::debug!(%error, attempts, "retrying the request");
        sleep(wait).await;
        Ok(())
    }
}

/// Runs an async block until it succeeds, fails for good, or the budget or the deadline is used
/// up. A macro, since the future of an async closure cannot be known to be `Send`.
#[macro_export]
macro_rules! retrying {
    ($client:expr, $deadline:expr, $attempt:expr) => {{
        let mut retry = $crate::Retry::new(&$client, $deadline);
        loop {
            match $attempt.await {
                Ok(done) => break Ok(done),
                Err(error) => {
                    if let Err(error) = retry.again(error).await {
                        break Err(error);
                    }
                }
            }
        }
    }};
}

/// A client of one cluster. Clones share connections and metadata.
#[derive(Debug, Clone)]
pub struct Client(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    config: ClientConfig,
    security: ClientSecurity,
    client_id: StrBytes,
    bootstrap: Vec<Address>,
    connect: Arc<dyn Connect>,
    slots: Mutex<BTreeMap<Place, Slot>>,
    /// Changed in place unless a caller holds it, so that an update costs no more than its size.
    view: RwLock<Arc<ClusterView>>,
    /// When the view was last fetched; none where it is known to be out of date.
    refreshed: Mutex<Option<Instant>>,
    address_order: Mutex<AddressOrder>,
    next_lane: AtomicU32,
    rng: Mutex<SmallRng>,
}

impl Client {
    /// A client without TLS or SASL. It connects when it is first used.
    ///
    /// # Errors
    /// If a bootstrap address is not `host:port`.
    pub fn new(config: ClientConfig, connect: Arc<dyn Connect>) -> Result<Self, ClientError> {
        Self::with_security(config, ClientSecurity::default(), connect)
    }

    /// Like [`Client::new`], with TLS and SASL as `security` specifies.
    ///
    /// # Errors
    /// If a bootstrap address is not `host:port`.
    pub fn with_security(
        config: ClientConfig,
        security: ClientSecurity,
        connect: Arc<dyn Connect>,
    ) -> Result<Self, ClientError> {
        let bootstrap = config.bootstrap.iter().map(|address| parse_address(address));
        let inner = Inner {
            bootstrap: bootstrap.collect::<Result<_, _>>()?,
            client_id: codec::text(&config.client_id),
            rng: Mutex::new(SmallRng::seed_from_u64(config.seed)),
            config,
            security,
            connect,
            slots: Mutex::default(),
            view: RwLock::default(),
            refreshed: Mutex::default(),
            address_order: Mutex::default(),
            next_lane: AtomicU32::new(1),
        };
        Ok(Self(Arc::new(inner)))
    }

    /// A client with the same settings and credentials, but connections and metadata of its own.
    /// A client keeps the connections of its lanes until it is dropped, so short-lived consumers
    /// and producers should not share a long-lived one.
    pub fn fork(&self, client_id: &str) -> Result<Self, ClientError> {
        let seed = self.0.rng.lock().random();
        let config =
            ClientConfig { client_id: client_id.to_owned(), seed, ..self.0.config.clone() };
        Self::with_security(config, self.0.security.clone(), Arc::clone(&self.0.connect))
    }

    /// What the client was made with.
    #[must_use]
    pub fn config(&self) -> &ClientConfig {
        &self.0.config
    }

    /// The newest metadata, without asking anybody.
    #[must_use]
    pub fn view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.0.view.read())
    }

    fn update_view(&self, update: impl FnOnce(&mut ClusterView)) {
        update(Arc::make_mut(&mut *self.0.view.write()));
    }

    /// A lane that nobody else uses.
    #[must_use]
    pub fn lane(&self) -> Lane {
        Lane(self.0.next_lane.fetch_add(1, Ordering::Relaxed))
    }

    /// When an operation that starts now has to be done.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.0.config.operation_timeout
    }

    pub fn client_id(&self) -> &StrBytes {
        &self.0.client_id
    }

    /// A new KIP-848 member id.
    pub(crate) fn new_member_id(&self) -> StrBytes {
        codec::text(&format!("{}-{}", self.0.config.client_id, self.new_uuid()))
    }

    /// An id that is unique across processes, except in a simulation, where the seed decides it.
    pub(crate) fn new_uuid(&self) -> uuid::Uuid {
        let random = self.0.connect.entropy().unwrap_or_else(|| self.0.rng.lock().random());
        uuid::Uuid::from_u128(random)
    }

    /// The wait after that many attempts, with jitter.
    pub(crate) fn backoff(&self, attempts: u32) -> Duration {
        let config = &self.0.config;
        let backoff = Backoff::new(config.backoff, config.backoff_max);
        let jitter = self.0.rng.lock().random_range(0.8..1.2);
        backoff.pause(attempts.saturating_sub(1)).mul_f64(jitter)
    }

    /// Asks once, and waits for the answer as long as `request_timeout` allows.
    ///
    /// # Errors
    /// Any of [`ClientError`]; error codes inside the response are the caller's to read.
    pub async fn call<R: Request>(
        &self,
        target: Target,
        lane: Lane,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        self.call_versioned::<R, &R>(target, lane, R::VERSIONS, |_| Ok(request)).await
    }

    /// As [`Client::call`], with a request that depends on the version.
    pub(crate) async fn call_versioned<R: Request, B: std::borrow::Borrow<R>>(
        &self,
        target: Target,
        lane: Lane,
        versions: VersionRange,
        build: impl FnOnce(i16) -> Result<B, ClientError>,
    ) -> Result<R::Response, ClientError> {
        let within = self.0.config.request_timeout;
        self.call_within(target, lane, versions, within, build).await
    }

    /// As [`Client::call_versioned`], waiting for the answer for `within`.
    pub(crate) async fn call_within<R: Request, B: std::borrow::Borrow<R>>(
        &self,
        target: Target,
        lane: Lane,
        versions: VersionRange,
        within: Duration,
        build: impl FnOnce(i16) -> Result<B, ClientError>,
    ) -> Result<R::Response, ClientError> {
        let connection = self.connection(target, lane).await?;
        self.call_on(&connection, versions, within, build).await
    }

    async fn call_on<R: Request, B: std::borrow::Borrow<R>>(
        &self,
        connection: &Connection,
        versions: VersionRange,
        within: Duration,
        build: impl FnOnce(i16) -> Result<B, ClientError>,
    ) -> Result<R::Response, ClientError> {
        let version = choose(connection, codec::key_of::<R>(), versions)?;
        let frame = codec::encode(build(version)?.borrow(), version, &self.0.client_id)?;
        let mut pending = connection.send(frame).await?;
        let response = wait_for(connection, &mut pending, within).await?;
        decode::<R>(connection, response, version)
    }

    /// Connects to any broker, unless a connection exists. Tries once.
    ///
    /// # Errors
    /// If no broker accepts the connection.
    pub async fn connect_to_any(&self) -> Result<(), ClientError> {
        self.any_connection(Lane::GENERAL).await.map(drop)
    }

    /// A live connection to `target`.
    pub(crate) async fn connection(
        &self,
        target: Target,
        lane: Lane,
    ) -> Result<Arc<Connection>, ClientError> {
        match target {
            Target::Any => self.any_connection(lane).await,
            Target::Node(node) => {
                let place = match self.place(node, lane) {
                    Some(place) => place,
                    None => {
                        self.refresh(&[], false).await?;
                        self.place(node, lane).ok_or(ClientError::UnknownBroker { node })?
                    }
                };
                self.connection_to(place, None).await
            }
            Target::Controller => {
                if self.view().brokers.is_empty() || self.is_stale() {
                    self.refresh(&[], false).await?;
                }
                let controller = self.view().controller;
                match self.place(controller, lane) {
                    Some(place) => self.connection_to(place, None).await,
                    None => self.any_connection(lane).await,
                }
            }
        }
    }

    fn place(&self, node: i32, lane: Lane) -> Option<Place> {
        let view = self.view();
        let broker = view.brokers.get(&node)?;
        Some(Place { host: Arc::clone(&broker.host), port: broker.port, lane })
    }

    /// Races the addresses, so that a broker that hangs costs only its head start.
    async fn any_connection(&self, lane: Lane) -> Result<Arc<Connection>, ClientError> {
        let addresses = {
            let view = self.view();
            let known = view.brokers.values().map(|broker| (Arc::clone(&broker.host), broker.port));
            self.0.address_order.lock().arrange(known.collect(), &self.0.bootstrap)
        };
        let login_turn = Arc::new(Semaphore::new(1));
        let mut attempts = Vec::with_capacity(addresses.len());
        for (index, (host, port)) in addresses.iter().enumerate() {
            let place = Place { host: Arc::clone(host), port: *port, lane };
            let login_turn = Arc::clone(&login_turn);
            attempts.push(async move {
                match self.connection_to(place, Some(login_turn)).await {
                    Ok(connection) => Ok(Ok((index, connection))),
                    // Ends the race: repeating a failed login on every broker could lock the account.
                    Err(error) if error.rejects_credentials() => Ok(Err(error)),
                    Err(error) => Err(error),
                }
            });
        }
        let decided =
            race(attempts, ATTEMPT_DELAY).await.map_err(|mut errors: Vec<ClientError>| {
                // One broker's bad certificate says more than another's outage.
                match errors.iter().position(|error| error.authentication().is_some()) {
                    Some(index) => errors.swap_remove(index),
                    None => errors.pop().unwrap_or(ClientError::Closed),
                }
            })?;
        let (winner, connection) = decided?;
        self.0.address_order.lock().record_winner(&addresses, winner);
        Ok(connection)
    }

    async fn connection_to(
        &self,
        place: Place,
        login_turn: Option<Arc<Semaphore>>,
    ) -> Result<Arc<Connection>, ClientError> {
        let slot = Arc::clone(self.0.slots.lock().entry(place.clone()).or_default());
        if let Ok(slot) = slot.try_lock()
            && let Some(connection) = slot.as_ref().filter(|connection| !connection.is_closed())
        {
            return Ok(Arc::clone(connection));
        }
        // A consumer keeps futures that it polls only in `poll`. If one of them held the slot, it
        // would block every other user of the client, so a task does.
        let (mut reply, connected) = tokio::sync::oneshot::channel();
        let client = self.clone();
        tokio::spawn(async move {
            let turn = login_turn.as_deref();
            tokio::select! {
                biased;
                () = reply.closed() => {}
                connection = client.connect_once(&slot, &place, turn) => drop(reply.send(connection)),
            }
        });
        connected.await.unwrap_or(Err(ClientError::Closed))
    }

    /// Connects, unless the caller that held `slot` before has done so.
    async fn connect_once(
        &self,
        slot: &Slot,
        place: &Place,
        login_turn: Option<&Semaphore>,
    ) -> Result<Arc<Connection>, ClientError> {
        let mut slot = slot.lock().await;
        if let Some(connection) = slot.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(Arc::clone(connection));
        }
        let suspect_sasl = slot.as_ref().is_some_and(|closed| closed.closed_at_first_request());
        let Inner { config, security, client_id, connect, .. } = &*self.0;
        let (host, port) = (&*place.host, place.port);
        let handshake = Handshake { config, security, connect: &**connect, client_id, host, port };
        let outcome = handshake.run(suspect_sasl, login_turn).await;
        connect.observe(host, port, outcome.as_ref().err());
        let connection = Arc::new(outcome?);
        *slot = Some(Arc::clone(&connection));
        Ok(connection)
    }

    /// A new connection to `node` that no other caller shares.
    pub(crate) async fn unshared_connection(&self, node: i32) -> Result<Connection, ClientError> {
        let place = self.place(node, Lane::GENERAL).ok_or(ClientError::UnknownBroker { node })?;
        let Inner { config, security, client_id, connect, .. } = &*self.0;
        let (host, port) = (&*place.host, place.port);
        Handshake { config, security, connect: &**connect, client_id, host, port }
            .run(false, None)
            .await
    }

    /// Drops the metadata of all topics, so that the next refresh may lower their leader epochs.
    pub fn forget_topics(&self) {
        self.update_view(|view| view.topics.clear());
    }

    /// A broker has named the leader of a partition.
    pub(crate) fn set_leader(&self, topic: &str, partition: i32, leader: i32, epoch: i32) {
        self.update_view(|view| view.set_leader(topic, partition, leader, epoch));
    }

    /// Says that the metadata is out of date.
    pub fn invalidate(&self) {
        *self.0.refreshed.lock() = None;
        self.0.address_order.lock().rotate();
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.0
            .refreshed
            .lock()
            .is_none_or(|refreshed| refreshed.elapsed() > self.0.config.metadata_max_age)
    }

    /// Asks for metadata of `topics` and keeps it. Asks once.
    ///
    /// # Errors
    /// As [`Client::call`]. A topic's own error is found in [`ClusterView::errors`].
    pub async fn refresh(&self, topics: &[&str], auto_create: bool) -> Result<(), ClientError> {
        self.fetch_metadata(Some(topics), auto_create).await?;
        *self.0.refreshed.lock() = Some(Instant::now());
        Ok(())
    }

    /// Asks for metadata of all topics and keeps it. Asks once.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn refresh_all(&self) -> Result<(), ClientError> {
        self.fetch_metadata(None, false).await?;
        *self.0.refreshed.lock() = Some(Instant::now());
        Ok(())
    }

    async fn fetch_metadata(
        &self,
        topics: Option<&[&str]>,
        auto_create: bool,
    ) -> Result<(), ClientError> {
        let build = |version| {
            let wanted = topics.map(|topics| {
                let named = topics.iter().map(|name| {
                    MetadataRequestTopic::default().with_name(Some(TopicName(codec::text(name))))
                });
                named.collect::<Vec<_>>()
            });
            // Version 0 spells "all" as an empty list, and creates whatever is named.
            let wanted = if version == 0 { Some(wanted.unwrap_or_default()) } else { wanted };
            let request = MetadataRequest::default().with_topics(wanted);
            let creating = version < 4 || auto_create;
            Ok(request.with_allow_auto_topic_creation(creating))
        };
        let versions = VersionRange { min: 1, ..MetadataRequest::VERSIONS };
        let connection = self.any_connection(Lane::GENERAL).await?;
        let within = self.0.config.request_timeout;
        let response = self
            .call_on::<MetadataRequest, MetadataRequest>(&connection, versions, within, build)
            .await?;
        ClientError::check(ApiKey::Metadata, response.error_code, None, || "topics".to_owned())?;
        self.update_view(|view| view.merge(response, topics.is_none()));
        Ok(())
    }

    /// Requests the unknown ones of `topics` together, so that [`Client::topic`] finds them without a
    /// request each. If the metadata is out of date, also requests all known topics. Makes one attempt.
    ///
    /// # Errors
    /// As [`Client::refresh`].
    pub async fn load_topics(&self, topics: &[&str]) -> Result<(), ClientError> {
        if self.is_stale() && !topics.is_empty() {
            let view = self.view();
            let mut names: BTreeSet<&str> = view.topics.keys().map(|name| &**name).collect();
            names.extend(topics.iter().copied());
            return self.refresh(&Vec::from_iter(names), false).await;
        }
        let unknown: BTreeSet<&str> = {
            let view = self.view();
            topics.iter().copied().filter(|name| view.topic(name).is_none()).collect()
        };
        if unknown.is_empty() {
            return Ok(());
        }
        // The other topics become no fresher, so this is no refresh.
        self.fetch_metadata(Some(&Vec::from_iter(unknown)), false).await
    }

    /// What is known of `topic`, asked anew where it is unknown or out of date. Asks once.
    ///
    /// # Errors
    /// As [`Client::call`], and the topic's own error.
    pub async fn topic(&self, topic: &str) -> Result<Arc<TopicView>, ClientError> {
        if !self.is_stale()
            && let Some(view) = self.view().topic(topic)
        {
            return Ok(Arc::clone(view));
        }
        self.load_topics(&[topic]).await?;
        let view = self.view();
        if let Some(error) = view.errors.get(topic) {
            return Err(ClientError::refused(ApiKey::Metadata, topic, *error, None));
        }
        view.topic(topic).map(Arc::clone).ok_or_else(|| {
            let error = WireError::UnknownTopicOrPartition;
            ClientError::refused(ApiKey::Metadata, topic, error, None)
        })
    }

    /// The partition, with a leader. Asks once where that is unknown.
    ///
    /// # Errors
    /// As [`Client::topic`], and where the partition or its leader does not exist.
    pub async fn partition(
        &self,
        topic: &str,
        partition: i32,
    ) -> Result<PartitionView, ClientError> {
        let view = self.topic(topic).await?;
        let found = view.partition(partition).ok_or_else(|| {
            let error = WireError::UnknownTopicOrPartition;
            ClientError::refused(ApiKey::Metadata, format!("{topic}-{partition}"), error, None)
        })?;
        if found.leader < 0 {
            return Err(ClientError::NoLeader { topic: topic.into(), partition });
        }
        Ok(found.clone())
    }
}

/// The newest version of `api` that this client and the other side of `connection` share.
pub(crate) fn choose(
    connection: &Connection,
    api: impl Into<Key>,
    ours: VersionRange,
) -> Result<i16, ClientError> {
    let api = api.into();
    connection.versions().choose(api, ours).ok_or_else(|| {
        let address = Arc::clone(connection.address());
        ClientError::UnsupportedVersion { address, api, min: ours.min, max: ours.max }
    })
}

/// Decodes a response and applies its throttle. A malformed response closes the connection.
pub(crate) fn decode<R: Request>(
    connection: &Connection,
    response: bytes::Bytes,
    version: i16,
) -> Result<R::Response, ClientError> {
    let api = codec::key_of::<R>();
    if connection.versions().expects_client_throttling() {
        connection.throttle().extend(wire::throttle_time_ms(api, version, &response).unwrap_or(0));
    }
    codec::decode::<R>(response, version).map_err(|source| {
        connection.close();
        ClientError::Malformed { address: Arc::clone(connection.address()), api, source }
    })
}

fn parse_address(address: &str) -> Result<Address, ClientError> {
    let invalid = || ClientError::Address(address.into());
    let (host, port) = address.trim().rsplit_once(':').ok_or_else(invalid)?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let port = port.parse().map_err(|_| invalid())?;
    if host.is_empty() { Err(invalid()) } else { Ok((host.into(), port)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_hosts_with_ports() {
        assert_eq!(parse_address("a.b:1").unwrap(), ("a.b".into(), 1));
        assert_eq!(parse_address("[::1]:9092").unwrap(), ("::1".into(), 9092));
        for wrong in ["", "host", ":1", "host:", "host:x", "host:65536"] {
            assert!(matches!(parse_address(wrong), Err(ClientError::Address(_))), "{wrong}");
        }
    }
}
