//! Security settings that this release cannot enforce.
//!
//! Security fails closed: a node does not start with such a setting, and a dynamic change to one is
//! rejected.

use super::rules::Violation;
use crate::config::{
    definition::Scope,
    keys::{definition, unprefixed},
    subsystems::{
        audit_log, authentication,
        authorizer::{self, STANDARD_AUTHORIZER, names_authorizer},
    },
};

/// The keys that request a protection unless they are empty or have their default value, each with
/// the consequence of ignoring it.
const KEYS: [(&str, &str); 4] = [
    ("alter.config.policy.class.name", "Ottla cannot load Java classes, so no policy would apply"),
    ("create.topic.policy.class.name", "Ottla cannot load Java classes, so no policy would apply"),
    (
        "principal.builder.class",
        "Ottla cannot load Java classes, so ACLs would see other principals",
    ),
    ("security.providers", "Ottla cannot load Java classes, so their checks would not apply"),
];

/// What to do after removing a key that cannot be enforced.
pub(in crate::config) fn remedy(name: &str) -> &'static str {
    match unprefixed(name) {
        "principal.builder.class" => {
            "derive the names with ssl.principal.mapping.rules or \
             sasl.kerberos.principal.to.local.rules, or change the ACLs and super.users to the \
             default names"
        }
        _ => "run Ottla only on a trusted network",
    }
}

/// Rejects a broker setting that requests a protection which is not implemented. `name` may have a
/// listener prefix.
pub(in crate::config) fn check_setting(name: &str, text: &str) -> Result<(), Violation> {
    let Some(key) = definition(Scope::Broker, name) else { return Ok(()) };
    match key.name {
        audit_log::EXCLUDED_PRINCIPALS => audit_log::check_excluded_principals(text)
            .map_err(|error| Violation::AuditExclusion(error.to_string()))?,
        authentication::SCRAM_USERS if authentication::parse_users(text).is_none() => {
            return Err(Violation::ScramUsers);
        }
        authorizer::CLASS if names_authorizer(text) && text.trim() != STANDARD_AUTHORIZER => {
            return Err(Violation::UnknownAuthorizer);
        }
        authorizer::SUPER_USERS => authorizer::check_super_users(text)
            .map_err(|error| Violation::SuperUser(error.to_string()))?,
        _ => {}
    }
    let is_off = text.trim().is_empty() || Some(text.trim()) == key.default;
    match KEYS.iter().find(|(listed, _)| *listed == key.name) {
        Some((_, consequence)) if !is_off => {
            Err(Violation::Unenforced { key: name.to_owned(), consequence })
        }
        _ => Ok(()),
    }
}
