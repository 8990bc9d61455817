//! The leader's role: serves the subscribed followers, and requests ISR changes.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use ottla_core::{
    base::{NodeId, Offset, TopicPartition},
    config::{ThrottledReplicas, TopicConfig},
    protocol::batch::Header,
};
use ottla_log::{LogError, StampedHeader};
use ottla_transport::StreamClass;
use tokio::time::Instant;

use super::{AppendError, Carrier, Inner, Partition, ReplicaStorage, Shared, role::Role};
use crate::{
    io::DirectoryIo,
    leader::{AlterError, AlterPartition, Leader, Push},
    streams::{Downstream, Permit, Priority},
    subscription::{Answer, Progress, Refusal, Session, Subscribe},
    tail::Tail,
    throttle::{Budget, Gates},
    wire::ArrivalsReply,
};

/// The most that one frame carries, unless a single batch is larger.
const FRAME_MAX_BYTES: u32 = 256 << 10;
/// A follower at the tail that misses more than this, and needs the disk for it, has to catch up on
/// another stream.
const BEHIND_BYTES: u64 = 8 << 20;
/// One that catches up and misses no more than this is at the tail.
const CAUGHT_UP_BYTES: u64 = 1 << 20;

/// What a replica holds while it leads.
#[derive(Debug)]
pub(super) struct Leading {
    pub(super) core: Leader,
    pub(super) subscribers: BTreeMap<NodeId, Subscriber>,
    pub(super) tail: Tail,
    pub(super) throttling: Throttling,
    /// An offset that waits only for the followers, and since when.
    pub(super) timed: Option<(Offset, Instant)>,
}

/// Decides which throttles apply to the followers of a partition.
#[derive(Debug)]
pub(super) struct Throttling {
    pub(super) id: TopicPartition,
    pub(super) leader: NodeId,
    /// Followers that the balancer is adding.
    pub(super) balanced: Vec<NodeId>,
}

impl Throttling {
    /// The throttles that apply to a follower. None do if it is in sync (KIP-73) or about to be,
    /// because writes would wait for it.
    fn gates(&self, config: &TopicConfig, core: &Leader, node: NodeId) -> Gates {
        if core.waits_for(node) {
            return Gates::OPEN;
        }
        let balancer = self.balanced.contains(&node).then_some(Budget::Balancer);
        let budget = |throttled: &ThrottledReplicas, of: NodeId| {
            let is_named = throttled.contains(self.id.partition.0, of.wire());
            is_named.then_some(Budget::Operator).or(balancer)
        };
        Gates {
            leader: budget(&config.leader_replication_throttled_replicas, self.leader),
            follower: budget(&config.follower_replication_throttled_replicas, node),
        }
    }
}

/// A follower that is served.
#[derive(Debug)]
pub(super) struct Subscriber {
    session: Session,
    stream: Arc<Downstream>,
    queued: Queued,
    /// For [`Downstream::queue_later`].
    later_round: Option<u64>,
}

/// Whether the stream knows that there is something to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Queued {
    No,
    /// It may wait a little for batches to come along.
    Later,
    /// It waits there until it may be sent.
    Parked(Gates),
    Now,
    /// Its next batches are being read from the log.
    Reading,
}

/// The outcome of a follower's turn on its stream.
pub(crate) enum Turn<'a> {
    Nothing,
    /// A push to send. `records` are batches in parts, and may be empty.
    Push {
        from: Offset,
        progress: Progress,
        records: Vec<Bytes>,
    },
    /// The subscription has ended.
    Close(Refusal),
    /// The next batches have to wait for a throttle.
    Throttled(Gates),
    /// The next batches are not in memory. The follower has no turn until they are read.
    Read(LogRead<'a>),
    /// The next batches are not in memory, and the stream cannot start a read in this directory.
    DiskBusy(Arc<DirectoryIo>, Priority),
}

/// A push whose batches must be read from the log.
pub(crate) struct LogRead<'a> {
    partition: Arc<Partition>,
    io: Arc<DirectoryIo>,
    stream: &'a Downstream,
    pushing: Pushing,
    end: Offset,
    permit: Permit<'a>,
}

/// A [`LogRead`] with its batches and the number of bytes that follow them in the log.
pub(crate) struct FinishedRead<'a>(LogRead<'a>, Result<(Bytes, u64), Refusal>);

impl<'a> LogRead<'a> {
    pub(crate) const fn io(&self) -> &Arc<DirectoryIo> {
        &self.io
    }

    /// Reads on the directory's read threads.
    pub(crate) async fn run(self) -> FinishedRead<'a> {
        let partition = Arc::clone(&self.partition);
        let from = self.pushing.from;
        let end = self.end;
        let max_bytes = self.permit.max_bytes();
        let read =
            self.io.reader.run(move || partition.storage.read_batches(from, end, max_bytes)).await;
        FinishedRead(self, read.unwrap_or(Err(Refusal::NotLeader)))
    }
}

impl FinishedRead<'_> {
    /// Completes the push. The stream must send it before the subscription's next turn.
    pub(crate) fn into_turn(self) -> (Session, Turn<'static>) {
        let Self(LogRead { partition, stream, pushing, permit, .. }, read) = self;
        (pushing.session, partition.push_read(stream, pushing, read, permit))
    }
}

impl Leading {
    pub(super) fn subscriptions(&self) -> impl Iterator<Item = (Session, &Arc<Downstream>)> {
        self.subscribers.values().map(|subscriber| (subscriber.session, &subscriber.stream))
    }

    /// Keeps appended batches for the consumers and followers at the tail.
    pub(super) fn keep(&mut self, headers: &[StampedHeader], batches: &[Bytes], carrier: &Carrier) {
        self.tail.cache.push(headers, batches);
        let mut classes = self.subscribers.values().map(|subscriber| subscriber.stream.class());
        if classes.any(|class| class == StreamClass::Replica) {
            self.tail.push(headers, batches, carrier);
        } else {
            self.tail.clear();
        }
    }

    /// Frees the batches that every follower at the tail was sent.
    fn release(&mut self) {
        let at_tail = |node: &NodeId| {
            let subscriber = self.subscribers.get(node);
            subscriber.is_some_and(|one| one.stream.class() == StreamClass::Replica)
        };
        let followers = self.core.followers().filter(|follower| at_tail(&follower.node));
        match followers.map(|follower| follower.log_end_offset).min() {
            Some(end) => self.tail.release(end),
            None => self.tail.clear(),
        }
    }

    fn serves(&self, node: NodeId, session: Session) -> bool {
        self.subscribers.get(&node).is_some_and(|subscriber| subscriber.session == session)
    }

    /// Queues a turn for each follower that has something to receive.
    fn queue_pushes(&mut self, storage: &ReplicaStorage, config: &TopicConfig) {
        let end = self.core.log_end_offset();
        let Self { core, subscribers, throttling, .. } = self;
        for (node, subscriber) in subscribers {
            let owes_log_start = core.owes_log_start(*node);
            match subscriber.queued {
                // A queued turn reads the newest state, and a finished read calls this again.
                Queued::Now | Queued::Reading => continue,
                Queued::Parked(_) if owes_log_start => {}
                // It stays parked unless its throttles have changed, as when it joins the ISR.
                Queued::Parked(gates) if gates == throttling.gates(config, core, *node) => {
                    continue;
                }
                _ => {}
            }
            let due = match core.next_push(*node, &*storage.log()) {
                None => Queued::No,
                // Only the progress is new, so it waits for batches that can carry it.
                Some(Push::Batches { from, .. }) if from == end && !owes_log_start => Queued::Later,
                Some(_) => Queued::Now,
            };
            if due > subscriber.queued {
                subscriber.queued = due;
                let Subscriber { session, stream, later_round, .. } = subscriber;
                match due {
                    Queued::Now => stream.queue(*session, priority(core, *node)),
                    _ => stream.queue_later(*session, later_round),
                }
            }
        }
    }

    fn drop_subscriber(&mut self, shared: &Shared, node: NodeId, session: Session) {
        self.core.handle_unsubscribed(node, session, shared.now_ms());
        if self.serves(node, session) {
            self.subscribers.remove(&node);
            self.release();
        }
    }

    fn close(
        &mut self,
        shared: &Shared,
        node: NodeId,
        session: Session,
        refusal: Refusal,
    ) -> Turn<'static> {
        self.drop_subscriber(shared, node, session);
        Turn::Close(refusal)
    }
}

impl Inner {
    fn push(
        &mut self,
        storage: &ReplicaStorage,
        shared: &Shared,
        pushing: Pushing,
        records: Vec<Bytes>,
        next: Offset,
        mut permit: Permit<'_>,
    ) -> Turn<'static> {
        let Role::Leading(leading) = &mut self.role else { return Turn::Nothing };
        let Pushing { node, session, from, progress } = pushing;
        // Recorded before the frame is written. If the write fails, the stream ends with all its
        // subscriptions, and the follower's next one states its real end.
        leading.core.handle_pushed(node, session, next, progress);
        let bytes = records.iter().map(Bytes::len).sum::<usize>() as u64;
        shared.metrics.pushed_bytes.increment(bytes);
        shared.metrics.zones.pushed.count(node, bytes);
        permit.spend(bytes);
        // Returns the unused part of the permit before the next push is considered.
        drop(permit);
        leading.release();
        leading.queue_pushes(storage, &self.config);
        Turn::Push { from, progress, records }
    }
}

impl Partition {
    /// Carries out the leader core's outputs. Call this after each of its inputs.
    pub(super) fn lead_on(self: &Arc<Self>, inner: &mut Inner) {
        let Role::Leading(leading) = &mut inner.role else { return };
        let former = inner.high_watermark;
        let rose = leading.core.high_watermark() > former;
        if let Some(asked) = leading.core.poll_alter_partition(self.shared.now_ms()) {
            self.shared.questions.ask(self, asked);
        }
        if rose {
            inner.high_watermark = leading.core.high_watermark();
            if let Some((_, since)) = leading.timed.take_if(|(end, _)| *end <= inner.high_watermark)
            {
                self.shared.metrics.stages.followers.record(since.elapsed());
            }
        }
        leading.queue_pushes(&self.storage, &inner.config);
        if rose {
            inner.handle_committed(former, &self.log());
        }
        // Fetches are notified before writes are acknowledged. A producer that fetches right after
        // its acknowledgement must find the records, and a fetch session reads only the partitions
        // that have notified it.
        inner.note_deadline(&self.storage, &self.shared);
        if rose {
            inner.writes.complete(inner.flushed, inner.high_watermark);
        }
        if let Some(leader) = inner.role.leader() {
            inner.deletions.complete(leader, &self.storage);
        }
        // Another node probably leads by now, and these requests would only wait for their
        // timeouts. The writes may still commit: `NotLeader` leaves their outcome open.
        if inner.is_cut_off(&self.shared) {
            inner.deletions.fail();
            inner.writes.fail(&AppendError::NotLeader);
            inner.fail_hung(&self.storage, &self.shared);
            inner.fetches.handle_change();
        }
    }

    /// Removes expired segments, and returns their number. A follower removes only those below its
    /// leader's log start offset, because consumers may fetch from it. Ignores `retention.ms` unless
    /// `by_time` is set. Blocks.
    ///
    /// # Errors
    /// If the log is closed or the disk fails.
    pub fn apply_retention(
        self: &Arc<Self>,
        now_ms: i64,
        by_time: bool,
    ) -> Result<usize, LogError> {
        // A mirror must keep every record that its source has, so only the link raises its log start
        // offset. The segments below that offset are still removed.
        let is_read_only = self.state.is_read_only_mirror();
        let until = self.state.high_watermark().filter(|_| !is_read_only).unwrap_or(Offset::ZERO);
        let removed =
            self.storage.with_log(|log| log.apply_retention_with(now_ms, by_time, until))?;
        if removed > 0 {
            // An idle partition has no other event that would push the new log start offset.
            self.lead_on(&mut self.state.lock());
        }
        Ok(removed)
    }

    /// Handles a subscription that arrived on `stream`, and responds there.
    pub(crate) fn subscribe(self: &Arc<Self>, stream: &Arc<Downstream>, subscribe: &Subscribe) {
        self.handle_subscribe(&mut self.state.lock(), stream, subscribe);
    }

    fn handle_subscribe(
        self: &Arc<Self>,
        inner: &mut Inner,
        stream: &Arc<Downstream>,
        subscribe: &Subscribe,
    ) {
        let node = stream.node();
        let session = subscribe.session;
        let now_ms = self.shared.now_ms();
        if Some(subscribe.leader_epoch) > inner.role.leader_epoch() {
            // The follower has applied the leader change before this node. A rejection would make
            // it back off while writes wait for it, so the subscription is kept until the role
            // starts.
            let former = inner.early.get(&node);
            if former.is_some_and(|(_, former)| former.session > session) {
                return stream.answer(session, Answer::Refused(Refusal::Superseded));
            }
            if let Some((stream, former)) = former {
                stream.forget(former.session);
            }
            stream.enter(session, self);
            inner.early.insert(node, (Arc::clone(stream), *subscribe));
            return;
        }
        let Role::Leading(leading) = &mut inner.role else {
            stream.forget(session);
            return stream.answer(session, Answer::Refused(Refusal::NotLeader));
        };
        let answer = leading.core.handle_subscribe(node, subscribe, &*self.log(), now_ms);
        match answer {
            // The follower must not take the evicted records for deleted ones.
            Answer::StartAt(offset) if offset > self.log().log_start_offset() => {
                self.send_history(stream, subscribe);
            }
            // The stream sends responses before pushes, so the follower is ready for the first one.
            answer => stream.answer(session, answer),
        }
        if answer == Answer::Agreed {
            // Between the response and the first push.
            let arrivals = self.log().arrivals().local();
            if !arrivals.is_empty() {
                stream.send_history(ArrivalsReply(session, arrivals).encode());
            }
            let subscriber = Subscriber {
                session,
                stream: Arc::clone(stream),
                queued: Queued::No,
                later_round: None,
            };
            if let Some(former) = leading.subscribers.insert(node, subscriber) {
                former.stream.forget(former.session);
            }
            stream.enter(session, self);
        } else {
            stream.forget(session);
        }
        self.lead_on(inner);
    }

    /// Handles the subscriptions that arrived before this node knew their leader epoch.
    pub(super) fn answer_early(self: &Arc<Self>, inner: &mut Inner) {
        // Taken first, because one for a still later epoch returns to `early`.
        for (stream, subscribe) in std::mem::take(&mut inner.early).into_values() {
            self.handle_subscribe(inner, &stream, &subscribe);
        }
    }

    /// A follower holds what comes before `end`.
    pub(crate) fn acknowledged(self: &Arc<Self>, node: NodeId, session: Session, end: Offset) {
        let now_ms = self.shared.now_ms();
        let mut inner = self.state.lock();
        let Role::Leading(leading) = &mut inner.role else { return };
        leading.core.handle_acknowledged(node, session, end, now_ms);
        self.lead_on(&mut inner);
    }

    /// A follower's subscription is over.
    pub(crate) fn unsubscribed(self: &Arc<Self>, node: NodeId, session: Session) {
        let mut inner = self.state.lock();
        inner.early.retain(|_, (_, subscribe)| subscribe.session != session);
        if let Role::Leading(leading) = &mut inner.role {
            leading.drop_subscriber(&self.shared, node, session);
            self.lead_on(&mut inner);
        }
    }

    /// Handles the controller's response to an ISR change, which may be of an earlier leadership.
    pub(crate) fn altered(
        self: &Arc<Self>,
        asked: &AlterPartition,
        answer: Result<(), AlterError>,
    ) {
        let now_ms = self.shared.now_ms();
        let mut inner = self.state.lock();
        let Role::Leading(leading) = &mut inner.role else { return };
        // Request numbers restart in each epoch, so the core cannot tell such a response from its
        // own.
        if leading.core.leader_epoch() != asked.leader_epoch {
            return;
        }
        leading.core.handle_altered(asked.number, answer, now_ms);
        self.lead_on(&mut inner);
    }

    /// Decides what to send to a follower next, without disk I/O. `can_read` reports whether the
    /// stream may start a read in a directory.
    pub(crate) fn next_turn<'a>(
        self: &Arc<Self>,
        stream: &'a Downstream,
        session: Session,
        can_read: impl FnOnce(&Arc<DirectoryIo>) -> bool,
    ) -> Turn<'a> {
        let node = stream.node();
        let mut inner = self.state.lock();
        let Inner { role, config, .. } = &mut *inner;
        let Role::Leading(leading) = role else { return Turn::Nothing };
        let leading = &mut **leading;
        let gates = leading.throttling.gates(config, &leading.core, node);
        let Some(subscriber) = leading.subscribers.get_mut(&node) else { return Turn::Nothing };
        // A second push during a read would start at the same offset.
        if subscriber.session != session || subscriber.queued == Queued::Reading {
            return Turn::Nothing;
        }
        subscriber.queued = Queued::No;
        let (from, progress) = match leading.core.next_push(node, &*self.log()) {
            None => return Turn::Nothing,
            Some(Push::Batches { from, progress, .. }) => (from, progress),
            Some(Push::Close { refusal, .. }) => {
                return leading.close(&self.shared, node, session, refusal);
            }
        };
        let pushing = Pushing { node, session, from, progress };
        let end = leading.core.log_end_offset();
        // A push without records is not throttled.
        let gates = if from < end { gates } else { Gates::OPEN };
        let Some(permit) = stream.permit(gates, FRAME_MAX_BYTES) else {
            // DeleteRecords must not wait for a throttle.
            if leading.core.owes_log_start(node)
                && let Some(permit) = stream.permit(Gates::OPEN, 0)
            {
                return inner.push(&self.storage, &self.shared, pushing, Vec::new(), from, permit);
            }
            subscriber.queued = Queued::Parked(gates);
            return Turn::Throttled(gates);
        };
        let held = if from >= end {
            Some((Vec::new(), from))
        } else {
            leading.tail.read(from, permit.max_bytes() as usize)
        };
        match held {
            None => {
                let io = Arc::clone(self.io());
                if !can_read(&io) {
                    subscriber.queued = Queued::Now;
                    return Turn::DiskBusy(io, priority(&leading.core, node));
                }
                subscriber.queued = Queued::Reading;
                Turn::Read(LogRead {
                    partition: Arc::clone(self),
                    io,
                    stream,
                    pushing,
                    end,
                    permit,
                })
            }
            // A follower whose next batches are in memory has caught up.
            Some(_) if stream.class() == StreamClass::CatchUp => {
                leading.close(&self.shared, node, session, Refusal::CaughtUp)
            }
            Some((parts, next)) => {
                inner.push(&self.storage, &self.shared, pushing, parts, next, permit)
            }
        }
    }

    /// Pushes what was read from the log.
    fn push_read(
        self: &Arc<Self>,
        stream: &Downstream,
        pushing: Pushing,
        read: Result<(Bytes, u64), Refusal>,
        permit: Permit<'_>,
    ) -> Turn<'static> {
        let Pushing { node, session, .. } = pushing;
        let mut inner = self.state.lock();
        // The read ran without the lock. If the leadership or the subscription has ended meanwhile,
        // the log may have been truncated under it, so the bytes are dropped.
        let Role::Leading(leading) = &mut inner.role else { return Turn::Nothing };
        match leading.subscribers.get_mut(&node) {
            Some(subscriber) if subscriber.session == session => subscriber.queued = Queued::No,
            _ => return Turn::Nothing,
        }
        let (records, left_bytes) = match read {
            Ok(read) => read,
            Err(refusal) => return leading.close(&self.shared, node, session, refusal),
        };
        // The two thresholds are far apart, so that a follower does not alternate between the
        // streams.
        match stream.class() {
            StreamClass::Replica if left_bytes > BEHIND_BYTES => {
                return leading.close(&self.shared, node, session, Refusal::Behind);
            }
            StreamClass::CatchUp if left_bytes + (records.len() as u64) < CAUGHT_UP_BYTES => {
                return leading.close(&self.shared, node, session, Refusal::CaughtUp);
            }
            _ => {}
        }
        let next = end_of(&records).unwrap_or(pushing.from);
        inner.push(&self.storage, &self.shared, pushing, vec![records], next, permit)
    }
}

fn priority(core: &Leader, follower: NodeId) -> Priority {
    if core.waits_for(follower) { Priority::InSync } else { Priority::Lagging }
}

/// What a push goes with.
struct Pushing {
    node: NodeId,
    session: Session,
    from: Offset,
    progress: Progress,
}

/// Where whole batches end, as their headers say.
fn end_of(mut records: &[u8]) -> Option<Offset> {
    let mut end = None;
    while let Ok(header) = Header::parse(records) {
        end = Some(header.next_offset());
        records = records.get(header.size_bytes()..)?;
    }
    end
}
