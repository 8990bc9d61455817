//! Audit events for the topics and ACLs that a link changes.
//!
//! The request pipeline audits the commands of administrators. A change that the controller rejected
//! has no event, because the link retries it in every round and reports it as a problem.

use std::sync::Arc;

use ottla_access::audit::{Audit, Entry, Kind, Outcome, quoted, resource_name};
use ottla_core::{
    base::TopicId,
    link::{Change, LinkId},
    security::{Principal, acl::Acl},
    service::ServiceName,
};
use ottla_metadata::{ConfigResource, MetadataImage};

/// A change in flight, which is recorded when this is dropped.
pub(super) struct Pending<'a> {
    audit: &'a Audit,
    change: &'a Change,
    before: &'a MetadataImage,
    after: Option<Arc<MetadataImage>>,
}

impl<'a> Pending<'a> {
    pub(super) const fn new(
        audit: &'a Audit,
        change: &'a Change,
        before: &'a MetadataImage,
    ) -> Self {
        Self { audit, change, before, after: None }
    }

    /// Sets an image that contains the controller's decision. Without one the outcome is unknown.
    pub(super) fn decided(&mut self, after: Arc<MetadataImage>) {
        self.after = Some(after);
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        for entry in entries(self.change, self.before, self.after.as_deref()) {
            self.audit.record_entry(entry, None);
        }
    }
}

fn entries(change: &Change, before: &MetadataImage, after: Option<&MetadataImage>) -> Vec<Entry> {
    let (Change::CreateMirrors { link, .. }
    | Change::Adopt { link, .. }
    | Change::Follow { link, .. }
    | Change::Truncate { link, .. }
    | Change::SetAcls { link, .. }) = change
    else {
        return Vec::new();
    };
    let events = Events { link: *link, before, after };
    match change {
        Change::CreateMirrors { mirrors, .. } => {
            let created = mirrors.iter().filter(|mirror| {
                events.changes(|image| {
                    let topic = image.topic_by_name(&mirror.name);
                    topic.is_some_and(|topic| image.links().mirrors.contains_key(&topic.id))
                })
            });
            let entries = created.map(|mirror| {
                let detail = format!("partitions={}", mirror.partitions);
                events.entry("CreateMirror", resource_name("topic", &mirror.name), &detail)
            });
            entries.collect()
        }
        Change::Adopt { topic, common_ends, .. } => {
            let offsets = common_ends.iter().enumerate().map(|(at, end)| format!("{at}={end}"));
            events.of_mirror("AdoptTopic", *topic, offsets).into_iter().collect()
        }
        Change::Truncate { topic, offsets, .. } => {
            let offsets = offsets.iter().map(|(partition, end)| format!("{partition}={end}"));
            events.of_mirror("TruncateMirror", *topic, offsets).into_iter().collect()
        }
        Change::Follow { topic, partitions, configs, .. } => {
            let settings = |image: &MetadataImage| {
                let topic = image.topic(*topic)?;
                let configs = image.config_map(&ConfigResource::topic(&topic.name));
                Some((topic.partitions.len(), configs))
            };
            let configs = configs.iter().map(|(key, value)| format!("{key}={}", quoted(value)));
            let items = [format!("partitions={partitions}")].into_iter().chain(configs);
            let entry = events.of_topic("AlterMirror", *topic, items);
            entry.filter(|_| events.changes(settings)).into_iter().collect()
        }
        Change::SetAcls { add, remove, .. } => {
            let added = add.iter().filter_map(|acl| events.of_acl("CreateAcls", acl));
            added.chain(remove.iter().filter_map(|acl| events.of_acl("DeleteAcls", acl))).collect()
        }
        _ => Vec::new(),
    }
}

struct Events<'a> {
    link: LinkId,
    before: &'a MetadataImage,
    after: Option<&'a MetadataImage>,
}

impl Events<'_> {
    /// Whether `state` has changed, or may have.
    fn changes<T: PartialEq>(&self, state: impl Fn(&MetadataImage) -> T) -> bool {
        self.after.is_none_or(|after| state(self.before) != state(after))
    }

    fn entry(&self, action: &str, resource: String, detail: &str) -> Entry {
        let outcome = if self.after.is_some() { Outcome::Success } else { Outcome::Unknown };
        let link = self.after.unwrap_or(self.before).links().links.get(&self.link);
        let name = link.map_or("", |link| &link.spec.name);
        Entry {
            principal: Principal::service(ServiceName::Links.coordination_id()).to_string(),
            resource,
            detail: format!("link={}, {detail}", quoted(name)),
            ..Entry::new(Kind::Change, outcome, action)
        }
    }

    fn of_topic(
        &self,
        action: &str,
        topic: TopicId,
        items: impl Iterator<Item = String>,
    ) -> Option<Entry> {
        let resource = resource_name("topic", &self.before.topic(topic)?.name);
        Some(self.entry(action, resource, &items.collect::<Vec<_>>().join(", ")))
    }

    /// An event if the topic's mirror state has changed.
    fn of_mirror(
        &self,
        action: &str,
        topic: TopicId,
        items: impl Iterator<Item = String>,
    ) -> Option<Entry> {
        let has_changed = self.changes(|image| image.links().mirrors.get(&topic).cloned());
        self.of_topic(action, topic, items).filter(|_| has_changed)
    }

    /// An event if the link has gained or lost the ACL. Its detail has the items of CreateAcls.
    fn of_acl(&self, action: &str, acl: &Acl) -> Option<Entry> {
        let owned = (self.link, acl.clone());
        self.changes(|image| image.links().acls.contains(&owned)).then(|| {
            let detail = format!(
                "permission={}, operation={}, principal={}, host={}, pattern={}",
                acl.permission.name(),
                acl.operation.name(),
                quoted(acl.principal.as_str()),
                quoted(acl.hosts.as_str()),
                acl.pattern_type.name()
            );
            self.entry(action, resource_name(acl.resource_type.name(), &acl.resource_name), &detail)
        })
    }
}
