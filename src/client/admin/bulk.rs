//! Batched requests about many topics and groups, for cluster links. Not a stable API.
//!
//! Each topic and group has its own result, so that one failure does not hide the other results.
//! No function creates a topic.

use std::{collections::BTreeMap, sync::Arc};

use futures::{StreamExt as _, future::join_all, stream};
use kafka_protocol::{
    messages::{
        ApiKey, DescribeConfigsRequest, FindCoordinatorRequest, GroupId, MetadataRequest,
        OffsetCommitRequest, OffsetFetchRequest, OffsetFetchResponse, TopicName,
        describe_configs_request::DescribeConfigsResource,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_fetch_request::OffsetFetchRequestGroup,
    },
    protocol::{Message as _, StrBytes, VersionRange},
};
use tokio::time::Instant;

use super::{entry, words};
use crate::{
    Client, ClientError, ClusterView, Committed, ConfigEntry, Lane, OffsetSpec, Partition,
    Resource, Retry, Target, WireError,
    group_offsets::{Offsets, offsets_at},
    network::codec::text,
    offsets::{by_topic, offset_fetch},
    protocol::Key,
    retrying,
};

const TOPICS_PER_REQUEST: usize = 500;
pub(crate) const GROUPS_PER_REQUEST: usize = 200;
const IN_FLIGHT_MAX: usize = 32;

/// A result for each topic or group, by name.
pub type Each<T> = BTreeMap<String, Result<T, ClientError>>;

/// Group IDs, each with its coordinator if the caller knows it.
pub type Groups = BTreeMap<String, Option<i32>>;

/// The committed offsets of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupOffsets {
    pub committed: BTreeMap<Partition, Committed>,
    /// The partitions with an error, such as `UnstableOffsetCommit`.
    pub failed: BTreeMap<Partition, WireError>,
}

/// The configs of `topics`, including their defaults.
///
/// # Errors
/// If no broker responds before `deadline`.
pub async fn topic_configs(
    client: &Client,
    topics: &[&str],
    deadline: Instant,
) -> Result<Each<Vec<ConfigEntry>>, ClientError> {
    let api = ApiKey::DescribeConfigs;
    let kind = Resource::Topic(String::new()).kind();
    let mut all = BTreeMap::new();
    for chunk in topics.chunks(TOPICS_PER_REQUEST) {
        let resources = chunk.iter().map(|topic| {
            DescribeConfigsResource::default()
                .with_resource_type(kind)
                .with_resource_name(text(topic))
                .with_configuration_keys(None)
        });
        let request = DescribeConfigsRequest::default().with_resources(resources.collect());
        let response =
            retrying!(client, deadline, client.call(Target::Any, Lane::GENERAL, &request))?;
        let results = response.results.into_iter().map(|result| {
            let name = result.resource_name.to_string();
            let message = words(&result.error_message);
            let checked = ClientError::check(api, result.error_code, message, || name.clone());
            (name, checked.map(|()| result.configs.into_iter().map(entry).collect()))
        });
        all.extend(match_results(api, chunk, Ok(results.collect())));
    }
    Ok(all)
}

/// The operations that the client may perform on each topic, as a bit for each operation's code.
/// Empty if the broker does not report them (KIP-430).
///
/// # Errors
/// If the broker does not respond.
pub async fn topic_operations(client: &Client) -> Result<BTreeMap<String, i32>, ClientError> {
    let request = MetadataRequest::default()
        .with_topics(None)
        .with_allow_auto_topic_creation(false)
        .with_include_topic_authorized_operations(true);
    let versions = VersionRange { min: 8, ..MetadataRequest::VERSIONS };
    let called = client.call_versioned::<MetadataRequest, MetadataRequest>(
        Target::Any,
        Lane::GENERAL,
        versions,
        |_| Ok(request),
    );
    let topics = match called.await {
        Err(ClientError::UnsupportedVersion { .. }) => Vec::new(),
        response => response?.topics,
    };
    let known = topics.into_iter().filter(|topic| topic.topic_authorized_operations != i32::MIN);
    Ok(known
        .filter_map(|it| Some((it.name?.to_string(), it.topic_authorized_operations)))
        .collect())
}

/// The offsets that `spec` means, from one request to each leader in `view`. Omits a partition
/// that has an error or whose leader does not respond.
pub async fn list_offsets(
    client: &Client,
    view: &ClusterView,
    partitions: &[Partition],
    spec: OffsetSpec,
) -> Offsets {
    let led = by_leader(view, partitions);
    let calls = led.iter().map(|(leader, led)| offsets_at(client, *leader, led, spec));
    join_all(calls).await.into_iter().flatten().flatten().collect()
}

/// The size in bytes of each leader's replica. Omits partitions as [`list_offsets`] does.
pub async fn sizes(
    client: &Client,
    view: &ClusterView,
    partitions: &[Partition],
) -> BTreeMap<Partition, u64> {
    let led = by_leader(view, partitions);
    let calls = led.iter().map(|(leader, led)| client.leader_logs(*leader, led));
    let logs = join_all(calls).await.into_iter().flatten().flatten();
    logs.filter_map(|(partition, log)| Some((partition, log.bytes?))).collect()
}

fn by_leader(view: &ClusterView, partitions: &[Partition]) -> BTreeMap<i32, Vec<Partition>> {
    let mut led = BTreeMap::<_, Vec<_>>::new();
    for partition in partitions {
        let found = view.topic(&partition.topic).and_then(|it| it.partition(partition.partition));
        if let Some(found) = found.filter(|found| view.brokers.contains_key(&found.leader)) {
            led.entry(found.leader).or_default().push(partition.clone());
        }
    }
    led
}

/// All committed offsets of `groups`. Retries temporary errors until `deadline`.
pub async fn committed(
    client: &Client,
    groups: Groups,
    require_stable: bool,
    deadline: Instant,
) -> Each<GroupOffsets> {
    let fetch = |node, groups| fetch_batch(client, node, groups, require_stable);
    at_coordinators(client, groups, GROUPS_PER_REQUEST, deadline, fetch).await
}

/// Commits offsets for groups without members. Retries temporary errors until `deadline`. A group
/// with an error may have committed some of its offsets.
pub async fn commit(
    client: &Client,
    offsets: &BTreeMap<String, BTreeMap<Partition, Committed>>,
    deadline: Instant,
) -> Each<()> {
    let groups = offsets.keys().map(|group| (group.clone(), None)).collect();
    let commit = |node, groups: Vec<String>| async move {
        let mut results = BTreeMap::new();
        for group in groups {
            let result = commit_at(client, node, &group, &offsets[&group]).await;
            results.insert(group, result);
        }
        results
    };
    at_coordinators(client, groups, 1, deadline, commit).await
}

/// Calls `call` with each coordinator and batches of its groups. `call` returns a result for each.
pub(crate) async fn at_coordinators<T, F: Future<Output = Each<T>>>(
    client: &Client,
    mut pending: Groups,
    batch_size: usize,
    deadline: Instant,
    call: impl Fn(i32, Vec<String>) -> F,
) -> Each<T> {
    let mut results = BTreeMap::new();
    let mut retry = Retry::new(client, deadline);
    loop {
        let mut by_node = BTreeMap::<i32, Vec<String>>::new();
        let mut unknown = Vec::new();
        for (group, node) in pending {
            match node {
                Some(node) => by_node.entry(node).or_default().push(group),
                None => unknown.push(group),
            }
        }
        for (group, node) in coordinators(client, &unknown).await {
            match node {
                Ok(node) => by_node.entry(node).or_default().push(group),
                Err(error) => drop(results.insert(group, Err(error))),
            }
        }
        let mut calls = Vec::new();
        for (node, groups) in &by_node {
            calls.extend(groups.chunks(batch_size).map(|batch| call(*node, batch.to_vec())));
        }
        results.extend(concurrently(calls).await.into_iter().flatten());
        let mut temporary = None;
        pending = Groups::new();
        for (group, result) in &results {
            if let Some(error) = result.as_ref().err().filter(|error| error.is_retriable()) {
                pending.insert(group.clone(), None);
                temporary = Some(error.clone());
            }
        }
        let Some(error) = temporary else { return results };
        if retry.again(error).await.is_err() {
            return results;
        }
        // The coordinator may have a new address. A failure shows in the next attempt.
        drop(client.refresh(&[], false).await);
    }
}

/// Like [`at_coordinators`] for one group, until the operation timeout.
pub(crate) async fn at_coordinator<T, F: Future<Output = Each<T>>>(
    client: &Client,
    group: &str,
    call: impl Fn(i32, Vec<String>) -> F,
) -> Result<T, ClientError> {
    retrying!(client, client.deadline(), async {
        let mut results = call(client.coordinator(group).await?, vec![group.to_owned()]).await;
        results.remove(group).expect("the call returns a result for each group")
    })
}

async fn concurrently<F: Future>(calls: Vec<F>) -> Vec<F::Output> {
    stream::iter(calls).buffer_unordered(IN_FLIGHT_MAX).collect().await
}

async fn coordinators(client: &Client, groups: &[String]) -> Each<i32> {
    let api = ApiKey::FindCoordinator;
    let mut all = BTreeMap::new();
    for chunk in groups.chunks(GROUPS_PER_REQUEST) {
        let keys = chunk.iter().map(|group| text(group)).collect();
        let request = FindCoordinatorRequest::default().with_coordinator_keys(keys);
        // Version 4 added batches.
        let versions = VersionRange { min: 4, ..FindCoordinatorRequest::VERSIONS };
        let called = client.call_versioned::<FindCoordinatorRequest, FindCoordinatorRequest>(
            Target::Any,
            Lane::GENERAL,
            versions,
            |_| Ok(request),
        );
        let response = called.await;
        if matches!(response, Err(ClientError::UnsupportedVersion { .. })) {
            let mut calls = Vec::new();
            for group in chunk {
                calls.push(async move { (group.clone(), client.coordinator(group).await) });
            }
            all.extend(concurrently(calls).await);
            continue;
        }
        let results = response.map(|response| {
            let results = response.coordinators.iter().map(|found| {
                let (group, message) = (found.key.to_string(), words(&found.error_message));
                let checked = ClientError::check(api, found.error_code, message, || group.clone());
                (group, checked.map(|()| found.node_id.0))
            });
            results.collect()
        });
        all.extend(match_results(api, chunk, results));
    }
    all
}

async fn fetch_batch(
    client: &Client,
    node: i32,
    groups: Vec<String>,
    require_stable: bool,
) -> Each<GroupOffsets> {
    let api = ApiKey::OffsetFetch;
    let wanted = groups.iter().map(|group| {
        OffsetFetchRequestGroup::default().with_group_id(GroupId(text(group))).with_topics(None)
    });
    let request = OffsetFetchRequest::default()
        .with_groups(wanted.collect())
        .with_require_stable(require_stable);
    // Version 8 added batches. Version 10 identifies topics only by ID.
    let called = client.call_versioned::<OffsetFetchRequest, OffsetFetchRequest>(
        Target::Node(node),
        Lane::GENERAL,
        VersionRange { min: 8, max: 9 },
        |_| Ok(request),
    );
    let response = called.await;
    if !matches!(response, Err(ClientError::UnsupportedVersion { .. })) {
        return match_results(api, &groups, response.map(read_batch));
    }
    let mut calls = Vec::new();
    for group in groups {
        calls.push(async move {
            let called = client.call_versioned::<OffsetFetchRequest, OffsetFetchRequest>(
                Target::Node(node),
                Lane::GENERAL,
                VersionRange { min: 2, max: 7 },
                |version| {
                    let request = offset_fetch(&group, None, version);
                    Ok(request.with_require_stable(require_stable && version >= 7))
                },
            );
            let result = called.await.and_then(|response| read_single(&group, response));
            (group, result)
        });
    }
    concurrently(calls).await.into_iter().collect()
}

/// Reads the topics of an OffsetFetch response, whose two layouts have different types.
macro_rules! read_topics {
    ($group:expr, $error_code:expr, $topics:expr) => {{
        let mut offsets = GroupOffsets::default();
        for topic in $topics {
            let name: Arc<str> = topic.name.as_str().into();
            for it in topic.partitions {
                let partition = Partition::new(Arc::clone(&name), it.partition_index);
                if let Some(error) = WireError::try_from_code(it.error_code) {
                    offsets.failed.insert(partition, error);
                } else if it.committed_offset >= 0 {
                    let committed = Committed {
                        offset: it.committed_offset,
                        leader_epoch: it.committed_leader_epoch,
                        metadata: it.metadata.as_ref().map(StrBytes::to_string).unwrap_or_default(),
                    };
                    offsets.committed.insert(partition, committed);
                }
            }
        }
        let code = if $error_code == WireError::GroupIdNotFound.code() { 0 } else { $error_code };
        ClientError::check(ApiKey::OffsetFetch, code, None, || $group.to_string()).map(|()| offsets)
    }};
}

fn read_batch(response: OffsetFetchResponse) -> Each<GroupOffsets> {
    let groups = response.groups.into_iter().map(|group| {
        (group.group_id.to_string(), read_topics!(group.group_id, group.error_code, group.topics))
    });
    groups.collect()
}

fn read_single(group: &str, response: OffsetFetchResponse) -> Result<GroupOffsets, ClientError> {
    read_topics!(group, response.error_code, response.topics)
}

async fn commit_at(
    client: &Client,
    node: i32,
    group: &str,
    offsets: &BTreeMap<Partition, Committed>,
) -> Result<(), ClientError> {
    let topics = by_topic(offsets.clone()).into_iter().map(|(topic, partitions)| {
        let partitions = partitions.into_iter().map(|(partition, committed)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(partition)
                .with_committed_offset(committed.offset)
                .with_committed_leader_epoch(committed.leader_epoch)
                .with_committed_metadata(Some(text(&committed.metadata)))
        });
        OffsetCommitRequestTopic::default()
            .with_name(TopicName(text(&topic)))
            .with_partitions(partitions.collect())
    });
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(topics.collect());
    let called = client.call_versioned::<OffsetCommitRequest, OffsetCommitRequest>(
        Target::Node(node),
        Lane::GENERAL,
        VersionRange { max: 9, ..OffsetCommitRequest::VERSIONS },
        |_| Ok(request),
    );
    for topic in called.await?.topics {
        for partition in &topic.partitions {
            ClientError::check(ApiKey::OffsetCommit, partition.error_code, None, || {
                format!("{group} at {}-{}", *topic.name, partition.partition_index)
            })?;
        }
    }
    Ok(())
}

/// One result for each requested name, whatever the response has added or omitted.
pub(crate) fn match_results<T>(
    api: impl Into<Key>,
    requested: &[impl AsRef<str>],
    mut response: Result<Each<T>, ClientError>,
) -> Each<T> {
    let api = api.into();
    let results = requested.iter().map(|name| {
        let name = name.as_ref();
        let missing = || Err(ClientError::Missing { api, subject: name.into() });
        let result = match &mut response {
            Ok(results) => results.remove(name).unwrap_or_else(missing),
            Err(error) => Err(error.clone()),
        };
        (name.to_owned(), result)
    });
    results.collect()
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::offset_fetch_response::{
        OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
    };

    use super::*;

    #[test]
    fn each_requested_group_and_each_partition_has_its_own_result() {
        let partition = |index, offset, code| {
            OffsetFetchResponsePartitions::default()
                .with_partition_index(index)
                .with_committed_offset(offset)
                .with_error_code(code)
        };
        let unstable = WireError::UnstableOffsetCommit;
        let topic =
            OffsetFetchResponseTopics::default().with_name(TopicName(text("t"))).with_partitions(
                vec![partition(0, 7, 0), partition(1, -1, 0), partition(2, -1, unstable.code())],
            );
        let group = |id| OffsetFetchResponseGroup::default().with_group_id(GroupId(text(id)));
        let response = OffsetFetchResponse::default().with_groups(vec![
            group("read").with_topics(vec![topic]),
            group("denied").with_error_code(WireError::GroupAuthorizationFailed.code()),
            group("new").with_error_code(WireError::GroupIdNotFound.code()),
            group("not requested"),
        ]);
        let requested = ["read", "denied", "new", "omitted"];
        let results = match_results(ApiKey::OffsetFetch, &requested, Ok(read_batch(response)));

        assert_eq!(results.len(), 4);
        let read = results["read"].as_ref().unwrap();
        assert_eq!(read.committed, [(Partition::new("t", 0), Committed::at(7))].into());
        assert_eq!(read.failed, [(Partition::new("t", 2), unstable)].into());
        assert!(!results["denied"].as_ref().unwrap_err().is_retriable());
        assert_eq!(results["new"].as_ref().unwrap(), &GroupOffsets::default());
        assert!(results["omitted"].as_ref().unwrap_err().is_retriable());
    }
}
