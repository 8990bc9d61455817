//! `ottla group` for groups that commit offsets.

use kafka_protocol::messages::{
    DeleteRecordsRequest, GroupId, TopicName,
    delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
};
use ottla_client::{Consumer, ConsumerConfig, GroupConfig, Lane, Subscription, Target};
use ottla_core::protocol::generated::{
    StreamsGroupHeartbeatRequest, streams_group_heartbeat_request,
};
use serde_json::{Value, json};
use tokio::time::{Duration, sleep, timeout};

use super::{Shell, committed, node_with_topic};
use crate::common::{LONG, Machine, TestCluster, call, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn lag_excludes_deleted_records() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    let script = r"seq 100 | ottla produce t
        for group in 'a\b' 'a\\b'; do ottla group reset-offsets $group -t t --to-offset 10 --execute; done";
    shell.run(script).await.ok();
    for (deleted, lag) in [(0, 90), (40, 60), (100, 0)] {
        let partition = DeleteRecordsPartition::default().with_offset(deleted);
        let topic = DeleteRecordsTopic::default()
            .with_name(TopicName("t".into()))
            .with_partitions(vec![partition]);
        let request =
            DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        let response = call(&mut node.connect().await, &request, 2).await;
        assert_eq!(response.topics[0].partitions[0].error_code, 0);

        let described = shell.run(r"ottla group describe 'a\b' -o json").await.ok();
        assert_eq!(
            serde_json::from_str::<Value>(&described).unwrap()[0]["partitions"][0]["lag"],
            lag
        );
        for label in [r"a\\b", r"a\\\\b"] {
            let name =
                format!(r#"ottla_group_lag_records{{group="{label}",topic="t",partition="0"}}"#);
            assert_eq!(eventually(&name, || node.metric(&name)).await, f64::from(lag));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_can_be_deleted_after_its_only_topic() {
    let node = node_with_topic().await;
    let shell = Shell::new(&node);
    let script = "ottla group reset-offsets g -t t --to-earliest --execute; ottla topic delete t";
    shell.run(script).await.ok();
    let offsets_are_gone = async {
        while committed(&node, "g").await.is_some() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, offsets_are_gone).await.unwrap();
    shell.run("ottla group delete g").await.ok();
    assert_eq!(shell.run("ottla group list -o json").await.ok(), "[]\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn both_group_types_are_shown_with_their_total_lag() {
    let node = node_with_topic().await;
    node.create_topic("u").await;
    let shell = Shell::new(&node);
    let script = "seq 10 | ottla produce t; seq 5 | ottla produce u
        for group in new old; do ottla group reset-offsets $group -t t -t u --to-offset 2 --execute; done";
    shell.run(script).await.ok();
    let mut member = Consumer::new(node.client(), ConsumerConfig::default());
    let group = GroupConfig { auto_commit: None, ..GroupConfig::new("new") };
    member.subscribe_consumer_protocol(Subscription::Topics(vec!["t".into()]), group, None);
    member.poll(LONG).await.unwrap().unwrap();

    for command in ["list --lag", "describe new old"] {
        let printed = shell.run(&format!("ottla group {command} -o json")).await.ok();
        let groups: Vec<Value> = serde_json::from_str(&printed).unwrap();
        let shown: Vec<_> = groups.iter().map(|it| json!([it["kind"], it["total_lag"]])).collect();
        assert_eq!(shown, [json!(["consumer", 11]), json!(["classic", 11])], "{command}");
    }
    let table = shell.run("ottla group describe new").await.ok();
    let id = member.group_metadata().unwrap().member;
    assert!(table.contains("type consumer  total lag 11") && table.contains(&id), "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_streams_group_that_is_not_ready_is_shown_with_its_source_topics() {
    use streams_group_heartbeat_request::{Subtopology, Topology};
    let node = TestCluster::standalone(&Machine::default(), &[]).await;
    node.create_topic("t").await;
    let shell = Shell::new(&node);
    // This also waits for the coordinator.
    shell.run("ottla group reset-offsets app -t t --to-earliest --execute").await.ok();
    let subtopology = Subtopology::default()
        .with_subtopology_id("0".into())
        .with_source_topics(vec![TopicName("t".into()), TopicName("later".into())]);
    let join = StreamsGroupHeartbeatRequest::default()
        .with_group_id(GroupId("app".into()))
        .with_member_id("thread".into())
        .with_rebalance_timeout_ms(60_000)
        .with_process_id(Some("process".into()))
        .with_topology(Some(Topology::default().with_subtopologies(vec![subtopology])))
        .with_active_tasks(Some(Vec::new()))
        .with_standby_tasks(Some(Vec::new()))
        .with_warmup_tasks(Some(Vec::new()));
    let response = node.shared_client.call(Target::Any, Lane::GENERAL, &join).await.unwrap();
    assert_eq!(response.error_code, 0, "{response:?}");
    shell.run("ottla group describe app").await.reports(0, "later is missing, t has 1 partition");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_streams_group_is_shown_with_its_tasks_and_topology() {
    use streams_group_heartbeat_request::{Subtopology, Topology};
    let settings = [
        ("group.streams.initial.rebalance.delay.ms", "0"),
        ("group.streams.assignment.interval.ms", "0"),
    ];
    let node = TestCluster::standalone(&Machine::default(), &settings).await;
    node.create_topic("t").await;
    let shell = Shell::new(&node);
    let script = "seq 10 | ottla produce t
        ottla group reset-offsets app -t t --to-offset 2 --execute";
    shell.run(script).await.ok();
    let subtopology = Subtopology::default()
        .with_subtopology_id("0".into())
        .with_source_topics(vec![TopicName("t".into())]);
    let member = StreamsGroupHeartbeatRequest::default()
        .with_group_id(GroupId("app".into()))
        .with_member_id("thread".into());
    let join = (member.clone())
        .with_rebalance_timeout_ms(60_000)
        .with_process_id(Some("process".into()))
        .with_topology(Some(Topology::default().with_subtopologies(vec![subtopology])))
        .with_active_tasks(Some(Vec::new()))
        .with_standby_tasks(Some(Vec::new()))
        .with_warmup_tasks(Some(Vec::new()));
    let heartbeat = async |request: StreamsGroupHeartbeatRequest| {
        let response = node.shared_client.call(Target::Any, Lane::GENERAL, &request).await;
        let response = response.unwrap();
        assert_eq!(response.error_code, 0, "{response:?}");
        response
    };
    let assigned = async {
        let mut response = heartbeat(join).await;
        while response.active_tasks.is_none_or(|tasks| tasks.is_empty()) {
            sleep(Duration::from_millis(20)).await;
            response = heartbeat(member.clone().with_member_epoch(response.member_epoch)).await;
        }
    };
    timeout(LONG, assigned).await.unwrap();

    let printed = shell.run("ottla group describe app -o json").await.ok();
    let group = &serde_json::from_str::<Value>(&printed).unwrap()[0];
    assert_eq!((&group["kind"], &group["total_lag"]), (&json!("streams"), &json!(8)));
    assert_eq!(group["partitions"][0]["member"], "thread");
    assert_eq!(group["member_details"][0]["tasks"]["active"], json!(["0_0"]));
    assert_eq!(group["topology"]["subtopologies"][0]["source_topics"], json!(["t"]));
    let table = shell.run("ottla group describe app").await.ok();
    assert!(table.contains("0_0") && table.contains("SUBTOPOLOGY"), "{table}");

    let reset = "ottla group reset-offsets app --to-latest --execute";
    shell.run(reset).await.reports(1, "stop the group's consumers");
    let error =
        ottla_client::streams_groups::describe(&node.shared_client, "none").await.unwrap_err();
    assert!(error.to_string().starts_with("StreamsGroupDescribe of Streams group none"), "{error}");
    heartbeat(member.with_member_epoch(-1)).await;
    shell.run(reset).await.ok();
    assert_eq!(committed(&node, "app").await, Some(10));
    shell.run("ottla group delete-offsets app -t t; ottla group delete app").await.ok();
}
