//! Verifies a peer's certificate against a trust store.
//!
//! rustls follows the rules of the public web PKI. Kafka's private PKIs rely on three things that
//! Java also accepts, so they are added here:
//!
//! - a certificate that is itself in the trust store;
//! - an X.509 version 1 certificate, which `openssl x509 -req` issued by default before OpenSSL 3.2,
//!   if a CA in the trust store signed it directly;
//! - a server that names its host only in the common name.
//!
//! As in Java, only a CA in the trust store can vouch for other certificates.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved,
    RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use x509_parser::{
    asn1_rs::Any,
    prelude::{
        ExtendedKeyUsage, FromDer as _, GeneralName, SubjectPublicKeyInfo, X509Certificate,
        X509Version,
    },
};

use super::TlsError;

/// The certificates that one side trusts.
#[derive(Debug)]
pub(super) struct Trust {
    /// The contents of the trust store. Empty for the system's CAs.
    certificates: Vec<CertificateDer<'static>>,
    /// The certificates that may sign others.
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    pub(super) fn new(
        mut certificates: Vec<CertificateDer<'static>>,
        provider: &CryptoProvider,
    ) -> Result<Self, TlsError> {
        certificates.retain(|one| parse(one).is_some());
        if certificates.is_empty() {
            return Err(TlsError::EmptyTrustStore);
        }
        let mut roots = RootCertStore::empty();
        let issuers = certificates.iter().filter(|one| parse(one).as_ref().is_some_and(is_issuer));
        roots.add_parsable_certificates(issuers.cloned());
        let algorithms = provider.signature_verification_algorithms;
        Ok(Self { certificates, roots: Arc::new(roots), algorithms })
    }

    pub(super) fn system(provider: &CryptoProvider) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let algorithms = provider.signature_verification_algorithms;
        Self { certificates: Vec::new(), roots: Arc::new(roots), algorithms }
    }

    fn parsed(&self) -> impl Iterator<Item = X509Certificate<'_>> {
        self.certificates.iter().filter_map(|one| parse(one))
    }

    /// Accepts a certificate that rustls rejected with `error`, if it is in the trust store or has
    /// version 1.
    fn verify_exception(
        &self,
        der: &CertificateDer<'_>,
        now: UnixTime,
        has_purpose: fn(&ExtendedKeyUsage<'_>) -> bool,
        error: Error,
    ) -> Result<(), Error> {
        let Some(certificate) = parse(der) else { return Err(error) };
        if !self.certificates.iter().any(|one| one[..] == der[..]) {
            // rustls would complain that it is marked as a CA, which hides the cause.
            if is_self_issued(&certificate) {
                return Err(CertificateError::UnknownIssuer.into());
            }
            if certificate.version() != X509Version::V1 {
                return Err(error);
            }
            if !self.parsed().any(|issuer| self.has_signed(&issuer, &certificate)) {
                return Err(CertificateError::UnknownIssuer.into());
            }
        }
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let usage = certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
        if now < certificate.validity().not_before.timestamp() {
            Err(CertificateError::NotValidYet.into())
        } else if now > certificate.validity().not_after.timestamp() {
            Err(CertificateError::Expired.into())
        } else if usage.is_some_and(|usage| !has_purpose(usage.value)) {
            Err(CertificateError::InvalidPurpose.into())
        } else {
            Ok(())
        }
    }

    /// A CA with name constraints does not count, because nothing here would enforce them.
    fn has_signed(&self, issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
        let algorithm = element(certificate.as_raw(), 1);
        let algorithms = self.algorithms.all.iter().copied();
        certificate.issuer().as_raw() == issuer.subject().as_raw()
            && is_issuer(issuer)
            && !has_name_constraints(issuer)
            && is_valid_signature(
                algorithms.filter(|one| algorithm == Some(one.signature_alg_id().as_ref())),
                issuer.public_key(),
                certificate.tbs_certificate.as_ref(),
                &certificate.signature_value.data,
            )
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = parse_version_1(der) else {
            return crypto::verify_tls12_signature(message, der, signed, &self.algorithms);
        };
        let found = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let (_, algorithms) =
            found.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        let key = certificate.public_key();
        if is_valid_signature(algorithms.iter().copied(), key, message, signed.signature()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = parse_version_1(der) else {
            return crypto::verify_tls13_signature(message, der, signed, &self.algorithms);
        };
        let key = certificate.public_key().raw.into();
        crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    rest.is_empty().then_some(certificate)
}

fn parse_version_1(der: &[u8]) -> Option<X509Certificate<'_>> {
    parse(der).filter(|certificate| certificate.version() == X509Version::V1)
}

/// Version 1 cannot mark a CA, so there a self-signed certificate counts as one.
fn is_issuer(certificate: &X509Certificate<'_>) -> bool {
    certificate.is_ca() || (certificate.version() == X509Version::V1 && is_self_issued(certificate))
}

fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.issuer().as_raw() == certificate.subject().as_raw()
}

fn has_name_constraints(certificate: &X509Certificate<'_>) -> bool {
    !matches!(certificate.name_constraints(), Ok(None))
}

/// The contents of one element of a DER sequence.
fn element(sequence: &[u8], index: usize) -> Option<&[u8]> {
    let mut rest = Any::from_der(sequence).ok()?.1.data;
    for _ in 0..index {
        rest = Any::from_der(rest).ok()?.0;
    }
    Some(Any::from_der(rest).ok()?.1.data)
}

fn is_valid_signature(
    algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    key: &SubjectPublicKeyInfo<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key_algorithm = element(key.raw, 0);
    algorithms
        .filter(|one| key_algorithm == Some(one.public_key_alg_id().as_ref()))
        .any(|one| one.verify_signature(&key.subject_public_key.data, message, signature).is_ok())
}

/// Verifies clients for a server.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    trust: Trust,
    /// `None` if the trust store has no CA.
    chains: Option<Arc<dyn ClientCertVerifier>>,
    /// The issuers by which a client selects its certificate.
    hints: Vec<DistinguishedName>,
    is_required: bool,
}

impl ClientVerifier {
    pub(super) fn new(
        trust: Trust,
        provider: &Arc<CryptoProvider>,
        is_required: bool,
    ) -> Result<Self, TlsError> {
        let builder =
            WebPkiClientVerifier::builder_with_provider(trust.roots.clone(), provider.clone());
        let chains = (!trust.roots.is_empty()).then(|| builder.build()).transpose()?;
        let hint = |one: X509Certificate<'_>| {
            let name = if is_issuer(&one) { one.subject() } else { one.issuer() };
            DistinguishedName::from(name.as_raw().to_vec())
        };
        let mut hints: Vec<_> = trust.parsed().map(hint).collect();
        // Peers limit a handshake message to 32 KiB. Without hints, a client sends what it has.
        if hints.iter().map(|name| name.as_ref().len() + 2).sum::<usize>() > 24 << 10 {
            hints.clear();
        }
        Ok(Self { trust, chains, hints, is_required })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = match &self.chains {
            Some(chains) => chains.verify_client_cert(end_entity, intermediates, now),
            None => Err(CertificateError::UnknownIssuer.into()),
        };
        verified.or_else(|error| {
            self.trust.verify_exception(end_entity, now, |usage| usage.client_auth, error)?;
            Ok(ClientCertVerified::assertion())
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

/// Verifies servers for a client.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub(super) trust: Trust,
    pub(super) checks_name: bool,
}

impl ServerVerifier {
    /// Whether a certificate without DNS names has `name` as its common name. This never applies to
    /// the system's CAs, or if it could bypass a name constraint.
    fn matches_common_name(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
    ) -> bool {
        let (ServerName::DnsName(name), Some(certificate)) = (name, parse(end_entity)) else {
            return false;
        };
        let Ok(names) = certificate.subject_alternative_name() else { return false };
        let mut names = names.iter().flat_map(|names| &names.value.general_names);
        let common_name = certificate.subject().iter_common_name().last();
        let is_unconstrained = |der: &CertificateDer<'_>| {
            parse(der).is_some_and(|issuer| !has_name_constraints(&issuer))
        };
        !self.trust.certificates.is_empty()
            && !names.any(|one| matches!(one, GeneralName::DNSName(_)))
            && self.trust.certificates.iter().all(is_unconstrained)
            && intermediates.iter().all(is_unconstrained)
            && common_name
                .and_then(|one| one.as_str().ok())
                .is_some_and(|one| one.eq_ignore_ascii_case(name.as_ref()))
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Trust { roots, algorithms, .. } = &self.trust;
        let parsed = ParsedCertificate::try_from(end_entity);
        let verified = parsed.as_ref().map_err(Error::clone).and_then(|parsed| {
            let all = algorithms.all;
            verify_server_cert_signed_by_trust_anchor(parsed, roots, intermediates, now, all)
        });
        verified.or_else(|error| {
            self.trust.verify_exception(end_entity, now, |usage| usage.server_auth, error)
        })?;
        if self.checks_name && !self.matches_common_name(end_entity, intermediates, name) {
            verify_server_name(&parsed.map_err(|_| CertificateError::NotValidForName)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}
