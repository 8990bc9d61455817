//! Decides which source topics and groups a link copies, and under which names. No I/O.

use std::{collections::BTreeSet, sync::Arc};

use ottla_client::{ClusterView, GroupListing, TopicView, group_types::GroupType};
use ottla_core::{
    base::TopicId,
    link::{Filter, LinkSpec, MirrorTopic},
    security::Resource,
    service::ServiceName,
};

pub(super) const SCHEMAS_TOPIC: &str = ServiceName::Registry.state_topic();
const TOPIC_NAME_MAX_BYTES: usize = 249;

/// A source topic that the link selects.
#[derive(Debug, Clone)]
pub(super) struct Selected {
    pub(super) local_name: String,
    pub(super) source: Arc<TopicView>,
}

pub(super) fn select_topics(spec: &LinkSpec, view: &ClusterView) -> Vec<Selected> {
    // Other vendors' internal topics start with one underscore.
    let include = spec.topics.include.iter().filter(|pattern| pattern.starts_with('_'));
    let explicit = Filter { include: include.cloned().collect(), ..spec.topics.clone() };
    let local_name = |name: &str| {
        if spec.schemas_topic.as_deref() == Some(name) {
            return Some(SCHEMAS_TOPIC.to_owned());
        }
        let filter = if name.starts_with('_') { &explicit } else { &spec.topics };
        let local_name = filter.matches(name).then(|| format!("{}{name}", spec.prefix));
        local_name.filter(|local_name| local_name != SCHEMAS_TOPIC)
    };
    // Ottla's audit topic also starts with two underscores.
    let topics = view.topics.values().filter(|it| !it.internal && !it.name.starts_with("__"));
    let selected = topics.filter(|topic| !topic.partitions.is_empty()).filter_map(|topic| {
        Some(Selected { local_name: local_name(&topic.name)?, source: Arc::clone(topic) })
    });
    selected.collect()
}

impl Selected {
    /// Why the topic cannot be mirrored under its local name. `mirrors` has the local names of the
    /// link's mirrors.
    pub(super) fn name_fault(&self, spec: &LinkSpec, mirrors: &BTreeSet<&str>) -> Option<String> {
        let name = &*self.source.name;
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if !name.bytes().all(is_legal) || matches!(name, "" | "." | "..") {
            return Some("the name is not a valid topic name; exclude the topic".to_owned());
        }
        if self.local_name.len() > TOPIC_NAME_MAX_BYTES {
            return Some(format!(
                "with the link's prefix, the name exceeds {TOPIC_NAME_MAX_BYTES} characters; \
                 exclude the topic, and mirror it through a link with a shorter prefix"
            ));
        }
        // Each pass through a cycle of links adds a prefix to the name of an existing mirror.
        if spec.prefix.is_empty() || spec.topics.include.iter().any(|pattern| pattern == name) {
            return None;
        }
        let mut suffixes = (0..name.len()).map(|start| &name[start..]);
        let mirror = suffixes.find(|it| it.starts_with(&spec.prefix) && mirrors.contains(it))?;
        Some(format!(
            "the source topic seems to be a copy of the local mirror {mirror}, and mirroring it \
             could create a loop; exclude it, or add its full name to --topics"
        ))
    }
}

/// The state of a mirror's source topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Origin {
    Intact(Arc<TopicView>),
    /// The source reported an error for the topic, such as during an election.
    Unavailable,
    /// The message states the cause and the next step.
    Lost(&'static str),
}

pub(super) fn origin(mirror: &MirrorTopic, view: &ClusterView) -> Origin {
    let Some(topic) = view.topic(&mirror.source_name) else {
        if view.errors.get(&mirror.source_name).is_some_and(|error| {
            error.is_retriable() && *error != ottla_client::WireError::UnknownTopicOrPartition
        }) {
            return Origin::Unavailable;
        }
        return Origin::Lost(
            "the source topic was deleted, or the link's user lacks Describe on it; grant the \
             right, or delete the mirror or fail it over",
        );
    };
    let has_ids = topic.id != TopicId::NONE && mirror.source_id != TopicId::NONE;
    if (has_ids && topic.id != mirror.source_id) || topic.partitions.len() < mirror.partitions.len()
    {
        return Origin::Lost(
            "the source topic was deleted and created again; delete the mirror to copy the new \
             topic, or fail it over",
        );
    }
    Origin::Intact(Arc::clone(topic))
}

/// Whether the link may copy the offsets and ACLs of a group with this ID.
pub(super) fn selects_group(spec: &LinkSpec, group: &str) -> bool {
    spec.groups.matches(group) && ServiceName::user_of(Resource::group(group)).is_none()
}

/// Whether consumers use the group, with any protocol. Connect workers and schema registries
/// use groups only to coordinate. A group that only commits offsets has no protocol type.
pub(super) fn is_consumer_group(group: &GroupListing) -> bool {
    matches!(&*group.protocol_type, "" | "consumer")
        || matches!(GroupType::of(group), Some(GroupType::Share | GroupType::Streams))
}

pub(super) fn is_share_group(group: &GroupListing) -> bool {
    GroupType::of(group) == Some(GroupType::Share)
}

/// False also if the broker is too old to report states.
pub(super) fn is_empty_group(group: &GroupListing) -> bool {
    matches!(&*group.state, "Empty" | "Dead")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::tests::fixtures::{filter, group, mirror, topic_id, view};

    fn names(spec: &LinkSpec) -> Vec<String> {
        let view = view(&["orders", "_schemas", "_confluent-x", "__ottla_audit", "registry"], 1);
        let selected = select_topics(spec, &view);
        selected.iter().map(|it| format!("{}>{}", it.source.name, it.local_name)).collect()
    }

    #[test]
    fn underscore_topics_need_a_pattern_of_their_own() {
        let mut spec = LinkSpec { prefix: "dr.".to_owned(), ..LinkSpec::default() };
        assert_eq!(names(&spec), ["_schemas>_schemas", "orders>dr.orders", "registry>dr.registry"]);
        spec.topics = filter(&["_*"], &[]);
        assert_eq!(names(&spec), ["_confluent-x>dr._confluent-x", "_schemas>_schemas"]);
        spec.topics = filter(&["_*"], &["*"]);
        assert_eq!(names(&spec), ["_schemas>_schemas"]);
    }

    #[test]
    fn only_the_schemas_topic_becomes_the_local_one() {
        let topics = filter(&["_s*", "reg*"], &[]);
        let mut spec = LinkSpec { topics, schemas_topic: None, ..LinkSpec::default() };
        assert_eq!(names(&spec), ["registry>registry"]);
        spec.schemas_topic = Some("registry".to_owned());
        assert_eq!(names(&spec), ["registry>_schemas"]);
    }

    #[test]
    fn names_cannot_grow_without_bound() {
        let fault = |name: &str, include: &[&str]| {
            let topics = filter(include, &[]);
            let spec = LinkSpec { prefix: "b.".to_owned(), topics, ..LinkSpec::default() };
            select_topics(&spec, &view(&[name], 1))[0].name_fault(&spec, &["b.orders"].into())
        };
        assert_eq!(fault("a.orders", &["*"]), None);
        assert!(fault("a.b.orders", &["*"]).unwrap().contains("loop"));
        assert_eq!(fault("a.b.orders", &["a.b.orders"]), None);
        assert_eq!(fault(&"x".repeat(247), &["*"]), None);
        assert!(fault(&"x".repeat(248), &["*"]).unwrap().contains("exceeds"));
        assert!(fault("ü", &["*"]).unwrap().contains("not a valid"));
    }

    #[test]
    fn a_deleted_or_recreated_source_topic_is_lost() {
        let mut mirror = mirror("orders", 2);
        let is_lost = |mirror: &MirrorTopic, view| matches!(origin(mirror, &view), Origin::Lost(_));
        assert!(!is_lost(&mirror, view(&["orders"], 3)));
        assert!(is_lost(&mirror, view(&["orders"], 1)));
        assert!(is_lost(&mirror, view(&[], 1)));
        mirror.source_id = topic_id("other");
        assert!(is_lost(&mirror, view(&["orders"], 2)));
        mirror.source_id = TopicId::NONE;
        assert!(!is_lost(&mirror, view(&["orders"], 2)));
    }

    #[test]
    fn coordination_groups_are_not_copied() {
        let is_copied = |protocol_type: &str, kind: &str| {
            let (protocol_type, kind) = (protocol_type.to_owned(), kind.to_owned());
            is_consumer_group(&GroupListing { protocol_type, kind, ..group("g", "Empty") })
        };
        assert!(is_copied("", "classic") && is_copied("consumer", "Consumer"));
        assert!(is_copied("share", "Share") && is_copied("streams", "streams"));
        assert!(!is_copied("connect", "classic") && !is_copied("sr", ""));
        assert!(!selects_group(&LinkSpec::default(), "_ottla-registry"));
    }
}
