//! Builds the TLS configuration for an `sslmode`.

use std::{path::Path, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ottla_connect_api::{Error, Result, Sandbox};
use ottla_core::security::Properties;
use rustls::ClientConfig;

use super::{Settings, SslMode};
use crate::transport::{Verification, tls_config};

const MAX_KEY_FILE_BYTES: u64 = 1 << 20;

pub(super) async fn config(settings: &Settings, sandbox: &Sandbox) -> Result<Arc<ClientConfig>> {
    let verification = match settings.ssl_mode {
        SslMode::Disable | SslMode::Allow | SslMode::Prefer => Verification::Nothing,
        SslMode::Require if settings.root_certificate.is_none() => Verification::Nothing,
        // Anyone can get a certificate from a public CA, so only the name check would protect.
        SslMode::VerifyCa if settings.root_certificate.is_none() => {
            return Err(Error::fatal(
                "sslmode verify-ca needs a root certificate; set sslrootcert, or use verify-full \
                 to trust the system's CAs",
            ));
        }
        SslMode::Require | SslMode::VerifyCa => Verification::Chain,
        SslMode::VerifyFull => Verification::ChainAndName,
    };
    let mut properties = Properties::default();
    let path = |file: &str| sandbox.file(file).map(|path| path.to_string_lossy().into_owned());
    if let Some(file) = &settings.root_certificate {
        properties.insert("ssl.truststore.location", path(file)?);
    }
    if let Some(file) = &settings.client_certificate {
        properties.insert("ssl.keystore.location", path(file)?);
    }
    if let Some(file) = &settings.client_key {
        let real = path(file)?;
        if let Some(pem) = der_key_as_pem(Path::new(&real)).await {
            properties.insert("ssl.keystore.key", pem);
        } else if settings.client_certificate.is_some() {
            properties.insert("ssl.key.location", real);
        } else {
            properties.insert("ssl.keystore.location", real);
        }
    }
    if let Some(password) = &settings.client_key_password {
        properties.insert("ssl.key.password", password.expose());
        properties.insert("ssl.keystore.password", password.expose());
    }
    tls_config(properties, verification)
        .map_err(|error| error.context("cannot load sslrootcert, sslcert or sslkey"))
}

/// Converts a PKCS#8 key in DER, the JDBC driver's format. Returns `None` for any other file.
async fn der_key_as_pem(path: &Path) -> Option<String> {
    let metadata = tokio::fs::metadata(path).await.ok()?;
    if !metadata.is_file() || metadata.len() > MAX_KEY_FILE_BYTES {
        return None;
    }
    let der = tokio::fs::read(path).await.ok()?;
    let [0x30, length, rest @ ..] = der.as_slice() else { return None };
    // A plain key starts with version 0 or 1, an encrypted one with its algorithm, and PKCS#12
    // with version 3.
    let label = match rest.get(usize::from(length.saturating_sub(0x80))..)? {
        [0x02, 0x01, 0 | 1, ..] => "PRIVATE KEY",
        [0x30, ..] => "ENCRYPTED PRIVATE KEY",
        _ => return None,
    };
    let lines: String = der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    Some(format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n"))
}
