//! A topic as the caller sees it: its offsets and fetches, with one request per leader.
//!
//! An unreachable leader costs only its own partitions.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::http::StatusCode;
use futures::future::{join_all, select_all};
use kafka_protocol::messages::{
    DescribeConfigsRequest, FetchResponse, describe_configs_request::DescribeConfigsResource,
};
use ottla_client::{
    Client, ClientError, ConsumerConfig, Lane, OffsetSpec, Partition, Target, TopicView, WireError,
    retrying,
};
use ottla_core::security::{
    Operation, Resource,
    masking::{VISIBLE_FIELDS, Visible},
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    merge::Remaining,
    query::{Isolation, Start},
};
use crate::{ApiError, api::topics::TOPIC_RESOURCE, call::Call};

const LOOKUP_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long a tail's fetch waits at the broker. It must be below the client's request timeout.
const FETCH_WAIT_MS: i32 = 3_000;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const TOPIC_NAME_BYTES: usize = 249;

/// An offset for each partition.
pub(super) type Offsets = BTreeMap<i32, i64>;

/// The sizes and the wait of a fetch.
#[derive(Debug, Clone, Copy)]
pub(super) struct FetchLimits {
    pub(super) bytes: i32,
    pub(super) partition_bytes: i32,
    pub(super) wait_ms: i32,
}

/// The ranges that a query selects.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) ranges: Vec<Remaining>,
    /// The partitions whose leader did not respond.
    pub(super) unavailable: Vec<i32>,
}

#[derive(Debug)]
pub(super) struct Source {
    pub(super) client: Client,
    pub(super) topic: Arc<TopicView>,
    pub(super) is_read_committed: bool,
}

impl Source {
    pub(super) async fn open(
        call: &Call,
        name: &str,
        operation: Operation,
        isolation: Isolation,
    ) -> Result<Self, ApiError> {
        if name.len() > TOPIC_NAME_BYTES {
            let message = format!("a topic name has at most {TOPIC_NAME_BYTES} characters");
            return Err(ApiError::bad_request(message));
        }
        // The broker checks it too, but an empty topic is never fetched.
        call.require(operation, Resource::topic(name))?;
        let client = call.new_client()?;
        let topic = retrying!(client, Instant::now() + LOOKUP_TIMEOUT, client.topic(name));
        let topic = topic.map_err(|error| match error.wire() {
            Some(WireError::UnknownTopicOrPartition) => ApiError::not_found(format!(
                "topic {name} does not exist: check the list of topics"
            )),
            _ => error.into(),
        })?;
        Ok(Self { client, topic, is_read_committed: isolation == Isolation::ReadCommitted })
    }

    /// The fields that the topic lists for a masked view, in the metadata of a broker.
    pub(super) async fn visible_fields(&self, broker: Target) -> Result<Visible, ApiError> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(self.topic.name.to_string().into())
            .with_configuration_keys(Some(vec![VISIBLE_FIELDS.into()]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let result = self.client.call(broker, Lane::GENERAL, &request).await?.results.pop();
        match result.as_ref().map(|it| (it.error_code, it.configs.as_slice())) {
            Some((0, [entry])) => Visible::parse(entry.value.as_deref().unwrap_or_default())
                .map_err(|cause| ApiError::conflict(format!("invalid {VISIBLE_FIELDS}: {cause}"))),
            Some((code, _)) if code == WireError::TopicAuthorizationFailed.code() => Err(denied()),
            _ => Err(ApiError::unavailable(format!("no broker returned {VISIBLE_FIELDS}: retry"))),
        }
    }

    /// The given partition, or all of them.
    pub(super) fn partitions(&self, only: Option<i32>) -> Result<Vec<i32>, ApiError> {
        match only {
            None => Ok(self.topic.partitions.iter().map(|view| view.partition).collect()),
            Some(number) if self.topic.partition(number).is_some() => Ok(vec![number]),
            Some(number) => Err(ApiError::not_found(format!(
                "topic {} has no partition {number}: use 0 to {}",
                self.topic.name,
                self.topic.partitions.len().saturating_sub(1)
            ))),
        }
    }

    pub(super) fn leader(&self, partition: i32) -> Option<i32> {
        self.topic.partition(partition).map(|view| view.leader).filter(|leader| *leader >= 0)
    }

    /// Looks up the leaders again. The old ones stay if that fails.
    pub(super) async fn refresh(&mut self) {
        self.client.invalidate();
        if let Ok(Ok(topic)) = timeout(LOOKUP_TIMEOUT, self.client.topic(&self.topic.name)).await
            && topic.id == self.topic.id
        {
            self.topic = topic;
        }
    }

    /// The offsets that `spec` means, without the partitions that are unavailable. A time after the
    /// last record gives `i64::MAX`.
    pub(super) async fn offsets(&self, partitions: &[i32], spec: OffsetSpec) -> Offsets {
        let mut leaders = BTreeMap::<i32, Vec<_>>::new();
        for number in partitions {
            if let Some(leader) = self.leader(*number) {
                let partition = Partition::new(Arc::clone(&self.topic.name), *number);
                leaders.entry(leader).or_default().push((partition, spec));
            }
        }
        let lists = leaders.into_values().map(|specs| async move {
            if self.is_read_committed {
                timeout(LOOKUP_TIMEOUT, self.client.list_stable_offsets(&specs)).await
            } else {
                timeout(LOOKUP_TIMEOUT, self.client.list_offsets(&specs)).await
            }
        });
        let found = join_all(lists).await.into_iter().flatten().flatten().flatten();
        found.map(|(partition, offset)| (partition.partition, offset.unwrap_or(i64::MAX))).collect()
    }

    /// The offsets from `start` to the current ends. Fails if no partition is available.
    pub(super) async fn plan(&self, partitions: &[i32], start: Start) -> Result<Plan, ApiError> {
        let (spec, floor) = match start {
            Start::Newest => (OffsetSpec::Earliest, 0),
            Start::Offset(offset) => (OffsetSpec::Earliest, offset),
            Start::Time(time_ms) => (OffsetSpec::Timestamp(time_ms), 0),
        };
        let (ends, starts) = tokio::join!(
            self.offsets(partitions, OffsetSpec::Latest),
            self.offsets(partitions, spec)
        );
        let mut plan = Plan::default();
        for number in partitions {
            match starts.get(number).zip(ends.get(number)) {
                Some((start, end)) => {
                    plan.ranges.push(Remaining::new(*number, floor.max(*start).min(*end), *end));
                }
                None => plan.unavailable.push(*number),
            }
        }
        match unavailable_warning(&plan.unavailable) {
            Some(message) if plan.ranges.is_empty() => Err(ApiError::unavailable(message)),
            _ => Ok(plan),
        }
    }

    /// Only the first partition with records is sure to get a batch that exceeds the limits.
    pub(super) async fn fetch(
        &self,
        leader: i32,
        lane: Lane,
        positions: &[(i32, i64)],
        limits: FetchLimits,
    ) -> Result<FetchResponse, ClientError> {
        let TopicView { name, id, .. } = &*self.topic;
        let wanted = positions.iter().map(|(partition, offset)| {
            (Partition::new(Arc::clone(name), *partition), *id, -1, *offset)
        });
        let config = ConsumerConfig {
            max_wait: Duration::from_millis(limits.wait_ms.unsigned_abs().into()),
            min_bytes: 1,
            max_bytes: limits.bytes,
            partition_max_bytes: limits.partition_bytes,
            read_committed: self.is_read_committed,
            ..ConsumerConfig::default()
        };
        ottla_client::fetch(&self.client, leader, lane, &config, &Vec::from_iter(wanted)).await
    }

    /// Returns when a record follows one of `ranges`, a fetch fails, or `wait` has passed.
    pub(super) async fn wait_for_records(&self, ranges: &[Remaining], wait: Duration) {
        let mut leaders = BTreeMap::<i32, Vec<_>>::new();
        for range in ranges {
            if let Some(leader) = self.leader(range.partition) {
                leaders.entry(leader).or_default().push((range.partition, range.end));
            }
        }
        if !leaders.is_empty() {
            let polls = leaders.iter().map(|(leader, ends)| Box::pin(self.poll(*leader, ends)));
            drop(timeout(wait, select_all(polls)).await);
        }
    }

    async fn poll(&self, leader: i32, ends: &[(i32, i64)]) {
        let limits = FetchLimits { bytes: 1, partition_bytes: 1, wait_ms: FETCH_WAIT_MS };
        let lane = self.client.lane();
        loop {
            let earliest_retry = sleep(RETRY_DELAY);
            let response = self.fetch(leader, lane, ends, limits).await.ok();
            let partitions =
                || response.iter().flat_map(|it| &it.responses).flat_map(|it| &it.partitions);
            if partitions().any(|data| data.records.as_ref().is_some_and(|it| !it.is_empty())) {
                return;
            }
            let is_idle = response.is_some() && partitions().all(|data| data.error_code == 0);
            earliest_retry.await;
            if !is_idle {
                return;
            }
        }
    }
}

pub(super) fn denied() -> ApiError {
    let message = "you may not read this topic: ask for the Read right on it";
    ApiError::new(StatusCode::FORBIDDEN, message)
}

pub(super) fn unavailable_warning(partitions: &[i32]) -> Option<String> {
    const LISTED: usize = 10;
    let listed: Vec<_> = partitions.iter().take(LISTED).map(i32::to_string).collect();
    let subject = match partitions.len() {
        0 => return None,
        1 => format!("partition {}", listed.concat()),
        2..=LISTED => format!("partitions {}", listed.join(", ")),
        count => format!("partitions {} and {} more", listed.join(", "), count - LISTED),
    };
    Some(format!("cannot read {subject}, which no leader serves: check the nodes, then retry"))
}
