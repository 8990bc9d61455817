//! Folds records into the image, at a cost of what they change.
//!
//! Total for every log that the controller wrote. A record that refers to what does not exist means
//! that this node's state has parted from the cluster's: it asserts, for going on would spread it.

use std::sync::Arc;

use ottla_core::{
    base::{BrokerEpoch, Epoch, NodeId, PartitionIndex, ProducerId, TopicId, TopicPartition},
    security::acl::ROLES_VERSION,
};

use crate::{
    Batch, Broker, ConfigResource, ConfigResourceType, MetadataDelta, MetadataImage, Overrides,
    Partition, Record, Topic, TopicDelta,
    records::{
        BrokerRegistrationChangeRecord, ConfigRecord, NodeList, PartitionChangeRecord,
        PartitionRecord, RegisterBrokerRecord,
    },
};

impl MetadataImage {
    /// The image after the entry at `index`, and what that changed.
    ///
    /// # Panics
    /// Where a record does not fit the image, or `index` was applied before.
    #[must_use]
    pub fn apply(&self, index: u64, batch: &Batch) -> (Self, MetadataDelta) {
        assert!(
            index > self.applied_index,
            "entry {index} comes after {}, which is applied",
            self.applied_index
        );
        let mut delta = MetadataDelta::new(self);
        for record in &batch.records {
            delta.fold(record);
        }
        delta.after.applied_index = index;
        (delta.after.clone(), delta)
    }
}

impl MetadataDelta {
    pub fn fold(&mut self, record: &Record) {
        self.note_remote(record);
        if let Record::RemoveTopic(record) = record
            && let Some(topic) = self.after.topic(record.topic_id.into())
        {
            let resource = ConfigResource::topic(&topic.name);
            self.set_owner(resource, None);
        }
        self.after.charge(record);
        match record {
            Record::Cluster(record) => {
                assert!(self.after.cluster_id.is_none(), "a cluster is bootstrapped once");
                self.after.cluster_id = Some(record.cluster_id.into());
                self.cluster = true;
            }
            Record::FeatureLevel(record) => {
                let name: Arc<str> = record.name.as_str().into();
                if record.feature_level == 0 {
                    self.after.features.remove(&*name);
                } else {
                    self.after.features.insert(Arc::clone(&name), record.feature_level);
                }
                if *name == *ROLES_VERSION {
                    self.after.acls.set_roles(record.feature_level > 0);
                }
                self.features.insert(name);
            }
            Record::RegisterBroker(record) => self.register_broker(record),
            Record::UnregisterBroker(record) => {
                let id = NodeId(record.broker_id);
                let required = self.after.required_security();
                let was = self.after.brokers.remove(&id);
                assert!(was.is_some(), "broker {id} unregisters without being registered");
                self.after.merge_deletion_settings();
                self.after.keep_security(required);
                self.brokers.insert(id);
            }
            Record::BrokerRegistrationChange(record) => self.change_broker(record),
            Record::Topic(record) => {
                let (id, name) = (record.topic_id.into(), Arc::<str>::from(record.name.as_str()));
                let same_name = self.after.topic_ids.insert(Arc::clone(&name), id);
                assert!(same_name.is_none(), "topic {name} exists");
                let topic = Topic {
                    id,
                    name: Arc::clone(&name),
                    partitions: imbl::OrdMap::new(),
                    grows: false,
                };
                let same_id = self.after.topics.insert(id, topic);
                assert!(same_id.is_none(), "topic id {id} exists");
                self.topic(id, &name).created = true;
            }
            Record::TopicGrowth(record) => {
                let id: TopicId = record.topic_id.into();
                if let Some(topic) = self.after.topics.get_mut(&id) {
                    topic.grows = record.grows;
                    let name = Arc::clone(&topic.name);
                    self.topic(id, &name);
                }
            }
            Record::SchemasDeletions(record) => self.after.schemas_deletions = record.count,
            Record::Partition(record) => self.add_partition(record),
            Record::PartitionChange(record) => self.change_partition(record),
            Record::RemoveTopic(record) => self.remove_topic(record.topic_id.into()),
            Record::Config(record) => self.set_config(record),
            Record::ProducerIds(record) => {
                self.after.next_producer_id = ProducerId(record.next_producer_id);
            }
            Record::Pin(record) => self.set_pins(record),
            Record::AccessControlEntry(record) => self.change_acl(record),
            Record::UserScramCredential(record) => self.change_scram_credential(record),
            Record::DelegationToken(record) => self.change_delegation_token(record),
            Record::BootstrapSuperuser(record) => self.add_bootstrap_superuser(record),
            Record::ClientQuota(record) => self.change_quota(record),
            Record::Link(record) => self.change_link(record),
            Record::LastLinkId(record) => self.after.last_link_id = record.link_id,
            Record::MirrorTopic(record) => self.set_mirror(record),
            Record::MirrorPartitions(record) => self.set_mirror_partitions(record),
            Record::LinkAcl(record) => self.own_acl(record),
            Record::Owner(record) => self.set_owner(record.resource.clone(), Some(record.owner)),
            Record::Remote(record) => self.set_remote(record),
            Record::Security(record) => self.after.set_former_security(*record),
            Record::NoOp(_) => {}
            Record::VoterExclusion(record) => {
                let id = NodeId(record.node_id);
                if record.excluded {
                    self.after.excluded_voters.insert(id);
                } else {
                    self.after.excluded_voters.remove(&id);
                }
                self.excluded_voters.insert(id);
            }
            Record::Request(record) => {
                let changed = &mut self.requests;
                self.after.requests.decided(record, |number| {
                    changed.insert(number);
                });
            }
        }
    }

    fn topic(&mut self, id: TopicId, name: &Arc<str>) -> &mut TopicDelta {
        self.topics.entry(id).or_insert_with(|| TopicDelta {
            name: Arc::clone(name),
            created: false,
            deleted: false,
            partitions: Default::default(),
        })
    }

    fn register_broker(&mut self, record: &RegisterBrokerRecord) {
        let broker = Broker::from_record(record);
        let id = broker.id;
        self.after.last_broker_epoch = self.after.last_broker_epoch.max(broker.epoch);
        let previous = self.after.brokers.insert(id, Arc::new(broker));
        self.after.note_registered_security(id, previous.as_deref());
        self.after.merge_deletion_settings();
        self.brokers.insert(id);
    }

    fn change_broker(&mut self, record: &BrokerRegistrationChangeRecord) {
        let id = NodeId(record.broker_id);
        let Some(broker) = self.after.brokers.get_mut(&id) else {
            panic!("broker {id} changes without being registered");
        };
        assert_eq!(broker.epoch, BrokerEpoch(record.broker_epoch), "broker {id} changes");
        let broker = Arc::make_mut(broker);
        if let Some(fenced) = record.fenced {
            broker.fenced = fenced;
        }
        if let Some(in_controlled_shutdown) = record.in_controlled_shutdown {
            broker.in_controlled_shutdown = in_controlled_shutdown;
        }
        if let Some(list) = &record.log_dirs {
            broker.directories = list.directories.iter().map(|d| (*d).into()).collect();
        }
        self.brokers.insert(id);
    }

    fn add_partition(&mut self, record: &PartitionRecord) {
        let at = record.partition();
        let partition = Partition::from_record(record);
        self.index_replicas(at, &[], &partition.replicas);
        let Some(topic) = self.after.topics.get_mut(&at.topic) else {
            panic!("partition {} of topic {}, which does not exist", at.partition, at.topic);
        };
        let name = Arc::clone(&topic.name);
        let was = topic.partitions.insert(at.partition, Arc::new(partition));
        assert!(was.is_none(), "partition {} of topic {name} exists", at.partition);
        self.after.partition_count += 1;
        self.note_restore(at, record.leader_recovery_state);
        self.note_first_epoch(&name, record);
        self.after.charge_new_partition(&name, record);
        self.topic(at.topic, &name).partitions.insert(at.partition);
    }

    fn change_partition(&mut self, record: &PartitionChangeRecord) {
        let at = record.partition();
        let Some(topic) = self.after.topics.get_mut(&at.topic) else {
            panic!("partition {} of topic {}, which does not exist", at.partition, at.topic);
        };
        let name = Arc::clone(&topic.name);
        let Some(partition) = topic.partitions.get_mut(&at.partition) else {
            panic!("topic {name} has no partition {}", at.partition);
        };
        let before = Arc::clone(partition);
        let partition = Arc::make_mut(partition);
        partition.change(record);
        let reassignment_ended = before.is_reassigning() && !partition.is_reassigning();
        if before.replicas != partition.replicas {
            let replicas = partition.replicas.clone();
            self.index_replicas(at, &before.replicas, &replicas);
            self.after.charge_reassignment(&name, &before.replicas, &replicas);
        }
        self.note_unclean_election(record);
        self.note_restore_change(record);
        if reassignment_ended {
            self.forget_previous_replicas(at);
        }
        self.topic(at.topic, &name).partitions.insert(at.partition);
    }

    /// Raises the leader epoch of every partition by `count`.
    pub(super) fn skip_leader_epochs(&mut self, count: i32) {
        for (id, mut topic) in self.after.topics.clone() {
            for (index, mut shared) in topic.partitions.clone() {
                let partition = Arc::make_mut(&mut shared);
                partition.leader_epoch.0 = partition.leader_epoch.0.saturating_add(count);
                partition.partition_epoch = partition.partition_epoch.next();
                topic.partitions.insert(index, shared);
                self.topic(id, &topic.name).partitions.insert(index);
            }
            self.after.topics.insert(id, topic);
        }
    }

    fn remove_topic(&mut self, id: TopicId) {
        let Some(topic) = self.after.topics.remove(&id) else {
            panic!("topic {id} is removed without being there");
        };
        self.after.topic_ids.remove(&topic.name);
        for (index, partition) in &topic.partitions {
            let at = TopicPartition { topic: id, partition: *index };
            self.index_replicas(at, &partition.replicas, &[]);
            self.remove_unclean_epoch(at);
            self.after.restores.remove(&at);
        }
        self.after.partition_count -= topic.partitions.len();
        self.note_deleted_epochs(&topic);
        self.note_deleted_schemas(&topic);
        self.remove_pins_of(id);
        self.remove_mirror(id);
        let resource = ConfigResource::topic(&topic.name);
        if let Some(overrides) = self.after.configs.remove(&resource) {
            self.configs.entry(resource).or_default().extend(overrides.keys().cloned());
        }
        let delta = self.topic(id, &topic.name);
        delta.deleted = true;
        delta.partitions.clear();
    }

    fn index_replicas(&mut self, at: TopicPartition, before: &[NodeId], after: &[NodeId]) {
        for node in before.iter().filter(|node| !after.contains(node)) {
            if let Some(partitions) = self.after.replicas.get_mut(node) {
                partitions.remove(&at);
                if partitions.is_empty() {
                    self.after.replicas.remove(node);
                }
            }
        }
        for node in after.iter().filter(|node| !before.contains(node)) {
            self.after.replicas.entry(*node).or_default().insert(at);
        }
    }

    fn set_config(&mut self, record: &ConfigRecord) {
        let resource = ConfigResource::of(record);
        let key: Arc<str> = record.name.as_str().into();
        match &record.value {
            Some(value) => {
                let setting = Overrides::one(Arc::clone(&key), value.as_str().into());
                self.after.add_config(resource.clone(), setting);
            }
            None => self.after.remove_config(&resource, &key),
        }
        if resource.kind == ConfigResourceType::Group && self.after.config(&resource).is_none() {
            self.set_owner(resource.clone(), None);
        }
        self.configs.entry(resource).or_default().insert(key);
    }
}

impl ConfigResource {
    pub(super) fn of(record: &ConfigRecord) -> Self {
        let kind = i8::try_from(record.resource_type).ok().and_then(ConfigResourceType::from_wire);
        let Some(kind) = kind else {
            panic!("a configuration of resource type {}", record.resource_type);
        };
        Self { kind, name: record.resource_name.as_str().into() }
    }
}

impl MetadataImage {
    /// Adds `settings` to those of `resource`, which has none as a rule.
    pub(super) fn add_config(&mut self, resource: ConfigResource, settings: Overrides) {
        if let Some(mut all) = self.configs.insert(resource.clone(), settings.clone()) {
            all.extend(&settings);
            self.configs.insert(resource, all);
        }
    }

    fn remove_config(&mut self, resource: &ConfigResource, key: &str) {
        let Some(overrides) = self.configs.get_mut(resource) else { return };
        overrides.remove(key);
        if overrides.is_empty() {
            self.configs.remove(resource);
        }
    }
}

impl Partition {
    /// Makes the change that `record` names.
    pub fn change(&mut self, record: &PartitionChangeRecord) {
        fn set(list: &mut Box<[NodeId]>, change: Option<&NodeList>) {
            if let Some(change) = change {
                *list = change.nodes.iter().map(|node| NodeId(*node)).collect();
            }
        }
        set(&mut self.replicas, record.replicas.as_ref());
        set(&mut self.isr, record.isr.as_ref());
        set(&mut self.eligible_leader_replicas, record.eligible_leader_replicas.as_ref());
        set(&mut self.last_known_elr, record.last_known_elr.as_ref());
        set(&mut self.removing_replicas, record.removing_replicas.as_ref());
        set(&mut self.adding_replicas, record.adding_replicas.as_ref());
        self.is_balancing = record.balancing.unwrap_or(self.is_balancing);
        if let Some(list) = &record.directories {
            self.directories = list.directories.iter().map(|d| (*d).into()).collect();
        }
        if let Some(state) = record.leader_recovery_state {
            self.recovering = state == 1;
        }
        if let Some(change) = record.leader {
            self.leader = change.leader.map(NodeId);
            self.leader_epoch = self.leader_epoch.next();
        }
        self.partition_epoch = self.partition_epoch.next();
    }
}

impl Topic {
    /// The number that the next partition gets.
    #[must_use]
    pub fn next_partition(&self) -> PartitionIndex {
        PartitionIndex(self.partitions.len() as i32)
    }
}
