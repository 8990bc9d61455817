//! What a client learns about the records that its query skips.

use crate::{adhoc, runtime::ErrorReport};

/// It grows while the query runs. A query uses only one of the two fields.
#[derive(Debug, Clone, Default)]
pub(crate) struct Skipped {
    pub(super) ad_hoc: adhoc::Skipped,
    pub(super) push_or_pull: ErrorReport,
}

impl Skipped {
    pub(crate) fn ad_hoc_total(&self) -> u64 {
        self.ad_hoc.total()
    }

    /// The text of the warning, which starts with `skipped`.
    pub(crate) fn summary(&self, has_ended: bool) -> Option<String> {
        self.ad_hoc.summary(has_ended).or_else(|| self.push_or_pull.summary(has_ended))
    }
}
