//! Carries out administrators' commands, on whichever node receives them.
//!
//! No command keeps state between its steps outside the metadata, so running an interrupted command
//! again completes it.

mod alter;
mod create;
mod cutover;
mod ends;
mod failover;
mod peers;
mod placement;
mod probe;
mod promote;
mod readiness;
mod resume;
mod status;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_client::{ClientError, WireError};
use ottla_core::link::{
    AdminHandler, Change, ChangeError, Link, LinkId, Links, MirrorTopic,
    admin::{AdminError, Command, ErrorKind, Problem, Reply},
};
use tokio::time::{Instant, timeout_at};

use self::create::Creation;
use crate::{
    environment::Environment,
    mirror::Mirrors,
    source::{self, OpenError},
    sync::Synchronizer,
};

/// How long a read waits for the quorum before it uses this node's metadata.
const READ_CATCH_UP: Duration = Duration::from_secs(2);
/// How long after its deadline a command may take to report its own, more specific error.
const GRACE: Duration = Duration::from_secs(1);
/// The pause between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The most items that an error message lists.
const LISTED_MAX: usize = 20;
const SOURCE: &str = "source";

#[derive(Debug)]
pub(crate) struct Admin {
    environment: Environment,
    mirrors: Arc<Mirrors>,
    synchronizer: Arc<Synchronizer>,
}

impl AdminHandler for Admin {
    fn handle(
        &self,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Reply, AdminError>> {
        Box::pin(async move {
            timeout_at(deadline + GRACE, self.run(command, deadline)).await.unwrap_or_else(|_| {
                let message = "the command timed out and may be partly applied; run it again with \
                               a longer --timeout";
                Err(AdminError::new(ErrorKind::Unavailable, message))
            })
        })
    }
}

impl Admin {
    pub(crate) fn new(
        environment: Environment,
        mirrors: Arc<Mirrors>,
        synchronizer: Arc<Synchronizer>,
    ) -> Arc<Self> {
        Arc::new(Self { environment, mirrors, synchronizer })
    }

    async fn run(&self, command: Command, deadline: Instant) -> Result<Reply, AdminError> {
        let node = &self.environment.node;
        let mut notes = Vec::new();
        if matches!(command, Command::List | Command::Describe { .. }) {
            if node.catch_up(share_of(deadline, READ_CATCH_UP)).await.is_err() {
                let message = "cannot reach the metadata quorum, so this status may be out of \
                               date; check it with `ottla cluster status`";
                notes.push(problem("cluster", message));
            }
        } else {
            node.catch_up(deadline).await.map_err(rejected)?;
        }
        let link = match command {
            Command::List => return Ok(Reply::Links(self.list(&notes, deadline).await)),
            Command::Origins => return Ok(Reply::Origins(placement::origins(&self.links()))),
            Command::Create { spec, secrets, dry_run, failback, truncate } => {
                let creation = Creation { spec, secrets, dry_run, failback, truncate };
                return self.create(creation, deadline).await.map(Reply::Plan);
            }
            Command::Promote { link, topics, quiet_ms, dry_run } => {
                let (link, quiet) = (self.named(&link)?, Duration::from_millis(quiet_ms.into()));
                let cutover = self.promote(link.id, &topics, quiet, dry_run, deadline).await;
                return cutover.map(Reply::Cutover);
            }
            Command::Failover { link, topics, dry_run } => {
                let link = self.named(&link)?;
                return self.fail_over(&link, &topics, dry_run, deadline).await.map(Reply::Cutover);
            }
            Command::Delete { link } => {
                let link = self.named(&link)?;
                return self.delete(&link, deadline).await.map(|()| Reply::Done);
            }
            Command::Describe { link } => self.named(&link)?,
            Command::Alter { link, changes } => {
                let link = self.named(&link)?;
                notes = self.alter(&link, changes, deadline).await?;
                link
            }
            Command::Pause { link } => {
                let link = self.named(&link)?;
                self.set_paused(&link, true, deadline).await?;
                link
            }
            Command::Resume { link, topics, truncate, confirmed } => {
                let link = self.named(&link)?;
                self.resume(&link, &topics, truncate, confirmed, deadline).await?;
                link
            }
        };
        let mut status = self.describe(link.id, deadline).await?;
        status.problems.extend(notes);
        Ok(Reply::Link(Box::new(status)))
    }

    fn links(&self) -> Links {
        self.environment.node.links().borrow().clone()
    }

    fn named(&self, name: &str) -> Result<Arc<Link>, AdminError> {
        self.links().named(name).cloned().ok_or_else(|| {
            let name = printable(name);
            let message = format!("link {name} does not exist; `ottla link list` shows the links");
            AdminError::new(ErrorKind::NotFound, message)
        })
    }

    /// The link's current state, and its topics that `names` select, sorted by name.
    fn select(&self, link: LinkId, names: &[String]) -> Result<Selection, AdminError> {
        Selection::new(&self.links(), link, names)
    }

    async fn change(&self, change: Change, deadline: Instant) -> Result<(), AdminError> {
        self.environment.node.change(change, deadline).await.map_err(rejected)
    }

    fn now_ms(&self) -> i64 {
        self.environment.host.clock().wall_ms()
    }
}

/// A link and some of its topics, from one image.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Selection {
    link: Arc<Link>,
    topics: Vec<Arc<MirrorTopic>>,
}

impl Selection {
    /// No names select all topics.
    fn new(links: &Links, id: LinkId, names: &[String]) -> Result<Self, AdminError> {
        let not_found = |message: String| AdminError::new(ErrorKind::NotFound, message);
        let link = links.links.get(&id).cloned();
        let link = link.ok_or_else(|| not_found("the link was deleted meanwhile".to_owned()))?;
        let wanted: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        let is_wanted =
            |topic: &&Arc<MirrorTopic>| names.is_empty() || wanted.contains(&*topic.name);
        let mut topics: Vec<_> = links.mirrors_of(id).filter(is_wanted).cloned().collect();
        topics.sort_by(|one, other| one.name.cmp(&other.name));
        let exists = |name: &str| topics.binary_search_by(|topic| (*topic.name).cmp(name)).is_ok();
        if let Some(name) = wanted.into_iter().find(|name| !exists(name)) {
            let (topic, link) = (printable(name), &link.spec.name);
            return Err(not_found(format!(
                "link {link} has no topic {topic}; use a local name from `ottla link describe {link}`"
            )));
        }
        Ok(Self { link, topics })
    }
}

/// The deadline of a step that may take up to `limit`, and at most half of the remaining time.
fn share_of(deadline: Instant, limit: Duration) -> Instant {
    let now = Instant::now();
    now + limit.min(deadline.saturating_duration_since(now) / 2)
}

fn rejected(error: ChangeError) -> AdminError {
    use WireError as E;
    let kind = match error.code {
        E::UnsupportedVersion => ErrorKind::Unsupported,
        E::ResourceNotFound | E::UnknownTopicId | E::UnknownTopicOrPartition => ErrorKind::NotFound,
        E::InvalidRequest | E::InvalidConfig | E::InvalidTopicException => ErrorKind::Invalid,
        code if code.is_retriable() => ErrorKind::Unavailable,
        _ => ErrorKind::Conflict,
    };
    AdminError::new(kind, error.message)
}

fn unusable(error: OpenError) -> AdminError {
    let kind = match error {
        OpenError::Stopped(_) => ErrorKind::Unavailable,
        _ => ErrorKind::Invalid,
    };
    AdminError::new(kind, error.to_string())
}

fn source_failed(error: ClientError) -> AdminError {
    AdminError::new(ErrorKind::Source, source::explain(&error))
}

fn problem(subject: impl Into<String>, message: impl Into<String>) -> Problem {
    Problem { subject: subject.into(), message: message.into() }
}

fn topic_problem(topic: &str, message: impl Into<String>) -> Problem {
    problem(format!("topic {}", printable(topic)), message)
}

/// `summary`, followed by one line for each of the first problems.
fn with_problems(kind: ErrorKind, summary: &str, problems: &[Problem]) -> AdminError {
    let line = |one: &Problem| format!("\n  - {}: {}", one.subject, one.message.replace('\n', " "));
    let mut lines: String = problems.iter().take(LISTED_MAX).map(line).collect();
    if problems.len() > LISTED_MAX {
        lines += &format!("\n  - and {} more", problems.len() - LISTED_MAX);
    }
    AdminError::new(kind, format!("{summary}:{lines}"))
}

/// Lists the first names, as in `a, b and 7 more`.
fn some_of<T: AsRef<str>>(names: &[T]) -> String {
    let shown: Vec<_> =
        names.iter().take(LISTED_MAX).map(|name| printable(name.as_ref())).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Shortens a name from a request or from the source, and escapes its control characters.
fn printable(name: &str) -> String {
    name.chars().take(255).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests {
    pub(crate) mod fixtures;

    use super::*;
    use fixtures::*;

    #[test]
    fn a_selection_names_only_topics_of_its_link() {
        let foreign = MirrorTopic { link: LinkId(2), ..mirror(3, "c", 1) };
        let links = links([mirror(1, "b", 1), mirror(2, "a", 1), foreign]);
        let select = |names: &[&str]| {
            let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
            let topics = Selection::new(&links, LINK, &names).map_err(|error| error.kind)?.topics;
            Ok(topics.iter().map(|topic| &*topic.name).collect::<String>())
        };
        assert_eq!(select(&[]), Ok("ab".to_owned()));
        assert_eq!(select(&["b", "b"]), Ok("b".to_owned()));
        assert_eq!(select(&["a", "c"]), Err(ErrorKind::NotFound));
    }
}
