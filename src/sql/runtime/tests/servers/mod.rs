//! Tests against a cluster.

mod fixture;

use std::{sync::atomic::Ordering, time::Duration};

use futures::StreamExt as _;
use ottla_client::{Record, TransactionConfig, TransactionalProducer};

use self::fixture::{SourceKind::*, *};
use crate::runtime::query::Counters;

const KEYS: usize = 500;

fn numbered(range: std::ops::Range<usize>) -> impl Iterator<Item = (usize, usize, i64)> {
    range.map(|n| (n, n % KEYS, 1_000 + n as i64))
}

/// Each key's updates must be 1, 2, 3 and so on, once each.
fn assert_exact_counts(updates: &[(String, String)], total: usize) {
    let mut counts = BTreeMap::new();
    for (key, value) in updates {
        let count = counts.entry(key).or_insert(0);
        *count += 1;
        assert_eq!(*value, count.to_string(), "key {key}");
    }
    assert_eq!(updates.len(), total);
    assert!(counts.values().all(|count| *count == total / KEYS));
}

fn status(server: &Runtime) -> QueryStatus {
    server.status("Q").unwrap()
}

async fn runs(server: &Runtime, tasks: usize) {
    let is_running =
        || status(server).state == QueryState::Running && status(server).tasks.len() == tasks;
    eventually("the query to run", async || is_running()).await;
}

async fn fails_with(server: &Runtime, text: &str) {
    let has_failed = || status(server).failures.iter().any(|it| it.error.message.contains(text));
    eventually(text, async || has_failed()).await;
}

fn values(events: &[Event]) -> Vec<Value> {
    events
        .iter()
        .map(|event| event.row.as_ref().map_or(Value::Null, |row| row[0].clone()))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a broker"]
async fn an_aggregate_moves_between_servers_and_leaves_nothing_behind() {
    let service = Service::new();
    let stream = service.source("in", Stream, SqlType::String, 4).await;
    let sink = service.source("out", Table, SqlType::Bigint, 3).await;
    let query = service.persistent(count_by_value(&stream, None), &sink);
    let (first, second) = (service.server("a").await, service.server("b").await);
    service.produce(&stream, numbered(0..1_000)).await;
    let start = prepare(&first, &query).await;
    first.start(query.clone(), start.clone(), false);
    service.consume(&sink.topic, 1_000).await;

    second.start(query.clone(), start.clone(), false);
    service.produce(&stream, numbered(1_000..2_000)).await;
    runs(&second, 4).await;
    assert!(status(&second).counters.restored > 0);
    let group = service.client.describe_group(&first.group("Q", None)).await.unwrap();
    assert_eq!((&*group.protocol_type, group.members.len()), ("consumer", 2));
    second.shutdown().await;
    service.produce(&stream, numbered(2_000..3_000)).await;
    service.consume(&sink.topic, 3_000).await;
    assert_eq!(status(&first).failures, []);

    first.shutdown().await;
    drop(first);
    let first = service.server("a").await;
    first.start(query.clone(), start.clone(), false);
    service.produce(&stream, numbered(3_000..4_000)).await;
    assert_exact_counts(&service.consume(&sink.topic, 4_000).await, 4_000);
    eventually("no lag", async || {
        first.progress("Q").await.unwrap().iter().all(|(_, it)| it.lag() == 0)
    })
    .await;
    let is_purged =
        |(_, it): &StageProgress| it.topic.ends_with("repartition") && it.start_offset > 0;
    eventually("a purge", async || first.progress("Q").await.unwrap().iter().any(is_purged)).await;
    first.set_paused("Q", true).await;
    let Counters { consumed, produced, restored, .. } = status(&first).counters;
    assert_eq!(
        (consumed, produced, restored),
        (1_000, 1_000, 0),
        "it resumes from its checkpoints"
    );

    first.terminate("Q").await;
    second.remove_leftovers(Replayed::default());
    let internal = first.internal_topics(&query, &start);
    assert_eq!((internal.len(), first.status("Q")), (2, None));
    eventually("the clean-up", async || {
        service.client.refresh_all().await.unwrap();
        internal.iter().all(|topic| service.client.view().topic(topic).is_none())
            && [&first, &second].iter().all(|it| it.0.shared.database.data_entries() == 0)
    })
    .await;
    assert!(
        service
            .client
            .list_groups()
            .await
            .unwrap()
            .iter()
            .all(|it| it.group != first.group("Q", None))
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a broker"]
async fn a_query_starts_at_its_statement_and_is_paused_replaced_and_revoked() {
    let service = Service::new();
    let stream = service.source("in", Stream, SqlType::Integer, 1).await;
    let sink = service.source("out", Stream, SqlType::Integer, 1).await;
    let server = service.server("a").await;
    let log = server.create_processing_log().await.unwrap();
    let mut query = service.persistent(select(&stream, 1), &sink);
    query.settings.offset_reset = OffsetReset::Latest;
    service.produce(&stream, [("before", "0", 1)]).await;
    let start = prepare(&server, &query).await;
    service.produce(&stream, [("a", "1", 1), ("undecodable", "x", 1)]).await;
    let mut aborted =
        TransactionalProducer::init(client(), TransactionConfig::new(&service.id)).await.unwrap();
    aborted.begin().await.unwrap();
    aborted
        .send(&stream.topic, None, Record { value: Some("9".into()), ..Record::default() })
        .await
        .unwrap();
    aborted.flush().await.unwrap();
    aborted.abort().await.unwrap();
    server.start(query.clone(), start.clone(), false);
    service.consume(&sink.topic, 1).await;
    let entry: serde_json::Value =
        serde_json::from_str(&service.consume(&log, 1).await[0].1).unwrap();
    assert_eq!(entry["logger"], "processing.Q");
    assert_eq!(entry["message"]["deserializationError"]["topic"], *stream.topic);

    server.set_paused("Q", true).await;
    service.produce(&stream, [("b", "2", 1)]).await;
    assert_eq!((status(&server).state, status(&server).counters.rejected), (QueryState::Paused, 1));
    assert!(server.progress("Q").await.unwrap()[0].1.lag() >= 1);
    // The replacement selects ROWPARTITION.
    query.topology = select(&stream, 3);
    server.prepare_replacement(&query, &start).await.unwrap();
    server.start(query, start, true);
    server.set_paused("Q", false).await;
    service.consume(&sink.topic, 2).await;

    service.user.0.store(true, Ordering::Relaxed);
    fails_with(&server, "revoked").await;
    assert_eq!(status(&server).state, QueryState::Error);
    service.produce(&stream, [("c", "3", 1)]).await;
    service.user.0.store(false, Ordering::Relaxed);
    let expected =
        [("a", "1"), ("b", "0"), ("c", "0")].map(|(key, value)| (key.into(), value.into()));
    assert_eq!(service.consume(&sink.topic, 3).await, expected);

    service.client.create_partitions(&stream.topic, 2).await.unwrap();
    service.produce(&stream, [("a", "4", 1), ("b", "4", 1), ("d", "4", 1)]).await;
    fails_with(&server, "has 2 partitions, but the query was planned for 1").await;
    server.terminate("Q").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a broker"]
async fn accepted_gaps_and_records_that_the_sink_would_reject_are_skipped() {
    let service = Service::new();
    let stream = service.source("in", Stream, SqlType::String, 1).await;
    let sink = service.source("out", Stream, SqlType::String, 1).await;
    let change = ottla_client::ConfigChange::Set("max.message.bytes".into(), "1000".into());
    let resource = ottla_client::Resource::Topic(sink.topic.clone());
    service.client.alter_configs(&resource, &[change], false).await.unwrap();
    let large = "x".repeat(1_000);
    service
        .produce(&stream, (0..=300).map(|n| ("k", if n == 7 { &large } else { "small" }, 1)))
        .await;
    let (server, query) =
        (service.server("a").await, service.persistent(select(&stream, 1), &sink));
    let mut start = prepare(&server, &query).await;
    let first_five = [(ottla_client::Partition::new(&*stream.topic, 0), 5)].into();
    assert!(service.client.delete_records(&first_five).await.values().all(|it| it.is_ok()));
    server.start(query.clone(), start.clone(), false);
    fails_with(&server, "ACCEPT LOSS OF 5 OFFSETS").await;
    start.accept(server.gaps(query.clone(), start.clone()).await.unwrap().accepted);
    server.start(query, start, false);
    assert_eq!(service.consume(&sink.topic, 295).await.len(), 295);
    let deleted = server.statistics("Q").unwrap().errors.deleted;
    assert_eq!((status(&server).counters.rejected, deleted), (6, 5));
    server.terminate("Q").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a broker"]
async fn a_push_query_joins_in_timestamp_order_and_ends_at_its_limit() {
    let service = Service::new();
    let stream = service.source("s", Stream, SqlType::String, 2).await;
    let table = service.source("t", Table, SqlType::Bigint, 3).await;
    // Each stream record must meet the table's row of the same timestamp.
    let rows = 20_000;
    service.produce(&table, (0..rows).map(|n| (n % 50, n, n))).await;
    service.produce(&stream, (0..rows).map(|n| (0, n % 50, n))).await;
    let server = service.server("a").await;
    let query = service.push(join_on_value(&stream, &table), Some(rows as u64));
    let joined = collect(server.push(query).await.unwrap()).await.unwrap();
    assert_eq!(joined.len(), rows as usize);
    assert!(joined.iter().all(|it| it.row == Some(vec![Value::Bigint(it.timestamp_ms)])));

    let mut latest = service.push(select(&stream, 1), Some(1));
    latest.settings.offset_reset = OffsetReset::Latest;
    let events = server.push(latest).await.unwrap();
    service.produce(&stream, [("k", "new", 1), ("k", "newer", 1)]).await;
    assert_eq!(values(&collect(events).await.unwrap()), ["new".into()]);
    let scan = server.pull(service.pull(&stream, None)).await.unwrap();
    assert_eq!(collect(scan).await.unwrap().len(), rows as usize + 2);

    let revoked = server.push(service.push(select(&stream, 1), None)).await.unwrap();
    service.user.0.store(true, Ordering::Relaxed);
    assert_eq!(collect(revoked).await.unwrap_err().kind, ErrorKind::Forbidden);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a broker"]
async fn a_stalled_client_delays_no_other_query_and_its_state_is_deleted() {
    let service = Service::new();
    let stream = service.source("s", Stream, SqlType::String, 2).await;
    service.produce(&stream, (0..40_000).map(|n| (n, n, 1))).await;
    let server = service.server("a").await;
    let mut stalled = Vec::new();
    for _ in 0..=Resources::default().threads {
        stalled.push(server.push(service.push(select(&stream, 1), None)).await.unwrap());
    }
    let mut counts = server.push(service.push(count_by_value(&stream, None), None)).await.unwrap();
    let mut received = 0;
    while received < 40_000 {
        received += counts.next().await.unwrap().unwrap().len();
    }
    let database = &server.0.shared.database;
    assert!(database.data_entries() > 0, "the state exceeds the buffer");
    drop(counts);
    eventually("the state's deletion", async || database.data_entries() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a broker"]
async fn pull_queries_read_a_copy_that_follows_the_table() {
    let service = Service::new();
    let table = service.source("t", Table, SqlType::String, 2).await;
    service.produce(&table, (0..3_000).map(|n| (n % 1_500, n, 1))).await;
    let server = service.server("a").await;
    let pull = async |query| values(&collect(server.pull(query).await.unwrap()).await.unwrap());
    assert_eq!(
        pull(service.pull(&table, Some(&["7", "absent", "8"]))).await,
        ["1507".into(), "1508".into()]
    );
    service.produce(&table, [("7", "", 2), ("8", "new", 2)]).await;
    eventually("the update", async || {
        pull(service.pull(&table, Some(&["7", "8"]))).await == ["new".into()]
    })
    .await;
    assert_eq!(pull(service.pull(&table, None)).await.len(), 1_499);
    assert_eq!(pull(PullQuery { limit: Some(3), ..service.pull(&table, None) }).await.len(), 3);
    server.0.tables.remove_idle(Duration::ZERO);
    eventually("the copy's deletion", async || server.0.shared.database.data_entries() == 0).await;

    let kind = WindowKind::Tumbling { size_ms: 100 };
    let window = Some(Windowing { kind, grace_ms: Some(0), retention_ms: Some(300) });
    let stream = service.source("s", Stream, SqlType::String, 1).await;
    let windows = service.source("w", Table, SqlType::Bigint, 1).await;
    let windows = Arc::new(Source { window, ..Source::clone(&windows) });
    service
        .produce(&stream, [10, 310, 410, 420, 510, 520, 530].map(|time_ms| ("k", "v", time_ms)))
        .await;
    let query = service.persistent(count_by_value(&stream, window), &windows);
    server.start(query.clone(), prepare(&server, &query).await, false);
    let retained = [1, 2, 3].map(Value::Bigint);
    eventually("the windows", async || {
        pull(service.pull(&windows, Some(&["v"]))).await == retained
    })
    .await;
    let query = PullQuery { window_start_ms: 400..=500, ..service.pull(&windows, Some(&["v"])) };
    assert_eq!(pull(query).await, retained[1..]);
    assert_eq!(
        pull(PullQuery { window_end_ms: 0..=500, ..service.pull(&windows, None) }).await,
        retained[..2]
    );
    server.terminate("Q").await;
}

mod long {
    use super::*;

    /// Dropping a runtime stops it as a crash does: it neither commits, aborts nor leaves.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs a broker"]
    async fn killing_either_server_leaves_exact_counts() {
        let service = Service::new();
        let stream = service.source("in", Stream, SqlType::String, 4).await;
        let sink = service.source("out", Table, SqlType::Bigint, 3).await;
        let query = service.persistent(count_by_value(&stream, None), &sink);
        let mut servers = vec![service.server("0").await, service.server("1").await];
        let start = prepare(&servers[0], &query).await;
        servers.iter().for_each(|server| server.start(query.clone(), start.clone(), false));
        for round in 0..4 {
            let victim = round % 2;
            runs(&servers[victim], 4).await;
            let commits = status(&servers[victim]).counters.commits;
            let kill = async {
                eventually("a commit", async || {
                    status(&servers[victim]).counters.commits > commits
                })
                .await;
                drop(servers.remove(victim));
            };
            tokio::join!(
                service.produce(&stream, numbered(round * 20_000..(round + 1) * 20_000)),
                kill
            );
            // A server that returns immediately fences its own transaction. Otherwise it times out.
            if round >= 2 {
                service.consume(&sink.topic, (round + 1) * 20_000).await;
            }
            servers.insert(victim, service.server(&victim.to_string()).await);
            servers[victim].start(query.clone(), start.clone(), false);
        }
        assert_exact_counts(&service.consume(&sink.topic, 80_000).await, 80_000);
        futures::future::join_all(servers.iter().map(|server| server.terminate("Q"))).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs a broker"]
    async fn a_deleted_or_recreated_input_is_reported() {
        let service = Service::new();
        let stream = service.source("in", Stream, SqlType::String, 1).await;
        let sink = service.source("out", Stream, SqlType::String, 1).await;
        let (server, query) =
            (service.server("a").await, service.persistent(select(&stream, 1), &sink));
        server.start(query.clone(), prepare(&server, &query).await, false);
        let push = server.push(service.push(select(&stream, 1), None)).await.unwrap();
        runs(&server, 1).await;
        service.client.delete_topics(std::slice::from_ref(&stream.topic)).await.unwrap();
        fails_with(&server, "does not exist").await;
        assert!(collect(push).await.unwrap_err().message.contains("does not exist"));
        service.source("in", Stream, SqlType::String, 1).await;
        fails_with(&server, "was deleted and created again").await;
        server.terminate("Q").await;
    }
}
