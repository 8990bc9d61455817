//! Decides the metadata of a restored cluster from a backup and the manifests. No I/O.
//!
//! Invariants:
//! - Every topic with a readable manifest is restored, unless the backup records its deletion.
//! - Every partition waits for its history, in a leader epoch above the backup's and the manifests'.
//! - Whatever differs from the backup, or is left out, is in the report.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::{
    base::{ClusterId, LeaderEpoch, NodeId, PartitionIndex, TopicId, TopicPartition},
    config::REMOTE_STORAGE_ENABLE,
    link::{MirrorPartition, MirrorState, Phase},
    service::sql,
};
use ottla_metadata::{
    Batch, ConfigResource, ConfigResourceType, MetadataImage, Record, Release, TRANSACTION_TOPIC,
    records::{
        ConfigRecord, MirrorPartitionsRecord, PartitionRecord, ProducerIdsRecord, TopicRecord,
    },
    remote::{self, Deletion},
};

use super::{
    Error,
    catalog::{Chosen, Ends},
    content::{describe_config, is_broker_config},
    format::Header,
    report::{ClusterReport, MetadataReport, Records, TopicReport},
    survey::{StoredTopic, Survey, is_on},
};

/// The former cluster may have allocated producer IDs after its last backup.
const SKIPPED_PRODUCER_IDS: i64 = 1 << 32;
/// Configs of one node that describe its former host, or an operation that has ended with it.
const HOST_CONFIGS: [&str; 4] =
    ["advertised.listeners", "cordoned.log.dirs", "listeners", "ottla.broker.drain"];
const COPY_DISABLE: &str = "remote.log.copy.disable";
const VOTERS_TARGET: &str = "ottla.quorum.voters.target";
/// Leaves room for a suffix in a topic name of at most 249 characters.
const NAME_PREFIX_MAX: usize = 200;

/// The node that is restored, and the claim that its cluster gets.
#[derive(Debug, Clone)]
pub struct Target {
    pub cluster_id: ClusterId,
    pub store_id: String,
    pub generation: u64,
    pub node: NodeId,
    /// Whether the node's config file sets `ottla.quorum.voters.target`.
    pub has_voters_target: bool,
    /// Whether its `log.cleanup.policy` includes `compact`.
    pub compacts_by_default: bool,
}

/// The result of a restore.
#[derive(Debug)]
pub struct Plan {
    pub image: MetadataImage,
    /// The backup's, or the default if there is none.
    pub header: Header,
    pub ends: Ends,
    /// The time of the backup or of the newest manifest.
    pub written_ms: i64,
    pub report: ClusterReport,
}

/// A topic to restore.
#[derive(Default)]
struct Topic<'a> {
    name: String,
    stored: Option<&'a StoredTopic>,
    /// The last time at which it is known to have had its name.
    seen_ms: i64,
    notes: Vec<String>,
    /// The incarnation of a stale copy, which no partition may install.
    skipped_incarnation: Option<u64>,
}

struct Planner<'a> {
    /// The metadata of the backup.
    former: MetadataImage,
    taken_ms: i64,
    /// The topics for which the backup records which partitions have a manifest.
    counted: BTreeSet<TopicId>,
    topics: BTreeMap<TopicId, Topic<'a>>,
    records: Vec<Record>,
    report: ClusterReport,
}

impl Plan {
    pub fn new(target: &Target, chosen: Chosen, survey: &Survey) -> Result<Self, Error> {
        let Chosen { backup, available: backups, damage, key_ids } = chosen;
        let warnings = damage.into_iter().map(|it| format!("{it}, so an older backup is used"));
        let mut report = ClusterReport {
            cluster_id: target.cluster_id.to_string(),
            generation: target.generation,
            node: target.node.0,
            backups,
            warnings: warnings.collect(),
            ..ClusterReport::default()
        };
        let (header, batch) = if let Some((name, backup)) = backup {
            let summary = summarize(&backup.batch.records);
            let (taken_ms, encrypted) = (backup.header.taken_ms, backup.is_encrypted);
            report.metadata = Some(MetadataReport { backup: name, taken_ms, encrypted, ..summary });
            (backup.header, backup.batch)
        } else {
            let warning = "the bucket has no metadata backup, so only topics with a manifest are \
                           restored, without users, ACLs, quotas or broker configs";
            report.warnings.push(warning.to_owned());
            (Header::default(), Release::THIS.bootstrap(target.cluster_id))
        };
        if !header.omitted.is_empty() {
            report.warnings.push(format!(
                "the cluster had no ottla.remote.encryption.key, so these are not restored: {}",
                header.omitted.join(", ")
            ));
        }
        let former = MetadataImage::default().apply(1, &batch).0;
        if former.cluster_id() != Some(target.cluster_id) {
            return Err(Error::Inconsistent("the backup is of another cluster".to_owned()));
        }
        let (mut survey, taken_ms) = (survey.clone(), header.taken_ms);
        let (counted, topics, records) = Default::default();
        let mut planner = Planner { former, taken_ms, counted, topics, records, report };
        planner.add_lost(&mut survey, &header, target);
        planner.choose_topics(&survey, target);
        planner.check_keys(&key_ids)?;
        planner.resolve_names();
        planner.copy(batch.records);
        planner.add_from_manifests(target.node);
        planner.add_cluster_records(target, header.voters);
        let batch = Batch::new(std::mem::take(&mut planner.records));
        // A new store starts at index 1.
        let image = MetadataImage::default().apply(header.index.saturating_add(2), &batch).0;
        image.check().map_err(|violation| Error::Inconsistent(violation.to_string()))?;
        let (ends, report) = planner.finish(&image, target);
        Ok(Self { image, header, ends, written_ms: taken_ms.max(survey.written_ms()), report })
    }
}

impl<'a> Planner<'a> {
    /// Marks the lost partitions of the topics whose objects a restore uses.
    fn add_lost(&mut self, survey: &mut Survey, header: &Header, target: &Target) {
        for recorded in &header.manifests {
            let (former, id) = (&self.former, recorded.topic.into());
            let Some(name) = former.topic(id).map(|topic| &*topic.name) else { continue };
            let configs = former.config_map(&ConfigResource::topic(name));
            let is_used = former.is_tiered(name) || self.is_copied(id, name, &configs, target);
            if is_used && recorded.incarnation == former.remote_incarnation(id) {
                survey.add_lost(recorded);
                self.counted.insert(id);
            }
        }
    }

    fn choose_topics(&mut self, survey: &'a Survey, target: &Target) {
        for topic in self.former.topics() {
            let (name, seen_ms) = (topic.name.to_string(), self.taken_ms);
            self.topics.insert(topic.id, Topic { name, seen_ms, ..Topic::default() });
        }
        for (ref id, stored) in survey.topics(&self.former) {
            for other in survey.others(&self.former, *id, stored.incarnation) {
                self.report.warnings.push(format!(
                    "the objects in 'topics/{id}/{other}' are from before that topic's tiering was \
                     turned off or the quorum was recovered; they are neither restored nor deleted"
                ));
            }
            let is_discarded = self.former.is_beyond_restore(*id, stored.incarnation);
            let is_stale = self.is_stale_copy(*id, stored, target);
            let reason = match (self.topics.get_mut(id), &stored.info) {
                (Some(topic), _) if is_discarded => {
                    let note = "its objects were deleted when tiering or compaction was turned off";
                    topic.notes.push(note.to_owned());
                    continue;
                }
                (Some(topic), _) if is_stale => {
                    let note = "its copy is not restored, because it is no longer compacted; if it \
                                still is, set log.cleanup.policy=compact in this node's file";
                    topic.notes.push(note.to_owned());
                    topic.skipped_incarnation = Some(stored.incarnation);
                    continue;
                }
                (Some(topic), _) => {
                    (topic.stored, topic.seen_ms) =
                        (Some(stored), topic.seen_ms.max(stored.written_ms));
                    continue;
                }
                _ if is_discarded => "it was deleted, and its objects are being purged",
                _ if self.former.topic_deletion(*id).is_some() => {
                    "it was deleted; until it is purged, `ottla topic restore` can bring it back"
                }
                (None, None) => "no backup has it, and all its manifests are damaged or missing",
                (None, Some(info)) => {
                    let (name, seen_ms) = (info.name.clone(), stored.written_ms);
                    let notes =
                        vec!["it is not in the backup; its manifests describe it".to_owned()];
                    self.topics.insert(
                        *id,
                        Topic { name, stored: Some(stored), seen_ms, notes, ..Topic::default() },
                    );
                    continue;
                }
            };
            let (records, notes) = (Records::Skipped, vec![reason.to_owned()]);
            self.report.topics.push(TopicReport { records, notes, ..stored.report(*id) });
        }
    }

    /// Whether the topic has a copy that its leaders had stopped updating. The controller purges such
    /// a copy, but it does not see a change of one node's `log.cleanup.policy`.
    fn is_stale_copy(&self, id: TopicId, stored: &StoredTopic, target: &Target) -> bool {
        let former = &self.former;
        let Some(name) = former.topic(id).map(|topic| &*topic.name) else { return false };
        let configs = match stored.written_ms > self.taken_ms {
            true => stored.configs(),
            false => former.config_map(&ConfigResource::topic(name)),
        };
        let is_tiered = former.is_tiered(name) || is_on(&configs, REMOTE_STORAGE_ENABLE);
        stored.is_copy
            && !stored.has_tiered_records
            && !is_tiered
            && !self.is_copied(id, name, &configs, target)
    }

    /// Whether a topic with these configs stays local, and has a copy in the bucket.
    fn is_copied(
        &self,
        id: TopicId,
        name: &str,
        configs: &BTreeMap<String, String>,
        target: &Target,
    ) -> bool {
        let former = &self.former;
        let compacts = |policy: &str| policy.contains("compact");
        let default = |resource: &ConfigResource| {
            former.config_value(resource, "log.cleanup.policy").map(compacts)
        };
        let mut replicas = former
            .topic(id)
            .into_iter()
            .flat_map(|it| it.partitions.values())
            .flat_map(|it| &it.replicas);
        let inherited = default(&ConfigResource::all_brokers())
            .unwrap_or(target.compacts_by_default)
            || replicas.any(|node| default(&ConfigResource::broker(*node)) == Some(true));
        let is_compacted = configs.get("cleanup.policy").map_or(inherited, |it| compacts(it));
        // The copy of a command topic can be newer than the last backup of a lower metadata level.
        let is_state = former.is_always_copied(name) || sql::is_command_topic(name);
        (is_compacted || is_state) && name != TRANSACTION_TOPIC
    }

    /// Fails if a copy needs a key that is not `listed`, and notes those that lack the first one.
    fn check_keys(&mut self, listed: &[u64]) -> Result<(), Error> {
        for (id, topic) in &mut self.topics {
            let Some(stored) = topic.stored else { continue };
            stored.check_keys(*id, &topic.name, listed)?;
            if listed.first().is_some_and(|first| stored.key_ids.iter().any(|key| key != first)) {
                let mut note = "its copy is not encrypted with the first key yet".to_owned();
                if is_on(&stored.configs(), COPY_DISABLE) {
                    note += "; that needs an upload, which remote.log.copy.disable prevents";
                }
                topic.notes.push(note);
            }
        }
        Ok(())
    }

    /// Of several topics with one name, the latest keeps it.
    fn resolve_names(&mut self) {
        let mut topics: Vec<_> = self.topics.iter_mut().collect();
        topics.sort_by_key(|(_, topic)| std::cmp::Reverse(topic.seen_ms));
        let mut taken = BTreeSet::new();
        for (id, topic) in topics {
            if !taken.insert(topic.name.clone()) {
                topic.notes.push(format!("a later topic has its former name, {}", topic.name));
                let prefix = &topic.name[..topic.name.floor_char_boundary(NAME_PREFIX_MAX)];
                topic.name = format!("{prefix}-restored-{id}");
            }
        }
    }

    /// Takes over the backup's records, with the final names and leader epochs.
    fn copy(&mut self, mut records: Vec<Record>) {
        let mut dropped = Vec::new();
        let topic_type = i32::from(ConfigResourceType::Topic.wire());
        records.retain_mut(|record| {
            match record {
                Record::Topic(topic) => {
                    topic.name.clone_from(&self.topics[&topic.topic_id.into()].name);
                }
                Record::Partition(partition) => {
                    let at = partition.partition();
                    let stored = self.topics[&at.topic].stored.map_or(0, |it| it.leader_epoch);
                    let known = LeaderEpoch(partition.leader_epoch.max(stored));
                    *partition = PartitionRecord::restoring(at, &partition.replicas, known);
                }
                Record::Config(config) if config.resource_type == topic_type => {
                    if let Some(topic) = self.former.topic_by_name(&config.resource_name) {
                        config.resource_name.clone_from(&self.topics[&topic.id].name);
                    }
                }
                Record::Owner(owned) if owned.resource.kind == ConfigResourceType::Topic => {
                    if let Some(topic) = self.former.topic_by_name(&owned.resource.name) {
                        owned.resource.name = self.topics[&topic.id].name.as_str().into();
                    }
                }
                Record::Config(config)
                    if is_broker_config(config) && HOST_CONFIGS.contains(&&*config.name) =>
                {
                    dropped.push(describe_config(config));
                    return false;
                }
                _ => {}
            }
            true
        });
        if !dropped.is_empty() {
            let dropped = dropped.join(", ");
            let warning =
                format!("these describe the former hosts, and are not restored: {dropped}");
            self.report.warnings.push(warning);
        }
        self.records = records;
    }

    /// Adds the topics, partitions and configs that are newer than the backup.
    fn add_from_manifests(&mut self, node: NodeId) {
        let former = &self.former;
        let partitions = former.topics().flat_map(|topic| topic.partitions.values());
        let mut nodes: BTreeSet<u32> =
            partitions.flat_map(|it| &it.replicas).map(|it| it.0).collect();
        let mut placed = 0;
        for (id, topic) in &mut self.topics {
            let next = topic.skipped_incarnation.map(|skipped| skipped.saturating_add(1));
            self.records.extend(next.map(|next| remote::incarnation_record(*id, next)));
            let Some(stored) = topic.stored else { continue };
            let known = former.topic(*id);
            if known.is_none() {
                let name = topic.name.clone();
                self.records.push(TopicRecord { name, topic_id: (*id).into() }.into());
            }

            let before = known.map(|it| former.config_map(&ConfigResource::topic(&it.name)));
            let is_newer = stored.info.is_some() && stored.written_ms > self.taken_ms;
            let mut after = match &before {
                Some(before) if !is_newer => stored.serving(before.clone()),
                _ => stored.configs(),
            };
            let before = before.unwrap_or_default();
            // Turning tiering off would delete the objects that are being restored.
            if known.is_some_and(|it| former.is_tiered(&it.name))
                && stored.incarnation == former.remote_incarnation(*id)
            {
                after.insert(
                    REMOTE_STORAGE_ENABLE.to_owned(),
                    before[REMOTE_STORAGE_ENABLE].clone(),
                );
            }
            let keys = before.keys().chain(after.keys());
            let changed: BTreeSet<_> =
                keys.filter(|key| before.get(*key) != after.get(*key)).collect();
            if known.is_some() && !changed.is_empty() {
                let keys = Vec::from_iter(changed.iter().map(|key| key.as_str())).join(", ");
                topic.notes.push(format!("its manifests override the backup's {keys}"));
            }
            let resource = ConfigResource::topic(&topic.name);
            self.records
                .extend(changed.into_iter().map(|key| config(&resource, key, after.get(key))));
            self.records.push(remote::incarnation_record(*id, stored.incarnation));

            let added = known.map_or(0, |it| it.next_partition().0)..stored.partition_count();
            if known.is_some() && !added.is_empty() {
                topic.notes.push(format!("{} partition(s) are newer than the backup", added.len()));
            }
            let first = known.and_then(|it| it.partition(PartitionIndex(0)));
            let described = stored.info.as_ref().map_or(1, |info| info.replication_factor);
            let factor =
                first.map_or(described.clamp(1, i16::MAX as u32) as usize, |it| it.replicas.len());
            // Any ID will do, because the nodes that join take the places of absent ones.
            let mut unused = [node.0].into_iter().chain(1..);
            while nodes.len() < factor {
                nodes.extend(unused.next());
            }
            let mirror =
                former.links().mirrors.get(id).filter(|it| it.state != MirrorState::Promoted);
            for partition in added.map(PartitionIndex) {
                let ring = nodes.iter().cycle().skip(placed % nodes.len());
                let replicas: Vec<_> = ring.take(factor).copied().collect();
                placed += 1;
                let (at, known) = (TopicPartition { topic: *id, partition }, stored.leader_epoch);
                let record = PartitionRecord::restoring(at, &replicas, LeaderEpoch(known));
                let phase = mirror.map(|mirror| match mirror.state {
                    MirrorState::Mirroring => Phase::Copying,
                    _ => Phase::Stopping { stop_epoch: LeaderEpoch(record.leader_epoch) },
                });
                self.records.push(record.into());
                self.records.extend(phase.map(|phase| {
                    let state =
                        MirrorPartition { since_epoch: LeaderEpoch(0), phase, truncation: None };
                    Record::from(MirrorPartitionsRecord::new(*id, [(partition, state)]))
                }));
            }
        }
    }

    fn add_cluster_records(&mut self, target: &Target, voters: u32) {
        let next_producer_id =
            self.former.next_producer_id().0.saturating_add(SKIPPED_PRODUCER_IDS);
        self.records
            .push(ProducerIdsRecord { broker_id: 0, broker_epoch: -1, next_producer_id }.into());
        self.records.push(remote::store_record(&target.store_id, target.generation));
        // The grace period starts again, so that an operator has the time to restore such a topic.
        for (purge, deletion) in self.former.remote_purges().filter(|(_, it)| !it.is_purging) {
            self.records
                .push(purge.to_record(Some(&Deletion { since_ms: None, ..deletion.clone() })));
        }
        let all = ConfigResource::all_brokers();
        let dynamic = |key| self.former.config_value(&all, key).map(str::trim);
        let has_target = dynamic(VOTERS_TARGET).map_or(target.has_voters_target, |it| it != "0");
        if let Some(count) = [9, 7, 5, 3].into_iter().find(|it| *it <= voters && !has_target) {
            self.records.push(config(&all, VOTERS_TARGET, Some(&count.to_string())));
            self.report.warnings.push(format!(
                "the restore sets the cluster-wide {VOTERS_TARGET}={count}, so that nodes become \
                 voters as they join"
            ));
        }
        if dynamic("ottla.balancer.enable").is_some_and(|it| it.eq_ignore_ascii_case("false")) {
            let warning = "the balancer is off, so nodes with other IDs than before may not get \
                           every replica; turn it on, or run `ottla topic reassign`";
            self.report.warnings.push(warning.to_owned());
        }
    }

    fn finish(mut self, image: &MetadataImage, target: &Target) -> (Ends, ClusterReport) {
        let mut ends = Ends::default();
        for (id, Topic { name, stored, mut notes, .. }) in std::mem::take(&mut self.topics) {
            let partitions =
                image.topic(id).into_iter().flat_map(|topic| topic.partitions.values());
            let factors: Vec<_> = partitions.map(|partition| partition.replicas.len()).collect();
            let factor = factors.iter().copied().max().unwrap_or(0);
            self.report.nodes_needed = self.report.nodes_needed.max(factor);
            let mut report = stored.map(|stored| stored.report(id)).unwrap_or_default();
            let mut offsets = vec![0; factors.len()];
            for partition in &report.partitions {
                // The installed log reaches this, whether its manifest is put back or given up.
                let chunk_end = stored.and_then(|it| it.chunk_ends.get(&partition.partition));
                offsets[partition.partition as usize] = *chunk_end.unwrap_or(&partition.end_offset);
            }
            let absent = factors.len() - report.partitions.len();
            let configs = image.config_map(&ConfigResource::topic(&name));
            let is_copied = self.is_copied(id, &name, &configs, target);
            // Without a readable manifest, only the configs show the kind.
            if is_copied && stored.is_some_and(|it| it.info.is_none()) {
                report.records = Records::Downloaded;
            }
            if absent > 0 && (is_copied || image.is_tiered(&name)) && !self.counted.contains(&id) {
                notes.push(format!(
                    "{absent} partition(s) have no objects and start empty; if they had uploaded \
                     records, the bucket is incomplete"
                ));
            }
            ends.0.insert(id, offsets);
            if name == TRANSACTION_TOPIC {
                notes.push("a restore ends all transactions, and forgets their IDs".to_owned());
            }
            notes.append(&mut report.notes);
            self.report.topics.push(TopicReport {
                topic: name,
                id: id.to_string(),
                partition_count: factors.len() as i32,
                replication_factor: factor as u32,
                notes,
                ..report
            });
        }
        self.report.topics.sort_by(|a, b| a.topic.cmp(&b.topic));
        (ends, self.report)
    }
}

impl StoredTopic {
    /// The topic as its manifests describe it.
    pub fn report(&self, id: TopicId) -> TopicReport {
        let partitions: Vec<_> = self.partitions.values().cloned().collect();
        let damaged = partitions.iter().filter_map(|it| Some((it.partition, it.error.as_ref()?)));
        let notes = damaged.map(|(partition, error)| {
            format!(
                "partition {partition} stays offline until you put its manifest back, or run \
                 `ottla topic restore --accept-loss` for the topic: {error}"
            )
        });
        let incomplete = partitions.iter().filter_map(|it| {
            let (partition, count, key) =
                (it.partition, it.missing_offsets, it.missing_object.as_ref()?);
            Some(format!(
                "partition {partition} lacks {count} offset(s), in missing or damaged objects such \
                 as {key}; put those back, or the partition stays offline or its consumers stop there"
            ))
        });
        let unlisted = partitions.iter().filter(|it| it.unlisted_chunks > 0).map(|it| {
            let (partition, count) = (it.partition, it.unlisted_chunks);
            let state = match it.bytes {
                0 => "starts empty".to_owned(),
                _ => format!("ends at offset {}", it.end_offset),
            };
            format!(
                "partition {partition} {state}, but has {count} chunk(s) with later records that its \
                 manifest does not list; an interrupted upload leaves those, but if the manifest was \
                 lost or rolled back, put the version that lists them back and restore again; \
                 after `ottla topic restore`, first delete the restored topic"
            )
        });
        let is_empty = partitions.iter().all(|it| it.bytes == 0 && it.error.is_none());
        TopicReport {
            topic: self.info.as_ref().map(|info| info.name.clone()).unwrap_or_default(),
            id: id.to_string(),
            records: match (is_empty, self.is_copy) {
                (true, _) => Records::Empty,
                (false, true) => Records::Downloaded,
                (false, false) => Records::Tiered,
            },
            partition_count: self.partition_count(),
            replication_factor: self.info.as_ref().map_or(0, |info| info.replication_factor),
            notes: notes.chain(incomplete).chain(unlisted).collect(),
            partitions,
        }
    }
}

fn config(resource: &ConfigResource, key: &str, value: Option<&String>) -> Record {
    Record::Config(ConfigRecord {
        resource_type: i32::from(resource.kind.wire()),
        resource_name: resource.name.to_string(),
        name: key.to_owned(),
        value: value.cloned(),
    })
}

fn summarize(records: &[Record]) -> MetadataReport {
    let mut report = MetadataReport::default();
    for record in records {
        match record {
            Record::UserScramCredential(_) => report.credentials += 1,
            Record::DelegationToken(_) => report.delegation_tokens += 1,
            Record::AccessControlEntry(_) => report.acls += 1,
            Record::ClientQuota(_) => report.quotas += 1,
            Record::Config(config) if is_broker_config(config) => report.broker_configs += 1,
            Record::Link(_) => report.links += 1,
            _ => {}
        }
    }
    report
}
