//! Keeps an empty value from lifting a restriction.
//!
//! Compose, Helm and a shell give an empty value for an unset variable, so it is no decision. For
//! the keys below it counts as unset, and stops the start if it would replace another value.
//!
//! Differs from Kafka, in which the empty value applies.

use super::{Draft, Entry, Reason};
use crate::config::keys::unprefixed;

/// The keys without which a node admits or trusts more. The other security keys reject an empty
/// value, or admit fewer clients with it.
pub(super) const RESTRICTIONS: [&str; 19] = [
    "alter.config.policy.class.name",
    "authorizer.class.name",
    "create.topic.policy.class.name",
    "ottla.console.connect.ca.file",
    "ottla.console.oidc.ca.file",
    "ottla.console.registry.ca.file",
    "ottla.console.sql.ca.file",
    "ottla.sasl.oauthbearer.allowed.algorithms",
    "ottla.sasl.oauthbearer.groups.claim",
    "principal.builder.class",
    "sasl.jaas.config",
    "sasl.oauthbearer.expected.audience",
    "sasl.oauthbearer.expected.issuer",
    "sasl.oauthbearer.jwt.validator.class",
    "sasl.oauthbearer.sub.claim.name",
    "sasl.server.callback.handler.class",
    "security.providers",
    "ssl.cipher.suites",
    "ssl.enabled.protocols",
];

/// Like [`RESTRICTIONS`], but in Kafka an empty value rejects every client, so it is not dropped.
const RULES: [&str; 2] = ["sasl.kerberos.principal.to.local.rules", "ssl.principal.mapping.rules"];

/// Must follow the resolution of references, which can give an empty value too.
pub(super) fn check(draft: &mut Draft) {
    for (slot, entry) in draft.entries.clone() {
        let name = unprefixed(&entry.key);
        let is_restriction = RESTRICTIONS.contains(&name);
        if !entry.is_empty() || !is_restriction && !RULES.contains(&name) {
            continue;
        }
        let is_hidden = |(other_slot, other): &(&String, &Entry)| {
            let prefix = other_slot.strip_suffix(name);
            !other.is_empty() && prefix.is_some_and(|prefix| slot.starts_with(prefix))
        };
        let hidden = || draft.entries.iter().find(is_hidden).map(|(_, other)| other.origin.clone());
        if let Some(replaced) = entry.replaces.clone().or_else(hidden) {
            draft.reject(&entry.origin, &entry.key, Reason::EmptyReplaces(replaced));
        }
        if is_restriction {
            draft.entries.remove(&slot);
        }
    }
}
