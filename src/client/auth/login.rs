//! The SASL exchange on one connection, and the time at which to repeat it (KIP-368).

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use kafka_protocol::{
    messages::{ApiKey, SaslAuthenticateRequest, SaslHandshakeRequest, SaslHandshakeResponse},
    protocol::{Message as _, Request, StrBytes, VersionRange},
};
use tokio::time::Instant;

#[cfg(feature = "gssapi")]
use super::gssapi::Kerberos;
use super::{
    credentials::{Credentials, Password},
    error::{AuthenticationError, printable},
    oauth::OAuth,
};
use crate::{
    error::{ClientError, Malformed},
    network::{codec, connection::Frame, versions::Versions},
    protocol::Key,
    security::{
        Secret,
        scram::{ClientExchange, ScramHash},
    },
    wire::Error as WireError,
};

/// The first version whose exchange continues with SaslAuthenticate requests (Kafka 1.0).
const HANDSHAKE_VERSION: i16 = 1;
/// The part of a session after which it is renewed. The jitter spreads the logins of many connections.
const RENEW_AFTER: std::ops::Range<f64> = 0.85..0.95;

/// A connection on which nothing else is sent until a request has its response.
pub(crate) trait Channel: Send {
    fn address(&self) -> &Arc<str>;

    fn round_trip(
        &mut self,
        frame: Frame,
    ) -> impl Future<Output = Result<Bytes, ClientError>> + Send;

    fn malformed(&self, api: Key, source: Malformed) -> ClientError {
        ClientError::Malformed { address: Arc::clone(self.address()), api, source }
    }

    fn failed(&self, cause: impl Into<io::Error>) -> ClientError {
        ClientError::connect(self.address(), cause)
    }

    fn call<R: Request>(
        &mut self,
        request: &R,
        version: i16,
        client_id: &StrBytes,
    ) -> impl Future<Output = Result<R::Response, ClientError>> + Send {
        let frame = codec::encode(request, version, client_id);
        async move {
            let response = self.round_trip(frame?).await?;
            codec::decode::<R>(response, version)
                .map_err(|source| self.malformed(codec::key_of::<R>(), source))
        }
    }
}

/// The SASL state of one connection.
#[derive(Debug)]
pub(crate) struct Login {
    credentials: Arc<Credentials>,
    client_id: StrBytes,
    authenticate_version: i16,
    /// `None` before the first login, and if the session does not expire.
    renew_at: Option<Instant>,
}

impl Login {
    pub(crate) fn new(
        credentials: Arc<Credentials>,
        client_id: StrBytes,
        versions: &Versions,
        address: &Arc<str>,
    ) -> Result<Self, ClientError> {
        let version = versions.choose(ApiKey::SaslAuthenticate, SaslAuthenticateRequest::VERSIONS);
        match version.filter(|_| has_handshake(versions)) {
            Some(authenticate_version) => {
                Ok(Self { credentials, client_id, authenticate_version, renew_at: None })
            }
            None => Err(ClientError::connect(address, AuthenticationError::SaslNotEnabled)),
        }
    }

    /// Whether the session must be renewed before the next request.
    pub(crate) fn is_due(&self) -> bool {
        self.renew_at.is_some_and(|at| Instant::now() >= at)
    }

    /// Logs in, or renews the session.
    pub(crate) async fn run(&mut self, channel: &mut impl Channel) -> Result<(), ClientError> {
        let credentials = Arc::clone(&self.credentials);
        match &*credentials {
            Credentials::Plain(Password { user, secret }) => {
                self.handshake(channel).await?;
                let message = format!("\0{user}\0{}", secret.expose());
                self.authenticate(channel, message).await.map(drop)
            }
            Credentials::Scram { hash, password, is_token } => {
                self.scram(channel, *hash, password, *is_token).await
            }
            Credentials::Token(hash, token) => {
                self.scram(channel, *hash, &token.0.load_full(), true).await
            }
            Credentials::OAuthBearer(oauth) => {
                // Before the handshake, after which the broker expects the token without delay.
                let token = oauth.token().await.map_err(|error| channel.failed(error))?;
                let outcome = self.oauth_bearer(channel, oauth, &token).await;
                if outcome.as_ref().is_err_and(|error| error.authentication().is_some()) {
                    oauth.discard(&token).await;
                }
                outcome
            }
            #[cfg(feature = "gssapi")]
            Credentials::Gssapi(kerberos) => self.gssapi(channel, kerberos).await,
        }
    }

    fn mechanism(&self) -> &'static str {
        self.credentials.mechanism().name()
    }

    #[expect(clippy::disallowed_methods, reason = "the simulation uses no SASL")]
    async fn scram(
        &mut self,
        channel: &mut impl Channel,
        hash: ScramHash,
        password: &Password,
        is_token: bool,
    ) -> Result<(), ClientError> {
        let mechanism = self.mechanism();
        let invalid = |reason: String| AuthenticationError::InvalidExchange {
            mechanism,
            reason: reason.into(),
        };
        self.handshake(channel).await?;
        let (mut exchange, first) =
            ClientExchange::start(hash, &password.user, password.secret.clone(), is_token);
        let challenge = self.authenticate(channel, first).await?;
        // Hashing the password takes milliseconds, which would delay other connections.
        let proving = tokio::task::spawn_blocking(move || (exchange.prove(&challenge), exchange));
        let (proof, exchange) = proving.await.map_err(|_| ClientError::Closed)?;
        let proof = proof.map_err(|error| channel.failed(invalid(error.to_string())))?;
        let verifier = self.authenticate(channel, proof).await?;
        exchange.finish(&verifier).map_err(|error| channel.failed(invalid(error.to_string())))
    }

    async fn oauth_bearer(
        &mut self,
        channel: &mut impl Channel,
        oauth: &OAuth,
        token: &Secret,
    ) -> Result<(), ClientError> {
        self.handshake(channel).await?;
        let challenge = self.authenticate(channel, oauth.first_message(token)).await?;
        if challenge.is_empty() {
            return Ok(());
        }
        // A challenge describes an error. The client acknowledges it, and the broker then fails the
        // login (RFC 7628, 3.2.3).
        match self.authenticate(channel, "\x01").await {
            Err(error) if error.authentication().is_some() => Err(error),
            _ => Err(channel.failed(self.rejected(&String::from_utf8_lossy(&challenge)))),
        }
    }

    #[cfg(feature = "gssapi")]
    #[expect(clippy::disallowed_methods, reason = "the simulation uses no SASL")]
    async fn gssapi(
        &mut self,
        channel: &mut impl Channel,
        kerberos: &Kerberos,
    ) -> Result<(), ClientError> {
        // Before the handshake, because the KDC can be slow.
        let (kerberos, address) = (kerberos.clone(), Arc::clone(channel.address()));
        let starting = tokio::task::spawn_blocking(move || kerberos.start(&address));
        let started = starting.await.map_err(|_| ClientError::Closed)?;
        let (mut exchange, first) = started.map_err(|error| channel.failed(error))?;
        self.handshake(channel).await?;
        let mut next = Some(first);
        while let Some(message) = next {
            let challenge = self.authenticate(channel, message).await?;
            next = exchange.step(&challenge).map_err(|error| {
                let (mechanism, reason) = (self.mechanism(), error.to_string().into());
                channel.failed(AuthenticationError::InvalidExchange { mechanism, reason })
            })?;
        }
        Ok(())
    }

    fn rejected(&self, reason: &str) -> AuthenticationError {
        AuthenticationError::Rejected { mechanism: self.mechanism(), reason: printable(reason) }
    }

    async fn handshake(&self, channel: &mut impl Channel) -> Result<(), ClientError> {
        let mechanism = self.mechanism();
        let response = handshake(channel, mechanism, &self.client_id).await?;
        let error = match WireError::try_from_code(response.error_code) {
            None => return Ok(()),
            Some(WireError::UnsupportedSaslMechanism) => {
                AuthenticationError::MechanismNotEnabled { mechanism, enabled: listed(&response) }
            }
            // Kafka allows one re-authentication per second. A new connection has no such limit.
            Some(WireError::IllegalSaslState) if self.renew_at.is_some() => {
                let reason = "the broker rejected the re-authentication as too early";
                return Err(channel.failed(io::Error::other(reason)));
            }
            Some(WireError::IllegalSaslState) => AuthenticationError::SaslNotEnabled,
            Some(error) => self.rejected(&format!("{error:?}")),
        };
        Err(channel.failed(error))
    }

    /// Sends one message of the exchange and returns the broker's.
    async fn authenticate(
        &mut self,
        channel: &mut impl Channel,
        message: impl Into<Bytes>,
    ) -> Result<Bytes, ClientError> {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let sent_at = Instant::now();
        let response = channel.call(&request, self.authenticate_version, &self.client_id).await?;
        if let Some(error) = WireError::try_from_code(response.error_code) {
            let message = response.error_message.as_deref().filter(|text| !text.is_empty());
            let reason = message.map_or_else(|| format!("{error:?}"), str::to_owned);
            return Err(channel.failed(self.rejected(&reason)));
        }
        // Only the last response of an exchange has a lifetime.
        let lifetime_ms = u64::try_from(response.session_lifetime_ms).ok().filter(|ms| *ms > 0);
        self.renew_at = lifetime_ms.and_then(|ms| {
            sent_at.checked_add(Duration::from_millis(ms).mul_f64(rand::random_range(RENEW_AFTER)))
        });
        Ok(response.auth_bytes)
    }
}

/// The listener's mechanisms if it requires SASL, in which case the broker closes the connection.
pub(crate) async fn enabled_mechanisms(
    channel: &mut impl Channel,
    versions: &Versions,
    client_id: &StrBytes,
) -> Result<Option<Box<str>>, ClientError> {
    if !has_handshake(versions) {
        return Ok(None);
    }
    let response = handshake(channel, "", client_id).await?;
    let error = WireError::try_from_code(response.error_code);
    Ok((error == Some(WireError::UnsupportedSaslMechanism)).then(|| listed(&response)))
}

fn has_handshake(versions: &Versions) -> bool {
    let wanted = VersionRange { min: HANDSHAKE_VERSION, max: HANDSHAKE_VERSION };
    versions.choose(ApiKey::SaslHandshake, wanted).is_some()
}

async fn handshake(
    channel: &mut impl Channel,
    mechanism: &'static str,
    client_id: &StrBytes,
) -> Result<SaslHandshakeResponse, ClientError> {
    let mechanism = StrBytes::from_static_str(mechanism);
    let request = SaslHandshakeRequest::default().with_mechanism(mechanism);
    channel.call(&request, HANDSHAKE_VERSION, client_id).await
}

fn listed(response: &SaslHandshakeResponse) -> Box<str> {
    let names: Vec<&str> = response.mechanisms.iter().map(StrBytes::as_str).collect();
    printable(&names.join(", "))
}
