//! A service's callers, and its access to the cluster as itself and as its users.
//!
//! The cluster is *secured* if the service authenticates to it, or if it has an authorizer.

mod access;
mod callers;
mod cluster;
mod factors;
mod owners;

use futures::future::BoxFuture;
use ottla_client::Client;

pub use self::{
    access::{AccessSettings, ClusterAccess, Service},
    cluster::{Right, groups_of},
    owners::Owner,
};
use crate::{Error, Result};

/// Creates clients with the rights of a connector or a query.
pub trait Clients: Send + Sync {
    fn client<'a>(&'a self, client_id: &'a str) -> BoxFuture<'a, Result<Client>>;

    /// Completes if that job may no longer run, because its owner lost the right to.
    fn revoked(&self) -> BoxFuture<'_, Error>;
}

/// Prefixes each part with its length, so that different parts never give the same bytes.
#[must_use]
pub fn join(parts: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for part in parts.iter().map(AsRef::as_ref) {
        bytes.extend((part.len() as u64).to_be_bytes());
        bytes.extend(part);
    }
    bytes
}
