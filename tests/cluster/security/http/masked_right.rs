//! Who has the masked right, and where it applies.

use std::time::Duration;

use kafka_protocol::messages::ApiKey;
use ottla_core::protocol::ResponseError;
use tokio::net::TcpStream;

use super::*;
use crate::{
    common::{Machine, TestCluster},
    security::requests,
};

pub(super) const FIELDS: &str = "ottla.masking.visible.fields";
const SEARCH: &str = "POST /api/v1/topics/t/records/search";
const RECORD: &str = r#"{"key":"zoe","value":{"id":7,"mail":"zoe@x"},"headers":[["ip","zoe"]]}"#;
const MASKED: &str = r#""text":"{\"id\":7,\"*\":\"***\"}""#;
const GRANT: &str = "alice --masked-topic t --operation read";

pub(super) const SECURED: Settings<'static> = &[
    WITH_SASL,
    (JAAS, PLAIN_USERS),
    AUTHORIZER,
    ("super.users", "User:ANONYMOUS;User:admin"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
];
pub(super) const REGISTRY: Settings<'static> =
    &[("ottla.registry.enabled", "true"), ("ottla.registry.listener", "127.0.0.1:0")];

impl Server<'_> {
    /// Creates the topic `t`, with one record in each partition.
    async fn create_orders(&self, partitions: usize) {
        let options = format!("--partitions {partitions} --replication-factor 1");
        self.admin(&format!("topic create t {options} --config {FIELDS}=value.id"), &[]).await;
        let lines = (0..partitions).map(|it| format!("{{\"partition\":{it},{}\n", &RECORD[1..]));
        fs::write(self.directory.join("orders"), String::from_iter(lines)).unwrap();
        self.admin("produce t --records --file orders", &[]).await;
    }

    /// The exit code and the output of `acl check`.
    async fn check(&self, arguments: &str) -> (i32, String) {
        let mut command = ottla(self.directory);
        command.args(["acl", "check", "--operation", "read", "-b", &self.kafka]);
        let output = timeout(LONG, command.args(arguments.split(' ')).output()).await;
        let output = output.unwrap().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    }
}

/// Repeats a request until its response has `count` times `part`. None may have a hidden value.
async fn until(request: impl Fn() -> RequestBuilder, part: &str, count: usize) {
    let deadline = tokio::time::Instant::now() + LONG;
    loop {
        let (status, text) = send(request()).await;
        assert!(!text.contains("zoe"), "{text}");
        if text.matches(part).count() == count {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "no {part} in {status} {text}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn the_right_opens_only_the_masked_view() {
    let directory = TempDir::new().unwrap();
    let mut server = Server::start(directory.path(), 1, &[SECURED, REGISTRY].concat()).await;
    assert_eq!(
        server.call(Some("admin"), "POST /cluster/bootstrap", r#"{"voters":[1]}"#).await.0,
        200
    );
    let mut lines = BufReader::new(server.process.stdout.take().unwrap()).lines();
    let mut line = async |prefix: &str| loop {
        let line = timeout(LONG, lines.next_line()).await.unwrap().unwrap().unwrap();
        if let Some(rest) = line.strip_prefix(prefix) {
            break rest.to_owned();
        }
    };
    let (listeners, registry) =
        (line("ready: bootstrap servers ").await, line("schema registry: ").await);
    let (plaintext, sasl) = listeners.split_once(',').unwrap();
    server.kafka = plaintext.to_owned();
    server.create_orders(1).await;
    let schema = json!({ "subject": "t-value", "type": "AVRO", "schema": "\"int\"" }).to_string();
    let register = || server.request("POST /api/v1/subjects/version", &schema);
    until(|| register().basic_auth("admin", Some("admin-secret")), "\"id\":1", 1).await;
    let alice = async |route: &str, body: &str| server.call(Some("alice"), route, body).await;
    assert_error(alice(SEARCH, "{}").await, 403, "needs an ACL for READ");

    server.admin(&format!("acl add {GRANT}"), &[]).await;
    let (status, text) = alice(SEARCH, "{}").await;
    assert!(status == 200 && text.contains(MASKED) && !text.contains("zoe"), "{text}");
    assert!(alice("GET /api/v1/topics", "").await.1.contains(r#""records":1"#));
    assert!(alice("GET /api/v1/topics/t", "").await.1.contains(r#""masked":{"operations":[]}"#));
    let audited = server.logged("records were read for a masked view").await.to_string();
    assert!(audited.contains("topic:t") && audited.contains("User:alice"), "{audited}");
    let (code, text) = server.check("alice --topic t").await;
    assert!(code != 0 && text.contains("the console shows a masked view"), "{text}");
    assert_eq!(server.check("alice --masked-topic t").await.0, 0);

    server.admin("acl add alice --topic copy --operation write", &[]).await;
    server.admin("topic create copy", &[]).await;
    let resend = r#"{"partition":0,"offset":0,"to_topic":"copy"}"#;
    for (route, body, part) in [
        ("GET /api/v1/topics/t/records/0/0/value", "", "needs an ACL for READ"),
        ("POST /api/v1/topics/t/records/resend", resend, "needs an ACL for READ"),
        ("GET /api/v1/topics/t/records/0/0?value_format=hex", "", "no choice of format"),
        (SEARCH, r#"{"key_format":"text"}"#, "no choice of format"),
        (SEARCH, r#"{"where":"not value.mail = x"}"#, "use the visible ones (value.id)"),
        (SEARCH, r#"{"columns":"header.ip"}"#, "names a masked field"),
        ("GET /api/v1/topics/t/configs", "", ""),
        ("GET /api/v1/history/topic?name=t", "", "DESCRIBE"),
        ("GET /api/v1/subjects/version?name=t-value", "", "t-value"),
    ] {
        assert_error(alice(route, body).await, 403, part);
    }
    for path in ["topics/t/partitions/0/records?offset=0", "topics/t/tail", "schemas/ids/1"] {
        let request = server.client.get(format!("{registry}/{path}"));
        let (status, text) = send(request.basic_auth("alice", Some("alice-secret"))).await;
        assert_eq!(status, 403, "{path}: {text}");
    }

    server.admin("acl add alice --group * --operation all", &[]).await;
    let described: Value =
        serde_json::from_str(&alice("GET /api/v1/topics/t", "").await.1).unwrap();
    let id: ottla_core::base::TopicId = described["topic"]["id"].as_str().unwrap().parse().unwrap();
    let mut stream = TcpStream::connect(sasl).await.unwrap();
    assert_eq!(plain_login(&mut stream, "alice", "alice-secret").await.error_code, 0);
    for (key, version) in [
        (ApiKey::Metadata, 12),
        (ApiKey::ListOffsets, 7),
        (ApiKey::DescribeConfigs, 4),
        (ApiKey::Fetch, 12),
        (ApiKey::Fetch, 17),
        (ApiKey::OffsetCommit, 8),
    ] {
        let request = requests::sample(key, version, "t", id.0).0;
        let response = requests::send(&mut stream, key, version, &request).await.unwrap();
        assert_eq!(
            requests::errors(&response),
            [ResponseError::TopicAuthorizationFailed],
            "{key:?}"
        );
    }

    server.admin("acl add alice --topic t --operation read", &[]).await;
    let (_, text) = alice(SEARCH, "{}").await;
    assert!(text.contains("zoe@x") && !text.contains("visible_fields"), "{text}");
    assert!(server.check("alice --masked-topic t").await.1.contains("nothing is masked"));
    server.admin("acl add alice --masked-topic * --operation read", &[]).await;
    assert_error(alice("POST /api/v1/topics/_schemas/records/search", "{}").await, 403, "READ");
    assert_ne!(server.check("alice --masked-topic _schemas").await.0, 0);
}

#[tokio::test]
async fn a_groups_role_has_the_right_on_every_node_and_any_denial_wins() {
    let (directory, key) = (TempDir::new().unwrap(), Key::new("one"));
    let directory = directory.path();
    fs::write(directory.join("keys.json"), jwks(&[&key])).unwrap();
    let url = format!("file://{}/keys.json", directory.display());
    run(ottla(directory).args(["cert", "ca", "--dir", "ca"])).await;
    let start = async |id: u32, more: Settings<'_>| {
        run(ottla(directory).args(["cert", "node", "--ca", "ca", "--node", &id.to_string()])).await;
        let files = ["ca.crt", "node.crt", "node.key"].map(|name| format!("ca/node-{id}/{name}"));
        let settings = [
            ("ottla.cluster.tls.ca", &*files[0]),
            ("ottla.cluster.tls.cert", &*files[1]),
            ("ottla.cluster.tls.key", &*files[2]),
            ("allow.everyone.if.no.acl.found", "true"),
            ("sasl.enabled.mechanisms", "PLAIN,OAUTHBEARER"),
            ("sasl.oauthbearer.jwks.endpoint.url", &*url),
            ("sasl.oauthbearer.expected.issuer", "issuer"),
            ("sasl.oauthbearer.expected.audience", "kafka"),
            ("ottla.sasl.oauthbearer.groups.claim", "/groups"),
        ];
        Server::start(directory, id, &[SECURED, &settings, more].concat()).await
    };
    let mut first = start(1, &[]).await;
    first.bootstrap(Some("admin")).await;
    let seed = first.logged_address("listening for other nodes").await;
    let mut second = start(2, &[("ottla.seeds", &*seed)]).await;
    second.until_ready().await;
    first.admin("acl add shop --topic t --operation write", &[]).await;
    first.create_orders(2).await;
    let token = key.token_with(&json!({ "groups": ["help"] }));
    let search = || first.request(SEARCH, "{}").bearer_auth(&token);
    // The lack of a masked ACL grants nothing, although it would for another resource.
    assert_error(send(search()).await, 403, "needs an ACL for READ");

    first.admin("role add support Group:help", &[]).await;
    first.admin("acl add Role:support --masked-topic t --operation read", &[]).await;
    until(search, MASKED, 2).await;
    let audited = second.logged("records were read for a masked view").await.to_string();
    assert!(audited.contains("Group:help") && audited.contains("Role:support"), "{audited}");

    for denial in [
        "alice --topic t --operation read",
        "User:* --topic * --operation describe",
        "Group:help --topic t --prefixed --operation all",
        "Role:support --topic t --operation describe-configs",
        "Group:help --masked-topic t --operation read",
    ] {
        first.admin(&format!("acl add --deny {denial}"), &[]).await;
        until(search, "by a DENY of", 1).await;
        let (code, text) = first.check("alice --in-group help --masked-topic t").await;
        assert!(code != 0 && text.contains("DENY"), "{denial}: {text}");
        first.admin(&format!("acl remove --deny {denial}"), &[]).await;
        until(search, MASKED, 2).await;
    }
    let denial = "--deny Group:help --topic t --operation describe";
    first.admin(&format!("acl add {denial}"), &[]).await;
    until(search, "by a DENY of DESCRIBE through Group:help", 1).await;
    first.admin(&format!("acl remove {denial}"), &[]).await;
    first.admin("role remove support Group:help", &[]).await;
    until(search, "needs an ACL for READ", 1).await;
}

#[tokio::test]
async fn a_waiting_tail_follows_changes_of_the_list_and_of_the_rights() {
    let directory = TempDir::new().unwrap();
    let mut server = Server::start(directory.path(), 1, SECURED).await;
    server.bootstrap(Some("admin")).await;
    server.create_orders(1).await;
    server.admin(&format!("acl add {GRANT}"), &[]).await;
    let tail = "POST /api/v1/topics/t/records/tail";
    // Makes the changes and then a record while a tail waits, unless the tail starts late.
    let tail_during = async |changes: &[&str]| {
        let page: Value =
            serde_json::from_str(&server.call(Some("alice"), tail, "{}").await.1).unwrap();
        let body = json!({ "cursor": page["cursor"] }).to_string();
        let change = async {
            for command in changes.iter().chain(&["produce t --records --file orders"]) {
                server.admin(command, &[]).await;
            }
        };
        let (response, ()) = tokio::join!(server.call(Some("alice"), tail, &body), change);
        // A tail that timed out has the same cursor.
        let is_empty = response.1.contains(r#""records":[]"#);
        if is_empty { server.call(Some("alice"), tail, &body).await } else { response }
    };
    let narrow = format!("config set --topic t {FIELDS}=value.other");
    let (status, text) = tail_during(&[&narrow]).await;
    assert!(status == 200 && text.contains("no visible field") && !text.contains("id\\"), "{text}");

    server.admin("acl add alice --topic t --operation read", &[]).await;
    let (_, text) = tail_during(&["acl remove alice --topic t --operation read"]).await;
    assert!(!text.contains("zoe"), "{text}");

    server.admin(&format!("config set --topic t {FIELDS}=value.id"), &[]).await;
    let revoked = tail_during(&[&format!("acl remove {GRANT}")]).await;
    assert_error(revoked, 403, "needs an ACL for READ");
}

#[tokio::test]
async fn the_list_is_validated() {
    let node = TestCluster::standalone(&Machine::default(), &[]).await;
    node.create_topic("t").await;
    for command in ["topic create new --config ", "config set --topic t "] {
        node.command(&format!("{command}{FIELDS}=key,id")).await.assert(1, "'id' is not a field");
        node.command(&format!("{command}{FIELDS}=key,value.id")).await.assert(0, "");
    }
    node.stop().await;
}

#[tokio::test]
async fn a_listener_that_ignores_groups_is_reported() {
    let (directory, key) = (TempDir::new().unwrap(), Key::new("one"));
    let directory = directory.path();
    fs::write(directory.join("keys.json"), jwks(&[&key])).unwrap();
    let url = format!("file://{}/keys.json", directory.display());
    let settings = [
        ("listeners", "PLAINTEXT://127.0.0.1:0,A://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0"),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,A:SASL_PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
        ),
        ("sasl.enabled.mechanisms", "PLAIN,OAUTHBEARER"),
        ("sasl.oauthbearer.jwks.endpoint.url", &*url),
        ("sasl.oauthbearer.expected.issuer", "issuer"),
        ("sasl.oauthbearer.expected.audience", "kafka"),
        ("listener.name.a.oauthbearer.ottla.sasl.oauthbearer.groups.claim", "/groups"),
    ];
    let mut server = Server::start(directory, 1, &[SECURED, &settings].concat()).await;
    server.bootstrap(Some("admin")).await;
    let mut doctor = ottla(directory);
    let output = timeout(LONG, doctor.args(["doctor", "-o", "json", "-b", &server.kafka]).output());
    let text = String::from_utf8(output.await.unwrap().unwrap().stdout).unwrap();
    assert!(text.contains("/groups on A of node 1; unset on SASL_PLAINTEXT of node 1"), "{text}");

    let (token, warning) = (key.token_with(&json!({})), "ignores the groups of tokens");
    let search = || server.request(SEARCH, "{}").bearer_auth(&token);
    assert_eq!(send(search()).await.0, 403);
    assert!(!server.log().contains(warning));
    server.admin("role add support Group:help", &[]).await;
    let token = key.token_with(&json!({ "groups": ["other"] }));
    assert_eq!(send(server.request(SEARCH, "{}").bearer_auth(&token)).await.0, 403);
    assert!(server.logged(warning).await.to_string().contains(r#""listener":"SASL_PLAINTEXT""#));
}
