//! Sticky, incremental cooperative assignment of tasks to workers (KIP-415). It has no I/O.
//!
//! Invariants: a task that a member claims is assigned to no other member, so moving it takes two
//! rebalances; once nothing is being revoked, the members' task counts differ by at most one; no
//! more tasks are revoked than that balance requires.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_connect_api::TaskId;
use serde::{Deserialize, Serialize};

pub(super) type Tasks = BTreeSet<TaskId>;

/// What a worker sends when it joins the group.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Subscription {
    pub worker_id: String,
    pub url: String,
    /// The generation of the last plan that the worker received.
    pub generation: i32,
    /// The tasks that the worker runs, is stopping, or may start before it receives the next plan.
    pub claimed: Tasks,
    /// Differs in each request. The coordinator ignores a follower that rejoins unchanged.
    pub attempt: u64,
}

/// The assignment of one generation. Every member receives all of it, and can lead the next.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    pub generation: i32,
    /// The leader's member id.
    pub leader: String,
    /// How far the leader had read the config topic.
    pub config_position: i64,
    /// By member id.
    pub shares: BTreeMap<String, Share>,
    pub reservations: Vec<Reservation>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Share {
    pub worker_id: String,
    pub url: String,
    pub tasks: Tasks,
    /// The member stops these tasks, and then rejoins.
    pub revoked: Tasks,
}

/// The tasks of a worker that departed without stopping them. They wait for its return.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reservation {
    pub worker_id: String,
    pub tasks: Tasks,
    /// Counted from the receipt of the plan, because the workers' clocks may differ.
    pub remaining: Duration,
}

impl Plan {
    /// The member that `task` is assigned to.
    pub(super) fn owner(&self, task: &TaskId) -> Option<(&String, &Share)> {
        self.shares.iter().find(|(_, share)| share.tasks.contains(task))
    }

    /// Whether another rebalance is about to follow.
    pub(super) fn is_revoking(&self) -> bool {
        self.shares.values().any(|share| !share.revoked.is_empty())
    }

    pub(super) fn reserved(&self) -> impl Iterator<Item = &TaskId> {
        self.reservations.iter().flat_map(|reservation| &reservation.tasks)
    }

    /// Whether the plan accounts for exactly these tasks.
    pub(super) fn covers(&self, tasks: &Tasks) -> bool {
        let shares = self.shares.values().flat_map(|share| share.tasks.union(&share.revoked));
        shares.chain(self.reserved()).collect::<BTreeSet<_>>().into_iter().eq(tasks)
    }

    /// The time from the plan's receipt until its first reservation expires.
    pub(super) fn expiry(&self) -> Option<Duration> {
        self.reservations.iter().map(|reservation| reservation.remaining).min()
    }
}

/// The leader's input for one generation.
pub(super) struct Round<'a> {
    pub generation: i32,
    pub leader: &'a str,
    pub config_position: i64,
    /// By member id.
    pub members: &'a BTreeMap<String, Subscription>,
    pub tasks: &'a Tasks,
    /// The tasks whose last worker reported that it stopped them. They wait for no worker.
    pub released: &'a Tasks,
    /// The last plan that the leader received, and its age.
    pub previous: Option<(&'a Plan, Duration)>,
    /// `scheduled.rebalance.max.delay.ms`.
    pub delay: Duration,
}

/// A member's tasks before balancing.
#[derive(Default)]
struct Holdings {
    running: Tasks,
    /// Tasks that were this worker's, and that no member claims. They move without a revocation.
    inherited: Tasks,
    revoked: Tasks,
    quota: usize,
}

impl Holdings {
    fn len(&self) -> usize {
        self.running.len() + self.inherited.len()
    }
}

impl Round<'_> {
    pub(super) fn assign(&self) -> Plan {
        let mut free = self.tasks.clone();
        let mut holdings = self.honor_claims(&mut free);
        let reservations = self.inherit(&mut holdings, &mut free);

        let total = free.len() + holdings.values().map(Holdings::len).sum::<usize>();
        let mut fullest: Vec<_> = holdings.values_mut().collect();
        let members = fullest.len();
        // The larger quotas go to members that already fill them, preferably with running tasks.
        fullest.sort_by_key(|held| Reverse((held.len() > total / members, held.running.len())));
        for (rank, held) in fullest.into_iter().enumerate() {
            held.quota = total / members + usize::from(rank < total % members);
            while held.len() > held.quota {
                match take_most_common(&mut held.inherited) {
                    Some(task) => free.extend([task]),
                    None => held.revoked.extend(take_most_common(&mut held.running)),
                }
            }
            held.running.append(&mut held.inherited);
        }
        for task in free {
            let open = holdings.values_mut().filter(|held| held.len() < held.quota);
            let best = open.min_by_key(|held| (siblings(&held.running, &task), held.len()));
            if let Some(held) = best {
                held.running.insert(task);
            }
        }

        let shares = self.members.iter().zip(holdings.into_values()).map(|((id, member), held)| {
            let (worker_id, url) = (member.worker_id.clone(), member.url.clone());
            (id.clone(), Share { worker_id, url, tasks: held.running, revoked: held.revoked })
        });
        Plan {
            generation: self.generation,
            leader: self.leader.to_owned(),
            config_position: self.config_position,
            shares: shares.collect(),
            reservations,
        }
    }

    /// A worker that lost its session may rejoin while it is still stopping a task that has moved.
    /// Such a task is revoked from both members.
    fn honor_claims(&self, free: &mut Tasks) -> BTreeMap<&str, Holdings> {
        let claims =
            self.members.values().flat_map(|member| member.claimed.intersection(self.tasks));
        let contested: BTreeSet<_> = claims.filter(|task| !free.remove(task)).collect();
        let mut holdings = BTreeMap::new();
        for (id, member) in self.members {
            let claimed = member.claimed.intersection(self.tasks).cloned();
            let (revoked, running) = claimed.partition(|task| contested.contains(task));
            holdings.insert(id.as_str(), Holdings { running, revoked, ..Holdings::default() });
        }
        holdings
    }

    /// Distributes the unclaimed tasks of the previous plan, and returns those that must wait.
    fn inherit(
        &self,
        holdings: &mut BTreeMap<&str, Holdings>,
        free: &mut Tasks,
    ) -> Vec<Reservation> {
        let is_latest =
            |plan: &Plan| self.members.values().all(|m| m.generation <= plan.generation);
        let Some((previous, age)) = self.previous.filter(|(plan, _)| is_latest(plan)) else {
            return Vec::new();
        };
        let mut take = |tasks: &Tasks| -> Tasks {
            tasks.iter().filter(|task| free.remove(task)).cloned().collect()
        };
        let mut waiting = Vec::new();
        for old in &previous.reservations {
            let (worker_id, remaining) = (old.worker_id.clone(), old.remaining.saturating_sub(age));
            waiting.push(Reservation { worker_id, tasks: take(&old.tasks), remaining });
        }
        for (id, share) in &previous.shares {
            let (worker_id, tasks) = (share.worker_id.clone(), take(&share.tasks));
            match holdings.get_mut(id.as_str()) {
                Some(held) => held.inherited = tasks,
                None => waiting.push(Reservation { worker_id, tasks, remaining: self.delay }),
            }
        }
        waiting.retain(|reservation| !reservation.tasks.is_empty());

        // A returning worker gets its tasks back. Any other new worker counts as a replacement,
        // because a restarted container often has a new address.
        let mut newcomers: Vec<_> = self.members.iter().collect();
        newcomers.retain(|(id, _)| !previous.shares.contains_key(*id));
        for needs_same_id in [true, false] {
            newcomers.retain(|(id, member)| {
                let fits = |old: &Reservation| !needs_same_id || old.worker_id == member.worker_id;
                let found = waiting.iter().position(fits).zip(holdings.get_mut(id.as_str()));
                found.map(|(index, held)| held.inherited = waiting.remove(index).tasks).is_none()
            });
        }

        for reservation in &mut waiting {
            let has_expired = reservation.remaining.is_zero();
            free.extend(
                reservation
                    .tasks
                    .extract_if(.., |task| has_expired || self.released.contains(task)),
            );
        }
        waiting.retain(|reservation| !reservation.tasks.is_empty());
        waiting
    }
}

/// How many of `tasks` belong to the connector of `task`.
fn siblings(tasks: &Tasks, task: &TaskId) -> usize {
    let first = TaskId { connector: task.connector.clone(), task: 0 };
    tasks.range(first..).take_while(|other| other.connector == task.connector).count()
}

/// Removes a task of the connector that has the most, which spreads connectors over workers.
fn take_most_common(tasks: &mut Tasks) -> Option<TaskId> {
    let all: Vec<_> = tasks.iter().collect();
    let most = all.chunk_by(|a, b| a.connector == b.connector).max_by_key(|run| run.len())?;
    let task = TaskId::clone(most.last()?);
    tasks.take(&task)
}
