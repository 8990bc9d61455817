//! RSA-PSS signatures on certificates, with a salt of any length (RFC 4055, 3.1). ring verifies only
//! a salt as long as the hash, but OpenSSL before 3.1 signs with the longest one.

use rsa::{
    pkcs1::DecodeRsaPublicKey as _,
    pss::{Signature, VerifyingKey},
    signature::Verifier as _,
};
use sha2::{Sha256, Sha384, Sha512};
use x509_parser::asn1_rs::FromDer as _;

use super::der::{OID, SEQUENCE, dotted, elements, identifier, only};

const PSS: &str = "1.2.840.113549.1.1.10";
const MGF1: &str = "1.2.840.113549.1.1.8";
const HASH_FIELD: u8 = 0xa0;
const MASK_FIELD: u8 = 0xa1;
const SALT_FIELD: u8 = 0xa2;
const DEFAULT_SALT_BYTES: u16 = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Debug)]
pub(super) struct Pss {
    hash: Hash,
    salt_bytes: u16,
}

impl Pss {
    /// Reads the contents of an algorithm identifier. Returns `None` unless it is RSA-PSS, with the
    /// same supported hash for the message and the mask.
    pub(super) fn parse(algorithm: &[u8]) -> Option<Self> {
        let fields = elements(parameters_of(algorithm, PSS)?)?;
        let fields: Vec<_> = fields.iter().map(|one| (identifier(one), one.data)).collect();
        let [(Some(HASH_FIELD), hash), (Some(MASK_FIELD), mask), rest @ ..] = &fields[..] else {
            return None;
        };
        let salt_bytes = match rest {
            [] => DEFAULT_SALT_BYTES,
            [(Some(SALT_FIELD), salt)] => {
                u16::from_der(salt).ok().filter(|(rest, _)| rest.is_empty())?.1
            }
            _ => return None,
        };
        let hash = Hash::parse(only(hash, SEQUENCE)?)?;
        let mask_hash = Hash::parse(parameters_of(only(mask, SEQUENCE)?, MGF1)?)?;
        (hash == mask_hash).then_some(Self { hash, salt_bytes })
    }

    /// `key` is an `RSAPublicKey` (RFC 8017, A.1.1).
    pub(super) fn verifies(&self, key: &[u8], message: &[u8], signature: &[u8]) -> bool {
        let (Ok(key), Ok(signature)) =
            (rsa::PublicKey::from_pkcs1_der(key), Signature::try_from(signature))
        else {
            return false;
        };
        macro_rules! verify {
            ($hash:ty) => {
                VerifyingKey::<$hash>::new_with_salt_len(key, self.salt_bytes.into())
                    .verify(message, &signature)
            };
        }
        match self.hash {
            Hash::Sha256 => verify!(Sha256),
            Hash::Sha384 => verify!(Sha384),
            Hash::Sha512 => verify!(Sha512),
        }
        .is_ok()
    }
}

impl Hash {
    /// Reads the contents of an algorithm identifier, whose parameters are NULL or absent.
    fn parse(algorithm: &[u8]) -> Option<Self> {
        let id = only(algorithm, OID).or_else(|| only(algorithm.strip_suffix(&[5, 0])?, OID))?;
        match dotted(id).as_str() {
            "2.16.840.1.101.3.4.2.1" => Some(Self::Sha256),
            "2.16.840.1.101.3.4.2.2" => Some(Self::Sha384),
            "2.16.840.1.101.3.4.2.3" => Some(Self::Sha512),
            _ => None,
        }
    }
}

/// The contents of the parameters in an algorithm identifier's contents, if it has this OID.
fn parameters_of<'a>(algorithm: &'a [u8], expected: &str) -> Option<&'a [u8]> {
    let [id, parameters] = &elements(algorithm)?[..] else { return None };
    let is_expected = (identifier(id), identifier(parameters)) == (Some(OID), Some(SEQUENCE))
        && dotted(id.data) == expected;
    is_expected.then_some(parameters.data)
}
