//! The certificate verifiers that rustls calls during a handshake.
//!
//! A configured trust store follows Java's rules, which `pkix` implements. The system's CAs are
//! public, so they keep rustls's rules for the web.

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use super::{
    TlsError,
    pkix::{ALGORITHMS, Certificate, Peer, PublicKey, Role, TrustStore},
};

/// The servers that a client trusts.
#[derive(Debug)]
pub(super) enum Trust {
    Store(TrustStore),
    System(RootCertStore),
}

impl Trust {
    pub(super) fn new(certificates: &[CertificateDer<'_>]) -> Result<Self, TlsError> {
        TrustStore::new(certificates).map(Self::Store).ok_or(TlsError::EmptyTrustStore)
    }

    pub(super) fn system() -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        Self::System(roots)
    }
}

/// Verifies clients for a server.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    store: TrustStore,
    hints: Vec<DistinguishedName>,
    is_required: bool,
}

impl ClientVerifier {
    pub(super) fn new(trusted: &[CertificateDer<'_>], is_required: bool) -> Result<Self, TlsError> {
        let store = TrustStore::new(trusted).ok_or(TlsError::EmptyTrustStore)?;
        let mut hints = store.issuers();
        // Peers limit a handshake message to 32 KiB. Without hints, a client sends what it has.
        if hints.iter().map(|name| name.as_ref().len() + 2).sum::<usize>() > 24 << 10 {
            hints.clear();
        }
        Ok(Self { store, hints, is_required })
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
        self.store.verify(end_entity, intermediates, Peer { role: Role::Client, now })?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        PublicKey::of(certificate)?.verify_tls12(message, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        PublicKey::of(certificate)?.verify_tls13(message, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

/// Verifies servers for a client.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub(super) trust: Trust,
    pub(super) checks_name: bool,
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
        let peer = Peer { role: Role::Server(self.checks_name.then_some(name)), now };
        match &self.trust {
            Trust::Store(store) => store.verify(end_entity, intermediates, peer)?,
            Trust::System(roots) => {
                let leaf = Certificate::parse(end_entity)?;
                // rustls would report the form of such a certificate, which hides the cause.
                if leaf.has_private_form() {
                    return Err(CertificateError::UnknownIssuer.into());
                }
                let (parsed, all) = (ParsedCertificate::try_from(end_entity)?, ALGORITHMS.all);
                verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all)?;
                peer.check_key_usage(&leaf)?;
                if self.checks_name {
                    verify_server_name(&parsed, name)?;
                }
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        PublicKey::of(certificate)?.verify_tls12(message, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        PublicKey::of(certificate)?.verify_tls13(message, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
