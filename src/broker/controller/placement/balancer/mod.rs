//! Runs the plans of `balance`: a scan fills a queue, and a pass starts the moves that fit.
//!
//! A *scan* reads every partition. It runs at `ottla.balancer.check.interval.seconds`, and sooner if
//! a broker is unregistered or the queue has run empty. A *pass* reads only the queue and the
//! reassignments in flight, and runs when one of those changes. The pause after each grows with its
//! size, so neither takes more than a fraction of the controller's time.
//!
//! State: the queue, the reassignments in flight and the offline brokers. All of it is soft, and a
//! new controller rebuilds it with its first scan.
//!
//! # Invariants
//! - The queue is ordered by [`Urgency`], and a move waits only for moves that are at least as urgent.
//! - A queued move starts only if its partition and all brokers are as the scan saw them, and its
//!   targets have the space.
//! - The balancer starts no move beyond `ottla.balancer.concurrent.moves` or a window (`windows`).

mod away;
mod in_flight;
mod scan;
mod windows;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use ottla_core::base::{NodeId, PartitionIndex, TopicPartition};
use ottla_metadata::{Batch, Broker, MetadataImage, Partition, Record};

use self::{
    away::Away,
    in_flight::{InFlight, Transfer},
    scan::Scan,
    windows::Windows,
};
use crate::{
    Config, View,
    balance::{Move, Rooms, Shortage},
    brokers::may_lead,
    draft::Draft,
    leadership::upkeep::{interval_ms, is_drained},
    placement::{reassign, sizes::Sizes},
};

/// The least time between two scans, and the number of partitions that add a millisecond to it.
const SCAN_PAUSE_MS: u64 = 250;
const SCANNED_PER_PAUSE_MS: u64 = 30;
/// The least time between two passes, and the number of reassignments that add a millisecond to it.
const PASS_PAUSE_MS: u64 = 50;
const PASSED_PER_PAUSE_MS: u64 = 100;
/// The most consecutive scans that are skipped while their inputs do not change.
const SKIPPED_SCANS_MAX: u32 = 9;
/// How long the balancer leaves a drain to the operator after the operator's last action on it.
const MANUAL_DRAIN_MS: u64 = 10_000;
/// How long the balancer waits for the next broker to gain a rack.
const RACK_WAIT_MS: u64 = 600_000;
/// The least time between two warnings of one kind.
const WARNING_INTERVAL_MS: u64 = 600_000;

/// Orders moves, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// The move replaces an offline replica of a partition that has this many in sync.
    Repair(usize),
    Balancing,
}

impl Urgency {
    /// The urgency of reassigning `partition` to `target`.
    fn of(image: &MetadataImage, partition: &Partition, target: &[NodeId]) -> Self {
        let is_replaced = |node: &NodeId| {
            !target.contains(node)
                && !partition.adding_replicas.contains(node)
                && !may_lead(image, partition, *node)
        };
        let is_repair = partition.replicas.iter().any(is_replaced);
        if is_repair { Self::Repair(partition.isr.len()) } else { Self::Balancing }
    }
}

#[derive(Debug)]
struct Queued {
    planned: Move<TopicPartition>,
    urgency: Urgency,
    was_pinned: bool,
}

impl Queued {
    /// The partition's leader, unless the plan no longer applies.
    fn sender(&self, image: &MetadataImage) -> Option<NodeId> {
        let Move { key, from, .. } = &self.planned;
        let partition = image.partition(*key)?;
        let is_unchanged = partition.target_replicas().eq(from.iter().copied())
            && image.is_pinned(*key) == self.was_pinned;
        partition.leader.filter(|_| is_unchanged)
    }
}

/// What a plan assumes of the brokers.
#[derive(Debug, Default, PartialEq, Eq)]
struct Premises {
    brokers: BTreeMap<NodeId, BrokerState>,
    /// `ottla.broker.replacement.grace.ms`; `None` for never.
    grace_ms: Option<u64>,
}

#[derive(Debug, PartialEq, Eq)]
struct BrokerState {
    registration: Arc<Broker>,
    is_drained: bool,
    has_reported: bool,
}

impl Premises {
    fn of(view: &View<'_>, sizes: &Sizes) -> Self {
        let state = |broker: &Arc<Broker>| BrokerState {
            registration: Arc::clone(broker),
            is_drained: is_drained(view.image, broker.id),
            has_reported: sizes.rooms(broker).is_some(),
        };
        Self {
            brokers: view.image.brokers().map(|broker| (broker.id, state(broker))).collect(),
            grace_ms: u64::try_from(view.broker_number("ottla.broker.replacement.grace.ms")).ok(),
        }
    }

    fn is_drained(&self, node: NodeId) -> bool {
        self.brokers.get(&node).is_some_and(|broker| broker.is_drained)
    }

    fn lacks_rack(&self, node: NodeId) -> bool {
        self.brokers.get(&node).is_some_and(|broker| broker.registration.rack.is_none())
    }
}

/// Identifies the metadata and the partition sizes that a scan reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ScanInputs {
    index: u64,
    size_changes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Balancer {
    queue: Vec<Queued>,
    in_flight: InFlight,
    away: Away,
    premises: Premises,
    /// When an operator last marked each broker for draining, or was moving a replica off it.
    manual_drains: BTreeMap<NodeId, u64>,
    /// The brokers that were unregistered since the last pass.
    unregistered: Vec<NodeId>,
    /// [`RACK_WAIT_MS`] after a broker last gained a rack.
    racks_due_ms: u64,
    scan_due_ms: u64,
    scan_allowed_ms: u64,
    wants_pass: bool,
    pass_allowed_ms: u64,
    /// Whether the last scan wanted to move anything, even if it could not.
    has_work: bool,
    /// The inputs of the last scan, if it found nothing to do.
    settled: Option<ScanInputs>,
    skipped_scans: u32,
    shortage_warned_ms: Option<u64>,
    stuck_warned_ms: Option<u64>,
    sharing_warned_ms: Option<u64>,
}

impl Balancer {
    pub(crate) fn new(view: &View<'_>, now_ms: u64) -> Self {
        view.config.planned_moves.store(0, Relaxed);
        Self {
            premises: Premises::of(view, &Sizes::default()),
            scan_due_ms: now_ms.saturating_add(scan_interval_ms(view)),
            ..Self::default()
        }
    }

    /// When [`Self::tick`] has something to do.
    pub(crate) fn due_ms(&self) -> u64 {
        if self.wants_pass { self.scan_due_ms.min(self.pass_allowed_ms) } else { self.scan_due_ms }
    }

    /// A broker was unfenced.
    pub(crate) fn handle_return(&mut self, node: NodeId) {
        self.away.forget(node);
    }

    /// The controller has decided a request, with these entries.
    pub(crate) fn handle_decision(&mut self, batches: &[Batch]) {
        // Heartbeats and size reports have no entries, but can unblock a move.
        self.wants_pass |= self.has_work;
        for record in batches.iter().flat_map(|batch| &batch.records) {
            self.wants_pass |= match record {
                Record::PartitionChange(change) => {
                    let partition = PartitionIndex(change.partition_id);
                    let at = TopicPartition { topic: change.topic_id.into(), partition };
                    if change.adding_replicas.is_some() || change.removing_replicas.is_some() {
                        self.in_flight.track(at);
                    }
                    self.in_flight.contains(at)
                }
                Record::UnregisterBroker(broker) => {
                    self.unregistered.push(NodeId(broker.broker_id));
                    true
                }
                Record::Config(_) | Record::RemoveTopic(_) => true,
                _ => false,
            };
        }
    }

    /// Runs the scan and the pass, if they are due.
    pub(crate) fn tick(
        &mut self,
        config: &Config,
        sizes: &mut Sizes,
        draft: &mut Draft,
        now_ms: u64,
    ) {
        let image = draft.image().clone();
        let view = View { image: &image, config };
        // A shorter interval applies without waiting for the previous one to pass.
        let next_scan_ms = now_ms.saturating_add(scan_interval_ms(&view));
        self.scan_due_ms = self.scan_due_ms.min(next_scan_ms);
        if self.due_ms() > now_ms {
            return;
        }
        self.follow_brokers(&view, sizes, now_ms);
        if self.follow_moves(&view, sizes, now_ms) && self.queue.is_empty() {
            self.scan_soon();
        }
        if self.scan_due_ms <= now_ms {
            self.scan(&view, sizes, draft.next_index(), now_ms);
            self.scan_due_ms = next_scan_ms;
        }
        if !self.queue.is_empty() {
            self.start_moves(&view, sizes, draft);
            config.planned_moves.store(self.queue.len() as u64, Relaxed);
        }
        let passed = (self.in_flight.len() + self.queue.len()) as u64;
        self.pass_allowed_ms = now_ms.saturating_add(PASS_PAUSE_MS + passed / PASSED_PER_PAUSE_MS);
        self.wants_pass = false;
    }

    /// Whether a rolling restart is adding racks. The brokers without one count as one rack, so
    /// spreading now would give every partition to the first broker that has one.
    fn awaits_racks(&self, now_ms: u64) -> bool {
        now_ms < self.racks_due_ms
            && self.premises.brokers.keys().any(|node| self.premises.lacks_rack(*node))
    }

    fn scan_soon(&mut self) {
        self.scan_due_ms = self.scan_due_ms.min(self.scan_allowed_ms);
    }

    /// Discards the queue if the brokers have changed since it was planned, and brings the next
    /// scan forward if that may find work.
    fn follow_brokers(&mut self, view: &View<'_>, sizes: &Sizes, now_ms: u64) {
        if self.unregistered.drain(..).any(|node| view.image.replica_count(node) > 0) {
            self.scan_soon();
        }
        let before = std::mem::replace(&mut self.premises, Premises::of(view, sizes));
        if before == self.premises {
            return;
        }
        let awaited_racks = self.awaits_racks(now_ms);
        for (node, broker) in &self.premises.brokers {
            if broker.registration.rack.is_some() && before.lacks_rack(*node) {
                self.racks_due_ms = now_ms.saturating_add(RACK_WAIT_MS);
            }
            if broker.is_drained && !before.is_drained(*node) {
                self.manual_drains.insert(*node, now_ms);
            }
        }
        if !awaited_racks && self.awaits_racks(now_ms) {
            tracing::info!(
                timeout_ms = RACK_WAIT_MS,
                "a broker gained a rack; the balancer waits for the other brokers to gain one \
                 before it spreads replicas over the racks"
            );
        }
        if !std::mem::take(&mut self.queue).is_empty() {
            view.config.planned_moves.store(0, Relaxed);
        }
        if self.has_work {
            self.scan_soon();
        }
    }

    /// Updates the reassignments in flight. Returns whether one of the balancer's has ended.
    fn follow_moves(&mut self, view: &View<'_>, sizes: &mut Sizes, now_ms: u64) -> bool {
        let changes = self.in_flight.refresh(view, sizes, now_ms);
        let drained = changes.manual_sources.into_iter().filter(|id| self.premises.is_drained(*id));
        self.manual_drains.extend(drained.map(|node| (node, now_ms)));
        self.manual_drains.retain(|_, seen_ms| now_ms.saturating_sub(*seen_ms) < MANUAL_DRAIN_MS);
        changes.has_ended
    }

    /// Replaces the queue, unless the last scan found nothing to do and nothing has changed since.
    fn scan(&mut self, view: &View<'_>, sizes: &mut Sizes, index: u64, now_ms: u64) {
        let inputs = ScanInputs { index, size_changes: sizes.changes() };
        if self.settled == Some(inputs) && self.skipped_scans < SKIPPED_SCANS_MAX {
            self.skipped_scans += 1;
            return;
        }
        let image = view.image;
        self.away.look(image, now_ms);
        let mut scan = Scan::default();
        if view.broker_flag("ottla.balancer.enable") {
            sizes.keep_known(image);
            self.in_flight.discover(image);
            self.follow_moves(view, sizes, now_ms);
            scan = self.plan(view, sizes, now_ms);
            self.warn(image, &scan, now_ms);
        }
        self.has_work =
            !scan.queue.is_empty() || !scan.stuck.is_empty() || !scan.shortages.is_empty();
        self.queue = scan.queue;
        view.config.planned_moves.store(self.queue.len() as u64, Relaxed);
        // These end with time, without any change of the inputs.
        let is_waiting =
            !self.away.is_empty() || !self.manual_drains.is_empty() || self.awaits_racks(now_ms);
        self.settled = (!self.has_work && !is_waiting).then_some(inputs);
        self.skipped_scans = 0;
        let pause_ms = SCAN_PAUSE_MS + image.partition_count() as u64 / SCANNED_PER_PAUSE_MS;
        self.scan_allowed_ms = now_ms.saturating_add(pause_ms);
    }

    /// Starts the queued moves that are within the limits, and drops those that no longer apply.
    fn start_moves(&mut self, view: &View<'_>, sizes: &Sizes, draft: &mut Draft) {
        if !view.broker_flag("ottla.balancer.enable") {
            self.queue.clear();
            return;
        }
        let image = view.image;
        let mut rooms = self.in_flight.rooms(image, sizes);
        let mut windows = Windows::new(view, self.in_flight.transfers());
        let in_flight = &mut self.in_flight;
        self.queue.retain(|queued| {
            let Queued { planned, urgency, .. } = queued;
            if planned.added().any(|node| windows.is_closed_to(node)) {
                return true;
            }
            let Some(sender) = queued.sender(image) else { return false };
            let (at, bytes) = (planned.key, sizes.bytes(planned.key));
            let receivers: Vec<NodeId> = planned.added().collect();
            if !receivers.iter().all(|node| has_space(&rooms, *node, bytes)) {
                return false;
            }
            // A move that only reorders replicas copies nothing, and ends as it starts.
            if !receivers.is_empty() {
                let transfer = Transfer::new(at, sender, receivers, bytes, *urgency);
                if !windows.admit(&transfer, |other| preempt(view, draft, other, at)) {
                    return true;
                }
                for node in &transfer.receivers {
                    rooms.entry(*node).and_modify(|rooms| rooms.put(bytes.unwrap_or(0)));
                }
                in_flight.track_started(transfer);
            }
            start(view, draft, queued);
            false
        });
    }

    fn warn(&mut self, image: &MetadataImage, scan: &Scan, now_ms: u64) {
        let is_due = |warned_ms: &mut Option<u64>| {
            warned_ms.take_if(|warned_ms| now_ms.saturating_sub(*warned_ms) >= WARNING_INTERVAL_MS);
            let is_due = warned_ms.is_none();
            warned_ms.get_or_insert(now_ms);
            is_due
        };
        if !scan.shortages.is_empty() && is_due(&mut self.shortage_warned_ms) {
            for Shortage { node, needed_bytes, room_bytes } in &scan.shortages {
                tracing::warn!(
                    %node, needed_bytes, room_bytes,
                    "the balancer cannot move more replicas to a broker: not enough free space. \
                     Free up space or add larger disks; with several log directories, the one with \
                     the fewest replicas needs the space (see ottla node move-replica)"
                );
            }
        }
        if !scan.sharing.is_empty() && is_due(&mut self.sharing_warned_ms) {
            tracing::warn!(
                nodes = ?scan.sharing.iter().map(|node| node.0).collect::<Vec<_>>(),
                "the balancer avoids brokers that have the same client address. Give each its own \
                 address in advertised.listeners, and restart it"
            );
        }
        // A broker that has not reported its free space yet may be able to take the replicas.
        let mut brokers = self.premises.brokers.values();
        if let Some((at, node)) = scan.stuck.first()
            && brokers.all(|broker| broker.has_reported || !broker.registration.is_active())
            && is_due(&mut self.stuck_warned_ms)
        {
            tracing::warn!(
                topic = %topic_name(image, *at), partition = %at.partition, %node,
                partitions = scan.stuck.len(),
                "cannot drain a broker: no other broker can host this partition. Add a broker, free \
                 up space on the existing ones, or restart an offline one"
            );
        }
    }
}

fn scan_interval_ms(view: &View<'_>) -> u64 {
    interval_ms(view.broker_number("ottla.balancer.check.interval.seconds"))
}

fn topic_name(image: &MetadataImage, at: TopicPartition) -> &str {
    image.topic(at.topic).map_or("", |topic| &*topic.name)
}

fn has_space(rooms: &BTreeMap<NodeId, Rooms>, node: NodeId, bytes: Option<u64>) -> bool {
    rooms.get(&node).is_some_and(|rooms| bytes.unwrap_or(0) < rooms.next_bytes())
}

fn start(view: &View<'_>, draft: &mut Draft, queued: &Queued) {
    let Move { key: at, from, to, .. } = &queued.planned;
    let (topic, partition) = (topic_name(view.image, *at), at.partition);
    let is_repair = queued.urgency != Urgency::Balancing;
    match reassign::begin(view, draft, *at, to.clone()) {
        Ok(()) => tracing::info!(
            %topic, %partition, ?from, ?to, is_repair, "the balancer is reassigning a partition"
        ),
        // The decision is too large already. The next scan plans the move again.
        Err(error) => tracing::debug!(%topic, %partition, %error, "cannot start a reassignment"),
    }
}

/// Cancels the balancing move of `at` to free its slot for `repair`. Returns whether it did.
fn preempt(view: &View<'_>, draft: &mut Draft, at: TopicPartition, repair: TopicPartition) -> bool {
    // The new replica of an under-replicated partition adds redundancy, whatever the move is for.
    let is_healthy = draft.image().partition(at).is_some_and(|one| !one.is_under_replicated());
    let is_cancelled = at != repair && is_healthy && reassign::cancel(view, draft, at).is_ok();
    if is_cancelled {
        tracing::info!(
            topic = %topic_name(view.image, at), partition = %at.partition,
            "the balancer cancelled a reassignment to repair another partition first"
        );
    }
    is_cancelled
}
