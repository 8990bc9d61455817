//! The consumer: positions in partitions, fetches from their leaders, and a group if wanted.
//!
//! At most one fetch per broker is in flight, on a connection of its own since it waits at the
//! broker. The next one starts before the records of the last are handed out.
//!
//! Invariant: an answer counts only if the position is still the one it was asked for, so a seek
//! or a rebalance meanwhile is never undone. A position counts only in the topic that it was first
//! fetched from: a topic that is deleted and created again is read from offset 0.

mod fetch;
mod group;
mod heartbeat;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use kafka_protocol::messages::{ApiKey, FetchResponse, fetch_response::PartitionData};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep_until, timeout_at},
};

use self::group::Group;
pub use self::{fetch::fetch, group::ConsumerEvent, heartbeat::Subscription};
use super::{
    cluster::{Client, Lane},
    error::ClientError,
    fetched::{self, Fetched},
    metadata::PartitionView,
    offsets::{OffsetSpec, Partition},
    wire::Error as WireError,
};
use crate::base::TopicId;

/// How a consumer behaves.
#[derive(Debug, Clone)]
pub struct ConsumerConfig {
    /// How long a broker waits for `min_bytes`.
    pub max_wait: Duration,
    /// How much a broker waits for.
    pub min_bytes: i32,
    /// The most that one answer brings, one batch aside.
    pub max_bytes: i32,
    /// The most of one partition in an answer, one batch aside.
    pub partition_max_bytes: i32,
    /// Whether to read only up to the last stable offset and skip aborted transactions.
    pub read_committed: bool,
    /// Whether to hand out, without records, that a broker says less is committed than was read.
    pub tells_setbacks: bool,
    /// Where to start where nothing is committed, or the position is gone; none to fail.
    pub reset: Option<OffsetSpec>,
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self {
            max_wait: Duration::from_millis(500),
            min_bytes: 1,
            max_bytes: 50 << 20,
            partition_max_bytes: 1 << 20,
            read_committed: false,
            tells_setbacks: false,
            reset: Some(OffsetSpec::Latest),
        }
    }
}

#[derive(Debug)]
struct Arrived {
    node: i32,
    /// With the leader epoch and the offset.
    asked: Vec<(Partition, i32, i64)>,
    answer: Result<FetchResponse, ClientError>,
}

/// A consumer.
pub struct Consumer {
    client: Client,
    lane: Lane,
    config: ConsumerConfig,
    positions: BTreeMap<Partition, i64>,
    /// The topic that each position belongs to, from its first fetch on.
    topic_ids: BTreeMap<Partition, TopicId>,
    /// The position that each partition had when it was assigned.
    initial: BTreeMap<Partition, i64>,
    /// Positions as last committed.
    committed: BTreeMap<Partition, i64>,
    /// Positions up to which records were handed out.
    delivered: BTreeMap<Partition, i64>,
    /// The partitions whose latest fetch was not an empty success, with the error if it failed.
    behind: BTreeMap<Partition, Option<ClientError>>,
    busy: BTreeSet<i32>,
    /// The number of fetches sent to each broker.
    turns: BTreeMap<i32, usize>,
    /// Who leads what is read. A task of its own, so that it goes on from poll to poll, and between
    /// them: a node that does not answer is noticed only after the request's timeout, which may be
    /// longer than a poll, and others may wait for the connection that is being made.
    lookup: Option<JoinHandle<Found>>,
    fetches: FuturesUnordered<BoxFuture<'static, Arrived>>,
    ready: VecDeque<Fetched>,
    group: Option<Group>,
    assignments: u64,
    commit_at: Option<Instant>,
    failures: u32,
    wait_until: Option<Instant>,
}

impl std::fmt::Debug for Consumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consumer").field("positions", &self.positions).finish_non_exhaustive()
    }
}

impl Consumer {
    /// A consumer that reads nothing yet.
    #[must_use]
    pub fn new(client: Client, config: ConsumerConfig) -> Self {
        Self {
            lane: client.lane(),
            client,
            config,
            positions: BTreeMap::new(),
            topic_ids: BTreeMap::new(),
            initial: BTreeMap::new(),
            committed: BTreeMap::new(),
            delivered: BTreeMap::new(),
            behind: BTreeMap::new(),
            busy: BTreeSet::new(),
            turns: BTreeMap::new(),
            lookup: None,
            fetches: FuturesUnordered::new(),
            ready: VecDeque::new(),
            group: None,
            assignments: 0,
            commit_at: None,
            failures: 0,
            wait_until: None,
        }
    }

    /// Reads these partitions from these offsets on.
    pub fn assign(&mut self, positions: impl IntoIterator<Item = (Partition, i64)>) {
        self.positions = positions.into_iter().collect();
        self.topic_ids.clear();
        self.initial = self.positions.clone();
        self.behind = self.positions.keys().map(|partition| (partition.clone(), None)).collect();
        self.ready.clear();
        self.delivered.clear();
        self.committed.clear();
    }

    /// The partitions it reads, and where it will read next.
    #[must_use]
    pub const fn positions(&self) -> &BTreeMap<Partition, i64> {
        &self.positions
    }

    /// How often its group has given it partitions. It may join again within one generation, as
    /// when the coordinator moves, and goes on where the group has stored that it is.
    #[must_use]
    pub const fn assignments(&self) -> u64 {
        self.assignments
    }

    /// Whether fetched batches wait to be handed out.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Whether the latest fetch of every assigned partition succeeded and returned no records.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.behind.is_empty()
            && self.ready.is_empty()
            && self.group.as_ref().is_none_or(Group::is_settled)
    }

    /// The error of a partition whose latest fetch failed and is being retried.
    #[must_use]
    pub fn fetch_error(&self) -> Option<&ClientError> {
        self.behind.values().flatten().next()
    }

    /// The next batches of one partition, or `None` if none arrived within `wait`. Like
    /// [`Consumer::poll_event`], but skips assignment changes.
    ///
    /// # Errors
    /// An error that is not retriable, or that lasted for the operation timeout.
    pub async fn poll(&mut self, wait: Duration) -> Result<Option<Fetched>, ClientError> {
        let deadline = Instant::now() + wait;
        loop {
            match self.poll_until(deadline).await? {
                Some(ConsumerEvent::Records(fetched)) => return Ok(Some(fetched)),
                Some(_) => {}
                None => return Ok(None),
            }
        }
    }

    /// The next records or assignment change, or `None` if there was none within `wait`. Joining a
    /// classic group and automatic commits can take longer than `wait`. Cancel-safe.
    ///
    /// # Errors
    /// As [`Consumer::poll`].
    pub async fn poll_event(
        &mut self,
        wait: Duration,
    ) -> Result<Option<ConsumerEvent>, ClientError> {
        self.poll_until(Instant::now() + wait).await
    }

    async fn poll_until(
        &mut self,
        deadline: Instant,
    ) -> Result<Option<ConsumerEvent>, ClientError> {
        loop {
            if let Some(change) = self.rebalance().await? {
                return Ok(Some(change));
            }
            self.commit_if_due().await?;
            self.start_fetches(deadline).await?;
            if let Some(fetched) = self.ready.pop_front() {
                self.note_delivered(&fetched);
                return Ok(Some(ConsumerEvent::Records(fetched)));
            }
            if Instant::now() >= deadline {
                return Ok(None);
            }
            let group_changed = async {
                match &mut self.group {
                    Some(group) => group.changed().await,
                    None => std::future::pending().await,
                }
            };
            let wake = self.wait_until.map_or(deadline, |until| until.min(deadline));
            tokio::select! {
                biased;
                Some(arrived) = self.fetches.next(), if !self.fetches.is_empty() => {
                    self.take(arrived).await?;
                }
                () = group_changed => {}
                () = sleep_until(wake) => {}
            }
        }
    }

    /// The offset after the last polled batch of each partition, which is the offset to commit.
    #[must_use]
    pub const fn delivered(&self) -> &BTreeMap<Partition, i64> {
        &self.delivered
    }

    /// Continues reading `partition` at `offset`. Has no effect if the partition is not assigned.
    pub fn seek(&mut self, partition: &Partition, offset: i64) {
        if self.positions.contains_key(partition) {
            self.forget(partition);
            self.positions.insert(partition.clone(), offset);
            self.behind.insert(partition.clone(), None);
        }
    }

    /// Frees the prefetched records and abandons the fetches in flight. Later polls repeat them.
    pub fn drop_prefetched(&mut self) {
        while let Some(fetched) = self.ready.pop_back() {
            self.positions.entry(fetched.partition).and_modify(|offset| *offset = fetched.from);
        }
        self.fetches.clear();
        self.busy.clear();
    }

    /// Stops reading `partition` and drops its prefetched records.
    fn forget(&mut self, partition: &Partition) {
        self.positions.remove(partition);
        self.topic_ids.remove(partition);
        self.behind.remove(partition);
        self.delivered.remove(partition);
        self.committed.remove(partition);
        self.ready.retain(|fetched| fetched.partition != *partition);
    }

    fn note_delivered(&mut self, fetched: &Fetched) {
        if let Some(last) = fetched.batches().last() {
            self.delivered.insert(fetched.partition.clone(), last.last_offset + 1);
        }
    }

    /// Marks the records from `offset` on as unprocessed, so that the next commit stores `offset`.
    /// Has no effect on records that were polled before a rebalance.
    pub fn take_back(&mut self, partition: &Partition, offset: i64) {
        if let Some(delivered) = self.delivered.get_mut(partition) {
            *delivered = offset;
        }
    }

    /// Starts a fetch at each leader that has none in flight.
    async fn start_fetches(&mut self, deadline: Instant) -> Result<(), ClientError> {
        // One answer waiting to be read per partition is enough.
        if !self.ready.is_empty() || self.wait_until.is_some_and(|until| until > Instant::now()) {
            return Ok(());
        }
        self.wait_until = None;
        let lookup = self.lookup.get_or_insert_with(|| {
            let partitions = self.positions.keys().cloned().collect();
            tokio::spawn(look_up(self.client.clone(), partitions))
        });
        let Ok(found) = timeout_at(deadline, lookup).await else { return Ok(()) };
        self.lookup = None;
        // Else the runtime is ending.
        let Ok(found) = found else { return Ok(()) };
        let mut leaders = BTreeMap::<i32, Vec<(Partition, TopicId, i32, i64)>>::new();
        let mut missing = false;
        for (partition, found) in found {
            if let Ok((id, _)) = &found {
                self.follow_topic(&partition, *id)?;
            }
            let Some(position) = self.positions.get(&partition) else { continue };
            match found {
                Ok((id, view)) if !self.busy.contains(&view.leader) => {
                    let asked = (partition, id, view.leader_epoch, *position);
                    leaders.entry(view.leader).or_default().push(asked);
                }
                Ok(_) => {}
                Err(error) if error.is_retriable() => {
                    tracing::debug!(%error, %partition, "no leader");
                    self.behind.insert(partition, Some(error));
                    missing = true;
                }
                Err(error) => return Err(error),
            }
        }
        if missing {
            self.back_off();
        }
        for (node, mut asked) in leaders {
            // A broker fills a response in the order of the request, so a quota or a size limit
            // would starve the last partitions of a fixed order.
            let (turn, count) = (self.turns.entry(node).or_default(), asked.len());
            asked.rotate_left(*turn % count);
            *turn = turn.wrapping_add(1);
            self.busy.insert(node);
            let (client, lane, config) = (self.client.clone(), self.lane, self.config.clone());
            self.fetches.push(Box::pin(async move {
                let answer = fetch(&client, node, lane, &config, &asked).await;
                let asked = asked
                    .into_iter()
                    .map(|(partition, _, epoch, at)| (partition, epoch, at))
                    .collect();
                Arrived { node, asked, answer }
            }));
        }
        Ok(())
    }

    /// Restarts a partition whose topic has another ID, because all its records are new. Without a
    /// reset policy, that is an error until the application seeks.
    fn follow_topic(&mut self, partition: &Partition, id: TopicId) -> Result<(), ClientError> {
        let position = self.positions.get(partition).copied();
        let Some(offset) = position.filter(|_| id != TopicId::NONE) else { return Ok(()) };
        match self.topic_ids.get(partition) {
            Some(known) if *known == id => return Ok(()),
            Some(_) if self.config.reset.is_none() => {
                return Err(ClientError::OutOfRange { partition: partition.clone(), offset });
            }
            Some(_) => {
                tracing::warn!(%partition, "the topic was created again; reading from its start");
                self.seek(partition, 0);
                self.initial.insert(partition.clone(), 0);
            }
            None => {}
        }
        self.topic_ids.insert(partition.clone(), id);
        Ok(())
    }

    fn back_off(&mut self) {
        self.client.invalidate();
        self.failures += 1;
        self.wait_until = Some(Instant::now() + self.client.backoff(self.failures));
    }

    async fn take(&mut self, arrived: Arrived) -> Result<(), ClientError> {
        self.busy.remove(&arrived.node);
        let answer = arrived.answer.and_then(|response| {
            let subject = || format!("broker {}", arrived.node);
            ClientError::check(ApiKey::Fetch, response.error_code, None, subject).map(|()| response)
        });
        let response = match answer {
            Ok(response) => response,
            Err(error) if error.is_retriable() => {
                tracing::debug!(%error, "fetch failed");
                for (partition, ..) in arrived.asked {
                    if self.positions.contains_key(&partition) {
                        self.behind.insert(partition, Some(error.clone()));
                    }
                }
                self.back_off();
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let asked: BTreeMap<Partition, (i32, i64)> =
            arrived.asked.into_iter().map(|(at, epoch, from)| (at, (epoch, from))).collect();
        let names: BTreeMap<TopicId, Arc<str>> = {
            let view = self.client.view();
            let topics = asked.keys().filter_map(|at| view.topic(&at.topic));
            topics.map(|topic| (topic.id, Arc::clone(&topic.name))).collect()
        };
        let mut failed = false;
        for topic in response.responses {
            let name: Arc<str> = if topic.topic_id.is_nil() {
                topic.topic.as_str().into()
            } else {
                match names.get(&TopicId(topic.topic_id)) {
                    Some(name) => Arc::clone(name),
                    None => continue,
                }
            };
            for data in topic.partitions {
                let partition = Partition::new(Arc::clone(&name), data.partition_index);
                let Some((epoch, from)) = asked.get(&partition) else { continue };
                let of = (arrived.node, *epoch);
                failed |= !self.take_partition(partition, *from, of, data).await?;
            }
        }
        if !failed {
            self.failures = 0;
        }
        Ok(())
    }

    /// False where it is to be tried again later.
    async fn take_partition(
        &mut self,
        partition: Partition,
        from: i64,
        of: (i32, i32),
        data: PartitionData,
    ) -> Result<bool, ClientError> {
        if self.positions.get(&partition) != Some(&from) {
            return Ok(true);
        }
        self.behind.insert(partition.clone(), None);
        match WireError::try_from_code(data.error_code) {
            None => {}
            Some(WireError::OffsetOutOfRange) => {
                let Some(spec) = self.config.reset else {
                    return Err(ClientError::OutOfRange { partition, offset: from });
                };
                let specs = [(partition.clone(), spec)];
                let found =
                    self.client.list_offsets_with(&specs, self.config.read_committed).await?;
                let offset = found.get(&partition).copied().flatten().unwrap_or(0);
                self.positions.insert(partition, offset);
                return Ok(true);
            }
            Some(error) => {
                let subject = partition.to_string();
                let error = ClientError::refused(ApiKey::Fetch, subject, error, None);
                if error.is_retriable() || error.invalidates_metadata() {
                    tracing::debug!(%error, "retrying the fetch");
                    self.behind.insert(partition, Some(error));
                    self.back_off();
                    return Ok(false);
                }
                return Err(error);
            }
        }
        let fetched =
            Fetched::from_response(partition.clone(), from, of, self.config.read_committed, data);
        match fetched::batches(fetched.bytes.clone()).last() {
            Some(last) => drop(self.positions.insert(partition, last.last_offset + 1)),
            None if self.config.tells_setbacks && fetched.high_watermark < from => {}
            None => {
                self.behind.remove(&partition);
                return Ok(true);
            }
        }
        self.ready.push_back(fetched);
        Ok(true)
    }
}

/// The leader of each partition, with the id of its topic.
type Found = Vec<(Partition, Result<(TopicId, PartitionView), ClientError>)>;

/// Who leads these partitions, and the ids of their topics. Asks where that is not known.
async fn look_up(client: Client, partitions: Vec<Partition>) -> Found {
    let mut found = Vec::with_capacity(partitions.len());
    for partition in partitions {
        let view = client.partition(&partition.topic, partition.partition).await;
        let known = client.view();
        let id = known.topic(&partition.topic).map_or(TopicId::NONE, |topic| topic.id);
        found.push((partition, view.map(|view| (id, view))));
    }
    found
}
