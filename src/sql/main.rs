//! The `ottla-sql` binary.
//!
//! Unlike a node, it does not abort on a panic: a panic fails only its query or request.

use std::{path::PathBuf, process::ExitCode};

use anyhow::Context as _;
use clap::Parser;
use metrics_exporter_prometheus::PrometheusBuilder;
use ottla_service::{
    logging::Loggers,
    process::{run_main, run_to_end, stop_requested, variables},
};
use ottla_sql::{
    server::Server,
    settings::{self, Settings},
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Planning recurses over a statement. Only the pages that a thread uses take memory.
const STACK_BYTES: usize = 16 << 20;

/// Runs a SQL server with ksqlDB's dialect and REST API.
///
/// Settings come from FILE, then from variables, then from --set. A variable is a key in upper case
/// with underscores, after OTTLA_SQL_: OTTLA_SQL_KSQL_SERVICE_ID sets ksql.service.id, and
/// OTTLA_SQL_SECRET_KEY sets ottla.sql.secret.key.
#[derive(Parser)]
#[command(name = "ottla-sql", version, after_long_help = settings::help())]
struct Arguments {
    /// A ksqlDB server's properties file
    file: Option<PathBuf>,
    /// Set a key; --help lists them
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// The filter of the log on standard error, such as warn or info,ottla_sql::runtime=debug
    #[arg(long, env = "OTTLA_LOG", value_name = "FILTER", default_value = "info")]
    log_level: String,
    /// Stop when standard input closes, so that the server never outlives its parent
    #[arg(long)]
    exit_with_stdin: bool,
}

fn main() -> ExitCode {
    ottla_sql::exit_if_child();
    run_main(|| run(&Arguments::parse()))
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    Loggers::install(&arguments.log_level).context("invalid --log-level")?;
    let settings = Settings::load(arguments.file.as_deref(), &variables(), &arguments.set)?;
    // Connections and state stores exceed the usual soft limit. If this fails, that limit stays.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let metrics = PrometheusBuilder::new().install_recorder()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_stack_size(STACK_BYTES)
        .build();
    let runtime = runtime.context("cannot start the server's threads")?;
    run_to_end(runtime, async {
        let stop = stop_requested(arguments.exit_with_stdin)?;
        let server = Server::bind(settings, metrics).await?;
        let url = server.url();
        let on_ready = || ottla_logging::announce(&format!("ottla-sql listening on {url}\n"));
        anyhow::Ok(server.run(on_ready, stop).await?)
    })
}
