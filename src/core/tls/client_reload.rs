//! Reloads a client's key store and trust store when their files change.
//!
//! A client has no task that could poll, so each handshake compares the files' metadata.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::{
        ResolvesClientCert, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    sign::CertifiedKey,
};
use tokio::time::Instant;
use tracing::{info, warn};

use super::{ClientStores, FileValues, Stamp, TlsError};
use crate::{
    base::reload::{Reload, When},
    security::Properties,
};

/// Like [`client_config`](super::client_config), but each new connection uses the files as they are
/// then. If they are unusable, it uses the last ones that loaded.
///
/// # Errors
/// If a setting or a file is invalid now.
pub fn reloading_client_config(
    properties: &Properties,
    values: &FileValues,
) -> Result<Arc<ClientConfig>, TlsError> {
    let loaded = values.stamp(properties);
    let stores = ClientStores::load(&values.read(properties)?)?;
    let mut config = stores.config(properties)?;
    if !loaded.is_empty() {
        let (properties, values) = (properties.clone(), values.clone());
        let reload = Mutex::new(Reload::new(loaded, Duration::ZERO));
        let reloading = Arc::new(Reloading { properties, values, stores: stores.into(), reload });
        config.dangerous().set_certificate_verifier(Arc::<Reloading>::clone(&reloading));
        config.client_auth_cert_resolver = reloading;
        // A resumed session keeps the certificates of its first handshake.
        config.resumption = Resumption::disabled();
    }
    Ok(Arc::new(config))
}

#[derive(Debug)]
struct Reloading {
    properties: Properties,
    values: FileValues,
    stores: Mutex<ClientStores>,
    reload: Mutex<Reload<Stamp>>,
}

impl Reloading {
    fn stores(&self) -> ClientStores {
        self.stores.lock().clone()
    }

    /// The stores, reloaded first if their files have changed.
    fn refreshed(&self) -> ClientStores {
        let (found, now) = (self.values.stamp(&self.properties), Instant::now().into_std());
        let mut reload = self.reload.lock();
        if reload.poll(&found, When::Changed, now) {
            let outcome = self.values.read(&self.properties).and_then(|it| ClientStores::load(&it));
            let should_log = reload.record(found, &outcome, now);
            match outcome {
                Ok(stores) => {
                    info!("reloaded a client's TLS files");
                    *self.stores.lock() = stores;
                }
                Err(error) if should_log => {
                    warn!(%error, "cannot reload a client's TLS files; keeping the current ones");
                }
                Err(_) => {}
            }
        }
        self.stores()
    }
}

impl ResolvesClientCert for Reloading {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.refreshed().identities.resolve(issuers, schemes)
    }

    fn has_certs(&self) -> bool {
        self.stores().identities.has_certs()
    }
}

impl ServerCertVerifier for Reloading {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.refreshed().verifier.verify_server_cert(end_entity, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.stores().verifier.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.stores().verifier.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.stores().verifier.supported_verify_schemes()
    }
}
