//! Gives the JVM's trust store to the listeners that verify clients or fetch an issuer's keys, and
//! have no trust store for that.

use super::{Draft, Origin, jaas, protection};
use crate::{
    config::{
        jaas_file::{KEY as JAAS, login_module},
        jvm::SystemProperties,
        jvm_stores::{self, PROPERTY},
    },
    security::Mechanism,
};

pub(super) fn apply(draft: &mut Draft, properties: &SystemProperties) {
    // With a TOML file, the variable may be meant for a Kafka broker on the same machine.
    let Some(option) = properties.get(PROPERTY).filter(|_| !draft.is_toml) else { return };
    let origin = Origin::Variable(option.variable.to_owned());
    let store = jvm_stores::trust_store(properties);
    for listener in draft.listeners() {
        let tls = draft.layers().listener_tls_properties(&listener).unwrap_or_default();
        let verifies = !protection::is_off(tls.get(protection::CLIENT_AUTH).unwrap_or_default());
        if verifies && !jvm_stores::has_trust_store(&tls) {
            for (key, value) in store.iter() {
                let key = format!("listener.name.{}.{key}", listener.name.to_lowercase());
                draft.remove(&key);
                draft.set_from_image(&key, value, &origin);
            }
        }

        let mechanism = Mechanism::OAuthBearer;
        let oauth = draft.layers().listener_properties(&listener.name, Some(mechanism));
        let empty = format!("{} required;", login_module(mechanism));
        // An unprefixed entry may be for PLAIN.
        let entry = oauth.get(JAAS).filter(|text| text.contains("OAuthBearerLoginModule"));
        let key = jaas::key(&listener.name, mechanism.name());
        if listener.protocol.has_sasl()
            && jvm_stores::is_https(&oauth, "sasl.oauthbearer.jwks.endpoint.url")
            && (entry.is_some() || draft.get(&key).is_none())
            && let Some(entry) = jvm_stores::extend_entry(entry.unwrap_or(&empty), &store)
        {
            draft.remove(&key);
            draft.set_from_image(&key, &entry, &origin);
        }
    }
}
