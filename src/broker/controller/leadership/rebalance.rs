//! Moves leadership back to preferred leaders (`auto.leader.rebalance.enable`).
//!
//! The *periodic check* (`leader.imbalance.check.interval.seconds`) moves every leadership that can
//! move, as in Kafka. Differs from Kafka: between two checks, a leadership also moves once its
//! partition's epoch has not changed for `ottla.leader.rebalance.delay.ms`. Every change of the ISR
//! raises that epoch, so an unstable replica is passed over. The delay doubles each time that one
//! replica gets the same leadership again, which covers a replica that fails only while it leads.
//!
//! No leadership moves to a broker whose disk is full or hangs. A quorum may need it in the ISR, but it
//! cannot copy the leader's log, so the leader would truncate the `acks=1` records that it lacks.
//!
//! The state is soft: a new controller starts every delay again. Partitions are scanned only if the
//! metadata has changed or a move is waiting.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::{
    base::{NodeId, PartitionEpoch, Planted, TopicPartition},
    config::Source,
};
use ottla_metadata::{MetadataImage, Partition};
use tracing::warn;

use super::{
    election::Change,
    upkeep::{ELECT_MORE_MS, ELECTED_MAX, interval_ms},
    zones::{LeaderZones, unknown_zones},
};
use crate::{
    View,
    brokers::{RulesByTopic, may_lead},
    draft::Draft,
};

const CHECK_INTERVAL: &str = "leader.imbalance.check.interval.seconds";
const DELAY: &str = "ottla.leader.rebalance.delay.ms";
/// The pause between two scans is a third of the delay, within these bounds.
const PAUSE_MIN_MS: u64 = 250;
const PAUSE_MAX_MS: u64 = 5_000;
/// The number of partitions that add a millisecond to the pause.
const SCANNED_PER_PAUSE_MS: u64 = 30;
/// A partition's delay is reset this long after its last move.
const HISTORY_MS: u64 = 600_000;

#[derive(Debug, Default)]
pub(super) struct Rebalance {
    check_due_ms: u64,
    scan_due_ms: u64,
    scanned_index: u64,
    /// The moves that were possible at the last scan.
    waiting: BTreeMap<TopicPartition, Waiting>,
    history: BTreeMap<TopicPartition, History>,
    /// The brokers whose last heartbeat reported a faulty disk.
    faulty: BTreeSet<NodeId>,
    /// The unknown zones that were logged.
    unknown_zones: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy)]
struct Waiting {
    leader: NodeId,
    epoch: PartitionEpoch,
    since_ms: u64,
}

/// The consecutive moves of a partition's leadership to one replica.
#[derive(Debug, Clone, Copy)]
struct History {
    leader: NodeId,
    moves: u32,
    last_ms: u64,
}

impl Rebalance {
    pub(super) fn new(view: &View<'_>, now_ms: u64) -> Self {
        Self {
            check_due_ms: now_ms.saturating_add(check_interval_ms(view)),
            scan_due_ms: now_ms.saturating_add(scan_pause_ms(view)),
            ..Self::default()
        }
    }

    /// When [`Self::tick`] has something to do.
    pub(super) fn due_ms(&self) -> u64 {
        self.check_due_ms.min(self.scan_due_ms)
    }

    pub(super) fn handle_disk_status(&mut self, node: NodeId, is_faulty: bool) {
        let is_ignored = Planted::of_process(&[((), "leadership-returns-to-faulty-disk")]).is(());
        if is_faulty && !is_ignored {
            self.faulty.insert(node);
        } else {
            self.faulty.remove(&node);
        }
    }

    /// Returns the number of leaderships that moved.
    pub(super) fn tick(&mut self, view: &View<'_>, draft: &mut Draft, now_ms: u64) -> usize {
        if self.due_ms() > now_ms {
            return 0;
        }
        let image = draft.image().clone();
        let view = view.at(&image);
        let (is_check, index) = (self.check_due_ms <= now_ms, draft.next_index());
        let has_changed = std::mem::replace(&mut self.scanned_index, index) != index;
        let default = view.with_broker_layers(LeaderZones::broker_default);
        if has_changed {
            self.warn_of_unknown_zones(&image, &default);
        }
        self.history.retain(|_, history| now_ms.saturating_sub(history.last_ms) < HISTORY_MS);
        let delay_ms = if is_check { Some(0) } else { configured_delay_ms(&view) };
        let mut elected = 0;
        if let Some(delay_ms) = delay_ms
            && (is_check || has_changed || !self.waiting.is_empty())
            && view.broker_flag("auto.leader.rebalance.enable")
        {
            self.scan(&image, &default, now_ms);
            elected = self.elect(&view, draft, delay_ms, now_ms);
        }
        let has_more = elected == ELECTED_MAX;
        let after =
            |pause_ms| now_ms.saturating_add(if has_more { ELECT_MORE_MS } else { pause_ms });
        self.scan_due_ms = after(scan_pause_ms(&view));
        if is_check {
            self.check_due_ms = after(check_interval_ms(&view));
        }
        elected
    }

    fn scan(&mut self, image: &MetadataImage, default: &LeaderZones, now_ms: u64) {
        let before = std::mem::take(&mut self.waiting);
        for topic in image.topics() {
            let zones = default.for_topic(image, &topic.name);
            for (index, partition) in &topic.partitions {
                let at = TopicPartition { topic: topic.id, partition: *index };
                let Some(leader) = better_leader(image, &zones, at, partition) else { continue };
                let epoch = partition.partition_epoch;
                let same = before.get(&at).filter(|one| (one.leader, one.epoch) == (leader, epoch));
                // The delay starts once the disk works, so that the replica can catch up.
                let same = same.filter(|_| !self.faulty.contains(&leader));
                let since_ms = same.map_or(now_ms, |one| one.since_ms);
                self.waiting.insert(at, Waiting { leader, epoch, since_ms });
            }
        }
    }

    /// Makes the moves that have waited long enough, and returns their number. They stay in
    /// `waiting` until the next scan, because the quorum may reject them.
    fn elect(&mut self, view: &View<'_>, draft: &mut Draft, delay_ms: u64, now_ms: u64) -> usize {
        let (mut rules, mut elected) = (RulesByTopic::default(), 0_usize);
        for (&at, &Waiting { leader, since_ms, .. }) in &self.waiting {
            let history = self.history.get(&at).filter(|history| history.leader == leader);
            let moves = history.map_or(0, |history| history.moves);
            let delay_ms = delay_ms.saturating_mul(2u64.saturating_pow(moves));
            if now_ms.saturating_sub(since_ms) < delay_ms || self.faulty.contains(&leader) {
                continue;
            }
            let Some(partition) = view.image.partition(at) else { continue };
            let change = Change::of(at, partition, view.image, rules.of(view, at.topic));
            let record = Change { preferred: Some(leader), ..change }.build();
            let record = record.filter(|one| one.leader.and_then(|to| to.leader) == Some(leader.0));
            let Some(record) = record else { continue };
            draft.add_alone(record);
            let moves = moves.saturating_add(1);
            self.history.insert(at, History { leader, moves, last_ms: now_ms });
            elected += 1;
            if elected == ELECTED_MAX {
                break;
            }
        }
        elected
    }

    fn warn_of_unknown_zones(&mut self, image: &MetadataImage, default: &LeaderZones) {
        let unknown = unknown_zones(image, default);
        let mut new = unknown.difference(&self.unknown_zones);
        if let Some(zone) = new.next() {
            let more = new.count();
            warn!(
                ?zone,
                more,
                "ottla.leader.zones names a zone that is no broker's broker.rack. Correct the name \
                 or add a broker there; `ottla doctor` lists the topics"
            );
        }
        self.unknown_zones = unknown;
    }
}

/// The in-sync replica that should replace the leader: the preferred leader or, while that cannot
/// lead, one that brings the leadership into the zones.
fn better_leader(
    image: &MetadataImage,
    zones: &LeaderZones,
    at: TopicPartition,
    partition: &Partition,
) -> Option<NodeId> {
    let preferred = zones.preferred_leader(image, at, partition);
    let preferred = preferred.filter(|node| partition.leader != Some(*node))?;
    let is_ready =
        |node: &NodeId| partition.isr.contains(node) && may_lead(image, partition, *node);
    if is_ready(&preferred) {
        Some(preferred)
    } else if zones.exclude_leader(image, at, partition) {
        zones.first_of(image, at, partition.target_replicas().filter(is_ready))
    } else {
        None
    }
}

fn check_interval_ms(view: &View<'_>) -> u64 {
    interval_ms(view.broker_number(CHECK_INTERVAL))
}

/// `None` if only the periodic check moves leaders. An operator who set its interval has chosen how
/// often they move, so the default delay does not apply then.
fn configured_delay_ms(view: &View<'_>) -> Option<u64> {
    let (delay, interval) =
        view.with_broker_layers(|layers| (layers.find(DELAY), layers.find(CHECK_INTERVAL)));
    if delay.source == Source::Default && interval.source != Source::Default {
        return None;
    }
    u64::try_from(delay.value?.as_integer()?).ok()
}

fn scan_pause_ms(view: &View<'_>) -> u64 {
    let third_ms = configured_delay_ms(view).map_or(PAUSE_MAX_MS, |delay_ms| delay_ms / 3);
    third_ms.clamp(PAUSE_MIN_MS, PAUSE_MAX_MS)
        + view.image.partition_count() as u64 / SCANNED_PER_PAUSE_MS
}
