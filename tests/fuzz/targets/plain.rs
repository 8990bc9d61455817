//! The message of SASL/PLAIN.
#![no_main]

use ottla_core::security::plain::PlainMessage;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    if let Ok(message) = PlainMessage::parse(input) {
        assert!(!message.user.is_empty() && !message.password.expose().is_empty());
        assert!(input.ends_with(&message.encode()));
        assert_eq!(PlainMessage::parse(&message.encode()), Ok(message));
    }
});
