//! Follows the config topic or the status topic, and applies its records to the state.

use std::{sync::Arc, time::Duration};

use ottla_client::{Client, ConsumedRecord};
use ottla_connect_api::{Error, Result};
use ottla_service::topic_log::TopicLog;
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep,
};

use super::{
    HerderError,
    codec::Entry,
    configs::Configs,
    shared::{Shared, backoff},
    state::State,
    statuses::Statuses,
};

const MAX_WAITERS: usize = 1024;

type Waiter = oneshot::Sender<Result<()>>;

/// The state that a topic holds.
pub(super) trait Table: Default + Send + 'static {
    fn of(state: &mut State) -> &mut Self;
    fn consume(&mut self, record: ConsumedRecord);
}

impl Table for Configs {
    fn of(state: &mut State) -> &mut Self {
        &mut state.configs
    }

    fn consume(&mut self, record: ConsumedRecord) {
        self.apply(record.offset, &entry(record));
    }
}

impl Table for Statuses {
    fn of(state: &mut State) -> &mut Self {
        &mut state.statuses
    }

    fn consume(&mut self, record: ConsumedRecord) {
        let offset = record.offset;
        if let Err(error) = self.apply(&entry(record)) {
            tracing::debug!(offset, "skipping a record of the status topic that {error}");
        }
    }
}

fn entry(record: ConsumedRecord) -> Entry {
    Entry { key: record.key.unwrap_or_default(), value: record.value }
}

/// Sends requests to a [`Follower`].
pub(super) struct Reader(mpsc::Sender<Waiter>);

impl Reader {
    /// Returns once the state includes every record that was committed before this call.
    pub(super) async fn read_to_end(&self) -> Result<(), HerderError> {
        let (waiter, done) = oneshot::channel();
        // If the follower has exited, the waiter is dropped.
        let _ = self.0.send(waiter).await;
        let stopped = || Err(Error::retriable("the worker is shutting down; use another worker"));
        done.await.unwrap_or_else(|_| stopped()).map_err(HerderError::Storage)
    }
}

pub(super) struct Follower {
    topic: String,
    log: TopicLog,
    waiters: mpsc::Receiver<Waiter>,
}

impl Follower {
    /// Reads `topic` to its end.
    pub(super) async fn open<T: Table>(client: &Client, topic: &str) -> Result<(Self, Reader, T)> {
        let (log, table) = load(client, topic).await?;
        let (sender, waiters) = mpsc::channel(MAX_WAITERS);
        Ok((Self { topic: topic.to_owned(), log, waiters }, Reader(sender), table))
    }

    pub(super) async fn run<T: Table>(mut self, shared: Arc<Shared>) {
        loop {
            let Err(mut error) = self.step::<T>(&shared).await else { continue };
            for failures in 1..=u32::MAX {
                tracing::warn!(topic = self.topic, %error, "reading the topic again");
                while let Ok(waiter) = self.waiters.try_recv() {
                    let _ = waiter.send(Err(error.clone()));
                }
                sleep(backoff(failures, Duration::from_secs(5))).await;
                match load(&shared.client, &self.topic).await {
                    Ok((log, table)) => {
                        self.log = log;
                        shared.state.send_modify(|state| *T::of(state) = table);
                        break;
                    }
                    Err(next) => error = next,
                }
            }
        }
    }

    async fn step<T: Table>(&mut self, shared: &Shared) -> Result<()> {
        let apply = |record| shared.state.send_modify(|state| T::of(state).consume(record));
        let mut waiters = Vec::new();
        tokio::select! {
            records = self.log.poll(Duration::from_secs(10)) => {
                records?.into_iter().for_each(apply);
                Ok(())
            }
            1.. = self.waiters.recv_many(&mut waiters, MAX_WAITERS) => {
                let result = self.log.read_to_end(apply).await;
                for waiter in waiters {
                    let _ = waiter.send(result.clone());
                }
                result
            }
        }
    }
}

async fn load<T: Table>(client: &Client, topic: &str) -> Result<(TopicLog, T)> {
    let mut log = TopicLog::open(client, topic).await?;
    let mut table = T::default();
    log.read_to_end(|record| table.consume(record)).await?;
    Ok((log, table))
}
