//! The sink's config in parsed form, and the checks that need no catalog.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
    time::Duration,
};

use regex::Regex;

use super::{envelope::Envelope, evolve::Rules, keys, options::WriteOptions};
use crate::{
    api::{Config, Problem, RawConfig, with_prefix},
    iceberg::catalog::TableName,
    transform::java_regex::JavaRegex,
};

const ISOLATION: &str = "consumer.override.isolation.level";
const CONSUMER_GROUP: &str = "consumer.override.group.id";

pub(super) struct Settings {
    /// Each table's name, and the pattern of its route values. Empty if routing is dynamic.
    pub(super) tables: Vec<(String, Option<JavaRegex>)>,
    /// The path of the route field. Empty if every record goes to all tables.
    pub(super) route: Vec<String>,
    pub(super) envelope: Envelope,
    pub(super) rules: Rules,
    pub(super) creates_tables: bool,
    pub(super) creates_namespaces: bool,
    pub(super) evolves: bool,
    pub(super) create_properties: RawConfig,
    pub(super) write_properties: RawConfig,
    pub(super) interval: Duration,
    pub(super) buffer_bytes: usize,
    pub(super) group: String,
    config: Config,
}

impl Settings {
    pub(super) fn new(config: &Config) -> Result<Self, Problem> {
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
        Ok(Self {
            tables: tables(config)?,
            route: route.map(Into::into).collect(),
            envelope: Envelope::new(config)?,
            rules: Rules {
                forces_optional: config.flag(keys::FORCE_OPTIONAL),
                ignores_case: config.flag(keys::IGNORE_CASE),
                drops_unknown: !evolves && config.choice(keys::UNKNOWN_FIELDS) == "drop",
            },
            creates_tables: config.flag(keys::AUTO_CREATE),
            creates_namespaces: config.flag(keys::CREATE_NAMESPACES),
            evolves,
            create_properties: create_properties?,
            write_properties: write_properties?,
            interval: config.millis(keys::INTERVAL),
            buffer_bytes: config.count(keys::BUFFER_BYTES),
            group,
            config: config.clone(),
        })
    }

    pub(super) const fn is_dynamic(&self) -> bool {
        self.tables.is_empty()
    }

    /// The listed table at `position` if `route` selects it, or with dynamic routing `route` itself.
    pub(super) fn routed<'a>(&'a self, position: usize, route: Option<&'a str>) -> Option<&'a str> {
        match self.tables.get(position) {
            Some((name, Some(pattern))) => pattern.matches(route?).then_some(name),
            Some((name, None)) => Some(name),
            None => route,
        }
    }

    /// `None` if the key is set to an empty value.
    pub(super) fn control_topic(&self) -> Option<&str> {
        let is_cleared =
            self.config.raw().get(keys::CONTROL_TOPIC).is_some_and(|it| it.trim().is_empty());
        self.config.get(keys::CONTROL_TOPIC).filter(|_| !is_cleared)
    }

    pub(super) fn branch(&self, table: &str) -> Option<&str> {
        self.table_key(table, "commit-branch", keys::BRANCH).filter(|it| !it.is_empty())
    }

    pub(super) fn partition_by(&self, table: &str) -> Vec<String> {
        terms(self.table_key(table, "partition-by", keys::PARTITION_BY).unwrap_or_default())
    }

    /// The properties that files are written with.
    pub(super) fn properties(&self, table: &BTreeMap<String, String>) -> RawConfig {
        table.clone().into_iter().chain(self.write_properties.clone()).collect()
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

fn tables(config: &Config) -> Result<Vec<(String, Option<JavaRegex>)>, Problem> {
    let (names, is_routed) = (config.list(keys::TABLES), config.get(keys::ROUTE_FIELD).is_some());
    let invalid = |key, message: &str| Err(Problem::new(key, message));
    match (names.is_empty(), config.flag(keys::DYNAMIC)) {
        (true, false) => return invalid(keys::TABLES, "name a table, or enable dynamic routing"),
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
    let table = |name: &str| {
        TableName::parse(name).map_err(|error| Problem::new(keys::TABLES, error))?;
        let key = format!("{}{name}.route-regex", keys::TABLE);
        let pattern = match config.raw().get(&key) {
            _ if !is_routed => None,
            Some(it) => Some(JavaRegex::new(it).map_err(|error| Problem::new(&key, error))?),
            None => {
                let message = format!("no record would reach '{name}'; set {key}");
                return Err(Problem::new(key, message));
            }
        };
        Ok((name.to_owned(), pattern))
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
