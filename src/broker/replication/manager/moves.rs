//! Replicas that move to another log directory of this node (KIP-113): where to, and how far.
//!
//! [`ottla_log::copy`] copies the log in steps, at the pace of the task that drives the move, and
//! [`ottla_log::swap`] replaces it. The controller is notified afterwards. The old directory keeps
//! its files until the image has the replica in the new one, so that a crash never brings the old
//! log back.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_core::base::{BlockingStopped, PartitionIndex, TopicPartition};
use ottla_log::{CopyError, CopyTurn, Log, LogConfig, LogDirectory, SwapError};
use ottla_metadata::MetadataImage;
use parking_lot::{Mutex, RwLock};
use tokio::time::{Instant, timeout_at};
use tracing::{error, info, warn};

use super::overdue::name_of;
use crate::{OpenError, Partition, Partitions};

/// What one step copies.
const STEP_BYTES: u32 = 1 << 20;
/// Directories that were chosen for replicas that are not there; the first ones are forgotten.
const CHOICES_MAX: usize = 10_000;
/// The longest name of a directory that file systems take.
const NAME_MAX_BYTES: usize = 255;
/// What a future's directory has behind the log's name.
const FUTURE_BYTES: usize = 40;

/// Why a replica does not move.
#[derive(Debug, Clone, thiserror::Error)]
pub enum MoveError {
    /// This node has no such directory.
    #[error("{path} is not in log.dirs of this node")]
    NoDirectory {
        /// What was asked for.
        path: String,
    },
    /// The directory, or another one of the node, has failed.
    #[error("log directory {location} is offline: restart the node once it is repaired")]
    Offline {
        /// The directory.
        location: String,
    },
    /// The node has no such replica: it is to be in the directory once it comes.
    #[error(
        "this node has no replica of the partition yet; a future one will be created in that \
         directory"
    )]
    NoReplica,
    /// The copy's directory would have too long a name.
    #[error("the topic name is too long to move the replica between log directories")]
    NameTooLong,
    /// The copy could not be begun.
    #[error(transparent)]
    Log(#[from] ottla_log::LogError),
    /// The node stops.
    #[error(transparent)]
    Stopped(#[from] BlockingStopped),
}

/// A replica that moves.
#[derive(Debug)]
pub struct Move {
    partition: Arc<Partition>,
    future: Arc<Log>,
    to: Arc<LogDirectory>,
    /// Held during a step, and while the move is aborted.
    busy: tokio::sync::Mutex<Option<CopyTurn>>,
}

/// What a step did.
#[derive(Debug)]
pub enum Stepped {
    /// So many bytes were copied.
    Copied(u64),
    /// Something else has to be done first.
    Waits,
    /// It is over.
    Ended,
}

/// The replicas that move, and those that are to be begun in a directory of somebody's choice.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    under_way: RwLock<BTreeMap<TopicPartition, Arc<Move>>>,
    chosen: Mutex<BTreeMap<(String, PartitionIndex), String>>,
    started: tokio::sync::Notify,
}

impl Move {
    /// The replica.
    #[must_use]
    pub const fn partition(&self) -> &Arc<Partition> {
        &self.partition
    }

    /// The copy.
    #[must_use]
    pub const fn future(&self) -> &Arc<Log> {
        &self.future
    }

    /// A copy of a damaged log would hide the damage, so the move pauses until it is repaired.
    fn waits_for_repair(&self) -> bool {
        let log = self.partition.log();
        log.segments().is_damaged() && !log.is_offline() && self.to.failure().is_none()
    }

    /// About how many bytes the copy misses.
    #[must_use]
    pub fn left_bytes(&self) -> u64 {
        let log = self.partition.log();
        log.segments().bytes_from(self.future.log_end_offset().max(log.local_start_offset()))
    }
}

impl Moves {
    /// The directory that was chosen for a replica that is to be begun.
    pub(crate) fn choice(&self, topic: &str, partition: PartitionIndex) -> Option<String> {
        self.chosen.lock().get(&(topic.to_owned(), partition)).cloned()
    }

    fn choose(&self, topic: &str, partition: PartitionIndex, path: &str) {
        let mut chosen = self.chosen.lock();
        chosen.insert((topic.to_owned(), partition), path.to_owned());
        if chosen.len() > CHOICES_MAX {
            chosen.pop_first();
        }
    }

    fn forget(&self, one: &Arc<Move>) -> bool {
        let mut under_way = self.under_way.write();
        let id = one.partition.id();
        let is_known = under_way.get(&id).is_some_and(|known| Arc::ptr_eq(known, one));
        is_known && under_way.remove(&id).is_some()
    }

    fn is_under_way(&self, one: &Arc<Move>) -> bool {
        let under_way = self.under_way.read();
        under_way.get(&one.partition.id()).is_some_and(|known| Arc::ptr_eq(known, one))
    }
}

impl Partitions {
    /// The replicas that move to another directory.
    #[must_use]
    pub fn moves(&self) -> Vec<Arc<Move>> {
        self.moves.under_way.read().values().cloned().collect()
    }

    /// Waits until a move has started since the last call. Only one task may call it.
    pub async fn wait_for_move(&self) {
        self.moves.started.notified().await;
    }

    /// Begins to move a replica to the directory at `path`; gives up a move to another one.
    ///
    /// # Errors
    /// See [`MoveError`]. A replica that is not here yet is begun in that directory once it comes.
    pub async fn move_replica(
        &self,
        topic: &str,
        id: Option<TopicPartition>,
        index: PartitionIndex,
        path: &str,
    ) -> Result<(), MoveError> {
        if topic.len() + index.to_string().len() + 1 + FUTURE_BYTES > NAME_MAX_BYTES {
            return Err(MoveError::NameTooLong);
        }
        let mut directories = self.directories().iter();
        let named = |one: &&Arc<LogDirectory>| {
            one.location().trim_end_matches('/') == path.trim_end_matches('/')
        };
        let to = directories
            .find(named)
            .ok_or_else(|| MoveError::NoDirectory { path: path.to_owned() })?;
        if to.failure().is_some() {
            return Err(MoveError::Offline { location: to.location() });
        }
        if let Some(id) = id
            && self.is_offline(id)
        {
            return Err(self.offline_directory());
        }
        let Some(partition) = id.and_then(|id| self.lookup(id)) else {
            self.moves.choose(topic, index, &to.location());
            return Err(MoveError::NoReplica);
        };
        if partition.storage().is_offline() {
            return Err(self.offline_directory());
        }
        // Evaluated again after the abort below, because the former move may complete first.
        let is_there =
            || to.log(topic, index).is_some_and(|log| Arc::ptr_eq(&log, &partition.log()));
        let former = self.moves.under_way.read().get(&partition.id()).cloned();
        if let Some(former) = former {
            if Arc::ptr_eq(&former.to, to) && !is_there() {
                return Ok(());
            }
            self.give_up_move(&former, "a different log directory was requested").await?;
        }
        if is_there() {
            return Ok(());
        }
        if self.directories().iter().any(|one| one.failure().is_some()) {
            // The offline directory may have a copy of this log too.
            return Err(self.offline_directory());
        }
        let of = partition.log();
        let to_begin = Arc::clone(to);
        let config = of.config();
        let now_ms = self.config.clock.wall_ms();
        let begin = move || to_begin.begin_future(&of, config, now_ms);
        let future = self.io_of(to).background.run(begin).await??;
        info!(
            topic, partition = %index, to = to.location(),
            "moving a replica to another log directory"
        );
        self.take_up_move(partition, future, Arc::clone(to));
        Ok(())
    }

    fn offline_directory(&self) -> MoveError {
        let offline = self.directories().iter().find(|one| one.failure().is_some());
        let location = offline.map(|one| one.location()).unwrap_or_default();
        MoveError::Offline { location }
    }

    fn take_up_move(&self, partition: Arc<Partition>, future: Arc<Log>, to: Arc<LogDirectory>) {
        let id = partition.id();
        // Suspends compaction for the copy. If one is running, `step` tries again.
        let turn = CopyTurn::begin(&partition.log());
        let one = Move { partition, future, to, busy: tokio::sync::Mutex::new(turn) };
        self.moves.under_way.write().insert(id, Arc::new(one));
        self.moves.started.notify_one();
    }

    async fn give_up_move(&self, one: &Arc<Move>, why: &str) -> Result<(), BlockingStopped> {
        let _busy = one.busy.lock().await;
        match self.abort_move(one, why) {
            Some(remove) => self.io_of(&one.to).background.run(remove).await,
            None => Ok(()),
        }
    }

    /// Returns the job that removes the future replica, unless the move has ended. The caller holds
    /// the move's `busy` lock.
    fn abort_move(&self, one: &Arc<Move>, why: &str) -> Option<impl FnOnce() + Send + use<>> {
        if !self.moves.forget(one) {
            return None;
        }
        let (to, future) = (Arc::clone(&one.to), Arc::clone(&one.future));
        info!(
            log = one.partition.log().name(),
            to = to.location(),
            why,
            "aborted a log directory move"
        );
        Some(move || {
            if let Err(error) = to.drop_future(&future) {
                warn!(%error, "cannot remove the future replica of an aborted move");
            }
        })
    }

    /// Aborts the moves of replicas that have left this node. Returns those whose step in progress
    /// takes longer than `wait`.
    pub(super) async fn give_up_moves(
        &self,
        gone: &BTreeSet<TopicPartition>,
        wait: Duration,
    ) -> Result<BTreeSet<TopicPartition>, BlockingStopped> {
        let deadline = Instant::now() + wait;
        let mut moving = BTreeSet::new();
        for one in self.moves().iter().filter(|one| gone.contains(&one.partition.id())) {
            let Ok(_busy) = timeout_at(deadline, one.busy.lock()).await else {
                moving.insert(one.partition.id());
                continue;
            };
            let why = "the replica is no longer assigned to this node";
            if let Some(remove) = self.abort_move(one, why) {
                self.remove_logs(&one.to, [name_of(&one.partition)].into(), remove).await?;
            }
        }
        Ok(moving)
    }

    /// Takes the next step of a move.
    ///
    /// # Errors
    /// Where the node stops.
    pub async fn step(&self, one: &Arc<Move>) -> Result<Stepped, BlockingStopped> {
        let mut turn = one.busy.lock().await;
        // The move may have been aborted while this step waited for the lock.
        if !self.moves.is_under_way(one) {
            return Ok(Stepped::Ended);
        }
        let source = one.partition.log();
        if one.waits_for_repair() {
            return Ok(Stepped::Waits);
        }
        if turn.is_none() {
            *turn = CopyTurn::begin(&source);
        }
        if turn.is_none() {
            return Ok(Stepped::Waits);
        }
        let future = Arc::clone(&one.future);
        let now_ms = self.config.clock.wall_ms();
        let to = Arc::clone(&one.to);
        let copy = move || {
            let copied = ottla_log::copy(&source, &future, STEP_BYTES, now_ms)?;
            to.admit(ottla_log::Writer::CatchUp, copied.bytes)?;
            let (left_bytes, room_bytes) = (copied.left_bytes, to.space_limit()?.room_bytes());
            if left_bytes > room_bytes {
                return Err(CopyError::NoRoom { left_bytes, location: to.location(), room_bytes });
            }
            if copied.left_bytes < u64::from(STEP_BYTES) {
                // Flushed now, so that little is left for the swap, during which appends wait.
                future.flush()?;
            }
            Ok::<_, CopyError>(copied)
        };
        match self.io_of(&one.to).background.run(copy).await? {
            Ok(copied) if copied.left_bytes > 0 => {
                self.shared.metrics.moved_bytes.increment(copied.bytes);
                Ok(Stepped::Copied(copied.bytes))
            }
            Ok(copied) => {
                self.shared.metrics.moved_bytes.increment(copied.bytes);
                let ended = self.finish_move(one).await?;
                Ok(if ended { Stepped::Ended } else { Stepped::Waits })
            }
            Err(_) if one.waits_for_repair() => Ok(Stepped::Waits),
            Err(error) => {
                self.move_failed(one, &error.into()).await?;
                Ok(Stepped::Ended)
            }
        }
    }

    /// Puts the copy in the place of the log; returns whether the move is over.
    async fn finish_move(&self, one: &Arc<Move>) -> Result<bool, BlockingStopped> {
        let (topic, index) = (Arc::clone(one.partition.topic()), one.partition.id().partition);
        let mut directories = self.directories().iter();
        // An earlier move must be in the metadata first. Otherwise a restart could not tell which
        // log is current.
        if self.directories().iter().any(|one| one.moved().has(&topic, index)) {
            return Ok(false);
        }
        let log = one.partition.log();
        let is_holder = |one: &&Arc<LogDirectory>| {
            one.log(&topic, index).is_some_and(|held| Arc::ptr_eq(&held, &log))
        };
        let Some(from) = directories.find(is_holder).cloned() else {
            self.moves.forget(one);
            return Ok(true);
        };
        let (to, future) = (Arc::clone(&one.to), Arc::clone(&one.future));
        let now_ms = self.config.clock.wall_ms();
        let swap = move |partition: &Partition| {
            let source = partition.log();
            let publish = |log: &Arc<Log>| partition.storage().replace_log(log);
            ottla_log::swap((&source, &from), (&future, &to), now_ms, publish).map(drop)
        };
        match one.partition.exchange(swap).await? {
            Ok(()) => {
                self.moves.forget(one);
                self.shared.metrics.moved_replicas.increment(1);
                info!(
                    %topic, partition = %index, to = one.to.location(),
                    "moved a replica to another log directory"
                );
                if let Some(meta) = one.to.ownership().meta() {
                    let id = one.partition.id();
                    self.misplaced.send_modify(|misplaced| {
                        misplaced.insert(id, meta.directory_id);
                    });
                }
                Ok(true)
            }
            Err(SwapError::Occupied { .. }) => Ok(false),
            Err(_) if one.waits_for_repair() => Ok(false),
            Err(error) => {
                self.move_failed(one, &error).await?;
                Ok(true)
            }
        }
    }

    async fn move_failed(&self, one: &Arc<Move>, error: &SwapError) -> Result<(), BlockingStopped> {
        let is_closed =
            matches!(error, SwapError::Copy(CopyError::Log(ottla_log::LogError::Closed(_))));
        if !is_closed || !one.partition.log().is_offline() {
            let (topic, partition) = (one.partition.topic(), one.partition.id().partition);
            error!(
                %topic, %partition, to = one.to.location(), %error,
                "cannot move the replica to another log directory"
            );
        }
        if !self.moves.forget(one) || one.to.failure().is_some() {
            return Ok(());
        }
        let (to, future) = (Arc::clone(&one.to), Arc::clone(&one.future));
        let pool = &self.io_of(&one.to).background;
        if let Err(error) = pool.run(move || to.drop_future(&future)).await? {
            warn!(%error, "cannot remove the future replica of an aborted move");
        }
        Ok(())
    }

    /// Opens the existing future replicas, and resumes their moves.
    pub(crate) async fn resume_moves(
        &self,
        image: &MetadataImage,
        config: impl Fn(&str) -> Arc<LogConfig>,
    ) -> Result<(), OpenError> {
        let node = self.config.node.node_id;
        let any_offline = self.directories().iter().any(|one| one.failure().is_some());
        for to in self.working_directories() {
            let names: Vec<String> = to.found_futures().map(str::to_owned).collect();
            for name in names {
                let Some((topic, index)) = split(&name) else { continue };
                let id = image.topic_by_name(topic).and_then(|known| {
                    let registered = known.partition(index)?;
                    let id = TopicPartition { topic: known.id, partition: index };
                    registered.replicas.contains(&node).then_some(id)
                });
                let partition = id.and_then(|id| self.lookup(id));
                if partition.is_none() && id.is_some() && any_offline {
                    // Its source may be in the offline directory.
                    continue;
                }
                let is_there = to.log(topic, index).is_some();
                let config = config(topic);
                let now_ms = self.config.clock.wall_ms();
                let open = Arc::clone(to);
                let wanted = partition.filter(|_| !is_there);
                let source = wanted.as_ref().map(|partition| partition.log());
                let load = move || load(&open, &name, config, now_ms, source.as_deref());
                let pool = &self.io_of(to).background;
                match (crate::with_space(pool, std::slice::from_ref(to), load).await?, wanted) {
                    (Ok(Some(future)), Some(partition)) => {
                        self.take_up_move(partition, future, Arc::clone(to));
                    }
                    (Ok(_), _) => {}
                    (Err(error), _) => warn!(%error, "cannot open a future replica"),
                }
            }
        }
        Ok(())
    }

    /// Deletes the files that these replicas left in former directories, once the image has their
    /// current one.
    pub(crate) async fn delete_moved(
        &self,
        image: &MetadataImage,
        ids: &[TopicPartition],
    ) -> Result<(), BlockingStopped> {
        let left: Vec<_> =
            self.working_directories().filter(|one| !one.moved().names().is_empty()).collect();
        if left.is_empty() {
            return Ok(());
        }
        let node = self.config.node.node_id;
        for id in ids {
            let said = image.partition(*id).and_then(|partition| partition.directory(node));
            let Some(partition) = self.lookup(*id) else { continue };
            if said.is_none() || self.holder(&partition) != said {
                continue;
            }
            let topic = partition.topic();
            if self.overdue.uses_name(&name_of(&partition)) {
                continue;
            }
            // A log can be marked as moved before its copy has taken over. It is then still in use.
            let elsewhere = left.iter().filter(|one| {
                one.moved().has(topic, id.partition)
                    && one.ownership().meta().map(|meta| meta.directory_id) != said
            });
            for directory in elsewhere {
                let own = Arc::clone(directory);
                let name = format!("{topic}-{}", id.partition);
                let remove = move || remove_left(&own, &name);
                self.remove_logs(directory, [name_of(&partition)].into(), remove).await?;
            }
        }
        Ok(())
    }

    /// Deletes the files that moves left of replicas that this node no longer has.
    pub(crate) async fn delete_stray_moved(
        &self,
        image: &MetadataImage,
    ) -> Result<(), BlockingStopped> {
        let node = self.config.node.node_id;
        let mut gone = Vec::new();
        for directory in self.working_directories() {
            for name in directory.moved().names() {
                let is_own = split(&name).is_some_and(|(topic, index)| {
                    let topic = image.topic_by_name(topic);
                    let partition = topic.and_then(|topic| topic.partition(index));
                    partition.is_some_and(|partition| partition.replicas.contains(&node))
                });
                if !is_own {
                    gone.push((Arc::clone(directory), name));
                }
            }
        }
        self.remove_moved(gone).await
    }

    /// Deletes the files that moves have left of these logs, one job per directory.
    pub(crate) async fn remove_moved(
        &self,
        gone: Vec<(Arc<LogDirectory>, String)>,
    ) -> Result<(), BlockingStopped> {
        for directory in self.directories() {
            let here = gone.iter().filter(|(one, _)| Arc::ptr_eq(one, directory));
            let names: Vec<String> = here.map(|(_, name)| name.clone()).collect();
            if !names.is_empty() {
                let pool = &self.io_of(directory).background;
                let directory = Arc::clone(directory);
                pool.run(move || names.iter().for_each(|name| remove_left(&directory, name)))
                    .await?;
            }
        }
        Ok(())
    }
}

/// Removes what a move has left of a log in that directory, if anything. Blocks.
pub(crate) fn remove_left(directory: &LogDirectory, name: &str) {
    if let Err(error) = directory.delete_moved(name) {
        warn!(log = name, %error, "cannot remove the files left by a log directory move");
    }
}

/// The topic and partition in a log's name.
pub fn split(name: &str) -> Option<(&str, PartitionIndex)> {
    let (topic, partition) = name.rsplit_once('-')?;
    Some((topic, PartitionIndex(partition.parse().ok()?)))
}

/// Opens a future, or removes it where nobody wants it, or wants another topic's.
fn load(
    directory: &LogDirectory,
    name: &str,
    config: Arc<LogConfig>,
    now_ms: i64,
    wanted: Option<&Log>,
) -> Result<Option<Arc<Log>>, ottla_log::LogError> {
    let Some(source) = wanted else {
        info!(log = name, directory = directory.location(), "dropping an unneeded future replica");
        directory.delete_found_future(name)?;
        return Ok(None);
    };
    let future = directory.load_future(name, source, config, now_ms)?;
    let Some(future) = future else { return Ok(None) };
    if source.topic_id() == future.topic_id() {
        return Ok(Some(future));
    }
    info!(
        log = name,
        directory = directory.location(),
        "deleting a future replica that belongs to another topic"
    );
    directory.drop_future(&future)?;
    Ok(None)
}

#[cfg(test)]
mod tests;
