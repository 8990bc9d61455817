//! A leader under steady writes, with replicas of chosen latencies and a controller that grants
//! every request.

use std::collections::VecDeque;

use ottla_core::base::PartitionEpoch;

use crate::leader::*;
use crate::tests::Epochs;

const HUNG: u64 = u64::MAX;

struct Run {
    leader: Leader,
    now_ms: u64,
    /// How long nodes 1, 2 and so on take to acknowledge an append.
    latencies_ms: Vec<u64>,
    /// The appends that each node has yet to acknowledge.
    unacknowledged: Vec<VecDeque<(u64, Offset)>>,
    write_interval_ms: u64,
    /// Each requested ISR, with the time of the request.
    requests: Vec<(u64, Vec<u32>)>,
    changes: Vec<(NodeId, IsrChange)>,
}

impl Run {
    fn new(replicas: u32, min_isr: usize) -> Self {
        Self::with_round_trip(replicas, min_isr, 0)
    }

    /// The last node's first acknowledgement takes `round_trip_ms`.
    fn with_round_trip(replicas: u32, min_insync_replicas: usize, round_trip_ms: u64) -> Self {
        let nodes: BTreeSet<_> = (1..=replicas).map(NodeId).collect();
        let registration = Registration {
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
            replicas: nodes.clone(),
            isr: nodes.clone(),
            recovering: false,
            min_insync_replicas,
            active: nodes.iter().map(|node| (*node, BrokerEpoch(1))).collect(),
        };
        let zero = Offset::ZERO;
        let start = Start { log_end_offset: zero, acknowledged: zero, high_watermark: zero };
        let mut leader = Leader::new(LeaderConfig::new(NodeId(1)), registration, start, 0);
        let subscribe = Subscribe {
            session: Session(1),
            broker_epoch: BrokerEpoch(1),
            leader_epoch: LeaderEpoch(0),
            log_end_offset: zero,
            last_epoch: LeaderEpoch::NONE,
        };
        let log = Epochs { start: 0, end: 0, starts: vec![(0, 0)] };
        for node in 2..=replicas {
            assert_eq!(leader.handle_subscribe(NodeId(node), &subscribe, &log, 0), Answer::Agreed);
            let at_ms = if node == replicas { round_trip_ms } else { 0 };
            leader.handle_acknowledged(NodeId(node), Session(1), zero, at_ms);
        }
        Self {
            leader,
            now_ms: round_trip_ms,
            latencies_ms: vec![2; nodes.len()],
            unacknowledged: vec![VecDeque::new(); nodes.len()],
            write_interval_ms: 10,
            requests: Vec::new(),
            changes: Vec::new(),
        }
    }

    /// Calls the leader only for an input or at its deadline. Stops once it has resigned.
    fn run(&mut self, latencies_ms: &[u64], duration_ms: u64) -> &mut Self {
        self.latencies_ms = latencies_ms.to_vec();
        for _ in 0..duration_ms {
            if self.leader.has_resigned() {
                break;
            }
            self.now_ms += 1;
            if self.leader.next_deadline_ms().is_some_and(|at_ms| at_ms <= self.now_ms) {
                self.leader.handle_time(self.now_ms);
                self.grant();
            }
            if self.now_ms.is_multiple_of(self.write_interval_ms) {
                self.append();
            }
            (0..latencies_ms.len()).for_each(|index| self.acknowledge(index));
        }
        self
    }

    fn append(&mut self) {
        let (end, now_ms) = (self.leader.log_end_offset().plus(1), self.now_ms);
        self.leader.handle_appended(end, now_ms);
        for (queue, node) in self.unacknowledged.iter_mut().zip(1..) {
            self.leader.handle_pushed(NodeId(node), Session(1), end, Progress::default());
            queue.push_back((now_ms, end));
        }
        self.leader.handle_time(now_ms);
        self.grant();
    }

    fn acknowledge(&mut self, index: usize) {
        let (now_ms, latency_ms) = (self.now_ms, self.latencies_ms[index]);
        while let Some(&(appended_ms, end)) = self.unacknowledged[index].front()
            && now_ms - appended_ms >= latency_ms
        {
            self.unacknowledged[index].pop_front();
            if index == 0 {
                self.leader.handle_own_acknowledged(end, now_ms);
            } else {
                self.leader.handle_acknowledged(NodeId(index as u32 + 1), Session(1), end, now_ms);
            }
            self.grant();
        }
    }

    fn grant(&mut self) {
        let Some(asked) = self.leader.poll_alter_partition(self.now_ms) else { return };
        let isr: BTreeSet<_> = asked.isr.iter().map(|(node, _)| *node).collect();
        assert_eq!(
            asked.resignation,
            (!isr.contains(&NodeId(1))).then_some(ResignationCause::Slow)
        );
        self.requests.push((self.now_ms, isr.iter().map(|node| node.0).collect()));
        self.leader.handle_altered(asked.number, Ok(()), self.now_ms);
        if isr.contains(&NodeId(1)) {
            let partition_epoch = PartitionEpoch(asked.partition_epoch.0 + 1);
            let next = Registration { partition_epoch, isr, ..self.leader.registration().clone() };
            self.changes.extend(self.leader.isr_changes(&next));
            self.leader.handle_registration(next, self.now_ms);
        }
    }

    fn isrs(&self) -> Vec<&[u32]> {
        self.requests.iter().map(|(_, isr)| &isr[..]).collect()
    }

    fn uncommitted(&self) -> i64 {
        self.leader.log_end_offset().since(self.leader.high_watermark())
    }
}

#[test]
fn a_slow_or_hung_follower_leaves_holds_no_commit_and_returns_when_it_keeps_up() {
    for latency_ms in [150, 450, 900, 3_600, HUNG] {
        let mut run = Run::new(3, 2);
        assert_eq!(run.run(&[2, 2, latency_ms], 2_000).isrs(), [[1, 2]], "{latency_ms}");
        for _ in 0..200 {
            assert!(run.run(&[2, 2, latency_ms], 97).uncommitted() <= 1, "{latency_ms}");
        }
        assert_eq!(run.requests.len(), 1, "{latency_ms}");
        assert_eq!(run.leader.slow_followers().collect::<Vec<_>>(), [NodeId(3)]);
        assert_eq!(run.run(&[2, 2, 2], 2_500).isrs(), [&[1, 2][..], &[1, 2, 3]], "{latency_ms}");
        assert_eq!(run.leader.slow_followers().count(), 0);
        assert_eq!(run.changes, [(NodeId(3), IsrChange::Slow), (NodeId(3), IsrChange::Joined)]);
    }
}

#[test]
fn a_single_write_is_enough_to_find_a_hung_follower() {
    let mut run = Run::new(3, 2);
    run.write_interval_ms = u64::MAX;
    run.append();
    assert_eq!(run.run(&[2, 2, HUNG], 1_200).isrs(), [[1, 2]]);
    assert_eq!(run.uncommitted(), 0);
}

#[test]
fn a_slow_leader_resigns() {
    let mut run = Run::new(3, 2);
    assert_eq!(run.run(&[400, 2, 2], 2_000).isrs(), [[2, 3]]);
    assert!(run.leader.has_resigned() && run.leader.resigns_as_slow());
}

#[test]
fn nothing_changes_unless_one_replica_is_far_slower_than_a_quorum() {
    let cases: [(usize, &[u64]); 7] = [
        (2, &[1_200, 1_500, 3_600]),
        (2, &[30, 40, 400]),
        (2, &[1, 1, 90]),
        (1, &[2, 900, 900]),
        (3, &[2, 2, HUNG]),
        (1, &[2, HUNG]),
        (2, &[2, 2, HUNG, HUNG]),
    ];
    for (min_isr, latencies_ms) in cases {
        let mut run = Run::new(latencies_ms.len() as u32, min_isr);
        assert!(run.run(latencies_ms, 20_000).requests.is_empty(), "{latencies_ms:?}");
    }
}

#[test]
fn a_distant_follower_stays_and_the_rule_can_be_turned_off() {
    assert!(Run::with_round_trip(3, 2, 200).run(&[2, 2, 230], 10_000).requests.is_empty());
    let mut run = Run::new(3, 2);
    run.leader.set_slow_policy(SlowPolicy::OFF);
    assert!(run.run(&[2, 2, HUNG], 29_000).requests.is_empty());
    assert_eq!(run.run(&[2, 2, HUNG], 2_000).isrs(), [[1, 2]]);
    assert_eq!(run.changes, [(NodeId(3), IsrChange::Lagging)]);
}

#[test]
fn a_pause_of_the_leader_removes_nobody() {
    let mut run = Run::new(3, 2);
    // The second follower's acknowledgement is due when the pause begins.
    run.run(&[2, 2, 5], 1_003).now_ms += 5_000;
    assert!(run.run(&[2, 2, 5], 3_000).requests.is_empty());
}

#[test]
fn a_fault_that_comes_and_goes_backs_off() {
    let mut run = Run::new(3, 2);
    for _ in 0..40 {
        run.run(&[2, 2, HUNG], 2_000).run(&[2, 2, 2], 5_000);
    }
    // The third back-off outlasts the calm periods.
    assert_eq!(run.requests.len(), 5, "{:?}", run.requests);
    assert_eq!(run.run(&[2, 2, 2], 4_000).isrs().last().unwrap(), &[1, 2, 3]);
}

#[test]
fn a_follower_that_is_fenced_repeatedly_returns_later_each_time() {
    let mut run = Run::new(3, 2);
    let waits_s = [(); 4].map(|()| {
        let mut fenced = run.leader.registration().clone();
        let active = fenced.active.clone();
        fenced.active.remove(&NodeId(3));
        fenced.isr.remove(&NodeId(3));
        fenced.partition_epoch.0 += 1;
        run.leader.handle_registration(fenced.clone(), run.now_ms);
        run.run(&[2, 2, 2], 9_000);
        run.leader.handle_registration(Registration { active, ..fenced }, run.now_ms);
        let unfenced_ms = run.now_ms;
        let (returned_ms, isr) = run.run(&[2, 2, 2], 10_000).requests.pop().unwrap();
        assert_eq!(isr, [1, 2, 3]);
        (returned_ms - unfenced_ms) / 1_000
    });
    assert_eq!(waits_s, [0, 2, 4, 8]);
}

#[test]
fn a_follower_returns_during_its_backoff_if_the_quorum_needs_it() {
    let mut run = Run::new(3, 2);
    for _ in 0..4 {
        run.run(&[2, 2, HUNG], 2_000).run(&[2, 2, 2], 5_000);
    }
    run.run(&[2, 2, HUNG], 2_000).run(&[2, 2, 2], 10).requests.clear();
    assert_eq!(run.run(&[2, HUNG, 2], 1_500).isrs(), [&[1, 2, 3][..], &[1, 3]]);
    assert!(run.uncommitted() <= 1);
}

#[test]
fn a_hung_follower_leaves_soon_after_a_restarted_one_has_restored_the_quorum() {
    let mut run = Run::new(3, 2);
    run.leader.handle_unsubscribed(NodeId(2), Session(1), 0);
    assert!(run.run(&[2, HUNG, HUNG], 10_000).requests.is_empty());
    let subscribe = Subscribe {
        session: Session(1),
        broker_epoch: BrokerEpoch(2),
        leader_epoch: LeaderEpoch(0),
        log_end_offset: run.leader.log_end_offset(),
        last_epoch: LeaderEpoch(0),
    };
    let mut registration = run.leader.registration().clone();
    registration.active.insert(NodeId(2), BrokerEpoch(2));
    run.leader.handle_registration(registration, run.now_ms);
    let log = Epochs { start: 0, end: subscribe.log_end_offset.0, starts: vec![(0, 0)] };
    assert_eq!(
        run.leader.handle_subscribe(NodeId(2), &subscribe, &log, run.now_ms),
        Answer::Agreed
    );
    assert_eq!(run.run(&[2, 2, HUNG], 1_500).isrs(), [[1, 2]]);
}

#[test]
fn a_leader_is_cut_off_if_only_the_others_are_a_quorum() {
    let cases =
        [(3, 2, 1), (3, 2, 2), (3, 3, 2), (2, 1, 1), (4, 2, 1), (4, 2, 2), (5, 2, 2), (5, 2, 3)];
    let is_cut = |(replicas, min_isr, lost)| {
        Run::new(replicas, min_isr).leader.sample_links().is_cut_from_quorum(lost)
    };
    assert_eq!(cases.map(is_cut), [false, true, false, false, false, true, false, true]);
}

#[test]
fn an_unreachable_follower_leaves_an_idle_partition_only_if_a_quorum_remains() {
    for (lost, expected) in [(&[3][..], &[[1, 2]][..]), (&[2, 3], &[])] {
        let mut run = Run::new(3, 1);
        for node in lost {
            run.leader.handle_unsubscribed(NodeId(*node), Session(1), 0);
        }
        run.leader.handle_unreachable(&[2, 3].map(NodeId).into());
        run.grant();
        assert_eq!(run.isrs(), expected);
    }
}

#[test]
fn a_follower_is_overdue_once_it_has_lost_its_subscription_or_had_time_for_the_first() {
    let mut run = Run::new(3, 2);
    run.leader.handle_unsubscribed(NodeId(3), Session(1), 0);
    let mut grown = run.leader.registration().clone();
    grown.replicas.insert(NodeId(4));
    grown.active.insert(NodeId(4), BrokerEpoch(1));
    grown.partition_epoch.0 += 1;
    run.leader.handle_registration(grown, 0);
    let overdue = |now_ms| Vec::from_iter(run.leader.overdue_followers(now_ms).map(|node| node.0));
    assert_eq!([overdue(4_999), overdue(5_000)], [vec![3], vec![3, 4]]);
}

#[test]
fn a_reassignment_neither_readmits_a_slow_replica_nor_removes_a_new_one() {
    let mut run = Run::new(4, 2);
    run.leader.set_adding(&[NodeId(4)]);
    assert_eq!(run.run(&[2, 2, 300, 300], 20_000).isrs(), [[1, 2, 4]]);
}

#[test]
fn a_rejected_resignation_leaves_the_leader_in_office() {
    let mut leader = Run::new(3, 2).leader;
    leader.resign(ResignationCause::Disk, [2, 3].map(NodeId).into());
    let asked = leader.poll_alter_partition(0).unwrap();
    leader.handle_altered(asked.number, Err(AlterError::Outdated), 0);
    assert!(!leader.has_resigned());
}

#[test]
fn the_request_that_fences_a_lost_resignation_is_an_isr_change() {
    let mut leader = Run::new(3, 2).leader;
    leader.resign(ResignationCause::CutOff, [NodeId(3)].into());
    for (now_ms, error) in [(0, AlterError::Unanswered), (100, AlterError::IneligibleReplica)] {
        let asked = leader.poll_alter_partition(now_ms).unwrap();
        assert_eq!(asked.resignation, Some(ResignationCause::CutOff));
        leader.handle_altered(asked.number, Err(error), now_ms);
    }
    let asked = leader.poll_alter_partition(200).unwrap();
    assert_eq!((asked.resignation, asked.isr.len()), (None, 3));
    leader.handle_altered(asked.number, Ok(()), 200);
    assert!(!leader.has_resigned());
}
