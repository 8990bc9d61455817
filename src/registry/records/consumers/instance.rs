//! One consumer instance: its subscription or assignment, its positions and its commits.
//!
//! As with Kafka's consumer, an instance gives up partitions and commits automatically only while its
//! client requests records, so a client can process a response and commit it before any rebalance.
//!
//! Invariant: every method is cancel-safe, because a client may leave at any time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_client::{
    Client, ClientError, Committed, Consumer, ConsumerEvent, Fetched, GroupConfig, GroupMetadata,
    OffsetSpec, Partition, group_offsets::Offsets, retrying,
};
use regex::Regex;
use tokio::time::Instant;

use super::{
    member::{AutoCommit, Member, is_fenced, refresh_topics},
    progress::Progress,
    settings::Settings,
};
use crate::{
    charge::Charge,
    error::{ApiError, code},
    records::{
        call::Call,
        failure::{COMMIT_REJECTED, ILLEGAL_STATE, OUT_OF_RANGE, from_kafka},
        memory::{Memory, consumer_bytes},
    },
};

/// Kafka's `auto.commit.interval.ms`.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// Kafka's `max.poll.interval.ms`: how long a rebalance waits for the next request for records.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(300);
/// How often a pattern is matched against the cluster's topics.
const PATTERN_INTERVAL: Duration = Duration::from_secs(5);
/// The topics of a subscription.
pub(super) const TOPICS: usize = 1_000;
/// The estimated memory of a topic's name in the subscription, the group member and the metadata.
const TOPIC_BYTES: usize = 1 << 10;

pub(super) struct Pattern {
    pub(super) regex: Regex,
    pub(super) _charge: Charge,
}

/// What an instance reads.
#[derive(Default)]
enum Source {
    #[default]
    None,
    /// A partition has no position if `auto.offset.reset` is `none` and nothing is committed.
    Assigned(BTreeSet<Partition>),
    Topics(BTreeSet<String>),
    Pattern {
        pattern: Arc<Pattern>,
        topics: BTreeSet<String>,
        matched_at: Instant,
    },
}

pub(super) enum Polled {
    Nothing,
    Records(Fetched),
    /// The records of earlier polls must not be returned.
    Revoked,
}

pub(super) struct Instance {
    pub(super) group: String,
    pub(super) settings: Settings,
    pub(super) progress: Progress,
    /// When its last request ended.
    pub(super) used: Instant,
    /// It acts as the creator. Each consumer has a new one, whose connections close with it.
    client: Client,
    source: Source,
    member: Member,
    committed_at: Instant,
    pub(super) memory: Arc<Memory>,
    /// For everything but its records and its pattern.
    charge: Charge,
}

fn illegal_state(cause: &str) -> ApiError {
    ApiError::new(ILLEGAL_STATE, format!("Illegal state: {cause}"))
}

pub(super) fn mutually_exclusive() -> ApiError {
    illegal_state(
        "subscriptions to topics, partitions and a pattern are mutually exclusive; use one of \
         them, and DELETE the subscription before you switch",
    )
}

fn no_position(partition: &Partition) -> ApiError {
    let message = format!(
        "The group has no offset for {partition}, and auto.offset.reset is none; commit an offset"
    );
    ApiError::new(OUT_OF_RANGE, message)
}

fn from_poll(error: &ClientError) -> ApiError {
    match error {
        ClientError::OutOfRange { partition, offset: -1 } => no_position(partition),
        _ => from_kafka(error),
    }
}

impl Instance {
    pub(super) fn new(
        group: String,
        settings: Settings,
        memory: Arc<Memory>,
    ) -> Result<Self, ApiError> {
        let client = memory.client()?;
        let charge = memory.admit(consumer_bytes(&client, 0))?;
        let (progress, source, member) = Default::default();
        let now = Instant::now();
        Ok(Self {
            group,
            settings,
            progress,
            used: now,
            client,
            source,
            member,
            committed_at: now,
            memory,
            charge,
        })
    }

    /// Sets the charge for this many subscribed topics and assigned partitions.
    fn charge_for(&mut self, topics: usize, partitions: usize) -> Result<(), ApiError> {
        let bytes = topics * TOPIC_BYTES + consumer_bytes(&self.client, partitions);
        self.memory.resize(&mut self.charge, bytes)
    }

    pub(super) fn drop_prefetched(&mut self) {
        self.member.consumer().into_iter().for_each(Consumer::drop_prefetched);
    }

    /// Takes back the records of a response that was not sent.
    pub(super) fn start_request(&mut self) {
        for (partition, offset) in self.progress.start_request() {
            self.refetch(&partition, offset);
        }
    }

    /// Makes the consumer continue at `offset`, without changing the position.
    pub(super) fn refetch(&mut self, partition: &Partition, offset: i64) {
        self.member.consumer().into_iter().for_each(|it| it.seek(partition, offset));
    }

    /// Restarts the topics that the client knows to be recreated. Returns whether there were any.
    fn follow_topics(&mut self) -> bool {
        let view = self.client.view();
        let restarted = self.progress.follow_topics(|name| view.topic(name).map(|topic| topic.id));
        for partition in &restarted {
            self.refetch(partition, 0);
        }
        !restarted.is_empty()
    }

    /// Precedes a request that uses or sets positions without polling.
    pub(super) async fn check_topics(&mut self) -> Result<(), ApiError> {
        let refreshed = refresh_topics(&self.client, self.progress.topic_ids()).await;
        refreshed.map_err(|error| from_kafka(&error))?;
        self.follow_topics();
        Ok(())
    }

    pub(super) const fn topics(&self) -> Option<&BTreeSet<String>> {
        match &self.source {
            Source::Topics(topics) | Source::Pattern { topics, .. } => Some(topics),
            Source::None | Source::Assigned(_) => None,
        }
    }

    pub(super) async fn assignment(&mut self) -> Result<BTreeSet<Partition>, ApiError> {
        self.finish_joining(Duration::ZERO).await?;
        Ok(match &self.source {
            Source::Assigned(partitions) => partitions.clone(),
            _ => self.progress.positions().keys().cloned().collect(),
        })
    }

    pub(super) async fn subscribe(
        &mut self,
        call: &Call,
        topics: BTreeSet<String>,
    ) -> Result<(), ApiError> {
        match &self.source {
            Source::None | Source::Topics(_) => self.switch(call, Source::Topics(topics)).await,
            _ => Err(mutually_exclusive()),
        }
    }

    pub(super) async fn subscribe_pattern(
        &mut self,
        call: &Call,
        pattern: Arc<Pattern>,
    ) -> Result<(), ApiError> {
        if !matches!(self.source, Source::None | Source::Pattern { .. }) {
            return Err(mutually_exclusive());
        }
        // The instance's own client would keep the metadata of all topics.
        let client = call.gateway.sessions.new_client(&call.caller)?;
        retrying!(client, client.deadline(), client.refresh_all()).map_err(|e| from_kafka(&e))?;
        // A clone has its own match caches, which are freed with it.
        let (view, matcher) = (client.view(), pattern.regex.clone());
        let matching = move || -> BTreeSet<String> {
            let topics =
                view.topics.values().filter(|it| !it.internal && matcher.is_match(&it.name));
            topics.map(|topic| topic.name.to_string()).collect()
        };
        let topics = call.catalog().run(matching).await?;
        if topics.len() > TOPICS {
            let message = format!("The pattern matches more than {TOPICS} topics; narrow it");
            return Err(ApiError::new(code::UNPROCESSABLE, message));
        }
        self.switch(call, Source::Pattern { pattern, topics, matched_at: Instant::now() }).await
    }

    pub(super) async fn assign(
        &mut self,
        call: &Call,
        partitions: BTreeSet<Partition>,
    ) -> Result<(), ApiError> {
        if self.topics().is_some() {
            return Err(mutually_exclusive());
        }
        if partitions.is_empty() {
            return self.unsubscribe().await;
        }
        self.check_topics().await?;
        let known = self.progress.positions().clone();
        let (kept, added) = partitions.iter().cloned().partition(|it| known.contains_key(it));
        let (kept, added): (Vec<_>, Vec<_>) = (kept, added);
        let mut starts = self.find_starts(&added).await?;
        starts.extend(kept.iter().map(|partition| (partition.clone(), known[partition])));
        if let Some(commit) = self.auto_commit(known) {
            commit.run().await.map_err(|error| from_kafka(&error))?;
        }
        self.charge_for(0, partitions.len())?;
        self.client = self.memory.client_as(&call.caller)?;
        let mut consumer = Consumer::new(self.client.clone(), self.settings.consumer_config());
        consumer.assign(starts.clone());
        (self.source, self.member) = (Source::Assigned(partitions), Member::Ready(consumer.into()));
        self.progress = Progress::default();
        self.progress.assign(starts);
        self.check_topics().await
    }

    /// The committed offsets, or else those of the reset policy.
    async fn find_starts(&mut self, partitions: &[Partition]) -> Result<Offsets, ApiError> {
        if partitions.is_empty() {
            return Ok(Offsets::new());
        }
        let committed = self.client.committed_stable(&self.group, Some(partitions)).await;
        let committed = committed.map_err(|error| from_kafka(&error))?.into_iter();
        let mut starts: Offsets = committed.map(|(partition, it)| (partition, it.offset)).collect();
        if let Some(spec) = self.settings.consumer_config().reset {
            let new: Vec<_> = partitions.iter().filter(|it| !starts.contains_key(it)).collect();
            starts.extend(self.list_offsets(new, spec).await?);
        }
        Ok(starts)
    }

    pub(super) async fn list_offsets(
        &mut self,
        partitions: Vec<&Partition>,
        spec: OffsetSpec,
    ) -> Result<Offsets, ApiError> {
        let specs: Vec<_> = partitions.into_iter().map(|it| (it.clone(), spec)).collect();
        let found = if self.settings.consumer_config().read_committed {
            self.client.list_stable_offsets(&specs).await
        } else {
            self.client.list_offsets(&specs).await
        };
        let found = found.map_err(|error| from_kafka(&error))?.into_iter();
        Ok(found.filter_map(|(partition, offset)| Some((partition, offset?))).collect())
    }

    /// Changes the subscription. The next poll joins the group.
    async fn switch(&mut self, call: &Call, source: Source) -> Result<(), ApiError> {
        let is_same = matches!(&source, Source::Topics(topics) | Source::Pattern { topics, .. }
            if self.topics() == Some(topics));
        if is_same {
            self.source = source;
            return Ok(());
        }
        let client = self.memory.client_as(&call.caller)?;
        if let Source::Topics(topics) | Source::Pattern { topics, .. } = &source {
            self.charge_for(topics.len(), 0)?;
        }
        let positions = self.progress.revoke();
        let commit = self.auto_commit(positions);
        let left = self.member.leave(commit);
        (self.client, self.source) = (client, source);
        let topics: Vec<_> = self.topics().into_iter().flatten().map(String::as_str).collect();
        let group = GroupConfig {
            rebalance_timeout: REBALANCE_TIMEOUT,
            auto_commit: None,
            ..GroupConfig::new(&self.group)
        };
        let mut consumer = Consumer::new(self.client.clone(), self.settings.consumer_config());
        consumer.subscribe(&topics, group);
        consumer.heartbeat_until_rejoin();
        self.member = Member::Ready(consumer.into());
        left.await.map_err(|error| commit_failed(&error))
    }

    /// Ends the subscription or the assignment, after an automatic commit.
    pub(super) async fn unsubscribe(&mut self) -> Result<(), ApiError> {
        let commit = self.auto_commit(self.progress.acknowledged());
        (self.source, self.progress) = Default::default();
        self.charge.resize(consumer_bytes(&self.client, 0));
        self.member.leave(commit).await.map_err(|error| commit_failed(&error))
    }

    /// Fails unless the instance has every partition.
    pub(super) async fn check_assigned(
        &mut self,
        partitions: Vec<&Partition>,
    ) -> Result<(), ApiError> {
        let assignment = self.assignment().await?;
        self.check_topics().await?;
        partitions.into_iter().find(|it| !assignment.contains(it)).map_or(Ok(()), |partition| {
            Err(illegal_state(&format!(
                "no current assignment for partition {partition}; assign it, or request records \
                 until the group does"
            )))
        })
    }

    /// The partitions must be assigned.
    pub(super) fn seek(&mut self, offsets: Offsets) {
        let has_new = offsets.keys().any(|it| !self.progress.positions().contains_key(it));
        for (partition, offset) in offsets {
            self.refetch(&partition, offset);
            self.progress.seek(partition, offset);
        }
        if let Some(consumer) = self.member.consumer().filter(|_| has_new) {
            consumer.assign(self.progress.positions().clone());
        }
    }

    /// `None` if the instance subscribes, but is not a member of the group's current generation.
    fn committer(&mut self) -> Option<GroupMetadata> {
        match self.topics() {
            Some(_) => self.member.consumer()?.group_metadata(),
            None => Some(GroupMetadata::standalone(&self.group)),
        }
    }

    fn auto_commit(&mut self, offsets: Offsets) -> Option<AutoCommit> {
        let (client, committer) = (self.client.clone(), self.committer());
        let topic_ids = self.progress.topic_ids().clone();
        let commit = AutoCommit { client, committer, offsets, topic_ids };
        self.settings.commits_automatically().then_some(commit)
    }

    pub(super) async fn commit(
        &mut self,
        offsets: &BTreeMap<Partition, Committed>,
    ) -> Result<(), ApiError> {
        // A group without members accepts this from an instance that has not joined.
        let committer = self.committer().unwrap_or_else(|| GroupMetadata::standalone(&self.group));
        self.client.commit_as(&committer, offsets).await.map_err(|error| {
            if !is_fenced(&error) {
                return from_kafka(&error);
            }
            let message = format!(
                "Nothing was committed, because the group is rebalancing or this instance is not \
                 one of its members; subscribe and request records to join it: {error}"
            );
            ApiError::new(COMMIT_REJECTED, message)
        })
    }

    /// What precedes the polls of a request for records.
    pub(super) async fn prepare(&mut self, call: &Call) -> Result<(), ApiError> {
        if self.committed_at.elapsed() >= COMMIT_INTERVAL
            && let Some(commit) = self.auto_commit(self.progress.positions().clone())
        {
            // A commit that keeps failing must not prevent the rebalance that would fix it.
            self.committed_at = Instant::now();
            commit.run().await.map_err(|error| from_kafka(&error))?;
        }
        match &self.source {
            Source::None => {
                Err(illegal_state("the instance has no subscription and no assignment; POST one"))
            }
            Source::Pattern { pattern, matched_at, .. }
                if matched_at.elapsed() >= PATTERN_INTERVAL =>
            {
                self.subscribe_pattern(call, Arc::clone(pattern)).await
            }
            Source::Assigned(partitions) => {
                let known = self.progress.positions();
                let missing = partitions.iter().filter(|it| !known.contains_key(it));
                let missing: Vec<_> = missing.cloned().collect();
                let starts = self.find_starts(&missing).await?;
                let unknown = missing.iter().find(|it| !starts.contains_key(it)).map(no_position);
                self.seek(starts);
                unknown.map_or(Ok(()), Err)
            }
            _ => Ok(()),
        }
    }

    async fn finish_joining(&mut self, wait: Duration) -> Result<(), ApiError> {
        let joined = self.member.joined(wait).await.map_err(|error| from_poll(&error))?;
        let Some(joined) = joined else { return Ok(()) };
        self.follow_topics();
        let Some(consumer) = self.member.consumer() else { return Ok(()) };
        if joined.was_unassigned {
            self.progress = Progress::default();
        }
        self.progress.assign(consumer.positions().clone());
        self.progress.positions().iter().for_each(|(partition, at)| consumer.seek(partition, *at));
        self.follow_topics();
        Ok(())
    }

    /// Whether the next poll returns records without waiting.
    pub(super) fn has_ready(&mut self) -> bool {
        self.member.consumer().is_some_and(|consumer| consumer.has_ready())
    }

    pub(super) async fn poll(&mut self, wait: Duration) -> Result<Polled, ApiError> {
        if self.progress.positions().is_empty() {
            self.member.start_joining(None);
            return self.finish_joining(wait).await.map(|()| Polled::Nothing);
        }
        self.charge_for(self.topics().map_or(0, BTreeSet::len), self.progress.positions().len())?;
        self.memory.check_shortage()?;
        let consumer = self.member.consumer().ok_or_else(|| from_kafka(&ClientError::Closed))?;
        let event = consumer.poll_event(wait).await;
        if let Ok(Some(ConsumerEvent::Records(fetched))) = &event {
            self.progress.fetched(&fetched.partition, fetched.from);
        }
        // The consumer fetches with the topic IDs of the client's view, whatever its positions are.
        let is_restarted = self.follow_topics();
        match event {
            Ok(Some(ConsumerEvent::Revoked(_))) => {
                let positions = self.progress.revoke();
                let commit = self.auto_commit(positions);
                self.member.start_joining(commit);
                Ok(Polled::Revoked)
            }
            Ok(Some(ConsumerEvent::Lost(_))) => {
                self.progress = Progress::default();
                Ok(Polled::Revoked)
            }
            _ if is_restarted => {
                self.start_request();
                Ok(Polled::Revoked)
            }
            Ok(Some(ConsumerEvent::Records(fetched))) => Ok(Polled::Records(fetched)),
            Ok(_) => Ok(Polled::Nothing),
            Err(error) => Err(from_poll(&error)),
        }
    }
}

fn commit_failed(error: &ClientError) -> ApiError {
    let message = format!(
        "The request took effect, but its automatic commit failed, so the group will read some \
         records again: {error}"
    );
    ApiError::new(from_kafka(error).code, message)
}
