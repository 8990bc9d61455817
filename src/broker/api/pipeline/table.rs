//! The API table: the ordering, access rule, quota class and handler of every API.
//!
//! The version range of each API is in [`APIS`] or [`NEW_APIS`], because the decoder needs it too.
//! The build fails unless the table has the same APIs as those lists.
//!
//! A handler uses the types of the `kafka-protocol` crate, also for versions that only the generated
//! codec has. If it needs a field that those types lack, its row is in the `generated` block.
//!
//! | Ordering | The next request of the connection starts |
//! |---|---|
//! | `in_order` | when the handler has returned |
//! | `deferred` | immediately |
//! | `staged` | when the handler has returned a future, which yields the response later |
//! | `records` | the same, but the future yields an [`Outcome`] |

use kafka_protocol::messages::{
    ApiKey, RequestKind, ResponseKind, api_versions_response::ApiVersion,
};
use ottla_access::net::{CloseReason, Reply, Started};
use ottla_core::{
    protocol::{
        Key,
        api::{self, APIS, Body, NEW_APIS, RequestBody},
        generated,
    },
    security::Operation::*,
};

use super::{
    audit::PendingChange,
    meter::QuotaClass::{self, *},
    reply::Outcome,
    request::RequestContext,
    session,
};
use crate::{
    admin::{
        self, alter_configs, cluster, configs, describe, discovery, log_dirs, quorum, quotas,
        telemetry,
    },
    groups::{consumer_groups, coordinators, group_handlers, streams_groups},
    records::{delete_records, fetch, offsets, produce},
    security::{
        access::{Access, Anyone, Cluster, ClusterOr, Each, Group, InHandler, MayCreate, Rule},
        acls, tokens, users,
    },
    share,
    transactions::{self, markers, producers, txn_offsets},
};

/// Applies the access rule, and calls the handler unless the rule denies the whole request.
macro_rules! respond {
    ($outcome:ident, $context:ident, $request:ident, $rule:expr, $handler:path) => {{
        let (mut request, mut $context) = ($request, $context);
        $context.keep_reasons(&request);
        let response = match $rule.check(&$context, &mut request) {
            Access::Denied(response) => response,
            access => {
                let change = PendingChange::start(&$context, &request).await;
                access.complete(change.finish($handler(&$context, request).await))
            }
        };
        $context.reply(Outcome::$outcome(response.into()))
    }};
}

macro_rules! start {
    (in_order, $($call:tt)*) => { Started::Now(respond!($($call)*)) };
    (deferred, $($call:tt)*) => { Started::later(async move { respond!($($call)*) }) };
    (staged, $outcome:ident, $context:ident, $request:ident, $rule:expr, $handler:path) => {{
        let (mut request, mut $context) = ($request, $context);
        $context.keep_reasons(&request);
        match $rule.check(&$context, &mut request) {
            Access::Denied(response) => $context.reply(Outcome::$outcome(response.into())).into(),
            access => {
                let change = PendingChange::start(&$context, &request).await;
                let response = $handler(&$context, request).await;
                Started::later(async move {
                    let response = access.complete(change.finish(response.await));
                    $context.reply(Outcome::$outcome(response.into()))
                })
            }
        }
    }};
    (records, $outcome:ident, $context:ident, $request:ident, $rule:expr, $handler:path) => {{
        // An outcome need not be a response that denials could be merged into.
        let InHandler = $rule;
        let outcome = $handler(&$context, $request).await;
        let context = $context.without_carrier();
        Started::later(async move { context.reply(outcome.await) })
    }};
}

/// The responses that are named here have no such field.
macro_rules! throttle_time_field {
    (SaslHandshake, $response:ident) => {
        None
    };
    (SaslAuthenticate, $response:ident) => {
        None
    };
    (WriteTxnMarkers, $response:ident) => {
        None
    };
    (DescribeQuorum, $response:ident) => {
        None
    };
    (InitializeShareGroupState, $response:ident) => {
        None
    };
    (ReadShareGroupState, $response:ident) => {
        None
    };
    (WriteShareGroupState, $response:ident) => {
        None
    };
    (DeleteShareGroupState, $response:ident) => {
        None
    };
    (ReadShareGroupStateSummary, $response:ident) => {
        None
    };
    ($key:ident, $response:ident) => {
        Some(&mut $response.throttle_time_ms)
    };
}

macro_rules! api_table {
    (
        generated {
            $($new:ident: $new_ordering:ident, $new_rule:expr, $new_class:expr, $new_handler:path;)*
        }
        $($key:ident: $ordering:ident, $rule:expr, $class:expr, $handler:path;)*
    ) => {
        const KEYS: &[i16] = &[$(generated::ApiKey::$new as i16,)* $(ApiKey::$key as i16),*];

        /// Authorizes a decoded request and starts its handler.
        pub(crate) async fn dispatch(context: RequestContext, body: RequestBody) -> Started {
            if let Body::Generated(request) = &body {
                context.await_unknown_topics(request).await;
            }
            let request = match body {
                $(Body::Generated(generated::RequestKind::$new(request)) => {
                    return start!($new_ordering, Generated, context, request, $new_rule, $new_handler);
                })*
                body => body.into_codec(),
            };
            if let Some(request) = &request {
                context.await_unknown_topics(request).await;
            }
            match request {
                $(Some(RequestKind::$key(request)) => start!($ordering, Response, context, request, $rule, $handler),)*
                _ => Reply::Close(CloseReason::UnsupportedRequest).into(),
            }
        }

        /// The quotas that an API is charged to.
        pub(crate) const fn quota_class(key: Key) -> QuotaClass {
            match key {
                $(Key::Codec(ApiKey::$key) => $class,)*
                $(_ if key.code() == generated::ApiKey::$new as i16 => $new_class,)*
                _ => Exempt,
            }
        }

        /// The `throttle_time_ms` of a response, if it has one.
        pub(crate) const fn throttle_time_field(response: &mut ResponseKind) -> Option<&mut i32> {
            match response {
                $(ResponseKind::$key(_response) => throttle_time_field!($key, _response),)*
                _ => None,
            }
        }

        /// The same for the rows of the `generated` block.
        pub(crate) const fn generated_throttle_time_field(
            response: &mut generated::ResponseKind,
        ) -> Option<&mut i32> {
            match response {
                $(generated::ResponseKind::$new(_response) => throttle_time_field!($new, _response),)*
                _ => None,
            }
        }
    };
}

api_table! {
    generated {
        ApiVersions: in_order, Anyone, RequestTime, discovery::api_versions;
        TxnOffsetCommit: in_order, InHandler, RequestTime, txn_offsets::txn_offset_commit;
        WriteTxnMarkers: in_order, ClusterOr(Alter, Cluster(ClusterAction)), RequestTime, markers::write_txn_markers;
        ShareFetch: records, InHandler, AcquiredBytes, share::delivery::fetch;
        ShareAcknowledge: staged, InHandler, RequestTime, share::delivery::acknowledge;
        WriteShareGroupState: in_order, Cluster(ClusterAction), RequestTime, share::state::write;
        ReadShareGroupStateSummary: in_order, Cluster(ClusterAction), RequestTime, share::state::summarize;
        StreamsGroupHeartbeat: in_order, Group(Read), RequestTime, streams_groups::heartbeat;
        StreamsGroupDescribe: in_order, Each(Describe), RequestTime, streams_groups::describe;
        DescribeShareGroupOffsets: in_order, Each(Describe), RequestTime, share::offsets::describe;
        StreamsGroupTopologyDescriptionUpdate: in_order, Group(Read), RequestTime, streams_groups::update_description;
        UnregisterController: in_order, Cluster(Alter), RequestTime, quorum::unregister_controller;
    }
    Produce: records, InHandler, ProduceBytes, produce::start;
    Fetch: records, InHandler, FetchBytes, fetch::start;
    ListOffsets: staged, Each(Describe), RequestTime, offsets::list_offsets;
    Metadata: deferred, InHandler, RequestTime, discovery::metadata;
    OffsetCommit: in_order, (Group(Read), Each(Read)), RequestTime, group_handlers::offset_commit;
    OffsetFetch: in_order, InHandler, RequestTime, group_handlers::offset_fetch;
    FindCoordinator: in_order, InHandler, RequestTime, coordinators::find_coordinator;
    JoinGroup: deferred, Group(Read), RequestTime, group_handlers::join_group;
    Heartbeat: in_order, Group(Read), RequestTime, group_handlers::heartbeat;
    LeaveGroup: in_order, Group(Read), RequestTime, group_handlers::leave_group;
    SyncGroup: deferred, Group(Read), RequestTime, group_handlers::sync_group;
    DescribeGroups: in_order, Each(Describe), RequestTime, group_handlers::describe_groups;
    ListGroups: in_order, InHandler, RequestTime, group_handlers::list_groups;
    SaslHandshake: in_order, Anyone, Exempt, session::unexpected_handshake;
    CreateTopics: in_order, MayCreate, Mutations(6), admin::create_topics;
    DeleteTopics: in_order, InHandler, Mutations(5), admin::delete_topics;
    DeleteRecords: staged, Each(Delete), RequestTime, delete_records::start;
    InitProducerId: in_order, InHandler, RequestTime, producers::init_producer_id;
    OffsetForLeaderEpoch: in_order, ClusterOr(ClusterAction, Each(Describe)), RequestTime, offsets::offset_for_leader_epoch;
    AddPartitionsToTxn: in_order, InHandler, RequestTime, transactions::add_partitions;
    AddOffsetsToTxn: in_order, InHandler, RequestTime, transactions::add_offsets;
    EndTxn: in_order, InHandler, RequestTime, transactions::end_txn;
    DescribeAcls: in_order, Cluster(Describe), RequestTime, acls::describe_acls;
    CreateAcls: in_order, Cluster(Alter), RequestTime, acls::create_acls;
    DeleteAcls: in_order, Cluster(Alter), RequestTime, acls::delete_acls;
    DescribeConfigs: in_order, Each(DescribeConfigs), RequestTime, configs::describe_configs;
    AlterConfigs: in_order, Each(AlterConfigs), RequestTime, alter_configs::alter_configs;
    AlterReplicaLogDirs: in_order, Cluster(Alter), RequestTime, log_dirs::alter_replica_log_dirs;
    DescribeLogDirs: in_order, Cluster(Describe), RequestTime, log_dirs::describe_log_dirs;
    SaslAuthenticate: in_order, Anyone, Exempt, session::unexpected_authenticate;
    CreatePartitions: in_order, Each(Alter), Mutations(3), admin::create_partitions;
    CreateDelegationToken: in_order, InHandler, RequestTime, tokens::create;
    RenewDelegationToken: in_order, InHandler, RequestTime, tokens::renew;
    ExpireDelegationToken: in_order, InHandler, RequestTime, tokens::expire;
    DescribeDelegationToken: in_order, InHandler, RequestTime, tokens::describe;
    DeleteGroups: in_order, Each(Delete), RequestTime, group_handlers::delete_groups;
    ElectLeaders: in_order, Cluster(Alter), RequestTime, cluster::elect_leaders;
    IncrementalAlterConfigs: in_order, Each(AlterConfigs), RequestTime, alter_configs::incremental_alter_configs;
    AlterPartitionReassignments: in_order, Cluster(Alter), RequestTime, cluster::alter_partition_reassignments;
    ListPartitionReassignments: in_order, Cluster(Describe), RequestTime, cluster::list_partition_reassignments;
    OffsetDelete: in_order, (Group(Delete), Each(Read)), RequestTime, group_handlers::offset_delete;
    DescribeClientQuotas: in_order, Cluster(DescribeConfigs), RequestTime, quotas::describe_client_quotas;
    AlterClientQuotas: in_order, Cluster(AlterConfigs), RequestTime, quotas::alter_client_quotas;
    DescribeUserScramCredentials: in_order, Cluster(Describe), RequestTime, users::describe_credentials;
    AlterUserScramCredentials: in_order, Cluster(Alter), RequestTime, users::alter_credentials;
    DescribeQuorum: staged, InHandler, RequestTime, quorum::describe_quorum;
    UpdateFeatures: in_order, Cluster(Alter), RequestTime, cluster::update_features;
    DescribeCluster: in_order, Anyone, RequestTime, describe::describe_cluster;
    DescribeProducers: in_order, Each(Read), RequestTime, producers::describe_producers;
    UnregisterBroker: in_order, Cluster(Alter), RequestTime, cluster::unregister_broker;
    DescribeTransactions: in_order, InHandler, RequestTime, transactions::describe;
    ListTransactions: in_order, InHandler, RequestTime, transactions::list;
    ConsumerGroupHeartbeat: in_order, Group(Read), RequestTime, consumer_groups::heartbeat;
    ConsumerGroupDescribe: in_order, Each(Describe), RequestTime, consumer_groups::describe;
    GetTelemetrySubscriptions: in_order, Anyone, RequestTime, telemetry::get_subscriptions;
    PushTelemetry: in_order, Anyone, RequestTime, telemetry::push;
    ListConfigResources: in_order, Cluster(DescribeConfigs), RequestTime, configs::list_resources;
    DescribeTopicPartitions: in_order, InHandler, RequestTime, describe::describe_topic_partitions;
    ShareGroupHeartbeat: in_order, Group(Read), RequestTime, share::groups::heartbeat;
    ShareGroupDescribe: in_order, Each(Describe), RequestTime, share::groups::describe;
    AddRaftVoter: in_order, Cluster(Alter), RequestTime, quorum::add_raft_voter;
    RemoveRaftVoter: in_order, Cluster(Alter), RequestTime, quorum::remove_raft_voter;
    InitializeShareGroupState: in_order, Cluster(ClusterAction), RequestTime, share::state::initialize;
    ReadShareGroupState: in_order, Cluster(ClusterAction), RequestTime, share::state::read;
    DeleteShareGroupState: in_order, Cluster(ClusterAction), RequestTime, share::state::delete;
    AlterShareGroupOffsets: in_order, Group(Read), RequestTime, share::offsets::alter;
    DeleteShareGroupOffsets: in_order, Group(Delete), RequestTime, share::offsets::delete;
}

const _: () = {
    assert!(KEYS.len() == APIS.len() + NEW_APIS.len(), "the table and APIS differ in length");
    let mut index = 0;
    while index < KEYS.len() {
        let key = match index.checked_sub(APIS.len()) {
            None => APIS[index].key as i16,
            Some(new) => NEW_APIS[new].0.code(),
        };
        assert!(has_row(key), "a served API is missing from the table");
        index += 1;
    }
};

const fn has_row(key: i16) -> bool {
    let mut index = 0;
    while index < KEYS.len() && KEYS[index] != key {
        index += 1;
    }
    index < KEYS.len()
}

/// The APIs and versions that ApiVersions lists.
pub(crate) fn advertised() -> Vec<ApiVersion> {
    api::advertised()
}
