//! Describes, alters and deletes a share group's offsets.

use std::sync::Arc;

use futures::{StreamExt as _, future::join_all, stream};
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, GroupId, TopicName,
    alter_share_group_offsets_response::{
        AlterShareGroupOffsetsResponsePartition as AlteredPartition,
        AlterShareGroupOffsetsResponseTopic as AlteredTopic,
    },
    delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic as DeletedTopic,
};
use ottla_channels::share_channel::ShareChannel;
use ottla_coordinators::{
    group::{Rejection, Request, StartOffset, Unfinished, response_of},
    share::{ShareKey, StateOperation},
};
use ottla_core::{
    base::{PartitionIndex, TopicId},
    protocol::{
        ResponseError, StrBytes,
        generated::{
            DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
            describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as AskedGroup,
            describe_share_group_offsets_response::{
                DescribeShareGroupOffsetsResponseGroup as DescribedGroup,
                DescribeShareGroupOffsetsResponsePartition as DescribedPartition,
                DescribeShareGroupOffsetsResponseTopic as DescribedTopic,
            },
        },
    },
    security::{Operation, Resource},
};

use crate::{
    each_once,
    groups::group_handlers::is_link,
    pipeline::{error::WireError, reject::Reject, request::RequestContext},
};

/// How many groups of a request are described concurrently.
const CONCURRENT_GROUPS: usize = 8;

/// Sets the error code and message of a response's entry.
macro_rules! with_error {
    ($entry:expr, $error:expr) => {{
        let error: WireError = $error;
        $entry
            .with_error_code(error.code.code())
            .with_error_message(error.message.map(StrBytes::from_string))
    }};
}

/// Needs DESCRIBE on each topic. Others are omitted, or get an error if the request names them.
pub(crate) async fn describe(
    context: &RequestContext,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let groups =
        each_once(request.groups, |group| group.group_id.clone()).map(|asked| async move {
            let group = DescribedGroup::default().with_group_id(asked.group_id.clone());
            match describe_group(context, asked).await {
                Ok(topics) => group.with_topics(topics),
                Err(error) => with_error!(group, error),
            }
        });
    let groups: Vec<_> = groups.collect();
    let groups = stream::iter(groups).buffered(CONCURRENT_GROUPS).collect().await;
    DescribeShareGroupOffsetsResponse::default().with_groups(groups)
}

async fn describe_group(
    context: &RequestContext,
    asked: AskedGroup,
) -> Result<Vec<DescribedTopic>, WireError> {
    let (channel, id) = (context.shares()?, asked.group_id);
    let topics: Vec<(TopicName, Vec<i32>)> = if let Some(topics) = asked.topics {
        check_group(context, &id)?;
        let topics = each_once(topics, |topic| topic.topic_name.clone());
        topics.map(|it| (it.topic_name, each_once(it.partitions, |at| *at).collect())).collect()
    } else {
        let response = context.groups.call(&id, Request::ListSharePartitions(id.clone())).await;
        let (topics, image) = (response_of!(response, ListSharePartitions)?, context.image());
        let topics = topics.into_iter().filter_map(|(topic, partitions)| {
            let name = &image.topic(topic)?.name;
            context.may(Operation::Describe, Resource::topic(name)).then(|| {
                (StrBytes::from_string(name.to_string()).into(), partitions.into_iter().collect())
            })
        });
        topics.collect()
    };
    let group = Arc::from(id.as_str());
    let topics = topics.into_iter();
    let topics = topics.map(|(name, of)| describe_topic(context, channel, &group, name, of));
    join_all(topics).await.into_iter().collect()
}

async fn describe_topic(
    context: &RequestContext,
    channel: &ShareChannel,
    group: &Arc<str>,
    name: TopicName,
    indexes: Vec<i32>,
) -> Result<DescribedTopic, WireError> {
    let described = DescribedTopic::default().with_topic_name(name.clone());
    let unset =
        |index| DescribedPartition::default().with_partition_index(index).with_start_offset(-1);
    if let Err(error) = context.authorize(Operation::Describe, Resource::topic(&name)) {
        let partitions = indexes.into_iter().map(|index| with_error!(unset(index), error.clone()));
        return Ok(described.with_partitions(partitions.collect()));
    }
    let image = context.image();
    let topic = image.topic_by_name(&name);
    let mut partitions: Vec<_> = indexes.into_iter().map(unset).collect();
    let calls = partitions.iter_mut().filter_map(|entry| {
        let partition = PartitionIndex(entry.partition_index);
        let topic = topic.filter(|topic| topic.partition(partition).is_some())?.id;
        Some(read_offset(channel, ShareKey { group: Arc::clone(group), topic, partition }, entry))
    });
    let calls: Vec<_> = calls.collect();
    join_all(calls).await.into_iter().collect::<Result<(), _>>()?;
    let id = topic.map_or(TopicId::NONE, |topic| topic.id);
    Ok(described.with_topic_id(id.0).with_partitions(partitions))
}

/// Fills in a partition's start offset and lag.
async fn read_offset(
    channel: &ShareChannel,
    key: ShareKey,
    entry: &mut DescribedPartition,
) -> Result<(), WireError> {
    let state = match channel.call(&key, StateOperation::Summarize).await {
        Ok(state) => state,
        Err(error) if error.code == ResponseError::UnknownTopicOrPartition => return Ok(()),
        // Differs from Kafka, which reports that the partition has no offset. Clients retry this.
        Err(error) => {
            let message = format!("Cannot read the state of a share partition: {}.", error.code);
            return Err(WireError::new(ResponseError::CoordinatorNotAvailable, message));
        }
    };
    if state.start_offset >= 0 && state.delivery_complete_count >= 0 {
        match channel.end_offset(&key).await {
            Ok(end) => {
                let finished = i64::from(state.delivery_complete_count);
                entry.lag = end.saturating_sub(state.start_offset).saturating_sub(finished);
            }
            Err(error) => {
                *entry = with_error!(entry.clone(), error.into());
                return Ok(());
            }
        }
    }
    (entry.start_offset, entry.leader_epoch) = (state.start_offset, state.leader_epoch.max(0));
    Ok(())
}

/// Needs READ on each topic.
pub(crate) async fn alter(
    context: &RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    match alter_topics(context, &request).await {
        Ok(topics) => AlterShareGroupOffsetsResponse::default().with_responses(topics),
        Err(error) => request.reject(context.version, &error),
    }
}

async fn alter_topics(
    context: &RequestContext,
    request: &AlterShareGroupOffsetsRequest,
) -> Result<Vec<AlteredTopic>, WireError> {
    let id = &request.group_id;
    check_group(context, id)?;
    let (mut topics, mut offsets, image) = (vec![], vec![], context.image());
    for asked in &request.topics {
        let found = context.authorize(Operation::Read, Resource::topic(&asked.topic_name));
        let found = found.and_then(|()| {
            let topic = image.topic_by_name(&asked.topic_name);
            Ok(topic.ok_or_else(Rejection::unknown_partition)?.id)
        });
        let mut entry = AlteredTopic::default().with_topic_name(asked.topic_name.clone());
        for asked in &asked.partitions {
            let (partition, offset) = (asked.partition_index, asked.start_offset);
            let altered = AlteredPartition::default().with_partition_index(partition);
            let is_writable = |id| image.read_only_mirror(id, PartitionIndex(partition)).is_none();
            entry.partitions.push(match &found {
                // A link with stale metadata must not rewind the consumers of a promoted topic.
                Ok(topic) if is_link(context) && is_writable(*topic) => {
                    with_error!(altered, ResponseError::PolicyViolation.into())
                }
                Ok(topic) => {
                    offsets.push(StartOffset { topic: *topic, partition, offset });
                    altered
                }
                Err(error) => with_error!(altered, error.clone()),
            });
        }
        topics.push(entry.with_topic_id(found.unwrap_or(TopicId::NONE).0));
    }
    let groups = context.groups_of_caller();
    let response = groups.call(id, Request::AlterShareOffsets(id.clone(), offsets)).await;
    let mut results = response_of!(response, AlterShareOffsets)??.into_iter();
    let unfinished = await_state(context, id).await?;
    for topic in &mut topics {
        let id = TopicId(topic.topic_id);
        for entry in topic.partitions.iter_mut().filter(|entry| entry.error_code == 0) {
            let error = match results.next() {
                Some(Err(rejection)) => Some(rejection.into()),
                _ => unfinished.initialization(id, entry.partition_index).map(still_pending),
            };
            if let Some(error) = error {
                *entry = with_error!(entry.clone(), error);
            }
        }
    }
    Ok(topics)
}

/// Needs READ on each topic.
pub(crate) async fn delete(
    context: &RequestContext,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    match delete_topics(context, &request).await {
        Ok(topics) => DeleteShareGroupOffsetsResponse::default().with_responses(topics),
        Err(error) => request.reject(context.version, &error),
    }
}

async fn delete_topics(
    context: &RequestContext,
    request: &DeleteShareGroupOffsetsRequest,
) -> Result<Vec<DeletedTopic>, WireError> {
    let id = &request.group_id;
    check_group(context, id)?;
    let entry = |name: &TopicName| DeletedTopic::default().with_topic_name(name.clone());
    let (mut allowed, mut denied) = (vec![], vec![]);
    for name in request.topics.iter().map(|topic| &topic.topic_name) {
        match context.authorize(Operation::Read, Resource::topic(name)) {
            Ok(()) => allowed.push(name.clone()),
            Err(error) => denied.push(with_error!(entry(name), error)),
        }
    }
    let deletion = Request::DeleteShareOffsets(id.clone(), allowed.clone());
    let results = response_of!(context.groups.call(id, deletion).await, DeleteShareOffsets)??;
    let unfinished = await_state(context, id).await?;
    let topics = allowed.iter().zip(results).map(|(name, result)| match result {
        Ok(topic) => match unfinished.deletion(topic) {
            Some(error) => with_error!(entry(name).with_topic_id(topic.0), still_pending(error)),
            None => entry(name).with_topic_id(topic.0),
        },
        Err(rejection) => with_error!(entry(name), rejection.into()),
    });
    Ok(topics.chain(denied).collect())
}

fn check_group(context: &RequestContext, id: &GroupId) -> Result<(), WireError> {
    context.shares()?;
    if id.is_empty() {
        return Err(WireError::new(ResponseError::InvalidGroupId, "The group id is invalid."));
    }
    Ok(())
}

async fn await_state(context: &RequestContext, id: &GroupId) -> Result<Unfinished, WireError> {
    let response = context.groups.call(id, Request::AwaitShareState(id.clone())).await;
    Ok(response_of!(response, AwaitShareState)?)
}

fn still_pending(error: ResponseError) -> WireError {
    let message = "The share coordinator has not applied the change yet. The group retries it; \
                   describe the group's offsets to see when it is done.";
    WireError::new(error, message)
}
