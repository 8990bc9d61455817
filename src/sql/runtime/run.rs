//! One run of a persistent query, with one producer: it performs the steps that `protocol` chooses.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_client::{Client, Partition};
use ottla_service::security::Clients;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{
    Failure, QueryState, TaskId,
    compute::Background,
    database::Lease,
    errors::{self, During as _},
    gaps,
    layout::Layout,
    membership::{Liveness, Membership},
    protocol::{Member, Step, Wanted},
    provision, restores,
    supervisor::{Command, Context, Definition},
    tasks::{
        active::{ActiveTasks, Environment, Sealed},
        output::SinkLimits,
        restore::{self, Listed},
    },
    writer::{self, EndOffsets, MAX_COMMIT_INTERVAL, Writer},
};
use crate::model::{Error, Result};

/// How long results wait for a fuller batch. It matters only to `read_uncommitted` consumers.
const LINGER: Duration = Duration::from_millis(100);
const PURGE_INTERVAL: Duration = Duration::from_secs(10);
/// How long the state of a task that moved to another server is kept, in case it returns.
const STATE_CLEANUP_DELAY: Duration = Duration::from_secs(600);

/// Completes when a run of `definition` must end.
pub(super) async fn ended(mut commands: watch::Receiver<Command>, definition: &Arc<Definition>) {
    drop(commands.wait_for(|command| command.ends(definition)).await);
}

struct Connected {
    clients: Arc<dyn Clients>,
    owner: Client,
    server: Client,
    layout: Arc<Layout>,
    limits: SinkLimits,
    writer: Writer,
}

async fn connect(context: &Context, definition: &Definition) -> Result<Connected> {
    let (Definition { query, start }, group) = (definition, &context.names.group);
    let (clients, owner) = super::connect(&*query.owner, group).await?;
    let server = context.shared.client(group)?;
    // A paused query must stay in its group, so it finds its gaps when it is resumed.
    let is_paused = context.commands.borrow().is_paused;
    if !is_paused {
        gaps::find(&server, definition, &context.names).await?.check(&query.id, 0, &[])?;
    }
    let layout = Arc::new(Layout::resolve(query, start, &context.names, &owner, &server).await?);
    let limits = SinkLimits::describe(&server, &query.sink.topic).await?;
    let id = format!("{group}-{}", context.shared.database.server_id());
    let interval = query.settings.commit_interval.min(MAX_COMMIT_INTERVAL);
    let writer =
        Writer::start(server.clone(), id, interval, Arc::clone(&layout), owner.clone()).await?;
    Ok(Connected { clients, owner, server, layout, limits, writer })
}

/// Returns `Ok` when the query was stopped or replaced, after its last commit.
pub(super) async fn run(
    context: &Context,
    definition: &Arc<Definition>,
    membership: &mut Membership,
) -> Result<()> {
    let Connected { clients, owner, server, layout, limits, mut writer } = tokio::select! {
        connected = connect(context, definition) => connected?,
        () = ended(context.commands.clone(), definition) => return Ok(()),
    };
    let (query, now) = (&definition.query, Instant::now());
    let interval = query.settings.commit_interval.min(MAX_COMMIT_INTERVAL);
    let outbox = Arc::clone(&writer.outbox);
    let run = Run {
        environment: Environment {
            context,
            query,
            start: &definition.start,
            layout: &layout,
            limits,
            owner: &owner,
            outbox,
        },
        definition,
        commands: context.commands.clone(),
        server,
        membership,
        writer: &mut writer,
        member: Member::new(interval, context.shared.resources.uncommitted_bytes, now),
        failure: None,
        blocker: None,
        assigned: Vec::new(),
        offsets: BTreeMap::new(),
        changelogs: Vec::new(),
        lease: None,
        active: None,
        sealed: Sealed::default(),
        end_offsets: EndOffsets::new(),
        flush_at: None,
        clean_up_at: None,
        purgeable: BTreeMap::new(),
        purge_at: now,
        purge: None,
    };
    let result = tokio::select! {
        result = run.drive() => result,
        error = clients.revoked() => Err(errors::owner(&error)),
    };
    // A task sees only that the writer has stopped, and the writer knows why.
    let cause = writer.close().await;
    result.map_err(|error| cause.filter(|_| error == writer::stopped()).unwrap_or(error))
}

struct Run<'a> {
    environment: Environment<'a>,
    definition: &'a Arc<Definition>,
    commands: watch::Receiver<Command>,
    server: Client,
    membership: &'a mut Membership,
    writer: &'a mut Writer,
    member: Member,
    failure: Option<Error>,
    /// The blocker of the active tasks that the status shows.
    blocker: Option<Error>,
    assigned: Vec<TaskId>,
    offsets: BTreeMap<Partition, i64>,
    changelogs: Vec<Listed>,
    lease: Option<Arc<Lease>>,
    active: Option<ActiveTasks>,
    /// The latest commit, and its end offsets once it has succeeded.
    sealed: Sealed,
    end_offsets: EndOffsets,
    flush_at: Option<Instant>,
    clean_up_at: Option<Instant>,
    /// The committed offsets of repartition topics.
    purgeable: BTreeMap<Partition, i64>,
    purge_at: Instant,
    purge: Option<Background>,
}

fn wanted(command: &Command, liveness: &Liveness, definition: &Arc<Definition>) -> Wanted {
    Wanted {
        rejoin: liveness.must_rejoin,
        pause: command.is_paused,
        stop: command.ends(definition),
    }
}

fn active(active: &mut Option<ActiveTasks>) -> Result<&mut ActiveTasks> {
    active.as_mut().ok_or_else(|| Error::fatal("the query's tasks are not restored"))
}

impl Run<'_> {
    async fn drive(mut self) -> Result<()> {
        loop {
            let wanted = self.poll_events();
            let result = match self.member.next(wanted, Instant::now()) {
                Step::Stop => return Ok(()),
                Step::Discard => return Err(self.failure.unwrap_or_else(writer::stopped)),
                Step::Join => self.join().await,
                Step::FetchOffsets => self.fetch_offsets().await,
                Step::ListChangelogs => self.list_changelogs().await,
                Step::Restore => self.restore().await,
                Step::Process(until) => self.process(until).await,
                Step::Commit => self.commit().await,
                Step::Apply => self.apply().await,
                Step::Close => self.close().await,
                Step::Wait => {
                    if self.active.is_none() {
                        self.environment.context.reporter.set_state(QueryState::Paused);
                    }
                    self.wait(None, false).await;
                    Ok(())
                }
            };
            result.unwrap_or_else(|error| self.fail(error));
        }
    }

    fn fail(&mut self, error: Error) {
        self.failure.get_or_insert(error);
        self.member.handle_failure();
    }

    fn poll_events(&mut self) -> Wanted {
        if let Ok(outcome) = self.writer.outcomes.try_recv() {
            self.handle_outcome(outcome);
        }
        let liveness = self.membership.liveness.borrow_and_update().clone();
        let wanted = wanted(&self.commands.borrow_and_update(), &liveness, self.definition);
        let fetch_error = self.active.as_ref().and_then(|active| active.arrivals.check().err());
        if let Some(error) = liveness.lost.or(fetch_error) {
            self.fail(error);
        }
        wanted
    }

    fn handle_outcome(&mut self, outcome: Result<EndOffsets>) {
        match outcome {
            Ok(end_offsets) => {
                self.end_offsets = end_offsets;
                self.member.handle_committed();
            }
            Err(error) => self.fail(error),
        }
    }

    async fn wait(&mut self, until: Option<Instant>, wants_records: bool) {
        let arrivals =
            self.active.as_ref().filter(|_| wants_records).map(|it| Arc::clone(&it.arrivals));
        let arrived = async {
            match arrivals {
                Some(arrivals) => arrivals.changed().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            outcome = self.writer.outcomes.recv() => {
                self.handle_outcome(outcome.unwrap_or_else(|| Err(writer::stopped())));
            }
            Ok(()) = self.commands.changed() => {}
            Ok(()) = self.membership.liveness.changed() => {}
            () = arrived => {}
            () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => {}
        }
    }

    /// Completes when the protocol would close the tasks, or discard them.
    fn interrupted(&self) -> impl Future<Output = ()> + use<> {
        let (mut commands, mut liveness) =
            (self.commands.clone(), self.membership.liveness.clone());
        let definition = Arc::clone(self.definition);
        async move {
            tokio::select! {
                _ = commands.wait_for(|it| it.is_paused || it.ends(&definition)) => {}
                _ = liveness.wait_for(|it| it.must_rejoin || it.lost.is_some()) => {}
            }
        }
    }

    async fn join(&mut self) -> Result<()> {
        let Environment { context, query, layout, .. } = self.environment;
        context.reporter.set_state(QueryState::Rebalancing);
        let database = Arc::clone(&context.shared.database);
        let stored = context.shared.compute.run_now(move |_| database.tasks()).await?;
        let stored = stored
            .into_iter()
            .filter(|it| it.query == context.names.state)
            .map(|it| it.task)
            .collect();
        tokio::select! {
            tasks = self.membership.join(layout, stored) => self.assigned = tasks?,
            // The next step is `Stop`, because a run's end is final.
            () = ended(self.commands.clone(), self.definition) => return Ok(()),
        }
        tracing::info!(query = query.id, tasks = self.assigned.len(), "joined the query's group");
        context.reporter.set_tasks(&self.assigned);
        Ok(())
    }

    async fn fetch_offsets(&mut self) -> Result<()> {
        let Environment { context, layout, .. } = self.environment;
        context.reporter.set_state(QueryState::Restoring);
        let partitions: Vec<_> =
            self.assigned.iter().flat_map(|task| layout.inputs(*task)).collect();
        tokio::select! {
            offsets = stable_offsets(&self.server, &context.names.group, partitions) => self.offsets = offsets?,
            () = ended(self.commands.clone(), self.definition) => {}
        }
        Ok(())
    }

    async fn list_changelogs(&mut self) -> Result<()> {
        let Environment { context, layout, start, .. } = self.environment;
        // A query that was paused when it connected has not looked for gaps.
        if !restores::find(&self.server, start, &layout.internal).await?.is_empty() {
            return Err(gaps::restore_error());
        }
        let now_ms = context.shared.clock.wall_ms();
        self.changelogs =
            restore::list_changelogs(&self.server, layout, &self.assigned, now_ms).await?;
        for (task, topic, log) in &self.changelogs {
            let partition = topic.partition(task.partition);
            let lost = start.accepted_below(&partition)..log.start_offset;
            if !lost.is_empty() {
                return Err(gaps::error(&partition, &lost));
            }
        }
        Ok(())
    }

    async fn restore(&mut self) -> Result<()> {
        let context = self.environment.context;
        let (shared, changelogs) = (&context.shared, self.changelogs.clone());
        let restored = async {
            let lease = shared.database.lease(&context.names.state).await;
            let client = shared.client(&context.names.group)?;
            let stores =
                restore::restore(shared, client, &lease, changelogs, &context.reporter).await?;
            Ok::<_, Error>((lease, stores))
        };
        let (lease, stores) = tokio::select! {
            restored = restored => restored?,
            () = self.interrupted() => return Ok(()),
        };
        self.active =
            Some(ActiveTasks::start(&self.environment, &self.assigned, &self.offsets, stores)?);
        (self.lease, self.clean_up_at) = (Some(lease), Some(Instant::now() + STATE_CLEANUP_DELAY));
        self.member.handle_restored();
        self.blocker = None;
        context.reporter.set_state(QueryState::Running);
        Ok(())
    }

    async fn process(&mut self, commit_at: Option<Instant>) -> Result<()> {
        self.maintain().await?;
        let (context, tasks) = (self.environment.context, active(&mut self.active)?);
        let has_run = tasks.process(context.shared.resources.uncommitted_bytes).await?;
        context.reporter.set_lag(tasks.lag());
        // A restart would stop the other tasks too, and repeat the search for a repair.
        let blocker = tasks.blocker();
        if blocker != self.blocker {
            if let Some(error) = blocker.clone() {
                tracing::warn!(query = self.environment.query.id, %error, "a task of the query waits");
                context.log.fail(&error);
                let timestamp_ms = context.shared.clock.wall_ms();
                context.reporter.set_error(Failure { timestamp_ms, error });
            } else {
                context.reporter.set_state(QueryState::Running);
            }
            self.blocker = blocker;
        }
        if has_run {
            self.member.handle_processed(tasks.uncommitted_bytes());
            self.flush_at.get_or_insert_with(|| Instant::now() + LINGER);
        } else {
            let purge_at = (!self.purgeable.is_empty()).then_some(self.purge_at);
            let times = [commit_at, tasks.wake_at(), self.flush_at, self.clean_up_at, purge_at];
            self.wait(times.into_iter().flatten().min(), true).await;
        }
        Ok(())
    }

    /// Does the periodic work that is due.
    async fn maintain(&mut self) -> Result<()> {
        let (context, now) = (self.environment.context, Instant::now());
        if self.flush_at.take_if(|at| *at <= now).is_some() {
            self.writer.outbox.flush().await?;
        }
        if self.purge_at <= now && !self.purgeable.is_empty() {
            let (client, offsets) =
                (context.shared.client(&context.names.group)?, std::mem::take(&mut self.purgeable));
            self.purge_at = now + PURGE_INTERVAL;
            self.purge = Some(Background::spawn(async move {
                let purged = client.delete_records(&offsets).await;
                if let Some(error) = purged.into_values().find_map(Result::err) {
                    tracing::warn!(%error, "cannot purge a repartition topic");
                }
            }));
        }
        if let Some((_, lease)) = self.clean_up_at.take_if(|at| *at <= now).zip(self.lease.clone())
        {
            let (database, assigned) =
                (Arc::clone(&context.shared.database), self.assigned.clone());
            context
                .shared
                .compute
                .run_now(move |_| database.delete_tasks(&lease, &assigned))
                .await?;
        }
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        let now_ms = self.environment.context.shared.clock.wall_ms();
        self.sealed = active(&mut self.active)?.seal(now_ms).await?;
        self.flush_at = None;
        self.writer.outbox.commit(self.sealed.offsets.clone(), self.membership.metadata()).await
    }

    async fn apply(&mut self) -> Result<()> {
        let (context, sealed) = (self.environment.context, std::mem::take(&mut self.sealed));
        context.log.statistics.committed(&sealed);
        let consumed = sealed.consumed.iter().map(|(_, traffic)| traffic.records).sum();
        context.reporter.committed(consumed, sealed.produced.records, sealed.at_ms);
        active(&mut self.active)?.apply(&sealed, std::mem::take(&mut self.end_offsets)).await?;
        let sources = &self.environment.layout.sources;
        let is_repartition =
            |(it, _): &(Partition, i64)| sources.iter().all(|source| source.name != it.topic);
        self.purgeable.extend(sealed.offsets.into_iter().filter(is_repartition));
        Ok(())
    }

    async fn close(&mut self) -> Result<()> {
        let confirmed_ms = self.membership.liveness.borrow().confirmed_ms;
        if let Some(active) = self.active.take() {
            active.close(confirmed_ms).await?;
        }
        self.lease = None;
        self.environment.context.reporter.set_state(QueryState::Rebalancing);
        Ok(())
    }
}

/// Waits while a transaction has pending offsets for one of the partitions.
async fn stable_offsets(
    server: &Client,
    group: &str,
    partitions: Vec<Partition>,
) -> Result<BTreeMap<Partition, i64>> {
    if partitions.is_empty() {
        return Ok(BTreeMap::new());
    }
    let committed = server.committed_stable(group, Some(&partitions)).await;
    let committed = committed.during("fetch the query's offsets")?;
    let offsets = partitions.into_iter().map(|partition| {
        let offset = provision::resume_offset(&partition, committed.get(&partition), group)?;
        Ok((partition, offset))
    });
    offsets.collect()
}
