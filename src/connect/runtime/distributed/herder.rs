//! The operations that the REST API calls, and the start and the shutdown of the herder's loops.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use ottla_client::{Client, NewTopic};
use ottla_connect_api::{
    CHANGED_OFFSETS, Catalog, Environment, Error, LossChanges, Losses, Pins, Preparer, RawConfig,
    RunState, Status, StoredConfig, TargetState, TaskId, loss_id,
};
use ottla_service::topic_log::ensure_compacted;
use tokio::{
    sync::{Mutex, Notify, watch},
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{
    HerderError, Settings, StorageTopic,
    codec::Entry,
    configs::{Command, Configs, Expect},
    follower::Follower,
    group::Group,
    leader, losses, pins,
    publisher::{self, Publisher},
    shared::{STEP_TIMEOUT, Shared, within},
    state::State,
    statuses::{Key, Statuses},
    supervisor,
    writer::{Writer, write},
};
use crate::task::{OffsetEntry, Runtime, RuntimeSettings, TaskMetrics};

type Result<T> = std::result::Result<T, HerderError>;

/// How long a shutdown waits for the last statuses, and for a write to the config topic.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Health {
    /// The worker has not joined the group yet.
    Starting,
    Healthy,
    Unhealthy(String),
}

/// A connector, with its tasks in the order of their ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConnectorInfo {
    pub name: String,
    pub config: StoredConfig,
    /// Changes with `config`. See [`Herder::replace_if`].
    pub revision: i64,
    pub target: TargetState,
    pub status: Status,
    pub tasks: Vec<TaskInfo>,
    /// The topics that the connector has used since they were last reset.
    pub topics: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TaskInfo {
    pub id: TaskId,
    /// The connector's masked properties, overlaid with the task's keys.
    pub config: RawConfig,
    pub status: Status,
    /// The advertised URL of the worker that the task is assigned to.
    pub worker_url: Option<String>,
}

/// One worker's part in the cluster. Cheap to clone. Dropping the last clone aborts its tasks.
///
/// Reads work on every worker and include every completed write. Writes return
/// [`HerderError::NotLeader`] on a follower. The caller validates configs.
#[derive(Clone)]
pub(crate) struct Herder {
    pub(super) shared: Arc<Shared>,
    group: Arc<Group>,
    loops: Arc<Mutex<JoinSet<()>>>,
    /// The connectors whose offsets, config or target state are being changed.
    locked: watch::Sender<BTreeSet<String>>,
}

impl Herder {
    /// Creates and reads the internal topics, and joins the group in the background.
    pub(crate) async fn start(
        settings: Settings,
        client: Client,
        catalog: Arc<Catalog>,
        environment: Environment,
        preparer: Arc<dyn Preparer>,
    ) -> Result<Self> {
        let runtime_settings = RuntimeSettings {
            group_id: settings.group_id.clone(),
            offsets_topic: new_topic(&settings.offset_topic),
            offset_flush_interval: settings.offset_flush_interval,
            exactly_once: settings.exactly_once,
        };
        let clock = Arc::clone(&environment.clock);
        let runtime = Runtime::new(
            runtime_settings,
            client.clone(),
            Arc::clone(&catalog),
            environment,
            preparer,
        );
        let opened = async {
            create_topics(&settings, &client, &runtime).await?;
            tokio::try_join!(
                Follower::open::<Configs>(&client, &settings.config_topic.name),
                Follower::open::<Statuses>(&client, &settings.status_topic.name),
            )
        };
        let ((config_follower, config_reader, configs), (status_follower, status_reader, statuses)) =
            opened.await.map_err(HerderError::Storage)?;
        let shared = Arc::new(Shared {
            settings,
            client,
            catalog,
            clock,
            runtime,
            state: watch::Sender::new(State { configs, statuses, ..State::default() }),
            confirmed: watch::Sender::new(Instant::now()),
            heartbeat_now: Notify::new(),
            config_reader,
            status_reader,
            writer: Writer::default(),
            publisher: Publisher::default(),
        });
        shared.check_config_topic()?;

        let group = Arc::new(Group::new(Arc::clone(&shared)));
        let mut loops = JoinSet::new();
        loops.spawn(config_follower.run::<Configs>(Arc::clone(&shared)));
        loops.spawn(status_follower.run::<Statuses>(Arc::clone(&shared)));
        loops.spawn(Arc::clone(&group).run());
        loops.spawn(leader::run(Arc::clone(&shared)));
        loops.spawn(supervisor::run(Arc::clone(&shared)));
        loops.spawn(publisher::run(Arc::clone(&shared)));
        let (loops, locked) = (Arc::new(Mutex::new(loops)), watch::Sender::default());
        Ok(Self { shared, group, loops, locked })
    }

    /// Stops this worker's tasks and leaves the group. Other workers take the tasks immediately.
    pub(crate) async fn shutdown(&self) {
        let mut loops = self.loops.lock().await;
        if loops.is_empty() {
            return;
        }
        let shared = &self.shared;
        shared.state.send_modify(|state| state.is_stopping = true);
        let limit = shared.settings.task_shutdown_timeout + FLUSH_TIMEOUT;
        let _ = timeout(limit, shared.until(|state| state.held.is_empty())).await;
        let _ = timeout(FLUSH_TIMEOUT, shared.until(|state| state.outbox.is_empty())).await;
        // A transaction that stays open would block the next worker's start until it times out.
        let _paused = timeout(FLUSH_TIMEOUT, shared.writer.pause()).await;
        loops.shutdown().await;
        self.group.leave().await;
    }

    #[must_use]
    pub(crate) fn health(&self) -> Health {
        if let Err(error) = self.shared.check_config_topic() {
            return Health::Unhealthy(error.to_string());
        }
        self.shared.read(|state| match (&state.member, &state.join_error) {
            _ if state.is_stopping => Health::Unhealthy("the worker is shutting down".to_owned()),
            (Some(_), _) => Health::Healthy,
            (None, Some(error)) => Health::Unhealthy(error.clone()),
            (None, None) if state.plan.shares.is_empty() => Health::Starting,
            (None, None) => Health::Unhealthy("the worker is rejoining the group".to_owned()),
        })
    }

    #[cfg(test)]
    pub(super) fn leader_url(&self) -> Option<String> {
        self.shared.read(|state| state.leader_url().cloned())
    }

    /// The advertised URLs of the group's members.
    #[must_use]
    pub(crate) fn worker_urls(&self) -> Vec<String> {
        self.shared.read(|state| state.plan.shares.values().map(|it| it.url.clone()).collect())
    }

    /// Waits until a leader is known, and fails unless it is this worker.
    pub(crate) async fn require_leader(&self) -> Result<()> {
        let known = self.shared.until(|state| state.member.is_some() || state.is_stopping);
        let _ = timeout(STEP_TIMEOUT, known).await;
        self.shared.read(State::check_leader)
    }

    /// All connectors, sorted by name.
    pub(crate) async fn connectors(&self) -> Result<Vec<ConnectorInfo>> {
        self.shared.refresh().await?;
        self.shared.read(|state| {
            state.configs.connectors.keys().map(|name| describe(state, name)).collect()
        })
    }

    pub(crate) async fn connector(&self, name: &str) -> Result<ConnectorInfo> {
        self.shared.refresh().await?;
        self.shared.read(|state| describe(state, name))
    }

    /// The metrics of the connector's tasks on this worker.
    #[must_use]
    pub(crate) fn metrics(&self, name: &str) -> Vec<TaskMetrics> {
        self.shared.runtime.metrics(name)
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.shared.runtime
    }

    pub(crate) async fn create(
        &self,
        name: &str,
        config: StoredConfig,
        initial_state: TargetState,
    ) -> Result<ConnectorInfo> {
        Ok(self.store(name, config, Expect::Absent, initial_state).await?.0)
    }

    /// Creates a connector or replaces its config. Also returns whether it was created.
    pub(crate) async fn put(
        &self,
        name: &str,
        config: StoredConfig,
    ) -> Result<(ConnectorInfo, bool)> {
        self.store(name, config, Expect::Any, TargetState::Started).await
    }

    /// Replaces a config if `revision` is still its revision.
    pub(crate) async fn replace_if(
        &self,
        name: &str,
        revision: i64,
        config: StoredConfig,
    ) -> Result<ConnectorInfo> {
        Ok(self.store(name, config, Expect::Revision(revision), TargetState::Started).await?.0)
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        let _lock = self.lock(name).await?;
        write(&self.shared, Command::Delete { name: name.to_owned() }, |_| ()).await?;
        // The leader removes them too, but only if the connector is not created again first.
        let keys = |all: &Statuses| all.topic_keys(name).chain(all.input_keys(name)).collect();
        if let Err(error) = self.remove_statuses(keys).await {
            tracing::warn!(connector = name, %error, "cannot reset the active topics");
        }
        Ok(())
    }

    pub(crate) async fn set_target_state(&self, name: &str, target: TargetState) -> Result<()> {
        let _lock = self.lock(name).await?;
        write(&self.shared, Command::SetTarget { name: name.to_owned(), target }, |_| ()).await
    }

    /// Returns the connector with `RESTARTING` as the state of everything that restarts.
    pub(crate) async fn restart_connector(
        &self,
        name: &str,
        include_tasks: bool,
        only_failed: bool,
    ) -> Result<ConnectorInfo> {
        self.require_leader().await?;
        let mut info = self.connector(name).await?;
        let select = |status: &mut Status| {
            let restarts = !only_failed || status.state == RunState::Failed;
            if restarts {
                (status.state, status.trace) = (RunState::Restarting, None);
            }
            restarts
        };
        let connector = select(&mut info.status);
        let tasks = info.tasks.iter_mut().filter(|_| include_tasks);
        let tasks = tasks.filter_map(|task| select(&mut task.status).then_some(task.id.task));
        let command = Command::Restart { name: name.to_owned(), connector, tasks: tasks.collect() };
        match write(&self.shared, command, |_| ()).await {
            Err(HerderError::UnknownTask(_)) => Err(HerderError::Conflict(name.to_owned())),
            result => result.map(|()| info),
        }
    }

    pub(crate) async fn restart_task(&self, id: &TaskId) -> Result<()> {
        self.require_leader().await?;
        let (name, tasks) = (id.connector.clone(), vec![id.task]);
        write(&self.shared, Command::Restart { name, connector: false, tasks }, |_| ()).await
    }

    /// Works on every worker, and succeeds for an unknown connector, as in Kafka Connect.
    pub(crate) async fn reset_topics(&self, name: &str) -> Result<()> {
        self.remove_statuses(|all| all.topic_keys(name).collect()).await
    }

    /// Makes the connector's next tasks treat a topic as new, so that its deletion is no gap.
    pub(crate) async fn forget_topic(&self, name: &str, topic: &str) -> Result<()> {
        let key = Key::Input { connector: name.to_owned(), topic: topic.to_owned() };
        let is_known = |all: &Statuses| all.inputs(name).contains_key(topic);
        self.remove_statuses(|all| Vec::from_iter(is_known(all).then_some(key))).await
    }

    async fn remove_statuses(&self, keys: impl FnOnce(&Statuses) -> Vec<Key>) -> Result<()> {
        self.shared.refresh().await?;
        let keys = self.shared.read(|state| keys(&state.statuses));
        publisher::publish(&self.shared, keys.iter().map(Entry::tombstone).collect()).await
    }

    /// The problems about lost data that no user has dismissed. A deleted connector may have some.
    pub(crate) async fn losses(&self, name: &str) -> Result<Losses> {
        self.shared.refresh().await?;
        self.shared.read(|state| {
            let mut losses = Losses::clone(&state.statuses.losses(name));
            losses.retain(|_, loss| !loss.is_dismissed);
            if losses.is_empty() {
                state.configs.connector(name)?;
            }
            Ok(losses)
        })
    }

    /// Dismisses one loss, or all. Works on every worker, in every state of the connector.
    pub(crate) async fn dismiss(&self, name: &str, id: Option<&str>) -> Result<()> {
        let dismiss = |losses: &mut Losses| {
            losses.retain(|own, loss| id.is_some_and(|id| id != own) || loss.dismiss());
        };
        losses::update(&self.shared, name, dismiss).await
    }

    /// Works on every worker, in every state of the connector.
    pub(crate) async fn pins(&self, name: &str) -> Result<Pins> {
        self.shared.refresh_configs().await?;
        self.shared.read(|state| state.configs.connector(name).map(drop))?;
        pins::load(&self.shared, name).await
    }

    /// Approves the proposed columns that `digest` identifies, and restarts the tasks, which read
    /// the approval when they start.
    pub(crate) async fn approve(&self, name: &str, digest: &str) -> Result<()> {
        self.shared.refresh_configs().await?;
        self.shared.read(|state| state.configs.connector(name).map(drop))?;
        self.shared.read(State::check_leader)?;
        pins::approve(&self.shared, name, digest).await?;
        self.restart_connector(name, true, false).await.map(drop)
    }

    /// Works on every worker, in every state of the connector.
    pub(crate) async fn offsets(&self, name: &str) -> Result<Vec<OffsetEntry>> {
        self.shared.refresh_configs().await?;
        let connector = self.shared.read(|state| state.configs.connector(name).cloned())?;
        leader::call("reading offsets", self.shared.runtime.offsets(name, &connector.config)).await
    }

    pub(crate) async fn alter_offsets(&self, name: &str, entries: &[OffsetEntry]) -> Result<()> {
        self.change_offsets(name, Some(entries)).await
    }

    pub(crate) async fn reset_offsets(&self, name: &str) -> Result<()> {
        self.change_offsets(name, None).await
    }

    /// `None` removes all offsets, and then dismisses the earlier problems about lost data. A
    /// request that fails half way can be repeated, and then stores its own problem.
    async fn change_offsets(&self, name: &str, entries: Option<&[OffsetEntry]>) -> Result<()> {
        let _lock = self.lock(name).await?;
        let shared = &self.shared;
        shared.refresh_configs().await?;
        let connector = shared.read(|state| state.configs.connector(name).cloned())?;
        if connector.target != TargetState::Stopped {
            return Err(HerderError::NotStopped(name.to_owned()));
        }
        leader::wait_for_earlier_tasks(shared, name, connector.tasks.epoch).await;
        leader::fence(shared, name).await?;
        shared.confirm_membership().await;
        shared.read(State::check_leader)?;
        let change = async {
            let (runtime, config) = (&shared.runtime, &connector.config);
            let changed = async {
                let problem = runtime.problem_of_changed_offsets(name, config).await?;
                match entries {
                    Some(entries) => runtime.alter_offsets(name, config, entries).await?,
                    None => runtime.reset_offsets(name, config).await?,
                }
                Ok(problem)
            };
            // The lock does not keep the next leader from resuming the connector.
            tokio::select! {
                result = changed => result,
                () = shared.until(|state| state.leadership().is_none()) => Err(Error::retriable(
                    "the leader changed while the offsets were being modified; check them, and \
                     try again",
                )),
            }
        };
        let problem = leader::call("modifying offsets", change).await?;
        if entries.is_none() {
            self.remove_statuses(|all| all.known_topic_keys(name, |_| true).collect()).await?;
            // Also the acceptances of gaps, which the new offsets may meet again.
            losses::update(shared, name, Losses::clear).await?;
        }
        if let Some(problem) = problem {
            let mut changes = LossChanges::default();
            // Only repairs after the problem's time resolve it, so it must have that of this change.
            changes.resolve(loss_id(CHANGED_OFFSETS));
            changes.raise(CHANGED_OFFSETS, problem);
            let now_ms = shared.clock.wall_ms();
            losses::update(shared, name, |losses| changes.apply(losses, 0, now_ms)).await?;
        }
        Ok(())
    }

    async fn store(
        &self,
        name: &str,
        config: StoredConfig,
        expect: Expect,
        initial: TargetState,
    ) -> Result<(ConnectorInfo, bool)> {
        let _lock = self.lock(name).await?;
        let command = Command::Put { name: name.to_owned(), config, expect, initial };
        let key = name.to_owned();
        let is_new = move |state: &State| !state.configs.connectors.contains_key(&key);
        let is_new = write(&self.shared, command, is_new).await?;
        Ok((self.shared.read(|state| describe(state, name))?, is_new))
    }

    /// Requires leadership, and excludes other changes of the connector.
    async fn lock<'a>(&'a self, name: &'a str) -> Result<Lock<'a>> {
        self.require_leader().await?;
        let mut changes = self.locked.subscribe();
        let acquired = async {
            while !self.locked.send_if_modified(|locked| locked.insert(name.to_owned())) {
                let _ = changes.changed().await;
            }
            Lock { locked: &self.locked, name }
        };
        within("waiting for another change of the connector", acquired).await
    }
}

struct Lock<'a> {
    locked: &'a watch::Sender<BTreeSet<String>>,
    name: &'a str,
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        self.locked.send_if_modified(|locked| locked.remove(self.name));
    }
}

fn new_topic(topic: &StorageTopic) -> NewTopic {
    NewTopic {
        name: topic.name.clone(),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        configs: Vec::new(),
    }
}

async fn create_topics(
    settings: &Settings,
    client: &Client,
    runtime: &Runtime,
) -> std::result::Result<(), Error> {
    let Settings { config_topic, status_topic, offset_topic, .. } = settings;
    if BTreeSet::from([&config_topic.name, &status_topic.name, &offset_topic.name]).len() < 3 {
        return Err(Error::fatal(
            "config.storage.topic, status.storage.topic and offset.storage.topic must name three \
             different topics",
        ));
    }
    let configs = NewTopic { partitions: Some(1), ..new_topic(config_topic) };
    let statuses = new_topic(status_topic);
    let (partitions, ..) = tokio::try_join!(
        ensure_compacted(client, &configs),
        ensure_compacted(client, &statuses),
        runtime.create_offsets_topic(),
    )?;
    if partitions != 1 {
        return Err(Error::fatal(format!(
            "config topic '{}' has {partitions} partitions, but its records must be totally \
             ordered; set config.storage.topic to a new topic, or to one with a single partition",
            configs.name
        )));
    }
    Ok(())
}

fn describe(state: &State, name: &str) -> Result<ConnectorInfo> {
    let State { configs, statuses, plan, .. } = state;
    let connector = configs.connector(name)?;
    let tasks = connector.task_ids(name).zip(&connector.tasks.keys).map(|(id, keys)| {
        let mut config = connector.config.properties.clone();
        config.extend(keys.clone());
        let status = statuses.task_status(&id, connector, plan);
        let worker_url = plan.owner(&id).map(|(_, share)| share.url.clone());
        TaskInfo { id, config, status, worker_url }
    });
    let mut status = statuses.connector_status(name, connector, plan);
    status.trace = losses::trace(state, name, status.trace.take());
    Ok(ConnectorInfo {
        name: name.to_owned(),
        config: connector.config.clone(),
        revision: connector.revision,
        target: connector.target,
        status,
        tasks: tasks.collect(),
        topics: statuses.topics(name).cloned().collect(),
    })
}
