//! Checks of a node's configuration that need more than the `config` module: key stores, SASL
//! mechanisms and certificates. They open no port and write no file.

use std::{fs, io};

use ottla_access::auth::Authenticator;
use ottla_cluster::loopback_warnings;
use ottla_core::{
    base::{Clock as _, SystemClock},
    config::{HttpListener, Loaded, NodeConfig, SuperuserError, Violation, check_startup},
    http::Tls,
    tls::FileValues,
};
use ottla_log::{MetaProperties, checkpoint::META_PROPERTIES};
use ottla_metadata::{ConfigResource, MetadataImage};
use ottla_observability::logging;
use ottla_tasks::tls::Source;
use tracing::warn;

use super::{ProcessError, credentials, process::in_words, startup_topics};

const NO_ENCRYPTION_KEY: &str = "ottla.remote.url: an object store requires \
    ottla.remote.encryption.key, because it receives the cluster's passwords and compacted topics. \
    Set the same key on every node. If the cluster has none yet, generate it with \
    `openssl rand -base64 32`, and keep a copy outside the cluster: a restore needs it";

/// The checks that precede a start. `log_level` overrides `ottla.log.level`.
pub(super) fn before_start(loaded: &Loaded, log_level: Option<&str>) -> Result<(), ProcessError> {
    let mut problems = client_problems(loaded);
    if log_level.is_none() {
        problems.extend(log_level_problem(loaded));
    }
    if !problems.is_empty() {
        // The log has not started, and a warning may name the cause.
        problems.extend(loaded.warnings.iter().map(|warning| format!("warning: {warning}")));
    }
    reject(loaded, &problems)
}

/// Checks what a start would, except for ports and log directories. Returns warnings.
///
/// # Errors
/// With every problem that was found.
pub fn check_settings(loaded: &Loaded) -> Result<Vec<String>, ProcessError> {
    let config = &loaded.config;
    let mut problems = client_problems(loaded);
    problems.extend(log_level_problem(loaded));
    let operator = config.http_listener.as_ref().map(|_| HttpListener::OPERATOR);
    let registry = config.registry_listener().map(|_| HttpListener::REGISTRY);
    for listener in operator.into_iter().chain(registry) {
        let error = match config.http_tls_properties(listener) {
            Ok(properties) => properties
                .and_then(|it| Some(Tls::load(it, FileValues::default()).err()?.to_string())),
            Err(error) => Some(error.to_string()),
        };
        problems.extend(error.map(|error| format!("{}: {error}", listener.tls_key)));
    }
    if let Some(files) = credentials::files(config)
        && let Err(error) = files.load(config.node_id, SystemClock.wall_ms())
    {
        problems.push(format!("ottla.cluster.tls.cert: {}", in_words(&error)));
    }
    reject(loaded, &problems)?;
    let mut warnings = loopback_warnings(config);
    warnings.extend(super::security_warnings::collect(config));
    warnings.extend(super::remote::store(config).ok().flatten().and_then(|it| it.warning()));
    warnings.extend(superuser_warning(config).map(|warning| loaded.locate(&warning)));
    warnings.extend(startup_topics::problems(loaded).iter().map(|problem| loaded.locate(problem)));
    Ok(warnings)
}

/// The password is needed until the user exists, which only the metadata store records. A member of
/// a cluster may omit the key, but a wrong path still matters while a running cluster is secured.
fn superuser_warning(config: &NodeConfig) -> Option<String> {
    let error = config.bootstrap_superuser().err()?;
    if !matches!(error, SuperuserError::NoFile) {
        return Some(format!("{error}; if the user already exists, remove this key"));
    }
    let meta = fs::read(config.metadata_home().join(META_PROPERTIES)).unwrap_or_default();
    let is_member = MetaProperties::decode(&meta).is_ok_and(|meta| meta.cluster_id.is_some());
    (!is_member).then(|| format!("{error}, unless the user already exists"))
}

/// The broken rules, and the invalid startup topics and TLS and SASL settings of client listeners.
fn client_problems(loaded: &Loaded) -> Vec<String> {
    let config = &loaded.config;
    let rules =
        check_config(config, false).err().map(|error| error.to_string()).unwrap_or_default();
    let authenticator = Authenticator::default();
    let listeners = config.listeners.iter().filter(|one| one.protocol.has_sasl());
    let sasl = listeners
        .filter_map(|one| authenticator.listener(&one.name, config.layers(&(), &())).err());
    let mut problems: Vec<_> = rules.lines().map(str::to_owned).collect();
    problems.extend(sasl.map(|error| error.to_string()));
    if startup_topics::is_strict(loaded) {
        problems.extend(startup_topics::problems(loaded));
    }
    problems
}

/// The minimum is the cluster's, so that all agree about it: a node's file does no more than propose
/// one to a cluster that has none.
pub(super) fn compare_min_isr(config: &NodeConfig, image: &MetadataImage) {
    let name = "min.insync.replicas";
    let cluster_default = image.config_map(&ConfigResource::all_brokers());
    let (cluster, file) = (cluster_default.get(name), config.settings.get(name));
    if let (Some(cluster), Some(file)) = (cluster, file)
        && cluster != file
    {
        warn!(
            cluster,
            file,
            "{name} in the config file is overridden by the cluster-wide value: change that with \
             `ottla config set`"
        );
    } else if file.is_some() && image.is_min_isr_unset() {
        warn!(
            file,
            "{name} in the config file applies only once this node is the controller: set it with \
             `ottla config set --brokers`"
        );
    }
}

/// Fails if the node must not start with `config`, with one line for each reason. Reads the key
/// stores of its listeners. An embedded node `has_credentials` that its settings do not name.
pub(super) fn check_config(config: &NodeConfig, has_credentials: bool) -> io::Result<()> {
    let mut violations = check_startup(config);
    if has_credentials {
        violations.retain(|one| *one != Violation::ControllerWithoutCredentials);
    }
    let mut reasons: Vec<_> = violations.iter().map(ToString::to_string).collect();
    let tls = Source::all(config.layers(&(), &()), &config.listeners, &FileValues::default());
    reasons.extend(tls.into_iter().flat_map(Source::problems).map(|error| error.to_string()));
    let opened =
        super::remote::store(config).and_then(|store| store.map(|it| it.open()).transpose());
    reasons.extend(opened.err().map(|error| error.to_string()));
    reasons.extend(encryption_key_problem(config));
    if reasons.is_empty() {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidInput, reasons.join("\n")))
}

/// A node uploads the passwords in the metadata and in compacted topics without an operator's request.
/// A restore uploads none, and must read the stores that earlier releases wrote without a key.
fn encryption_key_problem(config: &NodeConfig) -> Option<String> {
    let has_store = !matches!(super::remote::store(config), Ok(None));
    match super::restorer::keys(config) {
        Ok(keys) => (has_store && keys.is_empty()).then(|| NO_ENCRYPTION_KEY.to_owned()),
        Err(error) => Some(error.to_string()),
    }
}

fn log_level_problem(loaded: &Loaded) -> Option<String> {
    let error = logging::parse(&loaded.config.log_level).err()?;
    Some(format!("ottla.log.level: {error}"))
}

fn reject(loaded: &Loaded, problems: &[String]) -> Result<(), ProcessError> {
    if problems.is_empty() {
        return Ok(());
    }
    let located: Vec<_> = problems.iter().map(|problem| loaded.locate(problem)).collect();
    let source = io::Error::new(io::ErrorKind::InvalidInput, located.join("\n"));
    Err(ProcessError::System { what: "start with this configuration", source })
}
