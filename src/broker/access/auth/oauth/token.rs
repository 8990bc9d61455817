//! Validation of a signed JSON Web Token (RFC 7519). No I/O: keys and the time are arguments.
//!
//! The claims are read only after the signature is verified. Keys come from the configured JWKS
//! alone; the `jwk`, `jku`, `x5c` and `x5u` headers are ignored.

use std::fmt;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, Validation, errors::ErrorKind};
use ottla_core::security::Principal;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{keys::KeySet, provider};

/// The largest token. It equals the limit of a request before authentication.
const MAX_TOKEN_BYTES: usize = 64 * 1024;
/// Bounds the work for a token that has no key id.
const MAX_KEYS_TRIED: usize = 8;

type Claims = Map<String, Value>;

/// Why a token is rejected. The client may see the message, so no variant quotes the token or the
/// expected values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum TokenError {
    #[error("the token is not a signed JWT")]
    Malformed,
    #[error("the token is unsigned; use a token that the issuer signed")]
    Unsigned,
    #[error("the token's algorithm is not one of ottla.sasl.oauthbearer.allowed.algorithms")]
    Algorithm,
    #[error("the issuer's JWKS has no usable key with the token's key id and algorithm")]
    UnknownKey,
    #[error("the token's signature is invalid")]
    Signature,
    #[error("the token's `{0}` claim is missing or not a time")]
    Time(&'static str),
    #[error("the token has expired; request a new one")]
    Expired,
    #[error("the token is not valid yet; check the clocks of the issuer and the broker")]
    NotYetValid,
    #[error("the token's issuer is not sasl.oauthbearer.expected.issuer")]
    Issuer,
    #[error("the token's audience is not one of sasl.oauthbearer.expected.audience")]
    Audience,
    #[error("the token has no text in the claim named by sasl.oauthbearer.sub.claim.name")]
    Subject,
}

/// What a token must satisfy.
#[derive(Debug, Clone)]
pub(super) struct Policy {
    pub(super) algorithms: Vec<Algorithm>,
    /// `None` accepts any issuer.
    pub(super) issuer: Option<String>,
    /// Empty accepts any audience.
    pub(super) audiences: Vec<String>,
    pub(super) subject_claim: String,
    pub(super) clock_skew_ms: i64,
}

/// The result of validating a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Identity {
    pub principal: Principal,
    /// When the session ends. Always later than the time of the validation.
    pub expires_at_ms: i64,
}

/// A token whose header is parsed and whose signature is not yet verified.
pub(super) struct Token<'a> {
    text: &'a str,
    algorithm: Algorithm,
    key_id: Option<String>,
}

impl fmt::Debug for Token<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("algorithm", &self.algorithm).finish_non_exhaustive()
    }
}

impl<'a> Token<'a> {
    /// Parses the header of a token in compact form and checks its algorithm.
    pub(super) fn parse(text: &'a str, policy: &Policy) -> Result<Self, TokenError> {
        // The header type of `jsonwebtoken` cannot tell an unsigned token from a malformed one.
        #[derive(Deserialize)]
        struct Header {
            alg: String,
            kid: Option<String>,
        }

        let parts: Vec<_> = text.splitn(4, '.').collect();
        let ([header, _, signature], ..=MAX_TOKEN_BYTES) = (parts.as_slice(), text.len()) else {
            return Err(TokenError::Malformed);
        };
        let header = URL_SAFE_NO_PAD.decode(header).map_err(|_| TokenError::Malformed)?;
        let header: Header = serde_json::from_slice(&header).map_err(|_| TokenError::Malformed)?;
        if header.alg.eq_ignore_ascii_case("none") || signature.is_empty() {
            return Err(TokenError::Unsigned);
        }
        let algorithm = (header.alg.parse().ok())
            .filter(|algorithm| policy.algorithms.contains(algorithm))
            .ok_or(TokenError::Algorithm)?;
        Ok(Self { text, algorithm, key_id: header.kid })
    }

    /// Verifies the signature. [`Policy::check`] then checks the claims.
    pub(super) fn signed_claims(&self, keys: &KeySet) -> Result<Claims, TokenError> {
        provider::install();
        // `Policy` checks the claims, because the library would read the system clock.
        let mut signature_only = Validation::new(self.algorithm);
        signature_only.required_spec_claims.clear();
        signature_only.validate_exp = false;
        signature_only.validate_aud = false;

        let mut failure = TokenError::UnknownKey;
        for key in keys.matching(self.key_id.as_deref(), self.algorithm).take(MAX_KEYS_TRIED) {
            match jsonwebtoken::decode(self.text, key, &signature_only) {
                Ok(token) => return Ok(token.claims),
                Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => {
                    failure = TokenError::Signature;
                }
                Err(_) => return Err(TokenError::Malformed),
            }
        }
        Err(failure)
    }
}

impl Policy {
    /// Kafka's defaults, with every supported algorithm.
    #[must_use]
    pub(super) fn new(issuer: Option<String>, audiences: Vec<String>) -> Self {
        Self {
            algorithms: provider::ALGORITHMS.to_vec(),
            issuer,
            audiences,
            subject_claim: "sub".to_owned(),
            clock_skew_ms: 30_000,
        }
    }

    pub(super) fn check(&self, claims: &Claims, now_ms: i64) -> Result<Identity, TokenError> {
        let text = |name: &str| claims.get(name).and_then(Value::as_str);
        if self.issuer.as_deref().is_some_and(|issuer| text("iss") != Some(issuer)) {
            return Err(TokenError::Issuer);
        }
        if !self.accepts_audience(claims.get("aud")) {
            return Err(TokenError::Audience);
        }

        let expiry_ms = time_ms(claims, "exp")?;
        let deadline_ms = expiry_ms.saturating_add(self.clock_skew_ms);
        if now_ms >= deadline_ms {
            return Err(TokenError::Expired);
        }
        if claims.get("nbf").is_some_and(|time| !time.is_null())
            && time_ms(claims, "nbf")? > now_ms.saturating_add(self.clock_skew_ms)
        {
            return Err(TokenError::NotYetValid);
        }
        // Kafka requires the claim but does not compare it with the clock.
        time_ms(claims, "iat")?;

        let subject = text(&self.subject_claim).filter(|subject| !subject.trim().is_empty());
        Ok(Identity {
            principal: Principal::user(subject.ok_or(TokenError::Subject)?),
            // Differs from Kafka: a token that is valid only because of the allowed skew gets the
            // rest of the skew. Kafka gives it a session that has already expired.
            expires_at_ms: if now_ms < expiry_ms { expiry_ms } else { deadline_ms },
        })
    }

    fn accepts_audience(&self, claim: Option<&Value>) -> bool {
        let is_expected = |audience: &Value| self.audiences.iter().any(|ours| audience == ours);
        self.audiences.is_empty()
            || match claim {
                Some(Value::Array(audiences)) => audiences.iter().any(is_expected),
                Some(audience) => is_expected(audience),
                None => false,
            }
    }
}

/// Reads a claim in seconds, which may have a fraction. The conversion saturates.
fn time_ms(claims: &Claims, name: &'static str) -> Result<i64, TokenError> {
    let seconds = claims.get(name).and_then(Value::as_f64).ok_or(TokenError::Time(name))?;
    Ok((seconds * 1000.0) as i64)
}
