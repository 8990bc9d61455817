//! Public keys, and the signature algorithms of certificates and handshakes.

use std::sync::LazyLock;

use rustls::{
    CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{SignatureVerificationAlgorithm, alg_id},
};
use x509_parser::{
    asn1_rs::Oid,
    objects::{oid_registry, oid2sn},
    prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate},
    public_key::PublicKey as ParsedKey,
};

use super::{
    der::{OID, only, sequence},
    ecdsa::{self, P256_SHA512, P384_SHA512, P521_SHA256, P521_SHA384, P521_SHA512},
    pss::Pss,
    rejection::{Fault, shortened},
};

pub(super) const SUPPORTED: &str = "RSA of 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519";

/// The algorithms of the crypto provider, and the forms of ECDSA that it lacks.
pub(crate) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = crate::tls::crypto_provider().signature_verification_algorithms;
    // TLS 1.3 uses the first algorithm of a scheme. In TLS 1.2, a scheme does not fix the curve.
    let sha512: [Algorithm; 3] = [&P521_SHA512, &P384_SHA512, &P256_SHA512];
    let extended = ring.mapping.iter().map(|&(scheme, algorithms)| {
        let added: Option<Algorithm> = match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => Some(&P521_SHA256),
            SignatureScheme::ECDSA_NISTP384_SHA384 => Some(&P521_SHA384),
            _ => None,
        };
        (scheme, leak(algorithms.iter().copied().chain(added)))
    });
    let others: [Algorithm; 2] = [&P521_SHA256, &P521_SHA384];
    WebPkiSupportedAlgorithms {
        all: leak(ring.all.iter().copied().chain(sha512).chain(others)),
        mapping: leak(extended.chain([(SignatureScheme::ECDSA_NISTP521_SHA512, leak(sha512))])),
    }
});

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// The key that a certificate certifies.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PublicKey {
    /// The whole `SubjectPublicKeyInfo`.
    der: Vec<u8>,
    algorithm: Vec<u8>,
    value: Vec<u8>,
    rsa_bits: Option<usize>,
}

/// An issuer's signature on a certificate.
#[derive(Debug)]
pub(super) struct Signature {
    pub(super) algorithm: Vec<u8>,
    pub(super) message: Vec<u8>,
    pub(super) value: Vec<u8>,
}

impl PublicKey {
    pub(crate) fn of(certificate: &[u8]) -> Result<Self, CertificateError> {
        let parsed = X509Certificate::from_der(certificate).ok();
        parsed.and_then(|(_, one)| Self::new(one.public_key())).ok_or(CertificateError::BadEncoding)
    }

    pub(super) fn new(key: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let rsa_bits = match key.parsed() {
            Ok(ParsedKey::RSA(rsa)) => {
                Some(rsa.modulus.iter().skip_while(|byte| **byte == 0).count() * 8)
            }
            _ => None,
        };
        Some(Self {
            der: key.raw.to_vec(),
            algorithm: sequence(key.raw)?.first()?.data.to_vec(),
            value: key.subject_public_key.data.to_vec(),
            rsa_bits,
        })
    }

    pub(super) fn check_supported(&self) -> Result<(), Fault> {
        let is_supported = ALGORITHMS.all.iter().any(|one| self.fits(*one))
            && self.rsa_bits.is_none_or(|bits| (2048..=8192).contains(&bits));
        if is_supported { Ok(()) } else { Err(Fault::Key(self.kind())) }
    }

    /// Java rejects a chain in which any key has an unknown curve, even if no path uses it.
    pub(super) fn check_curve_is_known(&self) -> Result<(), Fault> {
        let curve = Oid::from_der(&self.algorithm).ok().and_then(|(curve, _)| only(curve, OID));
        if self.is_ecdsa() && !curve.is_some_and(ecdsa::is_known_to_java) {
            return Err(Fault::Key(self.kind()));
        }
        Ok(())
    }

    /// Fails if the algorithm is unsupported, so that the signature cannot be checked.
    pub(super) fn has_signed(&self, signature: &Signature) -> Result<bool, Fault> {
        // Some CAs write NULL parameters for ECDSA, which has none.
        let id = &signature.algorithm[..];
        let ids = [id, id.strip_suffix(&[5, 0]).filter(|_| self.is_ecdsa()).unwrap_or(id)];
        let (message, value) = (&signature.message, &signature.value);
        let mut all = ALGORITHMS.all.iter().copied();
        match all.find(|one| self.fits(*one) && ids.contains(&one.signature_alg_id().as_ref())) {
            Some(one) => Ok(self.verifies(one, message, value)),
            None if self.is_other_family(id) => Ok(false),
            None => match Pss::parse(id) {
                Some(pss) => Ok(pss.verifies(&self.value, message, value)),
                None => Err(Fault::Signature { algorithm: name(id), key: self.kind() }),
            },
        }
    }

    pub(crate) fn verify_tls12(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let found = ALGORITHMS.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let (_, algorithms) =
            found.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        if algorithms.iter().any(|one| self.verifies(*one, message, signed.signature())) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    pub(crate) fn verify_tls13(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = self.der.as_slice().into();
        match crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &ALGORITHMS) {
            Err(Error::InvalidCertificate(_)) => Err(CertificateError::BadSignature.into()),
            verified => verified,
        }
    }

    fn fits(&self, algorithm: Algorithm) -> bool {
        algorithm.public_key_alg_id().as_ref() == self.algorithm
    }

    fn verifies(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        self.fits(algorithm) && algorithm.verify_signature(&self.value, message, signature).is_ok()
    }

    fn is_ecdsa(&self) -> bool {
        !self.is_other_family(&alg_id::ECDSA_SHA256)
    }

    /// The OIDs of RSA keys and signatures share a prefix, and so do those of ECDSA.
    fn is_other_family(&self, signature_algorithm: &[u8]) -> bool {
        self.algorithm.get(2..7) != signature_algorithm.get(2..7)
    }

    fn kind(&self) -> String {
        match (self.rsa_bits, Oid::from_der(&self.algorithm)) {
            (Some(bits), _) => format!("RSA of {bits} bits"),
            (_, Ok((curve, _))) if self.is_ecdsa() => format!("ECDSA with {}", name(curve)),
            _ => name(&self.algorithm),
        }
    }
}

fn leak<T>(items: impl IntoIterator<Item = T>) -> &'static [T] {
    Vec::from_iter(items).leak()
}

/// The name of the OID at the start of `der`.
fn name(der: &[u8]) -> String {
    Oid::from_der(der).map_or_else(|_| "explicit parameters".to_owned(), |(_, id)| oid_name(&id))
}

/// The usual name of an OID, or else its number.
pub(super) fn oid_name(id: &Oid<'_>) -> String {
    match (oid2sn(id, oid_registry()), id.to_id_string().as_str()) {
        (Ok(name), _) => name.to_owned(),
        (_, "1.2.840.10045.4.1") => "ecdsa-with-SHA1".to_owned(),
        (_, number) => shortened(number),
    }
}
