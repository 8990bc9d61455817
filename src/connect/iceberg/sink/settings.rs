//! The sink's config in parsed form, and the checks that need no catalog.

use std::{collections::BTreeSet, sync::LazyLock, time::Duration};

use ottla_connect_api::{
    Config, Error, Lossy, LossyModes, Problem, RawConfig, SinkRecord, java_regex::JavaRegex,
    with_prefix,
};
use ottla_core::base::shell_word;
use regex::Regex;

use super::{
    change::Changes,
    derived,
    envelope::{Envelope, Input},
    evolve::{Names, Rules},
    keyed::Keyed,
    keys,
    layout::Layout,
};
use crate::{
    catalog::TableName,
    rows::{Formats, WriteOptions},
    spec::{NAME_MAPPING, TableMetadata},
};

const ISOLATION: &str = "consumer.override.isolation.level";
const CONSUMER_GROUP: &str = "consumer.override.group.id";
/// The default for a mirror. Each commit searches the table's keys, which takes seconds in a large one.
const MIRROR_INTERVAL: Duration = Duration::from_secs(60);

/// Which records a listed table receives.
pub(super) enum Selector {
    All,
    /// Those whose route field matches.
    Route(JavaRegex),
    /// Those that were consumed from this topic.
    Topic(String),
}

impl Selector {
    pub(super) fn may_receive(&self, topic: &str) -> bool {
        !matches!(self, Self::Topic(own) if own != topic)
    }
}

pub(crate) struct Settings {
    /// Each table's name, and its records. Empty if routing is dynamic.
    pub(super) tables: Vec<(String, Selector)>,
    /// That of the tables that are named after the topics which no listed table receives.
    pub(super) namespace: Option<String>,
    has_own_tables: bool,
    /// The path of the route field. Empty if every record goes to all tables.
    pub(super) route: Vec<String>,
    pub(super) envelope: Envelope,
    /// `None` if the sink appends.
    pub(super) changes: Option<Changes>,
    pub(super) rules: Rules,
    pub(super) creates_tables: bool,
    pub(super) creates_namespaces: bool,
    pub(super) evolves: bool,
    pub(super) replaces_columns: bool,
    /// Whether the capture sends a table's rows again if a new column has values for them.
    pub(super) is_exact_copy: bool,
    pub(super) create_properties: RawConfig,
    pub(super) formats: Formats,
    pub(super) interval: Duration,
    pub(super) buffer_bytes: usize,
    pub(super) group: String,
    /// The groups that may have the offsets of Tabular's sink.
    pub(super) control_groups: Vec<String>,
    config: Config,
}

impl Settings {
    pub(crate) fn new(config: &Config) -> Result<Self, Problem> {
        let group = consumer_group(config)?;
        let is_partitioning =
            |key: &&String| key.starts_with(keys::TABLE) && key.ends_with(".partition-by");
        let own = config.raw().keys().filter(is_partitioning).map(String::as_str);
        own.chain([keys::PARTITION_BY]).try_for_each(|key| check_terms(config, key))?;
        let [create_properties, write_properties] =
            [keys::CREATE_PROPERTIES, keys::WRITE_PROPERTIES].map(|prefix| {
                let properties = with_prefix(config.raw(), prefix);
                WriteOptions::check(prefix, &properties).map(|()| properties)
            });
        let route = config.get(keys::ROUTE_FIELD).into_iter().flat_map(|it| it.split('.'));
        let evolves = config.flag(keys::EVOLVE);
        let (changes, create_properties) = (Changes::new(config)?, create_properties?);
        if changes.is_some()
            && create_properties.get("format-version").is_some_and(|it| it.trim() != "2")
        {
            let message = "a mirror needs format version 2; remove that property";
            return Err(Problem::new(
                format!("{}format-version", keys::CREATE_PROPERTIES),
                message,
            ));
        }
        let has_interval = config.raw().get(keys::INTERVAL).is_some_and(|it| !it.trim().is_empty());
        let is_default = config.flag(keys::MIRROR) && !has_interval;
        let lossy = LossyModes::new(config.raw());
        let may_drop =
            config.choice(keys::UNKNOWN_FIELDS) == "drop" || lossy.allows(Lossy::DropFields);
        let (tables, mut topics) = (tables(config)?, BTreeSet::new());
        let has_own_tables = !config.flag(keys::DYNAMIC)
            && tables.iter().all(|it| matches!(&it.1, Selector::Topic(own) if topics.insert(own)));
        let namespace = config.get(keys::NAMESPACE).map(str::to_owned);
        if let Some(namespace) = &namespace {
            TableName::parse(&derived::table_name(namespace, "t"))
                .map_err(|error| Problem::new(keys::NAMESPACE, error))?;
            if !has_own_tables || config.get(keys::ROUTE_FIELD).is_some() {
                let message = "each topic then needs its own table; remove the route field, and give \
                               each listed table another iceberg.table.NAME.ottla.topic";
                return Err(Problem::new(keys::NAMESPACE, message));
            }
        }
        Ok(Self {
            tables,
            namespace,
            has_own_tables,
            route: route.map(Into::into).collect(),
            envelope: Envelope::new(config)?,
            changes,
            rules: Rules {
                forces_optional: config.flag(keys::FORCE_OPTIONAL),
                ignores_case: config.flag(keys::IGNORE_CASE),
                drops_unknown: !evolves && may_drop,
                reads_debezium_types: config.flag(keys::DEBEZIUM_TYPES),
                stores_infinite_times: config.flag(keys::INFINITE_TIMES),
                lossy,
                has_defaults: false,
            },
            creates_tables: config.flag(keys::AUTO_CREATE),
            creates_namespaces: config.flag(keys::CREATE_NAMESPACES),
            evolves,
            replaces_columns: keys::is_mirror(config) && config.flag(keys::REPLACE_COLUMNS),
            is_exact_copy: config.flag(keys::EXACT_COPY),
            create_properties,
            formats: Formats(write_properties?.into()),
            interval: if is_default { MIRROR_INTERVAL } else { config.millis(keys::INTERVAL) },
            buffer_bytes: config.count(keys::BUFFER_BYTES),
            group,
            control_groups: super::tabular::control_groups(config.raw()),
            config: config.clone(),
        })
    }

    pub(super) const fn is_dynamic(&self) -> bool {
        self.tables.is_empty() && self.namespace.is_none()
    }

    /// Whether each table receives one topic, and no topic has two tables.
    pub(super) const fn has_own_tables(&self) -> bool {
        self.has_own_tables
    }

    /// Whether a repair replaces a table. In a shared one, it would delete the other topics' rows.
    pub(super) const fn replaces_tables(&self) -> bool {
        self.has_own_tables && self.changes.is_some()
    }

    /// Whether an error about a table fails only its topic. A mirror's only topic may await a repair.
    pub(super) const fn isolates_topics(&self) -> bool {
        let has_several = self.tables.len() > 1 || self.namespace.is_some();
        self.has_own_tables && (has_several || self.changes.is_some())
    }

    /// The table of a topic, if [each has its own](Self::has_own_tables).
    pub(super) fn own_table(&self, topic: &str) -> Option<String> {
        let listed = self.tables.iter().find(|it| self.has_own_tables && it.1.may_receive(topic));
        listed.map(|(name, _)| name.clone()).or_else(|| self.derived_table(topic))
    }

    /// The table that is named after a topic, unless a listed one receives it.
    pub(super) fn derived_table(&self, topic: &str) -> Option<String> {
        let namespace = self.namespace.as_ref()?;
        let is_listed = self.tables.iter().any(|(_, selector)| selector.may_receive(topic));
        (!is_listed).then(|| derived::table_name(namespace, topic))
    }

    /// The tables that receive a record. `route` is its route field, or its topic's derived table.
    pub(super) fn targets<'a>(
        &'a self,
        topic: &'a str,
        route: Option<&'a str>,
    ) -> impl Iterator<Item = &'a str> {
        let listed = self.tables.iter().filter(move |(_, selector)| match selector {
            Selector::Route(pattern) => route.is_some_and(|route| pattern.matches(route)),
            _ => selector.may_receive(topic),
        });
        let named = route.filter(|_| self.tables.is_empty() || self.namespace.is_some());
        listed.map(|(name, _)| name.as_str()).chain(named)
    }

    /// Whether a table may receive records of this topic, and so stores its offsets.
    pub(super) fn may_receive(&self, table: &str, topic: &str) -> bool {
        match self.tables.iter().find(|(name, _)| name == table) {
            Some((_, selector)) => selector.may_receive(topic),
            None => self.is_dynamic() || self.derived_table(topic).is_some_and(|it| it == table),
        }
    }

    /// Whether some table would receive a record of this topic that has no route field.
    pub(super) fn has_table_without_route(&self, topic: &str) -> bool {
        self.targets(topic, None).next().is_some()
    }

    /// The command that repairs a topic's table. Only `ottla connect mirror` has known names.
    pub(super) fn resync_command(&self, topic: &str) -> String {
        let mirror = self.config.raw().get("name").and_then(|name| name.strip_suffix("-iceberg"));
        let names = mirror.and_then(|mirror| {
            let table = topic.strip_prefix(mirror)?.strip_prefix('.')?;
            Some(format!("{} {}", shell_word(&format!("{mirror}-capture")), shell_word(table)))
        });
        format!("ottla connect resync {}", names.as_deref().unwrap_or("CAPTURE TABLE"))
    }

    /// Adds the remedy to the error of a failed topic.
    pub(super) fn advise(&self, topic: &str, error: Error) -> Error {
        let advise = |message| {
            let command = self.resync_command(topic);
            format!("{message}. To replace the table with a new snapshot, run '{command}'")
        };
        match error {
            _ if !self.replaces_tables() || derived::is_collision(&error) => error,
            Error::Data(message) => Error::Data(advise(message)),
            Error::Fatal(message) => Error::Fatal(advise(message)),
            Error::Retriable(_) => error,
        }
    }

    /// The tokens of the columns to drop from a table.
    pub(super) fn dropped_columns(&self, table: &str) -> Vec<&str> {
        let list = self.config.raw().get(&format!("{}{table}.{}", keys::TABLE, keys::DROP_COLUMNS));
        list.into_iter().flat_map(|list| list.split(',')).map(str::trim).collect()
    }

    /// A record as a row or a change. The inner error is the reason to skip it.
    pub(crate) fn input(
        &self,
        mut record: SinkRecord,
    ) -> Result<Result<Input<'_>, &'static str>, Error> {
        let change = match &self.changes {
            None if record.record.value.value.is_null() => Err("tombstone"),
            None => Ok(None),
            Some(changes) => changes.read(&mut record.record)?.map(Some),
        };
        match change {
            Ok(change) => self.envelope.input(record, change, self.rules).map(Ok),
            Err(reason) => Ok(Err(reason)),
        }
    }

    /// Whether a row takes the key columns that it lacks from the record's key.
    pub(super) fn completes_keys(&self) -> bool {
        self.changes.as_ref().is_some_and(|it| it.is_native)
    }

    /// Whether the sink is a mirror that is meant to read its topics from their first record.
    pub(super) fn needs_whole_log(&self) -> bool {
        let reset = self.config.raw().get("consumer.override.auto.offset.reset");
        self.completes_keys() && reset.is_some_and(|it| it.trim() == "earliest")
    }

    /// Converts the changes of a mirror's table.
    pub(crate) fn keyed(&self, table: &str) -> Keyed {
        let names =
            self.table_key(table, "id-columns", keys::ID_COLUMNS).unwrap_or_default().split(',');
        Keyed::new(names.map(str::trim).filter(|it| !it.is_empty()).map(Into::into).collect())
    }

    /// How records become rows of the table's current schema.
    pub(crate) fn layout(&self, table: &TableMetadata) -> Result<Layout, Error> {
        let rules = Rules { has_defaults: table.format_version() > 2, ..self.rules };
        let names = Names::new(rules, table.properties.get(NAME_MAPPING));
        Layout::new(table.schema().clone(), table.spec().clone(), names).map_err(Error::fatal)
    }

    /// `None` if the key is set to an empty value.
    pub(super) fn control_topic(&self) -> Option<&str> {
        let is_cleared =
            self.config.raw().get(keys::CONTROL_TOPIC).is_some_and(|it| it.trim().is_empty());
        self.config.get(keys::CONTROL_TOPIC).filter(|_| !is_cleared)
    }

    pub(crate) fn branch(&self, table: &str) -> Option<&str> {
        self.table_key(table, "commit-branch", keys::BRANCH).filter(|it| !it.is_empty())
    }

    pub(super) fn partition_by(&self, table: &str) -> Vec<String> {
        terms(self.table_key(table, "partition-by", keys::PARTITION_BY).unwrap_or_default())
    }

    /// An empty value of the table's own key overrides the default too.
    fn table_key(&self, table: &str, option: &str, default: &str) -> Option<&str> {
        let own = self.config.raw().get(&format!("{}{table}.{option}", keys::TABLE));
        own.map(|it| it.trim()).or_else(|| self.config.get(default))
    }
}

/// Checks the consumer's keys, and returns its group.
fn consumer_group(config: &Config) -> Result<String, Problem> {
    let raw = |key: &str| config.raw().get(key).map(|it| it.trim()).filter(|it| !it.is_empty());
    if raw(ISOLATION).is_some_and(|it| it.eq_ignore_ascii_case("read_uncommitted")) {
        let message = format!(
            "with read_uncommitted, the tables would receive aborted records; set \
             {ISOLATION}=read_committed"
        );
        return Err(Problem::new(ISOLATION, message));
    }
    let default = format!("connect-{}", raw("name").unwrap_or_default());
    let group = raw(CONSUMER_GROUP).unwrap_or(&default);
    match config.get(keys::GROUP) {
        Some(other) if other != group => {
            let message = format!(
                "the connector consumes in the group '{group}'; to continue from the offsets of \
                 '{other}', set {CONSUMER_GROUP} to it too"
            );
            Err(Problem::new(keys::GROUP, message))
        }
        _ => Ok(group.into()),
    }
}

fn tables(config: &Config) -> Result<Vec<(String, Selector)>, Problem> {
    let (names, is_routed) = (config.list(keys::TABLES), config.get(keys::ROUTE_FIELD).is_some());
    let invalid = |key, message: &str| Err(Problem::new(key, message));
    match (names.is_empty(), config.flag(keys::DYNAMIC)) {
        (true, false) if config.get(keys::NAMESPACE).is_none() => {
            return invalid(keys::TABLES, "name a table, or enable dynamic routing");
        }
        (false, true) => return invalid(keys::TABLES, "remove it, or disable dynamic routing"),
        (true, true) if !is_routed => {
            return invalid(
                keys::ROUTE_FIELD,
                "dynamic routing needs the field with the table's name",
            );
        }
        _ if BTreeSet::from_iter(&names).len() < names.len() => {
            return invalid(keys::TABLES, "a table is listed twice; remove one entry");
        }
        _ => {}
    }
    let listed = config.raw().get("topics").map(|it| it.trim()).filter(|it| !it.is_empty());
    let only_topic = listed.filter(|it| !it.contains(',') && names.len() == 1);
    let table = |name: &str| {
        TableName::parse(name).map_err(|error| Problem::new(keys::TABLES, error))?;
        let key = format!("{}{name}.{}", keys::TABLE, keys::OWN_TOPIC);
        if let Some(topic) = config.raw().get(&key).map(|it| it.trim()) {
            if topic.is_empty()
                || listed.is_some_and(|it| it.split(',').all(|it| it.trim() != topic))
            {
                let message =
                    format!("no record would reach '{name}'; name one of the connector's topics");
                return Err(Problem::new(key, message));
            }
            return Ok((name.to_owned(), Selector::Topic(topic.into())));
        }
        let key = format!("{}{name}.route-regex", keys::TABLE);
        let selector = match config.raw().get(&key) {
            _ if !is_routed => only_topic.map_or(Selector::All, |it| Selector::Topic(it.into())),
            Some(it) => {
                Selector::Route(JavaRegex::new(it).map_err(|error| Problem::new(&key, error))?)
            }
            None => {
                let message = format!("no record would reach '{name}'; set {key}");
                return Err(Problem::new(key, message));
            }
        };
        Ok((name.to_owned(), selector))
    };
    names.into_iter().map(table).collect()
}

/// Splits a partitioning at the commas outside parentheses.
fn terms(text: &str) -> Vec<String> {
    let mut is_inside = false;
    let terms = text.split(|it| {
        is_inside = it == '(' || is_inside && it != ')';
        it == ',' && !is_inside
    });
    terms.map(str::trim).filter(|it| !it.is_empty()).map(Into::into).collect()
}

/// The columns are checked when a table is created.
fn check_terms(config: &Config, key: &str) -> Result<(), Problem> {
    static TERM: LazyLock<Regex> = LazyLock::new(|| {
        let pattern =
            r"^([^()]+|(year|month|day|hour)s?\(.+\)|(bucket|truncate)\(.+, *[1-9]\d* *\))$";
        Regex::new(pattern).expect("the pattern is valid")
    });
    let terms = terms(config.raw().get(key).map_or("", String::as_str));
    let mut times = BTreeSet::new();
    for (transform, column) in terms.iter().filter_map(|it| it.strip_suffix(')')?.split_once('(')) {
        if !["bucket", "truncate"].contains(&transform) && !times.insert(column.trim()) {
            return Err(Problem::new(key, format!("'{column}' has two time transforms; keep one")));
        }
    }
    terms.iter().find(|term| !TERM.is_match(term)).map_or(Ok(()), |term| {
        let message = format!(
            "'{term}' is not a partition field; use COLUMN, year(COLUMN), month(COLUMN), \
             day(COLUMN), hour(COLUMN), bucket(COLUMN, N) or truncate(COLUMN, N)"
        );
        Err(Problem::new(key, message))
    })
}
