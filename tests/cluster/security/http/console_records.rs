//! The console's records: an external Schema Registry, and exports as input of `produce`.

use std::time::Duration;

use super::*;

const URLS: &str = "ottla.console.registry.urls";
const CA_FILE: &str = "ottla.console.registry.ca.file";
const USERNAME: (&str, &str) = ("ottla.console.registry.username", "reader");
const PASSWORD: &str = "ottla.console.registry.password";
const PRODUCE: &str = "POST /api/v1/topics/t/records";
const ORDER: &str = r#"{"value":{"format":"plain","data":"{\"id\":7}"}}"#;

/// A node whose registry uses TLS, and the registry's URL. It knows none of the console's users.
async fn start_registry<'a>(directory: &'a Path, ca: &TestCa) -> (Server<'a>, String) {
    let key_store = ca.key_store("registry");
    let users = "org.apache.kafka.common.security.plain.PlainLoginModule required \
                 user_reader=\"reader-secret\";";
    let settings = [
        WITH_SASL,
        (JAAS, users),
        ("ottla.registry.enabled", "true"),
        ("ottla.registry.listener", "127.0.0.1:0"),
        ("ottla.registry.tls.enable", "true"),
        ("ssl.keystore.location", &*key_store),
        ("group.initial.rebalance.delay.ms", "0"),
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
    ];
    let mut server = Server::start(directory, 1, &settings).await;
    let reply = server.call(Some("reader"), "POST /cluster/bootstrap", r#"{"voters":[1]}"#).await;
    assert_eq!(reply.0, 200, "{reply:?}");
    let mut lines = BufReader::new(server.process.stdout.take().unwrap()).lines();
    let url = loop {
        let line = timeout(LONG, lines.next_line()).await.unwrap().unwrap().unwrap();
        if let Some(url) = line.strip_prefix("schema registry: ") {
            break url.to_owned();
        }
    };
    let schema = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"int"}]}"#;
    let proposal = json!({ "subject": "t-value", "type": "AVRO", "schema": schema }).to_string();
    wait_for(&server, "reader", "POST /api/v1/subjects/version", &proposal, "\"id\":1").await;
    (server, url)
}

/// A secured node with the topic `t`.
async fn start_console<'a>(directory: &'a Path, registry: Settings<'_>) -> Server<'a> {
    let superusers = ("super.users", "User:ANONYMOUS;User:admin");
    let mut settings = vec![WITH_SASL, (JAAS, PLAIN_USERS), AUTHORIZER, superusers];
    settings.extend_from_slice(registry);
    let mut server = Server::start(directory, 1, &settings).await;
    server.bootstrap(Some("admin")).await;
    server.admin("topic create t --partitions 1", &[]).await;
    server
}

/// Repeats a request until its response contains `part`, because a slow registry counts as down.
async fn wait_for(server: &Server<'_>, user: &str, route: &str, body: &str, part: &str) -> u16 {
    let deadline = tokio::time::Instant::now() + LONG;
    loop {
        let (status, text) = server.call(Some(user), route, body).await;
        assert!(!text.contains("-secret"), "{text}");
        if text.contains(part) {
            return status;
        }
        assert!(tokio::time::Instant::now() < deadline, "{route}: no {part} in {status} {text}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn shows(server: &Server<'_>, user: &str, part: &str) {
    let search = "POST /api/v1/topics/t/records/search";
    assert_eq!(wait_for(server, user, search, "{}", part).await, 200);
}

async fn produce_hex(server: &Server<'_>, hex: &str) {
    let body = json!({ "value": { "format": "hex", "data": hex } }).to_string();
    wait_for(server, "admin", PRODUCE, &body, "\"offset\"").await;
}

#[tokio::test]
async fn an_external_registry_serves_the_users_with_read_on_the_subject() {
    let (ca, first, second) = (TestCa::new(), TempDir::new().unwrap(), TempDir::new().unwrap());
    let (mut registry, url) = start_registry(first.path(), &ca).await;
    let trusted = ca.trust_store();
    let settings = [(URLS, &*url), (CA_FILE, &*trusted), USERNAME, (PASSWORD, "reader-secret")];
    let server = start_console(second.path(), &settings).await;
    let decoded = r#""format":"avro","text":"{\"id\":7}""#;

    wait_for(&server, "admin", "GET /api/v1/session", "", "\"schemas\":true").await;
    wait_for(&server, "admin", PRODUCE, ORDER, "\"offset\"").await;
    shows(&server, "admin", decoded).await;
    let mismatch = ORDER.replace('7', "true");
    assert_eq!(wait_for(&server, "admin", PRODUCE, &mismatch, "does not match").await, 400);

    server.admin("acl add User:alice --topic t --operation all", &[]).await;
    shows(&server, "alice", "User:alice needs Read on a subject of schema 1").await;
    shows(&server, "alice", r#""format":"hex","text":"00000000010e""#).await;
    assert_error(server.call(Some("alice"), PRODUCE, ORDER).await, 403, "t-value");
    server.admin("acl add User:alice --subject t-value --operation read", &[]).await;
    shows(&server, "alice", decoded).await;

    produce_hex(&server, "0000000008").await;
    shows(&server, "admin", "Schema 8 not found").await;
    let keyed = ORDER.replace("value", r#"value":null,"key"#);
    wait_for(&server, "admin", PRODUCE, &keyed, "cannot load subject 't-key'").await;
    // A stopped process keeps its port, so no other test can receive these requests.
    let pid = Pid::from_raw(registry.process.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    produce_hex(&server, "0000000009").await;
    shows(&server, "admin", &format!("filters may miss them: the Schema Registry at {url}")).await;
    wait_for(&server, "admin", "GET /api/v1/topics/t/records/0/0", "", decoded).await;

    wait_for(&server, "admin", "GET /api/v1/cluster/nodes/1/configs", "", PASSWORD).await;
    assert!(!server.log().contains("reader-secret"));
    drop(server);
    registry.process.kill().await.unwrap();
}

#[tokio::test]
async fn a_wrong_registry_setting_is_named() {
    let (ca, directory) = (TestCa::new(), TempDir::new().unwrap());
    let (_registry, url) = start_registry(directory.path(), &ca).await;
    let other = TestCa::new();
    for (trusted, key) in [(ca.trust_store(), PASSWORD), (other.trust_store(), CA_FILE)] {
        let directory = TempDir::new().unwrap();
        // The registry would accept this user's own login, if the console forwarded it.
        let users = PLAIN_USERS.replace("admin", "reader").replace("alice", "admin");
        let superusers = ("super.users", "User:ANONYMOUS;User:admin;User:reader");
        let settings = [(URLS, &*url), (CA_FILE, &*trusted), (JAAS, &*users), superusers];
        let server = start_console(directory.path(), &settings).await;
        assert_eq!(wait_for(&server, "reader", PRODUCE, ORDER, key).await, 502);
    }
    let mut command = server_command(directory.path(), 2, &[(URLS, &*url), (CA_FILE, "missing")]);
    let output = timeout(LONG, command.output()).await.unwrap().unwrap();
    let names_key = String::from_utf8_lossy(&output.stderr).contains(CA_FILE);
    assert!(output.status.code() == Some(2) && names_key, "{output:?}");
}

#[tokio::test]
async fn produce_reads_an_export_unless_it_is_reversed_or_incomplete() {
    let directory = TempDir::new().unwrap();
    let server = start_console(directory.path(), &[]).await;
    server.admin("topic create copy --partitions 1", &[]).await;
    let lines = r#"{"key":"","value":{"a": 1.0},"headers":[["a","[1]"],["a",null],["b","\u0000"]]}
                   {"key_base64":"/wA=","value":null}"#;
    let file = directory.path().join("file");
    fs::write(&file, lines).unwrap();
    server.admin("produce t --records --file file", &[]).await;
    let export = async |topic: &str, query: &str| {
        let route = format!("GET /api/v1/topics/{topic}/records/export.jsonl?{query}");
        let (status, text) = server.call(Some("admin"), &route, "").await;
        assert_eq!(status, 200, "{text}");
        text
    };
    for (query, code, part) in [
        ("from=newest", 2, "newest record first"),
        ("from=oldest&limit=1", 2, "export is incomplete"),
        ("from=oldest", 0, "without its line breaks"),
    ] {
        fs::write(&file, export("t", query).await).unwrap();
        let mut command = ottla(directory.path());
        command.args(["produce", "copy", "--records", "--file", "file", "-b", &server.kafka]);
        let output = timeout(LONG, command.output()).await.unwrap().unwrap();
        let has_part = String::from_utf8_lossy(&output.stderr).contains(part);
        assert!(output.status.code() == Some(code) && has_part, "{query}: {output:?}");
    }
    assert_eq!(export("copy", "from=oldest").await, export("t", "from=oldest").await);
}
