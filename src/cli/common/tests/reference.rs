//! Generates `docs/reference/cli.md` and `docs/reference/configuration.md`, and fails if either is
//! stale.
//!
//! `OTTLA_UPDATE_DOCS=1` rewrites the pages. They are built from the definitions instead of the
//! rendered help, so they do not depend on the terminal width or on environment variables.

use std::{env, fs, path::Path};

use clap::{Arg, Command};
use ottla_core::config::{Definition, Scope, UpdateMode, definitions};

use crate::common::help;

const UPDATE: &str = "OTTLA_UPDATE_DOCS=1 cargo test -p ottla-cli tests::reference";

const CLI_INTRO: &str = "\
`ottla` runs a node and administers a cluster. `ottla COMMAND --help` prints the options and
examples on this page.

Results go to standard output, as tables or, with `--output json`, as JSON. Errors and progress go
to standard error. Durations are written as `500ms`, `30s`, `5m`, `2h`, `7d` or in ISO 8601
(`PT1H30M`). Sizes and rates are bytes, or have a unit such as `KiB`, `MiB`, `GiB` or `MB`. Config
values take the same units: `retention.ms=7d`, `segment.bytes=1GiB`.

Tables and messages show control characters as escapes, such as `\\n`. JSON has the exact names.
";

const CONFIGURATION_INTRO: &str = r#"Ottla accepts every broker, topic, group and
client-metrics key of Kafka 4.4 under its Kafka name. Ottla's own keys start with `ottla.`.
`ottla config explain KEY` describes any key and needs no cluster.

## Setting configs

At startup a node reads a Java properties or TOML file, `KAFKA_*` and `OTTLA_*` variables and
`--override` options. [Configuring a node](node-configuration.md) describes them and their
precedence. Below, *the file* stands for all of these.

Change dynamic configs with `ottla config set` or `kafka-configs`:

```sh
ottla config set --topic orders retention.ms=86400000
ottla config set --broker 1 log.retention.ms=86400000
ottla config set --brokers log.retention.ms=86400000
```

The first value found applies: topic config, dynamic per-broker config, dynamic cluster-wide
default, configuration file, built-in default.

| Update mode | How to change a broker key |
|---|---|
| read-only | Edit the configuration file and restart the node |
| per-broker | Also dynamically, with `--broker ID` |
| cluster-wide | Also dynamically, with `--broker ID` or `--brokers` |

A dynamic change must pass the same checks as the file, including those between keys. If a stored
value is invalid, for example because the file has changed since, the node logs an error and uses
the next value in the order above. Such a value does not block other changes.

As in Kafka, one dynamic change can at most halve or double a thread count, and cannot set
`log.cleaner.threads` or `max.connection.creation.rate` to 0. Values that are already stored stay in
effect. Unlike in Kafka, these keys can always be unset.
[Security settings](../security/setup.md#settings-that-prevent-startup) that Ottla cannot enforce are rejected.

## Listeners

An empty host, as in `PLAINTEXT://:9092`, listens on every IPv4 and IPv6 address, or only on IPv4 if
the machine has no IPv6. Write an IPv6 address in brackets: `PLAINTEXT://[::1]:9092`. A node can have
256 client listeners. [Controller listeners](../security/setup.md#controller-listeners) are not opened.

A running broker opens and closes ports when `listeners` changes, and registers its new endpoints:

```sh
ottla config set --broker 1 \
  listener.security.protocol.map=PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT \
  listeners=PLAINTEXT://:9092,INTERNAL://:9094 \
  advertised.listeners=PLAINTEXT://node1.example.com:9092,INTERNAL://10.0.0.1:9094
```

- The broker itself must receive the request; `ottla config` and `kafka-configs` send it there. It
  rejects the change if it cannot bind a port.
- Connections of unchanged listeners stay open. Those of a removed listener get 5 seconds to finish
  their requests.
- The change survives a restart. If a port is in use then, the node logs an error, serves the
  listeners of its file and retries every 5 seconds. The file's ports must be free at startup.

With the prefix `listener.name.NAME.`, these keys apply to one listener: `max.connections`,
`max.connection.creation.rate`, `socket.send.buffer.bytes` and `socket.receive.buffer.bytes`.
"#;

#[test]
fn the_cli_reference_is_current() {
    check("cli.md", "Command line reference", &cli_page());
}

#[test]
fn the_configuration_reference_is_current() {
    check("configuration.md", "Configuration reference", &configuration_page());
}

fn check(name: &str, title: &str, body: &str) {
    let page = format!("# {title}\n\n<!-- Generated; do not edit. Run: {UPDATE} -->\n\n{body}");
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference");
    if env::var_os("OTTLA_UPDATE_DOCS").is_some_and(|value| value == "1") {
        fs::create_dir_all(&docs).unwrap();
        fs::write(docs.join(name), &page).unwrap();
    }
    let stored = fs::read_to_string(docs.join(name)).unwrap_or_default();
    assert!(stored == page, "docs/reference/{name} is stale; regenerate it with `{UPDATE}`");
}

/// Escapes text for a Markdown table cell, leaving code spans intact.
fn cell(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.replace('\\', r"\\").replace('*', r"\*").replace('<', "&lt;"),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`").replace('|', r"\|")
}

fn cli_page() -> String {
    let mut root = help::command();
    root.build();
    let mut commands = Vec::new();
    collect_leaves(&root, "ottla", &mut commands);

    let mut page = format!("{CLI_INTRO}\n## Commands\n\n| Command | Description |\n|---|---|\n");
    for (path, command) in &commands {
        page += &format!("| [`{path}`](#{}) | {} |\n", path.replace(' ', "-"), about(command));
    }
    page += "\n## Exit codes\n\n| Code | Meaning |\n|---|---|\n";
    for (code, meaning) in help::EXIT_CODES {
        page += &format!("| {code} | {meaning} |\n");
    }
    page += &format!("\n## {}\n\n", help::GLOBAL_OPTIONS);
    page += "These options may appear before or after the command name. Each command below lists \
             the ones it\nuses and ignores the others.\n";
    let global: Vec<_> = root.get_arguments().filter(|arg| arg.is_global_set()).collect();
    page += &arguments_table(&global);
    for (path, command) in commands {
        page += &command_section(&path, command);
    }
    page
}

fn collect_leaves(command: &Command, path: &str, leaves: &mut Vec<(String, Command)>) {
    if !command.has_subcommands() {
        leaves.push((path.to_owned(), command.clone()));
    }
    for child in command.get_subcommands().filter(|child| child.get_name() != "help") {
        collect_leaves(child, &format!("{path} {}", child.get_name()), leaves);
    }
}

fn about(command: &Command) -> String {
    cell(&command.get_about().expect("every command has a description").to_string())
}

fn command_section(path: &str, mut command: Command) -> String {
    let usage = command.render_usage().to_string();
    let mut text = format!("\n## {path}\n\n{}.\n\n```text\n{usage}\n```\n", about(&command));
    let (global, own): (Vec<_>, Vec<_>) = command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && !matches!(arg.get_id().as_str(), "help" | "version"))
        .partition(|arg| arg.is_global_set());
    if !own.is_empty() {
        text += &arguments_table(&own);
    }
    if !global.is_empty() {
        let names: Vec<_> = global.iter().filter_map(|arg| arg.get_long()).collect();
        text += &format!("\nGlobal options: `--{}`.\n", names.join("`, `--"));
    }
    let examples: Vec<_> = help::examples(path).collect();
    text + &format!("\n```sh\n{}\n```\n", examples.join("\n"))
}

fn arguments_table(arguments: &[&Arg]) -> String {
    let mut table = "\n| Argument | Description | Default |\n|---|---|---|\n".to_owned();
    for arg in arguments {
        let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
        let mut description = arg.get_help().expect("every argument has help").to_string();
        let mut default = String::new();
        if arg.get_action().takes_values() {
            let values = arg.get_possible_values();
            let values: Vec<_> = values.iter().map(|value| value.get_name()).collect();
            if !values.is_empty() {
                description += &format!(": `{}`", values.join("`, `"));
            }
            if let Some(value) = arg.get_default_values().first() {
                default = format!("`{}`", value.display());
            }
        }
        if let Some(variable) = arg.get_env() {
            description += &format!(" (environment variable `{}`)", variable.display());
        }
        table += &format!("| `{short}{arg}` | {} | {default} |\n", cell(&description));
    }
    table
}

fn configuration_page() -> String {
    let listed = |scope| definitions(scope).filter(|key| !key.internal);
    let effective = |scope| listed(scope).filter(|key| key.has_effect());
    let (own, kafka): (Vec<_>, Vec<_>) =
        effective(Scope::Broker).partition(|key| key.name.starts_with("ottla."));

    let mut page = CONFIGURATION_INTRO.to_owned();
    page += &keys_table("Ottla broker configs", &own, true);
    page += &keys_table("Kafka broker configs", &kafka, true);
    for (title, scope) in [
        ("Topic configs", Scope::Topic),
        ("Group configs", Scope::Group),
        ("Client metrics configs", Scope::ClientMetrics),
    ] {
        page += &keys_table(title, &effective(scope).collect::<Vec<_>>(), false);
    }
    page += "\n## Keys without effect\n\nOttla validates, stores and reports these keys so that \
             existing files and tools work, but does not\nuse them. A node logs a warning for each one \
             that is set, at startup and when it is set dynamically.\n`ottla config set` and `ottla \
             topic` also print a warning.\n";
    for (title, scope) in [
        ("Broker", Scope::Broker),
        ("Topic", Scope::Topic),
        ("Group", Scope::Group),
        ("Client metrics", Scope::ClientMetrics),
    ] {
        let unused = listed(scope).filter(|key| !key.has_effect());
        let names: Vec<_> = unused.map(|key| format!("`{}`", key.name)).collect();
        if !names.is_empty() {
            let lines: Vec<_> = names.chunks(3).map(|line| line.join(", ")).collect();
            page += &format!("\n### {title}\n\n{}\n", lines.join(",\n"));
        }
    }
    page
}

fn keys_table(title: &str, keys: &[&Definition], with_update_mode: bool) -> String {
    if keys.is_empty() {
        return String::new();
    }
    let (column, rule) = if with_update_mode { (" Update mode |", "---|") } else { ("", "") };
    let mut table = format!(
        "\n## {title}\n\n| Key | Type | Default |{column} Description |\n|---|---|---|{rule}---|\n"
    );
    for key in keys {
        let default = match key.default {
            None => "unset".to_owned(),
            Some("") => "empty".to_owned(),
            Some(value) => format!("`{value}`"),
        };
        let mode = match key.update_mode {
            _ if !with_update_mode => "",
            UpdateMode::ReadOnly => " read-only |",
            UpdateMode::PerBroker => " per-broker |",
            UpdateMode::ClusterWide => " cluster-wide |",
        };
        let (name, kind, description) = (key.name, key.value_type, cell(&key.explanation()));
        table += &format!("| `{name}` | {kind} | {default} |{mode} {description} |\n");
    }
    table
}
