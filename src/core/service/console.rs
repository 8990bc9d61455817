//! The settings that a node gives to its console.

use std::time::Duration;

use crate::{
    security::{Properties, Secret},
    tls::FileValues,
};

/// The `ottla.console.*` keys, resolved.
#[derive(Debug, Clone)]
pub struct ConsoleSettings {
    /// The accepted names in a Host header, in lower case and without a port. `*` accepts all.
    pub allowed_hosts: Vec<String>,
    /// Whether the listener uses TLS.
    pub is_encrypted: bool,
    /// How long a session lasts without input from the user.
    pub session_idle_timeout: Duration,
    /// How long a session lasts at most.
    pub session_lifetime: Duration,
    pub oidc: Option<OidcSettings>,
    pub connect: UpstreamSettings,
    pub sql: UpstreamSettings,
}

/// The Connect workers or the SQL servers that the console calls.
#[derive(Debug, Clone, Default)]
pub struct UpstreamSettings {
    /// Their REST URLs, without a final slash. Empty if there are none.
    pub urls: Vec<String>,
    /// A PEM file with their CAs, if not the system's.
    pub ca_file: Option<String>,
    /// The `ssl.*` keys of the certificate that the node presents for a user who has presented one.
    pub key_store: Properties,
    /// The files behind the values of `key_store`.
    pub key_store_files: FileValues,
}

/// The OpenID Connect provider at which users of the console can log in.
#[derive(Debug, Clone)]
pub struct OidcSettings {
    pub issuer: String,
    pub client_id: String,
    pub client_secret: Option<Secret>,
    /// Separated by spaces.
    pub scope: String,
    /// A PEM file with the CAs of the provider, if not the system's.
    pub ca_file: Option<String>,
}
