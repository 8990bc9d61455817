//! `config`: get, set, unset, explain, check.

use std::io::{self, Write as _};

use clap::{Args, Subcommand, ValueEnum};
use futures::future::join_all;
use ottla_client::{
    Client, ClientError, ConfigChange, ConfigEntry, Directory, Lane, Resource, Target, retrying,
};
use ottla_core::{
    config::{Definition, Ignored, Scope, audit_setting, definition, definitions, nearest},
    protocol::messages::{ApiKey, ListConfigResourcesRequest},
};
use serde::Serialize;

use crate::{
    Shared,
    common::{
        failure::Failure,
        output::{Out, warn},
        requests, units,
    },
    placement::balance::RESERVE,
};

/// Kafka's codes for two types of config resource.
pub(crate) const CLIENT_METRICS_TYPE: i8 = 16;
pub(crate) const GROUP_TYPE: i8 = 32;

#[derive(Debug, Subcommand)]
pub(crate) enum Config {
    /// Show the configs of a topic, broker, group or client metrics subscription
    Get {
        #[command(flatten)]
        of: Of,
        /// Config keys (default: all keys that are explicitly set)
        keys: Vec<String>,
        /// Include keys that have their default value
        #[arg(long)]
        all: bool,
    },
    /// Set dynamic configs
    Set {
        #[command(flatten)]
        of: Of,
        /// Configs to set; durations and sizes may have a unit, such as 7d or 1GiB
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = units::config)]
        settings: Vec<(String, String)>,
        /// Append the values to list configs instead of replacing them
        #[arg(long, conflicts_with = "subtract")]
        append: bool,
        /// Remove the values from list configs
        #[arg(long)]
        subtract: bool,
        /// Validate the change without applying it
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove dynamic configs, restoring the inherited or default values
    Unset {
        #[command(flatten)]
        of: Of,
        /// Config keys
        #[arg(required = true)]
        keys: Vec<String>,
    },
    /// Show a key's description, valid values and default; needs no cluster unless --topic or
    /// --broker is given
    Explain {
        #[command(flatten)]
        of: MaybeOf,
        /// Config key (default: list all keys)
        key: Option<String>,
    },
    /// Validate a node's configuration as `ottla server` would read it, without starting the node
    Check(super::config_check::CheckArgs),
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Of {
    /// Use this topic's configs
    #[arg(long)]
    topic: Option<String>,
    /// Use this broker's configs
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Use the cluster-wide broker defaults
    #[arg(long)]
    brokers: bool,
    /// Use this group's configs
    #[arg(long)]
    group: Option<String>,
    /// Use this client metrics subscription's configs
    #[arg(long, value_name = "NAME")]
    client_metrics: Option<String>,
    /// Use this broker's log levels, which last until it restarts
    #[arg(long, value_name = "ID")]
    broker_loggers: Option<i32>,
}

#[derive(Debug, Args)]
#[group(multiple = false)]
pub(crate) struct MaybeOf {
    /// Also show the key's current value for this topic
    #[arg(long)]
    topic: Option<String>,
    /// Also show the key's current value for this broker
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// Only show keys of this resource type
    #[arg(long, value_enum)]
    scope: Option<Kind>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Kind {
    Topic,
    Broker,
    Group,
    ClientMetrics,
}

impl Of {
    fn resource(self) -> Resource {
        match self {
            Self { topic: Some(topic), .. } => Resource::Topic(topic),
            Self { broker: Some(node), .. } => Resource::Broker(node),
            Self { group: Some(group), .. } => Resource::Group(group),
            Self { client_metrics: Some(name), .. } => Resource::ClientMetrics(name),
            Self { broker_loggers: Some(node), .. } => Resource::BrokerLoggers(node),
            _ => Resource::BrokerDefaults,
        }
    }
}

pub(crate) async fn run(command: Config, shared: &Shared, out: &mut Out) -> Result<(), Failure> {
    match command {
        Config::Get { of, keys, all } => {
            let resource = of.resource();
            let names = (!keys.is_empty()).then_some(keys.as_slice());
            let entries = shared.client()?.describe_configs(&resource, names, false).await?;
            let shown = |entry: &ConfigEntry| all || names.is_some() || entry.source.is_set();
            let shown: Vec<_> = entries.into_iter().filter(shown).map(Row::from).collect();
            out.rows(&shown, &["key", "value", "source", "read-only"], Row::cells)
        }
        Config::Set { of, settings, append, subtract, dry_run } => {
            let change = match (append, subtract) {
                (true, _) => ConfigChange::Append,
                (_, true) => ConfigChange::Subtract,
                _ => ConfigChange::Set,
            };
            let changes: Vec<_> = settings.iter().cloned().map(|(key, v)| change(key, v)).collect();
            let resource = of.resource();
            let client = shared.client()?;
            client.alter_configs(&resource, &changes, dry_run).await?;
            warn_of_settings(&client, &resource, &settings).await;
            out.note(if dry_run { "valid; nothing changed (dry run)" } else { "configs set" })
        }
        Config::Check(args) => super::config_check::run(args, out),
        Config::Unset { of, keys } => {
            let changes: Vec<_> = keys.into_iter().map(ConfigChange::Unset).collect();
            shared.client()?.alter_configs(&of.resource(), &changes, false).await?;
            out.note("configs unset")
        }
        Config::Explain { of, key } => explain(of, key, shared, out).await,
    }
}

/// The groups or client metrics subscriptions that have configs.
pub(crate) async fn configured_names(
    client: &Client,
    resource_type: i8,
) -> Result<Vec<String>, ClientError> {
    let request = ListConfigResourcesRequest::default().with_resource_types(vec![resource_type]);
    let response = retrying!(client, client.deadline(), async {
        let response = client.call(Target::Any, Lane::GENERAL, &request).await?;
        requests::check(ApiKey::ListConfigResources, "the cluster", response.error_code, None)
            .map(|()| response)
    })?;
    Ok(response.config_resources.iter().map(|one| one.resource_name.to_string()).collect())
}

/// Warns of settings that the cluster accepts, but that are harmful or have no effect.
pub(crate) async fn warn_of_settings(
    client: &Client,
    resource: &Resource,
    settings: &[(String, String)],
) {
    warn_of_oversized_reserve(client, resource, settings).await;
    if matches!(resource, Resource::Group(_)) {
        super::dead_letters::warn_if_unusable(client, settings).await;
    }
    let scope = match resource {
        Resource::Topic(_) => Some(Scope::Topic),
        Resource::Broker(_) | Resource::BrokerDefaults => Some(Scope::Broker),
        Resource::Group(_) => Some(Scope::Group),
        Resource::ClientMetrics(_) => Some(Scope::ClientMetrics),
        Resource::BrokerLoggers(_) => None,
    };
    if let Some(scope) = scope {
        warn_of_unused(scope, settings);
    }
}

/// Prints a warning to standard error for each setting that the cluster accepted but will not use.
pub(crate) fn warn_of_unused(scope: Scope, settings: &[(String, String)]) {
    // A key that this binary does not know belongs to a newer cluster.
    for (key, text) in settings.iter().filter(|(key, _)| definition(scope, key).is_some()) {
        if let Some(reason @ Ignored::Unused(_)) = audit_setting(scope, key, text) {
            // The change succeeded even if standard error is closed.
            let _ = writeln!(io::stderr(), "warning: {key} has no effect: {reason}");
        }
    }
}

/// Warns of each volume that a new disk reserve would cover entirely. Volumes differ and can grow, so
/// the cluster accepts any reserve. A node that cannot be checked here logs the problem itself.
async fn warn_of_oversized_reserve(
    client: &Client,
    resource: &Resource,
    settings: &[(String, String)],
) {
    let value =
        settings.iter().find(|(key, _)| key == RESERVE).map(|(_, value)| value.parse::<i64>());
    let Some(Ok(reserve @ 1..)) = value else { return };
    let nodes: Vec<i32> = if let Resource::Broker(node) = resource {
        vec![*node]
    } else {
        let brokers = client.describe_brokers().await.unwrap_or_default();
        brokers.iter().filter(|broker| !broker.fenced).map(|broker| broker.node).collect()
    };
    let directories = join_all(nodes.iter().map(|node| client.directories(*node))).await;
    for (node, directories) in nodes.iter().zip(directories) {
        for Directory { path, total_bytes, .. } in directories.unwrap_or_default() {
            if (1..=reserve).contains(&total_bytes) {
                warn(&format!(
                    "node {node} rejects all produce requests for {path} with this {RESERVE}, \
                     because the volume has only {total_bytes} bytes; set a lower value, or -1 for \
                     the default"
                ));
            }
        }
    }
}

#[derive(Serialize)]
struct Row {
    key: String,
    value: Option<String>,
    source: &'static str,
    read_only: bool,
    sensitive: bool,
}

impl From<ConfigEntry> for Row {
    fn from(entry: ConfigEntry) -> Self {
        Self {
            key: entry.name,
            value: entry.value,
            source: entry.source.name(),
            read_only: entry.read_only,
            sensitive: entry.sensitive,
        }
    }
}

impl Row {
    fn cells(&self) -> Vec<String> {
        let hidden = if self.sensitive { "(hidden)" } else { "-" };
        vec![
            self.key.clone(),
            self.value.clone().unwrap_or_else(|| hidden.to_owned()),
            self.source.to_owned(),
            if self.read_only { "yes" } else { "no" }.to_owned(),
        ]
    }
}

#[derive(Serialize)]
struct Explained {
    key: &'static str,
    scope: &'static str,
    #[serde(rename = "type")]
    value_type: String,
    default: Option<&'static str>,
    accepts: Option<String>,
    changes: &'static str,
    documentation: &'static str,
    differs_from_kafka: Option<&'static str>,
    has_effect: bool,
    value: Option<String>,
    source: Option<&'static str>,
}

/// The JSON value of `changes` for a broker key that cannot be set dynamically.
const READ_ONLY: &str = "in the file only";

const SCOPES: [(Scope, &str); 4] = [
    (Scope::Topic, "topic"),
    (Scope::Broker, "broker"),
    (Scope::Group, "group"),
    (Scope::ClientMetrics, "client-metrics"),
];

fn explained(definition: &'static Definition, scope: Scope, name: &'static str) -> Explained {
    Explained {
        key: definition.name,
        scope: name,
        value_type: definition.value_type.to_string(),
        default: definition.default,
        accepts: definition.validator.describe(),
        changes: match (scope, definition.is_read_only()) {
            (Scope::Broker, true) => READ_ONLY,
            _ => "while the node runs",
        },
        documentation: definition.documentation,
        differs_from_kafka: definition.deviation,
        has_effect: definition.has_effect(),
        value: None,
        source: None,
    }
}

async fn explain(
    of: MaybeOf,
    key: Option<String>,
    shared: &Shared,
    out: &mut Out,
) -> Result<(), Failure> {
    let wanted = match (&of.topic, &of.broker, of.scope) {
        (Some(_), ..) | (.., Some(Kind::Topic)) => Some("topic"),
        (_, Some(_), _) | (.., Some(Kind::Broker)) => Some("broker"),
        (.., Some(Kind::Group)) => Some("group"),
        (.., Some(Kind::ClientMetrics)) => Some("client-metrics"),
        (None, None, None) => None,
    };
    let scopes = SCOPES.into_iter().filter(|(_, name)| wanted.is_none_or(|wanted| wanted == *name));
    let Some(key) = key else {
        let all: Vec<_> = scopes
            .flat_map(|(scope, name)| {
                let listed = definitions(scope).filter(|definition| !definition.internal);
                listed.map(move |definition| explained(definition, scope, name))
            })
            .collect();
        return out.rows(&all, &["key", "scope", "type", "default", "description"], |row| {
            vec![
                row.key.to_owned(),
                row.scope.to_owned(),
                row.value_type.clone(),
                row.default.unwrap_or("-").to_owned(),
                row.documentation.to_owned(),
            ]
        });
    };
    let mut found: Vec<_> = scopes
        .clone()
        .filter_map(|(scope, name)| Some(explained(definition(scope, &key)?, scope, name)))
        .collect();
    if found.is_empty() {
        let near = scopes.filter_map(|(scope, _)| nearest(scope, &key)).next();
        let near = near.map_or_else(String::new, |near| format!("; did you mean '{near}'?"));
        return Err(Failure::usage(format!("unknown config key '{key}'{near}")));
    }
    let resource = match (of.topic, of.broker) {
        (Some(topic), _) => Some(Resource::Topic(topic)),
        (_, Some(node)) => Some(Resource::Broker(node)),
        _ => None,
    };
    if let Some(resource) = resource {
        let names = [key];
        let entries = shared.client()?.describe_configs(&resource, Some(&names), false).await?;
        if let (Some(entry), Some(row)) = (entries.into_iter().next(), found.first_mut()) {
            row.source = Some(entry.source.name());
            row.value = entry.value;
        }
    }
    if out.is_json() { out.json(&found) } else { show(&found, out) }
}

fn show(found: &[Explained], out: &mut Out) -> Result<(), Failure> {
    for row in found {
        out.note(&format!("{} ({})", row.key, row.scope))?;
        out.note(&format!("  {}", row.documentation))?;
        out.note(&format!("  type:     {}", row.value_type))?;
        out.note(&format!("  default:  {}", row.default.unwrap_or("(none)")))?;
        if let Some(accepts) = &row.accepts {
            out.note(&format!("  valid:    {accepts}"))?;
        }
        let update = match row.changes {
            READ_ONLY => "read-only (edit the configuration file and restart)",
            _ => "dynamic (no restart needed)",
        };
        out.note(&format!("  update:   {update}"))?;
        if let Some(differs) = row.differs_from_kafka {
            out.note(&format!("  differs from Kafka: {differs}"))?;
        }
        if !row.has_effect {
            out.note("  accepted for compatibility; Ottla does not use it")?;
        }
        if let Some(source) = row.source {
            let value = row.value.as_deref().unwrap_or("(none)");
            out.note(&format!("  value:    {value} (source: {source})"))?;
        }
    }
    Ok(())
}
