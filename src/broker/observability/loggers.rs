//! Presents the log filter as Kafka's named loggers (KIP-412).
//!
//! A logger is a module path with dots, such as `ottla.quorum`, because `kafka-configs` rejects
//! colons in a key. The filter's directives are the only state, so `/loglevel` shows the same levels.

use std::collections::BTreeMap;

use ottla_core::base::log_targets;
use tracing_subscriber::filter::LevelFilter;

/// The logger whose level applies if no other does.
pub const ROOT_LOGGER: &str = "root";

/// The loggers that always exist. Any other module becomes one when a directive names it.
const MODULES: &[&str] = &[
    "ottla",
    "ottla::api",
    "ottla::auth",
    "ottla::cert",
    "ottla::cluster",
    "ottla::controller",
    "ottla::coordinator",
    "ottla::group",
    "ottla::http",
    "ottla::log",
    "ottla::net",
    "ottla::node",
    "ottla::observability",
    "ottla::quorum",
    "ottla::replication",
    "ottla::tasks",
    "ottla::telemetry",
    "ottla::transaction",
    "ottla::transport",
    "quinn",
];

/// Kafka's level names. Nothing is logged above ERROR, so FATAL turns a logger off.
pub const LOGGER_LEVELS: [(&str, LevelFilter); 6] = [
    ("FATAL", LevelFilter::OFF),
    ("ERROR", LevelFilter::ERROR),
    ("WARN", LevelFilter::WARN),
    ("INFO", LevelFilter::INFO),
    ("DEBUG", LevelFilter::DEBUG),
    ("TRACE", LevelFilter::TRACE),
];

/// The level with this name in Kafka.
pub fn logger_level(name: &str) -> Option<LevelFilter> {
    LOGGER_LEVELS.iter().find(|(known, _)| *known == name).map(|(_, level)| *level)
}

/// The directives of a log filter.
#[derive(Debug)]
pub(super) struct Directives {
    /// Levels by the prefix of a module path. The root's prefix is empty.
    levels: BTreeMap<String, LevelFilter>,
    /// Directives that select spans or fields. They have no logger, and are kept unchanged.
    others: Vec<String>,
}

impl Directives {
    /// Parses the text that a filter prints.
    pub(super) fn parse(filter: &str) -> Self {
        let (mut levels, mut others) = (BTreeMap::new(), Vec::new());
        for directive in filter.split(',').filter(|directive| !directive.is_empty()) {
            let (target, level) = directive.rsplit_once('=').unwrap_or(("", directive));
            match level.parse() {
                Ok(level) if !target.contains('[') => drop(levels.insert(target.to_owned(), level)),
                _ => others.push(directive.to_owned()),
            }
        }
        Self { levels, others }
    }

    /// Every logger with the name of its effective level.
    pub(super) fn loggers(&self) -> BTreeMap<String, &'static str> {
        let filter = Self::parse(&log_targets::to_targets(&self.to_text()));
        let level = |path: &str| {
            let target = log_targets::to_targets(path);
            // Of two prefixes of one target, the longer sorts last.
            let nearest = filter.levels.iter().rfind(|(prefix, _)| target.starts_with(*prefix));
            let level = nearest.map_or(LevelFilter::OFF, |(_, level)| *level);
            LOGGER_LEVELS.iter().find(|(_, known)| *known == level).map_or("", |(name, _)| *name)
        };
        self.paths().map(|path| (logger_name(path), level(path))).collect()
    }

    /// Sets the level of a logger. With `None`, the logger inherits its level again.
    pub(super) fn set(&mut self, logger: &str, level: Option<LevelFilter>) {
        let path = self.paths().find(|path| logger_name(path) == logger);
        let Some(path) = path.map(str::to_owned) else { return };
        match level {
            Some(level) => self.levels.insert(path, level),
            None => self.levels.remove(&path),
        };
    }

    /// The text to build a filter from.
    pub(super) fn to_text(&self) -> String {
        let root = self.levels.get("").unwrap_or(&LevelFilter::OFF).to_string();
        let levels = self.levels.iter().filter(|(path, _)| !path.is_empty());
        let levels = levels.map(|(path, level)| format!("{path}={level}"));
        [root].into_iter().chain(levels).chain(self.others.clone()).collect::<Vec<_>>().join(",")
    }

    fn paths(&self) -> impl Iterator<Item = &str> {
        [""].into_iter()
            .chain(MODULES.iter().copied())
            .chain(self.levels.keys().map(String::as_str))
    }
}

fn logger_name(path: &str) -> String {
    match path {
        "" => ROOT_LOGGER.to_owned(),
        _ => path.replace("::", "."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogLevel;

    #[test]
    fn every_listed_logger_selects_a_module() {
        let sources = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        for name in MODULES.iter().filter(|name| name.starts_with("ottla::")) {
            let path = log_targets::to_targets(name).replace("ottla_", "").replace("::", "/");
            let exists =
                [sources.join(&path), sources.join("..").join(&path)].map(|it| it.is_dir());
            assert!(exists.contains(&true), "{name}");
        }
    }

    #[test]
    fn a_logger_has_the_level_of_its_nearest_directive() {
        let (log, _filter) = LogLevel::detached("warn,ottla=info,ottla::quorum::raft=off");
        let loggers = log.loggers();
        let levels = ["root", "quinn", "ottla", "ottla.quorum", "ottla.http", "ottla.quorum.raft"]
            .map(|name| loggers[name]);
        assert_eq!(levels, ["WARN", "WARN", "INFO", "INFO", "INFO", "FATAL"]);
    }

    #[test]
    fn changing_a_logger_edits_only_its_directive() {
        let (log, _filter) = LogLevel::detached("info,ottla::net=trace,[request]=debug");
        let changes = [("ottla.quorum", Some(LevelFilter::DEBUG)), ("ottla.net", None)];
        log.set_loggers(&changes).unwrap();
        log.set_loggers(&[(ROOT_LOGGER, Some(LevelFilter::WARN))]).unwrap();
        let current = log.current();
        let mut directives: Vec<_> = current.split(',').collect();
        directives.sort_unstable();
        assert_eq!(directives, ["[request]=debug", "ottla::quorum=debug", "warn"]);
        assert_eq!(log.loggers()["ottla.net"], "WARN");
    }
}
