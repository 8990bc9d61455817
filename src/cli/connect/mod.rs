//! `connect`: manages connectors through Kafka Connect's REST API.
//!
//! It works with `ottla-connect` and with Kafka Connect. Ottla's additions to the API, which are
//! validation warnings, task metrics and stored problems, are optional.

mod client;
mod compare;
mod configs;
mod error;
pub(super) mod iceberg;
mod input;
mod mirror;
mod offsets;
mod report;
mod resync;
mod review;
mod routing;
mod tables;

use clap::{Args, Subcommand};
use ottla_service::rest::escape;
use reqwest::Method;
use serde_json::json;

pub(super) use self::error::ConnectError;
use self::{
    client::{ConnectClient, Name},
    input::Source,
};
use super::{
    Shared,
    common::{
        failure::Failure,
        output::{Out, printable, printable_lines},
        service_url::CONNECT,
    },
};

#[derive(Debug, Args)]
pub(super) struct ConnectArgs {
    /// URLs of Connect workers, separated by commas (default: OTTLA_CONNECT, ottla.connect.url in
    /// the client settings, or http://127.0.0.1:8083)
    #[arg(long, global = true, value_name = "URL")]
    url: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct Connector {
    /// Connector name
    name: Name,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the connectors with their states
    List,
    /// Show a connector's tasks, errors and throughput
    #[command(visible_alias = "status")]
    Describe(Connector),
    /// Validate a config and create a connector from it
    Create(Source),
    /// Create a connector, or replace its whole config if it exists
    Apply(Source),
    /// Change some keys of a connector's config
    Update(configs::UpdateArgs),
    /// Print a connector's config; 'apply' accepts the JSON output
    Config(Connector),
    /// Pause a connector; its tasks commit and disconnect, but stay assigned
    Pause(Connector),
    /// Resume a paused or stopped connector
    Resume(Connector),
    /// Stop a connector and shut its tasks down, so that its offsets can be changed
    Stop(Connector),
    /// Restart a connector and its tasks
    Restart {
        /// Connector name
        name: Name,
        /// Restart only what has failed
        #[arg(long, conflicts_with = "task")]
        only_failed: bool,
        /// Restart only this task
        #[arg(long, value_name = "ID")]
        task: Option<u32>,
    },
    /// Delete a connector; its topics and offsets remain
    Delete {
        /// Connector name
        name: Name,
        /// Succeed if the connector does not exist
        #[arg(long)]
        if_exists: bool,
    },
    /// List the topics that a connector has used
    Topics {
        /// Connector name
        name: Name,
        /// Clear the list; the topics remain
        #[arg(long)]
        reset: bool,
    },
    /// List a connector's problems about lost data, which stay until they are dismissed
    Problems {
        /// Connector name
        name: Name,
        /// Dismiss the problem with this ID, or all of them with 'all'; this repairs no data
        #[arg(long, value_name = "ID")]
        dismiss: Option<Name>,
    },
    /// Show how the tables of a capture that hides columns have changed, or approve that
    Review(review::ReviewArgs),
    /// Replace the copies of an exact capture's tables with a new snapshot, and release held tables
    Resync(resync::ResyncArgs),
    /// Mirror tables of PostgreSQL, MySQL or MariaDB into Iceberg, or show or change a mirror
    Mirror(Box<mirror::MirrorArgs>),
    /// Compare a mirror's Iceberg tables with their source; fails if they differ
    Compare(compare::CompareArgs),
    /// Show, alter or reset a connector's offsets
    #[command(subcommand)]
    Offsets(offsets::Command),
    /// List the worker's plugins, or the keys of one
    Plugins {
        /// Class whose keys to list, with or without its package
        class: Option<Name>,
    },
}

pub(super) async fn run(args: ConnectArgs, shared: &Shared, out: &mut Out) -> Result<(), Failure> {
    let (urls, security) = CONNECT.locate(args.url.as_deref(), shared.settings()?)?;
    let client = &ConnectClient::new(&urls, &security, shared.timeout)?;
    let (name, method, path, result) = match args.command {
        Command::List => return report::list(client, out).await,
        Command::Describe(it) => return report::describe(client, &it.name, out).await,
        Command::Create(source) => return configs::submit(client, &source, false, out).await,
        Command::Apply(source) => return configs::submit(client, &source, true, out).await,
        Command::Update(args) => return configs::update(client, args, out).await,
        Command::Config(it) => return configs::show(client, &it.name, out).await,
        Command::Review(args) => return review::run(client, args, out).await,
        Command::Resync(args) => return resync::run(args, client, out).await,
        Command::Mirror(args) => return mirror::run(&args, client, shared, out).await,
        Command::Compare(args) => return compare::run(args, client, out).await,
        Command::Offsets(command) => return offsets::run(client, command, out).await,
        Command::Plugins { class: None } => return report::plugins(client, out).await,
        Command::Plugins { class: Some(class) } => return report::keys(client, &class, out).await,
        Command::Topics { name, reset } => return report::topics(client, &name, reset, out).await,
        Command::Problems { name, dismiss: None } => {
            return report::problems(client, &name, out).await;
        }
        Command::Problems { name, dismiss: Some(id) } => {
            let path = match id.as_str() {
                "all" => "/problems".to_owned(),
                id => format!("/problems/{}", escape(id)),
            };
            (name, Method::DELETE, path, "dismissed")
        }
        Command::Delete { name, if_exists } => {
            return match client.change(Method::DELETE, &name.path(""), None).await {
                Err(error) if if_exists && error.is_not_found() => {
                    print_result(&name, "not found", out)
                }
                deleted => print_result(&name, deleted.map(|()| "deleted")?, out),
            };
        }
        Command::Pause(it) => (it.name, Method::PUT, "/pause".to_owned(), "pausing"),
        Command::Resume(it) => (it.name, Method::PUT, "/resume".to_owned(), "resuming"),
        Command::Stop(it) => (it.name, Method::PUT, "/stop".to_owned(), "stopping"),
        Command::Restart { name, only_failed, task } => {
            let path = match task {
                Some(task) => format!("/tasks/{task}/restart"),
                None => format!("/restart?includeTasks=true&onlyFailed={only_failed}"),
            };
            (name, Method::POST, path, "restarting")
        }
    };
    client.change(method, &name.path(&path), None).await?;
    print_result(&name, result, out)
}

fn print_result(name: &Name, result: &str, out: &mut Out) -> Result<(), Failure> {
    if out.is_json() {
        return out.json(&json!({ "name": name.as_str(), "result": result }));
    }
    out.note(&format!("connector {name}: {result}"))
}
