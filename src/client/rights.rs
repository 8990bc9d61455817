//! The ACL that a request needs, for the message of an authorization error.

use kafka_protocol::messages::ApiKey;

use super::wire::Error as WireError;
use crate::protocol::{Key, generated};

/// The right whose absence makes `api` fail with `error`, such as `WRITE on the topic`.
pub(crate) fn missing_right(api: Key, error: WireError) -> Option<String> {
    use ApiKey as A;
    let resource = match error {
        WireError::TopicAuthorizationFailed => "topic",
        WireError::GroupAuthorizationFailed => "group",
        WireError::ClusterAuthorizationFailed => "cluster",
        WireError::TransactionalIdAuthorizationFailed => "transactional id",
        _ => return None,
    };
    let api = match api {
        Key::Codec(api) => api,
        Key::New(generated::ApiKey::StreamsGroupDescribe) => {
            return Some(format!("DESCRIBE on the {resource}"));
        }
        Key::New(_) => return None,
    };
    let operation = match api {
        A::InitProducerId if resource == "cluster" => {
            return Some("WRITE on a topic, or IDEMPOTENT_WRITE on the cluster".to_owned());
        }
        A::CreateTopics => return Some("CREATE on the topic or the cluster".to_owned()),
        A::OffsetDelete | A::DeleteShareGroupOffsets if resource == "topic" => "READ",
        A::WriteTxnMarkers => "ALTER",
        A::AddOffsetsToTxn | A::TxnOffsetCommit if resource != "transactional id" => "READ",
        A::ConsumerGroupHeartbeat | A::ShareGroupHeartbeat if resource == "group" => "READ",
        A::Produce
        | A::InitProducerId
        | A::AddPartitionsToTxn
        | A::AddOffsetsToTxn
        | A::TxnOffsetCommit
        | A::EndTxn => "WRITE",
        A::Fetch
        | A::DescribeProducers
        | A::JoinGroup
        | A::SyncGroup
        | A::Heartbeat
        | A::LeaveGroup
        | A::ShareFetch
        | A::ShareAcknowledge
        | A::AlterShareGroupOffsets
        | A::OffsetCommit => "READ",
        A::DeleteTopics
        | A::DeleteRecords
        | A::DeleteGroups
        | A::OffsetDelete
        | A::DeleteShareGroupOffsets => "DELETE",
        A::DescribeConfigs | A::DescribeClientQuotas => "DESCRIBE_CONFIGS",
        A::AlterConfigs | A::IncrementalAlterConfigs | A::AlterClientQuotas => "ALTER_CONFIGS",
        A::Metadata
        | A::ListOffsets
        | A::OffsetForLeaderEpoch
        | A::OffsetFetch
        | A::FindCoordinator
        | A::DescribeGroups
        | A::ConsumerGroupHeartbeat
        | A::ConsumerGroupDescribe
        | A::ShareGroupHeartbeat
        | A::ShareGroupDescribe
        | A::DescribeShareGroupOffsets
        | A::DescribeTransactions
        | A::DescribeTopicPartitions
        | A::DescribeAcls
        | A::DescribeLogDirs
        | A::DescribeQuorum
        | A::DescribeUserScramCredentials
        | A::ListPartitionReassignments => "DESCRIBE",
        A::CreatePartitions
        | A::CreateAcls
        | A::DeleteAcls
        | A::AlterPartitionReassignments
        | A::AlterReplicaLogDirs
        | A::AlterUserScramCredentials
        | A::ElectLeaders
        | A::UpdateFeatures
        | A::UnregisterBroker
        | A::AddRaftVoter
        | A::RemoveRaftVoter => "ALTER",
        _ => return None,
    };
    Some(format!("{operation} on the {resource}"))
}
