//! Follows "Secure a running cluster" in `docs/security/setup.md` while clients write.
//!
//! The cluster starts from the data of the last release, at its highest metadata level, on its
//! binary, which `OTTLA_RELEASED_BIN` names.

use std::{
    collections::BTreeSet,
    env,
    fs::{self, File},
    io::Write as _,
    net::{Ipv4Addr, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::Duration,
};

use ottla_metadata::features::{METADATA_VERSION, METADATA_VERSION_MAX, METADATA_VERSION_MIN};

use rustix::process::{Pid, Signal, kill_process};

use crate::{
    cluster::{Cluster, Ports, current_binary, eventually, run, run_json},
    data::unpack_fixture,
    routes::items,
};

const NODES: [u16; 3] = [1, 2, 3];

/// An `ottla server`. Dropping it starts a controlled shutdown and waits for it.
struct Server(Child);

impl Server {
    /// Starts a node with the config that `ottla dev` wrote, and `settings` in place of its listeners.
    fn start(binary: &Path, dir: &Path, node: u16, settings: &str) -> Self {
        let written = fs::read_to_string(dir.join(format!("node-{node}.toml"))).unwrap();
        let kept = written.lines().filter(|line| !line.starts_with("\"listeners\""));
        // `ottla dev` gives the registry a default port, which a concurrent test may take.
        let kept = kept.map(|line| match line.split_once(" = ") {
            Some(("\"ottla.registry.listener\"", _)) => "'ottla.registry.listener' = '127.0.0.1:0'",
            _ => line,
        });
        let config = format!("server-{node}.toml");
        fs::write(dir.join(&config), kept.chain([settings]).collect::<Vec<_>>().join("\n"))
            .unwrap();
        let output = |suffix| File::create(dir.join(format!("server-{node}.{suffix}"))).unwrap();
        let mut command = Command::new(binary);
        command.args(["server", "--config", &config]).current_dir(dir).stdin(Stdio::null());
        Self(command.stdout(output("out")).stderr(output("log")).spawn().unwrap())
    }

    fn wait_until_ready(&mut self, dir: &Path, node: u16) {
        let read =
            |suffix| fs::read_to_string(dir.join(format!("server-{node}.{suffix}"))).unwrap();
        eventually(|| {
            assert_eq!(self.0.try_wait().unwrap(), None, "{}", read("log"));
            read("out").starts_with("ready").then_some(()).ok_or_else(|| read("log"))
        });
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

/// An `ottla produce` that receives a line every few milliseconds.
struct Writer {
    stop: mpsc::Sender<()>,
    lines: JoinHandle<Vec<String>>,
}

impl Writer {
    fn start(dir: &Path, name: &'static str) -> Self {
        let mut process = Command::new(current_binary())
            .args(["produce", "orders", "--command-config", &format!("{name}.properties")])
            .current_dir(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let (stop, stopped) = mpsc::channel();
        let lines = thread::spawn(move || {
            let (mut input, mut lines) = (process.stdin.take().unwrap(), Vec::new());
            while stopped.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout)
            {
                lines.push(format!("{name}-{}", lines.len()));
                if writeln!(input, "{}", lines[lines.len() - 1]).is_err() {
                    break;
                }
            }
            drop(input);
            let output = process.wait_with_output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            lines
        });
        Self { stop, lines }
    }

    /// Returns the lines, all of which were acknowledged.
    fn finish(self) -> Vec<String> {
        drop(self.stop);
        self.lines.join().unwrap()
    }
}

/// Writes the certificates, passwords and client settings.
fn write_credentials(dir: &Path, plain: &Ports, secure: &Ports) {
    let tls = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(dir.join("ca.pem"), tls.cert.pem()).unwrap();
    fs::write(dir.join("node.pem"), tls.signing_key.serialize_pem() + &tls.cert.pem()).unwrap();
    let servers = |first| NODES.map(|node| format!("127.0.0.1:{}", first + node - 1)).join(",");
    let anonymous = format!("bootstrap.servers={}", servers(plain.kafka));
    fs::write(dir.join("anonymous.properties"), anonymous).unwrap();
    for user in ["admin", "shop"] {
        fs::write(dir.join(format!("{user}.password")), format!("{user}-secret\n")).unwrap();
        let settings = format!(
            "bootstrap.servers={}\nsecurity.protocol=SASL_SSL\nssl.ca.location=ca.pem\n\
             sasl.mechanism=SCRAM-SHA-512\nsasl.username={user}\nsasl.password={user}-secret\n",
            servers(secure.kafka)
        );
        fs::write(dir.join(format!("{user}.properties")), settings).unwrap();
    }
}

#[test]
#[ignore = "needs OTTLA_RELEASED_BIN"]
fn a_released_cluster_is_upgraded_and_secured_without_a_failed_write() {
    let directory = unpack_fixture("e21c2e3-3-nodes");
    let (dir, current) = (directory.path(), current_binary());
    let released = env::var_os("OTTLA_RELEASED_BIN").expect("OTTLA_RELEASED_BIN is not set");
    let released = fs::canonicalize(released).expect("find OTTLA_RELEASED_BIN");
    let version = |binary| String::from_utf8(run(binary, dir, "--version").stdout).unwrap();
    assert_ne!(
        version(&released),
        version(&current),
        "OTTLA_RELEASED_BIN is not an earlier release"
    );
    let (plain, secure) = (Cluster::start(&released, dir, 3).stop(), Ports::reserve());
    write_credentials(dir, &plain, &secure);
    let ottla = |user: &str, command: &str| {
        run_json(&current, dir, &format!("{command} --command-config {user}.properties"))
    };
    let metadata_level = || {
        let features = ottla("anonymous", "feature list")?;
        let feature = items(&features[0]).find(|row| row["feature"] == METADATA_VERSION);
        feature.map(|row| row["level"].clone()).ok_or_else(|| format!("no level in {features:?}"))
    };
    let plaintext = |node| format!("PLAINTEXT://127.0.0.1:{}", plain.kafka + node - 1);
    let sasl_ssl = |node| format!("SASL_SSL://127.0.0.1:{}", secure.kafka + node - 1);
    let unsecured = |node| format!("listeners = '{}'", plaintext(node));
    let secured = |listeners: String, super_users: &str| {
        format!(
            "listeners = '{listeners}'\nsuper.users = '{super_users}'\n\
                 ssl.keystore.location = 'node.pem'\nsasl.enabled.mechanisms = 'SCRAM-SHA-512'\n\
                 authorizer.class.name = 'org.apache.kafka.metadata.authorizer.StandardAuthorizer'"
        )
    };

    let mut servers = NODES.map(|n| Some(Server::start(&released, dir, n, &unsecured(n))));
    for (server, node) in servers.iter_mut().flatten().zip(NODES) {
        server.wait_until_ready(dir, node);
    }
    let mut rolling_restart = |binary: &Path, user: &str, settings: &dyn Fn(u16) -> String| {
        for (server, node) in servers.iter_mut().zip(NODES) {
            eventually(|| {
                let lagging = ottla(user, "topic describe --under-replicated-partitions")?;
                let is_in_sync = lagging[0].as_array().unwrap().is_empty();
                is_in_sync.then_some(()).ok_or_else(|| format!("{lagging:?}"))
            });
            ottla(user, &format!("node can-stop {node} --accept-downtime --wait 1m")).unwrap();
            *server = None;
            let started = server.insert(Server::start(binary, dir, node, &settings(node)));
            started.wait_until_ready(dir, node);
        }
    };
    eventually(|| ottla("anonymous", "topic create orders --partitions 3"));
    let anonymous = Writer::start(dir, "anonymous");

    // Until the metadata level is raised, the release can open what this build wrote.
    for binary in [&current, &released, &current] {
        rolling_restart(binary, "anonymous", &unsecured);
    }
    assert_eq!(eventually(metadata_level), METADATA_VERSION_MIN);
    eventually(|| ottla("anonymous", "feature upgrade"));
    eventually(|| {
        let level = metadata_level()?;
        (level == METADATA_VERSION_MAX).then_some(()).ok_or(format!("the level is {level}"))
    });
    ottla("anonymous", "user create admin --password-file admin.password").unwrap();

    let both = |node| format!("{},{}", plaintext(node), sasl_ssl(node));
    rolling_restart(&current, "anonymous", &|node| {
        secured(both(node), "User:admin;User:ANONYMOUS")
    });
    ottla("admin", "user create shop --password-file shop.password").unwrap();
    ottla("admin", "acl add shop --producer --topic orders").unwrap();
    for node in NODES {
        let command = format!("topic list -b 127.0.0.1:{}", secure.kafka + node - 1);
        eventually(|| {
            let topics = format!("{:?}", ottla("shop", &command)?);
            topics.contains("orders").then_some(()).ok_or(topics)
        });
    }
    let shop = Writer::start(dir, "shop");
    let mut written = anonymous.finish();

    rolling_restart(&current, "admin", &|node| secured(sasl_ssl(node), "User:admin"));
    written.extend(shop.finish());

    let records = ottla("admin", "consume orders --from-beginning --until-end").unwrap();
    let values = records.iter().map(|record| record["value"].as_str().unwrap().to_owned());
    assert_eq!(records.len(), written.len());
    assert_eq!(values.collect::<BTreeSet<_>>(), BTreeSet::from_iter(written));
    assert!(ottla("shop", "topic delete orders").unwrap_err().contains("Authorization"));
    assert!(TcpStream::connect((Ipv4Addr::LOCALHOST, plain.kafka)).is_err());
}
