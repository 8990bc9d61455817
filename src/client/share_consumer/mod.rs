//! A member of a share group (KIP-932), with explicit acknowledgements. Not a stable API.
//!
//! [`ShareConsumer::poll`] returns acquired records, and [`ShareConsumer::acknowledge`] queues a
//! decision about one. Queued acknowledgements go out with the next poll, or with
//! [`ShareConsumer::commit`]. Nothing is fetched ahead of a poll, because a lock runs from the fetch.
//!
//! Each request runs in a task that owns its session, so every method is cancel-safe. Dropping the
//! consumer closes its connections, as a crash would.
//!
//! Invariants: an acknowledgement is sent at most once, and only in the session that acquired its
//! record. It has exactly one outcome. No record is accepted or rejected without the application.

mod acks;
mod acquired;
mod member;
mod session;
mod types;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use kafka_protocol::messages::ApiKey;
use tokio::{
    sync::watch,
    task::{JoinError, JoinSet},
    time::{Instant, sleep_until},
};

pub use self::types::{AckOutcome, AckType, Acknowledged, Acquisition, ShareConfig, ShareRecord};
use self::{
    acks::Ack,
    member::{Assignment, Member},
    session::{Exchange, Fetch, Session, Wanted},
};
use super::{Client, ClientError, Partition, WireError};

/// What a task returns.
#[derive(Debug)]
enum Finished {
    Request { node: i32, exchange: Box<Exchange> },
    Metadata(Result<(), ClientError>),
    Heartbeats(ClientError),
}

#[derive(Debug, Clone, Copy)]
struct InFlight {
    is_fetch: bool,
    has_acks: bool,
}

/// The consumer's state for one broker.
#[derive(Debug, Default)]
struct Leader {
    /// `None` while a request has it, or if there is no session.
    session: Option<Session>,
    in_flight: Option<InFlight>,
    queued: Vec<Ack>,
    /// Consecutive fetches that failed and returned no records.
    failures: u32,
    retry_at: Option<Instant>,
    /// Why the latest fetch failed.
    error: Option<ClientError>,
    /// Whether a fetch has succeeded without records since any leader last returned some.
    is_drained: bool,
}

/// A share consumer.
#[derive(Debug)]
pub struct ShareConsumer {
    member: Arc<Member>,
    config: ShareConfig,
    tasks: JoinSet<Finished>,
    has_heartbeats: bool,
    assignment: watch::Receiver<Assignment>,
    leaders: BTreeMap<i32, Leader>,
    /// The number of sessions that were opened.
    sessions: u64,
    /// The broker of the latest fetch. With an exact limit, the brokers take turns.
    turn: i32,
    is_refreshing: bool,
    /// Consecutive metadata requests after which a leader was still unknown.
    refreshes: u32,
    refresh_at: Option<Instant>,
    ready: VecDeque<ShareRecord>,
    outcomes: Vec<Acknowledged>,
    /// An error for the next poll.
    failure: Option<ClientError>,
    is_closed: bool,
}

impl ShareConsumer {
    /// A consumer that joins its group in the first poll.
    #[must_use]
    pub fn new(client: Client, config: ShareConfig) -> Self {
        Self {
            member: Arc::new(Member::new(client, &config)),
            config,
            tasks: JoinSet::new(),
            has_heartbeats: false,
            assignment: watch::channel(None).1,
            leaders: BTreeMap::new(),
            sessions: 0,
            turn: -1,
            is_refreshing: false,
            refreshes: 0,
            refresh_at: None,
            ready: VecDeque::new(),
            outcomes: Vec::new(),
            failure: None,
            is_closed: false,
        }
    }

    /// The assigned partitions whose leaders are known.
    #[must_use]
    pub fn assignment(&self) -> Vec<Partition> {
        let wanted = self.route().0.into_values().flat_map(Wanted::into_values);
        wanted.map(|(partition, _)| partition).collect()
    }

    /// Whether the consumer has partitions, and no leader had a record for it in its latest fetch.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        let (routes, is_complete) = self.route();
        let is_drained = |node| self.leaders.get(node).is_some_and(|leader| leader.is_drained);
        is_complete && !routes.is_empty() && self.ready.is_empty() && routes.keys().all(is_drained)
    }

    /// The error of a leader whose latest fetch failed and is being retried.
    #[must_use]
    pub fn fetch_error(&self) -> Option<&ClientError> {
        self.route().0.keys().find_map(|node| self.leaders.get(node)?.error.as_ref())
    }

    /// Changes [`ShareConfig::max_records`] for later fetches.
    pub const fn set_max_records(&mut self, max_records: usize) {
        self.config.max_records = max_records;
    }

    /// The next records, or none if none arrived within `wait`. Also sends queued acknowledgements.
    ///
    /// # Errors
    /// An error that is not retriable, or heartbeats that failed for the operation timeout. The
    /// consumer remains usable.
    pub async fn poll(&mut self, wait: Duration) -> Result<Vec<ShareRecord>, ClientError> {
        if self.is_closed {
            return Err(ClientError::Closed);
        }
        let deadline = Instant::now() + wait;
        loop {
            while let Some(finished) = self.tasks.try_join_next() {
                self.finish(finished);
            }
            if let Some(error) = self.failure.take() {
                return Err(error);
            }
            if !self.ready.is_empty() {
                self.send_acks();
                let limit = if self.config.is_limit_exact { self.limit() } else { usize::MAX };
                return Ok(self.ready.drain(..limit.min(self.ready.len())).collect());
            }
            self.join();
            let retry_at = self.start_fetches();
            self.send_acks();
            tokio::select! {
                biased;
                () = sleep_until(deadline) => return Ok(Vec::new()),
                Some(finished) = self.tasks.join_next() => self.finish(finished),
                Ok(()) = self.assignment.changed() => {}
                () = sleep_until(retry_at.unwrap_or(deadline)) => {}
            }
        }
    }

    /// Queues an acknowledgement. [`Self::commit`] or [`Self::take_outcomes`] returns its outcome.
    pub fn acknowledge(&mut self, acquisition: &Acquisition, ack_type: AckType) {
        let leader = self.leaders.entry(acquisition.node).or_default();
        leader.queued.push(Ack::new(acquisition.clone(), ack_type));
    }

    /// Sends the queued acknowledgements and waits for their outcomes. Returns all outcomes that
    /// were not returned before.
    pub async fn commit(&mut self) -> Vec<Acknowledged> {
        self.flush().await;
        self.take_outcomes()
    }

    /// The outcomes that are known and were not returned before. They accumulate until then.
    pub fn take_outcomes(&mut self) -> Vec<Acknowledged> {
        std::mem::take(&mut self.outcomes)
    }

    /// Sends the queued acknowledgements, releases all other records and leaves the group. Call
    /// [`Self::take_outcomes`] afterwards.
    ///
    /// # Errors
    /// If the coordinator is unreachable. The member then expires after the session timeout.
    pub async fn close(&mut self) -> Result<(), ClientError> {
        self.is_closed = true;
        self.flush().await;
        // An orderly close has released the records when it returns; a dropped connection has not.
        while self.leaders.values().any(|leader| leader.in_flight.is_some()) {
            self.finish_next().await;
        }
        self.flush().await;
        self.ready.clear();
        let sessions = self.leaders.values_mut().filter_map(|leader| leader.session.take());
        join_all(sessions.map(Session::close)).await;
        if !self.has_heartbeats {
            return Ok(());
        }
        self.tasks.shutdown().await;
        self.member.leave().await
    }

    fn limit(&self) -> usize {
        self.config.max_records.max(1)
    }

    fn join(&mut self) {
        if !self.has_heartbeats {
            let (member, (sender, receiver)) = (Arc::clone(&self.member), watch::channel(None));
            self.assignment = receiver;
            let run = async move { Finished::Heartbeats(member.run(&sender).await) };
            self.tasks.spawn(run);
            self.has_heartbeats = true;
        }
    }

    /// The assigned partitions by leader, and whether every leader is known.
    fn route(&self) -> (BTreeMap<i32, Wanted>, bool) {
        let view = self.member.client.view();
        let topics = view.topics_by_id();
        let (mut routes, mut is_complete) = (BTreeMap::<_, Wanted>::new(), true);
        for id in self.assignment.borrow().iter().flatten() {
            let found = topics.get(&id.0).and_then(|it| Some((it, it.partition(id.1)?)));
            match found.filter(|(_, it)| view.brokers.contains_key(&it.leader)) {
                Some((topic, it)) => {
                    let partition = Partition::new(Arc::clone(&topic.name), id.1);
                    routes.entry(it.leader).or_default().insert(*id, (partition, it.leader_epoch));
                }
                None => is_complete = false,
            }
        }
        (routes, is_complete)
    }

    /// Starts the fetches that are due. Returns when the next backoff ends.
    fn start_fetches(&mut self) -> Option<Instant> {
        let (now, (mut routes, is_complete)) = (Instant::now(), self.route());
        self.refresh_at.take_if(|at| *at <= now);
        if !is_complete || self.member.client.is_stale() {
            self.refresh();
        }
        for leader in self.leaders.values_mut() {
            leader.retry_at.take_if(|at| *at <= now);
        }
        let mut max_wait = self.config.max_wait;
        if self.config.is_limit_exact {
            max_wait = self.select_turn(&mut routes);
        }
        for (node, partitions) in routes {
            self.start_fetch(node, partitions, max_wait);
        }
        self.leaders.values().filter_map(|leader| leader.retry_at).chain(self.refresh_at).min()
    }

    /// Keeps at most the leader whose turn it is, and returns how long it may wait for records.
    fn select_turn(&mut self, routes: &mut BTreeMap<i32, Wanted>) -> Duration {
        routes.retain(|node, _| self.leaders.entry(*node).or_default().retry_at.is_none());
        let count = u32::try_from(routes.len()).unwrap_or(u32::MAX).max(1);
        // An idle leader must not delay the records of the others.
        let may_wait = count == 1 || routes.keys().all(|node| self.leaders[node].is_drained);
        let mut in_flight = self.leaders.values().filter_map(|leader| leader.in_flight);
        let is_fetching = in_flight.any(|request| request.is_fetch);
        let next = routes.keys().find(|node| **node > self.turn).or(routes.keys().next()).copied();
        routes.retain(|node, _| !is_fetching && Some(*node) == next);
        if may_wait { self.config.max_wait / count } else { Duration::ZERO }
    }

    fn refresh(&mut self) {
        if self.is_refreshing || self.refresh_at.is_some() {
            return;
        }
        self.is_refreshing = true;
        let (client, topics) = (self.member.client.clone(), self.config.topics.clone());
        self.tasks.spawn(async move {
            let topics: Vec<_> = topics.iter().map(String::as_str).collect();
            Finished::Metadata(client.refresh(&topics, false).await)
        });
    }

    fn start_fetch(&mut self, node: i32, partitions: Wanted, max_wait: Duration) {
        let ShareConfig { max_bytes, is_limit_exact, .. } = self.config;
        let max_records = i32::try_from(self.limit()).unwrap_or(i32::MAX);
        self.expire(node);
        let leader = self.leaders.entry(node).or_default();
        // These need a ShareAcknowledge request, which goes first.
        let is_separate = |ack: &Ack| ack.is_renewal() || !partitions.contains_key(&ack.id);
        if leader.in_flight.is_some()
            || leader.retry_at.is_some()
            || leader.queued.iter().any(is_separate)
        {
            return;
        }
        let fetch = Fetch { partitions, max_wait, max_bytes, max_records, is_limit_exact };
        let acks = acks::take_request(&mut leader.queued);
        leader.in_flight = Some(InFlight { is_fetch: true, has_acks: !acks.is_empty() });
        self.turn = node;
        match leader.session.take() {
            Some(session) => self.spawn(node, session.fetch(fetch, acks)),
            None => {
                self.sessions += 1;
                let member = Arc::clone(&self.member);
                self.spawn(node, Session::open(member, node, self.sessions, fetch));
            }
        }
    }

    /// Sends the queued acknowledgements of each leader that has no request in flight.
    fn send_acks(&mut self) {
        for node in self.leaders.keys().copied().collect::<Vec<_>>() {
            self.expire(node);
            let leader = self.leaders.entry(node).or_default();
            if let Some(session) = leader.session.take_if(|_| !leader.queued.is_empty()) {
                let acks = acks::take_request(&mut leader.queued);
                leader.in_flight = Some(InFlight { is_fetch: false, has_acks: true });
                self.spawn(node, session.acknowledge(acks));
            }
        }
    }

    fn spawn(&mut self, node: i32, request: impl Future<Output = Exchange> + Send + 'static) {
        self.tasks.spawn(async move { Finished::Request { node, exchange: request.await.into() } });
    }

    /// Discards the records and refuses the acknowledgements of the ended sessions with `node`.
    fn expire(&mut self, node: i32) {
        let Some(leader) = self.leaders.get_mut(&node) else { return };
        if leader.in_flight.is_some() {
            return;
        }
        leader.session.take_if(|session| session.is_closed());
        let current = leader.session.as_ref().map(|session| session.number);
        if current.is_none() {
            self.ready.retain(|record| record.acquisition.node != node);
        }
        for ack in leader.queued.extract_if(.., |ack| Some(ack.session) != current) {
            let error = ClientError::refused(
                ApiKey::ShareAcknowledge,
                format!("{} at broker {node}", self.config.group),
                WireError::ShareSessionNotFound,
                Some("the session that acquired the record has ended"),
            );
            self.outcomes.extend(session::settled(ack, AckOutcome::Refused(error), Instant::now()));
        }
    }

    /// Returns when every acknowledgement has its outcome.
    async fn flush(&mut self) {
        let is_pending = |leader: &Leader| {
            !leader.queued.is_empty() || leader.in_flight.is_some_and(|request| request.has_acks)
        };
        self.send_acks();
        while self.leaders.values().any(is_pending) {
            self.finish_next().await;
            self.send_acks();
        }
    }

    async fn finish_next(&mut self) {
        let finished = self.tasks.join_next().await.expect("a request is in flight");
        self.finish(finished);
    }

    fn finish(&mut self, finished: Result<Finished, JoinError>) {
        match finished {
            Ok(Finished::Request { node, exchange }) => self.finish_request(node, *exchange),
            Ok(Finished::Metadata(result)) => {
                let is_complete = result.is_ok() && self.route().1;
                self.refreshes = if is_complete { 0 } else { self.refreshes.saturating_add(1) };
                self.refresh_at = Some(Instant::now() + self.member.client.backoff(self.refreshes));
                self.is_refreshing = false;
                if !is_complete {
                    // The next request goes to another broker.
                    self.member.client.invalidate();
                }
                if let Some(error) = result.err().filter(|error| !error.is_retriable()) {
                    self.failure.get_or_insert(error);
                }
            }
            Ok(Finished::Heartbeats(error)) => {
                (self.has_heartbeats, self.assignment) = (false, watch::channel(None).1);
                self.failure.get_or_insert(error);
            }
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and has cancelled every task.
            Err(_) => {
                self.leaders.clear();
                self.failure = Some(ClientError::Closed);
            }
        }
    }

    fn finish_request(&mut self, node: i32, exchange: Exchange) {
        let Exchange { session, records, skipped, outcomes, errors } = exchange;
        let has_progress = !records.is_empty() || !skipped.is_empty();
        if has_progress {
            self.leaders.values_mut().for_each(|leader| leader.is_drained = false);
        }
        let (client, leader) = (&self.member.client, self.leaders.entry(node).or_default());
        leader.session = session;
        leader.queued.extend(skipped);
        if leader.in_flight.take().is_some_and(|request| request.is_fetch) {
            leader.is_drained = !has_progress && errors.is_empty();
            leader.error = errors.first().cloned();
            let has_failed = !errors.is_empty() && records.is_empty();
            leader.failures = if has_failed { leader.failures.saturating_add(1) } else { 0 };
            leader.retry_at = has_failed.then(|| Instant::now() + client.backoff(leader.failures));
        }
        for error in errors {
            if error.is_retriable() || error.invalidates_metadata() {
                tracing::debug!(%error, "retrying the share fetch");
                client.invalidate();
            } else {
                self.failure.get_or_insert(error);
            }
        }
        self.ready.extend(records);
        self.outcomes.extend(outcomes);
        self.expire(node);
    }
}
