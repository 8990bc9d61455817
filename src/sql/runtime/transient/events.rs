//! The bounded channel between a transient query and its client.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use tokio::sync::mpsc;

use crate::{
    model::{Error, Event, Result},
    operators::Batch,
    runtime::{
        ErrorReport, SharedStatistics, compute::Worker, processing_log::Logger,
        tasks::task::Destination,
    },
};

const QUEUE_BATCHES: usize = 2;

/// The results of a transient query, in batches. An error is the last item. The query waits while
/// the stream is not polled, and is cancelled when it is dropped.
#[derive(Debug)]
pub(crate) struct Events {
    receiver: Option<mpsc::Receiver<Result<Vec<Event>>>>,
    pub(crate) statistics: SharedStatistics,
    /// Of the table copy that a pull query reads.
    pub(in crate::runtime) copy_statistics: Option<SharedStatistics>,
}

impl Events {
    pub(crate) fn errors(&self) -> ErrorReport {
        ErrorReport(self.copy_statistics.iter().chain([&self.statistics]).cloned().collect())
    }
}

impl futures::Stream for Events {
    type Item = Result<Vec<Event>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(receiver) = &mut self.receiver else { return Poll::Ready(None) };
        let item = std::task::ready!(receiver.poll_recv(context));
        if !matches!(item, Some(Ok(_))) {
            self.receiver = None;
        }
        Poll::Ready(item)
    }
}

/// The query's end of the channel. The stream ends when all clones are dropped.
#[derive(Clone)]
pub(in crate::runtime) struct ClientOutput {
    sender: mpsc::Sender<Result<Vec<Event>>>,
    /// What remains of the `LIMIT`.
    remaining: Arc<AtomicU64>,
    keeps_tombstones: bool,
}

impl ClientOutput {
    pub(in crate::runtime) fn new(
        limit: Option<u64>,
        keeps_tombstones: bool,
        log: &Logger,
    ) -> (Self, Events) {
        let (sender, receiver) = mpsc::channel(QUEUE_BATCHES);
        let remaining = Arc::new(AtomicU64::new(limit.unwrap_or(u64::MAX)));
        let statistics = log.statistics.clone();
        let events = Events { receiver: Some(receiver), statistics, copy_statistics: None };
        (Self { sender, remaining, keeps_tombstones }, events)
    }

    /// Whether the limit is reached or the client is gone.
    pub(in crate::runtime) fn is_done(&self) -> bool {
        self.remaining.load(Ordering::Acquire) == 0 || self.sender.is_closed()
    }

    /// Runs a query in the background, until it ends or the client is gone.
    pub(in crate::runtime) fn supervise(
        self,
        query: impl Future<Output = Result<()>> + Send + 'static,
    ) {
        tokio::spawn(async move {
            let result = tokio::select! {
                result = query => result,
                () = self.sender.closed() => Ok(()),
            };
            if let Err(error) = result {
                drop(self.sender.send(Err(error)).await);
            }
        });
    }
}

impl Destination for ClientOutput {
    fn send(&mut self, events: Batch, _: &Logger, worker: &mut Worker) -> Result<()> {
        let mut events: Vec<Event> = events.into_iter().map(|(_, event)| event).collect();
        events.retain(|event| self.keeps_tombstones || event.row.is_some());
        let take = |remaining: u64| Some(remaining.saturating_sub(events.len() as u64));
        let (Ok(remaining) | Err(remaining)) =
            self.remaining.try_update(Ordering::AcqRel, Ordering::Acquire, take);
        events.truncate(usize::try_from(remaining).unwrap_or(usize::MAX));
        if events.is_empty() {
            return Ok(());
        }
        worker
            .wait(self.sender.send(Ok(events)))
            .map_err(|_| Error::fatal("the query was cancelled"))
    }
}
