//! The verdicts of node 1 for chosen samples.

mod random;

use ottla_core::base::{PartitionIndex, TopicId};

use self::Peer::{Faulty, Healthy, NotReady, Silent, Stalled};
use super::*;

const HEALTHY: DiskSample = DiskSample {
    lacks_space: false,
    append_wait: Duration::ZERO,
    reads_hang: false,
    is_creation_overdue: false,
};
const FULL: DiskSample = DiskSample { lacks_space: true, ..HEALTHY };
const APPENDS_HANG: DiskSample = DiskSample { append_wait: Duration::from_secs(2), ..HEALTHY };
const READS_HANG: DiskSample = DiskSample { reads_hang: true, ..HEALTHY };
const OVERDUE: DiskSample = DiskSample { is_creation_overdue: true, ..HEALTHY };
/// A time at which a shortage since the start counts.
const LATE_MS: u64 = 10_000;

/// What a peer reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Peer {
    Healthy,
    Stalled,
    /// Its replica of partition 0 is full or damaged.
    Faulty,
    NotReady,
    Silent,
}

fn id(index: i32) -> TopicPartition {
    TopicPartition { topic: TopicId(uuid::Uuid::from_u128(7)), partition: PartitionIndex(index) }
}

fn nodes(ids: &[u32]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// The leader of partition 0, with nodes 2 and 3 in sync.
fn replica(disk: DiskSample) -> ReplicaSample {
    ReplicaSample {
        id: id(0),
        leader_epoch: LeaderEpoch(0),
        others: nodes(&[2, 3]),
        quorum: 2,
        is_leading: true,
        is_judged: true,
        disk,
    }
}

/// The samples of nodes 2, 3 and so on.
fn peers(reports: &[Peer]) -> BTreeMap<NodeId, PeerSample> {
    let sample = |report: Peer| PeerSample {
        is_ready: report != NotReady,
        has_stalled_disk: report == Stalled,
        faulty: (report == Faulty).then(|| id(0)).into_iter().collect(),
    };
    let responses = (2..).zip(reports).filter(|(_, report)| **report != Silent);
    responses.map(|(node, report)| (NodeId(node), sample(*report))).collect()
}

fn resign(cause: ResignationCause, successors: &[u32]) -> Option<Verdict> {
    Some(Verdict::Resign { cause, successors: nodes(successors) })
}

fn hand_over(successors: &[u32]) -> Option<Verdict> {
    resign(ResignationCause::Disk, successors)
}

/// One round for a node whose only disk is that of `replica`. Only the probed peers respond.
fn disk_round(health: &mut Health, replica: &ReplicaSample, reports: &[Peer]) -> Option<Verdict> {
    health.handle_disks(replica.disk, LATE_MS);
    let led = std::slice::from_ref(replica);
    let probed = health.peers_to_probe(led);
    let mut peers = peers(reports);
    peers.retain(|node, _| probed.contains(node));
    health.judge_disks(led, &peers).pop().map(|(_, verdict)| verdict)
}

/// A leader with the active followers 2 and 3, of which `absent` have no subscription.
fn links(absent: &[u32]) -> LinkSample {
    LinkSample {
        leader_epoch: LeaderEpoch(0),
        isr: nodes(&[1, 2, 3]),
        quorum: 2,
        active_followers: 2,
        absent: nodes(absent),
    }
}

/// A node whose last two dials of `failed` have failed.
fn after_failed_dials(failed: &[u32]) -> Health {
    let mut health = Health::new(0);
    health.handle_dials(nodes(failed), true);
    assert_eq!(health.handle_dials(nodes(failed), true), nodes(failed));
    health
}

#[test]
fn a_disk_is_faulty_only_beyond_its_thresholds() {
    let waiting = |ms| DiskSample { append_wait: Duration::from_millis(ms), ..HEALTHY };
    let cases = [
        (HEALTHY, LATE_MS, None),
        (waiting(1_500), 0, None),
        (waiting(1_501), 0, Some(DiskFault::Unresponsive)),
        (READS_HANG, 0, Some(DiskFault::Unresponsive)),
        (OVERDUE, 0, Some(DiskFault::Unresponsive)),
        (FULL, 6_000, None),
        (FULL, 6_001, Some(DiskFault::Full)),
        (DiskSample { reads_hang: true, ..FULL }, 6_000, Some(DiskFault::Unresponsive)),
        (DiskSample { reads_hang: true, ..FULL }, 6_001, Some(DiskFault::Full)),
    ];
    for (disks, now_ms, fault) in cases {
        assert_eq!(Health::new(0).handle_disks(disks, now_ms), fault, "{disks:?} at {now_ms}");
    }
}

#[test]
fn a_shortage_must_last_without_a_break() {
    let mut health = Health::new(0);
    let samples = [(FULL, 5_000), (HEALTHY, 5_250), (FULL, 11_250), (FULL, 11_500)];
    let faults = samples.map(|(disks, now_ms)| health.handle_disks(disks, now_ms));
    assert_eq!(faults, [None, None, None, Some(DiskFault::Full)]);
}

#[test]
fn a_leader_on_a_faulty_disk_resigns_only_to_better_replicas() {
    // The disk, the quorum, the reports of nodes 2 and 3, and the verdict.
    let cases = [
        (HEALTHY, 2, [Healthy, Healthy], None),
        (FULL, 2, [Healthy, Healthy], hand_over(&[2, 3])),
        (FULL, 3, [Healthy, Healthy], hand_over(&[2, 3])),
        (FULL, 2, [Stalled, Stalled], hand_over(&[2, 3])),
        (FULL, 2, [Healthy, Faulty], None),
        (FULL, 2, [Healthy, NotReady], None),
        (FULL, 2, [Healthy, Silent], None),
        (APPENDS_HANG, 2, [Healthy, Healthy], hand_over(&[2, 3])),
        (APPENDS_HANG, 3, [Healthy, Healthy], None),
        (APPENDS_HANG, 2, [Healthy, Stalled], None),
        (APPENDS_HANG, 2, [Silent, Healthy], None),
        (READS_HANG, 2, [Healthy, Healthy], hand_over(&[2, 3])),
        (READS_HANG, 3, [Healthy, Healthy], hand_over(&[2, 3])),
        (READS_HANG, 2, [Stalled, Healthy], hand_over(&[3])),
        (READS_HANG, 2, [Stalled, Faulty], None),
    ];
    for (disk, quorum, reports, expected) in cases {
        let replica = ReplicaSample { quorum, ..replica(disk) };
        let verdict = disk_round(&mut Health::new(0), &replica, &reports);
        assert_eq!(verdict, expected, "{disk:?} {quorum} {reports:?}");
    }
}

#[test]
fn the_verdict_depends_on_the_replicas_role_and_settings() {
    let idle = |disk| ReplicaSample { is_leading: false, ..replica(disk) };
    let unjudged = |disk| ReplicaSample { is_judged: false, ..replica(disk) };
    let cases = [
        (idle(FULL), Some(Verdict::LeaveIsr)),
        (idle(OVERDUE), Some(Verdict::LeaveIsr)),
        (idle(APPENDS_HANG), Some(Verdict::LeaveIsr)),
        (ReplicaSample { quorum: 3, ..idle(OVERDUE) }, None),
        (ReplicaSample { quorum: 3, ..idle(READS_HANG) }, None),
        (unjudged(FULL), hand_over(&[2, 3])),
        (unjudged(APPENDS_HANG), None),
        (unjudged(READS_HANG), None),
        (ReplicaSample { others: nodes(&[]), ..replica(FULL) }, None),
    ];
    for (replica, expected) in cases {
        let verdict = disk_round(&mut Health::new(0), &replica, &[Healthy; 2]);
        assert_eq!(verdict, expected, "{replica:?}");
    }
}

#[test]
fn a_replica_on_another_disk_keeps_its_leadership_and_causes_no_probe() {
    for disks in [FULL, APPENDS_HANG, READS_HANG] {
        let mut health = Health::new(0);
        assert!(health.handle_disks(disks, LATE_MS).is_some());
        let led = [replica(HEALTHY)];
        assert!(health.peers_to_probe(&led).is_empty());
        assert!(health.judge_disks(&led, &peers(&[Healthy; 2])).is_empty());
    }
}

#[test]
fn a_replica_tries_to_leave_the_isr_twice_in_each_leader_epoch_and_fault() {
    let mut health = Health::new(0);
    let mut hung = replica(APPENDS_HANG);
    let assert_two_attempts = |health: &mut Health, replica: &ReplicaSample| {
        let verdicts = [(); 3].map(|()| disk_round(health, replica, &[Healthy; 2]));
        assert_eq!(verdicts, [hand_over(&[2, 3]), Some(Verdict::LeaveIsr), None]);
    };
    assert_two_attempts(&mut health, &hung);
    hung.leader_epoch = LeaderEpoch(2);
    assert_two_attempts(&mut health, &hung);
    health.handle_disks(HEALTHY, LATE_MS);
    assert_two_attempts(&mut health, &hung);
}

#[test]
fn a_leader_that_cannot_read_keeps_naming_its_only_successor() {
    let mut health = Health::new(0);
    for _ in 0..3 {
        let verdict = disk_round(&mut health, &replica(READS_HANG), &[Stalled, Healthy]);
        assert_eq!(verdict, hand_over(&[3]));
    }
}

#[test]
fn a_node_is_unreachable_after_two_failed_dials_while_the_controller_responds() {
    let mut health = Health::new(0);
    let rounds = [(&[2][..], true), (&[2, 3], true), (&[3], false), (&[3], true), (&[], true)];
    let unreachable =
        rounds.map(|(failed, has_controller)| health.handle_dials(nodes(failed), has_controller));
    assert_eq!(unreachable, [&[][..], &[2], &[], &[3], &[]].map(nodes));
}

#[test]
fn a_failed_node_is_dialed_again_unless_it_is_fenced() {
    let health = after_failed_dials(&[2, 3]);
    let is_active = |node: NodeId| ![3, 5].contains(&node.0);
    assert_eq!(health.nodes_to_dial(&nodes(&[4, 5]), is_active), nodes(&[2, 4]));
}

#[test]
fn a_cut_off_leader_names_one_unreachable_member_of_the_isr() {
    let cut_off = |successor| resign(ResignationCause::CutOff, &[successor]);
    // The unreachable nodes, the partition, its leader's links, and the verdict.
    let cases = [
        (&[2, 3][..], 0, links(&[2, 3]), cut_off(2)),
        (&[2, 3], 1, links(&[2, 3]), cut_off(3)),
        (&[2, 3], 0, LinkSample { isr: nodes(&[1, 3]), ..links(&[2, 3]) }, cut_off(3)),
        (&[2, 3], 0, LinkSample { isr: nodes(&[1]), ..links(&[2, 3]) }, None),
        (&[2, 3], 0, LinkSample { quorum: 3, ..links(&[2, 3]) }, None),
        (&[2, 3], 0, links(&[2]), None),
        (&[2], 0, links(&[2, 3]), None),
    ];
    for (failed, index, links, expected) in cases {
        let verdict = after_failed_dials(failed).judge_links(id(index), &links);
        assert_eq!(verdict, expected, "{failed:?} {index} {links:?}");
    }
}

#[test]
fn a_leadership_that_returns_stays_until_the_dials_have_succeeded() {
    let mut health = after_failed_dials(&[2, 3]);
    let first = links(&[2, 3]);
    let returned = LinkSample { leader_epoch: LeaderEpoch(2), ..links(&[2, 3]) };
    let resigns = [&first, &first, &returned].map(|one| health.judge_links(id(0), one).is_some());
    assert_eq!((resigns, health.cut_off_count()), ([true, true, false], 1));
    for failed in [&[][..], &[2, 3], &[2, 3]] {
        health.handle_dials(nodes(failed), true);
    }
    assert!(health.judge_links(id(0), &returned).is_some());
}
