//! `--command-config`, profiles, and the identity of the operator commands.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf};

use tempfile::TempDir;
use tokio::{process::Command, time::timeout};

use super::{mocks::MockHttp, oauth::oauth, password};
use crate::{
    common::{
        LONG,
        secure::{PLAIN_USERS, TestCa},
    },
    links::two_sites,
    security::{requests::AUTHORIZER, sasl::serve_sasl},
};

/// A user whose working directory and home are one temporary directory.
pub(super) struct User(pub(super) TempDir);

impl User {
    pub(super) fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    /// `line` has variables of the form `OTTLA_NAME=value` or `KAFKA_OPTS=value`, and arguments.
    pub(super) fn command(&self, line: &str) -> Command {
        let (variables, arguments): (Vec<_>, Vec<_>) = line
            .split(' ')
            .partition(|word| word.starts_with("OTTLA_") || word.starts_with("KAFKA_"));
        let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
        for name in ["BOOTSTRAP", "HTTP", "LOG", "PROFILE", "COMMAND_CONFIG"] {
            command.env_remove(format!("OTTLA_{name}"));
        }
        command.envs(variables.iter().filter_map(|word| word.split_once('=')));
        command.env("XDG_CONFIG_HOME", self.0.path()).current_dir(&self.0);
        command.args(arguments).kill_on_drop(true);
        command
    }

    /// The standard error of a command that fails.
    pub(super) async fn error_of(&self, line: &str) -> String {
        let output = timeout(LONG, self.command(line).output()).await.unwrap().unwrap();
        assert!(!output.status.success(), "{line}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Asserts the exit code and a part of the output, and that no password is printed.
    pub(super) async fn expect(&self, line: &str, code: i32, expected: &str) {
        let output = timeout(LONG, self.command(line).output()).await.unwrap().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{line}: {text}");
        assert!(!text.contains("-secret"), "{line}: {text}");
    }
}

#[tokio::test]
async fn commands_log_in_with_a_properties_file_or_a_profile() {
    let node = serve_sasl(&[AUTHORIZER[0], ("super.users", "User:admin")]).await;
    let (user, sasl) = (User::new(), node.address_of("OUTSIDE"));
    for (name, secret) in [("admin", "admin"), ("alice", "alice"), ("nobody", "other")] {
        let login = password("PLAIN", name, &format!("{secret}-secret"));
        user.write(name, &format!("bootstrap.servers=SASL_PLAINTEXT://{sasl}\nacks=all\n{login}"));
    }
    user.expect("topic create t --command-config admin", 0, "").await;
    user.expect("OTTLA_COMMAND_CONFIG=admin topic describe t", 0, "t").await;
    user.expect("topic delete t --command-config alice", 1, "requires DELETE on the topic").await;
    user.expect("acl list --command-config alice", 1, "next: have an administrator").await;
    user.expect("produce t --file admin --command-config nobody", 1, "Invalid username").await;
    user.expect("bench consume -t t --command-config nobody", 1, "next: check the cred").await;
    user.expect(&format!("topic list -b {sasl}"), 1, "requires SASL authentication").await;
    let stranger = MockHttp::start(None).await;
    let status = format!("OTTLA_HTTP={} cluster status --command-config admin", stranger.address);
    user.expect(&status, 2, "add ottla.http.address=HOST:PORT to admin").await;
    assert!(stranger.take_requests().is_empty());
    user.expect("node can-stop 1 --command-config alice", 1, "DESCRIBE").await;
    user.expect("node can-stop 1 --command-config admin", 1, "partitions: t-0").await;
    user.expect("connection list --command-config alice", 1, "DESCRIBE").await;
    user.expect("connection list --user admin --command-config admin", 0, "User:admin").await;
    user.expect("topic list --command-config missing", 2, "cannot read missing").await;

    user.expect("profile create root --command-config admin --use", 0, "created").await;
    user.expect("profile create root --command-config alice", 2, "--force").await;
    user.expect("profile create ../root --command-config alice", 2, "profile name").await;
    user.write("password", "alice-secret\n");
    let login = "--user alice --password-file password --set security.protocol=SASL_PLAINTEXT";
    user.expect(&format!("profile create a -b {sasl} {login} --set sasl.mechanism=PLAIN"), 0, "")
        .await;
    user.expect(
        &format!("profile create b -b {sasl} {login} --set sasl.mechanism=X"),
        2,
        "must be",
    )
    .await;
    let stored = user.path("ottla/profiles/root.properties");
    assert_eq!(fs::metadata(&stored).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!fs::read_to_string(stored).unwrap().contains("acks"));
    user.expect("profile list", 0, "SASL_PLAINTEXT").await;
    user.expect("profile show", 0, "[hidden]").await;
    user.expect("profile show a -o json", 0, r#""sasl.username": "alice""#).await;

    // Precedence. Only the superuser may list ACLs, and only alice's listener has SASL.
    let (denied, plaintext) = ("ClusterAuthorizationFailed", node.address);
    for (options, code, expected) in [
        (String::from("-o json"), 0, "[]"),
        ("OTTLA_PROFILE=a".into(), 1, denied),
        ("OTTLA_PROFILE=a --command-config admin".into(), 0, ""),
        ("OTTLA_COMMAND_CONFIG=admin --profile a".into(), 1, denied),
        ("OTTLA_COMMAND_CONFIG=admin OTTLA_PROFILE=a".into(), 2, "both set"),
        ("--profile a --command-config admin".into(), 2, "cannot be used together"),
        (format!("OTTLA_BOOTSTRAP={plaintext} --profile root"), 0, ""),
        (format!("OTTLA_BOOTSTRAP={plaintext} OTTLA_PROFILE=root"), 1, "does not use SASL"),
        (format!("-b {plaintext} --profile root"), 1, "does not use SASL"),
        // An address turns the default profile off.
        (format!("-b {plaintext}"), 1, denied),
    ] {
        user.expect(&format!("acl list {options}"), code, expected).await;
    }

    user.expect("profile use a", 0, "a is the default").await;
    user.expect("acl list", 1, denied).await;
    user.expect("profile delete a", 0, "deleted").await;
    user.expect("profile show", 2, "no default profile").await;
    user.expect("acl list --profile a", 2, "does not exist").await;
    user.expect("config explain retention.ms --profile a", 0, "retention.ms").await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_profiles_and_links_use_a_jaas_file_and_jks_stores() {
    const STORE: &[u8] = include_bytes!("../../../../src/core/tls/fixtures/keytool.jks");
    let user = User::new();
    for name in ["node.jks", "client.jks"] {
        fs::write(user.path(name), STORE).unwrap();
    }
    let node_store = user.path("node.jks").display().to_string();
    let (source, mirror) = two_sites(&[
        ("listeners", "PLAINTEXT://127.0.0.1:0,OUTSIDE://127.0.0.1:0"),
        ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,OUTSIDE:SASL_SSL"),
        ("listener.name.outside.ssl.client.auth", "required"),
        ("listener.name.outside.plain.sasl.jaas.config", PLAIN_USERS),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("ssl.keystore.location", &node_store),
        ("ssl.keystore.password", "changeit"),
        ("ssl.truststore.location", &node_store),
    ])
    .await;
    let address = source.address_of("OUTSIDE");
    for (name, store_password) in [("client", "changeit"), ("locked", "other-secret")] {
        let text = format!(
            "bootstrap.servers={address}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=PLAIN\n\
             ssl.keystore.location=client.jks\nssl.keystore.password={store_password}\n\
             ssl.truststore.location=client.jks\nssl.truststore.password=changeit\n"
        );
        user.write(name, &text);
    }
    let [right, wrong] = ["alice", "other"].map(|name| {
        let text = format!(
            "KafkaClient {{ org.apache.kafka.common.security.plain.PlainLoginModule required \
             username=\"alice\" password=\"{name}-secret\"; }};"
        );
        user.write(name, &text);
        format!("KAFKA_OPTS=-Djava.security.auth.login.config={name}")
    });

    let link = format!("link create dr -b {} --source {address} --source-config", mirror.address);
    for (line, code, expected) in [
        (format!("{right} topic create orders --command-config client"), 0, ""),
        (format!("{wrong} topic list --command-config client"), 1, "Invalid username"),
        (format!("{right} topic list --command-config locked"), 2, "client.jks"),
        (format!("{right} profile create p --command-config client"), 0, "stores the login"),
        // The profile keeps its own login.
        (format!("{wrong} topic list --profile p"), 0, "orders"),
        (format!("{wrong} {link} client"), 1, "authentication failed"),
        (format!("{right} {link} locked"), 2, "client.jks"),
        (format!("{right} {link} client"), 0, "with the JAAS file"),
    ] {
        user.expect(&line, code, expected).await;
    }
    // The link has stored the login and the contents of the stores.
    for name in ["alice", "client.jks"] {
        fs::remove_file(user.path(name)).unwrap();
    }
    source.write("orders", &["one"]).await;
    mirror.assert_copy(&source, "orders").await;
    tokio::join!(mirror.stop(), source.stop());
}

#[tokio::test]
async fn operator_commands_present_the_same_identity() {
    let (ca, user) = (TestCa::new(), User::new());
    let (key_store, trust_store) = (ca.key_store("node"), ca.trust_store());
    let node = MockHttp::start(Some(&[
        ("ssl.keystore.location", &key_store),
        ("ssl.truststore.location", &trust_store),
        ("ssl.client.auth", "required"),
    ]))
    .await;
    let trust = format!("ssl.truststore.location={trust_store}\n");
    let https = format!("ottla.http.address=https://{}\n{trust}", node.address);
    let tls = format!("{https}ssl.keystore.location={}\n", ca.key_store("alice"));
    user.write("token", "abc");
    user.write("anonymous", &https);
    user.write("certificate", &tls);
    user.write("scram", &format!("{tls}{}", password("SCRAM-SHA-256", "a", "b-secret")));
    let token = oauth(&format!("file://{}", user.path("token").display()), "");
    user.write("oauth", &format!("{tls}{token}"));

    node.respond("200 OK", "{}");
    let line = |file| format!("quorum transfer-leader 1 --command-config {file}");
    for (file, expected) in [
        ("certificate", None),
        ("scram", Some("Basic YTpiLXNlY3JldA==")),
        ("oauth", Some("Bearer abc")),
    ] {
        user.expect(&line(file), 0, "is the quorum leader").await;
        let request = node.take_requests().pop().unwrap();
        assert_eq!(request.lines().find_map(|line| line.strip_prefix("authorization: ")), expected);
    }
    for (status, body, expected) in [
        ("401 No", r#"{"error":"wrong password"}"#, "failed: wrong password\n  next: pass"),
        ("403 No", r#"{"error":"needs ALTER"}"#, "needs ALTER\n  next: have an administrator"),
        ("307 Moved\r\nlocation: /elsewhere", "", "unexpected response"),
    ] {
        node.respond(status, body);
        user.expect(&line("scram"), 1, expected).await;
        assert_eq!(node.take_requests().len(), 1);
    }
    user.expect(&line("anonymous"), 1, "requires a client certificate").await;
    let untrusted = format!("cluster status -H https://{}", node.address);
    user.expect(&untrusted, 1, "not signed by a trusted CA").await;

    // A proxy from the environment must not receive the password.
    let (proxy, plain) = (MockHttp::start(None).await, MockHttp::start(None).await);
    plain.respond("200 OK", "{}");
    let mut command = user.command(&format!("{} -H {}", line("scram"), plain.address));
    command.env("http_proxy", format!("http://{}", proxy.address));
    command.env_remove("no_proxy").env_remove("NO_PROXY");
    assert!(command.output().await.unwrap().status.success());
    assert_eq!((proxy.take_requests().len(), plain.take_requests().len()), (0, 1));
}
