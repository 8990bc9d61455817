//! `consume --records | produce --records`: exact copies, and input that cannot be copied exactly.

use bytes::Bytes;
use kafka_protocol::messages::{
    ProduceRequest, TopicName,
    produce_request::{PartitionProduceData, TopicProduceData},
};
use ottla_client::{
    Consumer, ConsumerConfig, OffsetSpec, Partition, TransactionConfig, TransactionalProducer,
    partition_for_key,
};
use ottla_core::{
    base::{Clock as _, SystemClock},
    protocol::batch::{BatchBuilder, BatchOptions, NewRecord},
};
use rustix::process::Signal;
use tokio::io::AsyncReadExt as _;

use super::{Exited, Shell, create_topic, send_signal};
use crate::common::{LONG, Machine, TestCluster, TestNode, call, record};

const EXPORT: &str = "ottla consume t --from-beginning --until-end --records";

/// A timestamp, a key, a value and headers.
type Stored = (i64, Option<Bytes>, Option<Bytes>, Vec<(Bytes, Option<Bytes>)>);

/// A node with these topics and partition counts, whose records do not expire.
async fn start(topics: &[(&str, i32)]) -> (TestNode, Shell) {
    let settings = [
        ("transaction.state.log.num.partitions", "1"),
        ("message.max.bytes", "2000000"),
        ("log.retention.ms", "-1"),
    ];
    let node = TestCluster::standalone(&Machine::default(), &settings).await;
    for (name, partitions) in topics {
        create_topic(&node.shared_client, name, *partitions).await;
    }
    let shell = Shell::new(&node);
    (node, shell)
}

/// Appends to the topic `t` without the producer under test.
async fn append(node: &TestNode, partition: i32, record: &NewRecord<'_>) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(record);
    let batch = Bytes::from(builder.build().unwrap().bytes().to_vec());
    let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(TopicName("t".into()));
    let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(60_000);
    let request = request.with_topic_data(vec![topic.with_partition_data(vec![data])]);
    let response = call(&mut node.connect().await, &request, 9).await;
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
}

async fn stored(node: &TestNode, topic: &str, partition: i32) -> Vec<Stored> {
    let partition = Partition::new(topic, partition);
    let ends = [(partition.clone(), OffsetSpec::Latest)];
    let end = node.shared_client.list_offsets(&ends).await.unwrap()[&partition].unwrap();
    let mut consumer = Consumer::new(node.client(), ConsumerConfig::default());
    consumer.assign([(partition, 0)]);
    let (mut records, mut next) = (Vec::new(), 0);
    while next < end {
        let fetched = consumer.poll(LONG).await.unwrap().expect("records are missing");
        next = fetched.batches().last().map_or(next, |batch| batch.last_offset + 1);
        for it in fetched.raw_records().unwrap() {
            let headers = it.headers.iter().collect();
            records.push((it.timestamp_ms, it.key, it.value, headers));
        }
    }
    records
}

async fn values(node: &TestNode, topic: &str) -> Vec<Bytes> {
    node.consume(topic).await.into_iter().map(|record| record.value.unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copied_topic_is_equal_byte_for_byte() {
    let (node, shell) = start(&[("t", 3), ("piped", 3), ("atomic", 3)]).await;
    let every_byte: Vec<u8> = (0..=255).collect();
    let large = vec![b'x'; 1_100_000];
    let null = NewRecord::default();
    let records = [
        NewRecord { timestamp_ms: -1, ..null },
        NewRecord { key: Some(b""), value: Some(b""), ..null },
        NewRecord { key: Some(b"null"), value: Some(b" {\"a\": 1.0}\r\n"), ..null },
        NewRecord { timestamp_ms: 9, key: Some(&every_byte), value: Some(&every_byte), ..null },
        NewRecord { timestamp_ms: 3, value: Some(b"\0\0\0\0\x07\x02a"), ..null },
        NewRecord { headers: &[(b"a", Some(b"1")), (b"a", None), (b"", Some(b""))], ..null },
        NewRecord { headers: &[(b"a", Some(b"\xff")), (b"__value_schema_id", None)], ..null },
        NewRecord { headers: &[(b"a", None), (b"\xfe", Some(b"1"))], ..null },
        NewRecord { value: Some("\u{feff}\u{fffd}\u{2028}\u{1f600}".as_bytes()), ..null },
        NewRecord { timestamp_ms: -1, value: Some(b"{\"export_end\":true}"), ..null },
    ];
    for (first, last) in records.iter().zip(records.iter().rev()) {
        append(&node, 0, first).await;
        append(&node, 2, last).await;
    }
    append(&node, 2, &NewRecord { value: Some(&large), ..null }).await;

    shell.run(&format!("{EXPORT} | tee file | ottla produce piped --records")).await.ok();
    shell.run("ottla produce atomic --records -f file -c zstd --transactional-id c").await.ok();
    for (partition, count) in [(0, 10), (1, 0), (2, 11)] {
        let original = stored(&node, "t", partition).await;
        for topic in ["piped", "atomic"] {
            let copy = stored(&node, topic, partition).await;
            let difference = copy.iter().zip(&original).position(|(copy, own)| copy != own);
            assert_eq!((copy.len(), difference), (count, None), "{topic}-{partition}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_would_change_the_records_needs_an_option() {
    let (node, shell) = start(&[("t", 3), ("fewer", 2), ("more", 4)]).await;
    node.create_topic_with("stamped", &[("message.timestamp.type", "LogAppendTime")]).await;
    node.create_topic_with("small", &[("max.message.bytes", "200")]).await;
    let keyless = NewRecord { value: Some(&[b'x'; 300]), ..NewRecord::default() };
    append(&node, 2, &keyless).await;
    append(&node, 2, &NewRecord { key: Some(b"k"), ..keyless }).await;
    shell.run(&format!("{EXPORT} >file")).await.ok();
    for (arguments, code, message) in [
        ("fewer <file", 2, "the source topic has 3 partitions, but the target has 2"),
        ("fewer -f <(sed 1d file)", 2, "line 1: the record is for partition 2"),
        ("fewer --repartition <file", 0, ""),
        ("more <file", 0, "the target has more partitions"),
        ("stamped -p 0 <file", 2, "line 2: the topic uses LogAppendTime"),
        ("stamped -p 0 --new-timestamps <file", 0, ""),
        ("small -p 0 <file", 2, "line 2: the record exceeds the topic's max.message.bytes"),
        ("small -p 0 -c zstd <file", 0, ""),
        ("more --max-record-bytes 99 <file", 1, "line 2: the record exceeds the limit of 99"),
    ] {
        shell.run(&format!("ottla produce --records {arguments}")).await.reports(code, message);
    }
    let original = stored(&node, "t", 2).await;
    let fewer = [stored(&node, "fewer", 0).await, stored(&node, "fewer", 1).await];
    assert_eq!(fewer.concat(), original);
    assert_eq!(fewer[partition_for_key(b"k", 2) as usize].last(), original.last());
    assert_eq!(stored(&node, "more", 2).await, original);
    assert_eq!(node.consume("stamped").await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_committed_records_are_copied_by_default() {
    let (node, shell) = start(&[("t", 1), ("copy", 1), ("all", 1)]).await;
    let mut config = TransactionConfig::new("id");
    config.timeout = LONG;
    let mut producer = TransactionalProducer::init(node.client(), config).await.unwrap();
    for outcome in ["aborted", "committed", "open"] {
        producer.begin().await.unwrap();
        producer.send("t", Some(0), record("k", Some(outcome.into()), 1)).await.unwrap();
        producer.flush().await.unwrap();
        match outcome {
            "aborted" => producer.abort().await.unwrap(),
            "committed" => producer.commit().await.unwrap(),
            _ => {}
        }
    }
    let copied = shell.run(&format!("{EXPORT} | ottla produce copy --records")).await;
    copied.reports(0, "t-0 has an open transaction");
    assert_eq!(values(&node, "copy").await, ["committed"]);
    let all = format!("{EXPORT} --isolation-level read_uncommitted | ottla produce all --records");
    shell.run(&all).await.ok();
    assert_eq!(values(&node, "all").await, ["aborted", "committed", "open"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_or_bad_input_names_the_line_and_what_was_written() {
    let (node, shell) = start(&[("t", 1), ("copy", 1), ("none", 1)]).await;
    shell.run(&format!("seq 3 | ottla produce t; {EXPORT} >file")).await.ok();
    for (input, line, cause) in [
        ("head -3 file", 4, "the input is truncated"),
        ("head -3 file; cat file", 4, "the input is truncated"),
        ("head -4 file | head -c -9", 4, "the line ends in the middle of a record"),
        ("head -3 file; echo; echo oops", 5, "the line is not a JSON object"),
    ] {
        let piped = shell.run(&format!("({input}) >bad; ottla produce copy --records <bad")).await;
        piped.reports(2, &format!("stopped at line {line}: {cause}"));
        piped.reports(2, &format!("2 records (2 bytes) written to copy\n  not sent: line {line} "));
        let from_file = shell.run("ottla produce none --records --file bad").await;
        from_file.reports(2, &format!("no record was committed: line {line}: {cause}"));
    }
    assert_eq!(values(&node, "copy").await, ["1", "2"].repeat(4));
    assert!(node.consume("none").await.is_empty());
    let atomic =
        shell.run("head -3 file | ottla produce none --records --transactional-id c").await;
    atomic.reports(2, "no record was committed: line 4: the input is truncated");
    shell.run("ottla produce none --records").await.reports(2, "the input is empty");
    shell.run("ottla produce none <file").await.reports(0, "--records would unpack");
    shell.run("ottla produce none -k : --repartition").await.reports(2, "requires --records");

    let mut child = shell.spawn("exec ottla consume t --from-beginning -n 4 --records");
    child.stdout.as_mut().unwrap().read_u8().await.unwrap();
    send_signal(&child, Signal::TERM);
    let interrupted = Exited::wait(child).await;
    assert!(!interrupted.reports(1, "interrupted by SIGTERM").contains("export_end"));
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_are_replayed_from_a_file_however_it_was_saved() {
    let (node, shell) = start(&[("t", 1)]).await;
    let line = r#"{"partition":5,"timestamp_ms":1,"key":"é","value":{"a":1},"headers":[["__dlq.errors.group","g"],["id",null]]}"#;
    let windows = format!("\u{feff}\r\n {line} \r\n\r\n");
    let utf16: Vec<_> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let replay = "ottla produce t --records --repartition --new-timestamps \
                  --drop-header '__dlq.errors.*' -H replay=1";
    let started_ms = SystemClock.wall_ms();
    for input in [line.as_bytes(), windows.repeat(2).as_bytes(), &utf16] {
        shell.run_with_input(replay, input).await.ok();
    }
    let read = shell.run("ottla consume t --from-beginning --until-end -f '%k %v %h;'").await.ok();
    assert_eq!(read, r#"é {"a":1} id=,replay=1;"#.repeat(4));
    assert!(node.consume("t").await.iter().all(|record| record.timestamp_ms >= started_ms));
}
