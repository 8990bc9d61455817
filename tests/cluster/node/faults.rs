//! A node whose disk fails: what cannot be done is refused, nothing acknowledged is lost, the rest
//! goes on, and whoever has to look after it is told where.

use std::time::Duration;

use kafka_protocol::{
    messages::{
        FetchRequest, ProduceRequest, TopicName,
        fetch_request::{FetchPartition, FetchTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    protocol::StrBytes,
};
use ottla_client::{ClientError, Lane, Record, Resource, Target};
use ottla_core::{
    base::{NodeId, PartitionIndex},
    protocol::batch::{BatchBuilder, BatchOptions, NewRecord},
};
use ottla_log::{Dir as _, SimDir, SimFault, SimOperation};
use ottla_node::NodeFailure;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use crate::common::{Machine, TestCluster, TestNode, call, eventually, record};

pub(crate) const SETTINGS: &[(&str, &str)] = &[("log.retention.ms", "-1")];
const OFFLINE: &str = "ottla_log_directory_offline{directory=\"/simulated\"}";
/// Kafka's code of KAFKA_STORAGE_ERROR.
const STORAGE_ERROR: i16 = 56;
const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const SEGMENT: &str = "t-0/00000000000000000000.log";
const EIO: i32 = 5;

pub(crate) fn records(range: std::ops::Range<u32>) -> impl Iterator<Item = Record> {
    range.map(|n| record("k", Some(n.to_string().into_bytes()), 1_000_000))
}

/// Writes numbers, all of which are acknowledged.
pub(crate) async fn write(served: &TestNode, topic: &str, range: std::ops::Range<u32>) {
    let delivered = served.produce(topic, records(range)).await;
    assert!(delivered.iter().all(Result::is_ok), "{delivered:?}");
}

pub(crate) async fn numbers(served: &TestNode, topic: &str) -> Vec<u32> {
    let read = served.consume(topic).await;
    read.iter()
        .map(|r| std::str::from_utf8(r.value.as_ref().unwrap()).unwrap().parse().unwrap())
        .collect()
}

pub(crate) fn all(range: std::ops::Range<u32>) -> Vec<u32> {
    range.collect()
}

/// The error code that one produce request gets.
async fn produce_once(served: &TestNode) -> i16 {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let value = [7; 100];
    builder.push(&NewRecord { timestamp_ms: 1, value: Some(&value), ..NewRecord::default() });
    let records = builder.build().unwrap().bytes().clone();
    let id = served.shared_client.topic("t").await.unwrap().id;
    let partition = PartitionProduceData::default().with_index(0).with_records(Some(records));
    let topic = TopicProduceData::default()
        .with_name(TopicName(StrBytes::from_static_str("t")))
        .with_topic_id(id.0)
        .with_partition_data(vec![partition]);
    let request =
        ProduceRequest::default().with_acks(-1).with_timeout_ms(5_000).with_topic_data(vec![topic]);
    let response =
        served.shared_client.call(Target::Node(1), Lane::GENERAL, &request).await.unwrap();
    response.responses[0].partition_responses[0].error_code
}

/// A fetch from the start of `t-0`.
async fn fetch_request(served: &TestNode) -> FetchRequest {
    let id = served.shared_client.topic("t").await.unwrap().id;
    let partition = FetchPartition::default().with_partition(0).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(TopicName(StrBytes::from_static_str("t")))
        .with_topic_id(id.0)
        .with_partitions(vec![partition]);
    FetchRequest::default()
        .with_max_wait_ms(100)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_session_epoch(-1)
        .with_topics(vec![topic])
}

/// The error code that one fetch request gets.
async fn fetch_once(served: &TestNode, version: i16) -> i16 {
    let request = fetch_request(served).await;
    let address = served.node.bootstrap_servers().next().unwrap();
    let response = call(&mut TcpStream::connect(address).await.unwrap(), &request, version).await;
    match response.responses.first() {
        Some(topic) => topic.partitions[0].error_code,
        None => response.error_code,
    }
}

/// Produce and fetch are refused, now and after the controller has heard, and the rest goes on.
async fn assert_refuses(served: &TestNode, told: &[&str]) {
    assert_eq!(served.metric(OFFLINE), Some(1.0));
    let error = served.node.context().partitions.directories()[0].failure().unwrap();
    let line = format!("{error}: {}", error.remedy());
    for text in told {
        assert!(line.contains(text), "{text} is not in {line}");
    }
    eventually("the controller hears", || {
        let image = served.node.context().image();
        image.topic_by_name("t")?.partition(PartitionIndex(0))?.leader.is_none().then_some(())
    })
    .await;
    for _ in 0..3 {
        assert_eq!(produce_once(served).await, STORAGE_ERROR);
        assert_eq!(fetch_once(served, 13).await, STORAGE_ERROR);
        assert_eq!(fetch_once(served, 5).await, NOT_LEADER_OR_FOLLOWER);
    }
    assert_eq!(served.metric("ottla_offline_replicas"), Some(1.0));
    assert!(served.readiness.is_ready());
    let use_other_directory = async {
        let end = numbers(served, "other").await.len() as u32;
        write(served, "other", end..end + 10).await;
        served.create_topic_with("new", &[]).await;
        write(served, "new", 0..10).await;
        assert_eq!(numbers(served, "other").await, all(0..end + 10));
    };
    tokio::select! {
        biased;
        failure = served.node.failed() => panic!("the whole node failed: {failure}"),
        () = use_other_directory => {}
    }
}

/// Checks that the node keeps every acknowledged record and accepts writes once its disk works again.
async fn assert_recovers(machine: &Machine, served: TestNode) {
    // A client's producer tries as long as it may.
    let given_up =
        served.produce_within(Duration::from_secs(6), "t", records(100..101)).await.remove(0);
    // Once it was refused by a leader that is one no more, it cannot know that nothing was written.
    assert!(
        matches!(given_up, Err(ClientError::Undelivered { .. } | ClientError::OutcomeUnknown)),
        "{given_up:?}"
    );
    served.stop().await;

    machine.first().clear_faults();
    let served = TestCluster::standalone(machine, SETTINGS).await;
    assert_eq!(numbers(&served, "t").await, all(0..100));
    write(&served, "t", 100..120).await;
    assert_eq!(numbers(&served, "t").await, all(0..120));
    served.stop().await;
}

/// Records in a topic in the only directory.
async fn served_alone(machine: &Machine) -> TestNode {
    let served = TestCluster::standalone(machine, SETTINGS).await;
    served.create_topic_with("t", &[]).await;
    write(&served, "t", 0..100).await;
    served
}

/// Records in a topic in each of two directories.
async fn served_with_records(machine: &Machine) -> TestNode {
    let served = TestCluster::standalone(machine, SETTINGS).await;
    for topic in ["t", "other"] {
        served
            .create_topic_with(topic, &[("segment.bytes", "1048576"), ("retention.ms", "-1")])
            .await;
        write(&served, topic, 0..100).await;
    }
    eventually("the controller knows the directories", || {
        let misplaced = served.node.context().partitions.misplaced();
        misplaced.borrow().is_empty().then_some(())
    })
    .await;
    served
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_write_takes_its_directory_offline_and_loses_nothing() {
    let machine = Machine::with_two_directories();
    let served = served_with_records(&machine).await;
    machine.first().inject(fault(SimOperation::Write, "t-0", EIO));
    assert_eq!(produce_once(&served).await, STORAGE_ERROR);
    assert_refuses(&served, &["cannot write /simulated/t-0/", "check the disk"]).await;
    assert_recovers(&machine, served).await;
}

fn fault(operation: SimOperation, path: &str, errno: i32) -> SimFault {
    SimFault { operation, path_contains: path.to_owned(), after: 0, errno }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flush_that_fails_is_not_tried_again() {
    let machine = Machine::with_two_directories();
    let served = served_with_records(&machine).await;
    // The log's first flush syncs its own files, and this one is sure to create the journal.
    write(&served, "t", 100..101).await;
    machine.first().inject(fault(SimOperation::Sync, "ottla-journal", EIO));
    assert_eq!(produce_once(&served).await, STORAGE_ERROR);
    // What the disk has kept is not known, although it works again.
    machine.first().clear_faults();
    assert_refuses(&served, &["cannot sync /simulated/ottla-journal.0", "restart"]).await;
    assert_eq!(served.metric("ottla_log_flushes_failed_total"), Some(1.0));
    served.stop().await;

    let served = TestCluster::standalone(&machine, SETTINGS).await;
    // The one that was not acknowledged may be there, or not.
    let read = served.consume("t").await;
    assert!(read.len() == 101 || read.len() == 102, "{}", read.len());
    for (n, record) in read[..101].iter().enumerate() {
        assert_eq!(record.value.as_deref(), Some(n.to_string().as_bytes()));
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_cannot_be_read_takes_its_directory_offline() {
    let machine = Machine::with_two_directories();
    served_with_records(&machine).await.stop().await;
    // After a restart no batch positions are cached, so the lookup fails.
    let served = TestCluster::standalone(&machine, SETTINGS).await;
    let replicas = served.node.context().partitions.all();
    let leads =
        || replicas.iter().all(|replica| replica.state().leader_epoch().is_some()).then_some(());
    eventually("the node leads", leads).await;
    drop(replicas);
    machine.first().inject(fault(SimOperation::Read, "", EIO));
    assert_eq!(fetch_once(&served, 13).await, STORAGE_ERROR);
    assert_refuses(&served, &["cannot read /simulated/", "check the disk"]).await;
    served.stop().await;

    machine.first().clear_faults();
    let served = TestCluster::standalone(&machine, SETTINGS).await;
    assert_eq!(numbers(&served, "t").await, all(0..100));
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_segment_fails_its_fetches_and_leaves_the_directory_online() {
    let faults: [fn(&SimDir); 3] = [
        |dir| dir.corrupt(SEGMENT, 66, 1),
        |dir| dir.truncate(SEGMENT, 66),
        |dir| dir.fail_reads(SEGMENT, 0..1),
    ];
    let cases = faults.map(|damage| async move {
        let machine = Machine::with_two_directories();
        let served = served_with_records(&machine).await;
        assert_eq!(fetch_once(&served, 13).await, 0);
        // Newer batches are sent without verification.
        sleep(Duration::from_millis(1_100)).await;
        damage(machine.first());
        assert_eq!(fetch_once(&served, 13).await, STORAGE_ERROR);
        write(&served, "t", 100..110).await;
        assert_eq!(served.metric(OFFLINE), Some(0.0));
        served.stop().await;
    });
    futures::future::join_all(cases).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scrub_follows_its_settings_and_finds_a_truncated_segment() {
    let machine = Machine::with_two_directories();
    let served = served_with_records(&machine).await;
    served.set(Resource::BrokerDefaults, "ottla.log.scrub.interval.ms", "100").await;
    for metric in ["scrubbed_bytes_total", "scrub_completed_timestamp_seconds"] {
        let name = format!("ottla_log_{metric}{{directory=\"/simulated\"}}");
        eventually("a pass completes", || served.metric(&name).filter(|it| *it > 0.0)).await;
    }
    let log =
        served.node.context().partitions.directories()[0].log("t", PartitionIndex(0)).unwrap();
    assert!(!log.segments().is_damaged());
    machine.first().remove(SEGMENT);
    eventually("the open file is restored", || machine.files("t-0", ".log").pop()).await;
    assert_eq!(numbers(&served, "t").await, all(0..100));
    machine.first().truncate(SEGMENT, 0);
    eventually("the next pass finds it", || log.segments().is_damaged().then_some(())).await;
    served.stop().await;
}

/// Ends a node so that its directory is not marked as closed in order.
async fn crash(machine: &Machine, served: TestNode) {
    machine.first().inject(fault(SimOperation::Sync, "", EIO));
    served.stop().await;
    machine.first().clear_faults();
    machine.first().kill();
}

/// Three segments of a megabyte.
async fn served_with_segments(machine: &Machine) -> TestNode {
    let served = served_with_records(machine).await;
    let large =
        (100..3_500).map(|n: u32| record("k", Some(format!("{n:0>1000}").into()), 1_000_000));
    let delivered = served.produce("t", large).await;
    assert!(delivered.iter().all(Result::is_ok));
    served
}

const FIRST: &str = "t-0/00000000000000000000.log";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_in_flushed_records_is_not_truncated_after_a_crash() {
    for has_checkpoint in [false, true] {
        let machine = Machine::with_two_directories();
        let served = served_with_segments(&machine).await;
        // An intact batch follows the damaged one.
        write(&served, "t", 3_500..3_510).await;
        let mut segment = FIRST.to_owned();
        if has_checkpoint {
            served.node.context().partitions.checkpoint();
            segment = format!("t-0/{}", machine.files("t-0", ".log").pop().unwrap());
        }
        crash(&machine, served).await;
        machine.first().corrupt(&segment, 5_000, 1);
        // Its replay could repair the damage.
        machine.first().remove_file("ottla-journal.0").unwrap();

        let served = TestCluster::standalone(&machine, SETTINGS).await;
        let directory = &served.node.context().partitions.directories()[0];
        let log = directory.log("t", PartitionIndex(0)).unwrap();
        // Recovery skips a closed segment that the manifest lists.
        fetch_once(&served, 13).await;
        eventually("the damage is found", || log.segments().is_damaged().then_some(())).await;
        assert_eq!((log.log_end_offset().0, log.lost_tail()), (3_510, None));
        assert_eq!(machine.files("t-0", ".torn"), Vec::<String>::new());
        assert_eq!(served.metric(OFFLINE), Some(0.0));
        write(&served, "t", 3_510..3_520).await;
        served.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_only_directory_fails_says_so_and_ends() {
    let machine = Machine::default();
    let served = served_alone(&machine).await;
    machine.first().inject(fault(SimOperation::Write, "t-0", EIO));
    assert_eq!(produce_once(&served).await, STORAGE_ERROR);
    assert_eq!(fetch_once(&served, 13).await, STORAGE_ERROR);
    let failure = timeout(Duration::from_secs(30), served.node.failed()).await.unwrap();
    assert!(matches!(failure, NodeFailure::Directories(_)), "{failure}");
    for text in ["cannot write /simulated/t-0/", "check the disk"] {
        assert!(failure.to_string().contains(text), "{failure}");
    }
    // So others lead from now on.
    assert!(served.node.context().image().broker(NodeId(1)).unwrap().fenced);
    let mut conditions = served.readiness.conditions().into_iter();
    assert!(conditions.any(|one| one.reason.is_some_and(|why| why.contains("check the disk"))));
    assert_recovers(&machine, served).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_log_directory_may_fail_where_none_has_the_metadata() {
    let machine = Machine::with_metadata_directory();
    let served = served_with_records(&machine).await;
    machine.first().inject(fault(SimOperation::Write, "", EIO));
    assert_eq!(produce_once(&served).await, STORAGE_ERROR);
    write(&served, "other", 100..110).await;
    crash(&machine, served).await;

    machine.first().inject(fault(SimOperation::Read, "", EIO));
    let served = TestCluster::standalone(&machine, SETTINGS).await;
    assert_eq!(served.metric(OFFLINE), Some(1.0));
    assert_eq!(numbers(&served, "other").await, all(0..110));
    served.stop().await;

    machine.first().clear_faults();
    let served = TestCluster::standalone(&machine, SETTINGS).await;
    assert_eq!(numbers(&served, "t").await, all(0..100));
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_is_not_there_at_a_start_is_waited_for() {
    let machine = Machine::with_two_directories();
    served_with_records(&machine).await.stop().await;
    let second = machine.second();
    second.inject(fault(SimOperation::Read, "meta.properties", EIO));
    let served = TestCluster::standalone(&machine, SETTINGS).await;
    let told = served.metric("ottla_log_directory_offline{directory=\"/simulated-2\"}");
    assert_eq!(told, Some(1.0));
    assert_eq!(numbers(&served, "t").await, all(0..100));
    // Nothing is begun in its place, which would be served as if it were all there was.
    let led = |topic| {
        let image = served.node.context().image();
        let topic = image.topic_by_name(topic).unwrap().partition(PartitionIndex(0));
        topic.unwrap().leader.is_some()
    };
    assert!(led("t") && !led("other"));
    assert!(machine.first().list("other-0").is_err());
    served.create_topic_with("new", &[]).await;
    write(&served, "new", 0..10).await;
    served.stop().await;

    second.clear_faults();
    let served = TestCluster::standalone(&machine, SETTINGS).await;
    for topic in ["t", "other"] {
        assert_eq!(numbers(&served, topic).await, all(0..100));
    }
    assert_eq!(numbers(&served, "new").await, all(0..10));
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_only_replica_on_a_replaced_disk_starts_empty_after_an_unclean_election() {
    let machine = Machine::with_two_directories();
    served_with_records(&machine).await.stop().await;
    let machine = machine.with_second_disk_replaced();
    let served = TestCluster::standalone(&machine, SETTINGS).await;
    assert_eq!(numbers(&served, "t").await, all(0..100));
    served.command("topic elect-leaders other --unclean --execute").await.assert(0, "other");
    write(&served, "other", 0..10).await;
    assert_eq!(numbers(&served, "other").await, all(0..10));
    assert!(served.metric("ottla_unclean_leaderships_total") > Some(0.0));
    served.stop().await;
}
