//! The one way to build an error response: every element of the request gets the same error.
//!
//! Authorization and a failed request to the controller both use it. The other fields have the
//! values that Kafka's error responses have.

use kafka_protocol::{messages::*, protocol::Request};
use ottla_core::protocol::{StrBytes, generated};

use super::error::WireError;

/// A request that can be rejected as a whole.
pub(crate) trait Reject: Request {
    /// The response of `version` that reports `error` for everything in the request.
    fn reject(&self, version: i16, error: &WireError) -> Self::Response;
}

/// Implements [`Reject`] from a closure-like body that has the request, the version, the error
/// code, a function that returns the message, and a default response.
macro_rules! rejections {
    ($($kind:ty => |$request:pat_param, $version:pat_param, $code:ident, $message:pat_param, $response:ident| $body:expr;)*) => {$(
        impl Reject for $kind {
            fn reject(&self, $version: i16, error: &WireError) -> Self::Response {
                let text: Option<StrBytes> = error.message.clone().map(Into::into);
                let ($request, $code, $message) = (self, error.code.code(), || text.clone());
                let $response = Self::Response::default();
                $body
            }
        }
    )*};
}

fn each<T, U>(items: &[T], result: impl FnMut(&T) -> U) -> Vec<U> {
    items.iter().map(result).collect()
}

// Partitions.
rejections! {
    ListOffsetsRequest => |request, _, code, _, response| {
        use list_offsets_response::*;
        response.with_topics(each(&request.topics, |topic| {
            let partitions = each(&topic.partitions, |partition| {
                ListOffsetsPartitionResponse::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(code)
            });
            let result = ListOffsetsTopicResponse::default().with_name(topic.name.clone());
            result.with_partitions(partitions)
        }))
    };
    OffsetForLeaderEpochRequest => |request, _, code, _, response| {
        use offset_for_leader_epoch_response::*;
        response.with_topics(each(&request.topics, |topic| {
            let partitions = each(&topic.partitions, |partition| {
                EpochEndOffset::default().with_partition(partition.partition).with_error_code(code)
            });
            let result = OffsetForLeaderTopicResult::default().with_topic(topic.topic.clone());
            result.with_partitions(partitions)
        }))
    };
    DeleteRecordsRequest => |request, _, code, _, response| {
        use delete_records_response::*;
        response.with_topics(each(&request.topics, |topic| {
            let partitions = each(&topic.partitions, |partition| {
                DeleteRecordsPartitionResult::default()
                    .with_partition_index(partition.partition_index)
                    .with_low_watermark(-1)
                    .with_error_code(code)
            });
            let result = DeleteRecordsTopicResult::default().with_name(topic.name.clone());
            result.with_partitions(partitions)
        }))
    };
    DescribeProducersRequest => |request, _, code, message, response| {
        use describe_producers_response::*;
        response.with_topics(each(&request.topics, |topic| {
            let partitions = each(&topic.partition_indexes, |index| {
                PartitionResponse::default()
                    .with_partition_index(*index)
                    .with_error_code(code)
                    .with_error_message(message())
            });
            TopicResponse::default().with_name(topic.name.clone()).with_partitions(partitions)
        }))
    };
    generated::WriteTxnMarkersRequest => |request, _, code, _, response| {
        use write_txn_markers_response::*;
        response.with_markers(each(&request.markers, |marker| {
            let topics = each(&marker.topics, |topic| {
                let partitions = each(&topic.partition_indexes, |index| {
                    let result = WritableTxnMarkerPartitionResult::default();
                    result.with_partition_index(*index).with_error_code(code)
                });
                let result = WritableTxnMarkerTopicResult::default();
                result.with_name(topic.name.clone()).with_partitions(partitions)
            });
            let result = WritableTxnMarkerResult::default();
            result.with_producer_id(marker.producer_id).with_topics(topics)
        }))
    };
    AlterReplicaLogDirsRequest => |request, _, code, _, response| {
        use alter_replica_log_dirs_response::*;
        let results = request.dirs.iter().flat_map(|dir| &dir.topics).map(|topic| {
            let partitions = each(&topic.partitions, |index| {
                AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(*index)
                    .with_error_code(code)
            });
            let result = AlterReplicaLogDirTopicResult::default();
            result.with_topic_name(topic.name.clone()).with_partitions(partitions)
        });
        response.with_results(results.collect())
    };
    DescribeLogDirsRequest => |_, version, code, _, response| {
        response.with_error_code(if version >= 3 { code } else { 0 })
    };
    InitProducerIdRequest => |_, _, code, _, response| {
        response.with_error_code(code).with_producer_id(ProducerId(-1)).with_producer_epoch(-1)
    };
}

// Share groups and Streams groups.
rejections! {
    ShareGroupHeartbeatRequest => |_, _, code, message, response| {
        response.with_error_code(code).with_error_message(message())
    };
    generated::ShareFetchRequest => |_, _, code, message, response| {
        response.with_error_code(code).with_error_message(message())
    };
    generated::ShareAcknowledgeRequest => |_, _, code, message, response| {
        response.with_error_code(code).with_error_message(message())
    };
    AlterShareGroupOffsetsRequest => |_, _, code, message, response| {
        response.with_error_code(code).with_error_message(message())
    };
    DeleteShareGroupOffsetsRequest => |_, _, code, message, response| {
        response.with_error_code(code).with_error_message(message())
    };
    generated::StreamsGroupHeartbeatRequest => |_, _, code, message, response| {
        response.with_error_code(code).with_error_message(message())
    };
    generated::StreamsGroupTopologyDescriptionUpdateRequest => |_, _, code, message, response| {
        response.with_error_code(code).with_error_message(message())
    };
    ShareGroupDescribeRequest => |request, _, code, message, response| {
        response.with_groups(each(&request.group_ids, |group| {
            share_group_describe_response::DescribedGroup::default()
                .with_group_id(group.clone())
                .with_error_code(code)
                .with_error_message(message())
        }))
    };
    generated::StreamsGroupDescribeRequest => |request, _, code, message, response| {
        response.with_groups(each(&request.group_ids, |group| {
            generated::streams_group_describe_response::DescribedGroup::default()
                .with_group_id(group.clone())
                .with_error_code(code)
                .with_error_message(message())
        }))
    };
    generated::DescribeShareGroupOffsetsRequest => |request, _, code, message, response| {
        response.with_groups(each(&request.groups, |group| {
            generated::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseGroup::default()
                .with_group_id(group.group_id.clone())
                .with_error_code(code)
                .with_error_message(message())
        }))
    };
    InitializeShareGroupStateRequest => |request, _, code, message, response| {
        use initialize_share_group_state_response::*;
        response.with_results(each(&request.topics, |topic| {
            let partitions = each(&topic.partitions, |one| {
                let result = PartitionResult::default().with_partition(one.partition);
                result.with_error_code(code).with_error_message(message())
            });
            InitializeStateResult::default().with_topic_id(topic.topic_id).with_partitions(partitions)
        }))
    };
    ReadShareGroupStateRequest => |request, _, code, message, response| {
        use read_share_group_state_response::*;
        response.with_results(each(&request.topics, |topic| {
            let partitions = each(&topic.partitions, |one| {
                let result = PartitionResult::default().with_partition(one.partition);
                result.with_error_code(code).with_error_message(message())
            });
            ReadStateResult::default().with_topic_id(topic.topic_id).with_partitions(partitions)
        }))
    };
    generated::WriteShareGroupStateRequest => |request, _, code, message, response| {
        use write_share_group_state_response::*;
        response.with_results(each(&request.topics, |topic| {
            let partitions = each(&topic.partitions, |one| {
                let result = PartitionResult::default().with_partition(one.partition);
                result.with_error_code(code).with_error_message(message())
            });
            WriteStateResult::default().with_topic_id(topic.topic_id).with_partitions(partitions)
        }))
    };
    DeleteShareGroupStateRequest => |request, _, code, message, response| {
        use delete_share_group_state_response::*;
        response.with_results(each(&request.topics, |topic| {
            let partitions = each(&topic.partitions, |one| {
                let result = PartitionResult::default().with_partition(one.partition);
                result.with_error_code(code).with_error_message(message())
            });
            DeleteStateResult::default().with_topic_id(topic.topic_id).with_partitions(partitions)
        }))
    };
    generated::ReadShareGroupStateSummaryRequest => |request, _, code, message, response| {
        use generated::read_share_group_state_summary_response::*;
        response.with_results(each(&request.topics, |topic| {
            let partitions = each(&topic.partitions, |one| {
                let result = PartitionResult::default().with_partition(one.partition);
                result.with_error_code(code).with_error_message(message())
            });
            ReadStateSummaryResult::default().with_topic_id(topic.topic_id).with_partitions(partitions)
        }))
    };
}

// Groups.
rejections! {
    JoinGroupRequest => |_, version, code, _, response| {
        let name = (version < 7).then(StrBytes::default);
        response.with_error_code(code).with_generation_id(-1).with_protocol_name(name)
    };
    SyncGroupRequest => |_, _, code, _, response| response.with_error_code(code);
    HeartbeatRequest => |_, _, code, _, response| response.with_error_code(code);
    LeaveGroupRequest => |_, _, code, _, response| response.with_error_code(code);
    OffsetCommitRequest => |request, _, code, _, response| {
        use offset_commit_response::*;
        response.with_topics(each(&request.topics, |topic| {
            let partitions = each(&topic.partitions, |partition| {
                OffsetCommitResponsePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(code)
            });
            let result = OffsetCommitResponseTopic::default().with_name(topic.name.clone());
            result.with_topic_id(topic.topic_id).with_partitions(partitions)
        }))
    };
    generated::TxnOffsetCommitRequest => |request, _, code, _, response| {
        use generated::txn_offset_commit_response::{TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic};
        response.with_topics(each(&request.topics, |topic| {
            let partitions = each(&topic.partitions, |partition| {
                TxnOffsetCommitResponsePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(code)
            });
            let result = TxnOffsetCommitResponseTopic::default().with_name(topic.name.clone());
            result.with_topic_id(topic.topic_id).with_partitions(partitions)
        }))
    };
    OffsetDeleteRequest => |request, _, code, _, response| {
        use offset_delete_response::*;
        if code != ottla_core::protocol::ResponseError::TopicAuthorizationFailed.code() {
            return response.with_error_code(code);
        }
        response.with_topics(each(&request.topics, |topic| {
            let partitions = each(&topic.partitions, |partition| {
                OffsetDeleteResponsePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(code)
            });
            let result = OffsetDeleteResponseTopic::default().with_name(topic.name.clone());
            result.with_partitions(partitions)
        }))
    };
    DescribeGroupsRequest => |request, _, code, _, response| {
        response.with_groups(each(&request.groups, |group| {
            describe_groups_response::DescribedGroup::default()
                .with_group_id(group.clone())
                .with_error_code(code)
        }))
    };
    ConsumerGroupHeartbeatRequest => |_, _, code, message, response| {
        response.with_error_code(code).with_error_message(message())
    };
    ConsumerGroupDescribeRequest => |request, _, code, message, response| {
        response.with_groups(each(&request.group_ids, |group| {
            consumer_group_describe_response::DescribedGroup::default()
                .with_group_id(group.clone())
                .with_error_code(code)
                .with_error_message(message())
        }))
    };
    DeleteGroupsRequest => |request, _, code, _, response| {
        response.with_results(each(&request.groups_names, |group| {
            delete_groups_response::DeletableGroupResult::default()
                .with_group_id(group.clone())
                .with_error_code(code)
        }))
    };
}

// Topics and configurations.
rejections! {
    CreateTopicsRequest => |request, _, code, message, response| {
        response.with_topics(each(&request.topics, |topic| {
            create_topics_response::CreatableTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(code)
                .with_error_message(message())
        }))
    };
    DeleteTopicsRequest => |request, _, code, message, response| {
        let by_id = request.topics.iter().map(|topic| (topic.name.clone(), topic.topic_id));
        let by_name = request.topic_names.iter().map(|name| (Some(name.clone()), uuid::Uuid::nil()));
        let results = by_id.chain(by_name).map(|(name, id)| {
            delete_topics_response::DeletableTopicResult::default()
                .with_name(name)
                .with_topic_id(id)
                .with_error_code(code)
                .with_error_message(message())
        });
        response.with_responses(results.collect())
    };
    CreatePartitionsRequest => |request, _, code, message, response| {
        response.with_results(each(&request.topics, |topic| {
            create_partitions_response::CreatePartitionsTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(code)
                .with_error_message(message())
        }))
    };
    DescribeConfigsRequest => |request, _, code, message, response| {
        response.with_results(each(&request.resources, |resource| {
            describe_configs_response::DescribeConfigsResult::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
                .with_error_code(code)
                .with_error_message(message())
        }))
    };
    ListConfigResourcesRequest => |_, _, code, _, response| response.with_error_code(code);
    AlterConfigsRequest => |request, _, code, message, response| {
        response.with_responses(each(&request.resources, |resource| {
            alter_configs_response::AlterConfigsResourceResponse::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
                .with_error_code(code)
                .with_error_message(message())
        }))
    };
    IncrementalAlterConfigsRequest => |request, _, code, message, response| {
        response.with_responses(each(&request.resources, |resource| {
            incremental_alter_configs_response::AlterConfigsResourceResponse::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
                .with_error_code(code)
                .with_error_message(message())
        }))
    };
}

// Users and delegation tokens.
rejections! {
    DescribeUserScramCredentialsRequest => |request, _, code, message, response| {
        let results = each(request.users.as_deref().unwrap_or_default(), |user| {
            describe_user_scram_credentials_response::DescribeUserScramCredentialsResult::default()
                .with_user(user.name.clone())
                .with_error_code(code)
                .with_error_message(message())
        });
        response.with_error_code(code).with_error_message(message()).with_results(results)
    };
    AlterUserScramCredentialsRequest => |request, _, code, message, response| {
        let deleted = request.deletions.iter().map(|one| &one.name);
        let users: std::collections::BTreeSet<_> =
            deleted.chain(request.upsertions.iter().map(|one| &one.name)).collect();
        let results = users.into_iter().map(|user| {
            alter_user_scram_credentials_response::AlterUserScramCredentialsResult::default()
                .with_user(user.clone())
                .with_error_code(code)
                .with_error_message(message())
        });
        response.with_results(results.collect())
    };
    CreateDelegationTokenRequest => |_, _, code, _, response| {
        response
            .with_error_code(code)
            .with_issue_timestamp_ms(token_timestamp(code))
            .with_expiry_timestamp_ms(token_timestamp(code))
            .with_max_timestamp_ms(token_timestamp(code))
    };
    RenewDelegationTokenRequest => |_, _, code, _, response| {
        response.with_error_code(code).with_expiry_timestamp_ms(token_timestamp(code))
    };
    ExpireDelegationTokenRequest => |_, _, code, _, response| {
        response.with_error_code(code).with_expiry_timestamp_ms(token_timestamp(code))
    };
    DescribeDelegationTokenRequest => |_, _, code, _, response| response.with_error_code(code);
}

/// Kafka returns -1 with the errors that its broker detects, and 0 with those of its controller.
fn token_timestamp(code: i16) -> i64 {
    use ottla_core::protocol::ResponseError as E;
    let of_broker = [
        E::DelegationTokenRequestNotAllowed,
        E::DelegationTokenAuthorizationFailed,
        E::InvalidPrincipalType,
    ];
    -i64::from(of_broker.iter().any(|error| error.code() == code))
}

// The cluster.
rejections! {
    ElectLeadersRequest => |request, version, code, message, response| {
        use elect_leaders_response::*;
        let results = each(request.topic_partitions.as_deref().unwrap_or_default(), |topic| {
            let partitions = each(&topic.partitions, |index| {
                PartitionResult::default()
                    .with_partition_id(*index)
                    .with_error_code(code)
                    .with_error_message(message())
            });
            let result = ReplicaElectionResult::default().with_topic(topic.topic.clone());
            result.with_partition_result(partitions)
        });
        // Version 0 has no top-level error code.
        let code = if version == 0 { 0 } else { code };
        response.with_error_code(code).with_replica_election_results(results)
    };
    AlterPartitionReassignmentsRequest => |request, _, code, message, response| {
        use alter_partition_reassignments_response::*;
        let results = each(&request.topics, |topic| {
            let partitions = each(&topic.partitions, |partition| {
                ReassignablePartitionResponse::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(code)
                    .with_error_message(message())
            });
            let result = ReassignableTopicResponse::default().with_name(topic.name.clone());
            result.with_partitions(partitions)
        });
        response.with_error_code(code).with_error_message(message()).with_responses(results)
    };
    DescribeClientQuotasRequest => |_, _, code, message, response| {
        response.with_error_code(code).with_error_message(message()).with_entries(None)
    };
    AlterClientQuotasRequest => |request, _, code, message, response| {
        use alter_client_quotas_response::*;
        response.with_entries(each(&request.entries, |entry| {
            let entity = each(&entry.entity, |part| {
                EntityData::default()
                    .with_entity_type(part.entity_type.clone())
                    .with_entity_name(part.entity_name.clone())
            });
            let result = EntryData::default().with_entity(entity);
            result.with_error_code(code).with_error_message(message())
        }))
    };
    CreateAclsRequest => |request, _, code, message, response| {
        response.with_results(each(&request.creations, |_| {
            create_acls_response::AclCreationResult::default()
                .with_error_code(code)
                .with_error_message(message())
        }))
    };
    DeleteAclsRequest => |request, _, code, message, response| {
        response.with_filter_results(each(&request.filters, |_| {
            delete_acls_response::DeleteAclsFilterResult::default()
                .with_error_code(code)
                .with_error_message(message())
        }))
    };
}

/// Implements [`Reject`] for requests whose response has a top-level error code and message.
macro_rules! top_level_rejections {
    ($($kind:ty),*) => {
        rejections! {$(
            $kind => |_, _, code, message, response| {
                response.with_error_code(code).with_error_message(message())
            };
        )*}
    };
}

top_level_rejections!(
    ListPartitionReassignmentsRequest,
    UpdateFeaturesRequest,
    UnregisterBrokerRequest,
    generated::UnregisterControllerRequest,
    DescribeQuorumRequest,
    AddRaftVoterRequest,
    RemoveRaftVoterRequest,
    DescribeAclsRequest
);
