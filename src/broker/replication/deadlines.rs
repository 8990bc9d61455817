//! One timer for the deadlines of all partitions.
//!
//! A partition registers a deadline only if it is earlier than its current one. A busy leader thus
//! takes the lock about once per `replica.lag.time.max.ms`, not once per append.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use ottla_core::base::{Runtimes, TopicPartition, Workload};
use parking_lot::Mutex;
use tokio::{sync::Notify, task::coop::consume_budget, time::sleep_until};

use super::{Partition, Partitions};

/// The deadlines by time, one for each partition that has one.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    queue: Mutex<BTreeSet<(u64, TopicPartition)>>,
    earlier: Notify,
}

impl Deadlines {
    /// Moves the partition's deadline from `former_ms` to `at_ms`.
    pub(super) fn set(&self, id: TopicPartition, former_ms: Option<u64>, at_ms: u64) {
        let mut queue = self.queue.lock();
        if let Some(former_ms) = former_ms {
            queue.remove(&(former_ms, id));
        }
        let is_first = queue.first().is_none_or(|(first_ms, _)| at_ms < *first_ms);
        queue.insert((at_ms, id));
        drop(queue);
        // The timer sleeps until the first deadline, so only an earlier one has to wake it.
        if is_first {
            self.earlier.notify_one();
        }
    }

    /// Removes a partition that is due at `now_ms`. Otherwise returns the next deadline.
    fn due(&self, now_ms: u64) -> Result<TopicPartition, Option<u64>> {
        let mut queue = self.queue.lock();
        match queue.first().copied() {
            Some((at_ms, id)) if at_ms <= now_ms => {
                queue.pop_first();
                Ok(id)
            }
            other => Err(other.map(|(at_ms, _)| at_ms)),
        }
    }
}

impl Partitions {
    /// Like `set_out_of_touch(true)`, for the control runtime: the partitions' locks are taken on the
    /// data runtime.
    pub fn lose_touch(self: &Arc<Self>, runtimes: &Runtimes) {
        let Some(data) = runtimes.handle(Workload::Data) else {
            return self.set_out_of_touch(true);
        };
        if !self.shared.out_of_touch.swap(true, Ordering::Relaxed) {
            let partitions = Arc::clone(self);
            data.spawn(async move { partitions.all().iter().for_each(Partition::handle_deadline) });
        }
    }

    /// Fires the partitions' deadlines, until it is dropped.
    pub async fn keep_deadlines(&self) {
        let deadlines = &self.shared.deadlines;
        loop {
            match deadlines.due(self.shared.now_ms()) {
                Ok(id) => {
                    if let Some(partition) = self.lookup(id) {
                        partition.handle_deadline();
                    }
                    // After a failover, thousands of deadlines expire together.
                    consume_budget().await;
                }
                Err(None) => deadlines.earlier.notified().await,
                Err(Some(at_ms)) => {
                    let at = self.shared.origin + Duration::from_millis(at_ms);
                    tokio::select! {
                        () = sleep_until(at) => {}
                        () = deadlines.earlier.notified() => {}
                    }
                }
            }
        }
    }
}
