//! The released surface of `ottla-connect`, `ottla-sql`, `chaos` and `raft-tests`.
//!
//! Cargo does not build these binaries for this test, so the tests are ignored unless requested.

use std::path::Path;

use serde_json::Value;

use crate::{
    cluster::{eventually, run},
    commands::check_commands,
    routes::{check_routes, items},
    scenario::Scenario,
    snapshot::{Snapshot, binary},
    surface::check_metric_names,
};

#[test]
#[ignore = "needs ottla-connect beside ottla; run scripts/test release"]
fn connect_surface_is_kept() {
    check_binary("connect");
    let mut scenario = Scenario::start("--connect --connect-port {connect}");
    scenario.run("connect");
    check_routes(&scenario, "connect", "http-routes-connect.txt");

    let get = |path: &str| {
        eventually(|| scenario.step(&format!("connect GET /connector-plugins{path} 200"))).remove(0)
    };
    let mut snapshot = Snapshot::load("connect-plugins.txt");
    for plugin in items(&get("?connectorsOnly=false")) {
        let class = text(&plugin["class"]);
        snapshot.insert(format!("{class} ({})", text(&plugin["type"])));
        for key in items(&get(&format!("/{class}/config"))) {
            snapshot.insert(format!("{class} {}", text(&key["name"])));
        }
    }
    snapshot.finish();
}

#[test]
#[ignore = "needs ottla-sql beside ottla; run scripts/test release"]
fn sql_surface_is_kept() {
    check_binary("sql");
    let mut scenario = Scenario::start("--sql --sql-port {sql}");
    scenario.run("sql");
    check_routes(&scenario, "sql", "http-routes-sql.txt");

    let list = eventually(|| scenario.step(r#"sql POST /ksql 200 | {"ksql":"SHOW FUNCTIONS;"}"#));
    let mut snapshot = Snapshot::load("sql-functions.txt");
    for function in items(&list[0][0]["functions"]) {
        snapshot.insert(format!("{} {}", text(&function["name"]), text(&function["type"])));
    }
    snapshot.finish();

    // Planning fails for most of these calls, but with another error than for an unknown function.
    let is_known = |name: &str| {
        let body = format!(r#"{{"sql":"SELECT {name}(1) FROM orders ORDER BY 1 LIMIT 0;"}}"#);
        let (_, response) = eventually(|| scenario.request("sql POST /query-stream", &body));
        !response.contains("Invalid function")
    };
    assert!(!is_known("no_such_function"));
    Snapshot::check_each("sql-functions-ad-hoc.txt", is_known);
}

#[test]
#[ignore = "needs chaos and raft-tests beside ottla; run scripts/test release"]
fn test_tools_keep_their_flags_and_scenarios() {
    for tool in ["chaos", "raft-tests"] {
        check_commands(&binary().with_file_name(tool), &format!("commands-{tool}.txt"));
    }
    let listing = run(&binary().with_file_name("chaos"), Path::new("/"), "scenarios").stdout;
    let listing = String::from_utf8_lossy(&listing);
    let mut snapshot = Snapshot::load("chaos-scenarios.txt");
    for name in listing.lines().filter_map(|line| line.split_whitespace().next()) {
        snapshot.insert(name.to_owned());
    }
    snapshot.finish();
}

/// Checks the flags, the metric names, and the config keys that `--help` lists.
fn check_binary(service: &str) {
    let binary = binary().with_file_name(format!("ottla-{service}"));
    assert!(binary.exists(), "{} is missing; run scripts/test build", binary.display());
    check_commands(&binary, &format!("commands-{service}.txt"));
    check_metric_names(&binary, &format!("metric-names-{service}.txt"));

    let help = run(&binary, Path::new("/"), "--help").stdout;
    let help = String::from_utf8_lossy(&help);
    let (_, keys) = help.split_once(" keys:\n").expect("a list of keys");
    let mut snapshot = Snapshot::load(&format!("config-keys-{service}.txt"));
    for line in keys.lines().filter(|line| line.starts_with("  ") && !line.starts_with("   ")) {
        let names = line.split_once('=').map_or(line, |(name, _default)| name);
        names.split(',').for_each(|name| snapshot.insert(name.trim().to_owned()));
    }
    snapshot.finish();
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}
