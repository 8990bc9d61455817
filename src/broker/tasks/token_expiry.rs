//! Removes expired delegation tokens from the metadata. Only the active controller's node does so.
//! A token is unusable from its expiry on, whether or not it is removed.

use std::{sync::Arc, time::Duration};

use ottla_cluster::Controllers;
use ottla_controller::{DelegationTokenRequest, Request, TokenChange};
use ottla_core::base::Clock;
use ottla_quorum::Handle;
use tokio::time::{self, Instant};
use tracing::debug;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks for expired tokens after every `interval`, until the task is aborted.
pub async fn run(
    interval: Duration,
    quorum: Handle,
    controllers: Controllers,
    clock: Arc<dyn Clock>,
) {
    loop {
        time::sleep(interval).await;
        let Some(now_ms) = clock.trusted_ms() else { continue };
        let is_due = quorum.status().is_leader()
            && quorum.image().delegation_tokens().values().any(|token| token.is_expired(now_ms));
        if !is_due {
            continue;
        }
        let change = Some(TokenChange::RemoveExpired(()));
        let request =
            Request::DelegationToken(DelegationTokenRequest { now_ms, change, user: None });
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        if let Err(error) = controllers.request(request, None, deadline).await {
            debug!(%error, "cannot remove expired delegation tokens; the next check retries");
        }
    }
}
