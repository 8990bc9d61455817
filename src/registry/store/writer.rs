//! The task that decides and commits commands while this node is the writer.
//!
//! A session is the lifetime of one transactional producer. Any error ends it. The next session
//! starts with InitProducerId, which fences all earlier producers and completes or aborts their
//! transaction, so the log then shows the outcome of everything that was in doubt.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_client::{ProducerConfig, Record, TransactionConfig, TransactionalProducer};
use ottla_core::{
    base::{Offset, RegistryBug, TopicId},
    service::{Actor, Host, ServiceName},
};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, oneshot, watch},
    time::Instant,
};

use super::{
    Entry, Machine,
    batch::{Batch, OVERHEAD_BYTES},
    election::Election,
    failure::{Failure, Retries, within},
    forward::{Outcome, WriteError},
    link::client_config,
    metrics::Metrics,
    reader::{Status, applied},
    replica::Snapshot,
    topic::{Bound, Position, TOPIC, Topic},
};
use crate::connect;

/// The limit on each step of a session that waits for the cluster.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// After this long the coordinator aborts the transaction of a writer that has no successor.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(20);
/// A transaction takes no further command after deciding for this long.
const DECIDE_BUDGET: Duration = Duration::from_millis(250);
const RECORD_BATCH_BYTES: usize = 512 << 10;

/// A command that waits for the writer.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) command: Bytes,
    /// Dropping it reports an unknown outcome.
    pub(super) reply: oneshot::Sender<Outcome>,
    /// The command's share of the bound on pending writes.
    pub(super) _permit: Arc<OwnedSemaphorePermit>,
}

impl Queued {
    fn respond(self, outcome: Outcome) {
        // The submitter may have timed out.
        drop(self.reply.send(outcome));
    }
}

/// A command whose response is valid only if its transaction commits.
struct Decided {
    queued: Queued,
    response: Bytes,
}

struct Session {
    producer: TransactionalProducer,
    topic: TopicId,
    /// Clients cannot raise it while a broker has the registry enabled.
    log_start_offset: Offset,
    /// The topic's `max.message.bytes`.
    message_bytes: usize,
}

pub(super) struct Writer<M> {
    pub(super) host: Arc<dyn Host>,
    pub(super) topic: Topic,
    pub(super) election: Arc<Election>,
    pub(super) status: watch::Sender<Status<M>>,
    pub(super) metrics: Metrics,
    /// The writer exits between two transactions once this is true.
    pub(super) stopping: watch::Receiver<bool>,
    pub(super) queue: mpsc::UnboundedReceiver<Queued>,
    /// Commands that were taken from `queue` and are not decided yet.
    pub(super) backlog: VecDeque<Queued>,
}

impl<M: Machine> Writer<M> {
    pub(super) async fn run(mut self) {
        let (election, this) = (Arc::clone(&self.election), Some(self.host.node_id()));
        while !*self.stopping.borrow() {
            tokio::select! {
                biased;
                _ = self.stopping.changed() => break,
                () = election.until(|writer| writer == this) => {}
                Some(queued) = self.queue.recv() => {
                    queued.respond(Err(WriteError::NotApplied(Failure::NotWriter.to_string())));
                    continue;
                }
            }
            tracing::info!("this node is now the Schema Registry's writer");
            self.metrics.is_writer.set(1);
            tokio::select! {
                biased;
                () = election.until(|writer| writer != this) => {}
                () = self.lead() => {}
            }
            tracing::info!("this node is no longer the Schema Registry's writer");
            self.metrics.is_writer.set(0);
            self.reject_pending(&Failure::NotWriter);
        }
        self.queue.close();
        self.reject_pending(&Failure::Stopped);
    }

    /// Runs one session after another, until the node stops.
    async fn lead(&mut self) {
        let mut backoff = Retries::default();
        while !*self.stopping.borrow() {
            let Err(error) = self.run_session(&mut backoff).await else { return };
            self.metrics.writer_failures.increment(1);
            self.reject_pending(&error);
            backoff.report("writer", &error).await;
        }
    }

    async fn run_session(&mut self, backoff: &mut Retries) -> Result<(), Failure> {
        let mut session = within(STEP_TIMEOUT, "the coordinators", self.start_session()).await?;
        loop {
            if self.backlog.is_empty() {
                tokio::select! {
                    biased;
                    _ = self.stopping.changed() => return Ok(()),
                    Some(queued) = self.queue.recv() => self.backlog.push_back(queued),
                }
            }
            self.take_queue();
            self.write_batch(&mut session).await?;
            backoff.reset();
        }
    }

    async fn start_session(&mut self) -> Result<Session, Failure> {
        let location = self.topic.locate().await?.ok_or(Failure::Replaced)?;
        let message_bytes = self.topic.check_config().await?;
        let mut config = TransactionConfig::new(ServiceName::Registry.coordination_id());
        config.timeout = TRANSACTION_TIMEOUT;
        config.producer = ProducerConfig {
            batch_bytes: RECORD_BATCH_BYTES.min(message_bytes.saturating_sub(OVERHEAD_BYTES) / 2),
            request_bytes: message_bytes,
            delivery_timeout: STEP_TIMEOUT,
            ..ProducerConfig::default()
        };
        let client = connect::client(&self.host, Actor::Service, client_config())?;
        // A deposed writer finds out here, instead of fencing its successor again and again.
        self.election.confirm().await;
        let producer = TransactionalProducer::init(client, config).await?;
        let start = self.topic.position(Bound::LogStart).await?;
        let start = start.filter(|start| start.topic == location.id).ok_or(Failure::Replaced)?;
        Ok(Session { producer, topic: start.topic, log_start_offset: start.offset, message_bytes })
    }

    /// Decides the first commands of the backlog, commits them, and responds.
    async fn write_batch(&mut self, session: &mut Session) -> Result<(), Failure> {
        if self.topic.check_config().await? != session.message_bytes {
            return Err(Failure::Reconfigured);
        }
        let base = within(STEP_TIMEOUT, "the end of the topic", self.catch_up(session)).await?;
        let mut state = M::clone(&base.state);
        state.set_origin(self.host.state_topic_origin(session.log_start_offset));
        let (entries, decided) = self.decide(Batch::new(state, session.message_bytes)).await?;
        let result = if entries.is_empty() { Ok(()) } else { self.commit(session, entries).await };
        for Decided { queued, response } in decided {
            queued.respond(match &result {
                Ok(()) => Ok(response),
                Err(error) => Err(WriteError::Unknown(error.to_string())),
            });
        }
        result
    }

    /// A state with every transaction of earlier sessions. The commands in the backlog arrived
    /// before this call, so a decision without entries is a linearizable read even if this writer
    /// is already fenced.
    async fn catch_up(&mut self, session: &Session) -> Result<Snapshot<M>, Failure> {
        // Not the last stable offset: another producer's open transaction could hide ours.
        let end = if RegistryBug::WriterSkipsCatchUp.is_planted() {
            Some(Position { topic: session.topic, offset: Offset::ZERO })
        } else {
            self.topic.position(Bound::HighWatermark).await?
        };
        let end = end.filter(|end| end.topic == session.topic).ok_or(Failure::Replaced)?;
        applied(&self.status, end).await
    }

    async fn decide(&mut self, mut batch: Batch<M>) -> Result<(Vec<Entry>, Vec<Decided>), Failure> {
        let (started, mut decided) = (Instant::now(), Vec::new());
        while !batch.is_full()
            && started.elapsed() < DECIDE_BUDGET
            && let Some(queued) = self.backlog.pop_front()
        {
            if queued.reply.is_closed() {
                continue;
            }
            let (command, now_ms) = (queued.command.clone(), self.host.clock().wall_ms());
            let job = move || (batch.decide(&command, now_ms), batch);
            let outcome;
            (outcome, batch) = self.host.blocking().run(job).await?;
            match outcome {
                Ok(response) => decided.push(Decided { queued, response }),
                Err(error) => queued.respond(Err(error)),
            }
        }
        Ok((batch.into_entries(), decided))
    }

    /// Commits `entries` and waits until the reader has applied them. EndTxn responds before the
    /// commit marker is written, so until then a read could miss them.
    async fn commit(&mut self, session: &mut Session, entries: Vec<Entry>) -> Result<(), Failure> {
        let last = within(STEP_TIMEOUT, "the transaction", self.transact(session, entries)).await?;
        self.metrics.transactions.increment(1);
        if RegistryBug::AcknowledgeBeforeMarker.is_planted()
            || RegistryBug::WriterSkipsCatchUp.is_planted()
        {
            return Ok(());
        }
        let visible = async {
            match last {
                Some(last) => {
                    let end = Position { topic: session.topic, offset: last.plus(1) };
                    applied(&self.status, end).await
                }
                None => self.catch_up(session).await,
            }
        };
        within(STEP_TIMEOUT, "the commit marker", visible).await.map(drop)
    }

    /// Returns the offset of the last entry, unless the leader reported a duplicate without one.
    async fn transact(
        &mut self,
        session: &mut Session,
        entries: Vec<Entry>,
    ) -> Result<Option<Offset>, Failure> {
        let timestamp_ms = self.host.clock().wall_ms();
        let mut last = None;
        session.producer.begin().await?;
        for Entry { key, value } in entries {
            let record = Record { key: Some(key), value, headers: Vec::new(), timestamp_ms };
            last = Some(session.producer.send(TOPIC, Some(0), record).await?);
        }
        session.producer.flush().await?;
        // The producer follows the topic's name, also into a topic that was created again.
        if self.topic.locate().await?.is_none_or(|location| location.id != session.topic) {
            return Err(Failure::Replaced);
        }
        session.producer.commit().await?;
        let Some(receipt) = last else { return Ok(None) };
        let offset = receipt.delivered().await?.offset;
        Ok((offset >= 0).then_some(Offset(offset)))
    }

    fn take_queue(&mut self) {
        self.backlog.extend(std::iter::from_fn(|| self.queue.try_recv().ok()));
    }

    fn reject_pending(&mut self, cause: &Failure) {
        self.take_queue();
        let error = match cause {
            Failure::Unsuitable(_) => WriteError::Rejected(cause.to_string()),
            _ => WriteError::NotApplied(cause.to_string()),
        };
        for queued in self.backlog.drain(..) {
            queued.respond(Err(error.clone()));
        }
    }
}
