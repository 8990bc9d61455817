//! Cluster links: their state in the metadata, and the interfaces around the link service.
//!
//! The broker stores [`Links`] and implements [`LinkHost`]. The link service fetches from the source
//! and requests [`Change`]s. The command line and the console send [`admin::Command`]s.
//!
//! References: KIP-1279; `src/link/README.md`.

pub mod admin;
mod change;
mod host;
mod spec;
mod state;

pub use change::{Change, ChangeError, NewMirror, Released};
pub use host::{
    AdminHandler, LinkHost, LocalError, LocalTopic, MirrorLog, MirrorPosition, OpenTransaction,
    SecretError,
};
pub use spec::{Filter, LinkSpec, Secrets, SpecError, is_followed_config};
pub use state::{
    Link, LinkId, Links, MirrorPartition, MirrorState, MirrorTopic, Phase, SealedSecrets,
    Truncation,
};
