//! A node's progress towards membership, as a state machine without I/O.
//!
//! A bootstrap first reserves every node, then names the initial voters. The stage is kept in
//! memory: a restart drops the reservation, which can only make the bootstrap fail.
//!
//! # Invariants
//! - A node becomes an initial voter of at most one bootstrap.
//! - While a reservation holds, the node is reserved for no bootstrap with another outcome.

use std::time::Duration;

use ottla_quorum::Bootstrap;
use tokio::time::Instant;

/// How long a reservation holds. Longer than a bootstrap waits for all reservations.
pub(crate) const RESERVATION: Duration = Duration::from_secs(10);

const NOT_WAITING: &str = "it already belongs to a cluster, or is joining one";

/// The bootstrap that a node is reserved for.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Reservation {
    id: Vec<u8>,
    /// Its outcome. Only an automatic bootstrap announces that in advance.
    proposal: Option<Bootstrap>,
    until: Instant,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Stage {
    Waiting(Option<Reservation>),
    /// The node is an initial voter and is writing that to its store.
    Named(Bootstrap),
    /// The node has asked a leader to admit it. The reservation outlives a failed attempt.
    Joining(Option<Reservation>),
    Member,
}

impl Stage {
    /// Reserves the node for the bootstrap `id`. A retry of the same proposal need not wait for the
    /// earlier reservation to expire.
    pub(crate) fn reserve(
        &mut self,
        id: Vec<u8>,
        proposal: Option<Bootstrap>,
        now: Instant,
    ) -> Result<(), &'static str> {
        let Self::Waiting(reservation) = self else { return Err(NOT_WAITING) };
        let conflicts = reservation.as_ref().is_some_and(|held| {
            let is_retry = proposal.is_some() && held.proposal == proposal;
            held.until > now && held.id != id && !is_retry
        });
        if conflicts {
            return Err("another bootstrap is in progress on that node: try again shortly");
        }
        *reservation = Some(Reservation { id, proposal, until: now + RESERVATION });
        Ok(())
    }

    /// Makes the node an initial voter, if it is still reserved for the bootstrap `id`.
    pub(crate) fn name(
        &mut self,
        id: &[u8],
        bootstrap: Bootstrap,
        now: Instant,
    ) -> Result<(), &'static str> {
        match self {
            Self::Waiting(Some(held)) if held.id == id && held.until > now => {
                *self = Self::Named(bootstrap);
                Ok(())
            }
            Self::Waiting(_) => Err("its reservation expired because the bootstrap took too long"),
            Self::Named(known) if *known == bootstrap => Ok(()),
            _ => Err(NOT_WAITING),
        }
    }

    /// Makes the node an initial voter because a member reported it as one. Returns false if the
    /// node is reserved for another proposal: the member may have been wiped since its report.
    pub(crate) fn learn(&mut self, bootstrap: &Bootstrap, now: Instant) -> bool {
        let Self::Waiting(reservation) = self else { return false };
        let held = reservation.as_ref().filter(|held| held.until > now);
        if held.and_then(|held| held.proposal.as_ref()).is_some_and(|other| other != bootstrap) {
            return false;
        }
        *self = Self::Named(bootstrap.clone());
        true
    }

    /// Starts an attempt to join. Returns false if the node is no longer waiting.
    pub(crate) fn begin_joining(&mut self) -> bool {
        let Self::Waiting(reservation) = self else { return false };
        *self = Self::Joining(reservation.take());
        true
    }

    /// Ends a failed attempt to join.
    pub(crate) fn end_joining(&mut self) {
        if let Self::Joining(reservation) = self {
            *self = Self::Waiting(reservation.take());
        }
    }
}
