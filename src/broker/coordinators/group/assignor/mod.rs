//! The server-side assignors of consumer groups (KIP-848): `uniform` and `range`.
//!
//! Both are pure functions. Each partition of a subscribed topic goes to exactly one subscriber,
//! and the same input gives the same output.

mod range;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::TopicId;

/// A member's partitions, by topic. The assignors return no empty set.
pub(crate) type Assignment = BTreeMap<TopicId, BTreeSet<i32>>;

/// What an assignor knows about a member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemberSpec<'a> {
    pub(super) id: &'a str,
    pub(super) instance_id: Option<&'a str>,
    /// The subscribed topics. Those without a partition count are ignored.
    pub(super) topics: &'a BTreeSet<TopicId>,
    /// The previous target assignment. It may name partitions that no longer exist.
    pub(super) current: &'a Assignment,
}

/// An assignment strategy, as named by `group.remote.assignor`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Assignor {
    /// Balances the number of partitions per member and moves as few as it can.
    Uniform,
    /// Gives each subscriber a contiguous range of each topic.
    Range,
}

impl Assignor {
    pub(super) fn from_name(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range].into_iter().find(|assignor| assignor.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Returns the target assignment of each member, in the order of `members`.
    pub(super) fn assign(
        self,
        members: &[MemberSpec<'_>],
        partition_counts: &BTreeMap<TopicId, i32>,
    ) -> Vec<Assignment> {
        match self {
            Self::Uniform => uniform::assign(members, partition_counts),
            Self::Range => range::assign(members, partition_counts),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection, prelude::*};

    use super::*;

    #[derive(Debug, Clone, Default)]
    struct Member {
        id: String,
        instance_id: Option<String>,
        topics: BTreeSet<TopicId>,
        current: Assignment,
    }

    #[derive(Debug, Clone)]
    struct Group {
        members: Vec<Member>,
        counts: BTreeMap<TopicId, i32>,
    }

    fn topic(number: usize) -> TopicId {
        TopicId(uuid::Uuid::from_u128(100 + number as u128))
    }

    fn member(id: usize, topics: impl IntoIterator<Item = usize>) -> Member {
        let topics = topics.into_iter().map(topic).collect();
        Member { id: format!("m{id:04}"), topics, ..Member::default() }
    }

    fn partitions(assignment: &Assignment) -> BTreeSet<(TopicId, i32)> {
        assignment
            .iter()
            .flat_map(|(topic, set)| set.iter().map(|index| (*topic, *index)))
            .collect()
    }

    impl Group {
        fn new(counts: &[i32], members: impl IntoIterator<Item = Member>) -> Self {
            let counts = counts.iter().enumerate().map(|(i, count)| (topic(i), *count)).collect();
            Self { members: members.into_iter().collect(), counts }
        }

        /// Assigns, checks that the result is valid and returns how many partitions members lost.
        fn assign(&mut self, assignor: Assignor) -> usize {
            let specs = self.members.iter().map(|member| MemberSpec {
                id: &member.id,
                instance_id: member.instance_id.as_deref(),
                topics: &member.topics,
                current: &member.current,
            });
            let assignments = assignor.assign(&specs.collect::<Vec<_>>(), &self.counts);
            let (mut assigned, mut revoked) = (BTreeSet::new(), 0);
            for (member, assignment) in self.members.iter_mut().zip(assignments) {
                assert!(
                    assignment.iter().all(|(t, set)| member.topics.contains(t) && !set.is_empty())
                );
                let new = partitions(&assignment);
                revoked += partitions(&member.current).difference(&new).count();
                assert!(new.into_iter().all(|partition| assigned.insert(partition)), "two owners");
                member.current = assignment;
            }
            let subscribed = self
                .counts
                .iter()
                .filter(|(t, _)| self.members.iter().any(|m| m.topics.contains(t)));
            let expected = subscribed.flat_map(|(topic, count)| (0..*count).map(|i| (*topic, i)));
            assert_eq!(assigned, expected.collect());
            revoked
        }

        fn loads(&self) -> Vec<usize> {
            self.members.iter().map(|m| m.current.values().map(BTreeSet::len).sum()).collect()
        }

        fn assert_balanced(&self) {
            let loads = || self.members.iter().zip(self.loads());
            for topic in self.counts.keys() {
                let most =
                    loads().filter(|(m, _)| m.current.contains_key(topic)).map(|m| m.1).max();
                let least = loads().filter(|(m, _)| m.topics.contains(topic)).map(|m| m.1).min();
                assert!(most <= least.map(|least| least + 1), "{most:?} and {least:?}");
            }
        }
    }

    /// Members with any subscriptions and any previous assignment, valid or not.
    fn any_group() -> impl Strategy<Value = Group> {
        let current = collection::btree_map(
            (0..6usize).prop_map(topic),
            collection::btree_set(-1..14, 0..8),
            0..4,
        );
        let members = collection::vec((collection::vec(0..6usize, 0..5), current), 0..8);
        (collection::vec(0..12, 5), members).prop_map(|(counts, members)| {
            let members = members.into_iter().enumerate();
            Group::new(
                &counts,
                members.map(|(i, (of, current))| Member { current, ..member(i, of) }),
            )
        })
    }

    proptest! {
        #[test]
        fn uniform_is_balanced_and_stable(mut group in any_group()) {
            group.assign(Assignor::Uniform);
            group.assert_balanced();
            group.members.reverse();
            prop_assert_eq!(group.assign(Assignor::Uniform), 0);
        }

        #[test]
        fn uniform_moves_the_minimum_for_equal_subscriptions(
            size in 1..8usize,
            owners in collection::vec(0..8usize, 30),
        ) {
            let mut group = Group::new(&[10, 10, 10], (0..size).map(|i| member(i, 0..3)));
            for (index, owner) in owners.into_iter().enumerate() {
                if let Some(owner) = group.members.get_mut(owner) {
                    owner.current.entry(topic(index / 10)).or_default().insert(index as i32 % 10);
                }
            }
            // The best balanced assignment gives the larger quotas to the members that own the most.
            let mut loads = group.loads();
            loads.sort_unstable_by(|a, b| b.cmp(a));
            let quota = |rank: usize| 30 / size + usize::from(rank < 30 % size);
            let excess = loads.iter().enumerate().map(|(rank, load)| load.saturating_sub(quota(rank)));
            prop_assert_eq!(group.assign(Assignor::Uniform), excess.sum::<usize>());
            group.assert_balanced();
        }

        #[test]
        fn range_gives_even_contiguous_ranges(mut group in any_group()) {
            group.assign(Assignor::Range);
            for (topic, count) in &group.counts {
                let subscribers = group.members.iter().filter(|member| member.topics.contains(topic));
                let ranges: Vec<_> =
                    subscribers.map(|m| m.current.get(topic).cloned().unwrap_or_default()).collect();
                let Some(first) = ranges.first() else { continue };
                prop_assert!(ranges.iter().flatten().copied().eq(0..*count));
                prop_assert!(ranges.iter().all(|range| first.len() - range.len() <= 1));
            }
        }
    }

    #[test]
    fn one_of_a_thousand_members_joins_or_leaves_and_only_its_partitions_move() {
        let subscriptions: [fn(usize) -> Vec<usize>; 3] = [
            |_| (0..10).collect(),
            |i| if i % 2 == 0 { (0..10).collect() } else { (0..5).collect() },
            |i| vec![i % 10, (i / 10) % 10, (i / 100) % 10],
        ];
        for (case, topics) in subscriptions.into_iter().enumerate() {
            let mut group = Group::new(&[500; 10], (0..1000).map(|i| member(i, topics(i))));
            group.assign(Assignor::Uniform);
            group.assert_balanced();

            group.members.push(member(1000, topics(123)));
            let revoked = group.assign(Assignor::Uniform);
            group.assert_balanced();
            assert_eq!(revoked, group.loads()[1000], "case {case}");

            group.members.remove(456);
            assert_eq!(group.assign(Assignor::Uniform), 0, "case {case}");
            group.assert_balanced();
        }
    }

    #[test]
    fn range_co_partitions_and_follows_instance_ids() {
        let of_instance =
            |id, instance: &str| Member { instance_id: Some(instance.into()), ..member(id, 0..2) };
        let mut group =
            Group::new(&[7, 7], [member(0, 0..2), of_instance(1, "b"), of_instance(2, "a")]);
        group.assign(Assignor::Range);
        for (member, expected) in group.members.iter().zip([5..7, 3..5, 0..3]) {
            assert_eq!(member.current[&topic(0)], expected.collect());
            assert_eq!(member.current[&topic(0)], member.current[&topic(1)]);
        }
        group.members[1].id = "restarted".into();
        assert_eq!(group.assign(Assignor::Range), 0);
    }

    #[test]
    fn assignors_have_kafkas_names() {
        assert_eq!(Assignor::from_name("uniform"), Some(Assignor::Uniform));
        assert_eq!(Assignor::from_name("range"), Some(Assignor::Range));
        assert_eq!(Assignor::from_name("sticky"), None);
    }
}
