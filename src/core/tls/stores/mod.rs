//! Reads key stores and trust stores: PEM in a setting or a file, or a PKCS#12 or JKS file.
//!
//! The format is detected from the content, so `ssl.keystore.type` may keep Kafka's default, JKS.

mod ber;
mod contents;
mod ec_key;
mod encryption;
mod identity;
mod jks;
mod p521_key;
mod pem;
mod pkcs12;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, fs::File, io::Read as _};

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

pub(super) use self::identity::{identities, identity};
use self::{
    contents::{Contents, KeyEntry, MAX_ENTRIES, StoreError, StoredKey},
    encryption::MAX_ITERATIONS,
    identity::Identity,
};
use super::{TlsError, distinguished_name};
use crate::security::Properties;

const KEY_STORE: &str = "ssl.keystore.location";
const TRUST_STORE: &str = "ssl.truststore.location";
/// librdkafka's name for a key in a file of its own.
const KEY_FILE: &str = "ssl.key.location";
const KEY_PASSWORD: &str = "ssl.key.password";
const KEY_STORE_PASSWORD: &str = "ssl.keystore.password";
const TRUST_STORE_PASSWORD: &str = "ssl.truststore.password";
const CHAIN: &str = "ssl.keystore.certificate.chain";
const KEY: &str = "ssl.keystore.key";
const TRUSTED: &str = "ssl.truststore.certificates";

/// The settings that name files.
pub(super) const FILE_KEYS: [&str; 3] = [KEY_STORE, KEY_FILE, TRUST_STORE];

const FILE_MAX_BYTES: u64 = 4 << 20;

/// Receives each warning about a store that loads.
type Warn<'a> = &'a mut dyn FnMut(String);

fn log(warning: String) {
    tracing::warn!("{warning}");
}

/// The trusted certificates, if the settings name a trust store. The list is never empty.
pub(super) fn trusted(
    properties: &Properties,
) -> Result<Option<Vec<CertificateDer<'static>>>, TlsError> {
    load_trusted(properties, &mut log)
}

/// The warnings that loading the stores logs. A store that does not load has none.
pub(super) fn warnings(properties: &Properties, uses_trust_store: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut collect = |warning| warnings.push(warning);
    drop(Identity::of_server(properties, &mut collect));
    if uses_trust_store {
        drop(load_trusted(properties, &mut collect));
    }
    warnings
}

/// Replaces the key store and the trust store by unencrypted PEM in the settings, which then work
/// on a machine without the files. Drops the stores' passwords and types.
///
/// # Errors
/// If a store cannot be read or decrypted.
pub fn inline_stores(properties: &Properties) -> Result<Properties, TlsError> {
    let is_replaced = |key: &str| {
        ["ssl.keystore.", "ssl.truststore."].iter().any(|prefix| key.starts_with(prefix))
            || [KEY_FILE, KEY_PASSWORD].contains(&key)
    };
    let mut inlined: Properties = properties.iter().filter(|(key, _)| !is_replaced(key)).collect();
    let encode = |certificates: &[CertificateDer<'_>]| {
        certificates.iter().map(|der| pem::encode("CERTIFICATE", der)).collect::<String>()
    };
    if let Some(certificates) = trusted(properties)? {
        inlined.insert(TRUSTED, encode(&certificates));
    }
    let (mut keys, mut chains) = (String::new(), String::new());
    for Identity { key, certificates, .. } in Identity::of_client(properties, &mut log)? {
        let label = match key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        keys.push_str(&pem::encode(label, key.secret_der()));
        for certificate in certificates.chunks(1).map(encode) {
            if !chains.contains(&certificate) {
                chains.push_str(&certificate);
            }
        }
    }
    if !keys.is_empty() {
        inlined.insert(KEY, keys);
        inlined.insert(CHAIN, chains);
    }
    Ok(inlined)
}

fn load_trusted(
    properties: &Properties,
    warn: Warn<'_>,
) -> Result<Option<Vec<CertificateDer<'static>>>, TlsError> {
    let store = Store::load(properties, TRUSTED, TRUST_STORE, TRUST_STORE_PASSWORD)?;
    let Some(Store { origin, contents }) = store else { return Ok(None) };
    let all = &contents.certificates;
    let trusted: Vec<_> = contents.trusted.iter().map(|at| all[*at].clone()).collect();
    if all.is_empty() && origin.path.is_none() {
        return Err(TlsError::EmptyTrustStore);
    }
    let origin = origin.describe();
    if trusted.is_empty() {
        if all.is_empty() || !contents.keys.is_empty() {
            return Err(TlsError::NoTrustedEntry { origin });
        }
        // Differs from Kafka, on which such a store admits no one. It has no key entry whose issuers
        // could be trusted by mistake, and 0.2.0 supports it.
        warn(format!(
            "{origin} has only certificates that are not marked as trusted. Ottla trusts all of \
             them, and Java none; use a PEM file or `keytool -importcert` instead"
        ));
        return Ok(Some(contents.certificates));
    }
    let others = all.iter().filter(|der| !trusted.contains(der));
    let others: BTreeSet<_> = others.filter_map(|der| distinguished_name(der)).collect();
    if !others.is_empty() {
        warn(format!(
            "{origin} does not trust {:?}. As in Kafka, only trusted entries and the first \
             certificate of a key entry count. To trust a CA, add it with `keytool -importcert`",
            Vec::from_iter(others)
        ));
    }
    Ok(Some(trusted))
}

/// The contents of one setting or file.
struct Store {
    origin: Origin,
    contents: Contents,
}

impl Store {
    fn load(
        properties: &Properties,
        inline_key: &'static str,
        file_key: &'static str,
        password_key: &'static str,
    ) -> Result<Option<Self>, TlsError> {
        let (origin, contents) = match (properties.get(inline_key), properties.get(file_key)) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => return Err(TlsError::Conflict(inline_key, file_key)),
            (Some(text), None) => (Origin { key: inline_key, path: None }, pem::parse(text)),
            (None, Some(path)) => {
                let origin = Origin { key: file_key, path: Some(path.to_owned()) };
                let file = read(path)
                    .map_err(|cause| TlsError::Read { origin: origin.describe(), cause })?;
                // Only a trust store can be read without a password.
                let empty = (file_key != TRUST_STORE).then_some("");
                (origin, parse(&file, properties.raw(password_key).or(empty)))
            }
        };
        let contents = contents.map_err(|error| origin.error(error, password_key))?;
        Ok(Some(Self { origin, contents }))
    }

    /// Decrypts the key with `ssl.key.password`, or with the store's password if that is not set.
    fn key(
        &self,
        entry: &KeyEntry,
        properties: &Properties,
        warn: Warn<'_>,
    ) -> Result<PrivateKeyDer<'static>, TlsError> {
        let origin = self.origin.describe();
        let of_store = properties.raw(KEY_STORE_PASSWORD).unwrap_or_default();
        let own = properties.raw(KEY_PASSWORD).filter(|text| !text.is_empty()).unwrap_or(of_store);
        let decrypted = match &entry.key {
            StoredKey::Plain(key) => return Ok(key.clone_key()),
            StoredKey::LegacyPem => Err(StoreError::LegacyEncryption),
            StoredKey::Jks(key) => jks::decrypt_key(key, own),
            StoredKey::Encrypted(key) => match encryption::decrypt_key(key, own) {
                // Differs from Kafka, because 0.2.0 ignored the key's password for PKCS#12.
                Err(StoreError::Password) if own != of_store => {
                    encryption::decrypt_key(key, of_store).inspect(|_| {
                        warn(format!(
                            "{KEY_PASSWORD} does not decrypt the key in {origin}, but \
                             {KEY_STORE_PASSWORD} does; correct or remove {KEY_PASSWORD}"
                        ));
                    })
                }
                // Only a PEM key has no linked certificate, and OpenSSL can convert it.
                Err(StoreError::Algorithm(_)) if entry.leaf.is_none() => {
                    Err(StoreError::LegacyEncryption)
                }
                decrypted => decrypted,
            },
        };
        // A JKS file opens without its password, which is usually the key's too.
        let lacks_both = own.is_empty() && matches!(entry.key, StoredKey::Jks(_));
        let password_key = if lacks_both { KEY_STORE_PASSWORD } else { KEY_PASSWORD };
        let key = decrypted.map_err(|error| self.origin.error(error, password_key))?;
        Ok(PrivateKeyDer::Pkcs8(key.into()))
    }
}

fn parse(file: &[u8], password: Option<&str>) -> Result<Contents, StoreError> {
    if jks::has_magic(file) {
        return jks::parse(file, password.filter(|text| !text.is_empty()));
    }
    // Text never starts like this, so PEM in or after a PKCS#12 file is not trusted.
    if let [ber::SEQUENCE, 0x80..=0x84, ..] | [ber::SEQUENCE, _, 0x02, ..] = file {
        return pkcs12::parse(file, password);
    }
    let text = crate::base::text::decode_file(file)
        .unwrap_or_else(|_| String::from_utf8_lossy(file).into_owned());
    if !text.contains(pem::BEGIN) {
        return Err(StoreError::Damaged("it has the header of none of these formats"));
    }
    pem::parse(&text)
}

/// A setting, and its file if it names one.
struct Origin {
    key: &'static str,
    path: Option<String>,
}

impl Origin {
    fn describe(&self) -> String {
        let key = self.key;
        self.path.as_ref().map_or_else(|| key.to_owned(), |path| format!("{key} ({path})"))
    }

    fn error(&self, error: StoreError, password_key: &'static str) -> TlsError {
        let origin = self.describe();
        let cause = match error {
            StoreError::Password => return TlsError::Password { origin, password_key },
            StoreError::LegacyEncryption => return TlsError::LegacyEncryption { origin },
            StoreError::JceksKey => {
                return TlsError::Jks {
                    key: self.key,
                    path: self.path.clone().unwrap_or_default(),
                };
            }
            StoreError::Damaged(cause) => format!("{cause}; restore it or create it again"),
            StoreError::Algorithm(identifier) => format!(
                "the algorithm {identifier} or its parameters are not supported; convert the file \
                 with: keytool -importkeystore -srckeystore OLD -destkeystore NEW"
            ),
            StoreError::TooManyEntries => {
                format!(
                    "it is damaged or has more than {MAX_ENTRIES} entries; create a smaller one"
                )
            }
            StoreError::TooCostly => format!(
                "deriving its keys takes more than {MAX_ITERATIONS} iterations; export it with fewer"
            ),
        };
        TlsError::Malformed { origin, cause }
    }
}

fn read(path: &str) -> std::io::Result<Vec<u8>> {
    // Opening a pipe would block until it has a writer.
    if !std::fs::metadata(path)?.is_file() {
        return Err(std::io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_MAX_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_MAX_BYTES {
        return Err(std::io::Error::other("the file is larger than 4 MiB"));
    }
    Ok(bytes)
}
