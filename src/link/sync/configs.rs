//! Translates a source topic's configs into those of its mirror. No I/O.
//!
//! Invariant: a mirror never deletes or compacts a record earlier than its source would. A value
//! that Ottla rejects is therefore replaced by the one that keeps records longest.

use std::collections::BTreeMap;

use ottla_client::{ConfigEntry, ConfigSource};
use ottla_core::{
    config::{RemoteTopicConfig, Scope, Value, audit_setting, definition},
    link,
};

use super::problems::printable;

const FOREVER: &str = "9223372036854775807";
const CLEANUP_POLICY: &str = "cleanup.policy";
const RETENTION: &str = "retention.ms";
const MIN_LAG: &str = "min.compaction.lag.ms";
const MAX_LAG: &str = "max.compaction.lag.ms";
const BEFORE: &str = "message.timestamp.before.max.ms";
const AFTER: &str = "message.timestamp.after.max.ms";
/// Kafka 3.6 split it into [`BEFORE`] and [`AFTER`], and 4.0 removed it.
const DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const REMOTE_STORAGE: &str = "remote.storage.enable";
const VALUE_MAX_BYTES: usize = 1_024;
const UNSUPPORTED_MAX: usize = 100;

/// The keys that decide which records a topic holds, so that the source's defaults matter too.
/// Each has the value that replaces an invalid one.
const DATA_KEYS: [(&str, Option<&str>); 11] = [
    (CLEANUP_POLICY, Some("")),
    (RETENTION, Some("-1")),
    ("retention.bytes", Some("-1")),
    ("delete.retention.ms", Some(FOREVER)),
    (MIN_LAG, Some(FOREVER)),
    (MAX_LAG, Some(FOREVER)),
    ("max.message.bytes", None),
    ("message.timestamp.type", None),
    (BEFORE, None),
    (AFTER, None),
    ("compression.type", None),
];

pub(super) type Configs = BTreeMap<String, String>;

/// This cluster's defaults for the keys whose effective values are followed.
#[derive(Debug)]
pub(super) struct Defaults(BTreeMap<&'static str, String>);

impl Defaults {
    pub(super) fn new(default: impl Fn(&str) -> Option<String>) -> Self {
        let values = DATA_KEYS.iter().filter_map(|(key, _)| {
            Some((*key, default(key).and_then(|text| canonical(key, &text))?))
        });
        Self(values.collect())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Translation {
    pub(super) configs: Configs,
    pub(super) unsupported: Configs,
    /// The source's overrides that each cluster sets for itself.
    pub(super) not_followed: Vec<String>,
}

/// `None` if `entries` has no cleanup policy, without which nothing is known about retention.
pub(super) fn translate(entries: &[ConfigEntry], defaults: &Defaults) -> Option<Translation> {
    let mut source: BTreeMap<&str, (&str, bool)> = entries
        .iter()
        .filter_map(|entry| {
            let is_override = entry.source == ConfigSource::Topic;
            Some((entry.name.as_str(), (entry.value.as_deref()?, is_override)))
        })
        .collect();
    source.get(CLEANUP_POLICY)?;
    source.entry(RETENTION).or_insert(("-1", false));
    if let Some(difference) = source.remove(DIFFERENCE) {
        for key in [BEFORE, AFTER] {
            if source.get(key).is_none_or(|(text, _)| *text == FOREVER) {
                source.insert(key, difference);
            }
        }
    }

    let mut translation = Translation::default();
    for (key, (text, is_override)) in source {
        let data_key = DATA_KEYS.iter().find(|(name, _)| *name == key);
        if !is_override && data_key.is_none() && key != REMOTE_STORAGE {
            continue;
        }
        // Reported, because the mirror then needs local disks for the source's whole retention.
        if key == REMOTE_STORAGE {
            if canonical(key, text).as_deref() != Some("false") {
                translation.reject(key, text);
            }
            continue;
        }
        if !is_followed_config(key) {
            translation.not_followed.push(key.to_owned());
            continue;
        }
        let value = canonical(key, text);
        let is_supported = |value: &String| audit_setting(Scope::Topic, key, value).is_none();
        let supported = value.clone().filter(is_supported);
        let is_default = || {
            let default = definition(Scope::Topic, key).and_then(|key| key.default);
            value.is_some() && value == default.and_then(|text| canonical(key, text))
        };
        if supported.is_none() && !is_default() {
            translation.reject(key, text);
        }
        let value = supported.or_else(|| data_key?.1.map(str::to_owned));
        if let Some(value) = value.filter(|it| is_override || defaults.0.get(key) != Some(it)) {
            translation.configs.insert(key.to_owned(), value);
        }
    }
    translation.order_lags(defaults);
    Some(translation)
}

impl Translation {
    fn reject(&mut self, key: &str, text: &str) {
        if self.unsupported.len() < UNSUPPORTED_MAX {
            self.unsupported.insert(printable(key), printable(text));
        }
    }

    /// The controller rejects a maximum compaction lag below the minimum.
    fn order_lags(&mut self, defaults: &Defaults) {
        let lag = |key| self.configs.get(key).or_else(|| defaults.0.get(key))?.parse::<i64>().ok();
        if let Some((min, max)) = lag(MIN_LAG).zip(lag(MAX_LAG))
            && min > max
        {
            self.reject(MAX_LAG, &max.to_string());
            self.configs.insert(MAX_LAG.to_owned(), FOREVER.to_owned());
        }
    }
}

/// Each cluster tiers for itself. The controller has the same rule.
fn is_followed_config(key: &str) -> bool {
    link::is_followed_config(key) && !RemoteTopicConfig::KEYS.contains(&key)
}

pub(super) fn followed(mut local: Configs) -> Configs {
    local.retain(|key, _| is_followed_config(key));
    local
}

/// Whether the followed configs of a local topic equal `wanted`.
pub(super) fn is_current(local: &Configs, wanted: &Configs) -> bool {
    let followed = local.iter().filter(|(key, _)| is_followed_config(key));
    let local = followed.map(|(key, text)| (key, canonical(key, text)));
    local.eq(wanted.iter().map(|(key, text)| (key, Some(text.clone()))))
}

/// The one spelling of a valid value.
fn canonical(key: &str, text: &str) -> Option<String> {
    let key = definition(Scope::Topic, key).filter(|_| text.len() <= VALUE_MAX_BYTES)?;
    let mut value = Value::parse(key.value_type, text).ok()?;
    if let Value::List(list) = &mut value {
        list.sort_unstable();
        list.dedup();
    }
    Some(value.to_property()).filter(|text| key.parse(text).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    type Pairs<'a> = &'a [(&'a str, &'a str)];

    fn map(pairs: Pairs<'_>) -> Configs {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn defaults() -> Defaults {
        Defaults::new(|key| Some(definition(Scope::Topic, key)?.default?.to_owned()))
    }

    fn translated(inherited: Pairs<'_>, overrides: Pairs<'_>) -> Translation {
        let base = [(CLEANUP_POLICY, "delete"), (RETENTION, "604800000")];
        let inherited = base.iter().chain(inherited).map(|pair| (pair, ConfigSource::File));
        let all = inherited.chain(overrides.iter().map(|pair| (pair, ConfigSource::Topic)));
        let entries = all.map(|((name, value), source)| ConfigEntry {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
            source,
            read_only: false,
            sensitive: false,
            documentation: None,
        });
        translate(&entries.collect::<Vec<_>>(), &defaults()).unwrap()
    }

    #[test]
    fn overrides_and_differing_data_defaults_are_followed() {
        assert_eq!(translated(&[], &[]), Translation::default());
        let translation = translated(
            &[(RETENTION, "-1"), ("segment.ms", "5"), ("compression.type", "producer")],
            &[
                (CLEANUP_POLICY, "delete, compact"),
                ("retention.bytes", "-1"),
                ("min.insync.replicas", "2"),
            ],
        );
        let expected =
            [(CLEANUP_POLICY, "compact,delete"), ("retention.bytes", "-1"), (RETENTION, "-1")];
        assert_eq!(translation.configs, map(&expected));
        assert_eq!(translation.unsupported, map(&[]));
        assert_eq!(translation.not_followed, ["min.insync.replicas"]);
    }

    #[test]
    fn unknown_and_unused_keys_are_reported_unless_they_change_nothing() {
        let unsupported = [
            ("message.format.version", "2.8-IV1"),
            ("confluent.tier.enable", "true"),
            ("segment.bytes", "1024"),
        ];
        let translation = translated(&[("redpanda.remote.read", "false")], &unsupported);
        assert_eq!((translation.configs, translation.unsupported), (map(&[]), map(&unsupported)));
        assert_eq!(translated(&[], &[(REMOTE_STORAGE, "false")]), Translation::default());
        let tiered = [(REMOTE_STORAGE, "true")];
        assert_eq!(translated(&tiered, &[]).unsupported, map(&tiered));
    }

    #[test]
    fn tiering_is_neither_taken_from_the_source_nor_removed_from_the_mirror() {
        let tiered = [("local.retention.ms", "1000"), (REMOTE_STORAGE, "true")];
        let translation = translated(&[], &tiered);
        assert_eq!((&translation.configs, translation.unsupported), (&map(&[]), map(&tiered[1..])));
        assert_eq!(translation.not_followed, ["local.retention.ms"]);
        assert!(is_current(&map(&tiered), &translation.configs));
    }

    #[test]
    fn an_invalid_value_never_shortens_retention() {
        let invalid = [(RETENTION, "-5"), ("delete.retention.ms", "-1"), (CLEANUP_POLICY, "none")];
        let translation = translated(&invalid, &[]);
        let kept = [(RETENTION, "-1"), ("delete.retention.ms", FOREVER), (CLEANUP_POLICY, "")];
        assert_eq!((translation.configs, translation.unsupported), (map(&kept), map(&invalid)));

        let translation = translated(&[(MAX_LAG, "5")], &[(MIN_LAG, "9")]);
        assert_eq!(translation.configs, map(&[(MIN_LAG, "9"), (MAX_LAG, FOREVER)]));
        assert_eq!(translate(&[], &defaults()), None);
    }

    #[test]
    fn the_old_timestamp_limit_sets_both_new_ones() {
        let old = translated(&[], &[(DIFFERENCE, "60")]);
        assert_eq!(
            (old.configs, old.unsupported),
            (map(&[(BEFORE, "60"), (AFTER, "60")]), map(&[]))
        );
        let mixed = translated(&[(DIFFERENCE, "60"), (BEFORE, FOREVER)], &[(AFTER, "7")]);
        assert_eq!(mixed.configs, map(&[(BEFORE, "60"), (AFTER, "7")]));
    }

    #[test]
    fn spelling_and_local_configs_cause_no_change() {
        let wanted = map(&[(CLEANUP_POLICY, "compact,delete")]);
        let local = [(CLEANUP_POLICY, "delete, compact"), ("min.insync.replicas", "2")];
        assert!(is_current(&map(&local), &wanted));
        assert!(!is_current(&map(&[]), &wanted));
        assert!(!is_current(&map(&[local[0], (RETENTION, "1")]), &wanted));
    }
}
