//! An issuer's public keys, parsed from a JSON Web Key Set (RFC 7517). No I/O.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde::Deserialize;
use serde_json::Value;

/// The sizes of an RSA modulus that are accepted: 2048 to 8192 bits.
const RSA_MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// A document that is not a key set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the document is not a JWKS (a JSON object with a `keys` array)")]
pub(super) struct NotAKeySet;

/// The keys of a JWKS that can verify a signature.
#[derive(Debug, Default)]
pub(super) struct KeySet {
    keys: Vec<Key>,
    skipped: usize,
}

#[derive(Debug)]
struct Key {
    jwk: Jwk,
    algorithms: Vec<Algorithm>,
    public: DecodingKey,
}

/// The members of a JSON Web Key that verification needs.
#[derive(Debug, PartialEq, Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    key_ops: Option<Vec<String>>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

impl KeySet {
    /// Parses a JWKS. Symmetric keys, encryption keys and keys of an unsupported type or size are
    /// skipped, so that they do not make the other keys unusable.
    pub(super) fn parse(document: &[u8]) -> Result<Self, NotAKeySet> {
        let document: Value = serde_json::from_slice(document).map_err(|_| NotAKeySet)?;
        let listed = document["keys"].as_array().ok_or(NotAKeySet)?;
        let keys: Vec<_> =
            listed.iter().filter_map(|key| Key::new(Jwk::deserialize(key).ok()?)).collect();
        Ok(Self { skipped: listed.len() - keys.len(), keys })
    }

    /// The number of usable keys, and the number of skipped keys.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.keys.len(), self.skipped)
    }

    /// Whether both sets have the same keys in the same order.
    pub(super) fn has_same_keys(&self, other: &Self) -> bool {
        self.keys.iter().map(|key| &key.jwk).eq(other.keys.iter().map(|key| &key.jwk))
    }

    /// The keys for an algorithm that have this id, or any id if the token names none.
    pub(super) fn matching(
        &self,
        id: Option<&str>,
        algorithm: Algorithm,
    ) -> impl Iterator<Item = &DecodingKey> {
        (self.keys.iter())
            .filter(move |key| id.is_none() || key.jwk.kid.as_deref() == id)
            .filter(move |key| key.algorithms.contains(&algorithm))
            .map(|key| &key.public)
    }
}

impl Key {
    fn new(jwk: Jwk) -> Option<Self> {
        let verifies = jwk.usage.as_ref().is_none_or(|usage| usage == "sig")
            && jwk.key_ops.as_ref().is_none_or(|ops| ops.iter().any(|op| op == "verify"));
        if !verifies {
            return None;
        }
        let (mut algorithms, public) = match (jwk.kty.as_str(), jwk.crv.as_deref()) {
            ("RSA", _) => (AlgorithmFamily::Rsa.algorithms().to_vec(), jwk.rsa_key()?),
            ("EC", Some("P-256")) => (vec![Algorithm::ES256], jwk.ec_key(32)?),
            ("EC", Some("P-384")) => (vec![Algorithm::ES384], jwk.ec_key(48)?),
            ("OKP", Some("Ed25519")) => (vec![Algorithm::EdDSA], jwk.ed25519_key()?),
            _ => return None,
        };
        // Some issuers repeat the key's type here, which names no algorithm.
        if let Some(only) = jwk.alg.as_ref().filter(|name| **name != jwk.kty) {
            let only: Algorithm = only.parse().ok()?;
            algorithms.retain(|algorithm| *algorithm == only);
        }
        (!algorithms.is_empty()).then_some(Self { jwk, algorithms, public })
    }
}

impl Jwk {
    fn rsa_key(&self) -> Option<DecodingKey> {
        let (modulus, exponent) = (integer(self.n.as_ref()?)?, integer(self.e.as_ref()?)?);
        RSA_MODULUS_BYTES
            .contains(&modulus.len())
            .then(|| DecodingKey::from_rsa_raw_components(&modulus, &exponent))
    }

    fn ec_key(&self, coordinate_bytes: usize) -> Option<DecodingKey> {
        // An uncompressed point of SEC 1.
        let mut point = vec![4];
        for coordinate in [&self.x, &self.y] {
            let coordinate = integer(coordinate.as_ref()?)?;
            point.resize(point.len() + coordinate_bytes.checked_sub(coordinate.len())?, 0);
            point.extend(coordinate);
        }
        Some(DecodingKey::from_ec_der(&point))
    }

    fn ed25519_key(&self) -> Option<DecodingKey> {
        let point = decode(self.x.as_ref()?)?;
        (point.len() == 32).then(|| DecodingKey::from_ed_der(&point))
    }
}

/// Decodes a big-endian integer. Some issuers add a sign byte or drop leading zeros.
fn integer(text: &str) -> Option<Vec<u8>> {
    Some(decode(text)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Decodes base64url. Like Kafka, it tolerates padding and the standard alphabet.
fn decode(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
}
