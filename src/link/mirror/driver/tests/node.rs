//! A node that leads every partition of one mirror topic, with its logs in memory.

use std::{collections::BTreeMap, future::ready, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_core::{
    base::{Blocking, Clock, ClusterId, LeaderEpoch, NodeId, Offset, TokioClock, TopicPartition},
    http::{Caller, Credentials, Event, HttpError, LoginError, Policy},
    link::*,
    protocol::batch::Batch,
    security::{CallerIdentity, Operation, Resource},
    service::{Actor, Duplex, Host, HostError},
};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::mirror::tests::sim::{Entry, Log};

#[derive(Debug)]
pub(super) struct Node {
    clock: Arc<TokioClock>,
    blocking: Blocking,
    pub(super) links: watch::Sender<Links>,
    pub(super) state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) logs: Vec<Log>,
    pub(super) high_watermarks: Vec<i64>,
    pub(super) leader_epoch: LeaderEpoch,
    /// The log ends when the epoch started.
    epoch_starts: Vec<i64>,
    pub(super) commit_delay: Duration,
    pub(super) released: BTreeMap<i32, Released>,
    /// The leader epoch of a requested truncation, which never completes.
    pub(super) truncating_epoch: Option<LeaderEpoch>,
}

impl Node {
    pub(super) fn new(links: Links, partitions: usize) -> Arc<Self> {
        let (logs, high_watermarks) = (vec![Log::default(); partitions], vec![0; partitions]);
        Arc::new(Self {
            clock: TokioClock::starting_at(1_000_000),
            blocking: Blocking::inline(),
            links: watch::Sender::new(links),
            state: Arc::new(Mutex::new(State { logs, high_watermarks, ..State::default() })),
        })
    }

    pub(super) fn alter(&self, change: impl FnOnce(&mut Link)) {
        self.links
            .send_modify(|links| change(Arc::make_mut(links.links.get_mut(&LinkId(1)).unwrap())));
    }

    /// Changes every partition in a new leader epoch.
    pub(super) fn start_epoch(&self, change: impl Fn(&mut MirrorPartition, LeaderEpoch)) {
        let mut state = self.state.lock();
        state.leader_epoch.0 += 1;
        state.epoch_starts = state.logs.iter().map(Log::end).collect();
        self.links.send_modify(|links| {
            let mut mirror = MirrorTopic::clone(&links.mirrors.get_min().unwrap().1);
            mirror.partitions.iter_mut().for_each(|one| change(one, state.leader_epoch));
            links.mirrors.insert(mirror.id, Arc::new(mirror));
        });
    }

    fn mirror(&self) -> Arc<MirrorTopic> {
        Arc::clone(&self.links.borrow().mirrors.get_min().unwrap().1)
    }
}

#[derive(Debug)]
struct Leadership {
    state: Arc<Mutex<State>>,
    index: usize,
    leader_epoch: LeaderEpoch,
    phase: Phase,
}

impl Leadership {
    fn with<T>(&self, operation: impl FnOnce(&mut Log, i64) -> T) -> Result<T, LocalError> {
        let mut state = self.state.lock();
        let high_watermark = state.high_watermarks[self.index];
        let is_leader = state.leader_epoch == self.leader_epoch;
        is_leader
            .then(|| operation(&mut state.logs[self.index], high_watermark))
            .ok_or(LocalError::NotLeader)
    }
}

impl MirrorLog for Leadership {
    fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    fn phase(&self) -> Phase {
        self.phase
    }

    fn position(&self) -> Result<MirrorPosition, LocalError> {
        self.with(|log, high_watermark| MirrorPosition {
            log_start_offset: Offset(log.start),
            high_watermark: Offset(high_watermark),
            log_end_offset: Offset(log.end()),
        })
    }

    fn open_transactions(&self) -> Vec<OpenTransaction> {
        self.with(|log, _| log.transactions().0).unwrap_or_default()
    }

    fn read(&self, from: Offset, _: usize) -> BoxFuture<'_, Result<Bytes, LocalError>> {
        let bytes = |entry: &Entry| entry.batch.bytes().to_vec();
        Box::pin(ready(
            self.with(|log, _| log.from(from.0).iter().take(4).flat_map(bytes).collect()),
        ))
    }

    fn batch_before(&self, _: Offset) -> BoxFuture<'_, Result<Option<Bytes>, LocalError>> {
        Box::pin(ready(
            self.with(|log, _| log.entries.last().map(|last| last.batch.bytes().clone())),
        ))
    }

    fn append(
        &self,
        expected_end: Offset,
        batches: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<(), LocalError>> {
        let end = self.with(|log, _| {
            assert_eq!(log.end(), expected_end.0);
            let entry = |mut bytes| Entry::new(Batch::split_from(&mut bytes).unwrap(), 0);
            log.entries.extend(batches.into_iter().map(entry));
            log.end()
        });
        let (state, index) = (Arc::clone(&self.state), self.index);
        Box::pin(async move {
            let delay = state.lock().commit_delay;
            sleep(delay).await;
            let high_watermark = &mut state.lock().high_watermarks[index];
            *high_watermark = end?.max(*high_watermark);
            Ok(())
        })
    }

    fn delete_before(&self, offset: Offset) -> BoxFuture<'_, Result<(), LocalError>> {
        Box::pin(ready(self.with(|log, high_watermark| log.start = offset.0.min(high_watermark))))
    }

    fn end_before_epoch(&self, _: LeaderEpoch) -> Offset {
        Offset(self.state.lock().epoch_starts[self.index])
    }
}

impl LinkHost for Node {
    fn links(&self) -> watch::Receiver<Links> {
        self.links.subscribe()
    }

    fn topic(&self, _: &str) -> Option<LocalTopic> {
        let state = self.state.lock();
        let leaders = vec![(Some(NodeId(1)), state.leader_epoch); state.logs.len()];
        Some(LocalTopic { id: self.mirror().id, leaders, configs: BTreeMap::new() })
    }

    fn default_topic_config(&self, _: &str) -> Option<String> {
        Some("86400000".to_owned())
    }

    fn change(&self, change: Change, _: Instant) -> BoxFuture<'_, Result<(), ChangeError>> {
        if let Change::Truncate { leader_epoch, .. } = change {
            self.state.lock().truncating_epoch = leader_epoch;
            return Box::pin(std::future::pending());
        }
        let Change::Release { partitions } = change else { panic!("unexpected: {change:?}") };
        let released = partitions.into_iter().map(|one| (one.partition.partition.0, one));
        self.state.lock().released.extend(released);
        Box::pin(ready(Ok(())))
    }

    fn lead(&self, partition: TopicPartition) -> BoxFuture<'_, Option<Arc<dyn MirrorLog>>> {
        let (state, index) = (Arc::clone(&self.state), partition.partition.0 as usize);
        let (leader_epoch, phase) =
            (state.lock().leader_epoch, self.mirror().partitions[index].phase);
        Box::pin(ready(Some(Arc::new(Leadership { state, index, leader_epoch, phase }) as _)))
    }

    fn unseal(&self, sealed: &SealedSecrets) -> Result<Secrets, SecretError> {
        sealed.0.is_empty().then(Secrets::default).ok_or(SecretError::WrongKey)
    }

    fn allows_file(&self, _: &str) -> bool {
        false
    }

    fn catch_up(&self, _: Instant) -> BoxFuture<'_, Result<(), ChangeError>> {
        unreachable!()
    }

    fn is_controller(&self) -> bool {
        unreachable!()
    }

    fn live_brokers(&self) -> Vec<NodeId> {
        unreachable!()
    }

    fn topic_names(&self) -> Vec<Arc<str>> {
        unreachable!()
    }

    fn seal(&self, _: &Secrets) -> Result<SealedSecrets, SecretError> {
        unreachable!()
    }

    fn needs_reseal(&self, _: &SealedSecrets) -> bool {
        unreachable!()
    }

    fn set_admin_handler(&self, _: Arc<dyn AdminHandler>) {
        unreachable!()
    }
}

impl Host for Node {
    fn node_id(&self) -> NodeId {
        NodeId(1)
    }

    fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    fn blocking(&self) -> &Blocking {
        &self.blocking
    }

    fn random(&self) -> u64 {
        128
    }

    fn cluster_id(&self) -> ClusterId {
        unreachable!()
    }

    fn bootstrap_servers(&self) -> Vec<String> {
        unreachable!()
    }

    fn connect<'a>(
        &'a self,
        _: &'a Actor,
        _: &'a str,
        _: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        unreachable!()
    }

    fn state_topic_leader(&self, _: Instant) -> BoxFuture<'_, Result<Option<NodeId>, HostError>> {
        unreachable!()
    }

    fn call(&self, _: NodeId, _: Bytes, _: Instant) -> BoxFuture<'_, Result<Bytes, HostError>> {
        unreachable!()
    }

    fn policy(&self) -> Result<Policy, HttpError> {
        unreachable!()
    }

    fn authenticate<'a>(
        &'a self,
        _: &'a Credentials,
    ) -> BoxFuture<'a, Result<CallerIdentity, LoginError>> {
        unreachable!()
    }

    fn authorize(&self, _: &Caller, _: Operation, _: Resource<'_>) -> Result<(), HttpError> {
        unreachable!()
    }

    fn is_allowed(&self, _: &Caller, _: Operation, _: Resource<'_>) -> bool {
        unreachable!()
    }

    fn audit(&self, _: Event) {
        unreachable!()
    }

    fn failure_delay(&self) -> Duration {
        unreachable!()
    }
}
