//! `connect compare`: lets a worker compare Iceberg tables with their source, and prints the result.

use clap::Args;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;

use super::{
    ConnectError,
    client::{ConnectClient, Name},
    mirror,
};
use crate::common::{
    failure::Failure,
    output::{self, EVERY, Out, or_dash, printable, printable_lines},
};

#[derive(Debug, Args)]
pub(super) struct CompareArgs {
    /// Name of a mirror, or of an Iceberg sink that mirrors tables
    name: Name,
    /// The connector that captures the tables (default: the one that writes the sink's topics)
    #[arg(long, value_name = "CONNECTOR")]
    source: Option<Name>,
    /// Compare only this table, by its name in the database or in Iceberg (repeatable)
    #[arg(long)]
    table: Vec<String>,
    /// Do not compare this Iceberg column, such as one that a transform fills (repeatable)
    #[arg(long, value_name = "COLUMN")]
    ignore_column: Vec<String>,
    /// Most keys to list for each table, up to 1000
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u16).range(..=1000))]
    max_keys: u16,
}

#[derive(Deserialize)]
struct Comparison {
    /// `None` while it runs.
    tables: Option<Vec<Table>>,
    /// The table that it reads, and how many rows it has read of all tables.
    current: String,
    rows: u64,
}

#[derive(Serialize, Deserialize)]
struct Table {
    sources: Vec<String>,
    iceberg_table: Option<String>,
    result: String,
    compared: u64,
    in_flight: u64,
    missing: u64,
    extra: u64,
    different: u64,
    keys: Vec<Difference>,
    notes: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Difference {
    kind: String,
    key: String,
    columns: Vec<String>,
}

pub(super) async fn run(
    args: CompareArgs,
    workers: &ConnectClient,
    out: &mut Out,
) -> Result<(), Failure> {
    let CompareArgs { name, mut source, table, ignore_column, max_keys } = args;
    let [capture, mut sink] = mirror::connectors(name.as_str())?;
    let exists = async |name| workers.config(name).await.map(|it| it.is_some());
    let (has_capture, has_sink) = (exists(&capture).await?, exists(&sink).await?);
    match (source.is_some(), has_capture, has_sink) {
        (false, true, true) => source = Some(capture),
        _ if exists(&name).await? => sink = name.clone(),
        (true, _, true) => {}
        (_, false, false) => {
            let (name, sink) = (name.to_string(), sink.to_string());
            return Err(ConnectError::NoMirror { name, sink }.into());
        }
        _ => return Err(mirror::incomplete(name.as_str(), has_capture).into()),
    }
    // Each request waits briefly for the result. The worker cancels the work if none follows.
    let path = sink.path(&format!("/comparisons/{:032x}", rand::random::<u128>()));
    let body = json!({
        "source": source.as_ref().map(Name::as_str), "tables": table,
        "ignored_columns": ignore_column, "max_keys": max_keys,
    });
    let (bar, mut reported_at) = (output::progress(None, "comparing"), Instant::now());
    let tables = loop {
        let Comparison { tables, current, rows } =
            workers.send(Method::PUT, &path, Some(body.clone())).await?;
        if let Some(tables) = tables {
            break tables;
        }
        let line = format!("comparing {}; rows read:", printable(&current));
        if bar.is_hidden() && reported_at.elapsed() >= EVERY {
            reported_at = Instant::now();
            output::tell(&bar, &format!("{line} {rows}"))?;
        }
        bar.set_message(line);
        bar.set_position(rows);
    };
    bar.finish_and_clear();

    let count = |result: &str| tables.iter().filter(|table| table.result == result).count();
    let (result, outcome) = match (count("different"), count("undecided")) {
        (0, 0) if count("consistent") > 0 => ("consistent", Ok(())),
        (0, 0) if count("equal") > 0 => ("equal", Ok(())),
        (0, 0) if count("empty") > 0 => ("empty", Ok(())),
        (0, 0) => ("undecided", Err(ConnectError::Undecided(tables.len()))),
        (0, undecided) => ("undecided", Err(ConnectError::Undecided(undecided))),
        (different, _) => ("different", Err(ConnectError::Different(different))),
    };
    if out.is_json() {
        out.json(&json!({ "name": name.as_str(), "result": result, "tables": tables }))?;
    } else {
        print(&tables, out)?;
    }
    Ok(outcome?)
}

fn print(tables: &[Table], out: &mut Out) -> Result<(), Failure> {
    let columns = [
        "table",
        "iceberg-table",
        "result",
        "compared",
        "in-flight",
        "missing",
        "extra",
        "different",
    ];
    out.rows(tables, &columns, |it| {
        let sources = Some(it.sources.join(",")).filter(|names| !names.is_empty());
        let texts = [&or_dash(sources), &or_dash(it.iceberg_table.as_ref()), &it.result];
        let counts = [it.compared, it.in_flight, it.missing, it.extra, it.different];
        let texts = texts.into_iter().cloned();
        texts.chain(counts.map(|count| count.to_string())).collect()
    })?;
    for table in tables.iter().filter(|it| !it.keys.is_empty() || !it.notes.is_empty()) {
        let name = table.iceberg_table.clone().unwrap_or_else(|| table.sources.join(","));
        out.paragraph(&format!("{name}:"))?;
        for Difference { kind, key, columns } in &table.keys {
            let columns = (!columns.is_empty()).then(|| format!(" in {}", columns.join(", ")));
            out.note(&format!("  {kind:<9}  {key}{}", columns.unwrap_or_default()))?;
        }
        for note in &table.notes {
            out.text(&format!("  Note: {}", printable_lines(note)))?;
        }
    }
    Ok(())
}
