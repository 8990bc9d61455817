//! Groups whose records or topics were deleted.

use kafka_protocol::messages::{
    DeleteRecordsRequest, TopicName,
    delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
};
use ottla::client::{Consumer, ConsumerConfig, GroupConfig, Subscription};
use serde_json::{Value, json};
use tokio::time::{Duration, sleep, timeout};

use super::{Shell, committed, node_with_topic};
use crate::common::{LONG, call, eventually};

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
