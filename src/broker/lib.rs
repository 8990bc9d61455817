//! The broker and the metadata quorum.
//!
//! `ARCHITECTURE.md` shows the folders, and `tests/architecture` checks their import rules. Items
//! marked `#[doc(hidden)]` are public only for the `ottla` command line and may change.

mod access;
pub mod api;
#[cfg(test)]
mod captured_logs;
mod channels;
mod control;
mod coordinators;
mod handoff;
mod limits;
pub mod log;
pub mod node;
pub mod observability;
mod peers;
pub mod replication;
mod tasks;
mod tiering;

// The released paths. The broker's own code names the folder.
pub use access::net;
pub use control::{cluster, controller, metadata, quorum};
pub use coordinators::{coordinator, group};
pub use peers::{cert, transport};
pub use tiering::bucket;

/// The validation of OAuth tokens, without I/O. Public for the fuzz targets.
pub mod jwt {
    pub use crate::access::auth::oauth::{Identity, KeySet, NotAKeySet, Policy, Token, TokenError};
}
