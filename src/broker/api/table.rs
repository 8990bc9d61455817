//! The API table: the ordering, access rule and handler of every API. It produces both the dispatch
//! and the list in ApiVersions.
//!
//! The version range of each API is in [`APIS`], because the decoder and the client need it too.
//! The build fails unless both lists have the same APIs.
//!
//! | Ordering | The next request of the connection starts |
//! |---|---|
//! | `in_order` | when the handler has returned |
//! | `deferred` | immediately |
//! | `staged` | when the handler has returned a future, which yields the response later |
//! | `records` | the same, but the future yields an [`Outcome`] |

use kafka_protocol::messages::{ApiKey, RequestKind, api_versions_response::ApiVersion};

use super::{
    access::{Access, Anyone, Cluster, ClusterOr, Each, Group, InHandler, Rule},
    acls, admin, alter_configs, cluster, configs, coordinators, delete_records, describe,
    discovery, fetch, group_handlers, log_dirs, offsets, produce, producers, quorum,
    reply::Outcome,
    request::RequestContext,
    session, tokens, users,
};
use crate::{
    net::{CloseReason, Reply, Started},
    protocol::api::{APIS, Api},
    security::Operation::*,
};

/// Applies the access rule, and calls the handler unless the rule denies the whole request.
macro_rules! respond {
    ($context:ident, $request:ident, $rule:expr, $handler:path) => {{
        let mut request = $request;
        let response = match $rule.check(&$context, &mut request) {
            Access::Denied(response) => response,
            access => access.complete($handler(&$context, request).await),
        };
        $context.reply(Outcome::Response(response.into()))
    }};
}

macro_rules! start {
    (in_order, $($call:tt)*) => { Started::Now(respond!($($call)*)) };
    (deferred, $($call:tt)*) => { Started::later(async move { respond!($($call)*) }) };
    (staged, $context:ident, $request:ident, $rule:expr, $handler:path) => {{
        let mut request = $request;
        match $rule.check(&$context, &mut request) {
            Access::Denied(response) => $context.reply(Outcome::Response(response.into())).into(),
            access => {
                let response = $handler(&$context, request).await;
                Started::later(async move {
                    $context.reply(Outcome::Response(access.complete(response.await).into()))
                })
            }
        }
    }};
    (records, $context:ident, $request:ident, $rule:expr, $handler:path) => {{
        // An outcome need not be a response that denials could be merged into.
        let InHandler = $rule;
        let outcome = $handler(&$context, $request).await;
        let context = $context.without_carrier();
        Started::later(async move { context.reply(outcome.await) })
    }};
}

macro_rules! api_table {
    ($($key:ident: $ordering:ident, $rule:expr, $handler:path;)*) => {
        const SERVED: &[Api] = &[$(versions(ApiKey::$key)),*];

        /// Authorizes a decoded request and starts its handler.
        pub(super) async fn dispatch(context: RequestContext, request: RequestKind) -> Started {
            match request {
                $(RequestKind::$key(request) => start!($ordering, context, request, $rule, $handler),)*
                _ => Reply::Close(CloseReason::UnsupportedRequest).into(),
            }
        }
    };
}

api_table! {
    Produce: records, InHandler, produce::start;
    Fetch: records, InHandler, fetch::start;
    ListOffsets: in_order, Each(Describe), offsets::list_offsets;
    Metadata: deferred, InHandler, discovery::metadata;
    OffsetCommit: in_order, (Group(Read), Each(Read)), group_handlers::offset_commit;
    OffsetFetch: in_order, InHandler, group_handlers::offset_fetch;
    FindCoordinator: in_order, InHandler, coordinators::find_coordinator;
    JoinGroup: deferred, Group(Read), group_handlers::join_group;
    Heartbeat: in_order, Group(Read), group_handlers::heartbeat;
    LeaveGroup: in_order, Group(Read), group_handlers::leave_group;
    SyncGroup: deferred, Group(Read), group_handlers::sync_group;
    DescribeGroups: in_order, Each(Describe), group_handlers::describe_groups;
    ListGroups: in_order, InHandler, group_handlers::list_groups;
    SaslHandshake: in_order, Anyone, session::unexpected_handshake;
    ApiVersions: in_order, Anyone, discovery::api_versions;
    CreateTopics: in_order, ClusterOr(Create, Each(Create)), admin::create_topics;
    DeleteTopics: in_order, InHandler, admin::delete_topics;
    DeleteRecords: staged, Each(Delete), delete_records::start;
    InitProducerId: in_order, InHandler, producers::init_producer_id;
    OffsetForLeaderEpoch: in_order, ClusterOr(ClusterAction, Each(Describe)), offsets::offset_for_leader_epoch;
    DescribeAcls: in_order, Cluster(Describe), acls::describe_acls;
    CreateAcls: in_order, Cluster(Alter), acls::create_acls;
    DeleteAcls: in_order, Cluster(Alter), acls::delete_acls;
    DescribeConfigs: in_order, Each(DescribeConfigs), configs::describe_configs;
    AlterConfigs: in_order, Each(AlterConfigs), alter_configs::alter_configs;
    AlterReplicaLogDirs: in_order, Cluster(Alter), log_dirs::alter_replica_log_dirs;
    DescribeLogDirs: in_order, Cluster(Describe), log_dirs::describe_log_dirs;
    SaslAuthenticate: in_order, Anyone, session::unexpected_authenticate;
    CreatePartitions: in_order, Each(Alter), admin::create_partitions;
    CreateDelegationToken: in_order, InHandler, tokens::create;
    RenewDelegationToken: in_order, InHandler, tokens::renew;
    ExpireDelegationToken: in_order, InHandler, tokens::expire;
    DescribeDelegationToken: in_order, InHandler, tokens::describe;
    DeleteGroups: in_order, Each(Delete), group_handlers::delete_groups;
    ElectLeaders: in_order, Cluster(Alter), cluster::elect_leaders;
    IncrementalAlterConfigs: in_order, Each(AlterConfigs), alter_configs::incremental_alter_configs;
    AlterPartitionReassignments: in_order, Cluster(Alter), cluster::alter_partition_reassignments;
    ListPartitionReassignments: in_order, Cluster(Describe), cluster::list_partition_reassignments;
    OffsetDelete: in_order, (Group(Delete), Each(Read)), group_handlers::offset_delete;
    DescribeUserScramCredentials: in_order, Cluster(Describe), users::describe_credentials;
    AlterUserScramCredentials: in_order, Cluster(Alter), users::alter_credentials;
    DescribeQuorum: in_order, Cluster(Describe), quorum::describe_quorum;
    UpdateFeatures: in_order, Cluster(Alter), cluster::update_features;
    DescribeCluster: in_order, Anyone, describe::describe_cluster;
    DescribeProducers: in_order, Each(Read), producers::describe_producers;
    UnregisterBroker: in_order, Cluster(Alter), cluster::unregister_broker;
    DescribeTopicPartitions: in_order, InHandler, describe::describe_topic_partitions;
    AddRaftVoter: in_order, Cluster(Alter), quorum::add_raft_voter;
    RemoveRaftVoter: in_order, Cluster(Alter), quorum::remove_raft_voter;
}

const _: () = assert!(SERVED.len() == APIS.len(), "an API in APIS is missing from the table");

const fn versions(key: ApiKey) -> Api {
    let mut index = 0;
    while APIS[index].key as i16 != key as i16 {
        index += 1;
    }
    APIS[index]
}

/// The APIs and versions that ApiVersions lists.
pub(super) fn advertised() -> Vec<ApiVersion> {
    SERVED.iter().map(Api::advertise).collect()
}
