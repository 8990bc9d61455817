//! The settings that the entry script of Bitnami's image derives from its own variables and from
//! mounted files. They are defaults, so a `KAFKA_CFG_*` variable overrides them.
//!
//! Differs from the image: no user gets its published default password.

use std::path::{Path, PathBuf};

use super::{
    Draft, Origin, Reason, SettingError, jaas, kraft, protection, secrets, strays,
    variables::{BITNAMI, Variables},
};
use crate::{
    config::{
        Listener,
        jaas_file::{PLAIN_MODULE, PROPERTY},
        jvm::{SystemProperties, SystemProperty},
        properties,
        subsystems::{authentication::SCRAM_USERS, sasl::MECHANISMS},
    },
    security::{jaas::format_entry, scram::ScramHash},
};

const ALLOW_PLAINTEXT: &str = "ALLOW_PLAINTEXT_LISTENER";
const CLIENT_AUTH: &str = "KAFKA_TLS_CLIENT_AUTH";
const MOUNTED: &str = "KAFKA_MOUNTED_CONF_DIR";
const PASSWORDS: &str = "KAFKA_CLIENT_PASSWORDS";
const PEER_PASSWORD: &str = "KAFKA_INTER_BROKER_PASSWORD";
const PEER_USER: &str = "KAFKA_INTER_BROKER_USER";
const STORE_PASSWORD: &str = "KAFKA_CERTIFICATE_PASSWORD";
const STORE_TYPE: &str = "KAFKA_TLS_TYPE";
const TRUST_STORE: &str = "KAFKA_TLS_TRUSTSTORE_FILE";
const USERS: &str = "KAFKA_CLIENT_USERS";

const OWN: [&str; 9] = [
    CLIENT_AUTH,
    MOUNTED,
    PASSWORDS,
    PEER_PASSWORD,
    PEER_USER,
    STORE_PASSWORD,
    STORE_TYPE,
    TRUST_STORE,
    USERS,
];

/// The other variables that some version of the image reads from `NAME_FILE`, and that can affect
/// security.
const FROM_FILES: [&str; 7] = [
    "JAVA_TOOL_OPTIONS",
    "KAFKA_CFG_ADVERTISED_LISTENERS",
    "KAFKA_CFG_LISTENERS",
    "KAFKA_CFG_SASL_ENABLED_MECHANISMS",
    "KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL",
    "KAFKA_HEAP_OPTS",
    "KAFKA_OPTS",
];

/// Old names of variables, each with its current name. In the image, the old name wins.
const ALIASES: [(&str, &str); 5] = [
    ("KAFKA_BROKER_PASSWORD", PASSWORDS),
    ("KAFKA_BROKER_USER", USERS),
    ("KAFKA_LOGS_DIRS", "KAFKA_CFG_LOG_DIRS"),
    ("KAFKA_MAX_MESSAGE_BYTES", "KAFKA_CFG_MESSAGE_MAX_BYTES"),
    ("KAFKA_SEGMENT_BYTES", "KAFKA_CFG_LOG_SEGMENT_BYTES"),
];

const DEFAULT: Origin = Origin::Derived("the defaults of Bitnami's image");

/// Whether this module reads the variable.
pub(super) fn is_own(name: &str) -> bool {
    OWN.contains(&name) || client_auth_key(name).is_some()
}

/// The key of `KAFKA_TLS_CLIENT_AUTH` or `KAFKA_TLS_LISTENER_CLIENT_AUTH`.
pub(super) fn client_auth_key(name: &str) -> Option<String> {
    if name == CLIENT_AUTH {
        return Some(protection::CLIENT_AUTH.to_owned());
    }
    let listener = name.strip_prefix("KAFKA_TLS_")?.strip_suffix("_CLIENT_AUTH")?.to_lowercase();
    Some(format!("listener.name.{listener}.{}", protection::CLIENT_AUTH))
}

/// Replaces each `NAME_FILE` that the image supports with `NAME`.
pub(super) fn read_files(draft: &mut Draft, variables: &mut Variables) {
    for name in OWN.into_iter().chain(FROM_FILES) {
        let variable = format!("{name}_FILE");
        let Some(path) = variables.remove(&variable).filter(|it| !it.is_empty()) else { continue };
        match secrets::read(Path::new(&path)) {
            Ok(text) => drop(variables.insert(name.to_owned(), text)),
            Err(reason) => reject(draft, &variable, reason),
        }
    }
}

/// Replaces each of [`ALIASES`] with its current name. Outside of a Bitnami setup, these names can
/// mean anything.
pub(super) fn rename_aliases(draft: &mut Draft, variables: &mut Variables) {
    if !is_in_use(variables) {
        return;
    }
    for (old, name) in ALIASES {
        let Some(value) = variables.remove(old) else { continue };
        let verb = match variables.insert(name.to_owned(), value) {
            Some(_) => "replaces",
            None => "is read as",
        };
        draft.warn(&origin(old), format!("{verb} {name}, as in Bitnami's image"));
    }
}

fn is_in_use(variables: &Variables) -> bool {
    variables.keys().any(|name| name.starts_with(BITNAMI) || is_own(name))
}

/// Adds the image's settings, if any variable is in its style. `file` is the node's file.
pub(super) fn apply(
    draft: &mut Draft,
    variables: &Variables,
    file: Option<&Path>,
    jvm: &mut SystemProperties,
) {
    if !is_in_use(variables) {
        return;
    }
    let image = Image { variables, listeners: draft.listeners() };
    if let Some(mounted) = image.find("server.properties") {
        protection::check_mounted_file(draft, Path::new(&mounted), file);
    }
    strays::check(draft, variables);
    image.client_auth(draft);
    if image.listeners.iter().any(|one| one.protocol.has_tls()) {
        draft.set_from_image(protection::CLIENT_AUTH, "required", &DEFAULT);
        image.stores(draft);
    } else {
        image.report_unused(draft, &[STORE_PASSWORD, STORE_TYPE, TRUST_STORE], "TLS");
    }
    let jaas_file = image.find("kafka_jaas.conf");
    if let Some(value) = jaas_file.clone() {
        jvm.insert(PROPERTY.to_owned(), SystemProperty { value, variable: MOUNTED });
    }
    let is_open =
        !image.listeners.is_empty() && !image.listeners.iter().any(|one| one.protocol.has_tls());
    if image.listeners.iter().any(|one| one.protocol.has_sasl()) {
        draft.set_from_image(MECHANISMS, "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512", &DEFAULT);
        image.users(draft, jaas_file.is_some());
        draft.has_scram_entries = jaas_file.is_none();
    } else if is_open && image.get(USERS).is_some() {
        reject(draft, USERS, Reason::NoListenerWith("SASL"));
    } else if is_open && image.get(ALLOW_PLAINTEXT).is_some_and(protection::is_off) {
        reject(draft, ALLOW_PLAINTEXT, Reason::NoListenerWith("TLS or SASL"));
    } else {
        image.report_unused(draft, &[USERS, PASSWORDS, PEER_USER, PEER_PASSWORD], "SASL");
    }
    // The image formats a controller that names no others as the only voter.
    let names_peers =
        |name: &String| name.contains("_INITIAL_CONTROLLERS") || name.contains("_QUORUM_");
    draft.is_standalone =
        !variables.keys().any(names_peers) && kraft::is_isolated_controller(draft);
}

struct Image<'a> {
    variables: &'a Variables,
    listeners: Vec<Listener>,
}

impl Image<'_> {
    /// An empty variable counts as unset.
    fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(|text| text.trim()).filter(|text| !text.is_empty())
    }

    fn mounted(&self) -> PathBuf {
        self.get(MOUNTED).unwrap_or("/bitnami/kafka/config").into()
    }

    /// The path of a file in the mounted directory or in the image's own. A file that is not
    /// accessible counts as present, so that reading it reports the cause.
    fn find(&self, name: &str) -> Option<String> {
        let paths = [self.mounted(), "/opt/bitnami/kafka/config".into()].map(|it| it.join(name));
        let path = paths.iter().find(|path| path.try_exists().unwrap_or(true))?;
        Some(path.display().to_string())
    }

    fn report_unused(&self, draft: &mut Draft, names: &[&str], protocol: &str) {
        for name in names.iter().filter(|name| self.get(name).is_some()) {
            draft.warn(
                &origin(name),
                format!("ignored, because no client listener uses {protocol}"),
            );
        }
    }

    fn client_auth(&self, draft: &mut Draft) {
        for name in self.variables.keys() {
            let Some((key, value)) = client_auth_key(name).zip(self.get(name)) else { continue };
            // The image reads neither a file nor the KAFKA_* spelling of this key.
            let yields = |other: &Origin| other.precedence() <= 2 && !other.is_bitnami();
            if value == "required" && draft.get(&key).is_some_and(|(_, other)| yields(other)) {
                draft.remove(&key);
            }
            set(draft, &key, value, name);
        }
    }

    fn stores(&self, draft: &mut Draft) {
        let extension = match self.get(STORE_TYPE) {
            None | Some("JKS") => "jks",
            Some("PEM") => "pem",
            Some(_) => return reject(draft, STORE_TYPE, Reason::StoreType),
        };
        let is_pem = extension == "pem";
        if let Some(path) = self.get(TRUST_STORE) {
            set(draft, "ssl.truststore.location", path, TRUST_STORE);
        } else if let Some(path) = self.find(&format!("certs/kafka.truststore.{extension}"))
            && draft.get("ssl.truststore.certificates").is_none()
        {
            draft.set_from_image("ssl.truststore.location", &path, &DEFAULT);
        }
        if draft.get("ssl.keystore.location").or(draft.get("ssl.keystore.key")).is_none() {
            self.key_store(draft, is_pem);
        }
        let Some(password) = self.get(STORE_PASSWORD) else { return };
        let Some(password) = properties::unescape_value(password) else {
            return reject(draft, STORE_PASSWORD, Reason::Escape);
        };
        set(draft, "ssl.key.password", &password.text, STORE_PASSWORD);
        if !is_pem {
            set(draft, "ssl.keystore.password", &password.text, STORE_PASSWORD);
            set(draft, "ssl.truststore.password", &password.text, STORE_PASSWORD);
        }
    }

    fn key_store(&self, draft: &mut Draft, is_pem: bool) {
        let files: &[_] = match is_pem {
            true => &[("ssl.keystore.key", "key"), ("ssl.keystore.certificate.chain", "pem")],
            false => &[("ssl.keystore.location", "jks")],
        };
        for (key, extension) in files {
            let name = format!("certs/kafka.keystore.{extension}");
            match self.find(&name) {
                Some(path) if is_pem => match secrets::read(Path::new(&path)) {
                    Ok(text) => {
                        if draft.get(key).is_none() {
                            draft.tls_files.insert(key, vec![path.as_str().into()], move || {
                                secrets::read(Path::new(&path))
                                    .map_err(|reason| std::io::Error::other(reason.to_string()))
                            });
                        }
                        set(draft, key, &text, STORE_TYPE);
                    }
                    Err(reason) => reject(draft, STORE_TYPE, reason),
                },
                Some(path) => _ = draft.set_from_image(key, &path, &DEFAULT),
                // Each listener may have a key store of its own.
                None => {
                    let path = self.mounted().join(name);
                    draft
                        .warnings
                        .push(format!("{}: not found, so {key} is unset", path.display()));
                }
            }
        }
    }

    fn users(&self, draft: &mut Draft, has_jaas_file: bool) {
        let Some(clients) = self.clients(draft) else { return };
        let peer = self.get(PEER_PASSWORD).map(|it| (self.get(PEER_USER).unwrap_or("user"), it));
        let variable = if clients.is_empty() { PEER_PASSWORD } else { PASSWORDS };
        let value = |key| draft.get(key).map(|(text, _)| text.to_uppercase());
        let peer_listener = value("inter.broker.listener.name").unwrap_or("INTERNAL".to_owned());
        let peer_mechanism = value("sasl.mechanism.inter.broker.protocol").unwrap_or_default();
        let mechanisms = value(MECHANISMS).unwrap_or_default();
        let with_peer = |has_peer| {
            let peer = peer.filter(|_| has_peer);
            let others = clients.iter().filter(|it| peer.is_none_or(|peer| peer.0 != it.0));
            others.copied().chain(peer).collect::<Vec<_>>()
        };

        let has_plain = mechanisms.contains("PLAIN") && !has_jaas_file;
        for listener in self.listeners.iter().filter(|one| has_plain && one.protocol.has_sasl()) {
            let users = with_peer(listener.name == peer_listener);
            if !users.is_empty() {
                let options = users.iter().map(|(name, it)| (format!("user_{name}"), it));
                let entry = format_entry(PLAIN_MODULE, options);
                set(draft, &jaas::key(&listener.name, "plain"), &entry, variable);
            }
        }
        // Clients get a credential for each enabled mechanism, and the peer only for its own.
        let mut users = Vec::new();
        for hash in ScramHash::ALL.map(ScramHash::name) {
            let is_peers = peer_mechanism == hash;
            let own = match mechanisms.contains(hash) {
                true => with_peer(is_peers),
                false => Vec::from_iter(peer.filter(|_| is_peers)),
            };
            users.extend(own.into_iter().map(|(name, it)| (format!("{hash}:{name}"), it)));
        }
        if !mechanisms.contains("SCRAM") || users.is_empty() {
            if !has_plain && !clients.is_empty() {
                draft.warn(&origin(PASSWORDS), "ignored, because no enabled mechanism uses it");
            }
        } else if users
            .iter()
            .any(|(name, it)| name.contains(['=', ',']) || it.contains([',', '\n']))
        {
            reject(draft, variable, Reason::ScramSeparator);
        } else {
            let users: Vec<_> = users.iter().map(|(name, it)| format!("{name}={it}")).collect();
            set(draft, SCRAM_USERS, &users.join(","), variable);
        }
    }

    /// The names and passwords of the clients, or `None` if the two lists do not match.
    fn clients(&self, draft: &mut Draft) -> Option<Vec<(&str, &str)>> {
        let Some(passwords) = self.get(PASSWORDS) else {
            let text =
                "not set, and Ottla creates no user with the default password of Bitnami's image";
            draft.warn(&origin(PASSWORDS), text);
            return Some(Vec::new());
        };
        let (users, passwords) = (split(self.get(USERS).unwrap_or("user")), split(passwords));
        if users.len() != passwords.len() {
            reject(draft, PASSWORDS, Reason::PasswordCount);
            return None;
        }
        Some(users.into_iter().zip(passwords).collect())
    }
}

fn split(list: &str) -> Vec<&str> {
    list.split([',', ';']).flat_map(str::split_ascii_whitespace).collect()
}

fn origin(variable: &str) -> Origin {
    Origin::Variable(variable.to_owned())
}

/// Sets `key` from a variable, or warns that another value wins.
fn set(draft: &mut Draft, key: &str, value: &str, variable: &str) {
    if let Some((_, other)) = draft.get(key).filter(|(text, _)| *text != value) {
        let text = format!("does not set {key}, because {other} does");
        return draft.warn(&origin(variable), text);
    }
    draft.set_from_image(key, value, &origin(variable));
}

fn reject(draft: &mut Draft, variable: &str, reason: Reason) {
    draft.errors.push(SettingError::new(&origin(variable), None, reason));
}
