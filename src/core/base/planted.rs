//! The way by which a mistake is planted in a core, to see that a simulation, or a chaos run of real
//! nodes, finds it.
//!
//! Compiled in only with the feature `planted-bugs`, which no default enables, and which does not
//! build without debug assertions, so in no release. Even then a core makes a mistake only if its
//! configuration names one; that of a node does as `OTTLA_PLANTED_BUG` says. Without the feature
//! [`Planted::is`] is constantly false, and nothing of this remains.

#[cfg(all(feature = "planted-bugs", not(debug_assertions)))]
compile_error!("planted-bugs breaks nodes on purpose: it is not for builds without assertions");

/// The mistake among those of `B` that a core makes on purpose, if any.
#[derive(Debug, Clone, Copy)]
pub struct Planted<B> {
    #[cfg(feature = "planted-bugs")]
    bug: Option<B>,
    #[cfg(not(feature = "planted-bugs"))]
    bug: std::marker::PhantomData<B>,
}

impl<B> Planted<B> {
    /// None.
    pub const NONE: Self = Self {
        #[cfg(feature = "planted-bugs")]
        bug: None,
        #[cfg(not(feature = "planted-bugs"))]
        bug: std::marker::PhantomData,
    };

    /// This one.
    #[cfg(feature = "planted-bugs")]
    #[must_use]
    pub const fn one(bug: B) -> Self {
        Self { bug: Some(bug) }
    }
}

impl<B: Copy> Planted<B> {
    /// The one of `all` that the process's environment names.
    #[cfg(feature = "planted-bugs")]
    #[must_use]
    pub fn of_process(all: &[(B, &'static str)]) -> Self {
        static TOLD: std::sync::Once = std::sync::Once::new();
        // Read once, because the leaders check for their bugs at every append.
        static WANTED: std::sync::LazyLock<String> =
            std::sync::LazyLock::new(|| std::env::var("OTTLA_PLANTED_BUG").unwrap_or_default());
        let Some((bug, name)) = all.iter().find(|(_, name)| *name == *WANTED) else {
            return Self::NONE;
        };
        TOLD.call_once(|| tracing::warn!(bug = name, "an injected bug is enabled on this node"));
        Self::one(*bug)
    }

    /// None.
    #[cfg(not(feature = "planted-bugs"))]
    #[must_use]
    pub const fn of_process(_: &[(B, &'static str)]) -> Self {
        Self::NONE
    }
}

impl<B: Copy + PartialEq> Planted<B> {
    /// Whether it is this one.
    #[cfg(feature = "planted-bugs")]
    pub fn is(self, bug: B) -> bool {
        self.bug == Some(bug)
    }

    /// Whether it is this one.
    #[cfg(not(feature = "planted-bugs"))]
    pub const fn is(self, _: B) -> bool {
        false
    }
}

/// A bug in transactions or consumer groups that the chaos suite must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoordinationBug {
    /// The last stable offset includes the first record of an open transaction.
    StableOffsetOffByOne,
    /// A new transaction coordinator omits one partition when it resumes the markers.
    DropMarkerAfterFailover,
    /// The group coordinator applies a transaction's offsets although it aborted.
    CommitOffsetsOnAbort,
    /// A KIP-848 member receives a partition that another member still owns.
    AssignBeforeRevocation,
}

impl CoordinationBug {
    /// Whether `OTTLA_PLANTED_BUG` names this bug. Always false without the `planted-bugs` feature.
    #[inline]
    #[must_use]
    pub fn is_planted(self) -> bool {
        let names = [
            (Self::StableOffsetOffByOne, "stable-offset-off-by-one"),
            (Self::DropMarkerAfterFailover, "drop-marker-after-failover"),
            (Self::CommitOffsetsOnAbort, "commit-offsets-on-abort"),
            (Self::AssignBeforeRevocation, "assign-before-revocation"),
        ];
        Planted::of_process(&names).is(self)
    }
}

/// A bug in the Schema Registry's store that the chaos suite must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegistryBug {
    /// The writer decides on its node's state without first reading to the end of the topic.
    WriterSkipsCatchUp,
    /// The writer responds when EndTxn does, before the commit is visible.
    AcknowledgeBeforeMarker,
    /// A linearizable read returns the node's state without the read barrier.
    ReadWithoutBarrier,
}

impl RegistryBug {
    /// Whether `OTTLA_PLANTED_BUG` names this bug. Always false without the `planted-bugs` feature.
    #[inline]
    #[must_use]
    pub fn is_planted(self) -> bool {
        let names = [
            (Self::WriterSkipsCatchUp, "registry-writer-skips-catch-up"),
            (Self::AcknowledgeBeforeMarker, "registry-acknowledge-before-marker"),
            (Self::ReadWithoutBarrier, "registry-read-without-barrier"),
        ];
        Planted::of_process(&names).is(self)
    }
}

/// A bug in the handling of damaged replicas that the chaos suite must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DamageBug {
    /// The controller elects the first restarted replica that reports, without comparing logs.
    ElectFirstReport,
    /// A log takes a missing segment for deleted records.
    MissingIsDeleted,
    /// Bytes from the disk are served without verification.
    ServeUnverified,
    /// A repair ends before it has copied the whole range.
    RepairStopsEarly,
}

impl DamageBug {
    /// Whether `OTTLA_PLANTED_BUG` names this bug. Always false without the `planted-bugs` feature.
    #[inline]
    #[must_use]
    pub fn is_planted(self) -> bool {
        let names = [
            (Self::ElectFirstReport, "elect-first-report"),
            (Self::MissingIsDeleted, "missing-is-deleted"),
            (Self::ServeUnverified, "serve-unverified"),
            (Self::RepairStopsEarly, "repair-stops-early"),
        ];
        Planted::of_process(&names).is(self)
    }
}
