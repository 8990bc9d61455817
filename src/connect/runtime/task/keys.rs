//! The config keys that all sources and all sinks have, in the order and groups of Kafka 4.4.

use ottla_connect_api::{
    ConfigDef, ConnectorKind,
    Importance::{High, Medium},
    Key,
    KeyType::{Boolean, Class, Int, List, Long, Short, String as Text},
    LossyModes,
};
use ottla_core::base::java_regex;
use regex::Regex;

pub(super) const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
pub(super) const PRODUCER: &str = "producer.override.";
pub(super) const CONSUMER: &str = "consumer.override.";
const MAX_INT: i64 = i32::MAX as i64;
const DAY_MS: i64 = 86_400_000;

/// The keys of every source connector.
#[must_use]
pub(crate) fn source_definition() -> ConfigDef {
    let creation = "Names of groups of topics that are created with their own settings.";
    let support = "With required, validation fails unless delivery is exactly once.";
    let boundary = "When to commit a transaction: after a poll, at an interval, or where the \
                    connector's own transactions end.";
    let interval = "The interval for transaction.boundary=interval. Defaults to the worker's \
                    offset.flush.interval.ms.";
    let offsets = "A topic for this connector's offsets, instead of the worker's.";
    common(Vec::new(), Vec::new())
        .group("Topic Creation", [Key::new("topic.creation.groups", List, creation)])
        .group(
            "Exactly Once Support",
            [
                Key::new("exactly.once.support", Text, support)
                    .default("requested")
                    .choices(&["requested", "required"])
                    .importance(Medium),
                Key::new("transaction.boundary", Text, boundary)
                    .default("poll")
                    .choices(&["poll", "interval", "connector"])
                    .importance(Medium),
                Key::new("transaction.boundary.interval.ms", Long, interval).range(0..=DAY_MS),
            ],
        )
        .group("offsets.topic", [Key::new("offsets.storage.topic", Text, offsets).check(topic)])
        .open(&["topic.creation.*"])
}

/// The keys of every sink connector.
#[must_use]
pub(crate) fn sink_definition() -> ConfigDef {
    let topics = vec![
        Key::new("topics", List, "The topics to consume.").importance(High).check(topics),
        Key::new("topics.regex", Text, "Consumes the topics whose whole name matches.")
            .importance(High)
            .check(|pattern| whole_match(pattern).map(drop)),
    ];
    let dead_letters = vec![
        Key::new(DEAD_LETTER_TOPIC, Text, "The topic that receives records that fail.")
            .importance(Medium)
            .check(topic),
        Key::new(
            "errors.deadletterqueue.topic.replication.factor",
            Short,
            "The replication factor if the dead-letter topic is created. Defaults to the broker's.",
        )
        .importance(Medium)
        .check(count_or_default),
        Key::new(
            "errors.deadletterqueue.context.headers.enable",
            Boolean,
            "Whether dead letters get __connect.errors.* headers that describe the failure.",
        )
        .default("false")
        .importance(Medium),
    ];
    common(topics, dead_letters)
}

/// The common keys and the connector's own, which replace common keys of the same name.
pub(super) fn definition(kind: &ConnectorKind) -> ConfigDef {
    let own = kind.connector().definition();
    let mut common = match kind {
        ConnectorKind::Source(_) => source_definition(),
        ConnectorKind::Sink(_) => sink_definition(),
    };
    common.keys.retain(|key| own.key(key.name).is_none());
    common.merge(own)
}

fn common(inputs: Vec<Key>, dead_letters: Vec<Key>) -> ConfigDef {
    let version = |name| Key::new(name, Text, "Ignored: a worker has one version of each plugin.");
    let general = [
        Key::new("name", Text, "The connector's name, unique in the cluster.").required().check(
            |name| match name.chars().any(char::is_control) {
                true => Err("String may not contain control sequences".to_owned()),
                false => Ok(()),
            },
        ),
        Key::new("connector.class", Text, "The connector's class or alias.").required(),
        version("connector.plugin.version").importance(Medium),
        Key::new("tasks.max", Int, "The maximum number of tasks.")
            .default("1")
            .range(1..=1000)
            .importance(High),
        Key::new("tasks.max.enforce", Boolean, "Ignored: no connector exceeds tasks.max.")
            .default("true"),
        Key::new("key.converter", Class, "The format of keys. Defaults to the worker's."),
        version("key.converter.plugin.version"),
        Key::new("value.converter", Class, "The format of values. Defaults to the worker's."),
        version("value.converter.plugin.version"),
        Key::new("header.converter", Class, "The format of headers. Defaults to the worker's."),
        version("header.converter.plugin.version"),
        Key::new("config.action.reload", Text, "Ignored: secrets are read when a task starts.")
            .default("restart")
            .choices(&["none", "restart"]),
    ];
    let errors = [
        Key::new(
            "errors.retry.timeout",
            Long,
            "How long a conversion is retried before the task restarts, in ms; -1 is no limit.",
        )
        .default("0")
        .range(-1..=i64::MAX),
        Key::new("errors.retry.delay.max.ms", Long, "The longest delay between two retries.")
            .default("60000")
            .range(0..=i64::MAX),
        Key::new("errors.tolerance", Text, "Whether a bad record fails the task or is skipped.")
            .default("none")
            .choices(&["none", "all"]),
        Key::new("errors.log.enable", Boolean, "Whether each failed record is logged.")
            .default("false"),
        Key::new(
            "errors.log.include.messages",
            Boolean,
            "Whether that log has the record's topic, partition and offset.",
        )
        .default("false"),
    ];
    let transforms = "Aliases of the transforms to apply, in order.";
    let predicates = "Aliases of the predicates that transforms use.";
    ConfigDef::default()
        .group("Common", general.into_iter().chain(inputs))
        .group("Transforms", [Key::new("transforms", List, transforms)])
        .group("Predicates", [Key::new("predicates", List, predicates)])
        .group("Error Handling", errors.map(|key| key.importance(Medium)))
        .group("Error Handling", [LossyModes::key()])
        .group("Error Handling", dead_letters)
        .open(&["key.converter.*", "value.converter.*", "header.converter.*"])
        .open(&["transforms.*", "predicates.*"])
        .open(&["producer.override.*", "consumer.override.*", "admin.override.*"])
}

/// The keys under `transforms.ALIAS.`, besides the plugin's own.
pub(super) fn transform_definition() -> ConfigDef {
    let keys = [
        Key::new("type", Class, "The transform's class.").required(),
        Key::new("predicate", Text, "The alias of a predicate that selects the records.")
            .importance(Medium),
        Key::new("negate", Boolean, "Whether the predicate is negated.")
            .default("false")
            .importance(Medium),
    ];
    ConfigDef::default().group("", keys).tuning(&["plugin.version"])
}

/// The keys under `predicates.ALIAS.`, besides the plugin's own.
pub(super) fn predicate_definition() -> ConfigDef {
    let keys = [Key::new("type", Class, "The predicate's class.").required()];
    ConfigDef::default().group("", keys).tuning(&["plugin.version"])
}

/// The keys under `topic.creation.GROUP.`. All others are topic configs.
pub(super) fn topic_group_definition() -> ConfigDef {
    let patterns = |list: &str| list.split(',').try_for_each(|it| whole_match(it.trim()).map(drop));
    let keys = [
        Key::new("include", List, "Patterns of the topics in this group.").check(patterns),
        Key::new("exclude", List, "Patterns of topics to leave out of it.").check(patterns),
        Key::new(
            "replication.factor",
            Short,
            "The replication factor; -1 is the broker's default.",
        )
        .check(count_or_default),
        Key::new("partitions", Int, "The partition count; -1 is the broker's default.")
            .check(count_or_default),
    ];
    ConfigDef::default().group("", keys).open(&["*"])
}

/// The keys under `producer.override.`.
pub(super) fn producer_definition() -> ConfigDef {
    let keys = [
        Key::new("compression.type", Text, "The codec of record batches.")
            .default("none")
            .choices(&["none", "gzip", "snappy", "lz4", "zstd"]),
        Key::new("linger.ms", Long, "How long a batch waits for more records.")
            .default("5")
            .range(0..=60_000),
        Key::new("batch.size", Int, "The size of a full batch, in bytes.")
            .default("262144")
            .range(0..=MAX_INT),
        Key::new("max.request.size", Int, "The largest record and request, in bytes.")
            .default("1048576")
            .range(1024..=MAX_INT),
        Key::new("buffer.memory", Long, "The bytes that may await an acknowledgement.")
            .default("8388608")
            .range(1024..=MAX_INT),
        Key::new(
            "delivery.timeout.ms",
            Int,
            "How long a write is retried before the task restarts.",
        )
        .default("120000")
        .range(1000..=MAX_INT),
        Key::new("transaction.timeout.ms", Int, "How long a transaction may stay open.")
            .range(1000..=MAX_INT),
    ];
    let durable = "tasks always write with acks=all and idempotence";
    let definition = ConfigDef::default()
        .group("", keys)
        .unsupported("acks", &["all", "-1"], durable)
        .unsupported("enable.idempotence", &["true"], durable)
        .unsupported("transactional.id", &[], "the worker derives it from the task's ID")
        .unsupported("partitioner.class", &[], "records are partitioned by their key")
        .unsupported("partitioner.ignore.keys", &["false"], "records are partitioned by their key")
        .unsupported("*.serializer", &[], "set key.converter or value.converter");
    client_rules(definition)
}

/// The keys under `consumer.override.`.
pub(super) fn consumer_definition() -> ConfigDef {
    let number =
        |name, doc, default, min| Key::new(name, Int, doc).default(default).range(min..=MAX_INT);
    let keys = [
        Key::new("group.id", Text, "The consumer group. Defaults to connect-NAME."),
        Key::new("auto.offset.reset", Text, "Where to start without a committed offset. If it is set, also after offsets that expired unread.")
            .default("earliest")
            .choices(&["earliest", "latest", "none"]),
        Key::new("isolation.level", Text, "Whether records of aborted transactions are skipped.")
            .default("read_committed")
            .choices(&["read_committed", "read_uncommitted"]),
        number("max.poll.records", "The most records in one call to the sink.", "2000", 1),
        number("max.poll.interval.ms", "How long a rebalance waits for a task.", "300000", 1000),
        number("session.timeout.ms", "When the group removes a silent task.", "10000", 1),
        number("heartbeat.interval.ms", "The interval between heartbeats.", "1000", 1),
        number("fetch.min.bytes", "The bytes that a fetch waits for.", "1", 0),
        number("fetch.max.wait.ms", "How long a fetch waits.", "500", 0),
        number("fetch.max.bytes", "The size of a fetch response.", "8388608", 1),
        number("max.partition.fetch.bytes", "A partition's share of it.", "1048576", 1),
        number("metadata.max.age.ms", "How often topics.regex finds new topics.", "10000", 100),
    ];
    let definition = ConfigDef::default()
        .group("", keys)
        .unsupported("enable.auto.commit", &["false"], "the task commits what the sink has stored")
        .unsupported("*.deserializer", &[], "set key.converter or value.converter");
    client_rules(definition)
}

/// Rejects client keys that would change a connector's cluster or identity.
pub(super) fn client_rules(definition: ConfigDef) -> ConfigDef {
    let advice = "a connector uses the worker's cluster and security settings; remove the key";
    ["bootstrap.*", "security.*", "sasl.*", "ssl.*", "config.providers*"]
        .into_iter()
        .fold(definition, |definition, pattern| definition.unsupported(pattern, &[], advice))
        .unsupported("interceptor.classes", &[], "the worker does not load Java classes")
}

/// Compiles a pattern that must match a whole name, as Java's `matches` does.
pub(super) fn whole_match(pattern: &str) -> Result<Regex, String> {
    java_regex::whole(pattern).map_err(|error| format!("Invalid regex: {error}"))
}

/// Compiles the pattern of a starting task, and logs its warning.
pub(super) fn topic_pattern(key: &str, pattern: &str) -> Result<Regex, String> {
    java_regex::log_warning(key, pattern);
    whole_match(pattern)
}

/// Checks a topic name against Kafka's rules.
pub(super) fn topic(name: &str) -> Result<(), String> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=249).contains(&name.len()) && name.bytes().all(is_legal) && !matches!(name, "." | "..")
    {
        return Ok(());
    }
    Err("a topic name has 1 to 249 ASCII letters, digits, '.', '_' or '-'".to_owned())
}

fn topics(list: &str) -> Result<(), String> {
    list.split(',').map(str::trim).filter(|name| !name.is_empty()).try_for_each(topic)
}

fn count_or_default(value: &str) -> Result<(), String> {
    match value.parse::<i32>() {
        Ok(-1 | 1..) => Ok(()),
        _ => Err("Value must be positive, or -1 to use the broker's default".to_owned()),
    }
}
