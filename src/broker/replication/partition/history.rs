//! What a replica can prove about its log to a peer, in any role.

use std::sync::Arc;

use ottla_core::base::{LeaderEpoch, Offset};

use super::{FetchError, Partition};

/// The most leader epochs in a history.
const EPOCHS_MAX: usize = 1_024;

impl Partition {
    /// Leader epochs that end after `from`. Below each offset, this log matches that of the epoch's
    /// leader.
    pub fn history(&self, from: Offset) -> Vec<(LeaderEpoch, Offset)> {
        let log = self.log();
        let confirmed = self.state.confirmed_epoch();
        let (epochs, log_end) = log.epochs().all_and_end();
        let ends = epochs.iter().skip(1).map(|next| next.start_offset).chain([log_end]);
        let spans = epochs.iter().map(|start| start.epoch).zip(ends);
        // Checked on both sides of the read. If the role changed in between, the end may belong to
        // another leader's log.
        let confirmed = confirmed.filter(|epoch| self.state.confirmed_epoch() == Some(*epoch));
        let spans = spans.filter(|(_, end)| *end > from).take(EPOCHS_MAX);
        spans.chain(confirmed.map(|epoch| (epoch, log_end))).collect()
    }

    /// Applies a deletion that a peer with the same history has applied. Blocks.
    pub fn adopt_log_start(self: &Arc<Self>, start: Offset) -> Result<(), FetchError> {
        // Only committed records are deleted, whatever high watermark this replica knows.
        self.delete_checked(|_| Ok((start, start))).map(drop)
    }
}
