//! One principal offers ten times a memory budget to a node that is limited to 512 MiB.
//!
//! Each scenario runs with a small configured budget, and in `long` with the default one.

mod combined;
mod failover;
mod requests;
mod responses;
mod server;
mod shares;

use std::{ops::Range, time::Duration};

use ottla_core::protocol::ResponseError;
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use self::{requests::*, server::Server};
use crate::common::LONG;

/// Ids that the flooding principal does not reach.
const OTHER: usize = 1 << 30;

/// A kind of state that a request creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Producers,
    Markers,
    TransactionalIds,
    PendingOffsets,
    Offsets,
    ClassicGroups,
    Subscriptions,
    Patterns,
    Series,
    Instances,
    Acls,
    Tokens,
    Partitions,
}

use State::*;

impl State {
    fn budget(self) -> &'static str {
        match self {
            Producers | Markers => "producers",
            TransactionalIds => "transactional_ids",
            PendingOffsets => "open_transactions",
            Offsets => "offsets",
            ClassicGroups | Subscriptions | Patterns => "groups",
            Series | Instances => "telemetry",
            Acls | Tokens => "metadata",
            Partitions => "partitions",
        }
    }

    fn key(self) -> String {
        format!("ottla.budget.{}.bytes", self.budget().replace('_', "."))
    }

    /// A lower bound on what the node charges for a request of `size`.
    fn bytes(self, size: usize) -> usize {
        match self {
            Producers | Markers => 400 * size,
            TransactionalIds => 320 + size,
            PendingOffsets => 5_000 * size,
            Offsets => 4_250 * size,
            ClassicGroups => 2_048 + 2 * size,
            Subscriptions => 2_048 + 296 * size,
            Patterns => 4_096 + 160 * size,
            Series => 2_048 * size,
            Instances => 4_096,
            Acls => 4_500 * size,
            Tokens => 512 + 170 * size,
            Partitions => 12_288 * size,
        }
    }

    async fn create(self, stream: &mut TcpStream, id: usize, size: usize) -> Outcome {
        retry(async || match self {
            Producers => produce(stream, id, 0..size as i32).await,
            Markers => add_partitions(stream, id, size).await,
            TransactionalIds => init_transactions(stream, id, size).await.map(drop),
            PendingOffsets => commit_pending(stream, id, size).await,
            Offsets => commit(stream, id, size).await,
            ClassicGroups => join(stream, id, size).await,
            Subscriptions => subscribe(stream, id, size).await,
            Patterns => subscribe_by_pattern(stream, id).await,
            Series => push(stream, id, size).await,
            Instances => push(stream, id, 0).await,
            Acls => create_acls(stream, id, size).await,
            Tokens => create_token(stream, size).await,
            Partitions => create_topic(stream, &format!("n{id}"), size).await,
        })
        .await
    }

    /// Creates the topics and the subscription that the requests need.
    async fn prepare(self, stream: &mut TcpStream, size: usize) {
        let uses_partitions =
            matches!(self, Producers | Markers | PendingOffsets | Offsets | Patterns);
        create_topic(stream, TOPIC, if uses_partitions { size } else { 1 }).await.unwrap();
        if matches!(self, PendingOffsets | Offsets | ClassicGroups | Subscriptions | Patterns) {
            retry(async || find_coordinator(stream, 0).await).await.unwrap();
        }
        if matches!(self, Markers | TransactionalIds | PendingOffsets) {
            retry(async || find_coordinator(stream, 1).await).await.unwrap();
        }
        configure(stream, (16, "all"), "metrics", "*").await.unwrap();
    }

    /// Sends a request for each id, and returns how many succeed.
    async fn flood(self, stream: &mut TcpStream, ids: Range<usize>, size: usize) -> usize {
        let mut accepted = 0;
        for id in ids {
            match self.create(stream, id, size).await {
                Ok(()) => accepted += 1,
                Err(error) => assert_eq!(error, ResponseError::PolicyViolation),
            }
        }
        accepted
    }

    async fn assert_another_principal_works(self, server: &Server, id: usize) {
        let stream = &mut server.connect("admin").await;
        match self {
            // Administrators have one share for ACLs, but other kinds of metadata are unaffected.
            Acls => {
                configure(stream, (2, TOPIC), "retention.ms", &id.to_string()).await.unwrap();
                Tokens.create(stream, id, 1).await.unwrap();
                Producers.create(stream, id, 1).await.unwrap();
            }
            Series | Instances => {
                Series.create(stream, id, 1).await.unwrap();
                assert!(server.metrics().await.contains("principal=\"User:admin\""));
            }
            _ => self.create(stream, id, 1).await.unwrap(),
        }
    }
}

/// Repeats a request while its partition or coordinator is not ready.
async fn retry(mut request: impl AsyncFnMut() -> Outcome) -> Outcome {
    let attempts = async {
        loop {
            match request().await {
                Err(error) if error.is_retriable() => sleep(Duration::from_millis(20)).await,
                outcome => return outcome,
            }
        }
    };
    timeout(LONG, attempts).await.expect("the request always failed with a retriable error")
}

async fn offer_ten_times_the_limit(state: State, size: usize, settings: &[(&str, &str)]) {
    let (server, budget) = (Server::start(settings).await, state.budget());
    let mut stream = server.connect("alice").await;
    state.prepare(&mut stream, size).await;
    let limit = server.metric("limit_bytes", budget).await;
    assert!(limit <= 128 << 20, "the limit of {limit} bytes does not follow the process's");
    let requests = limit as usize / state.bytes(size) + 1;

    let started = Instant::now();
    let accepted = state.flood(&mut stream, 0..10 * requests, size).await;
    let used = server.metric("used_bytes", budget).await;
    assert!((limit / 2..limit).contains(&used), "{used} of {limit} bytes are used");
    if state == Instances {
        assert!(server.metric("evicted_total", budget).await > 0);
    } else {
        assert!(server.metric("rejected_total", budget).await > 0);
        let (log, key) = (server.log(), state.key());
        let lines: Vec<_> = log.lines().filter(|line| line.contains(&key)).collect();
        assert!(lines.iter().any(|line| line.contains("User:alice")), "{lines:?}");
        assert!(lines.len() as u64 <= 1 + started.elapsed().as_secs(), "the log is not limited");
    }
    let has_errors = !matches!(state, Series | Instances);
    assert_eq!(accepted <= requests, has_errors);
    if matches!(state, Producers | TransactionalIds | Offsets | Subscriptions | Patterns | Acls) {
        assert_eq!(state.create(&mut stream, 0, size).await, Ok(()), "existing state is unusable");
    }
    state.assert_another_principal_works(&server, OTHER).await;

    if budget == "producers" {
        server.wait_for_producer_owners().await;
    }
    let server = server.restart().await;
    if has_errors {
        server.wait_for_usage(budget, used).await;
    }
    let mut stream = server.connect("alice").await;
    let accepted = state.flood(&mut stream, 10 * requests..11 * requests, size).await;
    assert!(server.metric("used_bytes", budget).await <= limit);
    // The first groups are stored without an owner.
    let allowed = if budget == "groups" { requests.div_ceil(64) } else { 0 };
    assert!(!has_errors || accepted <= allowed, "the restart admitted {accepted} more requests");
    state.assert_another_principal_works(&server, OTHER + 1).await;

    // Raising the limit takes effect immediately.
    configure(&mut stream, (4, ""), &state.key(), &(2 * limit).to_string()).await.unwrap();
    assert_eq!(state.create(&mut stream, 11 * requests, size).await, Ok(()));
}

/// Defines both tests of each scenario, with the size of a request in the default and the long run.
macro_rules! scenarios {
    ($($name:ident: $state:ident, $small:literal, $large:literal;)+) => {
        $(#[tokio::test]
        async fn $name() {
            let (key, limit) = ($state.key(), (32 * $state.bytes($small)).to_string());
            let settings = [
                (&*key, &*limit),
                ("offsets.topic.num.partitions", "2"),
                ("transaction.state.log.num.partitions", "2"),
            ];
            offer_ten_times_the_limit($state, $small, &settings).await;
        })+

        mod long {
            use super::*;

            $(#[tokio::test]
            #[ignore = "slow"]
            async fn $name() {
                offer_ten_times_the_limit($state, $large, &[]).await;
            })+

            #[tokio::test]
            #[ignore = "slow"]
            async fn all_budgets_together() {
                combined::fill_all_budgets_and_restart().await;
            }
        }
    };
}

scenarios! {
    idempotent_producers: Producers, 3, 100;
    partitions_that_get_only_markers: Markers, 3, 500;
    transactional_ids: TransactionalIds, 1_000, 32_000;
    pending_offsets: PendingOffsets, 3, 100;
    committed_offsets: Offsets, 3, 100;
    classic_groups: ClassicGroups, 10_000, 500_000;
    consumer_subscriptions: Subscriptions, 50, 2_000;
    subscription_patterns: Patterns, 10, 500;
    telemetry_series: Series, 10, 1_000;
    telemetry_instances: Instances, 1, 1;
    acls: Acls, 3, 100;
    delegation_tokens: Tokens, 16, 16;
    topics_and_partitions: Partitions, 1, 200;
}
