//! Rejects the commit of a position in a deleted topic, after a topic with its name was created.
//!
//! The new topic's leader epochs are above those of the deleted one, and a commit has the epoch of the
//! last consumed record. A commit without an epoch is rejected if it comes from a member that was not
//! assigned the new topic.
//!
//! Some clients send 0 if they have no epoch. The handler of OffsetCommit tells the two apart by the
//! connection. A producer's connection shows nothing, so in a transaction 0 stands for no epoch.

use std::collections::BTreeMap;

use kafka_protocol::{error::ResponseError, messages::OffsetCommitRequest};
use ottla_core::base::TopicId;
use ottla_metadata::MetadataImage;

use super::Committer;
use crate::group::{
    GroupShard,
    classic::{Group, GroupState},
    shard::Cx,
    types::GroupType,
};

impl GroupShard {
    /// Notes the re-created topics in the classic groups that subscribe to them.
    pub(crate) fn note_recreated_topics(&mut self, before: &MetadataImage) {
        let image = &self.topics.image;
        if image.has_same_topics(before) {
            return;
        }
        let created = image.changed_topics(before).filter_map(|name| image.topic_by_name(name));
        for topic in created.filter(|topic| image.first_epoch(topic.id).0 > 0) {
            for group in self.groups.values_mut() {
                if group.subscribed_topics.as_ref().is_some_and(|it| it.contains(&topic.name)) {
                    group.recreated_topics.insert(topic.name.clone());
                }
            }
        }
    }

    /// The partitions for which `request` has a position in a deleted topic, each with its error.
    pub(super) fn former_positions<'a>(
        &self,
        request: &'a OffsetCommitRequest,
        committer: Committer,
    ) -> BTreeMap<(&'a str, i32), ResponseError> {
        let (image, mut rejected) = (&self.topics.image, BTreeMap::new());
        for topic in &request.topics {
            let name = topic.name.as_str();
            let Some(id) = image.topic_by_name(name).map(|topic| topic.id) else { continue };
            let first_epoch = image.first_epoch(id).0;
            if first_epoch == 0 {
                continue;
            }
            for partition in &topic.partitions {
                let (index, epoch) = (partition.partition_index, partition.committed_leader_epoch);
                let has_epoch = epoch > 0 || epoch == 0 && !committer.is_transactional();
                // Offset 0 skips nothing. A consumer that was rewound to it keeps its old epoch.
                if epoch < first_epoch
                    && partition.committed_offset > 0
                    && (has_epoch || self.predates(request, name, (id, index)))
                {
                    rejected.insert((name, index), self.fencing_error(request, committer));
                }
            }
        }
        rejected
    }

    /// Whether the sender is a member whose assignment is older than the topic.
    fn predates(&self, request: &OffsetCommitRequest, name: &str, key: (TopicId, i32)) -> bool {
        let classic = self.groups.get(request.group_id.as_str());
        request.generation_id_or_member_epoch >= 0
            && (classic.is_some_and(|group| group.recreated_topics.contains(name))
                || self.consumer_lacks_partition(request, key))
    }

    /// Clients give up a commit with these errors, instead of repeating it until their timeout.
    fn fencing_error(&self, request: &OffsetCommitRequest, committer: Committer) -> ResponseError {
        if committer.lacks_member_epoch() || self.is_classic_member(request) {
            return ResponseError::IllegalGeneration;
        }
        match self.decided.group_type(request.group_id.as_str()) {
            // After a stale epoch, librdkafka repeats an automatic commit and never ends its revocation.
            Some(GroupType::Consumer) if !committer.is_transactional() => {
                ResponseError::UnknownTopicId
            }
            Some(GroupType::Consumer | GroupType::Streams) => ResponseError::StaleMemberEpoch,
            _ => ResponseError::IllegalGeneration,
        }
    }
}

impl Group {
    /// Starts a rebalance after a rejected commit for `topic`, if the generation is older than that
    /// topic. A client that does not rejoin after the error could otherwise never commit again.
    pub(super) fn rebalance_if_recreated(&mut self, topic: &str, cx: &mut Cx<'_>) {
        if self.state == GroupState::Stable && self.recreated_topics.contains(topic) {
            self.prepare_rebalance(cx);
        }
    }
}
