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

#[cfg(test)]
mod tests {
    //! Reads stores from Java, Bouncy Castle and OpenSSL (`fixtures/generate`).

    use std::{collections::BTreeSet, fs};

    use proptest::{prelude::*, test_runner::RngSeed};
    use tempfile::NamedTempFile;

    use super::*;
    use crate::tls::{distinguished_name, server_config, server_warnings};

    const PASSWORD: &str = "changeit";
    const SERVER_CHAIN: [&str; 2] = ["CN=server", "CN=company"];

    fn path(name: &str) -> String {
        format!("{}/tls/stores/fixtures/{name}", env!("CARGO_MANIFEST_DIR"))
    }

    fn key_store(path: &str, password: &str, key_password: Option<&str>) -> Properties {
        let key_password = key_password.map(|text| (KEY_PASSWORD, text));
        [(KEY_STORE, path), (KEY_STORE_PASSWORD, password)]
            .into_iter()
            .chain(key_password)
            .collect()
    }

    fn trust_store(path: &str, password: Option<&str>) -> Properties {
        let password = password.map(|text| (TRUST_STORE_PASSWORD, text));
        [(TRUST_STORE, path)].into_iter().chain(password).collect()
    }

    fn subjects<T: FromIterator<String>>(certificates: &[CertificateDer<'_>]) -> T {
        certificates.iter().map(|der| distinguished_name(der).unwrap()).collect()
    }

    fn chain(settings: &Properties) -> Result<Vec<String>, String> {
        server_config(settings).map(|server| subjects(&server.chain)).map_err(|it| it.to_string())
    }

    /// A changed copy of a fixture, and its path.
    fn edited(name: &str, edit: impl FnOnce(&mut Vec<u8>)) -> (NamedTempFile, String) {
        let (file, mut bytes) = (NamedTempFile::new().unwrap(), fs::read(path(name)).unwrap());
        edit(&mut bytes);
        fs::write(&file, bytes).unwrap();
        let path = file.path().to_str().unwrap().to_owned();
        (file, path)
    }

    #[test]
    fn a_trust_store_trusts_what_java_trusts() {
        for line in include_str!("fixtures/trusted.txt").lines() {
            let mut words = line.split(' ');
            let file = path(words.next().unwrap());
            let settings = trust_store(&file, words.next().filter(|password| *password != "-"));
            let mut expected: BTreeSet<_> = words.map(str::to_owned).collect();
            // The one deliberate difference.
            if line == "unmarked.p12 changeit" {
                expected.insert("CN=clients".to_owned());
            }
            for found in [trusted(&settings), inline_stores(&settings).and_then(|it| trusted(&it))]
            {
                if expected.is_empty() {
                    assert!(found.expect_err(line).to_string().contains(&file), "{line}");
                } else {
                    let found: BTreeSet<_> = subjects(&found.expect(line).unwrap());
                    assert_eq!(found, expected, "{line}");
                }
            }
        }
    }

    #[test]
    fn a_key_store_gives_the_chain_of_its_key_entry() {
        for (name, password, key_password) in [
            ("shared.jks", PASSWORD, None),
            ("shared.p12", PASSWORD, Some(PASSWORD)),
            ("key-password.jks", PASSWORD, Some("key-secret")),
            ("key-password.p12", PASSWORD, Some("key-secret")),
            // These also have another certificate for the same key.
            ("issuer-trusted.jks", PASSWORD, None),
            ("issuer-trusted.p12", PASSWORD, None),
            ("two-keys.p12", PASSWORD, None),
            ("ber.p12", PASSWORD, None),
            ("rc2.p12", PASSWORD, None),
            ("secret-entry.p12", PASSWORD, None),
            ("plain-key.p12", PASSWORD, None),
            ("empty-password.p12", "", None),
        ] {
            let settings = key_store(&path(name), password, key_password);
            assert_eq!(chain(&settings).unwrap(), SERVER_CHAIN, "{name}");
            assert_eq!(chain(&inline_stores(&settings).unwrap()).unwrap(), SERVER_CHAIN, "{name}");
        }
    }

    #[test]
    fn the_keys_that_keytool_generates_load() {
        for algorithm in ["rsa", "ed25519", "p256", "p384"] {
            let settings = key_store(&path(&format!("generated-{algorithm}.jks")), PASSWORD, None);
            assert_eq!(chain(&settings).unwrap(), ["CN=generated"]);
            assert_eq!(chain(&inline_stores(&settings).unwrap()).unwrap(), ["CN=generated"]);
        }
    }

    #[test]
    fn an_ec_key_is_not_completed_from_another_keys_certificate() {
        let mut settings = key_store(&path("shared.jks"), PASSWORD, None);
        settings.insert(KEY_FILE, path("generated-p256.jks"));
        assert!(chain(&settings).unwrap_err().contains("generated-p256.jks"));
    }

    #[test]
    fn indefinite_lengths_and_trailing_bytes_are_accepted() {
        for (_file, path) in [
            edited("shared.p12", |bytes| *bytes = [&[0x30, 0x80], &bytes[4..], &[0, 0]].concat()),
            edited("shared.p12", |bytes| bytes.push(b'\n')),
            edited("shared.jks", |bytes| bytes.push(b'\n')),
        ] {
            assert_eq!(chain(&key_store(&path, PASSWORD, None)).unwrap(), SERVER_CHAIN);
        }
    }

    #[test]
    fn an_error_names_the_file_and_the_cause() {
        let wrong = "wrong-secret";
        for (name, password, key_password, expected) in [
            ("shared.jks", wrong, Some(PASSWORD), "ssl.keystore.password is missing or wrong"),
            ("shared.p12", wrong, Some(PASSWORD), "ssl.keystore.password is missing or wrong"),
            ("shared.jks", "", None, "ssl.keystore.password is missing or wrong"),
            ("shared.jks", PASSWORD, Some(wrong), "ssl.key.password is missing or wrong"),
            ("key-password.jks", PASSWORD, None, "ssl.key.password is missing or wrong"),
            ("key-password.p12", PASSWORD, None, "ssl.key.password is missing or wrong"),
            ("key-password.p12", PASSWORD, Some(wrong), "ssl.key.password is missing or wrong"),
            ("shared.jceks", PASSWORD, None, "keytool -importkeystore"),
            ("rc4.p12", PASSWORD, None, "keytool -importkeystore"),
            ("unmarked.p12", PASSWORD, None, "contains no private key"),
        ] {
            let error = chain(&key_store(&path(name), password, key_password)).unwrap_err();
            assert!(error.contains(&path(name)) && error.contains(expected), "{name}: {error}");
            assert!(!error.contains(wrong) && !error.contains(PASSWORD), "{error}");
        }
    }

    #[test]
    fn a_pem_trust_store_needs_no_password_for_a_key_in_it() {
        let text =
            [include_str!("../fixtures/server-pbes2.key"), include_str!("../fixtures/ca.crt")];
        let found = trusted(&Properties::from_iter([(TRUSTED, text.concat())])).unwrap().unwrap();
        assert_eq!(subjects::<Vec<_>>(&found), ["CN=Test CA"]);
    }

    #[test]
    fn warnings_name_what_a_store_does_not_use() {
        let trusting = |name, client_auth| {
            let mut settings = trust_store(&path(name), Some(PASSWORD));
            settings.insert("ssl.client.auth", client_auth);
            settings
        };
        let with_key = |name, key_password| key_store(&path(name), PASSWORD, key_password);
        for (settings, expected) in [
            (trusting("shared.p12", "required"), r#"shared.p12) does not trust ["CN=company"]"#),
            (trusting("shared.jks", "requested"), r#"shared.jks) does not trust ["CN=company"]"#),
            (trusting("unmarked.p12", "required"), "Ottla trusts all of them, and Java none"),
            (with_key("two-keys.p12", None), r#"the first, with the certificate "CN=server""#),
            (with_key("shared.p12", Some("wrong")), "correct or remove ssl.key.password"),
        ] {
            let found = server_warnings(&settings);
            assert!(matches!(&found[..], [only] if only.contains(expected)), "{found:?}");
        }
        for settings in [
            trusting("shared.p12", "none"),
            trusting("issuer-trusted.p12", "required"),
            with_key("shared.p12", None),
        ] {
            assert_eq!(server_warnings(&settings), [""; 0]);
        }
    }

    #[test]
    fn pem_after_a_binary_store_is_not_trusted() {
        let (_file, path) =
            edited("shared.p12", |it| it.extend(include_bytes!("../fixtures/ca.crt")));
        let found = trusted(&trust_store(&path, Some(PASSWORD))).unwrap().unwrap();
        assert_eq!(subjects::<Vec<_>>(&found), ["CN=clients", "CN=server"]);
    }

    #[test]
    fn entries_iterations_and_nesting_are_limited() {
        let costly = |bytes: &mut Vec<u8>| {
            // The file ends with the iteration count of its MAC.
            let [_, _, mac] = ber::Element::parse(bytes).unwrap().fields().unwrap();
            let (body, mac) =
                bytes[4..bytes.len() - 3].split_at(bytes.len() - 4 - mac.encoded.len());
            let (open, count) = (&[0x30, 0x80][..], &[2, 4, 0x7f, 0, 0, 0]);
            *bytes = [open, body, open, &mac[2..], count, &[0; 4]].concat();
        };
        for ((_file, path), expected) in [
            (edited("shared.jks", |bytes| bytes[8] = 1), "more than 10000 entries"),
            (edited("shared.p12", costly), "more than 10000000 iterations"),
            (
                edited("shared.p12", |bytes| *bytes = [0x30, 0x80].repeat(1 << 20)),
                "ASN.1 structure",
            ),
            (edited("shared.p12", |bytes| bytes.resize(5 << 20, 0)), "larger than 4 MiB"),
        ] {
            let error = chain(&key_store(&path, PASSWORD, None)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn damage_that_no_mac_detects_gives_an_error_or_a_chain(
            flips in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..3),
        ) {
            let (_file, damaged) = edited("no-mac.p12", |bytes| {
                flips.iter().for_each(|(at, flip)| *at.get_mut(bytes) ^= flip);
            });
            let provider = crate::tls::crypto_provider();
            match identity(&key_store(&damaged, PASSWORD, None), &provider) {
                Ok(found) => prop_assert!(!found.unwrap().cert.is_empty()),
                Err(error) => prop_assert!(error.to_string().contains(&damaged), "{error}"),
            }
        }

        #[test]
        fn damage_gives_an_error_that_names_the_file_or_changes_nothing(
            name in r"shared\.jks|shared\.p12|plain-certificates\.p12",
            at: prop::sample::Index,
            flip in prop::option::weighted(0.8, 1..=255_u8),
        ) {
            let (_file, damaged) = edited(&name, |bytes| match (at.index(bytes.len()), flip) {
                (at, Some(flip)) => bytes[at] ^= flip,
                (at, None) => bytes.truncate(at),
            });
            let load = |path: &str| trusted(&trust_store(path, Some(PASSWORD)));
            match load(&damaged) {
                Ok(found) => prop_assert_eq!(found, load(&path(&name)).unwrap()),
                Err(error) => prop_assert!(error.to_string().contains(&damaged), "{error}"),
            }
            // Without a password, no checksum keeps the damage from the parsers.
            if let Err(error) = trusted(&trust_store(&damaged, None)) {
                prop_assert!(error.to_string().contains(&damaged), "{error}");
            }
        }
    }
}
