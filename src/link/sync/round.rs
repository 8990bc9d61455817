//! One comparison of a link with its source. A step that fails does not prevent the others.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use ottla_client::{Client, ClientError, ClusterView, retrying};
use ottla_core::{
    base::TopicId,
    link::{
        Change, ChangeError, Link, Links, MirrorState, MirrorTopic,
        admin::{AdminError, ErrorKind, Problem},
    },
};
use tokio::time::{Instant, timeout_at};

use super::{
    SharedStates, acls,
    groups::{self, SourceGroups},
    offsets::{self, CopiedOffsets},
    problems::{printable, problem},
    reflections::Reflections,
    retention::Raises,
    roles,
    stores::Shares,
    topics,
    truncations::Truncations,
};
use crate::{environment::Environment, local, source};

const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a request is retried. After that, the next round tries again.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// What a link's rounds remember. Losing it is safe.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// With the version of the link that it was opened for.
    source: Option<(u64, Client)>,
    local: Option<Client>,
    reflections: Reflections,
    raises: Raises,
    copied: CopiedOffsets,
    /// The share groups in `copied`.
    shares: Shares,
    truncations: Option<Truncations>,
}

impl Memory {
    pub(super) fn disconnect(&mut self) {
        (self.source, self.local) = (None, None);
    }
}

/// Problems appear in the link's status. Only a final round's blockers and warnings are used.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) problems: Vec<Problem>,
    pub(super) blockers: Vec<Problem>,
    pub(super) warnings: Vec<Problem>,
    pub(super) offsets_synced_ms: Option<i64>,
}

/// What a problem means for the promotion that a final round prepares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Impact {
    None,
    Warns,
    Blocks,
}

impl Impact {
    pub(super) const fn only_if(self, applies: bool) -> Self {
        if applies { self } else { Self::None }
    }
}

impl Findings {
    pub(super) fn report(&mut self, problem: Problem, impact: Impact) {
        self.note(problem.clone(), impact);
        self.problems.push(problem);
    }

    /// Records something that is normal until a promotion.
    pub(super) fn note(&mut self, problem: Problem, impact: Impact) {
        match impact {
            Impact::None => {}
            Impact::Warns => self.warnings.push(problem),
            Impact::Blocks => self.blockers.push(problem),
        }
    }
}

#[derive(Debug)]
pub(super) struct Task<'a> {
    pub(super) link: &'a Link,
    pub(super) states: &'a SharedStates,
    /// Empty in a periodic round.
    pub(super) promoting: BTreeSet<TopicId>,
    pub(super) deadline: Instant,
}

/// What the steps of a round share.
#[derive(Debug)]
pub(super) struct Round<'a> {
    pub(super) environment: &'a Environment,
    pub(super) task: Task<'a>,
    pub(super) source: Client,
    pub(super) local: Client,
    /// The source's metadata at the start of the round.
    pub(super) view: Arc<ClusterView>,
}

/// Fails if no step could run.
pub(super) async fn run(
    environment: &Environment,
    task: Task<'_>,
    memory: &mut Memory,
    findings: &mut Findings,
) -> Result<(), AdminError> {
    let (link, deadline) = (task.link, task.deadline);
    let unavailable = |message| AdminError::new(ErrorKind::Unavailable, message);
    let local = match memory.local.clone() {
        Some(local) => local,
        None => local::client(environment).map_err(|error| unavailable(error.to_string()))?,
    };
    memory.local = Some(local.clone());
    let truncations = match &mut memory.truncations {
        Some(truncations) => truncations,
        empty => {
            let started = Truncations::start(environment, link, deadline).await;
            empty.insert(started.map_err(|error| unavailable(error.message))?)
        }
    };
    // This needs no source, and must precede a failover.
    let repair = truncations.repair(environment, &local, &task, &mut memory.copied, findings);
    let repaired = step(deadline, repair).await;
    findings.check("local groups", repaired, Impact::Blocks);

    let cached = memory.source.take().filter(|(version, _)| *version == link.version);
    let connected = step(deadline, connect(environment, link, cached.map(|(_, client)| client)));
    let (source, view) = connected.await.map_err(|it| AdminError::new(ErrorKind::Source, it))?;
    memory.source = Some((link.version, source.clone()));
    let round = Round { environment, task, source, local, view };

    let groups = step(deadline, groups::list(&round.source, &link.spec)).await;
    let mut groups = findings.check("groups", groups, Impact::Blocks);
    if let Some(groups) = &mut groups {
        groups.keep_shares(&mut memory.shares, &memory.copied);
        let copied = step(deadline, offsets::sync(&round, groups, &mut memory.copied, findings));
        let copied = copied.await;
        findings.check("groups", copied, Impact::Blocks);
    }
    truncations.report_uncertain(&round, &memory.copied, findings);
    sync_topics_and_acls(&round, groups.as_ref(), memory, findings).await;
    Ok(())
}

async fn sync_topics_and_acls(
    round: &Round<'_>,
    groups: Option<&SourceGroups>,
    memory: &mut Memory,
    findings: &mut Findings,
) {
    let deadline = round.task.deadline;
    let Memory { reflections, raises, .. } = memory;
    let followed = step(deadline, topics::follow(round, raises, findings)).await;
    findings.check("topics", followed, Impact::Blocks);
    // Decided before new mirrors exist, because the promotion does not include them.
    let impact = Impact::Blocks.only_if(round.promotes_all());
    let planned = step(deadline, topics::plan(round, reflections, impact, findings)).await;
    let mut planned = findings.check("new topics", planned, impact).unwrap_or_default();

    // A new mirror must have its DENY ACLs before a copied pattern allows access to it.
    let mut source_acls = None;
    if round.task.link.spec.sync_acls {
        let synced = step(deadline, async {
            let acls = acls::read(&round.source).await?;
            acls::apply(round, &acls, groups, &planned).await.map(|()| acls)
        });
        source_acls = findings.check(acls::SUBJECT, synced.await, Impact::Warns);
    }
    if source_acls.is_none() {
        acls::postpone_exposed(round, &mut planned, impact, findings);
    } else {
        let checked = step(deadline, roles::check_members(round, findings)).await;
        findings.check("roles", checked, Impact::Warns);
    }
    if planned.is_empty() {
        return;
    }
    let created = step(deadline, topics::create(round, planned, impact, findings)).await;
    findings.check("new topics", created, impact);
    if let Some(acls) = source_acls {
        let synced = step(deadline, acls::apply(round, &acls, groups, &[])).await;
        findings.check(acls::SUBJECT, synced, Impact::Warns);
    }
}

impl Findings {
    fn check<T>(&mut self, subject: &str, result: Result<T, String>, impact: Impact) -> Option<T> {
        result.map_err(|message| self.report(problem(subject, message), impact)).ok()
    }
}

/// Runs one step. Its error states the cause and the next step.
async fn step<T>(
    deadline: Instant,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let deadline = deadline.min(Instant::now() + STEP_TIMEOUT);
    timeout_at(deadline, work).await.unwrap_or_else(|_| {
        Err("timed out; check the load of both clusters and the network between them".to_owned())
    })
}

async fn connect(
    environment: &Environment,
    link: &Link,
    cached: Option<Client>,
) -> Result<(Client, Arc<ClusterView>), String> {
    let client = match cached {
        Some(client) => client,
        None => source::open(environment, link).await.map_err(|error| error.to_string())?,
    };
    let view = read_metadata(&client).await.map_err(|error| source::explain(&error))?;
    check_cluster(link, &view)?;
    Ok((client, view))
}

pub(super) fn check_cluster(link: &Link, view: &ClusterView) -> Result<(), String> {
    let found = view.cluster_id.as_deref().unwrap_or_default();
    if found == link.source_cluster_id {
        return Ok(());
    }
    Err(format!(
        "the source's address now belongs to cluster {}, but the link mirrors cluster {}; correct \
         the address with `ottla link alter`, or fail the link over",
        printable(found),
        link.source_cluster_id
    ))
}

/// Requests all topics, which cannot create one.
pub(super) async fn read_metadata(client: &Client) -> Result<Arc<ClusterView>, ClientError> {
    retrying!(client, retry_deadline(), client.refresh_all())?;
    Ok(client.view())
}

pub(super) fn retry_deadline() -> Instant {
    Instant::now() + RETRY_TIMEOUT
}

/// Describes an error of the local client, with the next step.
pub(super) fn explain_local(error: &ClientError) -> String {
    format!("a request to this cluster failed: {error}; if this persists, run `ottla doctor`")
}

impl Round<'_> {
    pub(super) fn links(&self) -> Links {
        self.environment.node.links().borrow().clone()
    }

    /// The link's topics that are mirroring now.
    pub(super) fn mirroring(&self) -> Vec<Arc<MirrorTopic>> {
        let links = self.links();
        let mirrors = links.mirrors_of(self.task.link.id);
        mirrors.filter(|mirror| mirror.state == MirrorState::Mirroring).cloned().collect()
    }

    pub(super) fn is_final(&self) -> bool {
        !self.task.promoting.is_empty()
    }

    pub(super) fn promotes(&self, topic: TopicId) -> bool {
        self.task.promoting.contains(&topic)
    }

    fn promotes_all(&self) -> bool {
        self.is_final() && self.mirroring().iter().all(|mirror| self.promotes(mirror.id))
    }

    pub(super) async fn change(&self, change: Change) -> Result<(), ChangeError> {
        self.environment.node.change(change, Instant::now() + CHANGE_TIMEOUT).await
    }
}
