//! The state of the status topic: statuses, active topics, losses, pinned columns and the IDs of
//! connectors' topics. It has no I/O.
//!
//! Every worker writes this topic, so a stale write can follow a current one. Each report names the
//! group member that wrote it, and only the report of the member that the plan names is shown.
//! Generations are not compared, because they restart when an empty group expires.

use std::{collections::BTreeMap, sync::Arc};

use ottla_connect_api::{
    KnownTopic, KnownTopics, Loss, Losses, Pin, Pins, RunState, Status, TargetState, TaskId,
};
use serde::{Deserialize, Serialize};

use super::{
    assignor::{Plan, Share},
    codec::{DecodeError, Entry},
    configs::{Configs, Connector},
};

/// How many members' reports are kept for one subject.
const MAX_REPORTS: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Subject {
    Connector(String),
    Task(TaskId),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Key {
    Status(Subject),
    Topic { connector: String, topic: String },
    Loss { connector: String, id: String },
    Input { connector: String, topic: String },
    Pin { connector: String, table: String },
    Approval { connector: String, table: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    pub status: Status,
    /// The writer's member id.
    pub member: String,
    /// The stamp of the connector or the task that the report describes.
    pub stamp: i64,
}

type ByConnector<T> = BTreeMap<String, Arc<BTreeMap<String, T>>>;

#[derive(Debug, Default)]
pub(super) struct Statuses {
    /// In the order of the topic, with one report for each member.
    reports: BTreeMap<Subject, Vec<Report>>,
    topics: ByConnector<()>,
    /// Like its offsets, they remain when a connector is deleted.
    losses: ByConnector<Loss>,
    inputs: ByConnector<KnownTopic>,
    /// They outlast both the connector and its offsets.
    pins: ByConnector<Pin>,
    /// The digest of each pin whose proposal a user has approved.
    approvals: ByConnector<String>,
}

impl Statuses {
    pub(super) fn apply(&mut self, entry: &Entry) -> Result<(), DecodeError> {
        match entry.key()? {
            Key::Status(subject) => match entry.value::<Report>()? {
                Some(report) => {
                    let reports = self.reports.entry(subject).or_default();
                    reports.retain(|old| old.member != report.member);
                    if reports.len() == MAX_REPORTS {
                        reports.remove(0);
                    }
                    reports.push(report);
                }
                None => drop(self.reports.remove(&subject)),
            },
            Key::Topic { connector, topic } => {
                set(&mut self.topics, connector, topic, entry.value.as_ref().map(drop));
            }
            Key::Input { connector, topic } => {
                set(&mut self.inputs, connector, topic, entry.value()?);
            }
            Key::Loss { connector, id } => set(&mut self.losses, connector, id, entry.value()?),
            Key::Pin { connector, table } => set(&mut self.pins, connector, table, entry.value()?),
            Key::Approval { connector, table } => {
                set(&mut self.approvals, connector, table, entry.value()?);
            }
        }
        Ok(())
    }

    pub(super) fn pins(&self, connector: &str) -> Pins {
        let mut pins = self.pins.get(connector).map(|it| Pins::clone(it)).unwrap_or_default();
        for (table, digest) in self.approvals.get(connector).into_iter().flat_map(|it| it.iter()) {
            pins.entry(table.clone()).and_modify(|pin| pin.is_approved = pin.digest() == *digest);
        }
        pins
    }

    pub(super) fn losses(&self, connector: &str) -> Arc<Losses> {
        self.losses.get(connector).cloned().unwrap_or_default()
    }

    pub(super) fn inputs(&self, connector: &str) -> KnownTopics {
        self.inputs.get(connector).map(|it| KnownTopics::clone(it)).unwrap_or_default()
    }

    /// The keys of the connector's known topics that `selects`.
    pub(super) fn known_topic_keys(
        &self,
        connector: &str,
        selects: fn(&KnownTopic) -> bool,
    ) -> impl Iterator<Item = Key> {
        let topics = self.inputs(connector).into_iter().filter(move |(_, known)| selects(known));
        topics.map(move |(topic, _)| Key::Input { connector: connector.to_owned(), topic })
    }

    /// The keys of the topics that a sink reads.
    pub(super) fn input_keys(&self, connector: &str) -> impl Iterator<Item = Key> {
        self.known_topic_keys(connector, |known| !known.is_output)
    }

    /// The report that compaction keeps.
    pub(super) fn latest(&self, subject: &Subject) -> Option<&Report> {
        self.reports.get(subject)?.last()
    }

    pub(super) fn topics(&self, connector: &str) -> impl Iterator<Item = &String> {
        self.topics.get(connector).into_iter().flat_map(|topics| topics.keys())
    }

    pub(super) fn has_topic(&self, connector: &str, topic: &str) -> bool {
        self.topics.get(connector).is_some_and(|topics| topics.contains_key(topic))
    }

    /// Whether the task's last worker reported that it has stopped the task.
    pub(super) fn is_released(&self, id: &TaskId) -> bool {
        let latest = self.latest(&Subject::Task(id.clone()));
        latest.is_some_and(|report| report.status.state == RunState::Unassigned)
    }

    /// Whether a live worker still runs a task of a set before `epoch`.
    pub(super) fn runs_tasks_before(&self, connector: &str, epoch: i64, plan: &Plan) -> bool {
        let task = |task| Subject::Task(TaskId { connector: connector.to_owned(), task });
        let mut reports = self.reports.range(task(0)..=task(u32::MAX)).flat_map(|(_, all)| all);
        reports.any(|report| report.stamp < epoch && is_running(report, plan))
    }

    pub(super) fn connector_status(
        &self,
        name: &str,
        connector: &Connector,
        plan: &Plan,
    ) -> Status {
        let subject = Subject::Connector(name.to_owned());
        let leader = plan.shares.get_key_value(&plan.leader);
        self.status(&subject, leader, connector.revision, connector.stamp)
    }

    pub(super) fn task_status(&self, id: &TaskId, connector: &Connector, plan: &Plan) -> Status {
        let (subject, stamp) = (Subject::Task(id.clone()), connector.task_stamp(id.task));
        let mut status = self.status(&subject, plan.owner(id), connector.tasks.epoch, stamp);
        if connector.target == TargetState::Started && !connector.has_current_tasks() {
            (status.state, status.trace) = (RunState::Unassigned, None);
        }
        status
    }

    /// A report before `since` describes another config. A later one before `stamp` is about to be
    /// replaced by a restart.
    fn status(
        &self,
        subject: &Subject,
        owner: Option<(&String, &Share)>,
        since: i64,
        stamp: i64,
    ) -> Status {
        let Some((member, share)) = owner else {
            let worker_id = self.latest(subject).map(|report| report.status.worker_id.clone());
            let worker_id = worker_id.unwrap_or_default();
            return Status { state: RunState::Unassigned, worker_id, trace: None };
        };
        let mut reports = self.reports.get(subject).into_iter().flatten();
        let state = match reports.find(|report| report.member == *member) {
            Some(report) if report.stamp >= stamp => return report.status.clone(),
            Some(report) if report.stamp >= since => RunState::Restarting,
            _ => RunState::Unassigned,
        };
        Status { state, worker_id: share.worker_id.clone(), trace: None }
    }

    /// The keys of connectors and tasks that no longer exist, and no longer run.
    pub(super) fn obsolete(&self, configs: &Configs, plan: &Plan) -> Vec<Key> {
        let exists = |subject: &Subject| match subject {
            Subject::Connector(name) => configs.connectors.contains_key(name),
            Subject::Task(id) => configs.connector_of(id).is_some(),
        };
        let reports = self.reports.iter().filter(|(subject, reports)| {
            let is_task = matches!(subject, Subject::Task(_));
            !(exists(subject) || is_task && reports.iter().any(|report| is_running(report, plan)))
        });
        let deleted = self.topics.keys().filter(|name| !configs.connectors.contains_key(*name));
        let topics = deleted.flat_map(|name| self.topic_keys(name));
        let deleted = self.inputs.keys().filter(|name| !configs.connectors.contains_key(*name));
        let topics = topics.chain(deleted.flat_map(|name| self.input_keys(name)));
        reports.map(|(subject, _)| Key::Status(subject.clone())).chain(topics).collect()
    }

    pub(super) fn topic_keys(&self, connector: &str) -> impl Iterator<Item = Key> {
        self.topics(connector)
            .map(move |topic| Key::Topic { connector: connector.to_owned(), topic: topic.clone() })
    }
}

fn set<T: Clone>(all: &mut ByConnector<T>, connector: String, key: String, value: Option<T>) {
    let mut own = all.remove(&connector).unwrap_or_default();
    match value {
        Some(value) => Arc::make_mut(&mut own).insert(key, value),
        None => Arc::make_mut(&mut own).remove(&key),
    };
    all.extend((!own.is_empty()).then_some((connector, own)));
}

fn is_running(report: &Report, plan: &Plan) -> bool {
    matches!(report.status.state, RunState::Running | RunState::Paused)
        && plan.shares.contains_key(&report.member)
}
