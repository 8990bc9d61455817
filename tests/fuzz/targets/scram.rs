//! The four messages of SCRAM, which also carries delegation tokens.
//!
//! An input is a first message and a final message, separated by a newline. In the final message,
//! `$` stands for the server's random nonce, so that inputs get as far as the proof.
#![no_main]

use ottla_core::security::{
    Secret,
    scram::{ClientExchange, ClientFirst, ScramCredential, ScramHash, ServerExchange},
};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let mut messages = input.splitn(2, |byte| *byte == b'\n');
    let (first, last) = (messages.next().unwrap_or_default(), messages.next().unwrap_or_default());

    let (mut client, _) = ClientExchange::start(ScramHash::Sha256, "user", Secret::new("x"), false);
    assert!(client.prove(first).is_err(), "the input cannot have the client's nonce");
    assert!(client.finish(last).is_err(), "the server has proved nothing");

    let Ok(first) = ClientFirst::parse(first) else { return };
    assert!(!first.user.is_empty());
    for hash in ScramHash::ALL {
        let credential = ScramCredential::from_salted_password(hash, b"unknown", b"salt", 4096);
        let (server, challenge) = ServerExchange::start(hash, first.clone(), credential);
        let nonce = challenge.split(|byte| *byte == b',').next().unwrap_or_default();
        let parts: Vec<_> = last.splitn(2, |byte| *byte == b'$').collect();
        let last = parts.join(&nonce["r=".len()..]);
        assert!(server.finish(&last).is_err(), "a login without the password");
    }
});
