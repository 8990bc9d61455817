//! A sink stops at a topic that was deleted and created again, and then reads it from its start.

use super::*;

impl Fixture {
    pub(super) async fn recreate(&self, values: &str) {
        let deleted = self.client.delete_topics(std::slice::from_ref(&self.name)).await.unwrap();
        assert!(deleted.into_iter().all(|(_, outcome)| outcome.is_ok()));
        self.produce("", 1, values).await;
    }

    /// Accepts the loss, waits for the last value, and returns all values.
    async fn stored_after_recreation(&self, task: &TaskHandle, last: &str) -> String {
        let has_last = |state: &State| state.stored.last().is_some_and(|it| it == last);
        self.status(RunState::Failed).await;
        assert!(!has_last(&self.probe.state.lock()));
        assert!(self.accept_gap(task).await.contains("was deleted and created again"));
        self.until(has_last).await;
        self.stored()
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_slow_sink_does_not_commit_its_position_to_the_new_topic() {
    let it = Fixture::sink("", "a b").await;
    it.probe.state.lock().is_put_stalled = true;
    let task = it.start_stored();
    it.until(|state| state.stored.len() == 2).await;
    it.recreate("x y z").await;
    // The commit is then due before the next fetch.
    sleep(it.runtime.0.settings.offset_flush_interval).await;
    it.probe.state.lock().is_put_stalled = false;
    assert_eq!(it.stored_after_recreation(&task, "z").await, "a b x y z");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_policy_latest_does_not_apply_to_the_new_topic() {
    let it = Fixture::sink("consumer.override.auto.offset.reset=latest", "a b").await;
    let task = it.start_stored();
    it.until(|state| state.owned.contains_key(&0)).await;
    it.recreate("x y z").await;
    assert_eq!(it.stored_after_recreation(&task, "z").await, "x y z");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_commit_in_flight_does_not_skip_records_of_the_new_topic() {
    let it = Fixture::sink("", "a b").await;
    it.probe.state.lock().is_commit_stalled = true;
    let task = it.start_stored();
    it.until(|state| state.has_stalled_commit).await;
    it.recreate("x y z").await;
    it.probe.state.lock().is_commit_stalled = false;
    assert_eq!(it.stored_after_recreation(&task, "z").await, "a b x y z");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_new_task_ignores_and_replaces_an_offset_of_the_old_topic() {
    let it = Fixture::sink("", "a b").await;
    let task = it.start_stored();
    it.until(|state| state.stored.len() == 2).await;
    task.stop(TIMEOUT).await;
    // The last commit of a worker that crashed arrives after the re-creation.
    let group = format!("connect-{}", it.name);
    let mut late = it.client.committed(&group, None).await.unwrap();
    // With its leader epoch, this cluster would reject it. Kafka accepts it either way.
    for committed in late.values_mut() {
        committed.leader_epoch = -1;
    }
    it.recreate("x y").await;
    it.client.commit(&group, &late).await.unwrap();
    assert_eq!(it.offsets().await, [2]);

    let task = it.start_stored();
    assert_eq!(it.stored_after_recreation(&task, "y").await, "a b x y");
    task.stop(TIMEOUT).await;
    it.produce("", 1, "z").await;
    let _task = it.start_stored();
    it.until(|state| state.stored.last().is_some_and(|it| it == "z")).await;
    assert_eq!(it.stored(), "a b x y z");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_sink_reports_that_it_waits_for_a_deleted_topic() {
    let it = Fixture::sink("", "a").await;
    it.probe.state.lock().is_commit_stalled = true;
    let task = it.start_stored();
    // The commit reaches the broker after the deletion.
    it.until(|state| state.has_stalled_commit).await;
    it.client.delete_topics(std::slice::from_ref(&it.name)).await.unwrap();
    it.probe.state.lock().is_commit_stalled = false;
    let waits = |state: &State| {
        let trace = state.statuses.last().and_then(|status| status.1.as_deref());
        trace.is_some_and(|trace| trace.contains("the sink waits for it"))
    };
    it.until(waits).await;
    assert!(!format!("{:?}", it.probe.state.lock().statuses).contains("cannot commit"));
    it.produce("", 1, "x").await;
    assert_eq!(it.stored_after_recreation(&task, "x").await, "a x");
    it.until(|state| !waits(state)).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_new_task_notices_what_happened_to_its_topic_while_none_ran() {
    for (keys, deletion) in
        [("", "the sink waits for it"), ("topics= topics.regex=@", "match topics.regex")]
    {
        let it =
            Fixture::sink(&format!("consumer.override.auto.offset.reset=latest {keys}"), "a").await;
        let task = it.start_stored();
        it.until(|state| state.owned.contains_key(&0)).await;
        task.stop(TIMEOUT).await;
        it.client.delete_topics(std::slice::from_ref(&it.name)).await.unwrap();

        let task = it.start_stored();
        let is_shown = |trace: &str| trace.contains(deletion);
        it.until(|state| state.statuses.iter().any(|it| it.1.as_deref().is_some_and(is_shown)))
            .await;
        task.stop(TIMEOUT).await;
        it.produce("", 1, "x y").await;
        let task = it.start_stored();
        assert_eq!(it.stored_after_recreation(&task, "y").await, "x y");
    }
}
