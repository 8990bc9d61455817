//! The servers of one REST service, of which a command uses one at a time.

use std::{cell::Cell, time::Duration};

use reqwest::Url;
use tokio::time::sleep;

use crate::client::{ClientSecurity, SettingsError, http::ServiceClient};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before the next server is tried.
pub(super) const BACKOFF: Duration = Duration::from_millis(200);

pub(super) struct ServiceGroup {
    /// Never empty.
    servers: Vec<(Url, ServiceClient)>,
    /// The index of the server in use.
    current: Cell<usize>,
}

impl ServiceGroup {
    pub(super) fn new(
        urls: Vec<Url>,
        security: &ClientSecurity,
        timeout: Duration,
    ) -> Result<Self, SettingsError> {
        let server = |url: Url| {
            Ok((url.clone(), ServiceClient::new(url, security, CONNECT_TIMEOUT.min(timeout))?))
        };
        let servers = urls.into_iter().map(server).collect::<Result<_, SettingsError>>()?;
        Ok(Self { servers, current: Cell::new(0) })
    }

    /// The server in use, and `path` below the path of its URL.
    pub(super) fn current(&self, path: &str) -> (&Url, &ServiceClient, String) {
        let (url, client) = &self.servers[self.current.get()];
        (url, client, format!("{}{path}", url.path().trim_end_matches('/')))
    }

    /// Whether a request tries again after this many failed connections.
    pub(super) const fn may_reconnect(&self, failures: usize) -> bool {
        failures <= 2 * self.servers.len()
    }

    /// Selects the next server, and waits for [`BACKOFF`].
    pub(super) async fn advance(&self) {
        self.current.set((self.current.get() + 1) % self.servers.len());
        sleep(BACKOFF).await;
    }
}
