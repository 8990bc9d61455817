//! HTTP requests from the console to the services that its settings name.
//!
//! No proxy is used and no redirect is followed, so credentials reach only the configured host.

use std::{error::Error, net::IpAddr, sync::Arc};

use ottla_core::{security::Properties, tls};
use reqwest::{ClientBuilder, Url, redirect::Policy};
use rustls::ClientConfig;

pub(crate) type TlsError = Box<dyn Error + Send + Sync>;

/// TLS settings that trust the CAs in a PEM file, or the system's. It reads files, so it blocks.
pub(crate) fn trust(ca_file: Option<String>) -> Result<ClientConfig, TlsError> {
    trust_with_key_store(ca_file, Properties::default(), &tls::FileValues::default())
}

/// The same, with the certificate of a key store for the servers that would accept it.
pub(crate) fn trust_with_key_store(
    ca_file: Option<String>,
    mut properties: Properties,
    files: &tls::FileValues,
) -> Result<ClientConfig, TlsError> {
    if let Some(path) = ca_file {
        properties.insert("ssl.truststore.type", "PEM");
        properties.insert("ssl.truststore.location", path);
    }
    Ok(tls::with_optional_certificate(&*tls::reloading_client_config(&properties, files)?))
}

/// TLS settings for a client that uses only plain HTTP, and so needs no CAs on the machine.
pub(crate) fn trust_nothing() -> Result<ClientConfig, TlsError> {
    let provider = Arc::new(tls::crypto_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth())
}

pub(crate) fn client(tls: ClientConfig) -> ClientBuilder {
    reqwest::Client::builder().tls_backend_preconfigured(tls).no_proxy().redirect(Policy::none())
}

/// Whether secrets may be sent to `url`: it uses HTTPS, or its host is a loopback address.
pub(crate) fn is_private(url: &Url) -> bool {
    let is_loopback = |host: &str| {
        host == "localhost"
            || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    url.scheme() == "https" || (url.scheme() == "http" && url.host_str().is_some_and(is_loopback))
}

/// The innermost error. The outer ones name only the URL and the phase.
pub(crate) fn root_cause(error: &reqwest::Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.last().map_or_else(|| error.to_string(), ToString::to_string)
}
