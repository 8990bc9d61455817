//! Schema validation in the broker, through the Kafka protocol.

use bytes::Bytes;
use ottla_client::Resource;
use ottla_core::protocol::{
    ResponseError,
    batch::{BatchBuilder, BatchOptions, NewRecord},
};
use ottla_schema::wire;

use super::{ENABLED, TestRegistry};
use crate::{
    common::{serve, serve_with},
    protocol::records::produce,
};

const BY_ID: &[(&str, &str)] = &[("confluent.value.schema.validation", "true")];

fn batch(values: &[&[u8]]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for value in values {
        builder.push(&NewRecord { value: Some(value), ..NewRecord::default() });
    }
    builder.build().unwrap().bytes().clone()
}

#[tokio::test]
async fn an_invalid_record_is_named_by_its_index_and_nothing_of_its_batch_is_stored() {
    let node = serve_with(&ENABLED).await;
    node.create_topic_with("t", BY_ID).await;
    let (valid, truncated) = (wire::join(1, b"\x02a"), wire::join(1, b"\x04a"));
    let early = produce(&node, "t", batch(&[&valid])).await;
    assert_eq!(early.error_code, ResponseError::NotEnoughReplicas.code(), "{early:?}");

    let registry = TestRegistry::start(&node).await;
    assert_eq!(registry.register("t-value", r#""string""#).await.ok()["id"], 1);
    let rejects = async |values: &[&[u8]], index, reason: &str| {
        let response = produce(&node, "t", batch(values)).await;
        let [error] = &response.record_errors[..] else { panic!("{response:?}") };
        let message = error.batch_index_error_message.as_deref().unwrap();
        assert_eq!(response.error_code, ResponseError::InvalidRecord.code());
        assert!(error.batch_index == index && message.contains(reason), "{error:?}");
    };
    rejects(&[&valid, &valid, b"text"], 2, "schema ID").await;
    rejects(&[&wire::join(2, b""), &valid], 0, "subject t-value").await;
    assert_eq!(produce(&node, "t", batch(&[&valid, &truncated])).await.error_code, 0);

    node.set(Resource::Topic("t".into()), "ottla.value.payload.validation", "true").await;
    rejects(&[&valid, &truncated], 1, "does not match schema 1").await;
    assert_eq!(produce(&node, "t", batch(&[&valid])).await.base_offset, 2);
    node.stop().await;
}

#[tokio::test]
async fn a_node_without_the_registry_rejects_the_records_of_a_validated_topic() {
    let node = serve().await;
    node.create_topic_with("t", BY_ID).await;
    let response = produce(&node, "t", batch(&[&wire::join(1, b"")])).await;
    assert_eq!(response.error_code, ResponseError::InvalidRecord.code());
    assert!(response.error_message.unwrap().contains("ottla.registry.enabled=true"));
    node.stop().await;
}
