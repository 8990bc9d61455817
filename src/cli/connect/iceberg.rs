//! `topic to-iceberg`: creates an Iceberg sink for one topic, and prints how to query its table.

use std::time::Duration;

use clap::{Args, ValueEnum};
use ottla_client::{Client, Consumer, ConsumerConfig, OffsetSpec, Partition};
use ottla_core::base::shell_word;
use ottla_schema::{
    client::{RegistryError, VersionName},
    error::code,
    format::Format,
};
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    client::{ConnectClient, Name},
    configs,
    input::{Config, Definition},
};
use crate::{
    Shared,
    common::{
        failure::Failure,
        output::{Out, cells, printable, warn},
        service_url::CONNECT,
        times,
    },
    schema::RegistryArgs,
    server::serve::setting,
};

pub(super) const CLASS: &str = "org.apache.iceberg.connect.IcebergSinkConnector";
pub(super) const WAREHOUSE: &str = "iceberg.catalog.warehouse";
pub(super) const GROUP: &str = "consumer.override.group.id";
pub(super) const URI: &str = "iceberg.catalog.uri";
pub(super) const TABLES: &str = "iceberg.tables";
pub(super) const INTERVAL: &str = "iceberg.control.commit.interval-ms";
pub(super) const MIRROR: &str = "ottla.mirror.enabled";
pub(super) const DEBEZIUM_TYPES: &str = "ottla.debezium.types.enabled";
pub(super) const CREATES_NAMESPACES: &str = "ottla.namespaces.auto-create-enabled";
const DEFAULT_DIRECTORY: &str = "iceberg";
/// How long the command waits for a topic's first record.
const SAMPLE_WAIT: Duration = Duration::from_secs(2);
/// In the worker's warning about a relative warehouse, it precedes the absolute path.
const RESOLVED: &str = "On this worker, it is ";

/// The options that select a sink's catalog and warehouse.
#[derive(Debug, Args)]
pub(super) struct CatalogArgs {
    /// URL of an Iceberg REST catalog; without it, a directory on the worker is the warehouse
    #[arg(long, value_name = "URL")]
    pub(super) catalog: Option<String>,
    /// The catalog's warehouse, or the directory (default: iceberg, in the worker's directory)
    #[arg(long, value_name = "NAME|DIR")]
    pub(super) warehouse: Option<String>,
}

impl CatalogArgs {
    /// The keys that every sink of these commands has.
    pub(super) fn sink_config(&self, name: &Name) -> Config {
        let directory = self.catalog.is_none().then_some(DEFAULT_DIRECTORY);
        let keys = [
            ("name", Some(name.as_str())),
            ("connector.class", Some(CLASS)),
            ("consumer.override.auto.offset.reset", Some("earliest")),
            ("iceberg.tables.auto-create-enabled", Some("true")),
            // A missing namespace is more likely a mistyped one.
            (CREATES_NAMESPACES, Some("false")),
            // Unity Catalog rejects required fields in a struct, such as the key of a header.
            ("iceberg.tables.schema-force-optional", Some("true")),
            ("iceberg.tables.evolve-schema-enabled", Some("true")),
            // DuckDB cannot read columns whose names differ only in case.
            ("iceberg.tables.schema-case-insensitive", Some("true")),
            ("iceberg.catalog.type", Some(if directory.is_some() { "hadoop" } else { "rest" })),
            (URI, self.catalog.as_deref()),
            (WAREHOUSE, self.warehouse.as_deref().or(directory)),
        ];
        keys.into_iter().filter_map(|(key, to)| Some((key.into(), to?.into()))).collect()
    }
}

#[derive(Debug, Args)]
pub(crate) struct ToIceberg {
    /// Topic to read, from its start
    topic: String,
    /// Table to create or append to (default: default.TOPIC, with '_' for '.' and '-')
    #[arg(long, value_name = "NAMESPACE.TABLE")]
    table: Option<String>,
    /// Keep the current row of each key, from change events or rows, instead of every record
    #[arg(long)]
    mirror: bool,
    /// Columns that identify a row (default: the table's identifier fields, or the record's key)
    #[arg(long, value_name = "COLUMN,...", requires = "mirror")]
    id_columns: Option<String>,
    #[command(flatten)]
    destination: CatalogArgs,
    /// Partitioning of a new table, such as 'day(_timestamp), bucket(id, 16)'
    #[arg(long, value_name = "TERMS")]
    partition_by: Option<String>,
    /// Format of the values (default: that of the subject TOPIC-value, or else json; with
    /// --mirror, that of the first record)
    #[arg(long, value_name = "FORMAT")]
    value_format: Option<Encoding>,
    /// Format of the keys (default: that of the subject TOPIC-key, or else bytes; with --mirror,
    /// that of the first record)
    #[arg(long, value_name = "FORMAT")]
    key_format: Option<Encoding>,
    /// Longest time that a row waits for its commit (default: 10s, or 1m with --mirror)
    #[arg(long, value_name = "DURATION", value_parser = times::duration)]
    commit_interval: Option<Duration>,
    /// Send records that do not fit to this topic, instead of failing the task
    #[arg(long, value_name = "TOPIC")]
    dead_letter_topic: Option<String>,
    /// Connector name (default: iceberg-TOPIC)
    #[arg(long)]
    name: Option<Name>,
    /// Set a key of the connector, such as iceberg.catalog.credential or tasks.max (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
    /// Validate and print the connector's config without creating it
    #[arg(long)]
    dry_run: bool,
    /// URLs of Connect workers, separated by commas (default: as for 'ottla connect')
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    registry: RegistryArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Encoding {
    Avro,
    Protobuf,
    JsonSchema,
    /// JSON objects without a schema
    Json,
    /// JSON with Kafka Connect's members "schema" and "payload"
    ConnectJson,
    String,
    Bytes,
}

impl Encoding {
    /// The format of a key or a value that has no registered schema.
    fn of(sample: &[u8]) -> Self {
        match serde_json::from_slice::<serde_json::Map<String, Value>>(sample) {
            Ok(it) if it.len() == 2 && it.contains_key("schema") && it.contains_key("payload") => {
                Self::ConnectJson
            }
            Ok(_) => Self::Json,
            Err(_) if str::from_utf8(sample).is_ok() => Self::String,
            Err(_) => Self::Bytes,
        }
    }

    /// The keys that select the converter of `part`, and keep values as they are in the topic.
    pub(super) fn converter(self, part: &str) -> Config {
        const JSON: &str = "org.apache.kafka.connect.json.JsonConverter";
        const KEEP_NULLS: (&str, &str) = ("replace.null.with.default", "false");
        let (class, options): (_, &[_]) = match self {
            Self::Avro => ("io.confluent.connect.avro.AvroConverter", &[]),
            Self::Protobuf => ("io.confluent.connect.protobuf.ProtobufConverter", &[]),
            Self::JsonSchema => ("io.confluent.connect.json.JsonSchemaConverter", &[KEEP_NULLS]),
            // Records have defaults if the user enables schemas with `--set`.
            Self::Json => (JSON, &[("schemas.enable", "false"), KEEP_NULLS]),
            Self::ConnectJson => (JSON, &[("schemas.enable", "true"), KEEP_NULLS]),
            Self::String => ("org.apache.kafka.connect.storage.StringConverter", &[]),
            Self::Bytes => ("org.apache.kafka.connect.converters.ByteArrayConverter", &[]),
        };
        let options = options.iter().map(|(key, to)| (format!("{part}.converter.{key}"), *to));
        let all = options.chain([(format!("{part}.converter"), class)]);
        all.map(|(key, value)| (key, value.to_owned())).collect()
    }
}

impl ToIceberg {
    /// The format of the latest schema of the key or the value.
    async fn registered(&self, part: &str, shared: &Shared) -> Result<Option<Encoding>, Failure> {
        let (registry, subject) = (self.registry.client(shared)?, format!("{}-{part}", self.topic));
        match registry.version(&subject, VersionName::Latest, false).await {
            Ok(found) => Ok(Some(match found.definition.schema_type {
                Format::Avro => Encoding::Avro,
                Format::Protobuf => Encoding::Protobuf,
                Format::Json => Encoding::JsonSchema,
            })),
            Err(RegistryError::Rejected(error)) if error.code == code::SUBJECT_NOT_FOUND => {
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// The formats of the value and the key, for parts without a registered schema.
    async fn plain_formats(&self, client: &Client) -> Result<[Encoding; 2], Failure> {
        if !self.mirror {
            return Ok([Encoding::Json, Encoding::Bytes]);
        }
        let reset = Some(OffsetSpec::Earliest);
        let config = ConsumerConfig { read_committed: true, reset, ..ConsumerConfig::default() };
        let mut consumer = Consumer::new(client.clone(), config);
        let count = client.topic(&self.topic).await?.partitions.len() as i32;
        consumer.assign((0..count).map(|index| (Partition::new(&*self.topic, index), 0)));
        while let Some(fetched) = consumer.poll(SAMPLE_WAIT).await? {
            for record in fetched.raw_records()? {
                // A truncate has no key, and a tombstone no value.
                if let (Some(value), key) = (record.value, record.key) {
                    let value = Encoding::of(&value);
                    return Ok([value, key.map_or(value, |key| Encoding::of(&key))]);
                }
            }
        }
        // A capture writes this format, unless its config or its worker's has another.
        warn(
            "the topic has no record that shows its format, so the default is connect-json; for \
             another, pass --value-format and --key-format",
        );
        Ok([Encoding::ConnectJson; 2])
    }

    /// The keys that select the converters.
    async fn converters(&self, client: &Client, shared: &Shared) -> Result<Config, Failure> {
        let (mut config, mut plain) = (Config::new(), None);
        // A topic of plain values may be in a cluster without a registry.
        let is_plain =
            |it| !matches!(it, Encoding::Avro | Encoding::Protobuf | Encoding::JsonSchema);
        let has_registry = !self.value_format.is_some_and(is_plain);
        for (index, part, given) in [(0, "value", self.value_format), (1, "key", self.key_format)] {
            let encoding = match given {
                None if has_registry => self.registered(part, shared).await?,
                given => given,
            };
            let encoding = match (encoding, plain) {
                (Some(encoding), _) => encoding,
                (None, None) => plain.insert(self.plain_formats(client).await?)[index],
                (None, Some(formats)) => formats[index],
            };
            config.extend(encoding.converter(part));
            if !is_plain(encoding) {
                let urls = self.registry.locate(shared)?.0;
                let urls = Vec::from_iter(urls.iter().map(|it| it.as_str().trim_end_matches('/')));
                config.insert(format!("{part}.converter.schema.registry.url"), urls.join(","));
            }
            if part == "value" && matches!(encoding, Encoding::String | Encoding::Bytes) {
                config.insert("ottla.column.value".into(), "value".into());
            }
        }
        Ok(config)
    }

    fn config(&self, name: &Name, mut config: Config) -> Config {
        let default = format!("default.{}", self.topic.replace(['.', '-'], "_"));
        let interval = self.commit_interval.or((!self.mirror).then_some(Duration::from_secs(10)));
        let interval = interval.map(|it| it.as_millis().to_string());
        let dead_letters = self.dead_letter_topic.as_deref();
        let keys = [
            ("topics", Some(&*self.topic)),
            (TABLES, Some(self.table.as_ref().unwrap_or(&default))),
            (MIRROR, self.mirror.then_some("true")),
            (DEBEZIUM_TYPES, self.mirror.then_some("true")),
            ("iceberg.tables.default-id-columns", self.id_columns.as_deref()),
            ("iceberg.tables.default-partition-by", self.partition_by.as_deref()),
            (INTERVAL, interval.as_deref()),
            // Iceberg reserves `_partition`.
            ("ottla.column.partition", (!self.mirror).then_some("_kafka_partition")),
            ("errors.tolerance", dead_letters.and(Some("all"))),
            ("errors.deadletterqueue.topic.name", dead_letters),
            ("errors.deadletterqueue.context.headers.enable", dead_letters.and(Some("true"))),
        ];
        config.extend(keys.into_iter().filter_map(|(key, to)| Some((key.into(), to?.into()))));
        config.extend(self.destination.sink_config(name));
        // A mirror has the columns of its source, and no others.
        for part in ["key", "headers", "offset", "timestamp"].into_iter().filter(|_| !self.mirror) {
            config.insert(format!("ottla.column.{part}"), format!("_{part}"));
        }
        config.extend(self.set.iter().cloned());
        config.retain(|_, value| !value.is_empty());
        config
    }
}

pub(crate) async fn run(
    args: ToIceberg,
    client: &Client,
    shared: &Shared,
    out: &mut Out,
) -> Result<(), Failure> {
    client.topic(&args.topic).await?;
    let (urls, security) = CONNECT.locate(args.url.as_deref(), shared.settings()?)?;
    let workers = &ConnectClient::new(&urls, &security, shared.timeout)?;
    let name = match &args.name {
        Some(name) => name.clone(),
        None => format!("iceberg-{}", args.topic).parse().map_err(Failure::usage)?,
    };
    let mut config = args.config(&name, args.converters(client, shared).await?);
    check_group(client, workers, &name, &config, "--set").await?;
    resolve_warehouse(workers, &mut config).await;
    if args.mirror {
        check_mirror(&args, &config, workers).await?;
    }
    let definition = Definition { config: config.clone(), initial_state: None };
    let (result, configs::Remarks { warnings, .. }) =
        configs::store(workers, &name, definition, false, args.dry_run, out).await?;
    let table = config.get(TABLES).cloned();
    let queries = queries(&config, table.as_deref().unwrap_or_default());
    // The user's own keys can be secrets.
    config.retain(|key, _| args.set.iter().all(|(given, _)| given != key));
    if out.is_json() {
        let (name, [duckdb, pyiceberg]) = (name.as_str(), queries);
        return out.json(&json!({
            "name": name, "result": result, "warnings": warnings, "table": table, "config": config,
            "queries": { "duckdb": duckdb, "pyiceberg": pyiceberg },
        }));
    }
    if args.dry_run {
        out.rows(&Vec::from_iter(config), &["key", "value"], |(key, value)| cells([key, value]))?;
        return out.note(
            "Dry run: the config is valid, and nothing changed. Keys from --set are not shown.",
        );
    }
    let [duckdb, pyiceberg] = queries.map(|query| printable(&query));
    out.text(&format!(
        "connector {name}: {result}\n\nThe table {} has rows after the first commit, which \
         'ottla connect describe {}' shows. To query it:\n\n  DuckDB:    {duckdb}\n  PyIceberg: {pyiceberg}",
        printable(&table.unwrap_or_default()),
        shell_word(name.as_str())
    ))
}

/// Fails on the options with which a mirror could not create its table.
async fn check_mirror(
    args: &ToIceberg,
    config: &Config,
    workers: &ConnectClient,
) -> Result<(), Failure> {
    let mut words = args.partition_by.iter().flat_map(|it| it.split(['(', ')', ',', ' ']));
    let key = config.get("key.converter").map_or("", String::as_str);
    let message =
        if words.any(|it| it == "_timestamp") && !config.contains_key("ottla.column.timestamp") {
            "a mirror adds no column _timestamp; partition by a column of the rows, or pass --set \
         ottla.column.timestamp=_timestamp. If the rows have that column, set \
         iceberg.tables.default-partition-by instead"
        } else if ["StringConverter", "ByteArrayConverter"].iter().any(|it| key.ends_with(it))
            && !config.keys().any(|it| it.ends_with("id-columns") || it == "transforms")
        {
            "the topic's keys have no fields, so a new table would have no key; pass --id-columns"
        } else {
            return Ok(());
        };
    // An existing table has its own key and partitioning. The validation reports any failure.
    let path = format!("/connector-plugins/{CLASS}/config/tables");
    let found: Value =
        workers.send(Method::PUT, &path, Some(json!(config))).await.unwrap_or_default();
    if found["tables"][0]["exists"] == false { Err(Failure::usage(message)) } else { Ok(()) }
}

/// Fails if a deleted connector has left offsets, because the table would lack the records before
/// them. A group that the user has chosen is meant to be continued.
pub(super) async fn check_group(
    client: &Client,
    workers: &ConnectClient,
    name: &Name,
    config: &Config,
    set_option: &str,
) -> Result<(), Failure> {
    let group = format!("connect-{}", name.as_str());
    if config.contains_key(GROUP) || client.committed(&group, None).await?.is_empty() {
        return Ok(());
    }
    let word = shell_word(&group);
    match workers.change(Method::GET, &name.path(""), None).await {
        Err(error) if error.is_not_found() => Err(Failure::usage(format!(
            "an earlier connector has left offsets in the group '{group}', so this one would not read \
             the topic from its start. Run 'ottla group delete {word}' first, or continue from \
             them with {set_option} {GROUP}={word}"
        ))),
        found => Ok(found?),
    }
}

pub(super) fn is_glue(config: &Config) -> bool {
    let get = |name| config.get(&format!("iceberg.catalog.{name}")).map(|it| it.trim());
    get("type").is_some_and(|it| it.eq_ignore_ascii_case("glue"))
        || get("catalog-impl").is_some_and(|it| it.ends_with(".GlueCatalog"))
}

/// Replaces a relative directory by the worker's absolute path. The validation that follows
/// reports any failure.
pub(super) async fn resolve_warehouse(workers: &ConnectClient, config: &mut Config) {
    if is_glue(config) {
        // Glue's tables must not be stored in the worker's default directory.
        config.retain(|key, value| key != WAREHOUSE || value != DEFAULT_DIRECTORY);
        return;
    }
    if config.contains_key(URI) {
        return;
    }
    let path = format!("/connector-plugins/{CLASS}/config/validate");
    let found: Value =
        workers.send(Method::PUT, &path, Some(json!(config))).await.unwrap_or_default();
    let mut warnings = found["warnings"].as_array().into_iter().flatten();
    let absolute = warnings.find_map(|it| it["message"].as_str()?.split_once(RESOLVED));
    config.extend(absolute.map(|(_, path)| (WAREHOUSE.to_owned(), path.to_owned())));
}

/// How DuckDB and PyIceberg read the table. A catalog's credentials are left to the user.
pub(super) fn queries(config: &Config, table: &str) -> [String; 2] {
    let warehouse = config.get(WAREHOUSE).map_or("", String::as_str);
    let sql = |text: &str| format!("'{}'", text.replace('\'', "''"));
    let (namespace, name) = table.rsplit_once('.').unwrap_or_default();
    let [namespace, name] = [namespace, name].map(|it| it.replace('"', "\"\""));
    let select = format!("SELECT * FROM lake.\"{namespace}\".\"{name}\";");
    if is_glue(config) {
        let get = |name| config.get(&format!("iceberg.catalog.{name}"));
        let (id, region) = (get("glue.id"), get("glue.region").or_else(|| get("client.region")));
        let mut properties = json!({ "type": "glue" });
        for (key, value) in [("glue.id", id), ("glue.region", region)] {
            if let Some(value) = value {
                properties[key] = json!(value);
            }
        }
        let account = sql(id.map_or("ACCOUNT_ID", String::as_str));
        return [
            format!("ATTACH {account} AS lake (TYPE iceberg, ENDPOINT_TYPE 'glue'); {select}"),
            format!("load_catalog(**{properties}).load_table({}).scan().to_arrow()", json!(table)),
        ];
    }
    let Some(uri) = config.get(URI) else {
        let path = format!("{}/{}", warehouse.trim_end_matches('/'), table.replace('.', "/"));
        return [
            format!("SELECT * FROM iceberg_scan({});", sql(&path)),
            format!("StaticTable.from_metadata({}).scan().to_arrow()", json!(path)),
        ];
    };
    [
        format!(
            "ATTACH {} AS lake (TYPE iceberg, ENDPOINT {}); {select}",
            sql(warehouse),
            sql(uri)
        ),
        format!(
            "load_catalog(uri={}, warehouse={}).load_table({}).scan().to_arrow()",
            json!(uri),
            json!(warehouse),
            json!(table)
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queries_for_glue_use_its_catalog() {
        for kind in [("type", "glue"), ("catalog-impl", "org.apache.iceberg.aws.glue.GlueCatalog")]
        {
            let keys = [kind, ("glue.id", "123"), ("client.region", "eu-west-1")].into_iter();
            let config = keys.map(|(key, to)| (format!("iceberg.catalog.{key}"), to.to_owned()));
            let [duckdb, pyiceberg] = queries(&config.collect(), "db.t");
            assert!(
                duckdb.starts_with("ATTACH '123' AS lake (TYPE iceberg, ENDPOINT_TYPE 'glue')")
            );
            for part in
                [r#""type":"glue""#, r#""glue.region":"eu-west-1""#, r#"load_table("db.t")"#]
            {
                assert!(pyiceberg.contains(part), "{pyiceberg}");
            }
        }
    }
}
