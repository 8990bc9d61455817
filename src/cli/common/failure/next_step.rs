//! What to try after each failure.

use std::io;

use ottla_log::{LogError, OpenError};
use ottla_node::{ProcessError, RecoverError, RestoreError, StartError};

use ottla_client::{AuthenticationError, ClientError, WireError, http::TokenEndpointUnavailable};
use ottla_core::base::shell_word;

use super::{Failure, with_causes};
use crate::{
    common::{operator::OperatorError, settings::SettingsFileError},
    placement::balance::BalanceError,
    records::lines::LineError,
    server::{dev::DevError, storage_advice},
};

/// The next step after an error of the Kafka client.
fn client_step(error: &ClientError) -> Option<&'static str> {
    use WireError as E;
    if let ClientError::Connect { source, .. } = error
        && let Some(step) = login_step(source)
    {
        return Some(step);
    }
    Some(match (error.wire(), error) {
        (
            Some(
                E::TopicAuthorizationFailed
                | E::GroupAuthorizationFailed
                | E::ClusterAuthorizationFailed
                | E::TransactionalIdAuthorizationFailed,
            ),
            _,
        ) => GRANT_RIGHT,
        (Some(E::UnknownTopicOrPartition), _) => {
            "run 'ottla topic list' to see the existing topics"
        }
        (Some(E::TopicAlreadyExists), _) => {
            "change the topic with 'ottla topic alter', or delete it first with 'ottla topic \
             delete'"
        }
        (Some(E::InvalidConfig), _) => "run 'ottla config explain KEY' to see the valid values",
        (Some(E::InvalidReplicationFactor), _) => {
            "use a replication factor between 1 and the number of brokers"
        }
        (Some(E::InvalidPartitions), _) => {
            "use a positive partition count; an existing topic's count can only increase"
        }
        (Some(E::NonEmptyGroup | E::UnknownMemberId), _) => {
            "stop the group's consumers first; 'ottla group describe' lists them"
        }
        (Some(E::LogDirNotFound), _) => {
            "run 'ottla node directories' to see the node's log directories"
        }
        (Some(E::InvalidUpdateVersion), _) => "run 'ottla feature list' to see the levels",
        (Some(E::PreferredLeaderNotAvailable), _) => {
            "start the partition's preferred replica, and wait until 'ottla topic describe' shows \
             it in the ISR"
        }
        (Some(E::EligibleLeadersNotAvailable), _) => {
            "start a node that has one of its replicas; 'ottla topic damage' lists them"
        }
        (Some(E::GroupIdNotFound), _) => {
            "run 'ottla group list' to see the existing groups and their types"
        }
        (Some(E::InconsistentGroupProtocol), _) => {
            "the group has another type or assignor, which 'ottla group describe' shows; join a \
             share group with --share-group"
        }
        (Some(E::GroupSubscribedToTopic), _) => {
            "stop the group's consumers of that topic first; 'ottla group describe' lists them"
        }
        (Some(E::GroupMaxSizeReached), _) => {
            "stop some of the group's members, or raise the limit for its type: group.max.size, \
             group.consumer.max.size, group.share.max.size or group.streams.max.size"
        }
        (Some(E::ShareSessionLimitReached), _) => {
            "stop some share consumers, or raise the broker's group.share.max.share.sessions"
        }
        (Some(E::InvalidRecordState), _) => {
            "the records' locks expired; raise the group's share.record.lock.duration.ms, or set \
             its share.renew.acknowledge.enable to true"
        }
        (_, ClientError::FeatureDisabled { .. }) => "enable it with 'ottla feature upgrade'",
        (Some(E::TransactionalIdNotFound), _) => "run 'ottla txn list' to see the existing ids",
        (Some(E::InvalidTransactionTimeout), _) => {
            "use a --transaction-timeout between 1ms and the brokers' transaction.max.timeout.ms"
        }
        (Some(E::ProducerFenced | E::InvalidProducerEpoch | E::InvalidTxnState), _) => {
            "the transaction timed out, or another producer has used its transactional id since; \
             'ottla txn describe ID' shows the current state"
        }
        (Some(E::InvalidRegularExpression), _) => "write the expression in RE2 syntax",
        (Some(E::DelegationTokenAuthDisabled), _) => {
            "set the same delegation.token.secret.key on every node"
        }
        (Some(E::DelegationTokenRequestNotAllowed), _) => {
            "log in with SASL or a client certificate, and not with a token"
        }
        (Some(E::DelegationTokenAuthorizationFailed), _) => {
            "for another owner, add an ACL with 'ottla acl add NAME --operation create-tokens \
             --user-principal OWNER'; you cannot list or renew a token that lacks your groups while \
             a DENY applies through one of your groups, which the audit log names"
        }
        (Some(E::DelegationTokenOwnerMismatch), _) => "log in as the token's owner or a renewer",
        (Some(E::DelegationTokenExpired), _) => "create a new token with 'ottla token create'",
        (Some(E::InvalidPrincipalType), _) => "name owners and renewers as User:NAME",
        (Some(E::KafkaStorageError), _) => {
            "run 'ottla topic damage' and 'ottla node directories' to find the damaged replica, or \
             the failed or full disk"
        }
        (Some(E::MessageTooLarge), _) => {
            "send smaller batches, or raise the topic's max.message.bytes"
        }
        (Some(E::LeaderNotAvailable | E::NotLeaderOrFollower), _)
        | (_, ClientError::NoLeader { .. }) => {
            "run 'ottla topic describe --unavailable-partitions' and start a node that has a \
             replica of each partition listed; if those nodes are running, 'ottla topic damage' \
             shows the cause"
        }
        (Some(E::CoordinatorNotAvailable | E::NotCoordinator), _) => {
            "the coordinator is offline; run 'ottla topic describe __consumer_offsets \
             --unavailable-partitions' (__transaction_state for a transaction, and also \
             __share_group_state for a share group) and start a node that has a replica of each \
             partition listed"
        }
        (Some(E::NotEnoughReplicas | E::NotEnoughReplicasAfterAppend), _) => {
            "run 'ottla topic describe --under-min-isr-partitions' and start the nodes whose \
             replicas are out of sync"
        }
        (_, ClientError::DeadlineExceeded { last, .. }) if error.is_unreachable() => {
            client_step(last).unwrap_or(CHECK_CLUSTER)
        }
        (_, ClientError::Address(_)) => "pass --bootstrap-server HOST:PORT",
        (_, ClientError::OutOfRange { .. }) => {
            "use --from-beginning, or run 'ottla topic describe' to see the valid offset range"
        }
        (_, ClientError::OutcomeUnknown) => {
            "the records may have been written; check the end of the topic before you retry"
        }
        (_, ClientError::UnknownBroker { .. }) => {
            "run 'ottla node list' to see which nodes are online"
        }
        (_, ClientError::Connect { .. } | ClientError::Disconnected { .. }) => CHECK_ADDRESS,
        _ if error.is_unreachable() => CHECK_CLUSTER,
        _ => return None,
    })
}

/// The next step after a failure of TLS, of SASL or of the token endpoint.
fn login_step(cause: &io::Error) -> Option<&'static str> {
    let cause = cause.get_ref()?;
    if cause.is::<TokenEndpointUnavailable>() {
        return Some("check sasl.oauthbearer.token.endpoint.url and that its server is running");
    }
    Some(match cause.downcast_ref()? {
        AuthenticationError::TlsRequired => {
            "pass --command-config or --profile with security.protocol set to SSL or SASL_SSL"
        }
        AuthenticationError::SaslRequired { .. } => {
            "pass --command-config or --profile with security.protocol set to SASL_SSL or \
             SASL_PLAINTEXT, and with sasl.mechanism and sasl.jaas.config"
        }
        error => AuthenticationError::next_step(error),
    })
}

pub(crate) const GRANT_RIGHT: &str = "have an administrator grant that right with 'ottla acl add'; 'ottla \
                           acl check' shows which rule decides";

/// The next step if a broker was reached but the operation timed out.
pub(crate) const CHECK_CLUSTER: &str =
    "check the cluster with 'ottla cluster status', or raise --timeout";

const CHECK_ADDRESS: &str = "check that a broker is running at that address, which comes from \
                             --bootstrap-server or from a broker's advertised.listeners";

/// Whether the next step is to check a broker's address.
pub(crate) fn suspects_address(failure: &Failure) -> bool {
    next_step(failure).is_some_and(|step| step.contains(CHECK_ADDRESS))
}

/// Whether the next step is to pass credentials or TLS settings.
pub(crate) fn needs_client_settings(failure: &Failure) -> bool {
    let settings = ["--command-config or --profile", "ssl.truststore.", "ssl.keystore."];
    next_step(failure).is_some_and(|step| settings.iter().any(|name| step.contains(name)))
}

/// What to try next.
pub(crate) fn next_step(failure: &Failure) -> Option<String> {
    let step = match failure {
        Failure::Client(error) | Failure::Bench(error) => client_step(error)?,
        Failure::Incomplete { cause, .. } => {
            cause.as_ref().and_then(client_step).unwrap_or(CHECK_CLUSTER)
        }
        Failure::DeliveryTimeout(error) => client_step(error).unwrap_or(CHECK_CLUSTER),
        Failure::Produce { cause, .. } => {
            let resume = "produce only the lines that were not written or not sent";
            return Some(match next_step(cause) {
                Some(step) => format!("{step}; then {resume}"),
                None => resume.to_owned(),
            });
        }
        Failure::NotCommitted { cause } => {
            let retry = "produce the whole input again";
            return Some(
                next_step(cause).map_or(retry.to_owned(), |it| format!("{it}; then {retry}")),
            );
        }
        Failure::CommitUnknown { id, .. } => {
            return Some(format!(
                "before you produce the input again, check with 'ottla txn describe {}' or \
                 'ottla consume --isolation-level read_committed' whether it committed",
                shell_word(id)
            ));
        }
        Failure::MissingAddress { next_step, .. } => next_step,
        Failure::Omitted { next_step, .. } => return Some((*next_step).to_owned()),
        Failure::Factor(error) => return Some(error.next_step()),
        Failure::Apply(error) => return Some(error.next_step()),
        Failure::Abort(error) => return Some(error.next_step()),
        Failure::Admin(error) => return Some(error.next_step()),
        Failure::Commit { .. } => {
            "the group may receive the last records again; 'ottla group describe' shows its offsets"
        }
        Failure::Unacknowledged { cause, .. } => {
            client_step(cause).unwrap_or("the group may receive those records again")
        }
        Failure::ShareStart { group, topic } => {
            let (group, topic) = (shell_word(group), shell_word(topic));
            return Some(format!(
                "set the group's start first, as in 'ottla group reset-offsets {group} --share \
                 --topic {topic} --to-earliest --execute'"
            ));
        }
        Failure::Line(LineError::Encoding(_) | LineError::InvalidUtf16) => {
            "convert the input to UTF-8, for example with iconv, or pass --raw if it is binary"
        }
        Failure::AtLine { cause, .. } => return next_step(cause),
        Failure::Line(LineError::Record(error)) => error.next_step(),
        Failure::Line(LineError::TooLong { .. }) => {
            "shorten the line, or raise --max-record-bytes and the topic's max.message.bytes"
        }
        Failure::Line(LineError::Empty { .. } | LineError::NoSeparator { .. }) => {
            "correct that line or --key-separator"
        }
        Failure::Output(_) => "check the file or device that standard output is redirected to",
        Failure::NoAuditTopic => {
            "set ottla.audit.destination to topic on every node; the first event creates the topic"
        }
        Failure::UnknownPartition { .. } => "partitions are numbered from 0",
        Failure::OffsetOutOfRange { .. } => {
            "choose an offset in that range, select other partitions with --partition, or use \
             --from-beginning"
        }
        Failure::Usage(_) => "run the command with --help to see its usage",
        Failure::Settings(_) | Failure::SettingsFile(SettingsFileError::Invalid { .. }) => {
            "correct that setting in the client properties or the profile"
        }
        Failure::SettingsFile(_) => "pass a readable file of Kafka client properties (KEY=VALUE)",
        Failure::Profile(error) => error.next_step(),
        Failure::Tenant(error) => error.next_step(),
        Failure::Stop(error) => error.next_step(),
        Failure::Schema(failure) => failure.next_step()?,
        Failure::Connect(error) => error.next_step()?,
        Failure::Sql(error) => error.next_step()?,
        Failure::DevWorker(error) => error.next_step(),
        Failure::Line(LineError::Invalid { .. }) => {
            "correct that line; 'ottla schema get' prints the schema"
        }
        Failure::Operator(OperatorError::Tls {
            source: AuthenticationError::TlsNotEnabled,
            ..
        }) => "remove https:// from the address, or set ottla.http.tls.enable on the node",
        Failure::Operator(OperatorError::Tls { source, .. }) => source.next_step(),
        Failure::Operator(OperatorError::Token(cause)) => login_step(cause)?,
        Failure::Operator(OperatorError::Unauthenticated { .. }) => {
            "pass --command-config or --profile with a user's SASL credentials or client \
             certificate; before bootstrap, only ottla.bootstrap.superuser.name can log in"
        }
        Failure::Operator(OperatorError::Forbidden { .. }) => GRANT_RIGHT,
        Failure::Batch(_) => "run 'ottla log verify DIR' to check the log on disk",
        Failure::Problems(_) => {
            "leave the files in place and start the node, which repairs the damage that it finds \
             from other replicas; 'ottla topic damage' shows the progress"
        }
        Failure::Unconsumed(_) => "lower --rate, or check the brokers with 'ottla cluster status'",
        Failure::Differences(_) => {
            "keep every replica's files, because any may have the only intact copy; compare the \
             batches with 'ottla log dump', and run 'ottla topic damage' once the nodes are running"
        }
        Failure::Checkpoint { .. } => {
            "the node may have been writing the file; stop the node and retry"
        }
        Failure::Partial { .. } => "see the errors above; the other operations succeeded",
        Failure::Recover(RecoverError::Alive { .. }) => {
            "run 'ottla quorum describe' against a running node to list the voters; replace a \
             lost voter with 'ottla quorum remove-voter' and 'add-voter'"
        }
        Failure::Recover(RecoverError::Quorum(_)) => {
            "run 'ottla quorum recover' without --confirm to inspect the node's metadata log"
        }
        Failure::Node(ProcessError::Store { source, .. }) if source.is_damage() => {
            let repair = "if the cluster has other nodes, list them in ottla.seeds and start this \
                          node, which then repairs the store; otherwise copy this node's \
                          directories to a safe place and restore all of them from one backup, \
                          never the metadata store alone";
            // A restore loses data, so a cause outside the store's files comes first.
            match storage_advice::for_message(&with_causes(failure)) {
                Some(first) => {
                    return Some(format!("{first}. Only if the error remains: {repair}"));
                }
                None => repair,
            }
        }
        Failure::Node(ProcessError::Store { .. } | ProcessError::Directory { .. })
        | Failure::Recover(RecoverError::Process(
            ProcessError::Store { .. } | ProcessError::Directory { .. },
        ))
        | Failure::Restore(RestoreError::Process(
            ProcessError::Store { .. } | ProcessError::Directory { .. },
        )) => storage_advice::for_message(&with_causes(failure))?,
        Failure::Node(ProcessError::Start(error))
            if matches!(**error, StartError::Directory(_)) =>
        {
            match &**error {
                StartError::Directory(OpenError::Log(error @ LogError::Corrupt { .. })) => {
                    error.remedy()
                }
                _ => storage_advice::for_message(&with_causes(failure))?,
            }
        }
        Failure::Node(ProcessError::Bind { source, .. }) => match source.kind() {
            io::ErrorKind::AddrInUse => {
                "stop the process that uses the port, or choose another port"
            }
            io::ErrorKind::PermissionDenied => "choose a port from 1024 up",
            _ => {
                "listen on one of this machine's addresses; a public address belongs in \
                 advertised.listeners"
            }
        },
        Failure::Operator(
            OperatorError::Unreachable { .. } | OperatorError::UnexpectedResponse { .. },
        ) => "check that the node is running and that --http matches its ottla.http.listener",
        Failure::Operator(OperatorError::TimedOut { .. } | OperatorError::Unavailable(_)) => {
            "check 'ottla cluster status' and each node's /readyz to see what is blocking"
        }
        Failure::Operator(OperatorError::NoQuorum(_)) => {
            "run 'ottla cluster status' on the other nodes too, which may have a quorum without \
             this one; then fix the cause above"
        }
        Failure::Balance(error) => match error {
            BalanceError::Unknown(_) => {
                "run 'ottla node list' to see the registered nodes; only brokers host replicas"
            }
            BalanceError::PinsUnsupported => "connect to an Ottla cluster",
            BalanceError::NoTaker { .. } => {
                "add a node, restart an offline node, or lower the replication factor"
            }
            BalanceError::Full { .. } => {
                "free disk space on that node, shorten the retention of large topics, or add a \
                 node"
            }
            BalanceError::Away { .. } => {
                "start that node, or cancel the reassignments with 'ottla topic reassign --cancel'"
            }
            BalanceError::Unregistered { .. } => {
                "replace its replicas with 'ottla node decommission ID', and add a node if no other \
                 can host them"
            }
            BalanceError::Failed { .. } => {
                "find the directory with 'ottla node directories' and repair its disk, or cancel \
                 the reassignments with 'ottla topic reassign --cancel'"
            }
            BalanceError::NoLeader { .. } => {
                "list the eligible leaders with 'ottla topic describe --unavailable-partitions' \
                 and start one of those nodes"
            }
            BalanceError::Stalled { .. } => {
                "check progress with 'ottla topic reassign --verify'; run this command again to \
                 resume"
            }
        },
        Failure::Dev(DevError::InUse(_)) => "stop that process, or pass another --dir",
        Failure::Dev(_) => "see the end of that log file for the cause",
        Failure::File { .. } => "check that the path exists and that this user can access it",
        _ => return None,
    };
    Some(step.to_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn step_after_retries(last: ClientError) -> String {
        let error = ClientError::DeadlineExceeded { attempts: 9, last: Arc::new(last) };
        next_step(&error.into()).unwrap()
    }

    #[test]
    fn only_a_port_in_use_suggests_another_process() {
        let step = |kind: io::ErrorKind| {
            let error = ProcessError::Bind { address: "host:1".into(), source: kind.into() };
            next_step(&Failure::Node(error)).unwrap()
        };
        assert!(step(io::ErrorKind::AddrInUse).contains("stop the process"));
        assert!(step(io::ErrorKind::AddrNotAvailable).contains("advertised.listeners"));
        assert!(step(io::ErrorKind::PermissionDenied).contains("1024"));
    }

    #[test]
    fn only_a_connection_failure_suggests_that_no_broker_is_running() {
        let no_leader = ClientError::NoLeader { topic: "t".into(), partition: 0 };
        assert!(step_after_retries(no_leader).contains("--unavailable-partitions"));
        assert!(step_after_retries(ClientError::UnknownBroker { node: 2 }).contains("node list"));
        let source = Arc::new(io::ErrorKind::ConnectionRefused.into());
        let refused = ClientError::Connect { address: "host:1".into(), source };
        assert!(step_after_retries(refused).contains("a broker is running"));
    }
}
