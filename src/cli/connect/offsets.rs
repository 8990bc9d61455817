//! `connect offsets`: shows and changes a connector's offsets (KIP-875).

use std::path::PathBuf;

use clap::{Args, Subcommand};
use ottla_core::base::HashMap;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{
    ConnectError,
    client::{ConnectClient, Name},
    input,
    report::Status,
};
use crate::common::{failure::Failure, output::Out};

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Print the committed offsets; 'alter' accepts the JSON output
    Show {
        /// Connector name
        name: Name,
    },
    /// Change some offsets of a stopped connector; needs --execute
    Alter {
        /// Connector name
        name: Name,
        /// JSON as 'show' prints it, in which a null offset resets its partition; - reads standard
        /// input
        #[arg(required_unless_present = "set", conflicts_with = "set")]
        file: Option<PathBuf>,
        /// Set an offset of a sink connector (repeatable)
        #[arg(long, value_name = "TOPIC:PARTITION=OFFSET", value_parser = sink_entry)]
        set: Vec<Entry>,
        #[command(flatten)]
        mode: Mode,
    },
    /// Delete all offsets of a stopped connector, so that it starts over; needs --execute
    Reset {
        /// Connector name
        name: Name,
        #[command(flatten)]
        mode: Mode,
    },
}

#[derive(Debug, Args)]
pub(super) struct Mode {
    /// Show the change without applying it (the default)
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Apply the change
    #[arg(long)]
    execute: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct Offsets {
    offsets: Vec<Entry>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Entry {
    partition: Option<Map<String, Value>>,
    // Required, so that a misspelled field cannot reset a partition.
    #[serde(deserialize_with = "Option::deserialize")]
    offset: Option<Map<String, Value>>,
}

fn sink_entry(text: &str) -> Result<Entry, &'static str> {
    let parse = || {
        let (partition, offset) = text.split_once('=')?;
        let (topic, partition) = partition.split_once(':').filter(|(it, _)| !it.is_empty())?;
        let (partition, offset) = (partition.parse::<u32>().ok()?, offset.parse::<u64>().ok()?);
        let partition = json!({ "kafka_topic": topic, "kafka_partition": partition });
        let entry = json!({ "partition": partition, "offset": { "kafka_offset": offset } });
        serde_json::from_value(entry).ok()
    };
    parse().ok_or("expected TOPIC:PARTITION=OFFSET, such as orders:0=4200")
}

/// A partition or an offset in a table.
fn cell(fields: Option<&Map<String, Value>>) -> String {
    let Some(fields) = fields else { return "-".to_owned() };
    let topic = fields.get("kafka_topic").and_then(Value::as_str);
    match (topic.zip(fields.get("kafka_partition")), fields.get("kafka_offset")) {
        (Some((topic, partition)), _) => format!("{topic}:{partition}"),
        (None, Some(offset)) => offset.to_string(),
        (None, None) => json!(fields).to_string(),
    }
}

pub(super) async fn run(
    client: &ConnectClient,
    command: Command,
    out: &mut Out,
) -> Result<(), Failure> {
    match command {
        Command::Show { name } => {
            let current: Offsets = client.get(&name.path("/offsets")).await?;
            if out.is_json() {
                return out.json(&current);
            }
            out.rows(&current.offsets, &["partition", "offset"], |entry| {
                vec![cell(entry.partition.as_ref()), cell(entry.offset.as_ref())]
            })
        }
        Command::Alter { name, file, mut set, mode } => {
            if let Some(path) = &file {
                let json = input::parse_json(&input::read(path)?);
                let json = json.map_err(|reason| input::invalid(path, &reason))?;
                let expected = r#"expected {"offsets": [{"partition": {…}, "offset": {…}}, …]}"#;
                let parsed = serde_json::from_value::<Offsets>(json).ok();
                let parsed = parsed.filter(|it| !it.offsets.is_empty());
                set = parsed.ok_or_else(|| input::invalid(path, expected))?.offsets;
            }
            change(client, &name, Some(set), mode.execute, out).await
        }
        Command::Reset { name, mode } => change(client, &name, None, mode.execute, out).await,
    }
}

/// Without `entries`, it resets all offsets.
async fn change(
    client: &ConnectClient,
    name: &Name,
    entries: Option<Vec<Entry>>,
    execute: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    let path = name.path("/offsets");
    let current = client.get::<Offsets>(&path).await?.offsets;
    let mut message = "Dry run: nothing changed. Stop the connector and pass --execute to apply \
                       this. It may then repeat or skip records."
        .to_owned();
    if execute {
        let method = if entries.is_some() { Method::PATCH } else { Method::DELETE };
        let body = entries.as_ref().map(|entries| json!({ "offsets": entries }));
        let response = client.send::<Value>(method, &path, body).await;
        if let Err(ConnectError::Rejected { status, .. }) = &response
            && status.as_u16() == 400
            && let Ok(status) = client.get::<Status>(&name.path("/status")).await
            && status.connector.state != "STOPPED"
        {
            return Err(ConnectError::NotStopped(name.to_string()).into());
        }
        // Kafka Connect reports here if the connector keeps further offsets in an external system.
        message = String::from(response?["message"].as_str().unwrap_or_default());
    } else if entries.is_none()
        // Kafka Connect has no such path.
        && let Ok(found) = client.get::<Value>(&name.path("/problems")).await
        && let Some(count @ 1..) = found["problems"].as_array().map(Vec::len)
    {
        message += &format!(
            " The reset also dismisses its {count} problem(s) about lost data, which 'ottla connect \
             problems' lists."
        );
    }
    let result = match (execute, &entries) {
        (false, _) => "planned",
        (true, Some(_)) => "altered",
        (true, None) => "reset",
    };
    let reset = |entry: &Entry| Entry { offset: None, ..entry.clone() };
    let by_partition: HashMap<_, _> = current.iter().map(|old| (&old.partition, old)).collect();
    let row = |Entry { partition, offset }| {
        let old = by_partition.get(&partition).copied();
        let previous = old.and_then(|old| old.offset.as_ref());
        json!({ "partition": partition, "previous": previous, "offset": offset, "result": result })
    };
    let entries = entries.unwrap_or_else(|| current.iter().map(reset).collect());
    let rows: Vec<_> = entries.into_iter().map(row).collect();
    let columns = ["partition", "previous", "offset"];
    out.rows(&rows, &columns, |row| columns.map(|column| cell(row[column].as_object())).into())?;
    out.note(&message)
}
