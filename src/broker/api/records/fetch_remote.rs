//! The reads of one fetch that are below their partitions' local start offsets.
//!
//! Cached records are returned like local ones. Any other read runs beside the fetch, which waits
//! for it only while it has nothing else to return. Its download outlasts the fetch, so the client's
//! next fetch finds the records in the cache.

use std::{
    collections::BTreeMap,
    future::{pending, poll_fn},
    sync::Arc,
    task,
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use ottla_core::protocol::batch::HEADER_BYTES;
use ottla_log::LogError;
use ottla_replication::{FetchError, Partition, PartitionRead, ReadRequest};
use ottla_tiering::tier_reader::TierReader;
use tokio::time::{Instant, timeout_at};

/// How long a fetch whose first download has completed waits for its other ones.
// Differs from Kafka: there, it waits for all of them, even if it has local records.
const LINGER: Duration = Duration::from_millis(25);
/// How long a node without a store holds a fetch back before it reports that.
const NO_STORE_WAIT: Duration = Duration::from_millis(500);

type Outcome = Result<PartitionRead, FetchError>;

enum State {
    /// With the bytes that it is expected to download.
    Waiting(BoxFuture<'static, Outcome>, u64),
    Arrived(Box<Outcome>),
    /// The response has this many bytes of it.
    Served(u64),
    /// It has no records, for example because the other downloads will fill the response.
    Skipped,
    /// The response reports the failure, but that does not end the wait: clients retry without a
    /// backoff.
    Failed,
}

/// See the module. Reads are identified by the indexes of their visits.
#[derive(Default)]
pub(super) struct RemoteReads {
    states: BTreeMap<usize, State>,
    waiting_bytes: u64,
    served_bytes: u64,
    /// When `remote.fetch.max.wait.ms` expires.
    deadline: Option<Instant>,
    linger_until: Option<Instant>,
}

impl RemoteReads {
    /// Whether a read may still produce records for this response.
    pub(super) fn is_waiting(&self) -> bool {
        self.states.values().any(|state| matches!(state, State::Waiting(..) | State::Arrived(_)))
    }

    /// The visits whose reads the store has failed.
    pub(super) fn failed(&self) -> impl Iterator<Item = usize> {
        self.states.iter().filter(|(_, state)| matches!(state, State::Failed)).map(|(at, _)| *at)
    }

    /// Drops the read of a visit that has failed otherwise.
    pub(super) fn remove(&mut self, visit: usize) {
        self.take(visit);
    }

    /// Adds the records to `empty` if they are available now.
    pub(super) fn read(
        &mut self,
        visit: usize,
        replica: &Arc<Partition>,
        mut request: ReadRequest,
        empty: PartitionRead,
    ) -> Outcome {
        let reader = replica.storage().tier_reader();
        let wait = || reader.map_or(NO_STORE_WAIT, TierReader::fetch_wait);
        self.deadline.get_or_insert_with(|| Instant::now() + wait());
        let previous = self.take(visit);
        let limit = reader.map_or(0, TierReader::response_max_bytes);
        let left = limit.saturating_sub(self.served_bytes);
        request.max_bytes = request.max_bytes.min(u32::try_from(left).unwrap_or(u32::MAX));
        let fits = |outcome: &Outcome| {
            let bytes = outcome.as_ref().map_or(0, PartitionRead::len_bytes);
            request.at_least_one || bytes <= request.max_bytes as usize
        };
        let outcome = match previous {
            Some(state @ (State::Waiting(..) | State::Failed)) => Err(state),
            Some(State::Arrived(outcome)) if fits(&outcome) => Ok(*outcome),
            _ if !request.at_least_one && (request.max_bytes as usize) < HEADER_BYTES => {
                Err(State::Skipped)
            }
            _ => {
                let bytes = reader.map_or(0, |it| it.download_bytes(request.max_bytes.into()));
                let may_download = self.waiting_bytes == 0 || self.waiting_bytes + bytes <= left;
                let mut read = Arc::clone(replica).fetch_remote(request, may_download).boxed();
                (&mut read).now_or_never().ok_or(State::Waiting(read, bytes))
            }
        };
        let (state, read) = match outcome {
            Err(state) => (state, empty),
            Ok(Err(FetchError::Log(LogError::Storage(_)))) => (State::Failed, empty),
            Ok(Err(error)) => return Err(error),
            Ok(Ok(read)) if read.records.is_none() => (State::Skipped, read),
            Ok(Ok(read)) => (State::Served(read.len_bytes() as u64), read),
        };
        match state {
            State::Waiting(_, bytes) => self.waiting_bytes += bytes,
            State::Served(bytes) => self.served_bytes += bytes,
            _ => {}
        }
        self.states.insert(visit, state);
        Ok(read)
    }

    fn take(&mut self, visit: usize) -> Option<State> {
        let state = self.states.remove(&visit)?;
        match state {
            State::Waiting(_, bytes) => self.waiting_bytes -= bytes,
            State::Served(bytes) => self.served_bytes -= bytes,
            _ => {}
        }
        Some(state)
    }

    /// Waits until reads have completed, or until the deadline. Returns whether that has passed.
    /// Cancelling it loses nothing.
    pub(super) async fn progress(&mut self) -> bool {
        let Some(deadline) = self.deadline else { return pending().await };
        let first = poll_fn(|context| self.poll(context, |arrived, _| arrived > 0));
        if timeout_at(deadline, first).await.is_err() {
            return true;
        }
        let until = *self.linger_until.get_or_insert_with(|| deadline.min(Instant::now() + LINGER));
        let all = poll_fn(|context| self.poll(context, |_, waiting| waiting == 0));
        // Either outcome ends the wait.
        let _ = timeout_at(until, all).await;
        Instant::now() >= deadline
    }

    /// Polls the reads. `is_enough` gets the numbers of arrived and of waiting ones.
    fn poll(
        &mut self,
        context: &mut task::Context<'_>,
        is_enough: fn(usize, usize) -> bool,
    ) -> task::Poll<()> {
        let (mut arrived, mut waiting) = (0, 0);
        for state in self.states.values_mut() {
            if let State::Waiting(read, bytes) = state
                && let task::Poll::Ready(outcome) = read.poll_unpin(context)
            {
                self.waiting_bytes -= *bytes;
                *state = State::Arrived(Box::new(outcome));
            }
            arrived += usize::from(matches!(state, State::Arrived(_)));
            waiting += usize::from(matches!(state, State::Waiting(..)));
        }
        if is_enough(arrived, waiting) { task::Poll::Ready(()) } else { task::Poll::Pending }
    }

    /// The visits to read again: those whose reads have completed, and after a failure those that
    /// were skipped for it.
    pub(super) fn due(&mut self) -> impl Iterator<Item = usize> {
        self.linger_until = None;
        let has_failure =
            self.states.values().any(|state| matches!(state, State::Arrived(it) if it.is_err()));
        let due = self.states.iter().filter(move |(_, state)| match state {
            State::Arrived(_) => true,
            State::Skipped => has_failure,
            _ => false,
        });
        due.map(|(at, _)| *at)
    }
}
