//! Skips the IDs that a restore, a failover or a deletion may have lost, because records and clients
//! still have them.
//!
//! The node names each such event, the topic's *origin*. A context's first new ID after an event skips a
//! block, and the same transaction records the origin. That also covers a context that was lost whole.

use serde::{Deserialize, Serialize};

use super::{State, qualify, record::Key};
use crate::store::Entry;

/// More IDs than a context assigns between two backups, or within a link's lag.
const SKIPPED_IDS_MIN: i32 = 100_000;
/// The range of the further IDs that are skipped. The limit of the ID allows two thousand events.
const SKIPPED_IDS_SPREAD: u32 = 900_000;
/// A deleted topic leaves no highest ID to continue from, so each successor starts in the next range
/// of this size. A range has space for ten other events.
const RANGE_IDS: i32 = 10_000_000;
/// The ranges that fit below the limit of the ID.
const RANGES: u32 = 200;

/// The value of the NOOP record that marks a context's skip as done.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Skip {
    pub(super) context: String,
    #[serde(rename = "ottlaOrigin")]
    pub(super) origin: String,
}

impl Skip {
    /// It differs between origins. Two restores of one backup start from the same highest ID, and must
    /// not continue with the same one.
    fn ids(&self) -> i32 {
        let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(16_777_619);
        SKIPPED_IDS_MIN + (self.origin.bytes().fold(0, mix) % SKIPPED_IDS_SPREAD).cast_signed()
    }

    pub(super) fn entry(&self) -> Entry {
        Key::Noop { subject: Some(qualify(&self.context, "__ottla_origin")) }.entry(self)
    }
}

impl State {
    /// The skip that must precede the context's next new ID, and how many IDs it skips.
    pub(super) fn due_skip(&self, context: &str) -> Option<(Skip, i32)> {
        let done = self.context(context).and_then(|context| context.origin.as_ref());
        let origin = self.origin.as_ref().filter(|origin| done != Some(&origin.name))?;
        let skip = Skip { context: context.to_owned(), origin: origin.name.clone() };
        let range_start = (origin.deletions % RANGES).cast_signed() * RANGE_IDS;
        let ids = range_start.saturating_sub(self.max_id(context)).max(0) + skip.ids();
        Some((skip, ids))
    }
}
