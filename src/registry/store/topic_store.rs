//! [`TopicStore`]: starts the store's tasks, and retries reads and writes until their deadlines.

use std::{collections::VecDeque, fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_core::{
    base::{NodeId, RegistryBug},
    service::{Host, HostError},
};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

use super::{
    Machine, Store, StoreError,
    barrier::Barrier,
    batch::Batch,
    election::{Election, Member},
    failure::{Failure, Retries, within},
    forward::{self, Outcome, WriteError},
    metrics::Metrics,
    reader::{Reader, Status, applied},
    topic::{self, MESSAGE_BYTES, Topic},
    writer::{Queued, Writer},
};

const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Long enough for a dead writer's session to expire after its coordinator has failed over.
const WRITE_TIMEOUT: Duration = Duration::from_secs(25);
/// A read that has waited this long for the reader repeats the barrier, which finds a new leader.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The limit on each of the two steps of [`TopicStore::stop`].
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// The bound on the commands that are pending on one node.
const PENDING_BYTES: usize = 64 << 20;
/// The least that a command counts, which allows 1,024 of them.
const COMMAND_BYTES_MIN: usize = 64 << 10;

/// A [`Store`] on the `_schemas` topic. Dropping it aborts its tasks.
pub(crate) struct TopicStore<M> {
    host: Arc<dyn Host>,
    status: watch::Sender<Status<M>>,
    barrier: Arc<Barrier>,
    election: Arc<Election>,
    /// Bounded by `pending`.
    queue: mpsc::UnboundedSender<Queued>,
    pending: Arc<Semaphore>,
    /// Lets one write at a time create the topic.
    creating: tokio::sync::Mutex<()>,
    metrics: Metrics,
    tasks: Mutex<Option<Tasks>>,
}

struct Tasks {
    writer: Stoppable,
    member: Stoppable,
    _readers: JoinSet<()>,
}

/// A task that exits when it is requested to.
struct Stoppable {
    stopping: watch::Sender<bool>,
    task: JoinSet<()>,
}

impl Stoppable {
    fn spawn<F>(run: impl FnOnce(watch::Receiver<bool>) -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (stopping, mut task) = (watch::Sender::new(false), JoinSet::new());
        task.spawn(run(stopping.subscribe()));
        Self { stopping, task }
    }

    /// Aborts the task if it does not exit in time.
    async fn stop(mut self) {
        self.stopping.send_replace(true);
        drop(timeout(STOP_TIMEOUT, self.task.join_next()).await);
    }
}

impl<M> fmt::Debug for TopicStore<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TopicStore").field("election", &self.election).finish_non_exhaustive()
    }
}

impl<M: Machine> TopicStore<M> {
    /// Spawns the store's tasks on the current runtime, with metrics of the current recorder.
    #[must_use]
    pub(crate) fn start(host: Arc<dyn Host>) -> Arc<Self> {
        let (seen, status) = (watch::Sender::new(None), watch::Sender::new(Status::Loading));
        let (barrier, election) = (Arc::new(Barrier::new()), Arc::new(Election::new()));
        let (queue, commands) = mpsc::unbounded_channel();
        let metrics = Metrics::new();

        let mut readers = JoinSet::new();
        readers.spawn(Reader::new(&host, &seen, &status, &metrics).run());
        let (rounds, topic) = (Arc::clone(&barrier), Topic::new(&host, &seen));
        readers.spawn(async move { rounds.run(topic).await });
        let member = Stoppable::spawn(|stopping| {
            participate_while_topic_exists(
                Member::new(&host, &election),
                status.subscribe(),
                stopping,
            )
        });
        let writer = Stoppable::spawn(|stopping| {
            let writer = Writer {
                host: Arc::clone(&host),
                topic: Topic::new(&host, &seen),
                election: Arc::clone(&election),
                status: status.clone(),
                metrics: metrics.clone(),
                stopping,
                queue: commands,
                backlog: VecDeque::new(),
            };
            writer.run()
        });
        Arc::new(Self {
            host,
            status,
            barrier,
            election,
            queue,
            pending: Arc::new(Semaphore::new(PENDING_BYTES)),
            creating: tokio::sync::Mutex::new(()),
            metrics,
            tasks: Mutex::new(Some(Tasks { writer, member, _readers: readers })),
        })
    }

    /// Handles a [`Host::call`] from another node. It never forwards the command again.
    pub(crate) async fn handle_call(&self, request: Bytes) -> Bytes {
        let outcome = async {
            let command = forward::decode_request(&request)?;
            let permit = self.admit(&command).ok_or(WriteError::Overloaded)?;
            let outcome = timeout(WRITE_TIMEOUT, self.enqueue(command, permit)).await;
            outcome.unwrap_or_else(|_| Err(no_response()))
        };
        forward::encode_response(&outcome.await)
    }

    /// Finishes the current transaction, hands the writer's role over, and ends the tasks. Takes at
    /// most 2 s, and needs the node's broker to be running.
    pub(crate) async fn stop(&self) {
        let Some(tasks) = self.tasks.lock().take() else { return };
        tasks.writer.stop().await;
        tasks.member.stop().await;
    }

    fn check_running(&self) -> Result<(), Failure> {
        if self.queue.is_closed() { Err(Failure::Stopped) } else { Ok(()) }
    }

    /// The latest state, or `None` if the topic is missing.
    async fn read(&self, deadline: Instant) -> Result<Option<Arc<M>>, StoreError> {
        let mut last = Failure::Timeout("the leader of the registry's topic");
        let attempts = async {
            let mut backoff = Retries::default();
            loop {
                match self.read_once().await {
                    Err(error) if !error.is_lasting() => last = error,
                    result => return result,
                }
                backoff.wait().await;
            }
        };
        match timeout_at(deadline, attempts).await {
            Ok(result) => Ok(result?),
            Err(_) if matches!(*self.status.borrow(), Status::Loading) => Err(StoreError::Loading),
            Err(_) => Err(last.into()),
        }
    }

    async fn read_once(&self) -> Result<Option<Arc<M>>, Failure> {
        self.check_running()?;
        let Some(end) = self.barrier.end().await? else { return Ok(None) };
        let snapshot = applied(&self.status, end);
        Ok(Some(within(APPLY_TIMEOUT, "this node to read the topic", snapshot).await?.state))
    }

    async fn write(&self, command: Bytes) -> Result<Bytes, StoreError> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let permit = self.admit(&command).ok_or(StoreError::Overloaded)?;
        let (mut backoff, mut in_doubt) = (Retries::default(), false);
        loop {
            // The state is read first, because this node may not know of a promotion yet.
            if !in_doubt
                && self.host.state_topic_link().is_some()
                && let Some(state) = self.read(deadline.min(Instant::now() + READ_TIMEOUT)).await?
                && let Some(link) = self.host.state_topic_link()
            {
                return match self.respond_without_write(M::clone(&state), &command).await {
                    Ok(Some(response)) => Ok(response),
                    _ => Err(StoreError::Mirrored { link }),
                };
            }
            let (cause, is_final) = match self.write_once(&command, &permit, deadline).await {
                Ok(response) => return Ok(response),
                Err(WriteError::Overloaded) if !in_doubt => return Err(StoreError::Overloaded),
                Err(WriteError::Overloaded) => (StoreError::Overloaded.to_string(), true),
                Err(WriteError::Rejected(cause)) => (cause, true),
                Err(WriteError::NotApplied(cause)) => (cause, false),
                Err(WriteError::Unknown(cause)) => {
                    in_doubt = true;
                    (cause, false)
                }
            };
            self.election.refresh();
            if is_final || timeout_at(deadline, backoff.wait()).await.is_err() {
                return Err(if in_doubt {
                    StoreError::Indeterminate { cause }
                } else {
                    StoreError::Unavailable { cause }
                });
            }
        }
    }

    async fn write_once(
        &self,
        command: &Bytes,
        permit: &Arc<OwnedSemaphorePermit>,
        deadline: Instant,
    ) -> Outcome {
        self.check_running().map_err(not_applied)?;
        if self.election.writer().is_none() {
            let prepared = timeout_at(deadline, self.prepare_election(command)).await;
            let timed_out = Failure::Timeout("the registry's topic");
            if let Some(response) = prepared.map_err(|_| not_applied(timed_out))?? {
                return Ok(response);
            }
            let elected = self.election.until(|writer| writer.is_some());
            let _elapsed = timeout_at(deadline.min(Instant::now() + APPLY_TIMEOUT), elected).await;
        }
        let writer = self.election.writer().filter(|_| Instant::now() < deadline);
        let writer =
            writer.ok_or_else(|| not_applied(Failure::Timeout("a writer to be elected")))?;
        let outcome = async {
            if writer == self.host.node_id() {
                self.enqueue(command.clone(), Arc::clone(permit)).await
            } else {
                self.forward(writer, command, deadline).await
            }
        };
        tokio::select! {
            biased;
            outcome = timeout_at(deadline, outcome) => outcome.unwrap_or_else(|_| Err(no_response())),
            () = self.election.until(|now| now.is_some_and(|now| now != writer)) => {
                Err(WriteError::Unknown(format!("node {writer} is no longer the writer")))
            }
        }
    }

    /// Creates the topic if it is missing, which starts the election. Returns the response instead
    /// if the command would not change an empty registry.
    async fn prepare_election(&self, command: &Bytes) -> Result<Option<Bytes>, WriteError> {
        if self.read_once().await.map_err(not_applied)?.is_some() {
            return Ok(None);
        }
        let response = self.respond_without_write(M::default(), command).await?;
        if response.is_none() {
            self.create_topic().await.map_err(not_applied)?;
        }
        Ok(response)
    }

    /// The response to `command`, if it would not change `state`.
    async fn respond_without_write(
        &self,
        state: M,
        command: &Bytes,
    ) -> Result<Option<Bytes>, WriteError> {
        let (command, now_ms) = (command.clone(), self.host.clock().wall_ms());
        let decided = self.host.blocking().run(move || {
            let mut batch = Batch::new(state, MESSAGE_BYTES);
            let response = batch.decide(&command, now_ms)?;
            Ok(batch.into_entries().is_empty().then_some(response))
        });
        decided.await.unwrap_or_else(|stopped| Err(not_applied(stopped.into())))
    }

    async fn create_topic(&self) -> Result<(), Failure> {
        let _creating = self.creating.lock().await;
        if self.barrier.end().await?.is_none() {
            topic::create(&self.host).await?;
            // Wakes the reader.
            self.barrier.end().await?;
        }
        Ok(())
    }

    fn admit(&self, command: &Bytes) -> Option<Arc<OwnedSemaphorePermit>> {
        let bytes = u32::try_from(command.len().max(COMMAND_BYTES_MIN)).ok()?;
        Arc::clone(&self.pending).try_acquire_many_owned(bytes).ok().map(Arc::new)
    }

    async fn enqueue(&self, command: Bytes, permit: Arc<OwnedSemaphorePermit>) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        let queued = self.queue.send(Queued { command, reply, _permit: permit });
        queued.map_err(|_| WriteError::NotApplied(Failure::Stopped.to_string()))?;
        outcome.await.unwrap_or_else(|_| Err(no_response()))
    }

    async fn forward(&self, writer: NodeId, command: &Bytes, deadline: Instant) -> Outcome {
        self.metrics.forwarded.increment(1);
        match self.host.call(writer, forward::encode_request(command), deadline).await {
            Ok(response) => forward::decode_response(&response),
            Err(error @ HostError::NotServed(_)) => Err(WriteError::NotApplied(error.to_string())),
            Err(error) => Err(WriteError::Unknown(error.to_string())),
        }
    }
}

impl<M: Machine> Store<M> for TopicStore<M> {
    fn local(&self) -> Result<Arc<M>, StoreError> {
        match &*self.status.borrow() {
            Status::Loading => Err(StoreError::Loading),
            Status::Missing(state) => Ok(Arc::clone(state)),
            Status::Loaded(snapshot) => Ok(Arc::clone(&snapshot.state)),
            Status::Unsuitable(reason) => Err(Failure::from(reason.clone()).into()),
        }
    }

    fn latest(&self) -> BoxFuture<'_, Result<Arc<M>, StoreError>> {
        Box::pin(async {
            if RegistryBug::ReadWithoutBarrier.is_planted() {
                return self.local();
            }
            let started = Instant::now();
            let state = self.read(started + READ_TIMEOUT).await;
            self.metrics.barrier_seconds.record(started.elapsed());
            state.map(Option::unwrap_or_default)
        })
    }

    fn submit(&self, command: Bytes) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        Box::pin(async {
            let started = Instant::now();
            let response = self.write(command).await;
            self.metrics.write_seconds.record(started.elapsed());
            self.metrics.failed_writes.increment(u64::from(response.is_err()));
            response
        })
    }
}

/// An unused registry has no topic, and must not create the group or the offsets topic either.
async fn participate_while_topic_exists<M: Machine>(
    mut member: Member,
    mut status: watch::Receiver<Status<M>>,
    mut stopping: watch::Receiver<bool>,
) {
    let is_unusable =
        |status: &Status<M>| matches!(status, Status::Missing(_) | Status::Unsuitable(_));
    while !*stopping.borrow() {
        tokio::select! {
            biased;
            _ = stopping.changed() => return,
            _ = status.wait_for(|status| matches!(status, Status::Loaded(_))) => {}
        }
        tokio::select! {
            biased;
            _ = stopping.changed() => {}
            _ = status.wait_for(is_unusable) => {}
            () = member.participate() => {}
        }
        if let Err(error) = member.leave().await {
            tracing::debug!(%error, "cannot leave the Schema Registry's group");
        }
    }
}

fn not_applied(failure: Failure) -> WriteError {
    let cause = failure.to_string();
    if failure.is_lasting() { WriteError::Rejected(cause) } else { WriteError::NotApplied(cause) }
}

fn no_response() -> WriteError {
    WriteError::Unknown("the writer did not respond".to_owned())
}
