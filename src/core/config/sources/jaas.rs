//! Converts the node's JAAS file into `sasl.jaas.config` values for its SASL listeners.
//!
//! As in Kafka, a mechanism uses its own `sasl.jaas.config`, then the section
//! `LISTENER.KafkaServer`, then the section `KafkaServer`.

use std::collections::BTreeSet;

use super::{Draft, Origin, SettingError};
use crate::{
    config::{
        jaas_file::{JaasFile, KEY, Module, PLAIN_MODULE, PROPERTY, login_module},
        jvm::SystemProperties,
        keys::unprefixed,
    },
    security::{Mechanism, Properties, jaas::format_entry},
};

const SECTION: &str = "KafkaServer";

pub(super) fn apply(draft: &mut Draft, properties: &SystemProperties) {
    let Some(location) = properties.get(PROPERTY) else { return };
    let origin = Origin::Variable(location.variable.to_owned());
    if draft.is_toml {
        // The variable may be meant for a Kafka broker on the same machine.
        let text = "its JAAS file is not read with a TOML file, so its users cannot log in; set";
        return draft.warn(&origin, format!("{text} listener.name.LISTENER.MECHANISM.{KEY}"));
    }
    let listeners = draft.listeners().into_iter().filter(|one| one.protocol.has_sasl());
    let listeners: Vec<_> = listeners.map(|one| one.name.to_lowercase()).collect();
    let dependent: BTreeSet<_> =
        listeners.iter().map(String::as_str).filter(|name| needs_file(draft, name)).collect();
    let report = |draft: &mut Draft, error, is_needed| match is_needed {
        true => draft.errors.push(SettingError::new(&origin, None, error)),
        false => draft.warn(&origin, format!("{error} (no listener needs it)")),
    };
    let file = match JaasFile::read(&location.value, properties) {
        Ok(file) => file,
        Err(error) => return report(draft, error, !dependent.is_empty()),
    };
    let path = file.path.display();

    // A section may be for a listener that a dynamic config adds.
    let mut names: BTreeSet<_> = listeners.iter().map(String::as_str).collect();
    for name in file.sections.names().filter_map(|name| name.strip_suffix(".KafkaServer")) {
        if name != name.to_lowercase() {
            let text = "is ignored, as in Kafka; write the listener's name in lower case";
            draft.warn(&origin, format!("section {name}.{SECTION} of {path} {text}"));
        } else if !name.contains('.') && file.sections.get(&format!("{name}.{SECTION}")).is_some() {
            names.insert(name);
        }
    }
    for name in names {
        let own = format!("{name}.{SECTION}");
        let section = if file.sections.get(&own).is_some() { &own } else { SECTION };
        match file.modules(section) {
            Ok(modules) if !modules.is_empty() => apply_section(draft, name, &modules, &origin),
            Ok(_) if dependent.contains(name) => {
                draft.warn(&origin, format!("{path} has no section {own} or {SECTION}"));
            }
            Ok(_) => {}
            Err(error) => report(draft, error, dependent.contains(name)),
        }
    }
    // Other dynamic listeners read their PLAIN users from the unprefixed key.
    match file.modules(SECTION) {
        Ok(modules) if !modules.is_empty() => {
            draft.set_from_image(KEY, &plain_entry(&modules), &origin);
        }
        Err(error) if listeners.is_empty() => report(draft, error, false),
        _ => {}
    }
}

/// Warns about logins that are configured although no listener requests one.
pub(super) fn report_unused(draft: &mut Draft) {
    let unused = draft.origins.iter().filter(|(key, origin)| {
        (draft.is_from_kafka(origin) || draft.from_image.contains(*key)) && is_unused(draft, key)
    });
    let unused: Vec<_> = unused.map(|(key, origin)| format!("{key} ({origin})")).collect();
    if !unused.is_empty() {
        draft.warnings.push(format!(
            "no client listener uses SASL, so clients connect without a SASL login despite {}; \
             to require one, change listeners or listener.security.protocol.map",
            unused.join(", ")
        ));
    }
}

/// Whether `key` configures logins and no listener uses SASL.
fn is_unused(draft: &Draft, key: &str) -> bool {
    [KEY, "sasl.enabled.mechanisms"].contains(&unprefixed(key)) && {
        let listeners = draft.listeners();
        !listeners.is_empty() && !listeners.iter().any(|one| one.protocol.has_sasl())
    }
}

/// The key of one mechanism of a listener.
pub(super) fn key(listener: &str, mechanism: &str) -> String {
    format!("listener.name.{listener}.{mechanism}.{KEY}").to_lowercase()
}

/// Whether one of the listener's mechanisms has no setting of its own.
fn needs_file(draft: &Draft, listener: &str) -> bool {
    let properties = draft.layers().listener_properties(listener, None);
    let mechanisms = properties.get("sasl.enabled.mechanisms").unwrap_or("GSSAPI");
    !mechanisms.split(',').map(str::trim).all(|mechanism| {
        draft.get(&key(listener, mechanism)).is_some()
            || draft.has_scram_entries && matches!(mechanism.parse(), Ok(Mechanism::Scram(_)))
    })
}

fn apply_section(draft: &mut Draft, listener: &str, modules: &[Module], origin: &Origin) {
    let mut is_used = draft.set_from_image(&key(listener, "plain"), &plain_entry(modules), origin);
    // SCRAM has no options.
    for mechanism in [Mechanism::OAuthBearer, Mechanism::Gssapi] {
        if let Some(module) = modules.iter().find(|it| it.class == login_module(mechanism)) {
            let entry = format_entry(module.class, module.options.iter());
            is_used |= draft.set_from_image(&key(listener, mechanism.name()), &entry, origin);
        }
    }
    if is_used && draft.get(KEY).or(draft.get(&format!("listener.name.{listener}.{KEY}"))).is_some()
    {
        let text = format!(
            "for listener {}, the JAAS file takes precedence over {KEY} without a mechanism's \
             prefix, as in Kafka",
            listener.to_uppercase()
        );
        draft.warn(origin, text);
    }
}

/// The users of all PLAIN modules. The first module that lists a user sets the password.
fn plain_entry(modules: &[Module]) -> String {
    let modules = modules.iter().rev().filter(|module| module.class == PLAIN_MODULE);
    users_entry(PLAIN_MODULE, modules.flat_map(|module| module.options.iter()))
}

/// A PLAIN entry that admits only the users among `options`.
pub(super) fn users_entry<'a>(
    module: &str,
    options: impl Iterator<Item = (&'a str, &'a str)>,
) -> String {
    let mut users: Properties = options.filter(|(name, _)| name.starts_with("user_")).collect();
    if users.iter().next().is_none() {
        // Kafka rejects every login, but Ottla would fall back to the SCRAM users. This placeholder
        // prevents that, and its empty password never matches.
        users.insert("user_", "");
    }
    format_entry(module, users.iter())
}
