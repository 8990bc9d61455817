//! Combines a node's file, environment variables and `--override` options into a [`NodeConfig`].
//!
//! In rising precedence: the settings of `ottla dev`, the file, `KAFKA_*`, `OTTLA_*`, `--override`.
//! Every key must exist or be a known leftover, but only the value that wins is validated. Defaults
//! that follow from Bitnami's variables, the JAAS file, Kafka's KRaft keys and the memory limit are
//! added last, for keys that are still unset.
//!
//! Invariants: every setting keeps its [`Origin`], and no error or warning contains a password.
//! No password has the origin [`Origin::Derived`], because a node logs those values.

mod bitnami;
mod differences;
mod empty;
mod error;
mod file;
mod jaas;
pub(super) mod kraft;
mod leftovers;
mod memory;
mod protection;
pub(super) mod secrets;
mod strays;
#[cfg(test)]
mod tests;
mod trust_store;
mod typing;
mod unknown;
mod variables;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fmt,
    path::{Path, PathBuf},
};

use super::{
    BrokerLayers, Definition, Listener, ListenerSet, LoadError, NodeConfig, ProblemReason, Scope,
    canonical_name, defaults, definition, jvm,
    node::{check_setting, unknown_key},
    subsystems::remote::is_access_key,
};
use crate::tls::FileValues;
use error::Reason;
pub use error::SettingError;
pub(super) use file::toml_hint;
pub use variables::is_node_variable;

/// The keys that have an effect only through this module.
pub(super) const KEYS: &[&str] =
    &[kraft::BOOTSTRAP_SERVERS, kraft::ROLES, kraft::VOTERS, secrets::PROVIDERS];

/// The inputs of a node's configuration.
#[derive(Default)]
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
            Self::Variable(_) if self.is_kafka_variable() => 2,
            Self::Variable(_) => 3,
            Self::Override => 4,
        }
    }

    fn is_kafka_variable(&self) -> bool {
        matches!(self, Self::Variable(name) if name.starts_with(variables::KAFKA))
    }

    fn is_bitnami(&self) -> bool {
        matches!(self, Self::Variable(name) if name.starts_with(variables::BITNAMI))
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
pub struct Loaded {
    /// The configuration. Its warnings list the keys that have no effect.
    pub config: NodeConfig,
    /// The source of each key that is set.
    pub origins: BTreeMap<String, Origin>,
    /// Other warnings, each with its source.
    pub warnings: Vec<String>,
    /// Whether the node is its cluster's only member and bootstraps it without a command.
    pub is_standalone: bool,
    /// The TLS settings and the object store's access key that were read from files. The node reads
    /// them again after a renewal.
    pub tls_files: FileValues,
}

/// An invalid configuration.
#[derive(Debug)]
pub struct Rejected {
    /// The invalid settings.
    pub error: LoadError,
    /// The other settings and the warnings, for further checks. A node must not start with them.
    pub remainder: Option<Box<Loaded>>,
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
        Self {
            config,
            origins: BTreeMap::new(),
            warnings: Vec::new(),
            is_standalone: false,
            tls_files: FileValues::default(),
        }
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
        self.check().map_err(|rejected| rejected.error)
    }

    /// Like [`load`](Self::load), but keeps the valid part of an invalid configuration.
    ///
    /// # Errors
    /// As for `load`.
    pub fn check(&self) -> Result<Loaded, Rejected> {
        let file = self.file.as_deref();
        let mut draft = Draft::default();
        for (name, text) in &self.generated {
            draft.add(name, Some(text.clone()), Origin::Generated);
        }
        if let Some(path) = file {
            file::add(&mut draft, path).map_err(|error| Rejected { error, remainder: None })?;
        }
        draft.is_toml = draft.entries.values().any(|it| matches!(it.origin, Origin::Toml(..)));
        draft.is_properties = file.is_some() && !draft.is_toml;
        let variables = variables::add(&mut draft, &self.variables, file);
        for (name, text) in &self.overrides {
            draft.add(name, Some(text.clone()), Origin::Override);
        }
        secrets::resolve(&mut draft, &self.variables);
        empty::check(&mut draft);
        draft.validate();
        variables::default_listeners(&mut draft);
        leftovers::report(&mut draft);
        // `ottla dev` ignores the environment.
        let lookup =
            |name: &str| variables.get(name).filter(|_| self.generated.is_empty()).cloned();
        let mut jvm = jvm::system_properties(lookup);
        if !draft.is_toml {
            bitnami::apply(&mut draft, &variables, file, &mut jvm);
        }
        differences::apply(&mut draft);
        jaas::apply(&mut draft, &jvm);
        trust_store::apply(&mut draft, &jvm);
        protection::check(&mut draft, &jvm);
        kraft::translate(&mut draft);
        memory::apply_limit(&mut draft, self.memory_limit);
        for default in defaults::fitted(&draft.settings) {
            draft.set_default(default.key, default.value, Origin::Derived(default.cause));
        }
        jaas::report_unused(&mut draft);
        draft.finish(file)
    }
}

/// A setting that has not been validated.
#[derive(Clone)]
struct Entry {
    key: String,
    /// `None` for a TOML type that no key has.
    text: Option<String>,
    /// Whether `text` is the path of a file that holds the value.
    is_path: bool,
    origin: Origin,
    /// The source of the last non-empty value that this one replaces.
    replaces: Option<Origin>,
}

impl Entry {
    fn is_empty(&self) -> bool {
        self.text.as_ref().is_some_and(|text| text.trim().is_empty())
    }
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
    /// The keys that Bitnami's variables or the JAAS file have set.
    from_image: BTreeSet<String>,
    /// Whether Bitnami's image would give each listener a JAAS entry for SCRAM, without options.
    has_scram_entries: bool,
    retired: Vec<leftovers::Retired>,
    unread: Vec<protection::Unread>,
    tls_files: FileValues,
    is_toml: bool,
    is_properties: bool,
    errors: Vec<SettingError>,
    warnings: Vec<String>,
    is_standalone: bool,
}

/// The key that `name` sets, and whether it does so through a file.
fn target(name: &str) -> Option<(&str, bool)> {
    if definition(Scope::Broker, name).is_some() || secrets::is_provider_key(name) {
        return Some((canonical_name(name), false));
    }
    let key = name.strip_suffix(secrets::FILE_SUFFIX)?;
    (is_password(key) || is_access_key(key)).then_some((key, true))
}

fn is_password(key: &str) -> bool {
    definition(Scope::Broker, key).is_some_and(Definition::is_sensitive)
}

impl Draft {
    /// Adds a setting. Callers add them in rising precedence.
    fn add(&mut self, name: &str, text: Option<String>, origin: Origin) {
        let name = name.trim();
        let Some((key, is_path)) = target(name) else {
            if !leftovers::add(self, name, text.as_deref().unwrap_or_default(), &origin) {
                self.add_unknown(name, &origin);
            }
            return;
        };
        let slot = key.to_lowercase();
        let rival = self.entries.get(&slot);
        let replaces = rival.and_then(|rival| match rival.is_empty() {
            true => rival.replaces.clone(),
            false => Some(rival.origin.clone()),
        });
        let rival = rival.filter(|rival| rival.origin.precedence() == origin.precedence());
        match rival.map(|rival| (rival.is_path, rival.origin.clone())) {
            Some((was_path, _)) if was_path != is_path => {
                self.reject(&origin, key, Reason::ValueAndFile);
            }
            Some((_, Origin::Toml(..))) => self.reject(&origin, key, ProblemReason::Twice),
            Some((_, Origin::Override)) | None => {}
            Some((_, first)) => self.warn(&origin, format!("{key} replaces the value of {first}")),
        }
        self.entries.insert(slot, Entry { key: key.to_owned(), text, is_path, origin, replaces });
    }

    fn add_unknown(&mut self, name: &str, origin: &Origin) {
        if name.starts_with(super::subsystems::cluster_secret::PREFIX) {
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

    fn layers(&self) -> BrokerLayers<'_> {
        BrokerLayers { file: &self.settings, ..BrokerLayers::DEFAULTS }
    }

    /// The client listeners; none if their settings are invalid.
    fn listeners(&self) -> Vec<Listener> {
        let is_valid = !ListenerSet::KEYS.iter().any(|key| self.is_rejected(key));
        ListenerSet::parse(self.layers()).ok().filter(|_| is_valid).unwrap_or_default().listeners
    }

    /// A validated setting. The names of listeners and mechanisms in `key` ignore case.
    fn get(&self, key: &str) -> Option<(&str, &Origin)> {
        let (key, origin) = self.origins.iter().find(|(own, _)| own.eq_ignore_ascii_case(key))?;
        Some((self.settings.get(key)?, origin))
    }

    /// Whether Kafka would read this source too.
    fn is_from_kafka(&self, origin: &Origin) -> bool {
        match origin {
            Origin::Properties(..) => true,
            Origin::Override => self.is_properties,
            _ => origin.is_kafka_variable(),
        }
    }

    fn is_rejected(&self, key: &str) -> bool {
        self.errors.iter().any(|error| error.concerns(key))
    }

    fn remove(&mut self, key: &str) {
        self.settings.retain(|own, _| !own.eq_ignore_ascii_case(key));
        self.origins.retain(|own, _| !own.eq_ignore_ascii_case(key));
        self.tls_files =
            self.tls_files.select(|own| (!own.eq_ignore_ascii_case(key)).then_some(own));
    }

    /// Validates and sets what an image or a JAAS file implies, unless `key` is set. Returns
    /// whether it did.
    fn set_from_image(&mut self, key: &str, text: &str, origin: &Origin) -> bool {
        match check_setting(key, Some(text)) {
            Ok(value) if self.get(key).is_none() => {
                self.from_image.insert(key.to_owned());
                return self.set_default(key, value, origin.clone());
            }
            Ok(_) => {}
            Err(reason) => self.reject(origin, key, reason),
        }
        false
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
        // Releases up to 0.3.0 start with any value in this variable.
        if matches!(origin, Origin::Variable(name) if name == variables::CREATE_TOPICS) {
            let reason: Reason = reason.into();
            self.warn(origin, format!("no topics are created: {reason}"));
        } else {
            self.errors.push(SettingError::new(origin, Some(key), reason));
        }
    }

    fn warn(&mut self, origin: &Origin, text: impl fmt::Display) {
        self.warnings.push(format!("{origin}: {text}"));
    }

    /// Checks the settings against each other.
    fn finish(self, file: Option<&Path>) -> Result<Loaded, Rejected> {
        let Self {
            settings, origins, applied, mut errors, warnings, is_standalone, tls_files, ..
        } = self;
        let lines = origins.iter().filter(|(_, origin)| origin.precedence() > 0);
        let lines = lines.map(|(key, origin)| (key.clone(), origin.line().unwrap_or(0))).collect();
        let hints: BTreeMap<_, _> = settings
            .iter()
            .filter(|(key, _)| !is_password(key))
            .filter_map(|(key, text)| Some((key.clone(), typing::hint(text)?)))
            .collect();
        let has_file_settings = origins.values().any(|origin| origin.line().is_some());
        let config = match NodeConfig::assemble(settings.clone(), &lines, Vec::new()) {
            Ok(mut config) => {
                config.warnings.retain(|warning| !applied.contains(&warning.name.as_str()));
                if errors.is_empty() {
                    return Ok(Loaded { config, origins, warnings, is_standalone, tls_files });
                }
                Some(config)
            }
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
                NodeConfig::approximate(settings)
            }
            Err(error) => return Err(Rejected { error, remainder: None }),
        };
        errors.sort_by_key(SettingError::position);
        errors.dedup_by_key(|error| error.to_string());
        let remainder = config
            .map(|config| Box::new(Loaded { config, origins, warnings, is_standalone, tls_files }));
        Err(Rejected { error: LoadError::Settings(errors), remainder })
    }
}
