//! What the cloud client sends to a mock server, and what it makes of unusual responses.

use axum::{
    Router,
    extract::Request,
    http::{StatusCode, request::Parts},
};
use parking_lot::Mutex;
use tokio::net::TcpListener;

use super::*;

const KEYS: &[(&str, &str)] = &[("access.key.id", "id"), ("access.key", "secret")];

/// A server that gives every request the same response.
#[derive(Clone, Default)]
struct Mock {
    response: Arc<Mutex<(StatusCode, String)>>,
    requests: Arc<Mutex<Vec<Parts>>>,
}

impl Mock {
    async fn start() -> (Self, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (mock, endpoint) =
            (Self::default(), format!("http://{}", listener.local_addr().unwrap()));
        let shared = mock.clone();
        let router = Router::new().fallback(async move |request: Request| {
            let (head, body) = request.into_parts();
            axum::body::to_bytes(body, 1 << 20).await.unwrap();
            shared.requests.lock().push(head);
            let (status, text) = shared.response.lock().clone();
            (status, [("etag", "\"1\""), ("last-modified", "Wed, 01 Jan 2025 00:00:00 GMT")], text)
        });
        tokio::spawn(async { axum::serve(listener, router).await });
        (mock, endpoint)
    }

    fn fail_with(&self, status: u16, code: &str) {
        let text = format!(
            "<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Token>hunter2</Token></Error>"
        );
        *self.response.lock() = (StatusCode::from_u16(status).unwrap(), text);
        self.requests.lock().clear();
    }

    fn last_header(&self, name: &str) -> Option<String> {
        let requests = self.requests.lock();
        Some(requests.last()?.headers.get(name)?.to_str().unwrap().to_owned())
    }
}

#[tokio::test]
async fn every_provider_classifies_errors_sends_once_and_hides_the_body() {
    use ErrorKind::*;
    let (mock, endpoint) = Mock::start().await;
    for location in ["s3://b/p", "az://a/b/p", "gs://b/p"] {
        let bucket = open(&format!("{location}?endpoint={endpoint}"), &[("credentials", "none")]);
        for (status, code, read, write) in [
            (404, "NoSuchKey", Missing, Conflict),
            (404, "NoSuchBucket", Denied, Denied),
            (404, "hunter2", Denied, Denied),
            (403, "AccessDenied", Denied, Denied),
            (301, "PermanentRedirect", Denied, Denied),
            (501, "NotImplemented", Denied, Denied),
            (409, "ConditionalRequestConflict", Unavailable, Conflict),
            (429, "TooManyRequests", Unavailable, Unavailable),
            (500, "InternalError", Unavailable, Unknown),
            (503, "SlowDown", Unavailable, Unknown),
        ] {
            mock.fail_with(status, code);
            let got = bucket.get("k", None).await.unwrap_err();
            let put = bucket.put("k", body("x"), Condition::Absent).await.unwrap_err();
            assert_eq!((got.kind, put.kind), (read, write), "{location}: {got}, {put}");
            assert!(!format!("{got} {put}").contains("hunter2"), "{got} {put}");
            assert_eq!(mock.requests.lock().len(), 2);
            assert_eq!(mock.last_header("authorization"), None);
        }
        for (status, listed, deleted) in [(200, Unavailable, Unknown), (403, Denied, Denied)] {
            mock.fail_with(status, "Any");
            assert_eq!(kind(bucket.list("d", 1).await), listed, "{location}");
            assert_eq!(kind(bucket.delete("k").await), deleted, "{location}");
        }
    }
}

#[tokio::test]
async fn a_store_that_ignores_conditions_is_rejected_without_a_claim() {
    let (mock, endpoint) = Mock::start().await;
    let bucket = open(&format!("s3://b/p?endpoint={endpoint}"), KEYS);
    let error = probe(&*bucket).await.unwrap_err();
    assert!(matches!(error, ClaimError::Unsuitable(_)) && error.is_permanent(), "{error}");
    let methods = Vec::from_iter(mock.requests.lock().iter().map(|it| it.method.to_string()));
    assert_eq!(methods, ["PUT", "PUT", "DELETE"]);
}

#[tokio::test]
async fn a_lost_connection_leaves_a_write_unknown_and_shows_no_token() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("az://a/b/p?endpoint=http://{}", listener.local_addr().unwrap());
    let variables = [("AZURE_STORAGE_SAS_TOKEN", "sv=1&sig=hunter2")];
    let bucket =
        store(&url, &[("credentials", "environment")], &variables).unwrap().open().unwrap();
    let hang_up = async { listener.accept().await.unwrap().0.readable().await.unwrap() };
    let (put, ()) = tokio::join!(bucket.put("k", body("x"), Condition::Absent), hang_up);
    let error = put.unwrap_err();
    assert!(error.kind == ErrorKind::Unknown && !error.message.contains("hunter2"), "{error}");

    // Bound but not listening, so that it refuses connections.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let bucket = open(&format!("s3://b?endpoint=http://{}", closed.local_addr().unwrap()), KEYS);
    assert_eq!(kind(bucket.put("k", body("x"), Condition::Absent).await), ErrorKind::Unavailable);
    assert!(matches!(first_check(bucket, &expected()).await, Status::Unavailable(_)));
}

#[tokio::test]
async fn s3_requests_have_the_chosen_credentials_and_options() {
    let (mock, endpoint) = Mock::start().await;
    let url = format!("s3://b/p?endpoint={endpoint}&region=r1&kms_key=alias/k");
    let variables = [
        ("AWS_ACCESS_KEY_ID", "variable"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
        ("AWS_SESSION_TOKEN", "session"),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*endpoint),
    ];
    let put = async |keys: &[(&str, &str)]| {
        let bucket = store(&url, keys, &variables).unwrap().open().unwrap();
        bucket.put("k", body("x"), Condition::Absent).await
    };
    put(KEYS).await.unwrap();
    let signature = mock.last_header("authorization").unwrap();
    assert!(signature.contains("Credential=id/") && signature.contains("/r1/s3/"), "{signature}");
    assert_eq!(mock.last_header("x-amz-security-token"), None);
    assert_eq!(mock.last_header("x-amz-server-side-encryption-aws-kms-key-id").unwrap(), "alias/k");
    assert!(mock.last_header("x-amz-checksum-crc64nvme").is_some());

    put(&[("credentials", "environment")]).await.unwrap();
    assert!(mock.last_header("authorization").unwrap().contains("Credential=variable/"));
    assert_eq!(mock.last_header("x-amz-security-token").unwrap(), "session");
    assert!(mock.requests.lock().iter().all(|request| request.uri.path() == "/b/p/k"));

    // The mock stands in for the metadata service, whose 404 is not a missing object.
    mock.fail_with(404, "NotFound");
    assert_eq!(kind(put(&[("credentials", "instance")]).await), ErrorKind::Denied);
    assert_eq!(mock.requests.lock()[0].uri.path(), "/latest/api/token");
}
