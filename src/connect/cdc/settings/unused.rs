//! Warns of keys that the rest of the config or the captured tables leave without effect.

use ottla_connect_api::{Config, ConfigDef, Key, Problem};

use super::{Common, SnapshotMode, is_set};
use crate::{names::Patterns, pins::REVIEWED_KEY};

/// The most names in a message.
pub(crate) const MAX_LISTED: usize = 10;
pub(crate) const NO_STREAM: &str = "snapshot.mode=initial_only streams no changes";

/// What only a stream reads.
const STREAMING: &[&str] = &[
    "tombstones.on.delete",
    "skipped.operations",
    "skip.messages.without.change",
    "provide.transaction.metadata",
    "heartbeat.",
];

/// Keys, whether they have no effect, and why. A name that ends with a dot is a prefix.
pub(crate) type Rule = (&'static [&'static str], bool, &'static str);

pub(crate) fn warning(key: &str, reason: &str) -> Problem {
    Problem::new(key, format!("{key} has no effect, because {reason}"))
}

/// The keys that differ from their defaults in vain, by a connector's `own` rules or shared ones.
pub(crate) fn in_config(config: &Config, definition: &ConfigDef, own: &[Rule]) -> Vec<Problem> {
    let is_set = |key| is_set(config, key);
    let snapshot = config.choice("snapshot.mode");
    let shared: [Rule; 10] = [
        (
            &[REVIEWED_KEY],
            true,
            "it is only imported at the first start after an upgrade; then remove it, and approve \
             changes with 'ottla connect review'",
        ),
        (STREAMING, snapshot == "initial_only", NO_STREAM),
        (
            &["snapshot.include.collection.list"],
            ["no_data", "never", "schema_only"].contains(&snapshot),
            "snapshot.mode takes no snapshot; use table.include.list to choose the tables",
        ),
        (
            &["heartbeat.action.query", "topic.heartbeat."],
            config.number("heartbeat.interval.ms") == 0,
            "there are no heartbeats; set heartbeat.interval.ms",
        ),
        (
            &["topic.heartbeat.prefix"],
            is_set("topic.heartbeat.name"),
            "topic.heartbeat.name is set",
        ),
        (
            &["topic.transaction", "transaction.topic"],
            !config.flag("provide.transaction.metadata"),
            "there is no such topic; set provide.transaction.metadata=true",
        ),
        (&["transaction.topic"], is_set("topic.transaction"), "topic.transaction is set"),
        (&["truncate.handling.mode"], is_set("skipped.operations"), "skipped.operations is set"),
        (
            &["sanitize.field.names"],
            is_set("field.name.adjustment.mode"),
            "field.name.adjustment.mode is set",
        ),
        (
            &["incremental.snapshot.chunk.size"],
            !is_set("signal.data.collection"),
            "only a signal starts an incremental snapshot; set signal.data.collection",
        ),
    ];
    let unused = |key: &Key| {
        let value = config.get(key.name)?;
        let is_default = key.default.is_some_and(|it| it.eq_ignore_ascii_case(value));
        let is_named = |it: &&str| *it == key.name || it.ends_with('.') && key.name.starts_with(it);
        let rule = shared
            .iter()
            .chain(own)
            .find(|(keys, applies, _)| *applies && keys.iter().any(is_named));
        rule.filter(|_| !is_default).map(|(_, _, reason)| warning(key.name, reason))
    };
    definition.keys.iter().filter_map(unused).collect()
}

const fn of_columns(settings: &Common) -> [(&'static str, &Patterns); 3] {
    [
        ("column.include.list", &settings.columns.include),
        ("column.exclude.list", &settings.columns.exclude),
        ("message.key.columns", &settings.key_columns),
    ]
}

/// Whether [`unmatched`] needs the columns.
pub(crate) fn needs_columns(settings: &Common) -> bool {
    of_columns(settings).iter().any(|(_, patterns)| !patterns.is_empty())
}

/// A misspelled pattern would emit a column that is meant to be excluded, or use another key.
pub(crate) fn unmatched(
    settings: &Common,
    container: &str,
    tables: &[String],
    columns: &[String],
) -> Vec<Problem> {
    let check = |key: &str, patterns: &Patterns, names: &[String], form: &str| {
        let mut unmatched = patterns.unmatched(names);
        unmatched.truncate(MAX_LISTED);
        let message = format!(
            "'{}' in {key} has no effect, because it matches no captured {container}.{form}; \
             correct it",
            unmatched.join("', '")
        );
        (!unmatched.is_empty()).then(|| Problem::new(key, message))
    };
    let mut found: Vec<_> = (of_columns(settings).into_iter())
        .filter_map(|(key, patterns)| check(key, patterns, columns, "table.column"))
        .collect();
    if settings.snapshot_mode != SnapshotMode::NoData {
        let patterns = &settings.snapshot_tables.include;
        found.extend(check("snapshot.include.collection.list", patterns, tables, "table"));
    }
    found
}
