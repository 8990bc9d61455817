//! Learns whether the SASL listener requires a client certificate, which callers then need too.
//!
//! The service presents its own certificate when it verifies a caller's password. So it also connects
//! without one, and repeats that until the listener rejects it.
//!
//! Invariant: no caller is admitted while the requirement is unknown.

use std::{convert::Infallible, time::Duration};

use ottla_client::{AuthenticationError, ClientError, ClientSecurity, retrying};
use ottla_core::{http::HttpError, security::LoginFactors};
use tokio::{sync::watch, time::sleep};
use tracing::{info, warn};

use super::{AccessSettings, Service, cluster::Cluster};
use crate::{Error, Result};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What the logins of a service's callers need.
pub(super) struct Factors {
    /// The service's TLS settings without its certificate. `None` if nothing is to be learned.
    probe: Option<ClientSecurity>,
    has_client_auth: bool,
    /// If not, the service itself uses a listener that accepts a certificate alone.
    uses_sasl: bool,
    /// `None` until the listener has responded.
    needs_certificate: watch::Sender<Option<bool>>,
}

impl Factors {
    pub(super) fn new(settings: &AccessSettings) -> Self {
        let client_auth = settings.client_auth.as_deref();
        let is_waived = client_auth.is_some_and(|value| value.eq_ignore_ascii_case("none"));
        let is_relevant = !is_waived && settings.sasl_bootstrap.is_some();
        let probe = settings.security.without_identity().filter(|_| is_relevant);
        Self {
            needs_certificate: watch::Sender::new(probe.is_none().then_some(false)),
            probe,
            has_client_auth: client_auth.is_some(),
            uses_sasl: settings.security.uses_sasl(),
        }
    }

    pub(super) fn current(&self) -> LoginFactors {
        let needs_certificate = self.needs_certificate.borrow().unwrap_or(true);
        LoginFactors {
            password_needs_certificate: needs_certificate,
            token_needs_certificate: needs_certificate,
            certificate_needs_login: needs_certificate && self.uses_sasl,
        }
    }

    pub(super) fn check_known(&self, service: &Service) -> Result<(), HttpError> {
        if self.needs_certificate.borrow().is_some() {
            return Ok(());
        }
        Err(HttpError::unavailable(format!(
            "the {} has not reached the cluster's SASL listener yet; its log has the cause",
            service.process
        )))
    }

    /// Waits for [`Self::watch`], and fails if no caller could send the certificate that it needs.
    pub(super) async fn check_setting(&self) -> Result<()> {
        let mut known = self.needs_certificate.subscribe();
        let is_needed = known.wait_for(Option::is_some).await.is_ok_and(|it| *it == Some(true));
        if is_needed && !self.has_client_auth {
            return Err(Error::fatal(
                "listeners.https.ssl.client.auth is not set, so every login would fail: a login \
                 needs a client certificate, as on the cluster's SASL listener. Set the key to \
                 requested, with an HTTPS listener, or to none to accept a login alone",
            ));
        }
        Ok(())
    }

    /// Tracks the listener, which can start to require certificates while the service runs. Once it
    /// has, callers need one until the process restarts.
    pub(super) async fn watch(&self, cluster: &Cluster, interval: Duration) -> Infallible {
        while let Some(probe) = &self.probe {
            match is_rejected(cluster, probe).await {
                Ok(true) => {
                    info!("the SASL listener requires a client certificate, so callers need one");
                    self.needs_certificate.send_replace(Some(true));
                    break;
                }
                Ok(false) => {
                    self.needs_certificate.send_replace(Some(false));
                }
                Err(error) => warn!(%error, "cannot reach the cluster's SASL listener"),
            }
            let is_known = self.needs_certificate.borrow().is_some();
            sleep(if is_known { interval } else { RETRY_PAUSE }).await;
        }
        std::future::pending().await
    }
}

/// Whether the SASL listener rejects the TLS handshake of `probe`.
async fn is_rejected(cluster: &Cluster, probe: &ClientSecurity) -> Result<bool, ClientError> {
    let client = cluster.login(probe.clone())?;
    let connected: Result<(), ClientError> =
        retrying!(client, client.deadline(), client.connect_to_any());
    let Err(error) = connected else { return Ok(false) };
    match error.authentication() {
        Some(AuthenticationError::ClientCertificate(_)) => Ok(true),
        // With TLS 1.2, this alert can also report a missing certificate (RFC 5246, 7.4.6).
        Some(AuthenticationError::Tls(cause)) if cause.contains("HandshakeFailure") => Ok(true),
        _ => Err(error),
    }
}
