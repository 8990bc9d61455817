//! Checks a group's configs against the limits that the broker sets for all groups.
//!
//! Only changed keys are checked, so a stored value that a new limit excludes blocks no other change.

use crate::config::{
    alter::{AlterError, Change, Changed},
    definition::Scope,
    keys::definition,
    layers::{BrokerLayers, Layer},
    validator::Validator,
    value::Value,
};

/// Whether a broker key is the default or a limit of a group key.
pub(in crate::config) fn is_default_or_limit(broker_key: &str, group_key: &str) -> bool {
    broker_key.strip_prefix("group.").is_some_and(|rest| {
        rest == group_key || limit_keys(group_key).iter().any(|limit| limit == broker_key)
    })
}

pub(in crate::config) fn check(
    current: &dyn Layer,
    brokers: BrokerLayers<'_>,
    changes: &[Change],
) -> Result<(), AlterError> {
    for Change { name, value } in changes {
        if let Some(text) = value {
            check_value(brokers, name, text)?;
        }
    }
    let after = Changed { before: current, changes };
    for protocol in ["consumer", "share", "streams"] {
        let session = format!("{protocol}.session.timeout.ms");
        let heartbeat = format!("{protocol}.heartbeat.interval.ms");
        if !changes.iter().any(|one| one.name == session || one.name == heartbeat) {
            continue;
        }
        let own = |name: &str| after.value(name).and_then(|text| text.trim().parse().ok());
        let effective = |name: &str| own(name).or_else(|| limit(brokers, &format!("group.{name}")));
        if (own(&session).is_some() || own(&heartbeat).is_some())
            && let (Some(timeout), Some(interval)) = (effective(&session), effective(&heartbeat))
            && timeout <= interval
        {
            let cause = format!("must be greater than {heartbeat} ({interval})");
            return Err(AlterError::rule(&session, &timeout.to_string(), cause));
        }
    }
    Ok(())
}

fn check_value(brokers: BrokerLayers<'_>, name: &str, text: &str) -> Result<(), AlterError> {
    let Some(value) = definition(Scope::Group, name).and_then(|key| key.parse(text).ok()) else {
        return Ok(());
    };
    let reject = |cause: String| Err(AlterError::rule(name, text, cause));
    match (name, &value) {
        ("streams.assignor.name", Value::String(assignor)) => {
            let known = brokers.find("group.streams.assignors").value;
            if !known.is_some_and(|known| known.as_list().contains(assignor)) {
                return reject("must be listed in group.streams.assignors".to_owned());
            }
        }
        ("streams.rack.aware.assignment.tags", _) => {
            let checked = Validator::List { may_be_empty: true }.check(&value);
            return checked.or_else(|reason| reject(reason.to_string()));
        }
        ("errors.deadletterqueue.topic.name", Value::String(topic)) if topic.starts_with("__") => {
            return reject("must not start with __".to_owned());
        }
        (_, Value::Int(number)) => {
            let [min, max] = limit_keys(name);
            if let Some(low) = limit(brokers, &min).filter(|low| i64::from(*number) < *low) {
                return reject(format!("must be at least {low}, the broker's {min}"));
            }
            if let Some(high) = limit(brokers, &max).filter(|high| i64::from(*number) > *high) {
                return reject(format!("must be at most {high}, the broker's {max}"));
            }
        }
        _ => {}
    }
    Ok(())
}

/// The broker keys that would hold a group key's minimum and maximum. For example,
/// `group.consumer.max.session.timeout.ms` limits `consumer.session.timeout.ms`.
pub(in crate::config) fn limit_keys(name: &str) -> [String; 2] {
    let (protocol, rest) = name.split_once('.').unwrap_or_default();
    let rest = rest.strip_prefix("num.").unwrap_or(rest);
    ["min", "max"].map(|end| format!("group.{protocol}.{end}.{rest}"))
}

/// The value of an integer broker key, if the key exists.
pub(in crate::config) fn limit(brokers: BrokerLayers<'_>, name: &str) -> Option<i64> {
    brokers.find(definition(Scope::Broker, name)?.name).value?.as_integer()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::config::{Alteration, Operation, Target, incremental};

    const SESSION: &str = "consumer.session.timeout.ms";
    const HEARTBEAT: &str = "consumer.heartbeat.interval.ms";

    fn layer(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn set(file: &dyn Layer, stored: &dyn Layer, name: &str, value: &str) -> Result<(), String> {
        let brokers = BrokerLayers { file, ..BrokerLayers::DEFAULTS };
        let change = Alteration { name, operation: Operation::Set, value: Some(value) };
        let changes = incremental(Target::Group, stored, brokers, &[change]);
        changes.map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn a_value_must_be_within_the_limits_of_the_broker() {
        for (name, valid, invalid, cause) in [
            (SESSION, "45000", "44999", "at least 45000, the broker's group.consumer.min.session"),
            (SESSION, "60000", "60001", "at most 60000, the broker's group.consumer.max.session"),
            (HEARTBEAT, "15000", "15001", "group.consumer.max.heartbeat.interval.ms"),
            ("consumer.assignment.interval.ms", "0", "15001", "at most 15000"),
            ("share.partition.max.record.locks", "4000", "4001", "at most 4000"),
            ("streams.num.standby.replicas", "2", "3", "group.streams.max.standby.replicas"),
            ("streams.assignor.name", "sticky", "other", "group.streams.assignors"),
            ("streams.rack.aware.assignment.tags", "a,b", "a,a", "twice"),
            ("errors.deadletterqueue.topic.name", "_dlq", "__dlq", "must not start"),
        ] {
            assert_eq!(set(&(), &(), name, valid), Ok(()));
            let error = set(&(), &(), name, invalid).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn the_session_timeout_must_exceed_the_heartbeat_interval() {
        let file = layer(&[("group.consumer.min.session.timeout.ms", "1000")]);
        assert_eq!(set(&file, &(), SESSION, "5001"), Ok(()));
        assert!(set(&file, &(), SESSION, "5000").unwrap_err().contains("greater than"));
        let stored = layer(&[(SESSION, "6000")]);
        assert!(set(&file, &stored, HEARTBEAT, "6000").unwrap_err().contains("greater than"));
    }

    #[test]
    fn a_stored_value_outside_the_limits_does_not_block_other_keys() {
        let stored = layer(&[(SESSION, "10000")]);
        assert_eq!(set(&(), &stored, HEARTBEAT, "6000"), Ok(()));
    }
}
