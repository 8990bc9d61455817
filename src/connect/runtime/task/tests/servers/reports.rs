//! Problems and counts reach the status and the metrics, and untrusted task keys are checked.

use ottla_client::{Committed, Header};
use ottla_connect_api::Mark;

use super::*;

impl Fixture {
    async fn trace(&self, expected: Option<&str>) {
        self.until(|state| state.statuses.last().is_some_and(|it| it.1.as_deref() == expected))
            .await;
    }

    /// The number of problems, and the counts of skipped records.
    fn findings(&self) -> Json {
        let it = self.runtime.metrics(&self.name).remove(0);
        json!([it.problems, it.skipped_by_reason])
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn problems_and_counts_of_sources_and_sinks_are_shown() {
    let keys = "transforms=t transforms.t.type=Drop transforms.t.predicate=p \
                predicates=p predicates.p.type=Contains predicates.p.text=drop";
    let values = "drop drop a";
    for it in [Fixture::source(keys, values), Fixture::sink(keys, values).await] {
        let task = it.start(0);
        it.until(|state| state.acknowledged == 3 || !state.stored.is_empty()).await;
        let report = it.probe.state.lock().report.clone();
        report.add_skipped("own", 2);
        report.set_problem("a", "hunter2 expires");
        report.set_problem("b", "run ALTER");
        it.trace(Some("Problem: [hidden] expires\nProblem: run ALTER")).await;
        let skipped = json!({"own": 2, "transform": 2});
        assert_eq!(it.findings(), json!([2, skipped]));

        report.clear_problem("a");
        it.trace(Some("Problem: run ALTER")).await;
        report.add_skipped("own", 1);
        task.set_paused(true);
        assert_eq!(it.status(RunState::Paused).await, "");
        assert_eq!(it.findings(), json!([0, {"own": 3, "transform": 2}]));
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_skipped_record_without_a_dead_letter_is_a_stored_problem() {
    let keys = "errors.tolerance=all";
    for (it, stage) in [
        (Fixture::source(keys, "bad a"), "VALUE_CONVERTER"),
        (Fixture::sink(keys, "bad a").await, "VALUE_CONVERTER"),
        (Fixture::sink(keys, "reject a").await, "TASK_PUT"),
    ] {
        let task = it.start_stored();
        it.until(|state| state.acknowledged == 2 || !state.stored.is_empty()).await;
        task.set_paused(true);
        let trace = it.status(RunState::Paused).await;
        assert!(trace.contains(stage) && trace.contains("--dismiss"), "{trace}");
        assert!(!trace.contains("hunter2"), "{trace}");
        assert_eq!(it.probe.state.lock().losses.len(), 1);
        assert_eq!(it.findings(), json!([1, {"error": 1}]));
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_past_problem_outlasts_its_run() {
    let it = Fixture::sink("", "a").await;
    let task = it.start(0);
    it.until(|state| !state.stored.is_empty()).await;
    let report = std::mem::take(&mut it.probe.state.lock().report);
    report.set_problem("a", "current");
    report.set_past_problem("b", "past".into());
    for _ in 0..2 {
        task.set_paused(true);
        it.status(RunState::Paused).await;
        task.set_paused(false);
        it.trace(Some("Problem: past.")).await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_sink_commits_no_offset_before_its_loss_is_stored() {
    let it = Fixture::sink("", "lose a").await;
    it.probe.state.lock().is_store_down = true;
    let task = it.start_stored();
    it.until(|state| state.failed_stores > 2).await;
    assert_eq!(it.offsets().await, [0; 0]);

    it.probe.state.lock().is_store_down = false;
    it.until(|state| state.stored.len() > 1 && !state.losses.is_empty()).await;
    task.set_paused(true);
    let advice = format!("run: ottla connect problems {} --dismiss 2c70e12b7a", it.name);
    let expected = format!("Problem: [hidden] is lost. To dismiss this, {advice}");
    assert_eq!((it.status(RunState::Paused).await, it.offsets().await), (expected, vec![2]));
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn untrusted_keys_run_only_if_the_connector_computes_the_same() {
    for (task, keys, is_genuine) in [(0, "task.tables=other", false), (1, "", false), (0, "", true)]
    {
        let it = Fixture::source("", "a");
        let id = TaskId { connector: it.name.clone(), task };
        let spec = TaskSpec { id, stored: it.stored.clone(), keys: raw(keys), is_paused: false };
        let _task = it.runtime.start_task(spec, false, Arc::new(it.probe.clone()), None);
        let trace = it.status(RunState::Running).await;
        assert_eq!(trace.contains("no valid signature"), !is_genuine, "{trace}");
        it.until(|state| state.acknowledged == i64::from(is_genuine)).await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn only_another_record_at_its_offset_contradicts_a_mark() {
    let it = Fixture::sink("", "a b").await;
    it.open_transaction(&it.name, "c").await.commit().await.unwrap();
    let (partition, records) = (Partition::new(it.name.as_str(), 0), it.records("").await);
    let deleted = it.client.delete_records(&[(partition.clone(), 1)].into()).await;
    assert!(deleted.values().all(Result::is_ok), "{deleted:?}");
    for (index, shift_ms, value, expected) in [
        (0, 1, "a", false),
        (1, 0, "b", false),
        (1, 1, "b", true),
        (1, 0, "x", true),
        (2, 0, "c", false),
        (2, 1, "c", true),
    ] {
        let ConsumedRecord { offset, timestamp_ms, .. } = records[index];
        let mark = Mark::new(offset, timestamp_ms + shift_ms, [None, Some(value.as_bytes())]);
        let mark = mark.sealed(it.client.view().cluster_id.as_deref());
        assert_eq!(
            sink::confirms(&it.client, &partition, mark).await,
            Ok(Some(!expected)),
            "{mark:?}"
        );
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_offset_gets_its_epoch_when_it_is_set_or_first_seen_unless_the_log_is_shorter() {
    let it = Fixture::sink("", "a b").await;
    let (partition, group) = (Partition::new(it.name.as_str(), 0), format!("connect-{}", it.name));
    let has_epoch = async || {
        let committed = it.client.committed(&group, None).await.unwrap();
        committed[&partition].leader_epoch >= 0 && !committed[&partition].metadata.is_empty()
    };
    let named = json!({"kafka_topic": it.name, "kafka_partition": 0});
    it.alter(named.clone(), json!({"kafka_offset": 2})).await.unwrap();
    assert!(has_epoch().await);

    // As release 0.4.0 commits. No record follows.
    it.client.commit(&group, &[(partition.clone(), Committed::at(2))].into()).await.unwrap();
    let task = it.start(0);
    it.until(|state| state.owned.contains_key(&0)).await;
    task.stop(TIMEOUT).await;
    assert_eq!((has_epoch().await, it.offsets().await), (true, vec![2]));
    assert!(it.probe.state.lock().statuses.iter().all(|(_, trace)| trace.is_none()));

    it.alter(named, json!({"kafka_offset": 3})).await.unwrap();
    assert!(!has_epoch().await);
    let _task = it.start_stored();
    let is_shown =
        |trace: &str| trace.contains("beyond the end") && trace.ends_with("0 (offset 3)");
    it.until(|state| state.statuses.iter().any(|it| it.1.as_deref().is_some_and(is_shown))).await;
    it.until(|state| state.stored.len() == 2).await;
    assert!(it.probe.state.lock().losses.is_empty());
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_header_that_the_sink_would_lose_makes_a_bad_record() {
    for (name, keys, is_stored) in [
        ("__ottla.exact.price", "", false),
        ("__ottla.exact.price", "ottla.lossy.modes=drop_fields", true),
        ("__ottla.missing.price", "", false),
        ("__ottla.unchanged.price", "", true),
    ] {
        let it = Fixture::sink(keys, "").await;
        let header = Header { name: name.into(), value: Some("text=NaN".into()) };
        let producer = Producer::new(it.client.clone(), ProducerConfig::default());
        drop(
            producer
                .send(&it.name, None, Record { headers: vec![header], ..record("a") })
                .await
                .unwrap(),
        );
        producer.flush().await;
        let _task = it.start(0);
        if is_stored {
            it.until(|state| state.stored == ["a"]).await;
        } else {
            assert!(it.status(RunState::Failed).await.contains("value of field 'price'"));
        }
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_failed_task_shows_only_its_standing_problems() {
    let it = Fixture::source("", "a");
    let _task = it.start(0);
    it.until(|state| state.acknowledged == 1).await;
    let report = it.probe.state.lock().report.clone();
    report.set_problem("a", "current");
    report.set_standing_problem("b", "hunter2 is held".into());
    it.append("bad");
    let trace = it.status(RunState::Failed).await;
    assert!(
        trace.ends_with("\nProblem: [hidden] is held") && !trace.contains("current"),
        "{trace}"
    );
}
