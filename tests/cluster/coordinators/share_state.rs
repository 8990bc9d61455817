//! The share coordinator, its topic and its feature levels, through raw requests.

use std::time::Duration;

use kafka_protocol::{
    messages::*,
    protocol::{Request, StrBytes},
};
use ottla_core::{base::TopicId, protocol::ResponseError};
use tokio::time::{sleep, timeout};

use crate::common::{LONG, Machine, TestCluster, TestNode, call, eventually};

const STATE_TOPIC: &str = "__share_group_state";
const SETTINGS: &[(&str, &str)] = &[
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("share.coordinator.snapshot.update.records.per.snapshot", "1"),
    ("share.coordinator.state.topic.prune.interval.ms", "50"),
];
const GROUP: StrBytes = StrBytes::from_static_str("workers");

async fn until<R: Request>(
    node: &TestNode,
    request: &R,
    version: i16,
    holds: impl Fn(&R::Response) -> bool,
) -> R::Response {
    let attempts = async {
        let mut stream = node.connect().await;
        loop {
            let response = call(&mut stream, request, version).await;
            if holds(&response) {
                return response;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, attempts).await.expect("the request never succeeded")
}

fn find_request(key: &str) -> FindCoordinatorRequest {
    let keys = vec![key.to_owned().into()];
    FindCoordinatorRequest::default().with_key_type(2).with_coordinator_keys(keys)
}

async fn find(node: &TestNode, key: &str, version: i16) -> Option<ResponseError> {
    let response = call(&mut node.connect().await, &find_request(key), version).await;
    ResponseError::try_from_code(response.coordinators[0].error_code)
}

/// The group's state in partition 0 of a topic.
struct SharePartition<'a> {
    node: &'a TestNode,
    topic: TopicId,
}

impl SharePartition<'_> {
    /// Waits until the coordinator has loaded. Returns the start offset.
    async fn start_offset(&self) -> i64 {
        let find = find_request(&format!("workers:{}:0", self.topic));
        until(self.node, &find, 6, |found| found.coordinators[0].error_code == 0).await;
        let topic = read_share_group_state_summary_request::ReadStateSummaryData::default()
            .with_topic_id(self.topic.0)
            .with_partitions(vec![Default::default()]);
        let request = ReadShareGroupStateSummaryRequest::default()
            .with_group_id(GROUP)
            .with_topics(vec![topic]);
        let response =
            until(self.node, &request, 0, |it| it.results[0].partitions[0].error_code == 0);
        response.await.results[0].partitions[0].start_offset
    }

    async fn initialize(&self) {
        let topic = initialize_share_group_state_request::InitializeStateData::default()
            .with_topic_id(self.topic.0)
            .with_partitions(vec![Default::default()]);
        let request = InitializeShareGroupStateRequest::default()
            .with_group_id(GROUP)
            .with_topics(vec![topic]);
        let response = call(&mut self.node.connect().await, &request, 0).await;
        assert_eq!(response.results[0].partitions[0].error_code, 0, "{response:?}");
    }

    async fn acknowledge(&self, leader_epoch: i32, start_offset: i64, offset: i64) -> i16 {
        use write_share_group_state_request::*;
        let batch = StateBatch::default().with_first_offset(offset).with_last_offset(offset);
        let partition = PartitionData::default()
            .with_leader_epoch(leader_epoch)
            .with_start_offset(start_offset)
            .with_state_batches(vec![batch.with_delivery_state(2).with_delivery_count(1)]);
        let topic =
            WriteStateData::default().with_topic_id(self.topic.0).with_partitions(vec![partition]);
        let request =
            WriteShareGroupStateRequest::default().with_group_id(GROUP).with_topics(vec![topic]);
        call(&mut self.node.connect().await, &request, 0).await.results[0].partitions[0].error_code
    }

    async fn ranges(&self, leader_epoch: i32) -> Vec<(i64, i64)> {
        use read_share_group_state_request::*;
        let partition = PartitionData::default().with_leader_epoch(leader_epoch);
        let topic =
            ReadStateData::default().with_topic_id(self.topic.0).with_partitions(vec![partition]);
        let request =
            ReadShareGroupStateRequest::default().with_group_id(GROUP).with_topics(vec![topic]);
        let response = call(&mut self.node.connect().await, &request, 0).await;
        let batches = response.results[0].partitions[0].state_batches.iter();
        batches.map(|batch| (batch.first_offset, batch.last_offset)).collect()
    }

    async fn delete(&self) {
        let topic = delete_share_group_state_request::DeleteStateData::default()
            .with_topic_id(self.topic.0)
            .with_partitions(vec![Default::default()]);
        let request =
            DeleteShareGroupStateRequest::default().with_group_id(GROUP).with_topics(vec![topic]);
        let response = call(&mut self.node.connect().await, &request, 0).await;
        assert_eq!(response.results[0].partitions[0].error_code, 0, "{response:?}");
    }
}

async fn wait_for_log_start(node: &TestNode, offset: i64) {
    let earliest = list_offsets_request::ListOffsetsPartition::default().with_timestamp(-2);
    let topic = list_offsets_request::ListOffsetsTopic::default()
        .with_name(TopicName(STATE_TOPIC.into()))
        .with_partitions(vec![earliest]);
    let request =
        ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
    until(node, &request, 7, |response| response.topics[0].partitions[0].offset == offset).await;
}

#[tokio::test]
async fn state_survives_pruning_and_a_restart_until_its_topic_is_deleted() {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, SETTINGS).await;
    node.create_topic("jobs").await;
    let topic = node.node.context().image().topic_by_name("jobs").unwrap().id;
    assert_eq!(find(&node, "workers", 6).await, Some(ResponseError::InvalidRequest));
    assert_eq!(find(&node, &format!("g:{topic}:0"), 5).await, Some(ResponseError::InvalidRequest));
    let state = SharePartition { node: &node, topic };
    assert_eq!(state.start_offset().await, -1);
    // The records are: snapshot, update, snapshot, update.
    state.initialize().await;
    for (start_offset, offset) in [(1, 5), (2, 6), (3, 9)] {
        assert_eq!(state.acknowledge(4, start_offset, offset).await, 0);
    }
    wait_for_log_start(&node, 2).await;
    node.stop().await;

    let node = TestCluster::standalone(&machine, SETTINGS).await;
    let state = SharePartition { node: &node, topic };
    assert_eq!((state.start_offset().await, state.ranges(4).await), (3, vec![(5, 6), (9, 9)]));
    assert_eq!(state.acknowledge(3, 20, 21).await, ResponseError::FencedLeaderEpoch.code());
    state.delete().await;
    assert_eq!(state.start_offset().await, -1);
    state.initialize().await;
    node.command("topic delete jobs").await.assert(0, "jobs");
    wait_for_log_start(&node, 7).await;
    assert_eq!(node.metric(r#"ottla_budget_used_bytes{budget="share"}"#), Some(0.0));
    node.stop().await;
}

#[tokio::test]
async fn the_offsets_of_an_empty_group_id_get_an_error_that_is_not_retried() {
    use describe_share_group_offsets_request::*;
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, SETTINGS).await;
    node.create_topic("jobs").await;
    let topic = DescribeShareGroupOffsetsRequestTopic::default()
        .with_topic_name(TopicName("jobs".into()))
        .with_partitions(vec![0]);
    let group = DescribeShareGroupOffsetsRequestGroup::default().with_topics(Some(vec![topic]));
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
    let response = call(&mut node.connect().await, &request, 0).await;
    assert_eq!(response.groups[0].error_code, ResponseError::InvalidGroupId.code());
    node.stop().await;
}

/// Returns the error message, if there is one.
async fn update(node: &TestNode, feature: &'static str, level: i16, kind: i8) -> Option<String> {
    let update = update_features_request::FeatureUpdateKey::default()
        .with_feature(feature.into())
        .with_max_version_level(level)
        .with_upgrade_type(kind);
    let request = UpdateFeaturesRequest::default().with_feature_updates(vec![update]);
    let response = call(&mut node.connect().await, &request, 2).await;
    if response.error_code != 0 {
        return Some(response.error_message.unwrap().to_string());
    }
    let is_applied =
        || node.node.context().image().feature(feature).unwrap_or(0) == i32::from(level);
    eventually("the level", || is_applied().then_some(())).await;
    None
}

#[tokio::test]
async fn share_groups_need_their_feature_and_a_state_topic_that_keeps_its_records() {
    let node = TestCluster::standalone(&Machine::default(), SETTINGS).await;
    assert_eq!(update(&node, "share.version", 0, 2).await, None);
    let key = "workers:AAAAAAAAAAAAAAAAAAAABw:0";
    assert_eq!(find(&node, key, 6).await, Some(ResponseError::UnsupportedVersion));
    assert_eq!(update(&node, "share.version", 2, 1).await, None);
    until(&node, &find_request(key), 6, |found| found.coordinators[0].error_code == 0).await;

    let mut stream = node.connect().await;
    for (name, value) in [("cleanup.policy", Some("compact")), ("retention.ms", None)] {
        let config = incremental_alter_configs_request::AlterableConfig::default()
            .with_name(name.into())
            .with_config_operation(i8::from(value.is_none()))
            .with_value(value.map(Into::into));
        let resource = incremental_alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(STATE_TOPIC.into())
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let code = call(&mut stream, &request, 1).await.responses[0].error_code;
        assert_eq!(code, ResponseError::InvalidConfig.code(), "{name}");
    }
    let topic = create_partitions_request::CreatePartitionsTopic::default()
        .with_name(TopicName(STATE_TOPIC.into()))
        .with_count(2)
        .with_assignments(None);
    let grow = CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
    let code = call(&mut stream, &grow, 3).await.results[0].error_code;
    assert_eq!(code, ResponseError::InvalidPartitions.code());

    assert_eq!(update(&node, "share.version", 0, 2).await, None);
    assert_eq!(find(&node, key, 6).await, Some(ResponseError::UnsupportedVersion));
    assert_eq!(update(&node, "share.version", 2, 1).await, None);
    node.stop().await;
}
