//! Checks the dependencies between crates.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use crate::layers::CRATES;

#[test]
fn crates_depend_only_on_the_layers_below_them() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut table: BTreeMap<&str, &[&str]> = CRATES.iter().copied().collect();
    for entry in fs::read_dir(root).unwrap() {
        let entry = entry.unwrap();
        let Ok(manifest) = fs::read_to_string(entry.path().join("Cargo.toml")) else { continue };
        let manifest: toml::Table = manifest.parse().unwrap();
        let name = entry.file_name().into_string().unwrap();
        let allowed = table.remove(&*name).unwrap_or_else(|| panic!("{name} is not in the table"));
        let sections = ["dependencies", "dev-dependencies", "build-dependencies"];
        let lists = sections.into_iter().filter_map(|section| manifest.get(section)?.as_table());
        for dependency in lists.flat_map(toml::Table::keys) {
            let is_allowed = match dependency.strip_prefix("ottla") {
                Some("-features") => true,
                Some(rest) => allowed.contains(&rest.trim_start_matches('-')),
                None => true,
            };
            assert!(is_allowed, "{name} depends on {dependency}");
        }
    }
    assert!(table.is_empty(), "these crates do not exist: {table:?}");
}

#[test]
fn no_service_depends_on_another_or_on_the_broker() {
    let services = ["registry", "console", "link", "connect", "sql"];
    for service in services {
        let tree = dependency_tree(&format!("ottla-{service}"));
        assert!(tree.contains("ottla-client"), "the lock file lacks {service}");
        for other in services.into_iter().chain(["broker"]).filter(|other| *other != service) {
            assert!(!tree.contains(&format!("ottla-{other}")), "{service} depends on {other}");
        }
    }
}

/// An edit of a command or of the console then rebuilds no simulator, and the reverse.
#[test]
fn the_simulators_and_the_commands_do_not_depend_on_each_other() {
    let roots = ["ottla-cli", "chaos", "raft-tests"];
    for root in roots {
        let tree = dependency_tree(root);
        assert!(tree.contains("ottla-broker"), "the lock file lacks {root}");
        for other in roots.into_iter().filter(|other| *other != root) {
            assert!(!tree.contains(other), "{root} depends on {other}");
        }
    }
}

/// The packages that `root` needs, directly or not, for its build or its tests.
fn dependency_tree(root: &str) -> BTreeSet<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.lock");
    let lock: toml::Table = fs::read_to_string(path).expect("a lock file").parse().expect("TOML");
    let packages = lock["package"].as_array().expect("a list of packages");
    let (mut found, mut pending) = (BTreeSet::new(), vec![root]);
    while let Some(name) = pending.pop() {
        if found.insert(name.to_owned()) {
            let versions = packages.iter().filter(|it| it["name"].as_str() == Some(name));
            let entries = versions.filter_map(|it| it.get("dependencies")?.as_array()).flatten();
            // An entry is a name, followed by a version if there are several.
            pending.extend(entries.filter_map(|entry| entry.as_str()?.split(' ').next()));
        }
    }
    found
}

#[test]
fn the_node_builds_neither_arrow_nor_parquet_nor_datafusion() {
    let is_heavy = |name: &String| {
        ["ottla-connect", "ottla-sql"].contains(&name.as_str())
            || matches!(name.split('-').next(), Some("arrow" | "parquet" | "datafusion"))
    };
    for root in ["ottla", "chaos", "raft-tests"] {
        let heavy: Vec<_> = dependency_tree(root).into_iter().filter(is_heavy).collect();
        assert!(heavy.is_empty(), "{root} depends on {heavy:?}");
    }
    let connect = dependency_tree("ottla-connect");
    assert!(connect.contains("parquet") && !connect.contains("datafusion"));
    assert!(dependency_tree("ottla-sql").contains("datafusion"));
}
