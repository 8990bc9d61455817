//! Delegation tokens: their APIs, their rights, and logins with them.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use kafka_protocol::messages::{
    create_delegation_token_request::CreatableRenewers,
    describe_delegation_token_request::DescribeDelegationTokenOwner, *,
};
use ottla_core::{
    protocol::ResponseError::{self, *},
    security::scram::ScramHash::{self, Sha256, Sha512},
};
use ottla_metadata::MetadataImage;
use tokio::net::TcpStream;

use super::{
    requests::*,
    users::{SCRAM, contains, log_in, password_file, set_password, stored_bytes, superuser},
};
use crate::common::{
    Machine, TestCluster, TestNode, call, eventually,
    secure::{PLAIN_USERS, plain_login, scram_login},
};

type Token = CreateDelegationTokenResponse;

const KEY: (&str, &str) = ("delegation.token.secret.key", "the secret key");
const DAY_MS: i64 = 86_400_000;
const TOKEN: i8 = 6;
const USER: i8 = 7;
const CREATE_TOKENS: i8 = 13;
const DESCRIBE_TOKENS: i8 = 14;

/// Adds PLAIN with the users `admin` and `alice`.
fn with_plain<'a>(settings: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let plain = [
        ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"),
        ("listener.name.plaintext.plain.sasl.jaas.config", PLAIN_USERS),
    ];
    [SCRAM, &plain, settings].concat()
}

async fn connect_as(node: &TestNode, user: &str) -> TcpStream {
    let mut stream = node.connect().await;
    assert_eq!(plain_login(&mut stream, user, &format!("{user}-secret")).await.error_code, 0);
    stream
}

fn for_owner(kind: &str, name: &str) -> CreateDelegationTokenRequest {
    CreateDelegationTokenRequest::default()
        .with_owner_principal_type(Some(text(kind)))
        .with_owner_principal_name(Some(text(name)))
}

fn with_renewer(kind: &str, name: &str) -> CreateDelegationTokenRequest {
    let renewer = CreatableRenewers::default()
        .with_principal_type(text(kind))
        .with_principal_name(text(name));
    CreateDelegationTokenRequest::default().with_renewers(vec![renewer])
}

async fn create(stream: &mut TcpStream, request: CreateDelegationTokenRequest) -> Token {
    call(stream, &request, 3).await
}

fn outcome(code: i16, value: i64) -> Result<i64, ResponseError> {
    ResponseError::try_from_code(code).map_or(Ok(value), Err)
}

async fn renew(stream: &mut TcpStream, token: &Token, ms: i64) -> Result<i64, ResponseError> {
    let request = RenewDelegationTokenRequest::default().with_hmac(token.hmac.clone());
    let response = call(stream, &request.with_renew_period_ms(ms), 2).await;
    outcome(response.error_code, response.expiry_timestamp_ms)
}

async fn expire(stream: &mut TcpStream, token: &Token, ms: i64) -> Result<i64, ResponseError> {
    let request = ExpireDelegationTokenRequest::default().with_hmac(token.hmac.clone());
    let response = call(stream, &request.with_expiry_time_period_ms(ms), 1).await;
    outcome(response.error_code, response.expiry_timestamp_ms)
}

/// The sorted owners of the tokens that a client sees.
async fn visible(stream: &mut TcpStream, owners: Option<&[&str]>) -> Vec<String> {
    let owner = |name: &&str| {
        let owner = DescribeDelegationTokenOwner::default().with_principal_type(text("User"));
        owner.with_principal_name(text(name))
    };
    let owners = owners.map(|names| names.iter().map(owner).collect());
    let request = DescribeDelegationTokenRequest::default().with_owners(owners);
    let response = call(stream, &request, 1).await;
    assert_eq!(response.error_code, 0);
    let mut owners: Vec<_> = response.tokens.iter().map(|t| t.principal_name.to_string()).collect();
    owners.sort();
    owners
}

/// Returns the connection and its session lifetime, or the error message.
async fn use_token(
    node: &TestNode,
    hash: ScramHash,
    token: &Token,
) -> Result<(TcpStream, i64), String> {
    let (mut stream, password) = (node.connect().await, BASE64_STANDARD.encode(&token.hmac));
    let last = scram_login(&mut stream, hash, &token.token_id, &password, true).await;
    match last.error_code {
        0 => Ok((stream, last.session_lifetime_ms)),
        _ => Err(last.error_message.unwrap().to_string()),
    }
}

/// Asserts that all four APIs fail with `error`.
async fn assert_all_fail(stream: &mut TcpStream, token: &Token, error: ResponseError) {
    assert_eq!(errors(&create(stream, Default::default()).await), [error]);
    assert_eq!(renew(stream, token, -1).await, Err(error));
    assert_eq!(expire(stream, token, -1).await, Err(error));
    assert_eq!(errors(&call(stream, &DescribeDelegationTokenRequest::default(), 3).await), [error]);
}

#[tokio::test]
async fn a_token_logs_in_as_its_owner_until_it_expires() {
    let settings = with_plain(&[KEY, AUTHORIZER[0], ("super.users", "User:admin")]);
    let node = TestCluster::standalone(&Machine::default(), &settings).await;
    let (admin, alice) =
        (&mut connect_as(&node, "admin").await, &mut connect_as(&node, "alice").await);
    let token = call(admin, &CreateDelegationTokenRequest::default(), 1).await;
    assert_eq!(token.hmac, Sha512.hmac(KEY.1.as_bytes(), token.token_id.as_bytes()));
    assert_eq!(token.expiry_timestamp_ms - token.issue_timestamp_ms, DAY_MS);
    assert_eq!(token.max_timestamp_ms - token.issue_timestamp_ms, 7 * DAY_MS);
    let stored = stored_bytes(&node);
    assert!(contains(&stored, token.token_id.as_bytes()));
    assert!(!contains(&stored, &token.hmac) && !contains(&stored, KEY.1.as_bytes()));

    // A token has its owner's rights, except for token requests.
    let (mut session, lifetime_ms) = use_token(&node, Sha256, &token).await.unwrap();
    assert!((1..=DAY_MS).contains(&lifetime_ms), "{lifetime_ms}");
    assert_eq!(errors(&call(&mut session, &all_acls(), 3).await), []);
    assert_all_fail(&mut session, &token, DelegationTokenRequestNotAllowed).await;
    let of_alice = create(admin, for_owner("User", "alice")).await;
    let (mut session, _) = use_token(&node, Sha512, &of_alice).await.unwrap();
    assert_eq!(errors(&call(&mut session, &all_acls(), 3).await), [ClusterAuthorizationFailed]);

    let forged = token.clone().with_hmac(of_alice.hmac.clone());
    let invalid = use_token(&node, Sha256, &forged).await.unwrap_err();
    assert!(invalid.contains("Invalid username or password"), "{invalid}");
    let password = BASE64_STANDARD.encode(&token.hmac);
    assert!(log_in(&node, Sha256, &token.token_id, &password).await.is_none());

    // Only a renewal is limited to the renewal period, and nothing exceeds the maximum lifetime.
    assert_eq!(expire(alice, &of_alice, i64::MAX).await, Ok(of_alice.max_timestamp_ms));
    let renewed = renew(alice, &of_alice, i64::MAX).await.unwrap() - of_alice.issue_timestamp_ms;
    assert!((DAY_MS..2 * DAY_MS).contains(&renewed), "{renewed}");
    let expiry_ms = expire(alice, &of_alice, 0).await.unwrap();
    let clock = &node.node.context().clock;
    eventually("the expiry", || (clock.wall_ms() > expiry_ms).then_some(())).await;
    assert!(use_token(&node, Sha256, &of_alice).await.unwrap_err().contains("expired"));
    assert_eq!(renew(alice, &of_alice, -1).await, Err(DelegationTokenExpired));

    expire(admin, &token, -1).await.unwrap();
    assert_eq!(use_token(&node, Sha256, &token).await.unwrap_err(), invalid);
    assert_eq!(renew(admin, &token, -1).await, Err(DelegationTokenNotFound));
    node.stop().await;
}

#[tokio::test]
async fn rights_on_a_token_come_from_its_principals_and_from_acls() {
    let settings = with_plain(&[KEY, AUTHORIZER[0], ("super.users", "User:admin")]);
    let node = TestCluster::standalone(&Machine::default(), &settings).await;
    let (admin, alice) =
        (&mut connect_as(&node, "admin").await, &mut connect_as(&node, "alice").await);
    let denied = create(alice, for_owner("User", "bob")).await;
    assert_eq!(errors(&denied), [DelegationTokenAuthorizationFailed]);
    for request in [for_owner("Group", "bob"), with_renewer("Group", "bob")] {
        assert_eq!(errors(&create(admin, request).await), [InvalidPrincipalType]);
    }
    let renewable = create(admin, with_renewer("User", "alice")).await;
    let of_carol = create(admin, for_owner("User", "carol")).await;
    create(admin, for_owner("User", "dave")).await;
    create(admin, for_owner("User", "erin")).await;
    assert_eq!(visible(alice, None).await, ["admin"]);
    assert!(renew(alice, &renewable, -1).await.is_ok());
    assert_eq!(renew(alice, &of_carol, -1).await, Err(DelegationTokenOwnerMismatch));
    assert_eq!(expire(alice, &of_carol, -1).await, Err(DelegationTokenOwnerMismatch));

    let acls = vec![
        allow("*", CREATE_TOKENS, USER, "User:bob"),
        allow("*", DESCRIBE, TOKEN, &of_carol.token_id),
        allow("*", DESCRIBE_TOKENS, USER, "User:dave"),
    ];
    let request = CreateAclsRequest::default().with_creations(acls);
    assert_eq!(errors(&call(admin, &request, 3).await), []);
    let of_bob = create(alice, for_owner("User", "bob")).await;
    assert_eq!(of_bob.token_requester_principal_name.as_str(), "alice");
    assert_eq!(visible(alice, None).await, ["admin", "bob", "carol", "dave"]);
    assert_eq!(visible(admin, Some(&["alice", "erin"])).await, ["admin", "bob", "erin"]);
    assert_eq!(visible(admin, Some(&[])).await, [""; 0]);
    node.stop().await;
}

#[tokio::test]
async fn tokens_need_the_secret_key() {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, &with_plain(&[KEY])).await;
    let token = create(&mut connect_as(&node, "alice").await, Default::default()).await;
    node.stop().await;

    let node = TestCluster::standalone(&machine, &with_plain(&[])).await;
    let alice = &mut connect_as(&node, "alice").await;
    assert_all_fail(alice, &token, DelegationTokenAuthDisabled).await;
    assert!(use_token(&node, Sha256, &token).await.is_err());
    node.stop().await;

    let node = TestCluster::standalone(&machine, &with_plain(&[KEY])).await;
    assert!(use_token(&node, Sha256, &token).await.is_ok());
    node.stop().await;
}

#[tokio::test]
async fn a_clock_that_jumps_ahead_removes_no_token() {
    let machine = Machine::default();
    let settings = with_plain(&[KEY, ("delegation.token.expiry.check.interval.ms", "10")]);
    let node = TestCluster::standalone(&machine, &settings).await;
    let token = create(&mut connect_as(&node, "alice").await, Default::default()).await;
    machine.set_clock_ahead(8 * DAY_MS);
    assert!(use_token(&node, Sha512, &token).await.is_err());
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    machine.set_clock_ahead(0);
    assert!(use_token(&node, Sha512, &token).await.is_ok());
}

#[tokio::test]
async fn users_and_tokens_survive_the_loss_of_the_controller_and_expired_tokens_are_removed() {
    let (cluster, file) = (TestCluster::new(3), password_file("first"));
    let tokens = [KEY, ("delegation.token.expiry.check.interval.ms", "50")];
    let mut nodes = cluster.three(&[SCRAM, &tokens, &superuser(&file)].concat()).await;
    let leads = |node: &TestNode| node.node.context().quorum.status().is_leader();
    let controller = eventually("a controller", || nodes.iter().position(leads)).await;
    let controller = nodes.remove(controller);
    let admin = &mut log_in(&nodes[0], Sha512, "admin", "first").await.unwrap();
    let other = &mut log_in(&nodes[1], Sha256, "admin", "first").await.unwrap();
    assert_eq!(set_password(admin, "alice", "second").await, []);
    let token = create(admin, Default::default()).await;
    assert!(renew(other, &token, -1).await.is_ok(), "every node knows a new token");
    controller.stop().await;

    let brief =
        create(other, CreateDelegationTokenRequest::default().with_max_lifetime_ms(1)).await;
    assert_eq!(brief.expiry_timestamp_ms, brief.issue_timestamp_ms + 1);
    let is_removed = || !contains(&stored_bytes(&nodes[1]), brief.token_id.as_bytes());
    eventually("the removal", || is_removed().then_some(())).await;
    assert!(log_in(&nodes[1], Sha256, "alice", "second").await.is_some());
    assert!(use_token(&nodes[1], Sha512, &token).await.is_ok());

    // A snapshot is the image's writes.
    let image = nodes[1].node.context().image();
    let snapshot = image.writes().map(|(key, value)| (key, value.unwrap()));
    assert_eq!(MetadataImage::load(snapshot).unwrap(), *image);
}

#[tokio::test]
async fn the_command_line_manages_tokens() {
    let node = TestCluster::standalone(&Machine::default(), &with_plain(&[KEY])).await;
    let properties = tempfile::NamedTempFile::new().unwrap();
    let login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=\
                 org.apache.kafka.common.security.plain.PlainLoginModule required \
                 username=\"alice\" password=\"alice-secret\";";
    std::fs::write(&properties, login).unwrap();
    let path = properties.path().display();
    let run =
        async |line: &str| node.command(&format!("--command-config {path} token {line}")).await;

    let created = run("create --renewer bob --max-lifetime 2h -o json").await;
    created.assert(0, "User:bob");
    let json: serde_json::Value = serde_json::from_str(&created.text).unwrap();
    let (id, hmac) = (json[0]["token_id"].as_str().unwrap(), json[0]["hmac"].as_str().unwrap());
    let time = |name: &str| json[0][name].as_i64().unwrap();
    assert_eq!(time("max_timestamp_ms") - time("issue_timestamp_ms"), 7_200_000);
    assert_eq!(scram_login(&mut node.connect().await, Sha256, id, hmac, true).await.error_code, 0);

    let listed = run("list").await;
    listed.assert(0, id);
    assert!(!listed.text.contains(hmac));
    run("list bob --show-hmac").await.assert(0, hmac);
    run(&format!("renew {id} --period 1h")).await.assert(0, "User:alice");
    run("create --renewer Group:ops").await.assert(1, "User:NAME");
    run(&format!("expire {id}")).await.assert(0, id);
    run(&format!("renew {id}")).await.assert(1, "ottla token list");
    node.stop().await;
}
