//! The rights of a service that acts for itself. They depend on neither ACLs nor an authorizer.

use kafka_protocol::messages::ApiKey;
use ottla_core::{
    protocol::Key,
    security::{Operation, Resource, ResourceType},
    service::ServiceName,
};

/// Whether `service` may perform `operation` on `resource` in a request of the API `key`.
pub(crate) fn service_may(
    service: ServiceName,
    key: Key,
    operation: Operation,
    resource: Resource<'_>,
) -> bool {
    use Operation::{Create, Describe, DescribeConfigs, Read, Write};
    if service == ServiceName::Links {
        return links_may(key, operation, resource);
    }
    ServiceName::user_of(resource) == Some(service)
        && matches!(operation, Create | Describe | DescribeConfigs | Read | Write)
}

/// The rights are per API, because the Read that OffsetCommit needs would also allow Fetch and
/// JoinGroup. The handlers that change offsets further limit them to read-only mirror partitions.
fn links_may(key: Key, operation: Operation, resource: Resource<'_>) -> bool {
    use ResourceType::{Cluster, Group, Topic};
    let Key::Codec(key) = key else { return false };
    let is_reserved_group = resource.kind == Group && ServiceName::user_of(resource).is_some();
    let needed = match key {
        ApiKey::Metadata
        | ApiKey::ListOffsets
        | ApiKey::FindCoordinator
        | ApiKey::ListGroups
        | ApiKey::DescribeGroups
        | ApiKey::ConsumerGroupDescribe
        | ApiKey::OffsetFetch
        | ApiKey::DescribeShareGroupOffsets
        | ApiKey::DescribeAcls => Operation::Describe,
        ApiKey::DescribeConfigs => Operation::DescribeConfigs,
        ApiKey::OffsetCommit | ApiKey::AlterShareGroupOffsets if !is_reserved_group => {
            Operation::Read
        }
        _ => return false,
    };
    operation == needed && matches!(resource.kind, Cluster | Group | Topic)
}

#[cfg(test)]
mod tests {
    use Operation::{Alter, Create, Delete, Describe, Read, Write};

    use super::*;

    #[test]
    fn a_service_may_use_only_its_own_resources_and_delete_none() {
        let may = |operation, resource| {
            service_may(ServiceName::Registry, Key::Codec(ApiKey::Metadata), operation, resource)
        };
        assert!(may(Write, Resource::topic("_schemas")));
        assert!(may(Read, Resource::group("_ottla-registry")));
        assert!(!may(Delete, Resource::topic("_schemas")));
        assert!(!may(Read, Resource::topic("_ottla-registry")));
        assert!(!may(Describe, Resource::CLUSTER));
    }

    #[test]
    fn the_console_has_no_rights_of_its_own() {
        let (console, key) = (ServiceName::Console, Key::Codec(ApiKey::Metadata));
        for resource in [
            Resource::topic("_schemas"),
            Resource::topic(console.state_topic()),
            Resource::group(console.coordination_id()),
            Resource::CLUSTER,
        ] {
            assert!(!service_may(console, key, Describe, resource), "{resource}");
        }
    }

    #[test]
    fn links_may_describe_and_commit_offsets_but_neither_read_nor_write_records() {
        let (topic, group) = (Resource::topic("orders"), Resource::group("billing"));
        for (key, operation, resource, expected) in [
            (ApiKey::Metadata, Describe, topic, true),
            (ApiKey::ListOffsets, Describe, Resource::topic("_schemas"), true),
            (ApiKey::OffsetFetch, Describe, group, true),
            (ApiKey::DescribeAcls, Describe, Resource::CLUSTER, true),
            (ApiKey::DescribeConfigs, Operation::DescribeConfigs, topic, true),
            (ApiKey::OffsetCommit, Read, group, true),
            (ApiKey::OffsetCommit, Read, topic, true),
            (ApiKey::OffsetCommit, Read, Resource::group("_ottla-registry"), false),
            (ApiKey::DescribeShareGroupOffsets, Describe, group, true),
            (ApiKey::AlterShareGroupOffsets, Read, group, true),
            (ApiKey::ShareFetch, Read, group, false),
            (ApiKey::Metadata, Create, topic, false),
            (ApiKey::FindCoordinator, Describe, Resource::transactional_id("a"), false),
            (ApiKey::Fetch, Read, topic, false),
            (ApiKey::Produce, Write, topic, false),
            (ApiKey::JoinGroup, Read, group, false),
            (ApiKey::CreateAcls, Alter, Resource::CLUSTER, false),
            (ApiKey::DescribeQuorum, Describe, Resource::CLUSTER, false),
        ] {
            let may = service_may(ServiceName::Links, Key::Codec(key), operation, resource);
            assert_eq!(may, expected, "{key:?} {resource}");
        }
    }
}
