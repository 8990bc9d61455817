//! The transactional producer and `read_committed`, with both transaction protocols.

use std::{collections::BTreeMap, time::Duration};

use kafka_protocol::messages::ApiKey;
use ottla_client::{
    Client, ClientError, ConsumerEvent, GroupConfig, GroupMetadata, OffsetSpec, Partition,
    Producer, ProducerConfig, Subscription, TransactionConfig, TransactionError as Error,
    TransactionalProducer, WireError,
};
use tokio::time::{sleep, timeout};

use super::{FAST, POLL, consumer, create_topics, faults::Network, next_event, node, read, record};
use crate::common::{LONG, TestCluster};

/// Whether each protocol is the legacy one, and the partition of `out` that its test uses.
const PROTOCOLS: [(bool, i32); 2] = [(false, 0), (true, 1)];

async fn init(client: &Client, legacy: bool) -> TransactionalProducer {
    let mut config = TransactionConfig::new("id");
    config.legacy_protocol = legacy;
    let producer = TransactionalProducer::init(client.clone(), config).await.unwrap();
    assert_eq!(producer.uses_legacy_protocol(), legacy);
    producer
}

/// Starts a transaction and writes one record to `out`.
async fn open(producer: &mut TransactionalProducer, partition: i32, value: &str) {
    producer.begin().await.unwrap();
    producer.send("out", Some(partition), record(value)).await.unwrap();
    producer.flush().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_committed_records_are_visible() {
    let node = node().await;
    let client = node.client();
    for (legacy, partition) in PROTOCOLS {
        let mut producer = init(&client, legacy).await;
        let first_epoch = producer.producer_epoch();
        open(&mut producer, partition, "a").await;
        let latest = [(Partition::new("out", partition), OffsetSpec::Latest)];
        assert_eq!(client.list_stable_offsets(&latest).await.unwrap()[&latest[0].0], Some(0));
        assert_eq!(client.list_offsets(&latest).await.unwrap()[&latest[0].0], Some(1));
        assert!(matches!(producer.begin().await, Err(Error::InvalidState { .. })));
        producer.commit().await.unwrap();
        assert!(matches!(producer.abort().await, Err(Error::InvalidState { .. })));

        open(&mut producer, partition, "b").await;
        producer.abort().await.unwrap();
        producer.begin().await.unwrap();
        producer.commit().await.unwrap();
        open(&mut producer, partition, "c").await;
        producer.commit().await.unwrap();

        // The empty transaction needed no request.
        assert_eq!(producer.producer_epoch() - first_epoch, if legacy { 0 } else { 3 });
        assert_eq!(read(&client, partition, true).await, ["a", "c"]);
        assert_eq!(read(&client, partition, false).await, ["a", "b", "c"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_producer_fences_a_zombie() {
    let node = node().await;
    let client = node.client();
    for (legacy, partition) in PROTOCOLS {
        let mut zombie = init(&client, legacy).await;
        open(&mut zombie, partition, "zombie").await;
        let mut successor = init(&client, legacy).await;
        assert!(matches!(zombie.commit().await, Err(Error::Fenced(_))));
        assert!(matches!(zombie.begin().await, Err(Error::Fenced(_))));
        open(&mut successor, partition, "successor").await;
        successor.commit().await.unwrap();
        assert_eq!(read(&client, partition, true).await, ["successor"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_record_fails_the_commit_even_if_its_receipt_is_dropped() {
    let node = node().await;
    node.create_topic_with("small", &[("max.message.bytes", "100")]).await;
    let client = node.client();
    for (legacy, partition) in PROTOCOLS {
        let mut producer = init(&client, legacy).await;
        open(&mut producer, partition, "torn").await;
        producer.send("small", None, record(&"x".repeat(200))).await.unwrap();
        let Err(Error::Abortable(cause)) = producer.commit().await else { panic!("committed") };
        assert_eq!(cause.wire(), Some(WireError::MessageTooLarge));
        producer.abort().await.unwrap();
        open(&mut producer, partition, "next").await;
        producer.commit().await.unwrap();
        assert_eq!(read(&client, partition, true).await, ["next"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timed_out_transaction_is_aborted_and_the_producer_continues() {
    let node = node().await;
    let client = node.client();
    let mut config = TransactionConfig::new("id");
    config.timeout = Duration::from_secs(3600);
    let rejected = TransactionalProducer::init(client.clone(), config.clone()).await.unwrap_err();
    assert!(rejected.is_fatal());
    assert_eq!(rejected.cause().unwrap().wire(), Some(WireError::InvalidTransactionTimeout));

    config.timeout = Duration::from_millis(1);
    let mut producer = TransactionalProducer::init(client.clone(), config).await.unwrap();
    producer.begin().await.unwrap();
    // The record races with the timeout.
    drop(producer.send("out", Some(0), record("late")).await.unwrap().delivered().await);
    let aborted = async {
        while client.describe_transaction("id").await.unwrap().state != "CompleteAbort" {
            sleep(POLL).await;
        }
    };
    timeout(LONG, aborted).await.unwrap();
    assert!(matches!(producer.commit().await, Err(Error::Abortable(_))));
    producer.abort().await.unwrap();
    assert_eq!(
        producer.producer_epoch(),
        client.describe_transaction("id").await.unwrap().producer_epoch
    );
    assert!(read(&client, 0, true).await.is_empty());
}

/// Commits, loses the response, and drops the future.
async fn commit_without_response(producer: &mut TransactionalProducer, network: &Network) {
    network.fail_after(ApiKey::EndTxn);
    tokio::select! {
        result = producer.commit() => panic!("the commit returned {result:?}"),
        () = network.disconnected() => {}
    }
    network.heal();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_with_a_lost_response_can_be_repeated_but_not_aborted() {
    let node = node().await;
    let (network, client) = Network::client(&node);
    for (legacy, partition) in PROTOCOLS {
        let mut producer = init(&client, legacy).await;
        let first_epoch = producer.producer_epoch();
        open(&mut producer, partition, "a").await;
        commit_without_response(&mut producer, &network).await;
        assert!(matches!(producer.abort().await, Err(Error::InvalidState { .. })));
        producer.commit().await.unwrap();

        open(&mut producer, partition, "b").await;
        assert_eq!(producer.producer_epoch(), first_epoch + 1, "a delayed EndTxn is fenced");
        commit_without_response(&mut producer, &network).await;
        // With KIP-890, the commit and the new producer each raise the epoch.
        init(&node.client(), legacy).await;
        assert!(matches!(producer.commit().await, Err(Error::FatalCommitUnknown(_))));
        assert_eq!(read(&node.client(), partition, true).await, ["a", "b"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_call_fails_the_commit() {
    let node = node().await;
    let (network, client) = Network::client(&node);
    let (offsets, group) =
        (BTreeMap::from([(Partition::new("in", 0), 7)]), GroupMetadata::standalone("g"));
    for (legacy, partition) in PROTOCOLS {
        let mut producer = init(&client, legacy).await;
        open(&mut producer, partition, "torn").await;
        network.fail_after(ApiKey::TxnOffsetCommit);
        tokio::select! {
            result = producer.send_offsets(&offsets, &group) => panic!("returned {result:?}"),
            () = network.disconnected() => {}
        }
        network.heal();
        let committed = producer.commit().await;
        assert!(matches!(committed, Err(Error::Abortable(ClientError::Cancelled { .. }))));
        producer.abort().await.unwrap();
        assert!(node.client().committed_stable("g", None).await.unwrap().is_empty());
        assert!(read(&node.client(), partition, true).await.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn read_process_write_copies_each_record_once_despite_aborts() {
    let node = node().await;
    let client = node.client();
    let input = Producer::new(client.clone(), ProducerConfig::default());
    for value in ["0", "1", "2"] {
        input.send("in", Some(0), record(value)).await.unwrap().delivered().await.unwrap();
    }
    for (legacy, partition) in PROTOCOLS {
        let group = GroupConfig { auto_commit: None, ..GroupConfig::new(format!("g{partition}")) };
        let (name, mut member) = (group.group.clone(), consumer(&client, true));
        if legacy {
            member.subscribe(&["in"], group);
        } else {
            member.subscribe_consumer_protocol(
                Subscription::Topics(vec!["in".into()]),
                group,
                None,
            );
        }
        let mut producer = init(&client, legacy).await;
        // Each record is processed twice: the first transaction aborts, and the second commits.
        for commits in [false, true].repeat(3) {
            let fetched = loop {
                if let ConsumerEvent::Records(fetched) = next_event(&mut member).await {
                    break fetched;
                }
            };
            let first = fetched.records().unwrap().remove(0);
            open(&mut producer, partition, str::from_utf8(&first.value.unwrap()).unwrap()).await;
            member.take_back(&fetched.partition, first.offset + 1);
            let metadata = member.group_metadata().unwrap();
            producer.send_offsets(member.delivered(), &metadata).await.unwrap();
            if commits { producer.commit().await } else { producer.abort().await }.unwrap();
            member.rewind().await.unwrap();
        }
        assert_eq!(read(&client, partition, true).await, ["0", "1", "2"]);
        let committed = client.committed_stable(&name, None).await.unwrap();
        assert_eq!(committed[&Partition::new("in", 0)].offset, 3);

        let former = member.group_metadata().unwrap();
        member.close().await.unwrap();
        producer.begin().await.unwrap();
        let offsets = BTreeMap::from([(Partition::new("in", 0), 0)]);
        assert!(matches!(producer.send_offsets(&offsets, &former).await, Err(Error::Abortable(_))));
        producer.abort().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_waits_for_pending_offsets() {
    let node = node().await;
    let client = node.client();
    let mut producer = init(&client, false).await;
    producer.begin().await.unwrap();
    producer.send("in", Some(0), record("skipped")).await.unwrap();
    let offsets = BTreeMap::from([(Partition::new("in", 0), 1)]);
    producer.send_offsets(&offsets, &GroupMetadata::standalone("g")).await.unwrap();

    let mut member = consumer(&client, true);
    let topics = Subscription::Topics(vec!["in".into()]);
    member.subscribe_consumer_protocol(topics, GroupConfig::new("g"), None);
    while member.group_metadata().is_none() {
        assert!(member.poll_event(POLL).await.unwrap().is_none());
    }
    assert!(member.poll_event(10 * POLL).await.unwrap().is_none());
    producer.commit().await.unwrap();
    assert!(matches!(next_event(&mut member).await, ConsumerEvent::Assigned(_)));
    assert_eq!(member.positions()[&Partition::new("in", 0)], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_commits_after_its_coordinator_stops() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(FAST).await;
    let client = nodes[0].client();
    create_topics(&client, 3).await;
    let mut producer = init(&client, false).await;
    open(&mut producer, 0, "before").await;

    let coordinator = client.describe_transaction("id").await.unwrap().coordinator;
    nodes.remove(usize::try_from(coordinator).unwrap() - 1).stop().await;
    producer.send("out", Some(1), record("after")).await.unwrap();
    producer.commit().await.unwrap();
    open(&mut producer, 0, "aborted").await;
    producer.abort().await.unwrap();

    assert_ne!(client.describe_transaction("id").await.unwrap().coordinator, coordinator);
    assert_eq!(read(&client, 0, true).await, ["before"]);
    assert_eq!(read(&client, 1, true).await, ["after"]);
}
