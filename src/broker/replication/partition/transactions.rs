//! The leader's part in transactions.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::{Acks, AppendError, Appended, Partition, append::Carrier};
use crate::{log::Origin, protocol::batch::Marker};

impl Partition {
    /// Appends a transaction marker. The outcome arrives when it is committed.
    #[doc(hidden)]
    pub fn append_marker(
        self: &Arc<Self>,
        marker: Marker,
    ) -> oneshot::Receiver<Result<Appended, AppendError>> {
        let batch = marker.batch(self.shared.clock.wall_ms());
        let carrier = Carrier { bytes: batch.len(), memory: None };
        self.append(vec![batch], carrier, Acks::All, Origin::Coordinator)
    }
}
