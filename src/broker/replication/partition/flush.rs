//! Flushes a partition according to `flush.messages` and `flush.ms`. All waiting writes share a flush.
//!
//! Invariant: a [`Flusher`] has at most one flush in flight and one timer. A follower's core requests
//! its own flushes besides.

use std::{sync::Arc, time::Duration};

use ottla_core::config::TopicConfig;
use ottla_log::{Log, LogError};
use tokio::{task::AbortHandle, time::Instant};

use super::{AppendError, Inner, Partition, role::Role};
use crate::SPACE_RETRY;

/// A flush that waits in the queue of a log directory.
#[derive(Debug)]
pub(crate) struct FlushRequest {
    partition: Arc<Partition>,
    /// The number under which the follower's core requested it, if it did.
    follower_number: Option<u64>,
    requested: Instant,
}

impl FlushRequest {
    pub(super) fn new(partition: &Arc<Partition>, follower_number: Option<u64>) -> Self {
        Self { partition: Arc::clone(partition), follower_number, requested: Instant::now() }
    }

    pub(crate) fn log(&self) -> Arc<Log> {
        self.partition.log()
    }

    pub(crate) fn age(&self) -> Duration {
        self.requested.elapsed()
    }

    /// Queues the flush in the directory that currently stores the log.
    pub(crate) fn schedule(self) {
        Arc::clone(self.partition.io()).schedule_flush(self);
    }

    pub(crate) fn complete(self, outcome: Result<(), LogError>) {
        if outcome.as_ref().is_err_and(LogError::is_no_space) {
            // No sync has failed: a file that must precede it could not be written.
            let Self { partition, follower_number, requested } = self;
            let partition = Arc::downgrade(&partition);
            tokio::spawn(async move {
                tokio::time::sleep(SPACE_RETRY).await;
                if let Some(partition) = partition.upgrade() {
                    Self { partition, follower_number, requested }.schedule();
                }
            });
            return;
        }
        let Self { partition, follower_number, requested } = self;
        let metrics = &partition.shared.metrics;
        match &outcome {
            Ok(()) => metrics.flush_seconds.record(requested.elapsed().as_secs_f64()),
            // Not attempted: an earlier flush failed, or the log was deleted.
            Err(LogError::Offline { .. } | LogError::Closed(_)) => {}
            Err(_) => metrics.failed_flushes.increment(1),
        }
        match follower_number {
            Some(number) => partition.handle_follower_flushed(number, &outcome),
            None => partition.handle_flushed(outcome),
        }
    }
}

/// Starts a replica's flushes. The partition that its methods take receives the outcome.
#[derive(Debug, Default)]
pub(super) struct Flusher {
    is_flushing: bool,
    /// The task that starts a flush after `flush.ms`.
    timer: Option<AbortHandle>,
}

impl Flusher {
    /// After appends as the leader: starts a flush, or the timer for one.
    pub(super) fn flush_if_due(
        &mut self,
        partition: &Arc<Partition>,
        unflushed: i64,
        config: &TopicConfig,
    ) {
        if unflushed <= 0 {
            return;
        }
        if unflushed < config.flush_messages {
            self.start_timer(partition, config);
        } else {
            self.start(partition);
        }
    }

    /// After appends as a follower, whose core requests the flushes for `flush.messages`.
    pub(super) fn flush_in_time(
        &mut self,
        partition: &Arc<Partition>,
        unflushed: i64,
        config: &TopicConfig,
    ) {
        if (1..config.flush_messages).contains(&unflushed) {
            self.start_timer(partition, config);
        }
    }

    /// Schedules a flush after `flush.ms`.
    fn start_timer(&mut self, partition: &Arc<Partition>, config: &TopicConfig) {
        let flush_ms = u64::try_from(config.flush_ms).unwrap_or(0);
        if config.flush_ms == i64::MAX || self.timer.is_some() {
            return;
        }
        // `flush.ms` can be long, and the timer must not keep a deleted replica alive.
        let partition = Arc::downgrade(partition);
        let timer = tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(flush_ms)).await;
            if let Some(partition) = partition.upgrade() {
                let mut inner = partition.state.lock();
                inner.flusher.timer = None;
                inner.flusher.start(&partition);
            }
        });
        self.timer = Some(timer.abort_handle());
    }

    pub(super) fn cancel_timer(&mut self) {
        if let Some(timer) = self.timer.take() {
            timer.abort();
        }
    }

    /// Starts a flush unless one is in flight.
    pub(super) fn start(&mut self, partition: &Arc<Partition>) {
        if !std::mem::replace(&mut self.is_flushing, true) {
            FlushRequest::new(partition, None).schedule();
        }
    }
}

impl Partition {
    fn handle_flushed(self: &Arc<Self>, outcome: Result<(), LogError>) {
        let inner = &mut *self.state.lock();
        inner.flusher.is_flushing = false;
        if let Err(error) = outcome {
            // The directory is offline and has logged why. The outcome of the writes is unknown.
            return inner.writes.fail(&AppendError::Log(error.into()));
        }
        let log = self.log();
        // Read from the log, which may have been truncated or replaced since the request.
        inner.flushed = log.flushed_offset();
        self.count_flushed(inner);
        let unflushed = log.log_end_offset().since(inner.flushed);
        // Appends during this flush could not start their own. A follower's core requests its next
        // flush itself.
        if matches!(inner.role, Role::Leading(_)) && unflushed >= inner.config.flush_messages.max(1)
        {
            inner.flusher.start(self);
        } else if unflushed > 0 {
            // The timer may have expired while this flush was in flight.
            inner.flusher.start_timer(self, &inner.config);
        }
    }

    pub(super) fn count_flushed(self: &Arc<Self>, inner: &mut Inner) {
        let now_ms = self.shared.now_ms();
        if let Role::Leading(leading) = &mut inner.role {
            leading.core.handle_own_acknowledged(inner.flushed, now_ms);
            self.lead_on(inner);
        }
        // Samples how long commits wait for the followers alone, one offset at a time.
        if let Role::Leading(leading) = &mut inner.role
            && leading.timed.is_none()
            && inner.flushed > inner.high_watermark
        {
            leading.timed = Some((inner.flushed, Instant::now()));
        }
        // `acks=1` writes need only this flush, even if the high watermark has not moved.
        inner.writes.complete(inner.flushed, inner.high_watermark);
    }

    fn handle_follower_flushed(self: &Arc<Self>, number: u64, outcome: &Result<(), LogError>) {
        let mut inner = self.state.lock();
        if outcome.is_err() {
            // The directory is offline and has logged why, or the log was deleted.
            return inner.give_up();
        }
        // Read from the log, which may have been truncated during the flush.
        let flushed = self.log().flushed_offset();
        inner.flushed = flushed;
        if let Role::Following(following) = &mut inner.role {
            following.core.handle_flushed(number, flushed);
        }
        self.follow_on(inner);
    }
}
