//! Runs the sink over HTTP against a mock of S3, in which each request fails once in each way.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use axum::{
    Router,
    body::Body,
    extract::State,
    http::{HeaderMap, Method, StatusCode, Uri},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use ottla_client::Partition;
use ottla_connect_api::{Config, Error, Result, Sandbox, SinkTask};
use ottla_core::base::SystemClock;
use parking_lot::Mutex;

use super::{PREFIX, config, events};
use crate::{
    client,
    commit::Bucket,
    keys::{ACCESS_KEY, SECRET_KEY, STORE_URL},
    settings::Settings,
    task::Task,
};

const RECORDS: i64 = 6;
/// `object_store` searches some responses for this word, and they contain the connector's name.
const CONNECTOR: &str = "SlowDown";
const ERROR: &str =
    "<?xml version=\"1.0\"?>\n \n<Error><Code>ServiceUnavailable</Code><Message/></Error>";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// Without a body, and so without the code that marks it as temporary.
    Blank400,
    Status503,
    /// The request takes effect, but its response never completes.
    LostResponse,
    /// The request takes effect, but a proxy reports a timeout.
    GatewayTimeout,
    ErrorIn200,
    /// The request has no effect, and the body ends after the white space that precedes a result.
    BlankIn200,
}

#[derive(Default)]
struct Store {
    /// The version and the contents of each object.
    objects: BTreeMap<String, (usize, Bytes)>,
    parts: BTreeMap<(String, usize), Bytes>,
    /// The kind of each request so far.
    requests: Vec<&'static str>,
    fault: Option<(usize, Fault)>,
}

struct Request {
    kind: &'static str,
    key: String,
    query: BTreeMap<String, String>,
    headers: HeaderMap,
    body: Bytes,
}

impl Request {
    fn new(method: &Method, uri: &Uri, headers: HeaderMap, body: Bytes) -> Self {
        let url = reqwest::Url::parse(&format!("http://localhost{uri}")).unwrap();
        let query: BTreeMap<_, _> = url.query_pairs().into_owned().collect();
        let kind = match (method.as_str(), query.contains_key("uploadId")) {
            ("PUT", true) => "part",
            ("PUT", _) if headers.contains_key("x-amz-copy-source") => "copy",
            ("PUT", _) => "put",
            ("POST", true) => "complete",
            ("POST", _) => "create",
            ("GET", _) if query.contains_key("list-type") => "list",
            ("GET", _) => "get",
            ("HEAD", _) => "head",
            _ => "delete",
        };
        Self { kind, key: key(uri.path()), query, headers, body }
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }
}

fn key(path: &str) -> String {
    let key = path.trim_start_matches('/').trim_start_matches("test").trim_start_matches('/');
    key.replace("%2B", "+").replace("%3D", "=")
}

impl Store {
    fn write(&mut self, key: &str, bytes: Bytes) -> String {
        let version = self.requests.len();
        self.objects.insert(key.to_owned(), (version, bytes));
        format!("\"{version}\"")
    }

    fn apply(&mut self, request: &Request) -> Response {
        let Request { key, query, .. } = request;
        let missing = |code| {
            (StatusCode::NOT_FOUND, format!("<Error><Code>{code}</Code></Error>")).into_response()
        };
        let etag = self.objects.get(key).map(|(version, _)| format!("\"{version}\""));
        match request.kind {
            "put" => {
                let is_outdated =
                    request.header("if-match").is_some_and(|it| Some(it) != etag.as_deref());
                if is_outdated || request.header("if-none-match").is_some() && etag.is_some() {
                    return StatusCode::PRECONDITION_FAILED.into_response();
                }
                [("etag", self.write(key, request.body.clone()))].into_response()
            }
            "copy" => {
                let source = self::key(request.header("x-amz-copy-source").unwrap());
                let Some((_, bytes)) = self.objects.get(&source).cloned() else {
                    return missing("NoSuchKey");
                };
                let etag = self.write(key, bytes);
                format!("<CopyObjectResult><ETag>{etag}</ETag></CopyObjectResult>").into_response()
            }
            "create" => {
                let root = "InitiateMultipartUploadResult";
                format!("<{root}><UploadId>{}</UploadId></{root}>", self.requests.len())
                    .into_response()
            }
            "part" => {
                let place = (query["uploadId"].clone(), query["partNumber"].parse().unwrap());
                self.parts.insert(place, request.body.clone());
                [("etag", "\"part\"")].into_response()
            }
            "complete" => {
                let parts = self.parts.extract_if(.., |(id, _), _| *id == query["uploadId"]);
                let bytes: Bytes = parts.flat_map(|(_, part)| part).collect();
                if bytes.is_empty() {
                    return missing("NoSuchUpload");
                }
                let (root, etag) = ("CompleteMultipartUploadResult", self.write(key, bytes));
                format!("<{root}><Key>{key}</Key><ETag>{etag}</ETag></{root}>").into_response()
            }
            "list" => {
                let listed = self.objects.keys().filter(|key| key.starts_with(&query["prefix"]));
                let rest = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
                let entries =
                    listed.map(|key| format!("<Contents><Key>{key}</Key>{rest}</Contents>"));
                format!("<ListBucketResult>{}</ListBucketResult>", entries.collect::<String>())
                    .into_response()
            }
            "get" | "head" => match etag {
                Some(etag) => ([("etag", etag)], self.objects[key].1.clone()).into_response(),
                None => missing("NoSuchKey"),
            },
            _ => {
                self.objects.remove(key);
                StatusCode::NO_CONTENT.into_response()
            }
        }
    }

    fn handle(&mut self, request: &Request) -> Response {
        self.requests.push(request.kind);
        let fault = self.fault.filter(|(index, _)| index + 1 == self.requests.len());
        match fault.map(|(_, fault)| fault) {
            None => self.apply(request),
            Some(Fault::Status503) => (StatusCode::SERVICE_UNAVAILABLE, ERROR).into_response(),
            Some(Fault::Blank400) => StatusCode::BAD_REQUEST.into_response(),
            Some(Fault::ErrorIn200) => ERROR.into_response(),
            Some(Fault::BlankIn200) => "  ".into_response(),
            Some(Fault::GatewayTimeout) => {
                self.apply(request);
                StatusCode::GATEWAY_TIMEOUT.into_response()
            }
            Some(Fault::LostResponse) => {
                self.apply(request);
                let lost = Err::<Bytes, _>(std::io::Error::other("lost"));
                Body::from_stream(futures::stream::iter([lost])).into_response()
            }
        }
    }
}

struct Fixture {
    store: Arc<Mutex<Store>>,
    config: Config,
    bucket: Bucket,
}

impl Fixture {
    /// The server runs until the test's runtime ends.
    async fn start(retries: &str) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let store = Arc::<Mutex<Store>>::default();
        let handle = async |store: State<Arc<Mutex<Store>>>, method, uri, headers, body| {
            store.lock().handle(&Request::new(&method, &uri, headers, body))
        };
        let router = Router::new().fallback(handle).with_state(Arc::clone(&store));
        tokio::spawn(async { axum::serve(listener, router).await });
        let keys = [(ACCESS_KEY, "a"), (SECRET_KEY, "b"), ("s3.part.retries", retries)];
        let config = config(&[&[(STORE_URL, &*url)], &keys[..]].concat());
        let client = client::connect(&config, &Sandbox::default()).unwrap();
        Self { store, config, bucket: Bucket::new(client, PREFIX, CONNECTOR) }
    }

    /// One run of a task, with an empty consumer group.
    async fn run(&self, part_bytes: usize) -> Result<()> {
        self.bucket.check(0).await?;
        let mut settings = Settings::new(&self.config).unwrap();
        settings.part_bytes = part_bytes;
        let mut task = Task::new(
            settings,
            self.bucket.clone(),
            Arc::new(SystemClock),
            Default::default(),
            Default::default(),
        );
        let offsets = task.open(&[(Partition::new("t", 0), None)]).await?;
        let start = offsets.into_values().next().unwrap_or(0);
        task.put(events(start..RECORDS), false).await.map(drop)
    }

    /// Stores all records despite the fault, and returns the kinds of the requests.
    async fn check(&self, part_bytes: usize, fault: Option<(usize, Fault)>) -> Vec<&'static str> {
        *self.store.lock() = Store { fault, ..Store::default() };
        match self.run(part_bytes).await {
            Err(Error::Retriable(_)) if fault.is_some() => self.run(part_bytes).await,
            result => result,
        }
        .unwrap_or_else(|error| panic!("{fault:?}: {error}"));
        let store = self.store.lock();
        let published = store.objects.iter().filter(|(key, _)| !key.starts_with(PREFIX));
        let text: Vec<u8> = published.flat_map(|(_, (_, bytes))| bytes.clone()).collect();
        let expected = (0..RECORDS).map(|id| format!("{{\"id\":{id},\"group\":{}}}\n", id % 3));
        let kind = fault.map(|(index, _)| store.requests[index]);
        let text = String::from_utf8(text).unwrap();
        assert_eq!(text, expected.collect::<String>(), "{fault:?} of {kind:?}");
        store.requests.clone()
    }

    async fn check_every_request(&self) {
        use Fault::{Blank400, BlankIn200, ErrorIn200, GatewayTimeout, LostResponse, Status503};
        let mut kinds = BTreeSet::new();
        for part_bytes in [1 << 20, 40] {
            for (index, kind) in self.check(part_bytes, None).await.into_iter().enumerate() {
                kinds.insert(kind);
                for fault in [Status503, LostResponse, GatewayTimeout, ErrorIn200] {
                    self.check(part_bytes, Some((index, fault))).await;
                }
                if kind == "head" {
                    self.check(part_bytes, Some((index, Blank400))).await;
                }
                if matches!(kind, "copy" | "complete") {
                    self.check(part_bytes, Some((index, BlankIn200))).await;
                }
            }
        }
        let all = ["complete", "copy", "create", "delete", "get", "head", "list", "part", "put"];
        assert_eq!(kinds, all.into());
    }
}

#[tokio::test]
async fn each_record_is_stored_once_if_any_request_fails_and_the_task_restarts() {
    Fixture::start("0").await.check_every_request().await;
}

#[tokio::test]
async fn a_reset_fails_if_its_listing_is_an_error_with_status_200() {
    let fixture = Fixture::start("0").await;
    let next = fixture.check(1 << 20, None).await.len();
    fixture.store.lock().fault = Some((next, Fault::ErrorIn200));
    let error = fixture.bucket.alter_offsets(None).await.unwrap_err();
    assert!(error.to_string().contains("ServiceUnavailable"), "{error}");
}

mod long {
    #[tokio::test]
    #[ignore = "slow"]
    async fn each_record_is_stored_once_if_any_request_fails_and_is_retried() {
        super::Fixture::start("3").await.check_every_request().await;
    }
}
