//! The combinations of a curve and a hash that ring cannot verify, and the curves that Java knows.

use p256::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};

use super::der::dotted;

pub(super) static P256_SHA512: Ecdsa = Ecdsa(Curve::P256, &SHA512, alg_id::ECDSA_SHA512);
pub(super) static P384_SHA512: Ecdsa = Ecdsa(Curve::P384, &SHA512, alg_id::ECDSA_SHA512);
pub(super) static P521_SHA256: Ecdsa = Ecdsa(Curve::P521, &SHA256, alg_id::ECDSA_SHA256);
pub(super) static P521_SHA384: Ecdsa = Ecdsa(Curve::P521, &SHA384, alg_id::ECDSA_SHA384);
pub(super) static P521_SHA512: Ecdsa = Ecdsa(Curve::P521, &SHA512, alg_id::ECDSA_SHA512);

/// The first byte of an uncompressed point (SEC 1, 2.3.3).
const UNCOMPRESSED: u8 = 4;

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

/// A curve, a hash, and the identifier of ECDSA with that hash.
#[derive(Debug)]
pub(super) struct Ecdsa(Curve, &'static digest::Algorithm, AlgorithmIdentifier);

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        // Like ring and Java, this rejects compressed points.
        if key.first() != Some(&UNCOMPRESSED) {
            return Err(InvalidSignature);
        }
        let hash = digest::digest(self.1, message);
        macro_rules! verify {
            ($curve:ident) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(key).and_then(|key| {
                    let signature = $curve::ecdsa::Signature::from_der(signature)?;
                    key.verify_prehash(hash.as_ref(), &signature)
                })
            };
        }
        match self.0 {
            Curve::P256 => verify!(p256),
            Curve::P384 => verify!(p384),
            Curve::P521 => verify!(p521),
        }
        .map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.2
    }
}

/// Whether Java 17 can parse a key on the curve with this encoded OID. It verifies with only three.
pub(super) fn is_known_to_java(curve: &[u8]) -> bool {
    let id = dotted(curve);
    let (family, number) = id.rsplit_once('.').unwrap_or_default();
    matches!(
        (family, number.parse::<u8>()),
        ("1.2.840.10045.3.0", Ok(5..=7 | 11..=13 | 18 | 20))
            | ("1.2.840.10045.3.1", Ok(1..=7))
            | ("1.3.36.3.3.2.8.1.1", Ok(1 | 3 | 5 | 7 | 9 | 11 | 13))
            | ("1.3.132.0", Ok(1..=10 | 15..=17 | 22..=39))
    )
}
