//! `debug bundle`: collects logs, configs, metrics and the doctor's report in one archive.
//!
//! It must not fetch a record or open a log directory. An item that fails does not stop the others.

mod archive;
mod continuation;
mod local;
mod redact;
mod remote;

use std::{io, path::PathBuf};

use clap::{Args, Subcommand};
use ottla_core::base::{Clock as _, SystemClock};
use serde_json::json;

use self::{
    archive::{Archive, Item, Manifest},
    redact::Redactor,
    remote::Collector,
};
use super::{
    Shared,
    common::{
        failure::Failure,
        operator::{DEFAULT_HTTP, Endpoint, HTTP_VARIABLE},
        output::Out,
        settings::{Origin, Settings},
        times, units,
    },
};

#[derive(Debug, Subcommand)]
pub(super) enum DebugCommand {
    /// Write an archive with the logs, configs and metrics of all nodes and the doctor's report,
    /// without secrets or records; exits with 3 if it lacks a part
    Bundle(BundleArgs),
}

#[derive(Debug, Args)]
pub(super) struct BundleArgs {
    /// Archive to create (default: ottla-debug-TIME.tar.gz)
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// HTTP endpoints of nodes whose Kafka listeners do not respond, separated by commas
    #[arg(short = 'H', long = "http", env = HTTP_VARIABLE, value_delimiter = ',', value_name = "HOST:PORT")]
    address: Vec<String>,
    /// Add the settings in a node's configuration file (repeatable)
    #[arg(short, long, value_name = "FILE")]
    config: Vec<PathBuf>,
    /// Add the last 8 MiB of each log file; - reads standard input
    #[arg(long, num_args = 1.., value_name = "FILE")]
    log: Vec<PathBuf>,
    /// Limit for the archive's content, before compression
    #[arg(long, default_value = "256MiB", value_name = "SIZE", value_parser = units::size::<usize>)]
    max_size: usize,
}

pub(super) async fn run(
    command: DebugCommand,
    shared: &Shared,
    out: &mut Out,
) -> Result<(), Failure> {
    let DebugCommand::Bundle(args) = command;
    let (settings, client) = (shared.settings()?, shared.client()?);
    let collector =
        Collector { client: &client, security: &settings.security, limit: shared.timeout };
    let endpoints = endpoints(&args, settings)?;

    let mut redactor = Redactor::new();
    for (key, value) in settings.file.iter() {
        redactor.learn(key, value);
    }
    let configs = args.config.iter().enumerate();
    let configs: Vec<_> =
        configs.map(|(index, path)| local::config(index, path, &mut redactor)).collect();
    let logs = args.log.iter().enumerate().map(|(index, path)| local::log(index, path));

    let now_ms = SystemClock.wall_ms();
    let default = || {
        PathBuf::from(format!("ottla-debug-{}.tar.gz", times::utc(now_ms).replace(['-', ':'], "")))
    };
    let path = args.file.clone().unwrap_or_else(default);
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::AlreadyExists => {
            Failure::usage(format!("{} exists; choose another --file", path.display()))
        }
        _ => Failure::File { path: path.clone(), source },
    };
    let archive = Archive::create(&path, redactor, now_ms, args.max_size).map_err(failed)?;
    let filled =
        fill(archive, configs.into_iter().chain(logs), &collector, settings, &endpoints).await;
    let manifest = filled.inspect_err(|_| drop(std::fs::remove_file(&path))).map_err(failed)?;

    if out.is_json() {
        out.json(&json!({ "file": path.to_string_lossy(), "manifest": manifest }))?;
    }
    for missing in &manifest.missing {
        out.note(&format!("missing {}: {}", missing.path, missing.reason))?;
    }
    out.note(&format!(
        "Wrote {} with {} file(s). It names hosts, topics and users, so review it before you share it.",
        path.display(),
        manifest.files.len()
    ))?;
    if manifest.missing.is_empty() {
        return Ok(());
    }
    let missing = format!("the bundle was written without {} item(s)", manifest.missing.len());
    let next_step = "the bundle is usable; its manifest.json has the reason for each missing item";
    Err(Failure::Omitted { missing, next_step })
}

/// The operator endpoints. One with less precedence than the bootstrap servers is not used, because
/// it may belong to another cluster.
fn endpoints<'a>(
    args: &'a BundleArgs,
    settings: &'a Settings,
) -> Result<Vec<(&'a str, Endpoint)>, Failure> {
    let mut addresses = match settings.http("") {
        _ if settings.http_origin < settings.bootstrap_origin => Vec::new(),
        "" if settings.http_origin == Origin::BuiltIn => vec![DEFAULT_HTTP],
        "" => args.address.iter().map(|one| one.trim()).filter(|one| !one.is_empty()).collect(),
        of_file => vec![of_file],
    };
    addresses.sort_unstable();
    addresses.dedup();
    addresses.into_iter().map(|one| Ok((one, Endpoint::new(one, &settings.security)?))).collect()
}

async fn fill(
    mut archive: Archive,
    local: impl Iterator<Item = Item>,
    collector: &Collector<'_>,
    settings: &Settings,
    endpoints: &[(&str, Endpoint)],
) -> io::Result<Manifest> {
    archive.add(local)?;
    let names_http = settings.http_origin > Origin::BuiltIn && !endpoints.is_empty();
    let is_reached = if names_http && settings.bootstrap_origin == Origin::BuiltIn {
        let reason = "only HTTP endpoints were given; add --bootstrap-server".to_owned();
        archive.add([("cluster".to_owned(), Err(reason))])?;
        false
    } else {
        collector.cluster(&mut archive).await?
    };
    if names_http || !is_reached {
        for (address, endpoint) in endpoints {
            archive.add(collector.endpoint(address, endpoint).await)?;
        }
    }
    archive.finish()
}
