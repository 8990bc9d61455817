//! SCRAM credentials and both sides of the exchange (RFC 5802, RFC 7677, KIP-84).
//!
//! As in Kafka, there is no SASLprep and no channel binding.

mod exchange;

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

#[cfg(test)]
mod tests {
    use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
    use proptest::prelude::*;

    use super::*;
    use crate::security::Secret;

    const HASH: ScramHash = ScramHash::Sha256;
    // The example of RFC 7677, section 3.
    const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
    const PROOF: &str = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    const VERIFIER: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

    fn example(password: &str) -> (ClientExchange, ServerExchange, Vec<u8>) {
        static CREDENTIAL: std::sync::LazyLock<ScramCredential> = std::sync::LazyLock::new(|| {
            let salt = BASE64.decode(SALT).unwrap();
            let salted = HASH.salted_password("pencil", &salt, 4096);
            ScramCredential::from_salted_password(HASH, &salted, &salt, 4096)
        });
        let (client, first) = ClientExchange::with_nonce(
            HASH,
            "user",
            Secret::new(password),
            false,
            CLIENT_NONCE.into(),
        );
        let first = ClientFirst::parse(&first).unwrap();
        let (server, challenge) =
            ServerExchange::with_nonce(HASH, first, CREDENTIAL.clone(), SERVER_NONCE);
        (client, server, challenge)
    }

    fn example_final() -> Vec<u8> {
        format!("c=biws,r={CLIENT_NONCE}{SERVER_NONCE},p={PROOF}").into_bytes()
    }

    #[test]
    fn both_sides_reproduce_the_rfc_example() {
        let (mut client, server, challenge) = example("pencil");
        assert_eq!(client.prove(&challenge).unwrap(), example_final());
        assert_eq!(server.finish(&example_final()).unwrap(), VERIFIER.as_bytes());
        client.finish(VERIFIER.as_bytes()).unwrap();
        assert_eq!(client.finish(b"v=AAAA"), Err(ScramError::ServerSignature));
        assert!(server.credential().matches_password(HASH, "pencil"));
        assert!(!server.credential().matches_password(HASH, "pencil "));
    }

    #[test]
    fn a_wrong_password_and_a_replayed_proof_fail() {
        let (mut client, server, challenge) = example("crayon");
        assert_eq!(server.finish(&client.prove(&challenge).unwrap()), Err(ScramError::Proof));
        let first = ClientFirst::parse(format!("n,,n=user,r={CLIENT_NONCE}").as_bytes()).unwrap();
        let (fresh, _) = ServerExchange::start(HASH, first, server.credential().clone());
        assert_eq!(fresh.finish(&example_final()), Err(ScramError::Nonce));
    }

    #[test]
    fn a_client_rejects_a_weak_or_costly_challenge() {
        for count in [1, 4095, 16385] {
            let challenge = format!("r={CLIENT_NONCE}x,s={SALT},i={count}");
            let result = example("pencil").0.prove(challenge.as_bytes());
            assert_eq!(result, Err(ScramError::Iterations(count)));
        }
        assert_eq!(example("pencil").0.finish(b""), Err(ScramError::ServerSignature));
    }

    #[test]
    fn a_first_message_cannot_request_another_identity() {
        assert_eq!(ClientFirst::parse(b"n,a=admin,n=eve,r=1"), Err(ScramError::Impersonation));
        assert_eq!(ClientFirst::parse(b"n,a=eve,n=eve,r=1").unwrap().user, "eve");
        for message in ["p=tls-unique,,n=eve,r=1", "n,,n=,r=1", "n,,n=e=ve,r=1", "n,,m=x,n=eve,r=1"]
        {
            let result = ClientFirst::parse(message.as_bytes());
            assert!(matches!(result, Err(ScramError::Malformed(_))), "{message}");
        }
    }

    #[test]
    fn a_decoy_keeps_its_salt() {
        let salt = |user| ScramCredential::decoy(HASH, b"seed", user).salt;
        assert_eq!(salt("eve"), salt("eve"));
        assert_ne!(salt("eve"), salt("mallory"));
    }

    #[test]
    fn salts_have_the_form_that_kafkas_tools_give_them() {
        assert_eq!(salt_from(&[0xff; 17]), b"1omfro7zwmumr3umxudzyj6scf");
        for salt in [random_salt(), ScramCredential::decoy(HASH, b"seed", "eve").salt] {
            assert!(salt.iter().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase()));
        }
    }

    proptest! {
        #[test]
        fn any_user_name_survives_the_first_message(user in "[a=,2C3Dé]{1,12}", is_token: bool) {
            let (_, message) = ClientExchange::start(HASH, &user, Secret::new("p"), is_token);
            let first = ClientFirst::parse(&message).unwrap();
            prop_assert_eq!((first.user, first.is_token), (user, is_token));
        }

        #[test]
        fn an_accepted_first_message_has_a_user(message in "[ny],(a=a)?,[nra=,é2C]{0,16}") {
            if let Ok(first) = ClientFirst::parse(message.as_bytes()) {
                prop_assert!(!first.user.is_empty());
            }
        }

        #[test]
        fn a_changed_final_message_is_rejected(at: prop::sample::Index, byte: u8, truncate: bool) {
            let mut message = example_final();
            let at = at.index(message.len());
            if truncate { message.truncate(at) } else { message[at] = byte }
            let is_accepted = example("pencil").1.finish(&message).is_ok();
            prop_assert_eq!(is_accepted, message == example_final());
        }
    }
}
