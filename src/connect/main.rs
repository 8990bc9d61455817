//! The `ottla-connect` binary.
//!
//! Unlike a node, it does not abort on a panic: a plugin's panic fails only its task or request.

use std::{path::PathBuf, process::ExitCode};

use anyhow::Context as _;
use clap::Parser;
use metrics_exporter_prometheus::PrometheusBuilder;
use ottla_connect::{settings, settings::Settings, worker::Worker};
use ottla_service::{
    logging::Loggers,
    process::{run_main, run_to_end, stop_requested, variables},
};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Runs a connector worker with Kafka Connect's REST API.
///
/// Settings come from FILE, then from variables, then from --set. A variable is a key in upper case
/// with underscores, after OTTLA_CONNECT_: OTTLA_CONNECT_GROUP_ID sets group.id, and
/// OTTLA_CONNECT_SECRET_KEY sets ottla.connect.secret.key.
#[derive(Parser)]
#[command(name = "ottla-connect", version, after_long_help = settings::help())]
struct Arguments {
    /// A Kafka Connect worker's properties file
    file: Option<PathBuf>,
    /// Set a key; --help lists them
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// The filter of the log on standard error, such as warn or info,ottla_connect::task=debug
    #[arg(long, env = "OTTLA_LOG", value_name = "FILTER", default_value = "info")]
    log_level: String,
    /// Stop when standard input closes, so that the worker never outlives its parent
    #[arg(long)]
    exit_with_stdin: bool,
}

fn main() -> ExitCode {
    run_main(|| run(&Arguments::parse()))
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let loggers = Loggers::install(&arguments.log_level).context("invalid --log-level")?;
    let settings = Settings::load(arguments.file.as_deref(), variables(), &arguments.set)?;
    let metrics = PrometheusBuilder::new().install_recorder()?;
    let runtime = tokio::runtime::Runtime::new().context("cannot start the worker's threads")?;
    run_to_end(runtime, async {
        let stop = stop_requested(arguments.exit_with_stdin)?;
        let worker =
            Worker::bind(settings, ottla_connect_plugins::catalog(), loggers, metrics).await?;
        ottla_logging::announce(&format!("ottla-connect listening on {}\n", worker.url()));
        anyhow::Ok(worker.run(stop).await?)
    })
}
