//! Decides whether the listeners have what a security setting with an unknown name requests.
//!
//! The request is read from the words of the name, of the key that it misspells, and of the value.
//! A restriction that cannot be compared with the configuration counts as unmet.

use super::{
    Draft, Origin,
    protection::{CLIENT_AUTH, Unread, is_off},
};
use crate::{
    config::{
        HttpListener, Listener, Scope,
        jaas_file::KEY as JAAS,
        nearest,
        subsystems::authorizer::{CLASS as AUTHORIZER, names_authorizer},
    },
    security::Mechanism,
};

/// Words of restrictions that only their own key, or another product, provides.
const RESTRICTIONS: &str = "algorithm algorithms allowed allowlist audience audit blacklist builder \
                            cipher ciphers ciphersuites claim class crl curves deny denylist \
                            disabled encryption fips flags groups handler issuer jwks ldap logger \
                            mapping max min ocsp policy protocols provider providers rbac reauth \
                            restrict revocation rules schemes scope skew suites validator version \
                            versions whitelist";
/// Words of settings that grant rights, skip a check or add diagnostics.
const RELAXATIONS: &str = "debug everyone insecure skip super unverified";
/// Words of settings whose value selects a protection.
const SELECTORS: &str = "auth authentication mechanism mechanisms mode protocol security type";
const MANDATES: &str = "enforce force need only require required";
const TLS: &str = "mtls ssl tls";
const SASL: &str = "gssapi jaas kerberos oauth oauthbearer sasl scram";

/// Whether no listener is less protected than `unread` requests.
pub(super) fn is_met(draft: &Draft, unread: &Unread, listeners: &[Listener]) -> bool {
    let Unread { origin, key, value, .. } = unread;
    let without = |listener: &str| {
        let listener = listener.trim().to_lowercase();
        let spellings = [listener.replace(['_', '-'], "."), listener];
        spellings.iter().find_map(|name| key.strip_prefix(&format!("listener.name.{name}.")))
    };
    // Ottla's own settings also protect other listeners than those of clients.
    if matches!(origin, Origin::Variable(_)) && !origin.is_kafka_variable()
        || has_word(key, "ottla")
        || without(HttpListener::OPERATOR.name).or(without(HttpListener::REGISTRY.name)).is_some()
    {
        return false;
    }
    let named = listeners.iter().filter_map(|one| Some((without(&one.name)?, one)));
    let controllers = draft.get("controller.listener.names").map_or("CONTROLLER", |it| it.0);
    let (name, listeners) = match named.min_by_key(|(rest, _)| rest.len()) {
        Some((rest, listener)) => (rest, std::slice::from_ref(listener)),
        // A controller listener is not opened.
        None if controllers.split(',').any(|name| without(name).is_some()) => return true,
        // A listener's name may be misspelled too.
        None => (key.as_str(), mentioned(key, listeners)),
    };
    let has_prefix = key.starts_with("listener.name.");
    let intended = intended_key(name);
    Request { draft, listeners, name, intended, value: value.trim(), has_prefix }.is_met()
}

/// The listener whose own name is in `key`, as in `external.ssl.enabled`, or else all of them.
fn mentioned<'a>(key: &str, listeners: &'a [Listener]) -> &'a [Listener] {
    let is_mentioned = |listener: &&Listener| {
        let mut words = listener.name.split(['_', '-']);
        words.clone().all(|word| has_word(key, word))
            && !words.all(|word| has_word(word, "plaintext sasl ssl tls"))
    };
    let longest = listeners.iter().filter(is_mentioned).max_by_key(|one| one.name.len());
    longest.map_or(listeners, std::slice::from_ref)
}

/// The key that `name` is at most two edits away from.
pub(super) fn intended_key(name: &str) -> Option<&'static str> {
    nearest(Scope::Broker, name).filter(|near| strsim::damerau_levenshtein(name, near) <= 2)
}

/// Whether `text` has one of the space-separated `words`, in any case.
pub(super) fn has_word(text: &str, words: &str) -> bool {
    let is_listed = |word: &str| words.split(' ').any(|one| one.eq_ignore_ascii_case(word));
    text.split(|character: char| !character.is_alphanumeric()).any(is_listed)
}

struct Request<'a> {
    draft: &'a Draft,
    /// The client listeners that it may be meant for.
    listeners: &'a [Listener],
    /// Without the prefix of an existing listener.
    name: &'a str,
    intended: Option<&'static str>,
    value: &'a str,
    has_prefix: bool,
}

impl Request<'_> {
    fn is_met(&self) -> bool {
        if is_off(self.value) {
            return !self.names("allow skew");
        }
        if self.names(RELAXATIONS) || self.names("log") && self.names("level") {
            return true;
        }
        if self.requires_certificates() {
            // Without a listener's prefix, the key does not apply to SASL_SSL either.
            let is_exempt = |one: &Listener| {
                !one.protocol.has_tls() || one.protocol.has_sasl() && !self.has_prefix
            };
            return self.any(|one| self.client_auth(one) == "required")
                && self.all(|one| is_exempt(one) || self.client_auth(one) == "required");
        }
        let has_value = |key| self.all(|one| self.setting(one, key).as_deref() == Some(self.value));
        if self.intended.is_some_and(has_value) {
            return true;
        }
        if self.names(RESTRICTIONS) || has_word(self.value, "tlsv1") {
            return false;
        }
        if self.names("acl acls authorization authorizer") {
            return self.is_on()
                && self.draft.get(AUTHORIZER).is_some_and(|it| names_authorizer(it.0));
        }
        if self.is_on() && !self.has_only_known_words() {
            return false;
        }
        self.has_protocols() && self.has_mechanisms() && self.has_trust_store() && self.has_logins()
    }

    /// A switch with any other word may turn on a restriction.
    fn has_only_known_words(&self) -> bool {
        let known = [TLS, SASL, SELECTORS, MANDATES, "cfg enable enabled listener name plain use"];
        self.name.split(['.', '_', '-']).all(|word| {
            known.iter().any(|words| has_word(word, words))
                || self.any(|one| has_word(&one.name, word))
        })
    }

    fn requires_certificates(&self) -> bool {
        let is_about_clients = self.names("auth authentication clientauth verification verify")
            || self.names("cert certificate certs client") && self.is_on();
        let is_named = self.names("mtls mutual") || self.names(TLS) && is_about_clients;
        is_named && !has_word(self.value, "optional requested") || self.selects("mtls")
    }

    fn has_protocols(&self) -> bool {
        let is_switch = self.is_on() || self.has_prefix;
        let requests = |words| is_switch && has_word(self.name, words) || self.selects(words);
        // A list of listeners may be meant to replace any of the present ones.
        let is_for_all = self.names(MANDATES)
            || self.value.contains(':') && (self.selects(TLS) || self.selects(SASL));
        let have = |test: &dyn Fn(&Listener) -> bool| match is_for_all {
            true => self.all(test),
            false => self.any(test),
        };
        let needs_login = self.names("auth authentication") && !self.names(TLS);
        let needs_either = requests("security") || self.names("mechanism mechanisms");
        (!requests(TLS) || have(&|one| one.protocol.has_tls()))
            && (!requests(SASL) || have(&|one| one.protocol.has_sasl()))
            && (!needs_either || have(&|one| one.protocol.has_tls() || one.protocol.has_sasl()))
            && (!needs_login
                || have(&|one| one.protocol.has_sasl() || self.client_auth(one) == "required"))
    }

    /// A mechanism that it switches on must be enabled, and one that it does not list must not be.
    /// A list with PLAIN requests no more than SCRAM gives.
    fn has_mechanisms(&self) -> bool {
        let enabled = Vec::from_iter(self.listeners.iter().flat_map(|one| self.mechanisms(one)));
        let has_family = |words| {
            !self.is_on()
                || !self.names(words)
                || enabled.iter().any(|it| has_word(it.name(), words))
        };
        let listed = parse_mechanisms(self.value);
        let is_listed = |mechanism: &Mechanism| {
            listed.contains(mechanism)
                || matches!(mechanism, Mechanism::Scram(_)) && listed.contains(&Mechanism::Plain)
        };
        ["gssapi kerberos", "oauth oauthbearer", "scram"].into_iter().all(has_family)
            && (listed.is_empty() || enabled.iter().all(is_listed))
    }

    /// A trust store matters to a listener that requests certificates.
    fn has_trust_store(&self) -> bool {
        let keys = ["ssl.truststore.location", "ssl.truststore.certificates"];
        !self.names("ca cafile trust truststore")
            || self.names("pass password type")
            || self.all(|one| {
                is_off(&self.client_auth(one))
                    || !self.is_override()
                        && keys.iter().any(|key| self.setting(one, key).is_some())
            })
    }

    /// A JAAS entry matters to every mechanism except SCRAM.
    fn has_logins(&self) -> bool {
        let has_entry = |one: &Listener, mechanism| {
            let own = self.draft.layers().listener_properties(&one.name, Some(mechanism));
            matches!(mechanism, Mechanism::Scram(_))
                || !self.is_override() && own.get(JAAS).is_some()
        };
        !self.names("jaas")
            || self.names("scram")
            || self.all(|one| self.mechanisms(one).into_iter().all(|it| has_entry(one, it)))
    }

    /// Whether it is meant to replace a configured value, unlike a variable of a script.
    fn is_override(&self) -> bool {
        self.has_prefix || self.intended.is_some()
    }

    fn names(&self, words: &str) -> bool {
        has_word(self.name, words) || self.intended.is_some_and(|key| has_word(key, words))
    }

    fn selects(&self, words: &str) -> bool {
        (self.names(SELECTORS) || self.intended.unwrap_or(self.name).contains("listen"))
            && has_word(self.value, words)
    }

    fn is_on(&self) -> bool {
        let values = ["1", "enable", "enabled", "on", "require", "required", "true", "y", "yes"];
        values.iter().any(|on| self.value.eq_ignore_ascii_case(on))
    }

    fn any(&self, test: impl Fn(&Listener) -> bool) -> bool {
        self.listeners.iter().any(test)
    }

    fn all(&self, test: impl Fn(&Listener) -> bool) -> bool {
        self.listeners.iter().all(test)
    }

    fn setting(&self, listener: &Listener, key: &str) -> Option<String> {
        self.draft.layers().listener_properties(&listener.name, None).get(key).map(str::to_owned)
    }

    fn client_auth(&self, listener: &Listener) -> String {
        let tls = self.draft.layers().listener_tls_properties(listener).unwrap_or_default();
        tls.get(CLIENT_AUTH).unwrap_or_default().to_lowercase()
    }

    fn mechanisms(&self, listener: &Listener) -> Vec<Mechanism> {
        match self.setting(listener, "sasl.enabled.mechanisms") {
            _ if !listener.protocol.has_sasl() => Vec::new(),
            Some(list) => parse_mechanisms(&list),
            None => vec![Mechanism::Gssapi],
        }
    }
}

fn parse_mechanisms(list: &str) -> Vec<Mechanism> {
    list.split(',').filter_map(|name| name.trim().parse().ok()).collect()
}
