//! Concatenated certificates in DER: a peer's chain, and then the trusted CA. The remaining bytes
//! are the peer's signature of a handshake.
#![no_main]

#[path = "../../../src/core/tls/pkix/mod.rs"]
mod pkix;

use std::time::Duration;

use ottla_core::tls::distinguished_name;
use pkix::{
    ALGORITHMS, Certificate, Peer, PublicKey, Role, TrustStore, certificate_problem, dotted,
};
use rustls::{
    DigitallySignedStruct,
    internal::msgs::codec::Codec as _,
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use x509_parser::asn1_rs::{Any, FromDer as _};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let (mut rest, mut all) = (input, Vec::new());
    while let Ok((after, _)) = Any::from_der(rest) {
        all.push(CertificateDer::from(&rest[..rest.len() - after.len()]));
        rest = after;
    }
    let [leaf, others @ .., _] = &all[..] else { return };
    let Some(store) = TrustStore::new(&all[all.len() - 1..]) else { return };
    let parsed: Vec<_> = all.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
    let (root, path) = parsed.split_last().expect("the trusted CA is well-formed");
    std::hint::black_box((store.issuers(), root.has_private_form()));
    let host = ServerName::try_from("app.team.test").expect("the name is valid");
    let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
    for role in [Role::Client, Role::Server(Some(&host))] {
        let peer = Peer { role, now };
        let verified = store.verify(leaf, others, peer);
        assert!(verified.is_err() || distinguished_name(leaf).is_some());
        // A mutation breaks a signature, so the remaining rules also run without that check.
        let checked = peer.check_path(&Vec::from_iter(path), root);
        for error in [verified, checked].into_iter().filter_map(Result::err) {
            assert!(!certificate_problem(&error).contains(char::is_control));
        }
    }
    assert!(dotted(rest).is_ascii());
    let (Ok(key), Ok(length)) = (PublicKey::of(leaf), u16::try_from(rest.len())) else { return };
    for scheme in ALGORITHMS.supported_schemes() {
        let encoded = [&u16::from(scheme).to_be_bytes()[..], &length.to_be_bytes(), rest].concat();
        let signed = DigitallySignedStruct::read_bytes(&encoded).expect("the encoding is valid");
        // TLS 1.3 allows a subset of the algorithms of TLS 1.2.
        assert!(key.verify_tls13(b"", &signed).is_err() || key.verify_tls12(b"", &signed).is_ok());
    }
});
