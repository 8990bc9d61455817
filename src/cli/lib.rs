//! The commands of the `ottla` binary.
//!
//! Each command is a function from its arguments to text on standard output: tables for people,
//! JSON for scripts. What goes wrong goes to standard error with a next step, and decides the exit
//! code. Progress goes to standard error, and only to a terminal.

mod apply;
mod cluster;
mod common;
mod connect;
mod console;
mod debug;
mod kafka_scripts;
mod link;
mod placement;
mod records;
mod remote;
mod schema;
mod security;
mod server;
mod sql;
mod topic;

use std::{
    process::ExitCode,
    sync::{Arc, OnceLock},
    time::Duration,
};

use clap::{ArgMatches, Args, FromArgMatches as _, Parser, Subcommand};
use ottla_client::{Client, ClientConfig};
use ottla_core::base::log_targets;

use self::{
    cluster::{config, connection, doctor, feature, node},
    common::{
        failure::{self, Failure, next_step, with_causes},
        help, man,
        output::{self, Format, Out},
        profile,
        settings::{Origins, Settings, SettingsArgs},
        target, times,
        unreachable::ReportingConnect,
    },
    records::{bench, consume, group, produce, txn},
    security::{acl, audit, quota, role, tenant, token, user},
    server::{cert, log, serve},
};

const ABOUT: &str = "A Kafka-compatible, self-managed cluster node";
const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";

#[derive(Debug, Parser)]
#[command(name = "ottla", version, about = ABOUT, propagate_version = true)]
struct Cli {
    #[command(flatten)]
    shared: Shared,
    #[command(subcommand)]
    command: Command,
}

/// Options of every command that talks to a cluster.
#[derive(Debug, Args)]
struct Shared {
    /// Bootstrap brokers, separated by commas
    #[arg(
        short,
        long,
        global = true, help_heading = help::GLOBAL_OPTIONS,
        env = "OTTLA_BOOTSTRAP",
        value_delimiter = ',',
        default_value = DEFAULT_BOOTSTRAP,
        value_name = "HOST:PORT"
    )]
    bootstrap_server: Vec<String>,
    #[command(flatten)]
    settings_args: SettingsArgs,
    /// Output format
    #[arg(
        short,
        long,
        global = true,
        help_heading = help::GLOBAL_OPTIONS,
        value_enum,
        default_value_t = Format::Table,
        value_name = "FORMAT"
    )]
    output: Format,
    /// Timeout for an operation including its retries, such as 500ms, 30s or 2m
    #[arg(
        long,
        global = true,
        help_heading = help::GLOBAL_OPTIONS,
        value_parser = times::duration,
        default_value = "30s",
        value_name = "DURATION"
    )]
    timeout: Duration,
    /// Log to standard error with this filter, such as debug or ottla::client=trace
    #[arg(
        long,
        global = true,
        help_heading = help::GLOBAL_OPTIONS,
        env = "OTTLA_LOG",
        value_name = "FILTER"
    )]
    log_level: Option<String>,
    #[arg(skip)]
    origins: Origins,
    /// Loaded on first use, so that a local command reads no profile.
    #[arg(skip)]
    settings: OnceLock<Settings>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node from a configuration file, environment variables and overrides
    Server(serve::ServerArgs),
    /// Run a local development cluster that needs no configuration and keeps its data
    Dev(serve::DevArgs),
    /// Bootstrap a cluster or show its status
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    /// Check a cluster and its hosts for problems; exits with 1 for errors, 3 for skipped checks
    /// and 4 for warnings
    Doctor(doctor::DoctorArgs),
    /// Collect information for a bug report
    #[command(subcommand)]
    Debug(debug::DebugCommand),
    /// Describe, change or recover the metadata quorum
    #[command(subcommand)]
    Quorum(cluster::Quorum),
    /// List, check, decommission and unregister nodes, and manage their log directories
    #[command(subcommand)]
    Node(node::Node),
    /// List feature levels, and raise them to finalize an upgrade
    #[command(subcommand)]
    Feature(feature::Feature),
    /// Manage topics and their replicas, leaders and records
    #[command(subcommand)]
    Topic(topic::Topic),
    /// Get, set and explain topic, broker and group configs, and check a node's file
    #[command(subcommand)]
    Config(config::Config),
    /// List, describe and delete consumer, share and Streams groups, and change their offsets
    #[command(subcommand)]
    Group(group::Group),
    /// List, describe and abort transactions
    #[command(subcommand)]
    Txn(txn::Txn),
    /// List the client connections of all brokers
    #[command(subcommand)]
    Connection(connection::ConnectionCommand),
    /// Create, list and delete SCRAM users, and set their passwords
    #[command(subcommand)]
    User(user::UserCommand),
    /// Create, list, renew and expire delegation tokens
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Add, list, remove and check ACLs
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Add, list and remove the members of roles, and enable groups and roles
    #[command(subcommand)]
    Role(role::RoleCommand),
    /// Set, list, remove and check client quotas
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Make topics, configs, ACLs and quotas match a file; a dry run without --execute
    Apply(apply::ApplyArgs),
    /// Write the topics, configs, ACLs and quotas as a file for 'ottla apply'
    Export(apply::export::ExportArgs),
    /// Share the cluster between teams, each with its own user, prefix and limits
    #[command(subcommand)]
    Tenant(tenant::TenantCommand),
    /// Mirror topics from Kafka or another Ottla cluster, for migration and disaster recovery
    #[command(subcommand)]
    Link(link::LinkCommand),
    /// Print logins, denials and admin changes from the audit topic
    Audit(audit::AuditArgs),
    /// List, register, check, delete, export and import the schemas of a Schema Registry
    Schema(schema::SchemaArgs),
    /// Create, inspect and control connectors, on ottla-connect or Kafka Connect
    Connect(connect::ConnectArgs),
    /// Run SQL on an ottla-sql server, in an interactive shell or from a script
    Sql(sql::SqlArgs),
    /// Produce one record per line of standard input or a file
    Produce(produce::ProduceArgs),
    /// Consume records and print them to standard output
    Consume(consume::ConsumeArgs),
    /// Dump and verify log segments on disk, without a running node
    #[command(subcommand)]
    Log(log::Log),
    /// Check an object store for tiered storage, without a running node
    #[command(subcommand)]
    Remote(remote::Remote),
    /// Create and inspect the TLS certificates that authenticate nodes to each other
    #[command(subcommand)]
    Cert(cert::Cert),
    /// Benchmark a cluster's throughput and latency
    #[command(subcommand)]
    Bench(bench::Bench),
    /// Save and select connection settings for clusters
    #[command(subcommand)]
    Profile(profile::Profile),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write a manual page for every command
    Man {
        /// Directory for the pages, such as /usr/local/share/man/man1; created if it is missing
        directory: std::path::PathBuf,
    },
}

impl Shared {
    fn settings(&self) -> Result<&Settings, Failure> {
        if let Some(settings) = self.settings.get() {
            return Ok(settings);
        }
        let loaded = Settings::load(&self.settings_args, self.origins, &self.bootstrap_server)?;
        Ok(self.settings.get_or_init(|| loaded))
    }

    fn client(&self) -> Result<Client, Failure> {
        let settings = self.settings()?;
        let config = ClientConfig {
            bootstrap: settings.bootstrap.clone(),
            client_id: settings.client_id.clone(),
            connect_timeout: self.timeout.min(Duration::from_secs(5)),
            request_timeout: self.timeout,
            operation_timeout: self.timeout,
            unknown_topic_patience: Duration::from_secs(2),
            seed: u64::from(std::process::id()),
            ..ClientConfig::default()
        };
        let connect = Arc::new(ReportingConnect::default());
        Ok(Client::with_security(config, settings.security.clone(), connect)?)
    }
}

/// Runs the command that the process was started with.
pub fn main() -> ExitCode {
    if let Some(call) = kafka_scripts::Call::of_process() {
        return call.run();
    }
    let result = match help::command().try_get_matches() {
        Ok(matches) => {
            run(Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()), &matches)
        }
        // Prints the usage error and exits with 2.
        Err(error) if error.use_stderr() => error.exit(),
        // --help or --version. `exit` would ignore a failed write.
        Err(text) => output::ignore_closed_pipe(text.print()).map_err(Failure::Output),
    };
    let result = result.inspect_err(report);
    match (result, ottla_logging::flush()) {
        (Ok(()), true) => ExitCode::SUCCESS,
        // Only the exit status can still report that a node has lost audit lines.
        (Ok(()), false) => ExitCode::FAILURE,
        (Err(failure), _) => ExitCode::from(failure.exit_code()),
    }
}

/// Prints a failure and its next step to standard error.
fn report(failure: &Failure) {
    let level = match failure {
        Failure::Doctor(verdict) if verdict.has_only_warnings() => "warning",
        _ => "error",
    };
    let escape = if failure.has_lines() { output::printable_text } else { output::printable };
    let message = escape(&with_causes(failure));
    let step = next_step(failure).map(|step| format!("  next: {}\n", output::printable(&step)));
    ottla_logging::print_error(&format!("{level}: {message}\n{}", step.unwrap_or_default()));
}

fn run(cli: Cli, matches: &ArgMatches) -> Result<(), Failure> {
    let Cli { mut shared, command } = cli;
    shared.origins = Origins::new(matches);
    let target_check = target::plan(matches, &shared)?;
    let command = match command {
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut help::command(), "ottla", &mut script);
            return Out::new(shared.output).write(|writer| writer.write_all(&script));
        }
        Command::Man { directory } => return man::run(&directory, &mut Out::new(shared.output)),
        Command::Server(args) => return serve::server(args, shared.log_level.as_deref()),
        Command::Dev(args) => return serve::dev(&args, shared.log_level.as_deref()),
        other => other,
    };
    if let Some(filter) = &shared.log_level {
        let filter = log_targets::to_targets(filter).parse::<tracing_subscriber::EnvFilter>();
        let filter = filter.map_err(|source| Failure::usage(format!("--log-level: {source}")))?;
        // Reporting a failed write to standard error would panic.
        let logger = tracing_subscriber::fmt().log_internal_errors(false);
        let logger = logger.fmt_fields(ottla_logging::EscapedFields);
        logger.with_env_filter(filter).with_writer(std::io::stderr).init();
    }
    let runtime = match &command {
        Command::Bench(bench) => bench.runtime(),
        _ => tokio::runtime::Builder::new_current_thread().enable_all().build(),
    };
    let runtime = runtime.map_err(Failure::Io)?;
    let result = runtime.block_on(async {
        if let Some(check) = target_check {
            check.run(&shared).await?;
        }
        let mut out = Out::new(shared.output);
        match command {
            Command::Cluster(command) => cluster::run(command, &shared, &mut out).await,
            Command::Quorum(command) => cluster::run_quorum(command, &shared, &mut out).await,
            Command::Doctor(args) => doctor::run(args, &shared, &mut out).await,
            Command::Debug(command) => debug::run(command, &shared, &mut out).await,
            Command::Node(command) => node::run(command, &shared.client()?, &mut out).await,
            Command::Feature(command) => feature::run(command, &shared.client()?, &mut out).await,
            Command::Topic(command) => topic::run(command, &shared, &mut out).await,
            Command::Config(command) => config::run(command, &shared, &mut out).await,
            Command::Group(command) => group::run(command, &shared.client()?, &mut out).await,
            Command::Txn(command) => txn::run(command, &shared.client()?, &mut out).await,
            Command::Connection(command) => {
                connection::run(command, &shared.client()?, &mut out).await
            }
            Command::User(command) => user::run(command, &shared.client()?, &mut out).await,
            Command::Token(command) => token::run(command, &shared.client()?, &mut out).await,
            Command::Acl(command) => acl::run(command, &shared.client()?, &mut out).await,
            Command::Role(command) => role::run(command, &shared.client()?, &mut out).await,
            Command::Quota(command) => quota::run(command, &shared.client()?, &mut out).await,
            Command::Apply(args) => apply::run(args, &shared.client()?, &mut out).await,
            Command::Export(args) => apply::export::run(args, &shared.client()?, &mut out).await,
            Command::Tenant(command) => tenant::run(command, &shared, &mut out).await,
            Command::Link(command) => link::run(command, &shared, &mut out).await,
            Command::Audit(args) => audit::run(args, &shared.client()?, &mut out).await,
            Command::Schema(args) => schema::run(args, &shared, &mut out).await,
            Command::Connect(args) => connect::run(args, &shared, &mut out).await,
            Command::Sql(args) => sql::run(args, &shared, &mut out).await,
            Command::Produce(args) => produce::run(args, &shared, &mut out).await,
            Command::Consume(args) => consume::run(args, &shared, &out).await,
            Command::Log(command) => log::run(command, &mut out),
            Command::Remote(command) => remote::run(command, &mut out).await,
            Command::Cert(command) => cert::run(command, &mut out),
            Command::Profile(command) => profile::run(command, &shared, &mut out),
            Command::Bench(command) => bench::run(command, &shared, &mut out).await,
            Command::Server(_)
            | Command::Dev(_)
            | Command::Completions { .. }
            | Command::Man { .. } => Ok(()),
        }
    });
    result.inspect_err(|failure| runtime.block_on(warn_of_causes(failure, &shared)))
}

/// Reports the likely causes that a failure cannot name itself.
async fn warn_of_causes(failure: &Failure, shared: &Shared) {
    common::quorum::explain_timeout(failure, shared).await;
    let bypassed = shared.settings.get().and_then(|settings| settings.bypassed_profile.get());
    if let Some(name) = bypassed
        && failure::needs_client_settings(failure)
    {
        output::warn(&format!(
            "the default profile was not used, because an option or a variable gives an address; \
             to use it with that address, pass --profile {name}"
        ));
    }
    if let Some(name) = shared.settings.get().and_then(Settings::default_profile_of_address)
        && failure::suspects_address(failure)
    {
        output::warn(&format!(
            "the bootstrap servers come from the default profile {name}; see 'ottla profile list'"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        help::command().debug_assert();
    }
}
