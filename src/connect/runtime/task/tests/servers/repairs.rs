//! Repair markers pass from a source through its topic to a sink.

use ottla_connect_api::{LossChanges, Marker};

use super::*;

const ROUTER: &str = "transforms.r.type=RegexRouter transforms.r.regex=(.*x).* \
                      transforms.r.replacement=$1.routed";
const TOMBSTONE_FILTER: &str = "transforms.f.type=Filter transforms.f.predicate=t \
                                predicates.t.type=RecordIsTombstone";

impl Fixture {
    /// The sorted values of a topic. A marker is `Phase:PARTITIONS`.
    async fn contents(&self, suffix: &str) -> String {
        let text = |record: ConsumedRecord| match Marker::from_consumed(&record) {
            Some(marker) => format!("{:?}:{}", marker.phase, marker.partitions),
            None => String::from_utf8(record.value.unwrap().into()).unwrap(),
        };
        let mut values = Vec::from_iter(self.records(suffix).await.into_iter().map(text));
        values.sort();
        values.join(" ")
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_source_routes_markers_past_its_filters_to_every_partition() {
    let keys = format!(
        "topic.creation.default.partitions=2 errors.tolerance=all transforms=f,d,r predicates=t,c \
         transforms.d.type=Filter transforms.d.predicate=c transforms.d.negate=true \
         predicates.c.type=Contains predicates.c.text=a {TOMBSTONE_FILTER} {ROUTER}"
    );
    let it = Fixture::source(&keys, "begin:1 a x bad end:1");
    let _task = it.start_stored();
    it.until(|state| state.acknowledged == 5).await;
    assert_eq!(it.contents(".routed").await, "Begin:2 Begin:2 End:2 End:2 a");
    let metrics = it.runtime.metrics(&it.name).remove(0);
    assert_eq!((metrics.records, metrics.skipped), (1, 1));
    assert!(it.losses().starts_with("errors.tolerance=all skipped a record"), "{}", it.losses());
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_attempt_that_ends_before_its_first_row_writes_no_marker() {
    let it = Fixture::source("", "begin:1 begin:2 a end:2 begin:3");
    let _task = it.start_stored();
    it.until(|state| state.acknowledged == 5).await;
    assert_eq!(it.contents("").await, "Begin:1 End:1 a");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_repair_that_could_delete_the_wrong_rows_has_no_markers() {
    let by_row = format!(
        "transforms=r transforms.r.predicate=c predicates=c predicates.c.type=Contains \
         predicates.c.text=x {ROUTER}"
    );
    let merging = "transforms=r transforms.r.type=ByLogicalTableRouter transforms.r.topic.regex=(.*) \
                   transforms.r.topic.replacement=$1";
    for (keys, cause) in [
        (&*by_row, "one topic of its own"),
        (merging, "one topic of its own"),
        ("topic.creation.default.cleanup.policy=compact", "is compacted"),
    ] {
        let it = Fixture::source(keys, "begin:1000 end:1000");
        it.produce(".routed", 1, "").await;
        let _task = it.start_stored();
        it.until(|state| state.acknowledged == 2).await;
        it.produce("", 1, "").await;
        assert_eq!(it.contents("").await + &it.contents(".routed").await, "");
        let (problem, command) = (it.losses(), format!("resync {} shop.orders", it.name));
        for part in ["deleted before 1970-01-01T00:00:01Z", cause, &command] {
            assert!(problem.contains(part), "{problem}");
        }
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_topic_that_another_source_writes_to_gets_no_markers() {
    let it = Fixture::source("", "begin:1 a end:1");
    it.probe.state.lock().other_source = Some("shard-2".to_owned());
    let _task = it.start_stored();
    it.until(|state| state.acknowledged == 3).await;
    assert_eq!(it.contents("").await, "a");
    assert!(it.losses().contains("connector shard-2 also writes"), "{}", it.losses());
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_repair_with_markers_resolves_the_problem_of_one_without() {
    let mut it = Fixture::source("transforms=r transforms.r.type=TimestampRouter", "begin:1 end:1");
    let task = it.start_stored();
    it.until(|state| state.acknowledged == 2 && !state.losses.is_empty()).await;
    task.stop(TIMEOUT).await;
    it.stored.properties.retain(|key, _| !key.starts_with("transforms"));
    it.append("begin:2 end:2");
    let _task = it.start_stored();
    it.until(|state| state.acknowledged == 4).await;
    assert_eq!((&*it.contents("").await, &*it.losses()), ("Begin:1 End:1", ""));
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_source_restarts_if_its_topic_grows_during_a_repair() {
    let it = Fixture::source("", "begin:1 a");
    let _task = it.start(0);
    it.until(|state| state.acknowledged == 2).await;
    it.client.create_partitions(&it.name, 2).await.unwrap();
    while topic_log::exists(&it.client, &it.name).await.unwrap()
        && it.client.view().topic(&it.name).unwrap().partitions.len() < 2
    {
        sleep(Duration::from_millis(5)).await;
    }
    it.append("end:1");
    let is_restart = |trace: &str| trace.contains("changed during the repair of shop.orders");
    it.until(|state| state.statuses.iter().any(|it| it.1.as_deref().is_some_and(is_restart))).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn only_a_sink_that_replaces_its_table_receives_markers() {
    let keys = format!("transforms=f,r predicates=t {TOMBSTONE_FILTER} {ROUTER}");
    for (more, stored, problem) in [
        ("", "a b", ""),
        ("repairs=replaces", "a Begin:7:@.routed b End:7:@.routed", ""),
        (
            "repairs=keeps",
            "a b",
            "cannot replace a table. Topic '@' has all present rows after offset 1",
        ),
        ("repairs=replaces topics=@,@2", "a b", "do not give that topic one table of its own"),
    ] {
        let it = Fixture::sink(&format!("{keys} {more}"), "a begin:7 b end:7").await;
        it.produce("2", 1, "").await;
        let _task = it.start_stored();
        it.until_committed(&[4]).await;
        assert_eq!(it.stored().replace(&it.name, "@"), stored);
        let losses = it.losses().replace(&it.name, "@");
        assert!(losses.contains(problem) && losses.is_empty() == problem.is_empty(), "{losses}");
        let metrics = it.runtime.metrics(&it.name).remove(0);
        assert_eq!((metrics.records, metrics.skipped_by_reason), (2, BTreeMap::new()));
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_dead_letter_is_a_problem_only_inside_a_repair() {
    let keys = "repairs=replaces errors.tolerance=all errors.deadletterqueue.topic.name=@.dlq";
    for (values, offset) in [
        ("reject begin:1 end:1 reject", None),
        ("begin:1 reject end:1 begin:2 end:2", None),
        ("a begin:1 reject end:1", Some(2)),
        // The run starts inside the repair.
        ("a bad a end:1", Some(1)),
    ] {
        let it = Fixture::sink(keys, values).await;
        let _task = it.start_stored();
        it.until_committed(&[values.split(' ').count() as i64]).await;
        match offset {
            Some(offset) => assert!(it.losses().contains(&format!("such as offset {offset} of"))),
            None => assert_eq!(it.losses(), ""),
        }
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_complete_repair_resolves_only_the_earlier_losses_of_its_topic() {
    let keys = "connector.class=ListSink topics=@,@2 repairs=replaces errors.tolerance=all \
                consumer.override.auto.offset.reset=earliest";
    let (gap, rewritten, skipped) = ("skipped offsets", "rewritten", "of @-0");
    for (values, ends, kinds, is_open) in [
        ("x bad begin:1 a end:1", &[5, 1][..], &[gap, rewritten, skipped][..], false),
        ("x begin:1 bad end:1", &[4, 1], &[gap, rewritten, skipped], true),
        ("x bad begin:1 end:2", &[4, 1], &[gap, rewritten, skipped], true),
        ("x bad begin:1 end:1 reject", &[5, 1], &[skipped], true),
        ("x a begin:1 begin:1 end:1 end:1", &[3, 3, 1], &[gap, rewritten], false),
        ("x a begin:1 begin:1 end:1 a", &[3, 3, 1], &[gap, rewritten], true),
    ] {
        let it = Fixture::new(keys);
        it.produce("", ends.len() as i32 - 1, values).await;
        it.produce("2", 1, "bad").await;
        it.expire(1, 0, 1).await;
        let mut earlier = LossChanges::default();
        earlier.raise(&format!("rewritten {}-0", it.name), rewritten.into());
        earlier.apply(&mut it.probe.state.lock().losses, 0, 0);
        let task = it.start_stored();
        it.until_committed(ends).await;
        task.stop(TIMEOUT).await;
        let losses = it.losses().replace(&it.name, "@");
        assert!(kinds.iter().all(|kind| losses.contains(kind) == is_open), "{values}: {losses}");
        assert_eq!(losses.contains(gap), losses.contains("connect resync CAPTURE"), "{losses}");
        assert!(losses.contains("of @2-0"), "{values}: {losses}");
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_notice_names_its_query_and_limits_the_truncate_after_it() {
    let it = Fixture::sink("repairs=replaces", "truncate notice truncate").await;
    let _task = it.start_stored();
    it.until_committed(&[3]).await;
    assert_eq!(it.stored(), "truncate merged");
    let problem = it.losses();
    assert!(problem.contains("SQL query") && problem.contains("capture's own topic"), "{problem}");
}
