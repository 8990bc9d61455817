//! OAUTHBEARER: fetching, caching and renewing tokens.

use kafka_protocol::messages::{ApiKey, MetadataRequest};
use ottla_client::{AuthenticationError as Auth, Client, ClientError, Target};
use tempfile::TempDir;

use super::{
    client, failure,
    mocks::{MockBroker, MockHttp},
    ping,
};
use crate::common::secure::TestCa;

const JAVA: &str = r#"sasl.jaas.config=M required clientId=app clientSecret=hunter2 scope="a b";"#;

pub(super) fn oauth(url: &str, rest: &str) -> String {
    format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
         sasl.oauthbearer.token.endpoint.url={url}\n{rest}\n"
    )
}

fn issue(issuer: &MockHttp, token: &str, seconds: u32) {
    issuer.respond("200 OK", &format!(r#"{{"access_token":"{token}","expires_in":{seconds}}}"#));
}

/// Sends one request on a new connection.
async fn connect(client: &Client) -> Result<(), ClientError> {
    client.call(Target::Any, client.lane(), &MetadataRequest::default()).await.map(drop)
}

#[tokio::test]
async fn a_token_is_cached_until_it_expires_or_a_broker_rejects_it() {
    let (broker, issuer) = (MockBroker::start(None).await, MockHttp::start(None).await);
    let client = client(broker.address, &oauth(&format!("http://{}/token", issuer.address), JAVA));
    for (token, seconds) in [("short", 0), ("long", 3600), ("next", 3600)] {
        issue(&issuer, token, seconds);
        connect(&client).await.unwrap();
    }
    let requests = issuer.take_requests();
    assert_eq!(requests.len(), 2);
    assert!(requests[0].starts_with("POST /token "), "{requests:?}");
    assert!(requests[0].contains("authorization: Basic YXBwOmh1bnRlcjI=\r\n"), "{requests:?}");
    assert!(requests[0].ends_with("\r\ngrant_type=client_credentials&scope=a+b"), "{requests:?}");

    broker.state.lock().rejected_token = Some("long".to_owned());
    let error = connect(&client).await.unwrap_err();
    assert!(error.to_string().ends_with("OAUTHBEARER login: invalid_token"), "{error}");
    connect(&client).await.unwrap();
    assert_eq!(broker.state.lock().logins, ["short", "long", "long", "long", "next"]);
}

#[tokio::test]
async fn a_session_is_renewed_on_its_connection_with_the_current_token_file() {
    let (broker, directory) = (MockBroker::start(None).await, TempDir::new().unwrap());
    broker.state.lock().session_lifetime_ms = 1;
    let path = directory.path().join("token");
    let client = client(broker.address, &oauth(&format!("file://{}", path.display()), ""));
    let error = ping(&client).await.unwrap_err();
    assert!(matches!(error.authentication(), Some(Auth::Token { .. })), "{error}");
    broker.state.lock().requests.clear();

    for token in ["first", "second"] {
        std::fs::write(&path, format!("{token}\r\n")).unwrap();
        while broker.state.lock().logins.last().is_none_or(|last| last != token) {
            let pings = futures::future::join_all((0..8).map(|_| client.refresh_all()));
            pings.await.into_iter().for_each(Result::unwrap);
        }
    }
    let requests = std::mem::take(&mut broker.state.lock().requests);
    assert_eq!(requests.iter().filter(|key| **key == ApiKey::ApiVersions).count(), 1);

    broker.state.lock().rejected_token = Some("second".to_owned());
    let error = loop {
        let Err(error) = client.refresh_all().await else { continue };
        break error;
    };
    assert!(matches!(error.authentication(), Some(Auth::Rejected { .. })), "{error}");
}

#[tokio::test]
async fn only_an_unavailable_token_endpoint_is_retried() {
    let ca = TestCa::new();
    let key_store = ca.key_store("issuer");
    let broker = MockBroker::start(None).await;
    let issuer = MockHttp::start(Some(&[("ssl.keystore.location", &key_store)])).await;
    let settings = |ca: &TestCa| {
        let librdkafka = format!(
            "sasl.oauthbearer.client.id=app\nsasl.oauthbearer.client.secret=hunter2\n\
             https.ca.location={}",
            ca.trust_store()
        );
        oauth(&format!("https://{}/token?key=hunter2", issuer.address), &librdkafka)
    };
    let error = failure(broker.address, &settings(&TestCa::new())).await;
    assert!(error.to_string().contains("not signed by a trusted CA"), "{error}");

    for (status, body, expected) in [
        ("401 No", r#"{"error":"invalid_client","error_description":"hunter2"}"#, "invalid_client"),
        ("307 Moved\r\nlocation: /elsewhere", "", "HTTP 307"),
        ("200 OK", "<html>", "no valid access_token"),
        ("200 OK", r#"{"access_token":"a\u0001b=c"}"#, "no valid access_token"),
        ("200 OK", &" ".repeat(300_000), "larger than"),
    ] {
        issuer.respond(status, body);
        let message = failure(broker.address, &settings(&ca)).await.to_string();
        assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        assert_eq!(issuer.take_requests().len(), 1);
    }

    let client = client(broker.address, &settings(&ca));
    issuer.respond("503 Busy", "");
    assert!(connect(&client).await.unwrap_err().is_retriable());
    issue(&issuer, "token", 60);
    connect(&client).await.unwrap();
}
