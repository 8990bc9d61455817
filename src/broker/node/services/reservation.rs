//! Charges the state of services to the node's memory budgets.

use ottla_core::{
    security::Principal,
    service::{Reservation, ServiceBudget},
};
use ottla_limits::budget::{Account, Budgets, Kind, Need, Owner, Sender};

#[derive(Debug)]
pub(super) struct BudgetReservation {
    account: Account,
    sender: Sender,
    object: String,
    bytes: usize,
}

impl BudgetReservation {
    pub(super) fn new(
        budgets: &Budgets,
        budget: ServiceBudget,
        principal: Option<&Principal>,
        object: &str,
    ) -> Self {
        let sender = principal.cloned().map(Sender::new).unwrap_or_default();
        let (kind, sender) = match budget {
            ServiceBudget::Schemas => (Kind::Schemas, sender.charging(Owner::UNKNOWN)),
            _ => (Kind::HttpConsumers, sender),
        };
        Self { account: budgets.account(kind), sender, object: object.to_owned(), bytes: 0 }
    }
}

impl Reservation for BudgetReservation {
    fn try_resize(&mut self, bytes: usize, is_new: bool) -> Result<(), String> {
        let need = if is_new { Need::New } else { Need::Growth };
        let added = bytes.saturating_sub(self.bytes) as u64;
        let admitted = self.account.budget().admit(&self.sender, &self.object, added, need);
        admitted.map_err(|error| error.to_string())?;
        self.resize(bytes);
        Ok(())
    }

    fn resize(&mut self, bytes: usize) {
        self.account.set(self.sender.owner, bytes as u64);
        self.bytes = bytes;
    }
}
