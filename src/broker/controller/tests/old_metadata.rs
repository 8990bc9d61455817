//! Elections from the partition states that releases without a comparison of logs have stored.

use ottla_core::base::LeaderEpoch;
use ottla_metadata::{
    features::METADATA_VERSION,
    records::{FeatureLevelRecord, LeaderChange, PartitionChangeRecord, UnregisterBrokerRecord},
};

use super::{
    evidence::{cluster, log, lost_tail},
    *,
};

/// The ISR, the ELR and the last known ELR.
type State = [&'static [u32]; 3];

/// Without an ELR, the ISR kept its last member.
const LAST_IN_SYNC: State = [&[1], &[], &[]];
/// Only broker 1 is known to have all committed records. With an ELR, the last known ELR had only the
/// last leader.
const LEADERLESS: [State; 3] = [LAST_IN_SYNC, [&[], &[1], &[1]], [&[], &[], &[1]]];

/// A new controller finds all brokers fenced, and the partition leaderless in `state`.
fn leaderless(state: State, min_isr: &str) -> World {
    let mut world = cluster(&[1, 2, 3], min_isr);
    world.fence_together(&[1, 2, 3]);
    let [isr, eligible_leader_replicas, last_known_elr] =
        state.map(|ids| Some(ids.iter().copied().map(NodeId).collect()));
    let change = PartitionChangeRecord {
        leader: Some(LeaderChange { leader: None }),
        isr,
        eligible_leader_replicas,
        last_known_elr,
        ..PartitionChangeRecord::new(world.at("a", 0))
    };
    world.apply(&[Batch::new(vec![change.into()])]);
    world.fail_over();
    world
}

/// Starts broker 1 with the longest log, or another with a shorter one.
fn start(world: &mut World, id: u32, is_clean: bool) {
    let end = if id == 1 { 100 } else { 50 };
    world.logs.insert(id, LogReport { high_watermark: end, ..log(end) });
    world.start(id, if is_clean { world.epoch(id) } else { -1 });
    world.report_logs_past_grace();
}

#[test]
fn a_leaderless_partition_waits_for_its_last_complete_replica_and_elects_it_cleanly() {
    for (state, min_isr) in LEADERLESS.into_iter().flat_map(|state| [(state, "1"), (state, "2")]) {
        for (order, is_clean) in [[1, 2, 3], [3, 2, 1]].iter().flat_map(|o| [(o, true), (o, false)])
        {
            let (mut world, mut expected) = (leaderless(state, min_isr), None);
            for &id in order {
                start(&mut world, id, is_clean);
                expected = expected.or((id == 1).then_some(1));
                assert_eq!(world.elected(), expected, "{state:?} {min_isr} {order:?} {is_clean}");
            }
            assert_eq!(world.image.unclean_epoch(world.at("a", 0)), LeaderEpoch::NONE);
        }
    }
}

#[test]
fn a_last_complete_replica_that_lost_its_tail_is_not_elected() {
    for state in LEADERLESS {
        let mut world = leaderless(state, "1");
        world.restart_with(1, lost_tail(10));
        start(&mut world, 2, true);
        assert_eq!(world.elected(), None, "{state:?}");
    }
}

#[test]
fn an_unregistered_last_isr_member_leads_only_if_its_log_is_complete() {
    for (log, leader) in [(log(100), Some(1)), (lost_tail(10), None)] {
        let mut world = leaderless(LAST_IN_SYNC, "1");
        let unregister = UnregisterBrokerRecord { broker_id: 1, broker_epoch: world.epoch(1) };
        world.apply(&[Batch::new(vec![unregister.into()])]);
        world.restart_with(1, log);
        world.report_logs_past_grace();
        assert_eq!(world.elected(), leader);
    }
}

#[test]
fn a_replay_records_no_unclean_election_from_below_level_4() {
    for (feature_level, is_recorded) in [(3, false), (4, true)] {
        let mut world = cluster(&[1], "1");
        let at = world.at("a", 0);
        let level = FeatureLevelRecord { name: METADATA_VERSION.into(), feature_level };
        let election = PartitionChangeRecord {
            leader: Some(LeaderChange { leader: Some(1) }),
            leader_recovery_state: Some(1),
            ..PartitionChangeRecord::new(at)
        };
        world.apply(&[Batch::new(vec![level.into(), election.into()])]);
        assert_eq!(world.image.unclean_epoch(at) != LeaderEpoch::NONE, is_recorded);
    }
}
