//! `connect mirror`: creates or changes the capture and the sink that keep a database's tables in
//! Iceberg.
//!
//! A mirror is only its two connectors, `NAME-capture` and `NAME-iceberg`. The command keeps every
//! key of theirs that no option sets, so a user may change them with `connect update`.

mod columns;
mod connector;
mod database;
mod patterns;
mod plan;
mod removal;
mod request;
mod settings;
mod state;
mod status;
mod summary;

use std::{path::PathBuf, time::Duration};

use clap::Args;
use ottla_core::base::shell_word;
use ottla_service::rest::escape;
use reqwest::Method;
use serde_json::{Value, json};

pub(super) use self::state::held_tables;
use self::{
    connector::{Action, Connector},
    plan::Plan,
};
use super::{
    ConnectError,
    client::{ConnectClient, Name},
    iceberg::{self, CatalogArgs},
    input::Config,
    resync,
};
use crate::{
    Shared,
    common::{
        failure::Failure,
        output::{Out, printable, warn},
        times,
    },
    server::serve::setting,
};

#[derive(Debug, Args)]
pub(super) struct MirrorArgs {
    /// The database, as postgres://USER@HOST:PORT/DATABASE, or with mysql:// or mariadb://
    #[arg(value_name = "DATABASE-URL")]
    database: String,
    /// Table to mirror, with or without its schema; '=NAME' names its Iceberg table (repeatable)
    #[arg(long, value_name = "TABLE[=NAME]")]
    table: Vec<String>,
    /// Mirror every table of this schema or MySQL database, also later ones (repeatable)
    #[arg(long, value_name = "NAME")]
    schema: Vec<String>,
    /// Mirror the tables that match, also later ones; '*' stands for any characters (repeatable)
    #[arg(long, value_name = "PATTERN")]
    table_pattern: Vec<String>,
    /// Add no more tables for this pattern, or for 'SCHEMA.*'; its present ones stay (repeatable)
    #[arg(long, value_name = "PATTERN")]
    remove_pattern: Vec<String>,
    /// Table to take out of the mirror; its Iceberg table and its topic remain (repeatable)
    #[arg(long, value_name = "TABLE")]
    remove_table: Vec<String>,
    /// Replace this table's copy with a new snapshot, and release it if it is held (repeatable)
    #[arg(long, value_name = "TABLE")]
    resync: Vec<String>,
    /// Drop the columns that only the copies have: exactly those that were listed with this digest
    #[arg(long, value_name = "DIGEST")]
    drop_columns: Option<String>,
    /// File with the database's password (default: PGPASSWORD or MYSQL_PWD, or the URL's)
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Name of the mirror, which starts the names of its connectors and topics (default: the
    /// database's)
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    destination: CatalogArgs,
    /// Existing namespace for the Iceberg tables (default: the mirror's name, which is created)
    #[arg(long)]
    namespace: Option<String>,
    /// Longest time that a change waits for its commit (default: 1m)
    #[arg(long, value_name = "DURATION", value_parser = times::duration)]
    commit_interval: Option<Duration>,
    /// How long new topics keep a change, which limits how long the sink may stop (default: 7d)
    #[arg(long, value_name = "DURATION", value_parser = times::duration)]
    retention: Option<Duration>,
    /// Set a key of the capture, such as column.exclude.list (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = setting)]
    capture_set: Vec<(String, String)>,
    /// Set a key of the sink, such as iceberg.catalog.credential (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = setting)]
    sink_set: Vec<(String, String)>,
    /// Check everything and show the plan without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Show the status without waiting until the snapshot is in Iceberg
    #[arg(long)]
    no_wait: bool,
    /// Do not ask for the confirmation of a resync; required without a terminal
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    /// Only show each table's state and lag, and change nothing
    #[arg(long, conflicts_with_all = [
        "table", "schema", "table_pattern", "remove_pattern", "remove_table",
        "resync", "catalog", "warehouse", "namespace", "commit_interval",
        "retention", "drop_columns", "capture_set", "sink_set", "dry_run", "yes",
    ])]
    status: bool,
}

/// The names of a mirror's capture and sink.
pub(super) fn connectors(mirror: &str) -> Result<[Name; 2], Failure> {
    let name = |role| format!("{mirror}-{role}").parse().map_err(Failure::usage);
    Ok([name("capture")?, name("iceberg")?])
}

/// The error for a mirror that has lost one of its connectors.
pub(super) fn incomplete(mirror: &str, has_capture: bool) -> ConnectError {
    let (present, absent) = if has_capture { ("capture", "sink") } else { ("sink", "capture") };
    ConnectError::IncompleteMirror { name: printable(mirror), present, absent }
}

pub(super) async fn run(
    args: &MirrorArgs,
    workers: &ConnectClient,
    shared: &Shared,
    out: &mut Out,
) -> Result<(), Failure> {
    let client = &shared.client()?;
    let plan = Plan::new(args, workers, client, out).await?;
    let is_changed =
        !args.status && [&plan.capture, &plan.sink].iter().any(|it| it.action() != Action::Keep);
    if is_changed || args.dry_run {
        summary::print(&plan, out)?;
    }
    for table in &plan.missing {
        let (table, copy) = (&table.table, &table.iceberg_table);
        warn(&format!(
            "the capture does not find {table}, so {copy} gets no changes. If that table was renamed \
             or dropped, or the user lost its grant, undo that. Or pass it to --remove-table, and \
             any new name to --table"
        ));
    }
    if !is_changed && !args.dry_run {
        plan.left_out.iter().filter(|it| !it.is_excluded).for_each(|it| warn(&it.to_string()));
    }
    let mut document = json!(plan);
    if args.dry_run {
        document["result"] = json!("valid");
        return finish(&document, "\nDry run: the plan is valid, and nothing changed.", out);
    }
    let resynced = Vec::from_iter(plan.tables.iter().filter(|table| table.is_resynced));
    if !resynced.is_empty() {
        resync::confirm(args.yes)?;
    }
    let sinks = if resynced.is_empty() { Vec::new() } else { resync::Sink::all(workers).await? };
    if is_changed {
        execute(&plan, workers).await?;
    }
    if !resynced.is_empty() {
        let readers = sinks.iter().filter(|sink| resynced.iter().any(|it| sink.reads(&it.topic)));
        let readers = readers.map(|sink| &sink.name);
        resync::restart_failed([&plan.capture.name].into_iter().chain(readers), workers).await;
    }
    let result = match plan.capture.action() {
        Action::Create => "created",
        _ if is_changed => "updated",
        _ => "unchanged",
    };
    let separator = if is_changed { "\n" } else { "" };
    out.text(&format!("{separator}mirror {}: {result}\n", plan.name))?;
    for table in &plan.removed {
        let [copy, topic] = [&table.iceberg_table, &table.topic].map(|it| printable(it));
        out.text(&format!(
            "The Iceberg table {copy} and the topic {topic} remain, and get no more changes.\n"
        ))?;
    }

    let status = status::follow(&plan, workers, client, !args.no_wait && !args.status).await?;
    status.print(&plan, out)?;
    if !is_changed {
        summary::print_columns(&plan, out)?;
    }
    let [duckdb, pyiceberg] = iceberg::queries(&plan.sink.config, status.example(&plan));
    (document["result"], document["status"]) = (json!(result), json!(status));
    document["queries"] = json!({ "duckdb": duckdb, "pyiceberg": pyiceberg });
    let advice = format!(
        "\nTo prove the copy, run 'ottla connect compare {}'. To query it:\n\n  DuckDB:    {}\n  \
         PyIceberg: {}",
        shell_word(&plan.name),
        printable(&duckdb),
        printable(&pyiceberg)
    );
    let failure = status.failure().or_else(|| status.halted_tables(&plan, !args.no_wait));
    finish(&document, if is_changed && failure.is_none() { &advice } else { "" }, out)?;
    Ok(failure.map_or(Ok(()), Err)?)
}

fn finish(document: &Value, text: &str, out: &mut Out) -> Result<(), Failure> {
    match text {
        _ if out.is_json() => out.json(document),
        "" => Ok(()),
        text => out.text(text),
    }
}

/// Changes the sink first, because a sink without records has no effect and can be taken back. A
/// capture creates a replication slot as soon as it runs.
async fn execute(plan: &Plan, workers: &ConnectClient) -> Result<(), ConnectError> {
    let Plan { capture, sink, .. } = plan;
    let half =
        |cause, remains: String| ConnectError::HalfMirrored { cause: Box::new(cause), remains };
    // A table that returns gets a snapshot, so its deleted topic is no gap.
    for table in plan.tables.iter().filter(|table| table.is_new) {
        for connector in [capture, sink].into_iter().filter(|it| it.existing.is_some()) {
            let path = connector.name.path(&format!("/topics/{}", escape(&table.topic)));
            workers.change(Method::DELETE, &path, None).await?;
        }
    }
    store(sink, "RUNNING", workers).await?;
    if let Err(cause) = store(capture, "STOPPED", workers).await {
        // After any other error, the capture may have been stored.
        let is_rejected =
            matches!(&cause, ConnectError::Rejected { status, .. } if status.is_client_error());
        let (method, path, body) = match &sink.existing {
            _ if sink.action() == Action::Keep => return Err(cause),
            None => (Method::DELETE, sink.name.path(""), None),
            Some(config) => (Method::PUT, sink.name.path("/config"), Some(json!(config))),
        };
        // The sink may already have dropped columns.
        let is_reversible = is_rejected && !plan.extra_columns.is_confirmed;
        let remains = match is_reversible && workers.change(method, &path, body).await.is_ok() {
            true => "Nothing has changed.".to_owned(),
            false => format!("{} has its new config, but {} may not.", sink.name, capture.name),
        };
        return Err(half(cause, remains));
    }
    if capture.action() != Action::Create {
        return Ok(());
    }
    start(&capture.name, &sink.name, workers).await.map_err(|cause| {
        let remains = format!(
            "Both connectors exist, but {0} may be stopped and may have the offsets of a deleted \
             connector; first run 'ottla connect delete {1}'.",
            capture.name,
            shell_word(capture.name.as_str())
        );
        half(cause, remains)
    })
}

async fn store(it: &Connector, state: &str, workers: &ConnectClient) -> Result<(), ConnectError> {
    let (method, path, body) = match it.action() {
        Action::Keep => return Ok(()),
        Action::Update => (Method::PUT, it.name.path("/config"), json!(it.config)),
        Action::Create => {
            let name = it.name.as_str();
            let body = json!({ "name": name, "config": it.config, "initial_state": state });
            (Method::POST, "/connectors".to_owned(), body)
        }
    };
    workers.change(method, &path, Some(body)).await
}

/// Starts a new capture. With the offsets of a deleted one of its name, it would take no snapshot.
async fn start(capture: &Name, sink: &Name, workers: &ConnectClient) -> Result<(), ConnectError> {
    let path = capture.path("/offsets");
    let offsets: Value = workers.get(&path).await?;
    if offsets["offsets"].get(0).is_some() {
        // A worker resets no offsets that hold a table, until a resync has released it.
        let held = held_tables(&offsets).into_iter();
        let releases = Config::from_iter(held.map(|table| resync::request(&Config::new(), &table)));
        if !releases.is_empty() {
            workers.change(Method::PATCH, &capture.path("/config"), Some(json!(releases))).await?;
        }
        workers.change(Method::DELETE, &path, None).await?;
    }
    // Any problem so far is about a deleted mirror, because the plan has found no rows in Iceberg.
    for connector in [capture, sink] {
        workers.change(Method::DELETE, &connector.path("/problems"), None).await?;
    }
    workers.change(Method::PUT, &capture.path("/resume"), None).await
}
