//! One connection to one peer: dials it, redials it with backoff, and writes Raft messages to it.
//!
//! A link that is not pinned closes its connection once it is unused, because keep-alive packets to
//! every node that was ever contacted would grow with the cluster.

use std::{
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    time::Duration,
};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::FutureExt as _;
use ottla_core::base::{Backoff, NodeId};
use parking_lot::Mutex;
use quinn::ConnectionError;
use rand::RngExt as _;
use tokio::{
    sync::{Notify, watch},
    time::{self, Instant},
};
use tracing::{debug, info, warn};

use super::{
    MessageClass, PeerInfo,
    backlog::Entry,
    dial,
    endpoint::Shared,
    error::{CloseCode, ConnectError, StreamError},
    handshake::Session,
    hello::Lane,
    queue::Queue,
    quic::Flush,
    spread,
    stream::{Class, StreamSender},
    tls::Profile,
};

/// The longest pause where it needs somebody to set things right.
const REFUSED_BACKOFF: Duration = Duration::from_secs(5);
/// All members have a pinned link to the same few nodes. Together they redial one once per such interval.
const SHARED_REDIAL_SPACING: Duration = Duration::from_millis(100);
/// A connection that lived so long was sound: it is dialed anew at once.
const SOUND: Duration = Duration::from_secs(1);
/// An attempt that is so young is left alone: two nodes that dial each other would disturb each other
/// for ever.
const FRESH: Duration = Duration::from_millis(100);
/// A connection that is not pinned closes after a whole interval of this length without use.
const UNUSED_INTERVAL: Duration = Duration::from_secs(10);
/// How often a failure that stays the same is logged.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// How long a peer may be unreachable before that is a warning. Nodes do not start at the same time.
const WARN_AFTER: Duration = Duration::from_secs(30);

/// How a link stands.
#[derive(Clone)]
pub(super) enum State {
    /// Nobody wants it.
    Idle,
    Connecting,
    Up(Arc<Session>),
    /// The last attempt failed, or the connection was lost.
    Down(ConnectError),
}

/// One lane to one peer.
pub(super) struct Link {
    pub(super) node: NodeId,
    pub(super) lane: Lane,
    /// Above 0 for an extra bulk connection (`spread`).
    pub(super) index: u8,
    state: watch::Sender<State>,
    /// Kept up without being asked for.
    pinned: AtomicBool,
    /// Whether its pauses stay short while it is pinned, because an election may need it.
    is_urgent: AtomicBool,
    /// Set by each use. Cleared by a failure, and by each check for disuse.
    wanted: AtomicBool,
    retired: AtomicBool,
    wake: Notify,
    /// Attempts that failed and connections that were lost.
    failures: AtomicU64,
    last_failure_at: Mutex<Option<Instant>>,
    has_failed_dial: AtomicBool,
    urgent: Queue,
    log: Queue,
    pub(super) connects: AtomicU64,
    pub(super) dropped_full: AtomicU64,
    pub(super) dropped_old: AtomicU64,
}

impl Link {
    pub(super) fn new(node: NodeId, lane: Lane, index: u8) -> Self {
        Self {
            node,
            lane,
            index,
            has_failed_dial: AtomicBool::new(false),
            state: watch::channel(State::Idle).0,
            pinned: AtomicBool::new(false),
            is_urgent: AtomicBool::new(false),
            wanted: AtomicBool::new(false),
            retired: AtomicBool::new(false),
            wake: Notify::new(),
            failures: AtomicU64::new(0),
            last_failure_at: Mutex::default(),
            urgent: Queue::default(),
            log: Queue::default(),
            connects: AtomicU64::new(0),
            dropped_full: AtomicU64::new(0),
            dropped_old: AtomicU64::new(0),
        }
    }

    pub(super) fn state(&self) -> State {
        self.state.borrow().clone()
    }

    /// Whether the peer closed the last connection because it was stopping.
    pub(super) fn has_peer_stopped(&self) -> bool {
        matches!(
            &*self.state.borrow(),
            State::Down(ConnectError::Ended { source: ConnectionError::ApplicationClosed(close), .. })
                if close.error_code == CloseCode::Stopped.code()
        )
    }

    /// Whether the latest attempt to connect failed.
    pub(super) fn has_failed_dial(&self) -> bool {
        self.has_failed_dial.load(Relaxed)
    }

    /// Whether the lack of a connection is a fault. That excludes a first handshake on demand, and
    /// includes the pauses between a caller's failed attempts.
    pub(super) fn should_be_up(&self) -> bool {
        self.pinned.load(Relaxed)
            || self.last_failure_at.lock().is_some_and(|at| at.elapsed() < UNUSED_INTERVAL)
    }

    /// Keeps the connection open even while it is unused.
    pub(super) fn pin(&self, is_urgent: bool) {
        self.is_urgent.store(is_urgent, Relaxed);
        // A wake-up would restart a handshake in progress.
        if !self.pinned.swap(true, Release) && !matches!(*self.state.borrow(), State::Connecting) {
            self.wake.notify_one();
        }
    }

    pub(super) fn unpin(&self) {
        self.pinned.store(false, Relaxed);
    }

    /// Ends it.
    pub(super) fn retire(&self) {
        self.retired.store(true, Relaxed);
        self.wake.notify_one();
    }

    /// The peer was heard of, or its address is another: no reason to wait longer.
    pub(super) fn hint(&self) {
        // An attempt that is under way may still be one at where it was.
        if matches!(*self.state.borrow(), State::Down(_) | State::Connecting) {
            self.wake.notify_one();
        }
    }

    /// The peer has dialed this node: it can most likely be dialed. A connection to what it was before
    /// it was started again is of no use, though nobody may have noticed yet.
    pub(super) fn meet(&self, peer: &PeerInfo) {
        let State::Up(session) = self.state() else { return self.hint() };
        if session.peer.incarnation != peer.incarnation {
            let reason = b"the node restarted";
            session.connection.close(CloseCode::Replaced.code(), reason);
            // However short it lived.
            self.wake.notify_one();
        }
    }

    /// The connection. Waits while one is being made; fails at once while none can be had.
    pub(super) async fn session(&self) -> Result<Arc<Session>, ConnectError> {
        let mut state = self.state.subscribe();
        let failures_before = self.failures.load(Relaxed);
        loop {
            self.wanted.store(true, Relaxed);
            let now = state.borrow_and_update().clone();
            match now {
                State::Up(session) if session.connection.close_reason().is_none() => {
                    return Ok(session);
                }
                State::Down(error) => return Err(error),
                // The attempt that was asked for has failed, unseen.
                State::Idle if self.failures.load(Relaxed) != failures_before => {
                    return Err(ConnectError::NoAddress(self.node));
                }
                State::Idle => self.wake.notify_one(),
                State::Up(_) | State::Connecting => {}
            }
            state.changed().await.map_err(|_| ConnectError::Stopped)?;
        }
    }

    /// Queues a Raft message, for which a connection is made. False where older ones had to go for
    /// it.
    pub(super) fn push(&self, class: MessageClass, message: Bytes) -> bool {
        let dropped = self.queue(class).push(message);
        self.wanted.store(true, Relaxed);
        if matches!(*self.state.borrow(), State::Idle) {
            self.wake.notify_one();
        }
        self.dropped_full.fetch_add(dropped, Relaxed);
        dropped == 0
    }

    const fn queue(&self, class: MessageClass) -> &Queue {
        match class {
            MessageClass::Urgent => &self.urgent,
            MessageClass::Log => &self.log,
        }
    }

    /// Keeps the connection while it is wanted, until the link is retired.
    pub(super) async fn run(self: Arc<Self>, shared: Arc<Shared>) {
        let mut pause = Pause::new();
        let mut failure_log = FailureLog::default();
        let mut unanswered = None;
        loop {
            if self.is_over(&shared) {
                let error = match shared.is_stopped() {
                    true => ConnectError::Stopped,
                    false => ConnectError::NoAddress(self.node),
                };
                self.state.send_replace(State::Down(error));
                return;
            }
            if !self.pinned.load(Relaxed) && !self.wanted.load(Relaxed) {
                self.state.send_replace(State::Idle);
                unanswered = None;
                // Whoever wanted it before could not see that it is idle.
                if !self.pinned.load(Relaxed) && !self.wanted.load(Relaxed) {
                    self.wake.notified().await;
                }
                continue;
            }
            // What woke it so far is answered by this attempt.
            let _ = self.wake.notified().now_or_never();
            self.state.send_replace(State::Connecting);
            let window = (self.lane == Lane::Bulk)
                .then(|| shared.spread.receive_windows.reserve(shared.peer_count()));
            let profile = match &window {
                Some(window) => Profile { lane: self.lane, window_bytes: window.bytes },
                None => Profile::of(self.lane),
            };
            let has_responded = AtomicBool::new(false);
            if self.index == 0 {
                unanswered.get_or_insert_with(|| shared.backlog.enter());
            }
            let dialed = tokio::select! {
                biased;
                dialed = self.dial(&shared, profile, &has_responded) => dialed,
                // A new attempt is quicker than the next retransmission.
                () = self.until_outdated(&has_responded) => continue,
            };
            self.has_failed_dial.store(dialed.is_err(), Relaxed);
            let (error, wait) = match dialed {
                Ok(session) => {
                    unanswered = None;
                    let since = Instant::now();
                    failure_log = FailureLog::default();
                    let ended = self.hold(&shared, session).await;
                    if since.elapsed() >= SOUND {
                        pause.reset();
                    }
                    let Some(error) = ended else { continue };
                    (error, pause.next(&shared, self.longest_pause(&shared)))
                }
                // Nobody is missed any more.
                Err(_) if self.is_over(&shared) => continue,
                Err(error) => {
                    shared.metrics.dialed_failure(error.label());
                    failure_log.record(&self, &error);
                    unanswered = unanswered.filter(|_| !error.is_refusal());
                    unanswered.iter_mut().for_each(Entry::record_failure);
                    let longest = self.longest_pause(&shared);
                    let longest =
                        if error.is_refusal() { longest.max(REFUSED_BACKOFF) } else { longest };
                    let wait = pause.next(&shared, longest);
                    (error, wait)
                }
            };
            drop(window);
            self.wanted.store(false, Relaxed);
            self.failures.fetch_add(1, Relaxed);
            *self.last_failure_at.lock() = Some(Instant::now());
            self.state.send_replace(State::Down(error));
            if self.lane == Lane::Control {
                shared.service.unreachable(self.node);
            }
            let is_pinned = self.pinned.load(Relaxed);
            tokio::select! {
                () = time::sleep(wait), if is_pinned => {}
                () = shared.backlog.sleep(wait) => {}
                () = self.wake.notified() => {}
            }
        }
    }

    /// The backlog extends the pauses of a link that is not pinned.
    fn longest_pause(&self, shared: &Shared) -> Duration {
        // `pinned` publishes `is_urgent`.
        let is_shared = self.pinned.load(Acquire) && !self.is_urgent.load(Relaxed);
        let members = if is_shared { shared.peer_count() as u32 } else { 0 };
        shared.config.backoff_max.max(SHARED_REDIAL_SPACING * members)
    }

    async fn dial(
        &self,
        shared: &Shared,
        profile: Profile,
        has_responded: &AtomicBool,
    ) -> Result<Session, ConnectError> {
        match self.index {
            0 => dial::node(shared, self.node, profile, has_responded).await,
            index => spread::dial(shared, self.node, index, profile).await,
        }
    }

    /// Waits for a reason to restart an attempt. One that is fresh or has had a response continues.
    async fn until_outdated(&self, has_responded: &AtomicBool) {
        time::sleep(FRESH).await;
        self.wake.notified().await;
        if has_responded.load(Relaxed) {
            // If the attempt fails, the next one starts without a pause.
            self.wake.notify_one();
            std::future::pending::<()>().await;
        }
    }

    /// Whether nobody will use it any more.
    fn is_over(&self, shared: &Shared) -> bool {
        self.retired.load(Relaxed) || shared.is_stopped()
    }

    /// Uses a connection until it ends. Returns the cause, or `None` if it was closed as unused.
    async fn hold(&self, shared: &Shared, session: Session) -> Option<ConnectError> {
        let (node, lane) = (self.node, self.lane.name());
        let remote = session.peer.remote;
        info!(%node, lane, index = self.index, %remote, software = session.peer.software, "connected");
        self.connects.fetch_add(1, Relaxed);
        let session = Arc::new(session);
        let _counted = shared.traffic.count(node, self.lane, &session.connection);
        self.state.send_replace(State::Up(Arc::clone(&session)));
        if self.lane == Lane::Control {
            shared.service.connected(&session.peer);
        }
        tokio::select! {
            biased;
            _ = session.connection.closed() => {}
            () = self.until_retired() => {
                session.connection.close(CloseCode::NotNeeded.code(), b"no longer a peer");
            }
            () = self.until_unused(&session) => {
                session.connection.close(CloseCode::NotNeeded.code(), b"unused");
                shared.incarnations.forget_closed(&session.peer);
                debug!(%node, lane, %remote, "closed an unused connection");
                return None;
            }
            () = keep_alive(shared, &session), if self.lane == Lane::Bulk => {}
            error = self.write(&session, MessageClass::Urgent) => self.give_up(&session, &error),
            error = self.write(&session, MessageClass::Log) => self.give_up(&session, &error),
        }
        let source = session.connection.closed().await;
        shared.incarnations.forget_closed(&session.peer);
        if source == ConnectionError::TimedOut {
            shared.spare_ports.record_silence(remote);
        }
        let (reason, is_planned) = match &source {
            ConnectionError::ApplicationClosed(closed) => (
                String::from_utf8_lossy(&closed.reason).into_owned(),
                [CloseCode::Stopped.code(), CloseCode::Replaced.code()]
                    .contains(&closed.error_code),
            ),
            other => (other.to_string(), *other == ConnectionError::LocallyClosed),
        };
        match is_planned {
            true => info!(%node, lane, %remote, reason, "the connection closed"),
            false => warn!(%node, lane, %remote, reason, "the connection was lost"),
        }
        Some(ConnectError::Ended { address: remote.to_string(), source })
    }

    /// Waits until `session` is unused, and makes the link idle.
    async fn until_unused(&self, session: &Arc<Session>) {
        loop {
            time::sleep(UNUSED_INTERVAL).await;
            // Under the state's lock, so that no caller gets a session that is about to close.
            let is_released = self.state.send_if_modified(|state| {
                // The state and `hold` have a reference each. Calls and streams have the others.
                let is_in_use = Arc::strong_count(session) > 2;
                let was_used = self.wanted.swap(is_in_use, Relaxed);
                let is_unused = !(is_in_use || was_used || self.pinned.load(Relaxed));
                if is_unused {
                    *state = State::Idle;
                }
                is_unused
            });
            if is_released {
                return;
            }
        }
    }

    async fn until_retired(&self) {
        while !self.retired.load(Relaxed) {
            self.wake.notified().await;
        }
    }

    fn give_up(&self, session: &Session, error: &StreamError) {
        debug!(node = %self.node, %error, "cannot write messages");
        session.connection.close(CloseCode::NotNeeded.code(), b"the message stream was rejected");
    }

    /// Writes the messages of one class for as long as that works.
    async fn write(&self, session: &Session, class: MessageClass) -> StreamError {
        if self.lane != Lane::Control {
            return std::future::pending().await;
        }
        match self.write_messages(session, class).await {
            Ok(never) => match never {},
            Err(error) => error,
        }
    }

    async fn write_messages(
        &self,
        session: &Session,
        class: MessageClass,
    ) -> Result<std::convert::Infallible, StreamError> {
        let mut sender = StreamSender::new(session.connection.open_uni().await?);
        sender.set_priority(Class::Messages(class).priority());
        sender.write(&mut [Bytes::copy_from_slice(&[Class::Messages(class).byte()])]).await?;
        let (mut messages, mut frames) = (Vec::new(), Vec::new());
        loop {
            let old = self.queue(class).pop_some(&mut messages).await;
            self.dropped_old.fetch_add(old, Relaxed);
            let mut heads = BytesMut::with_capacity(4 * messages.len());
            for message in messages.drain(..) {
                // The transport's limit on messages is far below what a length can say.
                heads.put_u32(message.len() as u32);
                frames.extend([heads.split().freeze(), message]);
            }
            sender.stream.write_all(&mut frames, Flush::Now).await?;
            frames.clear();
        }
    }
}

/// Sends the keep-alive packets of all bulk connections at the same wall times, because waking a
/// thread costs more than a packet. Each one postpones quinn's own, which remain for releases that
/// accept no datagrams. Never returns.
async fn keep_alive(shared: &Shared, session: &Session) {
    let interval = shared.config.keep_alive;
    loop {
        time::sleep(until_next_multiple(shared.clock.wall_ms(), interval)).await;
        if !session.connection.send_datagram(Bytes::new()) {
            std::future::pending::<()>().await;
        }
    }
}

/// At least half an interval, so that a slow or stopped wall clock causes no burst.
fn until_next_multiple(wall_ms: i64, interval: Duration) -> Duration {
    let interval_ms = i64::try_from(interval.as_millis()).unwrap_or(i64::MAX).max(1);
    let rest =
        Duration::from_millis((interval_ms - wall_ms.rem_euclid(interval_ms)).unsigned_abs());
    if rest < interval / 2 { rest + interval } else { rest }
}

/// The pauses between attempts, with jitter so that nodes do not dial together.
struct Pause {
    /// The attempts that have failed, or `None` if the next pause is skipped.
    failures: Option<u32>,
}

impl Pause {
    const fn new() -> Self {
        Self { failures: Some(0) }
    }

    const fn reset(&mut self) {
        self.failures = None;
    }

    fn next(&mut self, shared: &Shared, longest: Duration) -> Duration {
        let backoff = Backoff::new(shared.config.backoff_min, longest);
        let pause = self.failures.map_or(Duration::ZERO, |failures| backoff.pause(failures));
        self.failures = Some(self.failures.map_or(0, |failures| failures.saturating_add(1)));
        shared.rng.lock().random_range(pause / 2..=pause)
    }
}

/// Logs the failed attempts since the last connection, without repeating itself.
#[derive(Default)]
struct FailureLog {
    first_at: Option<Instant>,
    /// The label of the last logged error and whether it was a warning, and when it was logged.
    last: Option<((&'static str, bool), Instant)>,
}

impl FailureLog {
    fn record(&mut self, link: &Link, error: &ConnectError) {
        let (node, lane) = (link.node, link.lane.name());
        let is_overdue = self.first_at.get_or_insert_with(Instant::now).elapsed() >= WARN_AFTER;
        let kind = (error.label(), is_overdue || error.is_refusal());
        let is_new = self.last.is_none_or(|(last, at)| last != kind || at.elapsed() >= LOG_EVERY);
        if !is_new {
            debug!(%node, lane, %error, "no connection");
            return;
        }
        self.last = Some((kind, Instant::now()));
        match error.is_refusal() {
            true if error.is_ours() => warn!(%node, lane, %error, "this node rejected a peer"),
            true => warn!(%node, lane, %error, "a peer rejected this node"),
            false if is_overdue => warn!(%node, lane, %error, "cannot connect to a peer; retrying"),
            false => info!(%node, lane, %error, "cannot connect to a peer yet; retrying"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keep_alives_fall_on_multiples_of_the_interval_without_a_burst() {
        let wait = |wall_ms| until_next_multiple(wall_ms, Duration::from_millis(500)).as_millis();
        assert_eq!([1000, 1001, 1250, 1499, -1].map(wait), [500, 499, 250, 501, 501]);
    }
}
