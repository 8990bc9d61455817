//! Settings that mean one thing in Kafka and another in Ottla.
//!
//! A setting from Kafka's sources gets Kafka's meaning or stops the start. One from a TOML file or
//! an `OTTLA_*` variable keeps Ottla's meaning.

use super::{Draft, Origin, Reason, protection};
use crate::{
    config::{
        HttpListener, Listener, SecurityProtocol,
        jaas_file::KEY as JAAS,
        keys::{listener_of, unprefixed},
        subsystems::tls::MAPPING_RULES,
    },
    security::jaas::JaasEntry,
};

pub(super) fn apply(draft: &mut Draft) {
    for (key, origin) in draft.origins.clone() {
        if draft.is_from_kafka(&origin) {
            check_prefix(draft, &key, &origin);
        }
        match unprefixed(&key) {
            JAAS if draft.is_from_kafka(&origin) => close_plain(draft, &key, &origin),
            MAPPING_RULES if draft.settings[&key].trim().is_empty() => {
                check_no_rules(draft, &key, &origin);
            }
            _ => {}
        }
    }
}

/// Kafka looks for the names of a listener and a mechanism only in lower case.
fn check_prefix(draft: &mut Draft, key: &str, origin: &Origin) {
    let Some(listener) = listener_of(key) else { return };
    let own_listeners = [HttpListener::OPERATOR.name, HttpListener::REGISTRY.name];
    let is_own = unprefixed(key).starts_with("ottla.")
        || own_listeners.iter().any(|own| own.eq_ignore_ascii_case(listener));
    let lower = key.to_lowercase();
    if is_own || key == lower {
        return;
    }
    if protection::is_security_key(key) {
        // To ignore it as Kafka does could drop a protection that release 0.2.0 gave.
        draft.reject(origin, key, Reason::UpperCasePrefix(lower));
    } else {
        draft.warn(origin, format!("{key} applies, but Kafka would ignore it; write {lower}"));
    }
}

/// Keeps an entry without users from admitting the SCRAM users.
fn close_plain(draft: &mut Draft, key: &str, origin: &Origin) {
    // The listener reports a malformed entry.
    let Ok(entry) = JaasEntry::parse(&draft.settings[key]) else { return };
    if entry.login_module().ends_with("PlainLoginModule")
        && !entry.options().any(|(name, _)| name.starts_with("user_"))
    {
        let closed = super::jaas::users_entry(entry.login_module(), std::iter::empty());
        draft.settings.insert(key.to_owned(), closed);
        let text = "has no user_NAME option, so PLAIN rejects every login, as in Kafka. To \
                    admit the SCRAM users, remove the setting";
        draft.warn(origin, format!("{key} {text}"));
    }
}

/// Without rules, Kafka rejects every certificate.
fn check_no_rules(draft: &mut Draft, key: &str, origin: &Origin) {
    let uses_key = |listener: &Listener| {
        let tls = draft.layers().listener_tls_properties(listener).unwrap_or_default();
        listener.protocol == SecurityProtocol::Ssl
            && listener.uses_tls_key(key)
            && tls.get(MAPPING_RULES).is_none()
            && !protection::is_off(tls.get(protection::CLIENT_AUTH).unwrap_or_default())
    };
    if draft.is_from_kafka(origin) && draft.listeners().iter().any(uses_key) {
        draft.reject(origin, key, Reason::NoRules);
    } else {
        let text = "is empty and read as DEFAULT, but Kafka would reject every certificate";
        draft.warn(origin, format!("{key} {text}; set it to DEFAULT"));
    }
}
