//! The task of a queue, which does all of its I/O.
//!
//! At most one call to the share coordinator, one read of the log and one write of dead letters are
//! in flight. The task ends with the leadership, when it is fenced, or when the queue is idle.

use std::{mem::take, pin::pin, sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use ottla_coordinators::share::{
    StateError, StateOperation,
    partition::{SharePartition, Undeliverable},
};
use ottla_core::{base::Offset, protocol::ResponseError};
use ottla_limits::budget::{Account, Owner};
use ottla_replication::{FetchError, Isolation};
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::{
    Shared,
    load::{Loaded, load},
    queue::{FIXED_BYTES, Inner, LEASE_MS, Queue, Reply, Wait},
    run::{LIFETIME_MS, READ_MAX_BYTES, READ_MIN_BYTES, Run, read_error},
};
use crate::share_channel::{DeadLetters, LetterProgress};

/// How long an unused queue stays in memory.
const IDLE_MS: u64 = 60_000;

/// The outcome of an operation.
enum Done {
    Load(Result<Loaded, StateError>),
    Write(Result<(), StateError>),
    Read(Isolation, Result<Option<Run>, FetchError>),
    /// The letters that are done, the offsets of the skipped ones among them, and the error of the others.
    DeadLetters(Vec<Undeliverable>, Vec<i64>, Result<(), StateError>),
}

/// Schedules one kind of operation: one at a time, with a backoff after failures.
#[derive(Debug, Default)]
struct Attempts {
    is_running: bool,
    failures: u32,
    retry_ms: u64,
}

impl Attempts {
    const fn may_start(&self, now_ms: u64) -> bool {
        !self.is_running && now_ms >= self.retry_ms
    }

    fn finish(&mut self, is_success: bool, now_ms: u64, backoff_max_ms: u64) {
        self.is_running = false;
        self.failures = if is_success { 0 } else { (self.failures + 1).min(16) };
        let backoff_ms = (10_u64 << self.failures).min(backoff_max_ms);
        self.retry_ms = if is_success { 0 } else { now_ms + backoff_ms };
    }
}

struct Driver {
    shared: Arc<Shared>,
    queue: Arc<Queue>,
    owner: Owner,
    account: Account,
    running: FuturesUnordered<BoxFuture<'static, Done>>,
    state: Attempts,
    reads: Attempts,
    dead_letters: Attempts,
    /// Whether the last call to the share coordinator was a write.
    has_written: bool,
    /// When the last write was sent.
    written_ms: u64,
    /// Set if the dead letters in flight belong to a state that was replaced.
    has_stale_letters: bool,
    /// The acknowledgements in the write in flight.
    replies: Vec<Reply>,
    read_bytes: u32,
}

/// Charges the queue to `owner`, and returns its task.
pub(super) fn start(
    shared: &Arc<Shared>,
    queue: &Arc<Queue>,
    owner: Owner,
) -> impl Future<Output = ()> + Send + use<> {
    let mut account = Account::new(&shared.parts.budget);
    account.set(owner, FIXED_BYTES + queue.key.group.len() as u64);
    queue.inner.lock().used_ms = shared.now_ms();
    let driver = Driver {
        shared: Arc::clone(shared),
        queue: Arc::clone(queue),
        owner,
        account,
        running: FuturesUnordered::new(),
        state: Attempts::default(),
        reads: Attempts::default(),
        dead_letters: Attempts::default(),
        has_written: false,
        written_ms: 0,
        has_stale_letters: false,
        replies: Vec::new(),
        read_bytes: READ_MIN_BYTES,
    };
    driver.run()
}

impl Driver {
    async fn run(mut self) {
        let (queue, origin) = (Arc::clone(&self.queue), self.shared.origin);
        let _watch = queue.replica.wait(Arc::clone(&queue.signal));
        let (mut timer, mut timer_ms) = (pin!(sleep_until(origin)), 0);
        let mut done = None;
        loop {
            let answered = match &done {
                Some(Done::Write(outcome)) => Some((take(&mut self.replies), outcome.clone())),
                _ => None,
            };
            let next_ms = self.step(done.take());
            if let Some((replies, outcome)) = answered {
                let outcome = outcome.map_err(for_client);
                replies.into_iter().for_each(|reply| drop(reply.send(outcome.clone())));
            }
            let Some(next_ms) = next_ms else { break };
            // A timer that is too early costs one step, and saves most resets.
            if next_ms < timer_ms || timer.is_elapsed() {
                timer_ms = next_ms;
                timer.as_mut().reset(origin + Duration::from_millis(next_ms));
            }
            tokio::select! {
                biased;
                next = self.running.next(), if !self.running.is_empty() => done = next,
                () = queue.signal.ready() => {}
                () = &mut timer => {}
            }
        }
        self.remove();
    }

    /// Handles what has happened and starts what is due. Returns when to do that again, or `None` if
    /// the queue is closed.
    fn step(&mut self, done: Option<Done>) -> Option<u64> {
        let (queue, now_ms) = (Arc::clone(&self.queue), self.shared.now_ms());
        let inner = &mut *queue.inner.lock();
        let handled = done.map_or(Ok(()), |done| self.handle(inner, done, now_ms));
        let is_idle = now_ms >= inner.used_ms + IDLE_MS
            && !inner.has_fetches()
            && inner.core.as_ref().is_none_or(SharePartition::is_idle);
        if handled.is_err() || is_idle || !queue.serves(&queue.replica) {
            let moved = || ResponseError::NotLeaderOrFollower.into();
            inner.closed = Some(handled.err().map_or_else(moved, for_client));
            inner.wake_all(|_| true);
            return None;
        }
        let image = self.shared.parts.published.image();
        if image.applied_index() > inner.config.applied_index {
            inner.configure(self.shared.config(&image, &queue.key.group));
        }
        if let Some(core) = &mut inner.core {
            core.handle_log_start(queue.replica.log().log_start_offset().0);
            core.handle_time(now_ms);
            for offsets in core.poll_overflow(now_ms) {
                self.shared.parts.channel.report_overflow(
                    &queue.key,
                    queue.replica.topic(),
                    offsets,
                );
            }
        }
        for run in &mut inner.runs {
            run.take_if(|run| now_ms >= run.until_ms);
        }
        inner.read_error.take_if(|_| self.reads.may_start(now_ms));
        queue.dispatch(inner, now_ms);
        self.start_state_call(inner, now_ms);
        self.start_read(inner, now_ms);
        self.start_dead_letters(inner, now_ms);

        let core = inner.core.as_ref();
        let runs = inner.runs.iter().flatten();
        let bytes = core.map_or(0, SharePartition::memory_bytes)
            + runs.clone().map(Run::memory_bytes).sum::<usize>();
        self.account.set(self.owner, FIXED_BYTES + (queue.key.group.len() + bytes) as u64);
        // A fetch acquires only from a run, and no lock is shorter than a run's lifetime. So the step
        // that drops the run finds the new locks in time.
        let deadlines =
            runs.map(|run| run.until_ms).chain(core.and_then(|it| it.next_deadline_ms()));
        let retries = [&self.state, &self.reads, &self.dead_letters].map(|it| it.retry_ms);
        let deadlines = deadlines.chain(retries).chain([inner.used_ms + IDLE_MS]);
        Some(deadlines.filter(|at_ms| *at_ms > now_ms).min().unwrap_or(now_ms + IDLE_MS))
    }

    /// Fails if the queue has to close.
    fn handle(&mut self, inner: &mut Inner, done: Done, now_ms: u64) -> Result<(), StateError> {
        match done {
            Done::Load(Ok(loaded)) => {
                self.state.finish(true, now_ms, 0);
                self.handle_loaded(inner, &loaded);
            }
            Done::Load(Err(error)) => {
                inner.reads_started -= 1;
                inner.reads_wanted = inner.reads_wanted.max(inner.reads_started + 1);
                // Without a state there is nothing to lose, so the consumer learns of the error.
                let is_final = inner.core.is_none() && !error.code.is_retriable();
                return self.handle_state_error(error, is_final, now_ms);
            }
            Done::Write(outcome) => {
                inner.core.iter_mut().for_each(|core| core.handle_write(outcome.is_ok()));
                match outcome {
                    Ok(()) => {
                        self.state.finish(true, now_ms, 0);
                        inner.lease_end_ms = self.written_ms + LEASE_MS;
                    }
                    Err(error) => return self.handle_state_error(error, false, now_ms),
                }
            }
            Done::Read(isolation, outcome) => {
                inner.is_downloading = false;
                self.reads.finish(matches!(outcome, Ok(Some(_))), now_ms, 500);
                match outcome {
                    Ok(Some(mut run)) if isolation == inner.config.isolation => {
                        run.until_ms = now_ms + LIFETIME_MS;
                        let end = inner.core.as_ref().map_or(0, SharePartition::end_offset);
                        let is_new = run.end() > end;
                        if is_new {
                            let doubled = run.len_bytes().saturating_mul(2);
                            self.read_bytes = doubled.clamp(READ_MIN_BYTES, READ_MAX_BYTES);
                        }
                        inner.runs[usize::from(is_new)] = Some(run);
                    }
                    Ok(_) => {}
                    Err(error) => {
                        inner.read_error = read_error(&error);
                        inner.wake_all(|wait| wait != Wait::State);
                    }
                }
            }
            Done::DeadLetters(letters, skipped, outcome) => {
                self.dead_letters.finish(outcome.is_ok(), now_ms, 5_000);
                inner.has_dead_letter_failure = outcome.is_err();
                let is_stale = take(&mut self.has_stale_letters);
                let Some(core) = inner.core.as_mut().filter(|_| !is_stale) else { return Ok(()) };
                core.handle_dead_letters(&letters, &skipped);
                if let Err(error) = outcome {
                    core.handle_dead_letter_failure(now_ms);
                    self.log_dead_letters(&error, core.pending_dead_letters());
                    // The group may have been deleted or reset, and no write would show that.
                    inner.reads_wanted = inner.reads_started + 1;
                }
            }
        }
        Ok(())
    }

    fn handle_loaded(&mut self, inner: &mut Inner, Loaded { state, reset_offset }: &Loaded) {
        if inner.core.is_none() && self.queue.leader_epoch.0 > 0 {
            let (key, epoch) = (&self.queue.key, self.queue.leader_epoch.0);
            inner.confirms_from =
                Some(self.shared.fences.lock().record(key, epoch, Instant::now()));
        }
        if !inner.core.as_ref().is_some_and(|core| core.continues(state)) {
            let (epoch, settings) = (self.queue.leader_epoch.0, inner.config.settings);
            inner.core = Some(SharePartition::new(state, epoch, *reset_offset, settings));
            inner.replies.clear();
            self.has_stale_letters = self.dead_letters.is_running;
        }
        inner.reads_done = inner.reads_started;
        inner.wake_all(|wait| wait == Wait::State);
    }

    /// Any error that does not prove the state obsolete is retried, because members hold records.
    fn handle_state_error(
        &mut self,
        error: StateError,
        is_final: bool,
        now_ms: u64,
    ) -> Result<(), StateError> {
        use ResponseError::{FencedLeaderEpoch, FencedStateEpoch, GroupIdNotFound, InvalidRequest};
        if is_final
            || matches!(
                error.code,
                FencedLeaderEpoch | FencedStateEpoch | GroupIdNotFound | InvalidRequest
            )
        {
            return Err(error);
        }
        self.state.finish(false, now_ms, 1_000);
        if error.code != ResponseError::OffsetNotAvailable
            && let Some(suppressed) = self.shared.state_failures.permits()
        {
            warn!(
                group = &*self.queue.key.group,
                topic = &**self.queue.replica.topic(),
                partition = self.queue.key.partition.0,
                error = %describe(&error),
                suppressed,
                "cannot read or store a share group's state, so its delivery pauses; check the \
                 partitions of __share_group_state"
            );
        }
        Ok(())
    }

    fn log_dead_letters(&self, error: &StateError, pending: i64) {
        if let Some(suppressed) = self.shared.dead_letter_failures.permits() {
            warn!(
                group = &*self.queue.key.group,
                topic = &**self.queue.replica.topic(),
                partition = self.queue.key.partition.0,
                error = %describe(error),
                pending,
                suppressed,
                "cannot write dead letters, so the records stay pending; check the topic in the \
                 group's errors.deadletterqueue.topic.name"
            );
        }
    }

    fn start_state_call(&mut self, inner: &mut Inner, now_ms: u64) {
        if !self.state.may_start(now_ms) {
            return;
        }
        let (shared, queue, owner) = (&self.shared, &self.queue, self.owner);
        if let Some(core) = inner.core.as_mut().filter(|_| inner.wants_lease) {
            core.request_write();
        }
        // Reads and writes alternate while both are due, so that neither starves the other.
        let wants_read = inner.reads_wanted > inner.reads_started;
        let may_write = !(wants_read && self.has_written);
        let write = inner.core.as_mut().filter(|_| may_write).and_then(SharePartition::poll_write);
        if write.is_none() && !wants_read {
            return;
        }
        let (shared, queue) = (Arc::clone(shared), Arc::clone(queue));
        (self.state.is_running, self.has_written) = (true, write.is_some());
        self.running.push(if let Some(write) = write {
            self.written_ms = now_ms;
            self.replies.append(&mut inner.replies);
            async move {
                let written = shared.parts.channel.call(&queue.key, StateOperation::Write(write));
                Done::Write(written.await.map(drop))
            }
            .boxed()
        } else {
            inner.reads_started += 1;
            let is_first = inner.core.is_none();
            async move { Done::Load(load(&shared, &queue, owner, is_first).await) }.boxed()
        });
    }

    fn start_read(&mut self, inner: &mut Inner, now_ms: u64) {
        let Some(from) = inner.wanted.filter(|_| self.reads.may_start(now_ms)) else { return };
        let is_sequential = inner.runs[1].as_ref().is_some_and(|run| run.end() == from);
        let bytes = if is_sequential { self.read_bytes } else { READ_MIN_BYTES };
        let (replica, isolation) = (Arc::clone(&self.queue.replica), inner.config.isolation);
        inner.is_downloading = replica.storage().is_evicted(Offset(from));
        if inner.is_downloading {
            inner.wake_all(|wait| wait == Wait::Read);
        }
        let read = Run::read(replica, from, bytes, isolation);
        self.reads.is_running = true;
        self.running.push(read.map(move |outcome| Done::Read(isolation, outcome)).boxed());
    }

    fn start_dead_letters(&mut self, inner: &Inner, now_ms: u64) {
        let core = inner.core.as_ref().filter(|_| self.dead_letters.may_start(now_ms));
        let mut pending = core.map(SharePartition::poll_dead_letters).unwrap_or_default();
        if pending.is_empty() {
            return;
        }
        let (shared, queue) = (Arc::clone(&self.shared), Arc::clone(&self.queue));
        let write = async move {
            let letters = pending.iter().map(|it| DeadLetters {
                first_offset: it.offsets.start,
                last_offset: it.offsets.end - 1,
                delivery_count: it.delivery_count,
                is_rejected: it.is_rejected,
            });
            let (letters, mut progress): (Vec<_>, _) =
                (letters.collect(), LetterProgress::default());
            let outcome =
                shared.parts.channel.write_dead_letters(&queue.key, &letters, &mut progress).await;
            pending.retain_mut(|it| {
                it.offsets.end = it.offsets.end.min(progress.end);
                !it.offsets.is_empty()
            });
            Done::DeadLetters(pending, progress.skipped, outcome)
        };
        self.dead_letters.is_running = true;
        self.running.push(write.boxed());
    }

    /// Removes the closed queue. Its waiting acknowledgements fail.
    fn remove(self) {
        let Self { shared, queue, .. } = self;
        let (core, replies) = {
            let mut inner = queue.inner.lock();
            inner.runs = Default::default();
            (inner.core.take(), take(&mut inner.replies))
        };
        drop(replies);
        if let Some(mut core) = core {
            shared.series.lock().add(&queue.key, core.poll_counts());
        }
        let (mut queues, id) = (shared.queues.lock(), queue.replica.id());
        let Some(group) = queues.get_mut(&queue.key.group) else { return };
        if group.get(&id).is_some_and(|current| Arc::ptr_eq(current, &queue)) {
            group.remove(&id);
        }
        if group.is_empty() {
            queues.remove(&queue.key.group);
        }
    }
}

fn describe(error: &StateError) -> String {
    error.message.clone().unwrap_or_else(|| error.code.to_string())
}

/// The error that Kafka gives consumers for one of the share coordinator.
fn for_client(error: StateError) -> StateError {
    use ResponseError::*;
    let code = match error.code {
        FencedLeaderEpoch | FencedStateEpoch | NotLeaderOrFollower => NotLeaderOrFollower,
        code @ (GroupIdNotFound | UnknownTopicOrPartition) => code,
        code if code.is_retriable() => CoordinatorNotAvailable,
        _ => UnknownServerError,
    };
    StateError { code, message: Some(describe(&error)) }
}
