//! Bugs that can be planted in mirroring, to show that the simulation and the chaos suite find them.

/// Has an effect only with the `planted-bugs` feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// The leader appends without comparing its tail with the source's log.
    SkipVerification,
    /// A promotion leaves transactions open.
    SkipAbort,
    /// Transaction markers are not copied.
    DropControlBatches,
    /// A compaction gap is copied without a check that open transactions still have their markers.
    SkipMarkerProbe,
    /// A skip to the source's log start offset leaves transactions open.
    KeepTransactionsOnSkip,
}

impl Bug {
    /// Each bug with its name in `OTTLA_PLANTED_BUG`.
    pub(crate) const ALL: [(Self, &'static str); 5] = [
        (Self::SkipVerification, "link-skip-verification"),
        (Self::SkipAbort, "link-skip-abort"),
        (Self::DropControlBatches, "link-drop-control-batches"),
        (Self::SkipMarkerProbe, "link-skip-marker-probe"),
        (Self::KeepTransactionsOnSkip, "link-keep-transactions-on-skip"),
    ];
}
