//! The config keys of the Iceberg sink.

use ottla_connect_api::{
    Config, ConfigDef,
    Importance::{High, Medium},
    Key,
    KeyType::{Boolean, Int, List, Long, Password, String as Text},
    Problem, ignored_keys,
};

use super::evolve::RESERVED_COLUMNS;
pub(super) use crate::rows::WRITE_PROPERTIES;

pub(super) const TABLES: &str = "iceberg.tables";
pub(super) const NAMESPACE: &str = "ottla.tables.namespace";
pub(super) const DYNAMIC: &str = "iceberg.tables.dynamic-enabled";
pub(super) const ROUTE_FIELD: &str = "iceberg.tables.route-field";
pub(super) const BRANCH: &str = "iceberg.tables.default-commit-branch";
pub(super) const PARTITION_BY: &str = "iceberg.tables.default-partition-by";
pub(super) const AUTO_CREATE: &str = "iceberg.tables.auto-create-enabled";
pub(super) const EVOLVE: &str = "iceberg.tables.evolve-schema-enabled";
pub(super) const FORCE_OPTIONAL: &str = "iceberg.tables.schema-force-optional";
pub(super) const IGNORE_CASE: &str = "iceberg.tables.schema-case-insensitive";
pub(super) const CREATE_PROPERTIES: &str = "iceberg.tables.auto-create-props.";
/// Followed by a table's name and one of its keys.
pub(super) const TABLE: &str = "iceberg.table.";
pub(super) const INTERVAL: &str = "iceberg.control.commit.interval-ms";
pub(super) const CONTROL_TOPIC: &str = "iceberg.control.topic";
pub(super) const GROUP: &str = "iceberg.connect.group-id";
pub(super) const URI: &str = "iceberg.catalog.uri";
pub(super) const WAREHOUSE: &str = "iceberg.catalog.warehouse";
pub(super) const CREATE_NAMESPACES: &str = "ottla.namespaces.auto-create-enabled";
pub(super) const UNKNOWN_FIELDS: &str = "ottla.unknown.fields";
pub(super) const BUFFER_BYTES: &str = "ottla.buffer.bytes";
pub(super) const DEBEZIUM_TYPES: &str = "ottla.debezium.types.enabled";
pub(super) const INFINITE_TIMES: &str = "ottla.infinite.times.enabled";
pub(super) const EXACT_COPY: &str = "ottla.exact.copy";
pub(super) const MIRROR: &str = "ottla.mirror.enabled";
pub(super) const REPLACE_COLUMNS: &str = "ottla.mirror.replace.columns.enabled";
pub(super) const PLACEHOLDER: &str = "ottla.unavailable.value.placeholder";
pub(super) const UPSERT: &str = "iceberg.tables.upsert-mode-enabled";
pub(super) const CDC_FIELD: &str = "iceberg.tables.cdc-field";
pub(super) const ID_COLUMNS: &str = "iceberg.tables.default-id-columns";
/// A table's key for the topic that it receives.
pub(super) const OWN_TOPIC: &str = "ottla.topic";
/// A table's key for the columns to drop.
pub(super) const DROP_COLUMNS: &str = "ottla.drop.columns";
pub(super) const VALUE_COLUMN: &str = "ottla.column.value";
pub(super) const KEY_COLUMN: &str = "ottla.column.key";
pub(super) const HEADERS_COLUMN: &str = "ottla.column.headers";
pub(super) const TOPIC_COLUMN: &str = "ottla.column.topic";
pub(super) const PARTITION_COLUMN: &str = "ottla.column.partition";
pub(super) const OFFSET_COLUMN: &str = "ottla.column.offset";
pub(super) const TIMESTAMP_COLUMN: &str = "ottla.column.timestamp";

/// The Java sink's coordinator has no counterpart.
const TUNING: &[&str] = &[
    "iceberg.control.group-id-prefix",
    "iceberg.control.commit.timeout-ms",
    "iceberg.control.commit.threads",
    "iceberg.control.commit.max-consecutive-failures",
    "iceberg.coordinator.transactional.*",
    "iceberg.coordinator-executor-keep-alive-timeout-ms",
    "iceberg.kafka.*",
];

/// The struct that `DebeziumTransform` adds, which describes the change and not the row.
pub(super) const TRANSFORM_FIELD: &str = "_cdc";
/// The field in which `DebeziumTransform` has the operation.
pub(super) const TRANSFORM_OP: &str = "_cdc.op";

const NO_MIRROR: &str = "the sink appends unless ottla.mirror.enabled is true";
const NO_HADOOP: &str = "the worker has no Hadoop; set the store's keys as iceberg.catalog.s3.*, \
    and reach a Hive metastore (4.1 or later) through its REST endpoint, with iceberg.catalog.type=rest";

pub(super) fn definition() -> ConfigDef {
    (ConfigDef::default().group("Catalog", catalog()).group("Tables", tables()))
        .group("Schemas", schemas())
        .group("Mirror", mirror())
        .group("Columns", columns())
        .group("Commits", commits())
        .open(&["iceberg.catalog.*", "iceberg.tables.auto-create-props.*"])
        .open(&["iceberg.tables.write-props.*", "iceberg.table.*.route-regex"])
        .open(&["iceberg.table.*.partition-by", "iceberg.table.*.commit-branch"])
        .open(&["iceberg.table.*.id-columns", "iceberg.table.*.ottla.topic"])
        .open(&["iceberg.table.*.ottla.drop.columns"])
        .tuning(TUNING)
        .merge(super::tabular::definition())
        .unsupported("iceberg.hadoop-conf-dir", &[], NO_HADOOP)
        .unsupported("iceberg.hadoop.*", &[], NO_HADOOP)
}

/// Whether the sink keeps each key's current row.
pub(super) fn is_mirror(config: &Config) -> bool {
    config.flag(MIRROR) || config.flag(UPSERT) || config.get(CDC_FIELD).is_some()
}

/// The path of the field with a row's operation.
pub(super) fn cdc_field(config: &Config) -> Option<&str> {
    config.get(CDC_FIELD).or_else(|| config.flag(MIRROR).then_some(TRANSFORM_OP))
}

/// Warns about the keys that have no effect in this config.
pub(super) fn ignored(config: &Config) -> Vec<Problem> {
    let mut warnings = Vec::new();
    let mut ignore = |is_ignored: bool, patterns: &[&str], reason: &str| {
        if is_ignored {
            warnings.extend(ignored_keys(config, patterns, reason));
        }
    };
    let (creates, evolves) = (config.flag(AUTO_CREATE), config.flag(EVOLVE));
    let not_created = &format!("{AUTO_CREATE} is not true");
    ignore(!is_mirror(config), &[ID_COLUMNS, PLACEHOLDER, REPLACE_COLUMNS, EXACT_COPY], NO_MIRROR);
    ignore(is_mirror(config) && !evolves, &[REPLACE_COLUMNS], &format!("{EVOLVE} is not true"));
    ignore(
        !creates,
        &[PARTITION_BY, CREATE_NAMESPACES, "iceberg.tables.auto-create-props.*"],
        not_created,
    );
    ignore(!creates && !evolves, &[FORCE_OPTIONAL], "the sink neither creates nor changes tables");
    ignore(evolves, &[UNKNOWN_FIELDS], &format!("{EVOLVE} adds a column for each field"));
    let (is_dynamic, tables) = (config.flag(DYNAMIC), config.list(TABLES));
    let is_derived = |table: &str, option: &str| {
        let namespace = table.rsplit_once('.').map(|(namespace, _)| namespace);
        option != OWN_TOPIC && namespace.is_some() && namespace == config.get(NAMESPACE)
    };
    for key in config.raw().keys() {
        let table = key.strip_prefix(TABLE).and_then(|rest| {
            let own = [OWN_TOPIC, DROP_COLUMNS]
                .into_iter()
                .find_map(|option| Some((rest.strip_suffix(option)?.strip_suffix('.')?, option)));
            own.or_else(|| rest.rsplit_once('.'))
        });
        let Some((table, option)) = table else { continue };
        let reason = match option {
            "id-columns" if !is_mirror(config) => NO_MIRROR,
            _ if !is_dynamic && !tables.contains(&table) && !is_derived(table, option) => {
                "iceberg.tables does not list the table"
            }
            _ if is_dynamic && table != table.to_lowercase() => "routed names are in lower case",
            "route-regex" | OWN_TOPIC if is_dynamic => "the route field names the table",
            "route-regex" if config.get(ROUTE_FIELD).is_none() => "there is no route field",
            "route-regex" if config.raw().contains_key(&format!("{TABLE}{table}.{OWN_TOPIC}")) => {
                "the table receives its own topic"
            }
            "partition-by" if !creates => not_created,
            _ => continue,
        };
        ignore(true, &[key], reason);
    }
    let has_columns =
        |table: &&str| config.raw().contains_key(&format!("{TABLE}{table}.id-columns"));
    let has_keys =
        config.get(ID_COLUMNS).is_some() || !is_dynamic && tables.iter().all(has_columns);
    if is_mirror(config) && !config.flag(MIRROR) && !has_keys {
        let message = "in a table without id-columns or identifier fields, a record replaces the \
                       row with its record key, where Tabular's sink only appends; name unique columns";
        warnings.push(Problem::new(ID_COLUMNS, message));
    }
    for (key, name) in config.raw() {
        let is_transform = key.starts_with("transforms.") && key.ends_with(".type");
        if is_transform && name.trim().ends_with("DebeziumTransform") && cdc_field(config).is_none()
        {
            let message = format!(
                "each delete becomes a row; to apply it instead, set {CDC_FIELD}={TRANSFORM_OP}"
            );
            warnings.push(Problem::new(CDC_FIELD, message));
        }
        if key.starts_with("ottla.column.") && RESERVED_COLUMNS.contains(&name.trim()) {
            let message = format!("Iceberg reserves '{name}', so Spark cannot read it; rename it");
            warnings.push(Problem::new(key, message));
        }
    }
    warnings
}

fn flag(name: &'static str, doc: &'static str) -> Key {
    Key::new(name, Boolean, doc).default("false")
}

/// The most common keys. The catalog checks these and the others.
fn catalog() -> [Key; 11] {
    [
        Key::new("iceberg.catalog.type", Text, "rest, glue, or hadoop for a directory.")
            .importance(High),
        Key::new(URI, Text, "The URL of the REST catalog.").importance(High),
        Key::new(WAREHOUSE, Text, "The catalog's warehouse, or the directory.").importance(High),
        Key::new("iceberg.catalog.credential", Password, "OAuth's CLIENT_ID:SECRET.")
            .importance(Medium),
        Key::new("iceberg.catalog.token", Password, "A bearer token."),
        Key::new("iceberg.catalog.s3.endpoint", Text, "The store's endpoint, if it is not AWS."),
        Key::new("iceberg.catalog.client.region", Text, "The store's region."),
        Key::new("iceberg.catalog.s3.access-key-id", Text, "Unless the catalog vends credentials."),
        Key::new("iceberg.catalog.s3.secret-access-key", Password, "The secret access key."),
        Key::new("iceberg.catalog.s3.sse.key", Password, "The key for server-side encryption."),
        Key::new("iceberg.catalog.adls.auth.shared-key.account.key", Password, "Azure's key."),
    ]
}

fn tables() -> [Key; 8] {
    [
        Key::new(TABLES, List, "The tables, each as NAMESPACE.TABLE.").importance(High),
        Key::new(NAMESPACE, Text, "Gives each other topic a table of its name in this namespace."),
        flag(AUTO_CREATE, "Creates a missing table from its first record.").importance(High),
        flag(CREATE_NAMESPACES, "Also creates a missing namespace.").default("true"),
        Key::new(PARTITION_BY, Text, "The partitioning of new tables, such as day(ts), region.")
            .importance(Medium),
        Key::new(ROUTE_FIELD, Text, "The field of the value that selects a record's tables."),
        flag(DYNAMIC, "The route field holds the table's name."),
        Key::new(BRANCH, Text, "The branch to commit to, instead of main."),
    ]
}

fn schemas() -> [Key; 6] {
    [
        flag(EVOLVE, "Adds columns, widens types and makes columns optional.").importance(High),
        flag(FORCE_OPTIONAL, "Makes every new column optional."),
        flag(IGNORE_CASE, "Matches fields and columns in any case."),
        flag(DEBEZIUM_TYPES, "Gives Debezium's dates, timestamps and decimals usable columns."),
        flag(INFINITE_TIMES, "Stores an infinite date or timestamp as the extreme of its type."),
        Key::new(UNKNOWN_FIELDS, Text, "What a field without a column causes.")
            .default("fail")
            .choices(&["fail", "drop"]),
    ]
}

fn mirror() -> [Key; 7] {
    [
        flag(MIRROR, "Keeps each key's current row, from change events, rows and tombstones.")
            .importance(High),
        Key::new(
            ID_COLUMNS,
            List,
            "The key columns, instead of identifier fields or the record's key.",
        ),
        flag(
            REPLACE_COLUMNS,
            "Renames a column whose field gets another type, and adds a new one.",
        ),
        flag(EXACT_COPY, "The capture has this key too, so it fills new columns in older rows."),
        flag(UPSERT, "Each record replaces the row with its key. Tombstones are skipped."),
        Key::new(
            CDC_FIELD,
            Text,
            "Like upsert mode, but a record deletes if this field starts with D.",
        ),
        Key::new(
            PLACEHOLDER,
            Text,
            "The value that leaves a column unchanged. Match the source's.",
        )
        .default("__debezium_unavailable_value"),
    ]
}

fn columns() -> [Key; 7] {
    [
        Key::new(VALUE_COLUMN, Text, "A column for the whole value, instead of one per field."),
        Key::new(KEY_COLUMN, Text, "A column for the record's key."),
        Key::new(HEADERS_COLUMN, Text, "A column for the record's headers."),
        Key::new(TOPIC_COLUMN, Text, "A column for the record's topic."),
        Key::new(PARTITION_COLUMN, Text, "A column for the record's Kafka partition."),
        Key::new(OFFSET_COLUMN, Text, "A column for the record's offset."),
        Key::new(TIMESTAMP_COLUMN, Text, "A column for the record's timestamp."),
    ]
}

fn commits() -> [Key; 4] {
    [
        Key::new(INTERVAL, Int, "The longest time that a row waits for its commit, in ms.")
            .default("300000")
            .range(0..=i32::MAX as i64)
            .importance(Medium),
        Key::new(BUFFER_BYTES, Long, "The memory for a task's open files, or pending changes.")
            .default("100663296")
            .range(1 << 20..=1 << 36),
        Key::new(GROUP, Text, "If set, it must name the connector's consumer group."),
        Key::new(CONTROL_TOPIC, Text, "The control topic of a Java sink, for a handover.")
            .default("control-iceberg"),
    ]
}
