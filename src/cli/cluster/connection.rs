//! `connection list`: the client connections of all brokers.

use std::{net::IpAddr, time::Duration};

use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use ottla_client::{Client, ClientError};
use ottla_core::{
    base::error_text::CANNOT_LIST_CONNECTIONS,
    protocol::connections::{Connection, Query},
};

use crate::common::{
    failure::Failure,
    output::{Out, warn},
    times,
};

const SORT_KEYS: [&str; 11] = [
    "traffic",
    "received",
    "sent",
    "requests",
    "age",
    "idle",
    "node",
    "user",
    "address",
    "client-id",
    "software",
];
const COLUMNS: [&str; 11] = [
    "node",
    "listener",
    "user",
    "address",
    "client id",
    "software",
    "age",
    "idle",
    "requests",
    "received",
    "sent",
];

#[derive(Debug, Subcommand)]
pub(crate) enum ConnectionCommand {
    /// List open connections with their user, software and traffic; exits with 3 if a broker does
    /// not report
    List(ListArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only connections to this broker
    #[arg(long, value_name = "ID")]
    node: Option<i32>,
    /// Only connections to this listener
    #[arg(long, value_name = "NAME")]
    listener: Option<String>,
    /// Only connections of this user, such as alice or User:alice
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Only connections from this IP address
    #[arg(long = "address", value_name = "IP")]
    ip: Option<IpAddr>,
    /// Only client IDs that contain this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    client_id: Option<String>,
    /// Only software whose NAME/VERSION contains this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    software: Option<String>,
    /// Only connections that have been idle for at least this long
    #[arg(long, value_parser = times::duration, value_name = "DURATION")]
    idle: Option<Duration>,
    /// Sort key; amounts and times start with the largest
    #[arg(long, value_parser = SORT_KEYS, default_value = "traffic", value_name = "KEY")]
    sort: String,
    /// Reverse the order
    #[arg(long)]
    reverse: bool,
    /// The most connections to show, up to 10000
    #[arg(long, default_value_t = 100, value_name = "COUNT")]
    limit: usize,
}

impl ListArgs {
    fn into_query(self) -> Result<Query, Failure> {
        let query = Query {
            node: self.node,
            listener: self.listener,
            user: self.user,
            address: self.ip,
            client_id: self.client_id,
            software: self.software,
            min_idle_ms: self.idle.unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX),
            sort: serde_json::from_value(self.sort.replace('-', "_").into())?,
            reverse: self.reverse,
            limit: Some(self.limit),
            ..Query::default()
        };
        query.validate().map_err(|error| Failure::usage(error.to_string()))?;
        Ok(query)
    }
}

pub(crate) async fn run(
    ConnectionCommand::List(args): ConnectionCommand,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let query = args.into_query()?;
    let listing = client.list_connections(&query).await.map_err(|error| match error {
        ClientError::UnknownBroker { node } => Failure::usage(format!(
            "node {node} is not a broker of this cluster; run 'ottla node list' to see them"
        )),
        other => other.into(),
    })?;
    if out.is_json() {
        out.json(&listing)?;
    } else {
        out.rows(&listing.connections, &COLUMNS, cells)?;
    }
    let (shown, total) = (listing.connections.len(), listing.total);
    if shown < total {
        warn(&format!("showing {shown} of {total} connections; add a filter or raise --limit"));
    } else if total == 0 && listing.missing_nodes.is_empty() {
        warn("no connection matches the filters");
    }
    if listing.missing_nodes.is_empty() {
        return Ok(());
    }
    let nodes = listing.missing_nodes.iter();
    let nodes: Vec<_> = nodes.map(|it| format!("node {} ({})", it.node, it.reason)).collect();
    let missing = format!("it lacks the connections of {}", nodes.join(", "));
    if listing.missing_nodes.iter().all(|it| it.reason.contains(CANNOT_LIST_CONNECTIONS)) {
        let next_step = "connect to an Ottla cluster";
        return Err(Failure::Omitted { missing, next_step });
    }
    Err(Failure::Incomplete { missing, cause: None })
}

fn cells(connection: &Connection) -> Vec<String> {
    vec![
        connection.node.to_string(),
        text(&connection.listener),
        text(connection.user.as_deref().unwrap_or_default()),
        connection.address.to_string(),
        text(&connection.client_id),
        text(&connection.software()),
        elapsed(connection.age_ms),
        elapsed(connection.idle_ms),
        connection.requests.to_string(),
        HumanBytes(connection.received_bytes).to_string(),
        HumanBytes(connection.sent_bytes).to_string(),
    ]
}

/// A cell with a client's text. Invisible characters are escaped too, because one that changes the
/// writing direction could reorder the row.
fn text(value: &str) -> String {
    if value.is_empty() {
        return "-".to_owned();
    }
    let escape = |c: char| {
        if c.is_ascii_graphic() { c.to_string() } else { c.escape_debug().to_string() }
    };
    value.chars().map(escape).collect()
}

/// A duration in its two largest units, such as `3h05m`.
fn elapsed(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 0..60 => format!("{seconds}s"),
        seconds @ 60..3_600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        seconds @ 3_600..86_400 => format!("{}h{:02}m", seconds / 3_600, seconds / 60 % 60),
        seconds => format!("{}d{:02}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_its_two_largest_units() {
        let texts = [59_999, 60_000, 11_100_000, 90_000_000].map(elapsed);
        assert_eq!(texts, ["59s", "1m00s", "3h05m", "1d01h"]);
    }
}
