//! Reads the subset of Markdown that the documentation uses.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Resolves a path relative to the repository root.
pub(crate) fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn read_text(path: &Path) -> String {
    fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

/// A page, split into prose and fenced code blocks.
pub(crate) struct Page {
    /// Every line outside a code block.
    pub(crate) prose: String,
    /// The language and the text of each code block.
    pub(crate) blocks: Vec<(String, String)>,
}

impl Page {
    pub(crate) fn read(path: &Path) -> Self {
        Self::parse(path, &read_text(path))
    }

    /// The part of a page in the repository from the line `heading` to the next subheading.
    pub(crate) fn section(path: &str, heading: &str) -> Self {
        let path = in_repository(path);
        let text = read_text(&path);
        let (_, rest) = text
            .split_once(&format!("\n{heading}\n"))
            .unwrap_or_else(|| panic!("{} has no heading {heading:?}", path.display()));
        Self::parse(&path, rest.split_once("\n##").map_or(rest, |(section, _)| section))
    }

    fn parse(path: &Path, text: &str) -> Self {
        let mut page = Self { prose: String::new(), blocks: Vec::new() };
        let mut open: Option<(String, String)> = None;
        for line in text.lines() {
            if let Some(language) = line.trim().strip_prefix("```") {
                match open.take() {
                    Some(block) => page.blocks.push(block),
                    None => open = Some((language.to_owned(), String::new())),
                }
                continue;
            }
            let target = match &mut open {
                Some((_, code)) => code,
                None => &mut page.prose,
            };
            target.push_str(line);
            target.push('\n');
        }
        assert!(open.is_none(), "{} has an unclosed code block", path.display());
        page
    }

    /// The text of each code block in `language`, in page order.
    pub(crate) fn code(&self, language: &str) -> Vec<&str> {
        let blocks = self.blocks.iter().filter(|block| block.0 == language);
        blocks.map(|block| block.1.as_str()).collect()
    }
}
