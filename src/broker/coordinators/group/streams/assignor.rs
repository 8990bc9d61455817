//! The sticky task assignor.
//!
//! Goals, in order:
//! 1. A process has at most one copy of a task.
//! 2. The members' numbers of active tasks differ by at most one.
//! 3. A task stays with its member, or else moves to a member that has its state.
//! 4. Each stateful task has its standbys, as far as there are processes, on lightly loaded members.
//!
//! Like Kafka 4.4's, it does not use racks or client tags. It may choose other members than Kafka's.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::state::{Held, Role, Task, TaskOffsets, Tasks};

/// What the assignor knows of a member.
pub(super) struct MemberSpec<'a> {
    pub(super) process: &'a str,
    pub(super) current: &'a Held,
    /// How much of each task's state is on the member's disk.
    pub(super) offsets: Option<&'a TaskOffsets>,
}

/// Returns the target of each member. `tasks` is ordered, and tells which are stateful.
pub(super) fn assign(
    members: &[MemberSpec<'_>],
    tasks: &[(Task, bool)],
    standby_replicas: usize,
) -> Vec<Tasks> {
    if members.is_empty() {
        return vec![];
    }
    let holders = holders(members, tasks);
    let mut placement = Placement::new(members, tasks);
    // In this order, a member that has too many tasks loses some of each subtopology.
    let mut by_partition: Vec<_> = (0..tasks.len()).collect();
    by_partition.sort_by_key(|task| tasks[*task].0.1);

    placement.set_total(tasks.len());
    for wanted in [&[Tie::Active][..], &[Tie::Standby, Tie::Disk]] {
        for task in by_partition.iter().copied() {
            let candidates = holders[task].iter().filter(|holder| wanted.contains(&holder.tie));
            placement.keep(task, Role::Active, 1, candidates.map(|it| it.member));
        }
    }
    (0..tasks.len()).for_each(|task| placement.fill(task, Role::Active, 1));

    let copies = 1 + standby_replicas.min(placement.process_count - 1);
    by_partition.retain(|task| tasks[*task].1);
    placement.set_total(tasks.len() + by_partition.len() * (copies - 1));
    for task in by_partition.iter().rev().copied() {
        placement.keep(task, Role::Standby, copies, holders[task].iter().map(|it| it.member));
    }
    for task in (0..tasks.len()).rev().filter(|task| tasks[*task].1) {
        placement.fill(task, Role::Standby, copies);
    }
    placement.targets
}

/// Why a member has a task's state. An earlier reason is a better one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tie {
    Active,
    Standby,
    Disk,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    tie: Tie,
    offset: Reverse<i64>,
    member: usize,
}

/// The members that have each task's state, the best first.
fn holders(members: &[MemberSpec<'_>], tasks: &[(Task, bool)]) -> Vec<Vec<Holder>> {
    let mut holders = vec![vec![]; tasks.len()];
    for (member, spec) in members.iter().enumerate() {
        let running = spec.current.keys().map(|(role, task)| match role {
            Role::Active => (Tie::Active, task),
            Role::Standby => (Tie::Standby, task),
        });
        let stored = spec.offsets.into_iter().flatten().map(|(task, _)| (Tie::Disk, task));
        for (tie, task) in running.chain(stored) {
            if let Ok(at) = tasks.binary_search_by(|(known, _)| known.cmp(task)) {
                let offset = spec.offsets.and_then(|offsets| offsets.get(task)).copied();
                holders[at].push(Holder { tie, offset: Reverse(offset.unwrap_or(0)), member });
            }
        }
    }
    holders.iter_mut().for_each(|of_task| of_task.sort_unstable());
    holders
}

/// The assignment so far. Members, processes and tasks are positions.
struct Placement<'a> {
    tasks: &'a [(Task, bool)],
    targets: Vec<Tasks>,
    /// Each member's process, and its rank among the members of that process.
    seats: Vec<(usize, usize)>,
    process_count: usize,
    /// The processes that have a copy of each task.
    copies: Vec<Vec<usize>>,
    /// Load, rank and member. The rank makes members of equal load alternate between processes.
    by_load: BTreeSet<(usize, usize, usize)>,
    /// The even share of a member, rounded down, and how many more members may exceed it by one.
    share: usize,
    spare: usize,
}

impl<'a> Placement<'a> {
    fn new(members: &[MemberSpec<'_>], tasks: &'a [(Task, bool)]) -> Self {
        let mut processes = BTreeMap::new();
        let seats = members.iter().map(|member| {
            let next = processes.len();
            let (process, size) = processes.entry(member.process).or_insert((next, 0));
            *size += 1;
            (*process, *size)
        });
        let seats: Vec<(usize, usize)> = seats.collect();
        Self {
            tasks,
            targets: vec![Tasks::new(); members.len()],
            by_load: seats.iter().enumerate().map(|(at, (_, rank))| (0, *rank, at)).collect(),
            seats,
            process_count: processes.len(),
            copies: vec![vec![]; tasks.len()],
            share: 0,
            spare: 0,
        }
    }

    /// Sets the number of copies that the members will have in total.
    fn set_total(&mut self, total: usize) {
        self.share = total / self.targets.len();
        let above = self.targets.iter().filter(|target| target.len() > self.share).count();
        self.spare = (total % self.targets.len()).saturating_sub(above);
    }

    /// Gives the task to candidates that have capacity, until it has `copies` copies.
    fn keep(
        &mut self,
        task: usize,
        role: Role,
        copies: usize,
        candidates: impl Iterator<Item = usize>,
    ) {
        for member in candidates {
            let load = self.targets[member].len();
            let has_capacity = load < self.share || (load == self.share && self.spare > 0);
            if self.copies[task].len() < copies && has_capacity && self.may_take(member, task) {
                self.add(member, task, role);
            }
        }
    }

    /// Gives the task to the least loaded members, until it has `copies` copies.
    fn fill(&mut self, task: usize, role: Role, copies: usize) {
        while self.copies[task].len() < copies {
            let mut members = self.by_load.iter().map(|(_, _, member)| *member);
            let Some(member) = members.find(|member| self.may_take(*member, task)) else { return };
            self.add(member, task, role);
        }
    }

    fn may_take(&self, member: usize, task: usize) -> bool {
        !self.copies[task].contains(&self.seats[member].0)
    }

    fn add(&mut self, member: usize, task: usize, role: Role) {
        let ((process, rank), load) = (self.seats[member], self.targets[member].len());
        if load == self.share {
            self.spare = self.spare.saturating_sub(1);
        }
        self.by_load.remove(&(load, rank, member));
        self.by_load.insert((load + 1, rank, member));
        self.copies[task].push(process);
        self.targets[member].insert((role, self.tasks[task].0.clone()));
    }
}
