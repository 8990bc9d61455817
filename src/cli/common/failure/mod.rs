//! What a command fails with, and its exit code.

mod next_step;

use std::{error::Error as _, io, path::PathBuf};

use ottla_node::{ProcessError, RecoverError, RecoveryError, RestoreError};
use ottla_transport::cert::CertError;

use ottla_client::{BatchError, ClientError, Partition, SettingsError, WireError};

pub(crate) use self::next_step::{
    CHECK_CLUSTER, GRANT_RIGHT, needs_client_settings, next_step, suspects_address,
};
use crate::{
    common::{
        admin_error::AdminError, operator::OperatorError, profile_store::ProfileError,
        settings::SettingsFileError,
    },
    connect::ConnectError,
    link::LinkError,
    placement::{balance::BalanceError, replication_factor::FactorError},
    records::{lines::LineError, txn::AbortError},
    schema::SchemaFailure,
    security::tenant::TenantError,
    server::{dev::DevError, dev_worker::WorkerError},
    sql::SqlError,
};

/// A failed command.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The cluster, or the way to it.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A batch that was read makes no sense.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// Arguments that clap cannot judge.
    #[error("{0}")]
    Usage(Box<str>),
    /// A failure of one of Kafka's scripts, whose callers may search for the text.
    #[error("{0}")]
    Script(String),
    /// The client settings lack an address that the command needs.
    #[error("{problem}")]
    MissingAddress { problem: String, next_step: String },
    /// Security settings that cannot be used.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The file of `--command-config` or of a profile.
    #[error(transparent)]
    SettingsFile(#[from] SettingsFileError),
    /// A profile that cannot be found or created.
    #[error(transparent)]
    Profile(#[from] ProfileError),
    /// An operating system error that concerns no particular file.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// A write to standard output.
    #[error("cannot write to standard output: {0}")]
    Output(#[source] io::Error),
    /// A line of the input of `produce`.
    #[error(transparent)]
    Line(#[from] LineError),
    /// `produce --records` rejected this line in a transaction, or while it checked a file.
    #[error("line {line}: {}", with_causes(.cause))]
    AtLine { line: u64, cause: Box<Self> },
    /// `produce` did not write its whole input. The report includes the cause.
    #[error("{report}")]
    Produce { report: String, cause: Box<Self> },
    /// `produce` failed, and none of its input is committed.
    #[error("no record was committed: {}", with_causes(.cause))]
    NotCommitted { cause: Box<Self> },
    /// A transactional `produce` did not learn the outcome of its commit.
    #[error("the transaction may or may not have committed: {}", with_causes(.cause))]
    CommitUnknown { id: String, cause: Box<Self> },
    /// `txn abort` found no transaction that is safe to abort.
    #[error(transparent)]
    Abort(#[from] AbortError),
    /// The producer retried a record until the timeout, last because of this error.
    #[error("delivery timed out: {0}")]
    DeliveryTimeout(ClientError),
    /// `consume` could not close its group membership.
    #[error("cannot commit offsets and leave group {group}: {cause}")]
    Commit { group: String, cause: Box<Self> },
    /// `consume --share-group` printed records whose acknowledgements failed.
    #[error("the acknowledgement of {count} printed record(s) was not confirmed: {cause}")]
    Unacknowledged { count: usize, cause: ClientError },
    /// `consume --share-group` with an option such as `--from-beginning`.
    #[error("the members of a share group cannot choose where they start")]
    ShareStart { group: String, topic: String },
    /// The command printed a result, but part of it is missing.
    #[error("the output is incomplete: {missing}")]
    Incomplete {
        missing: String,
        #[source]
        cause: Option<ClientError>,
    },
    /// Like `Incomplete`, if a longer timeout may not help.
    #[error("the output is incomplete: {missing}")]
    Omitted { missing: String, next_step: &'static str },
    /// The named signal stopped the command before it was done.
    #[error("interrupted by {0}")]
    Interrupted(&'static str),
    /// A partition number that an existing topic does not have.
    #[error("partition {partition} does not exist; the topic has {count} partition(s)")]
    UnknownPartition { partition: Partition, count: usize },
    /// An `--offset` outside a partition.
    #[error(
        "offset {offset} is out of range for {partition}, which starts at {start} and ends at {end}"
    )]
    OffsetOutOfRange { partition: Partition, offset: i64, start: i64, end: i64 },
    /// A file.
    #[error("{}: {source}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// Output that is no JSON.
    #[error("cannot write JSON output: {0}")]
    Json(#[from] serde_json::Error),
    /// Several elements, some of which failed; each was reported on its own.
    #[error("{failed} of {total} operations failed")]
    Partial {
        /// How many failed.
        failed: usize,
        /// Out of how many.
        total: usize,
        /// Whether all of those that failed were out of reach.
        unreachable: bool,
    },
    /// A `user` command needs an existing user.
    #[error("user {0} does not exist; run 'ottla user list' to see the existing ones")]
    NoSuchUser(String),
    /// `user create` would replace a password.
    #[error("user {0} already exists; run 'ottla user set-password' to change its password")]
    UserExists(String),
    /// A `token` command found no token with the given id.
    #[error("no token that you may describe has this id; run 'ottla token list' to see the ids")]
    NoSuchToken,
    /// `acl check` found a denial.
    #[error("access is denied")]
    Denied,
    /// `acl remove` found nothing to remove.
    #[error("no such ACL exists; run 'ottla acl list' to see the existing ones")]
    NoSuchAcl,
    /// `quota remove` found nothing to remove.
    #[error("no such quota is set; run 'ottla quota list' to see the existing ones")]
    NoSuchQuota,
    /// A `tenant` command rejected the change.
    #[error(transparent)]
    Tenant(#[from] TenantError),
    #[error(transparent)]
    Apply(#[from] crate::apply::ApplyError),
    /// A `link` command failed.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// A command that uses the Schema Registry failed.
    #[error(transparent)]
    Schema(#[from] SchemaFailure),
    /// A `connect` command failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A statement of `sql` failed.
    #[error(transparent)]
    Sql(#[from] SqlError),
    /// The worker of `dev --connect` or `dev --sql` did not start.
    #[error(transparent)]
    DevWorker(#[from] WorkerError),
    /// `audit` found no audit topic.
    #[error("the audit topic does not exist")]
    NoAuditTopic,
    /// A check that found something.
    #[error("found {0} problem(s) in the log segments")]
    Problems(usize),
    /// `remote check` has printed checks that failed.
    #[error("the object store failed {failed} check(s)")]
    StoreCheck { failed: usize, unreachable: bool },
    /// `doctor` has findings or skipped checks, and has printed them.
    #[error(transparent)]
    Doctor(crate::cluster::doctor::Verdict),
    /// An end-to-end benchmark did not consume everything it produced.
    #[error("{0} acknowledged batch(es) were not consumed before the benchmark timed out")]
    Unconsumed(usize),
    /// Replicas that are not alike.
    #[error("found {0} diverged partition(s) or corrupt batch(es)")]
    Differences(usize),
    /// A checkpoint that is none.
    #[error("{} is not a valid offset checkpoint file", path.display())]
    Checkpoint {
        /// Which.
        path: PathBuf,
    },
    /// A benchmark could not go on.
    #[error("the benchmark failed: {0}")]
    Bench(#[source] ClientError),
    /// A node does not start, or did not end in order.
    #[error(transparent)]
    Node(#[from] ProcessError),
    /// No quorum was recovered.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// A recovery was rejected as unsafe.
    #[error(transparent)]
    Recovery(RecoveryError),
    /// No cluster was restored.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// Certificates cannot be made or read.
    #[error(transparent)]
    Cert(#[from] CertError),
    /// A node's operator endpoint, or the way to it.
    #[error(transparent)]
    Operator(#[from] OperatorError),
    /// An administrative command rejected a change or its input file.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// `node can-stop` found a blocker.
    #[error(transparent)]
    Stop(#[from] crate::cluster::can_stop::StopError),
    /// Replicas do not move.
    #[error(transparent)]
    Balance(#[from] BalanceError),
    /// A replication factor cannot change.
    #[error(transparent)]
    Factor(#[from] FactorError),
    /// Nodes for development do not serve.
    #[error(transparent)]
    Dev(#[from] DevError),
}

impl Failure {
    pub(crate) fn usage(text: impl Into<Box<str>>) -> Self {
        Self::Usage(text.into())
    }

    /// Whether line breaks belong to the message, as in a list of problems or an excerpt of a file.
    /// In any other message, they come from a name.
    pub(crate) fn has_lines(&self) -> bool {
        match self {
            Self::AtLine { cause, .. } | Self::NotCommitted { cause } => cause.has_lines(),
            Self::Usage(_)
            | Self::SettingsFile(_)
            | Self::Profile(_)
            | Self::Produce { .. }
            | Self::Tenant(_)
            | Self::Apply(_)
            | Self::Link(_)
            | Self::Schema(_)
            | Self::Connect(_)
            | Self::Sql(_)
            | Self::DevWorker(_)
            | Self::Node(_)
            | Self::Recover(_)
            | Self::Recovery(_)
            | Self::Restore(_)
            | Self::Dev(_) => true,
            _ => false,
        }
    }

    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Produce { cause, .. }
            | Self::AtLine { cause, .. }
            | Self::Commit { cause, .. }
            | Self::NotCommitted { cause }
            | Self::CommitUnknown { cause, .. } => cause.exit_code(),
            Self::Line(LineError::Read(_) | LineError::TooLong { .. }) => 1,
            Self::Line(_) => 2,
            Self::Schema(failure) => failure.exit_code(),
            Self::Connect(error) => error.exit_code(),
            Self::Sql(error) => error.exit_code(),
            Self::Apply(error) => error.exit_code(),
            Self::Link(error) => error.exit_code(),
            Self::Doctor(verdict) => verdict.exit_code(),
            Self::Stop(error) => error.exit_code(),
            Self::Incomplete { .. }
            | Self::Omitted { .. }
            | Self::DeliveryTimeout(_)
            | Self::Admin(
                AdminError::LossUnknown { .. }
                | AdminError::RestoreRejected { error: WireError::RequestTimedOut, .. },
            ) => 3,
            Self::Operator(error) if error.is_unreachable() => 3,
            Self::Usage(_)
            | Self::ShareStart { .. }
            | Self::MissingAddress { .. }
            | Self::Settings(_)
            | Self::SettingsFile(_)
            | Self::Profile(_)
            | Self::Admin(AdminError::File { .. })
            | Self::Client(ClientError::Address(_))
            | Self::Node(ProcessError::Config(_))
            | Self::Restore(
                RestoreError::NoUrl
                | RestoreError::MissingSetting(_)
                | RestoreError::Process(ProcessError::Config(_)),
            )
            | Self::Recover(RecoverError::Process(ProcessError::Config(_))) => 2,
            // The configuration is well-formed, but the node must not start with it.
            Self::Node(ProcessError::System { source, .. })
                if source.kind() == io::ErrorKind::InvalidInput =>
            {
                2
            }
            Self::Client(error)
            | Self::Bench(error)
            | Self::Unacknowledged { cause: error, .. }
                if error.is_unreachable() =>
            {
                3
            }
            Self::Partial { unreachable: true, .. }
            | Self::StoreCheck { unreachable: true, .. }
            | Self::Balance(
                BalanceError::Away { .. }
                | BalanceError::Unregistered { .. }
                | BalanceError::Failed { .. }
                | BalanceError::NoLeader { .. }
                | BalanceError::Stalled { .. },
            ) => 3,
            _ => 1,
        }
    }
}

/// The message, followed by those of its causes that it does not name itself.
pub(crate) fn with_causes(failure: &Failure) -> String {
    let mut text = failure.to_string();
    let mut cause = failure.source();
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = error.source();
    }
    text
}
