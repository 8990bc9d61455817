//! A released metadata level is closed: its record types and fields never change, and it gets no
//! new ones. A node of that release would skip a new field, and exit on a new record type.
//!
//! prost has no reflection, so the test reads the `#[prost]` attributes from the sources.

use std::{collections::BTreeSet, fs, path::Path};

use ottla_metadata::features::METADATA_VERSION_MAX;

/// The highest level that a release supports.
const CLOSED_LEVEL: i32 = 6;
const RELEASED_FIELDS: &str = include_str!("fixtures/metadata-records.txt");

#[test]
fn released_metadata_levels_are_closed() {
    let fields = fields_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/broker/metadata"));
    let current: BTreeSet<_> = fields.iter().map(String::as_str).collect();
    let released: BTreeSet<_> = RELEASED_FIELDS.lines().collect();
    let next_level = CLOSED_LEVEL + 1;

    let changed: Vec<_> = released.difference(&current).copied().collect();
    assert!(
        changed.is_empty(),
        "these released metadata fields were changed or removed. Restore them; new formats need \
         new tags and level {next_level}:\n{}",
        changed.join("\n")
    );
    let added: Vec<_> = current.difference(&released).copied().collect();
    assert!(
        added.is_empty() || METADATA_VERSION_MAX >= next_level,
        "metadata level {CLOSED_LEVEL} is closed, so new formats need level {next_level}. Raise \
         METADATA_VERSION_MAX, and write these fields only from that level on:\n{}",
        added.join("\n")
    );
}

/// The protobuf fields that the Rust files at or below `path` declare.
fn fields_in(path: &Path) -> Vec<String> {
    if path.is_dir() {
        let entries = fs::read_dir(path).expect("list the sources");
        entries.flat_map(|entry| fields_in(&entry.expect("read an entry").path())).collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        parse_fields(&fs::read_to_string(path).expect("read a source file"))
    } else {
        Vec::new()
    }
}

/// Returns a line for each tag, such as `TopicRecord 1 [string] name: String`.
fn parse_fields(source: &str) -> Vec<String> {
    let mut lines = source.lines().map(without_visibility).filter(|line| !line.starts_with("//"));
    let (mut owner, mut fields) = ("", Vec::new());
    while let Some(line) = lines.next() {
        if let Some(rest) = line.strip_prefix("struct ").or_else(|| line.strip_prefix("enum ")) {
            owner = rest.trim_end_matches(" {");
        }
        let Some(mut attribute) = line.strip_prefix("#[prost(").map(str::to_owned) else {
            continue;
        };
        while !attribute.contains(")]") {
            attribute.push_str(lines.next().expect("the end of the attribute"));
        }
        if attribute == "skip_debug)]" {
            continue;
        }
        let (encoding, tags) = (attribute.rsplit_once("tag"))
            .unwrap_or_else(|| panic!("a field of {owner} has no explicit tag: {line}"));
        let (tags, options) = tags.rsplit_once('"').expect("a quoted tag");
        assert!(options == ")]" && tags.matches('"').count() == 1, "put the tag last: {line}");
        let encoding = encoding.trim_end_matches([',', ' ']);
        let field = lines.find(|line| !line.starts_with("#[")).expect("a field");
        let field = field.trim_end_matches(',');
        let tags = tags.split(|c: char| !c.is_ascii_digit()).filter(|tag| !tag.is_empty());
        fields.extend(tags.map(|tag| format!("{owner} {tag} [{encoding}] {field}")));
    }
    fields
}

fn without_visibility(line: &str) -> &str {
    match line.trim().split_once(' ') {
        Some((first, rest)) if first == "pub" || first.starts_with("pub(") => rest,
        _ => line.trim(),
    }
}
