//! Checks the dependencies between crates.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use crate::{
    layers::CRATES,
    sources::{entries, root},
};

/// The names of the crates in a folder of the tree, without `ottla-`.
pub(crate) fn crates_in(folder: &str) -> BTreeSet<String> {
    let crates = entries(&root().join(folder)).filter(|path| path.join("Cargo.toml").exists());
    crates.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect()
}

/// The workspace's crates that the one in `directory` names for its build or its tests, without
/// `ottla-`.
pub(crate) fn direct_dependencies(directory: &str) -> BTreeSet<String> {
    let manifest = fs::read_to_string(root().join(directory).join("Cargo.toml"));
    let manifest: toml::Table = manifest.expect("a manifest").parse().expect("TOML");
    let sections = ["dependencies", "dev-dependencies", "build-dependencies"];
    let lists = sections.into_iter().filter_map(|section| manifest.get(section)?.as_table());
    let names = lists.flat_map(toml::Table::keys).filter_map(|name| name.strip_prefix("ottla"));
    names.map(|name| name.trim_start_matches('-').to_owned()).collect()
}

#[test]
fn crates_depend_only_on_the_layers_below_them() {
    let table: BTreeMap<&str, &[&str]> = CRATES.iter().copied().collect();
    let broker = crates_in("src/broker");
    let mut directories: Vec<_> =
        crates_in("src").into_iter().map(|name| (format!("src/{name}"), name)).collect();
    directories.extend(broker.iter().map(|name| (format!("src/broker/{name}"), "broker".into())));
    let connect = crates_in("src/connect").into_iter();
    directories.extend(connect.map(|name| (format!("src/connect/{name}"), "connect".into())));
    let layers: BTreeSet<_> = directories.iter().map(|(_, layer)| layer.as_str()).collect();
    assert_eq!(layers, table.keys().copied().collect());
    for (directory, layer) in &directories {
        for dependency in direct_dependencies(directory) {
            let folder = dependency.split('-').next().unwrap();
            let needed = if broker.contains(&dependency) { "broker" } else { folder };
            let is_allowed = needed == "features" || table[layer.as_str()].contains(&needed);
            assert!(is_allowed, "{directory} depends on {dependency}");
        }
    }
}

/// Their tests then start without compiling RocksDB, and the controller's decisions cannot propose.
#[test]
fn the_data_plane_and_the_controller_do_not_depend_on_the_quorum() {
    assert!(dependency_tree("ottla-quorum").contains("rocksdb"));
    for name in ["log", "transport", "controller", "coordinators", "tiering", "replication"] {
        let tree = dependency_tree(&format!("ottla-{name}"));
        assert!(tree.contains("ottla-core"), "the lock file lacks {name}");
        assert!(!tree.contains("rocksdb"), "{name} depends on RocksDB");
    }
}

#[test]
fn connects_runtime_and_its_connectors_meet_only_in_their_interface() {
    for name in crates_in("src/connect") {
        let tree = dependency_tree(&format!("ottla-connect-{name}"));
        assert!(tree.contains("ottla-connect-api"), "the lock file lacks {name}");
        assert_eq!(tree.contains("ottla-connect-runtime"), name == "runtime", "{name}");
    }
    // The lock file also lists the connectors that the runtime's tests run.
    let manifest = fs::read_to_string(root().join("src/connect/runtime/Cargo.toml")).unwrap();
    let manifest: toml::Table = manifest.parse().unwrap();
    let names = manifest["dependencies"].as_table().unwrap().keys();
    let own: Vec<_> = names.filter_map(|name| name.strip_prefix("ottla-connect-")).collect();
    assert_eq!(own, ["api", "transform"]);
}

#[test]
fn no_service_depends_on_another_or_on_the_broker() {
    let services = ["registry", "console", "link", "connect", "sql"];
    let broker = crates_in("src/broker");
    for service in services {
        let tree = dependency_tree(&format!("ottla-{service}"));
        assert!(tree.contains("ottla-client"), "the lock file lacks {service}");
        let others = services.into_iter().filter(|other| *other != service);
        for other in others.chain(broker.iter().map(String::as_str)) {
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
        assert!(tree.contains("ottla-quorum"), "the lock file lacks {root}");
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
