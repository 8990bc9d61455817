//! Keeps files and folders small enough to read.

use crate::sources::{entries, folders, root, sources};

/// The most lines of a file, without its tests.
const MAX_LINES: usize = 700;
/// The most entries of a folder. The goal is 30.
const MAX_ENTRIES: usize = 35;

#[test]
fn files_stay_short_enough_to_read() {
    let mut long = Vec::new();
    for source in sources() {
        let lines = source.product_code().lines().count();
        if lines > MAX_LINES && !source.path.ends_with("protocol/generated/messages.rs") {
            let path = source.path.display();
            long.push(format!("src/{path} has {lines} lines without its tests"));
        }
    }
    assert!(long.is_empty(), "more than {MAX_LINES} lines:\n{}\n", long.join("\n"));
}

#[test]
fn folders_stay_short_enough_to_list() {
    let roots = ["src", "chaos/src", "raft-tests/src", "tests/cluster"];
    let all = roots.into_iter().flat_map(|path| folders(&root().join(path)));
    let is_source =
        |path: &std::path::PathBuf| path.is_dir() || path.extension().is_some_and(|it| it == "rs");
    let long: Vec<_> =
        all.filter(|folder| entries(folder).filter(is_source).count() > MAX_ENTRIES).collect();
    assert!(long.is_empty(), "group the files of these folders by subject: {long:?}");
}
