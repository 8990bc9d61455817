//! The task of one shard: load, serve, load again after its log failed, end with the leadership.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use ottla_core::base::{Clock, HashMap, PartitionIndex};
use ottla_metadata::MetadataImage;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, sleep_until},
};
use tracing::{error, warn};

use super::{
    AppendError, BoxFuture, Failure, Now, Pipeline, ReadError, Shard, ShardLog, Token,
    load::Loads,
    runtime::{Command, Settings, SharedStage, Stage, StartEffect},
};

/// Requests handled between two looks at the log.
const REQUESTS_PER_TURN: usize = 256;
/// How often the responses to callers that have timed out are dropped.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);
/// How far requests that cannot be put off, such as joins, may exceed `max_pending_bytes`. They would
/// otherwise add records for as long as an append hangs.
const URGENT_EXCESS_BYTES: usize = 16 << 20;

pub(super) struct Task<S: Shard> {
    pub(super) partition: PartitionIndex,
    pub(super) log: Arc<dyn ShardLog>,
    pub(super) queue: mpsc::Receiver<Command<S>>,
    pub(super) stage: Arc<SharedStage>,
    pub(super) settings: Settings,
    pub(super) loads: Arc<Loads>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) started: Instant,
    pub(super) metadata: watch::Receiver<Option<Arc<MetadataImage>>>,
    pub(super) start_effect: StartEffect<S>,
}

/// How serving ended.
enum End {
    /// The runtime has dropped the shard.
    Dropped,
    /// The leadership has passed.
    NotLeader,
    /// What the log holds is not known any more.
    Reload(AppendError),
}

impl<S: Shard> Task<S> {
    pub(super) async fn run(mut self, make: impl Fn() -> S) {
        let partition = self.partition;
        let mut has_failed = false;
        loop {
            let loading = self.loads.load(make(), &*self.log, partition);
            // Biased, so that a shard dropped meanwhile does not start.
            let loaded = tokio::select! {
                biased;
                () = refuse(&mut self.queue, Failure::CoordinatorLoadInProgress) => return,
                loaded = loading => loaded,
            };
            let end = match loaded {
                Ok(shard) => {
                    has_failed = false;
                    self.serve(shard).await
                }
                Err(ReadError::NotLeader) => End::NotLeader,
                Err(source) => {
                    // A damaged log fails every attempt until it is repaired or this node resigns.
                    if !std::mem::replace(&mut has_failed, true) {
                        error!(%partition, %source, "cannot load a coordinator shard; retrying");
                    }
                    self.stage.set(Stage::Stopped);
                    End::Reload(AppendError::Storage)
                }
            };
            match end {
                End::Dropped => return,
                End::NotLeader => {
                    self.stage.set(Stage::Stopped);
                    return refuse(&mut self.queue, Failure::NotCoordinator).await;
                }
                End::Reload(source) => {
                    if !has_failed {
                        warn!(%partition, %source, "reloading a coordinator shard");
                    }
                    tokio::select! {
                        () = refuse(&mut self.queue, Failure::NotCoordinator) => return,
                        () = sleep(self.settings.load_retry_backoff) => {}
                    }
                    self.stage.set(Stage::Loading);
                }
            }
        }
    }

    fn now(&self) -> Now {
        Now { monotonic: self.started.elapsed(), wall_ms: self.clock.wall_ms() }
    }

    /// The time for an input that may expire something. Tells `shard` whether to trust it.
    fn checked_now(&self, shard: &mut S) -> Now {
        let (wall_ms, is_trusted) = self.clock.now_with_trust();
        shard.set_clock_trusted(is_trusted);
        Now { monotonic: self.started.elapsed(), wall_ms }
    }

    async fn serve(&mut self, mut shard: S) -> End {
        let (log, now) = (Arc::clone(&self.log), self.checked_now(&mut shard));
        let mut pipeline = Pipeline::new(shard, log.max_batch_bytes(), log.max_change_bytes(), now);
        let mut waiting = Waiting::default();
        let mut append: Option<BoxFuture<'_, Result<(), AppendError>>> = None;
        let mut effects = FuturesUnordered::new();
        self.apply_metadata(&mut pipeline);
        self.stage.set(Stage::Active);
        let (end, failure) = loop {
            pipeline.set_limits(log.max_batch_bytes(), log.max_change_bytes());
            if append.is_none()
                && let Some(batches) = pipeline.take_append(self.clock.wall_ms())
            {
                append = Some(log.append_all(batches));
            }
            while let Some(effect) = (self.start_effect)(pipeline.shard_mut()) {
                effects.push(effect);
            }
            waiting.answer(pipeline.take_replies());
            let deadline = pipeline.next_deadline();
            // The branches that lose are dropped. `append` and `effects` are only borrowed, and `recv`,
            // `next` and `changed` are cancel safe (`tokio::select!`).
            tokio::select! {
                result = outcome(&mut append) => {
                    append = None;
                    match result {
                        Ok(()) => pipeline.committed(self.now()),
                        Err(error) if error.is_refusal() => {
                            let now = self.checked_now(pipeline.shard_mut());
                            pipeline.failed(error, now);
                        }
                        Err(AppendError::NotLeader) => {
                            break (End::NotLeader, Failure::NotCoordinator);
                        }
                        Err(error) => break (End::Reload(error), error.response_error()),
                    }
                }
                command = self.queue.recv() => {
                    let Some(command) = command else {
                        break (End::Dropped, Failure::NotCoordinator);
                    };
                    self.take_in(command, &mut pipeline, &mut waiting);
                }
                Some(outcome) = effects.next() => {
                    pipeline.request(waiting.next_token(), outcome, self.now());
                }
                Ok(()) = self.metadata.changed() => self.apply_metadata(&mut pipeline),
                () = until(self.started, deadline) => {
                    let now = self.checked_now(pipeline.shard_mut());
                    pipeline.expire(now);
                }
            }
        };
        self.stage.set(Stage::Stopped);
        drop(append);
        waiting.answer(pipeline.unload(failure));
        end
    }

    fn apply_metadata(&mut self, pipeline: &mut Pipeline<S>) {
        let image = self.metadata.borrow_and_update().clone();
        if let Some(image) = image {
            pipeline.metadata_changed(&image, self.now());
        }
    }

    fn take_in(&mut self, first: Command<S>, pipeline: &mut Pipeline<S>, waiting: &mut Waiting<S>) {
        let now = self.now();
        waiting.purge(pipeline, now);
        let mut next = Some(first);
        for left in (0..REQUESTS_PER_TURN).rev() {
            let Some(Command { request, sender, reply }) = next else { return };
            if self.metadata.has_changed().unwrap_or(false) {
                self.apply_metadata(pipeline);
            }
            let excess = if S::can_be_put_off(&request) { 0 } else { URGENT_EXCESS_BYTES };
            if pipeline.pending_bytes() >= self.settings.max_pending_bytes.saturating_add(excess) {
                drop(reply.send(Err(Failure::CoordinatorNotAvailable)));
            } else {
                let token = waiting.admit(reply);
                if let Some(principal) = sender {
                    pipeline.shard_mut().set_sender(principal);
                }
                pipeline.request(token, request, now);
                waiting.answer(pipeline.take_replies());
            }
            // One that is taken from the queue must not be lost with the turn.
            next = if left > 0 { self.queue.try_recv().ok() } else { None };
        }
    }
}

/// Callers by token.
struct Waiting<S: Shard> {
    next: u64,
    next_purge: Duration,
    replies: HashMap<Token, oneshot::Sender<Result<S::Response, Failure>>>,
}

impl<S: Shard> Default for Waiting<S> {
    fn default() -> Self {
        Self { next: 0, next_purge: Duration::ZERO, replies: HashMap::default() }
    }
}

impl<S: Shard> Waiting<S> {
    /// A token without a caller; its response is discarded.
    const fn next_token(&mut self) -> Token {
        self.next += 1;
        Token(self.next - 1)
    }

    fn admit(&mut self, reply: oneshot::Sender<Result<S::Response, Failure>>) -> Token {
        let token = self.next_token();
        self.replies.insert(token, reply);
        token
    }

    /// Drops the responses whose callers have timed out. They would otherwise accumulate while an
    /// append hangs, each with its request's buffer, which any slice of a `Bytes` keeps allocated.
    fn purge(&mut self, pipeline: &mut Pipeline<S>, now: Now) {
        if now.monotonic >= self.next_purge {
            self.next_purge = now.monotonic + PURGE_INTERVAL;
            self.replies.retain(|_, reply| !reply.is_closed());
            pipeline.retain_replies(|token| self.replies.contains_key(&token));
        }
    }

    fn answer(&mut self, replies: Vec<(Token, Result<S::Response, Failure>)>) {
        for (token, response) in replies {
            if let Some(reply) = self.replies.remove(&token) {
                // A caller that has given up meanwhile is none of our business.
                drop(reply.send(response));
            }
        }
    }
}

/// Answers every request with `failure`; ends when the runtime has dropped the shard.
async fn refuse<S: Shard>(queue: &mut mpsc::Receiver<Command<S>>, failure: Failure) {
    while let Some(command) = queue.recv().await {
        drop(command.reply.send(Err(failure)));
    }
}

async fn outcome(
    append: &mut Option<BoxFuture<'_, Result<(), AppendError>>>,
) -> Result<(), AppendError> {
    match append {
        Some(append) => append.await,
        None => std::future::pending().await,
    }
}

async fn until(started: Instant, deadline: Option<Duration>) {
    match deadline {
        Some(deadline) => sleep_until(started + deadline).await,
        None => std::future::pending().await,
    }
}
