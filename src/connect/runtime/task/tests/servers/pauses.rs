//! A topic that fails pauses alone, and resumes after a correction or at a repair.

use ottla_connect_api::RunState::{Failed, Running};

use super::*;

const KEYS: &str = "isolates=true repairs=replaces";

impl Fixture {
    /// A sink of the topic `@` with `values`, and of the empty topic `@2`.
    async fn two_topics(keys: &str, values: &str) -> Self {
        let it = Self::sink(&format!("{KEYS} topics=@,@2 {keys}"), values).await;
        it.produce("2", 1, "").await;
        it
    }

    /// Waits for a status whose trace has `text`, and returns that trace.
    async fn until_trace(&self, state: RunState, text: &str) -> String {
        let find = |it: &State| {
            let (last, trace) = it.statuses.last()?;
            trace.clone().filter(|trace| *last == state && trace.contains(text))
        };
        self.until(|it| find(it).is_some()).await;
        find(&self.probe.state.lock()).unwrap().replace(&self.name, "@")
    }

    async fn until_healthy(&self) {
        self.until(|it| it.statuses.last() == Some(&(Running, None))).await;
        assert_eq!(self.runtime.metrics(&self.name)[0].paused_topics, None);
    }

    async fn until_stored(&self, value: &str) {
        self.until(|state| state.stored.iter().any(|it| it.starts_with(value))).await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_bad_record_pauses_only_its_topic_until_a_repair() {
    let pauses = async |value: &str, stage: &str| {
        let keys = "errors.deadletterqueue.topic.name=@.dlq";
        let it = Fixture::two_topics(keys, &format!("a {value} b")).await;
        let _task = it.start_stored();
        let trace = it.until_trace(Running, "is paused").await;
        let start = "Problem: topic '@' is paused at offset 1 of partition 0, and the other topics";
        assert!(trace.starts_with(start) && trace.contains(stage), "{trace}");
        assert!(trace.contains("ottla connect resync") && !trace.contains("hunter2"), "{trace}");
        assert_eq!(it.runtime.metrics(&it.name)[0].paused_topics, Some(1));

        it.produce("2", 1, "other").await;
        it.until(|state| state.opens >= 4).await;
        it.until_committed(&[1, 1]).await;
        // Only the first retry repeats the record before the rejected one.
        assert!(it.stored().matches('a').count() <= 2 && !it.stored().contains('b'));
        assert_eq!(it.values(".dlq").await, value);

        it.open_transaction(&it.name, "begin:1").await.abort().await.unwrap();
        it.produce("", 1, "c begin:2 d end:2").await;
        it.until_stored("End:2").await;
        it.until_healthy().await;
        let stored = it.stored().replace(&it.name, "@");
        assert!(
            stored.ends_with(" Begin:2:@ d End:2:@") && !stored.contains(['b', 'c']),
            "{stored}"
        );
        assert!(!stored.contains("Begin:1") && it.losses().is_empty());
        assert!(it.probe.state.lock().statuses.iter().all(|(state, _)| *state == Running));
    };
    tokio::join!(pauses("bad", "VALUE_CONVERTER"), pauses("reject", "TASK_PUT"));
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_topic_that_the_sink_fails_resumes_without_a_loss_once_it_is_corrected() {
    let it = Fixture::two_topics("errors.tolerance=all", "a broken b").await;
    let _task = it.start_stored();
    let trace = it.until_trace(Running, "is paused at offset 1").await;
    assert!(trace.ends_with("continue: [hidden] has no table"), "{trace}");
    it.produce("", 1, "c").await;
    it.probe.state.lock().is_mended = true;
    it.until_stored("c").await;
    it.until_healthy().await;
    assert_eq!(it.stored(), "a broken b c");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_failed_task_resumes_each_partition_at_its_repair() {
    let it = Fixture::new(&format!("connector.class=ListSink topics=@ {KEYS}"));
    it.produce("", 2, "bad broken").await;
    let task = it.start_stored();
    it.until_trace(Failed, "is paused at offset 0").await;
    // The snapshot of the first repair fails too.
    it.produce("", 2, "begin:1 begin:1 bad x end:1 end:1").await;
    it.until_trace(Failed, "is paused at offset 2 of partition 0").await;
    task.stop(TIMEOUT).await;

    it.produce("", 2, "begin:2 begin:2 y z end:2 end:2").await;
    let _task = it.start_stored();
    it.until_committed(&[7, 7]).await;
    it.until_healthy().await;
    assert!(it.stored().contains('y') && it.stored().contains('z'), "{}", it.stored());
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_sink_that_cannot_replace_its_table_skips_nothing() {
    let it = Fixture::two_topics("repairs=keeps", "bad begin:1 a end:1").await;
    let _task = it.start_stored();
    assert!(!it.until_trace(Running, "is paused").await.contains("resync"));
    it.until(|state| state.opens >= 3).await;
    it.produce("2", 1, "other").await;
    it.until_stored("other").await;
    assert_eq!(it.stored(), "other");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn expired_offsets_pause_their_topic_until_a_repair_or_an_acceptance() {
    for is_repaired in [true, false] {
        let it = Fixture::two_topics("", "a b c d").await;
        it.expire(1, 1, 3).await;
        let task = it.start_stored();
        it.until_trace(Running, "is paused at offset 1").await;
        assert!(it.losses().contains("2 offset(s) were deleted"), "{}", it.losses());
        if is_repaired {
            it.produce("", 1, "begin:1").await;
        } else {
            it.probe.state.lock().losses.retain(|_, loss| loss.dismiss());
            task.show_losses();
        }
        it.produce("", 1, "last").await;
        it.until_stored("last").await;
        it.until_healthy().await;
        let expected = if is_repaired { "Begin:1:@ last" } else { "d last" };
        assert_eq!(it.stored().replace(&it.name, "@"), expected);
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_recreated_topic_pauses_alone_until_a_repair_or_an_acceptance() {
    let resumes = async |is_repaired: bool| {
        let it = Fixture::two_topics("", "a").await;
        let task = it.start_stored();
        it.until_stored("a").await;
        it.recreate("x").await;
        it.until_trace(Running, "is paused").await;
        // The next run knows the new topic, and must still not read it.
        task.stop(TIMEOUT).await;
        it.probe.state.lock().statuses.clear();
        let task = it.start_stored();
        let trace = it.until_trace(Running, "is paused").await;
        assert!(trace.contains("created again") && trace.contains("connect resync"), "{trace}");
        it.produce("2", 1, "other").await;
        it.until_stored("other").await;

        if is_repaired {
            it.produce("", 1, "begin:1 y end:1").await;
        } else {
            it.probe.state.lock().losses.retain(|_, loss| loss.dismiss());
            task.show_losses();
        }
        it.produce("", 1, "z").await;
        it.until_stored("z").await;
        it.until_healthy().await;
        it.stored().replace(&it.name, "@")
    };
    let (repaired, accepted) = tokio::join!(resumes(true), resumes(false));
    assert_eq!([repaired, accepted], ["a other Begin:1:@ y End:1:@ z", "a other x z"]);
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_new_topic_that_starts_with_a_repair_leaves_no_problem() {
    let keys = format!("{KEYS} topics= topics.regex=@ consumer.override.metadata.max.age.ms=100");
    let it = Fixture::sink(&keys, "a").await;
    let _task = it.start_stored();
    it.until_stored("a").await;
    it.client.delete_topics(std::slice::from_ref(&it.name)).await.unwrap();
    it.until_trace(Running, "match topics.regex").await;
    it.produce("", 1, "begin:1 y end:1").await;
    it.until_stored("End:1").await;
    it.until_healthy().await;
    assert!(it.probe.state.lock().statuses.iter().all(|(state, _)| *state != Failed));
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_topic_counts_as_paused_while_the_sink_holds_its_failed_record() {
    let it = Fixture::two_topics("", "a broken").await;
    it.probe.state.lock().durable_limit = Some(1);
    let _task = it.start_stored();
    it.until_trace(Running, "is paused at offset 1").await;
    it.probe.state.lock().is_mended = true;
    it.until_stored("broken").await;
    it.produce("2", 1, "other").await;
    it.until_committed(&[1, 1]).await;
    assert_eq!(it.runtime.metrics(&it.name)[0].paused_topics, Some(1));
    it.probe.state.lock().durable_limit = None;
    it.until_healthy().await;
}
