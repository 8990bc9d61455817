//! Everything that one worker knows, and the decisions that follow from it. It has no I/O.

use std::{collections::BTreeMap, time::Duration};

use ottla_connect_api::{TargetState, TaskId};

use super::{
    HerderError, Settings,
    assignor::{Plan, Round, Share, Subscription, Tasks},
    codec::Entry,
    configs::Configs,
    statuses::{Key, Report, Statuses, Subject},
};

#[derive(Debug, Default)]
pub(super) struct State {
    pub configs: Configs,
    pub statuses: Statuses,
    /// The last plan, which is kept when the worker loses the group.
    pub plan: Plan,
    /// This worker's id in `plan`, or `None` if the coordinator may have removed it.
    pub member: Option<String>,
    /// The tasks that this worker runs or is stopping.
    pub held: Tasks,
    /// This worker's current reports. Each is written again if a stale one follows it.
    pub reports: BTreeMap<Subject, Report>,
    /// Records of the status topic that are written once.
    pub outbox: BTreeMap<Key, Entry>,
    /// Why the last attempt to join the group failed.
    pub join_error: Option<String>,
    pub is_stopping: bool,
}

/// What a worker must do with a task. Any change stops the task first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Goal {
    pub member: String,
    pub stamp: i64,
    /// If not, the worker holds the task without starting it.
    pub is_runnable: bool,
}

impl State {
    pub(super) fn share(&self) -> Option<&Share> {
        self.plan.shares.get(self.member.as_ref()?)
    }

    /// This worker's member id, if it is the leader.
    pub(super) fn leadership(&self) -> Option<&String> {
        self.member.as_ref().filter(|member| **member == self.plan.leader && !self.is_stopping)
    }

    pub(super) fn leader_url(&self) -> Option<&String> {
        self.member.as_ref()?;
        Some(&self.plan.shares.get(&self.plan.leader)?.url)
    }

    pub(super) fn check_leader(&self) -> Result<(), HerderError> {
        match self.leader_url() {
            _ if self.leadership().is_some() => Ok(()),
            Some(url) if !self.is_stopping => {
                Err(HerderError::NotLeader { leader_url: url.clone() })
            }
            _ => Err(HerderError::Rebalancing),
        }
    }

    /// `None` if the task must not be on this worker.
    pub(super) fn goal(&self, id: &TaskId) -> Option<Goal> {
        if self.is_stopping || !self.share()?.tasks.contains(id) {
            return None;
        }
        Some(Goal {
            member: self.member.clone()?,
            stamp: self.configs.connector_of(id)?.task_stamp(id.task),
            is_runnable: self.configs.is_runnable(&id.connector),
        })
    }

    pub(super) fn is_paused(&self, id: &TaskId) -> bool {
        self.configs.connector_of(id).is_some_and(|it| it.target == TargetState::Paused)
    }

    /// Adds the tasks that must start to `held`, and returns them. Doing both in one step keeps a
    /// subscription from omitting a task that is about to start.
    pub(super) fn acquire(&mut self) -> Vec<(TaskId, Goal)> {
        let missing = self.share().into_iter().flat_map(|share| share.tasks.difference(&self.held));
        let acquired: Vec<_> =
            missing.filter_map(|id| Some((id.clone(), self.goal(id)?))).collect();
        self.held.extend(acquired.iter().map(|(id, _)| id.clone()));
        acquired
    }

    pub(super) fn subscription(&self, settings: &Settings, attempt: u64) -> Subscription {
        let assigned = self.share().into_iter().flat_map(|share| &share.tasks);
        Subscription {
            worker_id: settings.worker_id.clone(),
            url: settings.url.clone(),
            generation: self.plan.generation,
            claimed: assigned.chain(&self.held).cloned().collect(),
            attempt,
        }
    }

    /// Whether this worker must start a rebalance. `age` is the time since it received the plan.
    pub(super) fn needs_rebalance(&self, age: Duration) -> bool {
        let Some(share) = self.share() else { return true };
        let has_stopped_revoked =
            !share.revoked.is_empty() && share.revoked.is_disjoint(&self.held);
        let has_other_tasks = self.configs.position > self.plan.config_position
            && !self.plan.covers(&self.configs.tasks());
        let frees_reserved = self.leadership().is_some()
            && (self.plan.expiry().is_some_and(|expiry| expiry <= age)
                || self.plan.reserved().any(|id| self.statuses.is_released(id)));
        has_stopped_revoked || has_other_tasks || frees_reserved
    }

    /// Computes the next plan, as the leader. `age` is the time since it received the last one.
    pub(super) fn assign(
        &self,
        settings: &Settings,
        (leader, generation): (&str, i32),
        members: &BTreeMap<String, Subscription>,
        age: Duration,
    ) -> Plan {
        let tasks = self.configs.tasks();
        let released = tasks.iter().filter(|id| self.statuses.is_released(id)).cloned().collect();
        let round = Round {
            generation,
            leader,
            config_position: self.configs.position,
            members,
            tasks: &tasks,
            released: &released,
            previous: Some((&self.plan, age)),
            delay: settings.rebalance_delay,
        };
        round.assign()
    }

    pub(super) fn report(&mut self, subject: Subject, report: Report) {
        self.outbox.remove(&Key::Status(subject.clone()));
        self.reports.insert(subject, report);
    }

    /// Ends this worker's hold on a stopped task, with a last report.
    pub(super) fn release(&mut self, id: &TaskId, report: &Report) {
        let subject = Subject::Task(id.clone());
        self.held.remove(id);
        self.reports.remove(&subject);
        let key = Key::Status(subject);
        self.outbox.insert(key.clone(), Entry::new(&key, report));
    }

    /// The records that the status topic lacks.
    pub(super) fn unpublished(&self) -> impl Iterator<Item = (Key, Entry)> {
        let reports = self.reports.iter().filter(|(subject, report)| {
            self.member.as_ref() == Some(&report.member)
                && self.statuses.latest(subject) != Some(report)
        });
        let reports = reports.map(|(subject, report)| {
            let key = Key::Status(subject.clone());
            (key.clone(), Entry::new(&key, report))
        });
        self.outbox.iter().map(|(key, entry)| (key.clone(), entry.clone())).chain(reports)
    }
}
