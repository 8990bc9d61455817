//! A released logger name must select the same modules, also after they have moved.

use std::{collections::BTreeSet, fs, path::Path};

use ottla_core::base::log_targets::to_targets;
use ottla_service::logging::moved;
use tempfile::TempDir;
use tracing_subscriber::filter::{LevelFilter, Targets};

use crate::{
    cluster::Cluster,
    snapshot::{Snapshot, binary, is_recording},
};

/// The oldest first. Modules move between releases, and names are only comparable within a release.
const SNAPSHOTS: [&str; 2] = ["logger-names.txt", "logger-names-0.4.0.txt"];

/// An entry is the target that a module's events had in a release.
#[test]
fn logger_names_lead_to_modules_that_log() {
    let targets = event_targets();
    if is_recording() {
        let [earlier @ .., mut newest] = SNAPSHOTS.map(Snapshot::load);
        let is_new = |name: &&String| earlier.iter().all(|old| !old.released().contains(*name));
        let new_names = targets.iter().filter(is_new);
        for name in newest.released().iter().chain(new_names).cloned().collect::<Vec<_>>() {
            newest.insert(name);
        }
        newest.finish();
    }
    for snapshot in SNAPSHOTS {
        Snapshot::check_each(snapshot, |name| {
            let module = target_of(name);
            targets.iter().any(|it| *it == module || it.starts_with(&format!("{module}::")))
        });
    }
}

/// A directive matches by prefix, so `ottla::tier` also selects `ottla::tier_writer`.
#[test]
fn a_logger_and_its_parents_select_what_they_did() {
    let snapshots = SNAPSHOTS.map(Snapshot::load);
    // These modules log nothing themselves, but their names are prefixes of others that do.
    let mut loggers = BTreeSet::from(["ottla", "ottla_broker::share", "ottla_broker::tier"]);
    let mut checked = BTreeSet::new();
    for snapshot in &snapshots {
        for name in snapshot.released() {
            loggers.extend(name.match_indices("::").map(|(end, _)| &name[..end]));
            loggers.insert(name);
        }
        // A logger keeps the meaning that it had in its first release.
        check_selection(loggers.difference(&checked).copied().collect(), snapshot.released());
        checked.clone_from(&loggers);
    }
}

/// Checks that each logger selects exactly those of `names` that start with it.
fn check_selection(loggers: Vec<&str>, names: &BTreeSet<String>) {
    let modules: Vec<_> = names.iter().map(|it| (it, target_of(it))).collect();
    for logger in loggers {
        let public = logger.replace("ottla_broker::", "ottla::");
        let filter: Targets = to_targets(&format!("warn,{public}=debug")).parse().expect(logger);
        // The modules that moved to `ottla_service` were released under both names.
        let in_worker = moved(logger).filter(|it| it.starts_with("ottla_connect"));
        let filter = filter.with_targets(in_worker.map(|it| (it, LevelFilter::DEBUG)));
        let level = |target: &str, level: LevelFilter| {
            filter.would_enable(target, &level.into_level().expect("a level"))
        };
        for (name, target) in &modules {
            assert!(level(target, LevelFilter::WARN), "{public}=debug silences {target}");
            let is_selected = level(target, LevelFilter::DEBUG);
            assert_eq!(is_selected, name.starts_with(logger), "{public}=debug, and {target}");
        }
    }
}

#[test]
fn kafka_loggers_are_listed() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(&binary(), dir.path(), 1);
    let mut snapshot = Snapshot::load("logger-names-kafka.txt");
    for row in cluster.must("config get --broker-loggers 1")[0].as_array().unwrap() {
        snapshot.insert(row["key"].as_str().unwrap().to_owned());
    }
    snapshot.finish();
}

/// The target that the events of a released module have in this build.
fn target_of(name: &str) -> String {
    let in_node = || to_targets(name).split(',').next().expect("a directive").to_owned();
    moved(name).next().unwrap_or_else(in_node)
}

/// The targets of the events in the working tree's `src/`.
fn event_targets() -> BTreeSet<String> {
    let mut targets = BTreeSet::new();
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    for path in entries.expect("list src").map(|entry| entry.expect("read an entry").path()) {
        let name = path.file_name().and_then(|name| name.to_str()).expect("a name");
        collect_targets(&path, &format!("ottla_{name}"), &mut targets);
    }
    targets
}

fn collect_targets(path: &Path, module: &str, targets: &mut BTreeSet<String>) {
    if path.is_dir() {
        for entry in fs::read_dir(path).expect("list a folder") {
            let path = entry.expect("read an entry").path();
            match path.file_stem().and_then(|name| name.to_str()).expect("a name") {
                "web" => {}
                name if name.ends_with("tests") => {}
                "mod" | "lib" | "main" => collect_targets(&path, module, targets),
                name => collect_targets(&path, &format!("{module}::{name}"), targets),
            }
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let text = fs::read_to_string(path).expect("read a source file");
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let is_called = |name: &str| {
            let mut calls = code.match_indices(name);
            calls.any(|(at, _)| !code[..at].ends_with(|c: char| c == '_' || c.is_alphanumeric()))
        };
        if let Some((_, rest)) = code.split_once("event!(target: \"") {
            targets.extend(rest.split('"').next().map(str::to_owned));
        } else if code.contains("target: AUDIT_TARGET") {
            targets.insert(ottla_core::base::log_targets::AUDIT_TARGET.to_owned());
        } else if ["trace!(", "debug!(", "info!(", "warn!(", "error!("].into_iter().any(is_called) {
            targets.insert(module.to_owned());
        }
    }
}
