//! Decides what a cascading foreign key means for a table that the capture cannot repair. No I/O.
//!
//! The binlog lacks the rows that such a key changes, so the capture runs only if its config accepts
//! that loss.

use ottla_connect_api::{ChangedDefault, Error, Lossy, LossyModes, RawConfig, is_retained};

use super::settings::Settings;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnCascade {
    Stop,
    /// The connector retains the behavior of release 0.5.0, which is a problem in its status.
    Report,
    Ignore,
}

impl OnCascade {
    pub(super) fn new(config: &RawConfig) -> Self {
        if !LossyModes::new(config).allows(Lossy::DropCascades) {
            Self::Stop
        } else if is_retained(config, LossyModes::KEY) {
            Self::Report
        } else {
            Self::Ignore
        }
    }
}

pub(super) fn changed_default(config: &RawConfig) -> Option<ChangedDefault> {
    let mode = config.get("snapshot.mode").map_or("", |mode| mode.trim());
    (!mode.eq_ignore_ascii_case("initial_only")).then_some(ChangedDefault {
        key: LossyModes::KEY,
        former: Lossy::DropCascades.name(),
        effect: "a table with a cascading foreign key is rejected, unless an exact copy repairs it",
        changes_schema: true,
    })
}

/// Describes the loss and its remedies. `key` identifies the foreign key of the table `id`.
pub(super) fn describe(id: &str, key: &str, settings: &Settings) -> String {
    let repair = if settings.is_exact_copy {
        "ottla.exact.copy=true repairs the table only if the config allows a snapshot of all its \
         rows, and the user can run SHOW CREATE TABLE on it and all its ancestors; correct that"
    } else {
        "set ottla.exact.copy=true, which repairs the table with snapshots"
    };
    format!(
        "the server does not log the rows of {id} that this foreign key changes: {key}; {repair}, or \
         to accept that loss, add {} to {}",
        Lossy::DropCascades.name(),
        LossyModes::KEY
    )
}

/// The error of a key that the stream meets. The catalog may lack it again.
pub(super) fn declared(id: &str, at: impl std::fmt::Display, settings: &Settings) -> Error {
    let key = format!("the one with CASCADE or SET NULL that the table gets at {at}");
    Error::Fatal(describe(id, &key, settings))
}
