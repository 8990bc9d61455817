//! Reads the Rust files of `src/`, and finds the paths that they name.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// One file of `src/`.
pub(crate) struct Source {
    /// Relative to `src/`.
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

impl Source {
    pub(crate) fn is_test(&self) -> bool {
        self.path.iter().any(|part| part == "tests")
    }

    /// The text before the tests at its end.
    pub(crate) fn product_code(&self) -> &str {
        let mut modules = self.text.match_indices("#[cfg(test)]\nmod ");
        let is_inline =
            |at: &usize| self.text[*at..].lines().nth(1).is_some_and(|it| it.ends_with('{'));
        let tests = modules.find_map(|(at, _)| Some(at).filter(is_inline));
        if self.is_test() { "" } else { &self.text[..tests.unwrap_or(self.text.len())] }
    }

    /// Every path that may lead out of the file's module, as seen from the crate's root.
    pub(crate) fn crate_paths(&self) -> Vec<Vec<String>> {
        let crate_depth = if self.path.starts_with("broker") { 2 } else { 1 };
        let parts = self.path.iter().skip(crate_depth);
        let parts = parts.filter_map(|part| Some(part.to_str()?.trim_end_matches(".rs")));
        let mut module: Vec<_> = parts.filter(|part| !["mod", "lib"].contains(part)).collect();
        let (mut inline_indents, mut found, mut line_start) = (Vec::new(), Vec::new(), 0);
        let text = without_comments(&self.text);
        for line in text.split_inclusive('\n') {
            let (code, indent) = (line.trim(), line.len() - line.trim_start().len());
            let mut words = code.split(' ').rev();
            if let (Some("{"), Some(name), Some("mod")) = (words.next(), words.next(), words.next())
            {
                module.push(name);
                inline_indents.push(indent);
            } else if code == "}" && inline_indents.pop_if(|it| *it == indent).is_some() {
                module.pop();
            } else {
                let roots =
                    ["crate::", "super::"].into_iter().flat_map(|it| line.match_indices(it));
                let roots = roots.map(|(at, _)| at).filter(|at| starts_a_path(&line[..*at]));
                // A `use` may also start at a child module. A dependency's name matches no rule.
                let import = line.find("use ").filter(|_| code.starts_with("use "));
                for at in import.map_or_else(|| roots.collect(), |at| vec![at + "use ".len()]) {
                    expand(&mut &text[line_start + at..], module.clone(), &mut found);
                }
            }
            line_start += line.len();
        }
        found.iter().map(|path| path.iter().map(|&name| name.to_owned()).collect()).collect()
    }
}

/// Also shortens a line whose string contains ` // `.
pub(crate) fn without_comments(text: &str) -> String {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.flat_map(|line| [line.split(" // ").next().unwrap_or(line), "\n"]).collect()
}

pub(crate) fn is_part_of_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// A visibility such as `pub(in crate::log)` imports nothing.
fn starts_a_path(before: &str) -> bool {
    !(before.ends_with(is_part_of_name) || before.ends_with("::") || before.ends_with("pub(in "))
}

/// Consumes a path or a `use` tree that continues `path`, and adds each path in it to `found`.
fn expand<'a>(text: &mut &'a str, mut path: Vec<&'a str>, found: &mut Vec<Vec<&'a str>>) {
    loop {
        if text.starts_with('{') {
            while text.starts_with(['{', ',']) {
                *text = text[1..].trim_start();
                if !text.starts_with('}') {
                    expand(text, path.clone(), found);
                    // Skips `*` and `as NAME`.
                    *text = text.trim_start_matches(|c| c != ',' && c != '}');
                }
            }
            *text = text.strip_prefix('}').unwrap_or(text);
            return;
        }
        let name;
        (name, *text) = text.split_at(text.find(|c| !is_part_of_name(c)).unwrap_or(text.len()));
        match name {
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" | "" => {}
            _ => path.push(name),
        }
        let Some(rest) = text.strip_prefix("::") else { return found.push(path) };
        *text = rest;
    }
}

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// `directory` and all directories below it.
pub(crate) fn folders(directory: &Path) -> Vec<PathBuf> {
    // The console's pages have no Rust, but may have thousands of installed files.
    let children = entries(directory).filter(|it| it.is_dir() && !it.ends_with("console/web"));
    children.flat_map(|child| folders(&child)).chain([directory.to_owned()]).collect()
}

pub(crate) fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).expect("a readable directory");
    entries.map(|entry| entry.expect("a readable entry").path())
}

pub(crate) fn sources() -> Vec<Source> {
    let src = root().join("src");
    let files = folders(&src).into_iter().flat_map(|folder| entries(&folder));
    let files = files.filter(|path| path.extension().is_some_and(|extension| extension == "rs"));
    let read = |path: PathBuf| Source {
        text: fs::read_to_string(&path).expect("a readable file"),
        path: path.strip_prefix(&src).expect("a path below src").into(),
    };
    let found: Vec<_> = files.map(read).collect();
    assert!(found.len() > 50, "src/ was not found");
    found
}

#[test]
fn imports_are_found_in_every_form() {
    let text = "\
//! See [`crate::cli`].
use crate::base::Clock;
use super::super::{
    quorum::{self, Store as _},
    cluster::*,
};
fn now() -> crate::config::Value {
    other_crate::api::call(); pub(in crate::tasks) fn f() {}
}
mod tests {
    use super::{Image};
    use super::super::Delta;
}
use super::Record;";
    let source = Source { path: "core/control/metadata/image.rs".into(), text: text.into() };
    let paths: Vec<_> = source.crate_paths().iter().map(|path| path.join("::")).collect();
    let expected = "base::Clock control::quorum control::quorum::Store control::cluster config::Value \
                    control::metadata::image::Image control::metadata::Delta control::metadata::Record";
    assert_eq!(paths.join(" "), expected);
}
