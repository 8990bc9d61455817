//! DeleteRecords on a leader.

use std::sync::Arc;

use ottla_core::{
    base::{Blocking, BrokerEpoch, LeaderEpoch, NodeId, Offset},
    config::{ThrottledReplicas, TopicConfig},
};
use ottla_log::SimDir;
use ottla_transport::StreamClass;

use crate::partition::{Assignment, Partition, Turn};
use crate::{
    leader::Registration,
    streams::Downstream,
    subscription::{Session, Subscribe},
    tests::{NODE, append, registration, replica},
};

const FOLLOWER: NodeId = NodeId(2);
const SESSION: Session = Session(1);

/// Leads alone in the ISR, with one follower that is active or fenced.
fn lead(partition: &Arc<Partition>, is_follower_active: bool) {
    let active = is_follower_active.then_some((FOLLOWER, BrokerEpoch(1))).into_iter().collect();
    let registration =
        Registration { replicas: [NODE, FOLLOWER].into(), active, ..registration(0, &[NODE]) };
    partition.assign(Assignment::Lead(registration, Vec::new()), partition.state().config());
}

/// A leader with five committed records, and the stream of a follower that has three of them.
async fn leader(config: TopicConfig) -> (Arc<Partition>, Arc<Downstream>) {
    let partition = replica(&SimDir::new(), config, Blocking::inline());
    lead(&partition, true);
    for _ in 0..5 {
        append(&partition).await;
    }
    let throttles = Arc::clone(&partition.shared.throttles);
    let stream = Arc::new(Downstream::new(FOLLOWER, StreamClass::Replica, throttles));
    let subscribe = Subscribe {
        session: SESSION,
        broker_epoch: BrokerEpoch(1),
        leader_epoch: LeaderEpoch(0),
        log_end_offset: Offset(3),
        last_epoch: LeaderEpoch(0),
    };
    partition.subscribe(&stream, &subscribe);
    (partition, stream)
}

#[tokio::test(start_paused = true)]
async fn a_deletion_waits_for_a_follower_outside_the_isr_until_it_reports_or_is_fenced() {
    let (partition, _stream) = leader(TopicConfig::default()).await;
    let delete =
        |to| partition.low_watermark_reaches(partition.delete_records(Some(Offset(to))).unwrap());
    let (mut first, mut second) = (delete(1), delete(2));
    partition.log_start_reported(FOLLOWER, Session(0), Offset(2));
    assert!(first.try_recv().is_err(), "a report from an old subscription counted");
    partition.log_start_reported(FOLLOWER, SESSION, Offset(1));
    assert!(first.try_recv().is_ok() && second.try_recv().is_err());
    lead(&partition, false);
    assert!(second.try_recv().is_ok());

    lead(&partition, true);
    let third = delete(3);
    partition.rest();
    assert!(third.await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_throttled_follower_receives_the_log_start_offset() {
    let throttled = ThrottledReplicas::All;
    let config =
        TopicConfig { follower_replication_throttled_replicas: throttled, ..Default::default() };
    let (partition, stream) = leader(config).await;
    let next_turn = || partition.next_turn(&stream, SESSION, |_| true);
    assert!(matches!(next_turn(), Turn::Throttled(_)));
    partition.delete_records(Some(Offset(2))).unwrap();
    let Turn::Push { progress, records, .. } = next_turn() else {
        panic!("the log start offset was not sent");
    };
    assert_eq!((progress.log_start_offset, records.len()), (Offset(2), 0));
    assert!(matches!(next_turn(), Turn::Throttled(_)));
}
