//! Reports what a new link would copy. It changes nothing in either cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_client::{Client, ClusterView, OffsetSpec, Partition, bulk};
use ottla_core::{
    link::{
        LinkSpec, NewMirror,
        admin::{AdminError, ErrorKind, Plan, PlannedTopic, Problem},
    },
    security::{Operation, ResourceType},
};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    acl_rules::{self, Resources},
    acls,
    groups::{self, SourceGroups},
    problems::{self, of_topic, problem, some_of},
    reflections::Reflections,
    round::read_metadata,
    selection::{SCHEMAS_TOPIC, Selected, select_topics},
    skipped, stores, topics,
};
use crate::{environment::Environment, local, source};

/// Sizes are optional, so a slow disk at the source must not fail the plan.
const SIZES_TIMEOUT: Duration = Duration::from_secs(5);

/// What a link would copy, and the mirror for each of the plan's topics, in the same order. Local
/// topics of the same names are not checked.
pub(crate) async fn survey(
    environment: &Environment,
    source: &Client,
    spec: &LinkSpec,
    deadline: Instant,
) -> Result<(Plan, Vec<NewMirror>), AdminError> {
    let survey = Survey { environment, source, spec, plan: Plan::default() };
    let result = timeout_at(deadline, survey.run()).await.unwrap_or_else(|_| {
        Err("timed out reading the source's topics, groups and ACLs; check the source's load, or \
             narrow the link's filters"
            .to_owned())
    });
    result.map_err(|message| AdminError::new(ErrorKind::Source, message))
}

struct Survey<'a> {
    environment: &'a Environment,
    source: &'a Client,
    spec: &'a LinkSpec,
    plan: Plan,
}

impl Survey<'_> {
    async fn run(mut self) -> Result<(Plan, Vec<NewMirror>), String> {
        let view = read_metadata(self.source).await.map_err(|error| source::explain(&error))?;
        self.plan.source_cluster_id = view.cluster_id.as_deref().unwrap_or_default().to_owned();
        let topics = self.select(&view).await?;
        let mirrors = self.plan_topics(&topics).await?;
        self.measure(&view, &mirrors).await;
        self.check_replication(&topics);
        let groups = self.plan_groups(&mirrors).await;
        if self.spec.sync_acls {
            self.plan_acls(&mirrors, &groups).await;
        }
        let mut plan = self.plan;
        plan.blockers = problems::bounded(plan.blockers);
        plan.warnings = problems::bounded(plan.warnings);
        Ok((plan, mirrors))
    }

    fn warn(&mut self, subject: &str, message: impl Into<String>) {
        self.plan.warnings.push(problem(subject, message));
    }

    async fn select(&mut self, view: &ClusterView) -> Result<Vec<Selected>, String> {
        let mut topics = select_topics(self.spec, view);
        self.plan.warnings.extend(missing_topics(self.spec, view, &topics));
        let cluster_id = self.environment.host.cluster_id().to_string();
        Reflections::default().remove_from(&mut topics, self.source, &cluster_id).await?;
        self.plan.warnings.extend(skipped::warnings(self.spec, view, &topics, &BTreeSet::new()));
        topics.retain(|topic| {
            let fault = topic.name_fault(self.spec, &BTreeSet::new());
            let is_valid = fault.is_none();
            self.plan.blockers.extend(fault.map(|fault| of_topic(&topic.source.name, fault)));
            is_valid
        });
        Ok(topics)
    }

    async fn plan_topics(&mut self, topics: &[Selected]) -> Result<Vec<NewMirror>, String> {
        let operations = bulk::topic_operations(self.source).await;
        let operations = operations.map_err(|error| source::explain(&error))?;
        let names: Vec<&str> = topics.iter().map(|topic| &*topic.source.name).collect();
        let node = &*self.environment.node;
        let mut translations = topics::read_configs(self.source, node, &names).await?;
        let (mut mirrors, mut not_followed) = (Vec::new(), BTreeSet::new());
        for topic in topics {
            let granted = operations.get(&*topic.source.name).copied();
            if let Some(blocker) = granted.and_then(|granted| missing_rights(topic, granted)) {
                self.plan.blockers.push(blocker);
                continue;
            }
            let translation = match translations.remove(&*topic.source.name) {
                Some(Ok(translation)) => translation,
                Some(Err(message)) => {
                    self.plan.blockers.push(topics::unknown_configs(topic, &message));
                    continue;
                }
                None => continue,
            };
            not_followed.extend(translation.not_followed);
            let mirror = topics::new_mirror(topic, translation.configs);
            self.plan.topics.push(PlannedTopic {
                name: mirror.name.clone(),
                source_name: mirror.source_name.clone(),
                partitions: mirror.partitions,
                unsupported_configs: translation.unsupported,
                ..PlannedTopic::default()
            });
            mirrors.push(mirror);
        }
        if !not_followed.is_empty() {
            let message = format!(
                "source topics set {}, which each cluster sets for itself; check this cluster's \
                 defaults",
                Vec::from_iter(not_followed).join(", ")
            );
            self.warn("configs", message);
        }
        Ok(mirrors)
    }

    async fn measure(&mut self, view: &ClusterView, mirrors: &[NewMirror]) {
        let partitions_of = |mirror: &NewMirror| {
            let name: Arc<str> = (*mirror.source_name).into();
            (0..mirror.partitions).map(move |index| Partition::new(Arc::clone(&name), index))
        };
        let all: Vec<_> = mirrors.iter().flat_map(partitions_of).collect();
        let starts = bulk::list_offsets(self.source, view, &all, OffsetSpec::Earliest).await;
        let ends = bulk::list_offsets(self.source, view, &all, OffsetSpec::Latest).await;
        let sizes = timeout(SIZES_TIMEOUT, bulk::sizes(self.source, view, &all)).await;
        let sizes = sizes.unwrap_or_default();
        let mut unavailable = Vec::new();
        for (topic, mirror) in self.plan.topics.iter_mut().zip(mirrors) {
            topic.size_bytes = partitions_of(mirror)
                .try_fold(0_u64, |sum, it| Some(sum.saturating_add(*sizes.get(&it)?)));
            for partition in partitions_of(mirror) {
                let Some((start, end)) = starts.get(&partition).zip(ends.get(&partition)) else {
                    unavailable.push(partition.to_string());
                    continue;
                };
                let count = u64::try_from(end.saturating_sub(*start)).unwrap_or(0);
                topic.offsets = topic.offsets.saturating_add(count);
            }
        }
        if !unavailable.is_empty() {
            let message = format!(
                "cannot read the offsets of {}; check that they have leaders, and that this cluster \
                 can reach the advertised address of every source broker",
                some_of(&unavailable)
            );
            self.warn("topics", message);
        }
    }

    fn check_replication(&mut self, topics: &[Selected]) {
        let node = &self.environment.node;
        let local = node.default_replication_factor().unwrap_or_else(|| node.live_brokers().len());
        // A reassignment adds replicas to some partitions, so the smallest count is the factor.
        let has_more =
            |it: &&Selected| it.source.partitions.iter().all(|it| it.replicas.len() > local);
        let names: Vec<_> = topics.iter().filter(has_more).map(|it| &it.local_name).collect();
        if !names.is_empty() {
            let message = format!(
                "mirrors get a replication factor of {local}, which is lower than at the source for \
                 {}; raise default.replication.factor, or reassign them later",
                some_of(&names)
            );
            self.warn("replication", message);
        }
    }

    /// Plans the groups that have offsets in the mirrored topics.
    async fn plan_groups(&mut self, mirrors: &[NewMirror]) -> SourceGroups {
        let groups = groups::list(self.source, self.spec).await.unwrap_or_else(|message| {
            self.warn("groups", message);
            SourceGroups::default()
        });
        if groups.is_partial {
            let message = "a group coordinator of the source is offline, so groups may be missing";
            self.warn("groups", message);
        }
        let literals = self.spec.groups.include.iter().filter(|it| !it.contains('*'));
        let missing: Vec<_> = literals.filter(|group| !groups.all.contains(group)).collect();
        if !missing.is_empty() {
            let message = format!(
                "not found at the source: {}; check the names, and that the link's user has \
                 Describe on the groups",
                some_of(&missing)
            );
            self.warn("groups", message);
        }
        let topics: BTreeSet<&str> = mirrors.iter().map(|mirror| &*mirror.source_name).collect();
        let wanted = groups.consumers.iter().map(|(id, it)| (id.clone(), Some(it.coordinator)));
        let fetched = stores::read(self.source, wanted.collect(), &groups.shares, false).await;
        for (group, offsets) in fetched {
            match offsets {
                Ok(offsets)
                    if offsets
                        .committed
                        .keys()
                        .chain(offsets.failed.keys())
                        .any(|it| topics.contains(&*it.topic)) =>
                {
                    self.plan.groups.push(group);
                }
                Ok(_) => {}
                Err(error) => {
                    let message = format!("cannot read its offsets: {}", source::explain(&error));
                    self.plan.warnings.push(problems::of_group(&group, message));
                }
            }
        }
        if let Ok(local) = local::client(self.environment) {
            let planned: Vec<_> = self.plan.groups.iter().map(String::as_str).collect();
            self.plan.warnings.extend(groups.warnings(&local, &planned).await);
        }
        groups
    }

    async fn plan_acls(&mut self, mirrors: &[NewMirror], groups: &SourceGroups) {
        let source = match acls::read(self.source).await {
            Ok(source) => source,
            Err(message) => return self.warn(acls::SUBJECT, message),
        };
        let mirrors: BTreeMap<Arc<str>, Arc<str>> =
            mirrors.iter().map(|it| ((*it.source_name).into(), (*it.name).into())).collect();
        let mut unrelated: BTreeSet<_> = self.environment.node.topic_names().into_iter().collect();
        mirrors.values().for_each(|name| drop(unrelated.take(name)));
        let groups = groups.all.iter().map(|group| (**group).into()).collect();
        let resources = Resources { mirrors, unrelated, groups, ..Resources::default() };
        let copied = acl_rules::translate(self.spec, &source, &resources, &BTreeSet::new());
        let copied = copied.inspect_err(|error| self.warn(acls::SUBJECT, error.to_string()));
        let copied = copied.unwrap_or_default();
        self.plan.acl_count = u32::try_from(copied.len()).unwrap_or(u32::MAX);
        if self.plan.acl_count > 0 && self.environment.node.has_authorizer() == Some(false) {
            let message = "this cluster has no authorizer, so every client can read the mirrors \
                           despite the copied ACLs; set authorizer.class.name";
            self.warn(acls::SUBJECT, message);
        }
        let shared = copied.iter().filter(|acl| matches!(acl.principal.kind(), "Group" | "Role"));
        if let count @ 1.. = shared.count() {
            let message = format!(
                "the source's ACLs for groups and roles ({count}) are copied, and apply here if \
                 roles are enabled, even if they match nobody at the source, so review each ALLOW; \
                 the members of roles are not copied, so add those with 'ottla role add' first, or \
                 a role's DENY applies to nobody"
            );
            self.warn(acls::SUBJECT, message);
        }
        let others = [
            (ResourceType::TransactionalId, "transactional IDs"),
            (ResourceType::Cluster, "the cluster"),
            (ResourceType::Subject, "schema subjects"),
        ];
        for (kind, label) in others {
            // Kafka rejects the type of subjects.
            let count = acls::read_type(self.source, kind).await.map_or(0, |acls| acls.len());
            if count > 0 {
                let message = format!(
                    "the source's ACLs on {label} ({count}) are not copied, nor are its users and \
                     quotas; create those that your applications need"
                );
                self.warn(acls::SUBJECT, message);
            }
        }
    }
}

/// Warns about the topics that the administrator expects but the link does not find.
fn missing_topics(spec: &LinkSpec, view: &ClusterView, selected: &[Selected]) -> Vec<Problem> {
    let mut warnings = Vec::new();
    if selected.iter().all(|topic| topic.local_name == SCHEMAS_TOPIC) {
        let message = "no source topic matches; check --topics, and that the link's user has \
                       Describe on the topics";
        warnings.push(problem("topics", message));
    }
    let names: BTreeSet<&str> = selected.iter().map(|topic| &*topic.source.name).collect();
    let literals = spec.topics.include.iter().filter(|it| !it.contains('*'));
    for name in literals.filter(|name| spec.topics.matches(name) && !names.contains(name.as_str()))
    {
        let message = if view.topic(name).is_some() {
            "it is an internal topic, which links do not mirror"
        } else {
            "not found at the source; check the name, and that the link's user has Describe on it"
        };
        warnings.push(of_topic(name, message));
    }
    if let Some(name) = spec.schemas_topic.as_deref().filter(|name| !names.contains(name)) {
        let message = "not found at the source, so no schemas are copied; if the source has a \
                       registry, check --schemas-topic and the rights of the link's user";
        warnings.push(of_topic(name, message));
    }
    warnings
}

/// `granted` has a bit for the code of each operation that the link's user may perform.
fn missing_rights(topic: &Selected, granted: i32) -> Option<Problem> {
    let needed = [(Operation::Read, "Read"), (Operation::DescribeConfigs, "DescribeConfigs")];
    let missing = needed.iter().filter(|(operation, _)| granted & (1 << operation.code()) == 0);
    let missing: Vec<_> = missing.map(|(_, name)| *name).collect();
    let alternative =
        if topic.local_name == SCHEMAS_TOPIC { "use --no-schemas" } else { "exclude the topic" };
    let message = format!(
        "the link's user lacks {} on it at the source; add the ACL, or {alternative}",
        missing.join(" and ")
    );
    (!missing.is_empty()).then(|| of_topic(&topic.source.name, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::tests::fixtures::{filter, view};

    #[test]
    fn each_expected_topic_that_is_missing_has_a_warning() {
        let view = view(&["orders", "__consumer_offsets"], 1);
        let subjects = |include: &[&str]| {
            let spec = LinkSpec { topics: filter(include, &[]), ..LinkSpec::default() };
            let warnings = missing_topics(&spec, &view, &select_topics(&spec, &view));
            warnings.into_iter().map(|warning| warning.subject).collect::<Vec<_>>()
        };
        assert_eq!(subjects(&["orders", "x*"]), ["topic _schemas"]);
        assert_eq!(
            subjects(&["order", "__consumer_offsets"]),
            ["topics", "topic order", "topic __consumer_offsets", "topic _schemas"]
        );
    }

    #[test]
    fn a_blocker_names_the_missing_rights() {
        let topic = &select_topics(&LinkSpec::default(), &view(&["orders"], 1))[0];
        let (read, describe, describe_configs) = (1 << 3, 1 << 8, 1 << 10);
        assert_eq!(missing_rights(topic, read | describe_configs), None);
        assert!(missing_rights(topic, read).unwrap().message.contains("lacks DescribeConfigs on"));
        let both = missing_rights(topic, describe).unwrap();
        assert!(both.message.contains("Read and DescribeConfigs"));
    }
}
