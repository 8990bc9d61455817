//! Checks of a node's configuration that need more than the `config` module: key stores, SASL
//! mechanisms and certificates. They open no port and write no file.

use std::io;

use super::{ProcessError, check_config, credentials, process::in_words};
use crate::{
    auth::Authenticator,
    base::{Clock as _, SystemClock},
    cluster::loopback_warnings,
    config::{HttpListener, Loaded},
    http::Tls,
    observability::logging,
};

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
            Ok(properties) => properties.and_then(|it| Some(Tls::load(it).err()?.to_string())),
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
    // Only a new cluster needs the password.
    warnings.extend(config.bootstrap_superuser().err().map(|it| loaded.locate(&it.to_string())));
    Ok(warnings)
}

/// The broken rules, and the invalid TLS and SASL settings of the client listeners.
fn client_problems(loaded: &Loaded) -> Vec<String> {
    let config = &loaded.config;
    let rules = check_config(config).err().map(|error| error.to_string()).unwrap_or_default();
    let authenticator = Authenticator::default();
    let listeners = config.listeners.iter().filter(|one| one.protocol.has_sasl());
    let sasl = listeners
        .filter_map(|one| authenticator.listener(&one.name, config.layers(&(), &())).err());
    rules.lines().map(str::to_owned).chain(sasl.map(|error| error.to_string())).collect()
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
