//! Error codes by API.

use kafka_protocol::messages::{
    ApiVersionsRequest, CreateTopicsRequest, FetchRequest, ProduceRequest, SaslHandshakeRequest,
    TopicName,
    create_topics_request::CreatableTopic,
    fetch_request::{FetchPartition, FetchTopic},
    produce_request::{PartitionProduceData, TopicProduceData},
};
use tokio::io::AsyncWriteExt;

use super::series;
use crate::common::{Machine, TestCluster, call, frame, receive};

#[tokio::test(flavor = "multi_thread")]
async fn every_code_in_a_response_is_counted() {
    let node = TestCluster::standalone(&Machine::default(), &[]).await;
    let mut stream = node.connect().await;
    let count = |api: &str, error: &str| {
        node.metric(&format!("ottla_request_errors_total{{api=\"{api}\",error=\"{error}\"}}"))
    };
    let name = || TopicName("t".into());
    let topic = CreatableTopic::default().with_name(name()).with_num_partitions(1);
    let create = CreateTopicsRequest::default()
        .with_topics(vec![topic.with_replication_factor(1)])
        .with_timeout_ms(30_000);
    assert_eq!(call(&mut stream, &create, 7).await.topics[0].error_code, 0);
    assert_eq!(series(&node, "ottla_request_errors_total{api=\"CreateTopics\""), [0.0; 0]);
    call(&mut stream, &create, 7).await;
    assert_eq!(count("CreateTopics", "TOPIC_ALREADY_EXISTS"), Some(1.0));

    let partition = |index| FetchPartition::default().with_partition(index).with_fetch_offset(9);
    let topic = FetchTopic::default().with_topic(name());
    let topic = topic.with_partitions([0, 1, 2].map(partition).into());
    call(&mut stream, &FetchRequest::default().with_topics(vec![topic]), 12).await;
    assert_eq!(count("Fetch", "OFFSET_OUT_OF_RANGE"), Some(1.0));
    assert_eq!(count("Fetch", "UNKNOWN_TOPIC_OR_PARTITION"), Some(2.0));

    let partitions = [1, 2, 3].map(|index| PartitionProduceData::default().with_index(index));
    let topic = TopicProduceData::default().with_name(name());
    let topic = topic.with_partition_data(partitions.into());
    let produce = ProduceRequest::default().with_topic_data(vec![topic]);
    call(&mut stream, &produce.clone().with_acks(1), 9).await;
    assert_eq!(count("Produce", "UNKNOWN_TOPIC_OR_PARTITION"), Some(3.0));
    stream.write_all(&frame(&produce.with_acks(0), 9)).await.unwrap();
    assert_eq!(receive(&mut stream).await, None);
    assert_eq!(count("Produce", "UNKNOWN_TOPIC_OR_PARTITION"), Some(6.0));

    call(&mut node.connect().await, &SaslHandshakeRequest::default(), 1).await;
    assert_eq!(count("SaslHandshake", "ILLEGAL_SASL_STATE"), Some(1.0));

    // The version follows the length and the API key.
    let mut from_the_future = frame(&ApiVersionsRequest::default(), 0);
    from_the_future[7] = 99;
    let mut stream = node.connect().await;
    stream.write_all(&from_the_future).await.unwrap();
    receive(&mut stream).await.unwrap();
    assert_eq!(count("ApiVersions", "UNSUPPORTED_VERSION"), Some(1.0));
}
