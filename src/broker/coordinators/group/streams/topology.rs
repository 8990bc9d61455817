//! The topology of a Streams application: its subtopologies and the topics that they use.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::{error::ResponseError, protocol::StrBytes};
use ottla_core::protocol::generated::{
    records::streams_group_topology_value::{
        CopartitionGroup, StreamsGroupTopologyValue, Subtopology, TopicConfig, TopicInfo,
    },
    streams_group_heartbeat_request as request,
};
use ottla_metadata::is_internal;

use super::{Rejection, configure};
use crate::group::{Str, managed::Counts, own, wire};

// Differs from Kafka, which limits only the size of a batch of records.
const MAX_SUBTOPOLOGIES: usize = 2_000;
pub(super) const MAX_ID_BYTES: usize = 255;
const MAX_ENCODED_BYTES: usize = 512 << 10;
/// The records of this many tasks, with two standbys each, fit into a batch of the default size.
pub(super) const MAX_TASKS: i32 = 25_000;

/// The memory of a name or a setting, with its copies in the indexes and the configured topology.
const ITEM_BYTES: usize = 256;

/// See the module.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Topology {
    /// Its subtopologies are ordered by id.
    pub(super) value: StreamsGroupTopologyValue,
    /// The subtopologies that read each source topic and repartition topic, by position.
    pub(super) readers: BTreeMap<Str, Vec<usize>>,
    /// The ids of the subtopologies, for tasks to share.
    pub(super) ids: Vec<Str>,
    /// An estimate of its memory.
    pub(super) bytes: usize,
}

impl Topology {
    pub(super) fn new(mut value: StreamsGroupTopologyValue) -> Self {
        value.subtopologies.sort_by(|a, b| a.subtopology_id.cmp(&b.subtopology_id));
        let mut readers = BTreeMap::<_, Vec<_>>::new();
        let mut items = 0;
        for (at, subtopology) in value.subtopologies.iter().enumerate() {
            inputs(subtopology).for_each(|topic| readers.entry(own(topic)).or_default().push(at));
            let configs = internal_topics(subtopology).map(|topic| topic.topic_configs.len());
            items += 2 + topics(subtopology).count() + configs.sum::<usize>();
            items += subtopology.copartition_groups.len();
        }
        let ids = value.subtopologies.iter().map(|it| own(&it.subtopology_id)).collect();
        let bytes = ITEM_BYTES * items + 2 * encoded_bytes(&value);
        Self { value, readers, ids, bytes }
    }

    /// Copies and validates the topology of a joining member.
    ///
    /// Differs from Kafka, which stores a topology with a loop while a source topic is missing, and
    /// responds to several of these defects with `UNKNOWN_SERVER_ERROR`.
    pub(super) fn from_request(topology: &request::Topology) -> Result<Self, Rejection> {
        if topology.subtopologies.len() > MAX_SUBTOPOLOGIES {
            let message = format!("A topology can have at most {MAX_SUBTOPOLOGIES} subtopologies.");
            return Err(invalid(message));
        }
        let value = StreamsGroupTopologyValue::default()
            .with_epoch(topology.epoch)
            .with_subtopologies(topology.subtopologies.iter().map(copy_subtopology).collect());
        if encoded_bytes(&value) > MAX_ENCODED_BYTES {
            return Err(invalid(format!("A topology can take at most {MAX_ENCODED_BYTES} bytes.")));
        }
        if value.epoch < 0 {
            let message = format!("The topology epoch is {}, but cannot be negative.", value.epoch);
            return Err(Rejection::new(ResponseError::StreamsInvalidTopologyEpoch, message));
        }
        value.subtopologies.iter().try_for_each(check_subtopology)?;
        let this = Self::new(value);
        if let Some(pair) = this.ids.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(invalid(format!("Subtopology {} is defined twice.", pair[0])));
        }
        // Whether the counts can be derived does not depend on their values.
        configure::repartition_counts(&this, |_| Some(1)).map_err(invalid)?;
        match this.subtopologies().iter().find(|it| inputs(it).next().is_none()) {
            Some(it) => Err(invalid(format!(
                "No source topics found for subtopology {}",
                it.subtopology_id.as_str()
            ))),
            None => Ok(this),
        }
    }

    pub(super) const fn epoch(&self) -> i32 {
        self.value.epoch
    }

    pub(super) fn subtopologies(&self) -> &[Subtopology] {
        &self.value.subtopologies
    }

    pub(super) fn position(&self, id: &str) -> Option<usize> {
        self.ids.binary_search_by(|known| (**known).cmp(id)).ok()
    }

    /// The topics that must exist before tasks are assigned.
    pub(super) fn required_topics(&self) -> Counts<Str> {
        let changelogs = self.subtopologies().iter().flat_map(|it| &it.state_changelog_topics);
        let names = self.readers.keys().cloned().chain(changelogs.map(|topic| own(&topic.name)));
        names.map(|name| (name, 1_usize)).collect()
    }
}

/// The topics that a subtopology reads.
pub(super) fn inputs(subtopology: &Subtopology) -> impl Iterator<Item = &StrBytes> {
    let repartitioned = subtopology.repartition_source_topics.iter().map(|topic| &topic.name);
    subtopology.source_topics.iter().chain(repartitioned)
}

/// The topics that the broker creates for a subtopology.
pub(super) fn internal_topics(subtopology: &Subtopology) -> impl Iterator<Item = &TopicInfo> {
    subtopology.repartition_source_topics.iter().chain(&subtopology.state_changelog_topics)
}

fn topics(subtopology: &Subtopology) -> impl Iterator<Item = &StrBytes> {
    let changelogs = subtopology.state_changelog_topics.iter().map(|topic| &topic.name);
    inputs(subtopology).chain(&subtopology.repartition_sink_topics).chain(changelogs)
}

/// Every topic that the topology in a request names.
pub fn requested_topics(topology: &request::Topology) -> BTreeSet<&str> {
    let topics = topology.subtopologies.iter().flat_map(|it| {
        let internal = it.repartition_source_topics.iter().chain(&it.state_changelog_topics);
        let named = it.source_topics.iter().chain(&it.repartition_sink_topics);
        named.chain(internal.map(|topic| &topic.name))
    });
    topics.map(|topic| topic.as_str()).collect()
}

/// Rejects Kafka's internal topics and illegal names.
pub fn check_topic_names(
    topics: &BTreeSet<&str>,
    is_illegal: fn(&str) -> bool,
) -> Result<(), Rejection> {
    let matching = |is_bad: fn(&str) -> bool| {
        let names = topics.iter().filter(|name| is_bad(name)).take(10);
        let names: Vec<_> = names.map(|name| format!("{name:.255}")).collect();
        (!names.is_empty()).then(|| names.join(","))
    };
    if let Some(names) = matching(is_internal) {
        return Err(invalid(format!(
            "Use of Kafka internal topics {names} in a Kafka Streams topology is prohibited."
        )));
    }
    match matching(is_illegal) {
        Some(names) => Err(invalid(format!("Topic names {names} are not valid topic names."))),
        None => Ok(()),
    }
}

fn invalid(message: impl Into<String>) -> Rejection {
    Rejection::new(ResponseError::StreamsInvalidTopology, message)
}

fn encoded_bytes(value: &StreamsGroupTopologyValue) -> usize {
    value.to_bytes().map_or(usize::MAX, |bytes| bytes.len())
}

fn check_subtopology(subtopology: &Subtopology) -> Result<(), Rejection> {
    let id = subtopology.subtopology_id.as_str();
    if id.len() > MAX_ID_BYTES {
        return Err(invalid(format!("A subtopology id can have at most {MAX_ID_BYTES} bytes.")));
    }
    if let Some(topic) = subtopology.state_changelog_topics.iter().find(|it| it.partitions != 0) {
        return Err(invalid(format!(
            "Changelog topic {} must have an undefined partition count, but it is set to {}.",
            topic.name.as_str(),
            topic.partitions
        )));
    }
    let mut repartitioned = subtopology.repartition_source_topics.iter();
    if let Some(topic) = repartitioned.find(|it| !(0..=MAX_TASKS).contains(&it.partitions)) {
        return Err(invalid(format!(
            "Repartition topic {} cannot have {} partitions. The maximum is {MAX_TASKS}.",
            topic.name.as_str(),
            topic.partitions
        )));
    }
    let fit = |indexes: &[i16], count: usize| {
        indexes.iter().all(|index| usize::try_from(*index).is_ok_and(|index| index < count))
    };
    let is_valid = subtopology.copartition_groups.iter().all(|group| {
        fit(&group.source_topics, subtopology.source_topics.len())
            && fit(&group.repartition_source_topics, subtopology.repartition_source_topics.len())
    });
    if is_valid {
        return Ok(());
    }
    Err(invalid(format!("A copartition group of subtopology {id} refers to an unknown topic.")))
}

/// The copy shares no buffer with the request.
fn copy_subtopology(from: &request::Subtopology) -> Subtopology {
    let groups = from.copartition_groups.iter().map(|group| {
        CopartitionGroup::default()
            .with_source_topics(group.source_topics.clone())
            .with_repartition_source_topics(group.repartition_source_topics.clone())
    });
    let sinks = from.repartition_sink_topics.iter().map(|name| wire(name));
    let repartitioned = from.repartition_source_topics.iter().map(copy_topic);
    Subtopology::default()
        .with_subtopology_id(wire(&from.subtopology_id))
        .with_source_topics(from.source_topics.iter().map(|name| wire(name)).collect())
        .with_state_changelog_topics(from.state_changelog_topics.iter().map(copy_topic).collect())
        .with_repartition_sink_topics(sinks.collect())
        .with_repartition_source_topics(repartitioned.collect())
        .with_copartition_groups(groups.collect())
}

fn copy_topic(from: &request::TopicInfo) -> TopicInfo {
    let configs = from.topic_configs.iter().map(|config| {
        TopicConfig::default().with_key(wire(&config.key)).with_value(wire(&config.value))
    });
    TopicInfo::default()
        .with_name(wire(&from.name))
        .with_partitions(from.partitions)
        .with_replication_factor(from.replication_factor)
        .with_topic_configs(configs.collect())
}
