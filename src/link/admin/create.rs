//! `Create`, with or without a failback.
//!
//! A link's rounds start as soon as it exists, and would copy from scratch a topic that a failback
//! is about to adopt under another name. A failback therefore creates a link that selects nothing,
//! adopts the topics, and only then stores the real filters.

use std::{sync::Arc, time::Duration};

use ottla_client::{Client, OffsetSpec, Partition};
use ottla_core::{
    base::Offset,
    link::{
        Change, Filter, Link, LinkId, LinkSpec, NewMirror, Secrets,
        admin::{AdminError, Command, ErrorKind, Plan, Problem, Reply, TopicOrigin},
    },
};
use tokio::time::{Instant, timeout_at};

use super::{
    Admin,
    peers::Query,
    placement::{Local, Placement, divergent_tail},
    printable, problem, share_of, some_of, source_failed, topic_problem, unusable, with_problems,
};
use crate::{local, sync};

/// A common end beyond every log, which truncates nothing.
const KEEP_EVERYTHING: Offset = Offset(i64::MAX);
const MIRRORS_PER_CHANGE_MAX: usize = 100;
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Creation {
    pub(super) spec: LinkSpec,
    pub(super) secrets: Secrets,
    pub(super) dry_run: bool,
    pub(super) failback: bool,
    pub(super) truncate: bool,
}

impl Creation {
    /// The settings that the link is first stored with.
    fn initial_spec(&self) -> LinkSpec {
        let spec = self.spec.clone();
        if !self.failback {
            return spec;
        }
        let (topics, groups) = (Filter::default(), Filter::default());
        LinkSpec { topics, groups, sync_acls: false, schemas_topic: None, ..spec }
    }
}

/// Compaction may have removed a key's value in favour of a record in the divergent tail, so a
/// partition with such a tail is copied again. One that gets a tail later stops when it is compared.
fn truncate_whole_partitions(common_ends: &mut [Offset], local_ends: &[i64]) {
    for (common_end, local_end) in common_ends.iter_mut().zip(local_ends) {
        *common_end = if *local_end > common_end.0 { Offset::ZERO } else { KEEP_EVERYTHING };
    }
}

impl Admin {
    pub(super) async fn create(
        &self,
        mut creation: Creation,
        deadline: Instant,
    ) -> Result<Plan, AdminError> {
        let node = &self.environment.node;
        let supplied = creation.spec.properties.iter().chain(&creation.secrets.0).collect();
        let properties = self.accept_properties(&supplied)?;
        (creation.spec.properties, creation.secrets) = (properties.public, properties.secrets);
        let Creation { spec, secrets, .. } = &creation;
        spec.validate().map_err(|error| AdminError::new(ErrorKind::Invalid, error.to_string()))?;
        let sealed = node.seal(secrets).map_err(|error| unusable(error.into()))?;
        let existing = self.earlier_run(&creation)?;

        let source = self.probe(spec, secrets, deadline).await?;
        if existing.as_ref().is_some_and(|link| link.source_cluster_id != source.cluster_id) {
            return Err(name_taken(&spec.name));
        }
        let (mut plan, mut mirrors) =
            sync::survey(&self.environment, &source.client, spec, deadline).await?;
        plan.warnings.extend(source.warnings);
        plan.warnings.extend(properties.warning.map(|text| problem("properties", text)));
        let origins = match creation.failback {
            true => Some(origins(&source.client, deadline).await?),
            false => None,
        };
        let local = Local {
            cluster_id: &self.environment.host.cluster_id().to_string(),
            links: &self.links(),
            link: existing.as_ref().map(|link| link.id),
            topic: |name: &str| node.topic(name),
        };
        let mut placements = local.place(&mut mirrors, origins.as_deref());
        let losses = self.complete_plan(&mut plan, &mirrors, &mut placements, deadline).await?;
        let is_reused =
            |one: &Placement| matches!(one, Placement::Adopt { .. } | Placement::Mirrored);
        if creation.failback && !placements.iter().any(is_reused) {
            let message = "the source has no promoted copy of a local topic, so nothing is reused";
            plan.warnings.push(problem("failback", message));
        }
        if existing.as_ref().is_some_and(|link| link.spec == *spec) {
            plan.warnings.push(problem("link", "already exists with the same settings"));
        }

        let unconfirmed = if creation.truncate { Vec::new() } else { losses };
        if creation.dry_run {
            let needs_flag =
                |loss: Problem| problem(loss.subject, loss.message + "; --truncate discards them");
            plan.blockers.extend(unconfirmed.into_iter().map(needs_flag));
            return Ok(plan);
        }
        if !plan.blockers.is_empty() {
            let summary = format!("cannot create link {}", spec.name);
            return Err(with_problems(ErrorKind::Conflict, &summary, &plan.blockers));
        }
        if !unconfirmed.is_empty() {
            let summary = "the failback would permanently discard local records; save any that you \
                           need with `ottla consume --offset`, and confirm with --truncate";
            return Err(with_problems(ErrorKind::NeedsConfirmation, summary, &unconfirmed));
        }

        if existing.is_none() {
            let change = Change::CreateLink {
                spec: creation.initial_spec(),
                source_cluster_id: source.cluster_id,
                secret_keys: secrets.0.keys().cloned().collect(),
                secrets: sealed,
                now_ms: self.now_ms(),
            };
            self.change(change, deadline).await?;
        }
        let topics = mirrors.into_iter().zip(placements).collect();
        self.populate(&creation, topics, deadline).await.map_err(|error| {
            let (name, cause) = (&spec.name, error.message);
            let message = format!(
                "link {name} exists but is incomplete: {cause}. Run the same command again to \
                 complete it"
            );
            AdminError::new(error.kind, message)
        })?;
        Ok(plan)
    }

    /// The link that an earlier run of the same command created, whose response may have been lost.
    fn earlier_run(&self, creation: &Creation) -> Result<Option<Arc<Link>>, AdminError> {
        let Some(link) = self.links().named(&creation.spec.name).cloned() else { return Ok(None) };
        let is_same = (link.spec == creation.spec || link.spec == creation.initial_spec())
            && !link.is_cut_over
            && self.environment.node.unseal(&link.secrets).is_ok_and(|it| it == creation.secrets);
        if is_same { Ok(Some(link)) } else { Err(name_taken(&link.spec.name)) }
    }

    /// Adds the placements to the plan, and decides where each adopted partition is truncated. Returns
    /// what each adopted topic would lose.
    async fn complete_plan(
        &self,
        plan: &mut Plan,
        mirrors: &[NewMirror],
        placements: &mut [Placement],
        deadline: Instant,
    ) -> Result<Vec<Problem>, AdminError> {
        let partitions_of = |mirror: &NewMirror, count: usize| {
            let name: Arc<str> = mirror.name.as_str().into();
            (0..).take(count).map(move |index| Partition::new(Arc::clone(&name), index))
        };
        let mut wanted = Vec::new();
        for (mirror, placement) in mirrors.iter().zip(&*placements) {
            if let Placement::Adopt { common_ends, .. } = placement {
                wanted.extend(partitions_of(mirror, common_ends.len()));
            }
        }
        let mut ends = self.local_ends(wanted, deadline).await?.into_iter();
        let mut losses = Vec::new();
        for (planned, (mirror, placement)) in
            plan.topics.iter_mut().zip(mirrors.iter().zip(placements))
        {
            planned.name.clone_from(&mirror.name);
            match placement {
                Placement::Conflict(problem) => plan.blockers.push(problem.clone()),
                Placement::Adopt { common_ends, .. } => {
                    let ends: Vec<_> = ends.by_ref().take(common_ends.len()).collect();
                    let (offsets, ranges) = divergent_tail(common_ends, &ends);
                    planned.truncated_offsets = Some(offsets);
                    let mut message =
                        format!("the source never copied {offsets} offset(s): {ranges}");
                    let local = self.environment.node.topic(&mirror.name);
                    if local.is_some_and(|topic| self.environment.is_compacted(&topic)) {
                        truncate_whole_partitions(common_ends, &ends);
                        message += " (compacted, so each such partition is copied again)";
                    }
                    losses.extend((offsets > 0).then(|| topic_problem(&mirror.name, message)));
                }
                Placement::Create | Placement::Mirrored => {}
            }
        }
        Ok(losses)
    }

    /// The high watermarks of local partitions, in the same order.
    async fn local_ends(
        &self,
        partitions: Vec<Partition>,
        deadline: Instant,
    ) -> Result<Vec<i64>, AdminError> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let failed = |cause: &dyn std::fmt::Display| {
            let message = format!(
                "cannot read the end offsets of the local topics: {cause}; check that their \
                 partitions have leaders with `ottla topic describe --unavailable-partitions`"
            );
            AdminError::new(ErrorKind::Unavailable, message)
        };
        let client = local::client(&self.environment).map_err(|error| failed(&error))?;
        let specs: Vec<_> = partitions.into_iter().map(|one| (one, OffsetSpec::Latest)).collect();
        let read = async {
            // Otherwise the client requests the metadata once for each topic.
            client.refresh_all().await?;
            client.list_offsets(&specs).await
        };
        let ends = timeout_at(share_of(deadline, STEP_TIMEOUT), read).await;
        let ends = ends.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
        let end = |(one, _): &(Partition, _)| {
            ends.get(one).copied().flatten().ok_or_else(|| failed(&format!("{one} reports none")))
        };
        specs.iter().map(end).collect()
    }

    /// Adopts and creates the topics of a stored link.
    async fn populate(
        &self,
        creation: &Creation,
        topics: Vec<(NewMirror, Placement)>,
        deadline: Instant,
    ) -> Result<(), AdminError> {
        let link = self.named(&creation.spec.name)?.id;
        let mut new = Vec::new();
        for (mirror, placement) in topics {
            match placement {
                Placement::Create => new.push(mirror),
                Placement::Adopt { topic, mut common_ends } => {
                    // A producer may have written since the check. Its records are then kept, and
                    // the partition stops when it compares its tail with the source.
                    if !creation.truncate {
                        common_ends.fill(KEEP_EVERYTHING);
                    }
                    self.change(Change::Adopt { link, topic, mirror, common_ends }, deadline)
                        .await?;
                }
                Placement::Mirrored | Placement::Conflict(_) => {}
            }
        }
        let stored = self.select(link, &[])?.link;
        if stored.spec != creation.spec {
            let change = Change::AlterLink {
                link,
                version: stored.version,
                spec: creation.spec.clone(),
                secret_keys: stored.secret_keys.clone(),
                secrets: stored.secrets.clone(),
            };
            self.change(change, deadline).await?;
        }
        let exposed = sync::take_exposed(&self.links(), link, &mut new);
        for mirrors in new.chunks(MIRRORS_PER_CHANGE_MAX) {
            self.create_mirrors(link, mirrors.to_vec(), deadline).await?;
        }
        self.create_in_round(link, exposed, deadline).await
    }

    /// Has the controller create the mirrors that a copied ALLOW ACL reaches, because its round adds
    /// their DENY ACLs first.
    async fn create_in_round(
        &self,
        link: LinkId,
        mut mirrors: Vec<NewMirror>,
        deadline: Instant,
    ) -> Result<(), AdminError> {
        if mirrors.is_empty() {
            return Ok(());
        }
        let controller = self.gather(Query::Totals, deadline).await.controller;
        let failure = self.final_round(controller, link, &[], deadline).await.err();
        self.environment.node.catch_up(deadline).await.map_err(super::rejected)?;
        self.retain_missing(link, &mut mirrors);
        if mirrors.is_empty() {
            return Ok(());
        }
        let names: Vec<_> = mirrors.iter().map(|mirror| &mirror.name).collect();
        let message = format!(
            "cannot create {}, because a copied ACL would allow access before the source's DENY ACLs \
             are copied; `ottla link describe` shows whether the link is paused or has a problem",
            some_of(&names)
        );
        Err(AdminError::new(failure.map_or(ErrorKind::Conflict, |error| error.kind), message))
    }

    /// Removes the mirrors that the link has created.
    fn retain_missing(&self, link: LinkId, mirrors: &mut Vec<NewMirror>) {
        let (node, links) = (&self.environment.node, self.links());
        let is_own = |id| links.mirrors.get(&id).is_some_and(|topic| topic.link == link);
        mirrors.retain(|mirror| !node.topic(&mirror.name).is_some_and(|local| is_own(local.id)));
    }

    /// The link's first round creates the same topics, so only the outcome counts.
    async fn create_mirrors(
        &self,
        link: LinkId,
        mut mirrors: Vec<NewMirror>,
        deadline: Instant,
    ) -> Result<(), AdminError> {
        let node = &self.environment.node;
        let mut failure = None;
        // The second attempt has only the topics that failed, so its error is about one of them.
        for _ in 0..2 {
            let change = Change::CreateMirrors { link, mirrors: mirrors.clone() };
            failure = self.change(change, deadline).await.err();
            if failure.is_some() {
                node.catch_up(deadline).await.map_err(super::rejected)?;
            }
            self.retain_missing(link, &mut mirrors);
            if mirrors.is_empty() {
                return Ok(());
            }
        }
        let names: Vec<_> = mirrors.iter().map(|mirror| &mirror.name).collect();
        let error =
            failure.unwrap_or_else(|| AdminError::new(ErrorKind::Conflict, "the name is taken"));
        Err(AdminError::new(error.kind, format!("cannot create {}: {error}", some_of(&names))))
    }
}

fn name_taken(name: &str) -> AdminError {
    let message = format!(
        "link {name} already exists; choose another name, or change it with `ottla link alter`"
    );
    AdminError::new(ErrorKind::Conflict, message)
}

/// The source's promoted topics.
async fn origins(source: &Client, deadline: Instant) -> Result<Vec<TopicOrigin>, AdminError> {
    let timeout = share_of(deadline, STEP_TIMEOUT).saturating_duration_since(Instant::now());
    let message = match source
        .link_command(Command::Origins, timeout)
        .await
        .map_err(source_failed)?
    {
        Ok(Reply::Origins(origins)) => return Ok(origins),
        Err(AdminError { kind: ErrorKind::Denied, .. }) => {
            "a failback needs Describe on the source cluster; grant it to the link's principal"
                .to_owned()
        }
        Ok(_) | Err(AdminError { kind: ErrorKind::Unsupported, .. }) => {
            "the source has no cluster links, so it never mirrored this cluster; omit --failback"
                .to_owned()
        }
        Err(error) => {
            format!("the source cannot list its promoted topics: {}", printable(&error.message))
        }
    };
    Err(AdminError::new(ErrorKind::Source, message))
}
