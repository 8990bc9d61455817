//! The state machine of the config topic. It has no I/O.
//!
//! The leader turns a [`Command`] into records with [`Configs::decide`], and every worker applies
//! them. The state depends only on each key's last record, so compaction cannot change it, and
//! every prefix of a command's records is a valid state.
//!
//! Revisions, epochs and restarts are *stamps*: the position in the topic at which the leader
//! decided the change. Stamps only rise, even if a connector is deleted and created again.

use std::{collections::BTreeMap, sync::Arc};

use ottla_connect_api::{RawConfig, StoredConfig, TargetState, TaskId};
use serde::{Deserialize, Serialize};

use super::{
    HerderError,
    assignor::Tasks,
    codec::{DecodeError, Entry},
};

/// Below the default `max.message.bytes`.
const MAX_RECORD_BYTES: usize = 900 << 10;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Key {
    Connector(String),
    TaskCount(String),
    /// Never deleted. It keeps the end of the topic, and so the next stamp, through compaction.
    Leader,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Connector {
    pub config: StoredConfig,
    /// The stamp of `config`.
    pub revision: i64,
    /// The stamp of the last change of `config` or `target`, or of the last restart.
    pub stamp: i64,
    pub target: TargetState,
    pub tasks: TaskSet,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TaskSet {
    /// The stamp of this set.
    pub epoch: i64,
    /// The revision that the set was computed from.
    pub revision: Option<i64>,
    /// The keys that each task adds to the connector's config.
    pub keys: Vec<RawConfig>,
    /// Covers `keys` and the config. A leader of release 0.2.0, or one without a key, writes none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
    /// The stamp of each task's last restart.
    pub restarts: BTreeMap<u32, i64>,
}

/// KIP-618's task count record: all producers of the sets before `epoch` are fenced. It outlives
/// its connector, because a zombie task can too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct TaskCount {
    epoch: i64,
    /// How many transactional producers the set of `epoch` has.
    producers: u32,
}

impl Connector {
    pub(super) fn task_ids<'a>(&self, name: &'a str) -> impl Iterator<Item = TaskId> + use<'a> {
        (0..).take(self.tasks.keys.len()).map(|task| TaskId { connector: name.to_owned(), task })
    }

    /// A running task restarts when this changes.
    pub(super) fn task_stamp(&self, task: u32) -> i64 {
        self.tasks.restarts.get(&task).copied().unwrap_or(self.tasks.epoch)
    }

    /// Whether the tasks were computed from the current config.
    pub(super) fn has_current_tasks(&self) -> bool {
        self.tasks.revision == Some(self.revision)
    }
}

/// What a write requires of the existing connector.
#[derive(Debug, Clone, Copy)]
pub(super) enum Expect {
    Absent,
    Any,
    Revision(i64),
}

#[derive(Debug, Clone)]
pub(super) enum Command {
    /// The first write of each leader.
    Lead {
        worker_id: String,
    },
    /// `initial` applies only if the connector is new.
    Put {
        name: String,
        config: StoredConfig,
        expect: Expect,
        initial: TargetState,
    },
    Delete {
        name: String,
    },
    SetTarget {
        name: String,
        target: TargetState,
    },
    Restart {
        name: String,
        connector: bool,
        tasks: Vec<u32>,
    },
    /// Has no effect if the connector has changed since `stamp`. A new signature alone restarts no
    /// task.
    SetTasks {
        name: String,
        stamp: i64,
        keys: Vec<RawConfig>,
        signature: Option<String>,
    },
    /// Lets the set of `epoch` start. Has no effect if another set has replaced it.
    Fenced {
        name: String,
        epoch: i64,
        producers: u32,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Configs {
    /// The offset after the last record.
    pub position: i64,
    pub connectors: BTreeMap<String, Arc<Connector>>,
    task_counts: BTreeMap<String, TaskCount>,
    /// The first record that could not be read. The topic is never written after one.
    pub unreadable: Option<(i64, DecodeError)>,
}

impl Configs {
    pub(super) fn connector(&self, name: &str) -> Result<&Arc<Connector>, HerderError> {
        self.connectors.get(name).ok_or_else(|| HerderError::UnknownConnector(name.to_owned()))
    }

    /// The connector of a task that exists.
    pub(super) fn connector_of(&self, id: &TaskId) -> Option<&Arc<Connector>> {
        let connector = self.connectors.get(&id.connector)?;
        ((id.task as usize) < connector.tasks.keys.len()).then_some(connector)
    }

    pub(super) fn tasks(&self) -> Tasks {
        self.connectors.iter().flat_map(|(name, connector)| connector.task_ids(name)).collect()
    }

    /// How many producers of earlier sets to fence, if the current set still needs that step.
    pub(super) fn pending_fence(&self, name: &str) -> Option<u32> {
        let tasks = &self.connectors.get(name)?.tasks;
        let count = self.task_counts.get(name);
        let producers = count.map_or(0, |count| count.producers);
        let is_done = count.is_some_and(|count| count.epoch == tasks.epoch);
        (!is_done && (producers > 0 || !tasks.keys.is_empty())).then_some(producers)
    }

    /// Whether the connector's tasks may start, possibly paused.
    pub(super) fn is_runnable(&self, name: &str) -> bool {
        self.connectors.get(name).is_some_and(|connector| connector.has_current_tasks())
            && self.pending_fence(name).is_none()
    }

    pub(super) fn apply(&mut self, offset: i64, entry: &Entry) {
        self.position = offset + 1;
        let applied = entry.key().and_then(|key| {
            match key {
                Key::Connector(name) => {
                    set(&mut self.connectors, name, entry.value()?.map(Arc::new));
                }
                Key::TaskCount(name) => set(&mut self.task_counts, name, entry.value()?),
                Key::Leader => {}
            }
            Ok(())
        });
        if let Err(error) = applied {
            self.unreadable.get_or_insert((offset, error));
        }
    }

    /// The records that carry out `command`. The state must include every committed record.
    pub(super) fn decide(&self, command: &Command) -> Result<Vec<Entry>, HerderError> {
        let now = self.position;
        let no_tasks = TaskSet { epoch: now, ..TaskSet::default() };
        match command {
            Command::Lead { worker_id } => Ok(vec![Entry::new(&Key::Leader, worker_id)]),
            Command::Put { name, config, expect, initial } => {
                match (self.connectors.get(name), expect) {
                    (Some(_), Expect::Absent) => Err(HerderError::AlreadyExists(name.clone())),
                    (Some(old), Expect::Revision(revision)) if old.revision != *revision => {
                        Err(HerderError::Conflict(name.clone()))
                    }
                    (None, Expect::Absent | Expect::Any) => {
                        let (config, target, tasks) = (config.clone(), *initial, no_tasks);
                        store(name, &Connector { config, revision: now, stamp: now, target, tasks })
                    }
                    _ => self.change(name, |connector| {
                        connector.stamp = now;
                        if connector.config != *config {
                            (connector.config, connector.revision) = (config.clone(), now);
                        }
                    }),
                }
            }
            Command::Delete { name } => {
                self.connector(name)?;
                let mut entries = vec![Entry::tombstone(&Key::Connector(name.clone()))];
                if self.task_counts.get(name).is_some_and(|count| count.producers == 0) {
                    entries.push(Entry::tombstone(&Key::TaskCount(name.clone())));
                }
                Ok(entries)
            }
            Command::SetTarget { name, target } => self.change(name, |connector| {
                if connector.target != *target {
                    (connector.target, connector.stamp) = (*target, now);
                    if *target == TargetState::Stopped {
                        connector.tasks = no_tasks;
                    }
                }
            }),
            Command::Restart { name, connector: restarts_connector, tasks } => {
                let count = self.connector(name)?.tasks.keys.len();
                if let Some(&task) = tasks.iter().find(|task| **task as usize >= count) {
                    return Err(HerderError::UnknownTask(TaskId { connector: name.clone(), task }));
                }
                self.change(name, |connector| {
                    if *restarts_connector {
                        connector.stamp = now;
                    }
                    connector.tasks.restarts.extend(tasks.iter().map(|task| (*task, now)));
                })
            }
            Command::SetTasks { name, stamp, keys, signature } => self.change(name, |connector| {
                if connector.stamp != *stamp {
                    return;
                }
                if !connector.has_current_tasks() || connector.tasks.keys != *keys {
                    let revision = Some(connector.revision);
                    connector.tasks = TaskSet { revision, keys: keys.clone(), ..no_tasks };
                }
                connector.tasks.signature.clone_from(signature);
            }),
            Command::Fenced { name, epoch, producers } => {
                if self.connector(name)?.tasks.epoch != *epoch {
                    return Ok(Vec::new());
                }
                let count = TaskCount { epoch: *epoch, producers: *producers };
                Ok(vec![Entry::new(&Key::TaskCount(name.clone()), &count)])
            }
        }
    }

    fn change(
        &self,
        name: &str,
        change: impl FnOnce(&mut Connector),
    ) -> Result<Vec<Entry>, HerderError> {
        let old = self.connector(name)?;
        let mut new = Connector::clone(old);
        change(&mut new);
        if new == **old { Ok(Vec::new()) } else { store(name, &new) }
    }
}

fn store(name: &str, connector: &Connector) -> Result<Vec<Entry>, HerderError> {
    let entry = Entry::new(&Key::Connector(name.to_owned()), connector);
    if entry.value.as_ref().is_some_and(|value| value.len() > MAX_RECORD_BYTES) {
        return Err(HerderError::TooLarge(name.to_owned()));
    }
    Ok(vec![entry])
}

fn set<V>(map: &mut BTreeMap<String, V>, name: String, value: Option<V>) {
    match value {
        Some(value) => map.insert(name, value),
        None => map.remove(&name),
    };
}
