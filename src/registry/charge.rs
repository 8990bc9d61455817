//! The memory that an object holds of one of the node's budgets.

use ottla_core::{
    http::Caller,
    service::{Host, Reservation, ServiceBudget},
};

use crate::{
    error::{ApiError, code},
    records::TOO_MANY_REQUESTS,
};

/// Dropping it releases the memory.
pub(crate) struct Charge {
    reservation: Option<Box<dyn Reservation>>,
    /// The error code of a rejection.
    code: u32,
}

impl Charge {
    /// Clients do not retry its rejection, because only a deletion frees memory.
    pub(crate) fn for_schemas(host: &dyn Host, caller: Option<&Caller>, object: &str) -> Self {
        let principal = caller.map(|caller| &caller.principal);
        let reservation = host.reserve(ServiceBudget::Schemas, principal, object);
        Self { reservation, code: code::NOT_PERMITTED }
    }

    pub(crate) fn for_consumer(host: &dyn Host, caller: &Caller, object: &str) -> Self {
        let reservation =
            host.reserve(ServiceBudget::HttpConsumers, Some(&caller.principal), object);
        Self { reservation, code: TOO_MANY_REQUESTS }
    }

    /// Admits a new object.
    pub(crate) fn admit(mut self, bytes: usize) -> Result<Self, ApiError> {
        self.request(bytes, true)?;
        Ok(self)
    }

    /// Changes the size of an existing object. Only growth can fail.
    pub(crate) fn try_resize(&mut self, bytes: usize) -> Result<(), ApiError> {
        self.request(bytes, false)
    }

    /// Records memory that is already in use.
    pub(crate) fn resize(&mut self, bytes: usize) {
        if let Some(reservation) = &mut self.reservation {
            reservation.resize(bytes);
        }
    }

    fn request(&mut self, bytes: usize, is_new: bool) -> Result<(), ApiError> {
        let Some(reservation) = &mut self.reservation else { return Ok(()) };
        reservation.try_resize(bytes, is_new).map_err(|cause| {
            ApiError::new(self.code, format!("Cannot reserve {bytes} bytes: {cause}"))
        })
    }
}
