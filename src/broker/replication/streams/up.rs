//! The follower's end of a stream to a leader. It stays open while it has subscriptions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use ottla_core::base::{Backoff, BrokerEpoch, HashMap, NodeId, Offset, TopicPartition};
use ottla_handoff::{batched, next_round, run_inline, wake_after_batch};
use ottla_transport::{FrameBatch, OpenError, Stream, StreamClass, StreamReceiver, StreamSender};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep},
};
use tracing::debug;

use super::StreamEnd;
use crate::{
    Budget, Partition, Partitions,
    subscription::{Answer, Session, Subscribe},
    throttle::{Side, Throttles, until},
    wire::{Acknowledged, ArrivalsReply, HistoryReply, LogStarts, Reply, Request},
};

/// The largest push: a batch of the largest length that there is, with the push's header. A topic may
/// allow batches of any size, and one that is refused here would never be replicated.
const PUSH_MAX_BYTES: usize = (1 << 31) + 1024;
/// How long opening a stream may take.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The pauses between attempts to open a stream.
const BACKOFF: Backoff = Backoff::from_millis(20, 500);
/// A stream without subscriptions closes within this time, which releases its connection.
const UNUSED_INTERVAL: Duration = Duration::from_secs(10);
/// Sessions are numbered within a registration by so many bits.
const SESSION_BITS: u32 = 28;

/// Opens streams to other nodes.
pub type Opener = Arc<
    dyn Fn(NodeId, StreamClass, Instant) -> BoxFuture<'static, Result<Stream, OpenError>>
        + Send
        + Sync,
>;

/// The streams to all leaders.
pub(crate) struct Upstreams {
    opener: Opener,
    throttles: Arc<Throttles>,
    sessions: AtomicU64,
    /// Streams per leader and class.
    shards: AtomicU8,
    streams: Mutex<BTreeMap<(NodeId, StreamClass, u8), Arc<Upstream>>>,
    tasks: Mutex<JoinSet<()>>,
}

impl std::fmt::Debug for Upstreams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Upstreams").finish_non_exhaustive()
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Upstream {
    node: NodeId,
    class: StreamClass,
    state: Mutex<State>,
    wake: Arc<Notify>,
    throttles: Arc<Throttles>,
}

#[derive(Debug, Default)]
struct State {
    sessions: HashMap<Session, Arc<Partition>>,
    /// Not sent yet. Sessions are numbered in the order of their creation.
    subscribe: BTreeMap<Session, (TopicPartition, Subscribe)>,
    unsubscribe: Vec<Session>,
    acknowledged: BTreeMap<Session, Offset>,
    log_starts: BTreeMap<Session, Offset>,
    /// The leader has something for throttled replicas.
    asked: BTreeSet<Budget>,
}

impl Partitions {
    /// Sets the number of streams per leader and class, for subscriptions from now on.
    pub fn set_streams_per_leader(&self, streams: u8) {
        self.shared.upstreams.shards.store(streams.max(1), Ordering::Relaxed);
    }
}

impl Upstreams {
    pub(crate) fn new(opener: Opener, throttles: Arc<Throttles>) -> Self {
        Self {
            opener,
            throttles,
            sessions: AtomicU64::new(0),
            shards: AtomicU8::new(1),
            streams: Mutex::default(),
            tasks: Mutex::default(),
        }
    }

    /// A session number above all that this node has used, in this incarnation and earlier ones.
    pub(crate) fn next_session(&self, broker_epoch: BrokerEpoch) -> Session {
        let count = self.sessions.fetch_add(1, Ordering::Relaxed);
        Session((broker_epoch.0.unsigned_abs() << SESSION_BITS).wrapping_add(count))
    }

    /// The stream for a new subscription: the one with the fewest. A hash of the partition number
    /// would follow the replica placement, which is striped too, and could use one stream for all.
    pub(crate) fn stream(&self, node: NodeId, class: StreamClass) -> Arc<Upstream> {
        let mut streams = self.streams.lock();
        let subscriptions = |shard: &u8| {
            streams.get(&(node, class, *shard)).map_or(0, |one| one.state.lock().sessions.len())
        };
        let shard = (0..self.shards.load(Ordering::Relaxed)).min_by_key(subscriptions).unwrap_or(0);
        let stream = streams.entry((node, class, shard)).or_insert_with(|| {
            let state = Mutex::default();
            let wake = Arc::default();
            let throttles = Arc::clone(&self.throttles);
            let stream = Arc::new(Upstream { node, class, state, wake, throttles });
            self.tasks.lock().spawn(Arc::clone(&stream).run(Arc::clone(&self.opener)));
            stream
        });
        Arc::clone(stream)
    }

    /// Ends all streams.
    pub(crate) fn stop(&self) {
        self.tasks.lock().abort_all();
    }
}

impl Upstream {
    /// Asks for a partition, once the stream is up.
    pub(crate) fn subscribe(&self, partition: &Arc<Partition>, subscribe: Subscribe) {
        let mut state = self.state.lock();
        state.sessions.insert(subscribe.session, Arc::clone(partition));
        state.subscribe.insert(subscribe.session, (partition.id(), subscribe));
        drop(state);
        self.wake.notify_one();
    }

    /// A subscription is over.
    pub(crate) fn unsubscribe(&self, session: Session) {
        let mut state = self.state.lock();
        if state.sessions.remove(&session).is_none() {
            return;
        }
        state.acknowledged.remove(&session);
        state.log_starts.remove(&session);
        // If the subscription was never sent, the leader has nothing to end.
        if state.subscribe.remove(&session).is_none() {
            state.unsubscribe.push(session);
            drop(state);
            self.wake.notify_one();
        }
    }

    /// This node holds what comes before `end`.
    pub(crate) fn acknowledge(&self, session: Session, end: Offset) {
        let mut state = self.state.lock();
        if state.sessions.contains_key(&session) {
            // Acknowledgements are cumulative, so a newer one replaces one that is not sent yet.
            state.acknowledged.insert(session, end);
            drop(state);
            wake_after_batch(&self.wake);
        }
    }

    /// This node has stored `offset` as the log start offset.
    pub(crate) fn report_log_start(&self, session: Session, offset: Offset) {
        let mut state = self.state.lock();
        if state.sessions.contains_key(&session) {
            state.log_starts.insert(session, offset);
            drop(state);
            self.wake.notify_one();
        }
    }

    async fn run(self: Arc<Self>, opener: Opener) {
        let node = self.node;
        let class = self.class;
        let mut backoff = BACKOFF;
        loop {
            let Some(broker_epoch) = self.wanted() else {
                backoff.reset();
                self.wake.notified().await;
                continue;
            };
            match opener(node, class, Instant::now() + OPEN_TIMEOUT).await {
                Ok(stream) => {
                    backoff.reset();
                    let end = self.serve(stream, broker_epoch).await;
                    if let Err(end) = end {
                        debug!(
                            leader = %node, ?class, %end,
                            "a replication stream to a leader closed"
                        );
                    }
                    self.lose_all();
                }
                Err(error) => {
                    debug!(
                        leader = %node, ?class, %error,
                        "cannot open a replication stream to a leader"
                    );
                    sleep(backoff.next_pause()).await;
                }
            }
        }
    }

    /// The broker epoch to open the stream with: that of the newest unsent subscription, if any.
    fn wanted(&self) -> Option<BrokerEpoch> {
        self.state
            .lock()
            .subscribe
            .values()
            .next_back()
            .map(|(_, subscribe)| subscribe.broker_epoch)
    }

    async fn serve(
        self: &Arc<Self>,
        stream: Stream,
        broker_epoch: BrokerEpoch,
    ) -> Result<(), StreamEnd> {
        let Stream { sender, receiver, .. } = stream;
        // Two tasks, so that a write that waits for flow control does not stop the reads, nor the
        // reverse.
        let mut tasks = JoinSet::new();
        tasks.spawn(run_inline(batched(Box::pin(Arc::clone(self).read(receiver)))));
        tasks.spawn(run_inline(Arc::clone(self).write(sender, broker_epoch)));
        let end = tokio::select! {
            biased;
            end = tasks.join_next() => end,
            () = self.until_unused() => None,
        };
        // Both tasks must have stopped before the caller resets the state that they use.
        tasks.shutdown().await;
        end.and_then(Result::ok).unwrap_or(Ok(()))
    }

    async fn until_unused(&self) {
        loop {
            sleep(UNUSED_INTERVAL).await;
            if self.state.lock().sessions.is_empty() {
                return;
            }
        }
    }

    /// The stream was lost, and all its subscriptions with it.
    fn lose_all(&self) {
        // The lock is released before the partitions are called. They call this stream under their
        // own locks, so the opposite order could deadlock.
        let lost = std::mem::take(&mut *self.state.lock());
        for (session, partition) in lost.sessions {
            partition.closed(session, None);
        }
    }

    async fn read(self: Arc<Self>, mut receiver: StreamReceiver) -> Result<(), StreamEnd> {
        while let Some(frame) = receiver.read_frame(PUSH_MAX_BYTES).await? {
            if let Some(HistoryReply(session, history)) = HistoryReply::decode(&frame)? {
                let over = self.state.lock().sessions.remove(&session);
                if let Some(partition) = over {
                    partition.handle_history(session, history);
                }
                continue;
            }
            if let Some(reply) = ArrivalsReply::decode(&frame)? {
                if let Some(partition) = self.partition(reply.0) {
                    partition.handle_arrivals(reply);
                }
                continue;
            }
            match Reply::decode(frame)? {
                Reply::Answer(session, answer) => {
                    let partition = match answer {
                        Answer::Agreed => self.partition(session),
                        // Any other response ends the session.
                        _ => self.state.lock().sessions.remove(&session),
                    };
                    if let Some(partition) = partition {
                        partition.answered(session, answer);
                    }
                }
                Reply::Push(pushed) => {
                    if let Some(partition) = self.partition(pushed.session) {
                        // Awaited, so that pushes stay in order and a busy disk slows the leader
                        // through flow control.
                        partition.receive(pushed).await;
                    }
                }
                Reply::Close(session, refusal) => {
                    let over = self.state.lock().sessions.remove(&session);
                    if let Some(partition) = over {
                        partition.closed(session, Some(refusal));
                    }
                }
                Reply::Ask(budget) => {
                    self.state.lock().asked.insert(budget);
                    self.wake.notify_one();
                }
            }
        }
        Err(StreamEnd::Closed)
    }

    fn partition(&self, session: Session) -> Option<Arc<Partition>> {
        self.state.lock().sessions.get(&session).cloned()
    }

    async fn write(
        self: Arc<Self>,
        mut sender: StreamSender,
        broker_epoch: BrokerEpoch,
    ) -> Result<(), StreamEnd> {
        let mut batch = FrameBatch::default();
        batch.push(&[], &[Request::Open { broker_epoch }.encode()])?;
        let mut rates = self.throttles.changes();
        loop {
            let (credits, credit_at) = self.grant();
            for credit in credits {
                batch.push(&[], &[credit.encode()])?;
            }
            let (subscribe, unsubscribe, acknowledged, log_starts) = {
                let mut state = self.state.lock();
                let State { subscribe, unsubscribe, acknowledged, log_starts, .. } = &mut *state;
                (
                    std::mem::take(subscribe),
                    std::mem::take(unsubscribe),
                    std::mem::take(acknowledged),
                    std::mem::take(log_starts),
                )
            };
            // Before the acknowledgements, which must not overtake a lowered log start offset.
            let mut starts = log_starts.into_iter().peekable();
            while starts.peek().is_some() {
                let frame = LogStarts(Acknowledged::collect(&mut starts));
                batch.push(&[], &[frame.encode()])?;
            }
            let mut ends = acknowledged.into_iter().peekable();
            while ends.peek().is_some() {
                let frame = Request::Acknowledge(Acknowledged::collect(&mut ends));
                batch.push(&[], &[frame.encode()])?;
            }
            for session in unsubscribe {
                batch.push(&[], &[Request::Unsubscribe(session).encode()])?;
            }
            for (id, subscribe) in subscribe.into_values() {
                // Only the `Open` frame carries the broker epoch, so another one needs a new
                // stream.
                if subscribe.broker_epoch != broker_epoch {
                    return Err(StreamEnd::Registered);
                }
                let frame = Request::Subscribe(id, subscribe);
                batch.push(&[], &[frame.encode()])?;
            }
            sender.write_batch(&mut batch).await?;
            tokio::select! {
                biased;
                () = next_round(&self.wake) => {}
                _ = rates.changed() => {}
                () = until(credit_at) => {}
            }
        }
    }

    /// Grants the requested credit as far as the rates allow, and returns when more is available.
    fn grant(&self) -> (Vec<Request>, Option<Instant>) {
        let mut credits = Vec::new();
        let mut earliest = None;
        let mut state = self.state.lock();
        state.asked.retain(|budget| {
            let bytes = self.throttles.portion_bytes(Side::Follower, *budget);
            if self.throttles.admit(Side::Follower, *budget, bytes.into()) {
                credits.push(Request::Credit(*budget, bytes));
                return false;
            }
            // An error means a rate of zero. The writer then waits for the rate to change.
            if let Ok(at) = self.throttles.ready(Side::Follower, *budget) {
                let at = at.unwrap_or_else(Instant::now);
                earliest = earliest.into_iter().chain([at]).min();
            }
            true
        });
        (credits, earliest)
    }
}
