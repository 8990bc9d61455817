//! Security variables in a Bitnami setup that the image does not read.
//!
//! The image reads a `KAFKA_X` only from a fixed list, so others are often left over from another
//! image. A harmless one applies, and one that only admits more clients is ignored. Any other may
//! restrict clients as well as admit them, so it stops the start.

use super::{
    Draft, Origin, Reason, bitnami,
    protection::{self, CLIENT_AUTH},
    variables::{BITNAMI, KAFKA, Variables},
};
use crate::config::{keys::unprefixed, names_authorizer};

/// The security keys that the image also reads from `KAFKA_X`.
const ALIASED: [&str; 4] = [
    "advertised.listeners",
    "listener.security.protocol.map",
    "listeners",
    "ssl.endpoint.identification.algorithm",
];

/// Keys, or prefixes of keys, that do not decide which clients a node admits.
const NEUTRAL: [&str; 9] = [
    "sasl.kerberos.service.name",
    "sasl.mechanism.controller.protocol",
    "security.inter.broker.protocol",
    "ssl.key.password",
    "ssl.keystore.",
    "ssl.protocol",
    "ssl.secure.random.implementation",
    "ssl.truststore.password",
    "ssl.truststore.type",
];

/// Keys whose values, unless they are harmless, only admit more clients.
const PERMISSIONS: [&str; 3] = ["allow.everyone.if.no.acl.found", CLIENT_AUTH, "super.users"];

pub(super) fn check(draft: &mut Draft, variables: &Variables) {
    for (key, origin) in draft.origins.clone() {
        let Origin::Variable(name) = &origin else { continue };
        let Some(rest) = name.strip_prefix(KAFKA) else { continue };
        // Two spellings that differ have been rejected.
        let is_read = origin.is_bitnami()
            || variables.contains_key(&format!("{BITNAMI}{rest}"))
            || ALIASED.contains(&key.as_str())
            || unprefixed(&key).starts_with("ottla.");
        let is_replaced = own_client_auth(variables, &key) == Some("required");
        if is_read || is_replaced || !protection::is_security_key(&key) {
            continue;
        }
        if is_harmless(draft, variables, &key) {
            draft.warn(&origin, "applies, although Bitnami's image does not read it");
        } else if PERMISSIONS.contains(&unprefixed(&key)) && !draft.is_properties {
            // With a file, the variable may have replaced a stricter value.
            draft.remove(&key);
            let text = format!("ignored, as in Bitnami's image; to apply it, set {BITNAMI}{rest}");
            draft.warn(&origin, text);
        } else {
            draft.reject(&origin, &key, Reason::Stray);
        }
    }
}

/// Whether the node admits no client with this setting that it would reject without it.
fn is_harmless(draft: &Draft, variables: &Variables, key: &str) -> bool {
    let (value, listeners) = (draft.settings[key].as_str(), draft.listeners());
    match unprefixed(key) {
        name if NEUTRAL.iter().any(|prefix| name.starts_with(prefix)) => true,
        name if name.starts_with("ssl.") && !listeners.iter().any(|it| it.protocol.has_tls()) => {
            true
        }
        name if name.starts_with("sasl.") && !listeners.iter().any(|it| it.protocol.has_sasl()) => {
            true
        }
        CLIENT_AUTH => value == "required" || own_client_auth(variables, key) == Some(value),
        "allow.everyone.if.no.acl.found" => protection::is_off(value),
        "authorizer.class.name" => names_authorizer(value),
        // With SCRAM, the inter-broker user gets a credential.
        "sasl.mechanism.inter.broker.protocol" => !value.to_uppercase().contains("SCRAM"),
        _ => false,
    }
}

/// The value that one of the image's `KAFKA_TLS_*` variables gives to `key`.
fn own_client_auth<'a>(variables: &'a Variables, key: &str) -> Option<&'a str> {
    let sets_key = |name: &str| bitnami::client_auth_key(name).is_some_and(|own| own == key);
    variables.iter().find(|(name, _)| sets_key(name)).map(|(_, value)| value.trim())
}
