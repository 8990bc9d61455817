//! Registration, fencing and the allocation of producer IDs.

use ottla_core::{
    base::BrokerEpoch,
    config::{CLUSTER_LISTENER, ProcessRoles},
};
use ottla_metadata::roles::roles_feature;

use super::*;

#[test]
fn a_former_registration_is_refused() {
    let mut world = World::with_brokers(1);
    let old = world.epoch(1);
    world.start(1, old);
    let request =
        AllocateProducerIdsRequest::default().with_broker_id(BrokerId(1)).with_broker_epoch(old);
    let Response::AllocateProducerIds(response) =
        world.submit(Request::AllocateProducerIds(request))
    else {
        panic!("another answer");
    };
    assert_eq!(response.error_code, ResponseError::StaleBrokerEpoch.code());
}

#[test]
fn producer_ids_are_never_given_twice() {
    let mut world = World::with_brokers(2);
    let mut next = 0;
    for id in [1, 2, 1] {
        let request = AllocateProducerIdsRequest::default()
            .with_broker_id(BrokerId(id))
            .with_broker_epoch(world.epoch(id as u32));
        let Response::AllocateProducerIds(response) =
            world.submit(Request::AllocateProducerIds(request))
        else {
            panic!("another answer");
        };
        assert_eq!((response.producer_id_start.0, response.producer_id_len), (next, 1000));
        next += 1000;
    }
    world.check_store();
}

#[test]
fn a_fenced_broker_comes_back_once_it_knows() {
    let mut world = World::with_brokers(2);
    let applied = world.image.applied_index() as i64;
    let with = |request: BrokerHeartbeatRequest| request.with_current_metadata_offset(applied);
    assert_eq!(world.beat(2, |request| with(request).with_want_fence(true)), (0, true, false));
    assert_eq!(world.beat(2, with), (0, true, false), "its disk may hang");
    assert_eq!(world.heartbeat(2, false), (0, false, false));
}

impl World {
    /// Fences brokers as the failure detector does.
    pub(super) fn fence_together(&mut self, ids: &[u32]) {
        let with_epoch = |id: &u32| (NodeId(*id), BrokerEpoch(self.epoch(*id)));
        let brokers: Vec<_> = ids.iter().map(with_epoch).collect();
        self.submit(Request::fence_silent(&brokers));
    }
}

#[test]
fn no_broker_that_is_fenced_in_a_decision_is_elected_in_it() {
    for silent in [[1, 2], [2, 1]] {
        let mut world = World::with_brokers(3);
        world.create(vec![assigned("wide", &[(0, &[1, 2, 3])]), assigned("lost", &[(0, &[1, 2])])]);
        let (index, epoch) = (world.image.applied_index(), world.partition("wide", 0).leader_epoch);
        world.fence_together(&silent);
        assert_eq!(world.image.applied_index(), index + 1);

        let (wide, lost) = (world.partition("wide", 0), world.partition("lost", 0));
        assert_eq!((wide.leader, wide.leader_epoch.0), (Some(NodeId(3)), epoch.0 + 1));
        assert_eq!(*wide.isr, [NodeId(3)]);
        assert_eq!((lost.leader, lost.leader_epoch.0), (None, epoch.0 + 1));
        assert_eq!(*lost.eligible_leader_replicas, [NodeId(1), NodeId(2)]);

        assert_eq!(world.heartbeat(silent[0], false), (0, false, false));
        assert_eq!(world.partition("lost", 0).leader, Some(NodeId(silent[0])));
    }
}

#[test]
fn brokers_whose_leases_expire_together_are_fenced_together() {
    let mut world = World::with_brokers(3);
    world.create(vec![assigned("wide", &[(0, &[1, 2, 3])]), assigned("lost", &[(0, &[1, 2])])]);
    world.now_ms += SESSION_MS - 1;
    world.heartbeat(3, false);
    world.wait(1);

    let (wide, lost) = (world.partition("wide", 0), world.partition("lost", 0));
    assert_eq!((wide.leader, wide.leader_epoch.0), (Some(NodeId(3)), 1));
    assert_eq!((lost.leader, lost.leader_epoch.0), (None, 1));
    assert_eq!(lost.eligible_leader_replicas, nodes(&[1, 2]));
}

#[test]
fn an_eligible_replica_succeeds_an_isr_that_is_fenced_together() {
    let mut world = World::with_brokers(4);
    world.create_one(assigned("a", &[(0, &[1, 2, 3, 4])]));
    for (key, value) in [("min.insync.replicas", "3"), ("unclean.leader.election.enable", "true")] {
        assert_eq!(world.alter_config(2, "a", &[(key, 0, Some(value))]), 0);
    }
    // Broker 3 lacks the records that are committed between these changes.
    assert_eq!(world.alter_isr("a", &[1, 2, 4]), 0);
    assert_eq!(world.alter_isr("a", &[1, 2]), 0);
    world.fence_together(&[1, 2]);
    let partition = world.partition("a", 0);
    assert_eq!((partition.leader, partition.recovering), (Some(NodeId(4)), false));
}

#[test]
fn a_silent_broker_that_has_registered_again_is_not_fenced_with_the_others() {
    let mut world = World::with_brokers(3);
    let silent = [1, 2].map(|id| (NodeId(id), BrokerEpoch(world.epoch(id))));
    world.start(1, -1);
    world.submit(Request::fence_silent(&silent));
    let fenced: Vec<_> = world.image.brokers().map(|broker| broker.fenced).collect();
    assert_eq!(fenced, [false, true, false]);
}

fn register_controller(world: &mut World, id: u32) -> i16 {
    let mut features = world.release.registered();
    features.extend(roles_feature(ProcessRoles::ControllerOnly));
    let request = BrokerRegistrationRequest::default()
        .with_broker_id(BrokerId(id as i32))
        .with_cluster_id(ClusterId(Uuid::from_u128(1)).to_string().into())
        .with_incarnation_id(Uuid::from_u128(u128::MAX))
        .with_listeners(vec![Listener::default().with_name(CLUSTER_LISTENER.into())])
        .with_features(features)
        .with_log_dirs(vec![directory(id, 1)]);
    match world.submit(Request::BrokerRegistration(request)) {
        Response::BrokerRegistration(response) => response.error_code,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_controller_only_node_registers_only_without_replicas() {
    let invalid = ResponseError::InvalidRegistration.code();
    let mut world = World::with_brokers(1);
    let topic = CreatableTopic::default()
        .with_name(TopicName("t".into()))
        .with_num_partitions(1)
        .with_replication_factor(1);
    world.submit(Request::CreateTopics(CreateTopicsRequest::default().with_topics(vec![topic])));
    let before = world.image.clone();
    assert_eq!(register_controller(&mut world, 1), invalid);
    assert_eq!(world.image, before);

    assert_eq!(register_controller(&mut world, 2), 0);
    assert_eq!((world.image.brokers().count(), world.image.nodes().count()), (1, 2));
    let stored = &world.image.broker(NodeId(2)).unwrap().features;
    assert!(stored.iter().any(|it| it.name == "ottla.role.controller"), "stored names are fixed");
    world.check_store();
}
