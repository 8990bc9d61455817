//! The quota stage of the request pipeline: charges a request to its client's quotas, and mutes the
//! connection until the debt is repaid (KIP-219).
//!
//! A share consumer must acknowledge before its locks expire. The records that it receives therefore
//! delay its next acquisition instead of muting it, and a mute for any other usage pauses its locks.
//!
//! A request that no quota applies to has no [`Meter`], so it touches no bucket and reads no clock.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use kafka_protocol::messages::RequestKind;
use ottla_access::net::Started;
use ottla_channels::share_leader::ShareConnection;
use ottla_core::{
    protocol::{
        api::{Body, RequestBody},
        fetch_response::{FetchResponse, RecordSource},
    },
    security::{Principal, quota::QuotaKind},
};
use ottla_limits::quota::{Client, Enforcement, Limit};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, sleep};

use super::{request::RequestContext, table};
use crate::Context;

/// How often a delayed connection checks whether its quota has changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The longest that the first Produce or Fetch of a connection waits for an existing debt. It is well
/// below the clients' request timeouts.
const FIRST_RESPONSE_DELAY_MAX: Duration = Duration::from_secs(5);

/// The encoded size of a partition in a Fetch response, without its records.
const FETCH_PARTITION_BYTES: usize = 40;

/// The quotas that an API is charged to. All but `Exempt` include `request_percentage`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuotaClass {
    /// None, because a delay could fail the client's authentication.
    Exempt,
    RequestTime,
    /// The size of the request.
    ProduceBytes,
    /// The size of the response.
    FetchBytes,
    /// The size of the records that a share consumer acquires.
    AcquiredBytes,
    /// The partitions created or deleted, with the first version that can be rejected for them.
    Mutations(i16),
}

impl QuotaClass {
    /// The quota besides `request_percentage`.
    const fn kind(self) -> Option<QuotaKind> {
        match self {
            Self::Exempt | Self::RequestTime => None,
            Self::ProduceBytes => Some(QuotaKind::ProducerByteRate),
            Self::FetchBytes | Self::AcquiredBytes => Some(QuotaKind::ConsumerByteRate),
            Self::Mutations(_) => Some(QuotaKind::ControllerMutationRate),
        }
    }

    /// How the controller treats the request's mutations. Automatic topic creation is strict,
    /// because clients retry an unknown topic.
    pub(crate) const fn enforcement(self, version: i16) -> Enforcement {
        match self {
            Self::Mutations(strict_since) if version < strict_since => Enforcement::Permissive,
            _ => Enforcement::Strict,
        }
    }
}

/// The quota state of one connection.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// Delays the next request.
    mute: DelaySlot,
    /// Delays the next acquisition. It does not follow the bucket's later debt, or other consumers of
    /// the same quota could starve this one.
    acquisition: DelaySlot,
    /// Whether a Produce or Fetch has been charged.
    has_transferred: AtomicBool,
    /// Whether a ShareFetch has arrived under a byte rate.
    has_share_fetched: AtomicBool,
}

impl Throttle {
    /// When the connection should check again whether it may read a request, or `None` if it may now.
    pub(crate) fn muted_until(&self, context: &Context) -> Option<Instant> {
        self.mute.next_check(context)
    }
}

/// A delay of a connection, and its cause.
#[derive(Debug)]
struct Delay {
    until: Instant,
    limit: Limit,
    principal: Principal,
    client_id: Arc<str>,
}

/// The longest current delay of one kind.
#[derive(Debug, Default)]
struct DelaySlot(Mutex<Option<Delay>>);

impl DelaySlot {
    /// `None` if the delay is over. A change of the quota ends it; the next request is charged under
    /// the new one.
    fn next_check(&self, context: &Context) -> Option<Instant> {
        let mut slot = self.0.lock();
        let (delay, now) = (slot.as_ref()?, Instant::now());
        let client = Client { user: delay.principal.name(), id: &delay.client_id };
        let current =
            || context.throttler.limit(context.image().quotas(), delay.limit.kind(), client);
        if delay.until > now && current() == Some(delay.limit) {
            return Some(delay.until.min(now + RECHECK_INTERVAL));
        }
        *slot = None;
        None
    }
}

/// What a request has used before its client is known.
pub(crate) struct Usage {
    frame_bytes: usize,
    /// `None` if no client has a `request_percentage`.
    cpu_time: Option<Duration>,
}

impl Usage {
    pub(crate) fn new(context: &Context, frame_bytes: usize) -> Self {
        let is_timed = context.image().quotas().has(QuotaKind::RequestPercentage);
        Self { frame_bytes, cpu_time: is_timed.then_some(Duration::ZERO) }
    }

    /// Runs `work` and adds its CPU time.
    pub(crate) fn timed<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let Some(total) = &mut self.cpu_time else { return work() };
        let since = thread_cpu_time();
        let output = work();
        *total += thread_cpu_time().saturating_sub(since);
        output
    }
}

/// Charges one request.
#[derive(Debug)]
pub(crate) struct Meter {
    context: Context,
    throttle: Arc<Throttle>,
    shares: Weak<ShareConnection>,
    class: QuotaClass,
    principal: Principal,
    client_id: Arc<str>,
    /// The limit of [`QuotaClass::kind`].
    class_limit: Option<Limit>,
    time_limit: Option<Limit>,
    /// The thread's CPU clock at the last charge, while the handler is being polled.
    polled_since: Mutex<Option<Duration>>,
}

/// Starts a request under its client's quotas. `throttle` is `None` until the client has logged in.
pub(crate) async fn dispatch(
    mut context: RequestContext,
    request: RequestBody,
    throttle: Option<Arc<Throttle>>,
    usage: Usage,
) -> Started {
    let meter = throttle.and_then(|throttle| Meter::new(&context, throttle)).map(Arc::new);
    let first_delay = meter.as_ref().map_or(Duration::ZERO, |meter| meter.begin(&usage));
    // A producer that times out sends its records again, which adds to its debt.
    let first_delay = match &request {
        Body::Codec(RequestKind::Produce(produce)) => {
            first_delay.min(Duration::from_millis(produce.timeout_ms.try_into().unwrap_or(0)) / 2)
        }
        _ => first_delay,
    };
    context.meter.clone_from(&meter);
    let mut start = pin!(table::dispatch(context, request));
    let started = poll_fn(|cx| match &meter {
        Some(meter) => meter.timed(|| start.as_mut().poll(cx)),
        None => start.as_mut().poll(cx),
    });
    match (started.await, meter) {
        (Started::Later(mut rest), Some(meter)) => Started::later(async move {
            if !first_delay.is_zero() {
                sleep(first_delay).await;
            }
            poll_fn(|cx| meter.timed(|| rest.as_mut().poll(cx))).await
        }),
        (started, _) => started,
    }
}

/// Unlike the wall clock, this does not advance while the thread waits for a disk or a core.
fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

impl Meter {
    fn new(request: &RequestContext, throttle: Arc<Throttle>) -> Option<Self> {
        let class = table::quota_class(request.key);
        let image = request.image();
        if class == QuotaClass::Exempt || image.quotas().is_empty() {
            return None;
        }
        let principal = &request.caller.principal;
        let client = Client { user: principal.name(), id: &request.client_id };
        let limit = |kind| request.throttler.limit(image.quotas(), kind, client);
        let (class_limit, time_limit) =
            (class.kind().and_then(limit), limit(QuotaKind::RequestPercentage));
        (class_limit.is_some() || time_limit.is_some()).then(|| Self {
            context: request.shared.clone(),
            throttle,
            shares: Arc::downgrade(&request.caller.shares),
            class,
            principal: principal.clone(),
            client_id: Arc::clone(&request.client_id),
            class_limit,
            time_limit,
            polled_since: Mutex::default(),
        })
    }

    /// Charges what is known on arrival, so that pipelined requests are not read while the client is
    /// in debt. Returns how long to delay the response.
    // Differs from Kafka: it only mutes, so a client that connects for each request is never limited.
    fn begin(&self, usage: &Usage) -> Duration {
        let (produce, fetch) = (QuotaKind::ProducerByteRate, QuotaKind::ConsumerByteRate);
        let bytes = self.limit_of(produce).or_else(|| self.limit_of(fetch));
        let acquires = self.class == QuotaClass::AcquiredBytes;
        let Throttle { has_transferred, has_share_fetched, .. } = &*self.throttle;
        let has_begun = if acquires { has_share_fetched } else { has_transferred };
        let first = bytes.filter(|_| !has_begun.swap(true, Relaxed));
        let debt = first.map_or(Duration::ZERO, |limit| {
            self.context.throttler.with_buckets(limit, |buckets, now| buckets.delay(limit, now))
        });
        self.charge(self.limit_of(produce), usage.frame_bytes as f64);
        self.charge(self.time_limit.as_ref(), usage.cpu_time.unwrap_or_default().as_secs_f64());
        self.pause_locks_while_muted();
        if let Some(limit) = first.filter(|_| acquires) {
            self.delay_acquisition(limit, debt);
            return Duration::ZERO;
        }
        debt.min(FIRST_RESPONSE_DELAY_MAX)
    }

    /// When a ShareFetch should check again whether it may acquire, or `None` if it may now.
    pub(crate) fn acquisition_delayed_until(&self) -> Option<Instant> {
        self.throttle.acquisition.next_check(&self.context)
    }

    /// The most record bytes that a fetch should return now, apart from its first batch.
    pub(crate) fn fetch_allowance(&self) -> usize {
        self.limit_of(QuotaKind::ConsumerByteRate).map_or(usize::MAX, |limit| {
            self.context
                .throttler
                .with_buckets(limit, |buckets, now| buckets.fetch_allowance(limit, now))
        })
    }

    /// Charges a Fetch response. Its size is estimated, because its throttle time is set before it
    /// is encoded.
    pub(crate) fn charge_fetch(&self, response: &FetchResponse<impl RecordSource>) {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let sizes = partitions.map(|it| {
            FETCH_PARTITION_BYTES + it.records.as_ref().map_or(0, RecordSource::size_bytes)
        });
        self.charge(self.limit_of(QuotaKind::ConsumerByteRate), sizes.sum::<usize>() as f64);
    }

    /// Charges a ShareFetch response, from the size of each partition's records. One without records is
    /// free, so that polling does not prolong the delay.
    // Differs from Kafka: it mutes the connection, so locks expire before their acknowledgements are read.
    pub(crate) fn charge_acquired(&self, record_bytes: impl Iterator<Item = usize>) {
        let sizes = record_bytes.filter(|bytes| *bytes > 0);
        let bytes: usize = sizes.map(|bytes| FETCH_PARTITION_BYTES + bytes).sum();
        if let Some(limit) = self.limit_of(QuotaKind::ConsumerByteRate).filter(|_| bytes > 0) {
            self.delay_acquisition(limit, self.debt_after(limit, bytes as f64));
        }
    }

    /// Mutes the connection for the throttle time in the controller's response.
    pub(crate) fn apply_controller_throttle(&self, throttle_time_ms: i32) {
        if let Some(limit) = self.limit_of(QuotaKind::ControllerMutationRate) {
            let delay = Duration::from_millis(throttle_time_ms.try_into().unwrap_or(0));
            self.extend(&self.throttle.mute, limit, delay);
        }
    }

    /// Charges the CPU time so far, and returns the throttle time for the response: how long the
    /// connection remains muted.
    pub(crate) fn finish(&self) -> Duration {
        self.charge_time();
        let Some((kind, delay)) = self.pause_locks_while_muted() else { return Duration::ZERO };
        self.report(kind, delay);
        delay
    }

    /// Returns the cause and the remaining time of the mute, if there is one.
    fn pause_locks_while_muted(&self) -> Option<(QuotaKind, Duration)> {
        let mute = self.throttle.mute.0.lock().as_ref().map(|it| (it.limit.kind(), it.until));
        let ((kind, until), now) = (mute?, Instant::now());
        if until <= now {
            return None;
        }
        if let Some(shares) = self.shares.upgrade() {
            shares.pause_locks(until);
        }
        Some((kind, until - now))
    }

    fn delay_acquisition(&self, limit: &Limit, delay: Duration) {
        if !delay.is_zero() {
            self.extend(&self.throttle.acquisition, limit, delay);
            self.report(limit.kind(), delay);
        }
    }

    fn report(&self, kind: QuotaKind, delay: Duration) {
        let client = Client { user: self.principal.name(), id: &self.client_id };
        self.context.throttler.report(kind, client, delay);
    }

    fn limit_of(&self, kind: QuotaKind) -> Option<&Limit> {
        self.class_limit.as_ref().filter(|limit| limit.kind() == kind)
    }

    /// Runs one poll of the handler and charges its CPU time.
    fn timed<T>(&self, poll: impl FnOnce() -> T) -> T {
        if self.time_limit.is_none() {
            return poll();
        }
        *self.polled_since.lock() = Some(thread_cpu_time());
        let polled = poll();
        self.charge_time();
        *self.polled_since.lock() = None;
        polled
    }

    fn charge_time(&self) {
        let mut polled_since = self.polled_since.lock();
        let Some(since) = polled_since.as_mut() else { return };
        let now = thread_cpu_time();
        let used = now.saturating_sub(std::mem::replace(since, now));
        self.charge(self.time_limit.as_ref(), used.as_secs_f64());
    }

    fn charge(&self, limit: Option<&Limit>, amount: f64) {
        let Some(limit) = limit else { return };
        self.extend(&self.throttle.mute, limit, self.debt_after(limit, amount));
    }

    /// Records usage, and returns the time until the bucket's debt is repaid.
    fn debt_after(&self, limit: &Limit, amount: f64) -> Duration {
        self.context
            .throttler
            .with_buckets(limit, |buckets, now| buckets.charge(limit, amount, now))
    }

    fn extend(&self, slot: &DelaySlot, limit: &Limit, delay: Duration) {
        if delay.is_zero() {
            return;
        }
        let until = Instant::now() + delay;
        let mut slot = slot.0.lock();
        if slot.as_ref().is_none_or(|current| current.until < until) {
            let (principal, client_id) = (self.principal.clone(), Arc::clone(&self.client_id));
            *slot = Some(Delay { until, limit: *limit, principal, client_id });
        }
    }
}
