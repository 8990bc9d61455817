//! A task stops at expired offsets and at a deleted topic, until a user accepts the loss.

use ottla_client::Committed;

use super::*;

impl Fixture {
    /// Moves the group to offset `from` in each partition, and deletes the records below `to`.
    pub(super) async fn expire(&self, partitions: i32, from: i64, to: i64) {
        let partitions = (0..partitions).map(|index| Partition::new(self.name.as_str(), index));
        let committed = partitions.clone().map(|it| (it, Committed::at(from))).collect();
        self.client.commit(&format!("connect-{}", self.name), &committed).await.unwrap();
        let deleted = self.client.delete_records(&partitions.map(|it| (it, to)).collect()).await;
        assert!(deleted.values().all(Result::is_ok), "{deleted:?}");
    }

    async fn delete_topic(&self) {
        let deleted = self.client.delete_topics(std::slice::from_ref(&self.name)).await.unwrap();
        assert!(deleted.into_iter().all(|(_, outcome)| outcome.is_ok()));
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_sink_stops_at_records_that_were_deleted_before_it_read_them() {
    // In the second case, no record follows the gap.
    for (start, expected) in [(3, "d e"), (4, "e")] {
        let it = Fixture::sink("errors.tolerance=all", "a b c d").await;
        it.expire(1, 1, start).await;
        let task = it.start_stored();
        it.status(RunState::Failed).await;
        task.stop(TIMEOUT).await;
        assert_eq!((it.stored(), it.offsets().await), (String::new(), vec![1]));

        it.probe.state.lock().statuses.clear();
        let task = it.start_stored();
        let trace = it.accept_gap(&task).await;
        let count = format!("{} offset(s) were deleted", start - 1);
        let list = format!("Partitions: 0 (offsets 1 to {}).", start - 1);
        assert!(trace.contains(&count) && trace.contains(&list), "{trace}");
        it.produce("", 1, "e").await;
        it.until(|state| state.stored.last().is_some_and(|it| it == "e")).await;
        assert_eq!((it.status(RunState::Running).await, &*it.stored()), (String::new(), expected));
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn one_acceptance_covers_all_partitions_and_no_later_gap() {
    let it = Fixture::new("connector.class=ListSink topics=@");
    it.produce("", 3, "a a a b b b c c c").await;
    it.expire(3, 1, 2).await;
    let task = it.start_stored();
    assert!(it.accept_gap(&task).await.contains("3 offset(s) were deleted"));
    it.until(|state| state.stored.len() == 3).await;
    task.stop(TIMEOUT).await;

    it.produce("", 3, "d d d").await;
    it.expire(1, 3, 4).await;
    let task = it.start_stored();
    assert!(it.accept_gap(&task).await.contains("Partitions: 0 (offsets 3 to 3)."));
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_sink_that_sets_its_reset_policy_continues_with_a_problem() {
    let it = Fixture::sink("consumer.override.auto.offset.reset=earliest", "a b c d").await;
    it.expire(1, 1, 3).await;
    let _task = it.start_stored();
    it.until(|state| state.stored == ["d"] && !state.losses.is_empty()).await;
    let problem = it.probe.state.lock().losses.values().find_map(|loss| loss.text()).unwrap();
    assert!(problem.ends_with("Partitions: 0 (offsets 1 to 2)."), "{problem}");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_running_source_stops_at_a_deleted_topic() {
    let it = Fixture::source("", "a");
    let task = it.start_stored();
    it.until(|state| state.acknowledged == 1).await;
    it.delete_topic().await;
    it.append("b");
    it.status(RunState::Failed).await;
    assert_eq!(topic_log::exists(&it.client, &it.name).await, Ok(false));
    assert!(it.accept_gap(&task).await.contains("was deleted, with all records"));
    it.until(|state| state.acknowledged == 2).await;
    assert_eq!(it.values("").await, "b");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_source_stops_at_a_topic_that_was_replaced_unless_it_starts_from_scratch() {
    for resets_offsets in [false, true] {
        let it = Fixture::source("", "a");
        let task = it.start_stored();
        it.until(|state| state.acknowledged == 1).await;
        task.stop(TIMEOUT).await;
        it.delete_topic().await;
        it.produce("", 1, "").await;
        if resets_offsets {
            it.runtime.reset_offsets(&it.name, &it.stored).await.unwrap();
        }
        it.append("b");
        let task = it.start_stored();
        if !resets_offsets {
            it.accept_gap(&task).await;
        }
        it.until(|state| state.acknowledged == 2).await;
        assert_eq!(it.values("").await, if resets_offsets { "a b" } else { "b" });
    }
}
