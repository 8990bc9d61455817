//! Topics of one partition to work on.

use std::time::Duration;

use ottla_client::{Client, NewTopic, Partition, Producer, ProducerConfig, Record};
use tokio::time::{Instant, sleep};

use crate::common::LONG;

pub(crate) async fn create(client: &Client, name: &str, replicas: i16, min_isr: i16) {
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(1),
        replication_factor: Some(replicas),
        configs: vec![("min.insync.replicas".to_owned(), min_isr.to_string())],
    };
    client.create_topic(&topic, false).await.unwrap();
}

/// Returns once all that are in sync have it.
pub(crate) async fn write(client: &Client, topic: &str, records: usize, record_bytes: usize) {
    let config = ProducerConfig { delivery_timeout: LONG / 2, ..ProducerConfig::default() };
    let producer = Producer::new(client.clone(), config);
    let record = Record { value: Some(vec![7; record_bytes].into()), ..Record::default() };
    let mut receipts = Vec::new();
    for _ in 0..records {
        receipts.push(producer.send(topic, Some(0), record.clone()).await.unwrap());
    }
    producer.flush().await;
    for receipt in receipts {
        receipt.delivered().await.unwrap();
    }
}

pub(crate) async fn replicas(client: &Client, topic: &str) -> Vec<i32> {
    client.invalidate();
    client.topic(topic).await.unwrap().partition(0).unwrap().replicas.clone()
}

pub(crate) async fn begin_to_move(client: &Client, topic: &str, to: &[i32]) {
    let wanted = [(Partition::new(topic, 0), Some(to.to_vec()))];
    for (_, outcome) in client.reassign(&wanted).await.unwrap() {
        outcome.unwrap();
    }
}

/// Waits until so many partitions are on the move.
pub(crate) async fn moving(client: &Client, count: usize) {
    let deadline = Instant::now() + LONG;
    while client.list_reassignments().await.unwrap().len() != count {
        assert!(Instant::now() < deadline, "never are {count} on the move");
        sleep(Duration::from_millis(20)).await;
    }
}
