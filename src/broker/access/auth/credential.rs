//! The credential behind a session. A session lasts only while it exists unchanged.
//!
//! Certificates, OAuth tokens and Kerberos tickets are not stored in the cluster, so they have none.

use std::sync::Arc;

use ottla_core::{
    config::NodeConfig,
    security::{
        Secret,
        scram::{ScramCredential, ScramHash},
    },
};
use ottla_metadata::{ConfigResource, MetadataImage, Overrides};
use parking_lot::Mutex;

use super::Authenticator;

/// What a login was verified against.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credential {
    /// SCRAM verifies one credential of the user, and PLAIN all of them.
    Stored { user: Arc<str>, verified: Vec<(ScramHash, ScramCredential)> },
    /// A user in the listener's JAAS setting, which can change at run time.
    Listed { user: Arc<str>, password: Secret },
    /// A delegation token, and the time at which the session ends.
    Token { id: Arc<str>, expiry_ms: i64 },
}

impl Credential {
    /// All credentials of `user` in `image`, if it has any.
    pub(super) fn all_stored(image: &MetadataImage, user: &str) -> Option<Self> {
        let stored = |hash| Some((hash, image.scram_credential(user, hash)?.clone()));
        let verified: Vec<_> = ScramHash::ALL.into_iter().filter_map(stored).collect();
        (!verified.is_empty()).then(|| Self::Stored { user: user.into(), verified })
    }
}

/// The credential of an open connection. It is compared once for each image.
#[derive(Debug)]
pub struct SessionCredential(Mutex<State>);

#[derive(Debug)]
struct State {
    credential: Credential,
    /// The last image that had the credential.
    valid_at: Option<u64>,
    /// The dynamic settings that last listed the user. Resolving them is too slow for each image.
    listed_in: Option<[Option<Overrides>; 2]>,
}

impl SessionCredential {
    pub fn new(credential: Credential) -> Self {
        Self(Mutex::new(State { credential, valid_at: None, listed_in: None }))
    }

    /// Whether `image` still has the credential of this connection to `listener`.
    pub fn is_valid(
        &self,
        authenticator: &Authenticator,
        node: &NodeConfig,
        listener: &str,
        image: &MetadataImage,
    ) -> bool {
        let State { credential, valid_at, listed_in } = &mut *self.0.lock();
        if *valid_at == Some(image.applied_index()) {
            return true;
        }
        let is_valid = match &*credential {
            Credential::Stored { user, verified } => {
                verified.iter().all(|(hash, one)| image.scram_credential(user, *hash) == Some(one))
            }
            // If the expiry was brought forward, a new login gets the shorter session.
            Credential::Token { id, expiry_ms } => {
                let token = image.delegation_tokens().get(&**id);
                token.is_some_and(|token| token.expiry_timestamp_ms >= *expiry_ms)
            }
            Credential::Listed { user, password } => {
                let broker = image.config(&ConfigResource::broker(node.node_id));
                let cluster_default = image.config(&ConfigResource::all_brokers());
                let settings = [broker.cloned(), cluster_default.cloned()];
                let is_listed = listed_in.as_ref() == Some(&settings)
                    || authenticator
                        .listener(listener, node.layers(&broker, &cluster_default))
                        .is_ok_and(|sasl| sasl.lists(user, password));
                *listed_in = is_listed.then_some(settings);
                is_listed
            }
        };
        *valid_at = is_valid.then_some(image.applied_index());
        is_valid
    }

    /// Whether the login used the SCRAM credentials of `name`.
    pub fn is_stored_for(&self, name: &str) -> bool {
        matches!(&self.0.lock().credential, Credential::Stored { user, .. } if **user == *name)
    }

    /// Moves the session to the credentials that `name` has in `image`, if it has any.
    ///
    /// A request changes only one mechanism. A client that changes its own password therefore needs
    /// its connection for the other one, which would otherwise keep the former password.
    pub fn follow_own_change(&self, name: &str, image: &MetadataImage) {
        if self.is_stored_for(name)
            && let Some(credential) = Credential::all_stored(image, name)
        {
            self.0.lock().credential = credential;
        }
    }
}
