//! The registry while a cluster link mirrors its topic.

use ottla_client::{OffsetSpec, Partition};
use serde_json::json;

use super::{ENABLED, TestRegistry, avro_record};
use crate::{
    common::{LONG, serve_with},
    mirror_host::Linked,
};

#[tokio::test]
async fn it_follows_a_failback_and_accepts_changes_only_after_the_promotion() {
    let node = serve_with(&ENABLED).await;
    let registry = TestRegistry::start(&node).await;
    assert_eq!(registry.register("a", &avro_record("A")).await.ok()["id"], 1);
    let partition = Partition::new("_schemas", 0);
    let ends = node.client().list_offsets(&[(partition.clone(), OffsetSpec::Latest)]).await;
    let end = ends.unwrap()[&partition].unwrap();
    assert_eq!(registry.register("lost", &avro_record("Lost")).await.ok()["id"], 2);

    let linked = Linked::start(&node).await;
    linked.adopt("_schemas", end).await;
    let reloaded = async { while registry.get("/subjects").await.ok() != json!(["a"]) {} };
    tokio::time::timeout(LONG, reloaded).await.unwrap();
    assert_eq!(registry.register("a", &avro_record("A")).await.ok()["id"], 1);
    registry.register("b", &avro_record("B")).await.assert_error(422, "ottla link promote dr");

    linked.promote("_schemas", end).await;
    assert!(registry.register("b", &avro_record("B")).await.ok()["id"].as_i64() > Some(100_000));
    node.stop().await;
}
