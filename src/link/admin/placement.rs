//! Decides whether each topic of a new link is created, adopted by a failback, or in conflict with a
//! local topic. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::{
    base::{Offset, TopicId},
    link::{
        LinkId, Links, LocalTopic, MirrorState, MirrorTopic, NewMirror, Phase,
        admin::{Problem, TopicOrigin},
    },
    service::ServiceName,
};

use super::topic_problem;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Placement {
    Create,
    /// An earlier run of the same command created or adopted it.
    Mirrored,
    /// `common_ends` has, for each local partition, the offset below which it equals the source's.
    Adopt {
        topic: TopicId,
        common_ends: Vec<Offset>,
    },
    Conflict(Problem),
}

/// The local cluster's side of the decision.
pub(super) struct Local<'a, F> {
    pub(super) cluster_id: &'a str,
    pub(super) links: &'a Links,
    /// The link, if an earlier run of the same command created it.
    pub(super) link: Option<LinkId>,
    pub(super) topic: F,
}

/// The promoted topics of this cluster.
pub(super) fn origins(links: &Links) -> Vec<TopicOrigin> {
    let origin = |topic: &MirrorTopic| {
        let ends = topic.partitions.iter().map(|partition| match partition.phase {
            Phase::Writable { copied_end, .. } => Some(copied_end.0),
            _ => None,
        });
        Some(TopicOrigin {
            copied_ends: ends.collect::<Option<_>>()?,
            name: topic.name.to_string(),
            topic_id: topic.id.to_string(),
            source_cluster_id: topic.source_cluster_id.clone(),
            source_name: topic.source_name.to_string(),
            source_topic_id: topic.source_id.to_string(),
        })
    };
    links.mirrors.values().filter_map(|topic| origin(topic)).collect()
}

impl<F: Fn(&str) -> Option<LocalTopic>> Local<'_, F> {
    /// One placement for each mirror. A mirror that reuses a local topic gets that topic's name.
    /// `origins` are the source's, in a failback.
    pub(super) fn place(
        &self,
        mirrors: &mut [NewMirror],
        origins: Option<&[TopicOrigin]>,
    ) -> Vec<Placement> {
        let own = self.link.into_iter().flat_map(|link| self.links.mirrors_of(link));
        let own: BTreeMap<_, _> = own.map(|topic| (&*topic.source_name, topic)).collect();
        let by_name = origins.into_iter().flatten().map(|origin| (&*origin.name, origin));
        let by_name: BTreeMap<_, _> = by_name.collect();
        let mut adopted = BTreeSet::new();
        let place = |mirror: &mut NewMirror| {
            if let Some(topic) = own.get(&*mirror.source_name) {
                mirror.name = topic.name.to_string();
                return Placement::Mirrored;
            }
            let origin = by_name.get(&*mirror.source_name);
            if let Some((origin, local)) =
                origin.and_then(|it| Some((it, self.original(mirror, it)?)))
            {
                mirror.name.clone_from(&origin.source_name);
                let is_first = adopted.insert(local.id);
                return self.adopt(mirror, origin, &local, is_first);
            }
            match (self.topic)(&mirror.name) {
                None => Placement::Create,
                Some(local) => {
                    Placement::Conflict(self.name_taken(mirror, &local, origins.is_some()))
                }
            }
        };
        mirrors.iter_mut().map(place).collect()
    }

    /// The local topic that the source topic was copied from, unless either was re-created since.
    fn original(&self, mirror: &NewMirror, origin: &TopicOrigin) -> Option<LocalTopic> {
        (self.topic)(&origin.source_name).filter(|local| {
            origin.source_cluster_id == self.cluster_id
                && origin.source_topic_id == local.id.to_string()
                && origin.topic_id == mirror.source_id.to_string()
                && origin.copied_ends.iter().all(|end| *end >= 0)
        })
    }

    fn adopt(
        &self,
        mirror: &NewMirror,
        origin: &TopicOrigin,
        local: &LocalTopic,
        is_first: bool,
    ) -> Placement {
        let conflict = |message: String| Placement::Conflict(topic_problem(&mirror.name, message));
        let partitions = local.leaders.len();
        if let Some(link) = self.mirroring_link(local) {
            return conflict(format!("is a mirror of link {link}; promote it, or exclude it"));
        }
        if !is_first {
            let message = "the source has several copies of it; select one with --exclude-topics";
            return conflict(message.to_owned());
        }
        if usize::try_from(mirror.partitions).is_ok_and(|at_source| at_source < partitions) {
            return conflict(format!(
                "has {partitions} partitions here but {} at the source; add partitions at the source",
                mirror.partitions
            ));
        }
        // The source copied nothing of a partition that it added after its promotion.
        let ends = origin.copied_ends.iter().copied().chain(std::iter::repeat(0));
        Placement::Adopt {
            topic: local.id,
            common_ends: ends.take(partitions).map(Offset).collect(),
        }
    }

    fn name_taken(&self, mirror: &NewMirror, local: &LocalTopic, is_failback: bool) -> Problem {
        let message = if mirror.name == ServiceName::Registry.state_topic() {
            "already exists, because this cluster's Schema Registry is in use; pass --no-schemas, \
             and copy the schemas with `ottla schema export` and `ottla schema import`"
                .to_owned()
        } else if let Some(link) = self.mirroring_link(local) {
            format!("already exists as a mirror of link {link}; use --prefix or --exclude-topics")
        } else if is_failback {
            "already exists, and the source's topic is not a promoted copy of it; promote or fail \
             over the source's link first, or delete the local topic, or use --exclude-topics"
                .to_owned()
        } else {
            "already exists in this cluster; use --prefix or --exclude-topics, or --failback if the \
             source once mirrored it"
                .to_owned()
        };
        topic_problem(&mirror.name, message)
    }

    /// The name of the link that keeps a local topic read-only.
    fn mirroring_link(&self, local: &LocalTopic) -> Option<&str> {
        let topic = self.links.mirrors.get(&local.id)?;
        let link = self.links.links.get(&topic.link)?;
        (topic.state != MirrorState::Promoted).then_some(&*link.spec.name)
    }
}

/// The number of local offsets beyond the common ones, and a description of their ranges.
pub(super) fn divergent_tail(common_ends: &[Offset], local_ends: &[i64]) -> (u64, String) {
    let ends = common_ends.iter().zip(local_ends).enumerate();
    let tails: Vec<_> = ends.filter(|(_, (common, end))| **end > common.0).collect();
    let offsets = tails.iter().map(|(_, (common, end))| end.abs_diff(common.0));
    let ranges = tails
        .iter()
        .map(|(index, (common, end))| format!("{common} to {} in partition {index}", *end - 1));
    (offsets.fold(0, u64::saturating_add), super::some_of(&ranges.collect::<Vec<_>>()))
}

#[cfg(test)]
mod tests {
    use ottla_core::base::LeaderEpoch;

    use super::*;
    use crate::admin::tests::fixtures::*;

    /// Places the source topic `name`, which has two partitions and the ID 1. The local topics
    /// `orders` and `_schemas` have two partitions and the ID 101.
    fn place(
        name: &str,
        links: &Links,
        link: Option<LinkId>,
        origins: Option<&[TopicOrigin]>,
    ) -> (String, Placement) {
        let topic = |name: &str| {
            let leaders = vec![(None, LeaderEpoch(0)); 2];
            let local = LocalTopic { id: topic_id(101), leaders, configs: BTreeMap::new() };
            ["orders", "_schemas"].contains(&name).then_some(local)
        };
        let mut mirrors = [NewMirror {
            name: name.to_owned(),
            source_name: name.to_owned(),
            source_id: topic_id(1),
            partitions: 2,
            configs: BTreeMap::new(),
        }];
        let mut placements =
            Local { cluster_id: "source", links, link, topic }.place(&mut mirrors, origins);
        (mirrors[0].name.clone(), placements.remove(0))
    }

    fn conflict((_, placement): (String, Placement)) -> String {
        let Placement::Conflict(problem) = placement else { panic!("{placement:?}") };
        problem.message
    }

    #[test]
    fn an_existing_topic_is_a_conflict_unless_the_same_link_mirrors_it() {
        let none = Links::default();
        assert_eq!(place("users", &none, None, None).1, Placement::Create);
        assert!(conflict(place("orders", &none, None, None)).contains("--failback"));
        assert!(conflict(place("_schemas", &none, None, None)).contains("--no-schemas"));
        let links = links([mirror(101, "orders", 2)]);
        assert!(conflict(place("orders", &links, None, None)).contains("mirror of link dr"));
        assert_eq!(place("orders", &links, Some(LINK), None).1, Placement::Mirrored);
    }

    #[test]
    fn a_failback_maps_a_prefixed_name_back() {
        let copy = MirrorTopic { name: "dr.orders".into(), ..mirror(1, "orders", 1) };
        let origins = origins(&links([promoted(copy, 7), mirror(2, "unpromoted", 1)]));
        assert_eq!(origins.len(), 1);
        let adopt =
            Placement::Adopt { topic: topic_id(101), common_ends: vec![Offset(7), Offset(0)] };
        let placed = place("dr.orders", &Links::default(), None, Some(&origins));
        assert_eq!(placed, ("orders".to_owned(), adopt));
    }

    #[test]
    fn a_failback_adopts_only_the_topic_that_the_source_copied() {
        let changes: [fn(&mut TopicOrigin); 4] = [
            |origin| origin.source_cluster_id = "third".to_owned(),
            |origin| origin.source_topic_id = topic_id(102).to_string(),
            |origin| origin.topic_id = topic_id(2).to_string(),
            |origin| origin.copied_ends[0] = -1,
        ];
        for change in changes {
            let mut origins = origins(&links([promoted(mirror(1, "orders", 2), 7)]));
            change(&mut origins[0]);
            let message = conflict(place("orders", &Links::default(), None, Some(&origins)));
            assert!(message.contains("not a promoted copy"), "{message}");
        }
    }

    #[test]
    fn only_offsets_beyond_the_common_end_diverge() {
        let (offsets, ranges) = divergent_tail(&[Offset(7); 3], &[7, 10, 3]);
        assert_eq!((offsets, &*ranges), (3, "7 to 9 in partition 1"));
    }
}
