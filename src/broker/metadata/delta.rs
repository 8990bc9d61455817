//! What a batch of records changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_core::{
    base::{NodeId, PartitionIndex, TopicId, TopicPartition},
    security::{
        acl::Acl,
        quota::{Entity, QuotaKind},
    },
};

use crate::{ConfigResource, MetadataImage, links::LinkChanges, principals::users::CredentialKey};

/// What changed between two images. Costs memory by what changed, not by the size of the images.
#[derive(Debug, Clone)]
pub struct MetadataDelta {
    pub(super) before: MetadataImage,
    pub(super) after: MetadataImage,
    pub(super) topics: BTreeMap<TopicId, TopicDelta>,
    pub(super) brokers: BTreeSet<NodeId>,
    pub(super) configs: BTreeMap<ConfigResource, BTreeSet<Arc<str>>>,
    pub(super) features: BTreeSet<Arc<str>>,
    pub(super) quotas: BTreeSet<(Entity, QuotaKind)>,
    /// The tenants whose storage limit changed.
    pub(super) storage_limits: BTreeSet<String>,
    /// The ACLs that were created or deleted.
    pub(super) acls: BTreeSet<Acl>,
    pub(super) scram_credentials: BTreeSet<CredentialKey>,
    pub(super) delegation_tokens: BTreeSet<Arc<str>>,
    pub(super) bootstrap_superusers: BTreeSet<Arc<str>>,
    pub(super) cluster: bool,
    /// The numbers of requests that are remembered from here on, or no more.
    pub(super) requests: BTreeSet<u64>,
    pub(super) excluded_voters: BTreeSet<NodeId>,
    /// The partitions whose pin was set, changed or removed.
    pub(super) pins: BTreeSet<TopicPartition>,
    pub(super) unclean_epochs: BTreeSet<TopicPartition>,
    pub(super) first_epochs: BTreeSet<super::first_epochs::FirstEpochKey>,
    /// The topics and groups whose owner was set or removed.
    pub(super) owners: BTreeSet<ConfigResource>,
    pub(super) links: LinkChanges,
    pub(super) remote: super::remote::RemoteChanges,
}

/// What changed of one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicDelta {
    /// Its name.
    pub name: Arc<str>,
    /// It did not exist in the image before.
    pub created: bool,
    /// It does not exist in the image after.
    pub deleted: bool,
    /// The partitions that were made or changed; empty where the topic was deleted.
    pub partitions: BTreeSet<PartitionIndex>,
}

impl MetadataDelta {
    pub fn new(before: &MetadataImage) -> Self {
        Self {
            before: before.clone(),
            after: before.clone(),
            topics: BTreeMap::new(),
            brokers: BTreeSet::new(),
            configs: BTreeMap::new(),
            features: BTreeSet::new(),
            quotas: BTreeSet::new(),
            storage_limits: BTreeSet::new(),
            acls: BTreeSet::new(),
            scram_credentials: BTreeSet::new(),
            delegation_tokens: BTreeSet::new(),
            bootstrap_superusers: BTreeSet::new(),
            cluster: false,
            requests: BTreeSet::new(),
            excluded_voters: BTreeSet::new(),
            pins: BTreeSet::new(),
            unclean_epochs: BTreeSet::new(),
            first_epochs: BTreeSet::new(),
            owners: BTreeSet::new(),
            links: LinkChanges::default(),
            remote: BTreeSet::new(),
        }
    }

    /// The image before the change.
    #[must_use]
    pub const fn before(&self) -> &MetadataImage {
        &self.before
    }

    /// The image after the change.
    #[must_use]
    pub const fn after(&self) -> &MetadataImage {
        &self.after
    }

    /// The topics that were created, deleted, or have changed partitions. One that was both
    /// created and deleted in between is among them, with both flags.
    #[must_use]
    pub const fn topics(&self) -> &BTreeMap<TopicId, TopicDelta> {
        &self.topics
    }

    /// The brokers that registered, unregistered or changed.
    #[must_use]
    pub const fn brokers(&self) -> &BTreeSet<NodeId> {
        &self.brokers
    }

    /// The resources whose configuration changed, with the keys.
    #[must_use]
    pub const fn configs(&self) -> &BTreeMap<ConfigResource, BTreeSet<Arc<str>>> {
        &self.configs
    }

    /// The features whose finalized level changed.
    #[must_use]
    pub const fn features(&self) -> &BTreeSet<Arc<str>> {
        &self.features
    }

    /// Whether nothing but the applied index moved.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
            && self.brokers.is_empty()
            && self.configs.is_empty()
            && self.features.is_empty()
            && self.quotas.is_empty()
            && self.storage_limits.is_empty()
            && self.acls.is_empty()
            && self.scram_credentials.is_empty()
            && self.delegation_tokens.is_empty()
            && self.bootstrap_superusers.is_empty()
            && !self.cluster
            && self.requests.is_empty()
            && self.excluded_voters.is_empty()
            && self.pins.is_empty()
            && self.owners.is_empty()
            && self.remote.is_empty()
            && !self.has_link_changes()
            && self.before.last_link_id == self.after.last_link_id
            && self.before.schemas_deletions == self.after.schemas_deletions
            && self.before.next_producer_id == self.after.next_producer_id
    }

    /// This change followed by `later`, which must start where this one ends.
    #[must_use]
    pub fn then(mut self, later: Self) -> Self {
        debug_assert_eq!(self.after.applied_index, later.before.applied_index);
        self.after = later.after;
        for (id, topic) in later.topics {
            match self.topics.entry(id) {
                std::collections::btree_map::Entry::Vacant(entry) => {
                    entry.insert(topic);
                }
                std::collections::btree_map::Entry::Occupied(mut entry) => {
                    let earlier = entry.get_mut();
                    earlier.deleted |= topic.deleted;
                    if earlier.deleted {
                        earlier.partitions.clear();
                    } else {
                        earlier.partitions.extend(topic.partitions);
                    }
                }
            }
        }
        self.brokers.extend(later.brokers);
        for (resource, keys) in later.configs {
            self.configs.entry(resource).or_default().extend(keys);
        }
        self.features.extend(later.features);
        self.quotas.extend(later.quotas);
        self.storage_limits.extend(later.storage_limits);
        self.acls.extend(later.acls);
        self.scram_credentials.extend(later.scram_credentials);
        self.delegation_tokens.extend(later.delegation_tokens);
        self.bootstrap_superusers.extend(later.bootstrap_superusers);
        self.cluster |= later.cluster;
        self.requests.extend(later.requests);
        self.excluded_voters.extend(later.excluded_voters);
        self.pins.extend(later.pins);
        self.owners.extend(later.owners);
        self.unclean_epochs.extend(later.unclean_epochs);
        self.first_epochs.extend(later.first_epochs);
        self.remote.extend(later.remote);
        self.links.extend(later.links);
        self
    }
}
