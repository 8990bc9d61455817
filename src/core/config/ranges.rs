//! Kafka's limits on dynamic changes to broker keys.
//!
//! They apply only to the values that a request sets. The file and stored values stay in effect.
//!
//! Differs from Kafka: a key can always be deleted, however far that moves its value.

use super::{
    AlterError, BrokerLayers, Change, Scope, Target, Violation,
    alter::Changed,
    keys::{definition, listener_of},
};

const CLEANER_BUFFER: &str = "log.cleaner.dedupe.buffer.size";
const CLEANER_THREADS: &str = "log.cleaner.threads";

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

/// Rejects a zero that would stop compaction or lock out every client.
pub(super) fn check_minimum(change: &Change) -> Result<(), Violation> {
    match number(change) {
        Some((CLEANER_THREADS | "max.connection.creation.rate", value @ ..1)) => {
            Err(violation(change, value, "must be at least 1".to_owned()))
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
        if let Some((key, value)) = number(change)
            && let Some(cause) = broken_limit(before, after, &change.name, key, value)
        {
            return Err(violation(change, value, cause));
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

/// The key without its prefix and the new value, if the change sets an integer.
fn number(change: &Change) -> Option<(&'static str, i64)> {
    let key = definition(Scope::Broker, &change.name)?;
    Some((key.name, key.parse(change.value.as_deref()?).ok()?.as_integer()?))
}

fn violation(change: &Change, value: i64, cause: String) -> Violation {
    AlterError::rule(&change.name, &value.to_string(), cause).into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::config::{BrokerConfig, audit_broker, check_change};

    fn accepts(target: Target, layers: BrokerLayers<'_>, name: &str, value: Option<i64>) -> bool {
        let changes = [Change { name: name.to_owned(), value: value.map(|it| it.to_string()) }];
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
        ] {
            for target in [Target::Broker, Target::ClusterDefault] {
                let accepts = |value| accepts(target, BrokerLayers::DEFAULTS, name, Some(value));
                assert!(accepts(valid) && !accepts(invalid), "{name}={invalid}");
            }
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
