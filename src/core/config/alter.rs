//! Changes at run time: what AlterConfigs, IncrementalAlterConfigs and CreateTopics may set.
//!
//! Pure: takes what is set now and what is asked for, returns the changes to record or why not.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::error::ResponseError;

use super::{
    REMOTE_STORAGE_ENABLE, REMOTE_URL,
    checks::{
        group_rules,
        rules::{Violation, check_change},
    },
    definition::{Definition, Scope, UpdateMode},
    keys::{definition, nearest},
    layers::{BrokerLayers, Layer, TopicLayers},
    subsystems::telemetry,
    topic::TopicConfig,
    value::{InvalidReason, Value},
};

/// What is done with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Give it this value.
    Set,
    /// Take away what is set, so that the next layer shows through.
    Delete,
    /// Add elements to a list.
    Append,
    /// Remove elements from a list.
    Subtract,
}

impl Operation {
    /// The operation of this number in an IncrementalAlterConfigs request.
    pub const fn from_wire(number: i8) -> Option<Self> {
        match number {
            0 => Some(Self::Set),
            1 => Some(Self::Delete),
            2 => Some(Self::Append),
            3 => Some(Self::Subtract),
            _ => None,
        }
    }
}

/// A change to one key, as asked for.
#[derive(Clone, Copy, Debug)]
pub struct Alteration<'a> {
    /// The key.
    pub name: &'a str,
    /// What to do with it.
    pub operation: Operation,
    /// The value; not looked at for `Delete`.
    pub value: Option<&'a str>,
}

/// What the keys are set on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// A topic.
    Topic,
    /// One broker.
    Broker,
    /// All brokers.
    ClusterDefault,
    /// A group.
    Group,
    /// A subscription to the metrics of clients.
    ClientMetrics,
}

impl Target {
    /// The set of keys that it has.
    pub const fn scope(self) -> Scope {
        match self {
            Self::Topic => Scope::Topic,
            Self::Broker | Self::ClusterDefault => Scope::Broker,
            Self::Group => Scope::Group,
            Self::ClientMetrics => Scope::ClientMetrics,
        }
    }
}

/// A change to record: the new text of a key, or that it is no longer set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub name: String,
    /// The text; `None` takes it away.
    pub value: Option<String>,
}

/// Why a change is refused.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum AlterError {
    /// No such key.
    #[error("unknown key {name}{}", .nearest.map(|one| format!("; did you mean {one}?")).unwrap_or_default())]
    UnknownKey {
        /// The name.
        name: String,
        /// A name that may have been meant.
        nearest: Option<&'static str>,
    },
    /// Not a value of the key.
    #[error("invalid value {value} for {name}: {reason}")]
    InvalidValue {
        /// The key.
        name: String,
        /// The text, hidden for sensitive keys.
        value: String,
        /// Why not.
        reason: InvalidReason,
    },
    /// A value is needed.
    #[error("null value not supported for {name}")]
    NoValue {
        /// The key.
        name: String,
    },
    /// The key came twice in one request.
    #[error("{name} is specified twice")]
    Duplicate {
        /// The key.
        name: String,
    },
    /// Elements can only be added to and removed from lists.
    #[error("cannot append to or subtract from {name}: it is not a list")]
    NotAList {
        /// The key.
        name: String,
    },
    /// Only the node's file can set it.
    #[error("{name} cannot be changed dynamically; set it in the config file and restart the node")]
    ReadOnly {
        /// The key.
        name: String,
    },
    /// It cannot be set for all brokers at once.
    #[error("{name} can only be set per broker; specify a broker id")]
    OneBrokerOnly {
        /// The key.
        name: String,
    },
    /// Two keys contradict each other.
    #[error("{lower} ({low}) must not be greater than {upper} ({high})")]
    Conflict {
        /// The key that must be the lower one.
        lower: &'static str,
        /// Its value.
        low: i64,
        /// The key that must be the greater one.
        upper: &'static str,
        /// Its value.
        high: i64,
    },
    /// The topic needs tiered storage, which is not configured.
    #[error("remote.storage.enable requires tiered storage; set ottla.remote.url on every node")]
    NoRemoteStorage,
    /// A value of a group or a subscription breaks a rule beyond its key's type and range.
    #[error("invalid value {value} for {name}: {cause}")]
    Rule {
        /// The key.
        name: String,
        /// The value.
        value: String,
        /// The rule.
        cause: String,
    },
}

impl AlterError {
    pub(super) fn rule(name: &str, value: &str, cause: String) -> Self {
        Self::Rule { name: name.to_owned(), value: value.to_owned(), cause }
    }

    /// The error code for the client. As in Kafka, it depends on the type of the resource.
    pub const fn response_error(&self, target: Target) -> ResponseError {
        match (self, target) {
            (Self::NoValue { .. } | Self::Duplicate { .. }, _) => ResponseError::InvalidRequest,
            (Self::NotAList { .. }, _) => ResponseError::InvalidConfig,
            (_, Target::Broker | Target::ClusterDefault)
            | (
                Self::UnknownKey { .. }
                | Self::InvalidValue { reason: InvalidReason::OutOfRange { .. }, .. },
                Target::ClientMetrics,
            ) => ResponseError::InvalidRequest,
            _ => ResponseError::InvalidConfig,
        }
    }
}

/// The changes that an IncrementalAlterConfigs request makes to what is set on a target. Keys that
/// would not change are left out.
///
/// `brokers` is what topics inherit; it matters where two keys are checked against each other.
pub fn incremental(
    target: Target,
    current: &dyn Layer,
    brokers: BrokerLayers<'_>,
    alterations: &[Alteration<'_>],
) -> Result<Vec<Change>, AlterError> {
    refuse_duplicates(alterations)?;
    let mut changes = Vec::new();
    for one in alterations {
        if one.operation != Operation::Delete && one.value.is_none() {
            return Err(AlterError::NoValue { name: one.name.to_owned() });
        }
        let value = match (one.operation, one.value) {
            // A key that is unknown (any more) can still be taken away.
            (Operation::Delete, _) | (_, None) => None,
            (Operation::Set, Some(text)) => {
                known(target, one.name)?;
                Some(text.to_owned())
            }
            (operation, Some(text)) => Some(edit_list(target, current, one.name, operation, text)?),
        };
        if let Some(text) = &value {
            validate(target, one.name, text)?;
        } else if let Some(key) = definition(target.scope(), one.name)
            && current.value(one.name).is_none()
        {
            check_update_mode(target, key, one.name)?;
        }
        if value.as_deref() != current.value(one.name) {
            changes.push(Change { name: one.name.to_owned(), value });
        }
    }
    check_together(target, current, brokers, &changes)?;
    Ok(changes)
}

/// The changes that an AlterConfigs request makes: what it does not name is taken away.
pub fn replace(
    target: Target,
    current: &dyn Layer,
    brokers: BrokerLayers<'_>,
    values: &[(&str, Option<&str>)],
) -> Result<Vec<Change>, AlterError> {
    let named: BTreeSet<&str> = values.iter().map(|(name, _)| *name).collect();
    let gone = current.names().filter(|name| !named.contains(name));
    let gone = gone.map(|name| Alteration { name, operation: Operation::Delete, value: None });
    let set = values.iter().map(|(name, value)| Alteration {
        name,
        operation: Operation::Set,
        value: *value,
    });
    incremental(target, current, brokers, &set.chain(gone).collect::<Vec<_>>())
}

/// Validates the settings of a topic that is about to be created.
pub fn new_topic(
    brokers: BrokerLayers<'_>,
    values: &[(&str, Option<&str>)],
) -> Result<BTreeMap<String, String>, AlterError> {
    let changes = replace(Target::Topic, &(), brokers, values)?;
    Ok(changes.into_iter().filter_map(|one| Some((one.name, one.value?))).collect())
}

fn refuse_duplicates(alterations: &[Alteration<'_>]) -> Result<(), AlterError> {
    let mut seen = BTreeSet::new();
    for one in alterations {
        if !seen.insert(one.name) {
            return Err(AlterError::Duplicate { name: one.name.to_owned() });
        }
    }
    Ok(())
}

fn known(target: Target, name: &str) -> Result<&'static Definition, AlterError> {
    definition(target.scope(), name).ok_or_else(|| AlterError::UnknownKey {
        name: name.to_owned(),
        nearest: nearest(target.scope(), name),
    })
}

fn validate(target: Target, name: &str, text: &str) -> Result<(), AlterError> {
    let key = known(target, name)?;
    check_update_mode(target, key, name)?;
    key.parse(text).map(drop).map_err(|reason| AlterError::InvalidValue {
        name: name.to_owned(),
        value: if key.is_sensitive() { "[hidden]".to_owned() } else { text.to_owned() },
        reason,
    })
}

fn check_update_mode(target: Target, key: &Definition, name: &str) -> Result<(), AlterError> {
    match (target, key.update_mode) {
        (Target::Broker | Target::ClusterDefault, UpdateMode::ReadOnly) => {
            Err(AlterError::ReadOnly { name: name.to_owned() })
        }
        (Target::ClusterDefault, UpdateMode::PerBroker) => {
            Err(AlterError::OneBrokerOnly { name: name.to_owned() })
        }
        _ => Ok(()),
    }
}

/// Adds elements to a list, or removes them. Where the target has no value, the default of the
/// table is what is edited, as in Kafka, and not what another layer sets.
fn edit_list(
    target: Target,
    current: &dyn Layer,
    name: &str,
    operation: Operation,
    text: &str,
) -> Result<String, AlterError> {
    let key = known(target, name)?;
    let parse = |text: &str| match Value::parse(key.value_type, text) {
        Ok(Value::List(list)) => Ok(list),
        _ => Err(AlterError::NotAList { name: name.to_owned() }),
    };
    let mut list = parse(current.value(name).or(key.default).unwrap_or_default())?;
    for element in parse(text)? {
        match operation {
            Operation::Append if !list.contains(&element) => list.push(element),
            Operation::Subtract => list.retain(|one| *one != element),
            _ => {}
        }
    }
    Ok(list.join(","))
}

/// What is set on a target once changes are made.
pub(super) struct Changed<'a> {
    pub(super) before: &'a dyn Layer,
    pub(super) changes: &'a [Change],
}

impl Layer for Changed<'_> {
    fn value(&self, name: &str) -> Option<&str> {
        match self.changes.iter().find(|one| one.name == name) {
            Some(change) => change.value.as_deref(),
            None => self.before.value(name),
        }
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        let old = self.before.names().filter(|name| self.value(name).is_some());
        let new = self.changes.iter().map(|one| one.name.as_str());
        let new = new.filter(|name| self.before.value(name).is_none());
        Box::new(old.chain(new.filter(|name| self.value(name).is_some())))
    }
}

/// Checks the changed keys against the keys that they depend on. A conflict between other keys does
/// not block the change.
fn check_together(
    target: Target,
    current: &dyn Layer,
    brokers: BrokerLayers<'_>,
    changes: &[Change],
) -> Result<(), AlterError> {
    let before = match target {
        Target::Topic => return check_topic(current, brokers, changes),
        Target::Broker => BrokerLayers { broker: current, ..brokers },
        // A per-broker value would hide an invalid default.
        Target::ClusterDefault => BrokerLayers { broker: &(), cluster_default: current, ..brokers },
        Target::Group => return group_rules::check(current, brokers, changes),
        Target::ClientMetrics => return telemetry::check(changes),
    };
    // The other violations have no `AlterError`; the broker calls `check_change` for them.
    check_change(target, before, changes).into_iter().try_for_each(|violation| match violation {
        Violation::Value(error) => Err(error),
        _ => Ok(()),
    })
}

fn check_topic(
    current: &dyn Layer,
    brokers: BrokerLayers<'_>,
    changes: &[Change],
) -> Result<(), AlterError> {
    let after = Changed { before: current, changes };
    let layers = TopicLayers { topic: &after, broker: brokers };
    let is_changed = |key: &str| changes.iter().any(|one| one.name == key);
    if is_changed(REMOTE_STORAGE_ENABLE)
        && layers.find(REMOTE_STORAGE_ENABLE).value == Some(Value::Boolean(true))
        && brokers.find(REMOTE_URL).value.is_none()
    {
        return Err(AlterError::NoRemoteStorage);
    }
    if is_changed(MIN_LAG) || is_changed(MAX_LAG) {
        check_topic_lags(&TopicConfig::resolve(layers))?;
    }
    Ok(())
}

const MIN_LAG: &str = TopicConfig::NAMES.min_compaction_lag_ms;
const MAX_LAG: &str = TopicConfig::NAMES.max_compaction_lag_ms;

pub(super) fn check_topic_lags(config: &TopicConfig) -> Result<(), AlterError> {
    check_lags((MIN_LAG, config.min_compaction_lag_ms), (MAX_LAG, config.max_compaction_lag_ms))
}

/// Checks that the minimum compaction lag does not exceed the maximum. Each is a key and its value.
pub(super) fn check_lags(
    (lower, low): (&'static str, i64),
    (upper, high): (&'static str, i64),
) -> Result<(), AlterError> {
    if low <= high { Ok(()) } else { Err(AlterError::Conflict { lower, low, upper, high }) }
}
