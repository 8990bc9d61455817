//! The producers of an open log, as leaders and coordinators use them.
//!
//! Invariants: the first unstable offset is never below the log start offset. No lock is held between
//! calls.

use std::sync::Arc;

use ottla_core::{
    base::{CoordinationBug, Offset, ProducerId, TopicPartition},
    protocol::batch::Header,
};
use ottla_limits::budget::{Exceeded, Owner, Sender};

use super::{
    ActiveProducer,
    producer_budget::{Admission, Pressure, ProducerCharges},
};
use crate::{
    RwLock,
    config::LogConfig,
    error::{Damage, LogError},
    invariants::StateLock,
    partition::{Log, State},
    segment::Kind,
};

/// See the module.
pub struct LogProducers<'log> {
    state: &'log StateLock,
    charges: &'log ProducerCharges,
    config: &'log RwLock<Arc<LogConfig>>,
}

impl Log {
    pub const fn producers(&self) -> LogProducers<'_> {
        LogProducers { state: &self.state, charges: &self.producer_charges, config: &self.config }
    }
}

impl<'log> LogProducers<'log> {
    /// The producers that the log knows.
    #[must_use]
    pub fn active(&self) -> Vec<ActiveProducer> {
        self.state.read().producers.active()
    }

    pub fn find(&self, id: ProducerId) -> Option<ActiveProducer> {
        self.state.read().producers.find(id)
    }

    /// Whether an append of this batch would be recognized as a retry.
    pub fn is_duplicate(&self, header: &Header) -> bool {
        self.state.read().producers.duplicate_of(header).is_some()
    }

    /// The earliest time at which a producer with an open transaction last wrote.
    pub fn oldest_open_write_ms(&self) -> Option<i64> {
        self.state.read().producers.oldest_open_write_ms()
    }

    /// The first offset of a transaction that is open, or whose marker is not below
    /// `high_watermark`. The last stable offset is the lower of the two.
    #[must_use]
    pub fn first_unstable_offset(&self, high_watermark: Offset) -> Option<Offset> {
        let state = self.state.read();
        let first = state.producers.first_unstable_offset(high_watermark)?;
        let first = first.plus(CoordinationBug::StableOffsetOffByOne.is_planted().into());
        Some(first.max(state.log_start_offset))
    }

    /// Lets the log forget the transactions and undo entries below the high watermark. Returns
    /// whether the high watermark passed a marker that ended a transaction.
    pub fn high_watermark_moved(&self, high_watermark: Offset) -> bool {
        let remembers = |state: &State| state.producers.has_completed() || !state.undo.is_empty();
        // A log with nothing to release skips the write lock, which would block its readers.
        if !remembers(&self.state.read()) {
            return false;
        }
        let mut state = self.state.write();
        state.undo.forget_before(high_watermark);
        state.producers.high_watermark_moved(high_watermark)
    }

    /// Without producer state, a retry would be appended twice and a fenced producer accepted. The
    /// last stable offset cannot advance either.
    pub fn check_known(&self) -> Result<(), LogError> {
        let state = self.state.read();
        if state.producers.is_known() {
            return Ok(());
        }
        state.segments.iter().rev().try_for_each(|segment| segment.check_intact())?;
        // The damaged segment was just replaced, and the state is about to be rebuilt.
        Err(state.active().corrupt(&self.charges.disk, Kind::Log, 0, Damage::Records))
    }

    /// Forgets producers that have not written for `producer.id.expiration.ms`.
    pub fn expire(&self, now_ms: i64) {
        let expiration_ms = self.config.read().producer_id_expiration_ms;
        let producers = &mut self.state.write().producers;
        producers.expire(now_ms, expiration_ms);
        // Still under the state's lock, so that the charges are compared with the current
        // producers.
        self.charges.release(producers, now_ms, expiration_ms);
    }

    /// Admits a client's batch that has a producer id. `is_verified` returns whether its coordinator has
    /// to confirm a transaction. A known producer needs neither function.
    pub fn admit_batch<'a>(
        &self,
        header: &Header,
        is_verified: impl FnOnce() -> bool,
        admission: impl FnOnce() -> Admission<'a>,
    ) -> Result<(), Exceeded> {
        let (is_tracked, may_be_retry) = {
            let producers = &self.state.read().producers;
            (producers.contains(header.producer_id), producers.may_repeat_skipped(header))
        };
        // Only ended transactions are skipped, and the coordinator rejects their batches.
        let may_be_retry = may_be_retry && !(header.is_transactional() && is_verified());
        match self.charges.disk.producer_budget.get() {
            Some(budget) if may_be_retry => {
                Err(budget.reject(&Sender::new(admission().principal.clone()), &self.charges.name))
            }
            _ if is_tracked => Ok(()),
            _ => self.admit(header.producer_id, admission()),
        }
    }

    /// Charges the producer's entry to the principal, unless it exists or was admitted before.
    pub fn admit(&self, id: ProducerId, admission: Admission<'_>) -> Result<(), Exceeded> {
        if self.state.read().producers.contains(id) {
            return Ok(());
        }
        self.charges.charge_owner(id, &self.charges.name, admission)
    }

    /// Charges the principal for a producer's entry in a partition of `topic` that this node does not
    /// store. The reservation is stored and expires like an admitted producer of this log.
    pub fn reserve(
        &self,
        id: ProducerId,
        (topic, at): (&str, TopicPartition),
        admission: Admission<'_>,
    ) -> Result<(), Exceeded> {
        let hash = Owner::named(&format!("{} {} {}", id.0, at.topic.0, at.partition.0)).0;
        // The sign bit keeps a reservation apart from real producer IDs.
        self.charges.charge_owner(ProducerId(hash.cast_signed() | i64::MIN), topic, admission)
    }

    /// Whether the log has or has admitted this producer, and has not expired it since.
    pub(crate) fn is_live(&self, id: ProducerId) -> bool {
        let is_tracked = self.state.read().producers.contains(id);
        is_tracked || self.charges.has_owner(id)
    }

    pub(crate) fn pressure(&self) -> Option<Pressure<'log>> {
        let budget = self
            .charges
            .disk
            .producer_budget
            .get()
            .filter(|budget| budget.used() > budget.limit() / 2)?;
        let expiration_ms = self.config.read().producer_id_expiration_ms;
        Some(Pressure { budget, expiration_ms })
    }
}
