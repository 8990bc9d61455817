//! Which brokers run a service, and the rights that follow from that.
//!
//! A broker lists each enabled service with state among the supported features of its registration.
//! No level of such a feature is ever finalized, and every release stores features that it does not
//! know.

use kafka_protocol::{messages::broker_registration_request::Feature, protocol::StrBytes};
use ottla_core::{
    config::NodeConfig,
    security::{
        Operation, Resource, ResourceType,
        acl::{Access, Decision},
    },
    service::ServiceName,
};

use super::MetadataImage;

/// `None` for a service that reserves nothing.
const fn feature_name(service: ServiceName) -> Option<&'static str> {
    match service {
        ServiceName::Registry => Some("ottla.service.registry"),
        ServiceName::Console | ServiceName::Links => None,
    }
}

/// The features with which a broker registers its enabled services.
pub fn service_features(config: &NodeConfig) -> impl Iterator<Item = Feature> + use<> {
    let enabled = config.registry_listener().map(|_| ServiceName::Registry);
    enabled.and_then(feature_name).into_iter().map(|name| {
        Feature::default().with_name(StrBytes::from_static_str(name)).with_max_supported_version(1)
    })
}

impl MetadataImage {
    /// Whether only a service and superusers may use `resource`. A state topic is reserved while a
    /// registered broker, fenced or not, has the service enabled. Before that it may belong to
    /// another product or be the target of a mirror.
    pub fn belongs_to_service(&self, resource: Resource<'_>) -> bool {
        ServiceName::user_of(resource).and_then(feature_name).is_some_and(|name| {
            let mut features = self.brokers().flat_map(|broker| &broker.features);
            resource.kind != ResourceType::Topic || features.any(|feature| feature.name == name)
        })
    }

    /// Decides whether the caller of `access` may perform `operation` on `resource`.
    pub fn decide<'r>(
        &self,
        access: &mut Access<'_, 'r>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Decision<'r> {
        if self.belongs_to_service(resource) {
            access.decide_reserved(operation, resource)
        } else {
            access.decide(operation, resource)
        }
    }

    /// Whether [`Self::decide`] allows it, which is cheaper without the reason.
    pub fn allows(
        &self,
        access: &mut Access<'_, '_>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool {
        if self.belongs_to_service(resource) {
            access.decide_reserved(operation, resource).is_allowed()
        } else {
            access.allows(operation, resource)
        }
    }

    /// The decision that lets the masked right stand in for `operation` on `resource`, if there is
    /// one. It applies only to a masked caller.
    pub fn masked_grant<'r>(
        &self,
        access: &mut Access<'_, 'r>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Option<Decision<'r>> {
        let topic = resource.masked_topic_for(operation)?;
        let is_excluded = self.belongs_to_service(Resource::topic(topic))
            || access.decide(operation, resource).is_denied_by_acl();
        Some(access.decide_masked(topic)).filter(|it| it.is_allowed() && !is_excluded)
    }
}
