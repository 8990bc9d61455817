//! The process's own log: lines on standard error, as text or JSON.
//!
//! Levels are given as directives, separated by commas: a level (`info`) for everything, and a
//! module with its level (`ottla::quorum=debug`) for that module.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::{base::log_targets, config::LogFormat};
use ottla_logging::Stderr;
use parking_lot::Mutex;
use tracing_subscriber::{
    EnvFilter, Layer, Registry,
    filter::{FilterExt as _, LevelFilter, ParseError, Targets},
    fmt::writer::{Tee, WithFilter},
    layer::SubscriberExt as _,
    reload,
    util::{SubscriberInitExt as _, TryInitError},
};

use super::{loggers::Directives, recent_log::RecentLog};

/// Changes the level of the process's log while it runs. Clones change the same.
#[derive(Debug, Clone)]
pub struct LogLevel {
    filter: reload::Handle<EnvFilter, Registry>,
    /// The operator's directives, with public paths. The filter may have more, for moved modules.
    directives: Arc<Mutex<String>>,
    recent: Arc<RecentLog>,
}

/// Why directives were refused.
#[derive(Debug, thiserror::Error)]
pub enum InvalidLevel {
    /// There are none.
    #[error("no log level given: use one of off, error, warn, info, debug or trace")]
    Empty,
    /// A word that is no level, and would be taken for a module.
    #[error(
        "{0:?} is not a log level: use off, error, warn, info, debug or trace, or MODULE=LEVEL for \
         one module"
    )]
    NotALevel(String),
    /// Malformed otherwise.
    #[error("the directives are malformed: {0}")]
    Malformed(#[from] ParseError),
}

/// Why the log was not set up.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The level is not usable.
    #[error(transparent)]
    Level(#[from] InvalidLevel),
    /// Something else in the process has set one up.
    #[error("logging is already initialized")]
    Twice(#[from] TryInitError),
}

/// Why the level was not changed.
#[derive(Debug, thiserror::Error)]
pub enum SetLevelError {
    /// The level is not usable.
    #[error(transparent)]
    Level(#[from] InvalidLevel),
    /// The log has ended.
    #[error("logging has shut down")]
    Ended(#[from] reload::Error),
}

/// Sets up the log of the process, once. A background thread writes the lines, and the exit of the
/// calling thread waits up to five seconds for it.
///
/// # Errors
/// If `level` is invalid, or the process already has a log.
pub fn init(level: &str, format: LogFormat) -> Result<LogLevel, InitError> {
    let (level, filter) = LogLevel::new(level)?;
    let recent = WithFilter::new(Arc::clone(&level.recent), RecentLog::keeps);
    let is_json = matches!(format, LogFormat::Json);
    let lines = ottla_logging::layer(is_json, Tee::new(recent, Stderr::QUEUE));
    // Lowering the level must not turn off the audit log.
    let audit = Targets::new().with_target(log_targets::AUDIT_TARGET, LevelFilter::INFO);
    tracing_subscriber::registry().with(lines.with_filter(filter.or(audit))).try_init()?;
    Ok(level)
}

impl LogLevel {
    fn new(directives: &str) -> Result<(Self, reload::Layer<EnvFilter, Registry>), InvalidLevel> {
        let (filter, handle) = reload::Layer::new(parse(directives)?);
        let directives = Arc::new(Mutex::new(normalize(directives)?));
        Ok((Self { filter: handle, directives, recent: Arc::default() }, filter))
    }

    /// The directives in force.
    #[must_use]
    pub fn current(&self) -> String {
        self.directives.lock().clone()
    }

    /// Replaces all directives.
    ///
    /// # Errors
    /// If they are malformed. The current ones then stay in force.
    pub fn set(&self, directives: &str) -> Result<(), SetLevelError> {
        self.replace(&mut self.directives.lock(), directives)
    }

    /// The newest lines of the log.
    pub fn recent_lines(&self) -> String {
        self.recent.text()
    }

    /// Every logger with the name of its effective level.
    pub fn loggers(&self) -> BTreeMap<String, &'static str> {
        Directives::parse(&self.current()).loggers()
    }

    /// Sets or removes the levels of loggers, atomically with respect to other changes.
    pub fn set_loggers(
        &self,
        changes: &[(&str, Option<LevelFilter>)],
    ) -> Result<(), SetLevelError> {
        let mut current = self.directives.lock();
        let mut directives = Directives::parse(&current);
        for (logger, level) in changes {
            directives.set(logger, *level);
        }
        self.replace(&mut current, &directives.to_text())
    }

    fn replace(&self, current: &mut String, directives: &str) -> Result<(), SetLevelError> {
        let (filter, normalized) = (parse(directives)?, normalize(directives)?);
        self.filter.reload(filter)?;
        *current = normalized;
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn detached(level: &str) -> (Self, reload::Layer<EnvFilter, Registry>) {
        Self::new(level).expect("a level")
    }
}

/// Gives each module one name and one directive, and sorts the most specific first.
fn normalize(directives: &str) -> Result<String, InvalidLevel> {
    Ok(EnvFilter::try_new(log_targets::to_public_paths(directives))?.to_string())
}

pub fn parse(directives: &str) -> Result<EnvFilter, InvalidLevel> {
    let mut any = false;
    for directive in directives.split(',').map(str::trim).filter(|one| !one.is_empty()) {
        any = true;
        // The filter would take a misspelt level for a module, and silence all others.
        let is_word = !directive.contains(['=', '[']);
        if is_word && directive.parse::<LevelFilter>().is_err() {
            return Err(InvalidLevel::NotALevel(directive.to_owned()));
        }
    }
    if !any {
        return Err(InvalidLevel::Empty);
    }
    Ok(EnvFilter::try_new(log_targets::to_targets(directives))?)
}
