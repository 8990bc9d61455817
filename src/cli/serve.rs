//! `server` and `dev`: hands over to the node.

use std::{io::Write as _, path::PathBuf};

use clap::Args;

use super::{dev, dev_secure::Secure, failure::Failure, output::warn};
use crate::node;

/// Arguments of `server`.
#[derive(Debug, Clone, Args)]
pub struct ServerArgs {
    /// Node configuration file (TOML)
    #[arg(short, long, value_name = "FILE")]
    pub config: PathBuf,
    /// Exit when the parent process exits
    #[arg(long, hide = true)]
    pub end_with_parent: bool,
}

/// Arguments of `dev`.
#[derive(Debug, Clone, Args)]
pub struct DevArgs {
    /// Number of nodes, each in its own process; up to five are voters
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=99))]
    pub nodes: u16,
    /// Data directory, reused on the next start
    #[arg(long, default_value = ".ottla", value_name = "DIR")]
    pub dir: PathBuf,
    /// Kafka port of the first node; further nodes use consecutive ports
    #[arg(long, default_value_t = 9092, value_name = "PORT")]
    pub kafka_port: u16,
    /// Inter-node port of the first node; further nodes use consecutive ports
    #[arg(long, default_value_t = 9192, value_name = "PORT")]
    pub cluster_port: u16,
    /// HTTP port of the first node; further nodes use consecutive ports
    #[arg(long, default_value_t = 9644, value_name = "PORT")]
    pub http_port: u16,
}

/// The options of `dev`, including those that the public [`DevArgs`] cannot gain.
#[derive(Debug, Args)]
pub(super) struct DevCommand {
    #[command(flatten)]
    args: DevArgs,
    /// Require TLS, SASL and ACLs; creates a CA, a superuser and client settings in the data directory
    #[arg(long)]
    secure: bool,
}

pub(super) fn server(args: ServerArgs, log_level: Option<&str>) -> Result<(), Failure> {
    if args.end_with_parent {
        let term = Some(rustix::process::Signal::TERM);
        rustix::process::set_parent_process_death_signal(term).map_err(std::io::Error::from)?;
    }
    Ok(node::server_with_log_level(&args.config, log_level, announce)?)
}

pub(super) fn dev(command: &DevCommand, log_level: Option<&str>) -> Result<(), Failure> {
    let args = &command.args;
    // Certificates and config files are written here before any node starts.
    node::check_directory(&args.dir)?;
    let node = |number| node::DevNode {
        directory: args.dir.clone(),
        number,
        of: args.nodes,
        kafka_port: args.kafka_port,
        cluster_port: args.cluster_port,
        http_port: args.http_port,
    };
    let secure = command.secure.then(|| Secure::prepare(&args.dir)).transpose()?;
    let ready = |servers: &str| {
        // A script may use the files as soon as it reads the announcement.
        let http = node(1).http_address();
        let written = secure.as_ref().map(|secure| secure.write_client_files(servers, &http));
        announce(servers);
        match written {
            Some(Ok(instructions)) => print(&instructions),
            Some(Err(error)) => warn(&format!("cannot write the client settings: {error}")),
            None => {}
        }
    };
    if args.nodes == 1 {
        let settings = dev::settings(&node(1), secure.as_ref())?;
        return Ok(node::dev_with_settings(settings, log_level, ready)?);
    }
    let nodes = (1..=args.nodes).map(node).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(dev::run(nodes, secure.as_ref(), log_level, ready))
}

/// Reports to a script that clients are served.
fn announce(servers: &str) {
    print(&format!("ready: bootstrap servers {servers}\n"));
}

/// A closed pipe is no reason to stop serving.
fn print(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}
