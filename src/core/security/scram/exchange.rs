//! The four messages of a SCRAM exchange.

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};

use super::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramHash};
use crate::security::{Secret, constant_time_eq, random_bytes};

/// The longest message. It bounds what a server keeps between the two rounds.
const MESSAGE_MAX_BYTES: usize = 4 << 10;
/// The extension that marks the user name as a delegation token's id (KIP-48).
const TOKEN_EXTENSION: &str = "tokenauth=true";

/// Why an exchange failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    #[error("the SCRAM message is malformed: {0}")]
    Malformed(&'static str),
    #[error("Client requested an authorization id that is different from username")]
    Impersonation,
    #[error("the SCRAM nonce does not belong to this exchange")]
    Nonce,
    #[error("the password is wrong")]
    Proof,
    #[error(
        "the server requested {0} SCRAM iterations; {ITERATIONS_MIN} to {ITERATIONS_MAX} are allowed"
    )]
    Iterations(u32),
    #[error("the server could not prove that it has this user's credential")]
    ServerSignature,
}

/// The client's first message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientFirst {
    /// The user's name, or the id of a delegation token.
    pub user: String,
    /// Whether `user` is the id of a delegation token.
    pub is_token: bool,
    nonce: String,
    /// The GS2 header, which the final message repeats.
    header: String,
    /// The message after the header.
    bare: String,
}

impl ClientFirst {
    /// Parses the message.
    ///
    /// # Errors
    /// If it is malformed, or requests channel binding or another user's identity.
    pub fn parse(message: &[u8]) -> Result<Self, ScramError> {
        let text = as_text(message)?;
        let [binding, identity, bare] = text.splitn(3, ',').collect::<Vec<_>>()[..] else {
            return Err(ScramError::Malformed("it has no GS2 header"));
        };
        if !["n", "y"].contains(&binding) {
            return Err(ScramError::Malformed("channel binding is not supported"));
        }
        let mut fields = bare.split(',');
        let user = unescape(field(fields.next(), "n=", "it has no user name")?)?;
        let nonce = field(fields.next(), "r=", "it has no nonce")?;
        if !identity.is_empty()
            && unescape(field(Some(identity), "a=", "its GS2 header is invalid")?)? != user
        {
            return Err(ScramError::Impersonation);
        }
        Ok(Self {
            user,
            is_token: fields.any(|extension| extension.eq_ignore_ascii_case(TOKEN_EXTENSION)),
            nonce: nonce.to_owned(),
            header: format!("{binding},{identity},"),
            bare: bare.to_owned(),
        })
    }
}

/// The server's state between the client's two messages.
#[derive(Debug)]
pub struct ServerExchange {
    hash: ScramHash,
    credential: ScramCredential,
    first: ClientFirst,
    nonce: String,
    challenge: String,
}

impl ServerExchange {
    /// Returns the state and the server's first message.
    #[must_use]
    pub fn start(
        hash: ScramHash,
        first: ClientFirst,
        credential: ScramCredential,
    ) -> (Self, Vec<u8>) {
        Self::with_nonce(hash, first, credential, &new_nonce())
    }

    pub(super) fn with_nonce(
        hash: ScramHash,
        first: ClientFirst,
        credential: ScramCredential,
        own_nonce: &str,
    ) -> (Self, Vec<u8>) {
        let nonce = format!("{}{own_nonce}", first.nonce);
        let salt = BASE64.encode(&credential.salt);
        let challenge = format!("r={nonce},s={salt},i={}", credential.iterations);
        let message = challenge.clone().into_bytes();
        (Self { hash, credential, first, nonce, challenge }, message)
    }

    /// The credential that the client's proof is checked against.
    #[must_use]
    pub const fn credential(&self) -> &ScramCredential {
        &self.credential
    }

    /// Verifies the client's final message, and returns the server's.
    ///
    /// # Errors
    /// If the message is malformed or its proof is wrong.
    pub fn finish(&self, message: &[u8]) -> Result<Vec<u8>, ScramError> {
        let (signed, proof) =
            as_text(message)?.rsplit_once(",p=").ok_or(ScramError::Malformed("it has no proof"))?;
        let mut fields = signed.split(',');
        let binding = decode(field(fields.next(), "c=", "it has no channel binding field")?)?;
        if binding != self.first.header.as_bytes() {
            return Err(ScramError::Malformed("its GS2 header has changed"));
        }
        // Differs from Kafka: a prefix is accepted, because librdkafka before 2.6.1 repeats its own
        // nonce there.
        if !field(fields.next(), "r=", "it has no nonce")?.ends_with(&self.nonce) {
            return Err(ScramError::Nonce);
        }
        let transcript = format!("{},{},{signed}", self.first.bare, self.challenge);
        let signature = self.hash.hmac(&self.credential.stored_key, transcript.as_bytes());
        let proof = decode(proof)?;
        let stored_key = self.hash.digest(&xor(&proof, &signature));
        if proof.len() != signature.len()
            || !constant_time_eq(&stored_key, &self.credential.stored_key)
        {
            return Err(ScramError::Proof);
        }
        let verifier = self.hash.hmac(&self.credential.server_key, transcript.as_bytes());
        Ok(format!("v={}", BASE64.encode(verifier)).into_bytes())
    }
}

/// The client's side.
#[derive(Debug)]
pub struct ClientExchange {
    hash: ScramHash,
    password: Secret,
    nonce: String,
    bare: String,
    /// The final message that the server must send.
    expected: Option<Secret>,
}

impl ClientExchange {
    /// Returns the state and the client's first message. With `is_token`, the user is a delegation
    /// token's id and the password is its HMAC in Base64.
    #[must_use]
    pub fn start(hash: ScramHash, user: &str, password: Secret, is_token: bool) -> (Self, Vec<u8>) {
        Self::with_nonce(hash, user, password, is_token, new_nonce())
    }

    pub(super) fn with_nonce(
        hash: ScramHash,
        user: &str,
        password: Secret,
        is_token: bool,
        nonce: String,
    ) -> (Self, Vec<u8>) {
        let mut bare = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        if is_token {
            bare = format!("{bare},{TOKEN_EXTENSION}");
        }
        let message = format!("n,,{bare}").into_bytes();
        (Self { hash, password, nonce, bare, expected: None }, message)
    }

    /// Returns the final message for the server's first one. Takes milliseconds.
    ///
    /// # Errors
    /// If the server's message is malformed, or its iteration count is out of range.
    pub fn prove(&mut self, challenge: &[u8]) -> Result<Vec<u8>, ScramError> {
        let challenge = as_text(challenge)?;
        let mut fields = challenge.split(',');
        let nonce = field(fields.next(), "r=", "it has no nonce")?;
        let salt = decode(field(fields.next(), "s=", "it has no salt")?)?;
        let no_count = "it has no iteration count";
        let iterations = field(fields.next(), "i=", no_count)?;
        let iterations = iterations.parse().map_err(|_| ScramError::Malformed(no_count))?;
        if !nonce.starts_with(&self.nonce) {
            return Err(ScramError::Nonce);
        }
        if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
            return Err(ScramError::Iterations(iterations));
        }
        let hash = self.hash;
        let salted = hash.salted_password(self.password.expose(), &salt, iterations);
        let keys = ScramCredential::from_salted_password(hash, &salted, &salt, iterations);
        let signed = format!("c={},r={nonce}", BASE64.encode("n,,"));
        let transcript = format!("{},{challenge},{signed}", self.bare);
        let signature = hash.hmac(&keys.stored_key, transcript.as_bytes());
        let proof = xor(&hash.hmac(&salted, b"Client Key"), &signature);
        let verifier = hash.hmac(&keys.server_key, transcript.as_bytes());
        self.expected = Some(Secret::new(format!("v={}", BASE64.encode(verifier))));
        Ok(format!("{signed},p={}", BASE64.encode(proof)).into_bytes())
    }

    /// Verifies the server's final message.
    ///
    /// # Errors
    /// If the server does not have the user's credential.
    pub fn finish(&self, message: &[u8]) -> Result<(), ScramError> {
        let verifier = as_text(message)?.split(',').next().map(Secret::new);
        if verifier == self.expected { Ok(()) } else { Err(ScramError::ServerSignature) }
    }
}

fn new_nonce() -> String {
    BASE64.encode(random_bytes::<24>())
}

fn as_text(message: &[u8]) -> Result<&str, ScramError> {
    if message.len() > MESSAGE_MAX_BYTES {
        return Err(ScramError::Malformed("it is longer than 4 KiB"));
    }
    str::from_utf8(message).map_err(|_| ScramError::Malformed("it is not UTF-8"))
}

/// The non-empty value of an attribute.
fn field<'a>(
    attribute: Option<&'a str>,
    prefix: &str,
    fault: &'static str,
) -> Result<&'a str, ScramError> {
    let value = attribute.and_then(|attribute| attribute.strip_prefix(prefix));
    value.filter(|value| !value.is_empty()).ok_or(ScramError::Malformed(fault))
}

fn unescape(name: &str) -> Result<String, ScramError> {
    if name.split('=').skip(1).any(|rest| !rest.starts_with("2C") && !rest.starts_with("3D")) {
        return Err(ScramError::Malformed("its user name has an invalid escape"));
    }
    Ok(name.replace("=2C", ",").replace("=3D", "="))
}

fn decode(text: &str) -> Result<Vec<u8>, ScramError> {
    BASE64.decode(text).map_err(|_| ScramError::Malformed("a field is not Base64"))
}

fn xor(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(one, other)| one ^ other).collect()
}
