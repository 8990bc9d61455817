//! What the herder's loops share, and the waits that several of them need.

use std::{sync::Arc, time::Duration};

use ottla_client::{Client, Record};
use ottla_connect_api::{Catalog, Error, RunState, Status};
use ottla_core::base::{Backoff, Clock};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use super::{
    HerderError, Settings, codec::Entry, follower::Reader, publisher::Publisher, state::State,
    writer::Writer,
};
use crate::task::Runtime;

/// The limit of each step of a request.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const MAX_TRACE_BYTES: usize = 16 << 10;

pub(super) struct Shared {
    pub settings: Settings,
    pub client: Client,
    pub catalog: Arc<Catalog>,
    pub clock: Arc<dyn Clock>,
    pub runtime: Runtime,
    pub state: watch::Sender<State>,
    /// When the last request was sent that the coordinator accepted from this member.
    pub confirmed: watch::Sender<Instant>,
    pub heartbeat_now: Notify,
    pub config_reader: Reader,
    pub status_reader: Reader,
    pub writer: Writer,
    pub publisher: Publisher,
}

impl Shared {
    /// `read` must not change the state.
    pub(super) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state.borrow())
    }

    pub(super) async fn until(&self, condition: impl FnMut(&State) -> bool) {
        // The wait cannot fail, because `self` holds the sender.
        let _ = self.state.subscribe().wait_for(condition).await;
    }

    /// Reads the config topic to its end.
    pub(super) async fn refresh_configs(&self) -> Result<(), HerderError> {
        within("reading the config topic", self.config_reader.read_to_end()).await??;
        self.check_config_topic()
    }

    pub(super) async fn refresh_statuses(&self) -> Result<(), HerderError> {
        within("reading the status topic", self.status_reader.read_to_end()).await?
    }

    /// Reads the config and status topics to their ends.
    pub(super) async fn refresh(&self) -> Result<(), HerderError> {
        let (configs, statuses) = tokio::join!(self.refresh_configs(), self.refresh_statuses());
        configs.and(statuses)
    }

    pub(super) fn check_config_topic(&self) -> Result<(), HerderError> {
        let Some((offset, error)) = self.read(|state| state.configs.unreadable) else {
            return Ok(());
        };
        let topic = &self.settings.config_topic.name;
        Err(HerderError::Storage(Error::fatal(format!(
            "cannot use config topic '{topic}', because the record at offset {offset} {error}; \
             ottla-connect cannot share this topic with Kafka Connect or a newer release, so set \
             config.storage.topic and status.storage.topic to new topics, or upgrade this worker"
        ))))
    }

    /// Waits for a new heartbeat to succeed, or for this worker to lose the group. Either way, the
    /// state then shows what the worker owned at some moment after this call.
    pub(super) async fn confirm_membership(&self) {
        let (now, mut confirmed) = (Instant::now(), self.confirmed.subscribe());
        self.heartbeat_now.notify_one();
        tokio::select! {
            _ = confirmed.wait_for(|at| *at >= now) => {}
            () = self.until(|state| state.member.is_none()) => {}
        }
    }

    pub(super) fn status(&self, state: RunState, mut trace: Option<String>) -> Status {
        if let Some(trace) = &mut trace {
            trace.truncate(trace.floor_char_boundary(MAX_TRACE_BYTES));
        }
        Status { state, worker_id: self.settings.worker_id.clone(), trace }
    }

    pub(super) fn record(&self, entry: Entry) -> Record {
        let timestamp_ms = self.clock.wall_ms();
        Record { key: Some(entry.key), value: entry.value, headers: Vec::new(), timestamp_ms }
    }
}

pub(super) async fn within<T>(
    action: &'static str,
    step: impl Future<Output = T>,
) -> Result<T, HerderError> {
    timeout(STEP_TIMEOUT, step).await.map_err(|_| HerderError::Timeout(action))
}

/// The wait after `failures` consecutive failures, from 100 ms to `max`.
pub(super) fn backoff(failures: u32, max: Duration) -> Duration {
    Backoff::new(Duration::from_millis(100), max).pause(failures.saturating_sub(1))
}
