//! The loop that drives the core. It never waits for a disk.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::{Instant, sleep_until},
};

use super::{
    Environment, Inbox, QuorumConfig,
    apply::{Applier, ToApply},
    snapshot::{Position, SnapshotError},
    tasks, tick_of,
    ticker::Ticker,
    transfer::Transfers,
};
use crate::{
    core::{Core, CoreError, Fetch, Proposed},
    handle::{
        Command, Handle, Inbound, ProposeDone, ProposeError, ReadDone, Shared, Speculation, Status,
    },
    machine::Machine,
    raftpb::{Entry, Message, MessageType},
    store::{ImageReader, Point, StoreError, Write},
};

/// Commands and events taken in before their effects are.
const INPUTS_PER_TURN: usize = 256;
/// Applied entries that may wait for being stored.
const UNSTORED_MAX: usize = 1024;
/// Ticks after which a read index without a response is requested again.
const READ_RETRY_TICKS: u32 = 4;
/// The most ticks that run together. They outlast the interval between heartbeats, so a follower's
/// timer does not fire while the leader is alive.
const TICK_BATCH_MAX: usize = 5;
/// A learner that has caught up receives one of this many rounds of heartbeats.
const LEARNER_ROUNDS: u64 = 2;

/// What the other tasks report to the loop.
pub(super) enum Event {
    Persisted(u64),
    Applied(u64),
    /// The stored image reaches this index.
    Stored(u64),
    Fetched {
        fetch: Fetch,
        term: u64,
        entries: Vec<Entry>,
    },
    Prepared {
        to: u64,
        reader: Option<Box<dyn ImageReader>>,
    },
    SnapshotSent {
        to: u64,
        arrived: bool,
    },
    /// A chunk of a snapshot is in the store.
    Staged {
        last: Option<Bytes>,
        reply: oneshot::Sender<Result<Position, SnapshotError>>,
    },
    /// All of a snapshot is staged, and the applier has its image.
    Received {
        header: Message,
        reply: oneshot::Sender<Result<(), SnapshotError>>,
    },
    Compacted,
}

pub(super) struct Turn<M: Machine> {
    pub(super) core: Core,
    config: QuorumConfig,
    pub(super) environment: Environment,
    pub(super) shared: Arc<Shared<M>>,
    pub(super) transfers: Transfers<M>,
    pub(super) events: mpsc::UnboundedSender<Event>,
    persister: mpsc::UnboundedSender<Write>,
    pub(super) applier: mpsc::UnboundedSender<ToApply<M>>,
    leads_term: Option<u64>,
    /// The last speculation of which a proposal was refused.
    refused: Option<Speculation>,
    new_reads: Vec<ReadDone>,
    asked_reads: BTreeMap<u64, Vec<ReadDone>>,
    next_read: u64,
    /// Whether to repeat the read index request.
    ask_again: bool,
    ticks_since_reads: u32,
    ticker: Ticker,
    heartbeat_rounds: u64,
    /// Whether the core's unsent messages include a round of periodic heartbeats.
    has_heartbeat_round: bool,
    /// Whether an input may have changed the status, which takes a pass over all peers to build.
    is_status_stale: bool,
    applied_entries: u64,
    compacting: bool,
    handing_over: Vec<oneshot::Sender<()>>,
}

/// Starts the tasks; the loop's is the first.
pub(super) fn spawn<M: Machine>(
    core: Core,
    config: QuorumConfig,
    environment: &Environment,
    handle: &Handle<M>,
    inbox: Inbox,
    applied: Point,
) -> Vec<JoinHandle<()>> {
    // The loop must never wait to send, so its channels are unbounded. The core limits the pending
    // writes and a follower's unapplied entries. The applier may wait, so the writer's channel is
    // bounded.
    let (events, events_inbox) = mpsc::unbounded_channel();
    let (persister, persister_inbox) = mpsc::unbounded_channel();
    let (applier, applier_inbox) = mpsc::unbounded_channel();
    let (writer, writer_inbox) = mpsc::channel(UNSTORED_MAX);
    let applying = Applier {
        environment: environment.clone(),
        shared: Arc::clone(&handle.shared),
        inbox: applier_inbox,
        writer,
        events: events.clone(),
        configuration: applied.configuration,
        waiters: VecDeque::new(),
        received: None,
    };
    let ticker = Ticker::new(tick_of(&config), Instant::now());
    let turn = Turn {
        core,
        config,
        environment: environment.clone(),
        shared: Arc::clone(&handle.shared),
        events: events.clone(),
        persister,
        applier,
        leads_term: None,
        refused: None,
        new_reads: Vec::new(),
        asked_reads: BTreeMap::new(),
        next_read: 0,
        ask_again: false,
        ticks_since_reads: 0,
        ticker,
        heartbeat_rounds: 0,
        has_heartbeat_round: false,
        is_status_stale: true,
        applied_entries: 0,
        compacting: false,
        handing_over: Vec::new(),
        transfers: Transfers::default(),
    };
    vec![
        tokio::spawn(turn.run(inbox, events_inbox)),
        tokio::spawn(tasks::persist(environment.clone(), persister_inbox, events.clone())),
        tokio::spawn(applying.run()),
        tokio::spawn(tasks::write_image(environment.clone(), writer_inbox, events)),
    ]
}

impl<M: Machine> Turn<M> {
    async fn run(mut self, mut inbox: Inbox, mut events: mpsc::UnboundedReceiver<Event>) {
        loop {
            self.dispatch();
            let batch = self.core.deferrable_ticks().min(TICK_BATCH_MAX) as u32;
            // Completions come first because they release waiting work, and messages precede
            // commands so that proposals delay no heartbeat. Every branch runs the due ticks first:
            // `deferrable_ticks` requires it, and under load the timer is never reached.
            tokio::select! {
                biased;
                event = events.recv() => {
                    let Some(event) = event else { return };
                    self.run_ticks(batch);
                    self.event(event);
                }
                message = inbox.messages.recv() => {
                    let Some(message) = message else { return };
                    self.run_ticks(batch);
                    self.step(message);
                }
                command = inbox.commands.recv() => {
                    let Some(command) = command else { return };
                    self.run_ticks(batch);
                    if self.command(command).is_break() {
                        return;
                    }
                }
                () = sleep_until(self.ticker.deadline(batch)) => self.run_ticks(batch),
            }
            if self.take_more(&mut inbox, &mut events).is_break() {
                return;
            }
        }
    }

    /// Takes what has arrived meanwhile, so that one sync serves it all.
    fn take_more(
        &mut self,
        inbox: &mut Inbox,
        events: &mut mpsc::UnboundedReceiver<Event>,
    ) -> std::ops::ControlFlow<()> {
        for _ in 0..INPUTS_PER_TURN {
            if let Ok(event) = events.try_recv() {
                self.event(event);
            } else if let Ok(message) = inbox.messages.try_recv() {
                self.step(message);
            } else if let Ok(command) = inbox.commands.try_recv() {
                self.command(command)?;
            } else {
                break;
            }
        }
        std::ops::ControlFlow::Continue(())
    }

    fn run_ticks(&mut self, batch: u32) {
        let now = Instant::now();
        // Before `take_due`, which moves the deadline.
        let late = now.saturating_duration_since(self.ticker.deadline(batch));
        let due = self.ticker.take_due(batch, now);
        if due == 0 {
            return;
        }
        let extension = {
            let mut slowness = self.shared.slowness.lock();
            slowness.handle_late_timer(late, now);
            slowness.extension(now)
        };
        self.core
            .extend_timeouts((extension.as_millis() / tick_of(&self.config).as_millis()) as usize);
        for _ in 0..due {
            self.tick();
        }
        self.is_status_stale = true;
        self.publish_integrity();
    }

    fn tick(&mut self) {
        self.core.tick();
        if self.core.has_sent_heartbeats() {
            self.heartbeat_rounds += 1;
            self.has_heartbeat_round = true;
        }
        self.ticks_since_reads += 1;
        if self.ticks_since_reads >= READ_RETRY_TICKS {
            self.ticks_since_reads = 0;
            // Without a leader no read completes, so those of callers that gave up would pile up.
            for reads in self.asked_reads.values_mut().chain([&mut self.new_reads]) {
                reads.retain(|done| !done.is_closed());
            }
            self.asked_reads.retain(|_, reads| !reads.is_empty());
            // The request or its response may have been lost, for example with the leader.
            self.ask_again = !self.asked_reads.is_empty();
        }
    }

    fn event(&mut self, event: Event) {
        self.is_status_stale = true;
        match event {
            Event::Persisted(number) => self.core.persisted(number),
            Event::Applied(index) => {
                self.applied_entries += 1;
                self.core.applied(index);
                self.transfers.applied(index);
            }
            Event::Stored(index) => self.compact(index),
            Event::Fetched { fetch, term, entries } => self.fetched(fetch, term, entries),
            Event::Prepared { to, reader } => self.prepared(to, reader),
            Event::SnapshotSent { to, arrived } => self.snapshot_sent(to, arrived),
            Event::Staged { last, reply } => self.staged(last, reply),
            Event::Received { header, reply } => self.hand_in(header, reply),
            Event::Compacted => self.compacting = false,
        }
    }

    /// Handles the result of a fetch that the core requested in `term`.
    fn fetched(&mut self, fetch: Fetch, term: u64, entries: Vec<Entry>) {
        // Entries may be gone for two good reasons: compaction, after which the core requests a
        // snapshot, or truncation by the leader of a later term. Otherwise the store has lost them.
        let is_there = fetch.low > self.core.truncated().0 && term == self.core.term();
        if entries.is_empty() && is_there {
            let hole = StoreError::MissingEntry { index: fetch.low };
            return (self.environment.fatal)(hole.into());
        }
        self.core.fetched(fetch, entries);
    }

    fn command(&mut self, command: Command) -> std::ops::ControlFlow<()> {
        self.is_status_stale = true;
        match command {
            Command::Propose { data, speculation, done } => self.propose(data, speculation, done),
            Command::Read(done) => self.new_reads.push(done),
            Command::Change { proposal, refused, done } => {
                match self.core.propose_change(proposal) {
                    Ok(place) => self.add_waiter(place, done),
                    // `done` is dropped after this send, which `request_change` relies on.
                    Err(error) => drop(refused.send(error)),
                }
            }
            Command::Receive(request) => self.receive(*request),
            Command::Unreachable(peer_id) => self.core.unreachable(peer_id),
            Command::Transfer(to) => self.core.transfer_leader(to),
            Command::HandOver(done) => self.hand_over(done),
            Command::Stop => return std::ops::ControlFlow::Break(()),
        }
        std::ops::ControlFlow::Continue(())
    }

    fn step(&mut self, Inbound { message, size_bytes }: Inbound) {
        self.shared.inbound_bytes.fetch_sub(size_bytes, Ordering::Relaxed);
        if let Some(metrics) = self.shared.metrics.get() {
            metrics.count_received(&message);
        }
        let from = message.from;
        let kind = message.get_msg_type();
        let is_voter = self.core.configuration().is_voter(from);
        // A learner's response can only mark it as active, which the next tick publishes.
        self.is_status_stale |= kind != MessageType::MsgHeartbeatResponse || is_voter;
        match kind {
            MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse if is_voter => {
                self.shared.slowness.lock().handle_heartbeat(message.term, Instant::now());
            }
            MessageType::MsgRequestVoteResponse => {
                self.shared.slowness.lock().handle_vote(message.term, Instant::now());
            }
            _ => {}
        }
        // A snapshot must come through `transfer`, which stages its image first. Raft would install
        // a bare header, for which neither the store nor the applier has an image.
        if kind == MessageType::MsgSnapshot {
            tracing::warn!(from, "rejected a snapshot that has no metadata image");
            return;
        }
        match self.core.step(*message) {
            Ok(()) => {}
            // Expected: peers address this node's former ID until they learn of its new disk.
            Err(error @ CoreError::Misdirected { .. }) => tracing::debug!(from, %error),
            Err(error) => tracing::warn!(from, %error, "rejected a message from a peer"),
        }
    }

    fn hand_over(&mut self, done: oneshot::Sender<()>) {
        match self.core.best_successor().filter(|_| self.core.is_leader()) {
            None => drop(done.send(())),
            Some(successor) => {
                self.handing_over.push(done);
                self.core.transfer_leader(successor);
            }
        }
    }

    fn propose(&mut self, data: Vec<u8>, speculation: Option<Speculation>, done: ProposeDone) {
        let result = match speculation {
            // The proposal was decided on the state of an earlier term, even if this node leads
            // again.
            Some(s) if s.term != self.core.term() => Err(ProposeError::NotLeader),
            Some(s) if self.refused.is_some_and(|refused| s <= refused) => {
                Err(ProposeError::Superseded)
            }
            _ => self.core.propose(data).map_err(|error| match error {
                CoreError::Busy => ProposeError::Busy,
                CoreError::TooLarge { .. } => ProposeError::TooLarge,
                _ => ProposeError::NotLeader,
            }),
        };
        match result {
            Ok(place) => self.add_waiter(place, done),
            Err(error) => {
                // Later proposals of this speculation build on this one, and may be queued already.
                self.refused = self.refused.max(speculation);
                let _ = done.send(Err(error));
            }
        }
    }

    fn add_waiter(&self, place: Proposed, done: ProposeDone) {
        // The entry follows on the same channel, so the applier always has the waiter first.
        drop(self.applier.send(ToApply::Waiter(place, Instant::now(), done)));
    }

    fn compact(&mut self, stored: u64) {
        // A later `Stored` event covers what is skipped here.
        if self.compacting {
            return;
        }
        let (entries, bytes) = (self.config.log_margin_entries, self.config.log_margin_bytes);
        let Some(index) = self.core.compaction_point(stored, entries, bytes) else { return };
        // The core compacts before the store does, so that it starts no fetch of deleted entries. A
        // crash in between only leaves a longer log.
        let Some(term) = self.core.compact(index) else { return };
        self.compacting = true;
        tasks::job(&self.environment, &self.events, move |store| {
            store.compact(index, term)?;
            Ok(Event::Compacted)
        });
    }

    /// Performs the core's effects.
    fn dispatch(&mut self) {
        self.ask_reads();
        loop {
            // Until none is left, because a failed snapshot is reported back to the core below.
            let effects = self.core.take_effects();
            if effects.is_empty() {
                break;
            }
            // Before the new role's effects, so that waiting proposers learn of a lost leadership
            // first.
            self.note_role();
            for write in effects.writes {
                if let Some(metrics) = self.shared.metrics.get() {
                    metrics.count_entries(write.entries.len(), self.core.is_leader());
                }
                let _ = self.persister.send(write);
            }
            self.send(effects.messages);
            if !effects.applies.is_empty() {
                let _ = self.applier.send(ToApply::Apply(effects.applies));
            }
            for (context, index) in effects.reads {
                // This also completes all earlier reads, because the index was confirmed after they
                // began. A retry under a new context relies on that.
                let later = self.asked_reads.split_off(&(context + 1));
                for done in std::mem::replace(&mut self.asked_reads, later).into_values().flatten()
                {
                    let _ = done.send(index);
                }
            }
            let term = self.core.term();
            for fetch in effects.fetches {
                tasks::job(&self.environment, &self.events, move |store| {
                    let entries = match store.entries(fetch.low, fetch.high, fetch.max_bytes) {
                        // Not necessarily damage. `fetched` knows what was compacted or truncated.
                        Err(StoreError::MissingEntry { .. }) => Vec::new(),
                        entries => entries?,
                    };
                    Ok(Event::Fetched { fetch, term, entries })
                });
            }
            for wanted in effects.snapshots {
                self.prepare(wanted);
            }
        }
        self.has_heartbeat_round = false;
        self.note_role();
        if std::mem::take(&mut self.is_status_stale) {
            self.publish_status();
        }
    }

    /// Raft sends every peer a heartbeat for each linearizable read, but only the voters' responses
    /// count. A learner needs heartbeats only to show that it is alive and to resume replication.
    fn is_needed(&self, message: &Message) -> bool {
        if message.get_msg_type() != MessageType::MsgHeartbeat
            || self.core.configuration().is_voter(message.to)
        {
            return true;
        }
        // A heartbeat's commit index is capped at what its receiver has acknowledged.
        let lags = message.commit < self.core.commit();
        self.has_heartbeat_round && (lags || self.heartbeat_rounds.is_multiple_of(LEARNER_ROUNDS))
    }

    fn send(&mut self, mut messages: Vec<Message>) {
        messages.retain(|message| self.is_needed(message));
        for request in messages.iter().filter(|one| one.msg_type == MessageType::MsgRequestVote) {
            self.shared.slowness.lock().handle_campaign(request.term, Instant::now());
        }
        let is_snapshot = |m: &Message| m.get_msg_type() == MessageType::MsgSnapshot;
        let (snapshots, messages): (Vec<_>, Vec<_>) = messages.into_iter().partition(is_snapshot);
        if let Some(metrics) = self.shared.metrics.get() {
            messages.iter().for_each(|message| metrics.count_sent(message));
        }
        if !messages.is_empty() {
            self.environment.peers.send(messages);
        }
        for header in snapshots {
            self.send_snapshot(header);
        }
    }

    fn ask_reads(&mut self) {
        let wants_to_ask = self.ask_again || !self.new_reads.is_empty();
        // The library drops a read until the leader has committed in its term. Keeping it here
        // saves the wait for a retry.
        if !wants_to_ask || (self.core.is_leader() && !self.core.can_read()) {
            return;
        }
        self.ask_again = false;
        // New reads never join a request in flight, whose index may be older than they are.
        self.next_read += 1;
        if !self.new_reads.is_empty() {
            self.asked_reads.insert(self.next_read, std::mem::take(&mut self.new_reads));
        }
        self.core.read_index(self.next_read);
    }

    fn note_role(&mut self) {
        let now = self.core.is_leader().then(|| self.core.term());
        if self.leads_term != now {
            if self.leads_term.is_some() {
                let _ = self.applier.send(ToApply::LeadershipLost);
                self.forget_prepared();
                // Dropping the senders wakes `Quorum::hand_over`.
                self.handing_over.clear();
            }
            self.leads_term = now;
            // Before any read completes that another leader has confirmed.
            self.publish_status();
        }
    }

    fn publish_integrity(&self) {
        *self.shared.integrity.lock() = self.core.integrity();
    }

    fn publish_status(&self) {
        self.shared.vote.store(self.core.vote(), Ordering::Relaxed);
        let raft = self.core.status();
        let known_leader = self.shared.status.borrow().raft.leader;
        // Before the status, so that a watcher that sees the new leader reads current integrity.
        if raft.leader != known_leader {
            self.publish_integrity();
        }
        self.shared.status.send_if_modified(|status| {
            let log_start_index = self.core.truncated().0 + 1;
            let same = status.raft == raft
                && status.applied_entries == self.applied_entries
                && status.log_start_index == log_start_index
                && status.configuration == *self.core.configuration();
            if same {
                return false;
            }
            *status = Arc::new(Status {
                raft,
                configuration: self.core.configuration().clone(),
                identity: status.identity,
                log_start_index,
                applied_entries: self.applied_entries,
            });
            true
        });
    }
}
