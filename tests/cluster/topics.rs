//! Topics to work on.

use ottla::client::{Client, Producer, ProducerConfig, Record};

use crate::wait::LONG;

/// Writes to the first partition, and returns once all that are in sync have it.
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
