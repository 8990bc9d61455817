//! The client's first message of SASL/OAUTHBEARER.
#![no_main]

use ottla_core::security::oauth::parse_client_first;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    if let Ok(message) = parse_client_first(input) {
        assert!(!message.token.is_empty());
        assert!(message.token.bytes().all(|byte| byte.is_ascii_graphic()));
        assert!(message.extensions.iter().all(|(name, _)| *name != "auth"));
        assert_ne!(message.authorization_id.as_deref(), Some(""));
    }
});
