//! One request of every API, and helpers that grant rights.

use std::net::SocketAddr;

use kafka_protocol::{
    messages::{create_acls_request::AclCreation, *},
    protocol::StrBytes,
};
use ottla_client::Stream;
use ottla_core::protocol::{ResponseError, api};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpSocket, TcpStream},
};
use uuid::Uuid;

use crate::common::{TestNode, call, receive};

/// Enables the authorizer. Every client may do everything until the first ACLs exist.
pub(crate) const AUTHORIZER: &[(&str, &str)] = &[
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("allow.everyone.if.no.acl.found", "true"),
];

/// The address of a client without rights. The harness's clients connect from 127.0.0.1.
pub(crate) const GUEST: &str = "127.0.0.2";

pub(crate) const TOPIC: i8 = 2;
pub(super) const GROUP: i8 = 3;
pub(crate) const CLUSTER: i8 = 4;
pub(super) const ALL: i8 = 2;
pub(super) const READ: i8 = 3;
pub(super) const WRITE: i8 = 4;
pub(crate) const CREATE: i8 = 5;
pub(crate) const DESCRIBE: i8 = 8;

pub(super) fn text(text: &str) -> StrBytes {
    text.to_owned().into()
}

/// A literal ALLOW for every principal at `host`.
pub(crate) fn allow(host: &str, operation: i8, kind: i8, name: &str) -> AclCreation {
    AclCreation::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_resource_pattern_type(3)
        .with_principal(text("User:*"))
        .with_host(text(host))
        .with_operation(operation)
        .with_permission_type(3)
}

pub(crate) async fn create_acls(node: &TestNode, acls: Vec<AclCreation>) {
    let request = CreateAclsRequest::default().with_creations(acls);
    let response = call(&mut node.connect().await, &request, 3).await;
    assert!(response.results.iter().all(|result| result.error_code == 0), "{response:?}");
}

/// Gives 127.0.0.1 every right, which takes all rights from everyone else.
pub(crate) async fn lock_down(node: &TestNode) {
    let resources = [(TOPIC, "*"), (GROUP, "*"), (CLUSTER, "kafka-cluster"), (5, "*")];
    create_acls(node, resources.map(|(kind, name)| allow("127.0.0.1", ALL, kind, name)).into())
        .await;
}

pub(crate) async fn connect_as_guest(address: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{GUEST}:0").parse().unwrap()).unwrap();
    socket.connect(address).await.unwrap()
}

/// Sends a request. `None` means that the node closed the connection.
pub(crate) async fn send(
    stream: &mut impl Stream,
    key: ApiKey,
    version: i16,
    request: &RequestKind,
) -> Option<ResponseKind> {
    stream.write_all(&api::encode_request(key, version, 1, None, request).unwrap()).await.ok()?;
    stream.flush().await.ok()?;
    Some(api::decode_response(key, version, receive(stream).await?).unwrap().body)
}

/// The error codes anywhere in a response, without the zeros.
pub(crate) fn errors(response: &impl std::fmt::Debug) -> Vec<ResponseError> {
    let text = format!("{response:?}");
    let codes = text
        .split("error_code: ")
        .skip(1)
        .map(|rest| rest.split(',').next().unwrap().parse().unwrap());
    let mut errors: Vec<_> = codes.filter_map(ResponseError::try_from_code).collect();
    errors.dedup();
    errors
}

/// A default message with some fields set.
macro_rules! message {
    ($kind:ty $(, $field:ident = $value:expr)* $(,)?) => {{
        let mut message = <$kind>::default();
        $(message.$field = $value;)*
        message
    }};
}

/// A request about partition 0 of a topic and about the group `billing`, and the error that Kafka
/// returns to a principal without rights. No error means that the response is filtered or public.
pub(crate) fn sample(
    key: ApiKey,
    version: i16,
    topic: &str,
    id: Uuid,
) -> (RequestKind, Option<ResponseError>) {
    use ResponseError::{
        ClusterAuthorizationFailed as Cluster, DelegationTokenRequestNotAllowed as Token,
        GroupAuthorizationFailed as Group, TopicAuthorizationFailed as Topic,
    };
    let name = || TopicName(text(topic));
    let group = || GroupId(text("billing"));
    macro_rules! share_state {
        ($kind:ty, $topic:ty) => {{
            let data = message!($topic, topic_id = id, partitions = vec![Default::default()]);
            (message!($kind, group_id = group().0, topics = vec![data]).into(), Cluster)
        }};
    }
    let (request, error): (RequestKind, _) = match key {
        ApiKey::SaslHandshake => {
            (SaslHandshakeRequest::default().into(), ResponseError::IllegalSaslState)
        }
        ApiKey::SaslAuthenticate => {
            (SaslAuthenticateRequest::default().into(), ResponseError::IllegalSaslState)
        }
        ApiKey::Produce => {
            let mut data = message!(
                produce_request::TopicProduceData,
                partition_data = vec![Default::default()]
            );
            if version >= 13 {
                data.topic_id = id;
            } else {
                data.name = name();
            }
            (message!(ProduceRequest, acks = -1, topic_data = vec![data]).into(), Topic)
        }
        ApiKey::Fetch => {
            let partition = message!(fetch_request::FetchPartition, partition_max_bytes = 1 << 20);
            let mut data = message!(fetch_request::FetchTopic, partitions = vec![partition]);
            if version >= 13 {
                data.topic_id = id;
            } else {
                data.topic = name();
            }
            let epoch = if version >= 7 { 0 } else { -1 };
            (message!(FetchRequest, topics = vec![data], session_epoch = epoch).into(), Topic)
        }
        ApiKey::ListOffsets => {
            let data = message!(
                list_offsets_request::ListOffsetsTopic,
                name = name(),
                partitions = vec![Default::default()]
            );
            (
                message!(ListOffsetsRequest, replica_id = BrokerId(-1), topics = vec![data]).into(),
                Topic,
            )
        }
        ApiKey::Metadata => {
            let data = message!(metadata_request::MetadataRequestTopic, name = Some(name()));
            (message!(MetadataRequest, topics = Some(vec![data])).into(), Topic)
        }
        ApiKey::OffsetCommit => {
            let data = message!(
                offset_commit_request::OffsetCommitRequestTopic,
                name = name(),
                topic_id = id,
                partitions = vec![Default::default()]
            );
            (message!(OffsetCommitRequest, group_id = group(), topics = vec![data]).into(), Group)
        }
        ApiKey::OffsetFetch if version >= 8 => {
            let data = message!(
                offset_fetch_request::OffsetFetchRequestGroup,
                group_id = group(),
                topics = None
            );
            (message!(OffsetFetchRequest, groups = vec![data]).into(), Group)
        }
        ApiKey::OffsetFetch => {
            let data = message!(
                offset_fetch_request::OffsetFetchRequestTopic,
                name = name(),
                partition_indexes = vec![0]
            );
            (
                message!(OffsetFetchRequest, group_id = group(), topics = Some(vec![data])).into(),
                Group,
            )
        }
        ApiKey::FindCoordinator if version >= 4 => {
            (message!(FindCoordinatorRequest, coordinator_keys = vec![group().0]).into(), Group)
        }
        ApiKey::FindCoordinator => {
            (message!(FindCoordinatorRequest, key = group().0).into(), Group)
        }
        ApiKey::JoinGroup => (message!(JoinGroupRequest, group_id = group()).into(), Group),
        ApiKey::Heartbeat => (message!(HeartbeatRequest, group_id = group()).into(), Group),
        ApiKey::LeaveGroup => (message!(LeaveGroupRequest, group_id = group()).into(), Group),
        ApiKey::SyncGroup => (message!(SyncGroupRequest, group_id = group()).into(), Group),
        ApiKey::DescribeGroups => {
            (message!(DescribeGroupsRequest, groups = vec![group()]).into(), Group)
        }
        ApiKey::ConsumerGroupHeartbeat => {
            (message!(ConsumerGroupHeartbeatRequest, group_id = group()).into(), Group)
        }
        ApiKey::ConsumerGroupDescribe => {
            (message!(ConsumerGroupDescribeRequest, group_ids = vec![group()]).into(), Group)
        }
        ApiKey::ShareGroupHeartbeat => {
            (message!(ShareGroupHeartbeatRequest, group_id = group()).into(), Group)
        }
        ApiKey::ShareGroupDescribe => {
            (message!(ShareGroupDescribeRequest, group_ids = vec![group()]).into(), Group)
        }
        ApiKey::ShareFetch => (message!(ShareFetchRequest, group_id = Some(group())).into(), Group),
        ApiKey::ShareAcknowledge => {
            (message!(ShareAcknowledgeRequest, group_id = Some(group())).into(), Group)
        }
        ApiKey::DescribeShareGroupOffsets => {
            let data = message!(
                describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup,
                group_id = group()
            );
            (message!(DescribeShareGroupOffsetsRequest, groups = vec![data]).into(), Group)
        }
        ApiKey::AlterShareGroupOffsets => {
            (message!(AlterShareGroupOffsetsRequest, group_id = group()).into(), Group)
        }
        ApiKey::DeleteShareGroupOffsets => {
            (message!(DeleteShareGroupOffsetsRequest, group_id = group()).into(), Group)
        }
        ApiKey::InitializeShareGroupState => share_state!(
            InitializeShareGroupStateRequest,
            initialize_share_group_state_request::InitializeStateData
        ),
        ApiKey::ReadShareGroupState => {
            share_state!(ReadShareGroupStateRequest, read_share_group_state_request::ReadStateData)
        }
        ApiKey::WriteShareGroupState => share_state!(
            WriteShareGroupStateRequest,
            write_share_group_state_request::WriteStateData
        ),
        ApiKey::DeleteShareGroupState => share_state!(
            DeleteShareGroupStateRequest,
            delete_share_group_state_request::DeleteStateData
        ),
        ApiKey::ReadShareGroupStateSummary => share_state!(
            ReadShareGroupStateSummaryRequest,
            read_share_group_state_summary_request::ReadStateSummaryData
        ),
        ApiKey::DeleteGroups => {
            (message!(DeleteGroupsRequest, groups_names = vec![group()]).into(), Group)
        }
        ApiKey::OffsetDelete => (message!(OffsetDeleteRequest, group_id = group()).into(), Group),
        ApiKey::ListGroups => return (ListGroupsRequest::default().into(), None),
        ApiKey::DescribeCluster => return (DescribeClusterRequest::default().into(), None),
        ApiKey::ApiVersions => {
            let request = message!(
                ApiVersionsRequest,
                client_software_name = text("a"),
                client_software_version = text("1")
            );
            return (request.into(), None);
        }
        ApiKey::CreateTopics => {
            let data = message!(
                create_topics_request::CreatableTopic,
                name = name(),
                num_partitions = 1,
                replication_factor = 1
            );
            (message!(CreateTopicsRequest, topics = vec![data]).into(), Topic)
        }
        ApiKey::DeleteTopics if version >= 6 => {
            let data = message!(delete_topics_request::DeleteTopicState, name = Some(name()));
            (message!(DeleteTopicsRequest, topics = vec![data], timeout_ms = 30_000).into(), Topic)
        }
        ApiKey::DeleteTopics => (
            message!(DeleteTopicsRequest, topic_names = vec![name()], timeout_ms = 30_000).into(),
            Topic,
        ),
        ApiKey::CreatePartitions => {
            let data = message!(
                create_partitions_request::CreatePartitionsTopic,
                name = name(),
                count = 2,
                assignments = None
            );
            (
                message!(CreatePartitionsRequest, topics = vec![data], timeout_ms = 30_000).into(),
                Topic,
            )
        }
        ApiKey::DeleteRecords => {
            let partition = message!(delete_records_request::DeleteRecordsPartition, offset = -1);
            let data = message!(
                delete_records_request::DeleteRecordsTopic,
                name = name(),
                partitions = vec![partition]
            );
            (message!(DeleteRecordsRequest, topics = vec![data]).into(), Topic)
        }
        ApiKey::InitProducerId => {
            (message!(InitProducerIdRequest, transactional_id = None).into(), Cluster)
        }
        ApiKey::AddPartitionsToTxn if version >= 4 => {
            (AddPartitionsToTxnRequest::default().into(), Cluster)
        }
        ApiKey::AddPartitionsToTxn => {
            let data = message!(
                add_partitions_to_txn_request::AddPartitionsToTxnTopic,
                name = name(),
                partitions = vec![0]
            );
            let request = message!(AddPartitionsToTxnRequest, v3_and_below_topics = vec![data]);
            (request.into(), ResponseError::TransactionalIdAuthorizationFailed)
        }
        ApiKey::AddOffsetsToTxn => (
            message!(AddOffsetsToTxnRequest, group_id = group()).into(),
            ResponseError::TransactionalIdAuthorizationFailed,
        ),
        ApiKey::EndTxn => {
            (EndTxnRequest::default().into(), ResponseError::TransactionalIdAuthorizationFailed)
        }
        ApiKey::TxnOffsetCommit => {
            let data = message!(
                txn_offset_commit_request::TxnOffsetCommitRequestTopic,
                name = name(),
                partitions = vec![Default::default()]
            );
            let request = message!(TxnOffsetCommitRequest, group_id = group(), topics = vec![data]);
            (request.into(), ResponseError::TransactionalIdAuthorizationFailed)
        }
        ApiKey::DescribeTransactions => (
            message!(DescribeTransactionsRequest, transactional_ids = vec![text("id").into()])
                .into(),
            ResponseError::TransactionalIdAuthorizationFailed,
        ),
        ApiKey::ListTransactions => return (ListTransactionsRequest::default().into(), None),
        ApiKey::OffsetForLeaderEpoch => {
            let data = message!(
                offset_for_leader_epoch_request::OffsetForLeaderTopic,
                topic = name(),
                partitions = vec![Default::default()]
            );
            (message!(OffsetForLeaderEpochRequest, topics = vec![data]).into(), Topic)
        }
        ApiKey::WriteTxnMarkers => {
            use write_txn_markers_request::*;
            let data = message!(WritableTxnMarkerTopic, name = name(), partition_indexes = vec![0]);
            let marker = message!(WritableTxnMarker, topics = vec![data]);
            (message!(WriteTxnMarkersRequest, markers = vec![marker]).into(), Cluster)
        }
        ApiKey::DescribeProducers => {
            let data = message!(
                describe_producers_request::TopicRequest,
                name = name(),
                partition_indexes = vec![0]
            );
            (message!(DescribeProducersRequest, topics = vec![data]).into(), Topic)
        }
        ApiKey::DescribeTopicPartitions => {
            let data = message!(describe_topic_partitions_request::TopicRequest, name = name());
            (message!(DescribeTopicPartitionsRequest, topics = vec![data]).into(), Topic)
        }
        ApiKey::DescribeConfigs => {
            let data = message!(
                describe_configs_request::DescribeConfigsResource,
                resource_type = TOPIC,
                resource_name = name().0
            );
            (message!(DescribeConfigsRequest, resources = vec![data]).into(), Topic)
        }
        ApiKey::AlterConfigs => {
            let data = message!(
                alter_configs_request::AlterConfigsResource,
                resource_type = TOPIC,
                resource_name = name().0
            );
            (message!(AlterConfigsRequest, resources = vec![data]).into(), Topic)
        }
        ApiKey::IncrementalAlterConfigs => {
            let change = message!(
                incremental_alter_configs_request::AlterableConfig,
                name = text("log.retention.ms"),
                value = Some(text("5000"))
            );
            let data = message!(
                incremental_alter_configs_request::AlterConfigsResource,
                resource_type = 4,
                configs = vec![change]
            );
            (message!(IncrementalAlterConfigsRequest, resources = vec![data]).into(), Cluster)
        }
        ApiKey::AlterReplicaLogDirs => {
            let data = message!(
                alter_replica_log_dirs_request::AlterReplicaLogDirTopic,
                name = name(),
                partitions = vec![0]
            );
            let dir =
                message!(alter_replica_log_dirs_request::AlterReplicaLogDir, topics = vec![data]);
            (message!(AlterReplicaLogDirsRequest, dirs = vec![dir]).into(), Cluster)
        }
        ApiKey::DescribeLogDirs => {
            return (
                message!(DescribeLogDirsRequest, topics = None).into(),
                (version >= 3).then_some(Cluster),
            );
        }
        ApiKey::ElectLeaders => {
            let data = message!(
                elect_leaders_request::TopicPartitions,
                topic = name(),
                partitions = vec![0]
            );
            (message!(ElectLeadersRequest, topic_partitions = Some(vec![data])).into(), Cluster)
        }
        ApiKey::DescribeUserScramCredentials => {
            (DescribeUserScramCredentialsRequest::default().into(), Cluster)
        }
        ApiKey::AlterUserScramCredentials => {
            let data = message!(
                alter_user_scram_credentials_request::ScramCredentialUpsertion,
                name = text("mallory"),
                mechanism = 1,
                iterations = 4_096,
                salted_password = vec![0; 32].into()
            );
            (message!(AlterUserScramCredentialsRequest, upsertions = vec![data]).into(), Cluster)
        }
        ApiKey::CreateDelegationToken => (CreateDelegationTokenRequest::default().into(), Token),
        ApiKey::RenewDelegationToken => (RenewDelegationTokenRequest::default().into(), Token),
        ApiKey::ExpireDelegationToken => (ExpireDelegationTokenRequest::default().into(), Token),
        ApiKey::DescribeDelegationToken => {
            (DescribeDelegationTokenRequest::default().into(), Token)
        }
        ApiKey::CreateAcls => (
            message!(CreateAclsRequest, creations = vec![allow("*", ALL, TOPIC, "*")]).into(),
            Cluster,
        ),
        ApiKey::DeleteAcls => {
            (message!(DeleteAclsRequest, filters = vec![any_acl()]).into(), Cluster)
        }
        ApiKey::DescribeAcls => (all_acls().into(), Cluster),
        ApiKey::UnregisterBroker => {
            (message!(UnregisterBrokerRequest, broker_id = BrokerId(1)).into(), Cluster)
        }
        ApiKey::AlterPartitionReassignments => {
            (AlterPartitionReassignmentsRequest::default().into(), Cluster)
        }
        ApiKey::ListPartitionReassignments => {
            (ListPartitionReassignmentsRequest::default().into(), Cluster)
        }
        ApiKey::ListConfigResources => (ListConfigResourcesRequest::default().into(), Cluster),
        ApiKey::GetTelemetrySubscriptions => {
            let request =
                message!(GetTelemetrySubscriptionsRequest, client_instance_id = Uuid::from_u128(7));
            return (request.into(), None);
        }
        ApiKey::PushTelemetry => {
            (PushTelemetryRequest::default().into(), ResponseError::InvalidRequest)
        }
        ApiKey::DescribeClientQuotas => (DescribeClientQuotasRequest::default().into(), Cluster),
        ApiKey::AlterClientQuotas => {
            use alter_client_quotas_request::*;
            let user = message!(EntityData, entity_type = text("user"), entity_name = None);
            let op = message!(OpData, key = text("producer_byte_rate"), value = 1.0);
            let entry = message!(EntryData, entity = vec![user], ops = vec![op]);
            (message!(AlterClientQuotasRequest, entries = vec![entry]).into(), Cluster)
        }
        ApiKey::DescribeQuorum => (DescribeQuorumRequest::default().into(), Cluster),
        ApiKey::UpdateFeatures => (UpdateFeaturesRequest::default().into(), Cluster),
        ApiKey::AddRaftVoter => (AddRaftVoterRequest::default().into(), Cluster),
        ApiKey::RemoveRaftVoter => (RemoveRaftVoterRequest::default().into(), Cluster),
        other => panic!("add a sample request for {other:?}"),
    };
    (request, Some(error))
}

/// A DeleteAcls filter that matches every ACL.
pub(super) fn any_acl() -> delete_acls_request::DeleteAclsFilter {
    message!(
        delete_acls_request::DeleteAclsFilter,
        resource_type_filter = 1,
        resource_name_filter = None,
        pattern_type_filter = 1,
        principal_filter = None,
        host_filter = None,
        operation = 1,
        permission_type = 1,
    )
}

pub(super) fn all_acls() -> DescribeAclsRequest {
    message!(
        DescribeAclsRequest,
        resource_type_filter = 1,
        resource_name_filter = None,
        pattern_type_filter = 1,
        principal_filter = None,
        host_filter = None,
        operation = 1,
        permission_type = 1,
    )
}
