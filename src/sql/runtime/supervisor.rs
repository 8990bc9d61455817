//! Keeps a persistent query running on this server, across failures and replacements.

use std::{sync::Arc, time::Duration};

use ottla_core::base::Backoff;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    Failure, PersistentQuery, QueryState, QueryStatus, Shared, Start, Statistics,
    compute::Background, layout::Names, membership::Membership, processing_log::Logger, run,
    status::Reporter,
};
use crate::model::ErrorKind;

const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// From this backoff on, the server leaves the group while it waits.
const LONG_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(15);
/// How long a pause or a stop waits for the last commit.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Definition {
    pub(super) query: PersistentQuery,
    pub(super) start: Start,
}

impl Definition {
    pub(super) fn names(&self, shared: &Shared) -> Names {
        shared.names(&self.query.id, self.start.incarnation)
    }
}

#[derive(Clone)]
pub(super) struct Command {
    pub(super) definition: Arc<Definition>,
    pub(super) is_paused: bool,
    is_stopped: bool,
}

impl Command {
    /// Whether a run of `definition` must end.
    pub(super) fn ends(&self, definition: &Arc<Definition>) -> bool {
        self.is_stopped || !Arc::ptr_eq(&self.definition, definition)
    }
}

/// What lasts from one run of a query to the next.
pub(super) struct Context {
    pub(super) shared: Arc<Shared>,
    pub(super) names: Names,
    pub(super) commands: watch::Receiver<Command>,
    pub(super) reporter: Reporter,
    pub(super) log: Arc<Logger>,
}

/// Dropping it stops the query without a commit.
pub(super) struct Supervisor {
    commands: watch::Sender<Command>,
    status: watch::Receiver<QueryStatus>,
    log: Arc<Logger>,
    task: Background,
}

impl Supervisor {
    pub(super) fn spawn(shared: Arc<Shared>, definition: Definition, is_paused: bool) -> Self {
        let id = &definition.query.id;
        let (names, log) = (definition.names(&shared), shared.processing_log.persistent(id));
        let (reporter, status) = Reporter::new(id);
        let command = Command { definition: Arc::new(definition), is_paused, is_stopped: false };
        let (commands, receiver) = watch::channel(command);
        let context =
            Context { shared, names, commands: receiver, reporter, log: Arc::clone(&log) };
        Self { commands, status, log, task: Background::spawn(supervise(context)) }
    }

    pub(super) fn definition(&self) -> Arc<Definition> {
        Arc::clone(&self.commands.borrow().definition)
    }

    pub(super) fn status(&self) -> QueryStatus {
        let mut status = self.status.borrow().clone();
        status.counters.rejected = self.log.statistics.errors();
        status.state = match (self.commands.borrow().is_paused, status.state) {
            (true, _) => QueryState::Paused,
            (false, QueryState::Paused) => QueryState::Rebalancing,
            (false, state) => state,
        };
        status
    }

    pub(super) fn statistics(&self) -> Statistics {
        self.log.statistics.0.lock().clone()
    }

    pub(super) fn replace(&self, definition: Definition, is_paused: bool) {
        self.commands
            .send_modify(|it| (it.definition, it.is_paused) = (Arc::new(definition), is_paused));
    }

    /// The future completes when a paused query no longer processes records.
    pub(super) fn set_paused(&self, is_paused: bool) -> impl Future<Output = ()> + use<> {
        self.commands.send_modify(|command| command.is_paused = is_paused);
        let mut status = self.status.clone();
        async move {
            let may_process = |status: &QueryStatus| match status.state {
                QueryState::Error => !status.tasks.is_empty(),
                state => state == QueryState::Running,
            };
            let settled = status.wait_for(|status| !is_paused || !may_process(status));
            drop(timeout(STOP_TIMEOUT, settled).await);
        }
    }

    /// Commits and leaves the group.
    pub(super) async fn stop(mut self) {
        self.commands.send_modify(|command| command.is_stopped = true);
        if timeout(STOP_TIMEOUT, &mut self.task.0).await.is_err() {
            let query = &self.definition().query.id;
            tracing::warn!(
                query,
                "the query did not stop in time; its uncommitted work is discarded"
            );
        }
    }
}

async fn supervise(mut context: Context) {
    let first = Arc::clone(&context.commands.borrow().definition);
    let (id, clock) = (&first.query.id, Arc::clone(&context.shared.clock));
    let client = match context.shared.client(&context.names.group) {
        Ok(client) => client,
        Err(error) => {
            return context.reporter.failed(Failure { timestamp_ms: clock.wall_ms(), error });
        }
    };
    let (group, session_timeout) =
        (context.names.group.clone(), first.query.settings.session_timeout);
    let mut membership = Membership::new(client, group, session_timeout, Arc::clone(&clock));
    let mut failures: u32 = 0;
    loop {
        let Command { definition, is_stopped, .. } = context.commands.borrow_and_update().clone();
        if is_stopped {
            return membership.leave().await;
        }
        membership.set_session_timeout(definition.query.settings.session_timeout);
        let (started, commits) = (Instant::now(), context.reporter.commits());
        let result = run::run(&context, &definition, &mut membership).await;
        membership.suspend();
        let Err(error) = result else { continue };
        if context.reporter.commits() > commits || started.elapsed() > 2 * MAX_BACKOFF {
            failures = 0;
        }
        let least = if error.kind == ErrorKind::Retriable { MIN_BACKOFF } else { LONG_BACKOFF };
        let backoff = Backoff::new(least, MAX_BACKOFF).pause(failures);
        failures = failures.saturating_add(1);
        tracing::warn!(query = id, %error, ?backoff, "the query failed and restarts from its last commit");
        context.log.fail(&error);
        context.reporter.failed(Failure { timestamp_ms: clock.wall_ms(), error });
        if backoff >= LONG_BACKOFF {
            membership.leave().await;
        }
        tokio::select! {
            () = sleep(backoff) => {}
            () = run::ended(context.commands.clone(), &definition) => {}
        }
    }
}
