//! The log on standard error, with levels that can change while the worker runs.
//!
//! A logger is a module path, such as `ottla_connect::task`, or `root`.

use std::collections::BTreeMap;

use ottla_logging::Stderr;
use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::{Registry, filter::Targets, prelude::*, reload};

const ROOT: &str = "root";
const LOGGERS_MAX: usize = 256;
/// These libraries log statements and their parameters at the debug level.
const CAPPED: [&str; 1] = ["tokio_postgres"];
/// A worker's logger, and the crate with its authentication and state topics, which it also covers.
const WORKER: &str = "ottla_connect";
const SERVICE: &str = "ottla_service";

#[derive(Debug, Clone, Copy)]
pub struct Logger {
    pub level: LevelFilter,
    /// When the REST API last set it, in milliseconds since the Unix epoch.
    pub modified_ms: Option<i64>,
}

/// The levels of the log.
pub struct Loggers {
    by_name: Mutex<BTreeMap<String, Logger>>,
    handle: Option<reload::Handle<Targets, Registry>>,
}

impl Default for Loggers {
    /// Levels that control no log.
    fn default() -> Self {
        let root = Logger { level: LevelFilter::INFO, modified_ms: None };
        Self { by_name: Mutex::new([(ROOT.to_owned(), root)].into()), handle: None }
    }
}

impl Loggers {
    /// Starts the log of the process. `filter` is like `info,ottla_connect::task=debug`.
    pub fn install(filter: &str) -> anyhow::Result<Self> {
        let (targets, mut loggers) = (filter.parse::<Targets>()?, Self::default());
        let by_name = loggers.by_name.get_mut();
        for (name, level) in targets.iter().chain(targets.default_level().map(|it| (ROOT, it))) {
            by_name.insert(name.to_owned(), Logger { level, modified_ms: None });
        }
        let (filter, handle) = reload::Layer::new(targets_of(by_name));
        let lines = ottla_logging::layer(false, Stderr::QUEUE);
        tracing_subscriber::registry().with(filter).with(lines).try_init()?;
        Ok(Self { handle: Some(handle), ..loggers })
    }

    pub fn all(&self) -> BTreeMap<String, Logger> {
        self.by_name.lock().clone()
    }

    /// Sets a logger and those below it, and returns their names. `None` if there are too many.
    pub fn set(&self, name: &str, level: LevelFilter, now_ms: i64) -> Option<Vec<String>> {
        let mut by_name = self.by_name.lock();
        if by_name.len() >= LOGGERS_MAX && !by_name.contains_key(name) {
            return None;
        }
        let (new, mut changed) = (Logger { level, modified_ms: Some(now_ms) }, Vec::new());
        by_name.entry(name.to_owned()).or_insert(new);
        for (other, logger) in by_name.iter_mut() {
            if name == ROOT || other.starts_with(name) {
                if logger.level != level {
                    *logger = new;
                }
                changed.push(other.clone());
            }
        }
        if let Some(handle) = &self.handle {
            // It fails only if the subscriber is gone.
            let _ = handle.reload(targets_of(&by_name));
        }
        Some(changed)
    }
}

fn targets_of(by_name: &BTreeMap<String, Logger>) -> Targets {
    let is_capped = |name: &str| CAPPED.iter().any(|library| name.starts_with(library));
    let mut targets = Targets::new();
    for (name, logger) in by_name.iter().filter(|(name, _)| !is_capped(name)) {
        targets = match name.as_str() {
            ROOT => targets.with_default(logger.level),
            WORKER => targets.with_targets([(WORKER, logger.level), (SERVICE, logger.level)]),
            _ => targets.with_target(name, logger.level),
        };
    }
    targets.with_targets(CAPPED.map(|library| (library, LevelFilter::WARN)))
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn a_level_applies_to_the_loggers_below_but_not_to_capped_libraries() {
        let loggers = Loggers::default();
        assert_eq!(loggers.set("a::b", LevelFilter::DEBUG, 1).unwrap(), ["a::b"]);
        let enables = |target| targets_of(&loggers.all()).would_enable(target, &Level::DEBUG);
        assert!(enables("a::b::c") && !enables("a"));
        assert_eq!(loggers.set("a", LevelFilter::WARN, 2).unwrap(), ["a", "a::b"]);
        assert!(!enables("a::b::c"));
        loggers.set("tokio_postgres::query", LevelFilter::TRACE, 3);
        assert_eq!(loggers.set(ROOT, LevelFilter::TRACE, 4).unwrap().len(), 4);
        assert!(enables("z") && !enables("tokio_postgres::query"));
        assert!(
            (0..LOGGERS_MAX).any(|n| loggers.set(&n.to_string(), LevelFilter::OFF, 5).is_none())
        );
    }

    #[test]
    fn the_workers_logger_covers_the_service_crate() {
        let loggers = Loggers::default();
        let enables = |target| targets_of(&loggers.all()).would_enable(target, &Level::DEBUG);
        let (owners, callers) =
            ("ottla_service::security::owners", "ottla_service::security::callers");
        loggers.set("ottla_connect::task", LevelFilter::DEBUG, 1);
        assert!(!enables(owners));
        loggers.set("ottla_connect", LevelFilter::DEBUG, 2);
        assert!(enables(owners) && enables(callers) && enables("ottla_service::topic_log"));
        loggers.set(owners, LevelFilter::WARN, 3);
        assert!(!enables(owners) && enables(callers));
    }
}
