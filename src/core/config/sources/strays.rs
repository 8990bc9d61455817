//! Security variables in a Bitnami setup that the image does not read.
//!
//! The image reads a `KAFKA_X` only from a fixed list, so others are often left over from another
//! image. Ottla would apply them, so one that may admit more clients stops the start.

use super::{
    Draft, Origin, Reason, bitnami,
    protection::{self, CLIENT_AUTH},
    variables::{BITNAMI, KAFKA, Variables},
};
use crate::config::keys::unprefixed;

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

pub(super) fn check(draft: &mut Draft, variables: &Variables) {
    for (key, origin) in draft.origins.clone() {
        let Origin::Variable(name) = &origin else { continue };
        let Some(rest) = name.strip_prefix(KAFKA) else { continue };
        // Two spellings that differ have been rejected.
        let is_read = origin.is_bitnami()
            || variables.contains_key(&format!("{BITNAMI}{rest}"))
            || ALIASED.contains(&key.as_str())
            || draft.from_image.contains(&key)
            || unprefixed(&key).starts_with("ottla.");
        if is_read || !protection::is_security_key(&key) {
            continue;
        }
        if is_harmless(draft, variables, &key) {
            draft.warn(&origin, "applies, although Bitnami's image does not read it");
        } else {
            draft.reject(&origin, &key, Reason::Stray);
        }
    }
}

/// Whether the node admits no client with this setting that it would reject without it.
fn is_harmless(draft: &Draft, variables: &Variables, key: &str) -> bool {
    let (value, listeners) = (draft.settings[key].as_str(), draft.listeners());
    let own_client_auth = |key: &str| {
        let sets_key = |name: &str| bitnami::client_auth_key(name).is_some_and(|own| own == key);
        variables.iter().find(|(name, _)| sets_key(name)).map(|(_, value)| value.trim())
    };
    match unprefixed(key) {
        name if NEUTRAL.iter().any(|prefix| name.starts_with(prefix)) => true,
        name if name.starts_with("ssl.") && !listeners.iter().any(|it| it.protocol.has_tls()) => {
            true
        }
        name if name.starts_with("sasl.") && !listeners.iter().any(|it| it.protocol.has_sasl()) => {
            true
        }
        CLIENT_AUTH => value == "required" || own_client_auth(key) == Some(value),
        "allow.everyone.if.no.acl.found" => protection::is_off(value),
        "authorizer.class.name" => !value.is_empty(),
        // With SCRAM, the inter-broker user gets a credential.
        "sasl.mechanism.inter.broker.protocol" => !value.to_uppercase().contains("SCRAM"),
        _ => false,
    }
}
