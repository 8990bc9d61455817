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

use ottla_core::{base::ProducerId, security::Principal};
use ottla_limits::budget::{Account, Budget, Exceeded, Owner, Sender};
use parking_lot::Mutex;

use super::{Producers, producer_owners::OwnerFile};
use crate::{directory::LogDirectory, fs::disk::Disk, invariants::StateLock};

/// One producer in one partition: its entry, its last five batches, and its owner.
pub(crate) const PRODUCER_BYTES: u64 = 400;

/// The admitted producers, with the time of their last admission. Their first batch may be in flight.
/// Negative IDs stand for [reservations](crate::LogProducers::reserve).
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
#[derive(Debug)]
pub(crate) struct ProducerCharges {
    pub(super) disk: Arc<Disk>,
    /// The log's name.
    pub(super) name: Arc<str>,
    pub(super) charges: Mutex<Charges>,
}

#[derive(Debug, Default)]
pub(super) struct Charges {
    /// `None` until the log has a producer, and if its directory has no budget.
    account: Option<Account>,
    pub(super) owners: Owners,
    pub(super) file: OwnerFile,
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

impl ProducerCharges {
    pub(crate) fn new(disk: &Arc<Disk>, name: &Arc<str>) -> Self {
        Self { disk: Arc::clone(disk), name: Arc::clone(name), charges: Mutex::default() }
    }

    pub(super) fn has_owner(&self, id: ProducerId) -> bool {
        self.charges.lock().owners.contains_key(&id)
    }

    /// Releases all charges of a log that is closed.
    pub(crate) fn clear(&self) {
        *self.charges.lock() = Charges::default();
    }

    pub(super) fn charge_owner(
        &self,
        id: ProducerId,
        object: &str,
        Admission { principal, replicas, now_ms }: Admission<'_>,
    ) -> Result<(), Exceeded> {
        let Some(budget) = self.disk.producer_budget.get() else { return Ok(()) };
        let Charges { account, owners, file } = &mut *self.charges.lock();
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
    pub(super) fn set_owners(&self, owners: Owners, file: OwnerFile, state: &StateLock) {
        let Some(budget) = self.disk.producer_budget.get() else { return };
        let mut account = Account::new(budget);
        owners.values().for_each(|(owner, _)| account.resize(*owner, 0, PRODUCER_BYTES));
        *self.charges.lock() = Charges { account: Some(account), owners, file };
        self.charge_unowned(&state.read().producers);
    }

    /// Charges the entries that no principal was charged for. `producers` is the log's state.
    pub(crate) fn charge_unowned(&self, producers: &Producers) {
        let Some(budget) = self.disk.producer_budget.get() else { return };
        let Charges { account, owners, .. } = &mut *self.charges.lock();
        let unowned = producers.len().saturating_sub(owners.len()) as u64;
        if unowned > 0 || account.is_some() {
            let account = account.get_or_insert_with(|| Account::new(budget));
            account.set(Owner::UNKNOWN, unowned * PRODUCER_BYTES);
        }
    }

    /// Releases the charges of the producers that have expired.
    pub(super) fn release(&self, producers: &Producers, now_ms: i64, expiration_ms: i64) {
        if let Charges { account: Some(account), owners, file } = &mut *self.charges.lock() {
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
        self.charge_unowned(producers);
    }
}
