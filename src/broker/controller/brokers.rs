//! Brokers: registration, leases, fencing, controlled shutdown.
//!
//! A broker registers fenced, under an epoch greater than all before, and is unfenced by its first
//! heartbeat that shows it has caught up with its registration. Each heartbeat renews its lease for
//! `broker.session.timeout.ms`; [`Controller::tick`] fences those whose lease ran out. A broker that
//! registers without the epoch of its last clean stop may have lost the tail of its logs, and counts
//! as out of sync everywhere. A broker that is fenced repeatedly is unfenced later (`damping`).
//!
//! A broker that loses some of its log directories loses the replicas in them. One that loses all
//! is fenced, and its registration keeps naming them, so that its next start can be told from that
//! of a node with other disks.
//!
//! A broker that wants to shut down stays for a moment where writes would be refused without it, until
//! a replica that catches up is in sync. Then it is told to all others. With its next heartbeat it is
//! relieved of what another replica in sync can lead, and leaves the ISR of what others lead. When all
//! others have applied that, it is fenced and may go. So it can tell clients in between who leads next,
//! no client is sent to it by a broker that does not know yet, and what it alone can lead is served to
//! the end.
//!
//! A broker may be dead before anybody notices. Whoever leaves in good order therefore stays in the ISR
//! while nobody else there has given a sign of life: the dead one would be the last in sync, and its
//! disk may never come back.
//!
//! For the same reason, a fenced broker stays in an ISR until another member has sent this controller
//! a heartbeat. If all members are fenced first, they leave together. After a power cut they are
//! therefore all candidates for the election, in whichever order they return.
//!
//! Where a broker loses its place, the partitions change first and its registration last; where it
//! gains it, the other way round. So no prefix of the entries has a fenced leader.

pub(super) mod addresses;
pub(super) mod fencing;

use std::collections::BTreeMap;

use kafka_protocol::{
    ResponseError,
    messages::{
        BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest,
        BrokerRegistrationResponse, UnregisterBrokerRequest, UnregisterBrokerResponse,
    },
};
use ottla_core::{
    base::{BrokerEpoch, DirectoryId, NodeId, TopicId},
    protocol::tags,
};
use ottla_metadata::{
    Broker, ConfigResource, MetadataImage, Partition, features,
    records::{
        BrokerEndpoint, BrokerFeature, BrokerRegistrationChangeRecord, RegisterBrokerRecord,
        UnregisterBrokerRecord,
    },
    roles,
};

use crate::{
    Controller, Decision, View,
    configs::{self, MIN_ISR},
    draft::Draft,
    leadership::election::{self, Change, Rules},
    placement::directories::{handle_replaced_disks, tie_to_disk},
};

/// How long a broker that is to stop waits for others that are about to be in sync.
pub(super) const STAY_MS: u64 = 2_000;

/// The controller's patience with a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lease {
    epoch: BrokerEpoch,
    expires_ms: u64,
    /// What the broker must have applied before it is unfenced.
    catch_up_to: u64,
    /// What it said that it has applied.
    applied: u64,
    /// Until when it goes on as before, since it was first asked to stop, where writes need it.
    stays_until_ms: Option<u64>,
    /// How far its shutdown has come.
    farewell: Option<Farewell>,
    /// Whether it has registered with this controller, and was not unfenced since.
    is_starting: bool,
}

/// What all others must have applied before a broker that shuts down comes to the next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Farewell {
    /// That it is about to go.
    Announced(u64),
    /// Who leads instead.
    Relieved(u64),
}

impl Farewell {
    const fn index(self) -> u64 {
        let (Self::Announced(index) | Self::Relieved(index)) = self;
        index
    }
}

/// What becomes of a broker's place in a partition where nobody else in sync is known to live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastHeard {
    /// It leaves the ISR, unless it lingers as the module comment describes.
    Leaves,
    /// It stays in the ISR, but does not lead. Who has not applied the entry at this index is not known
    /// to live.
    StaysInSync(u64),
    /// Nothing changes; neither where nobody else could lead.
    LeadsOn(u64),
}

/// The broker of this id, if its epoch is `epoch`.
pub(super) fn registered(
    image: &MetadataImage,
    id: i32,
    epoch: i64,
) -> Result<&Broker, ResponseError> {
    let broker = u32::try_from(id).ok().and_then(|id| image.broker(NodeId(id)));
    let broker = broker.ok_or(ResponseError::BrokerIdNotRegistered)?;
    if broker.epoch.0 == epoch { Ok(broker) } else { Err(ResponseError::StaleBrokerEpoch) }
}

impl View<'_> {
    pub(super) fn rules(&self, topic: &str) -> Rules {
        let min_isr = self.topic_config(topic, MIN_ISR);
        let min_isr = min_isr.and_then(|value| value.as_integer()).unwrap_or(1);
        let unclean = self.topic_config(topic, "unclean.leader.election.enable");
        Rules {
            unclean: unclean.is_some_and(|value| value.to_property() == "true"),
            min_isr: self.image.min_isr(topic, usize::try_from(min_isr).unwrap_or(1)),
            zones: self.leader_zones(topic),
        }
    }
}

impl Controller {
    /// Fences the brokers whose lease ran out, and does what is done at intervals.
    pub fn tick(&mut self, image: &MetadataImage, now_ms: u64) -> Decision<()> {
        let mut draft = Draft::new(image);
        self.fence_expired(&mut draft, now_ms);
        self.reports.retain_leaderless(image);
        self.upkeep.tick(&self.config, &mut self.sizes, &mut draft, now_ms);
        self.upgrade.tick(&self.config, &mut draft, now_ms);
        draft.decide(())
    }

    fn fence_expired(&mut self, draft: &mut Draft, now_ms: u64) {
        let image = draft.image().clone();
        self.leases.retain(|id, lease| {
            image.broker(*id).is_some_and(|broker| broker.epoch == lease.epoch)
        });
        self.damping.retain_registered(&image);
        let expired = self.leases.iter().filter(|(_, lease)| lease.expires_ms <= now_ms);
        let (unfenced, fenced): (Vec<NodeId>, Vec<NodeId>) =
            expired.map(|(id, _)| *id).partition(|id| is_unfenced(&image, *id));
        // Their leases stay until the image shows them as fenced, because the quorum may reject this.
        self.fence_failed(draft, &unfenced, now_ms);
        // A broker that registered but sent no heartbeat may still be in an ISR. It leaves last, so
        // that it may lead again.
        for id in fenced {
            self.relieve(draft, id, None, &|_| true, LastHeard::Leaves);
            self.leases.remove(&id);
        }
    }

    /// When [`Controller::tick`] has something to do next, if nothing else happens.
    #[must_use]
    pub fn next_tick_ms(&self) -> Option<u64> {
        let leases = self.leases.values().map(|lease| lease.expires_ms);
        leases.chain([self.upkeep.due_ms()]).min()
    }

    pub(super) fn grant_leases(&mut self, image: &MetadataImage, now_ms: u64) {
        // Also to those that are fenced: they may be in sync, and leave when they are not heard.
        for broker in image.nodes() {
            self.renew(image, broker.id, broker.epoch, now_ms);
        }
    }

    fn renew(&mut self, image: &MetadataImage, id: NodeId, epoch: BrokerEpoch, now_ms: u64) {
        let view = View { image, config: &self.config };
        let timeout_ms = view.broker_number("broker.session.timeout.ms");
        let expires_ms = now_ms.saturating_add(u64::try_from(timeout_ms).unwrap_or(0));
        let known = self.leases.get(&id).filter(|lease| lease.epoch == epoch);
        let lease = match known {
            Some(lease) => Lease { expires_ms, ..*lease },
            None => Lease {
                epoch,
                expires_ms,
                catch_up_to: image.applied_index(),
                applied: 0,
                stays_until_ms: None,
                farewell: None,
                is_starting: false,
            },
        };
        self.leases.insert(id, lease);
    }

    pub(super) fn register_broker(
        &mut self,
        image: &MetadataImage,
        request: BrokerRegistrationRequest,
        now_ms: u64,
    ) -> Decision<BrokerRegistrationResponse> {
        let response = BrokerRegistrationResponse::default();
        let accepted = self.may_register(image, &request).and_then(|(id, known)| {
            self.check_addresses(image, id, &request).map(|()| (id, known))
        });
        let (id, known) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => return Decision::answer(response.with_error_code(error.code())),
        };
        let mut draft = Draft::new(image);
        // The same incarnation registers again if the response was lost or its listeners changed.
        if let Some(broker) = known.filter(|b| b.incarnation_id == request.incarnation_id) {
            self.renew(image, id, broker.epoch, now_ms);
            let RegisterBrokerRecord { end_points, .. } = registration(id, broker.epoch, request);
            if end_points != broker.endpoints {
                draft.add_alone(RegisterBrokerRecord { end_points, ..broker.to_record() });
            }
            return draft.decide(response.with_broker_epoch(broker.epoch.0));
        }
        if let Some(broker) = known {
            let clean = request.previous_broker_epoch == broker.epoch.0;
            let has_all = broker.directories.iter().all(|at| request.log_dirs.contains(&at.0));
            // What others said before it went may be the last that was heard of them.
            let farewell = self.leases.get(&id).and_then(|lease| lease.farewell);
            let last = if clean && has_all {
                LastHeard::StaysInSync(farewell.map_or(1, Farewell::index))
            } else {
                LastHeard::Leaves
            };
            if !clean && self.predecessor_lingers(&mut draft, broker) {
                let error = ResponseError::BrokerNotAvailable;
                return draft.decide(response.with_error_code(error.code()));
            }
            self.relieve(&mut draft, id, (!clean).then_some(id), &|_| true, last);
            self.lingering.remove(&id);
            if !shares_directory(broker, &request) {
                for at in image.partitions_of(id) {
                    handle_replaced_disks(&mut draft, at, broker);
                }
            }
        } else {
            // Metadata that was written without an ELR can have an unregistered broker as the last
            // ISR member. Nothing shows that it stopped cleanly.
            self.relieve(&mut draft, id, Some(id), &|_| true, LastHeard::Leaves);
            self.upkeep.handle_join(now_ms);
        }
        let epoch = BrokerEpoch(image.last_broker_epoch().0 + 1);
        draft.add_alone(registration(id, epoch, request));
        self.leases.remove(&id);
        self.renew(image, id, epoch, now_ms);
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.catch_up_to += 1;
            lease.is_starting = true;
        }
        draft.decide(response.with_broker_epoch(epoch.0))
    }

    /// Fences a crashed incarnation if other brokers may have crashed too. Returns whether it is still
    /// in an ISR, which its successor must not inherit.
    fn predecessor_lingers(&mut self, draft: &mut Draft, broker: &Broker) -> bool {
        let (image, id) = (draft.image(), broker.id);
        if self.others_know(image, id, 1, |other| !other.fenced) {
            return false;
        }
        self.lingering.remove(&id);
        if broker.fenced {
            self.relieve(draft, id, None, &|_| true, LastHeard::Leaves);
        } else {
            self.fence(draft, &[id]);
        }
        self.lingering.contains(&id)
    }

    /// Whether the broker is unfenced and has sent this controller a heartbeat.
    fn is_alive(&self, image: &MetadataImage, id: NodeId) -> bool {
        is_unfenced(image, id) && self.has_applied(id, 1)
    }

    /// Removes fenced brokers from the ISRs in which another member is now known to be alive.
    fn release_lingering(&mut self, draft: &mut Draft) {
        for id in std::mem::take(&mut self.lingering) {
            if !is_unfenced(draft.image(), id) {
                self.relieve(draft, id, None, &|_| true, LastHeard::Leaves);
            }
        }
    }

    fn may_register<'a>(
        &self,
        image: &'a MetadataImage,
        request: &BrokerRegistrationRequest,
    ) -> Result<(NodeId, Option<&'a Broker>), ResponseError> {
        let id = u32::try_from(request.broker_id.0).map_err(|_| ResponseError::InvalidRequest)?;
        let cluster_id = image.cluster_id().map(|id| id.to_string());
        if cluster_id.as_deref() != Some(request.cluster_id.as_str()) {
            return Err(ResponseError::InconsistentClusterId);
        }
        if request.listeners.is_empty() || request.log_dirs.is_empty() {
            return Err(ResponseError::InvalidRegistration);
        }
        for (name, level) in image.features() {
            let supported = request.features.iter().find(|feature| feature.name.as_str() == name);
            let holds = supported.is_some_and(|feature| {
                (feature.min_supported_version..=feature.max_supported_version)
                    .contains(&(level as i16))
            });
            // Kafka's brokers need not know of every feature, but Ottla's gate of records they must.
            if !holds && (supported.is_some() || name == features::METADATA_VERSION) {
                return Err(ResponseError::UnsupportedVersion);
            }
        }
        let id = NodeId(id);
        if request.features.iter().any(|feature| feature.name.as_str() == roles::CONTROLLER_ONLY) {
            image.check_controller_only(id).map_err(|_| ResponseError::InvalidRegistration)?;
        }
        let known = image.broker(id).map(|broker| &**broker);
        // Another process lives under this id while its lease runs, unless it said goodbye.
        let other = known.filter(|b| b.incarnation_id != request.incarnation_id && !b.fenced);
        match other {
            // The directories are locked by their process: who has them is its successor.
            Some(broker) if !shares_directory(broker, request) => {
                Err(ResponseError::DuplicateBrokerRegistration)
            }
            _ => Ok((id, known)),
        }
    }

    pub(super) fn heartbeat(
        &mut self,
        image: &MetadataImage,
        request: &BrokerHeartbeatRequest,
        now_ms: u64,
    ) -> Decision<BrokerHeartbeatResponse> {
        let response = BrokerHeartbeatResponse::default();
        let broker = match registered(image, request.broker_id.0, request.broker_epoch) {
            Ok(broker) => broker,
            Err(error) => return Decision::answer(response.with_error_code(error.code())),
        };
        let (id, was_alive) = (broker.id, self.is_alive(image, broker.id));
        self.renew(image, id, broker.epoch, now_ms);
        let has_faulty_disk = request.unknown_tagged_fields.contains_key(&tags::FAULTY_DISK);
        self.upkeep.handle_disk_status(id, has_faulty_disk);
        let applied = u64::try_from(request.current_metadata_offset).unwrap_or(0);
        let caught_up = self.leases.get_mut(&id).is_some_and(|lease| {
            lease.applied = applied;
            applied >= lease.catch_up_to
        });
        let mut draft = Draft::new(image);
        let works = |directory: &DirectoryId| !request.offline_log_dirs.contains(&directory.0);
        let wants_fence = request.want_fence || !broker.directories.iter().any(works);
        if !wants_fence {
            self.directories_failed(&mut draft, broker, &request.offline_log_dirs);
        }
        if broker.fenced {
            if broker.in_controlled_shutdown {
                // It was let go. An earlier heartbeat that comes late must not bring it back.
            } else if request.want_shut_down {
                announce_shutdown(&mut draft, id);
            } else if caught_up && !wants_fence {
                let view = View { image, config: &self.config };
                if self.damping.admit(&view, broker, now_ms) {
                    self.unfence(&mut draft, id);
                }
            }
        } else if wants_fence {
            self.damping.handle_fence(broker, now_ms);
            self.fence(&mut draft, &[id]);
        } else if request.want_shut_down && !self.stays(image, broker, now_ms) {
            self.shut_down(&mut draft, broker);
        }
        if !was_alive && self.is_alive(draft.image(), id) {
            self.release_lingering(&mut draft);
        }
        let fenced = !is_unfenced(draft.image(), id);
        draft.decide(
            response
                .with_is_caught_up(caught_up)
                .with_is_fenced(fenced)
                .with_should_shut_down(fenced && request.want_shut_down),
        )
    }

    pub(super) fn unregister_broker(
        &mut self,
        image: &MetadataImage,
        request: &UnregisterBrokerRequest,
    ) -> Decision<UnregisterBrokerResponse> {
        let response = UnregisterBrokerResponse::default().with_error_message(None);
        let id = u32::try_from(request.broker_id.0).ok().map(NodeId);
        let Some(broker) = id.and_then(|id| image.broker(id)) else {
            let error = ResponseError::BrokerIdNotRegistered;
            let message = format!("Broker ID {} is not currently registered", request.broker_id.0);
            return Decision::answer(
                response.with_error_code(error.code()).with_error_message(Some(message.into())),
            );
        };
        let mut draft = Draft::new(image);
        self.relieve(&mut draft, broker.id, Some(broker.id), &|_| true, LastHeard::Leaves);
        for at in image.partitions_of(broker.id) {
            tie_to_disk(&mut draft, at, broker);
        }
        // The next machine with this id must not inherit them. An unfenced node still runs with
        // them, perhaps with its only TLS or SASL settings, and registers again.
        if broker.fenced {
            for record in configs::removals_of_node(image, broker.id) {
                draft.add_alone(record);
            }
        }
        draft.add_alone(UnregisterBrokerRecord {
            broker_id: broker.id.0,
            broker_epoch: broker.epoch.0,
        });
        self.leases.remove(&broker.id);
        draft.decide(response)
    }

    /// Whether a broker that wants to stop goes on for now. Without it, a partition would take no
    /// writes until a replica is in sync that is there already, and is not to stop as well.
    fn stays(&mut self, image: &MetadataImage, broker: &Broker, now_ms: u64) -> bool {
        let Some(lease) = self.leases.get_mut(&broker.id) else { return false };
        let until_ms = *lease.stays_until_ms.get_or_insert(now_ms.saturating_add(STAY_MS));
        if broker.in_controlled_shutdown || now_ms >= until_ms {
            return false;
        }
        let view = View { image, config: &self.config };
        let mut rules = RulesByTopic::default();
        let remains = |node: &NodeId| {
            self.leases.get(node).is_some_and(|lease| lease.stays_until_ms.is_none())
        };
        image.partitions_of(broker.id).any(|at| {
            image.partition(at).is_some_and(|partition| {
                let comes = |node: &NodeId| {
                    !partition.isr.contains(node)
                        && !partition.adding_replicas.contains(node)
                        && may_lead(image, partition, *node)
                        && remains(node)
                };
                partition.isr.contains(&broker.id)
                    && partition.replicas.iter().any(comes)
                    && partition.isr.len() <= rules.of(&view, at.topic).min_isr.of(partition)
            })
        })
    }

    fn shut_down(&mut self, draft: &mut Draft, broker: &Broker) {
        let id = broker.id;
        let farewell = self.leases.get(&id).and_then(|lease| lease.farewell);
        let Some(mut farewell) = farewell.filter(|_| broker.in_controlled_shutdown) else {
            // A new controller announces it once more, and hears by that who lives.
            announce_shutdown(draft, id);
            if let Some(lease) = self.leases.get_mut(&id) {
                lease.farewell = Some(Farewell::Announced(newest(draft)));
            }
            return;
        };
        if let Farewell::Announced(at) = farewell {
            self.relieve(draft, id, None, &|_| true, LastHeard::LeadsOn(at));
            // One that is about to go as well may be dead, and in sync.
            if self.others_know(draft.image(), id, at, |other| !other.fenced) {
                farewell = Farewell::Relieved(newest(draft));
            }
        }
        if let Farewell::Relieved(at) = farewell
            && self.others_know(draft.image(), id, at, Broker::is_active)
        {
            self.fence(draft, &[id]);
        }
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.farewell = Some(farewell);
        }
    }

    /// Whether all brokers but `id` that `count` have said that they have applied the entry at `index`.
    fn others_know(
        &self,
        image: &MetadataImage,
        id: NodeId,
        index: u64,
        count: impl Fn(&Broker) -> bool,
    ) -> bool {
        let mut others = image.brokers().filter(|other| other.id != id && count(other));
        others.all(|other| self.has_applied(other.id, index))
    }

    /// Whether the broker has said so in this controller's term.
    fn has_applied(&self, id: NodeId, index: u64) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.applied >= index)
    }

    fn unfence(&mut self, draft: &mut Draft, id: NodeId) {
        self.upkeep.handle_return(id);
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.is_starting = false;
        }
        if let Some(mut change) = change_of(draft, id) {
            change.fenced = Some(false);
            draft.add_alone(change);
        }
        let image = draft.image().clone();
        let view = View { image: &image, config: &self.config };
        election::lead_again(&view, draft, image.partitions_of(id), usize::MAX);
    }

    /// Takes `id` out of the ISR of its partitions in `directories`, and elects others where it led;
    /// or does what `last` says.
    fn relieve(
        &mut self,
        draft: &mut Draft,
        id: NodeId,
        unclean_shutdown: Option<NodeId>,
        directories: &dyn Fn(DirectoryId) -> bool,
        last: LastHeard,
    ) {
        let brokers = draft.image().clone();
        self.relieve_among(draft, &brokers, id, unclean_shutdown, directories, last);
    }

    /// Like [`Self::relieve`], but takes the state of the brokers from `brokers`.
    fn relieve_among(
        &mut self,
        draft: &mut Draft,
        brokers: &MetadataImage,
        id: NodeId,
        unclean_shutdown: Option<NodeId>,
        directories: &dyn Fn(DirectoryId) -> bool,
        last: LastHeard,
    ) {
        let image = draft.image().clone();
        let mut rules = RulesByTopic::default();
        for at in image.partitions_of(id) {
            let Some(partition) = image.partition(at) else { continue };
            let has_a_part = partition.leader == Some(id)
                || partition.isr.contains(&id)
                || partition.eligible_leader_replicas.contains(&id);
            if !has_a_part || !partition.directory(id).is_some_and(directories) {
                continue;
            }
            let mut isr = partition.isr.to_vec();
            isr.retain(|node| *node != id);
            let rules = rules.of(&View { image: &image, config: &self.config }, at.topic);
            let is_heard = |since| isr.iter().any(|node| self.has_applied(*node, since));
            match last {
                LastHeard::LeadsOn(since) if !is_heard(since) => continue,
                LastHeard::StaysInSync(since) if !isr.is_empty() && !is_heard(since) => {
                    isr = partition.isr.to_vec();
                }
                LastHeard::Leaves if partition.isr.contains(&id) => {
                    if !isr.iter().any(|node| is_unfenced(brokers, *node)) {
                        isr.clear();
                    } else if unclean_shutdown.is_none()
                        && !isr.iter().any(|node| self.is_alive(brokers, *node))
                    {
                        isr = partition.isr.to_vec();
                        self.lingering.insert(id);
                    }
                }
                _ => {}
            }
            let change = Change {
                isr,
                unclean_shutdown,
                barred: Some(id),
                ..Change::of(at, partition, brokers, rules)
            };
            let record = change.build().filter(|record| {
                let leader = match record.leader {
                    Some(change) => change.leader.map(NodeId),
                    None => partition.leader,
                };
                let is_led = leader.is_some_and(|leader| partition.isr.contains(&leader));
                is_led || !matches!(last, LastHeard::LeadsOn(_))
            });
            if let Some(record) = record {
                draft.add_alone(record);
            }
        }
    }

    fn directories_failed(&mut self, draft: &mut Draft, broker: &Broker, offline: &[uuid::Uuid]) {
        let failed = |directory: DirectoryId| {
            offline.contains(&directory.0) && broker.directories.contains(&directory)
        };
        if !broker.directories.iter().any(|directory| failed(*directory)) {
            return;
        }
        self.relieve(draft, broker.id, Some(broker.id), &failed, LastHeard::Leaves);
        if let Some(mut change) = change_of(draft, broker.id) {
            let online = broker.directories.iter().copied().filter(|d| !failed(*d));
            change.log_dirs = Some(online.collect());
            draft.add_alone(change);
        }
    }
}

/// It holds until the broker registers again.
fn announce_shutdown(draft: &mut Draft, id: NodeId) {
    if let Some(mut change) = change_of(draft, id) {
        change.in_controlled_shutdown = Some(true);
        draft.add_alone(change);
    }
}

/// Resolves rules once per topic, and once for all topics without configs of their own.
#[derive(Debug, Default)]
pub(super) struct RulesByTopic {
    topics: BTreeMap<TopicId, Rules>,
    defaults: Option<Rules>,
}

impl RulesByTopic {
    pub(super) fn of(&mut self, view: &View<'_>, topic: TopicId) -> Rules {
        let rules = self.topics.entry(topic).or_insert_with(|| {
            let name = view.image.topic(topic).map_or("", |topic| &*topic.name);
            match view.image.config(&ConfigResource::topic(name)) {
                Some(_) => view.rules(name),
                None => self.defaults.get_or_insert_with(|| view.rules(name)).clone(),
            }
        });
        rules.clone()
    }
}

/// Whether the broker may lead, as far as its state and its replica's directory go.
pub(super) fn may_lead(image: &MetadataImage, partition: &Partition, node: NodeId) -> bool {
    image.broker(node).is_some_and(|broker| partition.is_active_on(broker))
}

fn is_unfenced(image: &MetadataImage, node: NodeId) -> bool {
    image.broker(node).is_some_and(|broker| !broker.fenced)
}

fn shares_directory(broker: &Broker, request: &BrokerRegistrationRequest) -> bool {
    request.log_dirs.iter().any(|id| broker.directories.contains(&DirectoryId(*id)))
}

/// The last entry once the draft is decided.
fn newest(draft: &Draft) -> u64 {
    draft.next_index().saturating_sub(1)
}

fn change_of(draft: &Draft, id: NodeId) -> Option<BrokerRegistrationChangeRecord> {
    let broker = draft.image().broker(id)?;
    Some(BrokerRegistrationChangeRecord::new(id, broker.epoch))
}

fn registration(
    id: NodeId,
    epoch: BrokerEpoch,
    request: BrokerRegistrationRequest,
) -> RegisterBrokerRecord {
    let endpoint =
        |l: kafka_protocol::messages::broker_registration_request::Listener| BrokerEndpoint {
            name: l.name.to_string(),
            host: l.host.to_string(),
            port: u32::from(l.port),
            security_protocol: i32::from(l.security_protocol),
        };
    let feature =
        |f: kafka_protocol::messages::broker_registration_request::Feature| BrokerFeature {
            name: f.name.to_string(),
            min_supported_version: i32::from(f.min_supported_version),
            max_supported_version: i32::from(f.max_supported_version),
        };
    RegisterBrokerRecord {
        broker_id: id.0,
        incarnation_id: request.incarnation_id.into(),
        broker_epoch: epoch.0,
        end_points: request.listeners.into_iter().map(endpoint).collect(),
        features: request.features.into_iter().map(feature).collect(),
        rack: request.rack.map(|rack| rack.to_string()),
        fenced: true,
        in_controlled_shutdown: false,
        log_dirs: request.log_dirs.into_iter().map(Into::into).collect(),
    }
}
