//! Renews a certificate that was issued from the cluster secret.

use std::{sync::Arc, time::Duration};

use ottla_core::base::{Clock, NodeId, calendar::day};
use tokio::time::sleep;
use tracing::{debug, error};

use super::{
    automatic::{DAY_MS, Issued},
    credentials::Credentials,
    watch::Metrics,
};

/// The wall clock is polled, because it can step and a timer does not follow it.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Issues a new certificate every day, and whenever the clock has stepped back before the last one.
#[derive(Debug)]
pub(crate) struct Renewal {
    issued: Issued,
    node_id: NodeId,
    clock: Arc<dyn Clock>,
    metrics: Metrics,
}

impl Renewal {
    /// `None` if `credentials` were loaded from files. Metrics go to the current recorder.
    pub(crate) fn of(credentials: &Credentials, clock: Arc<dyn Clock>) -> Option<Self> {
        let issued = credentials.issued.clone()?;
        let metrics = Metrics::new();
        metrics.show(credentials);
        Some(Self { issued, node_id: credentials.node_id(), clock, metrics })
    }

    /// Passes each new certificate to `apply`. Never returns.
    pub(crate) async fn run(mut self, apply: impl Fn(&Credentials)) {
        loop {
            sleep(POLL_INTERVAL).await;
            let now_ms = self.clock.wall_ms();
            if (0..DAY_MS).contains(&now_ms.saturating_sub(self.issued.at_ms)) {
                continue;
            }
            match Credentials::from_secrets(&self.issued.secrets, self.node_id, now_ms) {
                Ok(renewed) => {
                    self.issued.at_ms = now_ms;
                    self.metrics.show(&renewed);
                    apply(&renewed);
                    debug!(valid_until = %day(renewed.not_after_ms()), "renewed the certificate");
                }
                Err(error) => {
                    error!(%error, "cannot renew the certificate; check the system clock");
                }
            }
        }
    }
}
