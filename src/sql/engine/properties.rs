//! The settings that a request may override.
//!
//! None of them is an address, a path or a credential. Every other key is rejected by name.

use std::{collections::BTreeMap, time::Duration};

use super::with::named_format;
use crate::{
    adhoc::{Choices, SAMPLE_ALL, SKIPPED_AS_ERROR},
    model::{
        Error, Format, FormatKind, MATCH_KSQLDB, Result, Semantics, THROW_ON_INVALID_TIMESTAMP,
    },
    runtime::{OffsetReset, QuerySettings},
};

const STREAMS: &str = "ksql.streams.";
const OFFSET_RESET: &str = "ksql.streams.auto.offset.reset";
const CACHE_BYTES: &str = "ksql.streams.cache.max.bytes.buffering";
const COMMIT_INTERVAL: &str = "ksql.streams.commit.interval.ms";
const MAX_TASK_IDLE: &str = "ksql.streams.max.task.idle.ms";
const REPLICATION_FACTOR: &str = "ksql.streams.replication.factor";
const SESSION_TIMEOUT: &str = "ksql.streams.session.timeout.ms";
const KEY_FORMAT: &str = "ksql.persistence.default.format.key";
const VALUE_FORMAT: &str = "ksql.persistence.default.format.value";
const WRAP_SINGLE_VALUES: &str = "ksql.persistence.wrap.single.values";
const TOPIC_PREFIX: &str = "ksql.output.topic.name.prefix";
const TABLE_SCAN: &str = "ksql.query.pull.table.scan.enabled";
pub(super) const AD_HOC_TIMEOUT: &str = "ottla.sql.adhoc.timeout.ms";
const COLLECT_LIST_LIMIT: &str = "ksql.functions.collect_list.limit";
const COLLECT_SET_LIMIT: &str = "ksql.functions.collect_set.limit";

/// The cache that a request may ask for, unless the server's is larger.
const REQUEST_CACHE_BYTES: i64 = 128 << 20;

enum Kind {
    Number(i64, i64),
    Choice(&'static [&'static str]),
    Format,
    TopicPrefix,
}

const BOOLEAN: Kind = Kind::Choice(&["true", "false"]);

const KEYS: &[(&str, Kind)] = &[
    (OFFSET_RESET, Kind::Choice(&["earliest", "latest"])),
    (CACHE_BYTES, Kind::Number(0, i64::MAX)),
    (COMMIT_INTERVAL, Kind::Number(0, 300_000)),
    (MAX_TASK_IDLE, Kind::Number(-1, 3_600_000)),
    (REPLICATION_FACTOR, Kind::Number(-1, 32_767)),
    (SESSION_TIMEOUT, Kind::Number(100, 1_800_000)),
    (KEY_FORMAT, Kind::Format),
    (VALUE_FORMAT, Kind::Format),
    (WRAP_SINGLE_VALUES, BOOLEAN),
    (TOPIC_PREFIX, Kind::TopicPrefix),
    (TABLE_SCAN, BOOLEAN),
    (AD_HOC_TIMEOUT, Kind::Number(0, i32::MAX as i64)),
    (MATCH_KSQLDB, BOOLEAN),
    (SAMPLE_ALL, BOOLEAN),
    (SKIPPED_AS_ERROR, BOOLEAN),
    (COLLECT_LIST_LIMIT, Kind::Number(1, i32::MAX as i64)),
    (COLLECT_SET_LIMIT, Kind::Number(1, i32::MAX as i64)),
    (THROW_ON_INVALID_TIMESTAMP, BOOLEAN),
    // Scripts for ksqlDB set these. They cannot change a result here, so they have no effect.
    ("ksql.streams.num.stream.threads", Kind::Number(1, 1024)),
    ("ksql.query.pull.max.allowed.offset.lag", Kind::Number(0, i64::MAX)),
    ("ksql.query.pull.stream.enabled", BOOLEAN),
    ("ksql.query.push.v2.enabled", BOOLEAN),
    ("ksql.suppress.enabled", BOOLEAN),
    ("ksql.streams.max.poll.records", Kind::Number(1, i64::MAX)),
    (
        "ksql.streams.producer.compression.type",
        Kind::Choice(&["none", "gzip", "snappy", "lz4", "zstd"]),
    ),
    (
        "ksql.streams.processing.guarantee",
        Kind::Choice(&["at_least_once", "exactly_once", "exactly_once_v2"]),
    ),
];

/// Valid values under their canonical keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Properties(BTreeMap<String, String>);

fn find(key: &str) -> Option<&'static (&'static str, Kind)> {
    let short = key.strip_prefix(STREAMS).unwrap_or(key);
    let short = match short.strip_prefix("consumer.").unwrap_or(short) {
        "statestore.cache.max.bytes" => "cache.max.bytes.buffering",
        short => short,
    };
    KEYS.iter().find(|(name, _)| *name == key || name.strip_prefix(STREAMS) == Some(short))
}

/// The canonical form of a key that a request may set.
pub(super) fn canonical(key: &str) -> Result<&'static str> {
    find(key).map(|(name, _)| *name).ok_or_else(|| not_settable(key))
}

fn not_settable(key: &str) -> Error {
    let key: String = key.chars().take(100).collect();
    let short = key.strip_prefix(STREAMS).unwrap_or(&key);
    let names = KEYS.iter().map(|(name, _)| name.strip_prefix(STREAMS).unwrap_or(name));
    let hint = match names.clone().find(|name| strsim::levenshtein(name, short) <= 3) {
        Some(name) => format!("did you mean '{name}'?"),
        None => format!("it can set {}", Vec::from_iter(names).join(", ")),
    };
    Error::statement(format!("a request cannot set the property '{key}'; {hint}"))
}

impl Properties {
    /// Picks the overridable keys from all of a server's settings.
    pub(super) fn of_server(settings: &BTreeMap<String, String>) -> Result<Self> {
        let mut properties = Self::default();
        // A key with the prefix wins over the same key without it.
        for has_prefix in [false, true] {
            for (key, value) in settings {
                if key.starts_with(STREAMS) == has_prefix && find(key).is_some() {
                    properties.set(key, value).map_err(|error| Error::fatal(error.message))?;
                }
            }
        }
        Ok(properties)
    }

    /// The properties of a stored query, which were validated when it was created.
    pub(super) const fn stored(values: BTreeMap<String, String>) -> Self {
        Self(values)
    }

    pub(super) const fn values(&self) -> &BTreeMap<String, String> {
        &self.0
    }

    /// Sets an override, within the limits that the `server`'s properties give.
    pub(super) fn set_override(&mut self, key: &str, value: &str, server: &Self) -> Result<()> {
        let limit = server.number(CACHE_BYTES).unwrap_or(0).max(REQUEST_CACHE_BYTES);
        match canonical(key)? {
            CACHE_BYTES if value.trim().parse().is_ok_and(|bytes: i64| bytes > limit) => {
                Err(Error::statement(format!("a request can set '{key}' to at most {limit}")))
            }
            TABLE_SCAN if !server.allows_table_scans() && value.trim() != "false" => {
                Err(Error::statement(format!("the server has {TABLE_SCAN}=false; query by key")))
            }
            AD_HOC_TIMEOUT
                if let Some(limit @ 1..) = server.number(AD_HOC_TIMEOUT)
                    && value.trim().parse().is_ok_and(|ms: i64| ms == 0 || ms > limit) =>
            {
                Err(Error::statement(format!(
                    "the server has {AD_HOC_TIMEOUT}={limit}; a request can only lower it"
                )))
            }
            _ => self.set(key, value),
        }
    }

    pub(super) fn unset(&mut self, key: &str) -> Result<()> {
        self.0.remove(canonical(key)?);
        Ok(())
    }

    pub(super) fn overlaid(&self, overrides: &Self) -> Self {
        Self(self.0.clone().into_iter().chain(overrides.0.clone()).collect())
    }

    /// Every overridable key, with its value or its default.
    pub(super) fn effective(&self) -> BTreeMap<String, Option<String>> {
        let query = QuerySettings::default();
        let millis = |duration: Duration| duration.as_millis().to_string();
        let default = |key| match key {
            OFFSET_RESET => Some("latest".to_owned()),
            CACHE_BYTES => Some(query.cache_bytes.to_string()),
            COMMIT_INTERVAL => Some(millis(query.commit_interval)),
            MAX_TASK_IDLE => query.max_task_idle.map(millis),
            SESSION_TIMEOUT => Some(millis(query.session_timeout)),
            KEY_FORMAT => Some("KAFKA".to_owned()),
            TABLE_SCAN => Some("true".to_owned()),
            AD_HOC_TIMEOUT => Some("0".to_owned()),
            MATCH_KSQLDB | SAMPLE_ALL | SKIPPED_AS_ERROR | THROW_ON_INVALID_TIMESTAMP => {
                Some("false".to_owned())
            }
            _ => None,
        };
        let entry = |key: &'static str| (key.to_owned(), self.0.get(key).cloned().or(default(key)));
        KEYS.iter().map(|(key, _)| entry(key)).collect()
    }

    pub(super) fn query_settings(&self) -> QuerySettings {
        let default = QuerySettings::default();
        let duration = |ms: i64| u64::try_from(ms).ok().map(Duration::from_millis);
        let millis = |key| self.number(key).and_then(duration);
        let cache_bytes = self.number(CACHE_BYTES).and_then(|bytes| bytes.try_into().ok());
        let replicas = self.number(REPLICATION_FACTOR).and_then(|count| count.try_into().ok());
        QuerySettings {
            commit_interval: millis(COMMIT_INTERVAL).unwrap_or(default.commit_interval),
            cache_bytes: cache_bytes.unwrap_or(default.cache_bytes),
            offset_reset: match self.text(OFFSET_RESET) {
                Some("earliest") => OffsetReset::Earliest,
                _ => OffsetReset::Latest,
            },
            session_timeout: millis(SESSION_TIMEOUT).unwrap_or(default.session_timeout),
            replication_factor: replicas.filter(|count| *count > 0),
            max_task_idle: self.number(MAX_TASK_IDLE).map_or(default.max_task_idle, duration),
        }
    }

    /// `None` if neither the server nor the request has chosen.
    pub(super) fn matches_ksqldb(&self) -> Option<bool> {
        self.text(MATCH_KSQLDB).map(|value| value == "true")
    }

    pub(super) fn reports_skipped_as_error(&self) -> bool {
        self.text(SKIPPED_AS_ERROR) == Some("true")
    }

    pub(super) fn ad_hoc_choices(&self) -> Choices {
        let samples_all = self.text(SAMPLE_ALL) == Some("true");
        Choices { matches_ksqldb: self.matches_ksqldb(), samples_all }
    }

    pub(super) fn semantics(&self) -> Semantics {
        let limit = |key| self.number(key).and_then(|limit| limit.try_into().ok());
        Semantics {
            matches_ksqldb: self.matches_ksqldb() == Some(true),
            collect_list_limit: limit(COLLECT_LIST_LIMIT),
            collect_set_limit: limit(COLLECT_SET_LIMIT),
            fails_on_invalid_timestamp: self.text(THROW_ON_INVALID_TIMESTAMP) == Some("true"),
        }
    }

    /// Takes what a replacement must keep from its predecessor. A lower limit would cut the stored
    /// collections.
    pub(super) fn inheriting(
        mut self,
        matches_ksqldb: bool,
        query: Option<&BTreeMap<String, String>>,
    ) -> Self {
        if self.semantics().matches_ksqldb != matches_ksqldb {
            self.0.insert(MATCH_KSQLDB.to_owned(), matches_ksqldb.to_string());
        }
        for key in [COLLECT_LIST_LIMIT, COLLECT_SET_LIMIT] {
            self.0.remove(key);
            self.0
                .extend(query.and_then(|old| old.get(key)).map(|it| (key.to_owned(), it.clone())));
        }
        self
    }

    pub(super) fn key_format(&self) -> Format {
        self.format(KEY_FORMAT).unwrap_or_else(|| Format::of(FormatKind::Kafka))
    }

    pub(super) fn value_format(&self) -> Option<Format> {
        self.format(VALUE_FORMAT)
    }

    pub(super) fn wraps_single_values(&self) -> Option<bool> {
        self.text(WRAP_SINGLE_VALUES).map(|value| value == "true")
    }

    pub(super) fn topic_prefix(&self) -> &str {
        self.text(TOPIC_PREFIX).unwrap_or_default()
    }

    pub(super) fn ad_hoc_timeout(&self) -> Option<Duration> {
        let ms = self.number(AD_HOC_TIMEOUT).filter(|ms| *ms > 0)?;
        Some(Duration::from_millis(ms.unsigned_abs()))
    }

    pub(super) fn allows_table_scans(&self) -> bool {
        self.text(TABLE_SCAN) != Some("false")
    }

    fn set(&mut self, key: &str, value: &str) -> Result<()> {
        let (name, kind) = find(key).ok_or_else(|| not_settable(key))?;
        let invalid = |expected: &str| Error::statement(format!("'{key}' must be {expected}"));
        let value = value.trim();
        let value = match kind {
            Kind::Number(low, high) => match value.parse::<i64>() {
                Ok(number) if (*low..=*high).contains(&number) => number.to_string(),
                _ => return Err(invalid(&format!("a whole number from {low} to {high}"))),
            },
            Kind::Choice(choices) => match choices.iter().find(|it| it.eq_ignore_ascii_case(value))
            {
                Some(choice) => (*choice).to_owned(),
                None => return Err(invalid(&choices.join(" or "))),
            },
            Kind::Format => {
                named_format(value).map_err(|error| error.context(format!("invalid '{key}'")))?;
                value.to_ascii_uppercase()
            }
            Kind::TopicPrefix => {
                super::topics::check_name(&format!("{value}x"))
                    .map_err(|_| invalid("the start of a valid topic name"))?;
                value.to_owned()
            }
        };
        self.0.insert((*name).to_owned(), value);
        Ok(())
    }

    fn text(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    fn number(&self, key: &str) -> Option<i64> {
        self.text(key)?.parse().ok()
    }

    fn format(&self, key: &str) -> Option<Format> {
        named_format(self.text(key)?).ok()
    }
}
