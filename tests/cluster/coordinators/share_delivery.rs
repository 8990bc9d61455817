//! ShareFetch and ShareAcknowledge, with raw requests.

use std::time::Duration;

use kafka_protocol::messages::{
    share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic, ForgottenTopic},
    *,
};
use ottla_client::{
    NewTopic, Partition, Resource, TransactionConfig, TransactionalProducer, share_groups,
};
use ottla_core::{
    base::{Clock as _, NodeId, PartitionIndex, SystemClock},
    protocol::{
        ResponseError::{self, *},
        batch::Batches,
    },
};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};
use uuid::Uuid;

use crate::common::{LONG, Machine, TestCluster, TestNode, call, eventually, record, serve_with};

const LEASE: Duration = Duration::from_millis(500);
pub(super) const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
pub(crate) const REJECT: i8 = 3;
pub(crate) const SMALL_STATE_TOPIC: (&str, &str) =
    ("share.coordinator.state.topic.num.partitions", "1");

/// Acquired ranges: a first offset, a last offset and a delivery count.
type Got = Vec<(i64, i64, i16)>;

/// A member that consumes partition 0 of a topic.
pub(crate) struct Member {
    pub(super) stream: TcpStream,
    group: &'static str,
    id: &'static str,
    topic: Uuid,
    epoch: i32,
    pub(super) max_wait_ms: i32,
    /// That of the latest response.
    pub(super) throttle_time_ms: i32,
}

impl Member {
    /// A member of group `g`, for topic `t`.
    pub(crate) async fn new(node: &TestNode, id: &'static str) -> Self {
        Self { id, ..Self::of(node, "g", "t").await }
    }

    pub(super) async fn of(node: &TestNode, group: &'static str, topic: &str) -> Self {
        let topic = node.node.context().image().topic_by_name(topic).unwrap().id.0;
        let stream = node.connect().await;
        Self { stream, group, id: "a", topic, epoch: 0, max_wait_ms: 60_000, throttle_time_ms: 0 }
    }

    async fn send(&mut self, records: i32, acks: &[(i64, i64, i8)]) -> Result<Got, ResponseError> {
        let acks = acks.iter().map(|&(first, last, kind)| {
            let batch = AcknowledgementBatch::default().with_acknowledge_types(vec![kind]);
            batch.with_first_offset(first).with_last_offset(last)
        });
        let partition = FetchPartition::default().with_acknowledgement_batches(acks.collect());
        let topic = FetchTopic::default().with_topic_id(self.topic);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(GroupId(self.group.into())))
            .with_member_id(Some(self.id.into()))
            .with_share_session_epoch(self.epoch)
            .with_max_wait_ms(if records > 0 { self.max_wait_ms } else { 0 })
            .with_min_bytes(1)
            .with_max_records(records)
            .with_batch_size(records)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let response = call(&mut self.stream, &request, 1).await;
        let check = |code| ResponseError::try_from_code(code).map_or(Ok(()), Err);
        check(response.error_code)?;
        (self.epoch, self.throttle_time_ms) = (self.epoch + 1, response.throttle_time_ms);
        let mut got = Got::new();
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            check(data.error_code).and(check(data.acknowledge_error_code))?;
            let ranges = data.acquired_records.iter();
            got.extend(ranges.map(|it| (it.first_offset, it.last_offset, it.delivery_count)));
            let batches = Batches::parse_stored(data.records.clone().unwrap_or_default()).unwrap();
            let sent = batches.iter().flat_map(|it| it.base_offset().0..=it.last_offset().0);
            assert!(
                sent.eq(got.iter().flat_map(|it| it.0..=it.1)),
                "only acquired batches are sent"
            );
        }
        Ok(got)
    }

    /// Removes the partition from the session, as a consumer does once it is revoked.
    async fn forget(&mut self) {
        let topic = ForgottenTopic::default().with_topic_id(self.topic).with_partitions(vec![0]);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(GroupId(self.group.into())))
            .with_member_id(Some(self.id.into()))
            .with_share_session_epoch(self.epoch)
            .with_forgotten_topics_data(vec![topic]);
        assert_eq!(call(&mut self.stream, &request, 1).await.error_code, 0);
        self.epoch += 1;
    }

    pub(crate) async fn fetch(&mut self, records: i32) -> Got {
        self.send(records, &[]).await.unwrap()
    }

    pub(crate) async fn acknowledge(&mut self, acks: &[(i64, i64, i8)]) -> Option<ResponseError> {
        self.send(0, acks).await.err()
    }
}

/// Produces batches of one record, which are too large to be sent unless they are acquired.
pub(super) async fn produce(node: &TestNode, batches: usize) {
    for _ in 0..batches {
        node.produce("t", [record("k", Some(vec![0; 200]), 1)]).await.remove(0).unwrap();
    }
}

pub(crate) async fn reset(node: &TestNode, offset: i64) {
    reset_group(node, "g", "t", offset).await;
}

pub(super) async fn reset_group(node: &TestNode, group: &str, topic: &str, offset: i64) {
    let offsets = [(Partition::new(topic, 0), offset)].into();
    share_groups::alter_offsets(&node.client(), group, &offsets).await.unwrap();
}

pub(super) fn metric(node: &TestNode, name: &str) -> Option<f64> {
    node.metric(&format!(r#"ottla_share_{name}{{group="g",topic="t",partition="0"}}"#))
}

#[tokio::test(flavor = "multi_thread")]
async fn members_share_a_partition_until_their_sessions_end() {
    let limits = [("group.share.max.share.sessions", "2"), ("group.share.max.size", "2")];
    let node = serve_with(&[SMALL_STATE_TOPIC, limits[0], limits[1]]).await;
    node.create_topic("t").await;
    produce(&node, 6).await;
    reset(&node, 0).await;
    let (mut a, mut b) = (Member::new(&node, "a").await, Member::new(&node, "b").await);
    assert_eq!(a.fetch(4).await, [(0, 3, 1)]);
    assert_eq!(b.fetch(4).await, [(4, 5, 1)]);
    let mut c = Member::new(&node, "c").await;
    assert_eq!(c.send(0, &[]).await, Err(ShareSessionLimitReached));

    assert_eq!(a.acknowledge(&[(0, 2, ACCEPT), (1, 3, ACCEPT)]).await, Some(InvalidRequest));
    assert_eq!(a.acknowledge(&[(0, 4, ACCEPT)]).await, Some(InvalidRecordState));
    a.epoch -= 1;
    assert_eq!(a.acknowledge(&[(0, 3, ACCEPT)]).await, Some(InvalidShareSessionEpoch));
    a.epoch += 1;
    assert_eq!(metric(&node, "records_in_flight"), Some(6.0));
    assert_eq!(a.acknowledge(&[(0, 0, ACCEPT), (2, 2, REJECT)]).await, None);

    let (got, ()) = tokio::join!(b.fetch(9), produce(&node, 1));
    assert_eq!(got, [(6, 6, 1)]);
    let (got, ()) = tokio::join!(b.fetch(9), async { drop(a) });
    assert_eq!(got, [(1, 1, 2), (3, 3, 2)]);
    assert_eq!(metric(&node, "redelivered_records_total"), Some(2.0));

    // The session of `b` keeps the share partition in memory.
    reset(&node, 2).await;
    assert_eq!(c.fetch(9).await, [(2, 6, 1)]);
    assert_eq!(b.acknowledge(&[(3, 3, ACCEPT)]).await, Some(InvalidRecordState));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_record_waits_for_its_dead_letter_topic_also_after_a_restart_without_members() {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, &[SMALL_STATE_TOPIC]).await;
    node.create_topic("t").await;
    node.set(Resource::Group("g".into()), "errors.deadletterqueue.topic.name", "dlq.t").await;
    produce(&node, 2).await;
    reset(&node, 0).await;
    let mut member = Member::new(&node, "a").await;
    assert_eq!(member.fetch(2).await, [(0, 1, 1)]);
    assert_eq!(member.acknowledge(&[(0, 0, REJECT), (1, 1, ACCEPT)]).await, None);
    assert_eq!(metric(&node, "pending_dead_letters"), Some(1.0));
    drop(member);
    node.stop().await;

    let node = TestCluster::standalone(&machine, &[SMALL_STATE_TOPIC]).await;
    let is_pending = || (metric(&node, "pending_dead_letters") == Some(1.0)).then_some(());
    eventually("the dead letter is pending again", is_pending).await;
    node.create_topic_with("dlq.t", &[("errors.deadletterqueue.group.enable", "true")]).await;
    let is_written = || (metric(&node, "pending_dead_letters")? == 0.0).then_some(());
    eventually("the dead letter is written", is_written).await;
    assert_eq!(node.consume("dlq.t").await.len(), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delivery_resumes_if_the_stored_leader_epoch_is_ahead_as_after_a_quorum_recovery() {
    use read_share_group_state_request::{PartitionData, ReadStateData};
    let node = serve_with(&[SMALL_STATE_TOPIC]).await;
    node.create_topic("t").await;
    produce(&node, 2).await;
    reset(&node, 1).await;
    let mut member = Member::new(&node, "a").await;
    let partition = PartitionData::default().with_leader_epoch(9);
    let topic =
        ReadStateData::default().with_topic_id(member.topic).with_partitions(vec![partition]);
    let read =
        ReadShareGroupStateRequest::default().with_group_id("g".into()).with_topics(vec![topic]);
    assert_eq!(call(&mut member.stream, &read, 0).await.results[0].partitions[0].error_code, 0);

    assert_eq!(member.send(9, &[]).await, Err(NotLeaderOrFollower));
    let retries = async {
        loop {
            match member.send(9, &[]).await {
                Err(NotLeaderOrFollower) => sleep(Duration::from_millis(20)).await,
                outcome => return outcome,
            }
        }
    };
    assert_eq!(timeout(LONG, retries).await.unwrap(), Ok(vec![(1, 1, 1)]));
    assert_eq!(member.acknowledge(&[(1, 1, ACCEPT)]).await, None);
    node.stop().await;
}

/// Kafka deadlocked when it completed a waiting fetch under the partition's lock (KAFKA-20505).
#[tokio::test(flavor = "multi_thread")]
async fn a_release_completes_a_waiting_fetch_and_is_valid_after_a_revocation() {
    let node = serve_with(&[SMALL_STATE_TOPIC]).await;
    node.create_topic("t").await;
    produce(&node, 1).await;
    reset(&node, 0).await;
    let (mut holder, mut waiter) = (Member::new(&node, "a").await, Member::new(&node, "b").await);
    assert_eq!(holder.fetch(1).await, [(0, 0, 1)]);
    for count in 2..=4 {
        let release = async {
            holder.forget().await;
            holder.acknowledge(&[(0, 0, RELEASE)]).await
        };
        assert_eq!(tokio::join!(waiter.fetch(1), release), (vec![(0, 0, count)], None));
        (holder, waiter) = (waiter, holder);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_starts_by_duration_and_can_skip_aborted_records() {
    let settings = [SMALL_STATE_TOPIC, ("transaction.state.log.num.partitions", "1")];
    let node = serve_with(&settings).await;
    node.create_topic("t").await;
    let group = || Resource::Group("g".into());
    node.set(group(), "share.auto.offset.reset", "by_duration:PT1H").await;
    node.set(group(), "share.isolation.level", "read_committed").await;
    let aged =
        |minutes: i64| record("k", Some(vec![0; 200]), SystemClock.wall_ms() - minutes * 60_000);
    for minutes in [90, 30] {
        node.produce("t", [aged(minutes)]).await.remove(0).unwrap();
    }
    let config = TransactionConfig::new("x");
    let mut producer = TransactionalProducer::init(node.client(), config).await.unwrap();
    producer.begin().await.unwrap();
    drop(producer.send("t", Some(0), aged(0)).await.unwrap());
    producer.flush().await.unwrap();
    producer.abort().await.unwrap();
    // InitProducerId waits for the marker, which has offset 3.
    TransactionalProducer::init(node.client(), TransactionConfig::new("x")).await.unwrap();
    node.produce("t", [aged(0)]).await.remove(0).unwrap();
    reset(&node, -1).await;
    assert_eq!(Member::new(&node, "a").await.fetch(9).await, [(1, 1, 1), (4, 4, 1)]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_a_successor_has_fenced_delivers_nothing_after_its_lease() {
    use read_share_group_state_request::{PartitionData, ReadStateData};
    let node = serve_with(&[SMALL_STATE_TOPIC]).await;
    node.create_topic("t").await;
    produce(&node, 3).await;
    reset(&node, 0).await;
    let mut member = Member::new(&node, "a").await;
    assert_eq!(member.fetch(1).await, [(0, 0, 1)]);
    sleep(LEASE).await;
    assert_eq!(member.fetch(1).await, [(1, 1, 1)], "the lease is renewed");

    let successor = vec![PartitionData::default().with_leader_epoch(1)];
    let topic = ReadStateData::default().with_topic_id(member.topic).with_partitions(successor);
    let read = ReadShareGroupStateRequest::default().with_group_id("g".into());
    let response = call(&mut node.connect().await, &read.with_topics(vec![topic]), 0).await;
    assert_eq!(response.results[0].partitions[0].error_code, 0);
    sleep(LEASE).await;
    assert_eq!(member.send(1, &[]).await, Err(NotLeaderOrFollower));
    node.stop().await;
}

mod long {
    use super::*;

    pub(super) async fn wait_for(
        node: &TestNode,
        is_so: impl Fn(&ottla_metadata::Partition) -> bool,
    ) {
        let context = node.node.context();
        eventually("the partition changes", || {
            is_so(context.image().topic_by_name("t")?.partition(PartitionIndex(0))?).then_some(())
        })
        .await;
    }

    /// The lag is refreshed every five seconds.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn the_lag_is_reported_with_and_without_members() {
        let node = serve_with(&[SMALL_STATE_TOPIC]).await;
        node.create_topic("t").await;
        produce(&node, 5).await;
        reset(&node, 1).await;
        let name = r#"ottla_group_lag_records{group="g",topic="t",partition="0"}"#;
        let has_lag = |records| (node.metric(name) == Some(records)).then_some(());
        eventually("the lag of an empty group", || has_lag(4.0)).await;
        let mut member = Member::new(&node, "a").await;
        assert_eq!(member.fetch(3).await, [(1, 3, 1)]);
        assert_eq!(member.acknowledge(&[(2, 3, ACCEPT)]).await, None);
        eventually("the lag without the accepted records", || has_lag(2.0)).await;
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn an_unclean_election_rewinds_a_group_but_not_a_later_reset() {
        let cluster = TestCluster::new(3);
        let machines = [(); 3].map(|()| Machine::default());
        let settings = [("ottla.balancer.enable", "false"), SMALL_STATE_TOPIC];
        let start =
            |id: u32| cluster.start_with(id, &machines[id as usize - 1], &[1, 2, 3], &settings);
        let [first, second, third] = [1, 2, 3].map(start);
        first.waits_for("Waiting: 1, 2, 3. Run").await;
        first.bootstrap(&[1, 2, 3]).await.unwrap();
        let (first, second, third) =
            (first.serves().await, second.serves().await, third.serves().await);
        let topic = NewTopic {
            name: "t".to_owned(),
            partitions: Some(1),
            replication_factor: Some(2),
            configs: vec![("unclean.leader.election.enable".to_owned(), "true".to_owned())],
        };
        third.client().create_topic(&topic, false).await.unwrap();
        third.client().reassign(&[(Partition::new("t", 0), Some(vec![1, 2]))]).await.unwrap();
        wait_for(&third, |it| *it.replicas == [NodeId(1), NodeId(2)] && it.isr.len() == 2).await;
        produce(&third, 2).await;
        reset(&third, 0).await;

        second.stop().await;
        wait_for(&first, |it| it.leader == Some(NodeId(1)) && it.isr.len() == 1).await;
        produce(&first, 2).await;
        let mut member = Member::new(&first, "a").await;
        assert_eq!(member.fetch(4).await, [(0, 3, 1)]);
        assert_eq!(member.acknowledge(&[(0, 3, ACCEPT)]).await, None);
        first.cluster().local.transport().unwrap().stop().await;

        // The log grows past the group's start offset before the group returns.
        let second = start(2).serves().await;
        wait_for(&second, |it| it.leader == Some(NodeId(2))).await;
        produce(&second, 3).await;
        let (mut member, started) = (Member::new(&second, "a").await, tokio::time::Instant::now());
        assert_eq!(member.fetch(9).await, [(2, 4, 1)]);
        assert_eq!(member.acknowledge(&[(2, 2, ACCEPT)]).await, None);
        assert!(started.elapsed() >= LEASE, "a confirmation waits for the former leader's lease");
        drop(member);

        second.stop().await;
        let second = start(2).serves().await;
        wait_for(&second, |it| it.leader == Some(NodeId(2))).await;
        produce(&second, 3).await;
        reset(&second, 7).await;
        assert_eq!(Member::new(&second, "a").await.fetch(9).await, [(7, 7, 1)]);
    }
}

mod timed {
    use super::{long::wait_for, *};

    /// An idle queue is dropped after a minute.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn a_leader_waits_for_its_predecessors_lease_only_once() {
        let (machine, groups) = (Machine::default(), ["a", "b", "c", "d", "e"]);
        let node = TestCluster::standalone(&machine, &[SMALL_STATE_TOPIC]).await;
        node.create_topic("t").await;
        produce(&node, 2).await;
        for group in groups {
            reset_group(&node, group, "t", 0).await;
        }
        node.stop().await;
        let node = TestCluster::standalone(&machine, &[SMALL_STATE_TOPIC]).await;
        wait_for(&node, |it| it.leader.is_some()).await;
        // The wait delays every group, unlike a busy machine.
        let fastest_job = async |offset: i64| {
            let mut fastest = Duration::MAX;
            for group in groups {
                let mut member = Member::of(&node, group, "t").await;
                let started = tokio::time::Instant::now();
                assert_eq!(member.fetch(1).await, [(offset, offset, 1)]);
                assert_eq!(member.acknowledge(&[(offset, offset, ACCEPT)]).await, None);
                fastest = fastest.min(started.elapsed());
            }
            fastest
        };
        assert!(fastest_job(0).await >= LEASE);
        let dropped = async {
            while node.metric("ottla_share_partitions") != Some(0.0) {
                sleep(LEASE).await;
            }
        };
        timeout(2 * LONG, dropped).await.unwrap();
        assert!(fastest_job(1).await < LEASE);
        node.stop().await;
    }
}
