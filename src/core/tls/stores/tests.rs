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
    [(KEY_STORE, path), (KEY_STORE_PASSWORD, password)].into_iter().chain(key_password).collect()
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
        for found in [trusted(&settings), inline_stores(&settings).and_then(|it| trusted(&it))] {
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
    let text = [include_str!("../fixtures/server-pbes2.key"), include_str!("../fixtures/ca.crt")];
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
    let (_file, path) = edited("shared.p12", |it| it.extend(include_bytes!("../fixtures/ca.crt")));
    let found = trusted(&trust_store(&path, Some(PASSWORD))).unwrap().unwrap();
    assert_eq!(subjects::<Vec<_>>(&found), ["CN=clients", "CN=server"]);
}

#[test]
fn entries_iterations_and_nesting_are_limited() {
    let costly = |bytes: &mut Vec<u8>| {
        // The file ends with the iteration count of its MAC.
        let [_, _, mac] = ber::Element::parse(bytes).unwrap().fields().unwrap();
        let (body, mac) = bytes[4..bytes.len() - 3].split_at(bytes.len() - 4 - mac.encoded.len());
        let (open, count) = (&[0x30, 0x80][..], &[2, 4, 0x7f, 0, 0, 0]);
        *bytes = [open, body, open, &mac[2..], count, &[0; 4]].concat();
    };
    for ((_file, path), expected) in [
        (edited("shared.jks", |bytes| bytes[8] = 1), "more than 10000 entries"),
        (edited("shared.p12", costly), "more than 10000000 iterations"),
        (edited("shared.p12", |bytes| *bytes = [0x30, 0x80].repeat(1 << 20)), "ASN.1 structure"),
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
