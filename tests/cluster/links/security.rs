//! Who may administer links, the errors of a bad link, and where secrets must not appear.

use std::io;

use ottla_log::{Dir, Open};

use ottla_client::{ClientConfig, ClientSecurity};
use ottla_core::link::admin::Alteration;
use parking_lot::Mutex;
use tokio::net::TcpSocket;
use tracing_subscriber::filter::LevelFilter;

use super::*;

/// The harness's clients are superusers, and so is the link's user.
pub(super) const AUTHORIZER: &[(&str, &str)] = &[
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS;User:link"),
];

const SASL: &[(&str, &str)] = &[
    ("listeners", "PLAINTEXT://127.0.0.1:0,OUTSIDE://127.0.0.1:0"),
    ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,OUTSIDE:SASL_PLAINTEXT"),
    ("sasl.enabled.mechanisms", "PLAIN"),
    (
        "listener.name.outside.plain.sasl.jaas.config",
        "org.apache.kafka.common.security.plain.PlainLoginModule required \
         user_link=\"hunter2-right\" user_alice=\"alice-secret\";",
    ),
    ("connection.failed.authentication.delay.ms", "0"),
];
/// The start of the right and of the wrong password.
const SECRET: &str = "hunter2";

fn login(user: &str, password: &str) -> BTreeMap<String, String> {
    let jaas = format!(
        "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"{user}\" \
         password=\"{password}\";"
    );
    let properties = [
        ("security.protocol", "SASL_PLAINTEXT"),
        ("sasl.mechanism", "PLAIN"),
        ("sasl.jaas.config", &jaas),
    ];
    properties.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

/// The password is among the public properties, from which the node must remove it.
fn secured(source: &Site, password: &str) -> LinkSpec {
    let bootstrap_servers = vec![source.address_of("OUTSIDE").to_string()];
    LinkSpec { bootstrap_servers, properties: login("link", password), ..source.as_source() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_link_gets_a_clear_error_and_only_administrators_create_links() {
    let (source, mirror) = two_sites(&[AUTHORIZER, SASL].concat()).await;
    // The port is reserved, but nothing listens on it.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = closed.local_addr().unwrap().to_string();
    let unreachable = LinkSpec { bootstrap_servers: vec![address.clone()], ..source.as_source() };
    source.create_topic("orders").await;
    mirror.create_topic("orders").await;
    for (spec, kind, part) in [
        (secured(&source, "hunter2-wrong"), ErrorKind::Source, "authentication failed"),
        (unreachable, ErrorKind::Source, &address),
        (source.as_source(), ErrorKind::Conflict, "already exists"),
        (mirror.as_source(), ErrorKind::Invalid, "cannot link to itself"),
    ] {
        let error = assert_fails(mirror.run(create(spec)).await, kind, part);
        assert!(!error.message.contains(SECRET), "{error}");
    }
    assert_eq!(mirror.run(Command::List).await, Ok(Reply::Links(Vec::new())));

    let spec = LinkSpec { prefix: "east.".to_owned(), ..source.as_source() };
    mirror.create_link(spec.clone()).await;
    let bootstrap = vec![mirror.address_of("OUTSIDE").to_string()];
    let properties = login("alice", "alice-secret");
    let security = ClientSecurity::from_settings(properties.iter().map(|(k, v)| (&**k, &**v)));
    let config = ClientConfig { bootstrap, ..ClientConfig::default() };
    let alice = Client::with_security(config, security.unwrap(), Arc::new(TcpConnect)).unwrap();
    let link = || LINK.to_owned();
    let before = mirror.status().await;
    for command in [
        create(LinkSpec { name: "mine".to_owned(), prefix: "mine.".to_owned(), ..spec }),
        Command::List,
        Command::Origins,
        Command::Describe { link: link() },
        Command::Alter { link: link(), changes: Alteration::default() },
        Command::Pause { link: link() },
        Command::Resume { link: link(), topics: Vec::new(), truncate: true, confirmed: None },
        promote(),
        Command::Failover { link: link(), topics: Vec::new(), dry_run: false },
        Command::Delete { link: link() },
    ] {
        assert_eq!(run(&alice, command).await.unwrap_err().kind, ErrorKind::Denied);
    }
    let Ok(Reply::Links(links)) = mirror.run(Command::List).await else { panic!("no list") };
    assert_eq!(links.iter().map(|link| &link.spec).collect::<Vec<_>>(), [&before.spec]);
    mirror.wait_for_state("east.orders", PartitionState::Copying).await;
    tokio::join!(mirror.stop(), source.stop());
}

/// Collects the log output of the process.
#[derive(Clone, Default)]
struct Logs(Arc<Mutex<Vec<u8>>>);

impl io::Write for Logs {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Appends the contents of every file below `path`.
fn read_files(directory: &dyn Dir, path: &str, contents: &mut Vec<u8>) {
    for entry in directory.list(path).unwrap() {
        let path = format!("{path}/{}", entry.name);
        let path = path.trim_start_matches('/');
        if entry.is_dir {
            read_files(directory, path, contents);
        } else {
            let mut bytes = vec![0; entry.len_bytes as usize];
            directory.open(path, Open::Existing).unwrap().read_at(0, &mut bytes).unwrap();
            // Preallocated files are mostly zeros.
            contents
                .extend(&bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |i| i + 1)]);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_survive_a_restart_and_appear_in_no_reply_log_or_file() {
    let logs = Logs::default();
    let writer = logs.clone();
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::DEBUG)
        .with_writer(move || writer.clone())
        .init();
    let source = Site::start(&Machine::with_seed(1_000), &[AUTHORIZER, SASL].concat()).await;
    let machine = Machine::with_seed(2_000);
    let mirror = Site::start(&machine, &[]).await;
    source.create_topic("t").await;
    source.write("t", &["first-record"]).await;
    let plan = mirror.create_link(secured(&source, "hunter2-right")).await;
    mirror.assert_copy(&source, "t").await;
    let properties = Some(Secrets(login("link", "hunter2-wrong")));
    let changes = Alteration { properties, ..Alteration::default() };
    let altered = mirror.run(Command::Alter { link: LINK.to_owned(), changes }).await;
    let error = assert_fails(altered, ErrorKind::Source, "authentication failed");

    mirror.stop().await;
    source.write("t", &["second-record"]).await;
    let mirror = Site::start(&machine, &[]).await;
    mirror.assert_copy(&source, "t").await;
    let status = mirror.status().await;
    assert_eq!(status.secret_keys, ["sasl.jaas.config"]);
    let replies = serde_json::to_vec(&(plan, error, status, mirror.run(Command::List).await));
    let described = mirror.command("link describe dr").await.text;
    let metrics = mirror.registry.render();
    tokio::join!(mirror.stop(), source.stop());

    let mut files = Vec::new();
    read_files(machine.first(), "", &mut files);
    let image = machine.store().image().values().flatten().copied().collect();
    let entries = machine.store().log().values().flat_map(|entry| entry.data.to_vec()).collect();
    // Each place has something that it is known to contain, so that the search is not in vain.
    for (place, bytes, present) in [
        ("replies", replies.unwrap(), "SASL_PLAINTEXT"),
        ("the command's output", described.into_bytes(), "SASL_PLAINTEXT"),
        ("metrics", metrics.into_bytes(), "ottla_link_"),
        ("logs", logs.0.lock().clone(), "ottla_node"),
        ("the log directory", files, "second-record"),
        ("the metadata image", image, "SASL_PLAINTEXT"),
        ("the metadata log", entries, "SASL_PLAINTEXT"),
    ] {
        let text = String::from_utf8_lossy(&bytes);
        assert!(text.contains(present), "{present} is not in {place}");
        assert!(!text.contains(SECRET), "the password is in {place}");
    }
}
