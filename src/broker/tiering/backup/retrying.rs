//! A bucket that repeats failed requests for minutes, because a store throttles while it scales.

use std::{fmt, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use rand::{SeedableRng as _, rngs::SmallRng};
use tokio::time::{Instant, sleep};

use crate::{
    bucket::{
        Bucket, BucketError, Condition, Entry, ErrorKind, Object, Reply, SharedBucket, Version,
    },
    tier::Retry,
};

/// For how long one request is repeated.
const TIMEOUT: Duration = Duration::from_mins(10);
/// Applies until the store has responded, because the URL may be wrong.
const FIRST_TIMEOUT: Duration = Duration::from_mins(2);
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);

/// Receives a line for the operator while a command waits.
pub type Notify = Arc<dyn Fn(&str) + Send + Sync>;

/// See the module.
pub struct Retrying {
    bucket: SharedBucket,
    notify: Notify,
    state: Mutex<State>,
}

struct State {
    random: SmallRng,
    /// Zero once a request has timed out, so that the callers' own retries do not multiply it.
    timeout: Duration,
    next_notice: Instant,
}

impl Retrying {
    pub fn new(bucket: SharedBucket, seed: u64, notify: Notify) -> Self {
        let random = SmallRng::seed_from_u64(seed);
        let state = State { random, timeout: FIRST_TIMEOUT, next_notice: Instant::now() };
        Self { bucket, notify, state: Mutex::new(state) }
    }

    async fn repeat<'a, T: Send>(
        &self,
        request: impl Fn() -> Reply<'a, T>,
    ) -> Result<T, BucketError> {
        let (started, mut backoff, mut is_in_doubt) = (Instant::now(), Retry::default(), false);
        loop {
            let mut result = request().await;
            match &result {
                Err(error) if error.is_temporary() => {
                    is_in_doubt |= error.kind == ErrorKind::Unknown;
                    if let Some(pause) = self.pause(error, started, &mut backoff) {
                        sleep(pause).await;
                        continue;
                    }
                }
                _ => self.state.lock().timeout = TIMEOUT,
            }
            // A write can conflict with its own earlier attempt.
            if is_in_doubt && let Err(error) = &mut result {
                error.kind = ErrorKind::Unknown;
            }
            return result;
        }
    }

    /// `None` once the request has timed out.
    fn pause(
        &self,
        error: &BucketError,
        started: Instant,
        backoff: &mut Retry,
    ) -> Option<Duration> {
        let (now, mut state) = (Instant::now(), self.state.lock());
        let left = state.timeout.saturating_sub(now - started);
        if left.is_zero() {
            state.timeout = Duration::ZERO;
            return None;
        }
        if now >= state.next_notice {
            state.next_notice = now + NOTICE_INTERVAL;
            (self.notify)(&format!("{error}; retrying for up to {} s more", left.as_secs()));
        }
        Some(left.min(Duration::from_millis(backoff.next_pause_ms(&mut state.random))))
    }
}

impl BucketError {
    /// Whether the same request may succeed later.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::Unknown)
    }
}

impl fmt::Debug for Retrying {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bucket.fmt(f)
    }
}

impl Bucket for Retrying {
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> Reply<'a, Object> {
        Box::pin(self.repeat(move || self.bucket.get(key, range.clone())))
    }

    fn put<'a>(&'a self, key: &'a str, body: Vec<Bytes>, when: Condition) -> Reply<'a, Version> {
        Box::pin(self.repeat(move || self.bucket.put(key, body.clone(), when.clone())))
    }

    fn delete<'a>(&'a self, key: &'a str) -> Reply<'a, ()> {
        Box::pin(self.repeat(move || self.bucket.delete(key)))
    }

    fn list<'a>(&'a self, directory: &'a str, limit: usize) -> Reply<'a, Vec<Entry>> {
        Box::pin(self.repeat(move || self.bucket.list(directory, limit)))
    }

    fn directories<'a>(&'a self, directory: &'a str) -> Reply<'a, Vec<String>> {
        Box::pin(self.repeat(move || self.bucket.directories(directory)))
    }

    fn verified_size<'a>(&'a self, key: &'a str) -> Reply<'a, Option<u64>> {
        Box::pin(self.repeat(move || self.bucket.verified_size(key)))
    }
}
