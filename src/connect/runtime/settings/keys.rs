//! The table of the worker's keys.

use ottla_connect_api::{
    ConfigDef, Key,
    KeyType::{Boolean, Class, Int, List, Long, Password, Short, String as Text},
};
use ottla_service::settings::describe;

const JSON: &str = "org.apache.kafka.connect.json.JsonConverter";
const SIMPLE_HEADER: &str = "org.apache.kafka.connect.storage.SimpleHeaderConverter";
const DAY_MS: i64 = 86_400_000;

/// The families of keys that other code reads, with their description in the help.
const FAMILIES: [(&str, &str); 6] = [
    ("sasl.*, ssl.*", "The worker's login and TLS settings, as for a Kafka client."),
    ("listeners.https.ssl.*", "The TLS settings of HTTPS listeners. Default: ssl.*"),
    ("key.converter.*, value.converter.*, header.converter.*", "The default converters' keys."),
    ("producer.*, consumer.*", "Defaults for producer.override.* and consumer.override.*"),
    ("config.providers.NAME.class", "The class of a config provider."),
    ("config.providers.NAME.param.*", "Its allowed.paths or allowlist.pattern, which is required."),
];

fn millis(name: &'static str, default: &'static str, least: i64, doc: &'static str) -> Key {
    Key::new(name, Long, doc).default(default).range(least..=DAY_MS)
}

fn count_or_default(value: &str) -> Result<(), String> {
    match value.parse::<i64>() {
        Ok(-1 | 1..) => Ok(()),
        _ => Err("Value must be positive, or -1 for the default".to_owned()),
    }
}

fn cluster() -> Vec<Key> {
    let protocols = &["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"];
    let exactly_once = "Whether sources write records and offsets in one transaction.";
    let delay = "How long the tasks of a lost worker wait for its return.";
    vec![
        Key::new("bootstrap.servers", List, "The brokers, as HOST:PORT.").default("127.0.0.1:9092"),
        Key::new("security.protocol", Text, "The protocol of the brokers' listener.")
            .default("PLAINTEXT")
            .choices(protocols),
        Key::new("client.id", Text, "The client ID of the worker's own requests.")
            .default("ottla-connect"),
        Key::new("group.id", Text, "The group of workers that share connectors.")
            .default("ottla-connect"),
        millis("session.timeout.ms", "10000", 1, "When a silent worker leaves the group."),
        millis("heartbeat.interval.ms", "1000", 1, "The interval between heartbeats."),
        millis("rebalance.timeout.ms", "60000", 1, "How long a rebalance waits for a worker."),
        millis("scheduled.rebalance.max.delay.ms", "0", 0, delay),
        millis("task.shutdown.graceful.timeout.ms", "5000", 0, "How long a task has to stop."),
        millis("offset.flush.interval.ms", "60000", 1, "The interval between offset commits."),
        Key::new("exactly.once.source.support", Text, exactly_once).default("enabled").choices(&[
            "enabled",
            "preparing",
            "disabled",
        ]),
    ]
}

fn storage() -> Vec<Key> {
    let partitions = |name| Key::new(name, Int, "Its partition count.").check(count_or_default);
    let doc = "Its replication factor; -1 is the broker's. Default: one per broker, up to 3";
    let factor = |name| Key::new(name, Short, doc).check(count_or_default);
    vec![
        Key::new("config.storage.topic", Text, "The topic of configs. Default: GROUP-configs"),
        factor("config.storage.replication.factor"),
        Key::new("offset.storage.topic", Text, "The topic of offsets. Default: GROUP-offsets"),
        partitions("offset.storage.partitions"),
        factor("offset.storage.replication.factor"),
        Key::new("status.storage.topic", Text, "The topic of statuses. Default: GROUP-status"),
        partitions("status.storage.partitions"),
        factor("status.storage.replication.factor"),
    ]
}

fn rest() -> Vec<Key> {
    let hosts = "Further host names under which an unsecured REST API is served; * allows all.";
    vec![
        Key::new("listeners", List, "The REST API's addresses, as http[s]://HOST:PORT.")
            .default("http://127.0.0.1:8083"),
        Key::new("rest.advertised.host.name", Text, "The host at which other workers connect."),
        Key::new("rest.advertised.port", Int, "The port at which other workers connect.")
            .range(1..=65_535),
        Key::new("rest.advertised.listener", Text, "The protocol that other workers use.")
            .choices(&["http", "https"]),
        Key::new("ottla.connect.rest.allowed.hosts", List, hosts),
    ]
}

fn connectors() -> Vec<Key> {
    let hosts = "The hosts that connectors may reach, as HOST[:PORT] or *.DOMAIN. Default: all";
    let cloud = "Whether connectors may use the worker's cloud credentials.";
    vec![
        Key::new("key.converter", Class, "The default converter of keys.").default(JSON),
        Key::new("value.converter", Class, "The default converter of values.").default(JSON),
        Key::new("header.converter", Class, "The default converter of headers.")
            .default(SIMPLE_HEADER),
        Key::new("config.providers", List, "The names of the config providers."),
        Key::new("ottla.connect.allowed.directories", List, "The directories of file connectors."),
        Key::new("ottla.connect.allowed.hosts", List, hosts),
        Key::new("ottla.connect.cloud.credentials.enable", Boolean, cloud).default("false"),
    ]
}

fn security() -> Vec<Key> {
    let key = "Encrypts stored secrets. The same on all workers; required for a config with a \
               secret, and on a secured cluster.";
    let sasl = "A SASL listener for callers and connectors. Default: bootstrap.servers";
    let interval = "How often the rights of callers and of connectors' owners are checked.";
    vec![
        Key::new("ottla.connect.secret.key", Password, key),
        Key::new("ottla.connect.secret.key.file", Text, "A file that holds that key."),
        Key::new("ottla.connect.secret.previous.key", Password, "A key that only decrypts."),
        Key::new("ottla.connect.secret.previous.key.file", Text, "A file that holds that key."),
        Key::new(
            "ottla.connect.run.as",
            Text,
            "Whose rights connectors have on a secured cluster.",
        )
        .default("owner")
        .choices(&["owner", "worker"]),
        Key::new("ottla.connect.sasl.bootstrap.servers", List, sasl),
        millis("ottla.connect.authorization.interval.ms", "5000", 100, interval),
        millis(
            "ottla.connect.token.lifetime.ms",
            "3600000",
            2000,
            "The lifetime of a connector's delegation token, which is replaced halfway.",
        ),
    ]
}

pub(super) fn definition() -> ConfigDef {
    let extensions = "Ottla loads no Java classes. On a secured cluster, the REST API \
                      authenticates its callers against the cluster";
    let admin = "/admin is served on the listeners, with the same access rules";
    let cors = "the REST API rejects requests from the pages of other sites";
    ConfigDef::default()
        .group("Cluster", cluster())
        .group("Internal topics", storage())
        .group("REST API", rest())
        .group("Connectors", connectors())
        .group("Security", security())
        .open(&["sasl.*", "ssl.*", "listeners.https.*", "config.providers.*"])
        .open(&["key.converter.*", "value.converter.*", "header.converter.*"])
        .open(&["producer.*", "consumer.*"])
        .tuning(&["plugin.*", "admin.sasl.*", "admin.ssl.*", "admin.security.protocol"])
        .tuning(&["producer.sasl.*", "producer.ssl.*", "producer.security.protocol"])
        .tuning(&["consumer.sasl.*", "consumer.ssl.*", "consumer.security.protocol"])
        .tuning(&["connect.protocol", "inter.worker.*", "worker.*", "topic.tracking.*"])
        .tuning(&["offset.flush.timeout.ms", "offset.storage.file.filename", "metric*"])
        .tuning(&["request.timeout.ms", "retry.backoff.*", "reconnect.backoff.*"])
        .unsupported("rest.extension.classes", &[], extensions)
        .unsupported("admin.listeners", &[], admin)
        .unsupported("access.control.allow.origin", &[], cors)
        .unsupported("topic.creation.enable", &["true"], "deny CREATE with an ACL instead")
        .unsupported(
            "connector.client.config.override.policy",
            &["All", "Allowlist"],
            "a connector may always override tuning keys, and never its identity",
        )
}

/// The keys with their defaults, for `--help`.
#[must_use]
pub fn help() -> String {
    describe(&definition(), &FAMILIES)
}
