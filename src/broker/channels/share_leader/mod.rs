//! Delivers the records of the partitions that this node leads to share groups.
//!
//! State: the share sessions, and a [`Queue`] for each group and partition in use. A request changes
//! a queue under its lock and never does I/O. Each queue has a task (`driver`) that reads the log,
//! stores the state, expires locks and writes dead letters.
//!
//! Invariants:
//! - An acknowledgement is confirmed only after a write that includes it has committed.
//! - A fetch that arrives after a confirmation never acquires its records, even at a former leader.
//! - Locks are taken in this order: sessions, the table of queues, a queue, the replica. No request
//!   runs under any of them.
//! - A session's records are released before its member can open another session.
//! - A member's locks do not run while a quota delays it, unless it has stopped acknowledging.
#![cfg_attr(doc, doc = include_str!("share-delivery.md"))]

mod driver;
mod fences;
mod fetch;
mod load;
mod metrics;
mod queue;
mod run;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use futures::future::BoxFuture;
use ottla_cluster::view::Published;
use ottla_coordinators::share::{
    ShareKey, StateError,
    partition::{Acknowledgements, BACKLOG_RANGES, Settings},
    session::{Change, MemberKey, OPEN_EPOCH, Session, SessionError, Sessions},
};
use ottla_core::{
    base::{Clock, LogLimit, Offset, TopicPartition},
    config::NodeConfig,
    protocol::ResponseError,
};
use ottla_limits::budget::{Budget, Exceeded, Need, Owner, Sender};
use ottla_metadata::{GroupSettings, MetadataImage};
use ottla_replication::{Isolation, Partition};
use parking_lot::Mutex;
use tokio::{runtime::Handle, task::JoinSet, time::Instant};

use self::{
    fences::Fences,
    metrics::Series,
    queue::{Queue, Waiter},
};
pub use self::{
    fetch::{Delivery, Fetch, Limits, Target},
    queue::Confirmation,
    run::Piece,
};
use crate::share_channel::ShareChannel;

/// Finds the first record with at least a timestamp, below an offset.
pub type FindTimestamp =
    fn(Arc<Partition>, i64, Offset) -> BoxFuture<'static, Result<Option<Offset>, ResponseError>>;

/// The parts of the node that delivery uses.
#[derive(Debug)]
pub struct Parts {
    pub node: Arc<NodeConfig>,
    pub clock: Arc<dyn Clock>,
    pub published: Published,
    pub channel: ShareChannel,
    pub budget: Arc<Budget>,
    pub find_timestamp: FindTimestamp,
}

/// A group's settings in the image with `applied_index`.
#[derive(Debug, Clone, Copy)]
struct Config {
    applied_index: u64,
    settings: Settings,
    isolation: Isolation,
}

type GroupQueues = BTreeMap<TopicPartition, Arc<Queue>>;

/// What the queues' tasks share with the requests.
#[derive(Debug)]
struct Shared {
    parts: Parts,
    settings: GroupSettings,
    origin: Instant,
    queues: Mutex<BTreeMap<Arc<str>, GroupQueues>>,
    fences: Mutex<Fences>,
    series: Mutex<Series>,
    state_failures: LogLimit,
    dead_letter_failures: LogLimit,
}

impl Shared {
    fn now_ms(&self) -> u64 {
        self.ms_at(Instant::now())
    }

    fn ms_at(&self, instant: Instant) -> u64 {
        u64::try_from(instant.duration_since(self.origin).as_millis()).unwrap_or(u64::MAX)
    }

    fn config(&self, image: &MetadataImage, group: &Arc<str>) -> Config {
        let config = self.settings.share_group(image, group);
        let settings = Settings {
            delivery_limit: i16::try_from(config.delivery_count_limit).unwrap_or(i16::MAX),
            max_locks: config.max_record_locks.into(),
            lock_ms: config.lock_duration_ms.unsigned_abs().into(),
            allows_renewal: config.allows_renewal,
            has_dead_letters: !config.dead_letter_topic.is_empty() && image.supports_dead_letters(),
            backlog_ranges: BACKLOG_RANGES,
            letter_timeout_ms: self.settings.share(image).dead_letter_timeout_ms.try_into().ok(),
        };
        let isolation = match config.isolation_level.as_str() {
            "read_committed" => Isolation::ReadCommitted,
            _ => Isolation::ReadUncommitted,
        };
        Config { applied_index: image.applied_index(), settings, isolation }
    }
}

/// What a session keeps between its requests.
#[derive(Debug, Default)]
struct SessionState {
    config: Option<Config>,
    /// Its latest fetch.
    fetch: Weak<Waiter>,
}

impl Drop for SessionState {
    fn drop(&mut self) {
        self.end_fetch();
    }
}

impl SessionState {
    fn end_fetch(&self) {
        self.fetch.upgrade().inspect(|waiter| waiter.end());
    }
}

/// A session's link to a queue.
#[derive(Debug, Clone, Default)]
struct Attachment {
    queue: Weak<Queue>,
    /// The queue must complete this many reads of its state before the session acquires from it.
    reads: u64,
    /// Whether the last response that listed the partition had no error for it.
    is_reported: bool,
}

/// Closes a connection's share sessions when it is dropped.
#[derive(Debug, Default)]
pub struct ShareConnection(OnceLock<(Weak<ShareLeader>, u64)>);

impl ShareConnection {
    /// Pauses the locks of the connection's members, because they cannot acknowledge before `until`.
    pub fn pause_locks(&self, until: Instant) {
        let Some((leader, id)) = self.0.get() else { return };
        let Some(leader) = leader.upgrade() else { return };
        let members = leader.sessions.lock().of_connection(*id);
        members.iter().for_each(|key| leader.pause_locks(key, until));
    }
}

impl Drop for ShareConnection {
    fn drop(&mut self) {
        let Some((leader, id)) = self.0.get() else { return };
        let Some(leader) = leader.upgrade() else { return };
        let mut sessions = leader.sessions.lock();
        for key in sessions.of_connection(*id) {
            drop(sessions.close(&key));
            leader.release(&key);
        }
    }
}

/// A request that its session has accepted.
#[derive(Debug)]
pub struct Turn {
    key: MemberKey,
    epoch: i32,
    config: Config,
    waiter: Arc<Waiter>,
    partitions: Vec<(TopicPartition, Attachment)>,
}

impl Turn {
    pub fn lock_timeout_ms(&self) -> i32 {
        i32::try_from(self.config.settings.lock_ms).unwrap_or(i32::MAX)
    }

    /// The session's partitions, sorted by topic.
    pub fn partitions(&self) -> impl Iterator<Item = TopicPartition> {
        self.partitions.iter().map(|(id, _)| *id)
    }
}

/// See the module. Dropping it stops its tasks.
#[derive(Debug)]
pub struct ShareLeader {
    shared: Arc<Shared>,
    sessions: Mutex<Sessions<SessionState, Attachment>>,
    connections: AtomicU64,
    tasks: Mutex<JoinSet<()>>,
    /// The data runtime. A peer's call can start a task from another one.
    runtime: Handle,
}

impl ShareLeader {
    pub fn new(parts: Parts) -> Arc<Self> {
        let sessions = Mutex::new(Sessions::new(&parts.budget));
        let shared = Arc::new(Shared {
            settings: GroupSettings::new(Arc::clone(&parts.node)),
            parts,
            origin: Instant::now(),
            queues: Mutex::default(),
            fences: Mutex::default(),
            series: Mutex::default(),
            state_failures: LogLimit::default(),
            dead_letter_failures: LogLimit::default(),
        });
        let (connections, tasks) = Default::default();
        let leader =
            Arc::new(Self { shared, sessions, connections, tasks, runtime: Handle::current() });
        // Weak, because the leader holds the channel.
        let weak = Arc::downgrade(&leader);
        leader.shared.parts.channel.set_resume(Box::new(move |key, replica, owner| {
            weak.upgrade().ok_or(ResponseError::NotLeaderOrFollower)?.resume(key, replica, owner)
        }));
        leader
    }

    /// Opens a session. A member that replaces its session keeps its records.
    pub fn open(
        self: &Arc<Self>,
        key: MemberKey,
        connection: &ShareConnection,
        sender: Sender,
        partitions: &[TopicPartition],
    ) -> Result<Turn, SessionError> {
        let register = || (Arc::downgrade(self), self.connections.fetch_add(1, Relaxed));
        let (_, id) = connection.0.get_or_init(register);
        let max = self.shared.settings.share(&self.shared.parts.published.image()).max_sessions;
        let mut sessions = self.sessions.lock();
        let session = sessions.open(&key, *id, sender, partitions, max.unsigned_abs() as usize)?;
        Ok(self.turn(key, OPEN_EPOCH, session))
    }

    /// Accepts a session's next request, which ends the wait of its previous one.
    pub fn advance(
        &self,
        key: MemberKey,
        epoch: i32,
        change: Change<'_>,
    ) -> Result<Turn, SessionError> {
        let mut sessions = self.sessions.lock();
        let session = sessions.advance(&key, epoch, change)?;
        Ok(self.turn(key, epoch, session))
    }

    /// Closes a session. Its records are released after `acknowledge`, which must not use a session.
    pub fn close<T>(
        &self,
        key: MemberKey,
        acknowledge: impl FnOnce(&Turn) -> T,
    ) -> Result<(Turn, T), SessionError> {
        let mut sessions = self.sessions.lock();
        let mut session = sessions.close(&key)?;
        session.partitions.clear();
        let turn = self.turn(key, OPEN_EPOCH, &mut session);
        let outcome = acknowledge(&turn);
        self.release(&turn.key);
        Ok((turn, outcome))
    }

    /// Applies acknowledgements, also for a partition that the session has forgotten.
    pub fn acknowledge(
        &self,
        turn: &Turn,
        id: TopicPartition,
        acknowledgements: &Acknowledgements,
    ) -> Confirmation {
        let queues = self.shared.queues.lock();
        let queue = queues.get(&turn.key.group).and_then(|group| group.get(&id)).cloned();
        drop(queues);
        match queue {
            Some(queue) => queue.acknowledge(turn, acknowledgements, self.shared.now_ms()),
            None => Confirmation::failed(queue::nothing_delivered()),
        }
    }

    fn turn(
        &self,
        key: MemberKey,
        epoch: i32,
        session: &mut Session<SessionState, Attachment>,
    ) -> Turn {
        let (image, state) = (self.shared.parts.published.image(), &mut session.state);
        state.config.take_if(|config| config.applied_index != image.applied_index());
        let config = *state.config.get_or_insert_with(|| self.shared.config(&image, &key.group));
        let waiter = Arc::new(Waiter::new(self.shared.now_ms()));
        state.end_fetch();
        state.fetch = Arc::downgrade(&waiter);
        let partitions = session.partitions.iter().map(|(id, it)| (*id, it.clone())).collect();
        Turn { key, epoch, config, waiter, partitions }
    }

    fn release(&self, key: &MemberKey) {
        let queues = self.shared.queues.lock().get(&key.group).cloned();
        queues.iter().flatten().for_each(|(_, queue)| queue.release(&key.member));
    }

    fn pause_locks(&self, key: &MemberKey, until: Instant) {
        let pause_ms = self.shared.now_ms()..self.shared.ms_at(until);
        let queues = self.shared.queues.lock().get(&key.group).cloned();
        for (_, queue) in queues.iter().flatten() {
            if let Some(core) = &mut queue.inner.lock().core {
                core.pause_locks(&key.member, &pause_ms);
            }
        }
    }

    /// Links a session to the partition's queue, which is created if necessary.
    fn attach(
        &self,
        turn: &Turn,
        replica: &Arc<Partition>,
    ) -> Result<(Arc<Queue>, u64), StateError> {
        let (id, group) = (replica.id(), &turn.key.group);
        let mut sessions = self.sessions.lock();
        let session = sessions.find(&turn.key).ok_or(ResponseError::NotLeaderOrFollower)?;
        let mut queues = self.shared.queues.lock();
        let known = queues.get(group).and_then(|group| group.get(&id));
        let known = known.filter(|queue| queue.serves(replica));
        let (queue, reads) = match known.and_then(|it| Some((Arc::clone(it), it.request_read()?))) {
            Some(attached) => attached,
            None => {
                let bytes = queue::FIXED_BYTES + group.len() as u64;
                let budget = &self.shared.parts.budget;
                budget.admit(&session.sender, group, bytes, Need::Growth).map_err(|error| {
                    StateError { code: Exceeded::CODE, message: Some(error.to_string()) }
                })?;
                let key =
                    ShareKey { group: Arc::clone(group), topic: id.topic, partition: id.partition };
                let owner = session.sender.owner;
                (self.start_queue(&mut queues, key, replica, turn.config, owner)?, 1)
            }
        };
        if let Some(attachment) = session.partitions.get_mut(&id) {
            (attachment.queue, attachment.reads) = (Arc::downgrade(&queue), reads);
        }
        Ok((queue, reads))
    }

    /// Creates the queue of a share partition with pending dead letters, unless it exists. The budget
    /// has admitted it on an earlier leader.
    fn resume(
        &self,
        key: ShareKey,
        replica: &Arc<Partition>,
        owner: Owner,
    ) -> Result<(), StateError> {
        let mut queues = self.shared.queues.lock();
        let known = queues.get(&key.group).and_then(|group| group.get(&replica.id()));
        if known.is_some_and(|queue| queue.serves(replica) && queue.is_open()) {
            return Ok(());
        }
        let config = self.shared.config(&self.shared.parts.published.image(), &key.group);
        self.start_queue(&mut queues, key, replica, config, owner).map(drop)
    }

    fn start_queue(
        &self,
        queues: &mut BTreeMap<Arc<str>, GroupQueues>,
        key: ShareKey,
        replica: &Arc<Partition>,
        config: Config,
        owner: Owner,
    ) -> Result<Arc<Queue>, StateError> {
        let epoch = replica.state().leader_epoch().ok_or(ResponseError::NotLeaderOrFollower)?;
        let queue = Queue::new(key, Arc::clone(replica), epoch, config);
        let group = queues.entry(Arc::clone(&queue.key.group)).or_default();
        group.insert(replica.id(), Arc::clone(&queue));
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(driver::start(&self.shared, &queue, owner), &self.runtime);
        Ok(queue)
    }

    fn set_reported(&self, key: &MemberKey, id: TopicPartition, is_reported: bool) {
        let mut sessions = self.sessions.lock();
        if let Some(attachment) = sessions.find(key).and_then(|it| it.partitions.get_mut(&id)) {
            attachment.is_reported = is_reported;
        }
    }
}
