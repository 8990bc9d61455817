//! The secrets of delegation tokens, and the `delegation.token.*` settings.
//!
//! A token's HMAC is HMAC-SHA-512 of its id under `delegation.token.secret.key`, as in Kafka. It is
//! derived when it is needed and stored nowhere. A login with a token is a SCRAM exchange with the id
//! as the user and the HMAC in base64 as the password.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use imbl::ordmap::DiffItem;
use ottla_core::{
    config::NodeConfig,
    security::{
        CallerIdentity,
        acl::Groups,
        scram::{ITERATIONS_MIN, ScramCredential, ScramHash},
    },
};
use ottla_metadata::{DelegationTokens, MetadataImage};
use parking_lot::Mutex;
use ring::{digest, hmac};

use super::{AuthError, Credential, Environment, Login, passwords::run_hashing};

const SECRET_KEY: &str = "delegation.token.secret.key";
const DISABLED: &str =
    "delegation tokens are disabled, because delegation.token.secret.key is not set";

/// The key that HMACs are derived from. `Debug` shows only the algorithm.
#[derive(Debug, Clone)]
struct SecretKey(hmac::Key);

impl SecretKey {
    fn of(node: &NodeConfig) -> Option<Self> {
        let text = node.settings.get(SECRET_KEY)?.trim();
        (!text.is_empty()).then(|| Self(hmac::Key::new(hmac::HMAC_SHA512, text.as_bytes())))
    }

    fn hmac(&self, token_id: &str) -> hmac::Tag {
        hmac::sign(&self.0, token_id.as_bytes())
    }
}

/// The token settings of a node that has a secret key.
#[derive(Debug)]
pub struct Tokens {
    key: SecretKey,
    pub max_lifetime_ms: i64,
    /// The default and the limit of the time from a creation or renewal to the expiry.
    pub renew_period_ms: i64,
    pub expiry_check_interval: Duration,
    index: Arc<Mutex<Index>>,
}

/// Finds tokens by their HMAC. It is updated on demand and is at most as large as an image's tokens.
#[derive(Debug, Default)]
struct Index {
    tokens: DelegationTokens,
    /// The keys are digests of HMACs, so the time of a lookup reveals nothing about an HMAC.
    ids: BTreeMap<Vec<u8>, Arc<str>>,
}

fn index_key(hmac: &[u8]) -> Vec<u8> {
    digest::digest(&digest::SHA256, hmac).as_ref().to_vec()
}

impl Index {
    fn update(&mut self, key: &SecretKey, tokens: DelegationTokens) {
        let key_of = |id: &str| index_key(key.hmac(id).as_ref());
        for change in self.tokens.diff(&tokens) {
            match change {
                DiffItem::Add(id, _) => drop(self.ids.insert(key_of(id), Arc::clone(id))),
                DiffItem::Remove(id, _) => drop(self.ids.remove(&key_of(id))),
                DiffItem::Update { .. } => {}
            }
        }
        self.tokens = tokens;
    }
}

impl Tokens {
    /// Returns `None` if tokens are disabled.
    pub fn new(node: &NodeConfig) -> Option<Self> {
        let millis = |name| {
            let value = node.layers(&(), &()).find(name).value;
            value.and_then(|value| value.as_integer()).expect("the key has a number by default")
        };
        let check_interval_ms = millis("delegation.token.expiry.check.interval.ms");
        Some(Self {
            key: SecretKey::of(node)?,
            max_lifetime_ms: millis("delegation.token.max.lifetime.ms"),
            renew_period_ms: millis("delegation.token.expiry.time.ms"),
            expiry_check_interval: Duration::from_millis(check_interval_ms.unsigned_abs()),
            index: Arc::default(),
        })
    }

    pub fn hmac(&self, token_id: &str) -> Bytes {
        Bytes::copy_from_slice(self.key.hmac(token_id).as_ref())
    }

    /// The id of the token in `image` that has this HMAC.
    ///
    /// # Errors
    /// If no hashing thread is available. The first call derives the HMAC of every token.
    pub async fn find(
        &self,
        image: &MetadataImage,
        hmac: &Bytes,
    ) -> Result<Option<Arc<str>>, AuthError> {
        let (key, index, hmac) = (self.key.clone(), Arc::clone(&self.index), hmac.clone());
        let tokens = image.delegation_tokens().clone();
        run_hashing(move || {
            let wanted = index_key(&hmac);
            let mut index = index.lock();
            index.update(&key, tokens);
            index.ids.get(&wanted).cloned()
        })
        .await
    }
}

/// The identity that a token grants now, or the reason why it grants none.
pub(super) fn login(token_id: &str, environment: Environment<'_>) -> Result<Login, &'static str> {
    SecretKey::of(environment.node).ok_or(DISABLED)?;
    let token = environment.image.delegation_tokens().get(token_id);
    let token = token.ok_or("the delegation token does not exist")?;
    let malformed = "the delegation token is malformed";
    let principal = |text: &str| text.parse().map_err(|_| malformed);
    let groups = Groups::only_denying(&token.groups).map_err(|_| malformed)?;
    Ok(Login {
        identity: CallerIdentity::new(principal(&token.owner)?, groups),
        // The session rejects an expired token, with a clear error, once the client has proved that
        // it holds the token.
        expires_at_ms: Some(token.expiry_timestamp_ms),
        token_requester: Some(principal(&token.requester)?),
        credential: Some(Credential::Token {
            id: token_id.into(),
            expiry_ms: token.expiry_timestamp_ms,
        }),
    })
}

/// Derives the SCRAM credential of a token, if it exists.
///
/// # Errors
/// If no hashing thread is available.
pub(super) async fn credential(
    token_id: &str,
    hash: ScramHash,
    salt: Vec<u8>,
    environment: Environment<'_>,
) -> Result<Option<ScramCredential>, AuthError> {
    let exists = environment.image.delegation_tokens().contains_key(token_id);
    let Some(key) = SecretKey::of(environment.node).filter(|_| exists) else { return Ok(None) };
    let password = BASE64_STANDARD.encode(key.hmac(token_id));
    run_hashing(move || {
        let salted = hash.salted_password(&password, &salt, ITERATIONS_MIN);
        Some(ScramCredential::from_salted_password(hash, &salted, &salt, ITERATIONS_MIN))
    })
    .await
}
