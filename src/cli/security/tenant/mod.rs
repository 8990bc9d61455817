//! `tenant`: create, list, describe, alter and delete [tenants](ottla_core::security::tenant).
//!
//! The commands use only Kafka's admin APIs, so a change takes several requests. In their order,
//! an interrupted command grants no access without limits, and running it again completes it.

mod change;
mod client_settings;
pub(crate) mod console;
mod group_configs;
mod isolation;
mod report;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use ottla_client::{Client, WireError};
use ottla_core::security::{
    Principal,
    quota::{QuotaKind, Quotas},
    scram::ScramHash,
    tenant,
};

use self::{change::Terminal, client_settings::ClientOptions};
use super::quota;
use crate::{
    Shared,
    common::{
        failure::Failure,
        output::{Out, printable},
    },
};

#[derive(Debug, Subcommand)]
pub(crate) enum TenantCommand {
    /// Create a user that owns the prefix 'NAME.', with ACLs and quotas, and print client settings
    Create(Create),
    /// List tenants with their usage and limits
    List,
    /// Show a tenant's usage, limits, topics and groups, and any ACL that affects its isolation
    Describe {
        /// Tenant name
        #[arg(value_parser = name)]
        name: String,
    },
    /// Change a tenant's quotas, limits or password
    Alter(Alter),
    /// Delete a tenant's user, ACLs and quotas; its topics and groups remain by default
    Delete(Delete),
}

#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Tenant and user name: lower-case letters, digits and dashes
    #[arg(value_parser = name)]
    name: String,
    /// Take over an existing user, and the existing topics, groups and ACLs under the prefix
    #[arg(long)]
    adopt: bool,
    /// Succeed without a change if the tenant already exists
    #[arg(long)]
    if_not_exists: bool,
    /// Read the password from this file instead of generating one
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Create no SCRAM credentials, for a user that logs in with a certificate, OAuth or Kerberos
    #[arg(
        long,
        conflicts_with_all = ["password_file", "settings_dir", "client_bootstrap", "client_protocol"]
    )]
    no_password: bool,
    #[command(flatten)]
    limits: Limits,
    #[command(flatten)]
    clients: ClientOptions,
}

#[derive(Debug, Args)]
pub(crate) struct Alter {
    /// Tenant name
    #[arg(value_parser = name)]
    name: String,
    /// Replace the password with a generated one, and print client settings
    #[arg(long)]
    new_password: bool,
    /// Replace the password with the one in this file
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    limits: Limits,
    #[command(flatten)]
    clients: ClientOptions,
}

#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// Tenant name
    #[arg(value_parser = name)]
    name: String,
    /// Also delete the topics and groups under the prefix, permanently
    #[arg(long)]
    delete_data: bool,
    /// Succeed if the tenant does not exist
    #[arg(long)]
    if_exists: bool,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Limits")]
struct Limits {
    /// Partitions in all of the tenant's topics (new tenant: 100)
    #[arg(long, value_name = "COUNT")]
    partition_limit: Option<u32>,
    /// Bytes in all replicas of the tenant's topics, or 'none' (new tenant: none)
    #[arg(long, value_name = "SIZE", value_parser = storage_limit)]
    storage_limit: Option<StorageLimit>,
    /// Bytes per second that may be produced to each node (new tenant: 10MiB)
    #[arg(long, value_name = "SIZE", value_parser = quota::size)]
    producer_byte_rate: Option<f64>,
    /// Bytes per second that may be fetched from each node (new tenant: 20MiB)
    #[arg(long, value_name = "SIZE", value_parser = quota::size)]
    consumer_byte_rate: Option<f64>,
    /// CPU time on each node, in percent of one core (new tenant: 100)
    #[arg(long, value_name = "PERCENT")]
    request_percentage: Option<f64>,
    /// Partitions per second that may be created or deleted (new tenant: 10)
    #[arg(long, value_name = "RATE")]
    controller_mutation_rate: Option<f64>,
}

/// A number of bytes. `None` removes the limit.
#[derive(Debug, Clone, Copy)]
struct StorageLimit(Option<f64>);

fn storage_limit(text: &str) -> Result<StorageLimit, &'static str> {
    if text == "none" {
        return Ok(StorageLimit(None));
    }
    let bytes = quota::size(text)?;
    let is_valid = (1.0..=i64::MAX as f64).contains(&bytes) && !text.ends_with("/s");
    if is_valid {
        Ok(StorageLimit(Some(bytes)))
    } else {
        Err("expected a positive size, or 'none'")
    }
}

/// The limits of a new tenant, unless an option or an existing quota gives another value.
const DEFAULT_LIMITS: [(QuotaKind, f64); 5] = [
    (QuotaKind::PartitionLimit, 100.0),
    (QuotaKind::ProducerByteRate, 10.0 * 1024.0 * 1024.0),
    (QuotaKind::ConsumerByteRate, 20.0 * 1024.0 * 1024.0),
    (QuotaKind::RequestPercentage, 100.0),
    (QuotaKind::ControllerMutationRate, 10.0),
];

impl Limits {
    /// The limits on the command line.
    fn given(&self) -> Result<Vec<(QuotaKind, Option<f64>)>, Failure> {
        let mut given = vec![
            (QuotaKind::PartitionLimit, self.partition_limit.map(f64::from)),
            (QuotaKind::ProducerByteRate, self.producer_byte_rate),
            (QuotaKind::ConsumerByteRate, self.consumer_byte_rate),
            (QuotaKind::RequestPercentage, self.request_percentage),
            (QuotaKind::ControllerMutationRate, self.controller_mutation_rate),
        ];
        given.retain(|(_, value)| value.is_some());
        if self.partition_limit == Some(0) {
            return Err(Failure::usage("--partition-limit must be at least 1"));
        }
        for (kind, value) in &given {
            let checked = value.map_or(Ok(()), |value| kind.check(value));
            checked.map_err(|error| Failure::usage(error.to_string()))?;
        }
        Ok(given)
    }
}

fn name(text: &str) -> Result<String, &'static str> {
    if tenant::is_valid_name(text) { Ok(text.to_owned()) } else { Err(tenant::NAME_RULE) }
}

/// Why a `tenant` command changed nothing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TenantError {
    #[error("tenant {0} does not exist")]
    NotFound(String),
    #[error("tenant {0} already exists")]
    Exists(String),
    #[error("tenant {name} would not be isolated:{}", bullets(.causes))]
    NotIsolated { name: String, causes: Vec<String> },
    #[error("the user or the prefix of tenant {name} is in use:{}", bullets(.uses))]
    InUse { name: String, uses: Vec<String> },
    #[error("a tenant cannot log in with a password: no node enables SCRAM or PLAIN")]
    NoMechanism,
    #[error("{} exists and was not written by 'ottla tenant'", .0.display())]
    ForeignFile(PathBuf),
}

impl TenantError {
    pub(crate) const fn next_step(&self) -> &'static str {
        match self {
            Self::NotFound(_) => "run 'ottla tenant list' to see the existing tenants",
            Self::Exists(_) => {
                "change it with 'ottla tenant alter'; --new-password replaces a lost password"
            }
            Self::NotIsolated { .. } => {
                "correct each cause, then run the command again; nothing was changed"
            }
            Self::InUse { .. } => {
                "choose another name, or pass --adopt to give these to the tenant"
            }
            Self::NoMechanism => {
                "add a SASL listener with SCRAM-SHA-512 in sasl.enabled.mechanisms, or create the \
                 tenant with --no-password"
            }
            Self::ForeignFile(_) => "move the file, or choose another --settings-dir",
        }
    }
}

/// One indented line per item, up to a limit.
fn bullets(items: &[String]) -> String {
    const SHOWN_MAX: usize = 20;
    let mut lines: Vec<_> = items.iter().take(SHOWN_MAX).map(|item| printable(item)).collect();
    if items.len() > SHOWN_MAX {
        lines.push(format!("and {} more", items.len() - SHOWN_MAX));
    }
    format!("\n  - {}", lines.join("\n  - "))
}

pub(crate) async fn run(
    command: TenantCommand,
    shared: &Shared,
    out: &mut Out,
) -> Result<(), Failure> {
    let (client, security) = (&shared.client()?, &shared.settings()?.security);
    let terminal = &Terminal { security };
    match command {
        TenantCommand::Create(args) => {
            change::create(&args, client, terminal).await?.print(&args.name, out)
        }
        TenantCommand::List => report::list(client, out).await,
        TenantCommand::Describe { name } => report::describe(&name, client, out).await,
        TenantCommand::Alter(args) => {
            change::alter(&args, client, terminal).await?.print(&args.name, out)
        }
        TenantCommand::Delete(args) => change::run_delete(&args, client, terminal, out).await,
    }
}

fn require_tenant(quotas: &Quotas, name: &str) -> Result<usize, TenantError> {
    quotas.partition_limit(name).ok_or_else(|| TenantError::NotFound(name.to_owned()))
}

/// The mechanism and iteration count of each SCRAM credential of a user.
async fn credentials(client: &Client, name: &str) -> Result<Vec<(ScramHash, u32)>, Failure> {
    let user = client.describe_users(Some(name)).await?.pop();
    Ok(user.map(|user| user.credentials).unwrap_or_default())
}

/// The number of delegation tokens that act as the user, as far as the caller may see them.
async fn token_count(client: &Client, name: &str) -> Result<usize, Failure> {
    use WireError::{DelegationTokenAuthDisabled, DelegationTokenRequestNotAllowed};
    let owner = Principal::user(name);
    match client.describe_tokens(std::slice::from_ref(&owner)).await {
        Ok(tokens) => Ok(tokens.iter().filter(|token| token.owner == owner.as_str()).count()),
        Err(error) => match error.wire() {
            Some(DelegationTokenAuthDisabled | DelegationTokenRequestNotAllowed) => Ok(0),
            _ => Err(error.into()),
        },
    }
}
