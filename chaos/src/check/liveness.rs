//! Liveness during a fault that leaves a healthy majority: every client makes progress, writes return
//! to their usual latency, and leaders and ISRs do not flap.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Range,
    time::Duration,
};

use super::{Anomaly, Kind};
use crate::history::{Op, Outcome, Partition, Process, Reading, What};

/// The duration of a fault, in microseconds of the history.
pub(crate) type Window = Range<u64>;

/// The process of the clients that are connected only to the faulty node.
pub(crate) const PINNED: Process = 50;
/// Latency is judged by its median in each such interval.
const INTERVAL_US: u64 = 1_000_000;
/// A median counts as usual up to this factor, plus this margin for a busy machine.
const USUAL_FACTOR: u64 = 3;
const USUAL_MARGIN_US: u64 = 100_000;
/// The group's members keep leaving and joining, and a rebalance may wait this long for one.
const REBALANCE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Who {
    Producer(Process),
    Consumer(Process),
    /// All members together, because a partition moves between them.
    Group,
}

impl fmt::Display for Who {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Producer(PINNED) => f.write_str("the producer that knows only the faulty node"),
            Self::Consumer(PINNED) => f.write_str("the consumer that knows only the faulty node"),
            Self::Producer(process) => write!(f, "producer {process}"),
            Self::Consumer(process) => write!(f, "consumer {process}"),
            Self::Group => f.write_str("the group"),
        }
    }
}

/// When each client received an acknowledgement or records, by partition.
pub(crate) type Progress = BTreeMap<(Who, Partition), Vec<u64>>;

/// The operations of all processes but the impatient producers, which drop what is delayed.
fn patient(ops: &[Op]) -> impl Iterator<Item = &Op> {
    let gave_up = |op: &&Op| {
        matches!(op.what, What::Send { outcome: Outcome::Doubtful | Outcome::NotWritten(_), .. })
    };
    let impatient: BTreeSet<Process> = ops.iter().filter(gave_up).map(|op| op.process).collect();
    ops.iter().filter(move |op| !impatient.contains(&op.process))
}

pub(crate) fn progress(ops: &[Op]) -> Progress {
    let mut progress = Progress::new();
    for op in patient(ops) {
        let (who, partition, has_advanced) = match &op.what {
            What::Send { partition, outcome, .. } => {
                (Who::Producer(op.process), partition, matches!(outcome, Outcome::Acknowledged(_)))
            }
            What::Poll { reading: Reading::Along, partition, records, .. } => {
                (Who::Consumer(op.process), partition, !records.is_empty())
            }
            What::Poll { reading: Reading::InGroup, partition, records, .. } => {
                (Who::Group, partition, !records.is_empty())
            }
            _ => continue,
        };
        progress.entry((who, *partition)).or_default().extend(op.ended_us.filter(|_| has_advanced));
    }
    // The group may form only during the fault, and a partition that it never reads has no poll.
    if ops.iter().any(|op| matches!(op.what, What::Assigned { .. })) {
        let partitions: BTreeSet<Partition> = progress.keys().map(|(_, index)| *index).collect();
        for partition in partitions {
            progress.entry((Who::Group, partition)).or_default();
        }
    }
    progress
}

/// Returns the longest stall of a producer or consumer, and the clients that exceeded `bound`.
pub(crate) fn stalls(
    progress: &Progress,
    window: &Window,
    bound: Duration,
) -> (Duration, Vec<Anomaly>) {
    let (mut longest, mut anomalies) = (Duration::ZERO, Vec::new());
    for (&(who, partition), times) in progress {
        let mut times: Vec<u64> = times.iter().copied().filter(|at| window.contains(at)).collect();
        times.extend([window.start, window.end]);
        times.sort_unstable();
        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        let stall = Duration::from_micros(gaps.max().unwrap_or(0));
        let bound = if who == Who::Group {
            bound.saturating_add(REBALANCE)
        } else {
            longest = longest.max(stall);
            bound
        };
        if stall > bound {
            let message = format!("{who} stalled for {stall:.1?}; the bound is {bound:?}");
            anomalies.push(Anomaly::at(Kind::Unavailable, partition, message, &[]));
        }
    }
    (longest, anomalies)
}

/// The partitions whose writes are still slower than before the fault after `recovery_us`. If the
/// fault `is_latent`, that time counts from the partition's first slow interval.
pub(crate) fn slow_writes(
    ops: &[Op],
    window: &Window,
    recovery_us: u64,
    is_latent: bool,
) -> Vec<Anomaly> {
    // By partition, when each record was due and how long it took.
    let mut writes: BTreeMap<Partition, Vec<(u64, u64)>> = BTreeMap::new();
    for op in patient(ops) {
        if let What::Send { partition, due_us, .. } = op.what {
            let latency_us = op.ended_us.unwrap_or(window.end).saturating_sub(due_us);
            writes.entry(partition).or_default().push((due_us, latency_us));
        }
    }
    let slow = writes.iter().filter_map(|(partition, writes)| {
        let median = |interval: Window| {
            let within = writes.iter().filter(|(due_us, _)| interval.contains(due_us));
            let mut latencies: Vec<u64> = within.map(|(_, latency_us)| *latency_us).collect();
            latencies.sort_unstable();
            latencies.get(latencies.len() / 2).copied()
        };
        let usual_us = median(window.start.saturating_sub(2 * INTERVAL_US)..window.start)?;
        let intervals = window.clone().step_by(INTERVAL_US as usize);
        let mut slow = intervals
            .filter_map(|start| Some((start, median(start..start + INTERVAL_US)?)))
            .filter(|(_, median_us)| *median_us > USUAL_FACTOR * usual_us + USUAL_MARGIN_US)
            .peekable();
        let onset_us = if is_latent { slow.peek()?.0 } else { window.start };
        let (start, median_us) = slow.find(|(start, _)| *start >= onset_us + recovery_us)?;
        let message = format!(
            "{} s into the fault, the median write takes {} ms instead of {} ms",
            (start - window.start) / 1_000_000,
            median_us / 1_000,
            usual_us / 1_000
        );
        Some(Anomaly::at(Kind::Unavailable, *partition, message, &[]))
    });
    slow.collect()
}

/// A partition in one Metadata response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Placement {
    pub(crate) partition: Partition,
    pub(crate) leader: Option<u32>,
    pub(crate) replicas: BTreeSet<u32>,
    pub(crate) isr: BTreeSet<u32>,
}

/// The partitions whose ISR or leader changed too often. Reassignments are not counted.
pub(crate) fn flapping(seen: &[Placement], isr_max: usize, leader_max: usize) -> Vec<Anomaly> {
    let mut series: BTreeMap<Partition, Vec<&Placement>> = BTreeMap::new();
    // A node omits a silent leader from its responses before the controller replaces that leader.
    for placement in seen.iter().filter(|placement| placement.leader.is_some()) {
        series.entry(placement.partition).or_default().push(placement);
    }
    let mut anomalies = Vec::new();
    for (partition, series) in series {
        let pairs = || series.windows(2).filter(|pair| pair[0].replicas == pair[1].replicas);
        let isr = pairs().filter(|pair| pair[0].isr != pair[1].isr).count();
        let leader = pairs().filter(|pair| pair[0].leader != pair[1].leader).count();
        for (what, changes, bound) in [("ISR", isr, isr_max), ("leader", leader, leader_max)] {
            if changes > bound {
                let message = format!("the {what} changed {changes} times; the bound is {bound}");
                anomalies.push(Anomaly::at(Kind::Unavailable, partition, message, &[]));
            }
        }
    }
    anomalies
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const FAULT: Window = 10 * SECOND..40 * SECOND;
    const BOUND: Duration = Duration::from_secs(8);

    fn send(process: Process, partition: Partition, due_us: u64, latency_us: u64) -> Op {
        let outcome = Outcome::Acknowledged(0);
        let what = What::Send { partition, number: 0, due_us, by: None, outcome };
        Op { process, began_us: due_us, ended_us: Some(due_us + latency_us), what }
    }

    fn poll(process: Process, reading: Reading, at_us: u64, has_records: bool) -> Op {
        let records = if has_records { vec![(0, 0)] } else { Vec::new() };
        let what =
            What::Poll { reading, partition: 0, records, epochs: Vec::new(), high_watermark: None };
        Op { process, began_us: at_us, ended_us: Some(at_us), what }
    }

    /// One operation per second, except in the seconds `silent`.
    fn each_second(silent: Range<u64>, op: impl Fn(u64) -> Op) -> Vec<Op> {
        let seconds = (0..50).filter(|second| !silent.contains(second));
        seconds.map(|second| op(second * SECOND)).collect()
    }

    fn judge(ops: &[Op]) -> (u64, Vec<String>) {
        let (longest, anomalies) = stalls(&progress(ops), &FAULT, BOUND);
        (longest.as_secs(), anomalies.into_iter().map(|anomaly| anomaly.says).collect())
    }

    #[test]
    fn a_stalled_producer_is_found_although_another_writes_to_its_partition() {
        let mut ops = each_second(11..18, |at| send(1, 0, at, 0));
        assert_eq!(judge(&ops), (8, Vec::new()));
        ops.extend(each_second(20..45, |at| send(2, 0, at, 0)));
        let message = "producer 2 stalled for 21.0s; the bound is 8s".to_owned();
        assert_eq!(judge(&ops), (21, vec![message]));
    }

    #[test]
    fn a_stall_outside_the_fault_does_not_count() {
        assert_eq!(judge(&each_second(1..12, |at| send(1, 0, at, 0))), (2, Vec::new()));
    }

    #[test]
    fn an_empty_fetch_is_no_progress() {
        let ops = each_second(0..0, |at| poll(3, Reading::Along, at, at < FAULT.start));
        let message = "consumer 3 stalled for 30.0s; the bound is 8s".to_owned();
        assert_eq!(judge(&ops), (30, vec![message]));
    }

    #[test]
    fn the_group_is_judged_as_a_whole_and_may_rebalance() {
        let member = |at: u64| poll(4 + u32::from(at > FAULT.start), Reading::InGroup, at, true);
        assert_eq!(judge(&each_second(11..28, member)), (0, Vec::new()));
        assert_eq!(judge(&each_second(11..29, member)).1.len(), 1);
    }

    #[test]
    fn a_partition_that_the_group_never_reads_has_stalled() {
        let mut ops = each_second(0..0, |at| send(1, 1, at, 0));
        ops.extend(each_second(0..0, |at| poll(4, Reading::InGroup, at, true)));
        let what = What::Assigned { partitions: vec![0, 1] };
        ops.push(Op { process: 4, began_us: 0, ended_us: Some(0), what });
        assert_eq!(judge(&ops).1, ["the group stalled for 30.0s; the bound is 18s"]);
    }

    #[test]
    fn writes_must_return_to_their_usual_latency_in_each_partition() {
        let slow_partitions = |slow: Window, is_latent: bool| {
            let mut ops = each_second(0..0, |at| send(1, 0, at, 20_000));
            let latency_us = |at: u64| if slow.contains(&at) { SECOND } else { 20_000 };
            ops.extend(each_second(0..0, |at| send(1, 1, at, latency_us(at))));
            let anomalies = slow_writes(&ops, &FAULT, 3_000_000, is_latent);
            anomalies.iter().filter_map(|anomaly| anomaly.partition).collect::<Vec<_>>()
        };
        assert!(slow_partitions(FAULT.start..13 * SECOND, false).is_empty());
        assert_eq!(slow_partitions(FAULT.start..14 * SECOND, false), [1]);
        assert_eq!(slow_partitions(30 * SECOND..31 * SECOND, false), [1]);
        assert!(slow_partitions(30 * SECOND..33 * SECOND, true).is_empty());
        assert_eq!(slow_partitions(30 * SECOND..34 * SECOND, true), [1]);
    }

    #[test]
    fn changes_of_the_isr_and_the_leader_are_bounded() {
        let placement = |leader: Option<u32>, isr: &[u32]| Placement {
            partition: 0,
            leader,
            replicas: BTreeSet::from([1, 2, 3]),
            isr: isr.iter().copied().collect(),
        };
        let seen = [
            placement(Some(1), &[1, 2, 3]),
            placement(None, &[1, 2, 3]),
            placement(Some(2), &[2, 3]),
            placement(Some(2), &[2, 3]),
            placement(Some(2), &[1, 2, 3]),
        ];
        assert!(flapping(&seen, 2, 1).is_empty());
        assert_eq!(flapping(&seen, 1, 1)[0].says, "the ISR changed 2 times; the bound is 1");
        assert_eq!(flapping(&seen, 2, 0)[0].says, "the leader changed 1 times; the bound is 0");
    }
}
