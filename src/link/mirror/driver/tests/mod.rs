//! The driver with the real client, between a model broker and a model node, in simulated time.

mod broker;
mod node;

use std::{sync::Arc, time::Duration};

use ottla_core::{
    base::{LeaderEpoch, Offset, TopicId, random_uuid},
    link::{
        Link, LinkId, LinkSpec, Links, MirrorPartition, MirrorState, MirrorTopic, Phase,
        SealedSecrets, Truncation,
        admin::{PartitionState, PartitionStatus},
    },
    protocol::batch::{Batch, BatchBuilder, BatchOptions, NewRecord},
};
use tokio::time::{Instant, sleep};

use self::{broker::Broker, node::Node};
use super::Mirrors;
use crate::{
    environment::Environment,
    mirror::tests::sim::{Entry, Log, data, produced},
};

const LINK: LinkId = LinkId(1);
const SECOND: Duration = Duration::from_secs(1);

struct Setup {
    broker: Broker,
    node: Arc<Node>,
    mirrors: Arc<Mirrors>,
}

fn topic_id(number: u8) -> TopicId {
    TopicId(random_uuid([number; 16]))
}

fn sized(base: i64, bytes: usize) -> Batch {
    let mut builder =
        BatchBuilder::new(BatchOptions { base_offset: Offset(base), ..Default::default() });
    builder.push(&NewRecord { value: Some(&vec![0; bytes]), ..NewRecord::default() });
    builder.build().unwrap()
}

impl Setup {
    fn start(partitions: usize, source_id: TopicId) -> Self {
        let broker = Broker::default();
        broker.change(|state| {
            (state.cluster_id, state.topic_id) = ("source", source_id);
            state.logs = vec![Log::default(); partitions];
        });
        let bootstrap_servers = vec!["source:1".to_owned()];
        let link = Link {
            id: LINK,
            version: 0,
            spec: LinkSpec { name: "dr".to_owned(), bootstrap_servers, ..LinkSpec::default() },
            source_cluster_id: "source".to_owned(),
            secret_keys: Vec::new(),
            secrets: SealedSecrets::default(),
            is_paused: false,
            is_cut_over: false,
            created_ms: 0,
        };
        let partition = MirrorPartition {
            since_epoch: LeaderEpoch(0),
            phase: Phase::Copying,
            truncation: None,
        };
        let mirror = MirrorTopic {
            id: topic_id(9),
            name: "dr.orders".into(),
            link: LINK,
            source_cluster_id: "source".to_owned(),
            source_name: "orders".into(),
            source_id,
            state: MirrorState::Mirroring,
            partitions: vec![partition; partitions],
        };
        let mut links = Links::default();
        links.links.insert(LINK, Arc::new(link));
        links.mirrors.insert(mirror.id, Arc::new(mirror));
        let node = Node::new(links, partitions);
        let mirrors = Mirrors::start(Environment {
            host: Arc::clone(&node) as _,
            node: Arc::clone(&node) as _,
            connect: Arc::new(broker.clone()),
        });
        Self { broker, node, mirrors }
    }

    fn produce(&self, partition: usize, count: usize, batch: impl Fn(i64) -> Batch) {
        self.broker.change(|state| {
            let log = &mut state.logs[partition];
            (0..count).for_each(|_| log.entries.push(Entry::new(batch(log.end()), 0)));
        });
    }

    fn status(&self) -> PartitionStatus {
        self.mirrors.status(LINK).remove(0).1
    }

    fn reason(&self) -> String {
        self.status().reason.unwrap_or_default()
    }

    fn is_equal(&self) -> bool {
        let (source, local) = (self.broker.state(), self.node.state.lock());
        let batches =
            |log: &Log| log.from(log.start).iter().map(|e| e.batch.clone()).collect::<Vec<_>>();
        let mut logs = source.logs.iter().zip(&local.logs).zip(&local.high_watermarks);
        logs.all(|((theirs, ours), committed)| {
            (theirs.start, theirs.end()) == (ours.start, *committed)
                && batches(theirs) == batches(ours)
        })
    }

    /// Returns the simulated time that it took.
    async fn until(&self, condition: impl Fn(&Self) -> bool) -> Duration {
        let started = Instant::now();
        loop {
            sleep(Duration::from_millis(5)).await;
            if condition(self) {
                return started.elapsed();
            }
            assert!(started.elapsed() < 60 * SECOND, "{:?}", self.status());
        }
    }

    async fn until_state(&self, state: PartitionState) {
        self.until(|setup| setup.status().state == state).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_thousand_partitions_share_a_connection_and_cost_nothing_while_idle() {
    let setup = Setup::start(1_000, topic_id(1));
    (0..1_000).for_each(|partition| setup.produce(partition, 2, |base| data(base, 3, 1)));
    assert!(setup.until(Setup::is_equal).await < SECOND);
    sleep(SECOND).await;
    setup.broker.state().fetches.clear();
    sleep(3 * SECOND).await;
    let fetches = std::mem::take(&mut setup.broker.state().fetches);
    assert!(fetches.len() <= 13 && fetches.iter().all(|(_, named)| *named == 0), "{fetches:?}");
    for (_, status) in setup.mirrors.status(LINK) {
        let lag = (status.state, status.lag_records, status.lag_ms);
        assert_eq!(lag, (PartitionState::Copying, Some(0), Some(0)));
    }

    setup.produce(567, 1, |base| data(base, 1, 2));
    assert!(setup.until(Setup::is_equal).await <= Duration::from_millis(10));
    assert_eq!(setup.broker.state().connections, 2, "one for metadata, and one for fetches");
}

#[tokio::test(start_paused = true)]
async fn a_source_without_topic_ids_is_followed_with_its_log_start_offset() {
    let setup = Setup::start(2, TopicId::NONE);
    setup.produce(0, 10, |base| data(base, 2, 1));
    setup.produce(1, 3, |base| data(base, 2, 1));
    setup.broker.change(|state| (state.logs[0].start, state.logs[1].start) = (5, 6));
    setup.until(Setup::is_equal).await;
    assert_eq!(setup.status().reason, None);
    setup.broker.change(|state| (state.logs[0].start, state.leader_epoch) = (15, 1));
    setup.until(Setup::is_equal).await;
}

#[tokio::test(start_paused = true)]
async fn a_source_that_returns_with_other_records_stops_the_partition_until_it_is_truncated() {
    let setup = Setup::start(1, topic_id(1));
    setup.produce(0, 20, |base| data(base, 1, 1));
    setup.until(Setup::is_equal).await;
    setup.broker.change(|state| state.is_down = true);
    sleep(30 * SECOND).await;
    let status = setup.status();
    assert!(status.state == PartitionState::Waiting && status.lag_ms >= Some(30_000), "{status:?}");
    assert!(setup.broker.state().connections < 100);

    setup.broker.change(|state| state.logs[0].truncate(7));
    setup.produce(0, 20, |base| data(base, 1, 2));
    setup.broker.change(|state| state.is_down = false);
    setup.until_state(PartitionState::Stopped).await;
    setup.mirrors.retry(LINK);
    assert_eq!(setup.status().state, PartitionState::Verifying);
    setup.until_state(PartitionState::Stopped).await;
    assert_eq!((setup.status().truncate_at, setup.status().end_offset), (Some(7), Some(20)));

    setup.node.state.lock().logs[0].truncate(7);
    setup.node.state.lock().high_watermarks[0] = 7;
    setup
        .node
        .start_epoch(|one, epoch| one.truncation = Some(Truncation { offset: Offset(7), epoch }));
    setup.until(Setup::is_equal).await;
}

#[tokio::test(start_paused = true)]
async fn a_gap_waits_for_the_configs_of_the_source_and_is_judged_by_them() {
    let setup = Setup::start(1, topic_id(1));
    setup.produce(0, 2, |base| data(base, 1, 1));
    setup.until(Setup::is_equal).await;
    setup.produce(0, 1, |base| data(base + 1, 1, 1));
    setup.until(|setup| setup.reason().contains("DescribeConfigs")).await;
    setup.broker.state().configs =
        vec![("cleanup.policy", "compact"), ("delete.retention.ms", "20000")];
    setup.until(Setup::is_equal).await;

    setup.node.alter(|link| link.is_paused = true);
    sleep(30 * SECOND).await;
    setup.produce(0, 1, |base| data(base + 1, 1, 1));
    setup.node.alter(|link| link.is_paused = false);
    setup.until_state(PartitionState::Stopped).await;
    assert_eq!((setup.status().truncate_at, setup.status().end_offset), (Some(0), Some(4)));
}

#[tokio::test(start_paused = true)]
async fn the_truncation_for_a_skip_names_the_leader_epoch() {
    let setup = Setup::start(1, topic_id(1));
    setup.node.start_epoch(|_, _| {});
    setup.produce(0, 2, |base| produced(base, 2, 1, Some(base), 0));
    setup.until(Setup::is_equal).await;
    // The gap has one offset, and two transactions need an abort marker.
    setup.produce(0, 2, |base| data(base, 1, 1));
    setup.broker.change(|state| state.logs[0].start = 5);
    setup.until(|setup| setup.node.state.lock().truncating_epoch == Some(LeaderEpoch(1))).await;
}

#[tokio::test(start_paused = true)]
async fn another_topic_or_cluster_stops_the_partition() {
    let setup = Setup::start(1, topic_id(1));
    setup.until_state(PartitionState::Copying).await;
    setup.broker.change(|state| state.topic_id = topic_id(2));
    setup.until(|setup| setup.reason().contains("re-created")).await;
    setup.broker.change(|state| (state.topic_id, state.cluster_id) = (topic_id(1), "other"));
    setup.until(|setup| setup.reason().contains("another cluster, with ID other")).await;
    setup.produce(0, 1, |base| data(base, 1, 1));
    sleep(SECOND).await;
    assert_eq!(
        (setup.status().state, setup.status().end_offset),
        (PartitionState::Stopped, Some(0))
    );
}

#[tokio::test(start_paused = true)]
async fn wrong_credentials_are_retried_rarely_until_the_link_is_altered() {
    let setup = Setup::start(3, topic_id(1));
    let login = r#"PlainLoginModule required username="link" password="hunter2";"#;
    let settings = [
        ("security.protocol", "SASL_PLAINTEXT"),
        ("sasl.mechanism", "PLAIN"),
        ("sasl.jaas.config", login),
    ];
    setup
        .node
        .alter(|link| link.spec.properties = settings.map(|(k, v)| (k.into(), v.into())).into());
    sleep(300 * SECOND).await;
    assert!((2..=10).contains(&setup.broker.state().logins), "{:?}", setup.broker.state());
    assert_eq!(setup.status().state, PartitionState::Waiting);
    assert!(!setup.reason().is_empty() && !setup.reason().contains("hunter2"));

    setup.node.alter(|link| link.spec.properties.clear());
    assert!(setup.until(|setup| setup.status().state == PartitionState::Copying).await < SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_throttle_is_smooth_and_fair_and_can_be_lifted() {
    let setup = Setup::start(2, topic_id(1));
    setup.node.alter(|link| link.spec.throttle_bytes_per_second = Some(100_000));
    (0..2).for_each(|partition| setup.produce(partition, 1_000, |base| sized(base, 930)));
    for second in 1..=5 {
        sleep(SECOND).await;
        let copied = setup.node.state.lock().high_watermarks.clone();
        assert!(copied.iter().all(|batches| batches.abs_diff(50 * second) <= 15), "{copied:?}");
    }
    let status = setup.status();
    assert!(status.lag_records > Some(700) && status.lag_ms >= Some(5_000), "{status:?}");
    setup.node.alter(|link| link.spec.throttle_bytes_per_second = None);
    assert!(setup.until(Setup::is_equal).await < SECOND / 2);
}

#[tokio::test(start_paused = true)]
async fn the_quota_of_the_source_delays_fetches_and_counts_as_lag() {
    let setup = Setup::start(1, topic_id(1));
    setup.until_state(PartitionState::Copying).await;
    setup.broker.change(|state| state.throttle_time_ms = 20_000);
    sleep(SECOND).await;
    setup.produce(0, 1, |base| data(base, 1, 1));
    sleep(18 * SECOND).await;
    assert!(!setup.is_equal() && setup.status().lag_ms >= Some(18_000));
    assert!(setup.until(Setup::is_equal).await < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn appends_are_pipelined_up_to_a_bound() {
    let setup = Setup::start(1, topic_id(1));
    setup.node.state.lock().commit_delay = 10 * SECOND;
    setup.produce(0, 48, |base| sized(base, (1 << 20) - 100));
    sleep(9 * SECOND).await;
    assert!((32..=36).contains(&setup.node.state.lock().logs[0].end()));
    assert!(setup.reason().contains("ISR"));
    setup.until(|setup| setup.status().lag_records == Some(0)).await;
}

#[tokio::test(start_paused = true)]
async fn a_paused_link_without_its_secrets_can_be_promoted() {
    let setup = Setup::start(2, topic_id(1));
    setup.produce(0, 3, |base| produced(base, 2, 1, Some(base % 4), 0));
    setup.until(Setup::is_equal).await;
    setup.node.alter(|link| (link.is_paused, link.secrets) = (true, SealedSecrets("x".into())));
    setup.until_state(PartitionState::Paused).await;
    let (paused, fetches) = (setup.status(), setup.broker.state().fetches.len());
    assert_eq!(paused.open_transactions, 2);

    setup.node.state.lock().commit_delay = SECOND;
    setup.node.start_epoch(|one, stop_epoch| one.phase = Phase::Stopping { stop_epoch });
    assert!(setup.until(|setup| setup.node.state.lock().released.len() == 2).await >= SECOND);
    let released = setup.node.state.lock().released[&0];
    assert_eq!((released.copied_end, released.aborted_transactions), (Offset(6), 2));
    assert_eq!(setup.status().state, PartitionState::Promoting);

    setup.node.start_epoch(|one, writable_epoch| {
        one.phase =
            Phase::Writable { writable_epoch, copied_end: Offset(6), aborted_transactions: 2 };
    });
    setup.until_state(PartitionState::Promoted).await;
    let status = setup.status();
    assert_eq!((status.source_end_offset, status.source_seen_ms), (Some(6), paused.source_seen_ms));
    sleep(1_000 * SECOND).await;
    assert!(setup.mirrors.status(LINK).is_empty());
    assert_eq!(setup.broker.state().fetches.len(), fetches);
}

#[tokio::test(start_paused = true)]
async fn nothing_runs_after_the_service_stops() {
    let setup = Setup::start(2, topic_id(1));
    setup.until_state(PartitionState::Copying).await;
    setup.mirrors.stop().await;
    sleep(SECOND).await;
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
    drop(setup.mirrors);
    assert_eq!(Arc::strong_count(&setup.node), 1, "a reference cycle remains");
}
