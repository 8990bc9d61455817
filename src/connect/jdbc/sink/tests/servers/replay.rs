//! Dependent rows are not written again after a failure.

use ottla_connect_api::ModelLog;
use ottla_core::base::TopicId;

use super::{
    order::{TREE, child},
    *,
};

async fn start_with(db: &Fixture, keys: &str, history: History) -> Sink {
    start_in(db, &CONFLUENT, &format!("{UPSERT} | {keys}"), Report::default(), history).await
}

/// Returns the task with the offset that it seeks to.
async fn assign(mut task: Sink, committed: Option<i64>) -> (Sink, Option<i64>) {
    let offsets = task.open(&[(partition(), committed)]).await.unwrap();
    (task, offsets.get(&partition()).copied())
}

async fn open(db: &Fixture, keys: &str, committed: Option<i64>) -> (Sink, Option<i64>) {
    assign(start_with(db, keys, History::default()).await, committed).await
}

async fn crash_after_offset_12(db: &Fixture) {
    let (mut task, _) = open(db, "", Some(10)).await;
    let records = numbered(10, [tombstone(9), child(9, None), child(2, Some(9))]);
    assert_eq!(task.put(records, false).await, Ok(Vec::new()));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_task_resumes_after_the_rows_that_are_written() {
    let db = Fixture::new(TREE).await;
    crash_after_offset_12(&db).await;
    // The stored format.
    let columns =
        "connector = current_schema, topic, topic_id, partition, group_offset, next_offset";
    assert_eq!(
        db.sql(&format!("SELECT {columns} FROM ottla_sink_progress WHERE next_offset >= 0")).await,
        ["t|t||0|10|13"]
    );
    assert_eq!(open(&db, "ottla.progress.table=none", Some(10)).await.1, None);
    let (mut task, offset) = open(&db, "", Some(10)).await;
    assert_eq!(offset, Some(13));

    task.committed(&[(partition(), 13)].into());
    task.close(&[partition()]).await.unwrap();
    assert_eq!(open(&db, "", Some(10)).await.1, None);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_user_can_move_the_offsets_or_create_the_topic_again() {
    let db = Fixture::new(TREE).await;
    for committed in [None, Some(9), Some(14)] {
        crash_after_offset_12(&db).await;
        assert_eq!(open(&db, "", committed).await.1, None);
    }
    for changes in [None, Some([(partition(), Some(10))].into())] {
        crash_after_offset_12(&db).await;
        let config = db.config(&CONFLUENT, UPSERT);
        CONFLUENT
            .alter_offsets([].into(), &db.schema, &config, &db.environment, changes)
            .await
            .unwrap();
        assert_eq!(open(&db, "", Some(10)).await.1, None);
    }
    crash_after_offset_12(&db).await;
    let mut task = start(&db, &CONFLUENT, UPSERT).await;
    task.identify_topic("t", TopicId::NONE);
    assert!(task.open(&[(partition(), Some(10))]).await.unwrap().is_empty());
}

/// `db` has the table of [`TREE`].
pub(super) async fn check_rewritten_log(db: &Fixture) {
    let log = ModelLog::new(20);
    let first = log.history();
    let reopen = async |committed| assign(start_with(db, "", log.history()).await, committed).await;
    let (mut task, _) = assign(start_with(db, "", first.clone()).await, Some(10)).await;
    log.read(&first, &partition(), 10..14).await.unwrap();
    for (offset, id) in [(10, 8), (12, 6)] {
        let records = numbered(offset, [child(id, None), child(id + 1, Some(id))]);
        assert_eq!(task.put(records, false).await, Ok(Vec::new()));
    }
    drop(task);
    // The stored format.
    let sql = "SELECT topic_id, next_offset FROM ottla_sink_progress WHERE next_offset >= 0 ORDER BY topic_id";
    assert_eq!(db.sql(sql).await, ["|14", "leader_epoch:0:13:0|14"]);
    assert_eq!(reopen(Some(10)).await.1, Some(14));

    log.restore(13);
    let mut task = start_with(db, "", log.history()).await;
    assert!(task.open(&[(partition(), Some(10))]).await.is_err());
    // The restore has also moved the group below the offset that the entry was written with.
    assert!(task.open(&[(partition(), Some(5))]).await.is_err());
    drop(task);

    log.rewrite(11);
    assert_eq!(reopen(Some(10)).await.1, Some(11));
    let (mut task, offset) = reopen(Some(12)).await;
    assert_eq!(offset, Some(12));
    task.close(&[partition()]).await.unwrap();
    assert!(db.sql(sql).await.is_empty());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_task_resumes_where_the_log_was_rewritten() {
    check_rewritten_log(&Fixture::new(TREE).await).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn progress_stays_below_a_rejected_record() {
    let db = Fixture::new(TREE).await;
    let (mut task, _) = open(&db, "", None).await;
    let records = [child(4, None), child(5, Some(77)), child(6, None)];
    assert_eq!(try_put(&mut task, records, true).await.unwrap().len(), 1);
    assert_eq!(open(&db, "", None).await.1, Some(1));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_user_who_cannot_create_the_table_gets_the_sql() {
    let db = Fixture::new(TREE).await;
    let user = db.new_user().await;
    let (mut task, _) = open(&db, &user, None).await;
    put(&mut task, [child(4, None)]).await;
    db.sql(problems(&task).split_once("run: ").unwrap().1).await;
    put(&mut task, [child(5, None)]).await;
    assert_eq!(problems(&task), "");
    assert_eq!(db.sql("SELECT max(next_offset) FROM ottla_sink_progress").await, ["1"]);
}
