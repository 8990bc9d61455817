//! Configures a topology against the cluster's topics: the partitions of its internal topics, its
//! tasks, and what keeps it from running.
//!
//! Each step visits a subtopology once, so loops cost no more than any other shape.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::{
    messages::create_topics_request::{CreatableTopic, CreatableTopicConfig},
    protocol::StrBytes,
};
use ottla_core::protocol::generated::records::streams_group_topology_value::{
    Subtopology, TopicInfo,
};
use ottla_metadata::MetadataImage;

use super::{
    status::{Code, Status},
    topology::{MAX_TASKS, Topology, inputs, internal_topics},
};
use crate::group::{Str, own};

/// Partition counts by topic.
type Counts = BTreeMap<Str, i32>;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Configured {
    /// The number of tasks of each subtopology, by position. Complete if there is no problem.
    pub(super) tasks: Vec<i32>,
    /// The partitions that each internal topic must have.
    pub(super) internal: Counts,
    /// The internal topics that do not exist.
    pub(super) missing: Vec<CreatableTopic>,
    pub(super) problem: Option<Status>,
}

impl Configured {
    pub(super) fn new(topology: &Topology, image: &MetadataImage) -> Self {
        let existing = |name: &str| image.topic_by_name(name).map(|it| it.next_partition().0);
        configure(topology, &existing)
            .unwrap_or_else(|problem| Self { problem: Some(problem), ..Self::default() })
    }

    pub(super) const fn is_ready(&self) -> bool {
        self.problem.is_none()
    }
}

fn configure(
    topology: &Topology,
    existing: &impl Fn(&str) -> Option<i32>,
) -> Result<Configured, Status> {
    let subtopologies = topology.subtopologies();
    let sources = subtopologies.iter().flat_map(|it| &it.source_topics).map(StrBytes::as_str);
    let absent: BTreeSet<_> = sources.filter(|name| existing(name).is_none()).collect();
    if !absent.is_empty() {
        let detail = format!("Source topics {} are missing.", summarize(&absent));
        return Err(Status::new(Code::MissingSourceTopics, detail));
    }
    let mut internal = repartition_counts(topology, existing).map_err(mispartitioned)?;
    for subtopology in subtopologies {
        copartition(subtopology, existing, &mut internal)?;
    }
    let count = |name: &StrBytes| existing(name).or_else(|| internal.get(name.as_str()).copied());
    let tasks = subtopologies.iter().map(|it| inputs(it).filter_map(count).max().unwrap_or(0));
    let tasks: Vec<_> = tasks.collect();
    let total: i64 = tasks.iter().copied().map(i64::from).sum();
    if total > i64::from(MAX_TASKS) {
        return Err(mispartitioned(format!(
            "The topology has {total} tasks, but a group can have at most {MAX_TASKS}. Use topics \
             with fewer partitions, or split the application."
        )));
    }
    for (subtopology, tasks) in subtopologies.iter().zip(&tasks) {
        for topic in &subtopology.state_changelog_topics {
            let partitions = internal.entry(own(&topic.name)).or_default();
            *partitions = (*partitions).max(*tasks);
        }
    }
    let missing = missing_topics(topology, existing, &internal)?;
    let problem = (!missing.is_empty()).then(|| {
        let names = summarize(&missing.iter().map(|topic| topic.name.as_str()).collect());
        Status::new(Code::MissingInternalTopics, format!("Internal topics are missing: {names}"))
    });
    Ok(Configured { tasks, internal, missing, problem })
}

/// The partitions of each repartition topic: its fixed count, or else the largest known count among
/// the inputs of the first subtopology that writes it.
///
/// Kafka scans the subtopologies repeatedly, and the result depends on their order. The queue yields
/// the same order, so the topics that an application created under the classic protocol still fit.
pub(super) fn repartition_counts(
    topology: &Topology,
    existing: impl Fn(&str) -> Option<i32>,
) -> Result<Counts, &'static str> {
    let subtopologies = topology.subtopologies();
    let repartitioned = || subtopologies.iter().flat_map(|it| &it.repartition_source_topics);
    let fixed = repartitioned().filter(|topic| topic.partitions != 0);
    let mut counts: Counts = fixed.map(|topic| (own(&topic.name), topic.partitions)).collect();
    let largest_input = |of: &Subtopology, counts: &Counts| {
        let internal = of.repartition_source_topics.iter();
        let internal = internal.filter_map(|topic| counts.get(topic.name.as_str()).copied());
        internal.chain(of.source_topics.iter().filter_map(|name| existing(name))).max()
    };
    // Ids are numbers, so a shorter one comes first.
    let place = |at: usize| (topology.ids[at].len(), at);
    let ready =
        (0..subtopologies.len()).filter(|at| largest_input(&subtopologies[*at], &counts).is_some());
    let mut queued: BTreeSet<usize> = ready.collect();
    let mut queue: BTreeSet<_> = queued.iter().map(|at| (0, place(*at))).collect();
    while let Some((scan, (_, at))) = queue.pop_first() {
        let Some(count) = largest_input(&subtopologies[at], &counts) else { continue };
        for sink in &subtopologies[at].repartition_sink_topics {
            if counts.contains_key(sink.as_str()) {
                continue;
            }
            counts.insert(own(sink), count);
            for reader in topology.readers.get(sink.as_str()).into_iter().flatten().copied() {
                if queued.insert(reader) {
                    queue.insert((scan + usize::from(place(reader) < place(at)), place(reader)));
                }
            }
        }
    }
    let mut sinks = subtopologies.iter().flat_map(|it| &it.repartition_sink_topics);
    if sinks.any(|name| !counts.contains_key(name.as_str())) {
        return Err(
            "Failed to compute number of partitions for all repartition topics. There may \
                    be loops in the topology that cannot be resolved.",
        );
    }
    if repartitioned().any(|topic| !counts.contains_key(topic.name.as_str())) {
        return Err(
            "Failed to compute number of partitions for all repartition topics, because a \
                    repartition source topic is never used as a sink topic.",
        );
    }
    Ok(counts)
}

/// Gives the repartition topics of each copartition group the count of its source topics, or else
/// of its fixed topics, or else of its largest topic.
///
/// Differs from Kafka, which also compares the fixed topics outside the group, although the classic
/// protocol does not.
fn copartition(
    subtopology: &Subtopology,
    existing: &impl Fn(&str) -> Option<i32>,
    counts: &mut Counts,
) -> Result<(), Status> {
    for group in &subtopology.copartition_groups {
        let count = |name: &str| existing(name).or_else(|| counts.get(name).copied()).unwrap_or(0);
        let sources = pick(&subtopology.source_topics, &group.source_topics);
        let sources: BTreeMap<_, _> = sources.map(|name| (name.as_str(), count(name))).collect();
        let (mut internal, mut fixed) = (BTreeMap::new(), BTreeMap::new());
        for topic in pick(&subtopology.repartition_source_topics, &group.repartition_source_topics)
        {
            internal.insert(topic.name.as_str(), count(&topic.name));
            if topic.partitions != 0 {
                fixed.insert(topic.name.as_str(), count(&topic.name));
            }
        }
        let (binding, shown) =
            if sources.is_empty() { (&fixed, &internal) } else { (&sources, &sources) };
        if binding.values().min() != binding.values().max() {
            let topics = shown.iter().take(20).map(|(name, count)| format!("{name}={count}"));
            return Err(mispartitioned(format!(
                "Following topics do not have the same number of partitions: [{{{}}}]",
                topics.collect::<Vec<_>>().join(", ")
            )));
        }
        let Some(wanted) = binding.values().max().or(internal.values().max()) else { continue };
        if let Some((name, count)) = fixed.iter().find(|(_, count)| *count != wanted) {
            return Err(mispartitioned(format!(
                "Number of partitions [{count}] of repartition topic [{name}] doesn't match number \
                 of partitions [{wanted}] of the source topic."
            )));
        }
        let flexible = internal.keys().filter(|name| !fixed.contains_key(*name));
        counts.extend(flexible.map(|name| (Str::from(*name), *wanted)));
    }
    Ok(())
}

fn pick<'a, T>(from: &'a [T], indexes: &'a [i16]) -> impl Iterator<Item = &'a T> {
    indexes.iter().filter_map(|index| from.get(usize::try_from(*index).ok()?))
}

fn missing_topics(
    topology: &Topology,
    existing: &impl Fn(&str) -> Option<i32>,
    counts: &Counts,
) -> Result<Vec<CreatableTopic>, Status> {
    let topics = topology.subtopologies().iter().flat_map(internal_topics);
    let topics: BTreeMap<_, _> = topics.map(|topic| (topic.name.as_str(), topic)).collect();
    let mut missing = vec![];
    for (name, topic) in topics {
        let expected = counts.get(name).copied().unwrap_or(0);
        match existing(name) {
            None => missing.push(creatable(topic, expected)),
            Some(found) if found == expected => {}
            Some(found) => {
                return Err(mispartitioned(format!(
                    "Existing topic {name} has different number of partitions: expected \
                     {expected}, found {found}"
                )));
            }
        }
    }
    Ok(missing)
}

fn creatable(topic: &TopicInfo, partitions: i32) -> CreatableTopic {
    let configs = topic.topic_configs.iter().map(|config| {
        CreatableTopicConfig::default()
            .with_name(config.key.clone())
            .with_value(Some(config.value.clone()))
    });
    let factor = if topic.replication_factor == 0 { -1 } else { topic.replication_factor };
    CreatableTopic::default()
        .with_name(topic.name.clone().into())
        .with_num_partitions(partitions)
        .with_replication_factor(factor)
        .with_configs(configs.collect())
}

fn mispartitioned(detail: impl Into<String>) -> Status {
    Status::new(Code::IncorrectlyPartitionedTopics, detail)
}

/// The first three names, and the number of the others.
fn summarize(names: &BTreeSet<&str>) -> String {
    let others = names.len().saturating_sub(3);
    let shown = names.iter().take(3).copied().collect::<Vec<_>>().join(", ");
    if others == 0 { shown } else { format!("{shown} and {others} additional topics") }
}
