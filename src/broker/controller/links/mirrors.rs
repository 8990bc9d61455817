//! Creates and adopts mirror topics, and makes their partitions and configs follow the source.
//!
//! Placement, names, tenant limits and configs are checked by the code that serves CreateTopics and
//! CreatePartitions. No mutation quota applies.

use std::{collections::BTreeMap, ops::Range};

use kafka_protocol::{
    ResponseError,
    messages::{
        TopicName,
        create_partitions_request::CreatePartitionsTopic,
        create_topics_request::{CreatableTopic, CreatableTopicConfig},
    },
};
use ottla_core::{
    base::{LeaderEpoch, Offset, PartitionIndex, TopicId},
    config::DEFAULT_REPLICAS,
    link::{Link, MirrorPartition, MirrorState, MirrorTopic, NewMirror, Phase, Truncation},
    service::ServiceName,
};
use ottla_limits::quota::MutationQuota;
use ottla_metadata::{
    MetadataImage, Record, Topic,
    records::{MirrorPartitionsRecord, MirrorTopicRecord},
};
use rand::Rng;

use super::{invalid, phases, violation};
use crate::{
    Refusal, View, configs,
    draft::Draft,
    principals::tenants::{Author, PartitionUsage},
    remote::is_followed_config,
    topics,
};

/// A change takes at most 90 bytes per partition, so that of a whole topic fits one entry.
const PARTITIONS_MAX: i32 = 10_000;
const SCHEMAS_TOPIC: &str = ServiceName::Registry.state_topic();
/// The configs that are not followed, as the Schema Registry sets them on a topic that it creates.
const SCHEMAS_CONFIGS: [(&str, &str); 2] =
    [("min.insync.replicas", "2"), ("unclean.leader.election.enable", "false")];

pub(super) fn create(
    view: &View<'_>,
    draft: &mut Draft,
    link: &Link,
    new: &NewMirror,
    rng: &mut dyn Rng,
) -> Result<(), Refusal> {
    let (view, name) = (view.at(draft.image()), new.name.as_str());
    check_new(new)?;
    if let Some(existing) = view.image.topic_by_name(name) {
        if view.image.links().mirrors.get(&existing.id).is_some_and(|one| is_same(one, link, new)) {
            return Ok(());
        }
        let message = format!(
            "cannot mirror topic '{name}': a local topic of that name already exists; delete it, or \
             exclude the topic from link '{}'",
            link.spec.name
        );
        return Err(Refusal::new(ResponseError::TopicAlreadyExists, message));
    }
    let (usage, unlimited) = (&mut PartitionUsage::default(), &mut MutationQuota::default());
    let wanted = creatable(view.image, new);
    let planned = topics::plan_topic(&view, &wanted, Author::NODE, usage, unlimited, rng);
    let topics::PlannedTopic { id, mut records, .. } = planned.map_err(about(name))?;
    records.push(topic_record(id, link, new));
    records.push(copying(id, 0..new.partitions));
    draft.add(records).map_err(about(name))
}

fn creatable(image: &MetadataImage, new: &NewMirror) -> CreatableTopic {
    let (replication_factor, local_configs) = if new.name == SCHEMAS_TOPIC {
        (image.brokers().count().clamp(1, DEFAULT_REPLICAS) as i16, &SCHEMAS_CONFIGS[..])
    } else {
        (-1, &[][..])
    };
    let followed = new.configs.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let followed = followed.filter(|(key, _)| is_followed_config(key));
    let configs = followed.chain(local_configs.iter().copied()).map(|(key, value)| {
        CreatableTopicConfig::default()
            .with_name(key.to_owned().into())
            .with_value(Some(value.to_owned().into()))
    });
    CreatableTopic::default()
        .with_name(TopicName(new.name.clone().into()))
        .with_num_partitions(new.partitions)
        .with_replication_factor(replication_factor)
        .with_configs(configs.collect())
}

/// Entries of `common_ends` beyond the local partitions are ignored.
pub(super) fn adopt(
    view: &View<'_>,
    draft: &mut Draft,
    link: &Link,
    id: TopicId,
    new: &NewMirror,
    common_ends: &[Offset],
    rng: &mut dyn Rng,
) -> Result<(), Refusal> {
    let (image, name) = (view.image, new.name.as_str());
    check_new(new)?;
    let Some(topic) = image.topic(id).filter(|topic| *topic.name == *name) else {
        let message = format!("cannot fail back topic '{name}': it was deleted; try again");
        return Err(Refusal::new(ResponseError::UnknownTopicId, message));
    };
    let rejected = |why: &str| Err(violation(format!("cannot fail back topic '{name}': {why}")));
    match image.links().mirrors.get(&id) {
        Some(one) if one.state == MirrorState::Mirroring && is_same(one, link, new) => {
            return Ok(());
        }
        Some(one) if one.state != MirrorState::Promoted => {
            return rejected("it is already a mirror; promote or delete it first");
        }
        // A delayed request must not truncate the records that were written after the promotion.
        Some(one) if one.link == link.id => {
            return rejected("this link has promoted it; create another link");
        }
        _ => {}
    }
    let count = topic.partitions.len();
    if count > new.partitions as usize {
        return rejected(&format!(
            "it has {count} partitions, but the source has {}; add partitions at the source, or \
             delete the local topic",
            new.partitions
        ));
    }
    let Some(ends) = common_ends.get(..count).filter(|ends| ends.iter().all(|end| end.0 >= 0))
    else {
        return Err(invalid(format!(
            "cannot fail back topic '{name}': each of its {count} partitions needs a common end \
             offset; delete the local topic to copy it again"
        )));
    };
    let mut records = vec![topic_record(id, link, new)];
    let ends = (0..).map(PartitionIndex).zip(ends.iter().copied()).collect();
    records.extend(phases::in_next_epoch(image, id, ends, |offset, epoch| MirrorPartition {
        since_epoch: epoch,
        phase: Phase::Copying,
        truncation: Some(Truncation { offset, epoch }),
    }));
    records.extend(added_partitions(&view.at(image), topic, new.partitions, rng)?);
    records.extend(configs::of_mirror(view, name, &new.configs).map_err(about(name))?);
    draft.add(records).map_err(about(name))
}

/// A smaller count changes nothing, because it may come from stale metadata of the source.
pub(super) fn grow(
    view: &View<'_>,
    draft: &mut Draft,
    mirror: &MirrorTopic,
    partitions: i32,
    rng: &mut dyn Rng,
) -> Result<(), Refusal> {
    check_partition_count(&mirror.name, partitions)?;
    let topic = draft.image().topic(mirror.id).ok_or(ResponseError::UnknownTopicId)?;
    let records = added_partitions(&view.at(draft.image()), topic, partitions, rng)?;
    draft.add(records).map_err(about(&mirror.name))
}

pub(super) fn follow_configs(
    view: &View<'_>,
    draft: &mut Draft,
    mirror: &MirrorTopic,
    values: &BTreeMap<String, String>,
) -> Result<(), Refusal> {
    let records = configs::of_mirror(view, &mirror.name, values);
    records.and_then(|records| draft.add(records)).map_err(about(&mirror.name))
}

fn added_partitions(
    view: &View<'_>,
    topic: &Topic,
    count: i32,
    rng: &mut dyn Rng,
) -> Result<Vec<Record>, Refusal> {
    let added = topic.next_partition().0..count;
    if added.is_empty() {
        return Ok(Vec::new());
    }
    let wanted = CreatePartitionsTopic::default().with_count(count).with_assignments(None);
    let usage = &mut PartitionUsage::default();
    let mut records = topics::plan_partitions(view, topic, &wanted, Author::NODE, usage, rng)
        .map_err(about(&topic.name))?;
    records.push(copying(topic.id, added));
    Ok(records)
}

fn check_new(new: &NewMirror) -> Result<(), Refusal> {
    let rejected = |message| Err(Refusal::new(ResponseError::InvalidTopicException, message));
    if let Some(reason) = topics::illegal(&new.source_name).or_else(|| topics::illegal(&new.name)) {
        return rejected(format!("cannot mirror a topic: {reason}; exclude it from the link"));
    }
    if let Some(name) =
        [&new.name, &new.source_name].into_iter().find(|n| ottla_metadata::is_internal(n))
    {
        return rejected(format!(
            "cannot mirror internal topic '{name}'; exclude it from the link"
        ));
    }
    check_partition_count(&new.name, new.partitions)
}

fn check_partition_count(name: &str, count: i32) -> Result<(), Refusal> {
    let max = if name == SCHEMAS_TOPIC { 1 } else { PARTITIONS_MAX };
    if (1..=max).contains(&count) {
        return Ok(());
    }
    let message = format!(
        "cannot mirror topic '{name}': the source has {count} partitions, but this mirror needs at \
         least 1 and at most {max}; exclude the topic from the link"
    );
    Err(Refusal::new(ResponseError::InvalidPartitions, message))
}

fn is_same(mirror: &MirrorTopic, link: &Link, new: &NewMirror) -> bool {
    mirror.link == link.id
        && mirror.source_id == new.source_id
        && *mirror.source_name == *new.source_name
}

fn topic_record(id: TopicId, link: &Link, new: &NewMirror) -> Record {
    let record = MirrorTopicRecord {
        topic_id: id.into(),
        link_id: link.id.0,
        source_cluster_id: link.source_cluster_id.clone(),
        source_name: new.source_name.clone(),
        source_topic_id: new.source_id.into(),
    };
    record.into()
}

/// The mirror state of partitions that are created in the same entry.
fn copying(topic: TopicId, partitions: Range<i32>) -> Record {
    let state =
        MirrorPartition { since_epoch: LeaderEpoch(0), phase: Phase::Copying, truncation: None };
    let partitions = partitions.map(|index| (PartitionIndex(index), state));
    MirrorPartitionsRecord::new(topic, partitions).into()
}

/// Adds the topic to an error of the shared code, whose Kafka responses name it in another field.
fn about(topic: &str) -> impl Fn(Refusal) -> Refusal {
    move |Refusal { error, message }| {
        Refusal::new(error, format!("cannot mirror topic '{topic}': {message}"))
    }
}
