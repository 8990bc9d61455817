//! The leader's duties: task configs, zombie fencing, connector statuses and obsolete statuses.
//!
//! Differs from Kafka: a connector has no running instance, so all connectors are on the leader.
//! No worker calls another's REST API to submit task configs or to request fencing.

use std::{collections::BTreeSet, future::pending, sync::Arc, time::Duration};

use ottla_connect_api::{ConnectorKind, Error, RunState, TargetState};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    HerderError,
    codec::Entry,
    configs::{Command, Connector},
    losses,
    publisher::publish,
    shared::{Shared, backoff},
    state::State,
    statuses::{Report, Subject},
    writer::{hold_transactional_id, write},
};

/// The limit of a call that may reach a connector's external system or all of its producers.
const CONNECTOR_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_RETRY_WAIT: Duration = Duration::from_secs(30);

pub(super) async fn run(shared: Arc<Shared>) {
    loop {
        shared.until(|state| state.leadership().is_some()).await;
        let Some(member) = shared.read(|state| state.leadership().cloned()) else { continue };
        tokio::select! {
            biased;
            () = shared.until(|state| state.leadership() != Some(&member)) => {}
            () = hold_transactional_id(&shared) => {}
            () = manage_connectors(&shared, &member) => {}
            () = remove_obsolete_statuses(&shared) => {}
        }
        shared.state.send_modify(|state| {
            state.reports.retain(|subject, _| matches!(subject, Subject::Task(_)));
        });
    }
}

/// Runs one [`Manager`] for each connector, concurrently.
async fn manage_connectors(shared: &Arc<Shared>, member: &str) {
    let mut changes = shared.state.subscribe();
    let mut managers = JoinSet::new();
    let mut managed = BTreeSet::new();
    loop {
        shared.read(|state| {
            for (name, connector) in &state.configs.connectors {
                if !managed.contains(name) {
                    managed.insert(name.clone());
                    let (name, member) = (name.clone(), member.to_owned());
                    let (shared, connector) = (Arc::clone(shared), Arc::clone(connector));
                    managers.spawn(Manager { shared, member, name, connector }.run());
                }
            }
        });
        tokio::select! {
            _ = changes.changed() => {}
            Some(Ok(name)) = managers.join_next() => drop(managed.take(&name)),
        }
    }
}

/// Manages a connector until its stamp changes.
struct Manager {
    shared: Arc<Shared>,
    member: String,
    name: String,
    connector: Arc<Connector>,
}

impl Manager {
    /// Returns the connector's name.
    async fn run(self) -> String {
        tokio::select! {
            biased;
            () = self.shared.until(|state| !self.is_current(state)) => {}
            () = self.manage() => {}
            () = losses::count(&self.shared, &self.name) => {}
        }
        let subject = Subject::Connector(self.name.clone());
        self.shared.state.send_modify(|state| drop(state.reports.remove(&subject)));
        self.name
    }

    fn is_current(&self, state: &State) -> bool {
        let current = state.configs.connectors.get(&self.name);
        state.leadership() == Some(&self.member)
            && current.is_some_and(|current| current.stamp == self.connector.stamp)
    }

    async fn manage(&self) {
        let target = self.connector.target;
        let mut failures = 0;
        loop {
            let (state, result) = match target {
                TargetState::Started => (RunState::Running, self.configure_tasks().await),
                TargetState::Paused => (RunState::Paused, Ok(())),
                TargetState::Stopped => {
                    if failures == 0 {
                        self.report(RunState::Stopped, None);
                    }
                    (RunState::Stopped, fence(&self.shared, &self.name).await)
                }
            };
            let Err(error) = result else {
                failures = 0;
                self.report(state, None);
                sleep(self.shared.settings.task_config_interval).await;
                continue;
            };
            failures += 1;
            tracing::warn!(connector = self.name, %error, "cannot configure the connector's tasks");
            let is_permanent = matches!(
                error,
                HerderError::Connector(Error::Fatal(_) | Error::Data(_)) | HerderError::TooLarge(_)
            );
            let state = if target == TargetState::Started { RunState::Failed } else { state };
            self.report(state, Some(error.to_string()));
            if is_permanent {
                return pending().await;
            }
            sleep(backoff(failures, MAX_RETRY_WAIT)).await;
        }
    }

    async fn configure_tasks(&self) -> Result<(), HerderError> {
        let Self { shared, name, connector, .. } = self;
        let computed = shared.runtime.task_configs(name, &connector.config);
        let keys = call("computing the task configs", computed).await?;
        let signature = shared.runtime.preparer().sign_tasks(name, &connector.config, &keys);
        let is_stored = shared.read(|state| {
            let current = state.configs.connectors.get(name);
            current.is_some_and(|it| {
                it.has_current_tasks() && it.tasks.keys == keys && it.tasks.signature == signature
            })
        });
        if !is_stored {
            let command =
                Command::SetTasks { name: name.clone(), stamp: connector.stamp, keys, signature };
            write(shared, command, |_| ()).await?;
        }
        fence(shared, name).await
    }

    fn report(&self, state: RunState, trace: Option<String>) {
        let status = self.shared.status(state, trace);
        let report = Report { status, member: self.member.clone(), stamp: self.connector.stamp };
        self.shared.state.send_if_modified(|state| {
            let is_current = self.is_current(state);
            if is_current {
                state.report(Subject::Connector(self.name.clone()), report);
            }
            is_current
        });
    }
}

/// Fences the producers of a connector's earlier task sets, and lets the current set start.
pub(super) async fn fence(shared: &Arc<Shared>, name: &str) -> Result<(), HerderError> {
    let (connector, previous) = shared
        .read(|state| (state.configs.connector(name).cloned(), state.configs.pending_fence(name)));
    let (connector, Some(previous)) = (connector?, previous) else { return Ok(()) };
    let epoch = connector.tasks.epoch;
    wait_for_earlier_tasks(shared, name, epoch).await;
    if previous > 0 {
        // A deposed leader would fence the tasks that its successor has started.
        shared.confirm_membership().await;
        shared.read(State::check_leader)?;
        let fenced = shared.runtime.fence_tasks(name, &connector.config, previous);
        call("fencing the previous tasks", fenced).await?;
    }
    let class = connector.config.properties.get("connector.class");
    let producers = match class.and_then(|class| shared.catalog.connector(class.trim())) {
        // A sink cannot fence the producers of a former source with its name.
        Some(ConnectorKind::Sink(_)) => previous,
        _ => connector.tasks.keys.len().try_into().unwrap_or(u32::MAX),
    };
    write(shared, Command::Fenced { name: name.to_owned(), epoch, producers }, |_| ()).await
}

/// Gives the tasks of the sets before `epoch` time to commit and stop. Safety does not depend on it.
pub(super) async fn wait_for_earlier_tasks(shared: &Shared, name: &str, epoch: i64) {
    let stopped = async {
        let _ = shared.status_reader.read_to_end().await;
        shared.until(|state| !state.statuses.runs_tasks_before(name, epoch, &state.plan)).await;
    };
    let _ = timeout(shared.settings.task_shutdown_timeout + Duration::from_secs(1), stopped).await;
}

/// Calls the runtime for a connector, with a deadline.
pub(super) async fn call<T>(
    action: &str,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, HerderError> {
    let timed_out = |_| {
        Err(Error::retriable(format!(
            "timed out while {action}; check that the connector's system and the Kafka cluster \
             are available"
        )))
    };
    timeout(CONNECTOR_TIMEOUT, call).await.unwrap_or_else(timed_out).map_err(HerderError::Connector)
}

async fn remove_obsolete_statuses(shared: &Shared) {
    let obsolete = |state: &State| state.statuses.obsolete(&state.configs, &state.plan);
    loop {
        shared.until(|state| !obsolete(state).is_empty()).await;
        let removed = async {
            shared.refresh_configs().await?;
            publish(shared, shared.read(obsolete).iter().map(Entry::tombstone).collect()).await
        };
        if let Err(error) = removed.await {
            tracing::warn!(%error, "cannot remove the statuses of deleted connectors and tasks");
        }
        sleep(Duration::from_secs(1)).await;
    }
}
