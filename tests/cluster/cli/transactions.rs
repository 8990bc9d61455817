//! `txn`, transactional `produce`, `consume --isolation-level` and `feature upgrade`.

use kafka_protocol::messages::{
    ProduceRequest, TopicName, TransactionalId, UpdateFeaturesRequest,
    produce_request::{PartitionProduceData, TopicProduceData},
    update_features_request::FeatureUpdateKey,
};
use ottla_client::{Record, TransactionConfig, TransactionError, TransactionalProducer};
use ottla_core::{
    base::{Clock as _, ProducerEpoch, ProducerId, SystemClock},
    protocol::batch::{Attributes, BatchBuilder, BatchOptions, NewRecord, Producer},
};
use serde_json::{Value, json};

use super::Shell;
use crate::common::{Machine, TestCluster, TestNode, call, eventually};

const READ: &str = "ottla consume t --from-beginning --isolation-level read_committed";

async fn node() -> TestNode {
    let settings = [
        ("transaction.state.log.num.partitions", "1"),
        ("transaction.partition.verification.enable", "false"),
    ];
    let node = TestCluster::standalone(&Machine::default(), &settings).await;
    node.create_topic("t").await;
    node
}

async fn json(shell: &Shell, command: &str) -> Value {
    serde_json::from_str(&shell.run(&format!("ottla {command} -o json")).await.ok()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn produce_commits_all_lines_or_none() {
    let node = node().await;
    let shell = Shell::new(&node);
    let produce = "ottla produce t --transactional-id import -k :";
    let committed = shell.run_with_input(produce, b"k:1\nk:2\n").await.ok();
    assert_eq!(committed, "2 records (6 bytes) committed to t\n");

    // The invalid line follows once the first one is in the log.
    let script = format!(
        "(echo k:3; ottla consume t --from-beginning -n 3 >/dev/null; echo invalid) | {produce} -o json"
    );
    let failed = shell.run(&script).await;
    let report: Value = serde_json::from_str(failed.reports(2, "no record was committed")).unwrap();
    assert_eq!((&report["transaction"], &report["records"]), (&json!("aborted"), &json!(0)));

    shell.run_with_input(produce, b"k:4\n").await.ok();
    assert_eq!(shell.run(&format!("{READ} -n 3")).await.ok(), "1\n2\n4\n");
    assert_eq!(
        shell.run("ottla consume t --from-beginning --until-end").await.ok(),
        "1\n2\n3\n4\n"
    );
    shell.run(&format!("{produce} --acks 1")).await.reports(2, "requires --acks all");
    let too_long = shell.run(&format!("{produce} --transaction-timeout 2h")).await;
    too_long.reports(1, "transaction.max.timeout.ms");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_is_listed_described_and_aborted_by_fencing() {
    let node = node().await;
    let shell = Shell::new(&node);
    assert_eq!(json(&shell, "txn list").await, json!([]));
    let config = TransactionConfig::new("app");
    let mut producer = TransactionalProducer::init(node.client(), config).await.unwrap();
    producer.begin().await.unwrap();
    producer.send("t", None, Record::default()).await.unwrap();
    producer.flush().await.unwrap();
    shell.run("echo later | ottla produce t").await.ok();
    assert_eq!(shell.run(&format!("{READ} --until-end")).await.ok(), "");

    assert_eq!(json(&shell, "txn list --state ongoing").await[0]["transactional_id"], "app");
    assert_eq!(json(&shell, "txn list --pattern ap").await, json!([]));
    assert_eq!(json(&shell, "txn list --hanging").await, json!([]));
    let partitions = json!([{"topic": "t", "partition": 0}]);
    assert_eq!(json(&shell, "txn describe app").await[0]["partitions"], partitions);
    shell.run("ottla txn describe other").await.reports(1, "ottla txn list");
    let by_offset = "ottla txn abort -t t -p 0 --start-offset 0 --min-age 0s --execute";
    shell.run(by_offset).await.reports(1, "run 'ottla txn abort app'");

    assert!(shell.run("ottla txn abort app").await.ok().contains("Dry run"));
    assert_eq!(json(&shell, "txn describe app").await[0]["state"], "Ongoing");
    assert_eq!(json(&shell, "txn abort app --execute").await[0]["result"], "aborted");
    assert_eq!(shell.run(&format!("{READ} -n 1")).await.ok(), "later\n");
    assert!(!producer.commit().await.unwrap_err().may_have_committed());
    assert!(matches!(producer.abort().await, Err(TransactionError::Fenced(_))));
    shell.run("ottla txn abort app --execute").await.reports(1, "has no open transaction");
}

/// Writes a transactional batch to `t` that no coordinator knows of.
async fn write_hanging_batch(node: &TestNode) {
    let producer = Producer { id: ProducerId(4242), epoch: ProducerEpoch(0), base_sequence: 0 };
    let attributes = Attributes::default().with_transactional(true);
    let mut batch =
        BatchBuilder::new(BatchOptions { producer, attributes, ..BatchOptions::default() });
    let timestamp_ms = SystemClock.wall_ms();
    batch.push(&NewRecord { timestamp_ms, key: None, value: Some(b"hanging"), headers: &[] });
    let partition =
        PartitionProduceData::default().with_records(Some(batch.build().unwrap().bytes().clone()));
    let topic = TopicProduceData::default()
        .with_name(TopicName("t".into()))
        .with_partition_data(vec![partition]);
    let request = ProduceRequest::default()
        .with_transactional_id(Some(TransactionalId("gone".into())))
        .with_acks(-1)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![topic]);
    let response = call(&mut node.connect().await, &request, 9).await;
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_transaction_is_found_and_aborted() {
    let node = node().await;
    let shell = Shell::new(&node);
    write_hanging_batch(&node).await;
    shell.run("echo later | ottla produce t").await.ok();
    let hanging = json(&shell, "txn list --hanging").await;
    assert_eq!(
        (&hanging[0]["producer_id"], &hanging[0]["start_offset"]),
        (&json!(4242), &json!(0))
    );
    assert_eq!(json(&shell, "txn list --hanging --older-than 1h").await, json!([]));
    assert_eq!(json(&shell, "txn describe --topic t:0").await.as_array().unwrap().len(), 2);

    let abort = "ottla txn abort --topic t --partition 0 --start-offset";
    shell.run(&format!("{abort} 1 --execute")).await.reports(1, "no open transaction starts");
    shell.run(&format!("{abort} 0 --execute")).await.reports(1, "less than --min-age");
    shell.run(&format!("{abort} 0 --min-age 0s")).await.ok();
    assert_eq!(json(&shell, "txn list --hanging").await, hanging);
    shell.run(&format!("{abort} 0 --min-age 0s --execute")).await.ok();
    assert_eq!(json(&shell, "txn list --hanging").await, json!([]));
    assert_eq!(shell.run(&format!("{READ} --until-end")).await.ok(), "later\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_feature_upgrade_enables_transactions_that_were_turned_off() {
    const UNSAFE_DOWNGRADE: i8 = 3;
    let node = node().await;
    let turn_off = FeatureUpdateKey::default()
        .with_feature("transaction.version".into())
        .with_upgrade_type(UNSAFE_DOWNGRADE);
    let request = UpdateFeaturesRequest::default().with_feature_updates(vec![turn_off]);
    assert_eq!(call(&mut node.connect().await, &request, 2).await.error_code, 0);
    let is_off = || (node.node.context().image().transaction_version() == 0).then_some(());
    eventually("transactions are off", is_off).await;

    let shell = Shell::new(&node);
    let produce = "ottla produce t --transactional-id import <<< line";
    shell.run("ottla feature upgrade --dry-run").await.ok();
    for command in [produce, "ottla txn list", "ottla txn abort import"] {
        shell.run(command).await.reports(1, "enable it with 'ottla feature upgrade'");
    }

    let upgraded = json(&shell, "feature upgrade").await;
    let names: Vec<_> = upgraded.as_array().unwrap().iter().map(|row| &row["feature"]).collect();
    assert_eq!(names, ["transaction.version"]);
    assert_eq!(json(&shell, "feature upgrade").await, json!([]));
    shell.run(produce).await.ok();
}
