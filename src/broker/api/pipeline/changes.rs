//! What each API changes, as the audit log describes it.
//!
//! A description never has a sensitive config value, a salt, a salted password or an HMAC.

use std::{collections::BTreeMap, fmt::Display, sync::Arc};

use kafka_protocol::messages::{alter_client_quotas_request::OpData, *};
use ottla_access::audit::{quoted, resource_name};
use ottla_core::{
    base::{DirectoryId, TopicId},
    config::{self, Scope},
    protocol::{ResponseError, StrBytes, generated, operator, pins},
    security::{
        CLUSTER_NAME, Operation,
        acl::{PatternType, Permission, ResourceType, WireAcl},
        scram::ScramHash,
    },
};
use ottla_metadata::ConfigResourceType;
use ottla_observability::logger_level;
use uuid::Uuid;

use super::{
    audit::{Audited, Changes},
    request::RequestContext,
};
use crate::security::tokens;

/// Implements [`Audited`] for APIs that make no admin change.
macro_rules! not_changes {
    ($($request:ty),* $(,)?) => {$(
        impl Audited for $request {
            fn is_change(&self) -> bool {
                false
            }

            fn describe(&self, _: &Self::Response, _: &Changes<'_>) {}
        }
    )*};
}

// Reads. Metadata and FindCoordinator can create a topic, which `auto_create::create` records.
not_changes!(
    generated::ApiVersionsRequest,
    ConsumerGroupDescribeRequest,
    DescribeAclsRequest,
    DescribeClientQuotasRequest,
    DescribeClusterRequest,
    DescribeConfigsRequest,
    DescribeDelegationTokenRequest,
    DescribeGroupsRequest,
    DescribeLogDirsRequest,
    DescribeProducersRequest,
    DescribeQuorumRequest,
    DescribeTopicPartitionsRequest,
    DescribeTransactionsRequest,
    DescribeUserScramCredentialsRequest,
    FindCoordinatorRequest,
    ListConfigResourcesRequest,
    ListGroupsRequest,
    ListOffsetsRequest,
    ListPartitionReassignmentsRequest,
    ListTransactionsRequest,
    MetadataRequest,
    OffsetFetchRequest,
    OffsetForLeaderEpochRequest,
    ReadShareGroupStateRequest,
    ShareGroupDescribeRequest,
    generated::DescribeShareGroupOffsetsRequest,
    generated::ReadShareGroupStateSummaryRequest,
    generated::StreamsGroupDescribeRequest,
);

// The regular traffic of clients. Logins have events of their own.
not_changes!(
    AddOffsetsToTxnRequest,
    AddPartitionsToTxnRequest,
    EndTxnRequest,
    ConsumerGroupHeartbeatRequest,
    GetTelemetrySubscriptionsRequest,
    HeartbeatRequest,
    InitProducerIdRequest,
    JoinGroupRequest,
    OffsetCommitRequest,
    PushTelemetryRequest,
    SaslAuthenticateRequest,
    SaslHandshakeRequest,
    ShareGroupHeartbeatRequest,
    SyncGroupRequest,
    generated::ShareAcknowledgeRequest,
    generated::ShareFetchRequest,
    generated::StreamsGroupHeartbeatRequest,
    generated::StreamsGroupTopologyDescriptionUpdateRequest,
    generated::TxnOffsetCommitRequest,
);

/// Implements [`Audited`] from a closure-like body. A request is a change unless it meets the
/// optional condition.
macro_rules! changes {
    ($($kind:ty => |$request:ident, $response:ident, $changes:ident| $(unless ($condition:expr))? { $($body:tt)* })*) => {$(
        impl Audited for $kind {
            fn is_change(&self) -> bool {
                $(
                    let $request = self;
                    if $condition {
                        return false;
                    }
                )?
                true
            }

            fn describe(&self, $response: &Self::Response, $changes: &Changes<'_>) {
                let $request = self;
                $($body)*
            }
        }
    )*};
}

/// The error codes of a response by resource.
struct Codes<K> {
    top_level: i16,
    by_resource: BTreeMap<K, i16>,
}

impl<K: Ord> Codes<K> {
    /// If a resource has several results, a success counts.
    fn new(top_level: i16, results: impl IntoIterator<Item = (K, i16)>) -> Self {
        let mut by_resource = BTreeMap::new();
        for (key, code) in results {
            let known = by_resource.entry(key).or_insert(code);
            if code == 0 {
                *known = 0;
            }
        }
        Self { top_level, by_resource }
    }

    fn of(&self, key: &K) -> Option<i16> {
        if self.top_level == 0 { self.by_resource.get(key).copied() } else { Some(self.top_level) }
    }
}

fn topic(name: &str) -> String {
    resource_name("topic", name)
}

/// Nodes do not use the share state APIs with each other, so a caller is an administrator.
fn add_share_state(
    changes: &Changes<'_>,
    name: &str,
    partitions: impl Iterator<Item = (Uuid, i32)>,
    codes: &Codes<(Uuid, i32)>,
) {
    for (id, index) in partitions {
        let items = [item("topic_id", TopicId(id)), item("partition", index)];
        changes.add(&group(name), codes.of(&(id, index)), items);
    }
}

fn group(name: &str) -> String {
    resource_name("group", name)
}

fn broker(id: i32) -> String {
    format!("broker:{id}")
}

fn item(name: &str, value: impl Display) -> String {
    format!("{name}={value}")
}

fn replicas(ids: &[BrokerId]) -> String {
    let ids: Vec<_> = ids.iter().map(|id| id.0.to_string()).collect();
    format!("[{}]", ids.join(" "))
}

/// `KEY=VALUE`. The value of an unknown key is hidden too, because the key may be a misspelled
/// password key. Loggers have no scope.
fn setting(scope: Option<Scope>, name: &str, value: Option<&StrBytes>) -> String {
    let key = scope.and_then(|scope| config::definition(scope, name));
    let value = match value {
        None => "<null>".to_owned(),
        Some(value) if key.is_some_and(|key| !key.is_sensitive()) => quoted(value),
        Some(level) if scope.is_none() && logger_level(level).is_some() => quoted(level),
        Some(_) => "<hidden>".to_owned(),
    };
    item(&quoted(name), value)
}

/// The name and the key scope of a config resource.
fn config_resource(resource_type: i8, name: &str) -> (String, Option<Scope>) {
    let (kind, scope) = match ConfigResourceType::from_wire(resource_type) {
        Some(ConfigResourceType::Topic) => ("topic", Some(Scope::Topic)),
        Some(ConfigResourceType::Broker) if name.is_empty() => {
            return ("broker:<default>".to_owned(), Some(Scope::Broker));
        }
        Some(ConfigResourceType::Broker) => ("broker", Some(Scope::Broker)),
        Some(ConfigResourceType::Group) => ("group", Some(Scope::Group)),
        Some(ConfigResourceType::ClientMetrics) => ("client_metrics", Some(Scope::ClientMetrics)),
        Some(ConfigResourceType::BrokerLogger) => ("broker_logger", None),
        None => ("unknown", None),
    };
    (resource_name(kind, name), scope)
}

// Topics and configs.
changes! {
    CreateTopicsRequest => |request, response, changes| unless (request.validate_only) {
        let results: BTreeMap<_, _> = response.topics.iter().map(|one| (&one.name, one)).collect();
        for wanted in &request.topics {
            let result = results.get(&wanted.name);
            // The response has the defaults that applied, if the caller may see them.
            let created = result.filter(|result| result.num_partitions > 0);
            let (partitions, factor) = created.map_or(
                (wanted.num_partitions, wanted.replication_factor),
                |created| (created.num_partitions, created.replication_factor),
            );
            let sizes = [item("partitions", partitions), item("replication_factor", factor)];
            let assignments = wanted.assignments.iter().map(|one| {
                item(&format!("replicas[{}]", one.partition_index), replicas(&one.broker_ids))
            });
            let configs = wanted.configs.iter();
            let configs = configs.map(|one| setting(Some(Scope::Topic), &one.name, one.value.as_ref()));
            let items = sizes.into_iter().chain(configs).chain(assignments);
            changes.add(&topic(&wanted.name), result.map(|result| result.error_code), items);
        }
    }
    DeleteTopicsRequest => |request, response, changes| {
        let add = |name: Option<&TopicName>, id: Uuid, code| {
            let id = (!id.is_nil()).then(|| item("id", TopicId(id)));
            changes.add(&topic(name.map_or("", |name| name.as_str())), code, id);
        };
        // Only the response has the name of a topic that is deleted by ID.
        for result in &response.responses {
            add(result.name.as_ref(), result.topic_id, Some(result.error_code));
        }
        if !changes.has_response() {
            request.topics.iter().for_each(|one| add(one.name.as_ref(), one.topic_id, None));
            request.topic_names.iter().for_each(|name| add(Some(name), Uuid::nil(), None));
        }
    }
    CreatePartitionsRequest => |request, response, changes| unless (request.validate_only) {
        let codes = Codes::new(0, response.results.iter().map(|one| (&one.name, one.error_code)));
        for wanted in &request.topics {
            let assignments = wanted.assignments.iter().flatten();
            let assignments = assignments.map(|one| item("replicas", replicas(&one.broker_ids)));
            let items = [item("partitions", wanted.count)].into_iter().chain(assignments);
            changes.add(&topic(&wanted.name), codes.of(&&wanted.name), items);
        }
    }
    DeleteRecordsRequest => |request, response, changes| {
        for (at, wanted) in request.topics.iter().enumerate() {
            let results = response.topics.get(at).map_or(&[][..], |topic| &topic.partitions);
            for (at, partition) in wanted.partitions.iter().enumerate() {
                let result = results.get(at);
                let start = result.map(|result| result.low_watermark).filter(|start| *start >= 0);
                let items = [
                    Some(item("partition", partition.partition_index)),
                    Some(item("before_offset", partition.offset)),
                    start.map(|start| item("low_watermark", start)),
                ];
                let code = result.map(|result| result.error_code);
                changes.add(&topic(&wanted.name), code, items.into_iter().flatten());
            }
        }
    }
    generated::WriteTxnMarkersRequest => |request, response, changes| {
        let mut codes = BTreeMap::new();
        for marker in &response.markers {
            for result in &marker.topics {
                for one in &result.partitions {
                    let key = (marker.producer_id.0, &result.name, one.partition_index);
                    codes.insert(key, one.error_code);
                }
            }
        }
        for marker in &request.markers {
            for wanted in &marker.topics {
                for index in &wanted.partition_indexes {
                    let items = [
                        item("partition", index),
                        item("producer_id", marker.producer_id.0),
                        item("producer_epoch", marker.producer_epoch),
                        item("marker", if marker.transaction_result { "commit" } else { "abort" }),
                    ];
                    let code = codes.get(&(marker.producer_id.0, &wanted.name, *index)).copied();
                    changes.add(&topic(&wanted.name), code, items);
                }
            }
        }
    }
    AlterConfigsRequest => |request, response, changes| unless (request.validate_only) {
        for (at, wanted) in request.resources.iter().enumerate() {
            let (resource, scope) = config_resource(wanted.resource_type, &wanted.resource_name);
            let configs = wanted.configs.iter();
            let configs = configs.map(|one| setting(scope, &one.name, one.value.as_ref()));
            let code = response.responses.get(at).map(|result| result.error_code);
            changes.add(&resource, code, ["replace all".to_owned()].into_iter().chain(configs));
        }
    }
    IncrementalAlterConfigsRequest => |request, response, changes| unless (request.validate_only) {
        for (at, wanted) in request.resources.iter().enumerate() {
            let (resource, scope) = config_resource(wanted.resource_type, &wanted.resource_name);
            let items = wanted.configs.iter().map(|one| {
                let verb = match config::Operation::from_wire(one.config_operation) {
                    Some(config::Operation::Delete) => return format!("delete {}", quoted(&one.name)),
                    Some(config::Operation::Set) => "set",
                    Some(config::Operation::Append) => "append",
                    Some(config::Operation::Subtract) => "subtract",
                    None => "unknown",
                };
                format!("{verb} {}", setting(scope, &one.name, one.value.as_ref()))
            });
            changes.add(&resource, response.responses.get(at).map(|result| result.error_code), items);
        }
    }
}

// Groups.
changes! {
    DeleteGroupsRequest => |request, response, changes| {
        let codes = Codes::new(0, response.results.iter().map(|one| (&one.group_id, one.error_code)));
        for name in &request.groups_names {
            changes.add(&group(name), codes.of(&name), []);
        }
    }
    OffsetDeleteRequest => |request, response, changes| {
        let results = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| ((&topic.name, one.partition_index), one.error_code))
        });
        let codes = Codes::new(response.error_code, results);
        for wanted in &request.topics {
            for index in wanted.partitions.iter().map(|one| one.partition_index) {
                let items = [item("topic", quoted(&wanted.name)), item("partition", index)];
                changes.add(&group(&request.group_id), codes.of(&(&wanted.name, index)), items);
            }
        }
    }
    AlterShareGroupOffsetsRequest => |request, response, changes| {
        let results = response.responses.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| ((&topic.topic_name, one.partition_index), one.error_code))
        });
        let codes = Codes::new(response.error_code, results);
        for wanted in &request.topics {
            for one in &wanted.partitions {
                let (name, index) = (&wanted.topic_name, one.partition_index);
                let items = [item("topic", quoted(name)), item("partition", index), item("offset", one.start_offset)];
                changes.add(&group(&request.group_id), codes.of(&(name, index)), items);
            }
        }
    }
    DeleteShareGroupOffsetsRequest => |request, response, changes| {
        let results = response.responses.iter().map(|one| (&one.topic_name, one.error_code));
        let codes = Codes::new(response.error_code, results);
        for name in request.topics.iter().map(|one| &one.topic_name) {
            changes.add(&group(&request.group_id), codes.of(&name), [item("topic", quoted(name))]);
        }
    }
    InitializeShareGroupStateRequest => |request, response, changes| {
        let results = response.results.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| ((topic.topic_id, one.partition), one.error_code))
        });
        let wanted = request.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| (topic.topic_id, one.partition))
        });
        add_share_state(changes, &request.group_id, wanted, &Codes::new(0, results));
    }
    generated::WriteShareGroupStateRequest => |request, response, changes| {
        let results = response.results.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| ((topic.topic_id, one.partition), one.error_code))
        });
        let wanted = request.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| (topic.topic_id, one.partition))
        });
        add_share_state(changes, &request.group_id, wanted, &Codes::new(0, results));
    }
    DeleteShareGroupStateRequest => |request, response, changes| {
        let results = response.results.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| ((topic.topic_id, one.partition), one.error_code))
        });
        let wanted = request.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| (topic.topic_id, one.partition))
        });
        add_share_state(changes, &request.group_id, wanted, &Codes::new(0, results));
    }
    // A consumer leaves with its member ID. An administrator removes a static member without one.
    LeaveGroupRequest => |request, response, changes|
        unless (request.members.iter().all(|member| !member.member_id.is_empty()))
    {
        let results = response.members.iter().map(|one| (&one.group_instance_id, one.error_code));
        let codes = Codes::new(response.error_code, results);
        for member in request.members.iter().filter(|member| member.member_id.is_empty()) {
            let instance = member.group_instance_id.as_ref().map(|id| item("instance", quoted(id)));
            changes.add(&group(&request.group_id), codes.of(&&member.group_instance_id), instance);
        }
    }
}

// The cluster.
changes! {
    AlterPartitionReassignmentsRequest => |request, response, changes| {
        let results = response.responses.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| ((&topic.name, one.partition_index), one.error_code))
        });
        let codes = Codes::new(response.error_code, results);
        let action = request.unknown_tagged_fields.get(&pins::TAG);
        let action = action.and_then(|value| pins::Action::decode(value));
        for wanted in &request.topics {
            for partition in &wanted.partitions {
                let target = match (action, &partition.replicas) {
                    (Some(pins::Action::Pin), _) => "pin".to_owned(),
                    (Some(pins::Action::Unpin), _) => "unpin".to_owned(),
                    (_, Some(ids)) => item("replicas", replicas(ids)),
                    (_, None) => "cancel".to_owned(),
                };
                let index = partition.partition_index;
                let code = codes.of(&(&wanted.name, index));
                changes.add(&topic(&wanted.name), code, [item("partition", index), target]);
            }
        }
    }
    ElectLeadersRequest => |request, response, changes| {
        let election = || item("type", match request.election_type {
            0 => "preferred",
            1 => "unclean",
            _ => "unknown",
        });
        // The request may name all partitions, so only the response lists them.
        for result in &response.replica_election_results {
            for partition in &result.partition_result {
                if partition.error_code != ResponseError::ElectionNotNeeded.code() {
                    let items = [item("partition", partition.partition_id), election()];
                    changes.add(&topic(&result.topic), Some(partition.error_code), items);
                }
            }
        }
        if response.replica_election_results.is_empty() {
            let cluster = resource_name("cluster", CLUSTER_NAME);
            changes.add(&cluster, Some(response.error_code), [election()]);
        }
    }
    AlterReplicaLogDirsRequest => |request, response, changes| {
        let results = response.results.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions.map(|one| ((&topic.topic_name, one.partition_index), one.error_code))
        });
        let codes = Codes::new(0, results);
        for directory in &request.dirs {
            for wanted in &directory.topics {
                for index in wanted.partitions.iter().copied() {
                    let items = [item("partition", index), item("directory", quoted(&directory.path))];
                    changes.add(&topic(&wanted.name), codes.of(&(&wanted.name, index)), items);
                }
            }
        }
    }
    // The updates succeed or fail together.
    UpdateFeaturesRequest => |request, response, changes| unless (request.validate_only) {
        for update in &request.feature_updates {
            let level = item("level", update.max_version_level);
            changes.add(&resource_name("feature", &update.feature), Some(response.error_code), [level]);
        }
    }
    UnregisterBrokerRequest => |request, response, changes| {
        changes.add(&broker(request.broker_id.0), Some(response.error_code), []);
    }
    generated::UnregisterControllerRequest => |request, response, changes| {
        changes.add(&broker(request.controller_id), Some(response.error_code), []);
    }
    AddRaftVoterRequest => |request, response, changes| {
        let directory = item("directory_id", DirectoryId(request.voter_directory_id));
        let field = request.unknown_tagged_fields.get(&operator::TAG);
        let (node, detail) = match field.and_then(|field| operator::decode_transfer(field)) {
            Some(node) => (i32::try_from(node).unwrap_or(-1), item("action", "transfer-leader")),
            None => (request.voter_id, directory),
        };
        changes.add(&broker(node), Some(response.error_code), [detail]);
    }
    RemoveRaftVoterRequest => |request, response, changes| {
        let directory = item("directory_id", DirectoryId(request.voter_directory_id));
        changes.add(&broker(request.voter_id), Some(response.error_code), [directory]);
    }
}

/// Adds an ACL, or a filter, whose fields may match any value.
fn add_acl(changes: &Changes<'_>, code: Option<i16>, acl: WireAcl<'_>, note: Option<&str>) {
    let name = |code: i8, known: Option<&'static str>| match (known, code) {
        (Some(name), _) => name,
        (None, 1) => "ANY",
        (None, _) => "UNKNOWN",
    };
    let kind = ResourceType::from_code(acl.resource_type).map(ResourceType::name);
    let permission = Permission::from_code(acl.permission).map(Permission::name);
    let operation = Operation::from_code(acl.operation).map(Operation::name);
    let pattern = PatternType::from_code(acl.pattern_type).map(PatternType::name);
    let pattern = pattern.or((acl.pattern_type == 2).then_some("MATCH"));
    let items = [
        item("permission", name(acl.permission, permission)),
        item("operation", name(acl.operation, operation)),
        item("principal", quoted(acl.principal)),
        item("host", quoted(acl.host)),
        item("pattern", name(acl.pattern_type, pattern)),
    ];
    let resource = resource_name(name(acl.resource_type, kind), acl.resource_name);
    changes.add(&resource, code, note.map(str::to_owned).into_iter().chain(items));
}

fn mechanism(code: i8) -> &'static str {
    ScramHash::from_code(code).map_or("UNKNOWN", ScramHash::name)
}

fn principal(kind: &str, name: &str) -> String {
    quoted(&format!("{kind}:{name}"))
}

/// Such as `quota:client-id=app,user=<default>`.
fn quota_entity<'a>(parts: impl Iterator<Item = (&'a StrBytes, &'a Option<StrBytes>)>) -> String {
    let part = |(kind, name): (&StrBytes, &Option<StrBytes>)| {
        item(&quoted(kind), name.as_ref().map_or("<default>".to_owned(), |name| quoted(name)))
    };
    let mut parts: Vec<_> = parts.map(part).collect();
    parts.sort_unstable();
    resource_name("quota", &parts.join(","))
}

fn quota_operation(operation: &OpData) -> String {
    let key = quoted(&operation.key);
    if operation.remove {
        format!("delete {key}")
    } else {
        format!("set {key}={}", operation.value)
    }
}

// Security.
changes! {
    CreateAclsRequest => |request, response, changes| {
        for (at, acl) in request.creations.iter().enumerate() {
            let acl = WireAcl {
                resource_type: acl.resource_type,
                pattern_type: acl.resource_pattern_type,
                resource_name: &acl.resource_name,
                principal: &acl.principal,
                host: &acl.host,
                operation: acl.operation,
                permission: acl.permission_type,
            };
            add_acl(changes, response.results.get(at).map(|result| result.error_code), acl, None);
        }
    }
    // One event for each deleted ACL, or one for a filter that deleted none.
    DeleteAclsRequest => |request, response, changes| {
        for (at, filter) in request.filters.iter().enumerate() {
            let result = response.filter_results.get(at);
            let deleted = result.map_or(&[][..], |result| &result.matching_acls);
            for matched in deleted {
                let acl = WireAcl {
                    resource_type: matched.resource_type,
                    pattern_type: matched.pattern_type,
                    resource_name: &matched.resource_name,
                    principal: &matched.principal,
                    host: &matched.host,
                    operation: matched.operation,
                    permission: matched.permission_type,
                };
                add_acl(changes, Some(matched.error_code), acl, None);
            }
            if deleted.is_empty() {
                let filter = WireAcl {
                    resource_type: filter.resource_type_filter,
                    pattern_type: filter.pattern_type_filter,
                    resource_name: filter.resource_name_filter.as_deref().unwrap_or("ANY"),
                    principal: filter.principal_filter.as_deref().unwrap_or("ANY"),
                    host: filter.host_filter.as_deref().unwrap_or("ANY"),
                    operation: filter.operation,
                    permission: filter.permission_type,
                };
                let code = result.map(|result| result.error_code);
                let note = if code == Some(0) { "filter without a match" } else { "filter" };
                add_acl(changes, code, filter, Some(note));
            }
        }
    }
    AlterUserScramCredentialsRequest => |request, response, changes| {
        let codes = Codes::new(0, response.results.iter().map(|one| (&one.user, one.error_code)));
        for one in &request.deletions {
            let items = [format!("delete {}", mechanism(one.mechanism))].into_iter().chain(changes.roles_of(&one.name));
            changes.add(&resource_name("user", &one.name), codes.of(&&one.name), items);
        }
        for one in &request.upsertions {
            let items = [format!("set {}", mechanism(one.mechanism)), item("iterations", one.iterations)];
            changes.add(&resource_name("user", &one.name), codes.of(&&one.name), items);
        }
    }
    CreateDelegationTokenRequest => |request, response, changes| {
        let is_created = !response.token_id.is_empty();
        let owner = (!response.principal_name.is_empty())
            .then(|| principal(&response.principal_type, &response.principal_name));
        let items = [
            owner.map(|owner| item("owner", owner)),
            is_created.then(|| item("expiry_ms", response.expiry_timestamp_ms)),
            is_created.then(|| item("max_expiry_ms", response.max_timestamp_ms)),
        ];
        let renewers = request.renewers.iter();
        let renewers = renewers.map(|one| item("renewer", principal(&one.principal_type, &one.principal_name)));
        let resource = resource_name("delegation_token", &response.token_id);
        changes.add(&resource, Some(response.error_code), items.into_iter().flatten().chain(renewers));
    }
    AlterClientQuotasRequest => |request, response, changes| unless (request.validate_only) {
        let results = response.entries.iter().map(|entry| {
            let parts = entry.entity.iter().map(|one| (&one.entity_type, &one.entity_name));
            (quota_entity(parts), entry.error_code)
        });
        let codes = Codes::new(0, results);
        for entry in &request.entries {
            let resource = quota_entity(entry.entity.iter().map(|one| (&one.entity_type, &one.entity_name)));
            changes.add(&resource, codes.of(&resource), entry.ops.iter().map(quota_operation));
        }
    }
}

/// Implements [`Audited`] for the APIs that change the expiry of the token with a given HMAC.
macro_rules! token_changes {
    ($($kind:ty => $period:ident),*) => {$(
        impl Audited for $kind {
            fn is_change(&self) -> bool {
                true
            }

            async fn resolve(&self, context: &RequestContext) -> Option<Arc<str>> {
                tokens::id_of(context, &self.hmac).await
            }

            fn describe(&self, response: &Self::Response, changes: &Changes<'_>) {
                let is_changed = changes.has_response() && response.error_code == 0;
                let expiry = is_changed.then(|| item("expiry_ms", response.expiry_timestamp_ms));
                let items = [item("period_ms", self.$period)].into_iter().chain(expiry);
                let resource = resource_name("delegation_token", changes.resolved.unwrap_or_default());
                changes.add(&resource, Some(response.error_code), items);
            }
        }
    )*};
}

token_changes!(
    RenewDelegationTokenRequest => renew_period_ms,
    ExpireDelegationTokenRequest => expiry_time_period_ms
);
