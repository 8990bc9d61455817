//! Decides which of a node's leaders resign because of its disks or links: a core without I/O.
//!
//! These are the faults that a leader cannot see in the acknowledgements (`leader::pace`). A task
//! samples the node and probes its peers, passes the results and the time to [`Health`], and executes
//! each [`Verdict`].
//!
//! | Fault | The leader resigns if |
//! |---|---|
//! | Its disk is full | Every other ISR member has just reported that it is healthy and has space |
//! | Its appends hang, or the creation of its log | The same, and they are a quorum |
//! | Its reads hang | Some other ISR member has reported that. It stays in the ISR unless those are a quorum. |
//! | It cannot connect to followers | A quorum remains only without it, and the controller still hears from them |
//!
//! So nodes that all have the same fault keep their leaderships, or pass them on only once.
//!
//! # Invariants
//! - A successor is another ISR member.
//! - A replica gets no verdict on its disk after [`Verdict::LeaveIsr`], while its leader epoch and
//!   the fault last.
//! - A cut-off replica resigns in only one leader epoch while any dial keeps failing.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_core::base::{LeaderEpoch, NodeId, Planted, TopicPartition};
use ottla_metadata::ResignationCause;

/// How long a shortage must last. Disks of equal size fill up within this time of each other.
const FULL_HOLD_MS: u64 = 6_000;
/// An append normally goes to memory, so this is far beyond any load.
const APPEND_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The state of one disk, or the worst of several.
#[derive(Debug, Clone, Copy)]
pub struct DiskSample {
    /// It rejects produce requests.
    pub lacks_space: bool,
    /// How long its oldest unfinished append has waited.
    pub append_wait: Duration,
    /// A read of records has exceeded its timeout.
    pub reads_hang: bool,
    /// The creation of a log has exceeded its timeout.
    pub is_creation_overdue: bool,
}

/// A replica that leads according to this node's metadata, which a faulty disk can keep stale.
#[derive(Debug, Clone)]
pub struct ReplicaSample {
    pub id: TopicPartition,
    pub leader_epoch: LeaderEpoch,
    /// The other members of the ISR.
    pub others: BTreeSet<NodeId>,
    /// `min.insync.replicas`, and a majority of the replicas.
    pub quorum: usize,
    /// False while it has no log, or waits for its log to start leading.
    pub is_leading: bool,
    /// False if `ottla.replica.slow.threshold.ms` is off. Only a full disk counts then.
    pub is_judged: bool,
    pub disk: DiskSample,
}

/// What another node has just reported about itself.
#[derive(Debug, Clone)]
pub struct PeerSample {
    pub is_ready: bool,
    /// One of its disks has recently been slow.
    pub has_stalled_disk: bool,
    /// The partitions in which it reports a fault, such as a full disk or a damaged log.
    pub faulty: BTreeSet<TopicPartition>,
}

/// What a leader knows about its connections to its followers.
#[derive(Debug, Clone)]
pub struct LinkSample {
    pub leader_epoch: LeaderEpoch,
    pub isr: BTreeSet<NodeId>,
    /// As in [`ReplicaSample`].
    pub quorum: usize,
    /// How many followers are neither fenced nor shutting down.
    pub active_followers: usize,
    /// Those of them that have no subscription.
    pub absent: BTreeSet<NodeId>,
}

/// What is wrong with a node's disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    Full,
    Unresponsive,
}

/// What a faulty replica does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Its leader resigns in the current epochs, and redirects its clients once that is accepted.
    Resign { cause: ResignationCause, successors: BTreeSet<NodeId> },
    /// It resigns for its disk without epochs, which needs neither a log nor current metadata.
    LeaveIsr,
}

/// Judges the disks and the links of one node. The two have separate rounds, which may interleave:
///
/// | Round | Calls, in order |
/// |---|---|
/// | Disks | [`handle_disks`](Self::handle_disks), and after a fault [`peers_to_probe`](Self::peers_to_probe) and [`judge_disks`](Self::judge_disks) |
/// | Links | [`nodes_to_dial`](Self::nodes_to_dial), [`handle_dials`](Self::handle_dials), and [`judge_links`](Self::judge_links) for each leader |
#[derive(Debug)]
pub struct Health {
    /// The last time at which all disks had space.
    had_space_ms: u64,
    disk_fault: Option<DiskFault>,
    /// The latest resignation of each replica during the disk fault.
    attempts: BTreeMap<TopicPartition, Attempt>,
    /// The nodes whose last dial failed.
    failed: BTreeSet<NodeId>,
    /// Those of them whose dial before that failed too.
    unreachable: BTreeSet<NodeId>,
    /// The leader epoch in which each replica has resigned since dials began to fail.
    cut_off: BTreeMap<TopicPartition, LeaderEpoch>,
}

#[derive(Debug, Clone, Copy)]
struct Attempt {
    leader_epoch: LeaderEpoch,
    /// It was [`Verdict::LeaveIsr`].
    is_final: bool,
}

impl Health {
    /// Time is in milliseconds from any origin, and never goes back.
    pub const fn new(now_ms: u64) -> Self {
        Self {
            had_space_ms: now_ms,
            disk_fault: None,
            attempts: BTreeMap::new(),
            failed: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            cut_off: BTreeMap::new(),
        }
    }

    /// Takes the worst of the node's disks, and returns the node's fault.
    pub fn handle_disks(&mut self, disks: DiskSample, now_ms: u64) -> Option<DiskFault> {
        if !disks.lacks_space {
            self.had_space_ms = now_ms;
        }
        self.disk_fault = if now_ms.saturating_sub(self.had_space_ms) > FULL_HOLD_MS {
            Some(DiskFault::Full)
        } else {
            disks.hangs().then_some(DiskFault::Unresponsive)
        };
        if self.disk_fault.is_none() {
            self.attempts.clear();
        }
        self.disk_fault
    }

    /// The nodes whose reports [`Self::judge_disks`] needs.
    pub fn peers_to_probe(&self, led: &[ReplicaSample]) -> BTreeSet<NodeId> {
        let suspects = led.iter().filter(|replica| self.is_suspect(replica));
        suspects.flat_map(|replica| &replica.others).copied().collect()
    }

    /// Judges all replicas that the node leads. A peer without a sample is no successor.
    pub fn judge_disks(
        &mut self,
        led: &[ReplicaSample],
        peers: &BTreeMap<NodeId, PeerSample>,
    ) -> Vec<(TopicPartition, Verdict)> {
        let mut attempts = BTreeMap::new();
        let mut verdicts = Vec::new();
        for replica in led {
            if let Some(verdict) = self.disk_verdict(replica, peers) {
                let is_final = verdict == Verdict::LeaveIsr;
                attempts
                    .insert(replica.id, Attempt { leader_epoch: replica.leader_epoch, is_final });
                verdicts.push((replica.id, verdict));
            } else if let Some(attempt) = self.attempt(replica) {
                attempts.insert(replica.id, attempt);
            }
        }
        // This drops the attempts of leaderships that have ended.
        self.attempts = attempts;
        verdicts
    }

    /// The nodes to dial, given the followers that should have subscribed by now.
    pub fn nodes_to_dial(
        &self,
        overdue: &BTreeSet<NodeId>,
        is_active: impl Fn(NodeId) -> bool,
    ) -> BTreeSet<NodeId> {
        // A failed node stays a suspect after a resignation, because the fault lasts as long as its
        // dials fail.
        overdue.union(&self.failed).copied().filter(|node| is_active(*node)).collect()
    }

    /// Takes the nodes whose dials failed, and returns those that count as unreachable.
    pub fn handle_dials(
        &mut self,
        failed: BTreeSet<NodeId>,
        has_controller: bool,
    ) -> BTreeSet<NodeId> {
        // Two rounds give the controller the time to fence a node that has died. Without the
        // controller, this node cannot know that the others are still active.
        self.unreachable = if has_controller { &failed & &self.failed } else { BTreeSet::new() };
        self.failed = failed;
        if self.failed.is_empty() {
            self.cut_off.clear();
        }
        self.unreachable.clone()
    }

    /// Judges one leader. The verdict is repeated in each round of its leader epoch.
    pub fn judge_links(&mut self, id: TopicPartition, links: &LinkSample) -> Option<Verdict> {
        // If the leadership returns while the fault lasts, the others have the fault too.
        let has_returned = self.cut_off.get(&id).is_some_and(|first| *first != links.leader_epoch);
        if has_returned || Bug::CutLeaderStays.is_planted() {
            return None;
        }
        let lost = &links.absent & &self.unreachable;
        if !links.is_cut_from_quorum(lost.len()) {
            return None;
        }
        // A single successor is no quorum, so the ISR keeps this replica, which leads again if the
        // others have died. The index spreads the partitions over the successors.
        let in_sync: Vec<_> = lost.intersection(&links.isr).copied().collect();
        let index = (id.partition.0.unsigned_abs() as usize).checked_rem(in_sync.len())?;
        self.cut_off.insert(id, links.leader_epoch);
        Some(Verdict::Resign {
            cause: ResignationCause::CutOff,
            successors: [in_sync[index]].into(),
        })
    }

    /// How many replicas have resigned since dials began to fail.
    pub fn cut_off_count(&self) -> usize {
        self.cut_off.len()
    }

    fn disk_verdict(
        &self,
        replica: &ReplicaSample,
        peers: &BTreeMap<NodeId, PeerSample>,
    ) -> Option<Verdict> {
        if !self.is_suspect(replica) {
            return None;
        }
        let is_successor = |node: &NodeId| {
            peers.get(node).is_some_and(|peer| self.can_take_over(peer, replica.id))
        };
        let successors: BTreeSet<_> = replica.others.iter().copied().filter(is_successor).collect();
        let leaves_isr = successors == replica.others && self.may_leave_isr(replica);
        // If an attempt has had no visible effect, the disk may be keeping this node's epochs stale.
        if leaves_isr && (self.attempt(replica).is_some() || !replica.is_leading) {
            return Some(Verdict::LeaveIsr);
        }
        // Any healthy member serves consumers better than a leader that cannot read.
        let hands_over = replica.is_leading && replica.reads_hang() && !successors.is_empty();
        (leaves_isr || hands_over)
            .then_some(Verdict::Resign { cause: ResignationCause::Disk, successors })
    }

    /// Whether the replica would resign if its peers were healthy.
    fn is_suspect(&self, replica: &ReplicaSample) -> bool {
        self.disk_fault.is_some()
            && !Bug::HungLeaderStays.is_planted()
            && !replica.others.is_empty()
            && self.attempt(replica).is_none_or(|attempt| !attempt.is_final)
            && (self.may_leave_isr(replica) || replica.reads_hang())
    }

    /// A full leader accepts no write, so it resigns even if the controller must keep it in the ISR.
    /// A hung one would hold up commits as a follower too.
    fn may_leave_isr(&self, replica: &ReplicaSample) -> bool {
        let is_full = self.disk_fault == Some(DiskFault::Full) && replica.disk.lacks_space;
        let hangs = replica.is_judged && replica.disk.hangs();
        is_full || (hangs && replica.others.len() >= replica.quorum)
    }

    fn can_take_over(&self, peer: &PeerSample, id: TopicPartition) -> bool {
        // A slow successor is better than a full leader, but not better than a hung one.
        let is_fast_enough = !peer.has_stalled_disk || self.disk_fault == Some(DiskFault::Full);
        peer.is_ready && is_fast_enough && !peer.faulty.contains(&id)
    }

    fn attempt(&self, replica: &ReplicaSample) -> Option<Attempt> {
        let attempt = self.attempts.get(&replica.id).copied();
        attempt.filter(|attempt| attempt.leader_epoch == replica.leader_epoch)
    }
}

impl DiskSample {
    fn hangs(self) -> bool {
        self.append_wait > APPEND_TIMEOUT || self.reads_hang || self.is_creation_overdue
    }
}

impl ReplicaSample {
    const fn reads_hang(&self) -> bool {
        self.is_judged && self.disk.reads_hang
    }
}

impl LinkSample {
    /// Whether the active replicas are a quorum without the leader, but not without `lost` followers.
    pub(crate) const fn is_cut_from_quorum(&self, lost: usize) -> bool {
        // The second term is `followers + 1 - lost < quorum`, without a subtraction that could
        // overflow.
        self.active_followers >= self.quorum && self.active_followers + 1 < self.quorum + lost
    }
}

/// Bugs that `chaos bugs --gray` must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    HungLeaderStays,
    CutLeaderStays,
}

impl Bug {
    /// Always false without the `planted-bugs` feature.
    fn is_planted(self) -> bool {
        let names = [
            (Self::HungLeaderStays, "hung-leader-never-resigns"),
            (Self::CutLeaderStays, "cut-leader-never-resigns"),
        ];
        Planted::of_process(&names).is(self)
    }
}
