//! The APIs of share groups (KIP-932).

mod dead_letters;
pub(super) mod delivery;
pub(super) mod groups;
pub(super) mod offsets;
pub(super) mod state;

use ottla_channels::share_channel::ShareChannel;
use ottla_coordinators::{group::Rejection, share::StateError};
use ottla_core::protocol::ResponseError;

use super::{Context, pipeline::error::WireError};

impl Context {
    /// The share coordinator, if the cluster has share groups.
    pub(crate) fn shares(&self) -> Result<&ShareChannel, WireError> {
        if self.image().supports_share_groups() {
            return Ok(&self.shares);
        }
        let message = "Share groups need share.version 1. Run 'ottla feature upgrade'.";
        Err(WireError::new(ResponseError::UnsupportedVersion, message))
    }
}

impl From<Rejection> for WireError {
    fn from(rejection: Rejection) -> Self {
        Self::new(rejection.code, rejection.message)
    }
}

impl From<StateError> for WireError {
    fn from(error: StateError) -> Self {
        Self { code: error.code, message: error.message }
    }
}
