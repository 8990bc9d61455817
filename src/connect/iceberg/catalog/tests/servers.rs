//! Tests against Apache's Java REST catalog and SeaweedFS, which `scripts/test iceberg` starts.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::{
    Router,
    http::{HeaderMap, Method, StatusCode, Uri},
};
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;

use super::{check_commits, check_lost_responses, serve};
use crate::catalog::*;
use crate::{
    commit::{
        TableWriter,
        tests::fixtures::{append, assert_rows, create, properties, schema, source},
    },
    spec::{Change, DataFile, MAIN, RefKind, SnapshotRef, Update},
    upkeep::{Policy, Rounds},
};

fn variable(name: &str) -> String {
    std::env::var(format!("OTTLA_TEST_{name}")).unwrap()
}

fn catalog(pairs: &[(&str, &str)]) -> Catalog {
    let (uri, credential) = (variable("ICEBERG"), variable("ICEBERG_CREDENTIAL"));
    let all = [&[("uri", &*uri), ("credential", &*credential)], pairs].concat();
    Catalog::new(&properties(&all), &Sandbox::default()).unwrap()
}

fn unique_name() -> String {
    format!("n{}.t", uuid::Uuid::new_v4().simple())
}

#[tokio::test]
#[ignore = "needs an Iceberg catalog"]
async fn tasks_commit_in_parallel_and_a_stale_one_cannot() {
    check_commits(&catalog(&[]), &unique_name()).await;
}

/// Of three commits, one is applied and then reported as failed, and one is not applied.
async fn lossy_proxy(commits: Arc<AtomicUsize>) -> String {
    let http = ottla_connect_s3::client::http_client("", None, &Sandbox::default()).unwrap();
    let forward = async move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
        let is_commit = method == Method::POST && uri.path().contains("/tables/");
        let turn = is_commit.then(|| commits.fetch_add(1, Ordering::SeqCst) % 3);
        if turn == Some(1) {
            return (StatusCode::BAD_GATEWAY, Bytes::new());
        }
        let request = http.request(method, format!("{}{uri}", variable("ICEBERG")));
        let response = request.headers(headers).body(body).send().await.unwrap();
        let status = if turn == Some(0) { StatusCode::GATEWAY_TIMEOUT } else { response.status() };
        (status, response.bytes().await.unwrap())
    };
    serve(Router::new().fallback(forward)).await
}

#[tokio::test]
#[ignore = "needs an Iceberg catalog"]
async fn lost_responses_a_second_writer_and_upkeep_keep_each_row_once() {
    let commits = Arc::new(AtomicUsize::new(0));
    let (lossy, name) = (catalog(&[("uri", &lossy_proxy(commits.clone()).await)]), unique_name());
    check_lost_responses(&catalog(&[]), &lossy, &name).await;
    assert!(commits.load(Ordering::SeqCst) > 11);
}

/// Creates a tag and a branch on a snapshot just before it expires, and may lose that response.
struct LateTagger {
    table: Table,
    snapshot_id: i64,
    loses_response: bool,
}

impl TableCatalog for LateTagger {
    fn load(&self) -> BoxFuture<'_, Result<Option<TableMetadata>>> {
        Box::pin(async {
            let mut table = self.table.clone();
            table.refresh().await?;
            Ok(Some(Arc::unwrap_or_clone(table.metadata)))
        })
    }

    fn commit<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(async move {
            let (mut table, snapshot_id) = (self.table.clone(), self.snapshot_id);
            if matches!(&change.updates[0], Update::RemoveSnapshots { snapshot_ids } if snapshot_ids.contains(&snapshot_id))
            {
                let updates =
                    [("tag", RefKind::Tag), ("branch", RefKind::Branch)].map(|(name, kind)| {
                        let target = SnapshotRef { snapshot_id, kind, ..SnapshotRef::default() };
                        Update::SetSnapshotRef { ref_name: name.into(), target }
                    });
                assert!(
                    table
                        .commit(&Change { requirements: Vec::new(), updates: updates.into() })
                        .await?
                );
            }
            assert!(table.commit(change).await?);
            Ok(match self.loses_response {
                true => Outcome::Unknown(Error::retriable("lost")),
                false => Outcome::Applied(Arc::unwrap_or_clone(table.metadata).into()),
            })
        })
    }
}

#[tokio::test]
#[ignore = "needs an Iceberg catalog"]
async fn a_tag_or_branch_that_is_created_during_expiry_keeps_its_rows() {
    for (loses_response, codec) in [(false, "none"), (true, "gzip")] {
        let properties = [
            ("ottla.history.max-snapshots", "1"),
            ("ottla.upkeep.grace-ms", "0"),
            ("write.metadata.compression-codec", codec),
        ];
        let mut table = create(&catalog(&[]), &unique_name(), &properties).await;
        let first = TableWriter::new(table.clone(), "a", None);
        first.claim(&[source(0)]).await.unwrap();
        append(&first, 0, 0..1).await.unwrap();
        let snapshot_id = first.metadata().refs[MAIN].snapshot_id;
        let tagger = Arc::new(LateTagger { table: table.clone(), snapshot_id, loses_response });
        let racing =
            Table::new(table.name(), (*table.metadata).clone(), tagger, table.storage.clone());
        let writer = TableWriter::new(racing, "a", None);
        writer.claim(&[source(0)]).await.unwrap();
        let mut rounds = Rounds::new(writer.clone(), Policy::default());
        for offset in 1..4 {
            append(&writer, 0, offset..offset + 1).await.unwrap();
            rounds.run(&Semaphore::new(1)).await.unwrap();
        }
        assert_rows(&mut table, &[4]).await;
        assert!(table.metadata.snapshot(snapshot_id).is_none());
        for (name, kind) in [("tag", RefKind::Tag), ("branch", RefKind::Branch)] {
            assert_eq!(table.metadata.refs[name].kind, kind);
            let manifests = table.manifests(table.metadata.head(name).unwrap()).await.unwrap();
            assert_eq!(Vec::from_iter(manifests.iter().map(|it| it.added.rows)), [1]);
            table.scan(&manifests[0], |_| Ok(())).await.unwrap();
        }
    }
}

#[tokio::test]
#[ignore = "needs an Iceberg catalog"]
async fn a_large_file_is_written_in_parts_and_read_in_ranges() {
    let table = create(&catalog(&[]), &unique_name(), &[]).await;
    let mut file = TableWriter::new(table.clone(), "a", None).new_file(Some(0));
    let bytes = Vec::from_iter(0..=250).repeat(70_000);
    for chunk in bytes.chunks(3 << 20) {
        file.write(chunk).await.unwrap();
    }
    let written = file.finish(DataFile::default()).await.unwrap();
    let (path, size) = (&written.data.path, bytes.len() as u64);
    assert!(table.storage.read(path).await.unwrap() == bytes);
    assert!(
        table.storage.read_range(path, 7..size - 1).await.unwrap() == bytes[7..bytes.len() - 1]
    );
    assert!(matches!(
        table.storage.read_range(path, size - 1..size + 1).await,
        Err(Error::Fatal(_))
    ));
}

#[tokio::test]
#[ignore = "needs an Iceberg catalog"]
async fn wrong_credentials_and_a_missing_namespace_change_nothing() {
    let assert_fatal = |error: Option<Error>, advice: &str| {
        let is_clear = |text: &String| text.contains(advice) && !text.contains("wrong-secret");
        assert!(matches!(&error, Some(Error::Fatal(text)) if is_clear(text)), "{error:?}");
    };
    assert_fatal(
        catalog(&[("credential", "ottla:wrong-secret")]).check().await.err(),
        "credential",
    );
    let with_token = catalog(&[("credential", ""), ("token", "wrong-secret")]);
    assert_fatal(with_token.check().await.err(), "401");

    let (good, name) = (catalog(&[]), TableName::parse(&unique_name()).unwrap());
    let created = good.create_table(&name, schema(), &[], [].into()).await;
    assert_fatal(created.err(), "does not exist; create it");
    assert_eq!(good.namespace_exists(&name).await, Ok(false));
    assert!(good.load_table(&name).await.unwrap().is_none());

    let key = variable("S3_KEY");
    let wrong = catalog(&[("s3.access-key-id", &key), ("s3.secret-access-key", "wrong-secret")]);
    create(&good, &name.to_string(), &[]).await;
    let mut table = wrong.load_table(&name).await.unwrap().unwrap();
    let before = table.metadata.clone();
    let claimed = TableWriter::new(table.clone(), "a", None).claim(&[source(0)]).await;
    assert_fatal(claimed.err(), "check the access keys");
    table.refresh().await.unwrap();
    assert_eq!(table.metadata, before);
}
