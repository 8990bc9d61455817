//! SCRAM credentials and both sides of the exchange (RFC 5802, RFC 7677, KIP-84).
//!
//! As in Kafka, there is no SASLprep and no channel binding.

mod exchange;
#[cfg(test)]
mod tests;

use std::{fmt, num::NonZeroU32};

use ring::{digest, hmac, pbkdf2};

use super::{constant_time_eq, random_bytes};
pub use exchange::{ClientExchange, ClientFirst, ScramError, ServerExchange};

/// The lowest iteration count that Kafka accepts, and the default.
pub const ITERATIONS_MIN: u32 = 4096;
/// The highest iteration count that Kafka accepts.
pub const ITERATIONS_MAX: u32 = 16384;

/// The hash function of a SCRAM mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ScramHash {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
}

impl ScramHash {
    /// Both functions.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// The mechanism's code in Kafka's protocol.
    #[must_use]
    pub const fn code(self) -> i8 {
        self as i8
    }

    /// The function of the mechanism with this code.
    #[must_use]
    pub const fn from_code(code: i8) -> Option<Self> {
        match code {
            1 => Some(Self::Sha256),
            2 => Some(Self::Sha512),
            _ => None,
        }
    }

    /// The mechanism's name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// The length of a digest.
    #[must_use]
    pub fn output_bytes(self) -> usize {
        self.algorithm().digest_algorithm().output_len()
    }

    /// Derives the salted password with PBKDF2, which takes milliseconds.
    #[must_use]
    pub fn salted_password(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        let mut salted = vec![0; self.output_bytes()];
        pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }

    /// The HMAC of `message`.
    #[must_use]
    pub fn hmac(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithm(), key), message).as_ref().to_vec()
    }

    fn digest(self, message: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithm().digest_algorithm(), message).as_ref().to_vec()
    }

    const fn algorithm(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }
}

/// What a server stores to verify a password. `Debug` shows only the iteration count.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// Sent to the client.
    pub salt: Vec<u8>,
    /// Verifies the client's proof.
    pub stored_key: Vec<u8>,
    /// Signs the server's response.
    pub server_key: Vec<u8>,
    /// Sent to the client.
    pub iterations: u32,
}

impl ScramCredential {
    /// Derives the keys from a salted password, as AlterUserScramCredentials carries it.
    #[must_use]
    pub fn from_salted_password(
        hash: ScramHash,
        salted_password: &[u8],
        salt: &[u8],
        iterations: u32,
    ) -> Self {
        Self {
            salt: salt.to_vec(),
            stored_key: hash.digest(&hash.hmac(salted_password, b"Client Key")),
            server_key: hash.hmac(salted_password, b"Server Key"),
            iterations,
        }
    }

    /// Hashes a password with a random salt, which takes milliseconds.
    #[must_use]
    pub fn from_password(hash: ScramHash, password: &str, iterations: u32) -> Self {
        let salt = random_salt();
        let salted = hash.salted_password(password, &salt, iterations);
        Self::from_salted_password(hash, &salted, &salt, iterations)
    }

    /// A credential that no password matches, so that a client cannot tell that a user is unknown.
    /// Its salt depends only on `seed` and the user, because a changing one would reveal it.
    #[must_use]
    pub fn decoy(hash: ScramHash, seed: &[u8], user: &str) -> Self {
        let salt = salt_from(&hash.hmac(seed, user.as_bytes()));
        Self::from_salted_password(hash, &random_bytes::<32>(), &salt, ITERATIONS_MIN)
    }

    /// Whether this credential belongs to `password`. Takes milliseconds.
    #[must_use]
    pub fn matches_password(&self, hash: ScramHash, password: &str) -> bool {
        let salted = hash.salted_password(password, &self.salt, self.iterations);
        let derived = Self::from_salted_password(hash, &salted, &self.salt, self.iterations);
        constant_time_eq(&derived.stored_key, &self.stored_key)
    }
}

/// A new salt.
#[must_use]
pub fn random_salt() -> Vec<u8> {
    salt_from(&random_bytes::<17>())
}

/// Writes 130 bits in base 36. Kafka's tools create such salts, so a client cannot tell theirs from
/// Ottla's or from a decoy's.
fn salt_from(entropy: &[u8]) -> Vec<u8> {
    let mut number = entropy[..17].to_vec();
    number[0] &= 0b11;
    let mut digits = Vec::new();
    while digits.is_empty() || number.iter().any(|byte| *byte != 0) {
        let remainder = number.iter_mut().fold(0, |remainder, byte| {
            let dividend = remainder * 256 + usize::from(*byte);
            *byte = (dividend / 36) as u8;
            dividend % 36
        });
        digits.insert(0, b"0123456789abcdefghijklmnopqrstuvwxyz"[remainder]);
    }
    digits
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramCredential")
            .field("iterations", &self.iterations)
            .finish_non_exhaustive()
    }
}
