//! The first and the last line of `consume --records`, by which `produce` detects truncated input.

use serde::{Deserialize, Serialize};

/// Printed only after every requested record.
pub(in crate::cli) const END_LINE: &str = "{\"export_end\":true}\n";

/// The member `export_start`. Unknown fields are accepted, so that a later release can add some.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::cli) struct ExportStart {
    pub(in crate::cli) topic: String,
    pub(in crate::cli) partitions: usize,
    /// False if `consume` runs until it is interrupted.
    pub(in crate::cli) has_end: bool,
}

impl ExportStart {
    pub(in crate::cli) fn to_line(&self) -> String {
        serde_json::json!({ "export_start": self }).to_string() + "\n"
    }
}
