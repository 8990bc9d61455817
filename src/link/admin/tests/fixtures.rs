//! Links and mirror topics for the unit tests.

use std::sync::Arc;

use ottla_core::{
    base::{LeaderEpoch, Offset, TopicId},
    link::{
        Link, LinkId, LinkSpec, Links, MirrorPartition, MirrorState, MirrorTopic, Phase,
        SealedSecrets,
    },
};

pub(crate) const LINK: LinkId = LinkId(1);

pub(crate) fn topic_id(number: u8) -> TopicId {
    format!("{number:021}A").parse().unwrap()
}

pub(crate) fn link() -> Link {
    let bootstrap_servers = vec!["old:9092".to_owned()];
    Link {
        id: LINK,
        version: 0,
        spec: LinkSpec { name: "dr".to_owned(), bootstrap_servers, ..LinkSpec::default() },
        source_cluster_id: "source".to_owned(),
        secret_keys: Vec::new(),
        secrets: SealedSecrets::default(),
        is_paused: false,
        is_cut_over: false,
        created_ms: 0,
    }
}

/// A mirror of the source topic with the same name and the ID `number + 100`.
pub(crate) fn mirror(number: u8, name: &str, partitions: usize) -> MirrorTopic {
    let partition =
        MirrorPartition { since_epoch: LeaderEpoch(0), phase: Phase::Copying, truncation: None };
    MirrorTopic {
        id: topic_id(number),
        name: name.into(),
        link: LINK,
        source_cluster_id: "source".to_owned(),
        source_name: name.into(),
        source_id: topic_id(number + 100),
        state: MirrorState::Mirroring,
        partitions: vec![partition; partitions],
    }
}

pub(crate) fn promoted(mut topic: MirrorTopic, copied_end: i64) -> MirrorTopic {
    let (writable_epoch, copied_end) = (LeaderEpoch(2), Offset(copied_end));
    for partition in &mut topic.partitions {
        partition.phase = Phase::Writable { writable_epoch, copied_end, aborted_transactions: 0 };
    }
    MirrorTopic { state: MirrorState::Promoted, ..topic }
}

pub(crate) fn links(mirrors: impl IntoIterator<Item = MirrorTopic>) -> Links {
    let mut links = Links::default();
    links.links.insert(LINK, Arc::new(link()));
    links.mirrors.extend(mirrors.into_iter().map(|topic| (topic.id, Arc::new(topic))));
    links
}
