//! OffsetCommit (also within a transaction), OffsetFetch and OffsetDelete.

pub(super) mod committed;
pub(super) mod expiry;
mod former_topics;
pub(super) mod mirrors;
pub(super) mod pending;
pub(super) mod restore;
pub(super) mod topics;
pub(super) mod transactions;

use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::{
    error::ResponseError,
    messages::{
        OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
        offset_commit_request::OffsetCommitRequestPartition,
        offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic},
        offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic},
        offset_fetch_request::OffsetFetchRequestGroup,
        offset_fetch_response::{
            OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
        },
    },
};
use ottla_core::base::{ProducerEpoch, ProducerId};
use ottla_limits::budget::Owner;

use self::{
    mirrors::{Mirror, is_from_link},
    topics::TopicIds,
};
use super::{
    Response, Str,
    classic::{Group, GroupState, join::MAX_NAME_BYTES},
    own,
    shard::{Checkpoint, Cx, GroupShard},
    size,
    state::{Change, CommittedOffset, OffsetTopic, State},
    types::GroupType,
    wire,
};
use crate::coordinator::{Effects, Now, Source, Token};

/// The first version that tells an unknown group apart from an old generation.
const KNOWS_GROUP_ID_NOT_FOUND: i16 = 9;
/// Records that share a batch for certain. Differs from Kafka: a larger commit or deletion is
/// split over several batches, and acknowledged after the last, instead of being refused.
pub(super) const RECORDS_PER_ATOM: usize = 512;
/// What the names in the records of one commit may take: those of half a million partitions, if they
/// are as long as names usually are.
const MAX_COMMIT_NAMES_BYTES: usize = 32 << 20;

/// Who commits offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Committer {
    /// A consumer or an administrator, with this version of OffsetCommit.
    Consumer { version: i16 },
    /// A transactional producer. The handler maps errors to those of its request's version.
    Producer(ProducerId, ProducerEpoch),
}

impl Committer {
    pub(super) const fn is_transactional(self) -> bool {
        matches!(self, Self::Producer(..))
    }

    /// Producers before TxnOffsetCommit 3 do not identify the member.
    pub(super) fn is_anonymous(self, request: &OffsetCommitRequest) -> bool {
        self.is_transactional()
            && request.generation_id_or_member_epoch == -1
            && request.member_id.is_empty()
            && request.group_instance_id.is_none()
    }

    /// OffsetCommit carries a member epoch from version 9 on.
    pub(super) const fn lacks_member_epoch(self) -> bool {
        matches!(self, Self::Consumer { version: ..9 })
    }
}

impl GroupShard {
    pub(super) fn commit_offsets(
        &mut self,
        token: Token,
        request: &OffsetCommitRequest,
        committer: Committer,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let id = own(&request.group_id);
        let max_metadata = self.config.offset_metadata_max_bytes;
        let of_managed_group = match self.decided.group_type(&id) {
            Some(GroupType::Consumer) => self.validate_consumer_commit(request, committer),
            Some(GroupType::Streams) => self.validate_streams_commit(request, committer),
            Some(GroupType::Share) => Some(Err(ResponseError::GroupIdNotFound)),
            Some(GroupType::Classic) | None => None,
        };
        let (topics, is_link) = (self.topics.clone(), is_from_link(&request.unknown_tagged_fields));
        let former = self.former_positions(request, committer);
        let (groups, mut cx) = self.split(now, out);
        let valid = match groups.get_mut(&id) {
            Some(group) => group.validate_commit(request, committer, &mut cx),
            None => validate_commit_without_group(request, committer),
        };
        let valid = of_managed_group.unwrap_or(valid).and_then(|()| validate_names(request));
        if let Some(group) = groups.get_mut(&id).filter(|_| valid.is_ok()) {
            for (topic, _) in former.keys() {
                group.rebalance_if_recreated(topic, &mut cx);
            }
        }
        let valid = valid.and_then(|()| Ok(cx.admit_pending(request, committer)?));
        let growth = |topic: &str, partition: &OffsetCommitRequestPartition| {
            let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
            let stored = cx.state.offset(&id, topic, partition.partition_index);
            let held = stored.map_or(0, |stored| size::offset(topic, &stored.metadata));
            size::offset(topic, metadata).saturating_sub(held)
        };
        let admitted = valid.and_then(|()| {
            let growths = request.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                let partitions =
                    partitions.filter(|it| validate_metadata(it, max_metadata).is_ok());
                partitions.map(|partition| growth(&topic.name, partition))
            });
            Ok(cx.admit_offsets(&id, growths.sum())?)
        });
        let mut changes = vec![];
        let mut response = OffsetCommitResponse::default();
        for topic in &request.topics {
            let name = own(&topic.name);
            let valid = valid.and_then(|()| topics.of_commit(topic));
            let partitions = topic.partitions.iter().map(|partition| {
                let index = partition.partition_index;
                let result = valid
                    .and_then(|topic| former.get(&(&*name, index)).copied().map_or(Ok(topic), Err))
                    .and_then(|topic| validate_metadata(partition, max_metadata).map(|()| topic))
                    // An offset that needs no more memory is committed even if the others are not.
                    .and_then(|topic| match admitted {
                        Err(error) if growth(&name, partition) > 0 => Err(error),
                        _ => Ok(topic),
                    });
                if let Ok(topic) = result {
                    let (retention_ms, owner) =
                        (request.retention_time_ms, cx.accounts.sender.owner);
                    let new = committed_offset(topic, partition, retention_ms, owner, now);
                    let previous = || {
                        cx.state.offset(&id, &name, index).filter(|it| !topics.is_stale(&name, it))
                    };
                    let offset = Some(match Mirror::find(&topics.image, topic, index) {
                        Some(mirror) if is_link => mirror.copy(previous(), new),
                        Some(mirror) => mirror.commit(previous(), new),
                        None => new,
                    });
                    let (group, topic) = (id.clone(), name.clone());
                    changes.push(Change::Offset { group, topic, partition: index, offset });
                }
                OffsetCommitResponsePartition::default()
                    .with_partition_index(index)
                    .with_error_code(result.err().map_or(0, |error| error.code()))
            });
            let partitions = partitions.collect();
            response.topics.push(
                OffsetCommitResponseTopic::default()
                    .with_name(topic.name.clone())
                    .with_partitions(partitions),
            );
        }
        if !changes.is_empty() && of_managed_group.is_none() {
            groups.entry(id.clone()).or_insert_with(|| Group::new(id, now.wall_ms));
        }
        cx.metrics.offset_commits.increment(changes.len() as u64);
        match committer {
            Committer::Consumer { .. } => cx.write_split(changes),
            Committer::Producer(id, epoch) => cx.write_pending((id, epoch), &changes),
        }
        if cx.out.has_records() {
            cx.out.reply(token, Response::CommitOffsets(response));
        } else {
            cx.out.reply_now(token, Response::CommitOffsets(response));
        }
    }

    /// Responds from the committed state. With `require_stable`, the response must also reflect
    /// decided records: a producer's commit that passed validation before the partition changed
    /// owner may still be in flight. The response then waits for those records, as in Kafka.
    pub(super) fn fetch_offsets(
        &self,
        token: Token,
        request: &OffsetFetchRequestGroup,
        require_stable: bool,
        out: &mut Effects<Self>,
    ) {
        let (topics, group) = (&self.topics, &*request.group_id);
        let is_link = is_from_link(&request.unknown_tagged_fields);
        let fetch =
            |state| Fetch { state, topics, group, require_stable, is_link }.respond(request);
        let committed = fetch(&self.committed);
        match require_stable.then(|| fetch(&self.decided)) {
            Some(decided) if decided != committed => {
                out.reply(token, Response::FetchOffsets(decided));
            }
            _ => out.reply_now(token, Response::FetchOffsets(committed)),
        }
    }

    pub(super) fn delete_offsets(
        &mut self,
        token: Token,
        request: &OffsetDeleteRequest,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let id = own(&request.group_id);
        let (groups, mut cx) = self.split(now, out);
        let valid = if id.is_empty() {
            Err(ResponseError::InvalidGroupId)
        } else if cx.state.managed(&id).is_some_and(|group| group.group_type().has_offsets()) {
            Ok(None)
        } else {
            groups.get(&id).ok_or(ResponseError::GroupIdNotFound).and_then(|group| {
                let is_open = group.state == GroupState::Empty || group.is_consumer_group();
                if is_open { Ok(Some(group)) } else { Err(ResponseError::NonEmptyGroup) }
            })
        };
        let classic = match valid {
            Ok(group) => group,
            Err(error) => {
                let response = OffsetDeleteResponse::default().with_error_code(error.code());
                cx.out.reply_now(token, Response::DeleteOffsets(response));
                return;
            }
        };
        let mut changes = vec![];
        let mut response = OffsetDeleteResponse::default();
        for topic in &request.topics {
            let managed = cx.state.managed(&id);
            let subscribed = classic.is_some_and(|group| group.is_subscribed_to(&topic.name))
                || managed.is_some_and(|group| group.is_subscribed_to(&topic.name));
            let code = if subscribed { ResponseError::GroupSubscribedToTopic.code() } else { 0 };
            let partitions = topic.partitions.iter().map(|partition| {
                let index = partition.partition_index;
                let exists = cx.state.offset(&id, &topic.name, index).is_some()
                    || cx.state.pending.contains(&id, &topic.name, index);
                if exists && !subscribed {
                    changes.push(tombstone(&id, &own(&topic.name), index));
                }
                OffsetDeleteResponsePartition::default()
                    .with_partition_index(index)
                    .with_error_code(code)
            });
            let partitions = partitions.collect();
            response.topics.push(
                OffsetDeleteResponseTopic::default()
                    .with_name(topic.name.clone())
                    .with_partitions(partitions),
            );
        }
        if !changes.is_empty() {
            cx.keep_group(&id);
        }
        cx.write_split(changes);
        cx.out.reply(token, Response::DeleteOffsets(response));
    }
}

impl Cx<'_> {
    /// Writes an empty metadata record for a group that exists only through its offsets.
    ///
    /// Call it before deleting offsets. The group then outlives its last offset, as in Kafka, until
    /// DeleteGroups or the next expiry pass removes it.
    pub(super) fn keep_group(&mut self, id: &Str) {
        if !self.state.groups.contains_key(id) && self.state.managed(id).is_none() {
            self.write(vec![Group::new(id.clone(), self.now.wall_ms).record(|_| Bytes::new())]);
        }
    }

    fn write_pending(&mut self, producer: (ProducerId, ProducerEpoch), changes: &[Change]) {
        for atom in changes.chunks(RECORDS_PER_ATOM) {
            for change in atom {
                self.state.apply_in_transaction(producer, change);
            }
            let records = atom.iter().map(Change::encode).collect();
            let source = Source { transaction: Some(producer) };
            self.out.write_from(source, records, Checkpoint(self.state.clone()));
        }
    }

    /// Decides `changes` that need not be in one batch.
    pub(super) fn write_split(&mut self, changes: Vec<Change>) {
        // Not `Vec::split_off`, which would copy the remainder for every batch.
        let mut changes = changes.into_iter();
        while !changes.as_slice().is_empty() {
            self.write(changes.by_ref().take(RECORDS_PER_ATOM).collect());
        }
    }
}

impl Group {
    /// Checks the member and generation of a plain or a transactional commit.
    fn validate_commit(
        &self,
        request: &OffsetCommitRequest,
        committer: Committer,
        cx: &mut Cx<'_>,
    ) -> Result<(), ResponseError> {
        let generation = request.generation_id_or_member_epoch;
        let instance = request.group_instance_id.as_deref();
        if generation < 0 && self.state == GroupState::Empty {
            // A consumer that assigns itself, or an administrator.
            return Ok(());
        }
        if generation < 0 && request.member_id.is_empty() && instance.is_none() {
            // A producer need not name a member, and before TxnOffsetCommit 3 it cannot.
            return if committer.is_transactional() {
                Ok(())
            } else {
                Err(ResponseError::UnknownMemberId)
            };
        }
        self.validate_member(&request.member_id, instance)?;
        if generation != self.generation {
            return Err(ResponseError::IllegalGeneration);
        }
        if committer.is_transactional() {
            // A producer's commit does not show that the consumer is alive.
            return Ok(());
        }
        if self.state == GroupState::CompletingRebalance {
            // It has the generation from its JoinGroup, and not its assignment.
            return Err(ResponseError::RebalanceInProgress);
        }
        self.restart_session(&own(&request.member_id), cx);
        Ok(())
    }
}

fn validate_commit_without_group(
    request: &OffsetCommitRequest,
    committer: Committer,
) -> Result<(), ResponseError> {
    if request.group_id.len() > MAX_NAME_BYTES {
        Err(ResponseError::InvalidGroupId)
    } else if request.generation_id_or_member_epoch < 0 {
        Ok(())
    } else if matches!(committer, Committer::Consumer { version } if version < KNOWS_GROUP_ID_NOT_FOUND)
    {
        Err(ResponseError::IllegalGeneration)
    } else {
        Err(ResponseError::GroupIdNotFound)
    }
}

/// Each record names its group and topic once more.
fn validate_names(request: &OffsetCommitRequest) -> Result<(), ResponseError> {
    let names = request.topics.iter().map(|topic| {
        topic.partitions.len().saturating_mul(request.group_id.len() + topic.name.len())
    });
    if names.sum::<usize>() > MAX_COMMIT_NAMES_BYTES {
        Err(ResponseError::InvalidRequest)
    } else {
        Ok(())
    }
}

/// Like Kafka, applies `offset.metadata.max.bytes` to UTF-16 code units, despite the key's name.
fn validate_metadata(
    partition: &OffsetCommitRequestPartition,
    max_length: usize,
) -> Result<(), ResponseError> {
    let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
    // A text has no more code units than bytes.
    let is_too_long = metadata.len() > max_length && metadata.encode_utf16().count() > max_length;
    if metadata.len() > MAX_NAME_BYTES || is_too_long {
        return Err(ResponseError::OffsetMetadataTooLarge);
    }
    Ok(())
}

fn committed_offset(
    topic: OffsetTopic,
    partition: &OffsetCommitRequestPartition,
    retention_time_ms: i64,
    owner: Owner,
    now: Now,
) -> CommittedOffset {
    CommittedOffset {
        offset: partition.committed_offset,
        leader_epoch: partition.committed_leader_epoch,
        metadata: partition.committed_metadata.as_ref().map_or_else(|| Str::from(""), own),
        commit_timestamp_ms: now.wall_ms,
        // Versions 2 to 4 may ask for a retention of their own.
        expire_timestamp_ms: (retention_time_ms != -1)
            .then(|| now.wall_ms.saturating_add(retention_time_ms)),
        topic,
        mirror: None,
        owner,
    }
}

pub(super) fn tombstone(group: &Str, topic: &Str, partition: i32) -> Change {
    Change::Offset { group: group.clone(), topic: topic.clone(), partition, offset: None }
}

/// What an OffsetFetch looks at.
struct Fetch<'a> {
    state: &'a State,
    topics: &'a TopicIds,
    group: &'a str,
    require_stable: bool,
    is_link: bool,
}

impl Fetch<'_> {
    fn respond(&self, request: &OffsetFetchRequestGroup) -> OffsetFetchResponseGroup {
        let response = OffsetFetchResponseGroup::default().with_group_id(request.group_id.clone());
        let Some(topics) = &request.topics else { return response.with_topics(self.all()) };
        // Repeating a partition in the request must not multiply the response.
        let mut seen = BTreeSet::new();
        let topics = topics.iter().map(|topic| {
            let indexes = topic.partition_indexes.iter();
            let indexes = indexes.filter(|index| seen.insert((&topic.name, **index)));
            OffsetFetchResponseTopics::default()
                .with_name(topic.name.clone())
                .with_partitions(indexes.map(|index| self.one(&topic.name, *index)).collect())
        });
        response.with_topics(topics.collect())
    }

    fn one(&self, topic: &str, index: i32) -> OffsetFetchResponsePartitions {
        let response = OffsetFetchResponsePartitions::default()
            .with_partition_index(index)
            .with_committed_offset(-1)
            .with_committed_leader_epoch(-1)
            .with_metadata(Some(wire("")));
        if self.require_stable && self.state.pending.contains(self.group, topic, index) {
            return response.with_error_code(ResponseError::UnstableOffsetCommit.code());
        }
        let offset = self.state.offset(self.group, topic, index);
        let Some(offset) = offset.filter(|it| !self.topics.is_stale(topic, it)) else {
            return response;
        };
        let epoch = if self.is_link { offset.leader_epoch_for_link() } else { offset.leader_epoch };
        response
            .with_committed_offset(offset.offset)
            .with_committed_leader_epoch(epoch)
            .with_metadata(Some(wire(&offset.metadata)))
    }

    fn all(&self) -> Vec<OffsetFetchResponseTopics> {
        let Some(topics) = self.state.offsets.get(self.group) else { return vec![] };
        let topics = topics.iter().map(|(topic, partitions)| {
            let current = partitions.iter().filter(|(_, it)| !self.topics.is_stale(topic, it));
            OffsetFetchResponseTopics::default()
                .with_name(wire(topic).into())
                .with_partitions(current.map(|(index, _)| self.one(topic, *index)).collect())
        });
        topics.filter(|topic| !topic.partitions.is_empty()).collect()
    }
}
