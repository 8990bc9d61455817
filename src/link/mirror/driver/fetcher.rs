//! Fetches a link's partitions from one source broker, over one connection.
//!
//! The next fetch starts as soon as a response is handed to the local logs, so it overlaps their
//! commits. Fetches that verify a partition share the session with those that copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use kafka_protocol::{
    messages::{
        BrokerId, FetchRequest, ListOffsetsRequest, MetadataRequest, TopicName,
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    },
    protocol::StrBytes,
};
use ottla_client::{Client, ClientError, DedicatedConnection};
use ottla_core::{
    base::{Offset, TopicPartition},
    protocol::ResponseError,
};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    cleaning,
    limits::{Reservation, backoff},
    link::LinkContext,
    partition::{Demand, Partition},
    session::{BY_ID, Key, Outcome, Session},
};
use crate::{
    mirror::{
        batches::{OFFSET_MAX, split},
        machine::{Fetched, Request, RequestKind, Response},
    },
    source,
};

/// Also the longest that a partition waits to join the session.
const LONG_POLL: Duration = Duration::from_millis(250);
/// Used while a partition waits for local work, such as a commit or a comparison.
const SHORT_POLL: Duration = Duration::from_millis(10);
/// A response that is this late may be from a broker that no longer leads.
const OVERDUE: Duration = Duration::from_secs(2);
/// A fetch requests four times the previous response, so an idle one reserves little memory.
const FETCH_MIN_BYTES: usize = 1 << 20;
/// jemalloc returns a buffer of 8 MiB to the kernel when it is freed, so the next one would fault in
/// every page again.
const FETCH_MAX_BYTES: usize = 6 << 20;
/// Fetches with small responses start at least this far apart, which makes the appends larger.
const LINGER: Duration = Duration::from_millis(5);
const LINGER_BELOW_BYTES: usize = 256 << 10;
/// How often in a row the broker may reject the session before the connection counts as failed.
const SESSION_ERRORS_MAX: u32 = 3;
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

/// Collects the partitions whose demand has changed.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    changed: Mutex<BTreeMap<TopicPartition, Arc<Partition>>>,
    notify: Notify,
    responded_ms: AtomicI64,
}

impl Inbox {
    pub(super) fn push(&self, partition: &Arc<Partition>) {
        self.changed.lock().insert(partition.id, Arc::clone(partition));
        self.notify.notify_one();
    }

    /// When the latest response arrived whose partitions have all been handled.
    pub(super) fn responded_ms(&self) -> i64 {
        self.responded_ms.load(Ordering::Acquire)
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{}", source::explain(.0))]
    Client(#[from] ClientError),
    #[error(
        "the broker at the source's advertised address belongs to another cluster, with ID {0}"
    )]
    OtherCluster(String),
    #[error("{}", describe(*.0))]
    Rejected(ResponseError),
}

struct Fetcher {
    context: Arc<LinkContext>,
    client: Client,
    node: i32,
    inbox: Arc<Inbox>,
    members: BTreeMap<TopicPartition, (Arc<Partition>, Demand)>,
    /// The number of members whose demand is `Busy`.
    busy: usize,
    /// Consecutive failures. Only the first is logged.
    failures: u32,
    /// The topics for which an error that needs an administrator was logged.
    logged: BTreeSet<Arc<str>>,
}

/// The state of one connection.
struct Connected {
    connection: DedicatedConnection,
    session: Session<Arc<Partition>>,
    /// The partitions that need ListOffsets.
    bounds: BTreeMap<Key, (Arc<Partition>, Request)>,
    has_delete_horizons: bool,
    session_errors: u32,
    last_response_bytes: usize,
}

/// What the partitions of one response share.
struct Received {
    requested_ms: i64,
    bytes: usize,
    memory: Reservation,
    has_delete_horizons: bool,
}

/// One partition's part of a fetch response.
struct Decoded {
    owner: Arc<Partition>,
    request: Request,
    response: Response,
}

/// Runs until it is aborted.
pub(super) async fn run(context: Arc<LinkContext>, client: Client, node: i32, inbox: Arc<Inbox>) {
    let (members, logged) = (BTreeMap::new(), BTreeSet::new());
    let mut fetcher =
        Fetcher { context, client, node, inbox, members, busy: 0, failures: 0, logged };
    loop {
        fetcher.drain(None);
        if fetcher.members.values().any(|(_, demand)| matches!(demand, Demand::Request(_))) {
            let Err(failure) = fetcher.serve().await;
            fetcher.handle_failure(&failure).await;
        } else {
            fetcher.inbox.notify.notified().await;
        }
    }
}

impl Fetcher {
    async fn handle_failure(&mut self, failure: &Failure) {
        let reason: Arc<str> = failure.to_string().into();
        self.failures = self.failures.saturating_add(1);
        if self.failures == 1 {
            let (link, broker) = (&self.context.name, self.node);
            tracing::warn!(link, broker, "cannot fetch from a source broker: {reason}");
        }
        self.context.counters.fetch_errors.increment(1);
        self.context.refresh.notify_one();
        self.drain(None);
        for (partition, _) in self.members.values() {
            partition.handle_disconnect(&self.inbox, &reason);
        }
        let error = if let Failure::Client(error) = failure { Some(error) } else { None };
        sleep(self.context.shared.jitter(backoff(self.failures, error))).await;
    }

    /// Applies the changes in the inbox.
    fn drain(&mut self, mut connected: Option<&mut Connected>) {
        let changed = std::mem::take(&mut *self.inbox.changed.lock());
        for (id, partition) in changed {
            let demand = partition.demand(&self.inbox);
            if let Some(connected) = connected.as_deref_mut() {
                connected.update(&partition, demand);
            }
            let old = match demand {
                Demand::Gone => self.members.remove(&id),
                _ => self.members.insert(id, (partition, demand)),
            };
            self.busy += usize::from(demand == Demand::Busy);
            self.busy -= usize::from(matches!(old, Some((_, Demand::Busy))));
        }
    }

    async fn serve(&mut self) -> Result<Infallible, Failure> {
        let mut connected = self.connect().await?;
        self.members.values().for_each(|(partition, demand)| connected.update(partition, *demand));
        loop {
            self.drain(Some(&mut connected));
            if !connected.bounds.is_empty() {
                connected.list_bounds().await?;
                self.drain(Some(&mut connected));
            }
            if !connected.session.is_empty() {
                self.fetch(&mut connected).await?;
            } else if connected.bounds.is_empty() {
                self.inbox.notify.notified().await;
            }
        }
    }

    async fn connect(&self) -> Result<Connected, Failure> {
        let connection = DedicatedConnection::open(&self.client, self.node).await?;
        // The address may lead elsewhere than when the router read the metadata.
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let version = connection.version::<MetadataRequest>(2)?;
        let cluster_id = connection.call(&request, version, Duration::ZERO).await?.cluster_id;
        if let Some(id) = cluster_id.filter(|id| id.as_str() != self.context.source_cluster_id) {
            return Err(Failure::OtherCluster(id.chars().take(64).collect()));
        }
        let version = connection.version::<FetchRequest>(4)?;
        Ok(Connected {
            connection,
            session: Session::new(version),
            bounds: BTreeMap::new(),
            has_delete_horizons: version >= BY_ID,
            session_errors: 0,
            last_response_bytes: 0,
        })
    }

    async fn fetch(&mut self, connected: &mut Connected) -> Result<(), Failure> {
        let context = Arc::clone(&self.context);
        let wanted = (4 * connected.last_response_bytes).clamp(FETCH_MIN_BYTES, FETCH_MAX_BYTES);
        let max_bytes = context.throttle.wait().await.min(wanted);
        let permit = context.shared.memory.reserve(max_bytes).await;
        self.drain(Some(connected));
        if connected.session.is_empty() {
            return Ok(());
        }
        let wait = if connected.session.is_urgent() || !connected.bounds.is_empty() {
            Duration::ZERO
        } else if self.busy > 0 {
            SHORT_POLL
        } else {
            LONG_POLL
        };
        let (request, version) =
            connected.session.request(wait.as_millis() as i32, max_bytes as i32);
        let (started, requested_ms) = (Instant::now(), context.shared.now_ms());
        let response = {
            let mut call = pin!(connected.connection.call(&request, version, wait));
            loop {
                match timeout(OVERDUE, &mut call).await {
                    Ok(response) => break response?,
                    Err(_) => context.refresh.notify_one(),
                }
            }
        };
        let responded_ms = context.shared.now_ms();
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let bytes = partitions.filter_map(|one| one.records.as_ref()).map(Bytes::len).sum();
        context.throttle.charge(bytes);
        connected.last_response_bytes = bytes;
        let memory = context.shared.memory.settle(permit, bytes).await;
        match connected.session.handle_response(response) {
            Ok(Some(outcomes)) => {
                let has_delete_horizons = connected.has_delete_horizons;
                let received = Received { requested_ms, bytes, memory, has_delete_horizons };
                let mut responses = self.decode(outcomes, &received);
                connected.add_source_cleaning(&mut responses).await?;
                self.dispatch(responses, &received);
                self.inbox.responded_ms.store(responded_ms, Ordering::Release);
                connected.session_errors = 0;
                if std::mem::take(&mut self.failures) > 0 {
                    let (link, broker) = (&context.name, self.node);
                    tracing::info!(link, broker, "fetching from a source broker again");
                }
            }
            Ok(None) => {}
            Err(_) if connected.session_errors < SESSION_ERRORS_MAX => {
                connected.session_errors += 1;
            }
            Err(error) => return Err(Failure::Rejected(error)),
        }
        if bytes < LINGER_BELOW_BYTES {
            sleep_until(started + LINGER).await;
        }
        Ok(())
    }

    fn decode(
        &mut self,
        outcomes: Vec<Outcome<Arc<Partition>>>,
        received: &Received,
    ) -> Vec<Decoded> {
        let mut responses = Vec::with_capacity(outcomes.len());
        for Outcome { owner, request, result } in outcomes {
            let from = request.kind.fetch().map_or(Offset::ZERO, |(offset, _)| offset);
            let is_denied = matches!(result, Err(ResponseError::TopicAuthorizationFailed));
            let response = match result {
                Ok((offsets, records)) => {
                    split(records, from).map_or_else(Response::Invalid, |batches| {
                        Response::Fetched(Fetched {
                            log_start_offset: offsets.log_start_offset,
                            high_watermark: offsets.high_watermark,
                            batches,
                            requested_ms: received.requested_ms,
                            buffer_bytes: received.bytes,
                            source_cleaning: None,
                        })
                    })
                }
                Err(ResponseError::OffsetOutOfRange) => Response::OutOfRange,
                Err(error) => {
                    if error == ResponseError::UnknownLeaderEpoch {
                        self.context.is_metadata_ahead.store(true, Ordering::Relaxed);
                    }
                    Response::Failed(describe(error))
                }
            };
            let lasting = match &response {
                Response::Failed(reason) if is_denied => Some(reason.to_string()),
                Response::Invalid(invalid) => Some(format!("a batch is invalid: {invalid}")),
                _ => None,
            };
            if let Some(reason) = lasting.filter(|_| self.logged.insert(Arc::clone(&owner.name))) {
                let (link, topic, broker) = (&self.context.name, &*owner.name, self.node);
                tracing::warn!(link, topic, broker, "cannot copy from a source broker: {reason}");
            }
            responses.push(Decoded { owner, request, response });
        }
        responses
    }

    fn dispatch(&self, responses: Vec<Decoded>, received: &Received) {
        let mut has_failed = false;
        for Decoded { owner, request, response } in responses {
            has_failed |= matches!(response, Response::Failed(_) | Response::Invalid(_));
            let memory = Some(&received.memory);
            owner.handle_response(request, response, received.has_delete_horizons, memory);
        }
        self.context.counters.fetch_errors.increment(u64::from(has_failed));
    }
}

impl Connected {
    fn update(&mut self, partition: &Arc<Partition>, demand: Demand) {
        let key = (Arc::clone(&partition.source_name), partition.id.partition.0);
        match demand {
            Demand::Request(request) if request.kind != RequestKind::Bounds => {
                return self.session.put(key, Arc::clone(partition), request);
            }
            Demand::Request(request) => {
                self.bounds.insert(key.clone(), (Arc::clone(partition), request));
            }
            Demand::Busy | Demand::Idle | Demand::Gone => {}
        }
        // A deleted mirror topic may leave after its successor has joined.
        if self.session.owner(&key).is_some_and(|owner| owner.id == partition.id) {
            self.session.remove(&key);
        }
    }

    /// Adds the source's configs to the responses that need them, or makes those responses fail.
    async fn add_source_cleaning(&self, responses: &mut [Decoded]) -> Result<(), ClientError> {
        let needs_cleaning = |one: &Decoded| match (&one.response, one.request.kind.fetch()) {
            (Response::Fetched(fetched), Some((offset, _))) => {
                one.owner.needs_source_cleaning(offset, &fetched.batches)
            }
            _ => false,
        };
        let pending: Vec<_> = responses.iter_mut().filter(|one| needs_cleaning(one)).collect();
        let topics = pending.iter().map(|one| Arc::clone(&one.owner.source_name)).collect();
        let cleanings = cleaning::read(&self.connection, topics, self.has_delete_horizons).await?;
        for Decoded { owner, response, .. } in pending {
            match (&cleanings[&owner.source_name], response) {
                (Ok(cleaning), Response::Fetched(fetched)) => {
                    fetched.source_cleaning = Some(*cleaning);
                }
                (Ok(_), _) => {}
                (Err(reason), response) => *response = Response::Failed(Arc::clone(reason)),
            }
        }
        Ok(())
    }

    async fn list_bounds(&mut self) -> Result<(), ClientError> {
        let mut starts = self.list_offsets(EARLIEST).await?;
        let mut ends = self.list_offsets(LATEST).await?;
        for (key, (partition, request)) in std::mem::take(&mut self.bounds) {
            let missing = Err(ResponseError::OffsetNotAvailable);
            let (start, end) = (starts.remove(&key), ends.remove(&key));
            let response = match (start.unwrap_or(missing), end.unwrap_or(missing)) {
                (Ok(start), Ok(end)) => Response::Bounds(start..end),
                (Err(error), _) | (_, Err(error)) => Response::Failed(describe(error)),
            };
            partition.handle_response(request, response, self.has_delete_horizons, None);
        }
        Ok(())
    }

    async fn list_offsets(
        &self,
        timestamp: i64,
    ) -> Result<BTreeMap<Key, Result<Offset, ResponseError>>, ClientError> {
        let version = self.connection.version::<ListOffsetsRequest>(1)?;
        let mut topics: Vec<ListOffsetsTopic> = Vec::new();
        for ((name, index), (_, request)) in &self.bounds {
            let partition = ListOffsetsPartition::default()
                .with_partition_index(*index)
                .with_current_leader_epoch(if version >= 4 { request.leader.epoch } else { -1 })
                .with_timestamp(timestamp);
            match topics.last_mut().filter(|topic| topic.name.as_str() == &**name) {
                Some(topic) => topic.partitions.push(partition),
                None => {
                    let name = TopicName(StrBytes::from_string(name.to_string()));
                    topics.push(
                        ListOffsetsTopic::default()
                            .with_name(name)
                            .with_partitions(vec![partition]),
                    );
                }
            }
        }
        let request =
            ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(topics);
        let mut offsets = BTreeMap::new();
        for topic in self.connection.call(&request, version, Duration::ZERO).await?.topics {
            let name: Arc<str> = topic.name.as_str().into();
            for partition in topic.partitions {
                let offset = match ResponseError::try_from_code(partition.error_code) {
                    None if (0..=OFFSET_MAX).contains(&partition.offset) => {
                        Ok(Offset(partition.offset))
                    }
                    error => Err(error.unwrap_or(ResponseError::OffsetNotAvailable)),
                };
                offsets.insert((Arc::clone(&name), partition.partition_index), offset);
            }
        }
        Ok(offsets)
    }
}

/// Why a partition waits after this error of the source.
pub(super) fn describe(error: ResponseError) -> Arc<str> {
    match error {
        ResponseError::TopicAuthorizationFailed => {
            "the source denied access to the topic; grant the link's principal Read and Describe on it"
                .into()
        }
        error => format!("the source responded with {error:?}; retrying").into(),
    }
}
