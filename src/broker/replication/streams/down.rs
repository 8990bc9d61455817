//! The leader's end of a follower's stream: reads subscriptions and acknowledgements, and tracks which
//! subscriptions have something to send. `writer` sends it.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use ottla_core::base::{BrokerEpoch, HashMap, NodeId};
use ottla_handoff::{run_inline, wake_after_batch};
use ottla_transport::{Stream, StreamClass, StreamReceiver};
use parking_lot::Mutex;
use tokio::{sync::Notify, task::JoinSet, time::Instant};
use tracing::debug;

use super::{
    StreamEnd,
    queue::{Priority, SendQueue},
    writer::Writer,
};
use crate::{
    Budget, Partition, Partitions,
    subscription::{Answer, Refusal, Session},
    throttle::{Gates, Side, Stopped, Throttles},
    wire::{LogStarts, Reply, Request},
};

/// The largest frame of a follower: acknowledgements of 4,096 subscriptions.
const REQUEST_MAX_BYTES: usize = 128 << 10;
/// The most responses that may queue for a follower that does not read them.
const REPLIES_MAX: usize = 64 << 10;
/// The longest that a new high watermark waits for batches to carry it. With many partitions, sending
/// each one promptly would double the number of frames.
const HIGH_WATERMARK_DELAY: Duration = Duration::from_millis(250);
/// The same if consumers are sent to followers, because they wait for it.
const HIGH_WATERMARK_DELAY_WITH_SELECTOR: Duration = Duration::from_millis(5);

/// See the module.
#[derive(Debug)]
pub(crate) struct Downstream {
    node: NodeId,
    class: StreamClass,
    outbox: Mutex<Outbox>,
    high_watermark_delay: Duration,
    /// How often `Outbox::later` was emptied. Changed under the lock.
    later_round: AtomicU64,
    pub(super) wake: Arc<Notify>,
    pub(super) throttles: Arc<Throttles>,
}

/// What is to be sent. It queues sessions and not records, which are fetched when a session has its
/// turn.
#[derive(Debug, Default)]
struct Outbox {
    sessions: HashMap<Session, Arc<Partition>>,
    replies: VecDeque<Reply>,
    /// Encoded frames with a history or with arrival times.
    histories: VecDeque<Bytes>,
    ready: SendQueue,
    later: VecDeque<Session>,
    later_at: Option<Instant>,
    /// What is throttled, by what it waits for.
    parked: BTreeMap<Gates, VecDeque<Session>>,
    credits: BTreeMap<Budget, Credit>,
}

/// What the follower lets be sent to its throttled replicas.
#[derive(Debug, Default)]
struct Credit {
    /// Excludes what permits have reserved. Negative if a batch was larger than the remainder.
    bytes: i64,
    asked: bool,
}

/// The right to send a frame. Its unused part is returned on drop.
#[derive(Debug)]
pub(crate) struct Permit<'a> {
    stream: &'a Downstream,
    gates: Gates,
    max_bytes: u32,
    sent_bytes: u64,
}

/// What the writer does next.
pub(super) enum Next {
    Reply(Reply),
    History(Bytes),
    Push(Session),
    Wait(Option<Instant>),
}

/// Serves a stream that `node` has opened, until it ends.
pub(crate) async fn serve(partitions: Arc<Partitions>, class: StreamClass, stream: Stream) {
    let node = stream.peer.node_id;
    let throttles = Arc::clone(&partitions.shared.throttles);
    let mut down = Downstream::new(node, class, throttles);
    if partitions.config.broker().replica_selector_class.is_some() {
        down.high_watermark_delay = HIGH_WATERMARK_DELAY_WITH_SELECTOR;
    }
    let down = Arc::new(down);
    let Stream { sender, receiver, .. } = stream;
    // Two tasks, so that a write that waits for flow control does not stop the reads, nor the
    // reverse.
    let mut tasks = JoinSet::new();
    tasks.spawn(run_inline(Arc::clone(&down).read(receiver, partitions)));
    let writing = Arc::clone(&down);
    tasks.spawn(run_inline(async move { Writer::new(&writing).run(sender).await }));
    if let Some(Ok(Err(end))) = tasks.join_next().await {
        debug!(%node, ?class, %end, "a follower's replication stream closed");
    }
    tasks.shutdown().await;
    // The lock is released before the partitions are called. They call this stream under their own
    // locks, so the opposite order could deadlock.
    let sessions = std::mem::take(&mut down.outbox.lock().sessions);
    for (session, partition) in sessions {
        partition.unsubscribed(node, session);
    }
}

impl Downstream {
    pub(crate) fn new(node: NodeId, class: StreamClass, throttles: Arc<Throttles>) -> Self {
        Self {
            node,
            class,
            outbox: Mutex::default(),
            high_watermark_delay: HIGH_WATERMARK_DELAY,
            later_round: AtomicU64::new(0),
            wake: Arc::default(),
            throttles,
        }
    }

    /// The follower's node.
    pub(crate) const fn node(&self) -> NodeId {
        self.node
    }

    /// What the stream is for.
    pub(crate) const fn class(&self) -> StreamClass {
        self.class
    }

    /// Queues the response to a subscription.
    pub(crate) fn answer(&self, session: Session, answer: Answer) {
        self.outbox.lock().replies.push_back(Reply::Answer(session, answer));
        self.wake.notify_one();
    }

    /// Sends an encoded frame with a history or with arrival times, after the queued responses and
    /// before any push.
    pub(crate) fn send_history(&self, frame: Bytes) {
        self.outbox.lock().histories.push_back(frame);
        self.wake.notify_one();
    }

    /// The frame of the next response to a subscription.
    #[cfg(test)]
    pub(crate) fn take_response(&self) -> Option<Bytes> {
        match self.next() {
            Next::Reply(reply) => Some(reply.encode().concat().into()),
            Next::History(frame) => Some(frame),
            Next::Push(_) | Next::Wait(_) => None,
        }
    }

    /// A subscription is served here.
    pub(crate) fn enter(&self, session: Session, partition: &Arc<Partition>) {
        self.outbox.lock().sessions.insert(session, Arc::clone(partition));
    }

    /// Gives a subscription a turn as soon as possible.
    pub(crate) fn queue(&self, session: Session, priority: Priority) {
        self.outbox.lock().ready.push(session, priority);
        wake_after_batch(&self.wake);
    }

    /// Gives a subscription a turn after the high watermark delay. `round` is the subscription's own
    /// record of this call, which keeps it from being queued twice. The caller holds the partition's
    /// lock, so a turn that is already queued sees its change.
    pub(crate) fn queue_later(&self, session: Session, round: &mut Option<u64>) {
        if *round == Some(self.later_round.load(Ordering::SeqCst)) {
            return;
        }
        let mut outbox = self.outbox.lock();
        *round = Some(self.later_round.load(Ordering::SeqCst));
        outbox.later.push_back(session);
        if outbox.later_at.is_none() {
            outbox.later_at = Some(Instant::now() + self.high_watermark_delay);
            drop(outbox);
            self.wake.notify_one();
        }
    }

    /// Holds a subscription back until `gates` open.
    pub(super) fn park(&self, session: Session, gates: Gates) {
        self.outbox.lock().parked.entry(gates).or_default().push_back(session);
    }

    /// A subscription is over, and the follower knows.
    pub(crate) fn forget(&self, session: Session) {
        self.outbox.lock().sessions.remove(&session);
    }

    /// Ends a subscription, and notifies the follower.
    pub(crate) fn close(&self, session: Session, refusal: Refusal) {
        let mut outbox = self.outbox.lock();
        outbox.sessions.remove(&session);
        outbox.replies.push_back(Reply::Close(session, refusal));
        drop(outbox);
        self.wake.notify_one();
    }

    /// The right to send up to `max_bytes`, or one batch, to a replica behind `gates`. `None` if it
    /// has to wait.
    pub(crate) fn permit(&self, gates: Gates, mut max_bytes: u32) -> Option<Permit<'_>> {
        // The credit is checked first and reserved last, so that a rejection by either side leaves
        // nothing to undo.
        if let Some(budget) = gates.follower {
            let credit = self.outbox.lock().credit(budget);
            if credit <= 0 {
                return None;
            }
            max_bytes = max_bytes.min(u32::try_from(credit).unwrap_or(u32::MAX));
        }
        if let Some(budget) = gates.leader {
            max_bytes = max_bytes.min(self.throttles.portion_bytes(Side::Leader, budget));
            if !self.throttles.admit(Side::Leader, budget, max_bytes.into()) {
                return None;
            }
        }
        if let Some(budget) = gates.follower {
            // Reserved, because several reads may be in flight.
            self.outbox.lock().add_credit(budget, -i64::from(max_bytes));
        }
        Some(Permit { stream: self, gates, max_bytes, sent_bytes: 0 })
    }

    async fn read(
        self: Arc<Self>,
        mut receiver: StreamReceiver,
        partitions: Arc<Partitions>,
    ) -> Result<(), StreamEnd> {
        let Some(first) = receiver.read_frame(REQUEST_MAX_BYTES).await? else { return Ok(()) };
        let Request::Open { broker_epoch } = Request::decode(first, BrokerEpoch(-1))? else {
            return Err(StreamEnd::NotOpened);
        };
        while let Some(frame) = receiver.read_frame(REQUEST_MAX_BYTES).await? {
            if let Some(LogStarts(starts)) = LogStarts::decode(&frame)? {
                for (session, start) in starts.iter() {
                    if let Some(partition) = self.partition(session) {
                        partition.log_start_reported(self.node, session, start);
                    }
                }
                continue;
            }
            match Request::decode(frame, broker_epoch)? {
                Request::Open { .. } => return Err(StreamEnd::NotOpened),
                Request::Subscribe(at, subscribe) => match partitions.lookup(at) {
                    Some(partition) => partition.subscribe(&self, &subscribe),
                    None => self.answer(subscribe.session, Answer::Refused(Refusal::NotLeader)),
                },
                Request::Acknowledge(ends) => {
                    for (session, end) in ends.iter() {
                        if let Some(partition) = self.partition(session) {
                            partition.acknowledged(self.node, session, end);
                        }
                    }
                }
                Request::Unsubscribe(session) => {
                    let over = self.outbox.lock().sessions.remove(&session);
                    if let Some(partition) = over {
                        partition.unsubscribed(self.node, session);
                    }
                }
                Request::Credit(budget, bytes) => {
                    let mut outbox = self.outbox.lock();
                    outbox.add_credit(budget, bytes.into()).asked = false;
                    drop(outbox);
                    self.wake.notify_one();
                }
            }
            // Each subscription queues a response, so a follower that never reads could otherwise
            // exhaust this node's memory.
            let outbox = self.outbox.lock();
            if outbox.replies.len().max(outbox.histories.len()) > REPLIES_MAX {
                return Err(StreamEnd::Unread);
            }
        }
        Ok(())
    }

    pub(super) fn partition(&self, session: Session) -> Option<Arc<Partition>> {
        self.outbox.lock().sessions.get(&session).cloned()
    }

    pub(super) fn next(&self) -> Next {
        let mut outbox = self.outbox.lock();
        // Responses go first, because a follower discards a push that arrives before its
        // subscription is accepted.
        if let Some(reply) = outbox.replies.pop_front() {
            return Next::Reply(reply);
        }
        if let Some(frame) = outbox.histories.pop_front() {
            return Next::History(frame);
        }
        // Throttled sessions go before the others, which may never run out. Their rates keep them
        // from starving those.
        let parked_until = match self.next_parked(&mut outbox) {
            Parked::Next(next) => return next,
            Parked::Until(at) => at,
        };
        if outbox.later_at.is_some_and(|at| at <= Instant::now()) {
            let Outbox { ready, later, later_at, .. } = &mut *outbox;
            later.drain(..).for_each(|session| ready.push(session, Priority::InSync));
            *later_at = None;
            self.later_round.fetch_add(1, Ordering::SeqCst);
        }
        if let Some(session) = outbox.ready.pop() {
            return Next::Push(session);
        }
        Next::Wait(outbox.later_at.into_iter().chain(parked_until).min())
    }

    /// A throttled session that may send now, or a request for the credit that one needs.
    fn next_parked(&self, outbox: &mut Outbox) -> Parked {
        let mut earliest = None;
        let gates: Vec<Gates> = outbox.parked.keys().copied().collect();
        for gates in gates {
            if let Some(budget) = gates.follower
                && outbox.credit(budget) <= 0
            {
                let credit = outbox.credits.entry(budget).or_default();
                // One request per budget is in flight, until the follower grants credit.
                if !std::mem::replace(&mut credit.asked, true) {
                    return Parked::Next(Next::Reply(Reply::Ask(budget)));
                }
                continue;
            }
            match gates.leader.map_or(Ok(None), |b| self.throttles.ready(Side::Leader, b)) {
                Err(Stopped) => {}
                Ok(Some(at)) => earliest = earliest.into_iter().chain([at]).min(),
                Ok(None) => {
                    if let Some(next) = outbox.unpark(gates) {
                        return Parked::Next(next);
                    }
                }
            }
        }
        Parked::Until(earliest)
    }
}

enum Parked {
    Next(Next),
    Until(Option<Instant>),
}

impl Outbox {
    fn credit(&self, budget: Budget) -> i64 {
        self.credits.get(&budget).map_or(0, |credit| credit.bytes)
    }

    fn add_credit(&mut self, budget: Budget, bytes: i64) -> &mut Credit {
        let credit = self.credits.entry(budget).or_default();
        credit.bytes = credit.bytes.saturating_add(bytes);
        credit
    }

    fn unpark(&mut self, gates: Gates) -> Option<Next> {
        let parked = self.parked.get_mut(&gates)?;
        while let Some(session) = parked.pop_front() {
            if self.sessions.contains_key(&session) {
                return Some(Next::Push(session));
            }
        }
        self.parked.remove(&gates);
        None
    }
}

impl Permit<'_> {
    /// How much may be sent, unless one batch is larger.
    pub(crate) const fn max_bytes(&self) -> u32 {
        self.max_bytes
    }

    /// So much is sent.
    pub(crate) fn spend(&mut self, bytes: u64) {
        self.sent_bytes += bytes;
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        if let Some(budget) = self.gates.leader {
            self.stream.throttles.sent(budget, self.max_bytes.into(), self.sent_bytes);
        }
        if let Some(budget) = self.gates.follower {
            let sent = i64::try_from(self.sent_bytes).unwrap_or(i64::MAX);
            self.stream.outbox.lock().add_credit(budget, i64::from(self.max_bytes) - sent);
        }
    }
}
