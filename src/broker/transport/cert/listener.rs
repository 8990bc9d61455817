//! A CA and a server certificate for the client listeners of a development cluster.
//!
//! They are separate from the node certificates, whose Ed25519 keys browsers and Java before 15
//! cannot verify.

use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};

use super::{
    error::{CertError, Role},
    files::{Files, make_directory, read, replace},
    issue::validity,
    summary::read_summaries,
    watch::EXPIRY_WARNING,
};

const CA_DAYS: u32 = 3650;
const SERVER_DAYS: u32 = 365;

/// Returns the files in `directory`, after creating those that are missing or about to expire. The
/// certificate is valid for loopback, and is stored in one file with its key.
///
/// # Errors
/// If the directory cannot be written, or its CA is damaged.
pub fn development_listener(directory: &Path, now_ms: i64) -> Result<Files, CertError> {
    let (ca, ca_key) = (directory.join("ca.crt"), directory.join("ca.key"));
    let server = directory.join("server.pem");
    let later_ms = now_ms + i64::try_from(EXPIRY_WARNING.as_millis()).unwrap_or_default();
    let is_valid = |path: &Path| {
        let summaries = read_summaries(path).unwrap_or_default();
        summaries
            .first()
            .is_some_and(|one| one.not_before_ms <= now_ms && later_ms < one.not_after_ms)
    };
    make_directory(directory)?;
    let has_ca = is_valid(&ca) && ca_key.exists();
    if !has_ca {
        let mut params = params("Ottla development CA", &[], now_ms, CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        // In this order, an interrupted start leaves no certificate without its issuer.
        replace(&server, "", 0o600)?;
        replace(&ca, "", 0o644)?;
        replace(&ca_key, &key.serialize_pem(), 0o600)?;
        replace(&ca, &params.self_signed(&key)?.pem(), 0o644)?;
    }
    if !is_valid(&server) {
        let text = |role, path: &Path| {
            read(role, path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        };
        let key = KeyPair::from_pem(&text(Role::CaKey, &ca_key)?);
        let key = key.map_err(|_| CertError::NotPem { role: Role::CaKey, path: ca_key })?;
        let issuer = Issuer::from_ca_cert_pem(&text(Role::Ca, &ca)?, key)?;
        let hosts = ["localhost", "127.0.0.1", "::1"];
        let mut params = params("localhost", &hosts, now_ms, SERVER_DAYS)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.signed_by(&key, &issuer)?.pem();
        replace(&server, &(key.serialize_pem() + &certificate), 0o600)?;
    }
    Ok(Files { ca, certificate: server.clone(), key: server })
}

fn params(
    name: &str,
    hosts: &[&str],
    now_ms: i64,
    days: u32,
) -> Result<CertificateParams, CertError> {
    let hosts: Vec<String> = hosts.iter().copied().map(str::to_owned).collect();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = validity(now_ms, days)?;
    Ok(params)
}
