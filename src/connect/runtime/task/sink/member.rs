//! A sink's consumer, which leaves its group even if the task is aborted.
//!
//! A member that does not leave blocks its group's next rebalance for a session timeout.

use std::{
    ops::{Deref, DerefMut},
    time::Duration,
};

use ottla_client::{Client, Consumer, ConsumerConfig};
use tokio::{runtime::Handle, task::JoinHandle, time::timeout};

/// How long the task waits for the coordinator's response.
const WAIT: Duration = Duration::from_secs(10);
/// How long the request continues in the background.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(45);

pub(super) struct Member {
    client: Client,
    config: ConsumerConfig,
    consumer: Consumer,
}

impl Member {
    pub(super) fn new(client: Client, config: ConsumerConfig) -> Self {
        Self { consumer: Consumer::new(client.clone(), config.clone()), client, config }
    }

    /// Replaces the consumer by one without a subscription. Cancelling does not stop the request.
    pub(super) async fn leave(&mut self) {
        if let Some(leaving) = self.start_leaving() {
            drop(timeout(WAIT, leaving).await);
        }
    }

    fn start_leaving(&mut self) -> Option<JoinHandle<()>> {
        let runtime = Handle::try_current().ok()?;
        let next = Consumer::new(self.client.clone(), self.config.clone());
        let consumer = std::mem::replace(&mut self.consumer, next);
        Some(runtime.spawn(async move {
            if let Ok(Err(error)) = timeout(LEAVE_TIMEOUT, consumer.close()).await {
                tracing::debug!(%error, "cannot leave the group");
            }
        }))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.start_leaving();
    }
}

impl Deref for Member {
    type Target = Consumer;

    fn deref(&self) -> &Consumer {
        &self.consumer
    }
}

impl DerefMut for Member {
    fn deref_mut(&mut self) -> &mut Consumer {
        &mut self.consumer
    }
}
