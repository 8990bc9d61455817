//! `node can-stop`: requests the verdict of [`ottla_cluster::can_stop`], and can wait for a
//! safe one.
//!
//! Invariant: the command succeeds only on a verdict that a broker has just returned as safe.

use std::{io::Write as _, time::Duration};

use clap::Args;
use ottla_client::{Client, ClientError, Lane, Target, WireError, retrying};
use ottla_cluster::can_stop::{Blocker, Kind, POLL_INTERVAL, Request, TAG, Verdict};
use ottla_core::protocol::messages::{ApiKey, DescribeQuorumRequest};
use tokio::time::{Instant, sleep};

use crate::{
    common::{
        failure::Failure,
        output::{EVERY, Out, printable, warn},
        times,
    },
    placement::balance::BalanceError,
};

#[derive(Debug, Args)]
pub(crate) struct CanStop {
    /// Node ID
    #[arg(required_unless_present = "after")]
    node: Option<u32>,
    /// Check instead that this restarted node has caught up, so that it blocks no other node's stop
    #[arg(long, value_name = "NODE", conflicts_with_all = ["node", "accept_downtime"])]
    after: Option<u32>,
    /// Repeat the check for up to this long, unless a blocker is permanent
    #[arg(long, value_parser = times::duration, value_name = "DURATION")]
    wait: Option<Duration>,
    /// Accept the outage of partitions, or of a quorum, that have no replica or voter to spare
    #[arg(long)]
    accept_downtime: bool,
}

/// Why the node should not stop. The command has printed the blockers.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StopError {
    #[error("{0}")]
    Blocked(String),
    #[error("{0}, and waiting will not change that")]
    Permanent(String),
    #[error("timed out: {0}")]
    TimedOut(String),
    #[error("cannot check the node, because the metadata quorum is unavailable")]
    NoQuorum,
    #[error("the broker does not have this check")]
    Unsupported,
}

impl StopError {
    pub(crate) const fn exit_code(&self) -> u8 {
        match self {
            Self::TimedOut(_) | Self::NoQuorum => 3,
            Self::Blocked(_) | Self::Permanent(_) | Self::Unsupported => 1,
        }
    }

    pub(crate) const fn next_step(&self) -> &'static str {
        match self {
            Self::Blocked(_) => "remove the blockers, or wait for them with --wait DURATION",
            Self::Permanent(_) => {
                "remove the blockers; --accept-downtime accepts those of too few replicas or voters"
            }
            Self::TimedOut(_) => "remove the blockers, or wait longer",
            Self::NoQuorum => "run 'ottla cluster status' and start the voters that are down",
            Self::Unsupported => {
                "connect to an Ottla node, or check that 'ottla topic describe \
                 --under-replicated-partitions' lists nothing"
            }
        }
    }
}

pub(crate) async fn run(args: &CanStop, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let request = Request {
        node: args.node.or(args.after).unwrap_or_default(),
        after: args.after.is_some(),
        accept_downtime: args.accept_downtime,
        // The broker's verdict must arrive before the client gives up.
        timeout_ms: u32::try_from(client.config().request_timeout.as_millis() / 10 * 9).ok(),
    };

    let (started, mut reported) = (Instant::now(), None::<Instant>);
    let verdict = loop {
        let result = check(client, request).await;
        let left = args.wait.unwrap_or_default().saturating_sub(started.elapsed());
        let cause = match result {
            Ok(verdict) if verdict.is_final() || left.is_zero() => break verdict,
            Ok(verdict) => {
                verdict.blockers.iter().map(|one| &*one.message).collect::<Vec<_>>().join("; ")
            }
            // The bootstrap server may be the node that is restarting.
            Err(Failure::Client(error)) if error.is_unreachable() && !left.is_zero() => {
                error.to_string()
            }
            Err(failure) => return Err(failure),
        };
        if reported.is_none_or(|at| at.elapsed() >= EVERY) {
            reported = Some(Instant::now());
            // A closed standard error is no reason to stop waiting.
            drop(writeln!(std::io::stderr(), "waiting: {}", printable(&cause)));
        }
        sleep(left.min(POLL_INTERVAL)).await;
    };
    print(&verdict, request.after, out)?;
    if verdict.safe {
        return Ok(());
    }
    let text = match request.after {
        true => format!("node {} has not caught up", verdict.node),
        false => format!("node {} cannot stop safely", verdict.node),
    };
    Err(if verdict.is_final() {
        StopError::Permanent(text)
    } else if verdict.blockers.iter().any(|blocker| blocker.kind == Kind::NoQuorum) {
        StopError::NoQuorum
    } else if args.wait.is_some() {
        StopError::TimedOut(text)
    } else {
        StopError::Blocked(text)
    }
    .into())
}

fn print(verdict: &Verdict, is_after: bool, out: &mut Out) -> Result<(), Failure> {
    if out.is_json() {
        return out.json(verdict);
    }
    verdict.warnings.iter().for_each(|warning| warn(warning));
    for blocker in &verdict.accepted {
        out.text(&format!("accepted: {}", summary(blocker)))?;
    }
    for blocker in &verdict.blockers {
        let next_step = printable(&blocker.next_step);
        out.text(&format!("blocker: {}\n  next: {next_step}", summary(blocker)))?;
    }
    match (verdict.safe, is_after) {
        (false, _) => Ok(()),
        (true, false) => out.note(&format!("Node {} can stop.", verdict.node)),
        (true, true) => out.note(&format!("Node {} has caught up.", verdict.node)),
    }
}

fn summary(blocker: &Blocker) -> String {
    let mut text = printable(&blocker.message);
    if !blocker.partitions.is_empty() {
        text += &format!("\n  partitions: {}", printable(&blocker.partitions.join(", ")));
        if let more @ 1.. = blocker.partition_count.saturating_sub(blocker.partitions.len()) {
            text += &format!(" and {more} more");
        }
    }
    text
}

/// Requests one verdict.
pub(super) async fn check(client: &Client, request: Request) -> Result<Verdict, Failure> {
    match retrying!(client, client.deadline(), send(client, request)) {
        Ok(verdict) => Ok(verdict.ok_or(StopError::Unsupported)?),
        Err(error) if error.wire() == Some(WireError::BrokerIdNotRegistered) => {
            Err(BalanceError::Unknown(i32::try_from(request.node).unwrap_or(i32::MAX)).into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns `None` if the broker ignores the request, as Kafka's do.
async fn send(client: &Client, request: Request) -> Result<Option<Verdict>, ClientError> {
    let json = serde_json::to_vec(&request).expect("a request has only text keys");
    let request = DescribeQuorumRequest::default().with_unknown_tagged_field(TAG, json.into());
    let response = client.call(Target::Any, Lane::GENERAL, &request).await?;
    let Some(error) = WireError::try_from_code(response.error_code) else {
        let field = response.unknown_tagged_fields.get(&TAG);
        return Ok(field.and_then(|field| serde_json::from_slice(field).ok()));
    };
    let (api, subject) = (ApiKey::DescribeQuorum, "the cluster".into());
    let message = response.error_message.map(|message| message.as_str().into());
    Err(ClientError::Refused { api: api.into(), subject, error, message })
}
