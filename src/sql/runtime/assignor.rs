//! Assigns tasks to members: evenly within each stage, and otherwise where their state is.

use std::collections::BTreeSet;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::TaskId;

const VERSION: u8 = 1;

/// What a member reports when it joins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Claims {
    /// Its tasks in the previous generation.
    pub(super) owned: BTreeSet<TaskId>,
    /// The tasks whose state is on its disk.
    pub(super) stored: BTreeSet<TaskId>,
}

impl Claims {
    /// A subscription in version 0 of the consumer protocol, with the claims as its user data.
    pub(super) fn encode(&self, topics: &[&str]) -> Bytes {
        let mut out = vec![0, 0];
        out.put_u32(topics.len() as u32);
        for topic in topics {
            out.put_u16(topic.len() as u16);
            out.put_slice(topic.as_bytes());
        }
        let mut data = vec![VERSION];
        for tasks in [&self.owned, &self.stored] {
            data.put_u32(tasks.len() as u32);
            for task in tasks {
                data.put_u32(task.stage as u32);
                data.put_i32(task.partition);
            }
        }
        out.put_u32(data.len() as u32);
        out.put_slice(&data);
        out.into()
    }

    /// A later version may append fields.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        bytes.try_get_i16().ok()?;
        for _ in 0..bytes.try_get_u32().ok()? {
            let length = bytes.try_get_u16().ok()?;
            bytes = bytes.get(length.into()..)?;
        }
        let (_length, _version) = (bytes.try_get_i32().ok()?, bytes.try_get_u8().ok()?);
        let mut tasks = || -> Option<BTreeSet<TaskId>> {
            let count = bytes.try_get_u32().ok()?;
            let task = |_| {
                let stage = bytes.try_get_u32().ok()? as usize;
                Some(TaskId { stage, partition: bytes.try_get_i32().ok()? })
            };
            (0..count).map(task).collect()
        };
        Some(Self { owned: tasks()?, stored: tasks()? })
    }
}

/// Returns each member's tasks. `stages` has the partition count of each stage.
pub(super) fn assign(stages: &[i32], members: &[Claims]) -> Vec<Vec<TaskId>> {
    let mut assigned = vec![Vec::new(); members.len()];
    if members.is_empty() {
        return assigned;
    }
    for (stage, &partitions) in stages.iter().enumerate() {
        let mut free: Vec<_> =
            (0..partitions).map(|partition| TaskId { stage, partition }).collect();
        // The remainder goes to the members with the fewest tasks, and among them to its owners.
        let claimed =
            |tasks: &BTreeSet<TaskId>| free.iter().filter(|it| tasks.contains(it)).count();
        let mut order: Vec<usize> = (0..members.len()).collect();
        order.sort_by_cached_key(|&member| {
            let Claims { owned, stored } = &members[member];
            let is_over = |tasks| claimed(tasks) > free.len() / members.len();
            (assigned[member].len(), !is_over(owned), !is_over(stored))
        });
        let mut capacity = vec![free.len() / members.len(); members.len()];
        order[..free.len() % members.len()].iter().for_each(|&member| capacity[member] += 1);
        let preferences: [fn(&Claims, &TaskId) -> bool; 3] = [
            |claims, task| claims.owned.contains(task),
            |claims, task| claims.stored.contains(task),
            |_, _| true,
        ];
        for prefers in preferences {
            free.retain(|task| {
                let taker = (0..members.len())
                    .filter(|&member| capacity[member] > 0 && prefers(&members[member], task))
                    .max_by_key(|&member| capacity[member]);
                let Some(member) = taker else { return true };
                capacity[member] -= 1;
                assigned[member].push(*task);
                false
            });
        }
    }
    assigned.iter_mut().for_each(|tasks| tasks.sort_unstable());
    assigned
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn owners(assigned: &[Vec<TaskId>]) -> Vec<Claims> {
        let claims = |tasks: &Vec<TaskId>| Claims {
            owned: tasks.iter().copied().collect(),
            ..Claims::default()
        };
        assigned.iter().map(claims).collect()
    }

    #[test]
    fn the_bytes_of_a_subscription_are_stable() {
        let claims =
            Claims { stored: [TaskId { stage: 1, partition: 2 }].into(), owned: [].into() };
        let bytes = claims.encode(&["t"]);
        assert_eq!(
            bytes,
            &b"\0\0\0\0\0\x01\0\x01t\0\0\0\x11\x01\0\0\0\0\0\0\0\x01\0\0\0\x01\0\0\0\x02"[..]
        );
        assert_eq!(Claims::decode(&bytes), Some(claims));
        assert!((0..bytes.len()).all(|length| Claims::decode(&bytes[..length]).is_none()));
    }

    proptest! {
        #[test]
        fn assignments_are_complete_even_and_stable(
            stages in prop::collection::vec(1..12, 1..4), members in 1usize..5,
        ) {
            let first = assign(&stages, &vec![Claims::default(); members]);
            let all: BTreeSet<_> = first.iter().flatten().collect();
            let total = stages.iter().sum::<i32>() as usize;
            prop_assert_eq!((all.len(), first.iter().flatten().count()), (total, total));
            prop_assert!(first.iter().all(|tasks| tasks.len().abs_diff(first[0].len()) <= 1));
            prop_assert_eq!(&assign(&stages, &owners(&first)), &first);

            // After a restart, members have new IDs and only their disks.
            let restarted = owners(&first).into_iter().rev();
            let restarted: Vec<_> =
                restarted.map(|it| Claims { stored: it.owned, owned: [].into() }).collect();
            prop_assert!(assign(&stages, &restarted).iter().rev().eq(&first));

            let mut grown = owners(&first);
            grown.push(Claims::default());
            let second = assign(&stages[..1], &grown);
            for (old, new) in first.iter().zip(&second) {
                prop_assert!(new.iter().all(|task| old.contains(task)), "only the newcomer gains");
            }
        }
    }
}
