//! The configs of topics, of brokers, and of the cluster, which are the brokers' dynamic defaults.

use std::collections::BTreeSet;

use ottla_client::{ClientError, ConfigChange, ConfigEntry, ConfigSource, Resource, WireError};
use ottla_schema::quoted;
use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};

use super::{Api, List, NOT_FOUND, Place};
use crate::{
    error::{ApiError, code},
    records::{
        call::{Call, Reply, no_content},
        failure::bad_request,
    },
};

/// A config's value. Clients also send numbers and booleans without quotes.
#[derive(Deserialize)]
#[serde(try_from = "Box<RawValue>")]
pub(super) struct Text(pub(super) String);

impl TryFrom<Box<RawValue>> for Text {
    type Error = String;

    fn try_from(json: Box<RawValue>) -> Result<Self, String> {
        match json.get().as_bytes().first() {
            Some(b'"') => serde_json::from_str(json.get()).map(Self).map_err(|e| e.to_string()),
            Some(b'{' | b'[' | b'n') => Err("a config's value must be a string".to_owned()),
            _ => Ok(Self(json.get().to_owned())),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Update {
    value: Text,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    data: Vec<Change>,
    #[serde(default, deserialize_with = "quoted::deserialize")]
    validate_only: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Change {
    name: String,
    value: Option<Text>,
    operation: Option<Operation>,
}

#[derive(Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum Operation {
    Set,
    Delete,
}

/// Otherwise one of the values would have no effect.
pub(super) fn check_unique(names: Vec<&String>) -> Result<(), ApiError> {
    let mut seen = BTreeSet::new();
    let repeated = names.into_iter().find(|name| !seen.insert(*name));
    repeated.map_or(Ok(()), |name| Err(bad_request(format!("Give the config {name} only once"))))
}

const fn source_name(source: ConfigSource) -> &'static str {
    match source {
        ConfigSource::Topic => "DYNAMIC_TOPIC_CONFIG",
        ConfigSource::Broker => "DYNAMIC_BROKER_CONFIG",
        ConfigSource::BrokerDefault => "DYNAMIC_DEFAULT_BROKER_CONFIG",
        ConfigSource::BrokerLogger => "DYNAMIC_BROKER_LOGGER_CONFIG",
        ConfigSource::File => "STATIC_BROKER_CONFIG",
        ConfigSource::Default => "DEFAULT_CONFIG",
        ConfigSource::Group | ConfigSource::ClientMetrics | ConfigSource::Unknown => "UNKNOWN",
    }
}

const fn kind(resource: &Resource) -> &'static str {
    match resource {
        Resource::Topic(_) => "KafkaTopicConfig",
        Resource::Broker(_) => "KafkaBrokerConfig",
        _ => "KafkaClusterConfig",
    }
}

impl Api {
    async fn config_resource(&self) -> Result<Resource, ApiError> {
        Ok(match (self.call.param("topic"), self.call.param("broker")) {
            (Some(topic), _) => Resource::Topic(topic.to_owned()),
            (_, Some(_)) => Resource::Broker(self.broker().await?),
            _ => Resource::BrokerDefaults,
        })
    }

    /// The configs that the path selects.
    async fn configs(&self, resource: &Resource) -> Result<Vec<Value>, ClientError> {
        let configs = self.client.describe_configs_with_synonyms(resource).await?;
        let selected = configs.iter().filter(|(config, _)| self.selects("name", &config.name));
        Ok(selected
            .map(|(config, synonyms)| self.config_json(resource, config, synonyms))
            .collect())
    }

    fn config_json(&self, of: &Resource, config: &ConfigEntry, synonyms: &[ConfigEntry]) -> Value {
        let entry = |it: &ConfigEntry| {
            let source = source_name(it.source);
            json!({ "name": it.name, "value": it.value, "source": source })
        };
        let mut members = entry(config);
        members["is_default"] = (config.source == ConfigSource::Default).into();
        members["is_read_only"] = config.read_only.into();
        members["is_sensitive"] = config.sensitive.into();
        members["synonyms"] = synonyms.iter().map(entry).collect();
        let place = match of {
            Resource::Topic(name) => {
                members["topic_name"] = name.as_str().into();
                Place::topic(name).child("configs", "config", &config.name)
            }
            Resource::Broker(id) => {
                members["broker_id"] = (*id).into();
                Place::broker(*id).child("configs", "config", &config.name)
            }
            _ => {
                members["config_type"] = "BROKER".into();
                Place::default().child("broker-configs", "broker-config", &config.name)
            }
        };
        self.resource(kind(of), &place, members)
    }

    async fn change(&self, of: &Resource, changes: &[ConfigChange], validate_only: bool) -> Reply {
        let altered = self.client.alter_configs(of, changes, validate_only).await;
        altered.map_err(|error| self.error(&error)).and_then(|()| no_content())
    }

    /// Like every list, it omits the topics that the caller may not see.
    async fn reply_configs(&self, kind: &str, resources: Vec<Resource>) -> Reply {
        use WireError::{TopicAuthorizationFailed, UnknownTopicOrPartition};
        let mut list = List::default();
        for resource in resources {
            match self.configs(&resource).await {
                Ok(configs) => list.extend(configs)?,
                Err(error) => match error.wire() {
                    Some(TopicAuthorizationFailed | UnknownTopicOrPartition) => {}
                    _ => return Err(self.error(&error)),
                },
            }
        }
        self.reply_list(kind, list)
    }
}

pub(in crate::records) async fn get(call: Call) -> Reply {
    let api = Api::new(call)?;
    let resource = api.config_resource().await?;
    let configs = api.configs(&resource).await.map_err(|error| api.error(&error))?;
    api.reply(kind(&resource), "name", configs)
}

pub(in crate::records) async fn of_all_brokers(call: Call) -> Reply {
    let api = Api::new(call)?;
    let brokers = api.cluster().await?.brokers.keys().copied().map(Resource::Broker).collect();
    api.reply_configs("KafkaBrokerConfig", brokers).await
}

pub(in crate::records) async fn of_all_topics(call: Call) -> Reply {
    let api = Api::new(call)?;
    let topics = api.topics().await?.into_iter().filter(|topic| !topic.internal);
    let topics = topics.map(|topic| Resource::Topic(topic.name.to_string())).collect();
    api.reply_configs("KafkaTopicConfig", topics).await
}

pub(in crate::records) async fn set(call: Call) -> Reply {
    let api = Api::new(call)?;
    let resource = api.config_resource().await?;
    let Update { value } = api.call.json(code::BAD_REQUEST).await?;
    let name = api.call.param("name").unwrap_or_default().to_owned();
    api.change(&resource, &[ConfigChange::Set(name, value.0)], false).await
}

pub(in crate::records) async fn reset(call: Call) -> Reply {
    let api = Api::new(call)?;
    let resource = api.config_resource().await?;
    let name = api.call.param("name").unwrap_or_default().to_owned();
    // Kafka accepts the deletion of any name, which would hide a misspelling.
    if api.configs(&resource).await.map_err(|error| api.error(&error))?.is_empty() {
        return Err(ApiError::new(NOT_FOUND, format!("There is no config {name} to reset")));
    }
    api.change(&resource, &[ConfigChange::Unset(name)], false).await
}

pub(in crate::records) async fn alter(call: Call) -> Reply {
    let api = Api::new(call)?;
    let resource = api.config_resource().await?;
    let Batch { data, validate_only } = api.call.json(code::BAD_REQUEST).await?;
    check_unique(data.iter().map(|change| &change.name).collect())?;
    let change = |Change { name, value, operation }| match (operation, value) {
        (None | Some(Operation::Set), Some(value)) => Ok(ConfigChange::Set(name, value.0)),
        (Some(Operation::Delete), None) => Ok(ConfigChange::Unset(name)),
        _ => Err(bad_request(format!("Give {name} either a value or the operation DELETE"))),
    };
    let changes = data.into_iter().map(change).collect::<Result<Vec<_>, _>>()?;
    api.change(&resource, &changes, validate_only.unwrap_or(false)).await
}
