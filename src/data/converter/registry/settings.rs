//! The config keys that the Schema Registry converters share.

use std::time::Duration;

use super::connection;
use crate::{
    api::{Config, ConfigDef, Error, Key, KeyType, Part, Result},
    converter::{IGNORE_DEFAULT, common_keys},
};

pub(crate) const METADATA: &str = "connect.meta.data";
pub(crate) const SCRUB: &str = "scrub.invalid.names";

const AUTO_REGISTER: &str = "auto.register.schemas";
const NORMALIZE: &str = "normalize.schemas";
const USE_LATEST: &str = "use.latest.version";
const LATEST_STRICT: &str = "latest.compatibility.strict";
const LATEST_TTL: &str = "latest.cache.ttl.sec";
const USE_ID: &str = "use.schema.id";
const ID_STRICT: &str = "id.compatibility.strict";
const KEY_STRATEGY: &str = "key.subject.name.strategy";
const VALUE_STRATEGY: &str = "value.subject.name.strategy";
const KEY_SERIALIZER: &str = "key.schema.id.serializer";
const VALUE_SERIALIZER: &str = "value.schema.id.serializer";
const KEY_DESERIALIZER: &str = "key.schema.id.deserializer";
const VALUE_DESERIALIZER: &str = "value.schema.id.deserializer";

const SERIALIZERS: &[&str] = &[
    "io.confluent.kafka.serializers.schema.id.PrefixSchemaIdSerializer",
    "io.confluent.kafka.serializers.schema.id.HeaderSchemaIdSerializer",
    "PrefixSchemaIdSerializer",
    "HeaderSchemaIdSerializer",
];
const DESERIALIZERS: &[&str] = &[
    "io.confluent.kafka.serializers.schema.id.DualSchemaIdDeserializer",
    "io.confluent.kafka.serializers.schema.id.PrefixSchemaIdDeserializer",
    "DualSchemaIdDeserializer",
    "PrefixSchemaIdDeserializer",
];
const STRATEGIES: &[&str] = &[
    "io.confluent.kafka.serializers.subject.TopicNameStrategy",
    "io.confluent.kafka.serializers.subject.RecordNameStrategy",
    "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
    "TopicNameStrategy",
    "RecordNameStrategy",
    "TopicRecordNameStrategy",
];

/// A boolean key.
pub(crate) const fn flag(name: &'static str, default: bool, doc: &'static str) -> Key {
    Key::new(name, KeyType::Boolean, doc).default(if default { "true" } else { "false" })
}

/// The keys that Avro and Protobuf share.
pub(crate) const fn naming_keys() -> [Key; 2] {
    [
        flag(METADATA, true, "Whether schemas record Connect's names, parameters and defaults."),
        flag(SCRUB, false, "Replaces invalid characters in names instead of failing."),
    ]
}

pub(crate) fn definition() -> ConfigDef {
    let class = |name, classes: &'static [&'static str], doc| {
        Key::new(name, KeyType::String, doc).default(classes[0]).choices(classes)
    };
    let number = |name, doc| Key::new(name, KeyType::Int, doc).default("-1");
    let schemas = [
        flag(AUTO_REGISTER, true, "Registers the schema of each written record."),
        flag(NORMALIZE, false, "Normalizes schemas when they are registered or looked up."),
        flag(USE_LATEST, false, "Without auto-registration, writes with the latest version."),
        flag(LATEST_STRICT, true, "Requires that the latest version can read the record's schema."),
        number(LATEST_TTL, "The seconds for which the latest version is cached. -1 has no limit."),
        number(USE_ID, "Without auto-registration, writes with the schema of this ID."),
        flag(ID_STRICT, true, "Requires that the schema of that ID can read the record's schema."),
        class(KEY_STRATEGY, STRATEGIES, "How the subjects of keys are named."),
        class(VALUE_STRATEGY, STRATEGIES, "How the subjects of values are named."),
        class(KEY_SERIALIZER, SERIALIZERS, "Whether a prefix or a header names a key's schema."),
        class(VALUE_SERIALIZER, SERIALIZERS, "The same for a value's schema."),
        class(KEY_DESERIALIZER, DESERIALIZERS, "Whether a key's header overrides its prefix."),
        class(VALUE_DESERIALIZER, DESERIALIZERS, "The same for a value's header."),
    ];
    let ignore_default = flag(IGNORE_DEFAULT, true, "Keeps a null in a field with a default.");
    (common_keys().merge(connection::definition()).group("Schemas", schemas))
        .group("Format", [ignore_default])
        .tuning(&["*cache.config", "*cache.size", "max.schemas.per.subject", "schemas.enable"])
        .unsupported("use.latest.with.metadata", &[], "use use.latest.version or use.schema.id")
        .unsupported("rule.*", &[], "converters do not run data contract rules")
        .unsupported("schema.reflection", &["false"], "remove it")
        .unsupported("schema.format", &[], "remove it")
        .unsupported("generalized.sum.type.support", &["false"], "remove it")
        .unsupported("flatten.singleton.unions", &["true"], "such unions are always flattened")
        .unsupported(
            "context.name.strategy",
            &["io.confluent.kafka.serializers.context.NullContextNameStrategy"],
            "append /contexts/.NAME to schema.registry.url",
        )
}

/// How a writer finds its schema.
#[derive(Clone, Copy)]
pub(super) enum Lookup {
    Derived { registers: bool },
    Id { id: i32, is_strict: bool },
    Latest { is_strict: bool, lifetime: Option<Duration> },
}

#[derive(Clone, Copy)]
pub(super) enum Strategy {
    Topic { suffix: &'static str },
    Record,
    TopicRecord,
}

pub(super) struct Settings {
    pub(super) lookup: Lookup,
    pub(super) strategy: Strategy,
    pub(super) is_key: bool,
    pub(super) normalizes: bool,
    pub(super) writes_header: bool,
    pub(super) reads_header: bool,
}

impl Settings {
    pub(super) fn new(config: &Config, part: Part) -> Result<Self> {
        let (key, suffix, serializer, deserializer) = match part {
            Part::Key => (KEY_STRATEGY, "key", KEY_SERIALIZER, KEY_DESERIALIZER),
            Part::Value => (VALUE_STRATEGY, "value", VALUE_SERIALIZER, VALUE_DESERIALIZER),
            Part::Header => {
                return Err(Error::fatal(
                    "a Schema Registry converter cannot convert headers; set header.converter to \
                     SimpleHeaderConverter or JsonConverter",
                ));
            }
        };
        let strategy = match config.choice(key).rsplit('.').next() {
            Some("RecordNameStrategy") => Strategy::Record,
            Some("TopicRecordNameStrategy") => Strategy::TopicRecord,
            _ => Strategy::Topic { suffix },
        };
        // The order of precedence is Confluent's.
        let lookup = if config.flag(AUTO_REGISTER) {
            Lookup::Derived { registers: true }
        } else if let Ok(id @ 0..) = i32::try_from(config.number(USE_ID)) {
            Lookup::Id { id, is_strict: config.flag(ID_STRICT) }
        } else if config.flag(USE_LATEST) {
            let lifetime = config.number(LATEST_TTL).try_into().ok().map(Duration::from_secs);
            Lookup::Latest { is_strict: config.flag(LATEST_STRICT), lifetime }
        } else {
            Lookup::Derived { registers: false }
        };
        Ok(Self {
            lookup,
            strategy,
            is_key: part == Part::Key,
            normalizes: config.flag(NORMALIZE),
            writes_header: config.choice(serializer).ends_with("HeaderSchemaIdSerializer"),
            reads_header: config.choice(deserializer).ends_with("DualSchemaIdDeserializer"),
        })
    }
}
