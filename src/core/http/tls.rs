//! The TLS settings of a server, and their reload when the files change.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use rustls::ServerConfig;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tracing::{error, info};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::{
    base::{
        Blocking, Clock as _, SystemClock,
        reload::{RETRY, Reload, When},
    },
    security::{Principal, Properties},
    tls::{self, CertificateInfo, FileValues, MappingError, PrincipalMapper, Stamp, TlsError},
};

/// The interval between polls of the files.
const POLL: Duration = Duration::from_secs(1);

/// Why a server cannot use its `ssl.*` settings.
#[derive(Debug, thiserror::Error)]
pub enum TlsLoadError {
    #[error(transparent)]
    Stores(#[from] TlsError),
    #[error(transparent)]
    MappingRules(#[from] MappingError),
}

/// A server's key, trusted CAs and principal mapping rules. Clones share them.
#[derive(Debug, Clone)]
pub struct Tls(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    properties: Properties,
    values: FileValues,
    mapper: PrincipalMapper,
    current: Mutex<Loaded>,
    reload: Mutex<Reload<Stamp>>,
}

#[derive(Debug)]
struct Loaded {
    config: Arc<ServerConfig>,
    certificate: Option<CertificateInfo>,
    expiry_seconds: Option<i64>,
}

impl Tls {
    /// Loads Kafka's `ssl.*` settings, and watches the files behind `values`. Blocks.
    ///
    /// # Errors
    /// If a setting or a file is missing or invalid.
    pub fn load(properties: Properties, values: FileValues) -> Result<Self, TlsLoadError> {
        let rules = properties.get("ssl.principal.mapping.rules").unwrap_or("DEFAULT");
        let mapper = PrincipalMapper::new(rules)?;
        let reload = Mutex::new(Reload::new(values.stamp(&properties), RETRY));
        let current = Mutex::new(Loaded::read(&properties, &values)?);
        Ok(Self(Arc::new(Shared { properties, values, mapper, current, reload })))
    }

    /// The earliest expiry in the server's certificate chain, in Unix seconds.
    #[must_use]
    pub fn expiry_seconds(&self) -> Option<i64> {
        self.0.current.lock().expiry_seconds
    }

    /// Whether the last reload failed, so that the server still uses earlier files.
    #[must_use]
    pub fn has_rejected_files(&self) -> bool {
        self.0.reload.lock().is_rejected()
    }

    /// Reloads the files when they change, until `blocking` stops. Open connections are unaffected.
    pub async fn watch(self, blocking: Blocking) {
        loop {
            tokio::time::sleep(POLL).await;
            let (tls, now) = (self.clone(), Instant::now());
            match blocking.run(move || tls.poll(now)).await {
                Ok(None) => {}
                Ok(Some(Ok(()))) => info!("reloaded the TLS files for HTTP"),
                Ok(Some(Err(error))) => {
                    error!(%error, "cannot reload the TLS files for HTTP; keeping the current ones");
                }
                Err(_) => return,
            }
        }
    }

    /// Reloads the files if that is due, and returns the result if it should be logged. Blocks.
    pub(super) fn poll(&self, now: Instant) -> Option<Result<(), TlsError>> {
        let Shared { properties, values, current, reload, .. } = &*self.0;
        let (found, now) = (values.stamp(properties), now.into_std());
        let is_due = reload.lock().poll(&found, When::Settled, now);
        // Reads without the lock, so that a slow disk does not block the metrics.
        let outcome = is_due.then(|| Loaded::read(properties, values))?.and_then(|loaded| {
            // An expired certificate that is in use must not block a change to the trust store.
            let is_new = |new: &&CertificateInfo| Some(*new) != current.lock().certificate.as_ref();
            if let Some(new) = loaded.certificate.as_ref().filter(is_new) {
                new.check_validity(SystemClock.wall_ms())?;
            }
            Ok(loaded)
        });
        let mut reload = reload.lock();
        let should_log = reload.record(found, &outcome, now);
        should_log.then_some(outcome.map(|loaded| *current.lock() = loaded))
    }

    pub(super) fn acceptor(&self, offers_http2: bool) -> TlsAcceptor {
        let mut config = Arc::clone(&self.0.current.lock().config);
        if offers_http2 {
            Arc::make_mut(&mut config).alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
        }
        config.into()
    }

    pub(super) fn principal(&self, certificate: &[u8]) -> Result<Principal, String> {
        self.0.mapper.principal(certificate).map_err(|error| error.to_string())
    }
}

impl Loaded {
    fn read(properties: &Properties, values: &FileValues) -> Result<Self, TlsError> {
        let server = tls::server_config(&values.read(properties)?)?;
        let chain = server.chain.iter().filter_map(|der| X509Certificate::from_der(der).ok());
        let expiry_seconds = chain.map(|(_, one)| one.validity().not_after.timestamp()).min();
        let certificate = server.chain.first().and_then(|der| CertificateInfo::parse(der));
        Ok(Self { config: server.config, certificate, expiry_seconds })
    }
}
