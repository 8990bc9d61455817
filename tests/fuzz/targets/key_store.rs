//! A PEM, PKCS#12 or JKS file, as a key store and as a trust store.
#![no_main]

use ottla_core::{security::Properties, tls::inline_stores};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let file = tempfile::NamedTempFile::new().expect("a temporary file can be created");
    std::fs::write(&file, input).expect("the file can be written");
    let path = file.path().to_str().expect("the path is UTF-8");
    // Without the store's password, no checksum keeps a mutation from the parsers.
    for settings in [
        [("ssl.keystore.location", path), ("ssl.keystore.password", "changeit")],
        [("ssl.keystore.location", path), ("ssl.key.password", "changeit")],
        [("ssl.truststore.location", path), ("ssl.key.password", "changeit")],
    ] {
        if let Err(error) = inline_stores(&Properties::from_iter(settings)) {
            assert!(error.to_string().contains(path), "{error}");
        }
    }
});
