//! The registry of a cluster whose `_schemas` topic is a mirror.

use tokio::time::{Duration, sleep, timeout};

use super::{ENABLED, TestRegistry, avro_record};
use crate::{common::LONG, links::two_sites};

#[tokio::test(flavor = "multi_thread")]
async fn schemas_keep_their_ids_and_are_read_only_until_the_promotion() {
    let (source, mirror) = two_sites(&ENABLED).await;
    let (original, copy) = (TestRegistry::start(&source).await, TestRegistry::start(&mirror).await);
    assert_eq!(original.register("a", &avro_record("A")).await.ok()["id"], 1);
    mirror.create_link(source.as_source()).await;
    assert_eq!(original.register("b", &avro_record("B")).await.ok()["id"], 2);
    let is_copied = async {
        while copy.get("/schemas/ids/2").await.status != 200 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, is_copied).await.expect("the schema was not copied");
    for path in ["/subjects/a/versions/1", "/subjects/b/versions/1"] {
        assert_eq!(copy.get(path).await.ok(), original.get(path).await.ok());
    }
    // Serializers register the schemas that they use.
    assert_eq!(copy.register("b", &avro_record("B")).await.ok()["id"], 2);
    copy.register("c", &avro_record("C")).await.assert_error(422, "ottla link promote dr");

    mirror.promote().await;
    // The source may have assigned further IDs.
    let id = copy.register("c", &avro_record("C")).await.ok()["id"].as_i64().unwrap();
    assert!(id > 100_000, "{id}");
    assert_eq!(copy.register("d", &avro_record("D")).await.ok()["id"], id + 1);
    tokio::join!(mirror.stop(), source.stop());
}
