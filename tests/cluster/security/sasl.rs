//! SASL logins: their order, limits and failures, and re-authentication.

use bytes::BufMut as _;
use kafka_protocol::messages::*;
use ottla_core::{
    base::NodeId,
    protocol::{ResponseError, api::APIS},
    security::scram::ScramHash,
};
use tokio::{io::AsyncWriteExt as _, net::TcpStream};

use super::requests::*;
use crate::common::{
    TestCluster, TestNode, call, eventually, frame, receive, secure::*, serve_with,
};
use crate::settings::alter;

const FAILED: i16 = ResponseError::SaslAuthenticationFailed.code();

/// A plaintext listener for the harness, and the SASL listener `OUTSIDE`.
const SASL: &[(&str, &str)] = &[
    ("listeners", "PLAINTEXT://127.0.0.1:0,OUTSIDE://127.0.0.1:0"),
    ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,OUTSIDE:SASL_PLAINTEXT"),
    ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"),
    ("listener.name.outside.plain.sasl.jaas.config", PLAIN_USERS),
    ("connection.failed.authentication.delay.ms", "0"),
];

pub(super) async fn serve_sasl(settings: &[(&str, &str)]) -> TestNode {
    serve_with(&[SASL, settings].concat()).await
}

async fn log_in(node: &TestNode, user: &str) -> TcpStream {
    let mut stream = node.connect_to("OUTSIDE").await;
    let response = plain_login(&mut stream, user, &format!("{user}-secret")).await;
    assert_eq!(response.error_code, 0, "{response:?}");
    stream
}

/// The errors of a request that needs a right on the cluster, or `None` if the connection is closed.
async fn describe_acls(stream: &mut TcpStream) -> Option<Vec<ResponseError>> {
    let (request, _) = sample(ApiKey::DescribeAcls, 3, "", uuid::Uuid::nil());
    send(stream, ApiKey::DescribeAcls, 3, &request).await.as_ref().map(errors)
}

#[tokio::test]
async fn before_its_login_a_client_can_use_no_api_and_changes_nothing() {
    let node = serve_sasl(&[]).await;
    node.create_topic("orders").await;
    let before = node.node.context().image();
    let id = before.topic_by_name("orders").unwrap().id.0;

    for api in APIS {
        for (version, has_mechanism) in [(api.min, false), (api.max, false), (api.max, true)] {
            let mut stream = node.connect_to("OUTSIDE").await;
            if has_mechanism {
                assert_eq!(handshake(&mut stream, "PLAIN").await.error_code, 0);
            }
            let (request, _) = sample(api.key, version, "orders", id);
            let expected = match (api.key, has_mechanism) {
                (ApiKey::ApiVersions, false) => Some(vec![]),
                (ApiKey::SaslHandshake, false) => {
                    Some(vec![ResponseError::UnsupportedSaslMechanism])
                }
                (ApiKey::SaslAuthenticate, true) => {
                    Some(vec![ResponseError::SaslAuthenticationFailed])
                }
                _ => None,
            };
            let response = send(&mut stream, api.key, version, &request).await;
            assert_eq!(response.as_ref().map(errors), expected, "{:?} v{version}", api.key);
            assert_eq!(describe_acls(&mut stream).await, None);
        }
    }

    assert_eq!(node.node.context().image(), before);
    assert!(node.consume("orders").await.is_empty());
    node.stop().await;
}

#[tokio::test]
async fn the_login_decides_the_principal() {
    let node = serve_sasl(&[AUTHORIZER[0], ("super.users", "User:admin")]).await;
    assert_eq!(describe_acls(&mut log_in(&node, "admin").await).await, Some(vec![]));
    let denied = Some(vec![ResponseError::ClusterAuthorizationFailed]);
    assert_eq!(describe_acls(&mut log_in(&node, "alice").await).await, denied);
    let logins = r#"ottla_sasl_logins_total{mechanism="PLAIN",result="success"}"#;
    assert_eq!(node.metric(logins), Some(2.0));
    node.stop().await;
}

#[tokio::test]
async fn an_unknown_user_and_a_wrong_password_get_the_same_error() {
    let node = serve_sasl(&[]).await;
    for (user, password) in [("alice", "admin-secret"), ("nobody", "alice-secret")] {
        let mut stream = node.connect_to("OUTSIDE").await;
        let plain = plain_login(&mut stream, user, password).await;
        assert_eq!(receive(&mut stream).await, None);
        let mut stream = node.connect_to("OUTSIDE").await;
        let scram = scram_login(&mut stream, ScramHash::Sha256, user, password, false).await;
        for response in [plain, scram] {
            assert_eq!(response.error_code, FAILED);
            let message = response.error_message.unwrap();
            assert_eq!(&*message, "Authentication failed: Invalid username or password");
        }
    }
    let response = handshake(&mut node.connect_to("OUTSIDE").await, "OAUTHBEARER").await;
    assert_eq!(response.error_code, ResponseError::UnsupportedSaslMechanism.code());
    assert_eq!(response.mechanisms, ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"].map(text));
    node.stop().await;
}

#[tokio::test]
async fn handshake_version_0_is_followed_by_raw_messages() {
    let node = serve_sasl(AUTHORIZER).await;
    for (password, response) in [("alice-secret", Some(0)), ("wrong", None)] {
        let mut stream = node.connect_to("OUTSIDE").await;
        let request = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
        assert_eq!(call(&mut stream, &request, 0).await.error_code, 0);
        let (message, mut bytes) = (format!("\0alice\0{password}"), Vec::new());
        bytes.put_u32(message.len() as u32);
        bytes.put_slice(message.as_bytes());
        stream.write_all(&bytes).await.unwrap();
        assert_eq!(receive(&mut stream).await.map(|bytes| bytes.len()), response);
        assert_eq!(describe_acls(&mut stream).await.is_some(), response.is_some());
    }
    node.stop().await;
}

#[tokio::test]
async fn a_client_can_reauthenticate_behind_pipelined_requests_but_not_change_its_identity() {
    let own = ("listener.name.outside.plain.connections.max.reauth.ms", "3600000");
    let node = serve_sasl(&[("connections.max.reauth.ms", "1"), own]).await;
    let mut stream = log_in(&node, "alice").await;
    let metadata = frame(&MetadataRequest::default(), 12);
    let again = frame(&SaslHandshakeRequest::default().with_mechanism(text("PLAIN")), 1);
    stream.write_all(&[metadata.repeat(100), again].concat()).await.unwrap();
    for _ in 0..=100 {
        receive(&mut stream).await.unwrap();
    }
    let response = authenticate(&mut stream, "\0alice\0alice-secret").await;
    assert_eq!((response.error_code, response.session_lifetime_ms), (0, 3_600_000));
    assert!(describe_acls(&mut stream).await.is_some());

    let response = plain_login(&mut stream, "admin", "admin-secret").await;
    assert!(response.error_message.unwrap().contains("from User:alice to User:admin"));
    assert_eq!(describe_acls(&mut stream).await, None);

    let response = handshake(&mut log_in(&node, "alice").await, "SCRAM-SHA-256").await;
    assert_eq!(response.error_code, ResponseError::IllegalSaslState.code());
    node.stop().await;
}

#[tokio::test]
async fn an_expired_session_is_closed_at_its_next_request() {
    let node = serve_sasl(&[("listener.name.outside.connections.max.reauth.ms", "20")]).await;
    let mut stream = log_in(&node, "alice").await;
    let expiry = async { while describe_acls(&mut stream).await.is_some() {} };
    tokio::time::timeout(crate::common::LONG, expiry).await.unwrap();
    node.stop().await;
}

#[tokio::test]
async fn a_login_has_a_size_limit_and_a_deadline() {
    let node = serve_sasl(&[("ottla.authentication.timeout.ms", "3600000")]).await;
    let mut stream = node.connect_to("OUTSIDE").await;
    stream.write_u32(49 << 10).await.unwrap();
    assert_eq!(receive(&mut stream).await, None);

    let fields = (0..2000).map(|tag| (tag, bytes::Bytes::new())).collect();
    let request = ApiVersionsRequest::default().with_unknown_tagged_fields(fields).into();
    let mut stream = node.connect_to("OUTSIDE").await;
    assert_eq!(send(&mut stream, ApiKey::ApiVersions, 3, &request).await, None);
    let mut stream = log_in(&node, "alice").await;
    assert!(send(&mut stream, ApiKey::ApiVersions, 3, &request).await.is_some());
    node.stop().await;

    // Requests do not extend the deadline.
    let node = serve_sasl(&[("ottla.authentication.timeout.ms", "50")]).await;
    let (mut stream, request) = (node.connect_to("OUTSIDE").await, ApiVersionsRequest::default());
    let request = request.into();
    let deadline =
        async { while send(&mut stream, ApiKey::ApiVersions, 0, &request).await.is_some() {} };
    tokio::time::timeout(crate::common::LONG, deadline).await.unwrap();
    assert_eq!(receive(&mut node.connect_to("OUTSIDE").await).await, None);
    node.stop().await;
}

#[tokio::test]
async fn a_dynamic_change_is_validated_by_its_broker_and_applies_to_the_next_login() {
    let nodes = TestCluster::new(3).three(SASL).await;
    let key = "listener.name.outside.plain.sasl.jaas.config";
    eventually("node 2 knows node 1", || {
        nodes[1].node.context().image().broker(NodeId(1)).map(drop)
    })
    .await;
    for (node, cause) in [(&nodes[0], "a closing quote"), (&nodes[1], "Only broker 1")] {
        let results =
            alter(node, &[("1", &[(key, "PlainLoginModule required a=\"hunter2")])]).await;
        assert!(results[0].1.contains(cause) && !results[0].1.contains("hunter2"), "{results:?}");
    }
    log_in(&nodes[0], "alice").await;

    let users = "PlainLoginModule required user_bob=bob-secret;";
    assert_eq!(alter(&nodes[0], &[("1", &[(key, users)])]).await[0].0, 0);
    log_in(&nodes[0], "bob").await;
    let stream = &mut nodes[0].connect_to("OUTSIDE").await;
    assert_eq!(plain_login(stream, "alice", "alice-secret").await.error_code, FAILED);
}
