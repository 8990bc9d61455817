//! Checks the code against the tables in `layers.rs`.

use std::{collections::BTreeSet, ffi::OsString, path::Path};

use crate::{
    layers::{LAYERED, WITHOUT_IO},
    sources::{Source, entries, is_part_of_name, root, sources, without_comments},
};

/// The imports of a file in a layered crate that its module's rule does not allow.
fn violations(source: &Source) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (directory, rules) in LAYERED {
        let is_in = |module: &str| source.path.starts_with(Path::new(directory).join(module));
        let Some((module, allowed)) = rules.iter().find(|(module, _)| is_in(module)) else {
            continue;
        };
        for path in source.crate_paths() {
            // A path that ends at the crate's root gives access to every module.
            let is_imported = |other: &&str| path.first().is_none_or(|first| first == other);
            for other in rules.iter().map(|(other, _)| *other).filter(is_imported) {
                if other != *module && !allowed.split(' ').any(|name| name == other) {
                    let file = source.path.display();
                    found.insert(format!("src/{file} imports {other}, which {module} may not"));
                }
            }
        }
    }
    found
}

#[test]
fn modules_import_only_what_the_table_allows() {
    let found: Vec<_> = sources().iter().flat_map(violations).collect();
    assert!(found.is_empty(), "see tests/architecture/layers.rs:\n{}\n", found.join("\n"));
}

#[test]
fn the_table_has_no_cycle() {
    for (_, rules) in LAYERED {
        let mut below = BTreeSet::new();
        for (module, imports) in *rules {
            for import in imports.split_whitespace() {
                assert!(below.contains(import), "{module} imports {import}, which is not below it");
            }
            assert!(below.insert(*module), "{module} has two rules");
        }
    }
}

#[test]
fn the_table_has_every_folder_and_module() {
    for (directory, rules) in LAYERED {
        let folders = entries(&root().join("src").join(directory)).filter(|path| path.is_dir());
        let folders: BTreeSet<_> = folders.map(|path| path.file_name().unwrap().into()).collect();
        let listed: BTreeSet<OsString> = rules.iter().map(|(module, _)| module.into()).collect();
        assert_eq!(listed, folders, "{directory}");
    }
}

#[test]
fn an_upward_import_is_found_in_every_form() {
    let is_allowed = |path: &str, text: &str| {
        let path = Path::new("broker/tiering").join(path);
        violations(&Source { path, text: text.into() }).is_empty()
    };
    assert!(is_allowed("tier/chunk.rs", "use crate::{bucket::Bucket, tier::Place};"));
    for (path, text) in [
        ("tier/chunk.rs", "use crate::backup::Header;"),
        ("tier/chunk.rs", "use crate::{bucket::Bucket, backup::{format::Header}};"),
        ("tier/chunk.rs", "fn f() { super::super::backup::write(); }"),
        ("tier/mod.rs", "use super::tier_reader::TierReader;"),
        ("tier/mod.rs", "use crate::{\n    bucket::Bucket, // a, b\n    backup::Header,\n};"),
        ("tier/mod.rs", "use crate::*;"),
        ("tier/mod.rs", "use crate as root;"),
        ("tier/mod.rs", "macro_rules! m { () => { $crate::backup::write() } }"),
    ] {
        assert!(!is_allowed(path, text), "{path}: {text}");
    }
}

#[test]
fn state_machines_do_no_io() {
    const IO: &str = "tokio rocksdb fs process thread SystemTime TcpListener TcpStream UdpSocket";
    let mut seen = BTreeSet::new();
    for source in sources() {
        let module = source.path.with_extension("");
        let Some((path, exceptions)) = WITHOUT_IO.iter().find(|it| module.starts_with(it.0)) else {
            continue;
        };
        seen.insert(path);
        let file = module.strip_prefix(path).unwrap().to_str().unwrap();
        if exceptions.iter().any(|it| file.starts_with(it)) {
            continue;
        }
        let code = without_comments(source.product_code());
        // As a part of a path, because a field may have such a name.
        let forms = |name| [format!("{name}::"), format!("std::{name}")];
        let forms = IO.split(' ').flat_map(forms).chain(["Instant::now".to_owned()]);
        let is_used = |form: &String| {
            code.match_indices(form).any(|(at, _)| !code[..at].ends_with(is_part_of_name))
        };
        let found: Vec<_> = forms.filter(is_used).collect();
        assert!(found.is_empty(), "src/{} may do no I/O: {found:?}", source.path.display());
    }
    let missing: Vec<_> = WITHOUT_IO.iter().filter(|it| !seen.contains(&it.0)).collect();
    assert!(missing.is_empty(), "these paths do not exist: {missing:?}");
}

#[test]
fn the_keyed_half_of_sql_does_not_use_datafusion() {
    const KEYED: [&str; 6] =
        ["model", "encoding", "date_pattern", "format", "operators", "runtime"];
    let mut seen = BTreeSet::new();
    for source in sources() {
        let is_in = |module: &&str| source.path.starts_with(Path::new("sql").join(module));
        let Some(module) = KEYED.into_iter().find(is_in) else { continue };
        seen.insert(module);
        let path = source.path.display();
        assert!(!source.text.contains("datafusion"), "src/{path} uses DataFusion");
        // Tests may plan their queries from SQL.
        let is_server_test = source.path.iter().any(|it| it == "servers" || it == "servers.rs");
        if !source.is_test() && !is_server_test {
            for import in source.crate_paths().iter().filter_map(|path| path.first()) {
                assert!(KEYED.contains(&import.as_str()), "src/{path} imports {import}");
            }
        }
    }
    assert_eq!(seen, KEYED.into());
}

/// The released functions that open a store or a directory take no lock and check no identity.
#[test]
fn a_nodes_directories_are_opened_in_one_place() {
    let openers = ["RocksStore::open", "ReplaceableStore::new", "StdDir::create", "StdDir::at"];
    let owners = ["broker/node/directories/locked.rs", "broker/quorum/store"];
    for source in sources().iter() {
        let code = without_comments(source.product_code());
        let opener = openers.iter().find(|opener| code.contains(**opener));
        let is_owner = owners.iter().any(|path| source.path.starts_with(path));
        let path = source.path.display();
        assert!(
            opener.is_none() || is_owner,
            "src/{path} calls {opener:?}; use node::directories::locked"
        );
    }
}

/// A database that is opened or closed outside the gate can crash the exit of its process.
#[test]
fn rocksdb_is_opened_through_the_exit_gate() {
    for source in sources().iter() {
        let code = without_comments(source.product_code());
        let gated = code.matches("Gated::open(|| DB::open").count();
        assert_eq!(code.matches("DB::open").count(), gated, "src/{}", source.path.display());
    }
}
