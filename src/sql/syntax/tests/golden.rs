//! Compares outputs with a text file, for tests.
//!
//! A file has cases that are separated by blank lines. A case is an input, a line `----`, and the
//! output. With `OTTLA_UPDATE_GOLDEN=1`, the outputs are rewritten instead.

use std::{env, fs, path::Path};

/// `file` is relative to the crate's directory.
pub(crate) fn check(file: &str, mut run: impl FnMut(&str) -> String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    let text = fs::read_to_string(&path).unwrap();
    let updates = env::var_os("OTTLA_UPDATE_GOLDEN").is_some_and(|value| value == "1");
    let mut cases = Vec::new();
    for case in text.trim_end().split("\n\n") {
        let (input, expected) = case.split_once("\n----\n").unwrap_or((case, ""));
        let output = run(input);
        assert!(
            updates || output.trim_end() == expected,
            "{file}:\n{case}\n---- but got:\n{output}"
        );
        cases.push(format!("{input}\n----\n{}\n", output.trim_end()));
    }
    if updates {
        fs::write(path, cases.join("\n")).unwrap();
    }
}
