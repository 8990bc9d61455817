//! Resignations, each as a Resign request and as the requests of metadata level 6.

use ottla_core::base::BrokerEpoch;
use ottla_metadata::{
    Epochs, LogReports, ResignRequest, ResignResponse, Resignation,
    ResignationCause::{self, CutOff, Disk, Repair, Slow},
    records::BrokerRegistrationChangeRecord,
};

use super::{evidence::cluster, *};
use crate::{
    LogReportsRequest,
    wire::{self, former_resignations},
};

#[derive(Debug, Clone, Copy)]
enum Level {
    Six,
    Seven,
}

const LEVELS: [Level; 2] = [Level::Six, Level::Seven];

impl World {
    fn epochs(&self) -> Epochs {
        let partition = self.partition("a", 0);
        Epochs::new(partition.leader_epoch, partition.partition_epoch)
    }

    fn in_favor_of(&self, cause: ResignationCause, successors: &[u32]) -> Resignation {
        Resignation::of_leader(self.at("a", 0), cause, nodes(successors), self.epochs())
    }

    fn request_of(&self, id: u32, resignations: Vec<Resignation>) -> ResignRequest {
        ResignRequest::new(NodeId(id), BrokerEpoch(self.epoch(id)), resignations)
    }

    fn submit_encoded(&mut self, request: &Request) -> Response {
        let (arrived, _) =
            wire::decode_request(wire::encode_request(request, None).unwrap()).unwrap();
        let response = wire::encode_response(&self.submit(arrived)).unwrap();
        wire::decode_response(request, response).unwrap()
    }

    fn submit_at(&mut self, level: Level, request: ResignRequest) -> ResignResponse {
        match level {
            Level::Six => {
                let former = former_resignations::requests(&request);
                let responses: Vec<_> = former.iter().map(|one| self.submit_encoded(one)).collect();
                former_resignations::response(&request, &responses).unwrap()
            }
            Level::Seven => match self.submit_encoded(&Request::Resign(request)) {
                Response::Resign(response) => response,
                other => panic!("{other:?}"),
            },
        }
    }

    /// Returns the resignation's error.
    fn resign_at(
        &mut self,
        level: Level,
        id: u32,
        resignation: Resignation,
    ) -> Option<ResponseError> {
        let response = self.submit_at(level, self.request_of(id, vec![resignation]));
        assert_eq!(response.error_code, 0);
        ResponseError::try_from_code(response.error_codes[0] as i16)
    }

    /// Fences a broker and leaves it in the ISR, as a new controller does at first.
    fn fence_in_isr(&mut self, id: u32) {
        let mut record =
            BrokerRegistrationChangeRecord::new(NodeId(id), BrokerEpoch(self.epoch(id)));
        record.fenced = Some(true);
        self.apply(&[Batch::new(vec![record.into()])]);
    }
}

#[test]
fn a_leader_leaves_the_isr_only_to_a_quorum_of_the_successors_that_it_names() {
    // The replicas and `min.insync.replicas`, the successors, and the new leader and ISR.
    type Case = (&'static [i32], &'static str, &'static [u32], u32, &'static [u32]);
    let cases: [Case; 7] = [
        (&[1, 2, 3], "2", &[2, 3], 2, &[2, 3]),
        (&[1, 2, 3], "1", &[3], 3, &[1, 2, 3]),
        (&[1, 2, 3], "3", &[2, 3], 2, &[1, 2, 3]),
        (&[1, 2], "1", &[2], 2, &[1, 2]),
        (&[1, 2, 3, 4], "2", &[3, 4], 3, &[1, 2, 3, 4]),
        (&[1, 2, 3, 4, 5], "2", &[4, 5], 4, &[1, 2, 3, 4, 5]),
        (&[1, 2, 3, 4, 5], "2", &[3, 4, 5], 3, &[3, 4, 5]),
    ];
    for (replicas, min_isr, successors, leader, isr) in cases {
        for level in LEVELS {
            for cause in [Disk, Slow, CutOff] {
                let mut world = cluster(replicas, min_isr);
                assert_eq!(world.resign_at(level, 1, world.in_favor_of(cause, successors)), None);
                assert_eq!(
                    (world.elected(), world.partition("a", 0).isr),
                    (Some(leader), nodes(isr)),
                    "{level:?} {cause:?} {successors:?}"
                );
            }
        }
    }
}

#[test]
fn a_replica_without_epochs_leaves_the_isr_if_the_others_suffice_for_its_cause() {
    // The replicas and `min.insync.replicas`, the resigning node and its cause, and the new leader,
    // ISR and leader epoch.
    type Case = (&'static [i32], &'static str, u32, ResignationCause, u32, &'static [u32], i32);
    let cases: [Case; 7] = [
        (&[1, 2, 3], "2", 1, Disk, 2, &[2, 3], 1),
        (&[1, 2], "1", 1, Disk, 2, &[1, 2], 1),
        (&[1, 2], "1", 1, Repair, 2, &[2], 1),
        (&[1, 2], "2", 1, Repair, 2, &[1, 2], 1),
        (&[1, 2, 3], "2", 3, Repair, 1, &[1, 2], 1),
        (&[1, 2, 3], "3", 3, Repair, 1, &[1, 2, 3], 0),
        (&[1], "1", 1, Repair, 1, &[1], 0),
    ];
    for (replicas, min_isr, id, cause, leader, isr, leader_epoch) in cases {
        for level in LEVELS {
            let mut world = cluster(replicas, min_isr);
            world.resign_at(level, id, Resignation::of_replica(world.at("a", 0), cause));
            let partition = world.partition("a", 0);
            assert_eq!(
                (world.elected(), partition.isr, partition.leader_epoch.0),
                (Some(leader), nodes(isr), leader_epoch),
                "{level:?} {replicas:?} {min_isr} {id} {cause:?}"
            );
        }
    }
}

#[test]
fn a_resignation_with_stale_epochs_changes_nothing() {
    for level in LEVELS {
        let mut world = cluster(&[1, 2, 3], "2");
        let stale = world.in_favor_of(Disk, &[2, 3]);
        assert_eq!(world.alter_isr("a", &[1, 2, 3]), 0);
        let outdated = Some(ResponseError::InvalidUpdateVersion);
        assert_eq!(world.resign_at(level, 1, stale.clone()), outdated);

        let of_follower = world.in_favor_of(Disk, &[1, 3]);
        assert_eq!(world.resign_at(level, 2, of_follower), Some(ResponseError::InvalidRequest));

        let mut request = world.request_of(1, vec![world.in_favor_of(Disk, &[2, 3])]);
        request.resignations.push(Resignation::of_replica(world.at("a", 0), Disk));
        request.broker_epoch -= 1;
        let error_code = world.submit_at(level, request).error_code;
        assert_eq!(error_code, i32::from(ResponseError::StaleBrokerEpoch.code()));
        assert_eq!(world.elected(), Some(1));

        assert_eq!(world.resign_at(level, 1, world.in_favor_of(CutOff, &[3])), None);
        assert_eq!(world.resign_at(level, 1, stale), Some(ResponseError::FencedLeaderEpoch));
        assert_eq!((world.elected(), world.partition("a", 0).isr), (Some(3), nodes(&[1, 2, 3])));
    }
}

#[test]
fn only_the_leader_names_successors_and_only_other_members_of_the_isr() {
    let mut world = cluster(&[1, 2, 3, 4], "2");
    assert_eq!(world.alter_isr("a", &[1, 2, 3]), 0);
    let before = world.partition("a", 0);
    let named = [&[4][..], &[2, 4], &[2, 2], &[1, 2]].map(|ids| world.in_favor_of(Slow, ids));
    let without_epochs = Resignation { epochs: None, ..world.in_favor_of(Slow, &[2, 3]) };
    for resignation in named.into_iter().chain([without_epochs]) {
        let error = world.resign_at(Level::Seven, 1, resignation);
        assert_eq!(error, Some(ResponseError::InvalidRequest));
    }
    assert_eq!(world.partition("a", 0), before);
}

#[test]
fn a_fenced_member_is_no_successor_and_does_not_count_for_the_quorum() {
    for level in LEVELS {
        let mut world = cluster(&[1, 2, 3], "2");
        world.fence_in_isr(2);
        let error = world.resign_at(level, 1, world.in_favor_of(Disk, &[2, 3]));
        assert_eq!((error, world.elected()), (Some(ResponseError::IneligibleReplica), Some(1)));
        world.resign_at(level, 1, Resignation::of_replica(world.at("a", 0), Disk));
        assert_eq!((world.elected(), world.partition("a", 0).isr), (Some(3), nodes(&[1, 2, 3])));
    }
}

#[test]
fn each_resignation_of_a_request_is_decided_separately() {
    for level in LEVELS {
        let mut world = cluster(&[1, 2, 3], "2");
        world.create_one(assigned("b", &[(0, &[1, 2, 3])]));
        let deleted = TopicPartition { topic: TopicId(Uuid::from_u128(99)), ..world.at("a", 0) };
        let resignations = vec![
            Resignation::of_leader(deleted, Slow, nodes(&[2, 3]), world.epochs()),
            Resignation::of_replica(world.at("b", 0), Repair),
            world.in_favor_of(Slow, &[2, 3]),
        ];
        let response = world.submit_at(level, world.request_of(1, resignations));
        assert_eq!(response.error_codes, [i32::from(ResponseError::UnknownTopicId.code()), 0, 0]);
        for topic in ["a", "b"] {
            assert_eq!(world.partition(topic, 0).isr, nodes(&[2, 3]), "{level:?}");
        }
    }
}

#[test]
fn a_cause_of_a_later_release_leaves_a_quorum() {
    let mut world = cluster(&[1, 2], "1");
    let unknown = Resignation { cause: 99, ..Resignation::of_replica(world.at("a", 0), Repair) };
    assert_eq!(world.resign_at(Level::Seven, 1, unknown), None);
    assert_eq!((world.elected(), world.partition("a", 0).isr), (Some(2), nodes(&[1, 2])));
}

#[test]
fn below_level_7_a_resignation_is_sent_as_release_0_5_sends_it() {
    let at = TopicPartition { topic: TopicId(Uuid::from_u128(7)), partition: PartitionIndex(1) };
    let (node, epoch) = (NodeId(1), BrokerEpoch(9));
    let epochs = Epochs { leader_epoch: 4, partition_epoch: 5 };
    let resignations = vec![
        Resignation::of_leader(at, CutOff, [NodeId(3)], epochs),
        Resignation::of_replica(at, Disk),
        Resignation::of_replica(at, Repair),
    ];

    let log_report = |keeps_majority| {
        let resignations = vec![at.into()];
        let reports = LogReports { resignations, keeps_majority, ..LogReports::default() };
        Request::LogReports(LogReportsRequest { node, epoch, reports })
    };
    let successor = alter_partition_request::BrokerState::default()
        .with_broker_id(BrokerId(3))
        .with_broker_epoch(-1);
    let partition = alter_partition_request::PartitionData::default()
        .with_partition_index(1)
        .with_leader_epoch(4)
        .with_partition_epoch(5)
        .with_new_isr_with_epochs(vec![successor]);
    let topic = alter_partition_request::TopicData::default()
        .with_topic_id(at.topic.0)
        .with_partitions(vec![partition]);
    let altered = AlterPartitionRequest::default()
        .with_broker_id(BrokerId(1))
        .with_broker_epoch(9)
        .with_topics(vec![topic]);
    assert_eq!(
        former_resignations::requests(&ResignRequest::new(node, epoch, resignations)),
        [log_report(false), log_report(true), Request::AlterPartition(altered)]
    );
}
