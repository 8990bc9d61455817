//! Which replicas should move, and which should lead, so that all brokers have their share.
//!
//! # Goals
//! In this order, none at the cost of one before it:
//!
//! 1. A broker that is drained, or has lost a replica for good, holds nothing, or not that.
//! 2. A partition has as many replicas as it should, if there are brokers for them.
//! 3. The replicas of a partition are in as many racks as there can be, and one is in a leader zone
//!    of its topic (`zones`).
//! 4. Brokers hold equally many replicas.
//! 5. Brokers hold equally many bytes, as far as sizes are known.
//! 6. Brokers are preferred leaders of equally many partitions, as far as leader zones allow.
//!
//! # Constraints
//! - A partition never loses a replica or a rack, unless a user lowers its replication factor
//!   (`resize`). Each replica is on another broker.
//! - Only brokers that are there, and are not drained, take anything. One that is away keeps what
//!   it has: it may come back. What is on the move already counts for where it goes, and is left
//!   alone.
//! - A pinned partition moves only for the first goal, which replaces a replica in its position and
//!   keeps the others. It still counts towards the load of its brokers.
//! - Nobody is given more than it has room for, what is on its way there included. What leaves a
//!   broker makes room once it is gone. Who lacks room is said (`shortages`).
//! - What is within 5 % of the mean is even (`even::Zone`), and every step brings brokers nearer to
//!   that without taking others away from it. So plans come to an end, and what is even stays.
//! - As many partitions are moved as the caller asks for, in the order of the goals.
//!
//! # Algorithm
//! 1. Each replica on a drained broker, or lost, goes to the broker, among those that keep most
//!    racks, that holds least. Partitions are taken in the caller's order.
//! 2. Who lacks a replica gets one on the broker that holds least, best in a rack without one.
//! 3. Where two replicas share a rack while another rack has none, one goes there.
//! 4. The broker with most replicas hands one to that with fewest that can take it, and which one
//!    is decided by bytes, then by how the topic is spread, among a sample of its replicas. No
//!    replica moves twice.
//! 5. The broker with most bytes hands a replica to that with fewest, or they exchange two of
//!    different size, so that the number of replicas stays even. A step has to be worth what it
//!    copies: else a partition that is larger than a broker's share would be the cause of moves
//!    without end.
//! 6. When nothing is left for a later plan, whoever is preferred by most partitions hands that to the one
//!    with fewest, directly or through others: along the shortest chain of partitions that have a
//!    replica on two neighbours of the chain. This only changes the order of replicas.
//!
//! # Example
//! Broker 4 is new. Brokers 1, 2 and 3 hold 3, 3 and 2 replicas:
//!
//! ```text
//! 0: 1 2    1: 2 3    2: 3 1    3: 1 2        of brokers 1–4: 3 3 2 0
//! 0: 1 4    1: 2 3    2: 3 1    3: 1 2        3 2 2 1    broker 2 does not lead partition 0
//! 0: 1 4    1: 2 3    2: 3 4    3: 1 2        2 2 2 2    nor broker 1 partition 2
//! 0: 4 1    1: 2 3    2: 3 4    3: 1 2        each leads one
//! ```
//!
//! Had broker 4 room for one of them only, the third line would not come about: partition 2 would stay
//! where it is, and broker 4 be named.

mod even;
mod lead;
mod resize;
mod room;
#[cfg(test)]
mod tests;
mod zones;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

use ottla_core::base::NodeId;

pub use resize::resize;
pub use room::{Room, Rooms};

/// A replica that is said to be larger counts for so much, whatever a broker says.
const SIZE_MAX_BYTES: u64 = 1 << 42;
/// The number of candidate replicas after which [`plan_next`] looks for no further move.
const EXAMINED_BASE: usize = 50_000;
const EXAMINED_PER_PARTITION: usize = 2;

/// What a broker may be given or deprived of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stance {
    /// It takes its share.
    Takes,
    /// It is away: it keeps what it has.
    Keeps,
    /// It shall be empty.
    Drains,
}

/// A broker, as far as balance goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Its rack.
    pub rack: Option<String>,
    /// What may be done with it.
    pub stance: Stance,
    /// What it can still store beside what it was given already.
    pub rooms: Rooms,
}

/// A partition, as far as balance goes. `K` names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replicas<K> {
    /// Its name.
    pub key: K,
    /// A number for its topic.
    pub topic: usize,
    /// Who holds it, or will when it has moved; the preferred leader first.
    pub replicas: Vec<NodeId>,
    /// How many replicas it should have. Only a change of the replication factor removes others.
    pub wanted: usize,
    /// How large a replica is, where that is known.
    pub bytes: Option<u64>,
    /// It is on the move, or cannot be moved.
    pub moving: bool,
    /// Who has lost its replica, and gets it back from nobody.
    pub lost: Option<NodeId>,
}

/// A partition that should be held by others, or in another order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move<K> {
    /// The partition.
    pub key: K,
    /// Its replicas as they are.
    pub from: Vec<NodeId>,
    /// As they should be.
    pub to: Vec<NodeId>,
    /// How large each is, where that is known.
    pub bytes: Option<u64>,
}

impl<K> Move<K> {
    /// The brokers that have to copy it.
    pub fn added(&self) -> impl Iterator<Item = NodeId> {
        self.to.iter().copied().filter(|node| !self.from.contains(node))
    }
}

/// What should be done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan<K> {
    /// The moves, the most important first.
    pub moves: Vec<Move<K>>,
    /// Partitions that a drained broker cannot get rid of: no other broker could take them, or has
    /// room for them.
    pub stuck: Vec<(K, NodeId)>,
}

/// A broker that has no room for what it should be given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortage {
    /// The broker.
    pub node: NodeId,
    /// How large the first replica is that does not fit.
    pub needed_bytes: u64,
    /// How much there is for it.
    pub room_bytes: u64,
}

/// Who lacks room for what these moves bring, as far as sizes are known.
#[must_use]
pub fn shortages<K>(nodes: &BTreeMap<NodeId, Node>, moves: &[Move<K>]) -> Vec<Shortage> {
    let mut rooms: BTreeMap<NodeId, Rooms> = BTreeMap::new();
    let mut found = BTreeMap::new();
    for one in moves {
        let needed_bytes = one.bytes.unwrap_or(0);
        for (id, node) in one.added().filter_map(|id| Some((id, nodes.get(&id)?))) {
            let left = rooms.entry(id).or_insert_with(|| node.rooms.clone());
            let room_bytes = left.next_bytes();
            if needed_bytes >= room_bytes {
                found.entry(id).or_insert(Shortage { node: id, needed_bytes, room_bytes });
            }
            left.put(needed_bytes);
        }
    }
    found.into_values().collect()
}

/// The same brokers, if all had room for whatever comes.
#[must_use]
pub fn unbounded(nodes: &BTreeMap<NodeId, Node>) -> BTreeMap<NodeId, Node> {
    let with_room = |node: &Node| Node { rooms: Rooms::unbounded(), ..node.clone() };
    nodes.iter().map(|(id, node)| (*id, with_room(node))).collect()
}

/// Plans at most `limit` partitions that are copied. A pinned partition moves only to replace a
/// drained or lost replica. `zones` has the racks that topics prefer for their leaders, by
/// [`Replicas::topic`].
#[must_use]
pub fn plan<K: Clone>(
    nodes: &BTreeMap<NodeId, Node>,
    partitions: &[Replicas<K>],
    zones: &BTreeMap<usize, Vec<String>>,
    is_pinned: impl Fn(&K) -> bool,
    limit: usize,
) -> Plan<K> {
    let mut planner = Planner::new(nodes, partitions, zones, limit);
    let stuck = planner.run(is_pinned);
    planner.finish(stuck)
}

/// The result of [`plan_next`].
pub(crate) struct NextMoves<K> {
    pub(crate) plan: Plan<K>,
    /// Whether more free space could have made the plan longer.
    pub(crate) is_short_of_space: bool,
}

/// Like [`plan`], but stops early if further moves would take long to find. Its time is
/// then about linear in the number of partitions, as the controller needs. Unless `spreads`, no
/// replica moves only to reach more racks.
pub(crate) fn plan_next<K: Clone>(
    nodes: &BTreeMap<NodeId, Node>,
    partitions: &[Replicas<K>],
    zones: &BTreeMap<usize, Vec<String>>,
    is_pinned: impl Fn(&K) -> bool,
    spreads: bool,
    limit: usize,
) -> NextMoves<K> {
    let mut planner = Planner::new(nodes, partitions, zones, limit);
    planner.spreads = spreads;
    planner.examined_max = EXAMINED_BASE + EXAMINED_PER_PARTITION * partitions.len();
    let stuck = planner.run(is_pinned);
    let is_short_of_space = planner.lacked_space.get() && !planner.is_finished();
    NextMoves { plan: planner.finish(stuck), is_short_of_space }
}

/// Plans what empties the drained brokers, and nothing else. `zones` is as for [`plan`].
#[must_use]
pub fn drain<K: Clone>(
    nodes: &BTreeMap<NodeId, Node>,
    partitions: &[Replicas<K>],
    zones: &BTreeMap<usize, Vec<String>>,
    limit: usize,
) -> Plan<K> {
    let mut planner = Planner::new(nodes, partitions, zones, limit);
    let stuck = planner.drain();
    planner.finish(stuck)
}

struct Planner<'a, K> {
    nodes: &'a BTreeMap<NodeId, Node>,
    partitions: &'a [Replicas<K>],
    /// The leader zones, by topic.
    zones: &'a BTreeMap<usize, Vec<String>>,
    limit: usize,
    /// Whether replicas move only to reach more racks.
    spreads: bool,
    /// The replicas of each partition as planned.
    now: Vec<Vec<NodeId>>,
    /// How large a replica of each is.
    size: Vec<u64>,
    held: BTreeMap<NodeId, BTreeSet<usize>>,
    bytes: BTreeMap<NodeId, u64>,
    by_topic: BTreeMap<(NodeId, usize), i64>,
    rooms: BTreeMap<NodeId, Rooms>,
    /// What was changed, in that order.
    touched: Vec<usize>,
    is_touched: Vec<bool>,
    /// The partitions that the remaining steps must not change.
    is_fixed: Vec<bool>,
    /// The number and the size of the replicas on all brokers.
    total_count: u128,
    total_bytes: u128,
    /// How many candidate replicas the steps have examined, and how many they may.
    examined: Cell<usize>,
    examined_max: usize,
    /// Whether a broker was passed over because it lacks space.
    lacked_space: Cell<bool>,
    /// The pairs of brokers of which the first has no replica that the second can take.
    barren: RefCell<BTreeSet<(NodeId, NodeId)>>,
}

impl<'a, K> Planner<'a, K> {
    fn new(
        nodes: &'a BTreeMap<NodeId, Node>,
        partitions: &'a [Replicas<K>],
        zones: &'a BTreeMap<usize, Vec<String>>,
        limit: usize,
    ) -> Self {
        let mut planner = Self {
            nodes,
            partitions,
            zones,
            limit,
            spreads: true,
            now: partitions.iter().map(|partition| partition.replicas.clone()).collect(),
            size: sizes(partitions),
            held: nodes.keys().map(|node| (*node, BTreeSet::new())).collect(),
            bytes: nodes.keys().map(|node| (*node, 0)).collect(),
            by_topic: BTreeMap::new(),
            rooms: nodes.iter().map(|(id, node)| (*id, node.rooms.clone())).collect(),
            touched: Vec::new(),
            is_touched: vec![false; partitions.len()],
            is_fixed: partitions.iter().map(|partition| partition.moving).collect(),
            total_count: 0,
            total_bytes: 0,
            examined: Cell::new(0),
            examined_max: usize::MAX,
            lacked_space: Cell::new(false),
            barren: RefCell::default(),
        };
        for (at, partition) in partitions.iter().enumerate() {
            for node in &partition.replicas {
                planner.put(at, *node);
            }
        }
        planner
    }

    /// Runs every step. Returns the replicas that must move but cannot.
    fn run(&mut self, is_pinned: impl Fn(&K) -> bool) -> Vec<(usize, NodeId)> {
        let stuck = self.drain();
        for (is_fixed, partition) in self.is_fixed.iter_mut().zip(self.partitions) {
            *is_fixed |= is_pinned(&partition.key);
        }
        self.complete();
        self.spread();
        self.enter_zones();
        self.even();
        // Later moves would change the preferred leaders again.
        if self.limit == usize::MAX || (self.limit > 0 && self.touched.is_empty()) {
            self.lead();
        }
        stuck
    }

    /// Whether the plan has reached its limit of moves or of effort.
    fn is_finished(&self) -> bool {
        self.touched.len() >= self.limit || self.is_exhausted()
    }

    /// An empty plan never is, or the caller would take the cluster for balanced.
    fn is_exhausted(&self) -> bool {
        !self.touched.is_empty() && self.examined.get() > self.examined_max
    }

    fn charge(&self, examined: usize) {
        self.examined.set(self.examined.get().saturating_add(examined));
    }

    fn finish(self, stuck: Vec<(usize, NodeId)>) -> Plan<K>
    where
        K: Clone,
    {
        let key = |at: usize| self.partitions[at].key.clone();
        let moves = self.touched.iter().map(|at| Move {
            key: key(*at),
            from: self.partitions[*at].replicas.clone(),
            to: self.now[*at].clone(),
            bytes: self.partitions[*at].bytes,
        });
        Plan {
            moves: moves.filter(|one| one.from != one.to).collect(),
            stuck: stuck.into_iter().map(|(at, node)| (key(at), node)).collect(),
        }
    }

    fn put(&mut self, at: usize, node: NodeId) {
        self.total_count += 1;
        self.total_bytes += u128::from(self.size[at]);
        self.held.entry(node).or_default().insert(at);
        *self.bytes.entry(node).or_default() += self.size[at];
        *self.by_topic.entry((node, self.partitions[at].topic)).or_default() += 1;
    }

    /// The inverse of [`Self::put`].
    fn take(&mut self, at: usize, from: NodeId) {
        self.total_count -= 1;
        self.total_bytes -= u128::from(self.size[at]);
        self.held.entry(from).or_default().remove(&at);
        *self.bytes.entry(from).or_default() -= self.size[at];
        *self.by_topic.entry((from, self.partitions[at].topic)).or_default() -= 1;
    }

    fn shift(&mut self, at: usize, from: NodeId, to: NodeId) {
        self.take(at, from);
        self.give(at, to);
        for node in &mut self.now[at] {
            if *node == from {
                *node = to;
            }
        }
    }

    /// Has the broker copy the partition.
    fn give(&mut self, at: usize, to: NodeId) {
        self.put(at, to);
        if let Some(rooms) = self.rooms.get_mut(&to) {
            rooms.put(self.size[at]);
        }
        self.touch(at);
    }

    fn touch(&mut self, at: usize) {
        if !std::mem::replace(&mut self.is_touched[at], true) {
            self.touched.push(at);
        }
    }

    /// Whether one more partition, or this one again, is within the limit.
    fn may_move(&self, at: usize) -> bool {
        !self.is_fixed[at] && (self.touched.len() < self.limit || self.is_touched[at])
    }

    /// Whether the broker can store the partition.
    fn can_store(&self, at: usize, node: NodeId) -> bool {
        let fits = self.rooms.get(&node).is_some_and(|rooms| self.size[at] < rooms.next_bytes());
        self.lacked_space.set(self.lacked_space.get() || !fits);
        fits
    }

    fn with(&self, stance: Stance) -> Vec<NodeId> {
        let with = self.nodes.iter().filter(|(_, node)| node.stance == stance);
        with.map(|(id, _)| *id).collect()
    }

    fn count(&self, node: NodeId) -> u64 {
        self.held.get(&node).map_or(0, |held| held.len() as u64)
    }

    fn bytes(&self, node: NodeId) -> u64 {
        self.bytes.get(&node).copied().unwrap_or(0)
    }

    /// What the broker holds, by the number of replicas and as much by bytes.
    fn load(&self, node: NodeId) -> u128 {
        u128::from(self.count(node)) * self.total_bytes.max(1)
            + u128::from(self.bytes(node)) * self.total_count
    }

    fn of_topic(&self, node: NodeId, at: usize) -> i64 {
        self.by_topic.get(&(node, self.partitions[at].topic)).copied().unwrap_or(0)
    }

    fn rack(&self, node: NodeId) -> Option<&'a str> {
        self.nodes.get(&node).and_then(|node| node.rack.as_deref())
    }

    /// How many racks hold the partition, if `from` gives its replica to `to`.
    fn racks(&self, at: usize, from: NodeId, to: NodeId) -> usize {
        let instead = |node: &NodeId| if *node == from { to } else { *node };
        let racks = self.now[at].iter().map(|node| self.rack(instead(node)));
        racks.collect::<BTreeSet<_>>().len()
    }

    /// Who takes the partition from `from` best, among those of whom `fits` holds.
    fn taker(&self, at: usize, from: NodeId, fits: impl Fn(usize) -> bool) -> Option<NodeId> {
        let takers = self.with(Stance::Takes).into_iter();
        let others = takers.filter(|to| !self.now[at].contains(to) && self.can_store(at, *to));
        let ranked = others.map(|to| (self.racks(at, from, to), to)).filter(|(n, _)| fits(*n));
        ranked
            .min_by_key(|(racks, to)| {
                let lacks_zone = !self.has_zone_after(at, Some(from), *to);
                (std::cmp::Reverse(*racks), lacks_zone, self.load(*to), self.of_topic(*to, at), *to)
            })
            .map(|(_, to)| to)
    }

    fn drain(&mut self) -> Vec<(usize, NodeId)> {
        let mut leaving: Vec<(usize, NodeId)> = Vec::new();
        for from in self.with(Stance::Drains) {
            leaving.extend(self.held.get(&from).into_iter().flatten().map(|at| (*at, from)));
        }
        let lost = self.partitions.iter().enumerate();
        leaving.extend(lost.filter_map(|(at, partition)| Some((at, partition.lost?))));
        leaving.retain(|(at, _)| !self.partitions[*at].moving);
        leaving.sort_by_key(|(at, _)| *at);
        let mut stuck = Vec::new();
        for (at, from) in leaving {
            if !self.now[at].contains(&from) {
                continue;
            }
            match self.taker(at, from, |_| true) {
                Some(to) if self.may_move(at) => self.shift(at, from, to),
                Some(_) => {}
                None => stuck.push((at, from)),
            }
        }
        stuck
    }

    fn complete(&mut self) {
        for at in 0..self.now.len() {
            while self.now[at].len() < self.partitions[at].wanted && self.may_move(at) {
                let shares_rack =
                    |to: &NodeId| self.now[at].iter().any(|one| self.rack(*one) == self.rack(*to));
                let takers = self.with(Stance::Takes).into_iter();
                let takers =
                    takers.filter(|to| !self.now[at].contains(to) && self.can_store(at, *to));
                let best = takers.min_by_key(|to| {
                    let lacks_zone = !self.has_zone_after(at, None, *to);
                    (shares_rack(to), lacks_zone, self.load(*to), self.of_topic(*to, at), *to)
                });
                let Some(to) = best else { break };
                self.now[at].push(to);
                self.give(at, to);
            }
        }
    }

    fn spread(&mut self) {
        let racks: BTreeSet<_> =
            self.with(Stance::Takes).into_iter().map(|node| self.rack(node)).collect();
        if !self.spreads || racks.len() <= 1 {
            return;
        }
        for at in 0..self.now.len() {
            let count = self.racks(at, NodeId(u32::MAX), NodeId(u32::MAX));
            if count >= racks.len().min(self.now[at].len()) || !self.may_move(at) {
                continue;
            }
            let takes =
                |node: &NodeId| self.nodes.get(node).is_some_and(|n| n.stance == Stance::Takes);
            // The last first: it does not lead by preference.
            let found =
                self.now[at].iter().rev().copied().filter(takes).find_map(|from| {
                    self.taker(at, from, |racks| racks > count).map(|to| (from, to))
                });
            if let Some((from, to)) = found {
                self.shift(at, from, to);
            }
        }
    }
}

/// How large a replica of each partition is. Where that is not known, it is taken for the mean.
fn sizes<K>(partitions: &[Replicas<K>]) -> Vec<u64> {
    let size = |one: &Replicas<K>| one.bytes.map(|bytes| bytes.min(SIZE_MAX_BYTES));
    let known: Vec<u64> = partitions.iter().filter_map(size).collect();
    let mean = known.iter().map(|bytes| u128::from(*bytes)).sum::<u128>();
    let mean = u64::try_from(mean / (known.len() as u128).max(1)).unwrap_or(SIZE_MAX_BYTES);
    partitions.iter().map(|partition| size(partition).unwrap_or(mean)).collect()
}
