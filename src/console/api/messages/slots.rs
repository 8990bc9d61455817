//! The node's limits on concurrent reads.

use std::sync::Arc;

use axum::http::StatusCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::shutting_down;
use crate::ApiError;

const SCANS: usize = 8;
const EXPORTS: usize = 2;
const RESENDS: usize = 2;
const TAILS: usize = 16;
/// The decompressed batches in memory, over all requests.
const BATCHES: usize = 4;

pub(super) type Permit = OwnedSemaphorePermit;

#[derive(Debug, Clone)]
pub(super) struct Slots {
    scans: Arc<Semaphore>,
    exports: Arc<Semaphore>,
    resends: Arc<Semaphore>,
    tails: Arc<Semaphore>,
    batches: Arc<Semaphore>,
}

impl Slots {
    pub(super) fn new() -> Self {
        let [scans, exports, resends, tails, batches] =
            [SCANS, EXPORTS, RESENDS, TAILS, BATCHES].map(|limit| Arc::new(Semaphore::new(limit)));
        Self { scans, exports, resends, tails, batches }
    }

    pub(super) fn scan(&self) -> Result<Permit, ApiError> {
        take(&self.scans, SCANS, "searches and downloads")
    }

    pub(super) fn export(&self) -> Result<Permit, ApiError> {
        take(&self.exports, EXPORTS, "exports")
    }

    pub(super) fn resend(&self) -> Result<Permit, ApiError> {
        take(&self.resends, RESENDS, "records being sent again")
    }

    pub(super) fn tail(&self) -> Result<Permit, ApiError> {
        take(&self.tails, TAILS, "live tails")
    }

    /// Waits for a turn to decompress a batch. Only admitted requests queue here.
    pub(super) async fn batch(&self) -> Result<Permit, ApiError> {
        Arc::clone(&self.batches).acquire_owned().await.map_err(|_| shutting_down())
    }
}

fn take(slots: &Arc<Semaphore>, limit: usize, kind: &str) -> Result<Permit, ApiError> {
    Arc::clone(slots).try_acquire_owned().map_err(|_| {
        let message =
            format!("this node is at its limit of {limit} {kind}: retry, or open another node");
        ApiError::new(StatusCode::TOO_MANY_REQUESTS, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_beyond_the_limit_is_rejected_until_one_ends() {
        let slots = Slots::new();
        let mut held: Vec<_> = (0..SCANS).map(|_| slots.scan().unwrap()).collect();
        assert_eq!(slots.scan().unwrap_err().status(), StatusCode::TOO_MANY_REQUESTS);
        assert!(slots.tail().is_ok());
        held.pop();
        assert!(slots.scan().is_ok());
    }
}
