//! Reads and writes PEM. As in Kafka, a PEM trust store trusts all of its certificates.

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use rustls::pki_types::PrivateKeyDer;

use super::contents::{Contents, KeyEntry, StoreError, StoredKey};

pub(super) const BEGIN: &str = "-----BEGIN ";

/// Accepts any white space in a section, because a properties file joins the lines of a value.
pub(super) fn parse(text: &str) -> Result<Contents, StoreError> {
    let mut contents = Contents::default();
    for section in text.split(BEGIN).skip(1) {
        let parts = section.split_once("-----").and_then(|(label, rest)| {
            Some((label, rest.split_once("-----END ")?.0.split_whitespace().collect::<String>()))
        });
        let (label, body) = parts.ok_or(StoreError::Damaged("a section has no END line"))?;
        let der = BASE64.decode(&body).map_err(|_| StoreError::Damaged("a section is not Base64"));
        let key = match label {
            "CERTIFICATE" => {
                let index = contents.add_certificate(der?)?;
                contents.trusted.insert(index);
                continue;
            }
            _ if body.starts_with("Proc-Type:") => StoredKey::LegacyPem,
            "PRIVATE KEY" => StoredKey::Plain(PrivateKeyDer::Pkcs8(der?.into())),
            "RSA PRIVATE KEY" => StoredKey::Plain(PrivateKeyDer::Pkcs1(der?.into())),
            "EC PRIVATE KEY" => StoredKey::Plain(PrivateKeyDer::Sec1(der?.into())),
            "ENCRYPTED PRIVATE KEY" => StoredKey::Encrypted(der?),
            _ => continue,
        };
        contents.keys.push(KeyEntry { key, leaf: None, chain: None });
    }
    Ok(contents)
}

pub(super) fn encode(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| BASE64.encode(line) + "\n").collect();
    format!("{BEGIN}{label}-----\n{lines}-----END {label}-----\n")
}
