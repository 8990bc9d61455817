//! Cluster links in the metadata: links, mirror topics, and the ACLs that links own.
//!
//! Invariants:
//! - Link names are unique, and no link ID exceeds the last one that was allocated.
//! - A mirror belongs to a topic that exists. Until it is promoted, its link exists and it has an
//!   entry for every partition. A link that is cut over is not paused and has no mirroring topic.
//! - Either all partitions of a mirror are copying or none is. Its state follows from their phases.
//! - No epoch in a partition's mirror state exceeds the partition's leader epoch.
//! - An owned ACL exists, and so does its link.

mod invariants;
pub(super) mod records;
mod store;

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::{
    base::{PartitionIndex, TopicId, TopicPartition},
    link::{LinkId, Links, MirrorPartition, MirrorState, MirrorTopic, Phase},
    security::acl::Acl,
};

use super::{
    MetadataDelta, MetadataImage,
    records::{LinkAclRecord, LinkRecord, MirrorPartitionsRecord, MirrorTopicRecord},
};

/// The parts of [`Links`] that a delta changed.
#[derive(Debug, Clone, Default)]
pub(super) struct LinkChanges {
    links: BTreeSet<LinkId>,
    /// The topics whose mirror state was created, replaced or removed.
    mirrors: BTreeSet<TopicId>,
    partitions: BTreeSet<TopicPartition>,
    acls: BTreeSet<(LinkId, Acl)>,
}

impl LinkChanges {
    pub(super) fn extend(&mut self, later: Self) {
        self.links.extend(later.links);
        self.mirrors.extend(later.mirrors);
        self.partitions.extend(later.partitions);
        self.acls.extend(later.acls);
    }
}

impl MetadataImage {
    pub const fn links(&self) -> &Links {
        &self.links
    }

    /// The highest ID that any link has had, or 0.
    pub const fn last_link_id(&self) -> u64 {
        self.last_link_id
    }
}

impl MetadataDelta {
    /// Whether [`MetadataImage::links`] changed. A partition whose phase or truncation changed is
    /// also in [`Self::topics`], because its leader epoch changed with it.
    pub fn has_link_changes(&self) -> bool {
        let LinkChanges { links, mirrors, partitions, acls } = &self.links;
        !(links.is_empty() && mirrors.is_empty() && partitions.is_empty() && acls.is_empty())
    }

    pub(super) fn change_link(&mut self, record: &LinkRecord) {
        let (id, links) = (LinkId(record.link_id), &mut self.after.links);
        self.links.links.insert(id);
        if let Some(link) = record.link() {
            links.links.insert(id, Arc::new(link));
            return;
        }
        links.links.remove(&id);
        let owned: Vec<_> = links.acls.iter().filter(|(owner, _)| *owner == id).cloned().collect();
        for entry in owned {
            links.acls.remove(&entry);
            self.links.acls.insert(entry);
        }
    }

    pub(super) fn set_mirror(&mut self, record: &MirrorTopicRecord) {
        let id = record.topic_id.into();
        self.remove_mirror(id);
        let Some(topic) = self.after.topic(id) else {
            panic!("topic {id} becomes a mirror, but does not exist");
        };
        let mirror = MirrorTopic {
            id,
            name: Arc::clone(&topic.name),
            link: LinkId(record.link_id),
            source_cluster_id: record.source_cluster_id.clone(),
            source_name: record.source_name.as_str().into(),
            source_id: record.source_topic_id.into(),
            state: MirrorState::Mirroring,
            partitions: Vec::new(),
        };
        self.after.links.mirrors.insert(id, Arc::new(mirror));
        self.links.mirrors.insert(id);
    }

    pub(super) fn remove_mirror(&mut self, topic: TopicId) {
        let Some(mirror) = self.after.links.mirrors.remove(&topic) else { return };
        self.links.mirrors.insert(topic);
        self.links.partitions.extend(partitions_of(&mirror));
    }

    pub(super) fn set_mirror_partitions(&mut self, record: &MirrorPartitionsRecord) {
        let topic = record.topic_id.into();
        let Some(mirror) = self.after.links.mirrors.get_mut(&topic) else {
            panic!("topic {topic} has mirror partitions, but is not a mirror");
        };
        let mirror = Arc::make_mut(mirror);
        let mut is_replaced = false;
        for (partition, state) in record.partitions() {
            let count = mirror.partitions.len();
            if let Some(current) = mirror.partitions.get_mut(partition.0 as usize) {
                (*current, is_replaced) = (state, true);
            } else {
                assert_eq!(partition.0 as usize, count, "mirror {topic} skips a partition");
                // A store has one record per partition, so a scan here would be quadratic.
                let own = state_of(&[state]);
                let is_uniform = count == 0 || mirror.state == own;
                mirror.state = if is_uniform { own } else { MirrorState::Promoting };
                mirror.partitions.push(state);
            }
            self.links.partitions.insert(TopicPartition { topic, partition });
        }
        if is_replaced {
            mirror.state = state_of(&mirror.partitions);
        }
    }

    pub(super) fn own_acl(&mut self, record: &LinkAclRecord) {
        let acl = record.acl.acl().expect("the controller writes only valid ACLs");
        let entry = (LinkId(record.link_id), acl);
        self.after.links.acls.insert(entry.clone());
        self.links.acls.insert(entry);
    }

    pub(super) fn disown_acl(&mut self, acl: &Acl) {
        let Links { links, acls, .. } = &mut self.after.links;
        let mut entries = links.keys().map(|link| (*link, acl.clone()));
        if let Some(entry) = entries.find(|entry| acls.contains(entry)) {
            acls.remove(&entry);
            self.links.acls.insert(entry);
        }
    }
}

fn state_of(partitions: &[MirrorPartition]) -> MirrorState {
    let mut phases = partitions.iter().map(|partition| partition.phase);
    if phases.clone().all(|phase| phase == Phase::Copying) {
        MirrorState::Mirroring
    } else if phases.all(|phase| matches!(phase, Phase::Writable { .. })) {
        MirrorState::Promoted
    } else {
        MirrorState::Promoting
    }
}

fn partitions_of(mirror: &MirrorTopic) -> impl Iterator<Item = TopicPartition> + use<> {
    let (topic, count) = (mirror.id, mirror.partitions.len() as i32);
    (0..count).map(move |index| TopicPartition { topic, partition: PartitionIndex(index) })
}
