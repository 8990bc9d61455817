//! The keys of links in the store. Each mirror partition has its own, so a change writes only that
//! partition. A cluster that never had a link has none of these keys.

use ottla_core::{
    base::{TopicId, TopicPartition},
    link::LinkId,
    security::acl::Acl,
};
use prost::Message as _;

use super::partitions_of;
use crate::{
    MetadataDelta, MetadataImage, Write,
    records::{
        LastLinkIdRecord, LinkAclRecord, LinkRecord, MirrorPartitionsRecord, MirrorTopicRecord,
        encode_record,
    },
    store::{LAST_LINK_ID, LINK, LINK_ACL, MIRROR_PARTITION, MIRROR_TOPIC},
};

impl MetadataImage {
    pub(crate) fn link_writes(&self) -> impl Iterator<Item = Write> {
        let links = &self.links;
        let partitions = links.mirrors.values().flat_map(|mirror| partitions_of(mirror));
        std::iter::once(self.write_last_link_id())
            .chain(links.links.keys().map(|id| self.write_link(*id)))
            .chain(links.mirrors.keys().map(|id| self.write_mirror(*id)))
            .chain(partitions.map(|at| self.write_mirror_partition(at)))
            .chain(links.acls.iter().map(|entry| self.write_link_acl(entry)))
    }

    fn write_last_link_id(&self) -> Write {
        let record = LastLinkIdRecord { link_id: self.last_link_id };
        (vec![LAST_LINK_ID], (self.last_link_id > 0).then(|| encode_record(record.into())))
    }

    fn write_link(&self, id: LinkId) -> Write {
        let record = self.links.links.get(&id).map(|link| LinkRecord::new(link));
        let key = [&[LINK][..], &id.0.to_be_bytes()].concat();
        (key, record.map(|record| encode_record(record.into())))
    }

    fn write_mirror(&self, id: TopicId) -> Write {
        let record = self.links.mirrors.get(&id).map(|mirror| MirrorTopicRecord::new(mirror));
        let key = [&[MIRROR_TOPIC][..], id.0.as_bytes()].concat();
        (key, record.map(|record| encode_record(record.into())))
    }

    fn write_mirror_partition(&self, at: TopicPartition) -> Write {
        let TopicPartition { topic, partition } = at;
        let mirror = self.links.mirrors.get(&topic);
        let state = mirror.and_then(|mirror| mirror.partitions.get(partition.0 as usize));
        let record = state.map(|state| MirrorPartitionsRecord::new(topic, [(partition, *state)]));
        let key = [&[MIRROR_PARTITION][..], topic.0.as_bytes(), &partition.0.to_be_bytes()];
        (key.concat(), record.map(|record| encode_record(record.into())))
    }

    fn write_link_acl(&self, entry: &(LinkId, Acl)) -> Write {
        let record = LinkAclRecord::new(entry.0, &entry.1);
        let key = [&[LINK_ACL][..], &record.encode_to_vec()].concat();
        (key, self.links.acls.contains(entry).then(|| encode_record(record.into())))
    }
}

impl MetadataDelta {
    pub(crate) fn link_writes(&self) -> impl Iterator<Item = Write> {
        let (after, changes) = (&self.after, &self.links);
        let has_new_id = self.before.last_link_id != after.last_link_id;
        (has_new_id.then(|| after.write_last_link_id()).into_iter())
            .chain(changes.links.iter().map(|id| after.write_link(*id)))
            .chain(changes.mirrors.iter().map(|id| after.write_mirror(*id)))
            .chain(changes.partitions.iter().map(|at| after.write_mirror_partition(*at)))
            .chain(changes.acls.iter().map(|entry| after.write_link_acl(entry)))
    }
}
