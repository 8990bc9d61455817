//! `server` and `dev`: hands over to the node.

use std::{cell::Cell, path::PathBuf, sync::Arc};

use clap::Args;
use ottla_core::config::{ConsoleMode, Sources, is_node_variable};
use ottla_logging::announce;
use ottla_node::ProcessError;
use rustix::process::{Signal, getpid, kill_process};

use super::{
    dev,
    dev_secure::Secure,
    dev_worker::{Worker, WorkerArgs},
    services::{Addresses, REGISTRY_LISTENER, RegistryPort, launchers},
};
use crate::common::{failure::Failure, output::warn};

/// The arguments of `server`.
#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// Configuration file, Java properties or TOML; OTTLA_* variables override both, KAFKA_* only properties
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Same as --config
    #[arg(conflicts_with = "config")]
    file: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
    /// Exit when the parent process exits
    #[arg(long, hide = true)]
    end_with_parent: bool,
    /// Use a free port for a service whose port is taken
    #[arg(long, hide = true)]
    any_service_port: bool,
    /// Also print this line once the node is ready
    #[arg(long, hide = true, value_name = "TEXT")]
    ready_line: Option<String>,
}

/// The `--override` options of a command.
#[derive(Debug, Args)]
pub(crate) struct Overrides {
    /// Set a node config, overriding every other source; may be repeated
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = setting)]
    pub(crate) overrides: Vec<(String, String)>,
}

pub(crate) fn setting(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.to_owned()))
}

/// The arguments of `dev`.
#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    /// Number of nodes, each in its own process; up to five are voters
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=99))]
    pub(super) nodes: u16,
    /// Data directory, reused on the next start
    #[arg(long, default_value = ".ottla", value_name = "DIR")]
    pub(super) dir: PathBuf,
    /// Kafka port of the first node; further nodes use consecutive ports
    #[arg(long, default_value_t = 9092, value_name = "PORT")]
    pub(super) kafka_port: u16,
    /// Inter-node port of the first node; further nodes use consecutive ports
    #[arg(long, default_value_t = 9192, value_name = "PORT")]
    pub(super) cluster_port: u16,
    /// HTTP port of the first node; further nodes use consecutive ports
    #[arg(long, default_value_t = 9644, value_name = "PORT")]
    pub(super) http_port: u16,
    /// Schema Registry port of the first node; further nodes use consecutive ports [default: from 8081 without 8083 and 8088, or a free port if one is taken]
    #[arg(long, value_name = "PORT")]
    registry_port: Option<u16>,
    /// Require TLS, SASL and ACLs; creates a CA, a superuser and client settings in the data directory
    #[arg(long)]
    secure: bool,
    /// Use tiered storage, with the object store in DIR/bucket; later starts in DIR keep it
    #[arg(long)]
    tiered: bool,
    #[command(flatten)]
    worker: WorkerArgs,
    #[command(flatten)]
    overrides: Overrides,
}

pub(crate) fn server(args: ServerArgs, log_level: Option<&str>) -> Result<(), Failure> {
    ottla_logging::start();
    if args.end_with_parent {
        let term = Some(Signal::TERM);
        rustix::process::set_parent_process_death_signal(term).map_err(std::io::Error::from)?;
    }
    let mut sources = Sources::of_process(args.config.or(args.file).as_deref());
    sources.overrides = args.overrides.overrides;
    let loaded = sources.load().map_err(ProcessError::from)?;
    let last_line = args.ready_line.map(|line| line + "\n").unwrap_or_default();
    let ready =
        |node: &ottla_node::Ready| announce(&(Addresses::from(node).announcement() + &last_line));
    ottla_node::restart_for_repairs();
    let launchers = launchers(&loaded.config, args.any_service_port)?;
    Ok(ottla_node::run_node(loaded, log_level, launchers, ready)?)
}

pub(crate) fn dev(args: &DevArgs, log_level: Option<&str>) -> Result<(), Failure> {
    ottla_logging::start();
    let overrides = &args.overrides.overrides;
    check_dev_overrides(overrides, args.nodes > 1 || args.secure)?;
    // Certificates and config files are written here before any node starts.
    ottla_node::check_directory(&args.dir)?;
    let lock = dev::lock_directory(&args.dir)?;
    let node = |number| ottla_node::DevNode {
        directory: args.dir.clone(),
        number,
        of: args.nodes,
        kafka_port: args.kafka_port,
        cluster_port: args.cluster_port,
        http_port: args.http_port,
    };
    if args.tiered {
        dev::create_bucket(&args.dir)?;
    }
    let secure = args.secure.then(|| Secure::prepare(&args.dir)).transpose()?;
    let registry_port = RegistryPort(args.registry_port);
    let workers = Worker::prepare(&args.worker, args, registry_port, secure.as_ref())?;
    let workers: Arc<[Worker]> = workers.into();
    let worker_failure = Cell::new(None);
    let ready = |addresses: &Addresses| {
        if let Err(failure) = workers.iter().try_for_each(|it| it.start(addresses, log_level)) {
            worker_failure.set(Some(failure));
            // Shuts the nodes down. A process may always signal itself.
            let _ = kill_process(getpid(), Signal::TERM);
            return;
        }
        // A script may use the files as soon as it reads the announcement.
        let http = node(1).http_address();
        let written =
            secure.as_ref().map(|secure| secure.write_client_files(addresses, &http, &workers));
        for worker in workers.iter() {
            announce(&worker.announcement());
        }
        announce(&addresses.dev_announcement());
        match written {
            Some(Ok(instructions)) => announce(&instructions),
            Some(Err(error)) => warn(&format!("cannot write the client settings: {error}")),
            None => {}
        }
    };
    let mut sources = Sources::of_process(None);
    // Variables such as KAFKA_NODE_ID are meant for some other node.
    sources.variables.retain(|name, _| !is_node_variable(name));
    sources.generated = dev::settings(&node(1), secure.as_ref(), registry_port, &workers)?;
    sources.overrides.clone_from(overrides);
    // With several nodes, this reports an invalid override before any of them starts.
    let mut loaded = sources.load().map_err(ProcessError::from)?;
    // If an override makes it a directory of the node, the node takes the same lock.
    let mut of_node = loaded.config.metadata_dir.iter().chain(&loaded.config.data_dirs);
    let is_of_node = of_node.any(|path| path.canonicalize().ok() == args.dir.canonicalize().ok());
    let _lock = (!is_of_node).then_some(lock);
    let registry = loaded.config.registry_listener().map(|address| address.to_string());
    let has_default_port =
        args.registry_port.is_none() && registry == Some(registry_port.listener(1, args.nodes));
    if args.nodes == 1 {
        loaded.is_standalone = true;
        let ready = |node: &ottla_node::Ready| ready(&node.into());
        let mut launchers = launchers(&loaded.config, has_default_port)?;
        if !workers.is_empty() {
            let workers = Arc::clone(&workers);
            launchers.before_stop = Some(Box::new(move || workers.iter().for_each(Worker::stop)));
        }
        ottla_node::run_node(loaded, log_level, launchers, ready)?;
        return worker_failure.take().map_or(Ok(()), Err);
    }
    let nodes = (1..=args.nodes).map(node).collect();
    let overrides = overrides.iter().map(|(key, value)| format!("--override={key}={value}"));
    let log_level = log_level.map(|level| format!("--log-level={level}"));
    let any_port = has_default_port.then(|| "--any-service-port".to_owned());
    let options = dev::Options {
        secure: secure.as_ref(),
        registry_port,
        workers: &workers,
        has_registry: registry.is_some(),
        has_console: loaded.config.console_mode() != ConsoleMode::Disabled,
        arguments: overrides.chain(log_level).chain(any_port).collect(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(dev::run(nodes, &options, ready))?;
    worker_failure.take().map_or(Ok(()), Err)
}

/// Rejects overrides of the keys that `dev` must control. `is_managed` is whether it runs several
/// nodes or secures them.
fn check_dev_overrides(overrides: &[(String, String)], is_managed: bool) -> Result<(), Failure> {
    for (key, _) in overrides {
        let advice = match key.as_str() {
            "node.id" | "broker.id" => "nodes are numbered from 1",
            "listeners" | "advertised.listeners" if is_managed => "use --kafka-port",
            "log.dirs" | "metadata.log.dir" if is_managed => "use --dir",
            "ottla.cluster.listener" | "ottla.cluster.advertised.listener" | "ottla.seeds"
                if is_managed =>
            {
                "use --cluster-port"
            }
            "ottla.http.listener" if is_managed => "use --http-port",
            REGISTRY_LISTENER if is_managed => "use --registry-port",
            _ => continue,
        };
        return Err(Failure::usage(format!(
            "--override: 'dev' sets {key} for each node; {advice}"
        )));
    }
    Ok(())
}
