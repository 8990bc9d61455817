//! Compares a file with the cluster's state, and orders the requests that remove the differences.
//!
//! Configs of the cluster come first, because new topics inherit them. Quotas and ACLs come after
//! the topics, so that the caller keeps the rights and limits under which the plan was validated.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use ottla_client::{ConfigChange, NewTopic};
use ottla_core::{
    config::{Definition, Scope, Value, definition},
    security::{
        acl::{Acl, ResourceType},
        quota::Entity,
    },
};
use serde::Serialize;

use super::{
    Options, Prunable,
    error::Problem,
    file::{At, Configs, Declared, Topic},
    model::{Holder, Section},
    owners::affects_connections,
    state::{Layout, State, Values},
};
use crate::{
    placement::replication_factor::{MIN_ISR, Wanted},
    security::acl::{DELETE_BATCH, ROLES_DISABLED, check_applies, strictness},
};

pub(super) const PARTITIONS: &str = "partitions";
pub(super) const FACTOR: &str = "replication_factor";
const HIDDEN: &str = "(hidden)";

#[derive(Default)]
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    /// What `--prune` leaves in place.
    pub(super) kept: Vec<Kept>,
    /// What only `--prune` would delete.
    pub(super) unlisted: BTreeMap<Prunable, usize>,
    pub(super) warnings: Vec<String>,
    pub(super) problems: Vec<Problem>,
}

/// One request, and the changes that it makes. There is at least one.
pub(super) struct Step {
    pub(super) request: Request,
    pub(super) changes: Vec<Change>,
}

pub(super) enum Request {
    AlterConfigs(Holder, Vec<ConfigChange>),
    CreateTopic(NewTopic),
    AddPartitions(String, i32),
    ChangeFactors(BTreeMap<String, Wanted>),
    AlterQuotas(Entity, Vec<(&'static str, Option<f64>)>),
    DeleteTopic(String),
    CreateAcls(Vec<Acl>),
    DeleteAcls(Vec<Acl>),
}

/// A row of the plan. It never contains a secret.
#[derive(Debug, Serialize)]
pub(super) struct Change {
    /// `create`, `set`, `unset` or `delete`.
    pub(super) action: &'static str,
    #[serde(rename = "type")]
    pub(super) kind: &'static str,
    pub(super) name: String,
    pub(super) key: Option<String>,
    pub(super) from: Option<String>,
    pub(super) to: Option<String>,
    pub(super) line: Option<usize>,
    /// `planned`, `applied`, `started`, `failed` or `skipped`.
    pub(super) result: &'static str,
}

#[derive(Debug, Serialize)]
pub(super) struct Kept {
    pub(super) object: String,
    pub(super) reason: &'static str,
}

impl Change {
    fn new(action: &'static str, kind: &'static str, name: &str, line: Option<usize>) -> Self {
        let name = name.to_owned();
        Self { action, kind, name, key: None, from: None, to: None, line, result: "planned" }
    }

    fn set(
        kind: &'static str,
        name: &str,
        key: &str,
        from: Option<String>,
        to: &At<impl ToString>,
    ) -> Self {
        let change = Self::new("set", kind, name, Some(to.line));
        Self { key: Some(key.to_owned()), from, to: Some(to.value.to_string()), ..change }
    }

    fn unset(kind: &'static str, name: &str, key: &str, from: Option<String>) -> Self {
        Self { key: Some(key.to_owned()), from, ..Self::new("unset", kind, name, None) }
    }
}

impl Plan {
    pub(super) fn new(file: &Declared, state: &State, options: &Options) -> Self {
        let mut planner = Planner { file, state, options, plan: Self::default() };
        planner.check_options();
        if planner.plan.problems.is_empty() {
            planner.configs_of(&[Section::Cluster]);
            planner.topics();
            // A group can name a new dead-letter topic, and a broker's change can close a listener.
            planner.configs_of(&[Section::Groups, Section::ClientMetrics, Section::Brokers]);
            planner.unlisted_topics();
            planner.quotas();
            planner.acls();
        }
        planner.plan
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = &Change> {
        self.steps.iter().flat_map(|step| &step.changes)
    }
}

struct Planner<'a> {
    file: &'a Declared,
    state: &'a State,
    options: &'a Options,
    plan: Plan,
}

impl Planner<'_> {
    fn check_options(&mut self) {
        let (file, options, prefix) = (self.file, self.options, self.options.prefix());
        let topics = file.topics.iter().filter(|(name, _)| !prefix.has_name(name));
        let configs = file.configs.iter().filter(|(holder, _)| !prefix.has_holder(holder));
        let acls = file.acls.iter().filter(|(acl, _)| !prefix.has_acl(acl));
        let quotas = file.quotas.values().filter(|_| !prefix.has_section(Section::Quotas));
        let mut outside: BTreeSet<usize> = topics.map(|(_, topic)| topic.line).collect();
        outside.extend(configs.map(|(_, configs)| configs.line));
        outside.extend(acls.map(|(_, line)| *line).chain(quotas.map(|limits| limits.line)));
        for line in outside {
            self.reject(Some(line), "this entry is outside --prefix; move it to another file");
        }
        for (kind, section, empty) in [
            (Prunable::Topics, Section::Topics, "{}"),
            (Prunable::Acls, Section::Acls, "[]"),
            (Prunable::Quotas, Section::Quotas, "[]"),
        ] {
            let key = section.key();
            let problem = if !options.prune.contains(&kind) {
                continue;
            } else if !prefix.has_section(section) {
                "cannot be combined with --prefix".to_owned()
            } else if !file.sections.contains(&section) {
                format!("needs that section in the file; to delete all, write '{key}: {empty}'")
            } else if self.state.owners.is_incomplete && prefix.0.is_none() {
                "cannot list the links and tenants, whose resources it must keep; get DESCRIBE and \
                 DESCRIBE_CONFIGS on the cluster, or pass --prefix"
                    .to_owned()
            } else {
                continue;
            };
            let line = file.blank_sections.get(&section).copied();
            self.reject(line, format!("--prune {key} {problem}"));
        }
        for (section, line) in &file.blank_sections {
            let is_of_configs =
                !matches!(section, Section::Topics | Section::Acls | Section::Quotas);
            if is_of_configs && options.prune.contains(&Prunable::Configs) {
                let key = section.key();
                let message =
                    format!("{key} has no value; remove it, or write '{key}: {{}}' to unset all");
                self.reject(Some(*line), message);
            }
        }
        if self.state.owners.is_incomplete && !options.prune.is_empty() {
            let warning =
                "cannot list the links and tenants, so --prune does not spare their resources";
            self.plan.warnings.push(warning.to_owned());
        }
    }

    fn configs_of(&mut self, sections: &[Section]) {
        let (file, state) = (self.file, self.state);
        let holders: BTreeSet<&Holder> = file.configs.keys().chain(state.configs.keys()).collect();
        for section in sections {
            for holder in holders.iter().copied().filter(|one| one.section() == *section) {
                match file.configs.get(holder) {
                    Some(wanted) => self.configs(holder, &wanted.value, Some(wanted.line)),
                    None => self.configs(holder, &Configs::new(), None),
                }
            }
        }
    }

    /// `line` is `None` for a resource that the file omits.
    fn configs(&mut self, holder: &Holder, wanted: &Configs, line: Option<usize>) {
        let (state, none) = (self.state, Values::new());
        let current = match state.configs.get(holder) {
            Some(Ok(current)) => current,
            Some(Err(reason)) => {
                let message = format!("cannot read the configs of {holder}: {reason}");
                if !wanted.is_empty() {
                    self.reject(line, message);
                } else if self.options.prune.contains(&Prunable::Configs) {
                    self.plan.warnings.push(message);
                }
                return;
            }
            None if holder.section() == Section::Brokers => {
                self.reject(line, format!("{holder} is not registered; see 'ottla node list'"));
                return;
            }
            None => &none,
        };
        let (kind, name) = (holder.kind(), holder.resource().name());
        let (mut alterations, mut changes) = (Vec::new(), Vec::new());
        for (key, to) in wanted {
            let from = current.get(key);
            let is_secret = definition(holder.scope(), key).is_some_and(Definition::is_sensitive);
            let is_current = match from {
                Some(Some(from)) => is_same(holder.scope(), key, from, &to.value),
                Some(None) if is_secret && !self.options.update_secrets => {
                    self.warn(
                        to.line,
                        &format!("cannot compare the secret {key}; --update-secrets sets it again"),
                    );
                    true
                }
                _ => false,
            };
            if is_current {
                continue;
            }
            if !is_secret && to.value.contains("${") {
                self.warn(
                    to.line,
                    "the value is stored as written; only a secret can be a reference",
                );
            }
            if affects_connections(key) {
                self.warn(to.line, &format!("a wrong {key} can keep all clients from connecting"));
            }
            let from = from.map(|from| from.as_deref().unwrap_or(HIDDEN).to_owned());
            let shown =
                At { line: to.line, value: if is_secret { HIDDEN } else { to.value.as_str() } };
            changes.push(Change::set(kind, &name, key, from, &shown));
            let value = if is_secret { self.secret(to) } else { to.value.clone() };
            alterations.push(ConfigChange::Set(key.clone(), value));
        }
        for (key, from) in current.iter().filter(|(key, _)| !wanted.contains_key(*key)) {
            let reason = state.owners.keeps_config(holder, key, from.as_deref());
            if self.prunes(Prunable::Configs, format!("{key} of {holder}"), reason) {
                alterations.push(ConfigChange::Unset(key.clone()));
                changes.push(Change::unset(kind, &name, key, from.clone()));
            }
        }
        self.add(Request::AlterConfigs(holder.clone(), alterations), changes);
    }

    /// Resolves `${env:NAME}`. A drift check needs no variable for a secret that is already set.
    fn secret(&mut self, text: &At<String>) -> String {
        let Some(reference) = text.value.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'))
        else {
            return text.value.clone();
        };
        let problem = match reference.strip_prefix("env:").map(|name| (name, std::env::var(name))) {
            Some((_, Ok(value))) if !value.is_empty() => return value,
            Some((name, _)) => format!("the environment variable {name} is not set, or is empty"),
            None => "write a reference to a secret as ${env:NAME}".to_owned(),
        };
        self.reject(Some(text.line), problem);
        String::new()
    }

    fn topics(&mut self) {
        let (file, state) = (self.file, self.state);
        let (mut factors, mut changes) = (BTreeMap::new(), Vec::new());
        for (name, topic) in &file.topics {
            let Some(layout) = state.topics.get(name) else {
                self.new_topic(name, topic);
                continue;
            };
            self.configs(&Holder::Topic(name.clone()), &topic.configs, Some(topic.line));
            let Some(to) = &topic.factor else { continue };
            let factor = usize::from(to.value.unsigned_abs());
            if layout.factor != Some(factor) {
                factors.insert(name.clone(), Wanted { factor, min_isr: self.min_isr(name, topic) });
                let from = layout.factor.map_or_else(|| "mixed".to_owned(), |one| one.to_string());
                changes.push(Change::set("topic", name, FACTOR, Some(from), to));
            }
        }
        self.add(Request::ChangeFactors(factors), changes);
        // New partitions get the factor that the others are being reassigned to.
        for (name, topic) in &file.topics {
            if let (Some(layout), Some(to)) = (state.topics.get(name), topic.partitions) {
                self.partitions(name, layout, to);
            }
        }
    }

    /// The `min.insync.replicas` that the file gives a topic, directly or through the cluster.
    fn min_isr(&self, name: &str, topic: &Topic) -> Option<usize> {
        let current = self.state.configs.get(&Holder::Topic(name.to_owned()));
        let keeps_own = matches!(current, Some(Ok(values)) if values.contains_key(MIN_ISR))
            && !self.options.prune.contains(&Prunable::Configs);
        let cluster = self.file.configs.get(&Holder::Cluster).filter(|_| !keeps_own);
        topic
            .configs
            .get(MIN_ISR)
            .or_else(|| cluster?.value.get(MIN_ISR))?
            .value
            .trim()
            .parse()
            .ok()
    }

    fn new_topic(&mut self, name: &str, topic: &Topic) {
        if let Some(reason) = self.state.owners.manages_topic(name) {
            let message =
                format!("cannot create topic {name}, because {reason}; remove it from the file");
            self.reject(Some(topic.line), message);
            return;
        }
        let mut changes = vec![Change::new("create", "topic", name, Some(topic.line))];
        changes
            .extend(topic.partitions.map(|to| Change::set("topic", name, PARTITIONS, None, &to)));
        changes.extend(topic.factor.map(|to| Change::set("topic", name, FACTOR, None, &to)));
        changes.extend(
            topic.configs.iter().map(|(key, to)| Change::set("topic", name, key, None, to)),
        );
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: topic.partitions.map(|count| count.value),
            replication_factor: topic.factor.map(|factor| factor.value),
            configs: topic
                .configs
                .iter()
                .map(|(key, to)| (key.clone(), to.value.clone()))
                .collect(),
        };
        self.add(Request::CreateTopic(topic), changes);
    }

    fn partitions(&mut self, name: &str, layout: &Layout, to: At<i32>) {
        let (from, wanted) = (layout.partitions, to.value.unsigned_abs() as usize);
        if wanted == from {
            return;
        }
        let obstacle = (wanted < from).then_some("partitions cannot be removed");
        if let Some(reason) = obstacle.or(self.state.owners.manages_topic(name)) {
            let message =
                format!("topic {name} must keep its {from} partition(s), because {reason}");
            self.reject(Some(to.line), message);
            return;
        }
        self.warn(
            to.line,
            &format!("adding partitions to {name} changes the partition of most keys"),
        );
        let change = Change::set("topic", name, PARTITIONS, Some(from.to_string()), &to);
        self.add(Request::AddPartitions(name.to_owned(), to.value), vec![change]);
    }

    fn unlisted_topics(&mut self) {
        let (file, state) = (self.file, self.state);
        for name in state.topics.keys().filter(|name| !file.topics.contains_key(*name)) {
            let reason = state.owners.keeps_topic(name, self.options.prefix());
            if self.prunes(Prunable::Topics, format!("topic {name}"), reason) {
                self.add(
                    Request::DeleteTopic(name.clone()),
                    vec![Change::new("delete", "topic", name, None)],
                );
            }
        }
    }

    fn quotas(&mut self) {
        let (file, state) = (self.file, self.state);
        if !file.sections.contains(&Section::Quotas) || self.options.prefix.is_some() {
            return;
        }
        let entities: BTreeSet<&Entity> = file.quotas.keys().chain(state.quotas.keys()).collect();
        for entity in entities {
            let (wanted, current) = (file.quotas.get(entity), state.quotas.get(entity));
            if let (Some(wanted), None, Err(error)) = (wanted, current, entity.check_names()) {
                self.reject(Some(wanted.line), error);
            }
            let (name, mut values, mut changes) = (entity.to_string(), Vec::new(), Vec::new());
            for (key, to) in wanted.into_iter().flat_map(|limits| &limits.value) {
                let from = current.and_then(|limits| limits.get(key));
                if from != Some(&to.value) {
                    values.push((*key, Some(to.value)));
                    changes.push(Change::set("quota", &name, key, from.map(f64::to_string), to));
                }
            }
            for (key, from) in current.into_iter().flatten() {
                let reason = state.owners.keeps_quotas(entity);
                if wanted.is_none_or(|limits| !limits.value.contains_key(key))
                    && self.prunes(Prunable::Quotas, format!("{key} of {name}"), reason)
                {
                    values.push((*key, None));
                    changes.push(Change::unset("quota", &name, key, Some(from.to_string())));
                }
            }
            self.add(Request::AlterQuotas(entity.clone(), values), changes);
        }
    }

    /// Creates before it deletes, so a replaced ACL interrupts no client. Denials are created first
    /// and deleted last. The ACLs of the cluster authorize these requests, so they change at the end,
    /// and no membership is deleted before that.
    fn acls(&mut self) {
        let (file, state) = (self.file, self.state);
        let Some(current) = &state.acls else {
            if let Some(line) = file.acls.values().min() {
                self.reject(
                    Some(*line),
                    "ACLs need an authorizer; set authorizer.class.name on every node",
                );
            }
            return;
        };
        let (mut created, mut deleted) = (Vec::new(), Vec::new());
        for (acl, line) in file.acls.iter().filter(|(acl, _)| !current.contains(*acl)) {
            self.check_new_acl(acl, *line);
            created.push(acl);
        }
        let shared = created.iter().filter(|acl| state.has_roles && acl.is_shared());
        if let count @ 1.. = shared.count() {
            self.plan.warnings.push(format!(
                "{count} new ACL(s) of groups and roles apply immediately; review them if the file \
                 is from a cluster in which they match nobody, as in releases up to 0.4.0"
            ));
        }
        for acl in current.iter().filter(|acl| !file.acls.contains_key(*acl)) {
            if self.prunes(Prunable::Acls, format!("acl {acl}"), state.owners.keeps_acl(acl)) {
                deleted.push(acl);
            }
        }
        created.sort_by_key(|acl| strictness(acl));
        deleted.sort_by_key(|acl| Reverse(strictness(acl)));
        for of_cluster in [false, true] {
            self.acl_steps("create", Request::CreateAcls, &created, of_cluster);
            self.acl_steps("delete", Request::DeleteAcls, &deleted, of_cluster);
        }
    }

    fn acl_steps(
        &mut self,
        action: &'static str,
        request: fn(Vec<Acl>) -> Request,
        acls: &[&Acl],
        of_cluster: bool,
    ) {
        let file = self.file;
        let is_last = |acl: &Acl| match acl.resource_type {
            ResourceType::Role => action == "delete",
            kind => kind == ResourceType::Cluster,
        };
        let selected = acls.iter().copied().filter(|acl| is_last(acl) == of_cluster);
        let selected: Vec<Acl> = selected.cloned().collect();
        for batch in selected.chunks(DELETE_BATCH) {
            let change = |acl: &Acl| {
                Change::new(action, "acl", &acl.to_string(), file.acls.get(acl).copied())
            };
            self.add(request(batch.to_vec()), batch.iter().map(change).collect());
        }
    }

    /// The cluster accepts ACLs that can never match. Existing ones pass, because `export` writes them.
    fn check_new_acl(&mut self, acl: &Acl, line: usize) {
        if let Err(error) = check_applies(acl.operation, acl.resource_type) {
            self.reject(Some(line), error);
        }
        if acl.hosts.is_name() {
            self.reject(
                Some(line),
                "the host would match no client; give an IP address or a CIDR block",
            );
        }
        if (acl.is_shared() || acl.resource_type == ResourceType::Role) && !self.state.has_roles {
            self.warn(line, ROLES_DISABLED);
        }
        if let Err(error) = acl.check_names() {
            self.reject(Some(line), error);
        }
    }

    /// Whether to delete an object that the file omits. `reason` protects it.
    fn prunes(&mut self, kind: Prunable, object: String, reason: Option<&'static str>) -> bool {
        match (self.options.prune.contains(&kind), reason) {
            (true, None) => return true,
            (true, Some(reason)) => self.plan.kept.push(Kept { object, reason }),
            (false, None) => *self.plan.unlisted.entry(kind).or_default() += 1,
            (false, Some(_)) => {}
        }
        false
    }

    fn add(&mut self, request: Request, changes: Vec<Change>) {
        if !changes.is_empty() {
            self.plan.steps.push(Step { request, changes });
        }
    }

    fn reject(&mut self, line: Option<usize>, message: impl ToString) {
        self.plan.problems.push(Problem::new(line, message));
    }

    fn warn(&mut self, line: usize, message: &str) {
        let warning = format!("line {line}: {message}");
        if self.plan.warnings.last() != Some(&warning) {
            self.plan.warnings.push(warning);
        }
    }
}

/// Compares by the key's type, because the cluster reports `0.50` as `0.5` and `TRUE` as `true`.
fn is_same(scope: Scope, key: &str, one: &str, other: &str) -> bool {
    let parse = |text: &str| Value::parse(definition(scope, key)?.value_type, text).ok();
    one == other || parse(one).is_some_and(|one| Some(one) == parse(other))
}
