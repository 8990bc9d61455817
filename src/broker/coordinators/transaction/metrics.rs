//! The metrics of the transaction coordinator.

use metrics::{Counter, counter, describe_counter};

/// How a transaction was decided.
#[derive(Debug, Clone, Copy)]
pub(super) enum Outcome {
    Committed,
    Aborted,
    TimedOut,
    /// Aborted by InitProducerId.
    Fenced,
}

/// Shared by the shards of a node.
#[derive(Debug, Clone)]
pub struct Metrics([Counter; 4]);

impl Metrics {
    pub fn new() -> Self {
        describe_counter!(
            "ottla_transactions_total",
            "Transactions that this node's coordinator decided, by outcome"
        );
        let outcomes = ["committed", "aborted", "timed_out", "fenced"];
        Self(outcomes.map(|outcome| counter!("ottla_transactions_total", "outcome" => outcome)))
    }

    pub(super) fn count(&self, outcome: Outcome) {
        self.0[outcome as usize].increment(1);
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}
