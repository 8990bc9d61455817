//! Released commands and flags must still parse. They need not appear in the help text.

use std::{collections::BTreeMap, path::Path};

use crate::{
    cluster::run,
    snapshot::{Snapshot, binary},
};

/// An entry is a command, optionally followed by a flag and either a literal value or `VALUE`.
#[test]
fn commands_and_flags_are_accepted() {
    check_commands(&binary(), "commands.txt");
}

#[test]
fn unknown_commands_and_flags_are_detected() {
    let help = help(&binary(), "topic list");
    assert!(is_listed(&help, "--internal") && is_listed(&help, "--output VALUE"));
    for entry in [
        "unknown",
        "topic unknown",
        "topic list --unknown",
        "topic list --unknown VALUE",
        "topic list --internal VALUE",
        "topic list --output",
        "topic list --output unknown",
    ] {
        assert!(!is_accepted(&binary(), entry) && !is_listed(&help, split(entry).1), "{entry}");
    }
}

/// One help text confirms most flags of a command, which saves a process for each of them.
pub(crate) fn check_commands(binary: &Path, snapshot: &str) {
    let mut texts = BTreeMap::new();
    Snapshot::check_each(snapshot, |entry| {
        let (command, flag) = split(entry);
        let help = texts.entry(command.to_owned()).or_insert_with(|| help(binary, command));
        is_listed(help, flag) || is_accepted(binary, entry)
    });
}

/// Splits an entry into the command, and the flag with its value.
fn split(entry: &str) -> (&str, &str) {
    let (command, flag) = entry.split_at(format!(" {entry}").find(" -").unwrap_or(entry.len()));
    (command.trim_end(), flag)
}

fn help(binary: &Path, command: &str) -> String {
    String::from_utf8(run(binary, Path::new("/"), &format!("{command} -h")).stdout).expect("UTF-8")
}

/// An option's line has the form `  -t, --topic <TOPIC>  Description`.
fn is_listed(help: &str, flag: &str) -> bool {
    let lines = help.lines().take_while(|line| !line.starts_with("Example"));
    let lines = lines.filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    lines.filter_map(|line| line.trim_start().split("  ").next()).any(|option| {
        let (names, value) = option.split_once(" <").map_or((option, ""), |it| (it.0, " VALUE"));
        names.split(", ").any(|name| flag.strip_prefix(name) == Some(value))
    })
}

/// `--help` stops the parser after the entry, so the command never runs.
fn is_accepted(binary: &Path, entry: &str) -> bool {
    let parse = |arguments: String| run(binary, Path::new("/"), &arguments);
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
