//! The task that owns a producer's batches, numbers them and sees them written.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use kafka_protocol::messages::{ApiKey, ProduceRequest, ProduceResponse};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};

use super::{
    Command, Delivery, Outcome, ProducerConfig, SendError, Sticky, Transaction,
    batch::{Batch, Bulk, Open, Queue, Waiter},
    identify,
};
use crate::{
    admin::words,
    base::TopicId,
    cluster::{self, Client, Lane, Target},
    error::ClientError,
    network::connection,
    offsets::Partition,
    produce::{self, Acks, Addressed},
    protocol::batch::add_sequence,
    records::{Body, Writer},
    wire::Error as WireError,
};

struct Answered {
    node: i32,
    batches: Vec<(Partition, Batch)>,
    answer: Result<Option<ProduceResponse>, ClientError>,
}

enum Side {
    Refreshed(Result<(), ClientError>),
    Identified(Result<Writer, ClientError>),
}

pub(super) struct Task {
    client: Client,
    lane: Lane,
    config: Arc<ProducerConfig>,
    sticky: Sticky,
    inbox: mpsc::Receiver<Command>,
    partitions: BTreeMap<Partition, Queue>,
    /// Replaces the configured batch size for each topic that has rejected a batch as too large.
    batch_bytes: BTreeMap<Arc<str>, usize>,
    /// Requests in flight by node.
    nodes: BTreeMap<i32, usize>,
    requests: FuturesUnordered<BoxFuture<'static, Answered>>,
    /// The one request for metadata or a producer id that is under way.
    side: Option<BoxFuture<'static, Side>>,
    identity: Option<Writer>,
    /// The current transaction. It supplies the identity, which the task then never changes.
    transaction: Option<Arc<Transaction>>,
    /// Whether a producer id is to be had before anything else is sent.
    resetting: bool,
    flushes: Vec<oneshot::Sender<()>>,
    /// Neither metadata nor a producer id is asked for before: set after a failure.
    wait_until: Option<Instant>,
    /// How often in a row they could not be had.
    failures: u32,
    /// Why the latest request for metadata or a producer id failed, if it did.
    side_error: Option<ClientError>,
    /// When the last throttle ends. A delivery timeout starts no earlier.
    throttled_until: Instant,
}

impl Task {
    pub(super) fn new(
        client: Client,
        config: Arc<ProducerConfig>,
        sticky: Sticky,
        inbox: mpsc::Receiver<Command>,
    ) -> Self {
        Self {
            lane: client.lane(),
            client,
            resetting: config.idempotent,
            config,
            sticky,
            inbox,
            partitions: BTreeMap::new(),
            batch_bytes: BTreeMap::new(),
            nodes: BTreeMap::new(),
            requests: FuturesUnordered::new(),
            side: None,
            identity: None,
            transaction: None,
            flushes: Vec::new(),
            wait_until: None,
            failures: 0,
            side_error: None,
            throttled_until: Instant::now(),
        }
    }

    pub(super) async fn run(mut self) {
        let mut open = true;
        while open || !self.partitions.values().all(Queue::is_idle) {
            self.close_due();
            self.expire();
            self.discard_if_doomed();
            self.start_side();
            self.send_ready();
            if self.partitions.values().all(Queue::is_idle) {
                // Whoever asked may have stopped waiting.
                self.flushes.drain(..).for_each(|done| done.send(()).unwrap_or(()));
            }
            let wake = self.next_wake();
            tokio::select! {
                biased;
                Some(answered) = self.requests.next(), if !self.requests.is_empty() => {
                    self.take_answer(answered);
                }
                side = async { self.side.as_mut().expect("guarded by the condition").await },
                    if self.side.is_some() => {
                    self.side = None;
                    self.take_side(side);
                }
                command = self.inbox.recv(), if open => match command {
                    None => open = false,
                    Some(command) => {
                        self.take_command(command);
                        // What else is there makes fuller batches.
                        while let Ok(command) = self.inbox.try_recv() {
                            self.take_command(command);
                        }
                    }
                },
                () = sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
            }
        }
    }

    fn take_command(&mut self, command: Command) {
        match command {
            Command::Flush(done) => self.flushes.push(done),
            Command::Begin(transaction) => self.begin(transaction),
            Command::SendBatch { body, bulk } => {
                self.queue_encoded(bulk.to.clone(), body, Vec::new(), Some(bulk));
            }
            Command::SendEncoded { to, body, reply, held } => {
                let waiter = Waiter { reply, _held: held, transaction: self.transaction.clone() };
                self.queue_encoded(to, body, vec![waiter], None);
            }
            Command::Send { to, record, reply, held } => {
                let size_bytes = record.size_bytes();
                let batch_bytes =
                    *self.batch_bytes.get(&to.topic).unwrap_or(&self.config.batch_bytes);
                let queue = self.partitions.entry(to.clone()).or_default();
                let full = queue
                    .open
                    .as_ref()
                    .is_some_and(|open| open.size_bytes + size_bytes > batch_bytes);
                if full {
                    self.close(&to);
                }
                let queue = self.partitions.entry(to.clone()).or_default();
                let open = queue.open.get_or_insert_with(|| Open {
                    records: Vec::new(),
                    waiters: Vec::new(),
                    size_bytes: 0,
                    since: Instant::now(),
                });
                open.records.push(record);
                open.waiters.push(Waiter {
                    reply,
                    _held: held,
                    transaction: self.transaction.clone(),
                });
                open.size_bytes += size_bytes;
                if open.size_bytes >= batch_bytes {
                    self.close(&to);
                }
            }
        }
    }

    /// Queues an encoded batch after the partition's earlier records.
    fn queue_encoded(
        &mut self,
        to: Partition,
        body: Body,
        waiters: Vec<Waiter>,
        bulk: Option<Arc<Bulk>>,
    ) {
        self.close(&to);
        let (sequence, since) = (None, Instant::now());
        let batch =
            Batch { body, waiters, bulk, sequence, since, attempts: 0, maybe_written: false };
        self.partitions.entry(to).or_default().ready.push_back(batch);
    }

    /// Starts a transaction. The previous one has been flushed, so every queue is idle.
    fn begin(&mut self, transaction: Arc<Transaction>) {
        if self.identity != Some(transaction.writer) {
            // Sequences restart at 0 in a new epoch.
            self.partitions.clear();
        }
        (self.identity, self.resetting) = (Some(transaction.writer), false);
        self.transaction = Some(transaction);
    }

    /// Drops the unsent records of a transaction that can no longer commit.
    fn discard_if_doomed(&mut self) {
        if self.transaction.as_ref().is_some_and(|transaction| transaction.is_doomed()) {
            self.partitions.values_mut().for_each(Queue::discard);
        }
    }

    /// Encodes a partition's open batch and queues it.
    fn close(&mut self, partition: &Partition) {
        let Some(queue) = self.partitions.get_mut(partition) else { return };
        let Some(Open { records, waiters, since, .. }) = queue.open.take() else { return };
        if records.iter().any(|record| record.key.is_none()) {
            let mut sticky = self.sticky.lock();
            let turn = sticky.entry(Arc::clone(&partition.topic)).or_default();
            *turn = turn.wrapping_add(1);
        }
        let config = &self.config;
        let encoded = Body::encode(&records, config.compression, config.compression_level);
        let sequence = None;
        match encoded {
            Ok(body) => queue.ready.push_back(Batch {
                body,
                waiters,
                bulk: None,
                sequence,
                since,
                attempts: 0,
                maybe_written: false,
            }),
            Err(error) => {
                let failed = SendError { error, maybe_written: false, cause: None };
                waiters.into_iter().for_each(|waiter| waiter.fail(&failed));
            }
        }
    }

    fn close_due(&mut self) {
        let now = Instant::now();
        let flushing = !self.flushes.is_empty();
        let due = |queue: &Queue| {
            queue.open.as_ref().is_some_and(|open| {
                flushing || now.saturating_duration_since(open.since) >= self.config.linger
            })
        };
        let due = self.partitions.iter().filter(|(_, queue)| due(queue));
        for partition in due.map(|(partition, _)| partition.clone()).collect::<Vec<_>>() {
            self.close(&partition);
        }
    }

    /// Returns a function that gives the deadline of a batch.
    fn expiry(&self) -> impl Fn(&Batch) -> Instant + use<> {
        let (earliest, timeout) = (self.throttled_until, self.config.delivery_timeout);
        move |batch| batch.since.max(earliest) + timeout
    }

    /// Fails the batches whose delivery timeout has expired.
    fn expire(&mut self) {
        let now = Instant::now();
        let expiry = self.expiry();
        for (partition, queue) in &mut self.partitions {
            while let Some(batch) = queue.ready.front().filter(|batch| now >= expiry(batch)) {
                let error = if batch.maybe_written {
                    ClientError::OutcomeUnknown
                } else {
                    ClientError::Undelivered { attempts: batch.attempts }
                };
                self.resetting |= batch.sequence.is_some();
                if let Some(batch) = queue.ready.pop_front() {
                    let cause = no_leader(&self.client, partition)
                        .or_else(|| queue.last_error.clone())
                        .or_else(|| self.side_error.clone());
                    batch.fail(error, cause);
                }
            }
        }
    }

    /// Asks for a producer id or for metadata where one is needed.
    fn start_side(&mut self) {
        if self.side.is_some() || self.wait_until.is_some_and(|until| until > Instant::now()) {
            return;
        }
        let client = self.client.clone();
        let needs_identity = self.resetting && self.transaction.is_none();
        if needs_identity && self.requests.is_empty() && self.has_ready() {
            self.side = Some(Box::pin(async move { Side::Identified(identify(&client).await) }));
            return;
        }
        let view = client.view();
        let lacks_leader = |partition: &Partition| {
            let found = view.topic(&partition.topic).and_then(|t| t.partition(partition.partition));
            found.is_none_or(|found| found.leader < 0)
        };
        let waiting = self.partitions.iter().filter(|(_, queue)| !queue.ready.is_empty());
        let mut waiting = waiting.map(|(partition, _)| partition).peekable();
        if waiting.peek().is_some() && (client.is_stale() || waiting.any(lacks_leader)) {
            let topics: Vec<_> = self.partitions.keys().map(|p| Arc::clone(&p.topic)).collect();
            self.side = Some(Box::pin(async move {
                let mut names: Vec<&str> = topics.iter().map(|topic| &**topic).collect();
                names.dedup();
                Side::Refreshed(client.refresh(&names, false).await)
            }));
        }
    }

    fn has_ready(&self) -> bool {
        self.partitions.values().any(|queue| !queue.ready.is_empty())
    }

    fn take_side(&mut self, side: Side) {
        self.side_error = match &side {
            Side::Refreshed(Err(error)) | Side::Identified(Err(error)) => Some(error.clone()),
            _ => None,
        };
        match side {
            Side::Refreshed(Ok(())) => {
                let view = self.client.view();
                let led = |partition: &Partition| {
                    let topic = view.topic(&partition.topic);
                    topic
                        .and_then(|t| t.partition(partition.partition))
                        .is_some_and(|p| p.leader >= 0)
                };
                let waiting = self.partitions.iter().filter(|(_, queue)| !queue.ready.is_empty());
                if waiting.map(|(partition, _)| partition).all(led) {
                    self.failures = 0;
                    return;
                }
                self.client.invalidate();
                self.back_off();
            }
            Side::Refreshed(Err(error)) if error.authentication().is_some() => {
                self.fail_ready(&error);
            }
            Side::Refreshed(Err(error)) => {
                tracing::debug!(%error, "cannot refresh metadata");
                self.back_off();
            }
            Side::Identified(Ok(identity)) => {
                self.identity = Some(identity);
                (self.resetting, self.failures) = (false, 0);
                self.renumber();
            }
            Side::Identified(Err(error)) if error.is_retriable() => {
                tracing::debug!(%error, "cannot get a producer id");
                self.back_off();
            }
            Side::Identified(Err(error)) => self.fail_ready(&error),
        }
    }

    /// Fails every batch that is waiting to be sent.
    fn fail_ready(&mut self, error: &ClientError) {
        for batch in self.partitions.values_mut().flat_map(|queue| queue.ready.drain(..)) {
            // Its sequence numbers would leave a gap.
            self.resetting |= batch.sequence.is_some();
            batch.fail(error.clone(), None);
        }
    }

    /// Starts sequences anew under a new producer id.
    fn renumber(&mut self) {
        for queue in self.partitions.values_mut() {
            queue.next_sequence = 0;
            queue.flows = false;
            let (lost, kept): (VecDeque<Batch>, _) =
                queue.ready.drain(..).partition(|batch| batch.maybe_written);
            queue.ready = kept;
            lost.into_iter().for_each(|batch| batch.fail(ClientError::OutcomeUnknown, None));
            queue.ready.iter_mut().for_each(|batch| batch.sequence = None);
        }
    }

    fn back_off(&mut self) {
        self.failures += 1;
        self.wait_until = Some(Instant::now() + self.client.backoff(self.failures));
    }

    fn next_wake(&self) -> Option<Instant> {
        let now = Instant::now();
        let lingering = self.partitions.values().filter_map(|queue| queue.open.as_ref());
        let lingering = lingering.map(|open| open.since + self.config.linger);
        let expiring = self.partitions.values().filter_map(|queue| queue.ready.front());
        let expiring = expiring.map(self.expiry());
        let ready = self.partitions.values().filter(|queue| !queue.ready.is_empty());
        let backing_off = ready.filter_map(|queue| queue.wait_until);
        let backing_off = backing_off.chain(self.wait_until.filter(|_| self.has_ready()));
        let backing_off = backing_off.filter(|until| *until > now);
        lingering.chain(expiring).chain(backing_off).min()
    }

    /// Sends as many queued batches as limits allow: per broker one request of one batch for each
    /// partition at a time.
    fn send_ready(&mut self) {
        if self.resetting {
            return;
        }
        loop {
            let requests = self.gather();
            if requests.is_empty() {
                return;
            }
            for (node, batches) in requests {
                *self.nodes.entry(node).or_default() += 1;
                let request = self.request(node, batches);
                self.requests.push(request);
            }
        }
    }

    fn gather(&mut self) -> BTreeMap<i32, Vec<(Partition, TopicId, Batch)>> {
        let (view, now) = (self.client.view(), Instant::now());
        let mut requests = BTreeMap::<i32, Vec<_>>::new();
        let mut sizes = BTreeMap::<i32, usize>::new();
        for (partition, queue) in &mut self.partitions {
            let Some(batch) = queue.ready.front() else { continue };
            let Some(topic) = view.topic(&partition.topic) else { continue };
            let Some(found) = topic.partition(partition.partition) else { continue };
            if found.leader < 0
                || queue.backs_off(found.leader_epoch, now)
                || !queue.may_send(found.leader, self.config.in_flight)
            {
                continue;
            }
            let busy = self.nodes.get(&found.leader).copied().unwrap_or(0);
            let size = sizes.entry(found.leader).or_default();
            let fits = *size == 0 || *size + batch.body.size_bytes() <= self.config.request_bytes;
            if busy >= self.config.in_flight || !fits {
                continue;
            }
            *size += batch.body.size_bytes();
            let Some(mut batch) = queue.ready.pop_front() else { continue };
            if self.config.idempotent && batch.sequence.is_none() {
                batch.sequence = Some(queue.next_sequence);
                queue.next_sequence = add_sequence(queue.next_sequence, batch.body.count);
            }
            batch.attempts += 1;
            (queue.in_flight, queue.node) = (queue.in_flight + 1, found.leader);
            queue.leader_epoch = found.leader_epoch;
            requests.entry(found.leader).or_default().push((partition.clone(), topic.id, batch));
        }
        requests
    }

    fn request(
        &self,
        node: i32,
        batches: Vec<(Partition, TopicId, Batch)>,
    ) -> BoxFuture<'static, Answered> {
        let identity = self.identity.unwrap_or_default();
        let addressed: Vec<_> = batches
            .iter()
            .map(|(partition, id, batch)| {
                let writer = batch.sequence.map_or(Writer::default(), |base_sequence| Writer {
                    base_sequence,
                    ..identity
                });
                Addressed {
                    topic: Arc::clone(&partition.topic),
                    topic_id: *id,
                    partition: partition.partition,
                    header: batch.body.header(writer, self.transaction.is_some()),
                    body: batch.body.bytes.clone(),
                }
            })
            .collect();
        let batches = batches.into_iter().map(|(p, _, batch)| (p, batch)).collect();
        let (client, lane, acks) = (self.client.clone(), self.lane, self.config.acks);
        let transaction = self.transaction.clone();
        Box::pin(async move {
            let answer = ask(&client, node, lane, &addressed, acks, transaction.as_deref()).await;
            Answered { node, batches, answer }
        })
    }

    fn take_answer(&mut self, answered: Answered) {
        let Answered { node, batches, answer } = answered;
        if let Some(in_flight) = self.nodes.get_mut(&node) {
            *in_flight -= 1;
        }
        if let Ok(Some(response)) = &answer
            && let Ok(throttle_ms @ 1..) = u64::try_from(response.throttle_time_ms)
            && response
                .responses
                .iter()
                .flat_map(|topic| &topic.partition_responses)
                .any(|one| one.error_code == 0)
        {
            let until = Instant::now() + Duration::from_millis(throttle_ms);
            self.throttled_until = self.throttled_until.max(until);
        }
        for (partition, batch) in batches {
            let outcome = match &answer {
                Err(error) => Err(error.clone()),
                Ok(None) => Ok(Delivery {
                    partition: partition.partition,
                    offset: -1,
                    log_append_time_ms: -1,
                    broker: Some(node),
                }),
                Ok(Some(response)) => read(response, node, &partition, &self.client),
            };
            self.settle(&partition, batch, outcome);
        }
    }

    fn settle(&mut self, partition: &Partition, mut batch: Batch, outcome: Outcome) {
        let Some(queue) = self.partitions.get_mut(partition) else { return };
        queue.in_flight -= 1;
        let error = match outcome {
            Ok(delivery) => {
                queue.got_through();
                let broker = delivery.broker.filter(|_| batch.attempts <= 1);
                batch.complete(Delivery { broker, ..delivery });
                return;
            }
            Err(error) => error,
        };
        if error.invalidates_metadata() {
            self.client.invalidate();
        }
        batch.maybe_written |= match &error {
            ClientError::Connect { .. } | ClientError::UnknownBroker { .. } => false,
            other => matches!(
                other.wire(),
                None | Some(
                    // A leader that is one no more may have sent it to its followers.
                    WireError::NotLeaderOrFollower
                        | WireError::KafkaStorageError
                        | WireError::RequestTimedOut
                        | WireError::NotEnoughReplicasAfterAppend
                        | WireError::UnknownServerError
                )
            ),
        };
        let (size_bytes, level) = (batch.body.size_bytes(), self.config.compression_level);
        if matches!(error.wire(), Some(WireError::MessageTooLarge | WireError::RecordListTooLarge))
            && let Some(second) = batch.split_off(level)
        {
            tracing::debug!(%partition, size_bytes, "splitting a batch that is too large");
            let limit = self.batch_bytes.entry(Arc::clone(&partition.topic));
            let limit = limit.or_insert(self.config.batch_bytes);
            *limit = (*limit).min(size_bytes / 2);
            queue.flows = false;
            queue.put_back(second);
            queue.put_back(batch);
            // Batches of a similar size would each cost another rejection.
            queue.split_above(size_bytes / 4 * 3, level);
            return;
        }
        let earlier = |other: &Batch| match (other.sequence, batch.sequence) {
            (Some(other), Some(own)) => own.wrapping_sub(other) > 0,
            _ => false,
        };
        let out_of_order = error.wire() == Some(WireError::OutOfOrderSequenceNumber);
        let gap_ahead = queue.in_flight > 0 || queue.ready.iter().any(earlier);
        let lost_identity = batch.sequence.is_some()
            && match error.wire() {
                Some(WireError::OutOfOrderSequenceNumber) => !gap_ahead,
                Some(WireError::UnknownProducerId | WireError::InvalidProducerEpoch) => true,
                _ => false,
            };
        self.resetting |= lost_identity;
        // A transaction cannot continue under another identity.
        let retries = if lost_identity {
            self.transaction.is_none()
        } else {
            error.is_retriable() || out_of_order
        };
        if retries {
            // The timeout that may follow does not name the cause.
            if batch.attempts == 3 && error.wire() == Some(WireError::KafkaStorageError) {
                tracing::warn!(%error, %partition, "the broker keeps rejecting a batch; retrying");
            }
            tracing::debug!(
                %error, %partition, attempts = batch.attempts,
                "retrying the produce request"
            );
            queue.failed(|failures| self.client.backoff(failures));
            queue.last_error = Some(error);
            queue.put_back(batch);
            return;
        }
        // If nothing was written under these sequences, they are free again where they were the last.
        if let Some(sequence) = batch.sequence {
            let is_last = add_sequence(sequence, batch.body.count) == queue.next_sequence;
            if is_last && !batch.maybe_written {
                queue.next_sequence = sequence;
            } else {
                self.resetting = true;
            }
        }
        batch.fail(error, None);
    }
}

/// The error for `partition` if the metadata shows it as leaderless.
fn no_leader(client: &Client, partition: &Partition) -> Option<ClientError> {
    let Partition { topic, partition } = partition.clone();
    let leader = client.view().topic(&topic)?.partition(partition)?.leader;
    (leader < 0).then_some(ClientError::NoLeader { topic, partition })
}

async fn ask(
    client: &Client,
    node: i32,
    lane: Lane,
    batches: &[Addressed],
    acks: Acks,
    transaction: Option<&Transaction>,
) -> Result<Option<ProduceResponse>, ClientError> {
    let connection = client.connection(Target::Node(node), lane).await?;
    let all_ids_known = batches.iter().all(|batch| batch.topic_id != TopicId::NONE);
    let mut versions = produce::versions(all_ids_known);
    // From version 12 on, the broker adds the partition to the transaction (KIP-890).
    match transaction {
        Some(transaction) if transaction.legacy_protocol => versions.max = 11,
        Some(_) => versions.min = 12,
        None => {}
    }
    let version = cluster::choose(&connection, ApiKey::Produce, versions)?;
    let timeout = client.config().request_timeout;
    let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    let id = transaction.map(|transaction| &*transaction.id);
    let frame = produce::encode_for(id, batches, acks, timeout_ms, version, client.client_id())?;
    let mut pending = connection.send(frame).await?;
    // The broker counts the timeout from when it has read the request.
    let within = timeout + Duration::from_secs(1);
    let response = connection::wait_for(&connection, &mut pending, within).await?;
    if acks == Acks::None {
        return Ok(None);
    }
    cluster::decode::<ProduceRequest>(&connection, response, version).map(Some)
}

fn read(response: &ProduceResponse, node: i32, partition: &Partition, client: &Client) -> Outcome {
    let id = client.view().topic(&partition.topic).map(|topic| topic.id.0);
    let named = |name: &str, topic_id| {
        if name.is_empty() { Some(topic_id) == id } else { name == &*partition.topic }
    };
    let topics = response.responses.iter().filter(|topic| named(&topic.name, topic.topic_id));
    let mut found = topics.flat_map(|topic| &topic.partition_responses);
    let Some(found) = found.find(|found| found.index == partition.partition) else {
        let subject = partition.to_string().into();
        return Err(ClientError::Missing { api: ApiKey::Produce.into(), subject });
    };
    let leader = &found.current_leader;
    if leader.leader_id.0 >= 0 {
        let (id, epoch) = (leader.leader_id.0, leader.leader_epoch);
        client.set_leader(&partition.topic, partition.partition, id, epoch);
    }
    let delivery = Delivery {
        partition: partition.partition,
        offset: found.base_offset,
        log_append_time_ms: found.log_append_time_ms,
        broker: Some(node),
    };
    match WireError::try_from_code(found.error_code) {
        None => Ok(delivery),
        Some(WireError::DuplicateSequenceNumber) => Ok(delivery),
        Some(error) => {
            let message = words(&found.error_message);
            Err(ClientError::refused(ApiKey::Produce, partition.to_string(), error, message))
        }
    }
}
