//! Polling for asynchronous conditions.

use std::time::Duration;

use tokio::time::{sleep, timeout};

/// The hang guard: far longer than any operation in these tests takes.
pub(crate) const LONG: Duration = Duration::from_secs(60);

/// Polls until `poll` returns a value. Fails the test after [`LONG`].
pub(crate) async fn eventually<T>(condition: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let found = timeout(LONG, async {
        loop {
            if let Some(found) = poll() {
                return found;
            }
            sleep(Duration::from_millis(20)).await;
        }
    });
    found.await.unwrap_or_else(|_| panic!("timed out waiting for: {condition}"))
}
