//! Resolves the addresses and the security settings that a command connects with.
//!
//! A command reads at most one properties file: `--command-config` or a profile. Files are never
//! merged, so the credentials of one cluster cannot meet the address of another by accident. For the
//! same reason the default profile applies only if no address is given.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use clap::{ArgMatches, Args, parser::ValueSource};
use ottla_client::{ClientSecurity, SettingsError};
use ottla_core::{
    base::shell_word,
    config::{
        jaas_file, jvm_stores,
        properties::{self, PropertiesError},
    },
    security::Properties,
};

use super::{
    failure::Failure,
    help,
    operator::HTTP_VARIABLE,
    output::warn,
    profile_store::{Name, ProfileStore},
};

pub(crate) const BOOTSTRAP_KEY: &str = "bootstrap.servers";
/// librdkafka's name for [`BOOTSTRAP_KEY`].
pub(crate) const BROKER_LIST_KEY: &str = "metadata.broker.list";
pub(crate) const CLIENT_ID_KEY: &str = "client.id";
pub(crate) const CONNECT_KEY: &str = "ottla.connect.url";
pub(crate) const SQL_KEY: &str = "ottla.sql.url";
pub(crate) const HTTP_KEY: &str = "ottla.http.address";
pub(crate) const REGISTRY_KEY: &str = "schema.registry.url";

/// A properties file that cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SettingsFileError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: PropertiesError },
    #[error("invalid settings in {}: {source}", path.display())]
    Invalid { path: PathBuf, source: SettingsError },
}

/// The options that select a properties file.
#[derive(Debug, Args)]
pub(crate) struct SettingsArgs {
    /// Kafka client properties file with the TLS and SASL settings, and optionally the addresses
    #[arg(
        long,
        global = true,
        help_heading = help::GLOBAL_OPTIONS,
        env = "OTTLA_COMMAND_CONFIG",
        value_name = "FILE"
    )]
    pub(crate) command_config: Option<OsString>,
    /// Saved connection settings to use, see 'ottla profile'; an empty name selects none
    #[arg(
        long,
        global = true,
        help_heading = help::GLOBAL_OPTIONS,
        env = "OTTLA_PROFILE",
        value_name = "NAME"
    )]
    profile: Option<String>,
}

/// Where a value comes from, in ascending precedence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    #[default]
    BuiltIn,
    DefaultProfile,
    FileFromVariable,
    Variable,
    FileFromFlag,
    Flag,
}

/// The origin of each connection option, before any file is read.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Origins {
    pub(crate) bootstrap: Origin,
    pub(crate) http: Origin,
    pub(crate) command_config: Origin,
    profile: Origin,
}

impl Origins {
    pub(crate) fn new(matches: &ArgMatches) -> Self {
        let origin = |matches: &ArgMatches, id| match matches.value_source(id) {
            Some(ValueSource::CommandLine) => Origin::Flag,
            Some(ValueSource::EnvVariable) => Origin::Variable,
            _ => Origin::BuiltIn,
        };
        let http = match command_path(matches) {
            (path, leaf) if uses_http(&path) || path == ["debug", "bundle"] => {
                origin(leaf, "address")
            }
            _ if std::env::var(HTTP_VARIABLE).is_ok_and(|text| !text.is_empty()) => {
                Origin::Variable
            }
            _ => Origin::BuiltIn,
        };
        Self {
            bootstrap: origin(matches, "bootstrap_server"),
            http,
            command_config: origin(matches, "command_config"),
            profile: origin(matches, "profile"),
        }
    }
}

/// The names of a command and its subcommands, and the options of the last one.
pub(crate) fn command_path(matches: &ArgMatches) -> (Vec<&str>, &ArgMatches) {
    let (mut path, mut leaf) = (Vec::new(), matches);
    while let Some((name, child)) = leaf.subcommand() {
        path.push(name);
        leaf = child;
    }
    (path, leaf)
}

/// Whether the command at `path` has the option `--http` and sends its requests there.
pub(crate) fn uses_http(path: &[&str]) -> bool {
    let is_offline = matches!(path, ["quorum", "recover"] | ["cluster", "restore" | "unfence"]);
    matches!(path, ["cluster" | "quorum", ..]) && !is_offline
}

/// The outcome of flags, variables and the properties file.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) bootstrap: Vec<String>,
    pub(crate) bootstrap_origin: Origin,
    /// The file's HTTP address, if it takes precedence over `--http`.
    http: Option<String>,
    pub(crate) http_origin: Origin,
    pub(crate) client_id: String,
    pub(crate) security: ClientSecurity,
    /// The properties file, which is empty if there is none, and the precedence of its addresses.
    pub(crate) file: Properties,
    pub(crate) file_origin: Origin,
    source: Option<Source>,
    /// The default profile, if an address on the command line or in a variable has turned it off.
    pub(crate) bypassed_profile: OnceLock<Name>,
}

/// Where the properties file is.
#[derive(Debug)]
struct Source {
    path: PathBuf,
    profile: Option<Name>,
    origin: Origin,
}

impl Settings {
    pub(crate) fn without_file(bootstrap: &[String], origins: Origins) -> Self {
        Self {
            bootstrap: bootstrap.to_vec(),
            bootstrap_origin: origins.bootstrap,
            http: None,
            http_origin: origins.http,
            client_id: "ottla-cli".to_owned(),
            security: ClientSecurity::default(),
            file: Properties::default(),
            file_origin: Origin::BuiltIn,
            source: None,
            bypassed_profile: OnceLock::new(),
        }
    }

    /// `bootstrap` is the value of `--bootstrap-server`, which may be its default.
    pub(crate) fn load(
        args: &SettingsArgs,
        origins: Origins,
        bootstrap: &[String],
    ) -> Result<Self, Failure> {
        let mut settings = Self::without_file(bootstrap, origins);
        let Some(source) = select_file(args, origins)? else {
            // This only improves an error message, so a failure is ignored.
            let store = ProfileStore::locate().ok().filter(|_| args.profile.is_none());
            if let Some(name) = store.and_then(|store| store.default_name().ok()?) {
                settings.bypassed_profile = name.into();
            }
            return Ok(settings);
        };
        let (path, origin) = (source.path.clone(), source.origin);
        let mut file = read(&path)?;
        // A profile is complete, and the environment may describe another cluster.
        if source.profile.is_none() {
            add_jaas_login(&mut file)?;
            add_jvm_trust_store(&mut file);
        }
        settings.security = ClientSecurity::from_settings(file.iter())
            .map_err(|source| SettingsFileError::Invalid { path, source })?;
        let servers = bootstrap_servers(&file);
        if !servers.is_empty() && origin > origins.bootstrap {
            (settings.bootstrap, settings.bootstrap_origin) = (servers, origin);
        }
        if let Some(address) = file.get(HTTP_KEY).filter(|_| origin > origins.http) {
            (settings.http, settings.http_origin) = (Some(address.to_owned()), origin);
        }
        if let Some(client_id) = file.get(CLIENT_ID_KEY) {
            client_id.clone_into(&mut settings.client_id);
        }
        Ok(Self { file, file_origin: origin, source: Some(source), ..settings })
    }

    /// The profile that has supplied the bootstrap servers, if nothing but its being the default has.
    pub(crate) fn default_profile_of_address(&self) -> Option<&Name> {
        let profile = self.source.as_ref()?.profile.as_ref();
        profile.filter(|_| self.bootstrap_origin == Origin::DefaultProfile)
    }

    /// Records that the command does not send the default profile's credentials.
    pub(crate) fn bypass_profile(&self) {
        if let Some(name) = self.source.as_ref().and_then(|source| source.profile.clone()) {
            drop(self.bypassed_profile.set(name));
        }
    }

    /// How to supply an address and keep the credentials. `option` sets it for one command, `key` in
    /// the file, and `value` is a placeholder.
    pub(crate) fn address_advice(&self, option: &str, key: &str, value: &str) -> String {
        let Some(Source { path, profile, origin }) = &self.source else {
            return format!("pass {option} {value}");
        };
        let pass = match profile.as_ref().filter(|_| *origin == Origin::DefaultProfile) {
            Some(name) => format!("pass --profile {name} {option} {value}"),
            None => format!("pass {option} {value}"),
        };
        let path = path.to_string_lossy();
        match profile {
            // The file's own value belongs to other brokers than those on the command line.
            _ if self.file.get(key).is_some() => pass,
            Some(name) => format!(
                "{pass}, or save it with: ottla profile create {name} --force --command-config \
                 {} --set {key}={value}",
                shell_word(&path)
            ),
            None => format!("{pass}, or add {key}={value} to {path}"),
        }
    }

    /// The HTTP address to use. `given` is the value of `--http`, which may be its default.
    pub(crate) fn http<'a>(&'a self, given: &'a str) -> &'a str {
        self.http.as_deref().unwrap_or(given)
    }
}

pub(crate) fn read(path: &Path) -> Result<Properties, SettingsFileError> {
    let (file, warnings) = properties::read_client(path)
        .map_err(|source| SettingsFileError::Read { path: path.into(), source })?;
    for warning in &warnings {
        warn(warning);
    }
    Ok(file)
}

/// Adds the login of the JAAS file in `KAFKA_OPTS` to settings that use SASL and have none. Returns
/// whether it did.
pub(crate) fn add_jaas_login(settings: &mut Properties) -> Result<bool, Failure> {
    let entry = jaas_file::client_entry(settings, |name| std::env::var(name).ok());
    let entry = entry.map_err(|error| Failure::usage(error.to_string()))?;
    let Some(entry) = entry else { return Ok(false) };
    settings.insert(jaas_file::KEY, entry);
    Ok(true)
}

/// Adds the trust store in `KAFKA_OPTS` to settings that use TLS and have none. Returns whether it
/// did.
pub(crate) fn add_jvm_trust_store(settings: &mut Properties) -> bool {
    let lookup = |name: &str| std::env::var(name).ok();
    if let Some(warning) = jvm_stores::client_warning(settings, lookup) {
        warn(&warning);
    }
    let added = jvm_stores::client_settings(settings, lookup);
    for (key, value) in added.iter() {
        settings.insert(key, value);
    }
    added != Properties::default()
}

/// The file's bootstrap servers. Kafka's clients ignore a prefix such as `SASL_SSL://`.
pub(crate) fn bootstrap_servers(file: &Properties) -> Vec<String> {
    let key = if file.get(BOOTSTRAP_KEY).is_some() { BOOTSTRAP_KEY } else { BROKER_LIST_KEY };
    let address = |server: &str| server.split_once("://").map_or(server, |(_, rest)| rest).into();
    file.list(key).into_iter().map(address).collect()
}

/// The properties file to read, and the precedence of its addresses.
fn select_file(args: &SettingsArgs, origins: Origins) -> Result<Option<Source>, Failure> {
    let file = args.command_config.as_ref().filter(|path| !path.is_empty());
    let file = file.filter(|_| origins.command_config >= origins.profile);
    let profile = args.profile.as_ref().filter(|name| !name.is_empty());
    let profile = profile.filter(|_| origins.profile >= origins.command_config);
    let origin = match origins.command_config.max(origins.profile) {
        Origin::Flag => Origin::FileFromFlag,
        _ => Origin::FileFromVariable,
    };
    match (file, profile) {
        (Some(_), Some(_)) if origin == Origin::FileFromFlag => {
            Err(Failure::usage("--command-config and --profile cannot be used together"))
        }
        (Some(_), Some(_)) => Err(Failure::usage(
            "OTTLA_COMMAND_CONFIG and OTTLA_PROFILE are both set; unset one, or choose with \
             --command-config or --profile",
        )),
        (Some(path), None) => Ok(Some(Source { path: path.into(), profile: None, origin })),
        (None, Some(name)) => {
            let name: Name = name.parse()?;
            let path = ProfileStore::locate()?.existing(&name)?;
            Ok(Some(Source { path, profile: Some(name), origin }))
        }
        (None, None) => {
            let has_address = origins.bootstrap.max(origins.http) > Origin::BuiltIn;
            // Without a home directory there are no profiles.
            let store = ProfileStore::locate().ok();
            let Some(store) = store.filter(|_| !has_address && args.profile.is_none()) else {
                return Ok(None);
            };
            let Some(name) = store.default_name()? else { return Ok(None) };
            let path = store.existing(&name)?;
            Ok(Some(Source { path, profile: Some(name), origin: Origin::DefaultProfile }))
        }
    }
}
