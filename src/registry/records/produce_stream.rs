//! Version 3's streaming mode: a chunked body whose records are written and reported on arrival.
//!
//! The records that arrive during one write form the next. Only one write is in flight, so records
//! and reports keep their order.
//!
//! Invariants:
//! - The n-th report belongs to the n-th record. A stream that the node ends has one further line,
//!   and no record without a report was written.
//! - Unwritten records and unread reports count against the node's memory for bodies.

use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use axum::{
    body::{Body, BodyDataStream},
    http::request::Parts,
};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ottla_core::{
    http::{Duplex, Peer, identify_sender},
    security::Principal,
};
use ottla_service::HostGuard;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch},
    time::{Instant, sleep_until, timeout},
};

use super::{
    call::{Call, JSON, Reply, reply},
    failure::{TIMED_OUT, TOO_LARGE, bad_request},
    framing::{Framer, FramingError},
    produce_v3::{Parsed, Reports, empty_body, lines, open, write},
};
use crate::{
    error::{ApiError, code},
    service::{BODY_BYTES, Share, is_administrative},
};

/// The longest wait for the next record. It is shorter than the connection's idle timeout.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The records of one write. The node reads no further ahead than this.
const WRITE_RECORDS: usize = 500;
const READ_AHEAD_BYTES: usize = 1 << 20;
/// The unread reports at which a stream pauses. Many clients read only after they have sent the
/// whole body, so this holds those of the largest request that is not streamed.
const REPORT_BYTES: u32 = 4 << 20;
/// How often the credentials are verified again.
const LOGIN_INTERVAL: Duration = Duration::from_secs(60);
/// How long the rest of a body is discarded. Closing a socket with unread data resets it, which can
/// destroy the last reports.
const LINGER: Duration = Duration::from_secs(1);

/// The records of a body.
struct Input {
    chunks: BodyDataStream,
    framer: Framer,
    share: Arc<Share>,
    /// The size of the records that were last taken.
    writing_bytes: usize,
    /// How the body ended.
    end: Option<Result<(), ApiError>>,
}

impl Input {
    fn new(body: Body, share: Arc<Share>) -> Self {
        let (chunks, framer) = (body.into_data_stream(), Framer::new(BODY_BYTES));
        Self { chunks, framer, share, writing_bytes: 0, end: None }
    }

    /// Reads one chunk. Cancel-safe.
    async fn read(&mut self) {
        self.end = match self.chunks.next().await {
            Some(Ok(chunk)) => self.framer.push(&chunk).err().map(|error| match error {
                FramingError::NoObject(_) => Err(bad_request(error)),
                FramingError::TooLarge(_) => Err(ApiError::new(TOO_LARGE, error)),
            }),
            Some(Err(error)) if self.share.was_rejected() => {
                Some(Err(ApiError::new(code::UNAVAILABLE, error)))
            }
            Some(Err(error)) => Some(Err(bad_request(format!("the body is unreadable: {error}")))),
            None if self.framer.is_inside_object() => {
                Some(Err(bad_request("the body ends inside a record")))
            }
            None => Some(Ok(())),
        };
        self.release();
    }

    fn release(&self) {
        self.share.shrink_to(self.framer.buffered_bytes() + self.writing_bytes);
    }

    /// Waits for records. Returns none at the end of the body.
    async fn next(
        &mut self,
        stopping: &mut watch::Receiver<bool>,
    ) -> Result<Vec<Vec<u8>>, ApiError> {
        self.writing_bytes = 0;
        self.release();
        let deadline = Instant::now() + IDLE_TIMEOUT;
        while self.framer.count() == 0 && self.end.is_none() && !*stopping.borrow() {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => break,
                () = sleep_until(deadline) => {
                    let message = format!("no record arrived for {} s", IDLE_TIMEOUT.as_secs());
                    return Err(ApiError::new(TIMED_OUT, message));
                }
                () = self.read() => {}
            }
        }
        match &self.end {
            Some(end) if self.framer.count() == 0 => end.clone().map(|()| Vec::new()),
            _ if *stopping.borrow() || self.framer.count() == 0 => {
                Err(ApiError::new(code::UNAVAILABLE, "the node is stopping"))
            }
            _ => {
                let records = self.framer.take(WRITE_RECORDS);
                self.writing_bytes = records.iter().map(Vec::len).sum();
                Ok(records)
            }
        }
    }

    /// Reads ahead until `work` is done.
    async fn read_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let has_capacity = self.end.is_none()
                && self.framer.count() < WRITE_RECORDS
                && self.framer.buffered_bytes() < READ_AHEAD_BYTES;
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = self.read(), if has_capacity => {}
            }
        }
    }

    async fn discard_rest(mut self) {
        self.framer = Framer::default();
        while let Some(Ok(_)) = self.chunks.next().await {
            self.share.shrink_to(0);
        }
    }
}

/// Writes records together. After an error, none was written.
async fn write_together(call: &Call, records: &Arc<[Vec<u8>]>) -> Result<Reports, ApiError> {
    let (topic, records) = (open(call).await?, Arc::clone(records));
    let parse = move || {
        let mut parsed = Parsed::default();
        records.iter().try_for_each(|json| parsed.push(json, false)).map(|()| parsed)
    };
    write(call, topic, call.catalog().run(parse).await??).await
}

/// The limits of a request must not depend on which records happen to arrive together.
async fn write_records(call: &Call, records: Vec<Vec<u8>>) -> Result<Reports, ApiError> {
    let records = Arc::from(records);
    match write_together(call, &records).await {
        Err(error) if error.code == TOO_LARGE => {
            let mut reports = Vec::new();
            for record in records.iter() {
                let written = write_together(call, &Arc::from([record.clone()])).await;
                reports.extend(written.unwrap_or_else(|error| vec![Err(error)]));
            }
            Ok(reports)
        }
        written => written,
    }
}

struct Stream {
    call: Call,
    head: Parts,
    input: Input,
    logged_in: Instant,
}

impl Stream {
    /// Writes the next records. Returns no reports at the end of the body.
    async fn step(&mut self) -> Result<Reports, ApiError> {
        let records = self.input.next(&mut self.call.gateway.stopping.clone()).await?;
        if records.is_empty() {
            return Ok(Vec::new());
        }
        if self.logged_in.elapsed() >= LOGIN_INTERVAL {
            log_in_again(&self.call, &self.head).await?;
            self.logged_in = Instant::now();
        }
        self.input.read_during(write_records(&self.call, records)).await
    }

    /// Continues after the first write, until the body ends or the client leaves.
    async fn run(mut self, mut reports: Reports, output: Output) {
        while !reports.is_empty() && output.send(reports, &self.call.share).await {
            reports = match self.step().await {
                Ok(reports) => reports,
                Err(ApiError { code, message }) => {
                    let message = format!(
                        "The stream has ended, and no record without a report was written: {message}"
                    );
                    output.send(vec![Err(ApiError::new(code, message))], &self.call.share).await;
                    return drop(timeout(LINGER, self.input.discard_rest()).await);
                }
            };
        }
    }
}

/// A stream can outlive its token or its user.
async fn log_in_again(call: &Call, head: &Parts) -> Result<(), ApiError> {
    if call.caller.principal == Principal::anonymous() {
        return Ok(());
    }
    let guard = HostGuard { host: Arc::clone(call.catalog().host()), is_administrative };
    let action = "POST /v3/clusters/{cluster}/topics/{topic}/records".to_owned();
    let peer = Peer::of(&head.extensions)?;
    match identify_sender(&guard, head, &peer, action).await {
        Ok(Some(identity)) if identity == call.caller.identity => Ok(()),
        _ => Err(ApiError::new(code::UNAUTHENTICATED, "the credentials are no longer valid")),
    }
}

/// The reports that the connection has not taken yet. `capacity` bounds the queue.
struct Output {
    queue: mpsc::UnboundedSender<(Bytes, OwnedSemaphorePermit)>,
    capacity: Arc<Semaphore>,
}

impl Output {
    /// Returns whether the client is still connected.
    async fn send(&self, reports: Reports, share: &Share) -> bool {
        let text = Bytes::from(lines(reports));
        let size = u32::try_from(text.len()).map_or(REPORT_BYTES, |size| size.min(REPORT_BYTES));
        // Reports are never dropped. Without memory for them, they wait for an empty queue.
        let (text, size) = share.hold(text.clone()).map_or((text, REPORT_BYTES), |it| (it, size));
        let permit = Arc::clone(&self.capacity).acquire_many_owned(size).await;
        permit.is_ok_and(|permit| self.queue.send((text, permit)).is_ok())
    }
}

/// The response starts with the first report, so an earlier failure has an HTTP status.
pub(super) async fn produce(call: Call) -> Reply {
    let slot = call.gateway.streams.take(&call.caller.principal)?;
    let (head, body) = call.take_request().into_parts();
    head.extensions.get::<Duplex>().inspect(|duplex| duplex.enable());
    let input = Input::new(body, Arc::clone(&call.share));
    let mut stream = Stream { call, head, input, logged_in: Instant::now() };
    let first = stream.step().await?;
    if first.is_empty() {
        return Err(empty_body());
    }
    let (queue, mut queued) = mpsc::unbounded_channel();
    let capacity = Arc::new(Semaphore::new(REPORT_BYTES as usize));
    tokio::spawn(async move {
        stream.run(first, Output { queue, capacity }).await;
        drop(slot);
    });
    let chunks = stream::poll_fn(move |context| queued.poll_recv(context));
    reply(JSON, Body::from_stream(chunks.map(|(text, _permit)| Ok::<_, Infallible>(text))))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use tokio::time::sleep;

    use super::*;

    /// An endless body with a pause before each chunk.
    fn input(chunk: &'static str, pause: Duration) -> Input {
        let chunks = stream::repeat(chunk).then(move |chunk| async move {
            sleep(pause).await;
            Ok::<_, Infallible>(chunk)
        });
        Input::new(Body::from_stream(chunks), Arc::new(Share::new(&Arc::new(AtomicUsize::new(0)))))
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_complete_record_restarts_the_idle_timeout() {
        let (_stop, mut stopping) = watch::channel(false);
        let mut records = input("{}", IDLE_TIMEOUT * 3 / 4);
        for _ in 0..3 {
            assert_eq!(records.next(&mut stopping).await.unwrap(), [b"{}"]);
        }
        for chunk in [" ", "{"] {
            let (mut trickle, started) = (input(chunk, IDLE_TIMEOUT / 7), Instant::now());
            assert_eq!(trickle.next(&mut stopping).await.unwrap_err().code, TIMED_OUT);
            assert_eq!(started.elapsed(), IDLE_TIMEOUT);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reading_ahead_is_bounded() {
        let mut records = input("{}", Duration::from_millis(1));
        records.read_during(sleep(IDLE_TIMEOUT)).await;
        assert_eq!(records.framer.count(), WRITE_RECORDS);
    }
}
