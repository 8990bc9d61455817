//! Batches a shard's records, and holds its responses until those records are committed.
//!
//! It does no I/O: the caller appends what it takes from the pipeline and reports the outcome. Tests
//! therefore drive it one event at a time.

use std::{collections::VecDeque, mem, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_core::protocol::batch::Marker;
use ottla_metadata::MetadataImage;
use tracing::warn;

use super::{
    AppendError, Effects, Failure, Now, Record, Shard, Source, Token, batches, shard::Atom,
};

/// What a record adds to a batch beside its key and value, at most: lengths, deltas, attributes.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// The header of a record batch.
const BATCH_HEADER_BYTES: usize = 61;

/// A response on its way out.
pub(super) type Reply<S> = (Token, Result<<S as Shard>::Response, Failure>);

/// The transactional producer, if any, that a batch is written for.
#[derive(Clone, Copy)]
struct Writer {
    source: Source,
    marker: Option<Marker>,
}

impl Writer {
    const COORDINATOR: Self = Self { source: Source { transaction: None }, marker: None };

    fn is_fenced_by(self, error: AppendError) -> bool {
        match error {
            AppendError::ProducerFenced { producer_id, epoch } => {
                self.source.transaction == Some((producer_id, epoch))
            }
            AppendError::CoordinatorFenced { producer_id, coordinator_epoch } => {
                self.marker.is_some_and(|it| {
                    (it.producer_id, it.coordinator_epoch) == (producer_id, coordinator_epoch)
                })
            }
            _ => false,
        }
    }
}

/// One batch, and what waits for it.
struct Chunk<S: Shard> {
    records: Vec<Record>,
    writer: Writer,
    size_bytes: usize,
    after: S::Checkpoint,
    /// Each with the writer of its request's own records, which may differ from the batch's.
    replies: Vec<(Writer, Reply<S>)>,
    continuations: Vec<S::Continuation>,
}

/// A shard, and its records on their way to the log.
///
/// *Inputs*: [`request`](Self::request), [`expire`](Self::expire),
/// [`committed`](Self::committed), [`failed`](Self::failed). *Outputs*:
/// [`take_batch`](Self::take_batch), [`take_replies`](Self::take_replies),
/// [`next_deadline`](Self::next_deadline).
pub(crate) struct Pipeline<S: Shard> {
    shard: S,
    /// What the committed records make up.
    settled: S::Checkpoint,
    /// The batches of the append in flight.
    in_flight: Vec<Chunk<S>>,
    waiting: VecDeque<Chunk<S>>,
    out: Vec<Reply<S>>,
    /// Changes share a batch up to this size.
    max_batch_bytes: usize,
    /// A larger change than the above gets its own batch, up to this size.
    max_change_bytes: usize,
}

impl<S: Shard> Pipeline<S> {
    /// A pipeline for a shard whose log has been replayed, with the limits of
    /// [`set_limits`](Self::set_limits).
    pub(crate) fn new(
        mut shard: S,
        max_batch_bytes: usize,
        max_change_bytes: usize,
        now: Now,
    ) -> Self {
        let settled = shard.checkpoint();
        shard.committed(&settled);
        let mut effects = Effects::new();
        shard.loaded(now, &mut effects);
        let (waiting, out) = (VecDeque::new(), vec![]);
        let mut this = Self {
            shard,
            settled,
            in_flight: vec![],
            waiting,
            out,
            max_batch_bytes,
            max_change_bytes,
        };
        this.absorb(effects, now);
        this
    }

    /// Sets the size up to which changes share a batch, and that of the largest single change.
    pub(crate) const fn set_limits(&mut self, max_batch_bytes: usize, max_change_bytes: usize) {
        self.max_batch_bytes = max_batch_bytes;
        self.max_change_bytes = max_change_bytes;
    }

    /// The shard, to look at.
    #[cfg(test)]
    pub(crate) fn shard(&self) -> &S {
        &self.shard
    }

    pub(crate) const fn shard_mut(&mut self) -> &mut S {
        &mut self.shard
    }

    /// When [`expire`](Self::expire) is to be called next, on the monotonic clock.
    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        self.shard.next_deadline()
    }

    /// Bytes decided and not yet committed.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.in_flight.iter().chain(&self.waiting).map(|chunk| chunk.size_bytes).sum()
    }

    /// Puts a request to the shard.
    pub(crate) fn request(&mut self, token: Token, request: S::Request, now: Now) {
        let mut effects = Effects::new();
        self.shard.handle(token, request, now, &mut effects);
        self.absorb(effects, now);
    }

    /// Passes a metadata image to the shard.
    pub(crate) fn metadata_changed(&mut self, image: &Arc<MetadataImage>, now: Now) {
        let mut effects = Effects::new();
        self.shard.metadata_changed(image, now, &mut effects);
        self.absorb(effects, now);
    }

    /// Lets the shard act on its timers.
    pub(crate) fn expire(&mut self, now: Now) {
        let mut effects = Effects::new();
        self.shard.expire(now, &mut effects);
        self.absorb(effects, now);
    }

    /// Starts an append of the next batch, unless one is in flight. A marker has no records.
    ///
    /// [`committed`](Self::committed) or [`failed`](Self::failed) must follow, once.
    pub(crate) fn take_batch(&mut self) -> Option<(&[Record], Source)> {
        if !self.in_flight.is_empty() {
            return None;
        }
        self.in_flight.push(self.waiting.pop_front()?);
        self.in_flight.first().map(|chunk| (&chunk.records[..], chunk.writer.source))
    }

    /// Like [`take_batch`](Self::take_batch), but encodes as many batches as the size limit allows.
    /// Each transactional producer needs its own batch, and this lets them share one flush.
    pub(crate) fn take_append(&mut self, wall_ms: i64) -> Option<Vec<Bytes>> {
        self.take_batch()?;
        let mut size_bytes = self.in_flight[0].size_bytes;
        while let Some(chunk) =
            self.waiting.pop_front_if(|next| size_bytes + next.size_bytes <= self.max_batch_bytes)
        {
            size_bytes += chunk.size_bytes;
            self.in_flight.push(chunk);
        }
        let encode = |chunk: &Chunk<S>| match chunk.writer.marker {
            Some(marker) => marker.batch(wall_ms),
            None => batches::encode(&chunk.records, chunk.writer.source, wall_ms),
        };
        Some(self.in_flight.iter().map(encode).collect())
    }

    /// Reports that the append in flight is committed.
    pub(crate) fn committed(&mut self, now: Now) {
        assert!(!self.in_flight.is_empty(), "an outcome was reported without an append in flight");
        let mut continuations = vec![];
        for chunk in self.in_flight.drain(..) {
            self.settled = chunk.after;
            self.out.extend(chunk.replies.into_iter().map(|(_, reply)| reply));
            continuations.extend(chunk.continuations);
        }
        self.shard.committed(&self.settled);
        self.complete(continuations, Ok(()), now);
    }

    /// Reports that the log rejected the append in flight. The state is rolled back, and all requests
    /// that wait for a record fail.
    ///
    /// If the batches may be in the log, call [`unload`](Self::unload) instead.
    pub(crate) fn failed(&mut self, error: AppendError, now: Now) {
        assert!(error.is_refusal(), "cannot roll back an append that may be in the log: {error}");
        // Retriable: a single request is never too large here, unless the limit was just lowered.
        let failure = Failure::CoordinatorNotAvailable;
        let mut continuations = vec![];
        for chunk in self.in_flight.drain(..).chain(self.waiting.drain(..)) {
            self.out.extend(chunk.replies.into_iter().map(|(writer, (token, _))| {
                let is_fenced = writer.is_fenced_by(error);
                (token, Err(if is_fenced { error.response_error() } else { failure }))
            }));
            continuations.extend(chunk.continuations);
        }
        self.go_back(failure, now);
        self.complete(continuations, Err(failure), now);
    }

    /// Of the responses that wait for a commit, keeps only those for which `keep` holds.
    pub(super) fn retain_replies(&mut self, keep: impl Fn(Token) -> bool) {
        for chunk in self.in_flight.iter_mut().chain(&mut self.waiting) {
            chunk.replies.retain(|(_, (token, _))| keep(*token));
        }
    }

    /// Responses that are due.
    pub(crate) fn take_replies(&mut self) -> Vec<Reply<S>> {
        mem::take(&mut self.out)
    }

    /// Unloads the shard and returns all outstanding responses. Requests that wait for a record fail
    /// with `failure`.
    pub(crate) fn unload(mut self, failure: Failure) -> Vec<Reply<S>> {
        for chunk in self.in_flight.drain(..).chain(self.waiting.drain(..)) {
            self.out.extend(chunk.replies.into_iter().map(|(_, (token, _))| (token, Err(failure))));
        }
        let mut effects = Effects::new();
        self.shard.unload(&mut effects);
        self.out.append(&mut effects.immediate);
        self.out.append(&mut effects.replies);
        self.out
    }

    /// Takes the shard back to what is committed or on its way.
    fn go_back(&mut self, failure: Failure, now: Now) {
        let to =
            self.last_chunk().map_or_else(|| self.settled.clone(), |chunk| chunk.after.clone());
        let mut effects = Effects::new();
        self.shard.revert(&to, failure, now, &mut effects);
        self.absorb(effects, now);
    }

    fn complete(
        &mut self,
        continuations: Vec<S::Continuation>,
        result: Result<(), Failure>,
        now: Now,
    ) {
        for continuation in continuations {
            let mut effects = Effects::new();
            self.shard.complete(continuation, result, now, &mut effects);
            self.absorb(effects, now);
        }
    }

    fn absorb(&mut self, mut effects: Effects<S>, now: Now) {
        self.out.append(&mut effects.immediate);
        let limit = self.max_change_bytes;
        let batch_bytes = |records: &[Record]| BATCH_HEADER_BYTES + size_bytes(records);
        if let Some(atom) = effects.atoms.iter().find(|atom| batch_bytes(&atom.records) > limit) {
            let id = atom.records.first().and_then(subject).unwrap_or_default();
            let bytes = batch_bytes(&atom.records);
            warn!(
                id,
                bytes,
                limit,
                "rejected a change of a group or transaction that is too large to store; split it, \
                 or raise max.message.bytes and segment.bytes of the coordinator's topic"
            );
            let failure = AppendError::TooLarge.response_error();
            let failed = effects.replies.into_iter().map(|(token, _)| (token, Err(failure)));
            self.out.extend(failed);
            self.go_back(failure, now);
            self.complete(effects.continuations, Err(failure), now);
            return;
        }
        let mut writer = Writer::COORDINATOR;
        for atom in effects.atoms {
            writer = Writer { source: atom.source, marker: atom.marker };
            self.enqueue(atom, writer);
        }
        match self.waiting.back_mut().or(self.in_flight.last_mut()) {
            Some(chunk) => {
                chunk.replies.extend(effects.replies.into_iter().map(|reply| (writer, reply)));
                chunk.continuations.append(&mut effects.continuations);
            }
            None => {
                self.out.append(&mut effects.replies);
                self.complete(effects.continuations, Ok(()), now);
            }
        }
    }

    fn enqueue(&mut self, atom: Atom<S::Checkpoint>, writer: Writer) {
        let size =
            if writer.marker.is_some() { RECORD_OVERHEAD_BYTES } else { size_bytes(&atom.records) };
        if let Some(chunk) = self.waiting.back_mut()
            && chunk.writer.source == writer.source
            && chunk.writer.marker.or(writer.marker).is_none()
            && chunk.size_bytes + size <= self.max_batch_bytes
        {
            chunk.records.extend(atom.records);
            chunk.size_bytes += size;
            chunk.after = atom.after;
            return;
        }
        self.waiting.push_back(Chunk {
            records: atom.records,
            writer,
            size_bytes: BATCH_HEADER_BYTES + size,
            after: atom.after,
            replies: vec![],
            continuations: vec![],
        });
    }

    fn last_chunk(&self) -> Option<&Chunk<S>> {
        self.waiting.back().or(self.in_flight.last())
    }
}

fn size_bytes(records: &[Record]) -> usize {
    let sizes = records.iter().map(|record| {
        RECORD_OVERHEAD_BYTES + record.key.len() + record.value.as_ref().map_or(0, Bytes::len)
    });
    sizes.sum()
}

/// The group or transactional ID of a record. Every key starts with a version and that string.
fn subject(record: &Record) -> Option<&str> {
    let (length, rest) = record.key.get(2..)?.split_first_chunk::<2>()?;
    std::str::from_utf8(rest.get(..usize::from(u16::from_be_bytes(*length)))?).ok()
}
