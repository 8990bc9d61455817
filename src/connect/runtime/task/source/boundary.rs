//! Decides when a source commits, and which offsets. It does no I/O.
//!
//! Invariant: a commit falls between two batches, and has the offsets of exactly the batches that
//! were sent since the previous commit.

use std::time::Duration;

use ottla_connect_api::SourceOffsets;
use tokio::time::Instant;

use crate::task::supervisor::Run;

/// How long a transaction absorbs batches that are already waiting.
const MAX_GROUPING: Duration = Duration::from_millis(200);

/// `transaction.boundary`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Boundary {
    Poll,
    Interval(Duration),
    Connector,
}

impl Boundary {
    pub(super) fn new(run: &Run, is_transactional: bool) -> Self {
        const INTERVAL: &str = "transaction.boundary.interval.ms";
        match run.config.choice("transaction.boundary") {
            _ if !is_transactional => Self::Interval(run.flush_interval()),
            "connector" => Self::Connector,
            "interval" if run.config.get(INTERVAL).is_some() => {
                Self::Interval(run.config.millis(INTERVAL))
            }
            "interval" => Self::Interval(run.flush_interval()),
            _ => Self::Poll,
        }
    }

    /// The default of `transaction.timeout.ms`.
    pub(super) fn transaction_timeout(self) -> Duration {
        const MARGIN: Duration = Duration::from_secs(60);
        match self {
            Self::Poll => MARGIN,
            Self::Interval(interval) => interval + MARGIN,
            // The default of the broker's transaction.max.timeout.ms.
            Self::Connector => Duration::from_secs(900),
        }
    }
}

/// The batches that were sent since the last commit.
#[derive(Debug)]
pub(super) struct Uncommitted {
    boundary: Boundary,
    offsets: SourceOffsets,
    /// When the first of them was sent.
    since: Option<Instant>,
    is_inside_transaction: bool,
}

impl Uncommitted {
    pub(super) const fn new(boundary: Boundary) -> Self {
        Self { boundary, offsets: SourceOffsets::new(), since: None, is_inside_transaction: false }
    }

    /// Adds a batch, all of whose records have been sent.
    pub(super) fn add(
        &mut self,
        has_records: bool,
        offsets: SourceOffsets,
        is_inside_transaction: bool,
        now: Instant,
    ) {
        if has_records || !offsets.is_empty() {
            self.since.get_or_insert(now);
        }
        self.offsets.extend(offsets);
        self.is_inside_transaction = is_inside_transaction;
    }

    /// When a commit becomes due without another batch.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.boundary {
            Boundary::Poll => Some(self.since? + MAX_GROUPING),
            Boundary::Interval(interval) => Some(self.since? + interval),
            Boundary::Connector => None,
        }
    }

    /// The offsets to commit now, if a commit is due. `has_backlog` is whether a batch is waiting.
    pub(super) fn take_due(&mut self, now: Instant, has_backlog: bool) -> Option<SourceOffsets> {
        let is_due = match self.boundary {
            // Differs from Kafka: waiting batches share a transaction, so that the latency of a
            // commit does not limit the throughput.
            Boundary::Poll if !has_backlog => true,
            Boundary::Poll | Boundary::Interval(_) => self.deadline().is_some_and(|at| at <= now),
            Boundary::Connector => true,
        };
        if is_due { self.take_final() } else { None }
    }

    /// The offsets to commit before a stop. With `None`, an open transaction must be aborted.
    pub(super) fn take_final(&mut self) -> Option<SourceOffsets> {
        if self.boundary == Boundary::Connector && self.is_inside_transaction {
            return None;
        }
        self.since.take().map(|_| std::mem::take(&mut self.offsets))
    }
}
