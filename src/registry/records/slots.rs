//! A bound on concurrent requests, for the node and for each principal.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::security::Principal;
use parking_lot::Mutex;

use super::failure::TOO_MANY_REQUESTS;
use crate::error::ApiError;

type Counts = Arc<Mutex<BTreeMap<String, usize>>>;

pub(super) struct Slots {
    /// What is bounded, as a plural noun.
    kind: &'static str,
    total: usize,
    per_principal: usize,
    taken: Counts,
}

/// One admitted request. Dropping it frees the slot.
#[derive(Debug)]
pub(super) struct Slot {
    principal: String,
    taken: Counts,
}

impl Slots {
    pub(super) fn new(kind: &'static str, total: usize, per_principal: usize) -> Self {
        Self { kind, total, per_principal, taken: Counts::default() }
    }

    pub(super) fn take(&self, principal: &Principal) -> Result<Slot, ApiError> {
        let (name, mut taken) = (principal.as_str(), self.taken.lock());
        let full = |holder: &str, limit: usize| {
            let message = format!(
                "{holder} has {limit} concurrent {}, which is the limit; retry later or use \
                 another node",
                self.kind
            );
            Err(ApiError::new(TOO_MANY_REQUESTS, message))
        };
        if taken.get(name).is_some_and(|count| *count >= self.per_principal) {
            return full(name, self.per_principal);
        }
        if taken.values().sum::<usize>() >= self.total {
            return full("This node", self.total);
        }
        *taken.entry(name.to_owned()).or_default() += 1;
        Ok(Slot { principal: name.to_owned(), taken: Arc::clone(&self.taken) })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        match taken.get_mut(&self.principal) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(taken.remove(&self.principal)),
        }
    }
}
