//! Decides whether one more move may start. One [`Windows`] serves one pass.
//!
//! A *window* limits the moves on one path by bytes and by count. Each broker has one for sending
//! and one for receiving, and each pair of brokers has one for each direction.
//!
//! Two rules keep a stuck move from blocking others. No move counts as more than half of a window.
//! An overdue move counts only towards its pair's window, so a broken broker or link fills no window
//! that healthy moves need, and slow hardware still has a bounded number of moves.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use ottla_core::{
    base::{NodeId, TopicPartition},
    config::BalancerConfig,
};

use super::{Urgency, in_flight::Transfer};
use crate::View;

/// The most moves in one window. A log directory creates this many replicas at a time.
const WINDOW_MOVES_MAX: usize = 128;
/// This many moves of unknown size fill a window.
const UNKNOWN_PER_WINDOW: u64 = 8;
/// A move is overdue after this time, plus [`OVERDUE_FACTOR`] times what its bytes should take.
const OVERDUE_MIN_MS: u64 = 30_000;
const OVERDUE_FACTOR: u64 = 4;
/// The rate that a broker is expected to reach, unless the throttle is lower.
const EXPECTED_BYTES_PER_SECOND: u64 = 50 << 20;

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    window_bytes: u64,
    cluster_moves: usize,
    bytes_per_second: u64,
}

impl Limits {
    pub(super) fn of(view: &View<'_>) -> Self {
        let window_bytes = view.with_broker_layers(BalancerConfig::resolve).max_inflight_bytes;
        let moves = view.broker_number("ottla.balancer.concurrent.moves");
        let throttle = view.broker_number("ottla.balancer.throttle.bytes.per.second");
        let throttle = u64::try_from(throttle).ok().filter(|rate| *rate > 0);
        Self {
            window_bytes: u64::try_from(window_bytes).unwrap_or(1),
            cluster_moves: usize::try_from(moves).unwrap_or(1),
            bytes_per_second: throttle.unwrap_or(u64::MAX).min(EXPECTED_BYTES_PER_SECOND),
        }
    }

    /// A small move shares the rate with the rest of its window, so it gets the time of a large one.
    pub(super) fn overdue_after_ms(self, bytes: Option<u64>) -> u64 {
        let bytes = bytes.unwrap_or(0).max(self.window_bytes / 2);
        let copy_ms = bytes.saturating_mul(1_000 * OVERDUE_FACTOR) / self.bytes_per_second;
        copy_ms.saturating_add(OVERDUE_MIN_MS)
    }

    /// How much of a window a replica of this size takes.
    fn weight(self, bytes: Option<u64>) -> u64 {
        let unknown = self.window_bytes / UNKNOWN_PER_WINDOW;
        bytes.unwrap_or(unknown).min(self.window_bytes / 2)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Path {
    From(NodeId),
    To(NodeId),
    Between(NodeId, NodeId),
}

#[derive(Debug, Clone, Copy, Default)]
struct Load {
    moves: usize,
    bytes: u64,
}

pub(super) struct Windows {
    limits: Limits,
    loads: BTreeMap<Path, Load>,
    /// The paths that have rejected a move. Smaller moves behind it in the queue must not starve it.
    closed: BTreeSet<Path>,
    /// The transfers that no window counts yet, the most urgent last.
    uncounted: Vec<Transfer>,
    /// The balancer's transfers, and those of operators.
    own_moves: usize,
    manual_moves: usize,
    /// The balancer's transfers that a repair may cancel, the newest last.
    preemptible: Vec<TopicPartition>,
}

impl Windows {
    pub(super) fn new(view: &View<'_>, mut transfers: Vec<Transfer>) -> Self {
        // An operator may have throttled a move, so it never delays a repair.
        for transfer in transfers.iter_mut().filter(|one| one.is_manual) {
            transfer.urgency = Urgency::Balancing;
        }
        transfers.sort_by_key(|one| (Reverse(one.urgency), one.since_ms));
        let manual_moves = transfers.iter().filter(|one| one.is_manual).count();
        let preemptible =
            transfers.iter().filter(|one| !one.is_manual && one.urgency == Urgency::Balancing);
        Self {
            limits: Limits::of(view),
            loads: BTreeMap::new(),
            closed: BTreeSet::new(),
            own_moves: transfers.len() - manual_moves,
            manual_moves,
            preemptible: preemptible.map(|one| one.at).collect(),
            uncounted: transfers,
        }
    }

    /// Whether [`Self::admit`] rejects every further move to the broker.
    pub(super) fn is_closed_to(&self, node: NodeId) -> bool {
        self.closed.contains(&Path::To(node))
    }

    /// Counts the move and returns true if it may start. Call it in the order of urgency.
    ///
    /// A repair at the cluster's limit takes the slot of a balancing move, if `cancel` succeeds.
    pub(super) fn admit(
        &mut self,
        transfer: &Transfer,
        mut cancel: impl FnMut(TopicPartition) -> bool,
    ) -> bool {
        while let Some(running) = self.uncounted.pop_if(|one| one.urgency <= transfer.urgency) {
            self.count(&running);
        }
        let weight = self.limits.weight(transfer.bytes);
        let is_full = |path: &Path| {
            let Load { moves, bytes } = self.loads.get(path).copied().unwrap_or_default();
            self.closed.contains(path)
                || moves >= WINDOW_MOVES_MAX
                || bytes.saturating_add(weight) > self.limits.window_bytes
        };
        let full: Vec<Path> = paths(transfer).filter(is_full).collect();
        if !full.is_empty() {
            self.closed.extend(full);
            return false;
        }
        let limit = self.limits.cluster_moves;
        let has_slot = match transfer.urgency {
            Urgency::Balancing => self.own_moves + self.manual_moves < limit,
            Urgency::Repair(_) => {
                while self.own_moves >= limit
                    && self.own_moves - self.preemptible.len() < limit
                    && let Some(at) = self.preemptible.pop()
                {
                    self.own_moves -= usize::from(cancel(at));
                }
                self.own_moves < limit
            }
        };
        if has_slot {
            self.own_moves += 1;
            self.count(transfer);
        } else {
            self.closed.extend(paths(transfer));
        }
        has_slot
    }

    fn count(&mut self, transfer: &Transfer) {
        let weight = self.limits.weight(transfer.bytes);
        for path in paths(transfer) {
            if !transfer.is_overdue || matches!(path, Path::Between(..)) {
                let load = self.loads.entry(path).or_default();
                load.moves += 1;
                load.bytes = load.bytes.saturating_add(weight);
            }
        }
    }
}

/// The sender's path occurs once for each receiver.
fn paths(transfer: &Transfer) -> impl Iterator<Item = Path> {
    let from = transfer.sender;
    let receivers = transfer.receivers.iter();
    receivers.flat_map(move |to| [Path::From(from), Path::To(*to), Path::Between(from, *to)])
}
