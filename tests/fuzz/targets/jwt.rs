//! OAUTHBEARER's tokens: an input is tried as a token, as the claims of one, and as a key set.
//!
//! The broker's files are included by path, because its crate would add RocksDB to this build.
#![no_main]
#![allow(dead_code)]

use std::sync::LazyLock;

use ottla_core::security;

#[path = "../../../src/broker/access/auth/oauth/keys.rs"]
mod keys;
#[path = "../../../src/broker/access/auth/oauth/provider.rs"]
mod provider;
#[path = "../../../src/broker/access/auth/oauth/token.rs"]
mod token;

use keys::KeySet;
use token::{Identity, Policy, Token, TokenError};

/// A time at which `SIGNED` is valid.
const NOW_MS: i64 = 1_500_000;
const SIGNED: &str = include_str!("../seeds/jwt/rs256");
static KEYS: LazyLock<KeySet> =
    LazyLock::new(|| KeySet::parse(include_bytes!("../seeds/jwt/keys")).expect("a key set"));

fn validate(text: &str, keys: &KeySet, policy: &Policy) -> Result<Identity, TokenError> {
    policy.check(&Token::parse(text, policy)?.signed_claims(keys)?, NOW_MS)
}

libfuzzer_sys::fuzz_target!(
    init: assert!(validate(SIGNED, &KEYS, &Policy::new(None, Vec::new())).is_ok()),
    |input: &[u8]| {
        let policy = Policy::new(Some("issuer".to_owned()), vec!["kafka".to_owned()]);
        if let Ok(identity) = validate(&String::from_utf8_lossy(input), &KEYS, &policy) {
            // The keys have signed no other claims.
            assert_eq!(identity.principal, security::Principal::user("alice"));
            assert_eq!(identity.expires_at_ms, 2_000_000);
        }
        if let Ok(claims) = serde_json::from_slice(input)
            && let Ok(identity) = policy.check(&claims, NOW_MS)
        {
            assert!(identity.expires_at_ms > NOW_MS);
        }
        if let Ok(keys) = KeySet::parse(input) {
            let _ = validate(SIGNED, &keys, &policy);
        }
    }
);
