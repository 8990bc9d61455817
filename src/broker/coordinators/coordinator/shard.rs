//! The state machine that a coordinator is, seen from outside.
//!
//! References: KIP-848 ("Group Coordinator"), Kafka's coordinator runtime.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use ottla_core::{
    base::{Offset, ProducerEpoch, ProducerId},
    protocol::batch::Marker,
    security::Principal,
};
use ottla_metadata::MetadataImage;

/// What a caller is told instead of a response: Kafka's error code for it.
pub type Failure = ResponseError;

/// Stands for one request that awaits its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// The time, as handed to a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Since the node started. Never goes back; deadlines are in this.
    pub monotonic: Duration,
    /// Milliseconds since the Unix epoch, as records carry them. May jump.
    pub wall_ms: i64,
}

/// A record to append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Which part of the state it is about.
    pub key: Bytes,
    /// The part's new value; `None` deletes it.
    pub value: Option<Bytes>,
}

/// Where a record that is replayed came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Source {
    /// The producer of its transaction; `None` outside of one.
    pub transaction: Option<(ProducerId, ProducerEpoch)>,
}

/// A record that this version cannot take in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// It ends too early or holds what its version does not allow.
    #[error("the record is malformed")]
    Malformed,
}

/// A coordinator's state machine over one partition.
///
/// *Getters*: [`next_deadline`](Self::next_deadline), [`checkpoint`](Self::checkpoint). *Inputs*:
/// [`replay`](Self::replay), then [`loaded`](Self::loaded) once, then
/// [`handle`](Self::handle), [`expire`](Self::expire), [`complete`](Self::complete),
/// [`committed`](Self::committed) and [`revert`](Self::revert) in any order;
/// [`unload`](Self::unload) ends it. Every input takes the time where it needs it and returns what
/// is to be done in [`Effects`]. The state shows records from the moment they are written to the
/// effects, not from their commit: the next decision must see them.
pub trait Shard: Send + Sized + 'static {
    /// What callers ask.
    type Request: Send + 'static;
    /// What they are told.
    type Response: Send + 'static;
    /// What the shard wants to be told of once the records of the same effects are committed.
    type Continuation: Send + 'static;
    /// The part of the state that records make up. A clone must be cheap.
    type Checkpoint: Clone + Send + 'static;

    /// Whether a record that cannot be replayed is skipped. If not, the load fails.
    const SKIPS_UNKNOWN_RECORDS: bool = true;

    /// Sets the log offset of the next record: before each [`replay`](Self::replay), and after the
    /// last one for the first record that the shard writes.
    fn set_next_offset(&mut self, _offset: Offset) {}

    /// Takes in a record of the log, in order, before [`loaded`](Self::loaded).
    ///
    /// # Errors
    /// Where the record cannot be understood; the shard is as before, and skips it.
    fn replay(&mut self, record: &Record, source: Source) -> Result<(), ReplayError>;

    /// Takes in the end of a producer's transaction, in order with the records.
    fn replay_end_transaction(&mut self, producer: ProducerId, committed: bool);

    /// The log has been replayed: timers start.
    fn loaded(&mut self, now: Now, out: &mut Effects<Self>);

    /// Receives the cluster's metadata: after [`loaded`](Self::loaded), and then before any request
    /// that saw a newer image. Images may be skipped.
    fn metadata_changed(
        &mut self,
        _image: &Arc<MetadataImage>,
        _now: Now,
        _out: &mut Effects<Self>,
    ) {
    }

    /// Sets whether [`Now::wall_ms`] may expire anything, for the inputs that follow. A new shard
    /// assumes that it may.
    fn set_clock_trusted(&mut self, _is_trusted: bool) {}

    /// Whether whoever asks may as well ask again later: where much waits for the log, which may be
    /// for long, room is kept for the others.
    fn can_be_put_off(request: &Self::Request) -> bool;

    /// Names the client that sent the request of the next call to [`handle`](Self::handle). It is
    /// not called for a node's own requests.
    fn set_sender(&mut self, _principal: Principal) {}

    /// Answers `token` now or later, exactly once over its life.
    fn handle(&mut self, token: Token, request: Self::Request, now: Now, out: &mut Effects<Self>);

    /// Acts on the timers that are due.
    fn expire(&mut self, now: Now, out: &mut Effects<Self>);

    /// When [`expire`](Self::expire) is to be called next.
    fn next_deadline(&self) -> Option<Duration>;

    /// The records of the effects that held `continuation` are committed, or refused: then the
    /// state has gone back already.
    fn complete(
        &mut self,
        continuation: Self::Continuation,
        result: Result<(), Failure>,
        now: Now,
        out: &mut Effects<Self>,
    );

    /// What records make up, as of now.
    fn checkpoint(&self) -> Self::Checkpoint;

    /// Everything up to this checkpoint is committed.
    fn committed(&mut self, checkpoint: &Self::Checkpoint);

    /// The records after `checkpoint` have been refused with `failure`: forget them.
    ///
    /// Requests that cannot be answered any more for that reason are answered here.
    fn revert(
        &mut self,
        checkpoint: &Self::Checkpoint,
        failure: Failure,
        now: Now,
        out: &mut Effects<Self>,
    );

    /// The leadership has ended: answers whatever waits within the shard.
    fn unload(&mut self, out: &mut Effects<Self>);
}

/// A shard that acts on other parts of the cluster.
///
/// The runtime polls after every input and runs the effects concurrently. Each yields a request that
/// reports its outcome to the shard, and is cancelled if the shard is unloaded. An effect that depends
/// on a record must be queued from [`Shard::complete`].
pub trait Outbox: Shard {
    /// An outbound action.
    type Effect;

    /// Removes the next queued effect.
    fn poll_effect(&mut self) -> Option<Self::Effect>;
}

/// What a shard wants done after one input.
pub struct Effects<S: Shard> {
    /// Groups of records, in order; each group goes into one batch.
    pub(super) atoms: Vec<Atom<S::Checkpoint>>,
    /// Answers that wait for every record up to here.
    pub(super) replies: Vec<(Token, Result<S::Response, Failure>)>,
    /// Answers that depend on no record.
    pub(super) immediate: Vec<(Token, Result<S::Response, Failure>)>,
    /// What to call [`Shard::complete`] with after the records.
    pub(super) continuations: Vec<S::Continuation>,
}

/// Records that go into one batch, all or none.
pub(super) struct Atom<C> {
    pub(super) records: Vec<Record>,
    pub(super) source: Source,
    /// Set for a control batch, which has no `records`.
    pub(super) marker: Option<Marker>,
    /// The state with these records and all before them.
    pub(super) after: C,
}

impl<S: Shard> Effects<S> {
    /// No effects yet.
    #[must_use]
    pub fn new() -> Self {
        Self { atoms: vec![], replies: vec![], immediate: vec![], continuations: vec![] }
    }

    /// Appends `records` in one batch. The state shows them already: `after` is what it is now.
    pub fn write(&mut self, records: Vec<Record>, after: S::Checkpoint) {
        self.write_from(Source { transaction: None }, records, after);
    }

    /// Appends `records` in one batch, on behalf of a transaction's producer.
    pub(crate) fn write_from(
        &mut self,
        source: Source,
        records: Vec<Record>,
        after: S::Checkpoint,
    ) {
        if !records.is_empty() {
            self.atoms.push(Atom { records, source, marker: None, after });
        }
    }

    /// Appends a transaction marker, in order with the records. `after` already reflects it.
    pub(crate) fn write_marker(&mut self, marker: Marker, after: S::Checkpoint) {
        let source = Source { transaction: Some((marker.producer_id, marker.producer_epoch)) };
        self.atoms.push(Atom { records: Vec::new(), source, marker: Some(marker), after });
    }

    /// Whether there is anything to append.
    #[must_use]
    pub fn has_records(&self) -> bool {
        !self.atoms.is_empty()
    }

    /// Answers `token` once all records decided so far are committed; they may be other requests'.
    pub fn reply(&mut self, token: Token, response: S::Response) {
        self.replies.push((token, Ok(response)));
    }

    /// Answers `token` at once: with what does not depend on any record.
    pub fn reply_now(&mut self, token: Token, response: S::Response) {
        self.immediate.push((token, Ok(response)));
    }

    /// Answers `token` at once with an error that has no response of its own.
    pub fn fail(&mut self, token: Token, failure: Failure) {
        self.immediate.push((token, Err(failure)));
    }

    /// Asks for [`Shard::complete`] once the records of these effects are committed or refused.
    pub fn then(&mut self, continuation: S::Continuation) {
        self.continuations.push(continuation);
    }
}

impl<S: Shard> Default for Effects<S> {
    fn default() -> Self {
        Self::new()
    }
}
