//! The project's own client and command line on secured listeners.

mod commands;
mod dev;
mod mocks;
mod oauth;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use kafka_protocol::messages::{ApiKey, MetadataRequest, ProduceRequest};
use ottla_client::{
    AuthenticationError as Auth, Client, ClientConfig, ClientError, ClientSecurity, Lane, Producer,
    ProducerConfig, Target, TcpConnect,
};
use tokio::time::{Instant, timeout};

use self::mocks::MockBroker;
use super::sasl::serve_sasl;
use crate::common::{LONG, record, secure::TestCa};

/// `settings` are `KEY=VALUE` lines. The client retries for longer than any test waits.
fn client(address: SocketAddr, settings: &str) -> Client {
    let config = ClientConfig {
        bootstrap: vec![address.to_string()],
        operation_timeout: LONG * 2,
        ..ClientConfig::default()
    };
    let settings = settings.lines().filter_map(|line| line.split_once('='));
    let security = ClientSecurity::from_settings(settings).unwrap();
    Client::with_security(config, security, Arc::new(TcpConnect)).unwrap()
}

fn password(mechanism: &str, user: &str, password: &str) -> String {
    format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\n\
         sasl.jaas.config=Module required username=\"{user}\" password=\"{password}\";\n"
    )
}

/// Requests metadata, with retries.
async fn ping(client: &Client) -> Result<(), ClientError> {
    let retried =
        async { ottla_client::retrying!(client, client.deadline(), client.refresh_all()) };
    timeout(LONG, retried).await.expect("the client kept retrying")
}

async fn failure(address: SocketAddr, settings: &str) -> Auth {
    let error = ping(&client(address, settings)).await.unwrap_err();
    assert!(!error.is_retriable() && !error.is_unreachable(), "{error}");
    error.authentication().unwrap_or_else(|| panic!("{error}")).clone()
}

#[tokio::test]
async fn a_failed_login_or_a_protocol_mismatch_is_reported_without_retries() {
    let node = serve_sasl(&[("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256")]).await;
    let (sasl, plaintext) = (node.address_of("OUTSIDE"), node.address);
    let alice = password("PLAIN", "alice", "alice-secret");
    ping(&client(sasl, &alice)).await.unwrap();

    for mechanism in ["PLAIN", "SCRAM-SHA-256"] {
        let error = failure(sasl, &password(mechanism, "alice", "wrong")).await;
        assert!(error.to_string().contains("Invalid username or password"), "{error}");
    }
    let failures = r#"ottla_sasl_logins_total{mechanism="PLAIN",result="failure"}"#;
    assert_eq!(node.metric(failures), Some(1.0));

    let enabled: Box<str> = "PLAIN, SCRAM-SHA-256".into();
    assert_eq!(
        failure(sasl, &password("SCRAM-SHA-512", "alice", "alice-secret")).await,
        Auth::MechanismNotEnabled { mechanism: "SCRAM-SHA-512", enabled: enabled.clone() }
    );
    assert_eq!(failure(sasl, "").await, Auth::SaslRequired { enabled });
    assert_eq!(failure(plaintext, &alice).await, Auth::SaslNotEnabled);
    let ca = TestCa::new();
    let tls = format!("security.protocol=SSL\nssl.ca.location={}", ca.directory().display());
    assert_eq!(failure(plaintext, &tls).await, Auth::TlsNotEnabled);
    node.stop().await;
}

#[tokio::test]
async fn a_wrong_password_reaches_one_broker_even_if_its_rejection_is_slow() {
    let slow = [("connection.failed.authentication.delay.ms", "1000")];
    let nodes = [serve_sasl(&slow).await, serve_sasl(&slow).await];
    let bootstrap = nodes.iter().map(|node| node.address_of("OUTSIDE").to_string()).collect();
    let config = ClientConfig { bootstrap, ..ClientConfig::default() };
    let settings = password("PLAIN", "alice", "wrong");
    let settings = settings.lines().filter_map(|line| line.split_once('='));
    let security = ClientSecurity::from_settings(settings).unwrap();
    let client = Client::with_security(config, security, Arc::new(TcpConnect)).unwrap();
    let error = ping(&client).await.unwrap_err();
    assert!(matches!(error.authentication(), Some(Auth::Rejected { .. })), "{error}");
    let failures = r#"ottla_sasl_logins_total{mechanism="PLAIN",result="failure"}"#;
    assert_eq!(nodes.iter().filter(|node| node.metric(failures) > Some(0.0)).count(), 1);
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_producer_renews_its_session_with_requests_in_flight() {
    let node = serve_sasl(&[("connections.max.reauth.ms", "300")]).await;
    node.create_topic("orders").await;
    let client = client(node.address_of("OUTSIDE"), &password("PLAIN", "alice", "alice-secret"));
    let config = ProducerConfig { batch_bytes: 1, ..ProducerConfig::default() };
    let producer = Producer::new(client, config);
    let logins = r#"ottla_sasl_logins_total{mechanism="PLAIN",result="success"}"#;
    let mut sent = 0;
    // Two connections log in at the start.
    while node.metric(logins) < Some(4.0) {
        let mut receipts = Vec::new();
        for _ in 0..10 {
            receipts.push(producer.send("orders", Some(0), record("k", None, 1)).await.unwrap());
        }
        for receipt in receipts {
            assert_eq!(timeout(LONG, receipt.delivered()).await.unwrap().unwrap().offset, sent);
            sent += 1;
        }
    }
    node.stop().await;
}

#[tokio::test]
async fn certificates_are_verified_in_both_directions() {
    let (ca, foreign) = (TestCa::new(), TestCa::new());
    let serve = async |key_store: String, client_auth, protocol| {
        let settings = [
            ("ssl.keystore.location", &*key_store),
            ("ssl.truststore.location", &ca.trust_store()),
            ("ssl.client.auth", client_auth),
            ("ssl.enabled.protocols", protocol),
        ];
        MockBroker::start(Some(&settings)).await
    };
    let trusting = |ca: &TestCa| {
        format!("security.protocol=SSL\nssl.truststore.location={}\n", ca.trust_store())
    };
    let trust = trusting(&ca);

    for protocol in ["TLSv1.2", "TLSv1.3"] {
        let broker = serve(ca.key_store("broker"), "required", protocol).await;
        let own = ca.key_store("alice");
        let java = format!("{trust}ssl.keystore.location={own}");
        let librdkafka = format!(
            "security.protocol=ssl\nssl.ca.location={}\nssl.certificate.location={own}\n\
             ssl.key.location={own}",
            ca.trust_store()
        );
        for settings in [java, librdkafka] {
            ping(&client(broker.address, &settings)).await.unwrap();
        }
        let intruder = format!("{trust}ssl.keystore.location={}", foreign.key_store("alice"));
        for settings in [&trust, &intruder] {
            let error = failure(broker.address, settings).await;
            assert!(matches!(error, Auth::ClientCertificate(_)), "{protocol}: {error}");
        }
        assert_eq!(failure(broker.address, &trusting(&foreign)).await, Auth::UntrustedServer);
        assert_eq!(failure(broker.address, "").await, Auth::TlsRequired);
    }

    let other_host = ca.key_store_with("other", |params| params.subject_alt_names.truncate(1));
    let broker = serve(other_host, "none", "TLSv1.3").await;
    assert!(matches!(failure(broker.address, &trust).await, Auth::WrongHostName(_)));
    for off in ["", "none"] {
        let settings = format!("{trust}ssl.endpoint.identification.algorithm={off}");
        ping(&client(broker.address, &settings)).await.unwrap();
    }
    let expired =
        ca.key_store_with("old", |params| params.not_after = rcgen::date_time_ymd(2001, 1, 1));
    let error = failure(serve(expired, "none", "TLSv1.3").await.address, &trust).await;
    assert!(error.to_string().contains("expired"), "{error}");
}

#[tokio::test]
async fn one_broker_with_a_bad_certificate_does_not_stop_the_client() {
    let (ca, foreign) = (TestCa::new(), TestCa::new());
    let bad = MockBroker::start(Some(&[("ssl.keystore.location", &foreign.key_store("a"))])).await;
    let good = MockBroker::start(Some(&[("ssl.keystore.location", &ca.key_store("b"))])).await;
    let bootstrap = vec![bad.address.to_string(), good.address.to_string()];
    let settings = [("security.protocol", "SSL"), ("ssl.truststore.location", &ca.trust_store())];
    let security = ClientSecurity::from_settings(settings).unwrap();
    let config = ClientConfig { bootstrap, ..ClientConfig::default() };
    ping(&Client::with_security(config, security, Arc::new(TcpConnect)).unwrap()).await.unwrap();
}

#[tokio::test]
async fn scram_verifies_the_server_and_marks_a_delegation_token() {
    let broker = MockBroker::start(None).await;
    let settings = password("SCRAM-SHA-512", "id", mocks::SCRAM_PASSWORD);
    ping(&client(broker.address, &settings)).await.unwrap();
    ping(&client(broker.address, &settings.replace(';', " tokenauth=true;"))).await.unwrap();
    assert_eq!(broker.state.lock().logins, ["id", "token id"]);

    broker.state.lock().forges_signature = true;
    assert!(matches!(failure(broker.address, &settings).await, Auth::InvalidExchange { .. }));
}

#[tokio::test]
async fn the_client_sends_nothing_while_it_is_throttled() {
    let broker = MockBroker::start(None).await;
    broker.state.lock().throttle_time_ms = 100;
    let client = client(broker.address, "");
    let started = Instant::now();
    // The field is first in one response and last in the other.
    client.call(Target::Any, Lane::GENERAL, &MetadataRequest::default()).await.unwrap();
    client.call(Target::Any, Lane::GENERAL, &ProduceRequest::default()).await.unwrap();
    ping(&client).await.unwrap();
    assert!(started.elapsed() >= Duration::from_millis(200));
    let expected = [ApiKey::ApiVersions, ApiKey::Metadata, ApiKey::Produce, ApiKey::Metadata];
    assert_eq!(broker.state.lock().requests, expected);
}
