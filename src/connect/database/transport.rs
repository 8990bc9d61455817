//! TCP connections and TLS sessions, for the clients of PostgreSQL and MySQL.

use std::{io, sync::Arc, time::Duration};

use ottla_connect_api::{Error, Result, Sandbox};
use ottla_core::security::Properties;
use rustix::net::sockopt;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};

/// With these, a connection to a host that vanished fails within a minute.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;
const MAX_ADDRESSES: usize = 8;

/// What a client checks of the server's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    Nothing,
    Chain,
    ChainAndName,
}

/// Why a database client could not open a session.
#[derive(Debug)]
pub struct ConnectFailure {
    pub error: Error,
    pub cause: ConnectCause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectCause {
    /// The password is wrong or missing.
    Password,
    /// Only MySQL's client reports it, because only there a connector creates the database.
    MissingDatabase,
    Other,
}

impl From<Error> for ConnectFailure {
    fn from(error: Error) -> Self {
        Self { error, cause: ConnectCause::Other }
    }
}

impl From<ConnectFailure> for Error {
    fn from(failure: ConnectFailure) -> Self {
        failure.error
    }
}

/// `limit` applies to resolving the host, and to each of its addresses.
pub async fn connect_tcp(
    host: &str,
    port: u16,
    limit: Duration,
    sandbox: &Sandbox,
) -> Result<TcpStream> {
    let addresses = timeout(limit, sandbox.resolve(host, port))
        .await
        .map_err(|_| Error::retriable("resolving the host timed out"))??;
    let mut failure = io::Error::other("the host has no address");
    for address in addresses.into_iter().take(MAX_ADDRESSES) {
        let connected = timeout(limit, TcpStream::connect(address)).await;
        match connected.map_err(io::Error::from).and_then(|tcp| configure(tcp?)) {
            Ok(tcp) => return Ok(tcp),
            Err(error) => failure = error,
        }
    }
    Err(Error::retriable(format!("{failure}; check the host and port, and that the server runs")))
}

fn configure(tcp: TcpStream) -> io::Result<TcpStream> {
    tcp.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&tcp, true)?;
    sockopt::set_tcp_keepidle(&tcp, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(&tcp, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(&tcp, KEEPALIVE_PROBES)?;
    Ok(tcp)
}

/// Builds a configuration from Kafka's `ssl.*` keys.
pub fn tls_config(
    mut properties: Properties,
    verification: Verification,
) -> Result<Arc<ClientConfig>> {
    if verification != Verification::ChainAndName {
        properties.insert("ssl.endpoint.identification.algorithm", "none");
    }
    let mut config = ottla_core::tls::client_config(&properties).map_err(Error::fatal)?;
    if verification == Verification::Nothing {
        let algorithms = config.crypto_provider().signature_verification_algorithms;
        let verifier = Arc::new(AnyCertificate(algorithms));
        Arc::make_mut(&mut config).dangerous().set_certificate_verifier(verifier);
    }
    Ok(config)
}

/// Runs the TLS handshake. `keys` names the settings to check if it is rejected.
pub async fn start_tls(
    tcp: TcpStream,
    config: Arc<ClientConfig>,
    host: &str,
    keys: &str,
) -> Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
        .map_err(|_| Error::fatal("the host is not a valid name for TLS"))?;
    TlsConnector::from(config).connect(name, tcp).await.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => Error::fatal(format!(
            "the TLS handshake failed: {error}; check {keys} and the host name"
        )),
        _ => Error::retriable(format!("the TLS handshake failed: {error}")),
    })
}

/// Accepts every certificate, as the modes that only encrypt do.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

/// Unlike rustls's parser, this one reads a version 1 certificate.
fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfo<'_>, CertificateError> {
    let parsed = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding);
    Ok(parsed?.1.tbs_certificate.subject_pki)
}

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = public_key(certificate)?.subject_public_key.data;
        // In TLS 1.2, a scheme does not determine the curve.
        let schemes = self.0.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| *algorithms);
        if algorithms.any(|it| it.verify_signature(&key, message, signature.signature()).is_ok()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = public_key(certificate)?.raw.into();
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
