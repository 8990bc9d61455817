//! Elections that compare the logs of crashed replicas, and resignations.

use kafka_protocol::messages::ElectLeadersRequest;
use ottla_core::base::{BrokerEpoch, LeaderEpoch};
use ottla_metadata::{LogReport, LogReports, ReportedEpoch};

use super::*;
use crate::{LogReportsRequest, leadership::log_reports::GRACE_MS};

const ORDERS: [[u32; 3]; 6] = [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]];

impl World {
    /// Each unfenced broker that has an entry in `logs` reports its leaderless partitions.
    pub(super) fn report_logs(&mut self) {
        for (id, log) in self.logs.clone() {
            let image = self.image.clone();
            let report = |at| {
                let partition = image.partition(at).filter(|one| one.leader.is_none())?;
                let leader_epoch = partition.leader_epoch.0;
                Some(LogReport { partition: at.into(), leader_epoch, ..log.clone() })
            };
            if image.broker(NodeId(id)).is_some_and(|broker| !broker.fenced) {
                let logs = image.partitions_of(NodeId(id)).filter_map(report).collect();
                self.send_reports(id, LogReports { logs, ..LogReports::default() });
            }
        }
    }

    /// The brokers keep reporting until the controller has stopped waiting for the others.
    pub(super) fn report_logs_past_grace(&mut self) {
        self.report_logs();
        self.now_ms += GRACE_MS;
        self.report_logs();
    }

    fn send_reports(&mut self, id: u32, reports: LogReports) {
        let (node, epoch) = (NodeId(id), BrokerEpoch(self.epoch(id)));
        self.submit(Request::LogReports(LogReportsRequest { node, epoch, reports }));
    }

    fn suspect(&mut self, id: u32) {
        self.beat(id, |request| request.with_want_fence(true).with_current_metadata_offset(0));
    }

    pub(super) fn restart_with(&mut self, id: u32, log: LogReport) {
        self.logs.insert(id, log);
        self.start(id, -1);
    }

    pub(super) fn elected(&self) -> Option<u32> {
        self.partition("a", 0).leader.map(|leader| leader.0)
    }

    fn elected_after(&mut self, ms: u64) -> Option<u32> {
        self.now_ms += ms;
        self.report_logs();
        self.elected()
    }

    fn elect_unclean(&mut self) -> i16 {
        let request = ElectLeadersRequest::default().with_election_type(1);
        match self.submit(Request::ElectLeaders(request.with_topic_partitions(None))) {
            Response::ElectLeaders(r) => {
                r.replica_election_results[0].partition_result[0].error_code
            }
            other => panic!("{other:?}"),
        }
    }

    fn resign(&mut self, id: u32) -> (Option<u32>, Box<[NodeId]>) {
        let resignations = vec![self.at("a", 0).into()];
        self.send_reports(id, LogReports { resignations, ..LogReports::default() });
        (self.elected(), self.partition("a", 0).isr)
    }

    fn take_over(&mut self, id: u32, leader_epoch: i32) -> Option<u32> {
        let partition = self.at("a", 0).into();
        let takeovers = vec![ottla_metadata::Takeover { partition, leader_epoch }];
        self.send_reports(id, LogReports { takeovers, ..LogReports::default() });
        self.elected()
    }
}

/// A flushed log of one epoch.
pub(super) fn log(end: i64) -> LogReport {
    log_of(&[(0, 0)], end)
}

fn log_of(epochs: &[(i32, i64)], log_end_offset: i64) -> LogReport {
    let epochs = epochs.iter().map(|&(epoch, start_offset)| ReportedEpoch { epoch, start_offset });
    LogReport { epochs: epochs.collect(), log_end_offset, flushes: true, ..LogReport::default() }
}

pub(super) fn lost_tail(end: i64) -> LogReport {
    LogReport { has_lost_tail: true, ..log(end) }
}

pub(super) fn cluster(replicas: &[i32], min_isr: &str) -> World {
    let mut world = World::with_brokers(replicas.len() as u32);
    let topic = assigned("a", &[(0, replicas)]);
    world.create_one(with_config(topic, "min.insync.replicas", Some(min_isr)));
    world
}

/// All brokers have crashed, and the next controller has fenced them in this order.
fn power_cut(mut world: World, order: &[u32]) -> World {
    world.fail_over();
    order.iter().for_each(|id| world.suspect(*id));
    world
}

fn crashed() -> World {
    power_cut(cluster(&[1, 2, 3], "2"), &[1, 2, 3])
}

#[test]
fn any_two_of_three_resume_after_a_power_cut_and_a_shorter_log_never_leads() {
    for min_isr in ["1", "2", "3"] {
        for (fenced, started) in ORDERS.iter().flat_map(|a| ORDERS.iter().map(move |b| (a, b))) {
            let mut world = power_cut(cluster(&[1, 2, 3], min_isr), fenced);
            let log_on = |id| log(if id == 1 { 100 } else { 1_000 });
            world.restart_with(started[0], log_on(started[0]));
            world.report_logs_past_grace();
            assert_eq!(world.elected(), None, "{min_isr} {fenced:?} {started:?}");
            world.restart_with(started[1], log_on(started[1]));
            assert!(matches!(world.elected(), Some(2 | 3)), "{min_isr} {fenced:?} {started:?}");
            assert!(!world.partition("a", 0).recovering);
        }
    }
}

#[test]
fn a_crashed_broker_registers_once_the_fate_of_the_others_is_known() {
    for other_is_alive in [true, false] {
        let mut world = power_cut(cluster(&[1, 2, 3], "1"), &[]);
        assert_eq!(world.register(1, -1), ResponseError::BrokerNotAvailable.code());
        if other_is_alive {
            world.heartbeat(2, false);
        } else {
            world.wait(SESSION_MS);
        }
        assert_eq!(world.register(1, -1), 0);
        let partition = world.partition("a", 0);
        assert_eq!(partition.complete_replicas().contains(&NodeId(1)), !other_is_alive);
        assert_eq!(world.elected(), other_is_alive.then_some(2));
    }
}

#[test]
fn a_fenced_broker_leaves_the_isr_with_the_first_heartbeat_to_any_later_controller() {
    let mut world = power_cut(cluster(&[1, 2, 3], "2"), &[1]);
    assert_eq!((world.elected(), world.partition("a", 0).isr), (Some(2), nodes(&[1, 2, 3])));
    world.fail_over();
    world.heartbeat(3, false);
    assert_eq!(world.partition("a", 0).isr, nodes(&[2, 3]));
}

#[test]
fn a_majority_gives_the_last_replica_time_to_report() {
    let mut world = crashed();
    for (id, end) in [(1, 40), (2, 40), (3, 60)] {
        world.restart_with(id, log(end));
    }
    assert_eq!(world.elected(), Some(3));
}

/// Broker 3 left the ISR before the others crashed, and is back with 50 records.
fn staggered(timeout_ms: Option<&str>) -> World {
    let mut world = cluster(&[1, 2, 3], "2");
    if timeout_ms.is_some() {
        let setting = ("ottla.election.candidate.timeout.ms", 0, timeout_ms);
        assert_eq!(world.alter_config(4, "", &[setting]), 0);
    }
    assert_eq!(world.alter_isr("a", &[1, 2]), 0);
    let mut world = power_cut(world, &[3, 1, 2]);
    world.restart_with(3, LogReport { high_watermark: 50, ..log(50) });
    world
}

#[test]
fn after_a_staggered_power_failure_one_witness_waits_because_it_may_be_an_older_copy() {
    let mut world = staggered(None);
    world.restart_with(2, log(80));
    assert_eq!(world.elected_after(86_400_000), None);
    world.restart_with(1, log(100));
    assert_eq!(world.elected(), Some(1));
}

#[test]
fn the_candidate_timeout_runs_from_the_first_witness_and_elects_cleanly() {
    let mut world = staggered(Some("60000"));
    assert_eq!(world.elected_after(600_000), None);
    world.restart_with(2, log(100));
    assert_eq!(world.elected_after(59_999), None);
    assert_eq!(world.elected_after(1), Some(2));
    assert_eq!(world.image.unclean_epoch(world.at("a", 0)), LeaderEpoch::NONE);
}

#[test]
fn the_candidate_timeout_does_not_trust_a_log_that_shows_a_loss() {
    for second in [lost_tail(100), LogReport { flushes: false, ..log(100) }, log(40)] {
        let mut world = staggered(Some("0"));
        world.restart_with(2, second.clone());
        assert_eq!(world.elected_after(600_000), None, "{second:?}");
    }
}

#[test]
fn five_replicas_need_three_witnesses() {
    let mut world = power_cut(cluster(&[1, 2, 3, 4, 5], "3"), &[1, 2, 3, 4, 5]);
    world.restart_with(1, log(10));
    world.restart_with(2, log(10));
    world.report_logs_past_grace();
    assert_eq!(world.elected(), None);
    world.restart_with(5, log(50));
    assert_eq!(world.elected(), Some(5));
}

#[test]
fn diverging_logs_wait_for_the_third_whatever_their_epochs() {
    let (older, newer) = (log(12), log_of(&[(0, 0), (1, 10)], 11));
    for (third, leader) in [(&older, 1), (&newer, 2)] {
        let mut world = crashed();
        world.restart_with(1, older.clone());
        world.restart_with(2, newer.clone());
        world.report_logs_past_grace();
        assert_eq!(world.elected(), None);
        world.restart_with(3, third.clone());
        assert_eq!(world.elected(), Some(leader));
    }
}

#[test]
fn an_outvoted_log_does_not_lead_while_the_majority_is_fenced() {
    let mut world = crashed();
    for id in [1, 3] {
        assert_eq!(world.register(id, -1), 0);
        let partition = world.at("a", 0).into();
        let leader_epoch = world.partition("a", 0).leader_epoch.0;
        let logs = vec![LogReport { partition, leader_epoch, ..log(12) }];
        world.send_reports(id, LogReports { logs, ..LogReports::default() });
    }
    world.restart_with(2, log_of(&[(0, 0), (1, 10)], 11));
    world.report_logs_past_grace();
    assert_eq!(world.elected(), None);
    world.logs.insert(3, log(12));
    world.heartbeat(3, false);
    assert_eq!(world.elected(), Some(3));
}

#[test]
fn an_emptied_log_and_a_deletion_outrank_an_older_copy() {
    let deleted = |start, log| LogReport { log_start_offset: start, high_watermark: start, ..log };
    for intact in [deleted(500, log_of(&[], 500)), deleted(50, log(100))] {
        let mut world = crashed();
        world.restart_with(1, log(100));
        world.restart_with(2, intact);
        world.report_logs_past_grace();
        assert_eq!(world.elected(), Some(2));
    }
}

#[test]
fn a_topic_that_does_not_flush_waits_for_every_candidate() {
    let mut world = crashed();
    let unflushed = |end| LogReport { flushes: false, ..log(end) };
    world.restart_with(1, unflushed(10));
    world.restart_with(2, unflushed(30));
    world.report_logs_past_grace();
    assert_eq!(world.elected(), None);
    world.restart_with(3, unflushed(20));
    assert_eq!(world.elected(), Some(2));
    assert!(world.partition("a", 0).recovering);
}

#[test]
fn one_witness_suffices_beside_the_damaged_replica_but_none_does_not() {
    for (second, leader) in [(log(90), Some(2)), (lost_tail(90), None)] {
        let mut world = crashed();
        world.restart_with(1, lost_tail(10));
        world.restart_with(2, second);
        assert_eq!(world.elected(), None, "the third gets time to report");
        world.report_logs_past_grace();
        assert_eq!(world.elected(), leader);
    }
}

#[test]
fn damage_that_no_other_log_reaches_does_not_lead() {
    let mut world = crashed();
    world.restart_with(1, LogReport { damaged_below: 12, ..log(12) });
    world.restart_with(2, log(10));
    world.report_logs_past_grace();
    assert_eq!(world.elected(), None);
    world.restart_with(3, log(10));
    assert_eq!(world.elected(), Some(2));
}

#[test]
fn a_last_in_sync_replica_is_compared_with_the_others() {
    let committed = LogReport { high_watermark: 90, ..log(90) };
    let lost_from = |end| LogReport { former_end_offset: Some(end), ..lost_tail(10) };
    let cases = [
        (log(95), Some(1)),
        (log(10), Some(2)),
        (lost_from(90), Some(2)),
        (lost_from(91), None),
        (lost_tail(10), None),
    ];
    for (last, leader) in cases {
        let mut world = cluster(&[1, 2], "1");
        assert_eq!(world.alter_isr("a", &[1]), 0);
        world.logs.insert(2, committed.clone());
        world.restart_with(1, last.clone());
        assert_eq!(world.elected(), leader, "{last:?}");
    }
}

#[test]
fn a_report_of_an_earlier_incarnation_does_not_count() {
    let mut world = crashed();
    world.restart_with(1, log(10));
    assert_eq!(world.register(1, -1), 0);
    world.restart_with(2, log(10));
    world.report_logs_past_grace();
    assert_eq!(world.elected(), None);
}

#[test]
fn an_unclean_election_takes_the_longest_log_and_is_remembered() {
    let mut world = crashed();
    let at = world.at("a", 0);
    for (id, end) in [(1, 10), (2, 30), (3, 20)] {
        world.restart_with(id, lost_tail(end));
    }
    assert_eq!((world.elected(), world.image.unclean_epoch(at)), (None, LeaderEpoch::NONE));
    world.fail_over();
    assert_eq!(world.elect_unclean(), ResponseError::RequestTimedOut.code());
    world.report_logs();
    assert_eq!((world.elect_unclean(), world.elected()), (0, Some(2)));
    assert_eq!(world.image.unclean_epoch(at), world.partition("a", 0).leader_epoch);
    world.check_store();

    let topic = DeleteTopicState::default().with_name(None).with_topic_id(at.topic.0);
    world.submit(Request::DeleteTopics(DeleteTopicsRequest::default().with_topics(vec![topic])));
    assert_eq!(world.image.unclean_epoch(at), LeaderEpoch::NONE);
    world.check_store();
}

#[test]
fn a_backup_from_before_an_unclean_election_neither_leads_nor_blocks() {
    for high_watermark in [30, 60] {
        let mut world = crashed();
        for id in [1, 2, 3] {
            world.restart_with(id, lost_tail(30));
        }
        assert_eq!(world.elect_unclean(), 0);
        let epoch = world.partition("a", 0).leader_epoch.0;
        assert_eq!(world.alter_isr("a", &[1, 2, 3]), 0);

        world = power_cut(world, &[1, 2, 3]);
        let intact = LogReport { high_watermark, ..log_of(&[(0, 0), (epoch, 30)], 60) };
        world.restart_with(1, LogReport { high_watermark: 100, ..log(100) });
        world.restart_with(2, intact.clone());
        world.restart_with(3, intact);
        assert_eq!(world.elected(), Some(2), "{high_watermark}");
    }
}

#[test]
fn a_candidate_is_forgotten_once_the_leader_can_commit_without_it() {
    let mut world = crashed();
    world.restart_with(1, log(10));
    world.restart_with(2, log(10));
    world.report_logs_past_grace();
    assert_eq!(world.partition("a", 0).complete_replicas().len(), 3);
    assert_eq!(world.alter_config(2, "a", &[("min.insync.replicas", 0, Some("1"))]), 0);
    assert_eq!(world.partition("a", 0).complete_replicas(), [NodeId(1)]);
}

#[test]
fn a_damaged_replica_resigns_without_blocking_writes() {
    let mut world = cluster(&[1, 2, 3], "2");
    assert_eq!(world.resign(1), (Some(2), nodes(&[2, 3])));
    assert_eq!(world.resign(2), (Some(3), nodes(&[2, 3])));
    assert_eq!(cluster(&[1], "1").resign(1), (Some(1), nodes(&[1])));
}

#[test]
fn a_leader_with_a_faulty_disk_leaves_a_majority_in_the_isr() {
    let mut world = cluster(&[1, 2, 3], "1");
    for (id, leader) in [(1, 2), (2, 3)] {
        let resignations = vec![world.at("a", 0).into()];
        let reports = LogReports { resignations, keeps_majority: true, ..LogReports::default() };
        world.send_reports(id, reports);
        assert_eq!((world.elected(), world.partition("a", 0).isr), (Some(leader), nodes(&[2, 3])));
    }
}

#[test]
fn only_an_in_sync_follower_of_the_current_leader_takes_over() {
    let mut world = cluster(&[1, 2, 3], "2");
    let epoch = world.partition("a", 0).leader_epoch.0;
    assert_eq!(world.take_over(3, epoch), Some(3));
    assert_eq!(world.take_over(2, epoch), Some(3));
    assert_eq!(world.resign(1), (Some(3), nodes(&[2, 3])));
    let epoch = world.partition("a", 0).leader_epoch.0;
    assert_eq!([1, 3, 2].map(|id| world.take_over(id, epoch)), [Some(3), Some(3), Some(2)]);
}
