//! One client connection.
//!
//! One task reads requests, starts them in order, and writes their responses in the same order.
//! Reading, starting, waiting and writing go on side by side, so that a client that does not take
//! its responses never leaves a handler's future unpolled while it holds something.
//!
//! Invariants: at most `max_in_flight_requests` requests are between their first byte handed to
//! the handler and the last byte of their response; an idle connection owns no buffer.

use std::{
    collections::VecDeque,
    future::Future,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
};

use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, Fuse, FusedFuture as _},
    stream::FuturesOrdered,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{
    Limits,
    activity::{Activity, Arrivals},
    budget::RequestMemory,
    frame::{FrameReader, ReadError},
    handler::{
        CloseReason, Connection, ConnectionSecurity, Frame, Gate, Handler, Reply, RequestClass,
        Started,
    },
    pipelining::{InFlight, Pipeline},
    responses::{Backlog, Charge, Listing},
    server::Shared,
    stream::{Outgoing, SendFile, split},
    timeline::Timeline,
    turns::Turn,
    write::{Means, WriteError, write_response},
};

/// The largest request before a login. It fits a Kerberos ticket or an OAuth token with many groups.
const LOGIN_REQUEST_MAX_BYTES: usize = 48 << 10;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum End {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error("closed by the node: {0}")]
    Handler(CloseReason),
    #[error("idle for longer than connections.max.idle.ms")]
    Idle,
    #[error("timed out reading a request")]
    SlowRequest,
    #[error("the client did not log in within ottla.authentication.timeout.ms")]
    SlowLogin,
    #[error(
        "a request before the login is larger than 48 KiB; check the client's security.protocol"
    )]
    LargeLogin,
    #[error("the listener was closed")]
    Shutdown,
    #[error("this node is isolated, and the client must find the leader through another one")]
    Dismissed,
    #[error(
        "the client is not reading its responses, and the node needs the memory; if the client is \
         healthy, raise queued.max.request.bytes"
    )]
    Evicted,
}

/// A request that has been read.
struct Request {
    frame: Frame,
    class: RequestClass,
    memory: RequestMemory,
    timeline: Timeline,
}

/// What a request holds until its response has been sent.
struct Receipt<'a> {
    timeline: Timeline,
    /// Set once the response has been built.
    charge: Option<Charge<'a>>,
    _in_flight: Option<InFlight>,
}

/// What a request holds only until its response has been built. A client that reads nothing thus
/// keeps no other request from being read.
type Lease<'a> = (RequestMemory, Option<Listing<'a>>);

/// A request whose [`Handler::start`] has not returned.
struct Starting<'a> {
    future: BoxFuture<'a, (Started, Lease<'a>)>,
    receipt: Receipt<'a>,
}

/// A request that has been started.
struct Waiting<'a> {
    backlog: &'a Backlog<'a>,
    /// `None` once it has yielded its reply.
    state: Option<(Started, Lease<'a>, Receipt<'a>)>,
}

impl<'a> Future for Waiting<'a> {
    type Output = (Reply, Option<Receipt<'a>>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let backlog = self.backlog;
        let (started, lease, mut receipt) =
            self.state.take().expect("not polled after it was ready");
        let reply = match started {
            Started::Now(reply) => reply,
            Started::Later(mut future) => {
                let Poll::Ready(reply) = future.poll_unpin(cx) else {
                    receipt.timeline.wait();
                    self.state = Some((Started::Later(future), lease, receipt));
                    return Poll::Pending;
                };
                reply
            }
        };
        receipt.timeline.complete();
        receipt.charge = Some(backlog.charge(reply.memory_bytes()));
        Poll::Ready((reply, Some(receipt)))
    }
}

/// A connection's part of what all connections compete for.
struct Share<'a> {
    backlog: Backlog<'a>,
    turn: Turn<'a>,
}

impl Share<'_> {
    /// Waits until `request` may start.
    async fn admit(&self, request: Request) -> (Request, Option<Listing<'_>>) {
        self.turn.wait(request.class == RequestClass::Listing).await;
        let listing = match (request.class, request.frame.api_key()) {
            (RequestClass::Listing, Some(key)) => Some(self.backlog.start_listing(key).await),
            _ => None,
        };
        (request, listing)
    }
}

/// Serves a connection until it ends.
///
/// Not an `async fn`, whose future would keep space for the arguments while the connection is idle.
pub(super) fn serve<H: Handler, S: AsyncRead + AsyncWrite + Send + Unpin>(
    shared: &Shared<H>,
    connection: Connection,
    mut security: ConnectionSecurity,
    stream: S,
    send_file: Option<SendFile<S>>,
    shutdown: watch::Receiver<Option<Instant>>,
) -> impl Future<Output = End> {
    let share = Share {
        backlog: shared.responses.connection(connection.id),
        turn: shared.turns.connection(),
    };
    let activity = Arc::new(Activity::default());
    security.activity = Some(Arc::clone(&activity));
    let session = shared.handler.open(connection, security);
    async move {
        let mut running =
            pin!(run(shared, &share, &session, activity, stream, send_file, shutdown));
        std::future::poll_fn(|cx| match share.turn.timed(|| running.as_mut().poll(cx)) {
            Poll::Ready(end) => Poll::Ready(end),
            Poll::Pending => share.backlog.poll_evicted(cx).map(|()| End::Evicted),
        })
        .await
    }
}

async fn run<H: Handler, S: AsyncRead + AsyncWrite + Send + Unpin>(
    shared: &Shared<H>,
    share: &Share<'_>,
    session: &H::Session,
    activity: Arc<Activity>,
    stream: S,
    send_file: Option<SendFile<S>>,
    mut shutdown: watch::Receiver<Option<Instant>>,
) -> End {
    let backlog = &share.backlog;
    let mut arrivals = Arrivals::new(Arc::clone(&activity));
    let limits = shared.limits.load_full();
    let (mut incoming, outgoing) = split(stream, send_file);
    let mut outgoing = Some(outgoing);
    let mut reader = FrameReader::default();
    let mut pipeline = shared.pipelining.connection();
    let mut waiting = FuturesOrdered::<Waiting<'_>>::new();
    let mut outbox = VecDeque::new();
    let mut starting: Option<Starting<'_>> = None;
    // The next request, while it waits for earlier ones of this connection,
    let mut held: Option<Box<Request>> = None;
    // and then while it waits for other connections.
    let mut admitting: Fuse<BoxFuture<'_, _>> = Fuse::terminated();
    let mut unmute = pin!(Fuse::terminated());
    let mut muted_until = None;
    let mut writing = pin!(Fuse::terminated());
    let mut closing: Option<End> = None;
    let mut active_at = Instant::now();
    let mut unmuted_at = active_at;
    let mut timer = pin!(sleep_until(active_at + limits.max_idle));
    let mut stopping = pin!(async { drop(shutdown.wait_for(Option::is_some).await) });

    loop {
        // Sends what is next in order.
        while closing.is_none() || !outbox.is_empty() {
            if outgoing.is_none() {
                break;
            }
            match outbox.pop_front() {
                Some((Reply::Send(response), receipt)) => {
                    let half = outgoing.take().expect("checked above");
                    let receipt = dequeued(receipt);
                    writing.set(send(half, response, receipt, backlog, &shared.means).fuse());
                }
                Some((Reply::SendThenClose(response, reason), receipt)) => {
                    outbox.push_front((Reply::Close(reason), None));
                    outbox.push_front((Reply::Send(response), receipt));
                }
                Some((Reply::Silent, receipt)) => {
                    shared.finished(dequeued(receipt), 0, Instant::now());
                }
                Some((Reply::Close(reason), _)) => {
                    outbox.clear();
                    waiting.clear();
                    starting = None;
                    held = None;
                    admitting = Fuse::terminated();
                    closing = Some(End::Handler(reason));
                }
                None => break,
            }
        }
        let is_admitting = !admitting.is_terminated();
        let is_starting = is_admitting || starting.is_some();
        let quiet = outgoing.is_some() && !is_starting && waiting.is_empty();
        if quiet && let Some(end) = closing.take() {
            return end;
        }
        let is_next = |request: &mut Box<Request>| match request.class {
            RequestClass::Ordinary => true,
            RequestClass::Listing => !backlog.has_listing(),
            RequestClass::Barrier => quiet,
        };
        if let Some(request) = held.take_if(is_next) {
            // Both are boxed, so that an idle connection does not pay for their size.
            admitting = share.admit(*request).boxed().fuse();
            continue;
        }
        let Gate { login_deadline, muted_until: requested, is_dismissed } =
            shared.handler.gate(session);
        if is_dismissed && closing.is_none() {
            closing = Some(End::Dismissed);
            continue;
        }
        if requested > muted_until
            && let Some(until) = requested
        {
            muted_until = requested;
            unmute.set(sleep_until(until).fuse());
        }
        let is_muted = !unmute.is_terminated();
        let (in_flight_max, request_max_bytes, budget) = match login_deadline {
            Some(_) => {
                (1, limits.request_max_bytes.min(LOGIN_REQUEST_MAX_BYTES), &shared.login_budget)
            }
            None => {
                (limits.max_in_flight_requests.max(1), limits.request_max_bytes, &shared.budget)
            }
        };
        let in_flight = waiting.len() + outbox.len() + usize::from(outgoing.is_none());
        pipeline.set_waiting(waiting.len());
        let reads = closing.is_none()
            && !is_starting
            && held.is_none()
            // Other connections may be waiting for that memory.
            && (!(is_muted || pipeline.is_full() || backlog.is_full()) || reader.holds_memory())
            && in_flight < in_flight_max;
        if !reads {
            arrivals.pause();
        }
        // A mute does not count against a request in transit. It does count as idle time, because a
        // muted connection cannot notice that the client has closed it.
        let since =
            if reads && reader.partial().is_some() { active_at.max(unmuted_at) } else { active_at };
        let due = deadline(&reader, quiet, reads, since, &limits, &shared.means);
        let due = login_deadline.map_or(due, |login| login.min(due));
        if due < timer.deadline() {
            timer.as_mut().reset(due);
        }
        tokio::select! {
            biased;
            () = &mut stopping, if closing.is_none() => {
                closing = Some(End::Shutdown);
            }
            (half, receipt, sent) = &mut writing => match sent {
                Ok(bytes) => {
                    outgoing = Some(half);
                    active_at = Instant::now();
                    shared.finished(receipt, bytes, active_at);
                }
                Err(error) => return error.into(),
            },
            Some(done) = waiting.next(), if !waiting.is_empty() => outbox.push_back(done),
            started = next_started(&mut starting, backlog), if starting.is_some() => {
                waiting.push_back(started);
            }
            admitted = &mut admitting, if is_admitting => {
                let (mut request, listing): (Request, _) = admitted;
                // The wait does not count against the client.
                active_at = Instant::now();
                request.timeline.start_late();
                starting = Some(start(shared, session, &pipeline, request, listing));
            }
            read = arrivals.watch(reader.next(&mut incoming, request_max_bytes, budget)),
                if reads =>
            {
                let (frame, memory) = match read {
                    Ok(Some(read)) => read,
                    Ok(None) => continue,
                    Err(ReadError::Length { length, .. })
                        if usize::try_from(length).is_ok_and(|n| n <= limits.request_max_bytes) =>
                    {
                        return End::LargeLogin;
                    }
                    Err(error) => return error.into(),
                };
                active_at = frame.received_at;
                let memory = RequestMemory::new(budget.clone(), memory, frame.payload.len());
                let timeline = Timeline::new(Arc::clone(&activity), &frame, arrivals.pause());
                let class = shared.handler.classify(&frame);
                let request = Request { frame, class, memory, timeline };
                if class == RequestClass::Ordinary && !share.turn.is_over(active_at) {
                    starting = Some(start(shared, session, &pipeline, request, None));
                } else {
                    held = Some(Box::new(request));
                }
            }
            () = &mut unmute, if is_muted => unmuted_at = Instant::now(),
            () = &mut timer => {
                let now = Instant::now();
                // Bytes that arrived meanwhile have put it off.
                let due = deadline(&reader, quiet, reads, since, &limits, &shared.means);
                if login_deadline.is_some_and(|login| now >= login) {
                    return End::SlowLogin;
                } else if reader.waits_for_memory() {
                    timer.as_mut().reset(now + shared.means.pace.grace);
                } else if now >= due {
                    return if reader.partial().is_some() { End::SlowRequest } else { End::Idle };
                } else {
                    timer.as_mut().reset(due);
                }
            }
        }
    }
}

/// Takes the request out of `starting` once it has started. Never completes if there is none.
async fn next_started<'a>(
    starting: &mut Option<Starting<'a>>,
    backlog: &'a Backlog<'a>,
) -> Waiting<'a> {
    std::future::poll_fn(|cx| {
        let Some(mut request) = starting.take() else { return Poll::Pending };
        let Poll::Ready((started, lease)) = request.future.poll_unpin(cx) else {
            request.receipt.timeline.wait();
            *starting = Some(request);
            return Poll::Pending;
        };
        Poll::Ready(Waiting { backlog, state: Some((started, lease, request.receipt)) })
    })
    .await
}

fn start<'a, H: Handler>(
    shared: &'a Shared<H>,
    session: &'a H::Session,
    pipeline: &Pipeline<'_>,
    request: Request,
    listing: Option<Listing<'a>>,
) -> Starting<'a> {
    let Request { frame, mut memory, timeline, .. } = request;
    let api = shared.metrics.api(frame.api_key());
    api.requests.increment(1);
    api.request_bytes.record(frame.payload.len() as f64);
    let in_flight = pipeline.enter(frame.payload.len());
    let future = Box::pin(async move {
        let started = shared.handler.start(session, frame, &mut memory).await;
        (started, (memory, listing))
    });
    Starting { future, receipt: Receipt { timeline, charge: None, _in_flight: in_flight } }
}

/// Records that a response has left the queue.
fn dequeued(receipt: Option<Receipt<'_>>) -> Option<Receipt<'_>> {
    let mut receipt = receipt?;
    receipt.timeline.dequeue();
    Some(receipt)
}

/// When the connection is closed unless something happens.
fn deadline(
    reader: &FrameReader,
    quiet: bool,
    reads: bool,
    active_at: Instant,
    limits: &Limits,
    means: &Means,
) -> Instant {
    match reader.partial() {
        // Bytes that wait because the node does not read are not the client's fault.
        Some(partial) if reads => {
            let pace = means.pace.deadline(partial.started, partial.bytes);
            // It holds memory that others wait for.
            let silence = limits.max_idle.min(means.pace.grace);
            let idle = partial.last_read.max(active_at) + silence;
            pace.max(active_at + means.pace.grace).min(idle)
        }
        _ if quiet => active_at + limits.max_idle,
        _ => Instant::now() + limits.max_idle,
    }
}

async fn send<'a, S: AsyncRead + AsyncWrite + Unpin>(
    mut half: Outgoing<S>,
    response: super::Response,
    receipt: Option<Receipt<'a>>,
    backlog: &Backlog<'_>,
    means: &Means,
) -> (Outgoing<S>, Option<Receipt<'a>>, Result<u64, WriteError>) {
    let sent = write_response(&mut half, response, means, || backlog.record_progress()).await;
    (half, receipt, sent)
}

impl<H> Shared<H> {
    fn finished(&self, receipt: Option<Receipt<'_>>, sent_bytes: u64, now: Instant) {
        let Some(receipt) = receipt else { return };
        receipt.timeline.finish(&self.metrics, sent_bytes, now);
        drop(receipt.charge);
        self.metrics.request_memory.set(self.budget.used_bytes() as f64);
    }
}
