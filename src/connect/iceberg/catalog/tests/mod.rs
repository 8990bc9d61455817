//! The directory catalog, and the REST client against a mock.

mod servers;

use std::{collections::BTreeMap, fs, sync::Arc};

use axum::{
    Router,
    http::{HeaderMap, Method, StatusCode, Uri},
    response::IntoResponse,
};
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use tokio::sync::Semaphore;

use super::*;
use crate::{
    commit::{
        TableWriter,
        tests::fixtures::{
            append, assert_rows, create, directory_catalog, files, properties, schema, source,
        },
    },
    spec::{Change, Field, MAIN, Type},
    upkeep::{Policy, Rounds, Sweeper},
};

/// Serves on loopback until the test's runtime ends.
pub(super) async fn serve(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, router).into_future());
    url
}

/// Two tasks and a schema change compete, and a task takes over a partition.
pub(super) async fn check_commits(catalog: &Catalog, name: &str) {
    let mut table = create(catalog, name, &[("write.metadata.previous-versions-max", "2")]).await;
    assert_eq!(create(catalog, name, &[]).await.metadata.table_uuid, table.metadata.table_uuid);
    assert!(catalog.list_tables().await.unwrap().contains(table.name()));
    let [first, second, third] = [(); 3].map(|()| TableWriter::new(table.clone(), "a", None));
    let consume = async |writer: &TableWriter, partition| {
        assert_eq!(writer.claim(&[source(partition)]).await, Ok([].into()));
        for offset in 0..2 {
            append(writer, partition, offset..offset + 1).await.unwrap();
        }
    };
    tokio::join!(consume(&first, 0), consume(&second, 1));
    let mut wider = schema();
    wider.fields.push(Field::new(0, "added", false, Type::String));
    assert_eq!(first.update_schema(&wider, None).await, Ok(true));
    assert_eq!(second.update_schema(&wider, None).await, Ok(false));
    assert_eq!(second.metadata().schema().find("added").unwrap().id, 3);

    assert_eq!(third.claim(&[source(0)]).await, Ok([(source(0), 2.into())].into()));
    assert!(matches!(append(&first, 0, 2..4).await, Err(Error::Retriable(_))));
    append(&third, 0, 2..3).await.unwrap();
    assert_rows(&mut table, &[3, 2]).await;

    let branch = TableWriter::new(table.clone(), "a", Some("audit"));
    consume(&branch, 0).await;
    assert_rows(&mut table, &[3, 2]).await;
    assert_eq!(table.metadata.head("audit").unwrap().summary["total-records"], "7");
    third.reset_offsets(Some([(source(0), Some(1))].into())).await.unwrap();
    assert_eq!(third.claim(&[source(0)]).await, Ok([(source(0), 1.into())].into()));
    third.reset_offsets(None).await.unwrap();
    assert!(append(&second, 1, 2..3).await.is_err());
    assert_eq!(third.claim(&[source(0), source(1)]).await, Ok([].into()));
}

/// A task with upkeep commits through `lossy`, while another connector commits too.
pub(super) async fn check_lost_responses(reliable: &Catalog, lossy: &Catalog, name: &str) {
    let properties = [("ottla.history.max-snapshots", "3"), ("ottla.upkeep.grace-ms", "0")];
    let mut table = create(reliable, name, &properties).await;
    let writer = TableWriter::new(create(lossy, name, &[]).await, "a", None);
    let other = TableWriter::new(table.clone(), "b", None);
    let consume = async |writer: &TableWriter, partition| {
        writer.claim(&[source(partition)]).await.unwrap();
        for offset in 0..10 {
            append(writer, partition, offset..offset + 1).await.unwrap();
        }
    };
    tokio::join!(consume(&writer, 0), consume(&other, 1));
    assert_rows(&mut table, &[10, 10]).await;
    let mut rounds = Rounds::new(writer.clone(), Policy::default());
    for offset in 10..14 {
        append(&writer, 0, offset..offset + 1).await.unwrap();
        rounds.run(&Semaphore::new(1)).await.unwrap();
    }
    assert_rows(&mut table, &[14, 10]).await;
    assert_eq!((files(&mut table).await.len(), table.metadata.snapshots.len()), (14, 3));
    let stored = table.storage.list(&writer.layout(&table.metadata).data).await.unwrap().unwrap();
    assert_eq!(stored.len(), 4, "{stored:?}");
}

#[tokio::test]
async fn a_directory_commits_conditionally_and_keeps_few_versions() {
    let root = tempfile::tempdir().unwrap();
    let catalog = directory_catalog(root.path());
    check_commits(&catalog, "db.inner.t").await;
    let metadata = root.path().join("lake/db/inner/t/metadata");
    let hint = fs::read_to_string(metadata.join("version-hint.text")).unwrap();
    // Three versions, the hint, and the manifests of two branches.
    assert_eq!(metadata.read_dir().unwrap().count(), 6);
    let latest = fs::read(metadata.join(format!("v{hint}.metadata.json"))).unwrap();
    let table =
        catalog.load_table(&TableName::parse("db.inner.t").unwrap()).await.unwrap().unwrap();
    let hinted = TableMetadata::parse(serde_json::from_slice(&latest).unwrap()).unwrap();
    assert_eq!(hinted.head(MAIN), table.metadata.head(MAIN));

    fs::rename(root.path().join("lake/db/inner"), root.path().join("lake/moved")).unwrap();
    assert!(table.clone().refresh().await.unwrap_err().to_string().contains("dropped"));
    let moved = catalog.load_table(&TableName::parse("moved.t").unwrap()).await;
    assert!(moved.err().unwrap().to_string().contains("copied or moved"));
}

#[tokio::test]
async fn a_directory_stays_inside_the_allowed_ones() {
    let (root, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let catalog = directory_catalog(root.path());
    let elsewhere = outside.path().to_str().unwrap();
    let table = create(&catalog, "db.t", &[("write.data.path", elsewhere)]).await;
    let writer = TableWriter::new(table, "a", None);
    writer.claim(&[source(0)]).await.unwrap();
    let denied = append(&writer, 0, 0..1).await.unwrap_err();
    std::os::unix::fs::symlink(outside.path(), root.path().join("lake/link")).unwrap();
    let name = TableName::parse("link.t").unwrap();
    let linked = catalog.create_table(&name, schema(), &[], BTreeMap::new()).await.err().unwrap();
    for error in [denied, linked] {
        assert!(error.to_string().contains("ottla.connect.allowed.directories"), "{error}");
    }
    assert_eq!(outside.path().read_dir().unwrap().count(), 0);
    for name in ["t", "db..t", "db./t", "../x.t", "db.t\n"] {
        assert!(TableName::parse(name).is_err(), "{name}");
    }
}

#[test]
fn wrong_keys_are_named() {
    let rest = ("uri", "http://127.0.0.1:1");
    for (pairs, key) in [
        (&[("type", "rest")][..], "uri"),
        (&[("warehouse", "s3://bucket/lake")], "warehouse"),
        (&[("warehouse", "/not/allowed")], "warehouse"),
        (&[rest, ("client.assume-role.arn", "a")], "client.assume-role.arn"),
        (&[rest, ("header.Host", "a")], "header.Host"),
        (&[rest, ("s3.access-key-id", "a")], "s3.secret-access-key"),
        (&[rest, ("adls.connection-string.a", "AccountKey=a")], "adls.connection-string.a"),
        (&[rest, ("gcs.encryption-key", "a")], "gcs.encryption-key"),
        (&[rest, ("client.region", "a/b")], "client.region"),
        (&[rest, ("rest.auth.type", "sigv4"), ("client.region", "a")], "rest.access-key-id"),
    ] {
        let problem = Catalog::new(&properties(pairs), &Sandbox::default()).err().unwrap();
        assert_eq!(problem.key, format!("{PREFIX}{key}"));
    }
    let unused = [
        ("io-impl", "a"),
        ("scope", "a"),
        ("s3.ssl-enabled", "false"),
        ("s3.remote-signing-enabled", "false"),
    ];
    assert_eq!(unused_keys(&properties(&[&[rest], &unused[..]].concat())).len(), unused.len());
}

#[test]
fn an_unsupported_catalog_names_its_replacement() {
    let hive = "metastore.catalog.servlet.port";
    for (key, value, advice) in [
        ("type", "hive", hive),
        ("catalog-impl", "org.apache.iceberg.hive.HiveCatalog", hive),
        ("uri", "thrift://127.0.0.1:1", hive),
        ("type", "jdbc", "REST catalog server"),
        ("catalog-impl", "org.apache.iceberg.nessie.NessieCatalog", "REST catalog server"),
    ] {
        let problem =
            Catalog::new(&properties(&[(key, value)]), &Sandbox::default()).err().unwrap();
        assert!(problem.key.ends_with(key) && problem.message.contains(advice), "{problem:?}");
    }
}

/// The target and the headers of each request.
type Requests = Arc<Mutex<Vec<(String, HeaderMap)>>>;

/// A catalog and a store. It revokes its first token, and its vended keys have always expired.
async fn mock() -> (String, Requests) {
    let requests = Requests::default();
    let log = requests.clone();
    let handle = async move |uri: Uri, headers: HeaderMap| {
        log.lock().push((uri.to_string(), headers.clone()));
        let count = log.lock().iter().filter(|(target, _)| *target == uri.to_string()).count();
        let token = headers.get("original-authorization").map(|it| it.to_str().unwrap());
        let host = headers["host"].to_str().unwrap();
        let body = match uri.path() {
            "/v1/oauth/tokens" => {
                json!({"access_token": format!("token{count}"), "expires_in": 3600})
            }
            "/bucket/t/file" | "/bucket/t%2Ffile" => return [("etag", "\"1\"")].into_response(),
            _ if token == Some("Bearer token1") => return StatusCode::UNAUTHORIZED.into_response(),
            "/v1/config" => json!({"defaults": {}, "overrides": {"prefix": "a%3Ab"}}),
            "/v1/a%3Ab/namespaces/x%1Fy%20z/tables/t%3F" => json!({
                "metadata": TableMetadata::new(
                    "s3://bucket/t", &schema(), &PartitionSpec::default(), &[].into(), 0,
                ).unwrap(),
                "config": {"s3.endpoint": format!("http://{host}"), "s3.path-style-access": "true"},
                "storage-credentials": [{"prefix": "s3://bucket/t", "config": {
                    "s3.access-key-id": format!("vended{count}"), "s3.secret-access-key": "s",
                    "s3.session-token": format!("session{count}"),
                    "s3.session-token-expires-at-ms": "1",
                }}, {"prefix": "gs", "config": {
                    "gcs.service.host": format!("http://{host}"),
                    "gcs.oauth2.token": format!("google{count}"),
                }}, {"prefix": "abfss://", "config": {
                    "adls.connection-string.account": format!("http://{host}"),
                    "adls.sas-token.account.localhost": format!("sig=azure{count}"),
                }}],
            }),
            _ => {
                let body = json!({"error": {"message": format!("no route for {token:?}")}});
                return (StatusCode::BAD_REQUEST, body.to_string()).into_response();
            }
        };
        body.to_string().into_response()
    };
    (serve(Router::new().fallback(handle)).await, requests)
}

#[tokio::test]
async fn requests_are_signed_and_tokens_and_vended_keys_are_renewed() {
    let (url, requests) = mock().await;
    let properties = properties(&[
        ("uri", &url),
        ("warehouse", "a b"),
        ("credential", "id:secret"),
        ("rest.sigv4-enabled", "true"),
        ("rest.signing-name", "glue"),
        ("rest.signing-region", "eu-west-1"),
        ("rest.access-key-id", "own"),
        ("rest.secret-access-key", "hidden"),
    ]);
    let catalog = Catalog::new(&properties, &Sandbox::default()).unwrap();
    let table = catalog.load_table(&TableName::parse("x.y z.t?").unwrap()).await.unwrap().unwrap();
    let last = |name: &str| requests.lock().last().unwrap().1[name].to_str().unwrap().to_owned();
    assert_eq!(requests.lock()[1].0, "/v1/config?warehouse=a%20b");
    assert_eq!(last("original-authorization"), "Bearer token2");
    assert_eq!(last("x-iceberg-access-delegation"), "vended-credentials");
    let signature = last("authorization");
    assert!(signature.starts_with("AWS4-HMAC-SHA256 Credential=own/"), "{signature}");
    assert!(signature.contains("/eu-west-1/glue/aws4_request") && signature.contains(";host;"));

    let mut sessions = Vec::new();
    for _ in 0..2 {
        table.storage.write("s3://bucket/t/file", "a".into()).await.unwrap();
        assert!(last("authorization").contains("Credential=vended"));
        sessions.push(last("x-amz-security-token"));
    }
    assert_ne!(sessions[0], sessions[1]);
    table.storage.write("gs://bucket/t/file", "a".into()).await.unwrap();
    assert!(last("authorization").starts_with("Bearer google"));
    table.storage.write("abfss://bucket@account.localhost/t/file", "a".into()).await.unwrap();
    assert!(requests.lock().last().unwrap().0.contains("sig=azure"));
    let unvended = table.storage.write("s3://bucket/other/file", "a".into()).await.unwrap_err();
    assert!(unvended.to_string().contains("vends no credentials"), "{unvended}");
    let failure = catalog.try_load_table(&TableName::parse("x.t").unwrap()).await.err().unwrap();
    assert!(failure.is_bad_request(), "{failure:?}");
    assert!(failure.error.to_string().contains("Bearer [hidden]"), "{failure:?}");
}

/// A catalog that requires a location, rejects the property `unsupported` and every commit as a
/// conflict, and hides the namespace `private`. Only the namespace `db` has a location.
async fn demanding_catalog() -> Catalog {
    let created = Arc::new(Mutex::new(None));
    let handle = async move |method: Method, uri: Uri, body: String| {
        let body: Json = serde_json::from_str(&body).unwrap_or_default();
        let reject = |status, message| (status, json!({"error": {"message": message}}));
        let (status, response) = match (method.as_str(), uri.path().rsplit('/').next().unwrap()) {
            ("GET", "db") => (200, json!({"properties": {"location": "s3://bucket/db/"}})),
            ("GET", "private") => reject(403, "may not read"),
            ("GET", "t") => created.lock().clone().map_or(reject(404, "absent"), |it| (200, it)),
            ("GET", _) => (200, json!({})),
            (_, "t") => reject(409, "the table is locked"),
            _ if uri.path().contains("private") => reject(403, "may not create with fixed-token"),
            _ if body["stage-create"] == true => panic!("the creation is staged"),
            _ if body["location"].is_null() => reject(400, "location cannot be null"),
            _ if body["properties"]["unsupported"].is_string() => {
                reject(409, "unsupported property")
            }
            _ => {
                let (location, spec) =
                    (body["location"].as_str().unwrap(), PartitionSpec::default());
                let table = TableMetadata::new(location, &schema(), &spec, &[].into(), 0).unwrap();
                (200, created.lock().insert(json!({"metadata": table})).clone())
            }
        };
        (StatusCode::from_u16(status).unwrap(), response.to_string())
    };
    let url = serve(Router::new().fallback(handle)).await;
    let keys =
        [("s3.endpoint", &*url), ("s3.access-key-id", "key"), ("s3.secret-access-key", "secret")];
    let keys = [&keys[..], &[("uri", &*url), ("token", "fixed-token")]].concat();
    Catalog::new(&properties(&keys), &Sandbox::default()).unwrap()
}

#[tokio::test]
async fn a_catalog_gets_the_location_that_it_requires_and_its_reasons_are_shown() {
    let catalog = demanding_catalog().await;
    let create = async |name, pairs: &[(&str, &str)]| {
        catalog
            .create_table(&TableName::parse(name).unwrap(), schema(), &[], properties(pairs))
            .await
    };
    for (name, reason) in [
        ("db.t", "409 Conflict: unsupported property"),
        ("other.t", "location cannot be null. If the catalog requires a location"),
        ("private.t", "403 Forbidden: may not create with [hidden]"),
    ] {
        let error = create(name, &[("unsupported", "")]).await.err();
        assert!(matches!(&error, Some(Error::Fatal(text)) if text.contains(reason)), "{error:?}");
    }
    let mut table = create("db.t", &[]).await.unwrap();
    assert_eq!(table.metadata.location, "s3://bucket/db/t");
    let error = table.commit(&Change::of_schema(&table.metadata, schema())).await.unwrap_err();
    assert!(error.to_string().contains("the table is locked"), "{error}");
}

/// A catalog that rejects a request for credentials with `status`, and whose store forbids listing.
/// Returns its URL, and the number of those requests.
async fn catalog_without_vending(status: StatusCode) -> (String, Arc<Mutex<usize>>) {
    let (rejections, exists) = (Arc::new(Mutex::new(0)), Arc::new(Mutex::new(false)));
    let counted = rejections.clone();
    let handle = async move |method: Method, uri: Uri, headers: HeaderMap| {
        let name = uri.path().rsplit('/').next().unwrap();
        if ["t", "tables"].contains(&name) && headers.contains_key("x-iceberg-access-delegation") {
            *counted.lock() += 1;
            return (status, json!({"error": {"message": "cannot vend"}}).to_string());
        }
        *exists.lock() |= method == Method::POST;
        let spec = PartitionSpec::default();
        let metadata = TableMetadata::new("s3://bucket/t", &schema(), &spec, &[].into(), 0);
        let config = json!({
            "s3.endpoint": format!("http://{}", headers["host"].to_str().unwrap()),
            "s3.path-style-access": "true", "s3.access-key-id": "a", "s3.secret-access-key": "b",
        });
        match name {
            _ if uri.path().starts_with("/bucket") => (
                StatusCode::METHOD_NOT_ALLOWED,
                "<Error><Code>MethodNotAllowed</Code></Error>".into(),
            ),
            _ if uri.path().starts_with("/denied") => (StatusCode::FORBIDDEN, String::new()),
            "t" if !*exists.lock() => (StatusCode::NOT_FOUND, "{}".into()),
            _ => {
                let metadata = TableMetadata {
                    table_uuid: uuid::Uuid::max().to_string(),
                    ..metadata.unwrap()
                };
                (StatusCode::OK, json!({"metadata": metadata, "config": config}).to_string())
            }
        }
    };
    (serve(Router::new().fallback(handle)).await, rejections)
}

#[tokio::test]
async fn a_catalog_that_vends_no_credentials_is_used_without_them() {
    let header = "header.X-Iceberg-Access-Delegation";
    let name = TableName::parse("db.t").unwrap();
    for status in [StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN] {
        for (own, expected) in [(None, 2), (Some((header, "")), 0)] {
            let (url, rejections) = catalog_without_vending(status).await;
            let keys = properties(&Vec::from_iter(own.into_iter().chain([("uri", &*url)])));
            let catalog = Catalog::new(&keys, &Sandbox::default()).unwrap();
            assert!(catalog.load_table(&name).await.unwrap().is_none());
            create(&catalog, "db.t", &[]).await.refresh().await.unwrap();
            assert_eq!(*rejections.lock(), expected);
        }
        let (url, _) = catalog_without_vending(status).await;
        let keys = properties(&[("uri", &url), (header, "vended-credentials")]);
        let error = Catalog::new(&keys, &Sandbox::default()).unwrap().load_table(&name).await.err();
        assert!(error.unwrap().to_string().contains("cannot vend"));
    }
}

#[tokio::test]
async fn a_store_that_forbids_listing_is_not_swept() {
    let (url, _) = catalog_without_vending(StatusCode::BAD_REQUEST).await;
    let catalog = Catalog::new(&properties(&[("uri", &url)]), &Sandbox::default()).unwrap();
    let table = create(&catalog, "db.t", &[]).await;
    assert_eq!(table.storage.list("s3://bucket/t/data").await, Ok(None));
    // A missing right is still an error.
    assert!(table.storage.list("s3://denied/t/data").await.is_err());
    assert_eq!(Sweeper::default().run(&TableWriter::new(table, "a", None)).await, Ok(()));
}
