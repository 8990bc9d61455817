//! The task that follows the state topic and publishes snapshots.

use std::{sync::Arc, time::Duration};

use kafka_protocol::messages::{
    ApiKey, FetchRequest,
    fetch_request::{FetchPartition, FetchTopic},
};
use ottla_client::{ClientError, Fetched, Partition, WireError};
use ottla_core::{base::Offset, service::Host};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{
    Machine,
    failure::{Failure, Retries},
    link::Link,
    metrics::Metrics,
    replica::{Replica, Snapshot},
    topic::{Bound, Location, Position, TOPIC, Topic, Unsuitable},
};
use crate::charge::Charge;

/// How often a node checks its own metadata for a missing topic.
const MISSING_POLL: Duration = Duration::from_secs(2);
const FETCH_WAIT_MS: i32 = 2000;
const FETCH_BYTES: i32 = 4 << 20;
/// A larger response is applied on the blocking pool. A smaller one must not queue behind parsers.
const INLINE_BYTES: usize = 64 << 10;
/// A reader that was disconnected for longer loads again, because compaction may have removed a
/// tombstone that it has not read. The default `delete.retention.ms` is one day.
const DISCONNECTED_MAX: Duration = Duration::from_secs(3600);

/// What the reader has published.
pub(super) enum Status<M> {
    Loading,
    /// The topic does not exist, so the state is empty.
    Missing(Arc<M>),
    Loaded(Snapshot<M>),
    Unsuitable(Unsuitable),
}

/// Waits until the reader has applied everything below `position`.
pub(super) async fn applied<M: Machine>(
    status: &watch::Sender<Status<M>>,
    position: Position,
) -> Result<Snapshot<M>, Failure> {
    let mut status = status.subscribe();
    loop {
        match &*status.borrow_and_update() {
            Status::Loaded(snapshot) if snapshot.covers(position) => return Ok(snapshot.clone()),
            Status::Unsuitable(reason) => return Err(reason.clone().into()),
            _ => {}
        }
        status.changed().await.map_err(|_| Failure::Stopped)?;
    }
}

pub(super) struct Reader<M> {
    host: Arc<dyn Host>,
    topic: Topic,
    leader: Link,
    seen: watch::Receiver<Option<Location>>,
    status: watch::Sender<Status<M>>,
    metrics: Metrics,
    /// For the published state.
    charge: Charge,
    replica: Option<Replica<M>>,
    load_started: Option<Instant>,
    last_fetch: Instant,
}

impl<M: Machine> Reader<M> {
    pub(super) fn new(
        host: &Arc<dyn Host>,
        seen: &watch::Sender<Option<Location>>,
        status: &watch::Sender<Status<M>>,
        metrics: &Metrics,
    ) -> Self {
        Self {
            host: Arc::clone(host),
            topic: Topic::new(host, seen),
            leader: Link::new(host),
            seen: seen.subscribe(),
            status: status.clone(),
            metrics: metrics.clone(),
            charge: Charge::for_schemas(&**host, None, TOPIC),
            replica: None,
            load_started: None,
            last_fetch: Instant::now(),
        }
    }

    pub(super) async fn run(mut self) {
        let mut backoff = Retries::default();
        loop {
            let Err(error) = self.step().await else {
                backoff.reset();
                continue;
            };
            if let Failure::Unsuitable(reason) = &error {
                self.replica = None;
                self.publish(Status::Unsuitable(reason.clone()));
            }
            backoff.report("reader", &error).await;
        }
    }

    async fn step(&mut self) -> Result<(), Failure> {
        let location = self.topic.describe().await?;
        let Some(next) = self.replica.as_ref().map(Replica::next) else {
            if location.is_none() && matches!(*self.status.borrow(), Status::Missing(_)) {
                // A barrier that finds the topic ends the wait early.
                drop(timeout(MISSING_POLL, self.seen.wait_for(Option::is_some)).await);
                return Ok(());
            }
            return self.start_loading().await;
        };
        match location.filter(|location| location.id == next.topic) {
            None => self.discard("the topic was deleted"),
            Some(location) => self.fetch(&location).await?,
        }
        Ok(())
    }

    async fn start_loading(&mut self) -> Result<(), Failure> {
        let Some(location) = self.topic.locate().await? else {
            self.publish(Status::Missing(Arc::default()));
            return Ok(());
        };
        self.topic.check_config().await?;
        if matches!(*self.status.borrow(), Status::Unsuitable(_)) {
            self.publish(Status::Loading);
        }
        let offset = self.topic.offset(&location, Bound::LogStart).await?;
        let end = self.topic.offset(&location, Bound::LastStable).await?;
        self.replica = Some(Replica::new(Position { topic: location.id, offset }, end));
        (self.load_started, self.last_fetch) = (Some(Instant::now()), Instant::now());
        // An empty topic is loaded already, and a fetch would wait for its first record.
        self.publish_at(end);
        Ok(())
    }

    /// Fetches and applies once, unless another task sees the leader change first.
    async fn fetch(&mut self, location: &Location) -> Result<(), Failure> {
        let api = ApiKey::Fetch;
        let Some(replica) = &self.replica else { return Ok(()) };
        let (from, request) = (replica.next().offset, fetch_request(location, replica));
        let leader = location.leader()?;
        let response = tokio::select! {
            biased;
            response = self.leader.call(leader, &request) => response?,
            _ = self.seen.wait_for(|seen| seen.as_ref() != Some(location)) => return Ok(()),
        };
        Failure::check(api, response.error_code)?;
        let data = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
        let data = data.ok_or(Failure::Incomplete(api))?;
        if data.error_code == WireError::OffsetOutOfRange.code()
            || data.diverging_epoch.end_offset >= 0
        {
            self.discard("the topic was truncated");
            return Err(Failure::Kafka { api: api.into(), error: WireError::OffsetOutOfRange });
        }
        Failure::check(api, data.error_code)?;
        // Only now, so that the node keeps serving its state until it can load a new one.
        if self.last_fetch.elapsed() > DISCONNECTED_MAX {
            self.discard("this node was disconnected from the topic for too long");
            return Ok(());
        }
        let last_stable_offset = Offset(data.last_stable_offset);
        let (partition, of) = (Partition::new(TOPIC, 0), (-1, location.leader_epoch.0));
        self.apply(Fetched::from_response(partition, from.0, of, true, data)).await?;
        self.last_fetch = Instant::now();
        self.publish_at(last_stable_offset);
        Ok(())
    }

    async fn apply(&mut self, fetched: Fetched) -> Result<(), Failure> {
        let Some(mut replica) = self.replica.take() else { return Ok(()) };
        let is_small = fetched.bytes.len() <= INLINE_BYTES;
        let apply = move || (replica.apply(&fetched), replica);
        let (result, replica) =
            if is_small { apply() } else { self.host.blocking().run(apply).await? };
        self.replica = Some(replica);
        result.map_err(|source| ClientError::Batch { source: Arc::new(source) }.into())
    }

    fn publish_at(&mut self, last_stable_offset: Offset) {
        let snapshot = self.replica.as_ref().and_then(|it| it.snapshot(last_stable_offset));
        let Some(snapshot) = snapshot else { return };
        let offset = snapshot.position.offset.0;
        if let Some(started) = self.load_started.take() {
            let elapsed = started.elapsed();
            tracing::info!(topic = TOPIC, offset, ?elapsed, "loaded the Schema Registry's topic");
        }
        self.metrics.applied_offset.set(offset as f64);
        self.publish(Status::Loaded(snapshot));
    }

    fn discard(&mut self, reason: &'static str) {
        tracing::warn!(
            topic = TOPIC,
            reason,
            "discarding the Schema Registry's state to reload it"
        );
        self.replica = None;
        self.metrics.applied_offset.set(0);
        self.publish(Status::Loading);
    }

    fn publish(&mut self, status: Status<M>) {
        self.charge.resize(match &status {
            Status::Loaded(snapshot) => snapshot.state.memory_bytes(),
            _ => 0,
        });
        self.metrics.ready.set(u8::from(matches!(status, Status::Missing(_) | Status::Loaded(_))));
        self.status.send_replace(status);
    }
}

fn fetch_request<M: Machine>(location: &Location, replica: &Replica<M>) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_current_leader_epoch(location.leader_epoch.0)
        .with_fetch_offset(replica.next().offset.0)
        .with_last_fetched_epoch(replica.last_epoch().0)
        .with_partition_max_bytes(FETCH_BYTES);
    let topic = FetchTopic::default().with_topic_id(location.id.0).with_partitions(vec![partition]);
    FetchRequest::default()
        .with_max_wait_ms(FETCH_WAIT_MS)
        .with_min_bytes(1)
        .with_max_bytes(FETCH_BYTES)
        .with_isolation_level(1)
        .with_session_epoch(-1)
        .with_topics(vec![topic])
}
