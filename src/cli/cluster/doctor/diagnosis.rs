//! The output of the checks: findings, skips and the verdict.
//!
//! Scripts match on the names of checks and faults, so never rename one.
//! `docs/reference/findings.md` lists them.

use clap::ValueEnum;
use serde::Serialize;

use super::facts::{Fact, Gap};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Check {
    Quorum,
    Nodes,
    Addresses,
    Partitions,
    Disks,
    Files,
    Udp,
    Clocks,
    Certificates,
    Settings,
    Upgrade,
    Links,
    Damage,
    Limits,
    Tiering,
    Zones,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Severity {
    /// Something is unavailable, or is about to be.
    Error,
    /// The cluster works, with less redundancy, safety or speed than it should have.
    Warning,
}

/// Declares each fault with its check and its severity.
macro_rules! faults {
    ($($fault:ident: $check:ident, $severity:ident;)*) => {
        /// The id of a finding.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
        #[serde(rename_all = "kebab-case")]
        pub(super) enum Fault {
            $($fault,)*
        }

        impl Fault {
            pub(super) const fn check_and_severity(self) -> (Check, Severity) {
                match self {
                    $(Self::$fault => (Check::$check, Severity::$severity),)*
                }
            }
        }
    };
}

// Causes come before their effects, because findings are printed in this order.
faults! {
    QuorumLeaderless: Quorum, Error;
    VoterOffline: Quorum, Warning;
    VoterLagging: Quorum, Warning;
    TooFewVoters: Quorum, Warning;
    EvenVoters: Quorum, Warning;
    BrokerVotes: Quorum, Warning;
    NodeStalled: Nodes, Error;
    NodeFenced: Nodes, Error;
    NodeSlow: Nodes, Warning;
    AddressUnreachable: Addresses, Error;
    AddressMisdirected: Addresses, Error;
    ListenerNotAdvertised: Addresses, Error;
    StoreMismatch: Tiering, Error;
    StoreRejected: Tiering, Error;
    StoreFenced: Tiering, Error;
    StoreUnavailable: Tiering, Error;
    StoreUnused: Tiering, Warning;
    RestoreIncomplete: Tiering, Error;
    RemoteRecordsMissing: Tiering, Error;
    RemoteObjectDamaged: Tiering, Error;
    RemoteReadsFailing: Tiering, Error;
    StoreRequestsFailing: Tiering, Warning;
    UploadsFenced: Tiering, Warning;
    UploadsFailing: Tiering, Warning;
    UploadLag: Tiering, Warning;
    RecoveryPointOld: Tiering, Warning;
    MetadataBackupLate: Tiering, Warning;
    PurgeStuck: Tiering, Warning;
    OutageMarginLow: Tiering, Warning;
    DiskOffline: Disks, Error;
    DiskHung: Disks, Error;
    DiskFull: Disks, Error;
    DiskNearlyFull: Disks, Warning;
    DamageUnrepairable: Damage, Error;
    ReplicaConflict: Damage, Error;
    ReplicaRepairing: Damage, Warning;
    ReplicaLostTail: Damage, Warning;
    PartitionsLeaderless: Partitions, Error;
    PartitionsUnderMinIsr: Partitions, Error;
    PartitionsUnderReplicated: Partitions, Warning;
    RackMissing: Zones, Warning;
    RacksSimilar: Zones, Warning;
    ZoneLossStopsQuorum: Zones, Warning;
    ZoneLossStopsWrites: Zones, Warning;
    FilesExhausted: Files, Error;
    FileLimitLow: Files, Warning;
    UdpBuffersSmall: Udp, Warning;
    ClockSkew: Clocks, Warning;
    ExpirySuspended: Clocks, Warning;
    CertificateRejected: Certificates, Warning;
    CertificateExpired: Certificates, Error;
    CertificateExpiring: Certificates, Warning;
    ListenerUnencrypted: Settings, Warning;
    AccessUnrestricted: Settings, Warning;
    OperatorApiUnencrypted: Settings, Warning;
    SettingDiffers: Settings, Warning;
    TemporaryDirectory: Settings, Warning;
    ReplicationFactorLow: Settings, Warning;
    MinIsrLow: Settings, Warning;
    MinIsrHigh: Settings, Warning;
    UncleanElectionEnabled: Settings, Warning;
    UnflushedSingleReplica: Settings, Warning;
    StateTopicUnsafe: Settings, Warning;
    LeaderZoneUnknown: Settings, Warning;
    LeadersOutsideZones: Settings, Warning;
    MixedReleases: Upgrade, Warning;
    UpgradeNotFinalized: Upgrade, Warning;
    LinkSourceUnusable: Links, Warning;
    LinkPartitionsStopped: Links, Error;
    LinkIncomplete: Links, Warning;
    BudgetExhausted: Limits, Error;
    BudgetNearlyExhausted: Limits, Warning;
    StorageLimitReached: Limits, Error;
}

/// The name of a check or a fault, as the command line and the JSON output spell it.
pub(super) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Finding {
    pub(super) id: Fault,
    pub(super) severity: Severity,
    pub(super) check: Check,
    /// `cluster`, `node ID`, `topic NAME`, `link NAME` or `tenant NAME`.
    pub(super) object: String,
    pub(super) cause: String,
    pub(super) next: String,
}

/// A check that could not run on an object.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Skip {
    pub(super) check: Check,
    pub(super) object: String,
    pub(super) reason: String,
    pub(super) next: String,
}

#[derive(Debug, Default)]
pub(super) struct Diagnosis {
    pub(super) findings: Vec<Finding>,
    pub(super) skipped: Vec<Skip>,
    /// The findings that the user has accepted.
    pub(super) ignored: Vec<Finding>,
}

impl Diagnosis {
    pub(super) fn report(
        &mut self,
        id: Fault,
        object: &str,
        cause: impl Into<String>,
        next: impl Into<String>,
    ) {
        let (check, severity) = id.check_and_severity();
        let (object, cause, next) = (object.to_owned(), cause.into(), next.into());
        self.findings.push(Finding { id, severity, check, object, cause, next });
    }

    pub(super) fn skip(&mut self, check: Check, object: &str, gap: &Gap) {
        let Gap { reason, next } = gap.clone();
        let skip = Skip { check, object: object.to_owned(), reason, next };
        // Several facts about one object often have the same gap.
        let is_repeated = self.skipped.last().is_some_and(|last| {
            (last.check, &last.object, &last.reason) == (check, &skip.object, &skip.reason)
        });
        if !is_repeated {
            self.skipped.push(skip);
        }
    }

    /// Returns the fact, or records that `check` was skipped for `object`.
    pub(super) fn require<'a, T>(
        &mut self,
        check: Check,
        object: &str,
        fact: &'a Fact<T>,
    ) -> Option<&'a T> {
        fact.as_ref().map_err(|gap| self.skip(check, object, gap)).ok()
    }

    pub(super) fn ignore(&mut self, ids: &[Fault]) {
        self.ignored.extend(self.findings.extract_if(.., |finding| ids.contains(&finding.id)));
    }

    pub(super) fn verdict(&self) -> Verdict {
        self.verdict_of(|_| true)
    }

    /// The verdict of the selected checks.
    pub(super) fn verdict_of(&self, is_selected: impl Fn(Check) -> bool) -> Verdict {
        let count = |severity: Severity| {
            let findings = self.findings.iter();
            findings.filter(|it| is_selected(it.check) && it.severity == severity).count()
        };
        let is_skipped = |check: &&Check| {
            is_selected(**check) && self.skipped.iter().any(|skip| skip.check == **check)
        };
        Verdict {
            errors: count(Severity::Error),
            warnings: count(Severity::Warning),
            skipped: Check::value_variants().iter().filter(is_skipped).count(),
        }
    }
}

/// The counts that decide the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.summary())]
pub(crate) struct Verdict {
    errors: usize,
    warnings: usize,
    skipped: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Status {
    Healthy,
    Warnings,
    Incomplete,
    Errors,
}

impl Verdict {
    /// The counts that are not zero.
    fn summary(self) -> String {
        let found = match (self.errors, self.warnings) {
            (0, 0) => None,
            (0, warnings) => Some(format!("found {warnings} warning(s)")),
            (errors, 0) => Some(format!("found {errors} error(s)")),
            (errors, warnings) => {
                Some(format!("found {errors} error(s) and {warnings} warning(s)"))
            }
        };
        let skipped =
            (self.skipped > 0).then(|| format!("{} check(s) did not complete", self.skipped));
        found.into_iter().chain(skipped).collect::<Vec<_>>().join("; ")
    }

    pub(crate) fn has_only_warnings(self) -> bool {
        self.status() == Status::Warnings
    }

    /// A skip outranks a warning, so a script that tolerates warnings still notices it.
    pub(super) const fn status(self) -> Status {
        match self {
            Self { errors: 1.., .. } => Status::Errors,
            Self { skipped: 1.., .. } => Status::Incomplete,
            Self { warnings: 1.., .. } => Status::Warnings,
            _ => Status::Healthy,
        }
    }

    pub(crate) const fn exit_code(self) -> u8 {
        match self.status() {
            Status::Healthy => 0,
            Status::Errors => 1,
            Status::Incomplete => 3,
            Status::Warnings => 4,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_names_only_what_was_found() {
        for (errors, warnings, skipped, code, text) in [
            (0, 1, 0, 4, "found 1 warning(s)"),
            (2, 0, 0, 1, "found 2 error(s)"),
            (0, 0, 3, 3, "3 check(s) did not complete"),
            (2, 1, 3, 1, "found 2 error(s) and 1 warning(s); 3 check(s) did not complete"),
        ] {
            let verdict = Verdict { errors, warnings, skipped };
            assert_eq!((verdict.exit_code(), verdict.to_string().as_str()), (code, text));
        }
    }
}
