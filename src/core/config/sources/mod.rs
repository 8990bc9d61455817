//! Combines a node's file, environment variables and `--override` options into a [`NodeConfig`].
//!
//! In rising precedence: the settings of `ottla dev`, the file, `KAFKA_*`, `OTTLA_*`, `--override`.
//! Every key must exist, but only the value that wins is validated. Defaults that follow from
//! Kafka's KRaft keys and from the memory limit are added last, for keys that are still unset.
//!
//! Invariants: every setting keeps its [`Origin`], and no error or warning contains a password.

mod error;
mod file;
mod kraft;
mod memory;
mod secrets;
#[cfg(test)]
mod tests;
mod typing;
mod variables;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fmt,
    path::{Path, PathBuf},
};

use super::{
    Definition, LoadError, NodeConfig, ProblemReason, Scope, canonical_name, definition,
    node::{check_setting, unknown_key},
};
use error::Reason;
pub use error::SettingError;
pub use variables::is_node_variable;

/// The keys that have an effect only through this module.
pub(super) const KEYS: &[&str] =
    &[kraft::BOOTSTRAP_SERVERS, kraft::ROLES, kraft::VOTERS, secrets::PROVIDERS];

/// Keys of Kafka 3 that Kafka 4 ignores, besides `zookeeper.*`.
const REMOVED_KEYS: [&str; 8] = [
    "auto.include.jmx.reporter",
    "broker.id.generation.enable",
    "inter.broker.protocol.version",
    "log.message.downconversion.enable",
    "log.message.format.version",
    "log.message.timestamp.difference.max.ms",
    "offsets.commit.required.acks",
    "reserved.broker.max.id",
];

/// The inputs of a node's configuration.
#[derive(Default)]
#[non_exhaustive]
pub struct Sources {
    /// The settings that `ottla dev` generates.
    pub generated: BTreeMap<String, String>,
    /// A TOML or Java properties file.
    pub file: Option<PathBuf>,
    /// The environment.
    pub variables: BTreeMap<OsString, OsString>,
    /// The `--override` options, in order.
    pub overrides: Vec<(String, String)>,
    /// The memory that the process may use, in bytes, if that is known.
    pub memory_limit: Option<u64>,
}

/// The source of a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// `ottla dev`.
    Generated,
    /// A line of a TOML file.
    Toml(PathBuf, usize),
    /// A line of a properties file.
    Properties(PathBuf, usize),
    /// An environment variable.
    Variable(String),
    /// `--override`.
    Override,
    /// A default that follows from another key.
    Derived(&'static str),
    /// A default that follows from the memory limit.
    MemoryLimit,
}

impl Origin {
    /// The line, if the source is a file.
    #[must_use]
    pub fn line(&self) -> Option<usize> {
        match self {
            Self::Toml(_, line) | Self::Properties(_, line) => Some(*line),
            _ => None,
        }
    }

    fn precedence(&self) -> u8 {
        match self {
            Self::Derived(_) | Self::MemoryLimit | Self::Generated => 0,
            Self::Toml(..) | Self::Properties(..) => 1,
            Self::Variable(name) if name.starts_with(variables::KAFKA) => 2,
            Self::Variable(_) => 3,
            Self::Override => 4,
        }
    }

    /// Whether values are typed without TOML's syntax for strings and comments.
    fn is_verbatim(&self) -> bool {
        matches!(self, Self::Properties(..) | Self::Variable(_) | Self::Override)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Generated => f.write_str("ottla dev"),
            Self::Toml(path, line) | Self::Properties(path, line) => {
                write!(f, "{}, line {line}", path.display())
            }
            Self::Variable(name) => write!(f, "variable {}", name.escape_debug()),
            Self::Override => f.write_str("--override"),
            Self::Derived(key) => write!(f, "derived from {key}"),
            Self::MemoryLimit => f.write_str("derived from the memory limit"),
        }
    }
}

/// A valid configuration with the source of each setting.
#[derive(Debug)]
#[non_exhaustive]
pub struct Loaded {
    /// The configuration. Its warnings list the keys that have no effect.
    pub config: NodeConfig,
    /// The source of each key that is set.
    pub origins: BTreeMap<String, Origin>,
    /// Other warnings, each starting with its source.
    pub warnings: Vec<String>,
    /// Whether the node is its cluster's only member and bootstraps it without a command.
    pub is_standalone: bool,
}

impl Loaded {
    /// Adds the source of the first key that `message` names.
    #[must_use]
    pub fn locate(&self, message: &str) -> String {
        let words = message.split(|c: char| !c.is_alphanumeric() && !"._-".contains(c));
        let mut keys = words.map(|word| word.trim_end_matches('.'));
        match keys.find_map(|key| self.origins.get_key_value(key)) {
            Some((key, origin)) if message.starts_with(key.as_str()) => {
                format!("{origin}: {message}")
            }
            Some((key, origin)) => format!("{message} ({key}: {origin})"),
            None => message.to_owned(),
        }
    }
}

impl From<NodeConfig> for Loaded {
    fn from(config: NodeConfig) -> Self {
        Self { config, origins: BTreeMap::new(), warnings: Vec::new(), is_standalone: false }
    }
}

impl Sources {
    /// `file`, with this process's environment and memory limit.
    #[must_use]
    pub fn of_process(file: Option<&Path>) -> Self {
        Self {
            file: file.map(Path::to_owned),
            variables: std::env::vars_os().collect(),
            memory_limit: memory::process_limit(),
            ..Self::default()
        }
    }

    /// Reads, merges and validates the sources.
    ///
    /// # Errors
    /// If the file is unreadable or malformed, or with every invalid setting.
    pub fn load(&self) -> Result<Loaded, LoadError> {
        let mut draft = Draft::default();
        for (name, text) in &self.generated {
            draft.add(name, Some(text.clone()), Origin::Generated);
        }
        if let Some(path) = &self.file {
            file::add(&mut draft, path)?;
        }
        variables::add(&mut draft, &self.variables);
        for (name, text) in &self.overrides {
            draft.add(name, Some(text.clone()), Origin::Override);
        }
        secrets::resolve(&mut draft, &self.variables);
        draft.validate();
        variables::default_listeners(&mut draft);
        if draft.errors.is_empty() {
            kraft::translate(&mut draft);
        }
        memory::apply_limit(&mut draft, self.memory_limit);
        draft.finish(self.file.as_deref())
    }
}

/// A setting that has not been validated.
struct Entry {
    key: String,
    /// `None` for a TOML type that no key has.
    text: Option<String>,
    /// Whether `text` is the path of a file that holds the value.
    is_path: bool,
    origin: Origin,
}

/// A configuration that is being loaded.
#[derive(Default)]
struct Draft {
    /// The winning entries by lower-case key, because listener names ignore case.
    entries: BTreeMap<String, Entry>,
    /// The validated settings.
    settings: BTreeMap<String, String>,
    origins: BTreeMap<String, Origin>,
    /// Those of [`KEYS`] that took effect.
    applied: Vec<&'static str>,
    errors: Vec<SettingError>,
    warnings: Vec<String>,
    is_standalone: bool,
}

/// The key that `name` sets, and whether it does so through a file.
fn target(name: &str) -> Option<(&str, bool)> {
    if definition(Scope::Broker, name).is_some() || secrets::is_provider_key(name) {
        return Some((canonical_name(name), false));
    }
    name.strip_suffix(secrets::FILE_SUFFIX).filter(|key| is_password(key)).map(|key| (key, true))
}

fn is_password(key: &str) -> bool {
    definition(Scope::Broker, key).is_some_and(Definition::is_sensitive)
}

impl Draft {
    /// Adds a setting. Callers add them in rising precedence.
    fn add(&mut self, name: &str, text: Option<String>, origin: Origin) {
        let name = name.trim();
        let Some((key, is_path)) = target(name) else { return self.add_unknown(name, &origin) };
        let slot = key.to_lowercase();
        let rival = self.entries.get(&slot);
        let rival = rival.filter(|rival| rival.origin.precedence() == origin.precedence());
        match rival.map(|rival| (rival.is_path, rival.origin.clone())) {
            Some((was_path, _)) if was_path != is_path => {
                self.reject(&origin, key, Reason::ValueAndFile);
            }
            Some((_, Origin::Toml(..))) => self.reject(&origin, key, ProblemReason::Twice),
            Some((_, Origin::Override)) | None => {}
            Some((_, first)) => self.warn(&origin, format!("{key} replaces the value of {first}")),
        }
        self.entries.insert(slot, Entry { key: key.to_owned(), text, is_path, origin });
    }

    fn add_unknown(&mut self, name: &str, origin: &Origin) {
        if name.starts_with("zookeeper.") || REMOVED_KEYS.contains(&name) {
            let name = name.escape_debug();
            return self.warn(origin, format!("{name} is ignored, because Kafka 4 removed it"));
        }
        if name.starts_with(super::cluster_secret::PREFIX) {
            return self.errors.push(SettingError::new(origin, None, Reason::SecretAsKey));
        }
        let reason = unknown_key(name);
        let is_unlike_any = matches!(reason, ProblemReason::Unknown { nearest: None });
        // A cluster secret or a token has dots too, but it has capitals.
        let is_key_character =
            |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "._-".contains(c);
        let is_key_like = name.starts_with("listener.name.")
            || name.contains('.') && name.chars().all(is_key_character);
        // The stray line of a multi-line value may be part of a password or a private key.
        let error = if is_unlike_any && !is_key_like && matches!(origin, Origin::Properties(..)) {
            SettingError::new(origin, None, Reason::NotASetting)
        } else {
            SettingError::new(origin, Some(name), reason)
        };
        self.errors.push(error.with_hint(typing::hint(name)));
    }

    /// Moves the valid entries to `settings`.
    fn validate(&mut self) {
        for Entry { key, text, origin, .. } in std::mem::take(&mut self.entries).into_values() {
            // Kafka trims every value.
            let text = text.as_deref().map(|it| if origin.is_verbatim() { it.trim() } else { it });
            let hint = text.filter(|_| !is_password(&key)).and_then(typing::hint);
            match check_setting(&key, text) {
                Ok(value) => {
                    if let Some(hint) = hint {
                        self.warn(&origin, format!("{key}: {hint}"));
                    }
                    self.settings.insert(key.clone(), value);
                    self.origins.insert(key, origin);
                }
                Err(reason) => {
                    self.errors
                        .push(SettingError::new(&origin, Some(&key), reason).with_hint(hint));
                }
            }
        }
    }

    /// Sets `key` unless it is set. Returns whether it did.
    fn set_default(&mut self, key: &str, value: String, origin: Origin) -> bool {
        let is_unset = !self.settings.contains_key(key);
        if is_unset {
            self.settings.insert(key.to_owned(), value);
            self.origins.insert(key.to_owned(), origin);
        }
        is_unset
    }

    fn reject(&mut self, origin: &Origin, key: &str, reason: impl Into<Reason>) {
        self.errors.push(SettingError::new(origin, Some(key), reason));
    }

    fn warn(&mut self, origin: &Origin, text: impl fmt::Display) {
        self.warnings.push(format!("{origin}: {text}"));
    }

    /// Checks the settings against each other.
    fn finish(self, file: Option<&Path>) -> Result<Loaded, LoadError> {
        let Self { settings, origins, applied, mut errors, warnings, is_standalone, .. } = self;
        let lines = origins.iter().filter(|(_, origin)| origin.precedence() > 0);
        let lines = lines.map(|(key, origin)| (key.clone(), origin.line().unwrap_or(0))).collect();
        let hints: BTreeMap<_, _> = settings
            .iter()
            .filter(|(key, _)| !is_password(key))
            .filter_map(|(key, text)| Some((key.clone(), typing::hint(text)?)))
            .collect();
        let has_file_settings = origins.values().any(|origin| origin.line().is_some());
        match NodeConfig::assemble(settings, &lines, Vec::new()) {
            Ok(mut config) if errors.is_empty() => {
                config.warnings.retain(|warning| !applied.contains(&warning.name.as_str()));
                return Ok(Loaded { config, origins, warnings, is_standalone });
            }
            Ok(_) => {}
            Err(LoadError::Invalid(problems)) => {
                let is_empty = file.is_some() && !has_file_settings && errors.is_empty();
                for problem in problems {
                    let key = problem.name;
                    if errors.iter().any(|error| error.concerns(&key)) {
                        continue;
                    }
                    errors.push(match origins.get(&key) {
                        Some(origin) => SettingError::new(origin, Some(&key), problem.reason)
                            .with_hint(hints.get(&key).cloned()),
                        None => SettingError::unset(file, &key, problem.reason, is_empty),
                    });
                }
            }
            Err(other) => return Err(other),
        }
        errors.sort_by_key(SettingError::position);
        Err(LoadError::Settings(errors))
    }
}
