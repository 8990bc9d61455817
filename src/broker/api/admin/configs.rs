//! DescribeConfigs and ListConfigResources.
//!
//! Settings come from the image and the node's file, and [`ottla_core::config`] describes them.
//!
//! References: KIP-133, KIP-226 (sources, synonyms), KIP-569 (types and documentation), KIP-1142
//! (listing).

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    DescribeConfigsRequest, DescribeConfigsResponse, ListConfigResourcesRequest,
    ListConfigResourcesResponse,
    describe_configs_request::DescribeConfigsResource,
    describe_configs_response::{
        DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
    },
    list_config_resources_response::ConfigResource as Listed,
};
use ottla_controller::replica_defaults;
use ottla_core::{
    base::NodeId,
    config::{self, BrokerLayers, Entry, NodeConfig, TopicLayers},
    protocol::ResponseError,
    security::{Operation, masking::VISIBLE_FIELDS},
};
use ottla_metadata::{ConfigResource, ConfigResourceType, MetadataImage};

use super::{discovery::unknown_topic, loggers, relay};
use crate::{
    each_once,
    pipeline::{error::WireError, request::RequestContext},
    security::access::configured,
};

/// Groups and subscriptions to metrics that one request may ask for. Each name there could be has a
/// configuration, which is a thousand times as long.
const ANY_NAME_MAX: usize = 10_000;

/// DescribeConfigs 1–4.
pub(crate) async fn describe_configs(
    context: &RequestContext,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let image = context.image();
    let shown =
        Shown { synonyms: request.include_synonyms, documentation: request.include_documentation };
    let key = |one: &DescribeConfigsResource| (one.resource_type, one.resource_name.clone());
    let mut any_name = 0;
    let mut relayed = Vec::new();
    let results = each_once(request.resources, key).enumerate().map(|(index, resource)| {
        if let Some(node) = named_node(&resource).filter(|node| relay::is_relayed(context, *node)) {
            relayed.push((index, node, resource));
            return DescribeConfigsResult::default();
        }
        let kind = ConfigResourceType::from_wire(resource.resource_type);
        let is_any_name =
            matches!(kind, Some(ConfigResourceType::Group | ConfigResourceType::ClientMetrics));
        any_name += usize::from(is_any_name);
        let configs = if is_any_name && any_name > ANY_NAME_MAX {
            let message = "Too many resources in one request; describe fewer at a time";
            Err(WireError::new(ResponseError::InvalidRequest, message))
        } else if kind == Some(ConfigResourceType::BrokerLogger) {
            loggers::describe(context, &resource.resource_name)
        } else {
            entries(&image, &context.node, &resource).map(|mut entries| {
                let is_masked = context.caller.is_masked && {
                    let owner = configured(resource.resource_type, &resource.resource_name);
                    !context.may_unmasked(Operation::DescribeConfigs, owner)
                };
                entries.retain(|entry| !is_masked || entry.name == VISIBLE_FIELDS);
                shown.entries(entries)
            })
        };
        result(resource, configs)
    });
    let mut results: Vec<_> = results.collect();
    for (index, node, resource) in relayed {
        results[index] = Box::pin(describe_controller(context, node, resource, shown)).await;
    }
    DescribeConfigsResponse::default().with_results(results)
}

/// The node of a broker or logger resource. Only one spelling counts, which bounds the relays.
fn named_node(resource: &DescribeConfigsResource) -> Option<NodeId> {
    use ConfigResourceType::{Broker, BrokerLogger};
    let kind = ConfigResourceType::from_wire(resource.resource_type);
    let name = resource.resource_name.as_str();
    let id: u32 = name.parse().ok()?;
    (matches!(kind, Some(Broker | BrokerLogger)) && id.to_string() == name).then_some(NodeId(id))
}

// Differs from Kafka, whose tools connect to a controller for its configs.
async fn describe_controller(
    context: &RequestContext,
    node: NodeId,
    resource: DescribeConfigsResource,
    shown: Shown,
) -> DescribeConfigsResult {
    let request = DescribeConfigsRequest::default()
        .with_resources(vec![resource.clone()])
        .with_include_synonyms(shown.synonyms)
        .with_include_documentation(shown.documentation);
    let relayed = relay::call(context, node, request).await.and_then(|mut response| {
        response.results.pop().ok_or_else(|| ResponseError::UnknownServerError.into())
    });
    relayed.unwrap_or_else(|error| result(resource, Err(error)))
}

/// ListConfigResources 0–1. Version 0 lists only client metrics subscriptions.
pub(crate) async fn list_resources(
    context: &RequestContext,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    use ConfigResourceType::{Broker, BrokerLogger, ClientMetrics, Group, Topic};
    let response = ListConfigResourcesResponse::default();
    let kinds: Option<BTreeSet<_>> = match request.resource_types.as_slice() {
        [] if context.version == 0 => Some([ClientMetrics].into()),
        [] => Some([Topic, Broker, BrokerLogger, ClientMetrics, Group].into()),
        types => types.iter().copied().map(ConfigResourceType::from_wire).collect(),
    };
    let Some(kinds) = kinds else {
        return response.with_error_code(ResponseError::UnsupportedVersion.code());
    };
    let (image, mut listed) = (context.image(), Vec::new());
    for kind in kinds {
        let entry = |name: String| {
            Listed::default().with_resource_type(kind.wire()).with_resource_name(name.into())
        };
        match kind {
            Topic => listed.extend(image.topics().map(|topic| entry(topic.name.to_string()))),
            Broker | BrokerLogger => {
                let brokers = image.brokers();
                let reachable = brokers.filter(|one| one.endpoint(context.listener()).is_some());
                listed.extend(reachable.map(|broker| entry(broker.id.to_string())));
            }
            ClientMetrics | Group => {
                listed.extend(image.configs_of(kind).map(|(name, _)| entry(name.to_string())));
            }
        }
    }
    response.with_config_resources(listed)
}

/// Every key of a resource whose configs are stored in the metadata.
fn entries(
    image: &MetadataImage,
    node: &NodeConfig,
    resource: &DescribeConfigsResource,
) -> Result<Vec<Entry>, WireError> {
    let name = resource.resource_name.as_str();
    let invalid = |message: String| Err(WireError::new(ResponseError::InvalidRequest, message));
    let kind = ConfigResourceType::from_wire(resource.resource_type);
    let own = |kind| image.config_map(&ConfigResource { kind, name: name.into() });
    let broker = image.config_map(&ConfigResource::broker(node.node_id));
    let cluster_default = image.config_map(&ConfigResource::all_brokers());
    let layers = node.layers(&broker, &cluster_default);
    Ok(match kind {
        Some(ConfigResourceType::Topic) => {
            if image.topic_by_name(name).is_none() {
                return Err(unknown_topic(name).into());
            }
            let topic = own(ConfigResourceType::Topic);
            // A broker's own entry shows its file as it is, so that the doctor finds a difference.
            let file = image.effective_file(node.node_id, &node.settings);
            let broker = BrokerLayers { file: &file, ..layers };
            let mut entries = config::describe_topic(TopicLayers { topic: &topic, broker });
            replica_defaults::describe_topic(image, name, &mut entries);
            entries
        }
        Some(ConfigResourceType::Broker) if name.is_empty() => {
            config::describe_cluster_default(&cluster_default)
        }
        Some(ConfigResourceType::Broker) => {
            if name.parse() != Ok(node.node_id.0) {
                let id = node.node_id;
                return invalid(format!(
                    "This node can describe only broker {id} and the cluster-wide default (an \
                     empty name), not '{name}': send the request to that broker"
                ));
            }
            let mut entries = config::describe_broker(layers);
            replica_defaults::describe_broker(image, &mut entries);
            entries
        }
        Some(kind @ (ConfigResourceType::Group | ConfigResourceType::ClientMetrics)) => {
            if name.is_empty() {
                return invalid("The name of the resource must not be empty".to_owned());
            }
            match kind {
                ConfigResourceType::Group => config::describe_group(&own(kind), layers),
                _ => config::describe_client_metrics(&own(kind)),
            }
        }
        Some(ConfigResourceType::BrokerLogger) | None => {
            return invalid(format!("Unsupported resource type {}", resource.resource_type));
        }
    })
}

/// The result for one resource, with only the requested keys.
fn result(
    resource: DescribeConfigsResource,
    configs: Result<Vec<DescribeConfigsResourceResult>, WireError>,
) -> DescribeConfigsResult {
    let result = DescribeConfigsResult::default()
        .with_error_message(None)
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name);
    match configs {
        Ok(mut configs) => {
            if let Some(keys) = resource.configuration_keys.filter(|keys| !keys.is_empty()) {
                let keys: BTreeSet<_> =
                    keys.iter().map(|key| config::canonical_name(key)).collect();
                configs.retain(|one| keys.contains(one.name.as_str()));
                configs.shrink_to_fit();
            }
            result.with_configs(configs)
        }
        Err(error) => result
            .with_error_code(error.code.code())
            .with_error_message(error.message.map(Into::into)),
    }
}

/// What a request wants to see of each key.
#[derive(Debug, Clone, Copy)]
struct Shown {
    synonyms: bool,
    documentation: bool,
}

impl Shown {
    fn entries(self, entries: Vec<Entry>) -> Vec<DescribeConfigsResourceResult> {
        entries.into_iter().map(|entry| self.entry(entry)).collect()
    }

    fn entry(self, entry: Entry) -> DescribeConfigsResourceResult {
        let synonyms = entry.synonyms.into_iter().filter(|_| self.synonyms).map(|synonym| {
            DescribeConfigsSynonym::default()
                .with_name(synonym.name.into())
                .with_value(synonym.value.map(Into::into))
                .with_source(synonym.source.wire())
        });
        DescribeConfigsResourceResult::default()
            .with_name(entry.name.into())
            .with_value(entry.value.map(Into::into))
            .with_read_only(entry.is_read_only)
            .with_config_source(entry.source.wire())
            .with_is_sensitive(entry.is_sensitive)
            .with_synonyms(synonyms.collect())
            .with_config_type(entry.value_type.wire())
            .with_documentation(self.documentation.then(|| entry.documentation.into()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kafka_protocol::messages::{ApiKey, ResponseKind};
    use ottla_core::{base::TopicId, protocol::api};
    use ottla_metadata::{
        Batch, Record,
        records::{ConfigRecord, TopicRecord},
    };

    use super::*;

    fn node() -> NodeConfig {
        let settings = [
            ("node.id", "1"),
            ("log.dirs", "/tmp/ottla"),
            ("listeners", "PLAINTEXT://127.0.0.1:9092"),
            ("log.retention.hours", "5"),
        ];
        let settings: BTreeMap<String, String> =
            settings.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        NodeConfig::from_settings(settings).unwrap()
    }

    fn image() -> MetadataImage {
        let topic = TopicRecord {
            name: "orders".to_owned(),
            topic_id: TopicId(uuid::Uuid::from_u128(7)).into(),
        };
        let config =
            |kind: ConfigResourceType, resource: &str, name: &str, value: &str| -> Record {
                ConfigRecord {
                    resource_type: i32::from(kind.wire()),
                    resource_name: resource.to_owned(),
                    name: name.to_owned(),
                    value: Some(value.to_owned()),
                }
                .into()
            };
        let records = vec![
            topic.into(),
            config(ConfigResourceType::Topic, "orders", "cleanup.policy", "compact"),
            config(ConfigResourceType::Broker, "", "message.max.bytes", "2000000"),
        ];
        MetadataImage::default().apply(1, &Batch::new(records)).0
    }

    fn describe(kind: i8, name: &str, keys: Option<&[&str]>) -> DescribeConfigsResult {
        let keys = keys.map(|keys| keys.iter().map(|k| (*k).to_owned().into()).collect());
        let resource = DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(name.to_owned().into())
            .with_configuration_keys(keys);
        let entries = entries(&image(), &node(), &resource);
        let shown = Shown { synonyms: true, documentation: true };
        result(resource, entries.map(|entries| shown.entries(entries)))
    }

    #[test]
    fn a_topic_shows_every_key_with_its_source_and_synonyms() {
        let all = describe(2, "orders", None);
        assert_eq!(all.error_code, 0);
        let key = |name: &str| all.configs.iter().find(|c| c.name.as_str() == name).unwrap();
        assert_eq!(key("cleanup.policy").value.as_deref(), Some("compact"));
        assert_eq!(key("cleanup.policy").config_source, 1);
        assert_eq!(key("max.message.bytes").value.as_deref(), Some("2000000"));
        assert_eq!(key("max.message.bytes").config_source, 3);
        assert_eq!(key("retention.ms").value.as_deref(), Some("18000000"));
        assert_eq!(key("retention.ms").synonyms[0].name.as_str(), "log.retention.hours");
        for entry in &all.configs {
            assert!(entry.documentation.as_ref().is_some_and(|text| !text.is_empty()), "{entry:?}");
            assert_ne!(entry.config_type, 0, "{entry:?}");
        }
        assert!(all.configs.len() > 25);
    }

    #[test]
    fn only_the_keys_asked_for_are_shown() {
        let names = |result: &DescribeConfigsResult| -> Vec<String> {
            result.configs.iter().map(|c| c.name.to_string()).collect()
        };
        assert_eq!(names(&describe(2, "orders", Some(&["retention.ms", "no"]))), ["retention.ms"]);
        assert!(names(&describe(2, "orders", Some(&[]))).len() > 25);
        assert_eq!(names(&describe(4, "", None)), ["message.max.bytes"]);
        assert!(names(&describe(4, "1", None)).len() > 100);
        let by_alias = describe(4, "1", Some(&["ottla.cluster.suspicion.timeout.ms"]));
        assert_eq!(names(&by_alias), ["ottla.cluster.failure.detector.timeout.ms"]);
    }

    #[test]
    fn resources_that_cannot_be_described_say_why() {
        let code = |kind, name| describe(kind, name, None).error_code;
        assert_eq!(code(2, "none"), ResponseError::UnknownTopicOrPartition.code());
        assert_eq!(code(2, "a b"), ResponseError::InvalidTopicException.code());
        for (kind, name) in [(4, "2"), (4, "x"), (16, ""), (32, ""), (3, "1")] {
            let result = describe(kind, name, None);
            assert_eq!(result.error_code, ResponseError::InvalidRequest.code(), "{kind} {name}");
            assert!(result.error_message.is_some());
        }
    }

    #[test]
    fn every_version_encodes() {
        let results = vec![describe(2, "orders", None), describe(4, "1", None)];
        let response = DescribeConfigsResponse::default().with_results(results);
        for version in 1..=4 {
            let response = ResponseKind::DescribeConfigs(response.clone());
            api::encode_response(ApiKey::DescribeConfigs, version, 1, &response).unwrap();
        }
    }
}
