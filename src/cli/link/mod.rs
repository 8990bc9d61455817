//! `link`: mirror topics from another cluster, monitor the copy, and cut over to it.
//!
//! The broker carries out each command. This module builds the request, asks for confirmation, and
//! prints the reply. JSON output is the reply as [`ottla_core::link::admin`] defines it.

mod change;
mod cutover;
mod report;
mod source;

use std::{
    io::{self, IsTerminal as _, Write as _},
    time::Duration,
};

use clap::{Args, Subcommand};
use ottla_client::Client;
use ottla_core::link::admin::{AdminError, Command, ErrorKind, LinkStatus, Reply};

use self::source::SourceProperties;
use super::{
    Shared,
    common::{
        failure::Failure,
        output::{Out, printable_text},
        times, units,
    },
};

#[derive(Debug, Subcommand)]
pub(super) enum LinkCommand {
    /// Mirror topics, group offsets, ACLs and schemas from Kafka or another Ottla cluster
    Create(Create),
    /// List links with their state and lag
    List,
    /// Show a link's settings, topics, lag and problems
    Describe {
        /// Link name
        name: String,
        /// List partitions instead of topics
        #[arg(long)]
        partitions: bool,
    },
    /// Change a link's source addresses, credentials, filters or throttle
    Alter(Alter),
    /// Stop copying until the link is resumed
    Pause {
        /// Link name
        name: String,
    },
    /// Continue a paused link, and retry its stopped partitions
    Resume(Resume),
    /// Wait until the source is quiet and everything is copied, then make the topics writable
    Promote(Promote),
    /// Make the topics writable immediately, without the records that were not copied yet
    Failover(Failover),
    /// Delete a link whose topics are promoted or deleted; topics and ACLs remain
    Delete {
        /// Link name
        name: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct Create {
    /// Link name
    name: String,
    /// Brokers of the source cluster, separated by commas
    #[arg(long, required = true, value_delimiter = ',', value_name = "HOST:PORT")]
    source: Vec<String>,
    #[command(flatten)]
    properties: SourceProperties,
    #[command(flatten)]
    selection: Selection,
    /// Prepend this to the name of each mirror topic
    #[arg(long)]
    prefix: Option<String>,
    /// Limit the whole link to this many bytes per second, such as 50MiB
    #[arg(long, value_name = "RATE", value_parser = units::rate)]
    throttle: Option<u64>,
    /// Do not copy ACLs
    #[arg(long)]
    no_acls: bool,
    /// Do not copy the Schema Registry's topic
    #[arg(long)]
    no_schemas: bool,
    /// The topic of the source's Schema Registry (default: _schemas)
    #[arg(long, value_name = "TOPIC", conflicts_with = "no_schemas")]
    schemas_topic: Option<String>,
    /// Reuse the local topics that the source mirrored before it was promoted or failed over
    #[arg(long)]
    failback: bool,
    /// With --failback: permanently discard the local records that the source never copied
    #[arg(long, requires = "failback")]
    truncate: bool,
    /// List what would be copied, its size and unsupported settings, and create nothing
    #[arg(long)]
    dry_run: bool,
}

/// The options that `create` and `alter` share.
#[derive(Debug, Args)]
struct Selection {
    /// Source topics to mirror, separated by commas; * matches any text (new link: all)
    #[arg(long, value_delimiter = ',', value_name = "PATTERN")]
    topics: Option<Vec<String>>,
    /// Source topics to leave out
    #[arg(long, value_delimiter = ',', value_name = "PATTERN")]
    exclude_topics: Option<Vec<String>>,
    /// Groups whose offsets and ACLs are copied; '' selects none (new link: all)
    #[arg(long, value_delimiter = ',', value_name = "PATTERN")]
    groups: Option<Vec<String>>,
    /// Groups to leave out
    #[arg(long, value_delimiter = ',', value_name = "PATTERN")]
    exclude_groups: Option<Vec<String>>,
    /// How often new topics, configs, group offsets and ACLs are copied (new link: 5s)
    #[arg(long, value_name = "DURATION", value_parser = times::duration)]
    sync_interval: Option<Duration>,
}

#[derive(Debug, Args)]
pub(super) struct Alter {
    /// Link name
    name: String,
    /// Brokers of the same source cluster; a link with credentials also needs them again
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT")]
    source: Option<Vec<String>>,
    #[command(flatten)]
    properties: SourceProperties,
    #[command(flatten)]
    selection: Selection,
    /// Limit the whole link to this many bytes per second; 0 removes the limit
    #[arg(long, value_name = "RATE", value_parser = units::rate)]
    throttle: Option<u64>,
    /// Copy ACLs
    #[arg(long, conflicts_with = "no_acls")]
    acls: bool,
    /// Stop copying ACLs
    #[arg(long)]
    no_acls: bool,
}

#[derive(Debug, Args)]
pub(super) struct Resume {
    /// Link name
    name: String,
    /// Truncate only this mirror topic; may be repeated
    #[arg(long = "topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Permanently discard the records of stopped partitions that differ from the source's
    #[arg(long)]
    truncate: bool,
}

#[derive(Debug, Args)]
pub(super) struct Promote {
    /// Link name
    name: String,
    /// Promote only this mirror topic; may be repeated
    #[arg(long = "topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// For how long the source's topics must not have received a record
    #[arg(long, value_name = "DURATION", value_parser = times::duration, default_value = "5s")]
    quiet_period: Duration,
    /// Show what blocks the promotion, and promote nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(super) struct Failover {
    /// Link name
    name: String,
    /// Fail over only this mirror topic; may be repeated
    #[arg(long = "topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Show what would be missing, and promote nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; required without a terminal
    #[arg(long)]
    yes: bool,
}

/// Why a `link` command failed. Each message includes the next step.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("{}", .0.message)]
    Rejected(AdminError),
    #[error("the broker sent the reply to another command; use the cluster's release of ottla")]
    UnexpectedReply,
    #[error("not confirmed; nothing was discarded or promoted")]
    Declined,
    #[error("the dry run found {0} blocker(s); resolve them, then run the command again")]
    Blocked(usize),
    #[error(
        "{0} partition(s) are still stopped or could not be compared with the source; see 'ottla \
         link describe'"
    )]
    NotResumed(usize),
    #[error(
        "the topics are promoted, but the source accepted {0} more offset(s) during the cutover; \
         stop its producers, and copy the records from each COPIED END offset on"
    )]
    Missing(u64),
    #[error(
        "{0} partition(s) are not writable yet, and will be once they have a leader and enough \
         in-sync replicas; run the command again to wait for them"
    )]
    NotWritable(usize),
}

impl LinkError {
    pub(super) const fn exit_code(&self) -> u8 {
        match self {
            Self::Rejected(AdminError { kind: ErrorKind::Invalid, .. }) => 2,
            Self::Rejected(AdminError { kind: ErrorKind::Unavailable, .. })
            | Self::NotWritable(_) => 3,
            _ => 1,
        }
    }
}

pub(super) async fn run(
    command: LinkCommand,
    shared: &Shared,
    out: &mut Out,
) -> Result<(), Failure> {
    let broker = &Broker::new(shared)?;
    match command {
        LinkCommand::Create(args) => change::create(args, broker, shared, out).await,
        LinkCommand::List => match broker.send(Command::List).await? {
            Reply::Links(links) => report::list(&links, out),
            _ => Err(LinkError::UnexpectedReply.into()),
        },
        LinkCommand::Describe { name, partitions } => {
            let status = broker.status(Command::Describe { link: name }).await?;
            report::describe(&status, partitions, out)
        }
        LinkCommand::Alter(args) => change::alter(args, broker, shared, out).await,
        LinkCommand::Pause { name } => {
            let status = broker.status(Command::Pause { link: name }).await?;
            report::changed(&status, "Paused", out)
        }
        LinkCommand::Resume(args) => change::resume(args, broker, out).await,
        LinkCommand::Promote(args) => cutover::promote(args, broker, shared, out).await,
        LinkCommand::Failover(args) => cutover::failover(args, broker, out).await,
        LinkCommand::Delete { name } => {
            broker.send(Command::Delete { link: name.clone() }).await?;
            if out.is_json() {
                return out.json(&serde_json::json!({ "link": name, "deleted": true }));
            }
            out.note(&format!("Deleted link {name}. Its topics and ACLs remain."))
        }
    }
}

/// Sends commands to any broker.
struct Broker {
    client: Client,
    timeout: Duration,
}

impl Broker {
    fn new(shared: &Shared) -> Result<Self, Failure> {
        Ok(Self { client: shared.client()?, timeout: shared.timeout })
    }

    async fn send(&self, command: Command) -> Result<Reply, Failure> {
        self.send_within(command, self.timeout).await
    }

    async fn send_within(&self, command: Command, timeout: Duration) -> Result<Reply, Failure> {
        // A command is sent once, so the retries of a first connection happen here.
        ottla_client::retrying!(
            self.client,
            self.client.deadline(),
            self.client.refresh(&[], false)
        )?;
        Ok(self.client.link_command(command, timeout).await?.map_err(LinkError::Rejected)?)
    }

    async fn status(&self, command: Command) -> Result<LinkStatus, Failure> {
        match self.send(command).await? {
            Reply::Link(status) => Ok(*status),
            _ => Err(LinkError::UnexpectedReply.into()),
        }
    }
}

/// The broker's error, if `result` is one of that kind.
fn rejection<T>(result: &Result<T, Failure>, kind: ErrorKind) -> Option<&AdminError> {
    match result {
        Err(Failure::Link(LinkError::Rejected(error))) if error.kind == kind => Some(error),
        _ => None,
    }
}

fn can_confirm() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Prints `consequences` and `question` to the terminal, and fails unless the user agrees.
fn confirm(consequences: &str, question: &str) -> Result<(), Failure> {
    write!(io::stderr(), "{}\n{question} [y/N] ", printable_text(consequences))?;
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    let is_yes = matches!(line.trim().to_ascii_lowercase().as_str(), "y" | "yes");
    if is_yes { Ok(()) } else { Err(LinkError::Declined.into()) }
}

fn milliseconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
