//! The sink's config keys, in both spellings.

use std::borrow::Cow;

use jiff::tz::TimeZone;
use ottla_connect_api::{
    Config, ConfigDef, Importance, Key,
    KeyType::{self, Boolean, Int, List},
    LossyModes, Problem,
    placeholder::Placeholder,
};

use super::{
    Flavor,
    source::{self, Source},
};
use crate::{
    DEFAULT_PROGRESS_TABLE,
    connection::{self, Database},
    session::Dialect,
    time,
};

const PLACEHOLDER: &str = "unavailable.value.placeholder";
pub(super) const PROGRESS_TABLE: &str = "ottla.progress.table";
pub(super) const CASCADE_TABLES: &str = "ottla.cascade.tables";
const EXACT_COPY: &str = "ottla.exact.copy";
pub(super) const TRUNCATE: &str = "truncate.enabled";
const FORMER_TABLE: &str = "table.name.format";
const FORMER_ZONE: &str = "database.time_zone";
const KAFKA_COLUMNS: [&str; 3] = ["__connect_topic", "__connect_partition", "__connect_offset"];

/// The names of the keys that the flavors spell differently.
pub(super) struct Keys {
    user: &'static str,
    pub(super) table: &'static str,
    pub(super) key_mode: &'static str,
    pub(super) key_fields: &'static str,
    pub(super) fields: &'static str,
    zone: &'static str,
    /// The settings that enable creating and extending tables.
    pub(super) create: &'static str,
    pub(super) evolve: &'static str,
}

const fn keys(flavor: Flavor) -> Keys {
    match flavor {
        Flavor::Confluent => Keys {
            user: "connection.user",
            table: "table.name.format",
            key_mode: "pk.mode",
            key_fields: "pk.fields",
            fields: "fields.whitelist",
            zone: "db.timezone",
            create: "auto.create=true",
            evolve: "auto.evolve=true",
        },
        Flavor::Debezium => Keys {
            user: "connection.username",
            table: "collection.name.format",
            key_mode: "primary.key.mode",
            key_fields: "primary.key.fields",
            fields: "field.include.list",
            zone: "use.time.zone",
            create: "schema.evolution=basic",
            evolve: "schema.evolution=basic",
        },
    }
}

pub(super) fn definition(flavor: Flavor) -> ConfigDef {
    let keys = keys(flavor);
    let text = |name, doc| Key::new(name, KeyType::String, doc);
    let writes = [
        text("insert.mode", "How a record is written.")
            .default("insert")
            .choices(&["insert", "upsert", "update"])
            .importance(Importance::High),
        text(keys.key_mode, "Where the primary key comes from.")
            .default("none")
            .choices(&["none", "kafka", "record_key", "record_value"])
            .importance(Importance::High),
        Key::new(keys.key_fields, List, "The primary key's fields. The default is all."),
        Key::new(
            "delete.enabled",
            Boolean,
            "Whether a tombstone or a delete event deletes its row.",
        )
        .default("false")
        .importance(Importance::Medium),
        text(keys.table, "The table's name, in which ${topic} stands for the topic.")
            .default("${topic}")
            .importance(Importance::Medium),
        Key::new(keys.fields, List, "The value's fields to write. The default is all."),
        Key::new("batch.size", Int, "The most records in one transaction.")
            .default(if flavor == Flavor::Confluent { "3000" } else { "500" })
            .range(0..=i64::MAX),
        text(keys.zone, "The zone in which Connect's Timestamp is written.")
            .default("UTC")
            .check(time::check_zone),
        text(PLACEHOLDER, "The value that leaves a column unchanged. Match the source's setting.")
            .default("__debezium_unavailable_value")
            .check(|text| Placeholder::new(text).map(drop)),
        text(PROGRESS_TABLE, "The table that prevents a replay of dependent rows, or none.")
            .default(DEFAULT_PROGRESS_TABLE),
    ];
    let common = connection::definition(keys.user).group("Writes", writes);
    match flavor {
        Flavor::Confluent => confluent(common),
        Flavor::Debezium => debezium(common),
    }
}

fn confluent(common: ConfigDef) -> ConfigDef {
    let flag = |name, doc| Key::new(name, Boolean, doc).default("false");
    let tables = [
        flag("auto.create", "Whether to create missing tables.").importance(Importance::Medium),
        flag("auto.evolve", "Whether to add and widen columns.").importance(Importance::Medium),
        Key::new(
            "quote.sql.identifiers",
            KeyType::String,
            "With never, PostgreSQL lowercases names.",
        )
        .default("always")
        .choices(&["always", "never"]),
    ];
    common
        .group("Tables", tables)
        .tuning(&["max.retries", "retry.backoff.ms", "table.types", "mssql.use.merge.holdlock"])
        .tuning(&["trim.sensitive.log"])
        .unsupported("replace.null.with.default", &["false"], "a null is always written as NULL")
        .unsupported("date.timezone", &["UTC", "DB_TIMEZONE"], "dates are never shifted")
        .unsupported("date.calendar.system", &["PROLEPTIC_GREGORIAN"], "remove it")
        .unsupported("timestamp.fields.list", &[], "use the TimestampConverter transform")
        .unsupported("timestamp.precision.mode", &["microseconds"], "remove it")
}

fn debezium(common: ConfigDef) -> ConfigDef {
    let tables = [
        Key::new("schema.evolution", KeyType::String, "With basic, creates tables and columns.")
            .default("none")
            .choices(&["none", "basic"])
            .importance(Importance::Medium),
        Key::new("quote.identifiers", Boolean, "If false, PostgreSQL lowercases names.")
            .default("false"),
        Key::new(
            TRUNCATE,
            Boolean,
            "Whether a truncate event empties its table. The default follows delete.enabled.",
        ),
        Key::new(
            EXACT_COPY,
            Boolean,
            "The capture has this key too, so it fills new columns in older rows.",
        )
        .default("false"),
        Key::new(
            CASCADE_TABLES,
            List,
            "The tables without events whose rows follow their parents by the copy's referential actions.",
        ),
        Key::new("field.exclude.list", List, "Fields to omit, as field or topic:field."),
        Key::new(FORMER_TABLE, KeyType::String, "The former name of collection.name.format."),
        Key::new(FORMER_ZONE, KeyType::String, "The former name of use.time.zone.")
            .check(time::check_zone),
    ];
    const TABLE_NAMING: &[&str] = &[
        "io.debezium.sink.naming.DefaultCollectionNamingStrategy",
        "io.debezium.connector.jdbc.naming.DefaultTableNamingStrategy",
    ];
    const DIALECTS: &[&str] = &[
        "org.hibernate.dialect.PostgreSQLDialect",
        "org.hibernate.dialect.MySQLDialect",
        "org.hibernate.dialect.MySQL8Dialect",
        "org.hibernate.dialect.MariaDBDialect",
    ];
    const COLUMN_NAMING: &[&str] = &[
        "io.debezium.sink.naming.DefaultColumnNamingStrategy",
        "io.debezium.connector.jdbc.naming.DefaultColumnNamingStrategy",
    ];
    common
        .group("Tables", tables)
        .tuning(&["connection.pool.*", "connection.provider", "connection.restart.on.errors"])
        .tuning(&["flush.max.retries", "flush.retry.delay.ms", "use.reduction.buffer", "dialect.*"])
        .unsupported("collection.naming.*", TABLE_NAMING, "use collection.name.format")
        .unsupported("table.naming.*", TABLE_NAMING, "use collection.name.format")
        .unsupported("column.naming.*", COLUMN_NAMING, "use the ReplaceField transform")
        .unsupported(
            "hibernate.dialect",
            DIALECTS,
            "the sink writes only to PostgreSQL, MySQL and MariaDB",
        )
        .unsupported("hibernate.*", &[], "use the connection.* keys")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    Insert,
    Upsert,
    Update,
    Delete,
    Truncate,
    /// The delete and the create event of a row whose key has changed.
    ChangeKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyMode {
    None,
    Kafka,
    RecordKey,
    RecordValue,
}

pub(super) struct Options {
    pub(super) flavor: Flavor,
    pub(super) keys: Keys,
    pub(super) database: Database,
    /// What a record with a row does.
    pub(super) operation: Operation,
    pub(super) key_mode: KeyMode,
    pub(super) key_fields: Vec<String>,
    pub(super) deletes: bool,
    /// `None` if the config does not show whether a truncate should apply.
    pub(super) truncates: Option<bool>,
    pub(super) lossy: LossyModes,
    pub(super) table_format: String,
    pub(super) creates_tables: bool,
    pub(super) adds_columns: bool,
    pub(super) batch_size: usize,
    pub(super) zone: TimeZone,
    pub(super) placeholder: Placeholder,
    pub(super) progress_table: Option<String>,
    pub(super) has_several_tasks: bool,
    pub(super) has_several_topics: bool,
    lowercases_names: bool,
    included_fields: Vec<String>,
    excluded_fields: Vec<String>,
    pub(super) cascade_tables: Vec<String>,
    /// Whether the capture repairs a table whose older rows have values in a new column.
    pub(super) is_exact_copy: bool,
}

impl Options {
    pub(super) fn new(config: &Config, flavor: Flavor) -> Result<Self, Problem> {
        let mut keys = keys(flavor);
        let raw = |key: &str| config.raw().get(key).map_or("", |value| value.trim());
        for (key, former) in [(&mut keys.table, FORMER_TABLE), (&mut keys.zone, FORMER_ZONE)] {
            // Release 0.2.0 accepted the default format in upper case too, and ignored it.
            let is_set = !raw(former).is_empty() && !raw(former).eq_ignore_ascii_case("${topic}");
            if flavor == Flavor::Debezium && raw(key).is_empty() && is_set {
                *key = former;
            }
        }
        let list = |key| config.list(key).into_iter().map(str::to_owned).collect::<Vec<_>>();
        let is_debezium = flavor == Flavor::Debezium;
        let (creates_tables, adds_columns, lowercases_names) = if is_debezium {
            let evolves = config.choice("schema.evolution") == "basic";
            (evolves, evolves, !config.flag("quote.identifiers"))
        } else {
            let lowercases = config.choice("quote.sql.identifiers") == "never";
            (config.flag("auto.create"), config.flag("auto.evolve"), lowercases)
        };
        let mut options = Self {
            flavor,
            database: Database::new(config, keys.user)?,
            operation: match config.choice("insert.mode") {
                "upsert" => Operation::Upsert,
                "update" => Operation::Update,
                _ => Operation::Insert,
            },
            key_mode: match config.choice(keys.key_mode) {
                "kafka" => KeyMode::Kafka,
                "record_key" => KeyMode::RecordKey,
                "record_value" => KeyMode::RecordValue,
                _ => KeyMode::None,
            },
            key_fields: list(keys.key_fields),
            deletes: config.flag("delete.enabled"),
            truncates: None,
            lossy: LossyModes::new(config.raw()),
            table_format: config.text(keys.table).to_owned(),
            creates_tables,
            adds_columns,
            batch_size: config.count("batch.size").max(1),
            zone: time::zone(config.text(keys.zone)),
            placeholder: Placeholder::new(config.text(PLACEHOLDER))
                .map_err(|reason| Problem::new(PLACEHOLDER, reason))?,
            progress_table: Some(config.text(PROGRESS_TABLE).to_owned())
                .filter(|name| !name.eq_ignore_ascii_case("none")),
            has_several_tasks: raw("tasks.max").parse().is_ok_and(|tasks: u32| tasks > 1),
            has_several_topics: raw("topics").contains(',') || !raw("topics.regex").is_empty(),
            lowercases_names,
            included_fields: list(keys.fields),
            excluded_fields: if is_debezium { list("field.exclude.list") } else { Vec::new() },
            cascade_tables: if is_debezium { list(CASCADE_TABLES) } else { Vec::new() },
            is_exact_copy: is_debezium && config.flag(EXACT_COPY),
            keys,
        };
        if options.key_mode == KeyMode::Kafka && options.key_fields.is_empty() {
            options.key_fields = KAFKA_COLUMNS.map(str::to_owned).into();
        }
        // A truncate of one topic would also remove the rows of the others.
        options.truncates = match options.deletes {
            _ if is_debezium && config.get(TRUNCATE).is_some() => Some(config.flag(TRUNCATE)),
            true => (!options.shares_table()).then_some(true),
            false => (!raw("delete.enabled").is_empty()).then_some(false),
        };
        options.check()?;
        Ok(options)
    }

    fn check(&self) -> Result<(), Problem> {
        let Keys { key_mode, key_fields, table, .. } = self.keys;
        let variables: &[&str] = match self.flavor {
            Flavor::Confluent => &["${topic}"],
            Flavor::Debezium => {
                &["${topic}", "${source.db}", "${source.schema}", "${source.table}"]
            }
        };
        let known = variables.iter().map(|name| self.table_format.matches(name).count());
        let (key, message) = if self.deletes && self.key_mode != KeyMode::RecordKey {
            (key_mode, format!("delete.enabled=true needs {key_mode}=record_key"))
        } else if self.operation != Operation::Insert && self.key_mode == KeyMode::None {
            (key_mode, format!("an upsert or update needs a primary key; set {key_mode}"))
        } else if self.key_mode == KeyMode::Kafka && self.key_fields.len() != KAFKA_COLUMNS.len() {
            (key_fields, format!("{key_fields} must name the topic, partition and offset columns"))
        } else if self.table_format.matches("${").count() != known.sum::<usize>() {
            (table, format!("{table} may contain only {}", variables.join(", ")))
        } else {
            return Ok(());
        };
        Err(Problem::new(key, message))
    }

    /// Whether the format gives several topics one table.
    pub(super) fn shares_table(&self) -> bool {
        self.has_several_topics && !self.table_format.contains("${")
    }

    /// Whether the config makes each table equal to its source, so that a repair replaces its rows.
    pub(super) fn replaces_rows(&self) -> bool {
        self.operation == Operation::Upsert
            && self.deletes
            && self.truncates == Some(true)
            && self.progress_table.is_some()
            && !self.shares_table()
    }

    /// Whether the two events of a key change can become one update.
    pub(super) fn changes_keys(&self) -> bool {
        self.flavor == Flavor::Debezium && self.deletes && self.operation == Operation::Upsert
    }

    /// Whether an action may change the rows of `table` without events. Its name has a schema and no quotes.
    pub(super) fn cascades_to(&self, table: &str) -> bool {
        let bare = table.split_once('.').map_or(table, |(_, bare)| bare);
        let is_same =
            |listed: &String| [table, bare].iter().any(|it| it.eq_ignore_ascii_case(listed));
        self.cascade_tables.iter().any(is_same)
    }

    pub(super) const fn dialect(&self) -> Dialect {
        self.database.dialect()
    }

    /// The quoted name of a field's new column.
    pub(super) fn column_name(&self, field: &str) -> ottla_connect_api::Result<String> {
        self.dialect().identifier(&self.fold(field))
    }

    /// The quoted user, for advice.
    pub(super) fn role(&self) -> String {
        self.dialect().identifier(self.database.user()).unwrap_or_default()
    }

    /// Substitutes the topic in the table's format.
    pub(super) fn table_name(&self, topic: &str) -> String {
        match self.flavor {
            Flavor::Confluent => self.table_format.replace("${topic}", topic),
            Flavor::Debezium => self.table_format.replace("${topic}", &topic.replace('.', "_")),
        }
    }

    /// Also substitutes the source's names.
    pub(super) fn table_for(
        &self,
        topic: &str,
        source: Option<&Source<'_>>,
    ) -> ottla_connect_api::Result<String> {
        source::substitute(self.table_name(topic), source)
    }

    /// The name that the server would use if the original connector sent it. It is still quoted.
    pub(super) fn fold<'a>(&self, name: &'a str) -> Cow<'a, str> {
        let is_folded = self.lowercases_names && self.dialect() == Dialect::Postgres;
        if is_folded { name.to_ascii_lowercase().into() } else { name.into() }
    }

    /// Whether a field of the value is written. An entry is `field` or `topic:field`.
    pub(super) fn writes_field(&self, topic: &str, field: &str) -> bool {
        fn for_topic<'a>(list: &'a [String], topic: &str) -> impl Iterator<Item = &'a str> {
            list.iter().filter_map(move |entry| match entry.split_once(':') {
                Some((only, field)) => (only == topic).then_some(field),
                None => Some(entry.as_str()),
            })
        }
        let mut included = for_topic(&self.included_fields, topic).peekable();
        (included.peek().is_none() || included.any(|name| name == field))
            && !for_topic(&self.excluded_fields, topic).any(|name| name == field)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_copy_by_key_with_deletes_and_its_own_table_is_replaced() {
        use ottla_connect_api::{
            OnRepair::{Appends, KeepsRows, Replaces},
            SinkConnector as _,
        };

        let copy = "connection.url=jdbc:postgresql://h/d connection.username=u topics=a,b \
                    insert.mode=upsert primary.key.mode=record_key delete.enabled=true";
        for (keys, on_repair, isolates_topics) in [
            ("", Replaces, true),
            ("collection.name.format=${source.table}", Replaces, true),
            ("collection.name.format=t topics=a", Replaces, true),
            ("collection.name.format=t", KeepsRows, false),
            ("delete.enabled=false", KeepsRows, true),
            ("truncate.enabled=false", KeepsRows, true),
            ("insert.mode=update", KeepsRows, true),
            ("ottla.progress.table=none", KeepsRows, true),
            ("delete.enabled=false primary.key.mode=kafka", Appends, true),
        ] {
            let pairs = copy.split(' ').chain(keys.split(' ')).filter_map(|it| it.split_once('='));
            let raw = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
            let config = definition(Flavor::Debezium).parse(raw).unwrap();
            let sink = super::super::JdbcSink(Flavor::Debezium);
            assert_eq!(
                (sink.on_repair(&config), sink.isolates_topics(&config)),
                (on_repair, isolates_topics),
                "{keys}"
            );
        }
    }

    #[test]
    fn the_former_key_names_the_table_unless_it_has_the_default_in_any_case() {
        for (format, table) in [("${TOPIC}", "t"), ("${topic}", "t"), ("a_${topic}", "a_t")] {
            let raw = [
                ("connection.url", "jdbc:postgresql://h/d"),
                ("connection.username", "u"),
                (FORMER_TABLE, format),
            ];
            let raw = raw.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let config = definition(Flavor::Debezium).parse(raw.into()).unwrap();
            assert_eq!(Options::new(&config, Flavor::Debezium).unwrap().table_name("t"), table);
        }
    }
}
