//! Logs the ISR changes of the partitions that this node leads.
//!
//! One slow node changes thousands of ISRs together, so a line covers all partitions with the same
//! node and cause.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::base::{NodeId, PartitionIndex};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};
use tracing::{info, warn};

use super::leader::IsrChange;

/// How long the first change waits for others with the same cause.
const GATHER: Duration = Duration::from_secs(1);
/// The pause after a report, so that a node that flaps does not fill the log.
const PAUSE: Duration = Duration::from_secs(9);

#[derive(Debug)]
struct Changes {
    count: usize,
    first: (Arc<str>, PartitionIndex),
}

/// The changes that are not logged yet.
#[derive(Debug, Default)]
pub(super) struct IsrLog {
    pending: Mutex<BTreeMap<(NodeId, IsrChange), Changes>>,
    wake: Notify,
}

impl IsrLog {
    pub(super) fn record(
        &self,
        node: NodeId,
        change: IsrChange,
        topic: &Arc<str>,
        partition: PartitionIndex,
    ) {
        let new = || Changes { count: 0, first: (Arc::clone(topic), partition) };
        self.pending.lock().entry((node, change)).or_insert_with(new).count += 1;
        self.wake.notify_one();
    }

    /// Logs the changes until it is dropped.
    pub(super) async fn run(&self) {
        loop {
            self.wake.notified().await;
            sleep(GATHER).await;
            let pending = std::mem::take(&mut *self.pending.lock());
            if pending.is_empty() {
                continue;
            }
            for ((node, change), changes) in pending {
                log(node, change, &changes);
            }
            sleep(PAUSE).await;
        }
    }
}

fn log(node: NodeId, change: IsrChange, changes: &Changes) {
    let partitions = changes.count;
    let (topic, index) = &changes.first;
    let first = format!("{topic}-{index}");
    let cause = match change {
        IsrChange::Joined => return info!(%node, partitions, first, "a node joined the ISR"),
        IsrChange::Inactive => {
            return info!(
                %node, partitions, first,
                "a node left the ISR because it stops, is fenced or has lost the replica"
            );
        }
        IsrChange::Disconnected => "is not connected to the leader",
        IsrChange::Lagging => "lags for longer than replica.lag.time.max.ms",
        IsrChange::Slow => "is much slower than the other replicas",
    };
    warn!(
        %node, partitions, first,
        "a node left the ISR because it {cause}; check its log, disks and network"
    );
}

#[cfg(test)]
mod tests {
    use ottla_logging::CapturedLogs;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_flaps_gets_one_line_per_cause_and_interval() {
        let logs = CapturedLogs::of("ottla", tracing::Level::INFO);
        let (isr_log, topic) = (IsrLog::default(), Arc::from("t"));
        let flap = async {
            for _ in 0..4 {
                for index in 0..50 {
                    isr_log.record(NodeId(3), IsrChange::Slow, &topic, PartitionIndex(index));
                    isr_log.record(NodeId(3), IsrChange::Joined, &topic, PartitionIndex(index));
                }
                sleep(2 * GATHER).await;
            }
            sleep(3 * PAUSE).await;
        };
        tokio::select! {
            () = isr_log.run() => {}
            () = flap => {}
        }
        let text = logs.text();
        let expected = [("slower", 50), ("joined", 50), ("slower", 150), ("joined", 150)];
        assert_eq!(text.lines().count(), expected.len(), "{text}");
        for (line, (word, count)) in text.lines().zip(expected) {
            let fields = format!(r#"node=3 partitions={count} first="t-0""#);
            assert!(line.contains(word) && line.ends_with(&fields), "{text}");
        }
    }
}
