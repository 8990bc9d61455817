//! `kafka-cluster` and `kafka-broker-api-versions`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use futures::future::join_all;
use ottla_client::{BrokerView, Client, ClientError, Lane, Target, inspect, retrying};
use ottla_core::protocol::{
    StrBytes, api,
    messages::{ApiKey, ApiVersionsRequest, api_versions_response::ApiVersion},
};

use super::{
    Script,
    connection::{Connection, check, find_brokers},
    text,
};
use crate::common::{failure::Failure, output::Out};

#[derive(Debug, Args)]
pub(super) struct Cluster {
    /// What to print
    #[arg(value_enum)]
    action: Action,
    #[command(flatten)]
    connection: Connection,
    /// Same as --command-config
    #[arg(short, long, value_name = "FILE", conflicts_with = "command_config")]
    config: Option<PathBuf>,
    /// With list-endpoints, also list fenced brokers
    #[arg(long)]
    include_fenced_brokers: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Action {
    ClusterId,
    ListEndpoints,
    ApiVersions,
}

impl Script for Cluster {
    async fn run(self, out: &mut Out) -> Result<(), Failure> {
        let Self { action, mut connection, config, include_fenced_brokers } = self;
        if include_fenced_brokers && action != Action::ListEndpoints {
            return Err(Failure::usage("--include-fenced-brokers requires list-endpoints"));
        }
        connection.command_config = connection.command_config.or(config);
        let client = &connection.open().await?;
        match action {
            Action::ClusterId => {
                let id = retrying!(client, client.deadline(), inspect::cluster_id(client))?;
                out.note(&format!("Cluster ID: {id}"))
            }
            Action::ListEndpoints => print_endpoints(include_fenced_brokers, client, out).await,
            Action::ApiVersions => print_versions(client, out).await,
        }
    }
}

#[derive(Debug, Args)]
pub(super) struct ApiVersions {
    #[command(flatten)]
    connection: Connection,
}

impl Script for ApiVersions {
    async fn run(self, out: &mut Out) -> Result<(), Failure> {
        let client = &self.connection.shared(self.connection.properties(&[])?)?.client()?;
        // As in Kafka, this script alone does not retry its first request. Callers poll with it.
        client.refresh(&[], false).await?;
        retrying!(client, client.deadline(), find_brokers(client))?;
        print_versions(client, out).await
    }
}

async fn print_endpoints(with_fenced: bool, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let brokers = client.describe_brokers().await?;
    let mut rows = Vec::new();
    for broker in brokers.iter().filter(|broker| with_fenced || !broker.fenced) {
        let (host, port) = broker.address.rsplit_once(':').unwrap_or_default();
        let (id, rack) = (broker.node.to_string(), broker.rack.as_deref().unwrap_or("null"));
        let state = if broker.fenced { "fenced" } else { "unfenced" };
        let cells = [id.as_str(), host.trim_matches(['[', ']']), port, rack, state, "broker"];
        rows.push(Vec::from(cells.map(str::to_owned)));
    }
    let columns =
        [("ID", 10), ("HOST", 1), ("PORT", 10), ("RACK", 10), ("STATE", 10), ("ENDPOINT_TYPE", 15)];
    out.text(&text::table(&columns, &rows, " "))
}

/// An unreachable broker is only reported, so that its failure leaves the other containers healthy.
async fn print_versions(client: &Client, out: &mut Out) -> Result<(), Failure> {
    let view = client.view();
    let results = join_all(view.brokers.keys().map(|node| versions(*node, client))).await;
    for (BrokerView { node, host, port, rack }, result) in view.brokers.values().zip(results) {
        let rack = rack.as_deref().unwrap_or("null");
        let text = result.unwrap_or_else(|error| format!("ERROR: {error}"));
        // A Metadata response has no fenced brokers.
        out.text(&format!("{host}:{port} (id: {node} rack: {rack} isFenced: false) -> {text}"))?;
    }
    Ok(())
}

async fn versions(node: i32, client: &Client) -> Result<String, ClientError> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(StrBytes::from_static_str("ottla"))
        .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
    let mut response = client.call(Target::Node(node), Lane::GENERAL, &request).await?;
    check(ApiKey::ApiVersions, response.error_code, "the broker")?;
    response.api_keys.sort_by_key(|entry| entry.api_key);
    let lines: Vec<_> = response.api_keys.iter().map(version_line).collect();
    Ok(format!("(\n\t{}\n)", lines.join(",\n\t")))
}

fn version_line(entry: &ApiVersion) -> String {
    let (code, min, max) = (entry.api_key, entry.min_version, entry.max_version);
    let range = if min == max { min.to_string() } else { format!("{min} to {max}") };
    let Some((key, oldest, newest)) = api::served().find(|known| known.0.code() == code) else {
        return format!("UNKNOWN({code}): {range}");
    };
    let usable = match (newest < min, max < oldest) {
        (true, _) => "unusable: node too new".to_owned(),
        (_, true) => "unusable: node too old".to_owned(),
        _ => format!("usable: {}", max.min(newest)),
    };
    format!("{key:?}({code}): {range} [{usable}]")
}
