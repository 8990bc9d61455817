//! The transitions of one transactional id, as pure functions from an entry to the next one.

use ottla_core::{base::ProducerId, protocol::ResponseError};
use ottla_limits::budget::Owner;

use super::{Config, Entry, Operation, Partitions, Producer, Protocol, State};

/// The limit on a transaction's encoded partition list, about 130,000 partitions. It keeps the
/// record of the decision well below the default batch size limit.
const MAX_PARTITIONS_BYTES: usize = 512 << 10;

/// What an operation leads to.
#[derive(Debug)]
pub(super) enum Step {
    /// Store the entry, and respond with its successor.
    Write(Entry),
    /// The operation is a retry or has no effect.
    Unchanged(Producer),
    /// Repeat the operation when the markers are written. The entry, if any, aborts the open
    /// transaction first.
    Wait(Option<Entry>),
}

/// Why an operation changed nothing.
#[derive(Debug)]
pub(super) enum Blocked {
    Rejected(ResponseError),
    NeedsProducerId,
}

impl From<ResponseError> for Blocked {
    fn from(error: ResponseError) -> Self {
        Self::Rejected(error)
    }
}

/// The inputs of a transition besides the entry.
pub(super) struct Transition<'a> {
    pub(super) config: &'a Config,
    pub(super) unused_id: Option<ProducerId>,
    pub(super) sender: Owner,
    pub(super) now_ms: i64,
}

impl Transition<'_> {
    pub(super) fn apply(
        &self,
        entry: Option<&Entry>,
        operation: &Operation,
    ) -> Result<Step, Blocked> {
        let known = || entry.ok_or(ResponseError::InvalidProducerIdMapping);
        match *operation {
            Operation::Init { timeout_ms, current } => self.init(entry, timeout_ms, current),
            Operation::Add { producer, ref partitions, protocol } => {
                self.add(known()?, producer, partitions, protocol)
            }
            Operation::End { producer, commit, protocol: Protocol::Classic } => {
                self.end_classic(known()?, producer, commit)
            }
            Operation::End { producer, commit, protocol: Protocol::V2 } => {
                self.end(known()?, producer, commit)
            }
        }
    }

    fn init(
        &self,
        entry: Option<&Entry>,
        timeout_ms: i32,
        current: Option<Producer>,
    ) -> Result<Step, Blocked> {
        if !(1..=self.config.max_timeout_ms).contains(&timeout_ms) {
            return Err(ResponseError::InvalidTransactionTimeout.into());
        }
        let empty = |producer, previous, protocol| {
            Step::Write(Entry {
                producer,
                previous,
                next_id: None,
                timeout_ms,
                state: State::Empty,
                partitions: Partitions::new(),
                started_ms: -1,
                updated_ms: self.now_ms,
                protocol,
                owner: self.sender,
            })
        };
        let Some(entry) = entry else {
            return Ok(empty(self.new_producer()?, None, Protocol::Classic));
        };
        let is_retry = current.is_some() && current == entry.previous;
        // Differs from Kafka, which aborts the open transaction before it compares the epoch.
        if !is_retry && current.is_some_and(|it| it != entry.successor() || it.is_retired()) {
            return Err(ResponseError::ProducerFenced.into());
        }
        if entry.state.is_prepared() {
            return Ok(Step::Wait(None));
        }
        if entry.state == State::Ongoing {
            let aborted = Entry { previous: current, ..abort_and_fence(entry, self.now_ms) };
            return Ok(Step::Wait(Some(aborted)));
        }
        let producer = if is_retry && !entry.producer.is_retired() {
            entry.producer
        } else if entry.producer.is_exhausted() {
            self.new_producer()?
        } else {
            entry.producer.bumped()
        };
        Ok(empty(producer, current, entry.protocol))
    }

    fn add(
        &self,
        entry: &Entry,
        producer: Producer,
        added: &Partitions,
        protocol: Protocol,
    ) -> Result<Step, Blocked> {
        check_producer(entry, producer)?;
        if entry.state.is_prepared() {
            return Ok(Step::Wait(None));
        }
        let is_ongoing = entry.state == State::Ongoing;
        let is_known = added
            .iter()
            .all(|(topic, indexes)| indexes.iter().all(|index| entry.contains(topic, *index)));
        if is_ongoing && is_known {
            return Ok(Step::Unchanged(producer));
        }
        let mut next = entry.clone();
        for (topic, indexes) in added {
            next.partitions.entry(topic.clone()).or_default().extend(indexes);
        }
        let sizes =
            next.partitions.iter().map(|(topic, indexes)| 8 + topic.len() + 4 * indexes.len());
        if sizes.sum::<usize>() > MAX_PARTITIONS_BYTES {
            return Err(ResponseError::InvalidRequest.into());
        }
        Ok(Step::Write(Entry {
            previous: None,
            state: State::Ongoing,
            started_ms: if is_ongoing { entry.started_ms } else { self.now_ms },
            updated_ms: self.now_ms,
            protocol,
            ..next
        }))
    }

    fn end_classic(
        &self,
        entry: &Entry,
        producer: Producer,
        commit: bool,
    ) -> Result<Step, Blocked> {
        check_producer(entry, producer)?;
        if entry.state == State::Ongoing {
            let protocol = Protocol::Classic;
            return Ok(Step::Write(Entry { protocol, ..prepare(entry, commit, self.now_ms) }));
        }
        if entry.state.decision() == Some(commit) {
            return Ok(Step::Unchanged(producer));
        }
        Err(ResponseError::InvalidTxnState.into())
    }

    fn end(&self, entry: &Entry, producer: Producer, commit: bool) -> Result<Step, Blocked> {
        if let Some(decision) = entry.state.decision()
            && entry.previous == Some(producer)
        {
            return self.repeat_end(entry, decision == commit);
        }
        check_producer(entry, producer)?;
        if entry.state.is_prepared() {
            return Ok(Step::Wait(None));
        }
        let is_ongoing = entry.state == State::Ongoing;
        if commit && !is_ongoing {
            return Err(ResponseError::InvalidTxnState.into());
        }
        let next_id = if producer.is_exhausted() { Some(self.new_producer()?.id) } else { None };
        let prepared = Entry {
            producer: producer.bumped(),
            previous: Some(producer),
            next_id,
            protocol: Protocol::V2,
            ..prepare(entry, commit, self.now_ms)
        };
        if is_ongoing {
            return Ok(Step::Write(prepared));
        }
        // No partition was added, but the bump must fence the writes that are still in flight.
        Ok(Step::Write(Entry { started_ms: self.now_ms, ..complete(&prepared, self.now_ms) }))
    }

    /// Handles an EndTxn for a transaction that is already decided, by the producer or by a timeout.
    fn repeat_end(&self, entry: &Entry, agrees: bool) -> Result<Step, Blocked> {
        if !agrees {
            return Err(ResponseError::InvalidTxnState.into());
        }
        if !entry.successor().is_retired() {
            return Ok(Step::Unchanged(entry.successor()));
        }
        // A timeout used the last epoch, and had no producer id to replace it with.
        if entry.state.is_prepared() {
            return Ok(Step::Wait(None));
        }
        Ok(Step::Write(Entry { producer: self.new_producer()?, ..entry.clone() }))
    }

    fn new_producer(&self) -> Result<Producer, Blocked> {
        self.unused_id.map(|id| Producer::new(id.0, 0)).ok_or(Blocked::NeedsProducerId)
    }
}

/// Fails unless `producer` owns the open transaction, or the next one.
pub(super) fn check_producer(entry: &Entry, producer: Producer) -> Result<(), ResponseError> {
    if producer == entry.successor() && !producer.is_retired() {
        Ok(())
    } else if producer.id == entry.producer.id {
        Err(ResponseError::ProducerFenced)
    } else {
        Err(ResponseError::InvalidProducerIdMapping)
    }
}

fn prepare(entry: &Entry, commit: bool, now_ms: i64) -> Entry {
    let state = if commit { State::PrepareCommit } else { State::PrepareAbort };
    Entry { state, updated_ms: now_ms, ..entry.clone() }
}

/// Aborts an open transaction without its producer. The markers carry a bumped epoch whatever the
/// producer's protocol, so they fence its later writes.
pub(super) fn abort_and_fence(entry: &Entry, now_ms: i64) -> Entry {
    Entry {
        producer: entry.producer.bumped(),
        previous: Some(entry.producer),
        protocol: Protocol::V2,
        ..prepare(entry, false, now_ms)
    }
}

/// The entry after all markers of a prepared transaction are written.
pub(super) fn complete(entry: &Entry, now_ms: i64) -> Entry {
    let committed = entry.state == State::PrepareCommit;
    Entry {
        producer: entry.successor(),
        next_id: None,
        state: if committed { State::CompleteCommit } else { State::CompleteAbort },
        partitions: Partitions::new(),
        updated_ms: now_ms,
        ..*entry
    }
}
