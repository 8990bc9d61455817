//! The `simple` assignor of share groups.
//!
//! It works on *pools*: all partitions if the members have equal subscriptions, and otherwise each
//! topic with its subscribers. Goals for each pool, in order:
//! 1. Every partition has the same number of members: the fewest that leave no member idle.
//! 2. The members' numbers of partitions differ by at most one.
//! 3. Members keep the partitions that they have.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ottla_core::base::TopicId;

use crate::group::assignor::Assignment;

pub(super) const NAME: &str = "simple";

/// What the assignor knows about a member.
#[derive(Debug, Clone, Copy)]
pub(super) struct Subscriber<'a> {
    pub(super) topics: &'a BTreeSet<TopicId>,
    /// The previous target assignment.
    pub(super) current: &'a Assignment,
}

type Partition = (TopicId, i32);

/// Returns the target of each member, in the order of `members`. `partitions` has only topics with
/// a subscriber, and no empty set.
pub(super) fn assign(members: &[Subscriber<'_>], partitions: &Assignment) -> Vec<Assignment> {
    let mut targets = vec![Assignment::new(); members.len()];
    let mut loads = vec![0; members.len()];
    let pools: Vec<Vec<_>> = if members.windows(2).all(|pair| pair[0].topics == pair[1].topics) {
        vec![partitions.iter().collect()]
    } else {
        partitions.iter().map(|topic| vec![topic]).collect()
    };
    for topics in pools {
        let Some((first, _)) = topics.first() else { continue };
        let subscribers = (0..members.len()).filter(|at| members[*at].topics.contains(*first));
        let mut subscribers: Vec<_> = subscribers.collect();
        // The members with the least from other pools are the first to get an extra partition.
        subscribers.sort_by_key(|at| loads[*at]);
        let current = subscribers.iter().map(|at| {
            let topics = topics.iter().filter_map(|(id, _)| members[*at].current.get_key_value(id));
            topics.flat_map(each).collect()
        });
        let shares = share_out(topics.iter().copied().flat_map(each), current.collect());
        for (at, share) in subscribers.into_iter().zip(shares) {
            loads[at] += share.len();
            for (topic, index) in share {
                targets[at].entry(topic).or_default().insert(index);
            }
        }
    }
    targets
}

fn each((topic, indexes): (&TopicId, &BTreeSet<i32>)) -> Vec<Partition> {
    indexes.iter().map(|index| (*topic, *index)).collect()
}

/// Assigns one pool. `current` has the partitions that each subscriber had.
fn share_out(
    partitions: impl Iterator<Item = Partition>,
    current: Vec<Vec<Partition>>,
) -> Vec<Vec<Partition>> {
    let mut vacancies: BTreeMap<Partition, usize> = partitions.map(|key| (key, 0)).collect();
    let mut shares = vec![vec![]; current.len()];
    if shares.is_empty() {
        return shares;
    }
    let sharing = shares.len().div_ceil(vacancies.len());
    vacancies.values_mut().for_each(|count| *count = sharing);
    let places = sharing * vacancies.len();
    let (quota, mut extras) = (places / shares.len(), places % shares.len());

    let mut occupy = |partition: &Partition| {
        vacancies.get_mut(partition).filter(|count| **count > 0).map(|count| *count -= 1).is_some()
    };
    let mut current: Vec<_> = current.into_iter().map(Vec::into_iter).collect();
    for (share, current) in shares.iter_mut().zip(&mut current) {
        share.extend(current.filter(&mut occupy).take(quota));
    }
    for (share, current) in shares.iter_mut().zip(&mut current) {
        if extras > 0
            && let Some(partition) = current.find(&mut occupy)
        {
            share.push(partition);
            extras -= 1;
        }
    }

    // Dealing in turns spreads each topic over the members. If partitions are shared, the quota is
    // 1, so a member below it cannot get a partition twice.
    let mut below: VecDeque<_> = (0..shares.len()).filter(|at| shares[*at].len() < quota).collect();
    for partition in vacancies.into_iter().flat_map(|(key, count)| std::iter::repeat_n(key, count))
    {
        let has_room = |share: &Vec<_>| share.len() == quota && !share.contains(&partition);
        let at = below.pop_front().or_else(|| shares.iter().position(has_room));
        let at = at.expect("more members are at their quota than share one partition");
        shares[at].push(partition);
        if shares[at].len() < quota {
            below.push_back(at);
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn topic(number: u128) -> TopicId {
        TopicId(Uuid::from_u128(number))
    }

    fn flat(assignment: &Assignment) -> BTreeSet<Partition> {
        assignment.iter().flat_map(each).collect()
    }

    /// Assigns `count` partitions of two topics to members that subscribe to both, and checks it.
    fn assign_equally(count: i32, current: &[Assignment]) -> Vec<Assignment> {
        let mut partitions = Assignment::new();
        for index in 0..count {
            partitions.entry(topic(u128::from(index % 2 == 0))).or_default().insert(index / 2);
        }
        let topics = &BTreeSet::from([topic(0), topic(1)]);
        let members: Vec<_> =
            current.iter().map(|current| Subscriber { topics, current }).collect();
        let targets = assign(&members, &partitions);
        let shares: Vec<_> = targets.iter().map(flat).collect();
        let all = flat(&partitions);
        for partition in &all {
            let holders = shares.iter().filter(|share| share.contains(partition)).count();
            assert_eq!(holders, members.len().div_ceil(all.len()), "{targets:?}");
        }
        let least = shares.iter().map(BTreeSet::len).min().unwrap();
        assert!(least > 0 && shares.iter().all(|it| it.len() <= least + 1 && it.is_subset(&all)));
        targets
    }

    #[test]
    fn partitions_are_shared_evenly_as_members_and_partitions_come_and_go() {
        for count in 1..10 {
            let mut targets = vec![];
            for _ in 0..20 {
                targets.push(Assignment::new());
                targets = assign_equally(count, &targets);
                assert_eq!(assign_equally(count, &targets), targets);
                assign_equally(count + 3, &targets);
                assign_equally((count - 2).max(1), &targets);
            }
            while targets.len() > 1 {
                targets.remove(targets.len() / 2);
                targets = assign_equally(count, &targets);
            }
        }
    }

    #[test]
    fn a_new_member_takes_only_its_share_from_the_others() {
        let mut before = assign_equally(12, &vec![Assignment::new(); 3]);
        before.push(Assignment::new());
        let after = assign_equally(12, &before);
        assert!((0..3).all(|at| flat(&after[at]).is_subset(&flat(&before[at]))));
    }

    #[test]
    fn with_different_subscriptions_every_subscriber_gets_a_part_of_each_topic() {
        let (one, both) = (BTreeSet::from([topic(0)]), BTreeSet::from([topic(0), topic(1)]));
        let current = &Assignment::new();
        let members = [&both, &both, &one].map(|topics| Subscriber { topics, current });
        let partitions = Assignment::from([(topic(0), [0, 1, 2].into()), (topic(1), [0].into())]);
        let shared = |index| Assignment::from([(topic(0), [index].into()), (topic(1), [0].into())]);
        let alone = Assignment::from([(topic(0), [2].into())]);
        assert_eq!(assign(&members, &partitions), [shared(0), shared(1), alone]);
    }
}
