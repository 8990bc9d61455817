//! Starts, pauses and stops the tasks of this worker's share, and reports their statuses.

use std::sync::Arc;

use futures::future::BoxFuture;
use ottla_connect_api::{
    ConnectorKind, Error, KnownTopics, LossChanges, LossStore, Losses, PinStore, Result, RunState,
    TaskId, TopicChanges,
};
use tokio::{sync::Notify, task::JoinSet};

use super::{
    codec::Entry,
    configs::{Connector, TaskSet},
    losses, pins,
    publisher::publish,
    shared::Shared,
    state::{Goal, State},
    statuses::{Key, Report, Subject},
};
use crate::task::{TaskHandle, TaskHost, TaskSpec};

pub(super) async fn run(shared: Arc<Shared>) {
    let mut changes = shared.state.subscribe();
    let mut holders = JoinSet::new();
    loop {
        let mut acquired = Vec::new();
        // No other loop waits for `held` to grow.
        shared.state.send_if_modified(|state| {
            acquired = state.acquire();
            false
        });
        for (id, goal) in acquired {
            let holder = Holder { shared: Arc::clone(&shared), id, goal, is_stale: Notify::new() };
            holders.spawn(Arc::new(holder).hold());
        }
        tokio::select! {
            _ = changes.changed() => {}
            Some(_) = holders.join_next() => {}
        }
    }
}

/// One task, for as long as its goal is unchanged.
struct Holder {
    shared: Arc<Shared>,
    id: TaskId,
    goal: Goal,
    /// Notified when the task is told to exit.
    is_stale: Notify,
}

impl Holder {
    async fn hold(self: Arc<Self>) {
        let Self { shared, id, .. } = &*self;
        let host: Arc<dyn TaskHost> = Arc::<Self>::clone(&self);
        let handle = shared.read(|state| self.spec(state)).map(|(spec, connector)| {
            let TaskSet { keys, signature, .. } = &connector.tasks;
            let preparer = shared.runtime.preparer();
            let is_trusted =
                preparer.trusts_tasks(&id.connector, &spec.stored, keys, signature.as_deref());
            shared.runtime.start_task(spec, is_trusted, host, Some(Arc::<Self>::clone(&self)))
        });
        let has_missed_start = self.goal.is_runnable && handle.is_none();
        while !has_missed_start && shared.read(|state| self.is_wanted(state)) {
            let is_paused = shared.read(|state| state.is_paused(id));
            let losses = shared.read(|state| state.statuses.losses(&id.connector));
            handle.iter().for_each(TaskHandle::show_losses);
            match &handle {
                Some(handle) => handle.set_paused(is_paused),
                None if is_paused => self.status(id, RunState::Paused, None),
                None => self.status(id, RunState::Unassigned, None),
            }
            let has_changed = |state: &State| {
                !self.is_wanted(state)
                    || state.is_paused(id) != is_paused
                    || state.statuses.losses(&id.connector) != losses
            };
            tokio::select! {
                () = shared.until(has_changed) => {}
                () = self.is_stale.notified() => break,
            }
        }
        if let Some(handle) = handle {
            handle.stop(shared.settings.task_shutdown_timeout).await;
        }
        let report = self.report(RunState::Unassigned, None);
        shared.state.send_modify(|state| state.release(id, &report));
    }

    fn is_wanted(&self, state: &State) -> bool {
        state.goal(&self.id).as_ref() == Some(&self.goal)
    }

    fn spec(&self, state: &State) -> Option<(TaskSpec, Arc<Connector>)> {
        let connector = state.configs.connector_of(&self.id)?;
        let keys = connector.tasks.keys.get(self.id.task as usize)?;
        (self.goal.is_runnable && self.is_wanted(state)).then(|| {
            let spec = TaskSpec {
                id: self.id.clone(),
                stored: connector.config.clone(),
                keys: keys.clone(),
                is_paused: state.is_paused(&self.id),
            };
            (spec, Arc::clone(connector))
        })
    }

    fn report(&self, state: RunState, trace: Option<String>) -> Report {
        let status = self.shared.status(state, trace);
        Report { status, member: self.goal.member.clone(), stamp: self.goal.stamp }
    }
}

impl LossStore for Holder {
    fn losses(&self) -> Losses {
        self.shared.read(|state| {
            let mut losses = Losses::clone(&state.statuses.losses(&self.id.connector));
            let connector = state.configs.connectors.get(&self.id.connector);
            let count = connector.map_or(0, |it| it.tasks.keys.len());
            // Task 0 shows the losses of tasks that no longer exist.
            losses.values_mut().filter(|it| it.task as usize >= count).for_each(|it| it.task = 0);
            losses
        })
    }

    fn store<'a>(&'a self, changes: &'a LossChanges) -> BoxFuture<'a, Result<()>> {
        Box::pin(async {
            let now_ms = self.shared.clock.wall_ms();
            let apply = |losses: &mut Losses| changes.apply(losses, self.id.task, now_ms);
            losses::update(&self.shared, &self.id.connector, apply).await.map_err(Error::retriable)
        })
    }

    fn known_topics(&self) -> BoxFuture<'_, Result<KnownTopics>> {
        Box::pin(async {
            self.shared.refresh_statuses().await.map_err(Error::retriable)?;
            Ok(self.shared.read(|state| state.statuses.inputs(&self.id.connector)))
        })
    }

    fn store_topics<'a>(&'a self, changes: &'a TopicChanges) -> BoxFuture<'a, Result<()>> {
        let entries = Vec::from_iter(changes.iter().map(|(topic, known)| {
            let key = Key::Input { connector: self.id.connector.clone(), topic: topic.clone() };
            known.as_ref().map_or_else(|| Entry::tombstone(&key), |known| Entry::new(&key, known))
        }));
        Box::pin(async { publish(&self.shared, entries).await.map_err(Error::retriable) })
    }
}

impl TaskHost for Holder {
    fn status(&self, id: &TaskId, state: RunState, trace: Option<String>) {
        let report = self.report(state, trace);
        self.shared.state.send_modify(|state| state.report(Subject::Task(id.clone()), report));
    }

    fn topic_used(&self, id: &TaskId, topic: &str) {
        self.shared.state.send_if_modified(|state| {
            let is_new = !state.statuses.has_topic(&id.connector, topic)
                && state.configs.connector_of(id).is_some();
            if is_new {
                let key = Key::Topic { connector: id.connector.clone(), topic: topic.to_owned() };
                state.outbox.insert(key.clone(), Entry::new(&key, id));
            }
            is_new
        });
    }

    fn other_source(&self, id: &TaskId, topic: &str) -> Option<String> {
        let is_source = |connector: &Connector| {
            let class = connector.config.properties.get("connector.class");
            let kind = class.and_then(|class| self.shared.catalog.connector(class.trim()));
            matches!(kind, Some(ConnectorKind::Source(_)))
        };
        self.shared.read(|state| {
            let mut others = state.configs.connectors.iter().filter(|it| *it.0 != id.connector);
            let found =
                others.find(|(name, it)| state.statuses.has_topic(name, topic) && is_source(it));
            found.map(|(name, _)| name.clone())
        })
    }

    fn pin_store(&self) -> Arc<dyn PinStore> {
        let (shared, connector) = (Arc::clone(&self.shared), self.id.connector.clone());
        Arc::new(pins::Store { shared, connector })
    }

    fn is_current<'a>(&'a self, _id: &'a TaskId) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async {
            let shared = &self.shared;
            let (configs, ()) = tokio::join!(shared.refresh_configs(), shared.confirm_membership());
            configs.map_err(Error::retriable)?;
            let is_current = shared.read(|state| self.is_wanted(state));
            if !is_current {
                // The goal could return before `hold` sees that it changed.
                self.is_stale.notify_one();
            }
            Ok(is_current)
        })
    }
}
