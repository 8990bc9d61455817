//! The project's own client: transactions and the consumer group protocol.

mod consumer_protocol;
mod faults;
mod hung_broker;
mod transactions;

use std::time::Duration;

use ottla_client::{
    Client, Consumer, ConsumerConfig, ConsumerEvent, NewTopic, OffsetSpec, Partition, Record,
};
use tokio::time::timeout;

use crate::common::{LONG, Machine, TestCluster, TestNode};

const POLL: Duration = Duration::from_millis(20);

/// Settings that make coordinators load, assign and time out quickly.
const FAST: &[(&str, &str)] = &[
    ("transaction.state.log.num.partitions", "1"),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "50"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.consumer.assignment.interval.ms", "0"),
    ("group.consumer.min.heartbeat.interval.ms", "50"),
    ("group.consumer.heartbeat.interval.ms", "50"),
];

/// A standalone node with the topics `in` and `out`, which have two partitions each.
async fn node() -> TestNode {
    let node = TestCluster::standalone(&Machine::default(), FAST).await;
    create_topics(&node.shared_client, 1).await;
    node
}

async fn create_topics(client: &Client, replicas: i16) {
    for name in ["in", "out"] {
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(2),
            replication_factor: Some(replicas),
            configs: Vec::new(),
        };
        client.create_topic(&topic, false).await.unwrap();
    }
}

fn record(value: &str) -> Record {
    Record { value: Some(value.to_owned().into()), ..Record::default() }
}

fn consumer(client: &Client, read_committed: bool) -> Consumer {
    let config = ConsumerConfig {
        read_committed,
        reset: Some(OffsetSpec::Earliest),
        max_wait: POLL,
        ..ConsumerConfig::default()
    };
    Consumer::new(client.clone(), config)
}

async fn next_event(consumer: &mut Consumer) -> ConsumerEvent {
    consumer.poll_event(LONG).await.unwrap().expect("no event")
}

/// The values in a partition of `out`, up to its high watermark. Waits for open transactions if
/// `read_committed` is set.
async fn read(client: &Client, partition: i32, read_committed: bool) -> Vec<String> {
    let partition = Partition::new("out", partition);
    let ends = client.list_offsets(&[(partition.clone(), OffsetSpec::Latest)]).await.unwrap();
    let mut consumer = consumer(client, read_committed);
    consumer.assign([(partition.clone(), 0)]);
    let mut values = Vec::new();
    let read_all = async {
        while consumer.has_ready() || Some(consumer.positions()[&partition]) < ends[&partition] {
            let Some(fetched) = consumer.poll(POLL).await.unwrap() else { continue };
            let records = fetched.records().unwrap().into_iter();
            values.extend(records.map(|it| String::from_utf8(it.value.unwrap().into()).unwrap()));
        }
    };
    timeout(LONG, read_all).await.expect("the position did not reach the high watermark");
    values
}

#[tokio::test]
async fn a_request_that_is_not_polled_does_not_block_others_on_its_connection() {
    let node = crate::common::serve().await;
    let client = node.client();
    let mut parked = Box::pin(client.refresh(&[], false));
    assert!(futures::poll!(&mut parked).is_pending());
    let other = timeout(LONG, client.refresh(&[], false));
    other.await.expect("the parked request blocked the connection").unwrap();
    parked.await.unwrap();
    node.stop().await;
}
