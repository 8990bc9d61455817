//! `ottla debug bundle`. It needs a real process, because only that owns its log.

use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt as _, path::Path};

use serde_json::Value;
use tempfile::TempDir;
use tokio::{net::TcpSocket, process::Command, time::timeout};

use super::{AUTHORIZER, JAAS, Server, WITH_SASL, ottla, run};
use crate::common::{LONG, TestCluster};

/// The content of each file, and the reason for each missing one.
struct Bundle {
    files: BTreeMap<String, String>,
    missing: BTreeMap<String, String>,
}

impl Bundle {
    /// Runs the command, unpacks its archive with `tar`, and checks that nothing planted is in it.
    async fn collect(directory: &Path, options: &str) -> Self {
        let target = TempDir::new().unwrap();
        let archive = target.path().join("bundle.tar.gz");
        let mut command = ottla(directory);
        command.env("OTTLA_PROFILE", "").args(["debug", "bundle", "-f"]).arg(&archive);
        let output =
            timeout(LONG, command.args(options.split(' ')).output()).await.unwrap().unwrap();
        assert!(archive.exists(), "{output:?}");
        assert!(!String::from_utf8_lossy(&output.stderr).contains("raise --timeout"), "{output:?}");
        assert_eq!(archive.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        run(Command::new("tar").current_dir(&target).arg("-xzf").arg(&archive)).await;
        let read = |path: &str| {
            let text = fs::read_to_string(target.path().join("ottla-debug").join(path)).unwrap();
            assert_eq!(text.lines().find(|line| line.contains("PLANTED")), None, "{path}");
            text
        };
        let manifest: Value = serde_json::from_str(&read("manifest.json")).unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let [files, missing] = ["files", "missing"].map(|key| manifest[key].as_array().unwrap());
        assert_eq!(
            output.status.code(),
            Some(if missing.is_empty() { 0 } else { 3 }),
            "{output:?}"
        );
        Self {
            files: files
                .iter()
                .map(|one| (text(&one["path"]), read(&text(&one["path"]))))
                .collect(),
            missing: missing.iter().map(|one| (text(&one["path"]), text(&one["reason"]))).collect(),
        }
    }

    #[track_caller]
    fn has(&self, path: &str, part: &str) {
        let text = self.files.get(path);
        assert!(
            text.is_some_and(|text| text.contains(part)),
            "{path}: {text:?} {:?}",
            self.missing
        );
    }

    #[track_caller]
    fn lacks(&self, path: &str, reason: &str) {
        assert!(
            self.missing.get(path).is_some_and(|text| text.contains(reason)),
            "{:?}",
            self.missing
        );
    }
}

#[tokio::test]
async fn a_bundle_has_no_secret_or_record_whether_the_node_waits_serves_or_is_stopped() {
    let directory = TempDir::new().unwrap();
    let directory = directory.path();
    let users = "org.apache.kafka.common.security.plain.PlainLoginModule required \
                 user_admin=\"admin-secret\" user_other=\"PLANTED-jaas\";";
    let settings = [
        WITH_SASL,
        (JAAS, users),
        AUTHORIZER,
        ("super.users", "User:admin"),
        ("allow.everyone.if.no.acl.found", "true"),
        ("delegation.token.secret.key", "PLANTED-0123456789-0123456789-0123456789"),
        ("sasl.oauthbearer.token.endpoint.url", "https://a:PLANTED@127.0.0.1/token?b=PLANTED"),
    ];
    let login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=admin\nsasl.password=admin-secret\n";
    for (name, text) in [
        ("admin.properties", login),
        ("password", "PLANTED-scram"),
        ("records", "PLANTED-key:PLANTED-value\n"),
        ("wrapper.log", "starting with PLANTED-jaas\nKAFKA_SSL_KEY_PASSWORD=PLANTED\n"),
    ] {
        fs::write(directory.join(name), text).unwrap();
    }
    let mut server = Server::start(directory, 1, &settings).await;
    assert_eq!(server.call(Some("admin"), "GET /cluster", "").await.0, 200);
    let http = server.url.replace("http://", "");
    let waiting =
        Bundle::collect(directory, &format!("-H {http} --command-config admin.properties")).await;
    let folder = format!("endpoints/{}", http.replace(':', "-"));
    waiting.has(&format!("{folder}/log.txt"), "serving health");
    waiting.has(&format!("{folder}/readiness.json"), "\"ready\": false");
    waiting.lacks("cluster", "--bootstrap-server");

    server.bootstrap(Some("admin")).await;
    for command in [
        "topic create orders -p 1",
        "produce orders --key-separator : --file records",
        "user create carol --password-file password",
        "config set --broker 1 listener.name.x.ssl.key.password=PLANTED-dynamic",
    ] {
        server.admin(command, &[]).await;
    }
    let brokers = format!("-b {}", server.kafka);
    let serving = Bundle::collect(directory, &brokers).await;
    assert_eq!(serving.missing, BTreeMap::new());
    serving.has("nodes/1/log.txt", "serving health");
    serving.has("nodes/1/metrics.txt", "ottla_build_info");
    serving.has("nodes/1/configs.json", "/token?[hidden]");
    serving.has("cluster/doctor.json", "\"quorum\"");
    serving.has("cluster/resources.yaml", "orders:");

    server.admin("acl add ANONYMOUS --cluster --operation describe", &[]).await;
    let limited = Bundle::collect(directory, &format!("{brokers} --max-size 4KiB")).await;
    limited.lacks("nodes/1/log.txt", "ALTER_CONFIGS");
    limited.lacks("nodes/1/metrics.txt", "--max-size");
    assert!(limited.files.values().map(String::len).sum::<usize>() <= 4096);

    server.process.kill().await.unwrap();
    // No other process can take this port, unlike the node's.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let (address, segment) = (closed.local_addr().unwrap(), "00000000000000000000.log");
    fs::write(directory.join(segment), b"\0\0\0\0\0\0\0\0PLANTED-value").unwrap();
    let options = format!("-b {address} --config 1.toml --log 1.log wrapper.log {segment} none");
    let stopped = Bundle::collect(directory, &options).await;
    stopped.has("local/configs/1-1.toml.json", "delegation.token.secret.key");
    stopped.has("local/logs/1-1.log", "serving health");
    stopped.has("local/logs/2-wrapper.log", "starting with [hidden]");
    stopped.lacks(&format!("local/logs/3-{segment}"), "may contain records");
    stopped.lacks("local/logs/4-none", "No such file");
    stopped.lacks("cluster", &address.to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bundle_covers_each_reachable_node_and_names_the_other() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(&[]).await;
    nodes.pop().unwrap().stop().await;
    let directory = TempDir::new().unwrap();
    let bundle = Bundle::collect(directory.path(), &format!("-b {}", nodes[0].address)).await;
    for id in [1, 2] {
        bundle.has(&format!("nodes/{id}/configs.json"), &format!("\"node.id\": \"{id}\""));
        bundle.has(&format!("nodes/{id}/metrics.txt"), "ottla_build_info");
    }
    bundle.has("cluster/doctor.txt", "node 3");
    bundle.lacks("nodes/3", "--config and --log");
}
