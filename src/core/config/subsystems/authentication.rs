//! The settings that authenticate clients: those of each listener, and the first users.

use std::{collections::BTreeMap, fs::File, io, io::Read as _, time::Duration};

use crate::{
    base::text,
    config::{BrokerLayers, NodeConfig, SecurityProtocol, Value, definition::definitions},
    security::{Mechanism, Properties, Secret, scram::ScramHash},
};

definitions! {
    DEFINITIONS:
    "ottla.bootstrap.scram.users" as SCRAM_USERS: Password = None, Any, Medium, ReadOnly,
        "SCRAM users that the cluster creates once, as NAME=PASSWORD,…; they get no rights";
    "ottla.bootstrap.superuser.name" as SUPERUSER_NAME: String = None, Any, High, ReadOnly,
        "Name of the SCRAM user that a new cluster starts with; it counts as one of super.users";
    "ottla.bootstrap.superuser.password.file" as SUPERUSER_PASSWORD_FILE: String =
        None, Any, High, ReadOnly,
        "File with the first password of ottla.bootstrap.superuser.name";
    "ottla.authentication.timeout.ms" as LOGIN_TIMEOUT: Int =
        Some("30000"), at_least(1), Low, ReadOnly,
        "Time that a client has to complete its TLS handshake, and then its SASL login";
    "connection.failed.authentication.delay.ms" as FAILED_LOGIN_DELAY: Int =
        Some("100"), at_least(0), Low, ReadOnly,
        "Time a connection stays open after it failed to authenticate";
}

const PASSWORD_MAX_BYTES: u64 = 1 << 10;
const SCRAM_USERS_MAX: usize = 1_000;

/// Passwords by user and mechanism.
type ScramUsers = BTreeMap<String, BTreeMap<ScramHash, Secret>>;

/// The user that a new cluster starts with.
#[derive(Debug, Clone)]
pub struct Superuser {
    /// The name, without `User:`.
    pub name: String,
    /// The password.
    pub password: Secret,
}

/// Why the first superuser's password is unavailable.
#[derive(Debug, thiserror::Error)]
pub enum SuperuserError {
    /// There is a name but no file.
    #[error("{SUPERUSER_NAME} is set, so set {SUPERUSER_PASSWORD_FILE} too")]
    NoFile,
    /// The file is missing, unreadable or does not hold a password.
    #[error("cannot read a password from {SUPERUSER_PASSWORD_FILE} ({path}): {cause}")]
    Read {
        /// The file.
        path: String,
        /// The reason.
        cause: io::Error,
    },
}

impl NodeConfig {
    /// The time that a client has for its TLS handshake, and then for its SASL login.
    #[must_use]
    pub fn login_timeout(&self) -> Duration {
        self.millis(LOGIN_TIMEOUT)
    }

    /// The delay before a client learns that its login has failed.
    #[must_use]
    pub fn failed_login_delay(&self) -> Duration {
        self.millis(FAILED_LOGIN_DELAY)
    }

    fn millis(&self, key: &str) -> Duration {
        let value = self.layers(&(), &()).find(key).value;
        Duration::from_millis(
            value.as_ref().and_then(Value::as_integer).map_or(0, i64::unsigned_abs),
        )
    }

    /// The passwords of `ottla.bootstrap.scram.users`, by name and mechanism.
    #[must_use]
    pub fn bootstrap_scram_users(&self) -> ScramUsers {
        // Startup rejects a malformed list.
        self.settings.get(SCRAM_USERS).and_then(|text| parse_users(text)).unwrap_or_default()
    }

    /// The name of the first superuser, if one is configured.
    #[must_use]
    pub fn bootstrap_superuser_name(&self) -> Option<&str> {
        self.settings.get(SUPERUSER_NAME).map(|name| name.trim()).filter(|name| !name.is_empty())
    }

    /// Reads the first superuser's password, if one is configured.
    ///
    /// # Errors
    /// If the password file is not set or cannot be read.
    pub fn bootstrap_superuser(&self) -> Result<Option<Superuser>, SuperuserError> {
        let Some(name) = self.bootstrap_superuser_name() else { return Ok(None) };
        let path = self.settings.get(SUPERUSER_PASSWORD_FILE).ok_or(SuperuserError::NoFile)?.trim();
        let password = File::open(path).and_then(read_password);
        let password =
            password.map_err(|cause| SuperuserError::Read { path: path.to_owned(), cause })?;
        Ok(Some(Superuser { name: name.to_owned(), password }))
    }
}

/// Parses a value of [`SCRAM_USERS`].
pub(in crate::config) fn parse_users(text: &str) -> Option<ScramUsers> {
    let mut users = ScramUsers::new();
    for entry in text.split([',', '\n']).map(str::trim).filter(|entry| !entry.is_empty()) {
        let (name, password) = entry.split_once('=')?;
        let (hashes, name) = match name.split_once(':').map(|(start, rest)| (start.parse(), rest)) {
            Some((Ok(Mechanism::Scram(hash)), rest)) => (vec![hash], rest),
            _ => (ScramHash::ALL.to_vec(), name),
        };
        let (name, password) = (name.trim(), password.trim_start());
        let own = users.entry(name.to_owned()).or_default();
        let is_repeated =
            hashes.into_iter().any(|hash| own.insert(hash, Secret::new(password)).is_some());
        let fits = users.len() <= SCRAM_USERS_MAX && entry.len() as u64 <= PASSWORD_MAX_BYTES;
        if !fits || is_repeated || name.is_empty() || password.is_empty() {
            return None;
        }
    }
    Some(users)
}

/// Reads a password that is a file's only line. A byte order mark and the line ending are dropped.
///
/// # Errors
/// If the file is unreadable, empty, longer than 1 KiB or has several lines.
pub fn read_password(file: impl io::Read) -> io::Result<Secret> {
    let mut bytes = Vec::new();
    file.take(PASSWORD_MAX_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > PASSWORD_MAX_BYTES {
        return Err(io::Error::other("it is longer than 1 KiB"));
    }
    match text::decode_file(&bytes)?.trim_end_matches(['\r', '\n']) {
        "" => Err(io::Error::other("it is empty")),
        line if line.contains(['\n', '\0']) => Err(io::Error::other("it must be one line of text")),
        line => Ok(Secret::new(line)),
    }
}

impl BrokerLayers<'_> {
    /// Every setting as it applies to one listener, and to one of its SASL mechanisms. A key with a
    /// longer prefix wins; among equal prefixes, the more specific layer wins. Defaults are absent.
    #[must_use]
    pub fn listener_properties(&self, listener: &str, mechanism: Option<Mechanism>) -> Properties {
        let own = format!("listener.name.{listener}.");
        let of_mechanism = mechanism.map(|mechanism| format!("{own}{mechanism}."));
        let mut properties = Properties::default();
        for prefix in [Some(""), Some(own.as_str()), of_mechanism.as_deref()].into_iter().flatten()
        {
            for layer in [self.file, self.cluster_default, self.broker] {
                for name in layer.names() {
                    if let Some((start, key)) = name.split_at_checked(prefix.len())
                        && start.eq_ignore_ascii_case(prefix)
                        && !key.starts_with("listener.name.")
                    {
                        properties.insert(key, layer.value(name).unwrap_or_default());
                    }
                }
            }
        }
        properties
    }
}

impl SecurityProtocol {
    /// Whether connections are encrypted.
    #[must_use]
    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Whether clients must log in with SASL.
    #[must_use]
    pub const fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}
