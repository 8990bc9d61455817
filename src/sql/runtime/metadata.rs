//! Looks up topics, their offsets and a user's rights on them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use kafka_protocol::{
    messages::{
        ApiKey, MetadataRequest, TopicName, metadata_request::MetadataRequestTopic,
        metadata_response::MetadataResponseTopic,
    },
    protocol::StrBytes,
};
use ottla_client::{Client, ClientError, Lane, OffsetSpec, Partition, Target, WireError, retrying};
use ottla_core::base::TopicId;
use tokio::time::{Instant, sleep, timeout};

use super::errors::During as _;
use crate::model::{Error, ErrorKind, Result};

/// How long a broker may take to learn of a new topic.
pub(super) const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(3);
/// Another broker is tried after this time, well within a transaction's timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Kafka's codes of ACL operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Right {
    Read = 3,
    Write = 4,
}

/// A topic as a query first saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Topic {
    pub(super) name: Arc<str>,
    pub(super) id: TopicId,
    pub(super) partitions: i32,
}

impl Topic {
    pub(super) fn partition(&self, partition: i32) -> Partition {
        Partition::new(Arc::clone(&self.name), partition)
    }

    pub(super) fn all_partitions(&self) -> impl Iterator<Item = Partition> {
        (0..self.partitions).map(|partition| self.partition(partition))
    }

    /// Fails unless the topic still has this ID and partition count.
    pub(super) fn verify(&self, id: TopicId, partitions: usize) -> Result<()> {
        let name = &self.name;
        if id != self.id {
            return Err(Error::fatal(format_args!("topic {name} was deleted and created again")));
        }
        self.expect_partitions(i32::try_from(partitions).unwrap_or(i32::MAX), self.partitions)
    }

    pub(super) fn expect_partitions(&self, found: i32, planned: i32) -> Result<()> {
        if found == planned {
            return Ok(());
        }
        Err(Error::fatal(format_args!(
            "topic {} has {found} partitions, but the query was planned for {planned}; create the \
             query again",
            self.name
        )))
    }
}

/// Describes topics in order, and fails unless `client` has the given right on each.
pub(super) async fn describe(
    client: &Client,
    topics: &[(&str, Option<Right>)],
) -> Result<Vec<Topic>> {
    if topics.is_empty() {
        return Ok(Vec::new());
    }
    let named = topics.iter().map(|(name, _)| {
        let name = TopicName(StrBytes::from_string((*name).to_owned()));
        MetadataRequestTopic::default().with_name(Some(name))
    });
    let request = MetadataRequest::default()
        .with_topics(Some(named.collect()))
        .with_allow_auto_topic_creation(false)
        .with_include_topic_authorized_operations(true);
    let mut deadline = None;
    loop {
        let response = retrying!(client, client.deadline(), async {
            within_timeout(client, client.call(Target::Any, Lane::GENERAL, &request)).await
        });
        let response = response.during("describe the query's topics")?;
        let found = topics.iter().map(|(name, right)| {
            let is_named = |it: &&MetadataResponseTopic| {
                it.name.as_ref().is_some_and(|it| it.as_str() == *name)
            };
            topic(name, *right, response.topics.iter().find(is_named))
        });
        let found: Result<Vec<Topic>> = found.collect();
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + PROPAGATION_TIMEOUT);
        match found {
            Err(error) if error.kind != ErrorKind::Forbidden && Instant::now() < deadline => {
                client.invalidate();
                sleep(Duration::from_millis(100)).await;
            }
            found => return found,
        }
    }
}

pub(super) async fn describe_one(
    client: &Client,
    name: &str,
    right: Option<Right>,
) -> Result<Topic> {
    Ok(describe(client, &[(name, right)]).await?.remove(0))
}

fn topic(name: &str, right: Option<Right>, found: Option<&MetadataResponseTopic>) -> Result<Topic> {
    let found = found.ok_or_else(|| topic_error(name, WireError::UnknownTopicOrPartition))?;
    if let Some(error) = WireError::try_from_code(found.error_code) {
        return Err(topic_error(name, error));
    }
    if let Some(right) =
        right.filter(|it| found.topic_authorized_operations & (1 << *it as i32) == 0)
    {
        let right = if right == Right::Read { "READ" } else { "WRITE" };
        return Err(Error::forbidden(format_args!(
            "the query's user lacks {right} on topic {name}; grant it to continue"
        )));
    }
    let partitions = i32::try_from(found.partitions.len()).unwrap_or(i32::MAX);
    Ok(Topic { name: name.into(), id: TopicId(found.topic_id), partitions })
}

pub(super) fn topic_error(name: &str, error: WireError) -> Error {
    match error {
        WireError::UnknownTopicOrPartition | WireError::UnknownTopicId => {
            Error::fatal(format_args!(
                "topic {name} does not exist; if it was deleted, create it again with the same partitions"
            ))
        }
        WireError::TopicAuthorizationFailed => Error::forbidden(format_args!(
            "the query is not authorized to access topic {name}; grant the right to continue"
        )),
        _ => {
            let kind = if error.is_retriable() { ErrorKind::Retriable } else { ErrorKind::Fatal };
            Error::new(kind, format_args!("cannot read topic {name}: {error:?}"))
        }
    }
}

/// Limits a metadata request, so that one unresponsive broker does not stall a query.
pub(super) async fn within_timeout<T>(
    client: &Client,
    request: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    timeout(REQUEST_TIMEOUT, request).await.unwrap_or_else(|_| {
        client.invalidate();
        let timeout_ms = REQUEST_TIMEOUT.as_millis() as u64;
        Err(ClientError::Timeout {
            address: "a broker".into(),
            api: ApiKey::Metadata.into(),
            timeout_ms,
        })
    })
}

/// Returns an offset for every partition. With `is_stable`, the latest is the last stable offset.
pub(super) async fn offsets(
    client: &Client,
    partitions: impl IntoIterator<Item = Partition>,
    spec: OffsetSpec,
    is_stable: bool,
) -> Result<BTreeMap<Partition, i64>> {
    let specs: Vec<_> = partitions.into_iter().map(|partition| (partition, spec)).collect();
    let found = if is_stable {
        client.list_stable_offsets(&specs).await
    } else {
        client.list_offsets(&specs).await
    };
    let found = found.during("list offsets")?;
    let offset = |(partition, _)| match found.get(&partition) {
        Some(&Some(offset)) => Ok((partition, offset)),
        _ => Err(Error::retriable(format_args!("the leader of {partition} returned no offset"))),
    };
    specs.into_iter().map(offset).collect()
}

/// The earliest or the last stable offset of each of a topic's partitions, in order.
pub(super) async fn topic_offsets(
    client: &Client,
    topic: &Topic,
    spec: OffsetSpec,
) -> Result<Vec<i64>> {
    let partitions: Vec<Partition> = topic.all_partitions().collect();
    Ok(offsets(client, partitions, spec, true).await?.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_right_that_the_broker_does_not_report_is_missing() {
        let has = |operations, right| {
            let found =
                MetadataResponseTopic::default().with_topic_authorized_operations(operations);
            topic("t", Some(right), Some(&found)).map(drop).map_err(|error| error.kind)
        };
        let (read_and_describe, not_reported) = (0b1_0000_1000, i32::MIN);
        assert_eq!(has(read_and_describe, Right::Read), Ok(()));
        assert_eq!(has(read_and_describe, Right::Write), Err(ErrorKind::Forbidden));
        assert_eq!(has(not_reported, Right::Write), Err(ErrorKind::Forbidden));
    }
}
