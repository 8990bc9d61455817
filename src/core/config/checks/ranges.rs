//! Kafka's limits on dynamic changes to broker keys.
//!
//! They apply only to the values that a request sets. The file and stored values stay in effect.
//!
//! Differs from Kafka: a key can always be deleted, however far that moves its value.

use crate::config::{
    AlterError, BrokerConfig, BrokerLayers, Change, Scope, Target, Value, Violation,
    alter::Changed,
    keys::{definition, listener_of},
};

const CLEANER_BUFFER: &str = BrokerConfig::NAMES.log_cleaner_dedupe_buffer_size_bytes;
const CLEANER_THREADS: &str = BrokerConfig::NAMES.log_cleaner_threads;

/// One change may at most halve or double these.
const THREAD_POOLS: [&str; 10] = [
    "background.threads",
    CLEANER_THREADS,
    "num.io.threads",
    "num.network.threads",
    "num.recovery.threads.per.data.dir",
    "num.replica.fetchers",
    "remote.log.manager.copier.thread.pool.size",
    "remote.log.manager.expiration.thread.pool.size",
    "remote.log.manager.follower.thread.pool.size",
    "remote.log.reader.threads",
];

/// The keys of a log's retention, its local retention and its copy lag, by time and by size.
const RETENTIONS: [[&str; 3]; 2] = [
    ["log.retention.ms", "log.local.retention.ms", "log.remote.copy.lag.ms"],
    ["log.retention.bytes", "log.local.retention.bytes", "log.remote.copy.lag.bytes"],
];

/// The reporters in Kafka's own jars that a broker can create.
const REPORTERS: [&str; 2] = [
    "org.apache.kafka.common.metrics.JmxReporter",
    "org.apache.kafka.tools.PushHttpMetricsReporter",
];

/// Rejects a zero that would stop compaction or lock out every client.
pub(in crate::config) fn check_minimum(change: &Change) -> Result<(), Violation> {
    match number(change) {
        Some((CLEANER_THREADS | "max.connection.creation.rate", value @ ..1)) => {
            let cause = "must be at least 1".to_owned();
            Err(AlterError::rule(&change.name, &value.to_string(), cause).into())
        }
        _ => Ok(()),
    }
}

/// Checks the limits that depend on the current values. `before` must have the file of the broker
/// that the change is for, so the controller cannot do this.
///
/// # Errors
/// With the first value that is out of range.
pub fn check_ranges(
    target: Target,
    before: BrokerLayers<'_>,
    changes: &[Change],
) -> Result<(), Violation> {
    let before = match target {
        Target::Broker => before,
        Target::ClusterDefault => BrokerLayers { broker: &(), ..before },
        Target::Topic | Target::Group | Target::ClientMetrics => return Ok(()),
    };
    let changed = Changed { before: before.broker, changes };
    let after = BrokerLayers { broker: &changed, ..before };
    for change in changes {
        let Some(text) = &change.value else { continue };
        let cause = match number(change) {
            Some((key, value)) => broken_limit(before, after, &change.name, key, value)
                .or_else(|| broken_retention(after, key)),
            None => unknown_element(after, &change.name),
        };
        if let Some(cause) = cause {
            return Err(AlterError::rule(&change.name, text.trim(), cause).into());
        }
    }
    Ok(())
}

/// `name` is `key`, possibly with a listener's prefix.
fn broken_limit(
    before: BrokerLayers<'_>,
    after: BrokerLayers<'_>,
    name: &str,
    key: &str,
    value: i64,
) -> Option<String> {
    let current = |key: &str| {
        let own = listener_of(name).and_then(|listener| before.find_for_listener(listener, key));
        own.or(before.find(definition(Scope::Broker, key)?.name).value)?.as_integer()
    };
    if THREAD_POOLS.contains(&key) {
        let size = current(key)?;
        // A cleaner that was stopped with 0 threads must be able to start again.
        let (low, high) = ((size / 2).max(1), size.max(1) * 2);
        if !(low..=high).contains(&value) {
            return Some(format!(
                "must be from {low} to {high}, because one change can at most halve or double the \
                 current value, {size}; change it in steps"
            ));
        }
    }
    if [CLEANER_BUFFER, CLEANER_THREADS].contains(&key) {
        let new = |key| after.stored_value(key)?.as_integer();
        return (new(CLEANER_BUFFER)? / new(CLEANER_THREADS)?.max(1) <= 1 << 20).then(|| {
            format!("{CLEANER_BUFFER} must be more than 1 MiB for each of {CLEANER_THREADS}")
        });
    }
    let protocol = key.strip_suffix(".assignment.interval.ms")?;
    let [min, max] = ["min", "max"].map(|end| format!("{protocol}.{end}.assignment.interval.ms"));
    let (low, high) = (current(&min)?, current(&max)?);
    (!(low..=high).contains(&value))
        .then(|| format!("must be from {min} ({low}) to {max} ({high})"))
}

/// The local retention must not exceed the total one, nor the copy lag the local retention.
fn broken_retention(after: BrokerLayers<'_>, key: &str) -> Option<String> {
    let &[total, local, lag] = RETENTIONS.iter().find(|keys| keys.contains(&key))?;
    let value = |key: &str| after.find(key).value?.as_integer();
    let effective = if value(local)? == -2 { total } else { local };
    // A negative retention is unlimited, and a negative lag equals the local retention.
    let limit = |key: &str| value(key).map(|it| u64::try_from(it).unwrap_or(u64::MAX));
    let lag_limit = u64::try_from(value(lag)?).unwrap_or(0);
    let (lower, upper) = if key != lag && limit(effective)? > limit(total)? {
        (local, total)
    } else if [effective, local, lag].contains(&key) && lag_limit > limit(effective)? {
        (lag, effective)
    } else {
        return None;
    };
    Some(format!("{lower} ({}) must not exceed {upper} ({})", value(lower)?, value(upper)?))
}

/// Why the list `key` names something that the broker does not have.
fn unknown_element(after: BrokerLayers<'_>, key: &str) -> Option<String> {
    let list = |key: &str| after.find(key).value.as_ref().map(Value::as_list).map(<[_]>::to_vec);
    match key {
        "cordoned.log.dirs" => {
            let (cordoned, all) = (list(key)?, list("log.dirs")?);
            let is_valid = cordoned == ["*"] || cordoned.iter().all(|one| all.contains(one));
            (!is_valid).then(|| "must be * or list only entries of log.dirs".to_owned())
        }
        "metric.reporters" => {
            let class = list(key)?.into_iter().find(|one| !REPORTERS.contains(&one.as_str()))?;
            Some(format!(
                "{class} is not one of Kafka's reporters, and Ottla loads no Java classes"
            ))
        }
        _ => None,
    }
}

/// The key without its prefix and the new value, if the change sets an integer.
fn number(change: &Change) -> Option<(&'static str, i64)> {
    let key = definition(Scope::Broker, &change.name)?;
    Some((key.name, key.parse(change.value.as_deref()?).ok()?.as_integer()?))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::config::{BrokerConfig, audit_broker, check_change};

    fn accepts(target: Target, layers: BrokerLayers<'_>, name: &str, value: Option<i64>) -> bool {
        accepts_text(target, layers, name, value.map(|it| it.to_string()))
    }

    fn accepts_text(
        target: Target,
        layers: BrokerLayers<'_>,
        name: &str,
        value: Option<String>,
    ) -> bool {
        let changes = [Change { name: name.to_owned(), value }];
        check_change(target, layers, &changes).is_empty()
            && check_ranges(target, layers, &changes).is_ok()
    }

    #[test]
    fn a_change_has_the_limits_of_kafka() {
        for (name, valid, invalid) in [
            (CLEANER_THREADS, 1, 0),
            (CLEANER_THREADS, 2, 3),
            (CLEANER_BUFFER, 1_048_577, 1_048_576),
            ("num.io.threads", 4, 3),
            ("num.io.threads", 16, 17),
            ("listener.name.plaintext.num.network.threads", 1, 7),
            ("remote.log.manager.follower.thread.pool.size", 4, 5),
            ("max.connection.creation.rate", 1, 0),
            ("listener.name.plaintext.max.connection.creation.rate", 1, 0),
            ("group.consumer.assignment.interval.ms", 15_000, 15_001),
            ("log.local.retention.ms", 604_800_000, 604_800_001),
            ("log.local.retention.ms", -2, -1),
            ("log.remote.copy.lag.ms", 604_800_000, 604_800_001),
        ] {
            for target in [Target::Broker, Target::ClusterDefault] {
                let accepts = |value| accepts(target, BrokerLayers::DEFAULTS, name, Some(value));
                assert!(accepts(valid) && !accepts(invalid), "{name}={invalid}");
            }
        }
    }

    #[test]
    fn retention_local_retention_and_copy_lag_stay_in_order() {
        for [total, local, lag] in RETENTIONS {
            for (stored, name, valid, invalid) in [
                ([30, 20, 10], total, 20, 19),
                ([30, -2, 10], total, 10, 9),
                ([30, 20, 10], local, 30, 31),
                ([30, 20, 10], local, 10, 9),
                ([30, 20, 10], lag, 20, 21),
                ([30, 20, 10], lag, -1, 21),
                ([-1, -1, 10], total, -1, 30),
                ([-1, 20, 10], local, -1, 0),
                // A conflict between the other two keys does not block a change.
                ([30, 20, 25], total, 20, 19),
                ([10, 20, 10], lag, 20, 21),
            ] {
                let keys = [total, local, lag].map(str::to_owned).into_iter();
                let file: BTreeMap<_, _> = keys.zip(stored.map(|it: i64| it.to_string())).collect();
                let layers = BrokerLayers { file: &file, ..BrokerLayers::DEFAULTS };
                let accepts = |value| accepts(Target::Broker, layers, name, Some(value));
                assert!(accepts(valid) && !accepts(invalid), "{stored:?}: {name}={invalid}");
            }
        }
    }

    #[test]
    fn a_list_names_only_what_the_broker_has() {
        for (name, valid, invalid) in [
            ("metric.reporters", REPORTERS[0], "a.B"),
            ("metric.reporters", "", "1"),
            ("cordoned.log.dirs", "/var/lib/ottla", "/other"),
            ("cordoned.log.dirs", "*", "*,/var/lib/ottla"),
        ] {
            let accepts = |text: &str| {
                accepts_text(Target::Broker, BrokerLayers::DEFAULTS, name, Some(text.to_owned()))
            };
            assert!(accepts(valid) && !accepts(invalid), "{name}={invalid}");
        }
    }

    #[test]
    fn a_value_that_a_release_stored_stays_in_effect_and_can_be_corrected() {
        for (threads, next) in [(0, 1), (100, 50)] {
            let stored = BTreeMap::from([(CLEANER_THREADS.to_owned(), threads.to_string())]);
            let layers = BrokerLayers { broker: &stored, ..BrokerLayers::DEFAULTS };
            assert_eq!(BrokerConfig::resolve(layers).log_cleaner_threads, threads);
            assert!(audit_broker(layers).is_empty());
            assert!(accepts(Target::Broker, layers, "log.retention.ms", Some(5)));
            assert!(accepts(Target::Broker, layers, CLEANER_THREADS, Some(next)));
            assert!(accepts(Target::Broker, layers, CLEANER_THREADS, None));
        }
    }
}
