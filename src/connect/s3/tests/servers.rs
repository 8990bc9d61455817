//! Tests against a real S3 server.

use std::{collections::BTreeMap, env, sync::Arc};

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::{ObjectStoreExt, path::Path, prefix::PrefixStore};
use ottla_client::Partition;
use ottla_connect_api::*;
use ottla_core::base::SystemClock;

use super::{config, contents, events, format, partitioner, record, with_field};
use crate::{
    S3Sink, client,
    format::tests::{nested_values, parquet_rows},
    keys::{ACCESS_KEY, BUCKET, COMMIT_PREFIX, SECRET_KEY, STORE_URL},
    siblings::tests::{ARCHIVE, delete, put},
};

/// A directory of its own in the bucket.
struct Directory(String);

impl Directory {
    fn new() -> Self {
        let random = ring::rand::generate(&ring::rand::SystemRandom::new()).unwrap();
        Self(format!("sink-{:x}", u64::from_le_bytes(random.expose())))
    }

    fn context(&self, keys: &[(&str, &str)]) -> TaskContext {
        let variable = |suffix| env::var(format!("OTTLA_TEST_S3{suffix}")).unwrap();
        let own = [
            (STORE_URL, &*variable("")),
            (ACCESS_KEY, &variable("_KEY")),
            (SECRET_KEY, &variable("_SECRET")),
            ("topics.dir", &format!("{}/topics", self.0)),
            (COMMIT_PREFIX, &format!("{}/commits", self.0)),
        ];
        TaskContext::unstored(
            TaskId { connector: "a/b c".into(), task: 0 },
            config(&[&own, keys].concat()),
            Environment { sandbox: Arc::default(), clock: Arc::new(SystemClock) },
        )
    }

    async fn open(&self, keys: &[(&str, &str)]) -> (Box<dyn SinkTask>, Option<i64>) {
        let mut task = S3Sink.start(self.context(keys), History::default()).await.unwrap();
        let offsets = task.open(&[(Partition::new("t", 0), None)]).await.unwrap();
        (task, offsets.into_values().next())
    }

    async fn objects(&self, keys: &[(&str, &str)], below: &str) -> BTreeMap<String, Bytes> {
        let store = client::connect(&self.context(keys).config, &Sandbox::default()).unwrap();
        contents(&PrefixStore::new(store, format!("{}/{below}", self.0))).await
    }
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn validation_reports_wrong_keys_and_a_missing_bucket() {
    let directory = Directory::new();
    let TaskContext { config, environment, .. } = directory.context(&[]);
    assert_eq!(S3Sink.validate(&config, &environment).await.errors, []);
    for key in [ACCESS_KEY, SECRET_KEY, BUCKET] {
        let context = directory.context(&[(key, &directory.0)]);
        let problems = S3Sink.validate(&context.config, &environment).await.errors;
        assert_eq!(Vec::from_iter(problems.iter().map(|it| &it.key)), [key], "{problems:?}");
        assert!(
            matches!(S3Sink.start(context, History::default()).await, Err(Error::Fatal(_))),
            "{key}"
        );
    }
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn a_zombie_is_fenced_and_a_reset_starts_again() {
    let directory = Directory::new();
    let (mut zombie, _) = directory.open(&[]).await;
    zombie.put(events(0..4), false).await.unwrap();
    let (mut task, start) = directory.open(&[("flush.size", "1")]).await;
    assert_eq!(start, Some(3));
    assert!(matches!(zombie.put(events(4..6), false).await, Err(Error::Retriable(_))));
    task.put(events(3..4), false).await.unwrap();
    let objects = directory.objects(&[], "topics/t/partition=0").await;
    assert_eq!(Vec::from_iter(objects.keys()), ["t+0+0000000000.json", "t+0+0000000003.json"]);
    assert_eq!(objects["t+0+0000000003.json"], "{\"id\":3,\"group\":0}\n");

    let TaskContext { id, config, environment, .. } = directory.context(&[]);
    S3Sink.alter_offsets([].into(), &id.connector, &config, &environment, None).await.unwrap();
    assert_eq!(directory.open(&[]).await.1, None);
    let commits = directory.objects(&[], "commits").await;
    assert_eq!(Vec::from_iter(commits.keys()), ["a%2Fb c/+probe-0", "a%2Fb c/t/0/manifest"]);
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn parquet_files_and_unusual_names_round_trip() {
    let directory = Directory::new();
    let keys = [("format.class", &*format("parquet.Parquet")), ("flush.size", "2")];
    let records = (0..).zip(nested_values()).map(|(offset, value)| record(0, offset, value));
    directory.open(&keys).await.0.put(records.collect(), false).await.unwrap();
    let mut objects = directory.objects(&[], "topics/t/partition=0").await;
    assert_eq!(parquet_rows(objects.remove("t+0+0000000000.snappy.parquet").unwrap()).len(), 2);

    let class = partitioner("Field");
    let keys = [("partitioner.class", &*class), ("partition.field.name", "f"), ("flush.size", "1")];
    let records = vec![with_field(2, "f", "../é +&?\u{ffff}".into())];
    directory.open(&keys).await.0.put(records, false).await.unwrap();
    let names = Vec::from_iter(directory.objects(&[], "topics/t").await.into_keys());
    assert_eq!(names[0], "f=..%2Fé +&%3F%EF%BF%BF/t+0+0000000002.json");
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn a_large_object_is_uploaded_in_parts_within_the_memory_limit() {
    let directory = Directory::new();
    let keys = [
        ("format.class", &*format("bytearray.ByteArray")),
        ("format.bytearray.separator", ""),
        ("flush.size", "11"),
        ("s3.part.size", "5242880"),
        ("ottla.buffer.bytes", "7000000"),
    ];
    let value = |offset| Data::schemaless(Value::Bytes(vec![offset as u8; 1 << 20].into()));
    let (mut task, _) = directory.open(&keys).await;
    task.put((0..17).map(|offset| record(0, offset, value(offset))).collect(), false)
        .await
        .unwrap();
    task.close(&[Partition::new("t", 0)]).await.unwrap();
    let store = client::connect(&directory.context(&[]).config, &Sandbox::default()).unwrap();
    let topics = Path::from(format!("{}/topics", directory.0));
    let objects: Vec<_> = store.list(Some(&topics)).try_collect().await.unwrap();
    assert_eq!((objects.len(), objects[0].size), (1, 11 << 20));
    for boundary in [5, 10] {
        let range = (boundary << 20) - 1..(boundary << 20) + 1;
        let bytes = store.get_range(&objects[0].location, range).await.unwrap();
        assert_eq!(bytes[..], [boundary as u8 - 1, boundary as u8]);
    }
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn keys_headers_and_tombstones_are_stored_once_across_owners() {
    let (directory, records) = (Directory::new(), vec![put(0, "a"), delete(1, "a"), put(2, "b")]);
    let (mut zombie, _) = directory.open(&ARCHIVE).await;
    let (mut task, _) = directory.open(&ARCHIVE).await;
    assert!(matches!(zombie.put(records.clone(), false).await, Err(Error::Retriable(_))));
    assert!(directory.objects(&[], "topics").await.is_empty());
    task.put(records, false).await.unwrap();
    let expected = [
        ("partition=0/t+0+0000000000.json", "\"v0\"\n\"v2\"\n"),
        ("partition=0/t+0+0000000000.keys.json", "\"a\"\n\"b\"\n"),
        ("partition=0/t+0+0000000000.headers.json", "[]\n[]\n"),
        ("tombstone/t+0+0000000001.keys.json", "\"a\"\n"),
        ("tombstone/t+0+0000000001.headers.json", "[]\n"),
    ];
    let expected = expected.map(|(name, rows)| (name.to_owned(), Bytes::from(rows)));
    assert_eq!(directory.objects(&[], "topics/t").await, BTreeMap::from(expected));
    assert_eq!(directory.open(&ARCHIVE).await.1, Some(3));
}

mod long {
    use futures::future::join_all;
    use object_store::PutMode;

    use super::*;

    /// The protocol relies on this property of the store. SeaweedFS takes seconds for each round.
    #[tokio::test]
    #[ignore = "needs an S3 server"]
    async fn one_of_several_concurrent_conditional_puts_succeeds() {
        let directory = Directory::new();
        let store = client::connect(&directory.context(&[]).config, &Sandbox::default()).unwrap();
        let (path, mut mode) = (Path::from(format!("{}/contended", directory.0)), PutMode::Create);
        for round in 0..4 {
            let put =
                |task| store.put_opts(&path, format!("{round} {task}").into(), mode.clone().into());
            let mut winners: Vec<_> =
                join_all((0..4).map(put)).await.into_iter().flatten().collect();
            assert_eq!(winners.len(), 1, "round {round}");
            mode = PutMode::Update(winners.remove(0).into());
        }
    }
}
