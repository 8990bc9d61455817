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
mod limits;
pub mod log;
pub mod node;
pub mod observability;
mod peers;
pub mod replication;
mod tasks;
mod tiering;

use access::audit;
use access::auth;
pub use access::net;
use channels::share_channel;
use channels::share_leader;
use channels::txn_channel;
pub use control::cluster;
pub use control::controller;
pub use control::metadata;
pub use control::quorum;
pub use coordinators::coordinator;
pub use coordinators::group;
use coordinators::share;
use coordinators::transaction;
use limits::budget;
use limits::quota;
use observability::telemetry;
#[cfg(feature = "gssapi")]
use ottla_core::kerberos;
use ottla_core::{base, config, http, link, protocol, security, service, tls};
pub use peers::cert;
pub use peers::transport;
use tasks::tier_writer;
use tiering::backup;
#[doc(hidden)]
pub use tiering::bucket;
use tiering::tier;
use tiering::tier_reader;

/// The validation of OAuth tokens, without I/O. Public for the fuzz targets.
#[doc(hidden)]
pub mod jwt {
    pub use crate::auth::oauth::{Identity, KeySet, NotAKeySet, Policy, Token, TokenError};
}
