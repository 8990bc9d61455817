//! The commands of `ottla link`, in a private tagged field of DescribeQuorum.
//!
//! Differs from Kafka: [`ottla_core::link::admin`] describes the extension. This module authorizes and
//! audits a command, and the link service carries it out.
//!
//! A change runs in its own task, so it completes although its client disconnects. A promotion is the
//! exception: it may wait for minutes, and must not take effect after the administrator interrupted
//! it. It is safe to cancel, because it commits one metadata change that the leaders then complete.
//!
//! Invariant: a request may hold secrets, so no part of it but names is logged or returned.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kafka_protocol::messages::DescribeQuorumResponse;
use ottla_core::{
    link::{
        AdminHandler,
        admin::{
            AdminError, Command, ErrorKind, REQUEST_MAX_BYTES, Reply, Request, TAG, TIMEOUT_MAX_MS,
        },
    },
    protocol::ResponseError,
    security::{Operation, Resource},
};
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    task::JoinSet,
    time::{Instant, timeout_at},
};

use super::link_audit::PendingCommand;
use crate::pipeline::request::RequestContext;

/// How long a command waits for the link service, which starts just after the listeners.
const START_WAIT: Duration = Duration::from_secs(2);
/// How long after its deadline the service may still report why a command failed.
const REPLY_GRACE: Duration = Duration::from_secs(2);
/// The most changes that run on one node.
const CHANGES_MAX: usize = 32;

type Outcome = Result<Reply, AdminError>;

/// Passes commands to this node's link service.
#[derive(Debug)]
pub struct LinkCommands {
    handler: watch::Sender<Option<Arc<dyn AdminHandler>>>,
    /// `None` once the node stops. A task must not hold the context that owns it.
    changes: Mutex<Option<JoinSet<()>>>,
}

impl Default for LinkCommands {
    fn default() -> Self {
        Self { handler: watch::Sender::new(None), changes: Mutex::new(Some(JoinSet::new())) }
    }
}

impl LinkCommands {
    pub fn set_handler(&self, handler: Arc<dyn AdminHandler>) {
        self.handler.send_replace(Some(handler));
    }

    /// Rejects further commands, and cancels the running ones.
    pub fn close(&self) {
        drop(self.changes.lock().take());
        self.handler.send_replace(None);
    }

    async fn handler(&self, deadline: Instant) -> Result<Arc<dyn AdminHandler>, AdminError> {
        if self.changes.lock().is_none() {
            return Err(stopping());
        }
        let (mut handler, until) =
            (self.handler.subscribe(), deadline.min(Instant::now() + START_WAIT));
        let found = timeout_at(until, handler.wait_for(Option::is_some)).await;
        found.ok().and_then(|found| found.ok()?.clone()).ok_or_else(|| {
            unavailable("this node's link service is not running; retry, or use another node")
        })
    }

    /// Carries out an authorized command, and audits its outcome.
    async fn run(&self, command: Command, deadline: Instant, audit: PendingCommand) -> Outcome {
        let handler = match self.handler(deadline).await {
            Ok(handler) => handler,
            Err(error) => return audit.reject(error),
        };
        let is_cancellable = command.is_read_only() || matches!(command, Command::Promote { .. });
        let work = move |audit: PendingCommand| async move {
            let outcome = timeout_at(deadline + REPLY_GRACE, handler.handle(command, deadline));
            audit.finish(outcome.await.unwrap_or_else(|_| {
                Err(unavailable(
                    "the command timed out and may be partly applied; check `ottla link describe`",
                ))
            }))
        };
        if is_cancellable {
            let mut handler = self.handler.subscribe();
            return tokio::select! {
                biased;
                outcome = work(audit) => outcome,
                _ = handler.wait_for(Option::is_none) => Err(stopping()),
            };
        }
        let (sender, outcome) = oneshot::channel();
        {
            let mut changes = self.changes.lock();
            let Some(changes) = &mut *changes else { return audit.reject(stopping()) };
            while changes.try_join_next().is_some() {}
            if changes.len() >= CHANGES_MAX {
                let message = "too many link commands are running on this node; retry shortly";
                return audit.reject(unavailable(message));
            }
            changes.spawn(async move { drop(sender.send(work(audit).await)) });
        }
        outcome.await.unwrap_or_else(|_| Err(stopping()))
    }
}

fn unavailable(message: &str) -> AdminError {
    AdminError::new(ErrorKind::Unavailable, message)
}

fn stopping() -> AdminError {
    unavailable("the node is shutting down; check `ottla link describe` on another node, and retry")
}

/// The response to a DescribeQuorum request with the tagged field `field`.
pub(crate) async fn respond(context: RequestContext, field: Bytes) -> DescribeQuorumResponse {
    let outcome = execute(&context, &field).await;
    let is_denied = outcome.as_ref().is_err_and(|error| error.kind == ErrorKind::Denied);
    let json = serde_json::to_vec(&outcome).expect("a reply has only text keys");
    DescribeQuorumResponse::default()
        .with_error_code(if is_denied {
            ResponseError::ClusterAuthorizationFailed.code()
        } else {
            0
        })
        .with_error_message(None)
        .with_unknown_tagged_field(TAG, json.into())
}

async fn execute(context: &RequestContext, field: &[u8]) -> Outcome {
    let denied = |operation| {
        let principal = &context.caller.principal;
        let message = format!("{principal} needs an ACL for {operation} on the cluster");
        AdminError::new(ErrorKind::Denied, message)
    };
    let Request { command, timeout_ms } = parse(field).map_err(|invalid| {
        let access = context.authorize(Operation::Describe, Resource::CLUSTER);
        access.map_or_else(|_| denied(Operation::Describe), |()| invalid)
    })?;
    let operation = if command.is_read_only() { Operation::Describe } else { Operation::Alter };
    if !context.may(operation, Resource::CLUSTER) {
        context.record_link_denial(&command, operation);
        return Err(denied(operation));
    }
    let audit = PendingCommand::start(context, &command);
    let deadline = Instant::now() + Duration::from_millis(timeout_ms.min(TIMEOUT_MAX_MS).into());
    context.link_commands.run(command, deadline, audit).await
}

fn parse(field: &[u8]) -> Result<Request, AdminError> {
    let invalid = |message| AdminError::new(ErrorKind::Invalid, message);
    if field.len() > REQUEST_MAX_BYTES {
        return Err(invalid(format!(
            "the link command exceeds {REQUEST_MAX_BYTES} bytes; use a smaller trust store or fewer \
             patterns"
        )));
    }
    // The parser's own message can quote a value.
    serde_json::from_slice(field).map_err(|error| {
        invalid(format!(
            "cannot read the link command at line {}, column {}; use the cluster's release of ottla",
            error.line(),
            error.column()
        ))
    })
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use tokio::time::{sleep, timeout};

    use super::*;

    const WORK: Duration = Duration::from_secs(10);

    /// Takes [`WORK`] for a command, and counts those that it completed.
    #[derive(Debug, Default)]
    struct Slow(Mutex<usize>);

    impl AdminHandler for Slow {
        fn handle(&self, _: Command, _: Instant) -> BoxFuture<'_, Outcome> {
            Box::pin(async {
                sleep(WORK).await;
                *self.0.lock() += 1;
                Ok(Reply::Done)
            })
        }
    }

    fn started() -> (LinkCommands, Arc<Slow>) {
        let (commands, handler) = (LinkCommands::default(), Arc::<Slow>::default());
        commands.set_handler(Arc::clone(&handler) as _);
        (commands, handler)
    }

    async fn run(commands: &LinkCommands, command: Command, within: Duration) -> Outcome {
        commands.run(command, Instant::now() + within, PendingCommand::default()).await
    }

    fn delete() -> Command {
        Command::Delete { link: "dr".to_owned() }
    }

    fn promote() -> Command {
        Command::Promote { link: "dr".to_owned(), topics: Vec::new(), quiet_ms: 0, dry_run: false }
    }

    #[test]
    fn an_error_does_not_quote_the_request() {
        let oversized = format!(r#"{{"command":"hunter2{}"}}"#, " ".repeat(REQUEST_MAX_BYTES));
        for body in [r#"{"command":"hunter2"}"#, r#"{"timeout_ms":"hunter2"}"#, &oversized] {
            let error = parse(body.as_bytes()).unwrap_err();
            assert!(error.kind == ErrorKind::Invalid && !error.message.contains("hunter2"));
        }
        assert_eq!(parse(br#"{"command":"list","timeout_ms":1}"#).unwrap().command, Command::List);
    }

    #[tokio::test(start_paused = true)]
    async fn a_disconnect_cancels_a_promotion_but_no_other_change() {
        for (command, completed) in [(delete(), 1), (promote(), 0)] {
            let (commands, handler) = started();
            assert!(timeout(WORK / 2, run(&commands, command, WORK * 2)).await.is_err());
            sleep(WORK).await;
            assert_eq!(*handler.0.lock(), completed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_waits_briefly_for_the_service() {
        let commands = LinkCommands::default();
        assert_eq!(run(&commands, delete(), WORK).await.unwrap_err().kind, ErrorKind::Unavailable);
        let start = async {
            sleep(START_WAIT / 2).await;
            commands.set_handler(Arc::<Slow>::default());
        };
        assert_eq!(tokio::join!(run(&commands, delete(), WORK * 2), start).0, Ok(Reply::Done));
    }

    #[tokio::test(start_paused = true)]
    async fn commands_are_bounded_in_time_and_number() {
        let (commands, _) = started();
        let late = run(&commands, delete(), Duration::ZERO).await.unwrap_err();
        assert!(late.message.contains("timed out"), "{late}");
        let all = (0..=CHANGES_MAX).map(|_| run(&commands, delete(), WORK * 2));
        let outcomes = futures::future::join_all(all).await;
        assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), CHANGES_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_shutdown_ends_running_commands_and_releases_the_service() {
        for command in [delete(), promote()] {
            let (commands, handler) = started();
            let close = async {
                sleep(WORK / 2).await;
                commands.close();
            };
            assert_eq!(tokio::join!(run(&commands, command, WORK * 2), close).0, Err(stopping()));
            assert_eq!(Arc::strong_count(&handler), 1);
        }
    }
}
