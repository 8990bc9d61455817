//! Released commands and flags must still parse. They need not appear in the help text.

use std::path::Path;

use crate::{
    cluster::{current_binary, run},
    snapshot::Snapshot,
};

/// An entry is a command, optionally followed by a flag and either a literal value or `VALUE`.
#[test]
fn commands_and_flags_are_accepted() {
    Snapshot::check_each("commands.txt", is_accepted);
}

#[test]
fn unknown_commands_and_flags_are_detected() {
    for entry in [
        "unknown",
        "topic unknown",
        "topic list --unknown",
        "topic list --unknown VALUE",
        "topic list --internal VALUE",
        "topic list --output",
        "topic list --output unknown",
    ] {
        assert!(!is_accepted(entry), "{entry}");
    }
}

/// `--help` stops the parser after the entry, so the command never runs.
fn is_accepted(entry: &str) -> bool {
    let parse = |arguments: String| run(&current_binary(), Path::new("/"), &arguments);
    let Some(flag) = entry.strip_suffix(" VALUE") else {
        return parse(format!("{entry} --help")).status.success();
    };
    // `--flag=` passes an empty value. A flag that takes values accepts it or rejects it as invalid.
    let output = parse(format!("{flag}= --help"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    output.status.success()
        || stderr.starts_with("error: invalid value")
        || stderr.starts_with("error: a value is required")
}
