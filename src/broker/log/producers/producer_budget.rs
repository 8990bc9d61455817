//! Charges a log's producer state to the node's budget.
//!
//! A leader admits a producer before its first batch, and rejects it if its principal has no memory
//! left. It never evicts one, so every retry of a producer that has not expired is still detected.
//! Batches do not name their principal, so `producer_owners` stores it. Copied entries have no owner.
//!
//! A replica that replays a log or catches up also meets producers that expired long ago. If the budget
//! is more than half used, it skips those whose records are older than the expiration time, unless it
//! knows that they are live. A skipped producer could still be live, so the log keeps its ID in `skipped`
//! and rejects what may be its retries. Snapshots store those IDs.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::{
    base::{ProducerId, TopicPartition},
    protocol::batch::Header,
    security::Principal,
};
use ottla_limits::budget::{Account, Budget, Exceeded, Owner, Sender};

use super::{Producers, producer_owners::OwnerFile};
use crate::{directory::LogDirectory, partition::Log};

/// One producer in one partition: its entry, its last five batches, and its owner.
pub(crate) const PRODUCER_BYTES: u64 = 400;

/// The admitted producers, with the time of their last admission. Their first batch may be in flight.
/// Negative IDs stand for [reservations](Log::reserve_producer).
pub(crate) type Owners = BTreeMap<ProducerId, (Owner, i64)>;

/// The circumstances of a producer's admission to a partition.
#[derive(Debug, Clone, Copy)]
pub struct Admission<'a> {
    pub principal: &'a Principal,
    /// The partition's replica count.
    pub replicas: usize,
    pub now_ms: i64,
}

/// What one log holds of the budget.
#[derive(Debug, Default)]
pub(crate) struct ProducerCharges {
    /// `None` until the log has a producer, and if its directory has no budget.
    account: Option<Account>,
    pub(crate) owners: Owners,
    pub(crate) file: OwnerFile,
}

/// Present while expired producers are to be skipped.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pressure<'a> {
    pub(crate) budget: &'a Budget,
    pub(crate) expiration_ms: i64,
}

impl LogDirectory {
    /// Sets the budget of this directory's logs. Call it before they are opened.
    pub fn set_producer_budget(&self, budget: &Arc<Budget>) {
        self.disk.producer_budget.get_or_init(|| Arc::clone(budget));
    }
}

impl Log {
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
        match self.disk.producer_budget.get() {
            Some(budget) if may_be_retry => {
                Err(budget.reject(&Sender::new(admission().principal.clone()), &self.name))
            }
            _ if is_tracked => Ok(()),
            _ => self.admit_producer(header.producer_id, admission()),
        }
    }

    /// Charges the producer's entry to the principal, unless it exists or was admitted before.
    pub fn admit_producer(&self, id: ProducerId, admission: Admission<'_>) -> Result<(), Exceeded> {
        if self.state.read().producers.contains(id) {
            return Ok(());
        }
        self.charge_owner(id, &self.name, admission)
    }

    /// Charges the principal for a producer's entry in a partition of `topic` that this node does not
    /// store. The reservation is stored and expires like an admitted producer of this log.
    pub fn reserve_producer(
        &self,
        id: ProducerId,
        (topic, at): (&str, TopicPartition),
        admission: Admission<'_>,
    ) -> Result<(), Exceeded> {
        let hash = Owner::named(&format!("{} {} {}", id.0, at.topic.0, at.partition.0)).0;
        // The sign bit keeps a reservation apart from real producer IDs.
        self.charge_owner(ProducerId(hash.cast_signed() | i64::MIN), topic, admission)
    }

    fn charge_owner(
        &self,
        id: ProducerId,
        object: &str,
        Admission { principal, replicas, now_ms }: Admission<'_>,
    ) -> Result<(), Exceeded> {
        let Some(budget) = self.disk.producer_budget.get() else { return Ok(()) };
        let ProducerCharges { account, owners, file } = &mut *self.producer_charges.lock();
        if let Some((_, admitted_ms)) = owners.get_mut(&id) {
            *admitted_ms = now_ms.max(*admitted_ms);
            return Ok(());
        }
        let sender = Sender::new(principal.clone());
        budget.admit_replicated(&sender, object, PRODUCER_BYTES, replicas as u64)?;
        owners.insert(id, (sender.owner, now_ms));
        account.get_or_insert_with(|| Account::new(budget)).resize(sender.owner, 0, PRODUCER_BYTES);
        file.handle_admitted(id, &self.disk);
        Ok(())
    }

    /// Sets the admitted producers of a log that has none yet.
    pub(crate) fn set_producer_owners(&self, owners: Owners, file: OwnerFile) {
        let Some(budget) = self.disk.producer_budget.get() else { return };
        let mut account = Account::new(budget);
        owners.values().for_each(|(owner, _)| account.resize(*owner, 0, PRODUCER_BYTES));
        *self.producer_charges.lock() = ProducerCharges { account: Some(account), owners, file };
        self.charge_producers(&self.state.read().producers);
    }

    /// Whether the log has or has admitted this producer, and has not expired it since.
    pub(crate) fn is_live_producer(&self, id: ProducerId) -> bool {
        let is_tracked = self.state.read().producers.contains(id);
        is_tracked || self.producer_charges.lock().owners.contains_key(&id)
    }

    /// Charges the entries that no principal was charged for. `producers` is the log's state.
    pub(crate) fn charge_producers(&self, producers: &Producers) {
        let Some(budget) = self.disk.producer_budget.get() else { return };
        let ProducerCharges { account, owners, .. } = &mut *self.producer_charges.lock();
        let unowned = producers.len().saturating_sub(owners.len()) as u64;
        if unowned > 0 || account.is_some() {
            let account = account.get_or_insert_with(|| Account::new(budget));
            account.set(Owner::UNKNOWN, unowned * PRODUCER_BYTES);
        }
    }

    /// Releases the charges of the producers that have expired.
    pub(crate) fn release_producers(&self, producers: &Producers, now_ms: i64, expiration_ms: i64) {
        if let ProducerCharges { account: Some(account), owners, file } =
            &mut *self.producer_charges.lock()
        {
            owners.retain(|id, (owner, admitted_ms)| {
                let is_live =
                    producers.contains(*id) || now_ms.saturating_sub(*admitted_ms) < expiration_ms;
                if !is_live {
                    account.resize(*owner, PRODUCER_BYTES, 0);
                    file.handle_released(&self.disk);
                }
                is_live
            });
        }
        self.charge_producers(producers);
    }

    pub(crate) fn producer_pressure(&self) -> Option<Pressure<'_>> {
        let budget =
            self.disk.producer_budget.get().filter(|budget| budget.used() > budget.limit() / 2)?;
        let expiration_ms = self.config().producer_id_expiration_ms;
        Some(Pressure { budget, expiration_ms })
    }
}
