//! A service's access to the node's memory budgets.

use std::fmt;

/// A kind of state that the clients of a service create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceBudget {
    /// All principals have one common share, because a schema is stored without its principal.
    Schemas,
    HttpConsumers,
}

/// The bytes that one object holds of a budget. Dropping it releases them.
pub trait Reservation: fmt::Debug + Send + Sync {
    /// Changes the size, unless the budget rejects the growth. An object that `is_new` is rejected
    /// earlier, so that existing ones can still grow. The error is the message for the client.
    fn try_resize(&mut self, bytes: usize, is_new: bool) -> Result<(), String>;

    /// Changes the size even beyond the limit, for state that already exists.
    fn resize(&mut self, bytes: usize);
}
