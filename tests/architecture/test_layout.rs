//! Checks where tests are, and that plain `cargo test` runs the quick ones and no slow one.

use std::{fs, path::Path};

use crate::sources::{entries, folders, root, sources};

/// The number of tests in the modules `long` and `timed` of a file that lack `#[ignore]`.
fn unmarked_slow_tests(path: &Path, text: &str) -> usize {
    let is_slow_file = path.starts_with("chaos/tests/chaos/live")
        || path.with_extension("").iter().any(|part| part == "long" || part == "timed");
    // The line that closes the enclosing slow module.
    let mut module_end = None;
    let mut unmarked = 0;
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        let code = line.trim_start();
        if ["mod long {", "mod timed {"].contains(&code) {
            module_end = Some(line.replace(code, "}"));
        } else if module_end.as_deref() == Some(line) {
            module_end = None;
        } else if code.contains("#[test]") || code.contains("#[tokio::test") {
            let is_ignored = lines.peek().is_some_and(|next| next.contains("#[ignore"));
            unmarked += usize::from((is_slow_file || module_end.is_some()) && !is_ignored);
        }
    }
    unmarked
}

#[test]
fn tests_are_inline_or_in_a_folder_named_tests() {
    for source in sources().into_iter().filter(|source| !source.is_test()) {
        let path = source.path.display();
        assert!(!source.path.ends_with("tests.rs"), "move src/{path} to tests/mod.rs, or inline");
        let lines: Vec<&str> = source.text.lines().collect();
        for pair in lines.windows(2).filter(|pair| pair[0] == "#[cfg(test)]") {
            let module = pair[1].split_once("mod ").and_then(|(_, name)| name.strip_suffix(';'));
            assert!(
                module.is_none_or(|name| name == "tests"),
                "src/{path}: move {module:?} to tests/"
            );
        }
    }
}

#[test]
fn every_slow_test_is_ignored() {
    let roots = ["src", "tests", "chaos", "raft-tests"];
    let directories = roots.into_iter().flat_map(|path| folders(&root().join(path)));
    for file in directories.flat_map(|directory| entries(&directory)) {
        if file.extension().is_some_and(|extension| extension == "rs") {
            let path = file.strip_prefix(root()).unwrap();
            let unmarked = unmarked_slow_tests(path, &fs::read_to_string(&file).unwrap());
            assert_eq!(unmarked, 0, "add #[ignore] below #[test] in {}", path.display());
        }
    }
}

#[test]
fn only_slow_tests_need_the_mark() {
    let text = "mod long {\n    #[test]\n    fn a() {\n    }\n    #[test]\n    #[ignore]\n    \
                fn b() {}\n}\n#[tokio::test]\nasync fn c() {}\n";
    assert_eq!(unmarked_slow_tests(Path::new("src/tests.rs"), text), 1);
    assert_eq!(unmarked_slow_tests(Path::new("src/timed.rs"), text), 2);
}

#[test]
fn every_member_of_the_workspace_is_a_default_member() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let manifest: toml::Table = manifest.parse().unwrap();
    let list = |key: &str| manifest["workspace"][key].as_array().unwrap();
    for member in list("members") {
        assert!(list("default-members").contains(member), "{member}");
    }
}
