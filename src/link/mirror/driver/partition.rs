//! Connects one partition's state machine to its local log and to its fetcher.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures::FutureExt as _;
use ottla_core::{
    base::{LeaderEpoch, Offset, TopicPartition},
    link::{
        Change, LocalError, MirrorLog, MirrorTopic, Phase,
        admin::{PartitionState, PartitionStatus},
    },
    protocol::batch::{Batch, Batches, Header},
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{fetcher::Inbox, limits::Reservation, link::LinkContext};
use crate::mirror::{
    compare::{Comparison, compare},
    machine::{Cleaning, Effect, Event, Loaded, Machine, Request, Response, Route, Stop},
};

/// The deadline of an operation on the local cluster.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How much more than the source returned is read locally, where less may be compacted.
const READ_MARGIN_BYTES: usize = 64 << 10;
const READ_MAX_BYTES: usize = 4 << 20;

#[derive(Debug)]
pub(super) struct Partition {
    pub(super) link: Arc<LinkContext>,
    pub(super) id: TopicPartition,
    pub(super) name: Arc<str>,
    pub(super) source_name: Arc<str>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    machine: Machine,
    log: Option<Arc<dyn MirrorLog>>,
    /// The inbox of the fetcher for the source's leader.
    inbox: Weak<Inbox>,
    /// What the inbox was last notified of.
    demand: Demand,
    is_compacted: bool,
    delete_retention_ms: i64,
    is_promoted: bool,
}

/// What a partition needs from a fetcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Demand {
    Request(Request),
    /// It will have a request soon, so the fetcher should not wait long for records.
    Busy,
    Idle,
    /// It is assigned to another fetcher, or to none.
    Gone,
}

impl State {
    /// Tells the machine what changed without an event.
    fn catch_up(&mut self) {
        if let Some(Ok(position)) = self.log.as_ref().map(|log| log.position()) {
            self.machine.observe(position);
        }
        if let Some(inbox) = self.inbox.upgrade() {
            self.machine.confirm(inbox.responded_ms());
        }
    }

    fn is_assigned_to(&self, inbox: &Inbox) -> bool {
        std::ptr::eq(self.inbox.as_ptr(), inbox)
    }
}

impl Partition {
    pub(super) fn new(
        link: &Arc<LinkContext>,
        id: TopicPartition,
        topic: &MirrorTopic,
    ) -> Arc<Self> {
        let state = State {
            machine: Machine::new(topic.source_id, link.shared.planted, link.shared.now_ms()),
            log: None,
            inbox: Weak::new(),
            demand: Demand::Idle,
            is_compacted: false,
            delete_retention_ms: 0,
            is_promoted: false,
        };
        Arc::new(Self {
            link: Arc::clone(link),
            id,
            name: Arc::clone(&topic.name),
            source_name: Arc::clone(&topic.source_name),
            state: Mutex::new(state),
        })
    }

    pub(super) fn status(&self) -> PartitionStatus {
        let shared = &self.link.shared;
        let mut state = self.state.lock();
        state.catch_up();
        let now_ms = shared.now_ms();
        let mut status = state.machine.status(now_ms);
        let drift_ms = shared.environment.host.clock().wall_ms() - now_ms;
        status.source_seen_ms = status.source_seen_ms.map(|seen_ms| seen_ms + drift_ms);
        status.partition = self.id.partition.0;
        status.leader = Some(shared.environment.host.node_id().0);
        let open = state.log.as_ref().map_or(0, |log| log.open_transactions().len());
        status.open_transactions = open.try_into().unwrap_or(u32::MAX);
        if matches!(status.state, PartitionState::Copying | PartitionState::Waiting)
            && state.log.as_ref().is_some_and(|log| log.is_damaged())
        {
            (status.state, status.reason) =
                (PartitionState::Waiting, Some(crate::mirror::DAMAGED.into()));
        }
        if state.is_promoted {
            status.state = PartitionState::Promoted;
            (status.lag_records, status.lag_ms) = (None, None);
        }
        status
    }

    /// Why the source's topic is no longer the one that was copied.
    pub(super) fn gone(&self) -> Option<Stop> {
        self.state.lock().machine.gone().cloned()
    }

    pub(super) fn demand(&self, inbox: &Inbox) -> Demand {
        let state = self.state.lock();
        if state.is_assigned_to(inbox) { state.demand } else { Demand::Gone }
    }

    pub(super) fn needs_source_cleaning(&self, offset: Offset, batches: &[Batch]) -> bool {
        self.state.lock().machine.needs_source_cleaning(offset, batches)
    }

    pub(super) fn set_cleanup(&self, is_compacted: bool, delete_retention_ms: i64) {
        let mut state = self.state.lock();
        (state.is_compacted, state.delete_retention_ms) = (is_compacted, delete_retention_ms);
    }

    /// Sets the log whose offsets the status shows, once nothing is copied any more.
    pub(super) fn set_stopping_log(&self, log: Arc<dyn MirrorLog>) {
        let mut state = self.state.lock();
        state.log = Some(log);
        state.catch_up();
    }

    pub(super) fn set_promoted(self: &Arc<Self>) {
        self.halt();
        let mut state = self.state.lock();
        (state.log, state.is_promoted) = (None, true);
    }

    /// Ends the copying permanently.
    pub(super) fn halt(self: &Arc<Self>) {
        let mut state = self.state.lock();
        self.apply(&mut state, Event::Halt, None);
        self.assign(&mut state, Weak::new());
    }

    pub(super) fn handle(self: &Arc<Self>, event: Event) {
        self.apply(&mut self.state.lock(), event, None);
    }

    /// Applies the source's metadata. `inbox_of` returns the inbox for a source broker.
    pub(super) fn route(
        self: &Arc<Self>,
        route: Route,
        inbox_of: impl FnOnce(i32) -> Option<Weak<Inbox>>,
    ) {
        let mut state = self.state.lock();
        self.apply(&mut state, Event::Route(route), None);
        let inbox = state.machine.leader().and_then(|leader| inbox_of(leader.node));
        self.assign(&mut state, inbox.unwrap_or_default());
    }

    /// Applies a metadata error, unless an earlier route may still work.
    pub(super) fn route_if_unassigned(self: &Arc<Self>, route: Route) {
        let mut state = self.state.lock();
        if state.machine.leader().is_none() {
            self.apply(&mut state, Event::Route(route), None);
        }
    }

    pub(super) fn handle_disconnect(self: &Arc<Self>, inbox: &Inbox, reason: &Arc<str>) {
        let mut state = self.state.lock();
        if state.is_assigned_to(inbox) {
            self.apply(&mut state, Event::Disconnected(Arc::clone(reason)), None);
        }
    }

    pub(super) fn handle_response(
        self: &Arc<Self>,
        request: Request,
        response: Response,
        has_delete_horizons: bool,
        memory: Option<&Reservation>,
    ) {
        let mut state = self.state.lock();
        let cleaning = Cleaning {
            is_compacted: state.is_compacted,
            delete_retention_ms: state.delete_retention_ms,
            has_delete_horizons,
        };
        self.apply(&mut state, Event::Response(request, response, cleaning), memory);
    }

    fn assign(self: &Arc<Self>, state: &mut State, inbox: Weak<Inbox>) {
        if !inbox.ptr_eq(&state.inbox) {
            // Another fetcher has another connection, also if the leader is the same.
            self.apply(state, Event::Reverify, None);
            let old = std::mem::replace(&mut state.inbox, inbox);
            [&old, &state.inbox]
                .into_iter()
                .filter_map(Weak::upgrade)
                .for_each(|one| one.push(self));
        }
    }

    fn apply(self: &Arc<Self>, state: &mut State, event: Event, memory: Option<&Reservation>) {
        state.catch_up();
        state.machine.handle(event, self.link.shared.now_ms());
        for effect in state.machine.take_effects() {
            self.start(effect, state.log.as_ref(), memory);
        }
        let idle = if state.machine.is_busy() { Demand::Busy } else { Demand::Idle };
        let demand = state.machine.request().map_or(idle, Demand::Request);
        if std::mem::replace(&mut state.demand, demand) != demand
            && let Some(inbox) = state.inbox.upgrade()
        {
            inbox.push(self);
        }
    }

    fn start(
        self: &Arc<Self>,
        effect: Effect,
        log: Option<&Arc<dyn MirrorLog>>,
        memory: Option<&Reservation>,
    ) {
        let this = Arc::clone(self);
        let log = || Arc::clone(log.expect("the machine loads a log before it uses one"));
        match effect {
            Effect::Load { generation } => drop(tokio::spawn(this.load(generation))),
            Effect::Compare { generation, from, source } => {
                let (log, memory) = (log(), memory.cloned());
                self.spawn(async move {
                    let result =
                        within(LocalError::Storage, this.compare(&*log, from, source)).await;
                    drop(memory);
                    Event::Compared { generation, result }
                });
            }
            Effect::Append { expected_end, end, batches, records } => {
                let bytes = batches.iter().map(|batch| batch.len() as u64).sum();
                let (committed, memory) = (log().append(expected_end, batches), memory.cloned());
                self.spawn(async move {
                    let result = within(LocalError::NotEnoughReplicas, committed).await;
                    drop(memory);
                    if result.is_ok() {
                        this.link.counters.copied_bytes.increment(bytes);
                        this.link.counters.copied_records.increment(records);
                    }
                    Event::Appended { end, result }
                });
            }
            Effect::DeleteBefore(offset) => {
                let log = log();
                self.spawn(async move {
                    Event::Deleted(within(LocalError::Storage, log.delete_before(offset)).await)
                });
            }
            Effect::Truncate { generation, offset } => {
                self.spawn(
                    this.truncate(offset, log().leader_epoch())
                        .map(move |result| Event::Truncated { generation, result }),
                );
            }
            Effect::Wake(at_ms) => {
                let shared = &self.link.shared;
                let delay =
                    Duration::from_millis((at_ms - shared.now_ms()).try_into().unwrap_or(0));
                self.spawn(sleep(shared.jitter(delay)).map(|()| Event::Timer));
            }
            Effect::RefreshMetadata => self.link.refresh.notify_one(),
            Effect::Skipped(offsets) => {
                let count = offsets.end.since(offsets.start).try_into().unwrap_or(0);
                self.link.counters.skipped_offsets.increment(count);
            }
            Effect::Warn(change) => {
                let (link, topic, partition) = (&self.link.name, &*self.name, self.id.partition.0);
                tracing::warn!(link, topic, partition, "mirror partition: {change}");
            }
        }
    }

    fn spawn(self: &Arc<Self>, work: impl Future<Output = Event> + Send + 'static) {
        let this = Arc::clone(self);
        tokio::spawn(async move { this.handle(work.await) });
    }

    async fn load(self: Arc<Self>, generation: u64) {
        let result = within(LocalError::NotLeader, self.read_state()).await;
        let mut state = self.state.lock();
        let result = result.map(|(log, loaded)| {
            if state.machine.generation() == generation {
                state.log = Some(log);
            }
            loaded
        });
        self.apply(&mut state, Event::Loaded { generation, result }, None);
    }

    async fn read_state(&self) -> Result<(Arc<dyn MirrorLog>, Loaded), LocalError> {
        let shared = &self.link.shared;
        let log = shared.environment.node.lead(self.id).await;
        let log = log.filter(|log| log.phase() == Phase::Copying).ok_or(LocalError::NotLeader)?;
        let _read = shared.reads.acquire().await;
        // If an append that timed out completes between these calls, the next append fails.
        let (position, open) = (log.position()?, log.open_transactions());
        let last_batch = log.batch_before(position.log_end_offset).await?;
        let last_batch = last_batch.map(|bytes| Header::parse(&bytes)).transpose();
        let last_batch = last_batch.map_err(|_| LocalError::Storage)?;
        Ok((log, Loaded { position, open, last_batch }))
    }

    async fn compare(
        &self,
        log: &dyn MirrorLog,
        from: Offset,
        source: Vec<Batch>,
    ) -> Result<Comparison, LocalError> {
        let shared = &self.link.shared;
        let _read = shared.reads.acquire().await;
        let bytes = source.iter().map(Batch::size_bytes).sum::<usize>() + READ_MARGIN_BYTES;
        let local = log.read(from, bytes.min(READ_MAX_BYTES)).await?;
        let job = move || Batches::parse_stored(local).map(|local| compare(&local, &source));
        let compared = shared.environment.host.blocking().run(job).await;
        compared.map_err(|_| LocalError::NotLeader)?.map_err(|_| LocalError::Storage)
    }

    async fn truncate(self: Arc<Self>, offset: Offset, epoch: LeaderEpoch) -> Result<(), Arc<str>> {
        let offsets = vec![(self.id.partition, offset)];
        let (link, topic) = (self.link.id, self.id.topic);
        let change = Change::Truncate { link, topic, offsets, leader_epoch: Some(epoch) };
        let node = &self.link.shared.environment.node;
        node.change(change, Instant::now() + LOCAL_TIMEOUT).await.map_err(|error| {
            format!("cannot discard the records that the source has deleted: {error}").into()
        })
    }
}

/// Fails with `late` after [`LOCAL_TIMEOUT`].
pub(super) async fn within<T>(
    late: LocalError,
    operation: impl Future<Output = Result<T, LocalError>>,
) -> Result<T, LocalError> {
    timeout(LOCAL_TIMEOUT, operation).await.unwrap_or(Err(late))
}
