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
        let is_requested = |der: &[u8]| {
            X509Certificate::from_der(der)
                .is_ok_and(|(_, one)| issuers.contains(&one.issuer().as_raw()))
        };
        let usable = || self.0.iter().filter(|one| one.key.choose_scheme(schemes).is_some());
        let requested = usable().find(|one| one.cert.iter().any(|der| is_requested(der)));
        // Differs from Kafka, which sends none. The server can now log why it rejects the client.
        requested.or_else(|| usable().next()).cloned()
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}
