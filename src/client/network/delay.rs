//! Reports a long wait for a broker while the wait continues.

use std::{fmt, time::Duration};

/// A shorter wait is not reported, unless it outlasts the request's timeout.
pub(crate) const SLOW: Duration = Duration::from_secs(5);

/// What the client is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Delay {
    /// The first response on a new connection.
    Handshake,
    /// The response to a request that is not a long poll.
    Response,
    /// The end of a throttle, which extends the request's timeout.
    Throttle,
}

/// Receives each long wait once.
pub trait DelayObserver: fmt::Debug + Send + Sync {
    fn delayed(&self, address: &str, delay: Delay);
}

/// Awaits `future`, and calls `report` if it is still pending after `limit`.
pub(crate) async fn report_after<F: Future + Unpin>(
    limit: Duration,
    mut future: F,
    report: impl FnOnce(),
) -> F::Output {
    if let Ok(output) = tokio::time::timeout(limit, &mut future).await {
        return output;
    }
    report();
    future.await
}
