//! A repair replaces a table in one commit. The simulation has faults and upkeep.

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::*;

const PROGRESS: &str = "repair of db.t";
const STALLED: &str = "has not ended";

fn with_key(key: &str, row: &str) -> Record {
    record(key, &format!("{{'before': null, 'after': {row}, 'source': {{}}, 'op': 'r'}}"))
}

impl Fixture {
    /// The number of states that readers could see since this version: a schema with its rows.
    async fn count_states(&self, first_version: usize) -> usize {
        let (mut table, mut states) = (self.table("db.t").await, Vec::new());
        for version in first_version..=self.version() {
            let path =
                self.directory.path().join(format!("db/t/metadata/v{version}.metadata.json"));
            let json = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
            table.metadata = spec::TableMetadata::parse(json).unwrap().into();
            states.push((table.metadata.schema().clone(), live_rows(&table).await));
        }
        states.dedup();
        states.len()
    }

    fn version(&self) -> usize {
        let path = self.directory.path().join("db/t/metadata/version-hint.text");
        fs::read_to_string(path).unwrap().parse().unwrap()
    }

    /// A task that owns only partition 1.
    async fn second_run(&self, committed: Option<i64>) -> Run {
        let mut task = self.task(OWN, self.log.history());
        let starts = task.open(&[(second(), committed)]).await.unwrap();
        Run { task, next: starts.get(&second()).copied().unwrap_or(0) }
    }

    /// A task that owns partitions 0 and 1.
    async fn run_both(&self, committed: Option<i64>) -> Run {
        let mut task = self.task(OWN, self.log.history());
        task.open(&[(partition(), committed), (second(), committed)]).await.unwrap();
        Run { task, next: committed.unwrap_or(0) }
    }

    /// Lets a task poll until it could have reported a stall. Returns the open problems.
    async fn await_stall(&self, run: &mut Run) -> String {
        for _ in 0..2 {
            tokio::time::advance(Duration::from_secs(30)).await;
            run.put([]).await;
        }
        self.store_problems(&run.task).concat()
    }

    fn drop_table(&self) {
        fs::remove_dir_all(self.directory.path().join("db/t")).unwrap();
    }
}

fn second() -> Partition {
    Partition::new("t", 1)
}

/// Also the test against a REST catalog.
async fn replace_rows_and_key(it: &Fixture) {
    let mut run = it.run(OWN).await;
    run.commit([event("c", 1, "'n': 1"), event("c", 2, "'n': 2")]).await;
    let row =
        |code| with_key(&format!("{{'code': {code}}}"), &format!("{{'code': {code}, 'n': 5}}"));
    assert!(run.put([row(7)]).await[0].contains("but the table's is (id)"));

    // The capture crashes in its first attempt, and the sink in the second.
    let first = [event("u", 1, "'n': 9"), begin(1, 1), row(6)];
    assert_eq!(run.stage(partition(), first).await, None);
    assert_eq!(run.stage(partition(), [begin(2, 1), row(7), row(8)]).await, None);
    assert_eq!(run.problems(), [PROGRESS]);
    let mut run = it.resume(OWN, 2).await;
    assert_eq!((run.next, it.live().await), (9, vec!["1 1".into(), "2 2".into()]));
    let delete = record("{'code': 8}", "null");
    assert_eq!(run.stage(partition(), [row(9), end(2, 1), delete]).await, Some(12));

    let table = it.table("db.t").await.metadata;
    assert_eq!(describe(&table.schema().fields), "id:long n:long code:!long");
    assert_eq!(table.schema().identifier_field_ids, [table.schema().fields[2].id]);
    assert_eq!(Vec::from_iter(table.refs.keys()), [MAIN]);
    assert_eq!(table.ancestors(MAIN).count(), table.snapshots.len());
    assert_eq!(table.head(MAIN).unwrap().summary["deleted-records"], "2");
    run.commit([row(9), end(2, 1), begin(2, 1)]).await;
    assert_eq!((it.live().await, run.problems()), (vec!["- 5 7".into(), "- 5 9".into()], vec![]));
}

#[tokio::test]
async fn a_repair_replaces_the_rows_and_the_key_despite_crashes() {
    replace_rows_and_key(&Fixture::new()).await;
}

mod servers {
    use super::*;

    #[tokio::test]
    #[ignore = "needs an Iceberg catalog"]
    async fn a_rest_catalog_stages_and_publishes_a_repair() {
        let [uri, credential] = ["", "_CREDENTIAL"]
            .map(|suffix| std::env::var(format!("OTTLA_TEST_ICEBERG{suffix}")).unwrap());
        let catalog = format!(
            "iceberg.catalog.type=rest|iceberg.catalog.warehouse=|iceberg.catalog.uri={uri}|\
             iceberg.catalog.credential={credential}"
        );
        replace_rows_and_key(&Fixture { catalog, ..Fixture::new() }).await;
    }
}

#[tokio::test]
async fn readers_see_a_new_key_type_only_with_its_rows() {
    let it = Fixture::new();
    let keys = format!("{OWN}|ottla.mirror.replace.columns.enabled=true");
    let keyed = |field: (&'static str, Schema, Value)| Record {
        key: typed(vec![field.clone()]).value,
        ..typed(vec![field])
    };
    let text = |text: &str| keyed(("id", Schema::new(Type::String), text.into()));
    let mut run = it.run(&keys).await;
    run.commit([keyed(id(1)), keyed(id(2))]).await;
    assert!(run.put([text("a")]).await[0].contains("has the type int"));
    let version = it.version();
    run.stage(partition(), [begin(1, 1), text("1")]).await;
    run.stage(partition(), [text("a")]).await;
    assert_eq!(it.count_states(version).await, 1);
    run.commit([end(1, 1)]).await;
    assert_eq!((it.count_states(version).await, run.problems()), (2, vec![]));
    assert_eq!(
        describe(&it.table("db.t").await.metadata.schema().fields),
        "id_old_1:int id:!string"
    );
    run.commit([text("a")]).await;
    assert_eq!(it.live().await, ["- 1", "- a"]);
}

#[tokio::test]
async fn an_empty_snapshot_empties_the_table_and_resolves_its_problems() {
    let it = Fixture::new();
    let mut run = it.run(OWN).await;
    run.commit([event("c", 1, ""), end(1, 1), record("{'other': 1}", "null")]).await;
    let problems = it.store_problems(&run.task);
    assert_eq!(problems.len(), 2);
    assert!(problems.concat().contains("run: ottla connect resync CAPTURE TABLE"), "{problems:?}");

    let mut run = it.run(OWN).await;
    run.put([begin(2, 1), end(2, 1)]).await;
    assert!(run.task.wants_commit());
    assert_eq!(durable(&mut run.task, 5).await, Ok(5));
    assert_eq!((it.live().await, it.store_problems(&run.task)), (vec![], vec![]));
    run.commit([with_key("{'code': 3}", "{'code': 3}")]).await;
    assert_eq!(it.live().await, ["- 3"]);

    // A problem of the snapshot's own records stays.
    run.commit([begin(3, 1), record("{'other': 1}", "null"), end(3, 1)]).await;
    assert_eq!(run.problems(), ["tombstone.db.t"]);
}

#[tokio::test(start_paused = true)]
async fn the_last_partition_to_end_publishes_the_rows_of_all_tasks() {
    let it = Fixture::new();
    let mut first = it.run(OWN).await;
    first.commit([event("c", 0, ""), event("c", 2, "")]).await;
    let mut other = it.second_run(None).await;
    other.stage(second(), [event("c", 1, "")]).await;
    let version = it.version();

    let ahead = [begin(1, 2), event("r", 2, ""), end(1, 2), event("c", 4, "")];
    assert_eq!(first.stage(partition(), ahead).await, None);
    for superseded in [3, 5] {
        assert_eq!(other.stage(second(), [event("c", superseded, "")]).await, None);
    }
    other.stage(second(), [begin(1, 2), event("r", 7, "")]).await;
    first.put([event("c", 6, "")]).await;
    assert_eq!(other.stage(second(), [end(1, 2)]).await, Some(6));
    assert_eq!(it.live().await, ["2", "4", "7"]);
    assert_eq!(it.count_states(version).await, 2);

    tokio::time::advance(Duration::from_secs(3)).await;
    first.put([]).await;
    assert_eq!((durable(&mut first.task, 7).await, first.problems()), (Ok(7), vec![]));
    assert_eq!(it.live().await, ["2", "4", "6", "7"]);
}

#[tokio::test]
async fn a_repair_runs_again_after_a_reset_of_offsets_or_the_loss_of_its_branch() {
    let log = [event("c", 1, ""), begin(1, 1), event("r", 2, ""), end(1, 1), event("c", 3, "")];
    for (count, is_reset) in [(3, true), (5, true), (3, false)] {
        let it = Fixture::new();
        let mut run = it.run(OWN).await;
        run.commit(log[..1].to_vec()).await;
        run.stage(partition(), log[1..count].to_vec()).await;
        if is_reset {
            let (config, topics) = (it.config(OWN), BTreeMap::from([("t".to_owned(), TOPIC_ID)]));
            let changes = Some([(partition(), Some(0))].into());
            IcebergSink
                .alter_offsets(topics, "c", &config, &it.environment, changes)
                .await
                .unwrap();
        } else {
            it.edit_metadata(|it| it["refs"].as_object_mut().unwrap().retain(|it, _| it == MAIN));
        }
        let mut run = it.run(OWN).await;
        assert_eq!(run.next, i64::from(!is_reset));
        for record in log[run.next as usize..].iter().cloned() {
            run.stage(partition(), [record]).await;
        }
        assert_eq!((it.live().await, run.problems()), (vec!["2".into(), "3".into()], vec![]));
    }
}

#[tokio::test]
async fn a_repair_never_deletes_the_rows_of_another_topic_or_of_a_later_partition() {
    let it = Fixture::new();
    for (keys, expected) in [
        (OWN, OnRepair::Replaces),
        (".upsert-mode-enabled=true|topics=t", OnRepair::Replaces),
        ("ottla.mirror.enabled=true|iceberg.tables=|ottla.tables.namespace=db", OnRepair::Replaces),
        ("ottla.mirror.enabled=true|topics=t,u", OnRepair::KeepsRows),
        ("ottla.mirror.enabled=true|topics.regex=t.*", OnRepair::KeepsRows),
        ("topics=t", OnRepair::Appends),
    ] {
        assert_eq!(IcebergSink.on_repair(&it.config(keys)), expected, "{keys}");
    }

    for has_other_connector in [true, false] {
        let it = Fixture::new();
        let mut run = it.run(OWN).await;
        run.commit([event("c", 1, "")]).await;
        if has_other_connector {
            let writer = TableWriter::new(it.table("db.t").await, "other", None);
            let other = Source { topic_id: OTHER_TOPIC_ID, partition: 0 };
            writer.claim(&[other]).await.unwrap();
        } else {
            it.second_run(None).await.stage(second(), [event("c", 1, "")]).await;
        }
        run.commit([begin(1, 1), event("r", 2, ""), end(1, 1)]).await;
        assert_eq!(it.live().await, ["1", "2"]);
        assert_eq!(run.problems(), ["repair.db.t"]);
    }
}

#[tokio::test]
async fn a_repair_creates_a_dropped_table_again() {
    for rows in [&["2"][..], &[]] {
        let it = Fixture::new();
        it.run(OWN).await.commit([event("c", 1, "")]).await;
        it.drop_table();
        let mut run = it.resume(OWN, 1).await;
        run.put([event("c", 9, "")]).await;
        assert_eq!(run.task.take_failed_topics().len(), 1);
        assert!(it.store_problems(&run.task)[0].contains("ottla connect resync"));

        let mut run = it.resume(OWN, 1).await;
        assert_eq!(run.stage(partition(), [begin(1, 1)]).await, None);
        let snapshot = rows.iter().map(|id| event("r", id.parse().unwrap(), ""));
        run.commit(snapshot.chain([end(1, 1)])).await;
        assert_eq!(it.store_problems(&run.task), [""; 0]);
        let mut run = it.resume(OWN, run.next).await;
        run.commit([event("c", 3, "")]).await;
        assert_eq!(it.live().await, [rows, &["3"]].concat());
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_without_rows_joins_the_repair_of_a_table_that_another_creates() {
    let it = Fixture::new();
    it.run(OWN).await.commit([event("c", 1, "")]).await;
    it.drop_table();
    let (mut first, mut other) = (it.resume(OWN, 1).await, it.second_run(Some(1)).await);
    assert_eq!(other.stage(second(), [begin(1, 2), end(1, 2)]).await, None);
    first.stage(partition(), [begin(1, 2), event("r", 2, ""), end(1, 2)]).await;
    assert_eq!(it.live().await, [""; 0]);
    tokio::time::advance(Duration::from_secs(3)).await;
    assert_eq!(other.stage(second(), []).await, Some(3));
    assert_eq!(it.live().await, ["2"]);
}

#[tokio::test(start_paused = true)]
async fn an_idle_task_keeps_the_groups_offsets_before_an_abandoned_repair() {
    let it = Fixture::new();
    let mut run = it.run(OWN).await;
    run.commit([event("c", 1, "")]).await;
    run.stage(partition(), [begin(1, 2), event("r", 2, ""), end(1, 2)]).await;
    TableWriter::new(it.table("db.t").await, "c", None).abandon_repair().await.unwrap();
    tokio::time::advance(Duration::from_secs(3)).await;
    assert!(matches!(run.task.put(Vec::new(), false).await, Err(Error::Retriable(_))));
    assert_eq!(it.run(OWN).await.next, 1);
}

#[tokio::test(start_paused = true)]
async fn a_user_can_discard_a_repair_only_while_it_has_stalled() {
    async fn wait(run: &mut Run, seconds: u64) {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        run.put([]).await;
        run.task.pre_commit(&[(partition(), run.next)].into()).await.unwrap();
    }
    let it = Fixture::new();
    let stall_and_dismiss = async |run: &mut Run| {
        wait(run, 3).await;
        assert_eq!(it.store_problems(&run.task), [""; 0]);
        wait(run, 30).await;
        wait(run, 3).await;
        assert!(it.store_problems(&run.task)[0].contains("no row of its snapshot"));
        it.dismiss_problems();
        it.store_problems(&run.task);
    };
    let mut run = it.run(OWN).await;
    run.commit([event("c", 1, "")]).await;
    run.put([begin(1, 1), event("r", 2, "")]).await;
    stall_and_dismiss(&mut run).await;

    // A further row of the snapshot voids the dismissal.
    run.put([event("r", 3, "")]).await;
    stall_and_dismiss(&mut run).await;
    tokio::time::advance(Duration::from_secs(3)).await;
    assert!(matches!(run.task.put(Vec::new(), false).await, Err(Error::Retriable(_))));
    assert_eq!(run.problems(), ["repair of db.t", "repair.db.t"]);

    let mut run = it.resume(OWN, 1).await;
    assert_eq!((run.next, it.live().await, run.problems()), (4, vec!["1".into()], vec![]));
    assert_eq!(Vec::from_iter(it.table("db.t").await.metadata.refs.keys()), [MAIN]);
    assert_eq!(run.commit([event("c", 4, ""), end(1, 1)]).await, 6);
    assert_eq!(it.live().await, ["1", "4"]);
    assert_eq!(run.problems(), ["repair.db.t"]);
}

#[tokio::test(start_paused = true)]
async fn a_busy_topic_hides_no_abandoned_repair_and_a_discard_leaves_a_problem() {
    let it = Fixture::new();
    let mut run = it.run(OWN).await;
    run.commit([event("c", 1, "")]).await;
    run.put([begin(1, 1)]).await;
    for id in 2..5 {
        tokio::time::advance(Duration::from_secs(30)).await;
        run.stage(partition(), [event("r", id, "")]).await;
        assert_eq!(it.store_problems(&run.task), [""; 0]);
    }

    // A later capture's records neither delay the problem nor void its dismissal, even if they are pending.
    let incremental = "{'after': {'id': 7}, 'source': {'snapshot': 'incremental'}, 'op': 'r'}";
    tokio::time::advance(Duration::from_secs(30)).await;
    run.put([
        event("u", 5, ""),
        record("{'id': 6}", "{'id': 6}"),
        record("{'id': 7}", incremental),
    ])
    .await;
    assert!(it.store_problems(&run.task)[0].contains("no row of its snapshot"));
    it.dismiss_problems();
    it.store_problems(&run.task);
    run.put([event("u", 8, "")]).await;
    tokio::time::advance(Duration::from_secs(3)).await;
    assert!(matches!(run.task.put(Vec::new(), false).await, Err(Error::Retriable(_))));
    let [problem] = &it.store_problems(&run.task)[..] else { panic!("expected one problem") };
    assert!(problem.contains("may be wrong") && problem.contains("connect resync"), "{problem}");

    let mut run = it.resume(OWN, 1).await;
    assert_eq!((run.next, it.live().await), (5, vec!["1".into()]));
    run.commit([begin(2, 1), event("r", 9, ""), end(2, 1)]).await;
    assert_eq!((it.live().await, it.store_problems(&run.task)), (vec!["9".into()], vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_partition_without_a_begin_is_not_skipped_silently_while_the_table_is_missing() {
    let it = Fixture::new();
    let mut run = it.run_both(None).await;
    run.put([begin(1, 2)]).await;
    assert_eq!(run.stage(second(), [event("c", 1, "")]).await, None);
    assert!(it.await_stall(&mut run).await.contains(STALLED));

    it.dismiss_problems();
    it.store_problems(&run.task);
    tokio::time::advance(Duration::from_secs(3)).await;
    assert!(matches!(run.task.put(Vec::new(), false).await, Err(Error::Retriable(_))));
    let mut run = it.second_run(None).await;
    assert_eq!(run.stage(second(), [event("c", 1, "")]).await, Some(1));
    assert_eq!(it.live().await, ["1"]);
}

#[tokio::test]
async fn a_row_before_its_partitions_begin_does_not_create_a_dropped_table() {
    let it = Fixture::new();
    it.run(OWN).await.commit([event("c", 1, "")]).await;
    it.drop_table();
    let mut run = it.run_both(Some(1)).await;
    run.put([begin(1, 2)]).await;
    run.put_in(second(), [event("c", 3, "'former': 1")]).await;
    assert_eq!(run.task.take_failed_topics().len(), 1);
    assert!(it.store_problems(&run.task).concat().contains("was dropped"));

    // The runtime resumes each partition at its `Begin`.
    let mut run = it.run_both(Some(1)).await;
    run.put([begin(1, 2), end(1, 2)]).await;
    run.stage(second(), [begin(1, 2), event("r", 3, ""), end(1, 2)]).await;
    assert_eq!((it.live().await, it.store_problems(&run.task)), (vec!["3".into()], vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_task_past_its_end_reports_a_stall_only_if_another_partition_lacks_its_begin() {
    let it = Fixture::new();
    let mut first = it.run(OWN).await;
    first.commit([event("c", 0, "")]).await;
    let mut other = it.second_run(None).await;
    first.stage(partition(), [begin(1, 2), end(1, 2), event("c", 2, "")]).await;
    assert!(it.await_stall(&mut first).await.contains(STALLED));

    // The other task learns of the problem, and withdraws it at its `Begin`.
    it.store_problems(&other.task);
    other.stage(second(), [begin(1, 2)]).await;
    assert!(!it.store_problems(&other.task).concat().contains(STALLED));
    it.store_problems(&first.task);
    assert!(!it.await_stall(&mut first).await.contains(STALLED));
}

/// The tasks of a topic with two partitions, and their group's offsets.
struct Group {
    fixture: Fixture,
    task_count: usize,
    tasks: Vec<Task>,
    consumed: SinkOffsets,
    committed: SinkOffsets,
}

impl Group {
    fn new(task_count: usize) -> Self {
        let (tasks, consumed, committed) = Default::default();
        Self { fixture: Fixture::new(), task_count, tasks, consumed, committed }
    }

    fn owner(&self, partition: &Partition) -> usize {
        usize::from(self.task_count > 1 && *partition == second())
    }

    async fn restart(&mut self) {
        self.tasks.clear();
        self.consumed = [(partition(), 0), (second(), 0)].into();
        for index in 0..self.task_count {
            let own = self.consumed.keys().filter(|it| self.owner(it) == index);
            let own = Vec::from_iter(own.map(|it| (it.clone(), self.committed.get(it).copied())));
            let mut task = self.fixture.task(OWN, self.fixture.log.history());
            self.consumed.extend(task.open(&own).await.unwrap());
            self.tasks.push(task);
        }
    }

    /// The next record of each partition that has one.
    fn unread(&self, logs: &[Vec<Record>; 2]) -> Vec<SinkRecord> {
        let next = |((partition, &offset), log): ((&Partition, &i64), &Vec<Record>)| {
            let record = log.get(offset as usize)?.clone();
            Some(SinkRecord { origin: Origin { partition: partition.clone(), offset }, record })
        };
        self.consumed.iter().zip(logs).filter_map(next).collect()
    }

    async fn put(&mut self, record: SinkRecord) {
        let owner = self.owner(&record.origin.partition);
        self.consumed.insert(record.origin.partition.clone(), record.origin.offset + 1);
        assert!(self.tasks[owner].put(vec![record], false).await.unwrap().is_empty());
    }

    /// Lets each task poll and commit. Returns the open problems.
    async fn commit(&mut self) -> String {
        let mut problems = Vec::new();
        for task in &mut self.tasks {
            task.put(Vec::new(), false).await.unwrap();
            task.expect_last_commit();
            self.committed.extend(task.pre_commit(&self.consumed).await.unwrap());
            assert_eq!(task.take_failed_topics(), []);
            problems = self.fixture.store_problems(task);
        }
        problems.concat()
    }
}

/// A seed's bits select the case. Its generator selects the order of reads, the commits and the restarts.
#[tokio::test(start_paused = true)]
async fn an_interrupted_repair_is_superseded_or_reported() {
    for seed in 0..128_u64 {
        let [has_table, has_two_tasks, has_row, has_end, has_both_begins, is_second, is_repeated] =
            std::array::from_fn(|bit| (seed >> bit) & 1 == 1);
        let mut random = SmallRng::seed_from_u64(seed);
        let mut group = Group::new(1 + usize::from(has_two_tasks));
        let mut logs = [Vec::from_iter(has_table.then(|| event("c", 0, ""))), Vec::new()];
        group.restart().await;
        for record in group.unread(&logs) {
            group.put(record).await;
            group.commit().await;
        }

        logs[0].push(begin(1, 2));
        logs[0].extend(has_row.then(|| event("r", 2, "")));
        logs[0].extend(has_end.then(|| end(1, 2)));
        logs[1].extend(has_both_begins.then(|| begin(1, 2)));
        // A later capture writes this change.
        logs[usize::from(is_second)].push(event("c", 4 + i64::from(is_second), ""));
        for (log, id) in logs.iter_mut().zip([6, 7]).filter(|_| is_repeated) {
            log.extend([begin(2, 2), event("r", id, ""), end(2, 2)]);
        }
        loop {
            let mut unread = group.unread(&logs);
            if unread.is_empty() {
                break;
            }
            group.put(unread.swap_remove(random.random_range(0..unread.len()))).await;
            if random.random_ratio(1, 3) {
                group.commit().await;
            }
            if random.random_ratio(1, 6) {
                group.restart().await;
            }
        }

        let mut problems = String::new();
        for _ in 0..4 {
            tokio::time::advance(Duration::from_secs(30)).await;
            problems = group.commit().await;
        }
        if is_repeated {
            assert_eq!(group.fixture.live().await, ["6", "7"], "seed {seed}");
            assert_eq!((&*problems, &group.committed), ("", &group.consumed), "seed {seed}");
        } else {
            assert!(problems.contains(STALLED), "seed {seed}: {problems}");
        }
    }
}
