//! Values that an update leaves unchanged, also across a change of the key.

use super::*;

#[tokio::test]
async fn unchanged_values_come_from_the_batch_or_the_table() {
    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    let full =
        |id: i64| event("c", id, &format!("'n': 0, 'text': 't{id}', 'list': ['x', null, 'y']"));
    let unchanged = |id| event("u", id, "'n': 1, 'text': '~', 'list': ['~']");
    run.commit([full(1), full(2), unchanged(2), full(3)]).await;
    let partly = event("u", 3, "'n': 2, 'text': 'new', 'list': ['~'], 'more': 5");
    run.commit([unchanged(1), unchanged(1), unchanged(2), partly, unchanged(3)]).await;
    assert_eq!(it.live().await, ["1 1 t1 x - y -", "2 1 t2 x - y -", "3 1 new x - y -"]);
    assert!(run.problems().is_empty());

    run.commit([event("d", 1, ""), unchanged(1), unchanged(8)]).await;
    assert_eq!(it.live().await, ["2 1 t2 x - y -", "3 1 new x - y -"]);
    let problem = &run.task.report.problems()["unavailable_value.db.t"];
    for part in ["table 'db.t'", "'list', 'text'", "2 record(s) since 20", "10 to 11 of t-0"] {
        assert!(problem.contains(part), "{problem}");
    }
    assert_eq!(run.task.report.skipped()["error"], 2);
}

#[tokio::test]
async fn an_unavailable_value_fails_its_commit_unless_it_may_be_null_or_a_snapshot_follows() {
    let update = event("u", 2, "'text': '~'");
    let pending = Record { headers: vec![headers::snapshot_pending()], ..update.clone() };
    for (keys, record, expected) in [
        ("", update.clone(), None),
        ("ottla.lossy.modes=replace_with_null", update, Some(&["1 a", "2 -", "3 c"][..])),
        ("", pending, Some(&["1 a", "3 c"])),
    ] {
        let it = Fixture::new();
        let mut run = it.run(&format!("{MIRROR}|{keys}")).await;
        run.commit([event("c", 1, "'text': 'a'")]).await;
        run.put([record, event("c", 3, "'text': 'c'")]).await;
        run.task.put(Vec::new(), false).await.unwrap();
        let result = commit(&mut run.task, 3).await;
        assert_eq!(it.live().await, expected.unwrap_or(&["1 a"]));
        assert!(run.problems().is_empty());
        if expected.is_none() {
            assert!(result.unwrap_err().to_string().contains("offset 1 of t-0, one of 1"));
            assert_eq!(it.run(MIRROR).await.next, 1);
        }
    }
}

#[tokio::test]
async fn a_key_change_keeps_unchanged_values_wherever_a_commit_or_a_restart_divides_it() {
    for (cut, restarts) in (0..=4).flat_map(|cut| [(cut, false), (cut, true)]) {
        let it = Fixture::new();
        let mut run = it.run(MIRROR).await;
        let moves = [key_change(1, 2, "'text': '~'"), key_change(2, 3, "'text': '~'")].concat();
        let log = [vec![event("c", 1, "'text': 'large'")], moves].concat();
        let durable = run.commit(log[..=cut].to_vec()).await;
        assert_eq!((durable, it.live().await.len()), ([1, 1, 1, 4, 4][cut], 1));
        if restarts {
            run.task.close(&[partition()]).await.unwrap();
            run = it.run(MIRROR).await;
        }
        assert_eq!(run.commit(log[run.next as usize..].to_vec()).await, 7);
        assert_eq!((it.live().await, run.problems()), (vec!["3 large".into()], vec![]));
        assert_eq!(run.task.report.commits().unwrap().pending_rows, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn the_delete_of_a_key_change_without_a_create_is_committed_eventually() {
    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    let [delete, ..] = key_change(1, 2, "");
    assert_eq!(run.commit([event("c", 1, ""), delete]).await, 1);
    tokio::time::advance(Duration::from_secs(60)).await;
    assert_eq!((durable(&mut run.task, 2).await, it.live().await.len()), (Ok(2), 0));
}

#[tokio::test]
async fn a_replayed_key_change_with_unchanged_values_is_reported() {
    let moved = key_change(1, 2, "'text': '~'").to_vec();
    let log = [vec![event("c", 1, "'text': 'old'")], moved, vec![event("c", 1, "'text': 'new'")]];
    for changes in [Some([(partition(), Some(1))].into()), None] {
        let it = Fixture::new();
        let mut run = it.run(MIRROR).await;
        run.commit(log.concat()).await;
        assert!(run.problems().is_empty());
        let (config, topics) = (it.config(MIRROR), BTreeMap::from([("t".to_owned(), TOPIC_ID)]));
        IcebergSink.alter_offsets(topics, "c", &config, &it.environment, changes).await.unwrap();
        // The stored form, which later releases must read.
        let property = "ottla.replays.AAAAAAAAAAAAAAAAAAAAAQ.c";
        assert_eq!(it.table("db.t").await.metadata.properties[property], r#"{"0":5}"#);

        let mut run = Run { next: 1, ..it.run(MIRROR).await };
        run.commit(log[1..].concat()).await;
        assert_eq!(run.problems(), ["replayed_key_change.db.t"]);
        assert!(!it.table("db.t").await.metadata.properties.contains_key(property));
        let mut run = it.run(MIRROR).await;
        run.commit(key_change(2, 3, "'text': '~'")).await;
        assert!(run.problems().is_empty());
    }
}

#[tokio::test]
async fn a_new_row_keeps_a_value_that_equals_the_placeholder() {
    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    run.commit([event("r", 1, "'text': 'old'")]).await;
    run.commit([event("r", 1, "'text': '~'"), event("c", 2, "'text': '~'")]).await;
    assert_eq!(it.live().await, [1, 2].map(|id| format!("{id} {UNCHANGED}")));
    assert!(run.problems().is_empty());
}

#[tokio::test]
async fn a_header_marks_a_value_as_unchanged_whatever_stands_in_for_it() {
    use ottla_connect_api::headers::{missing, unchanged};

    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    run.commit([event("c", 1, "'a': 'old', 'b': 'old', 'c': 'old'")]).await;
    let update = event("u", 1, "'a': 'another placeholder', 'b': null, 'c': 'new'");
    run.commit([Record { headers: vec![unchanged("a"), missing("b")], ..update }]).await;
    assert_eq!(it.live().await, ["1 old old new"]);
}
