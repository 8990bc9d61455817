//! TLS on a client listener: the handshake, the client's principal, and why a handshake failed.
//!
//! The handshake runs in the connection's task and has a deadline. Besides its session state, a
//! connection buffers at most 64 KiB each of socket reads, handshake messages and unsent records.

use std::{io, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use metrics::{Counter, counter, describe_counter};
use ottla_core::{
    security::Principal,
    tls::{MappingError, PrincipalMapper, certificate_problem},
};
use rustls::{AlertDescription, CertificateError, PeerIncompatible, ServerConfig};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::server::TlsStream;

use super::read_ahead::ReadAhead;

/// Encrypted bytes that may wait for the socket. One system call sends them all.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// How long a rejected connection is drained, and how many bytes at most.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES: u64 = 64 << 10;
/// The content type of the record that every TLS client sends first.
const HANDSHAKE_RECORD: u8 = 0x16;

/// The values of the `reason` label.
const REASONS: [&str; 7] = [
    "plaintext",
    "timeout",
    "client_certificate",
    "principal",
    "rejected_by_client",
    "disconnected",
    "protocol",
];

/// Why a client did not get a TLS session.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("the client sent plaintext to a TLS listener; set its security.protocol to {0}")]
    Plaintext(&'static str),
    #[error("the client did not complete the TLS handshake within ottla.authentication.timeout.ms")]
    Timeout,
    #[error(
        "the client sent no certificate, but ssl.client.auth is required; give it a key store \
         with an RSA, P-256, P-384 or Ed25519 key and a certificate from a CA in this listener's \
         trust store"
    )]
    NoCertificate,
    #[error("the client's certificate is invalid: {}", certificate_problem(.0))]
    Certificate(CertificateError),
    #[error(transparent)]
    Principal(MappingError),
    #[error("the client sent the TLS alert {0:?}; {advice}", advice = alert_advice(*.0))]
    Alert(AlertDescription),
    #[error(
        "the client disconnected during the TLS handshake ({0}); check that it trusts this \
         listener's certificate"
    )]
    Disconnected(io::Error),
    #[error(
        "the client is incompatible ({0:?}); compare its TLS versions and cipher suites with \
         ssl.enabled.protocols and ssl.cipher.suites"
    )]
    Incompatible(PeerIncompatible),
    #[error("the client violated the TLS protocol: {0}")]
    Protocol(io::Error),
}

impl HandshakeError {
    /// The position in [`REASONS`].
    const fn reason(&self) -> usize {
        match self {
            Self::Plaintext(_) => 0,
            Self::Timeout => 1,
            Self::NoCertificate | Self::Certificate(_) => 2,
            Self::Principal(_) => 3,
            Self::Alert(_) => 4,
            Self::Disconnected(_) => 5,
            Self::Incompatible(_) | Self::Protocol(_) => 6,
        }
    }
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::NoCertificatesPresented) => Self::NoCertificate,
            Some(rustls::Error::InvalidCertificate(cause)) => Self::Certificate(cause.clone()),
            Some(rustls::Error::AlertReceived(alert)) => Self::Alert(*alert),
            Some(rustls::Error::PeerIncompatible(cause)) => Self::Incompatible(cause.clone()),
            _ if error.kind() == io::ErrorKind::InvalidData => Self::Protocol(error),
            _ => Self::Disconnected(error),
        }
    }
}

const fn alert_advice(alert: AlertDescription) -> &'static str {
    match alert {
        AlertDescription::CertificateExpired => "renew this listener's certificate",
        AlertDescription::UnknownCA
        | AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::DecryptError => {
            "check that it trusts this listener's CA, and that the certificate names the host \
             that it connects to"
        }
        _ => "see the client's log",
    }
}

/// The settings for new connections.
pub struct TlsSettings {
    pub config: Arc<ServerConfig>,
    /// `None` if a client certificate does not name the principal, because SASL does.
    pub mapper: Option<PrincipalMapper>,
}

/// The TLS side of one listener.
pub struct TlsAcceptor {
    settings: ArcSwap<TlsSettings>,
    handshake_timeout: Duration,
    failures: [Counter; REASONS.len()],
}

/// A connection after its handshake.
pub(super) struct Secured<S> {
    pub(super) stream: TlsStream<ReadAhead<S>>,
    pub(super) principal: Option<Principal>,
}

impl TlsAcceptor {
    /// Metrics go to the current recorder.
    pub fn new(listener: &str, settings: Arc<TlsSettings>, handshake_timeout: Duration) -> Self {
        describe_counter!(
            "ottla_tls_handshake_failures_total",
            "Failed TLS handshakes on client listeners, by reason."
        );
        let failures = REASONS.map(|reason| {
            let labels = [("listener", listener.to_owned()), ("reason", reason.to_owned())];
            counter!("ottla_tls_handshake_failures_total", &labels)
        });
        Self { settings: ArcSwap::new(settings), handshake_timeout, failures }
    }

    /// Replaces the settings. Established connections are not affected.
    pub fn replace(&self, settings: Arc<TlsSettings>) {
        self.settings.store(settings);
    }

    /// Performs the handshake. Returns `None` if it fails, after passing the cause to `failed`. A
    /// connection that closes without sending anything, such as a load balancer's health check, is
    /// not reported.
    pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        failed: impl FnOnce(&HandshakeError),
    ) -> Option<Secured<S>> {
        let (error, stream) = match self.handshake(ReadAhead::new(stream)).await {
            Ok(secured) => return secured,
            Err(failure) => failure,
        };
        self.failures[error.reason()].increment(1);
        failed(&error);
        if let Some(stream) = stream {
            let _ = timeout(LINGER, linger(stream)).await;
        }
        None
    }

    async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        mut stream: ReadAhead<S>,
    ) -> Result<Option<Secured<S>>, (HandshakeError, Option<ReadAhead<S>>)> {
        let deadline = Instant::now() + self.handshake_timeout;
        let timed_out = |_| (HandshakeError::Timeout, None);
        let first = timeout_at(deadline, stream.peek()).await.map_err(timed_out)?;
        let Ok(&[first, ..]) = first else { return Ok(None) };
        let settings = self.settings.load_full();
        if first != HANDSHAKE_RECORD {
            // Differs from Kafka: no alert is sent. A plaintext client would read it as the length
            // of a 336 MiB response, and Java's would try to allocate that.
            let protocol = if settings.mapper.is_some() { "SSL" } else { "SASL_SSL" };
            return Err((HandshakeError::Plaintext(protocol), Some(stream)));
        }
        let accept = tokio_rustls::TlsAcceptor::from(Arc::clone(&settings.config))
            .accept_with(stream, |session| session.set_buffer_limit(Some(SEND_BUFFER_BYTES)));
        let mut stream = timeout_at(deadline, accept.into_fallible())
            .await
            .map_err(timed_out)?
            .map_err(|(error, stream)| (HandshakeError::from(error), Some(stream)))?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let mapped = settings.mapper.as_ref().zip(certificate);
        match mapped.map(|(mapper, certificate)| mapper.principal(certificate)).transpose() {
            Ok(principal) => Ok(Some(Secured { stream, principal })),
            Err(error) => {
                let _ = timeout_at(deadline, stream.shutdown()).await;
                Err((HandshakeError::Principal(error), Some(stream.into_inner().0)))
            }
        }
    }
}

/// Drains a rejected connection until the client closes it. Closing a socket with unread data resets
/// the connection, and the client could lose the alert that names the cause. A TLS 1.3 client has
/// usually sent its first request by the time its certificate is rejected.
async fn linger<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S) {
    let _ = stream.shutdown().await;
    let _ = tokio::io::copy(&mut stream.take(LINGER_BYTES), &mut tokio::io::sink()).await;
}
