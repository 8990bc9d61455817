//! Prepares a new connection: TCP, TLS, ApiVersions and the SASL login.
//!
//! These steps use the stream directly, one request at a time, so that a failure keeps its cause.
//! A broker closes a connection that speaks the wrong protocol without giving a reason. The client
//! then sends a probe without credentials to tell that from a broker restart.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use kafka_protocol::{
    messages::ApiVersionsRequest,
    protocol::{Message as _, StrBytes, VersionRange},
};
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::Semaphore,
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::{
    codec,
    connect::{Connect, Stream},
    connection::{Connection, Frame, ResponseLimits},
    delay::{Delay, SLOW, report_after},
    versions::Versions,
};
use crate::{
    auth::{AuthenticationError, Channel, ClientSecurity, Login, enabled_mechanisms},
    base::host_port,
    cluster::ClientConfig,
    error::{ClientError, Malformed},
};

/// A TLS record with an empty ClientHello, to which every TLS server responds with an alert.
const TLS_PROBE: [u8; 9] = [22, 3, 1, 0, 4, 1, 0, 0, 0];

/// Opens one connection.
pub(crate) struct Handshake<'a> {
    pub(crate) config: &'a ClientConfig,
    pub(crate) security: &'a ClientSecurity,
    pub(crate) connect: &'a dyn Connect,
    pub(crate) client_id: &'a StrBytes,
    pub(crate) host: &'a str,
    pub(crate) port: u16,
}

impl Handshake<'_> {
    /// `suspect_sasl` is set if the broker closed the previous connection at its first request, as a
    /// SASL listener does if the client has not logged in.
    ///
    /// Handshakes that race share a `login_turn` with one permit. A login that decides the race
    /// closes it, so a wrong password reaches only one broker.
    pub(crate) async fn run(
        &self,
        suspect_sasl: bool,
        login_turn: Option<&Semaphore>,
    ) -> Result<Connection, ClientError> {
        let mut stream = self.open().await?;
        if let Some(tls) = self.security.tls() {
            stream = self.observed(Box::pin(self.start_tls(Arc::clone(tls), stream))).await?;
        }
        let mut channel = self.channel(stream);
        let negotiated = self.observed(Box::pin(self.negotiate(&mut channel))).await;
        let versions = match negotiated {
            Err(ClientError::Disconnected { .. })
                if !self.security.uses_tls() && self.speaks_tls().await =>
            {
                return Err(self.failed(AuthenticationError::TlsRequired));
            }
            negotiated => negotiated?,
        };
        let mut login = None;
        if let Some(credentials) = self.security.credentials() {
            let (credentials, client_id) = (Arc::clone(credentials), self.client_id.clone());
            let new = Login::new(credentials, client_id, &versions, &channel.address)?;
            let _permit = match login_turn {
                Some(turn) => Some(turn.acquire().await.map_err(|_| ClientError::Closed)?),
                None => None,
            };
            let result = login.insert(new).run(&mut channel).await;
            let is_decided = result.as_ref().err().is_none_or(ClientError::rejects_credentials);
            if let Some(turn) = login_turn.filter(|_| is_decided) {
                turn.close();
            }
            result?;
        } else if suspect_sasl
            && let Some(enabled) =
                enabled_mechanisms(&mut channel, &versions, self.client_id).await?
        {
            return Err(self.failed(AuthenticationError::SaslRequired { enabled }));
        }
        let Sequential { stream, address, max_response_bytes, .. } = channel;
        let limits = ResponseLimits {
            max_bytes: max_response_bytes,
            fetch_memory: self.connect.fetch_memory(),
        };
        Ok(Connection::start(stream, address, limits, versions, login)
            .observed_by(self.connect.delay_observer()))
    }

    async fn observed<F: Future + Unpin>(&self, step: F) -> F::Output {
        let Some(observer) = self.connect.delay_observer() else { return step.await };
        report_after(SLOW, step, || observer.delayed(&self.address(), Delay::Handshake)).await
    }

    fn address(&self) -> Arc<str> {
        host_port(self.host, self.port).into()
    }

    fn failed(&self, cause: impl Into<io::Error>) -> ClientError {
        ClientError::connect(&self.address(), cause)
    }

    async fn open(&self) -> Result<Box<dyn Stream>, ClientError> {
        self.connect.resolve_ahead(self.host, self.port).await;
        let connecting = self.connect.connect(self.host, self.port);
        match timeout(self.config.connect_timeout, connecting).await {
            Ok(connected) => connected.map_err(|error| self.failed(error)),
            Err(_) => Err(self.failed(io::ErrorKind::TimedOut)),
        }
    }

    fn channel(&self, stream: Box<dyn Stream>) -> Sequential {
        Sequential {
            stream,
            address: self.address(),
            correlation_id: 0,
            timeout: self.config.request_timeout,
            max_response_bytes: self.config.max_response_bytes,
        }
    }

    async fn start_tls(
        &self,
        tls: Arc<rustls::ClientConfig>,
        stream: Box<dyn Stream>,
    ) -> Result<Box<dyn Stream>, ClientError> {
        let name = ServerName::try_from(self.host.to_owned()).map_err(|_| {
            let reason = "the host is neither a valid DNS name nor an IP address";
            self.failed(AuthenticationError::WrongHostName(reason.into()))
        })?;
        let handshake = TlsConnector::from(tls).connect(name, stream);
        let error = match timeout(self.config.request_timeout, handshake).await {
            Ok(Ok(stream)) => return Ok(Box::new(stream)),
            Ok(Err(error)) => error,
            Err(_) => {
                let reason = "the TLS handshake timed out";
                return Err(self.failed(io::Error::new(io::ErrorKind::TimedOut, reason)));
            }
        };
        if let Some(error) = AuthenticationError::from_tls(&error) {
            return Err(self.failed(error));
        }
        if self.speaks_plaintext().await {
            return Err(self.failed(AuthenticationError::TlsNotEnabled));
        }
        let reason = "the connection was closed during the TLS handshake";
        Err(self.failed(io::Error::new(error.kind(), reason)))
    }

    /// Whether the port responds to ApiVersions without TLS. That connection is then discarded.
    async fn speaks_plaintext(&self) -> bool {
        let Ok(stream) = self.open().await else { return false };
        let request = ApiVersionsRequest::default();
        self.channel(stream).call(&request, 0, &StrBytes::new()).await.is_ok()
    }

    /// Whether the port responds to a TLS record with a TLS alert. Kafka sends one in response to
    /// plaintext too, but Ottla does not.
    async fn speaks_tls(&self) -> bool {
        let Ok(mut stream) = self.open().await else { return false };
        let probe = async {
            stream.write_all(&TLS_PROBE).await?;
            stream.flush().await?;
            stream.read_i32().await
        };
        matches!(timeout(self.config.connect_timeout, probe).await, Ok(Ok(start)) if is_alert(start))
    }

    /// Requests the broker's API versions: in a flexible version first, then in the oldest.
    async fn negotiate(&self, channel: &mut Sequential) -> Result<Versions, ClientError> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str("ottla"))
            .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
        let (api, address) = (codec::key_of::<ApiVersionsRequest>(), self.address());
        for (version, request) in [(3, request), (0, ApiVersionsRequest::default())] {
            let frame = codec::encode(&request, version, self.client_id)?;
            let response = channel.round_trip(frame).await?;
            // A broker reports UNSUPPORTED_VERSION in the format of version 0.
            if version > 0 && response.get(4..6) == Some(&35i16.to_be_bytes()[..]) {
                continue;
            }
            let response = codec::decode::<ApiVersionsRequest>(response, version)
                .map_err(|source| channel.malformed(api, source))?;
            ClientError::check(api, response.error_code, None, || address.to_string())?;
            return Ok(Versions::from(&response));
        }
        let VersionRange { min, max } = ApiVersionsRequest::VERSIONS;
        Err(ClientError::UnsupportedVersion { address, api, min, max })
    }
}

/// Whether these first four bytes of a response are the header of a TLS alert record.
const fn is_alert(start: i32) -> bool {
    matches!(start.to_be_bytes(), [21, 3, 0..=4, 0])
}

/// A stream with at most one request in flight.
struct Sequential {
    stream: Box<dyn Stream>,
    address: Arc<str>,
    correlation_id: i32,
    timeout: Duration,
    max_response_bytes: usize,
}

impl Sequential {
    /// The outer error is a broken stream, the inner one an invalid response.
    async fn exchange(&mut self, mut frame: Frame) -> io::Result<Result<Bytes, Malformed>> {
        let expected = self.correlation_id;
        self.correlation_id += 1;
        frame.set_correlation_id(expected);
        let write = async {
            self.stream.write_all(&frame.head).await?;
            self.stream.flush().await
        };
        // In TLS 1.3 the server rejects a client certificate after the client's handshake is
        // complete. Its alert can be read even if the write fails.
        let written = write.await;
        let claimed = self.stream.read_i32().await?;
        written?;
        if is_alert(claimed) {
            return Err(AuthenticationError::TlsRequired.into());
        }
        let length = usize::try_from(claimed).unwrap_or(usize::MAX);
        if !(4..=self.max_response_bytes).contains(&length) {
            return Ok(Err(Malformed::FrameLength(claimed)));
        }
        let mut response = Vec::new();
        if (&mut self.stream).take(length as u64).read_to_end(&mut response).await? < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let found = i32::from_be_bytes([response[0], response[1], response[2], response[3]]);
        if found != expected {
            return Ok(Err(Malformed::Correlation { found, expected }));
        }
        Ok(Ok(response.into()))
    }
}

impl Channel for Sequential {
    fn address(&self) -> &Arc<str> {
        &self.address
    }

    async fn round_trip(&mut self, frame: Frame) -> Result<Bytes, ClientError> {
        let (api, address, within) = (frame.api, Arc::clone(&self.address), self.timeout);
        match timeout(within, self.exchange(frame)).await {
            Ok(Ok(response)) => response.map_err(|source| self.malformed(api, source)),
            Ok(Err(error)) => {
                let own = error.get_ref().and_then(|inner| inner.downcast_ref()).cloned();
                Err(match own.or_else(|| AuthenticationError::from_tls(&error)) {
                    Some(error) => self.failed(error),
                    None => ClientError::Disconnected { address },
                })
            }
            Err(_) => {
                let timeout_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
                Err(ClientError::Timeout { address, api, timeout_ms })
            }
        }
    }
}
