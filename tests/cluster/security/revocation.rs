//! Access ends with its credential or right, also on open connections.

use kafka_protocol::messages::{alter_user_scram_credentials_request::ScramCredentialDeletion, *};
use ottla_core::{
    protocol::{ResponseError, api},
    security::{
        acl::AclFilter,
        scram::ScramHash::{self, Sha256},
    },
};
use tokio::{io::AsyncWriteExt as _, net::TcpStream};
use uuid::Uuid;

use super::{
    requests::*,
    users::{contains, password_file, set_password},
};
use crate::{
    common::{
        TestNode, call, eventually, frame, receive, record,
        secure::{PLAIN_USERS, plain_login, scram_login},
        serve_with,
    },
    settings::alter,
};

const JAAS: &str = "listener.name.outside.plain.sasl.jaas.config";

/// A plaintext listener for the harness, and the SASL listener `OUTSIDE`.
const SASL: &[(&str, &str)] = &[
    ("listeners", "PLAINTEXT://127.0.0.1:0,OUTSIDE://127.0.0.1:0"),
    ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,OUTSIDE:SASL_PLAINTEXT"),
    ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"),
    ("connection.failed.authentication.delay.ms", "0"),
    ("delegation.token.secret.key", "a secret for tests"),
];

async fn log_in(node: &TestNode, hash: ScramHash, user: &str, password: &str) -> Option<TcpStream> {
    let mut stream = node.connect_to("OUTSIDE").await;
    (scram_login(&mut stream, hash, user, password, false).await.error_code == 0).then_some(stream)
}

async fn log_in_plain(node: &TestNode, user: &str, password: &str) -> TcpStream {
    let mut stream = node.connect_to("OUTSIDE").await;
    assert_eq!(plain_login(&mut stream, user, password).await.error_code, 0);
    stream
}

async fn use_token(node: &TestNode, token: &CreateDelegationTokenResponse) -> Option<TcpStream> {
    use base64::{Engine as _, prelude::BASE64_STANDARD};
    let mut stream = node.connect_to("OUTSIDE").await;
    let password = BASE64_STANDARD.encode(&token.hmac);
    let last = scram_login(&mut stream, Sha256, &token.token_id, &password, true).await;
    (last.error_code == 0).then_some(stream)
}

/// Runs `ottla` with the password `first`.
async fn run_as_alice(node: &TestNode, arguments: &[&str]) -> std::process::Output {
    let settings = password_file(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\nsasl.username=alice\n\
         sasl.password=first",
    );
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_ottla"));
    command.env("OTTLA_PROFILE", "").args(arguments).kill_on_drop(true);
    command.arg("-b").arg(node.address_of("OUTSIDE").to_string());
    command.arg("--command-config").arg(settings.path()).output().await.unwrap()
}

async fn is_served(stream: &mut TcpStream) -> bool {
    send(stream, ApiKey::Metadata, 12, &MetadataRequest::default().into()).await.is_some()
}

/// Deletes a user's SCRAM-SHA-256 credential, as Kafka's tools do.
pub(super) async fn delete_credential(node: &TestNode, user: &str) {
    let deletion = ScramCredentialDeletion::default().with_name(text(user)).with_mechanism(1);
    let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
    assert_eq!(errors(&call(&mut node.connect().await, &request, 0).await), []);
}

/// Sends a fetch of the empty topic `t`, and returns once the node waits for records.
async fn start_fetch(node: &TestNode, stream: &mut TcpStream) {
    let (RequestKind::Fetch(fetch), _) = sample(ApiKey::Fetch, 12, "t", Uuid::nil()) else {
        panic!()
    };
    let fetch = fetch.with_min_bytes(1).with_max_wait_ms(60_000);
    stream.write_all(&frame(&fetch, 12)).await.unwrap();
    let waiting = || node.metric(r#"ottla_waiting_requests{api="Fetch"}"#);
    eventually("a waiting fetch", || waiting().filter(|count| *count > 0.0)).await;
}

async fn produce_secret(node: &TestNode) {
    node.produce("t", [record("k", Some(b"secret".to_vec()), 1)]).await.remove(0).unwrap();
}

#[tokio::test]
async fn a_connection_ends_when_its_password_is_changed_or_deleted() {
    let node = serve_with(SASL).await;
    let admin = &mut node.connect().await;
    for user in ["alice", "bob"] {
        assert_eq!(set_password(admin, user, "first").await, []);
    }
    let scram = &mut log_in(&node, Sha256, "alice", "first").await.unwrap();
    let plain = &mut log_in_plain(&node, "alice", "first").await;
    let other = &mut log_in(&node, Sha256, "bob", "first").await.unwrap();
    assert!(is_served(scram).await && is_served(plain).await);

    assert_eq!(set_password(admin, "alice", "second").await, []);
    assert!(!is_served(scram).await && !is_served(plain).await);
    assert!(is_served(other).await);

    node.create_topic("t").await;
    start_fetch(&node, other).await;
    delete_credential(&node, "bob").await;
    produce_secret(&node).await;
    assert_eq!(receive(other).await, None);
    node.stop().await;
}

#[tokio::test]
async fn a_connection_ends_when_its_user_leaves_the_jaas_setting() {
    let node = serve_with(&[SASL, &[(JAAS, PLAIN_USERS)]].concat()).await;
    let alice = &mut log_in_plain(&node, "alice", "alice-secret").await;
    let admin = &mut log_in_plain(&node, "admin", "admin-secret").await;
    assert!(is_served(alice).await);
    let users = "PlainLoginModule required user_admin=admin-secret;";
    assert_eq!(alter(&node, &[("1", &[(JAAS, users)])]).await[0].0, 0);
    assert!(!is_served(alice).await && is_served(admin).await);
    node.stop().await;
}

#[tokio::test]
async fn a_user_can_change_its_own_password_for_both_mechanisms() {
    let node = serve_with(SASL).await;
    let (first, second) = (password_file("first"), password_file("second"));
    let create = format!("user create alice --password-file {}", first.path().display());
    node.command(&create).await.assert(0, "created");
    let earlier = &mut log_in(&node, Sha256, "alice", "first").await.unwrap();

    let file = second.path().to_str().unwrap();
    let output =
        run_as_alice(&node, &["user", "set-password", "alice", "--password-file", file]).await;
    assert!(output.status.success(), "{output:?}");
    for hash in ScramHash::ALL {
        assert!(log_in(&node, hash, "alice", "second").await.is_some());
    }
    assert!(!is_served(earlier).await);
    node.stop().await;
}

#[tokio::test]
async fn a_connection_survives_the_renewal_of_its_token_but_not_an_early_expiry() {
    let node = serve_with(SASL).await;
    assert_eq!(set_password(&mut node.connect().await, "alice", "first").await, []);
    let alice = &mut log_in(&node, Sha256, "alice", "first").await.unwrap();
    let token = call(alice, &CreateDelegationTokenRequest::default(), 3).await;
    let mut session = use_token(&node, &token).await.unwrap();
    let renew = RenewDelegationTokenRequest::default().with_hmac(token.hmac.clone());
    assert_eq!(errors(&call(alice, &renew, 2).await), []);
    assert!(is_served(&mut session).await);

    for (period_ms, logs_in) in [(3_600_000, true), (-1, false)] {
        let expire = ExpireDelegationTokenRequest::default().with_hmac(token.hmac.clone());
        let expire = expire.with_expiry_time_period_ms(period_ms);
        assert_eq!(errors(&call(alice, &expire, 2).await), []);
        assert!(!is_served(&mut session).await, "{period_ms}");
        let next = use_token(&node, &token).await;
        assert_eq!(next.is_some(), logs_in);
        session = next.unwrap_or(session);
    }
    node.stop().await;
}

async fn revoke_guest(node: &TestNode, resource_type: i8) {
    let filter = any_acl().with_host_filter(Some(text(GUEST)));
    let filters = vec![filter.with_resource_type_filter(resource_type)];
    let request = DeleteAclsRequest::default().with_filters(filters);
    let deleted = call(&mut node.connect().await, &request, 3).await;
    assert_eq!(deleted.filter_results[0].matching_acls.len(), 1);
}

/// The next response, which must have no record.
async fn receive_errors(stream: &mut TcpStream, key: ApiKey, version: i16) -> Vec<ResponseError> {
    let bytes = receive(stream).await.unwrap();
    assert!(!contains(&bytes, b"secret"));
    errors(&api::decode_response(key, version, bytes).unwrap().body)
}

#[tokio::test]
async fn a_waiting_fetch_gets_no_record_after_its_acl_is_removed() {
    let node = serve_with(AUTHORIZER).await;
    node.create_topic("t").await;
    lock_down(&node).await;
    create_acls(&node, vec![allow(GUEST, READ, TOPIC, "t")]).await;
    let guest = &mut connect_as_guest(node.address).await;
    start_fetch(&node, guest).await;
    revoke_guest(&node, TOPIC).await;
    produce_secret(&node).await;
    let denied = [ResponseError::TopicAuthorizationFailed];
    assert_eq!(receive_errors(guest, ApiKey::Fetch, 12).await, denied);
    node.stop().await;
}

#[tokio::test]
async fn a_waiting_share_fetch_gets_no_record_after_its_acl_is_removed() {
    use ottla_client::{Partition, share_groups};
    use share_fetch_request::{FetchPartition, FetchTopic};
    for (resource_type, denied) in [
        (TOPIC, ResponseError::TopicAuthorizationFailed),
        (GROUP, ResponseError::GroupAuthorizationFailed),
    ] {
        let small = [
            ("share.coordinator.state.topic.num.partitions", "1"),
            ("offsets.topic.num.partitions", "1"),
        ];
        let node = serve_with(&[AUTHORIZER, &small].concat()).await;
        node.create_topic("t").await;
        let offsets = [(Partition::new("t", 0), 0)].into();
        share_groups::alter_offsets(&node.client(), "g", &offsets).await.unwrap();
        lock_down(&node).await;
        let acls = vec![allow(GUEST, READ, TOPIC, "t"), allow(GUEST, READ, GROUP, "g")];
        create_acls(&node, acls).await;

        let id = node.node.context().image().topic_by_name("t").unwrap().id.0;
        let topic = FetchTopic::default().with_topic_id(id);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(GroupId(text("g"))))
            .with_member_id(Some(text("a")))
            .with_max_wait_ms(60_000)
            .with_min_bytes(1)
            .with_max_records(1)
            .with_batch_size(1)
            .with_topics(vec![topic.with_partitions(vec![FetchPartition::default()])]);
        let guest = &mut connect_as_guest(node.address).await;
        guest.write_all(&frame(&request, 1)).await.unwrap();
        let waiting = || node.metric(r#"ottla_waiting_requests{api="ShareFetch"}"#);
        eventually("a waiting fetch", || waiting().filter(|count| *count > 0.0)).await;
        revoke_guest(&node, resource_type).await;
        produce_secret(&node).await;
        assert_eq!(receive_errors(guest, ApiKey::ShareFetch, 1).await, [denied]);
        node.stop().await;
    }
}

#[tokio::test]
async fn a_deleted_user_cannot_return_with_its_token() {
    let node = serve_with(SASL).await;
    assert_eq!(set_password(&mut node.connect().await, "alice", "first").await, []);
    let alice = &mut log_in(&node, Sha256, "alice", "first").await.unwrap();
    let token = call(alice, &CreateDelegationTokenRequest::default(), 3).await;
    let session = &mut use_token(&node, &token).await.unwrap();
    delete_credential(&node, "alice").await;
    assert!(!is_served(session).await);
    assert!(use_token(&node, &token).await.is_none());
    node.stop().await;
}

#[tokio::test]
async fn a_new_user_inherits_no_right_of_a_deleted_one() {
    let authorizer = [AUTHORIZER[0], ("super.users", "User:ANONYMOUS")];
    let node = serve_with(&[SASL, &authorizer].concat()).await;
    let password = password_file("first");
    let create = format!("user create alice --password-file {}", password.path().display());
    for line in [
        &*create,
        "acl add alice bob --operation alter --cluster",
        "acl add alice --deny --operation write --topic t",
        "acl add alice --operation read --subject t-value",
        "role add readers alice",
    ] {
        node.command(line).await.assert(0, "");
    }
    let own = run_as_alice(&node, &["user", "delete", "alice"]).await;
    assert!(String::from_utf8_lossy(&own.stderr).contains("as another administrator"), "{own:?}");
    assert_eq!(node.client().describe_user_acls("alice").await.unwrap().len(), 4);

    for line in ["user delete alice", &*create] {
        node.command(line).await.assert(0, "");
    }
    let left = node.client().describe_acls(AclFilter::default()).await.unwrap();
    assert_eq!(Vec::from_iter(left.iter().map(|acl| acl.principal.as_str())), ["User:bob"]);
    node.stop().await;
}
