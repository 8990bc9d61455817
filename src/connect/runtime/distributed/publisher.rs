//! Writes this worker's reports and active topics to the status topic.

use std::{sync::Arc, time::Duration};

use ottla_client::{Client, ClientError, Producer, ProducerConfig};
use ottla_service::topic_log::client_error;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{
    HerderError,
    codec::Entry,
    shared::{Shared, backoff, within},
};

const MAX_BATCH: usize = 1000;
/// Limits the rate at which two workers that both claim a task overwrite each other's reports.
const PAUSE: Duration = Duration::from_millis(10);

/// Creates its producer on first use, and again after a failure.
#[derive(Default)]
pub(super) struct Publisher(Mutex<Option<Arc<Producer>>>);

impl Publisher {
    fn producer(&self, client: &Client) -> Arc<Producer> {
        let config =
            ProducerConfig { linger: Duration::from_millis(1), ..ProducerConfig::default() };
        let create = || Arc::new(Producer::new(client.clone(), config));
        Arc::clone(self.0.lock().get_or_insert_with(create))
    }
}

/// Returns once this worker's state includes `entries`.
pub(super) async fn publish(shared: &Shared, entries: Vec<Entry>) -> Result<(), HerderError> {
    let producer = shared.publisher.producer(&shared.client);
    let topic = &shared.settings.status_topic.name;
    let send = async {
        let mut receipts = Vec::new();
        for entry in entries {
            receipts.push(producer.send(topic, None, shared.record(entry)).await?);
        }
        for receipt in receipts {
            receipt.delivered().await?;
        }
        Ok::<_, ClientError>(())
    };
    let failed = |error| {
        let action = format!("cannot write to status topic '{topic}'");
        HerderError::Storage(client_error(&error).context(action))
    };
    let sent = within("writing to the status topic", send).await;
    sent.and_then(|sent| sent.map_err(failed))
        .inspect_err(|_| *shared.publisher.0.lock() = None)?;
    shared.refresh_statuses().await
}

pub(super) async fn run(shared: Arc<Shared>) {
    let mut failures = 0;
    loop {
        shared.until(|state| state.unpublished().next().is_some()).await;
        let batch: Vec<_> = shared.read(|state| state.unpublished().take(MAX_BATCH).collect());
        let entries = batch.iter().map(|(_, entry)| entry.clone()).collect();
        if let Err(error) = publish(&shared, entries).await {
            failures += 1;
            tracing::warn!(%error, "cannot publish statuses");
            sleep(backoff(failures, Duration::from_secs(5))).await;
            continue;
        }
        failures = 0;
        shared.state.send_modify(|state| {
            for (key, entry) in batch {
                if state.outbox.get(&key) == Some(&entry) {
                    state.outbox.remove(&key);
                }
            }
        });
        sleep(PAUSE).await;
    }
}
