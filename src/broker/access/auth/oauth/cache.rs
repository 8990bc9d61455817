//! Keeps an issuer's keys current.
//!
//! One task makes every request to the issuer, so at most one is in flight. It pauses after each.
//! The pause doubles up to a maximum and is reset when the keys change. That is both the backoff
//! after a failure and the rate limit for refreshes that clients trigger with unknown key ids.
//! A failed request leaves the previous keys in use.

use std::{fmt, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use metrics::{Counter, counter, describe_counter};
use ottla_core::base::{Backoff, LogLimit};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use super::{keys::KeySet, source::FetchError};

/// The longest time that a login waits for a refresh. Clients allow about 10 s for a connection.
const LOGIN_WAIT: Duration = Duration::from_secs(5);

/// When to request the keys.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    /// The time between refreshes that no login triggers.
    pub(super) interval: Duration,
    /// The first pause between two requests.
    pub(super) backoff: Duration,
    pub(super) max_backoff: Duration,
}

/// The state of the cache at one moment.
#[derive(Debug, Clone, Default)]
pub(super) struct Snapshot {
    /// Empty until the first request succeeds. The pointer changes only if the keys do.
    pub(super) keys: Arc<KeySet>,
    /// The error of the last request, if it failed.
    pub(super) failure: Option<Arc<FetchError>>,
    started: u64,
    completed: u64,
    paused_until: Option<Instant>,
}

impl Snapshot {
    /// Whether a request has completed, with any result.
    pub(super) const fn is_initialized(&self) -> bool {
        self.completed > 0
    }
}

/// The keys of one listener. Dropping it stops the refresh.
pub(super) struct KeyCache {
    state: watch::Receiver<Snapshot>,
    demand: Arc<Notify>,
    /// The refresh task, until it is spawned.
    task: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl KeyCache {
    /// Starts the refresh on the current runtime, or without one at the first login. `location`
    /// names the source in logs.
    pub(super) fn new<F>(
        listener: &str,
        location: String,
        schedule: Schedule,
        metrics: &JwksMetrics,
        fetch: impl Fn() -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Result<KeySet, FetchError>> + Send + 'static,
    {
        let (sender, state) = watch::channel(Snapshot::default());
        let demand = Arc::new(Notify::new());
        let reporter = Reporter {
            listener: listener.to_owned(),
            location,
            log_limit: LogLimit::default(),
            metrics: metrics.clone(),
        };
        let refresh = refresh(fetch, schedule, sender.clone(), Arc::clone(&demand), reporter);
        let task = async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                () = refresh => {}
            }
        };
        let cache = Self { state, demand, task: Mutex::new(Some(Box::pin(task))) };
        cache.spawn();
        cache
    }

    fn spawn(&self) {
        if let Ok(runtime) = Handle::try_current()
            && let Some(task) = self.task.lock().take()
        {
            runtime.spawn(task);
        }
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        self.state.borrow().clone()
    }

    /// Requests a refresh because the keys in `stale` did not verify a token, and waits for the
    /// result. Returns immediately if the rate limit delays the request beyond [`LOGIN_WAIT`].
    pub(super) async fn refreshed(&self, stale: &Snapshot) -> Snapshot {
        self.spawn();
        self.demand.notify_one();
        let deadline = Instant::now() + LOGIN_WAIT;
        let mut state = self.state.clone();
        let is_settled = state.wait_for(|current| {
            !Arc::ptr_eq(&current.keys, &stale.keys)
                // A request that was already in flight may predate the token's key.
                || current.completed > stale.started
                || current.paused_until.is_some_and(|until| until >= deadline)
        });
        let _ = timeout(LOGIN_WAIT, is_settled).await;
        self.snapshot()
    }
}

impl fmt::Debug for KeyCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyCache").finish_non_exhaustive()
    }
}

async fn refresh<F: Future<Output = Result<KeySet, FetchError>>>(
    fetch: impl Fn() -> F,
    schedule: Schedule,
    state: watch::Sender<Snapshot>,
    demand: Arc<Notify>,
    reporter: Reporter,
) {
    let mut backoff = Backoff::new(schedule.backoff, schedule.max_backoff);
    loop {
        state.send_modify(|state| state.started += 1);
        let mut next = state.borrow().clone();
        match fetch().await {
            Ok(keys) => {
                let has_changed = !keys.has_same_keys(&next.keys);
                let should_log = has_changed || next.failure.is_some() || !next.is_initialized();
                reporter.loaded(&keys, should_log);
                if has_changed {
                    next.keys = Arc::new(keys);
                    backoff.reset();
                }
                next.failure = None;
            }
            Err(error) => {
                reporter.failed(&error, &next.keys);
                next.failure = Some(Arc::new(error));
            }
        }
        let pause = backoff.next_pause();
        let has_failed = next.failure.is_some();
        // The rate limit must not delay the periodic refresh.
        let wait = if has_failed { pause } else { pause.min(schedule.interval) };
        next.completed = next.started;
        next.paused_until = Some(Instant::now() + wait);
        state.send_replace(next);

        sleep(wait).await;
        if !has_failed {
            let _ = timeout(schedule.interval - wait, demand.notified()).await;
        }
    }
}

/// Counts the requests of all listeners.
#[derive(Debug, Clone)]
pub(crate) struct JwksMetrics {
    successes: Counter,
    failures: Counter,
}

impl Default for JwksMetrics {
    fn default() -> Self {
        const REFRESHES: &str = "ottla_jwks_refreshes_total";
        describe_counter!(REFRESHES, "Attempts to load an OAuth issuer's keys, by result.");
        Self {
            successes: counter!(REFRESHES, "result" => "success"),
            failures: counter!(REFRESHES, "result" => "failure"),
        }
    }
}

/// Logs and counts the results of requests.
struct Reporter {
    listener: String,
    location: String,
    log_limit: LogLimit,
    metrics: JwksMetrics,
}

impl Reporter {
    fn loaded(&self, keys: &KeySet, should_log: bool) {
        self.metrics.successes.increment(1);
        let (Self { listener, location, .. }, (usable, skipped)) = (self, keys.counts());
        if should_log && usable == 0 {
            warn!(%listener, %location, skipped, "the JWKS has no usable key, so OAUTHBEARER logins fail");
        } else if should_log {
            info!(%listener, %location, usable, skipped, "loaded the JWKS");
        }
    }

    fn failed(&self, error: &FetchError, kept: &KeySet) {
        self.metrics.failures.increment(1);
        let (Self { listener, location, .. }, (cached_keys, _)) = (self, kept.counts());
        if let Some(suppressed) = self.log_limit.permits() {
            warn!(%listener, %location, %error, cached_keys, suppressed, "cannot load the JWKS; retrying");
        }
    }
}
