//! The worker's security: its callers, its connectors' rights, and their secrets.
//!
//! The cluster is *secured* if the worker authenticates to it, or if it has an authorizer.
//!
//! Invariants:
//! - The REST API is open only while the cluster is known to be unsecured.
//! - On a secured cluster a connector has its owner's rights, unless the operator has opted out.
//! - No change is decided with a cached OAuth login, which can lack a new DENY of a group.
//! - A caller's credentials are never stored or forwarded.
//! - Neither a secret nor a resolved reference appears in a response, a status or a log.

mod callers;
mod configs;
mod keyring;
mod masking;
mod providers;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use ottla_client::{Client, ClientError};
use ottla_connect_api::{Catalog, Environment, RawConfig};
pub(crate) use ottla_service::security::{AccessSettings, ClusterAccess, Owner, Right, Service};

use self::keyring::Keyring;
pub(crate) use self::{
    callers::Forwarded, configs::Submission, masking::MASK, providers::Providers,
};
use crate::settings::Settings;

const NEEDS_KEY: &str = "the cluster has an authorizer, so the worker needs credentials for it \
                         and ottla.connect.secret.key; set them and restart the worker";

const CONNECT: Service = Service {
    owner_right: Right::Alter,
    process: "worker",
    job: "connector",
    sasl_key: "ottla.connect.sasl.bootstrap.servers",
    health_path: "/health",
    change_owner: "submit its config again as another user",
    without_tokens: ". To run connectors with the worker's own rights instead, set \
                     ottla.connect.run.as=worker on every worker",
};

/// Implements the REST API's `Guard` and the runtime's `Preparer`.
pub(crate) struct Security {
    catalog: Arc<Catalog>,
    environment: Environment,
    pub(crate) access: ClusterAccess,
    /// Only verifies credentials, and asks the cluster each time.
    pub(crate) uncached: ClusterAccess,
    keyring: Keyring,
    providers: Providers,
    /// The worker's converters and client settings.
    defaults: RawConfig,
    group: String,
    client_id: String,
    runs_as_worker: bool,
}

impl Security {
    /// Connects to nothing yet. Fails if a bootstrap address is malformed.
    pub(crate) fn new(
        settings: &Settings,
        catalog: Arc<Catalog>,
        environment: Environment,
    ) -> Result<Self, ClientError> {
        let access = AccessSettings {
            service: &CONNECT,
            bootstrap: settings.bootstrap(),
            sasl_bootstrap: settings.sasl_bootstrap(),
            client_id: settings.client_id().to_owned(),
            security: settings.client_security.clone(),
            authenticates: settings.authenticates(),
            client_auth: settings.https().0.get("ssl.client.auth").map(str::to_owned),
            interval: settings.authorization_interval(),
            token_lifetime: settings.token_lifetime(),
        };
        // It sees only admitted requests, whose certificate `access` has checked.
        let client_auth = Some("none".to_owned());
        let uncached = AccessSettings { interval: Duration::ZERO, client_auth, ..access.clone() };
        Ok(Self {
            catalog,
            environment,
            access: ClusterAccess::new(access)?,
            uncached: ClusterAccess::new(uncached)?,
            keyring: Keyring::new(settings.secret_key.as_ref(), settings.previous_key.as_ref()),
            providers: settings.providers.clone(),
            defaults: settings.connector_defaults(),
            group: settings.group_id().to_owned(),
            client_id: settings.client_id().to_owned(),
            runs_as_worker: settings.runs_as_worker(),
        })
    }

    /// A new client with the worker's own rights.
    pub(crate) fn worker_client(&self) -> Result<Client, ClientError> {
        self.access.own_client(&self.client_id)
    }
}
