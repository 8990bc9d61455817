//! Replays the command topic, and appends to it.
//!
//! All servers of a service write with one transactional ID. A writer initializes it, reads the topic
//! to its end, and commits only if its command is the next one. A commit therefore proves that
//! nothing was written since the state that the command was decided from. The same transaction has
//! the start offsets of a new query, so only the command that is written can set them.

use std::{sync::Arc, time::Duration};

use ottla_client::{
    Client, ConsumedRecord, GroupMetadata, NewTopic, Record, TransactionConfig, TransactionError,
    TransactionalProducer,
};
use ottla_core::service::sql;
use ottla_service::{
    state_topic::{Retention, check_retention, create_if_missing},
    topic_log::{TopicLog, transaction_error},
};
use tokio::{
    sync::{Mutex, mpsc, oneshot, watch},
    time::{sleep, timeout},
};
use tracing::{error, warn};

use super::{
    command::{Codec, Command, MAX_BYTES},
    connect_error,
    state::State,
    within,
};
use crate::{
    model::{Error, Result},
    runtime::StartOffsets,
};

/// Readers wait this long for the transaction of a server that crashed.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// A longer read may be blocked by such a transaction, which a new producer aborts.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The requests for the topic's end that can wait for the follower.
const WAITERS: usize = 256;

type Waiter = oneshot::Sender<Result<()>>;

pub(super) struct CommandTopic {
    client: Client,
    name: String,
    codec: Arc<Codec>,
    state: watch::Receiver<Arc<State>>,
    waiters: mpsc::Sender<Waiter>,
    /// Empty during a write and after a failed one, so that the next write initializes it again.
    /// The number is the producer's next sequence. If the topic has passed it, the producer was fenced.
    producer: Mutex<Option<(TransactionalProducer, u64)>>,
}

/// The result of an append. After an `Err` instead, the command was certainly not committed.
pub(super) enum Appended {
    Committed,
    /// Another server wrote first, or fenced this one. Decide again.
    Conflict(Error),
    /// The command may have been committed.
    InDoubt(Error),
}

/// Applies new commands to the state.
pub(super) struct Follower {
    client: Client,
    log: TopicLog,
    replay: Replay,
    waiters: mpsc::Receiver<Waiter>,
}

struct Replay {
    topic: String,
    codec: Arc<Codec>,
    state: State,
    published: watch::Sender<Arc<State>>,
}

impl CommandTopic {
    /// Creates the topic unless it exists, and replays it. The caller runs the follower.
    pub(super) async fn open(
        client: Client,
        service_id: &str,
        replication_factor: Option<i16>,
        codec: Codec,
    ) -> Result<(Self, Follower)> {
        let name = sql::command_topic(service_id);
        let configs = vec![("max.message.bytes".to_owned(), (2 * MAX_BYTES).to_string())];
        let topic =
            NewTopic { name: name.clone(), partitions: Some(1), replication_factor, configs };
        let partitions = create_if_missing(&client, &topic, Retention::Unlimited)
            .await
            .map_err(connect_error)?;
        if partitions != 1 {
            return Err(Error::fatal(format!(
                "the command topic '{name}' has {partitions} partitions, but must have one; use \
                 another ksql.service.id"
            )));
        }
        // Only a warning, because 0.2.0 started with such a topic.
        if let Err(error) = check_retention(&client, &name, Retention::Unlimited).await {
            warn!(%error, "the command topic may lose commands");
        }
        let mut log = TopicLog::open(&client, &name).await.map_err(connect_error)?;
        let (codec, (published, state)) = (Arc::new(codec), watch::channel(Arc::default()));
        let mut replay = Replay {
            topic: name.clone(),
            codec: Arc::clone(&codec),
            state: State::default(),
            published,
        };
        log.read_to_end(|record| replay.apply(&record)).await.map_err(connect_error)?;
        replay.publish();
        let (sender, waiters) = mpsc::channel(WAITERS);
        let follower = Follower { client: client.clone(), log, replay, waiters };
        let producer = Mutex::new(None);
        Ok((Self { client, name, codec, state, waiters: sender, producer }, follower))
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The commands that this server has read.
    pub(super) fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.borrow())
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<State>> {
        self.state.clone()
    }

    /// The state with every command that was committed before this call.
    pub(super) async fn latest(&self) -> Result<Arc<State>> {
        let stopping = || Error::retriable("the server is stopping; use another server");
        let read = async {
            let (waiter, reached) = oneshot::channel();
            self.waiters.send(waiter).await.map_err(|_| stopping())?;
            reached.await.map_err(|_| stopping())?
        };
        within(READ_TIMEOUT, "reading the command topic", read).await?;
        let state = self.state();
        state.failure.clone().map_or(Ok(state), Err)
    }

    /// Like [`Self::latest`], but falls back to the local state if the cluster does not respond.
    pub(super) async fn recent(&self) -> Arc<State> {
        drop(timeout(STALL_TIMEOUT, self.latest()).await);
        self.state()
    }

    /// Appends `command` if it is the next one. A cancelled call blocks the readers of every server
    /// for up to [`TRANSACTION_TIMEOUT`].
    pub(super) async fn append(
        &self,
        command: &Command,
        offsets: Option<&StartOffsets>,
        now_ms: i64,
    ) -> Result<Appended> {
        let record = self.codec.encode(command, now_ms)?;
        let written = timeout(WRITE_TIMEOUT, self.write(command.sequence, record, offsets)).await;
        written.unwrap_or_else(|_| Ok(in_doubt("timed out")))
    }

    async fn write(
        &self,
        sequence: u64,
        record: Record,
        offsets: Option<&StartOffsets>,
    ) -> Result<Appended> {
        let mut slot = self.producer.lock().await;
        let overtaken = || {
            let cause = "other servers kept writing to the command topic; try again";
            Ok(Appended::Conflict(Error::retriable(cause)))
        };
        // A new producer would needlessly fence the server that is writing the next command.
        if self.state().next_sequence != sequence {
            return overtaken();
        }
        let mut reusable = slot.take().filter(|(_, next)| *next == sequence);
        if reusable.is_some() && !matches!(timeout(STALL_TIMEOUT, self.latest()).await, Ok(Ok(_))) {
            reusable = None;
        }
        let mut producer = match reusable {
            Some((producer, _)) => producer,
            None => match self.initialize().await {
                Ok(producer) => {
                    self.latest().await?;
                    producer
                }
                Err(error) => return self.not_committed(&error),
            },
        };
        let next_sequence = self.state().next_sequence;
        if next_sequence != sequence {
            *slot = Some((producer, next_sequence));
            return overtaken();
        }
        let commit = async {
            producer.begin().await?;
            producer.send(&self.name, Some(0), record).await?;
            if let Some(StartOffsets { group, offsets }) = offsets {
                producer.send_offsets(offsets, &GroupMetadata::standalone(group)).await?;
            }
            producer.commit().await
        };
        match commit.await {
            Ok(()) => {
                *slot = Some((producer, sequence + 1));
                Ok(Appended::Committed)
            }
            Err(error) if error.may_have_committed() => Ok(in_doubt(error)),
            Err(error) => {
                // An open transaction would block the readers of every server.
                drop(timeout(STALL_TIMEOUT, producer.abort()).await);
                self.not_committed(&error)
            }
        }
    }

    async fn initialize(&self) -> Result<TransactionalProducer, TransactionError> {
        let mut config = TransactionConfig::new(self.name.clone());
        config.timeout = TRANSACTION_TIMEOUT;
        config.producer.linger = Duration::ZERO;
        config.producer.request_bytes = 2 * MAX_BYTES;
        TransactionalProducer::init(self.client.clone(), config).await
    }

    fn not_committed(&self, error: &TransactionError) -> Result<Appended> {
        let error = connect_error(transaction_error(error))
            .context(format!("cannot write to the command topic '{}'", self.name));
        match error.kind {
            crate::model::ErrorKind::Retriable => Ok(Appended::Conflict(error)),
            _ => Err(error),
        }
    }
}

fn in_doubt(cause: impl std::fmt::Display) -> Appended {
    Appended::InDoubt(Error::retriable(format!(
        "cannot write to the command topic: {cause}; the statement may have taken effect, so check \
         before you repeat it"
    )))
}

impl Follower {
    /// Runs until the [`CommandTopic`] is dropped.
    pub(super) async fn run(mut self) {
        loop {
            let mut waiters = Vec::new();
            let read = tokio::select! {
                received = self.waiters.recv_many(&mut waiters, WAITERS) => {
                    if received == 0 {
                        return;
                    }
                    self.log.read_to_end(|record| self.replay.apply(&record)).await
                }
                records = self.log.poll(READ_TIMEOUT) => {
                    records.map(|records| records.iter().for_each(|it| self.replay.apply(it)))
                }
            };
            self.replay.publish();
            let read = read.map_err(connect_error);
            for waiter in waiters {
                drop(waiter.send(read.clone()));
            }
            if let Err(error) = read {
                warn!(%error, "cannot follow the command topic");
                sleep(RETRY_PAUSE).await;
                // The new reader starts at the beginning, and the state ignores what it has applied.
                if let Ok(log) = TopicLog::open(&self.client, &self.replay.topic).await {
                    self.log = log;
                }
            }
        }
    }
}

impl Replay {
    fn apply(&mut self, record: &ConsumedRecord) {
        if self.state.failure.is_some() {
            return;
        }
        let decoded = self.codec.decode(record);
        if let Err(error) = decoded.and_then(|(command, trust)| self.state.apply(command, trust)) {
            let place = format!("offset {} of the command topic '{}'", record.offset, self.topic);
            let error = error.context(format!("cannot replay {place}"));
            error!(%error, "queries continue, but the catalog is now read-only on this server");
            self.state.failure = Some(error);
        }
    }

    fn publish(&self) {
        let version = |state: &State| (state.next_sequence, state.failure.is_some());
        if version(&self.published.borrow()) != version(&self.state) {
            self.published.send_replace(Arc::new(self.state.clone()));
        }
    }
}
