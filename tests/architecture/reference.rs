//! Checks the names and numbers on the reference pages against the source text.
//!
//! A running node cannot list its metrics or files, because many exist only after a fault.

use std::{collections::BTreeSet, fs};

use crate::sources::{is_part_of_name, root, sources, without_comments};

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path))
        .unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
}

/// The code below these paths of `src/`, without tests and comments.
fn code(paths: &[&str]) -> String {
    let mut sources = sources();
    sources.retain(|source| paths.iter().any(|path| source.path.starts_with(path)));
    sources.iter().map(|source| without_comments(source.product_code())).collect()
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).unwrap_or_else(|| panic!("{start:?} is missing"));
    rest.split_once(end).map_or(rest, |(part, _)| part)
}

/// The code spans in the first column of the tables in `text`.
fn first_column(text: &str) -> impl Iterator<Item = &str> {
    let cells = text.lines().filter_map(|line| line.strip_prefix('|')?.split('|').next());
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2))
}

/// The string literals or code spans that start with `prefix`.
fn quoted<'a>(text: &'a str, quote: char, prefix: &str) -> Vec<&'a str> {
    let start = format!("{quote}{prefix}");
    text.match_indices(&start).filter_map(|(at, _)| text[at + 1..].split(quote).next()).collect()
}

#[track_caller]
fn assert_same(documented: &BTreeSet<String>, implemented: &BTreeSet<String>) {
    assert!(!implemented.is_empty(), "found no names in the code");
    let missing: Vec<_> = implemented.difference(documented).collect();
    let stale: Vec<_> = documented.difference(implemented).collect();
    assert!(missing.is_empty() && stale.is_empty(), "document {missing:?}, and remove {stale:?}");
}

#[test]
fn the_reference_lists_exactly_the_exported_metrics() {
    let names = |text: &str, quote: char| -> BTreeSet<String> {
        let names = quoted(text, quote, "ottla_").into_iter();
        let names = names.filter_map(|name| name.split('{').next());
        names.filter(|name| name.chars().all(is_part_of_name)).map(str::to_owned).collect()
    };
    let code =
        code(&["broker", "registry", "link", "logging", "connect/runtime/task", "sql/runtime"]);
    // A log target that names a crate looks like a metric.
    let code = code.replace("target: \"ottla_", "");
    let mut documented = names(&read("docs/reference/services.md"), '`');
    documented.retain(|name| name.starts_with("ottla_sql_"));
    documented.extend(names(&read("docs/reference/metrics.md"), '`'));
    assert_same(&documented, &names(&code, '"'));
}

#[test]
fn the_reference_lists_exactly_the_operator_routes() {
    let code = code(&["broker/node", "broker/observability"]);
    let served = code.split(".route(").skip(1).map(|call| {
        let method = match call.trim_start().strip_prefix("MethodFilter::") {
            Some(rest) => between(rest, "", ","),
            // axum's own form: `.route("/path", get(handler))`.
            None => between(call, ",", "(").trim(),
        };
        format!("{} {}", method.to_uppercase(), between(call, "\"", "\""))
    });
    let page = read("docs/reference/operator-api.md");
    let listed = first_column(between(&page, "\n## Routes\n", "\n## "));
    assert_same(&listed.map(str::to_owned).collect(), &served.collect());
}

#[test]
fn the_reference_lists_exactly_the_blockers_of_a_stop() {
    let code = without_comments(&read("src/broker/cluster/reports/can_stop/mod.rs"));
    let variants = between(&code, "enum Kind {", "}").lines();
    let variants = variants.filter_map(|line| line.trim().strip_suffix(','));
    let page = read("docs/reference/findings.md");
    let listed = first_column(between(&page, "| `kind` | Cause |", "\n\n"));
    assert_same(
        &listed.map(|kind| kind.replace('_', "")).collect(),
        &variants.map(str::to_lowercase).collect(),
    );
}

#[test]
fn the_reference_lists_the_files_of_a_log_directory() {
    let code = code(&["broker/log"]) + &read("src/core/security/first_users.rs");
    let page = read("docs/reference/files.md");
    let tables = between(&page, "\n## A log directory\n", "\n## Inspect segments\n");
    let (own, others): (Vec<_>, Vec<_>) =
        first_column(tables).partition(|name| name.starts_with("ottla-"));
    let stem = |name: &str| between(name, "", ".").trim_end_matches('/').to_owned();
    assert_same(
        &own.into_iter().map(stem).collect(),
        &quoted(&code, '"', "ottla-").into_iter().map(stem).collect(),
    );
    let code = code + &read("src/broker/node/directories/locked.rs");
    for name in others.into_iter().filter(|name| *name != "TOPIC-PARTITION/") {
        let suffix = name.trim_start_matches("OFFSET").trim_matches(['*', '/']);
        assert!(code.contains(&format!("{suffix}\"")), "no file is named {name}");
    }
}

/// A documented limit, and the file and text that define it. Most of the constants are private.
#[rustfmt::skip]
const LIMITS: &[(&str, &str, &str)] = &[
    ("per connection | 64 |", "broker/access/net/mod.rs", "max_in_flight_requests: 64,"),
    ("elements in one message | 1,000,000 |", "core/protocol/shape/mod.rs", "MAX_ELEMENTS: usize = 1_000_000;"),
    ("fields in one message | 10,000 |", "core/protocol/shape/mod.rs", "MAX_TAGGED_FIELDS: usize = 10_000;"),
    ("size of a batch | 256 MiB |", "core/protocol/batch/records.rs", "uncompressed_bytes: 256 * 1024 * 1024 }"),
    ("Fetch wait time | 60 s |", "broker/api/records/fetch.rs", " WAIT_MAX: Duration = Duration::from_secs(60);"),
    ("| 1,000,000, and at most one per 4 KiB", "broker/api/pipeline/context.rs", "/ 4096).unwrap_or(usize::MAX).min(1_000_000)"),
    ("| 1 MiB of metadata |", "broker/quorum/core/types.rs", "entry_max_bytes: 1 << 20,"),
    ("at most 10,000 connections", "core/protocol/connections.rs", "LIMIT_MAX: usize = 10_000;"),
    ("| Connections | 256.", "broker/node/endpoint/mod.rs", "CONNECTIONS: usize = 256;"),
    ("and headers | 32 KiB |", "core/http/server.rs", "head_bytes: 32 << 10,"),
    ("Request body | 4 KiB", "core/http/server.rs", "body_bytes: 4 << 10,"),
    ("Idle connection | 90 s |", "core/http/server.rs", "idle_timeout: Duration::from_secs(90),"),
    ("`/node/can-stop` | 16;", "broker/node/endpoint/can_stop.rs", "CHECKS_MAX: usize = 16;"),
];

#[test]
fn the_documented_limits_match_their_definitions() {
    let pages = read("docs/reference/limits.md") + &read("docs/reference/operator-api.md");
    for &(statement, file, definition) in LIMITS {
        assert!(pages.contains(statement), "the manual no longer states {statement:?}");
        assert!(
            read(&format!("src/{file}")).contains(definition),
            "src/{file} no longer has {definition:?}; update the manual's {statement:?}"
        );
    }
}
