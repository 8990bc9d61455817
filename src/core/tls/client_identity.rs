//! Selects a client's certificate if its key store has several keys.

use std::sync::Arc;

use rustls::{SignatureScheme, client::ResolvesClientCert, sign::CertifiedKey};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The keys of a key store, in its order.
#[derive(Debug)]
pub(super) struct ClientIdentities(pub(super) Vec<Arc<CertifiedKey>>);

impl ResolvesClientCert for ClientIdentities {
    /// As in Java, this is a key whose chain has an issuer that the server requests.
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let usable = || self.0.iter().filter(|one| one.key.choose_scheme(schemes).is_some());
        let requested = usable().find(|one| has_issuer(one, issuers));
        // Differs from Kafka, which sends none. The server can now log why it rejects the client.
        requested.or_else(|| usable().next()).cloned()
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

/// Withholds a certificate that the server would reject, because a server that only requests one
/// then fails the handshake.
#[derive(Debug)]
pub(super) struct IfAcceptable(pub(super) Arc<dyn ResolvesClientCert>);

impl ResolvesClientCert for IfAcceptable {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let identity = self.0.resolve(issuers, schemes)?;
        let (_, own) = X509Certificate::from_der(identity.cert.first()?).ok()?;
        let usage = own.extended_key_usage().ok()?;
        let is_for_clients = usage.is_none_or(|usage| usage.value.any || usage.value.client_auth);
        let is_trusted = issuers.is_empty() || has_issuer(&identity, issuers);
        (is_for_clients && is_trusted).then(|| Arc::clone(&identity))
    }

    fn has_certs(&self) -> bool {
        self.0.has_certs()
    }
}

fn has_issuer(identity: &CertifiedKey, issuers: &[&[u8]]) -> bool {
    identity.cert.iter().any(|der| {
        X509Certificate::from_der(der)
            .is_ok_and(|(_, one)| issuers.contains(&one.issuer().as_raw()))
    })
}
