//! The configs of a topic, with each key's definition.

use std::{collections::BTreeMap, time::Duration};

use axum::Json;
use ottla_client::{ConfigChange, ConfigEntry, Resource};
use ottla_core::config::{
    Definition, Scope, Validator, ValueType, convert_units, definition, definitions,
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{changes::Changed, metadata::check_name};
use crate::{
    ApiError,
    call::{Call, Input, Segment, confirm},
};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The keys in one request.
const KEYS_MAX: usize = 256;
/// The keys whose change can delete records.
const DELETES_RECORDS: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];

#[derive(Debug, Default, Serialize)]
struct Key {
    name: String,
    #[serde(rename = "type")]
    value_type: Option<String>,
    default: Option<&'static str>,
    /// The valid values, if they are few.
    choices: &'static [&'static str],
    explanation: String,
}

impl Key {
    fn new(definition: &Definition) -> Self {
        let choices: &[&str] = match definition.validator {
            Validator::OneOf(choices) => choices,
            _ if definition.value_type == ValueType::Boolean => &["true", "false"],
            _ => &[],
        };
        Self {
            name: definition.name.to_owned(),
            value_type: Some(definition.value_type.to_string()),
            default: definition.default,
            choices,
            explanation: definition.explanation(),
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Keys {
    keys: Vec<Key>,
}

pub(super) async fn keys(_: Call) -> Result<Json<Keys>, ApiError> {
    let listed = definitions(Scope::Topic).filter(|definition| !definition.internal);
    Ok(Json(Keys { keys: listed.map(Key::new).collect() }))
}

#[derive(Debug, Serialize)]
struct Config {
    #[serde(flatten)]
    key: Key,
    value: Option<String>,
    source: &'static str,
    read_only: bool,
}

impl From<ConfigEntry> for Config {
    fn from(entry: ConfigEntry) -> Self {
        let key = match definition(Scope::Topic, &entry.name) {
            Some(definition) => Key::new(definition),
            // A broker of a later release described it.
            None => Key {
                name: entry.name,
                explanation: entry.documentation.unwrap_or_default(),
                ..Key::default()
            },
        };
        Self { key, value: entry.value, source: entry.source.name(), read_only: entry.read_only }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Configs {
    configs: Vec<Config>,
}

pub(super) async fn list(
    call: Call,
    Segment(topic): Segment<String>,
) -> Result<Json<Configs>, ApiError> {
    check_name(&topic)?;
    let (client, resource) = (call.client()?, Resource::Topic(topic));
    let Ok(entries) = timeout(TIMEOUT, client.describe_configs(&resource, None, true)).await else {
        // The next request goes to another broker.
        client.invalidate();
        return Err(ApiError::unavailable("no broker returned the configs in time: try again"));
    };
    let mut configs: Vec<_> = entries?.into_iter().map(Config::from).collect();
    configs.sort_by(|a, b| a.key.name.cmp(&b.key.name));
    Ok(Json(Configs { configs }))
}

fn check_count(keys: usize) -> Result<(), ApiError> {
    if keys <= KEYS_MAX {
        return Ok(());
    }
    Err(ApiError::bad_request(format!("a request may have at most {KEYS_MAX} configs")))
}

/// Converts values with a unit, such as `7d`, to the plain numbers that brokers expect.
pub(super) fn without_units(
    configs: BTreeMap<String, String>,
) -> Result<Vec<(String, String)>, ApiError> {
    check_count(configs.len())?;
    let converted = configs.into_iter().map(|(key, value)| match convert_units(&key, &value) {
        Ok(value) => Ok((key, value)),
        Err(error) => Err(ApiError::bad_request(format!("{key} {error}"))),
    });
    converted.collect()
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Changes {
    set: BTreeMap<String, String>,
    reset: Vec<String>,
    confirm: Option<String>,
}

pub(super) async fn change(
    call: Call,
    Segment(name): Segment<String>,
    Input(Changes { set, reset, confirm: confirmation }): Input<Changes>,
) -> Result<Json<Changed>, ApiError> {
    check_name(&name)?;
    check_count(set.len() + reset.len())?;
    if set.keys().chain(&reset).any(|key| DELETES_RECORDS.contains(&key.as_str())) {
        confirm(&name, confirmation.as_deref())?;
    }
    let set = without_units(set)?.into_iter().map(|(key, value)| ConfigChange::Set(key, value));
    let changes: Vec<_> = set.chain(reset.into_iter().map(ConfigChange::Unset)).collect();
    if changes.is_empty() {
        return Err(ApiError::bad_request("nothing to change: add a key to `set` or `reset`"));
    }
    call.client()?.alter_configs(&Resource::Topic(name.clone()), &changes, false).await?;
    Ok(Json(Changed { name }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_converted_and_a_wrong_one_names_its_key() {
        let convert = |value: &str| without_units([("retention.ms".into(), value.into())].into());
        assert_eq!(convert("7d").unwrap()[0].1, "604800000");
        assert!(convert("1GiB").unwrap_err().to_string().starts_with("retention.ms must be"));
    }
}
