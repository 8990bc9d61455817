//! The life cycle of a task: runs, restarts with a backoff, pauses, failure and status.
//!
//! A *run* lasts from a plugin's start to its stop or its error. Runs share nothing but the
//! committed offsets, the losses and a sink's topic IDs, so a restart is the only form of recovery.

use std::{any::Any, collections::BTreeMap, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::FutureExt as _;
use ottla_connect_api::{
    Config, ConnectorKind, Error, LossChanges, LossStore, OutputTopics, Prepared, RawConfig,
    Report, Result, RunState, TaskContext, TaskId,
};
use ottla_core::base::Backoff;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{Runtime, TaskHost, TaskSpec, findings::Findings, metrics::Counters, sink, source};

const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// A run of this length resets the backoff.
const STABLE_RUN: Duration = Duration::from_secs(30);
/// An idle run of this length clears the trace of the previous error.
const HEALTHY_IDLE: Duration = Duration::from_secs(2);
/// How long a run may take to commit and stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const TOPIC_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How often the reports of the plugins are read.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long the end of a run waits for losses that no commit has stored.
const LAST_STORE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_TRACE_BYTES: usize = 8 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    Run,
    Pause,
    Stop,
}

impl Command {
    const fn from_paused(is_paused: bool) -> Self {
        if is_paused { Self::Pause } else { Self::Run }
    }
}

/// Why a run ended without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exit {
    Interrupted,
    /// Another incarnation of the task exists.
    Superseded,
}

/// A running task. Dropping it aborts the task without a final commit.
pub(crate) struct TaskHandle {
    commands: watch::Sender<Command>,
    reporter: Arc<Reporter>,
    supervisor: Spawned<()>,
}

impl std::fmt::Debug for TaskHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TaskHandle").field(&self.reporter.id).finish()
    }
}

impl TaskHandle {
    pub(super) fn start(
        runtime: Runtime,
        spec: TaskSpec,
        is_trusted: bool,
        reporter: Arc<Reporter>,
    ) -> Self {
        let (commands, receiver) = watch::channel(Command::from_paused(spec.is_paused));
        let supervisor =
            Spawned::new(supervise(runtime, spec, is_trusted, Arc::clone(&reporter), receiver));
        Self { commands, reporter, supervisor }
    }

    /// Pauses or resumes the task.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        let command = Command::from_paused(is_paused);
        self.commands.send_if_modified(|old| std::mem::replace(old, command) != command);
    }

    /// Call it when the store's losses have changed.
    pub(crate) fn show_losses(&self) {
        self.reporter.show_problems(&mut self.reporter.reported.lock());
        self.reporter.losses_changed.notify_one();
    }

    /// Commits and stops the task, or aborts it after `limit`. No status follows the return.
    pub(crate) async fn stop(mut self, limit: Duration) {
        self.commands.send_replace(Command::Stop);
        if timeout(limit, &mut self.supervisor.0).await.is_err() {
            tracing::warn!(task = %self.reporter.id, ?limit, "aborting a task that did not stop");
        }
    }

    /// Whether the task has exited, because it failed or is no longer current.
    #[cfg(test)]
    pub(super) fn is_finished(&self) -> bool {
        self.supervisor.0.is_finished()
    }
}

impl Drop for TaskHandle {
    fn drop(&mut self) {
        self.reporter.close();
    }
}

/// A tokio task that is aborted when this is dropped.
#[derive(Debug)]
pub(super) struct Spawned<T>(JoinHandle<T>);

impl<T: Send + 'static> Spawned<T> {
    pub(super) fn new(future: impl Future<Output = T> + Send + 'static) -> Self {
        Self(tokio::spawn(future))
    }

    pub(super) async fn join(mut self) -> Result<T> {
        (&mut self.0).await.map_err(|error| match error.try_into_panic() {
            Ok(payload) => panic_error(&*payload),
            Err(_) => Error::retriable("the worker is shutting down"),
        })
    }
}

impl<T> Drop for Spawned<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Turns a plugin's panic into an error. The caller must drop what `future` has used.
pub(super) async fn contain_panic<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    let result = AssertUnwindSafe(future).catch_unwind().await;
    result.unwrap_or_else(|payload| Err(panic_error(&*payload)))
}

fn panic_error(payload: &(dyn Any + Send)) -> Error {
    let message = payload.downcast_ref::<String>().map(String::as_str);
    let message = message.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or_default();
    Error::fatal(format!("a plugin panicked ({message}); report this bug, and restart the task"))
}

/// Removes the connector's secrets from an error, and limits its length.
pub(super) fn redact(prepared: &Prepared, error: Error) -> Error {
    let clean = |message: String| truncate((prepared.redact)(&message));
    match error {
        Error::Data(message) => Error::Data(clean(message)),
        Error::Retriable(message) => Error::Retriable(clean(message)),
        Error::Fatal(message) => Error::Fatal(clean(message)),
    }
}

fn truncate(mut message: String) -> String {
    message.truncate(message.floor_char_boundary(MAX_TRACE_BYTES));
    message
}

#[derive(Default)]
struct Reported {
    /// The state, and the error in its trace.
    status: Option<(RunState, Option<String>)>,
    /// The rest of the trace.
    problems: Option<String>,
    /// The last status that the host received.
    sent: Option<(RunState, Option<String>)>,
    findings: Findings,
    topics: BTreeMap<Arc<str>, Instant>,
    is_closed: bool,
}

/// Sends a task's status and topics to the herder, without repeats.
pub(super) struct Reporter {
    pub(super) id: TaskId,
    pub(super) counters: Arc<Counters>,
    pub(super) host: Arc<dyn TaskHost>,
    /// It is here because it must outlast a run, also without a store.
    pub(super) incarnations: Mutex<sink::Incarnations>,
    pub(super) store: Option<Arc<dyn LossStore>>,
    /// Held while losses are stored, so that a commit also waits for those of another caller.
    storing: tokio::sync::Mutex<()>,
    losses_changed: Notify,
    reported: Mutex<Reported>,
}

impl Reporter {
    pub(super) fn new(
        id: TaskId,
        host: Arc<dyn TaskHost>,
        store: Option<Arc<dyn LossStore>>,
    ) -> Self {
        let (incarnations, storing, losses_changed, reported) = Default::default();
        let counters = Arc::new(Counters::new(&id));
        let reporter =
            Self { id, counters, host, incarnations, store, storing, losses_changed, reported };
        reporter.show_problems(&mut reporter.reported.lock());
        reporter
    }

    fn status(&self, state: RunState, error: Option<String>) {
        let mut reported = self.reported.lock();
        reported.status = Some((state, error));
        self.send(&mut reported);
    }

    /// The lock is held during the call to the host, so that none follows `close`.
    fn send(&self, reported: &mut Reported) {
        let Some((state, error)) = reported.status.clone() else { return };
        let trace = error.into_iter().chain(reported.problems.clone()).reduce(|a, b| a + "\n" + &b);
        let status = Some((state, trace.clone()));
        if !reported.is_closed && reported.sent != status {
            count(std::mem::replace(&mut reported.sent, status).map(|(old, _)| old), -1.0);
            count(Some(state), 1.0);
            self.host.status(&self.id, state, trace);
        }
    }

    /// Shows a report until the end of the run.
    pub(super) fn watch(&self, report: Option<Report>) {
        if let Some(report) = report {
            let mut reported = self.reported.lock();
            reported.findings.watch(report);
            // The plugin may depend on the stored losses from its first record on.
            reported.findings.read_losses(&self.id, self.store.as_deref());
        }
    }

    fn read_reports(&self, prepared: &Prepared) {
        let mut reported = self.reported.lock();
        if reported.is_closed {
            return;
        }
        reported.findings.count(&self.counters);
        reported.findings.read_problems(&self.id, &*prepared.redact);
        reported.findings.collect_losses(&*prepared.redact);
        self.show_problems(&mut reported);
    }

    fn show_problems(&self, reported: &mut Reported) {
        reported.findings.read_losses(&self.id, self.store.as_deref());
        self.list_problems(reported);
        self.send(reported);
    }

    fn list_problems(&self, reported: &mut Reported) {
        let problems = reported.findings.paragraphs();
        self.counters.set_problems(if reported.is_closed { 0 } else { problems.len() });
        reported.problems = (!problems.is_empty()).then(|| truncate(problems.join("\n")));
    }

    /// Returns once every loss that the run's plugins have reported is durable. Cancel-safe.
    async fn store_losses(&self, prepared: &Prepared) -> Result<()> {
        let Some(store) = &self.store else { return Ok(()) };
        let _turn = self.storing.lock().await;
        let changes = {
            let findings = &mut self.reported.lock().findings;
            findings.collect_losses(&*prepared.redact);
            findings.unstored.clone()
        };
        if changes == LossChanges::default() {
            return Ok(());
        }
        // Plugins often resolve a loss that does not exist. One that is raised again needs the store
        // even if it seems to change nothing, because this worker may not have read its dismissal yet.
        let resolves = store.losses().keys().any(|id| changes.resolved.contains(id));
        if resolves || !changes.raised.is_empty() || !changes.gaps.is_empty() {
            let stored = store.store(&changes).await;
            stored.map_err(|error| error.context("cannot store a problem about lost data"))?;
        }
        let mut reported = self.reported.lock();
        if reported.findings.unstored == changes {
            reported.findings.unstored = LossChanges::default();
        }
        self.show_problems(&mut reported);
        Ok(())
    }

    /// Whether the latest run has stopped at a gap that no user has accepted.
    pub(super) fn is_blocked(&self) -> bool {
        self.reported.lock().findings.is_blocked
    }

    async fn gaps_accepted(&self) {
        while self.is_blocked() {
            self.losses_changed.notified().await;
        }
    }

    /// Takes the last counts of a run. Its current problems leave the trace with the next status,
    /// except the standing ones.
    fn end_run(&self) {
        let mut reported = self.reported.lock();
        reported.findings.count(&self.counters);
        reported.findings.end_run();
        self.list_problems(&mut reported);
        self.counters.clear_pending_rows();
        self.counters.set_paused_topics(0);
    }

    pub(super) fn topic_used(&self, topic: &Arc<str>) {
        let mut reported = self.reported.lock();
        let is_recent = |at: &Instant| at.elapsed() < TOPIC_REPORT_INTERVAL;
        if !reported.is_closed && !reported.topics.get(topic).is_some_and(is_recent) {
            reported.topics.insert(Arc::clone(topic), Instant::now());
            self.host.topic_used(&self.id, topic);
        }
    }

    fn close(&self) {
        let mut reported = self.reported.lock();
        reported.is_closed = true;
        count(reported.sent.take().map(|(state, _)| state), -1.0);
        drop(reported);
        self.end_run();
    }
}

fn count(state: Option<RunState>, change: f64) {
    let label = match state {
        Some(RunState::Running) => "running",
        Some(RunState::Paused) => "paused",
        Some(RunState::Failed) => "failed",
        _ => return,
    };
    metrics::gauge!("ottla_connect_tasks", "state" => label).increment(change);
}

/// What the stages of one run share.
pub(super) struct Run {
    pub(super) runtime: Runtime,
    pub(super) reporter: Arc<Reporter>,
    pub(super) prepared: Prepared,
    /// The connector's config with the task's keys.
    pub(super) config: Config,
    /// Has seen the command that started the run.
    pub(super) commands: watch::Receiver<Command>,
    pub(super) started: Instant,
    pub(super) is_first: bool,
    /// Whether the previous run ended with an error.
    pub(super) is_retry: bool,
}

impl Run {
    pub(super) fn context(&self) -> TaskContext {
        let environment = self.runtime.0.environment.clone();
        let report = Report::default();
        self.reporter.watch(Some(report.clone()));
        TaskContext {
            id: self.reporter.id.clone(),
            config: self.config.clone(),
            environment,
            report,
            pins: self.reporter.host.pin_store(),
            outputs: OutputTopics::default(),
        }
    }

    /// The interval between offset commits. It is short after an error, so that a task that fails
    /// more often than the configured interval still advances.
    pub(super) fn flush_interval(&self) -> Duration {
        let interval = self.runtime.0.settings.offset_flush_interval;
        if self.is_retry { interval.min(Duration::from_secs(1)) } else { interval }
    }

    /// Whether the run must end. A resume does not undo it, because a stage may have discarded
    /// records that only a new run reads again.
    pub(super) fn is_interrupted(&self) -> bool {
        self.commands.has_changed().unwrap_or(true)
    }

    /// Completes when the task is to pause or stop.
    pub(super) async fn interrupted(&self) {
        self.commands.clone().changed().await.unwrap_or(());
    }

    /// Runs `future`, unless the task is to pause or stop first.
    pub(super) async fn unless_interrupted<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.interrupted() => None,
            output = future => Some(output),
        }
    }

    /// Precedes every step that can make an offset durable, because a restart from that offset
    /// would not find the losses before it again.
    pub(super) async fn store_losses(&self) -> Result<()> {
        self.reporter.store_losses(&self.prepared).await
    }

    /// Reports that the plugin has started. The trace of an earlier error stays for now.
    pub(super) fn report_started(&self) {
        if !self.is_retry {
            self.report_progress();
        }
    }

    pub(super) fn report_progress(&self) {
        self.reporter.status(RunState::Running, None);
    }

    pub(super) fn report_idle(&self) {
        if self.started.elapsed() >= HEALTHY_IDLE {
            self.report_progress();
        }
    }

    /// Shows an error that is being retried within the run.
    pub(super) fn report_retry(&self, error: &Error) {
        self.reporter.counters.retries.increment(1);
        self.reporter.status(RunState::Running, Some(self.redact(error)));
    }

    /// Shows that the task does no work, although the run continues.
    pub(super) fn report_failure(&self, error: &Error) {
        self.reporter.status(RunState::Failed, Some(self.redact(error)));
    }

    pub(super) fn redact(&self, error: &Error) -> String {
        redact(&self.prepared, error.clone()).to_string()
    }
}

async fn supervise(
    runtime: Runtime,
    spec: TaskSpec,
    is_trusted: bool,
    reporter: Arc<Reporter>,
    mut commands: watch::Receiver<Command>,
) {
    let task = &spec.id;
    let (mut is_first, mut is_retry) = (true, false);
    let mut pauses = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    loop {
        let command = *commands.borrow_and_update();
        match command {
            Command::Run => {}
            Command::Stop => return,
            Command::Pause => {
                reporter.status(RunState::Paused, None);
                (is_first, is_retry) = (false, false);
                match commands.changed().await {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            }
        }
        reporter.reported.lock().findings.gaps.clear();
        let started = Instant::now();
        let history = (std::mem::take(&mut is_first), std::mem::take(&mut is_retry));
        let mut watcher = commands.clone();
        let overdue = async {
            watcher.changed().await.unwrap_or(());
            sleep(STOP_TIMEOUT).await;
        };
        let own_commands = commands.clone();
        let mut run = Box::pin(async {
            if !is_trusted {
                check_task_keys(&runtime, &spec).await?;
            }
            run_once(&runtime, &spec, &reporter, own_commands, history).await
        });
        let result = tokio::select! {
            result = &mut run => result,
            () = overdue => Ok(Exit::Interrupted),
        };
        drop(run);
        reporter.end_run();
        match result {
            Ok(Exit::Interrupted) => {}
            Ok(Exit::Superseded) => {
                return tracing::info!(%task, "the task exits, because a newer one replaces it");
            }
            Err(Error::Retriable(error)) if *commands.borrow() != Command::Run => {
                tracing::warn!(%task, %error, "the task stopped with an error");
            }
            Err(Error::Retriable(error)) => {
                if started.elapsed() >= STABLE_RUN {
                    pauses.reset();
                }
                let backoff = pauses.next_pause();
                tracing::warn!(%task, %error, ?backoff, "restarting the task");
                reporter.counters.add_error();
                reporter.counters.retries.increment(1);
                reporter.status(RunState::Running, Some(error));
                drop(timeout(backoff, commands.changed()).await);
                is_retry = true;
            }
            Err(Error::Data(error) | Error::Fatal(error)) => {
                tracing::error!(%task, %error, "the task failed");
                reporter.counters.add_error();
                reporter.status(RunState::Failed, Some(error));
                if reporter.reported.lock().findings.gaps.is_empty() {
                    return;
                }
                sleep(MIN_BACKOFF).await;
                tokio::select! {
                    () = reporter.gaps_accepted() => {}
                    _ = commands.wait_for(|command| *command == Command::Stop) => return,
                }
            }
        }
    }
}

/// Keys without a valid signature are from an older leader, or forged. They are accepted only if
/// the connector computes the same ones, so removing a signature gains nothing.
async fn check_task_keys(runtime: &Runtime, spec: &TaskSpec) -> Result<()> {
    let computed = runtime.task_configs(&spec.id.connector, &spec.stored).await?;
    if computed.get(spec.id.task as usize) == Some(&spec.keys) {
        return Ok(());
    }
    Err(Error::retriable(
        "the task's stored config has no valid signature, and differs from what the connector \
         computes now. The leader replaces it within a minute. If this repeats, allow only workers \
         to write the config topic",
    ))
}

/// A task's own keys must not replace those that a caller has submitted.
fn with_task_keys(config: &RawConfig, keys: &RawConfig) -> Result<RawConfig> {
    if let Some(key) = keys.keys().find(|key| !key.starts_with("task.")) {
        return Err(Error::fatal(format!(
            "the task's stored config sets {key}, which no worker writes; allow only workers to \
             write the config topic, and submit the connector's config again"
        )));
    }
    Ok(config.clone().into_iter().chain(keys.clone()).collect())
}

/// Returns redacted errors.
async fn run_once(
    runtime: &Runtime,
    spec: &TaskSpec,
    reporter: &Arc<Reporter>,
    commands: watch::Receiver<Command>,
    (is_first, is_retry): (bool, bool),
) -> Result<Exit> {
    let prepared = runtime.prepare(&spec.id.connector, &spec.stored).await?;
    let work = contain_panic(async {
        let raw = with_task_keys(&prepared.config, &spec.keys)?;
        let (kind, config) = runtime.parse(&spec.id.connector, raw)?;
        let run = Arc::new(Run {
            runtime: runtime.clone(),
            reporter: Arc::clone(reporter),
            prepared: prepared.clone(),
            config,
            commands,
            started: Instant::now(),
            is_first,
            is_retry,
        });
        match kind {
            ConnectorKind::Source(connector) => source::run(&run, &*connector).await,
            ConnectorKind::Sink(connector) => sink::run(&run, &*connector).await,
        }
    });
    let read_reports = async {
        loop {
            sleep(REPORT_INTERVAL).await;
            reporter.read_reports(&prepared);
        }
    };
    // A commit may be a minute away, and some losses cannot be found twice.
    let store_losses = async {
        loop {
            sleep(REPORT_INTERVAL).await;
            if let Err(error) = reporter.store_losses(&prepared).await {
                tracing::warn!(task = %spec.id, %error, "the status topic lacks a problem");
            }
        }
    };
    let result = tokio::select! {
        biased;
        error = prepared.clients.revoked() => Err(Error::fatal(error)),
        never = read_reports => never,
        never = store_losses => never,
        result = work => result,
    };
    // A problem that arose just before the end still reaches the log. If a loss cannot be stored
    // now, no commit has passed it, and the next run tries again.
    reporter.read_reports(&prepared);
    let stored = timeout(LAST_STORE_TIMEOUT, reporter.store_losses(&prepared)).await;
    // A user can accept only a stored gap, so the next run must report it again.
    if !matches!(stored, Ok(Ok(()))) && !reporter.reported.lock().findings.gaps.is_empty() {
        return Err(Error::retriable("cannot store a problem about a gap in the task's data"));
    }
    result.map_err(|error| redact(&prepared, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_adds_only_its_own_keys_to_the_signed_config() {
        let one = |key: &str, value: &str| RawConfig::from([(key.to_owned(), value.to_owned())]);
        let config = one("database.hostname", "a");
        assert_eq!(with_task_keys(&config, &one("task.tables", "[]")).unwrap().len(), 2);
        for key in ["database.hostname", "database.port", "connector.class"] {
            assert!(matches!(with_task_keys(&config, &one(key, "b")), Err(Error::Fatal(_))));
        }
    }
}
