//! Decides what the metadata becomes: topics, placement, elections, reassignments, brokers and
//! their leases, configurations, features and producer ids.
//!
//! A request is one of Kafka's own messages, so a node forwards it with its codec. A decision is
//! the entries to propose, and the response to send once the last of them is applied. Each element
//! of a request is decided against the elements before it, and is rejected separately.
//!
//! State: the leases of brokers, the sizes of replicas, and the deadlines of periodic work, all in
//! memory. A new controller grants every broker a fresh lease ([`Controller::activate`]).
//!
//! An entry has at most [`ENTRY_MAX_BYTES`]. A change that must be atomic (a topic with its
//! partitions and configuration, the partitions added to one topic) fits one entry or is rejected.
//! A request for several topics, and the elections after a broker is fenced, continue in further
//! entries. Every prefix of them keeps the invariants of the image.
//!
//! Must not: do I/O, read a clock, draw a random number that was not passed in, or keep a copy of
//! what the image holds.
//!
//! References: KIP-631, KIP-841 (fencing and ISR), KIP-858 (directories), KIP-966 (eligible leader
//! replicas).
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod brokers;
mod budget;
mod configs;
mod damping;
mod draft;
mod dry_run;
mod features;
mod leadership;
mod links;
mod placement;
mod principals;
mod producer_ids;
mod remote;
pub mod replica_defaults;
mod request;
mod restore;
mod state_topics;
mod topics;
mod voters;
pub mod wire;

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicU64},
};

use ottla_core::{
    base::{ClusterId, NodeId},
    config::{BrokerConfig, BrokerLayers, EffectiveFile, TopicLayers, Value},
};
use ottla_limits::{
    budget::Budgets,
    quota::{Buckets, MutationQuota},
};
use ottla_metadata::{Batch, ConfigResource, MetadataImage, Release};
use rand::Rng;

use self::{
    leadership::{election, isr, resignation},
    placement::{directories, reassign},
    principals::{acls, quotas, tokens, users},
};

use brokers::Lease;
pub use brokers::addresses::AddressConflict;
pub(crate) use brokers::fencing::{FenceSilentRequest, FenceSilentResponse};
use damping::Damping;
use draft::Draft;
pub use draft::{ENTRY_MAX_BYTES, Refusal};
use leadership::log_reports::Reports;
use leadership::upkeep::Upkeep;
pub use leadership::{log_reports::LogReportsRequest, upkeep::is_drained, zones::LeaderImbalance};
pub use links::LinkChangeRequest;
pub(crate) use links::LinkChangeResponse;
pub(crate) use placement::sizes::ReplicaSizesResponse;
use placement::sizes::Sizes;
pub use placement::{
    balance,
    sizes::{DirectoryRoom, ReplicaSizesRequest, TopicSizes},
};
use principals::tenants::Author;
pub(crate) use principals::{tokens::DelegationTokenResponse, users::BootstrapSuperuserResponse};
pub use principals::{
    tokens::{DelegationTokenRequest, TokenChange, TokenExpiry},
    users::BootstrapSuperuserRequest,
};
pub(crate) use request::Forwarded;
pub use request::{ControllerRequest, Request, Requester, Response};
pub use restore::RestoreStep;
pub use topics::illegal as illegal_topic_name;
pub use voters::ExcludeVoterRequest;
pub(crate) use voters::ExcludeVoterResponse;

/// What to propose, and what to answer once all of it is applied (at once where it is nothing).
#[derive(Debug, Clone, PartialEq)]
pub struct Decision<R = Response> {
    /// The entries, in their order. Each is atomic, and so is the state between them consistent.
    pub batches: Vec<Batch>,
    /// The answer.
    pub response: R,
}

/// What the controller is set to.
#[derive(Debug, Clone)]
pub struct Config {
    /// This node, whose settings at run time count beside those of the file.
    pub node: NodeId,
    /// The broker keys of the node's file.
    pub file: BTreeMap<String, String>,
    /// The cluster, which the first controller of all makes known to it.
    pub cluster_id: ClusterId,
    /// Where it says how many moves the balancer would begin if more could be under way.
    pub planned_moves: Arc<AtomicU64>,
    /// What it is of.
    pub release: Release,
}

impl Config {
    /// A controller whose file sets nothing.
    #[must_use]
    pub fn defaults(node: NodeId, cluster_id: ClusterId) -> Self {
        let (planned_moves, release) = (Arc::default(), Release::THIS);
        Self { node, file: BTreeMap::new(), cluster_id, planned_moves, release }
    }
}

/// The active controller's core.
#[derive(Debug)]
pub struct Controller {
    config: Config,
    leases: BTreeMap<NodeId, Lease>,
    /// The fenced brokers that may still be in an ISR, because no other member has sent a heartbeat.
    lingering: BTreeSet<NodeId>,
    /// The incarnation of each node whose rejection for its client addresses was logged.
    address_conflicts: BTreeMap<NodeId, uuid::Uuid>,
    reports: Reports,
    damping: Damping,
    upkeep: Upkeep,
    upgrade: features::AutomaticUpgrade,
    sizes: Sizes,
    /// The usage of `controller_mutation_rate` quotas.
    mutations: Buckets,
    budgets: Budgets,
}

impl Controller {
    /// The core of a node that has just become the controller. `now_ms` is monotonic, of any zero.
    #[must_use]
    pub fn activate(config: Config, image: &MetadataImage, now_ms: u64) -> Self {
        let upkeep = Upkeep::begin(&View { image, config: &config }, now_ms);
        let (leases, sizes) = (BTreeMap::new(), Sizes::default());
        let mut controller = Self {
            config,
            leases,
            lingering: image.brokers().filter(|one| one.fenced).map(|one| one.id).collect(),
            address_conflicts: BTreeMap::new(),
            reports: Reports::default(),
            damping: Damping::new(),
            upkeep,
            upgrade: features::AutomaticUpgrade::default(),
            sizes,
            mutations: Buckets::default(),
            budgets: Budgets::default(),
        };
        controller.grant_leases(image, now_ms);
        controller
    }

    /// The entries that precede every decision: the bootstrap of a new cluster or the migration of an
    /// old one, and the settings that elections depend on.
    pub fn begin(&self, image: &MetadataImage) -> Vec<Batch> {
        let migration = features::migration(image, self.config.release);
        let mut draft = match &migration {
            Some(batch) => Draft::new(&image.apply(image.applied_index() + 1, batch).0),
            None => Draft::new(image),
        };
        if image.cluster_id().is_none() {
            for record in self.config.release.bootstrap(self.config.cluster_id).records {
                draft.add_alone(record);
            }
        }
        let mut records = Vec::from_iter(features::enable_eligible_leader_replicas(draft.image()));
        let view = View { image: draft.image(), config: &self.config };
        // Topics from an older release keep the minimum that they had.
        let is_of_older_release = migration.is_some() || !records.is_empty();
        records.extend(configs::agree_on_min_isr(&view, is_of_older_release));
        records.extend(state_topics::restore_compaction(draft.image()));
        draft.add_together(records);
        migration.into_iter().chain(draft.decide(()).batches).collect()
    }

    /// Decides `request` against `image`, which holds every decision before this one.
    pub fn decide(
        &mut self,
        image: &MetadataImage,
        request: Request,
        now_ms: u64,
        rng: &mut dyn Rng,
    ) -> Decision {
        let view = View { image, config: &self.config };
        let unlimited = &mut MutationQuota::default();
        let decision = match request {
            Request::CreateTopics(r) => {
                topics::create(&view, r, Author::NODE, unlimited, rng).map(Response::CreateTopics)
            }
            Request::DeleteTopics(r) => {
                topics::delete(&view, r, unlimited).map(Response::DeleteTopics)
            }
            Request::CreatePartitions(r) => {
                topics::create_partitions(&view, r, Author::NODE, unlimited, rng)
                    .map(Response::CreatePartitions)
            }
            Request::AlterConfigs(r) => {
                configs::alter(&view, r, Author::NODE).map(Response::AlterConfigs)
            }
            Request::IncrementalAlterConfigs(r) => {
                configs::alter_incrementally(&view, r, Author::NODE)
                    .map(Response::IncrementalAlterConfigs)
            }
            Request::BrokerRegistration(r) => {
                self.register_broker(image, r, now_ms).map(Response::BrokerRegistration)
            }
            Request::BrokerHeartbeat(r) => {
                self.heartbeat(image, &r, now_ms).map(Response::BrokerHeartbeat)
            }
            Request::UnregisterBroker(r) => {
                self.unregister_broker(image, &r).map(Response::UnregisterBroker)
            }
            Request::FenceSilent(r) => {
                self.fence_silent(image, &r, now_ms).map(Response::FenceSilent)
            }
            Request::AlterPartition(r) => isr::alter(&view, &r).map(Response::AlterPartition),
            Request::Resign(r) => resignation::decide(&view, &r).map(Response::Resign),
            Request::LogReports(r) => {
                self.reports.handle(&view, r, now_ms).map(Response::LogReports)
            }
            Request::Remote(r) => remote::decide(image, &r, rng).map(Response::Remote),
            Request::Restore(r) => restore::decide(&view, &r, rng).map(Response::Restore),
            Request::AssignReplicasToDirs(r) => {
                directories::assign(&view, &r).map(Response::AssignReplicasToDirs)
            }
            Request::AllocateProducerIds(r) => {
                producer_ids::allocate(&view, &r).map(Response::AllocateProducerIds)
            }
            Request::UpdateFeatures(r) => features::update(&view, r).map(Response::UpdateFeatures),
            Request::ElectLeaders(r) => {
                election::elect(&view, r, &mut self.reports, now_ms).map(Response::ElectLeaders)
            }
            Request::AlterPartitionReassignments(r) => {
                reassign::alter(&view, &r).map(Response::AlterPartitionReassignments)
            }
            Request::AlterClientQuotas(r) => {
                quotas::alter(&view, &r).map(Response::AlterClientQuotas)
            }
            Request::CreateAcls(r) => acls::create(&view, &r).map(Response::CreateAcls),
            Request::DeleteAcls(r) => acls::delete(&view, &r).map(Response::DeleteAcls),
            Request::Forwarded(Forwarded { requester, request }) => {
                tracing::debug!(?requester, kind = ?request.kind(), "deciding a client's request");
                let is_dry_run = request.is_dry_run();
                let decision = self.decide_within_quota(image, &requester, *request, now_ms, rng);
                if !is_dry_run {
                    self.report_rejection(&requester.principal, &decision.response);
                }
                decision
            }
            Request::AlterUserScramCredentials(r) => {
                users::alter(&view, &r).map(Response::AlterUserScramCredentials)
            }
            Request::BootstrapSuperuser(r) => {
                users::bootstrap(&view, r).map(Response::BootstrapSuperuser)
            }
            Request::DelegationToken(r) => tokens::change(&view, r).map(Response::DelegationToken),
            Request::LinkChange(r) => links::change(&view, r, rng).map(Response::LinkChange),
            Request::ExcludeVoter(r) => voters::exclude(&view, r).map(Response::ExcludeVoter),
            Request::ReplicaSizes(r) => self.sizes.report(image, &r).map(Response::ReplicaSizes),
        };
        self.upkeep.handle_decision(&decision.batches);
        decision
    }
}

impl<R> Decision<R> {
    /// Nothing to propose.
    pub(crate) const fn answer(response: R) -> Self {
        Self { batches: Vec::new(), response }
    }

    fn map<S>(self, wrap: impl FnOnce(R) -> S) -> Decision<S> {
        Decision { batches: self.batches, response: wrap(self.response) }
    }
}

/// What a manager decides against.
#[derive(Debug, Clone, Copy)]
struct View<'a> {
    image: &'a MetadataImage,
    config: &'a Config,
}

impl<'a> View<'a> {
    /// The same node's view of a later image.
    const fn at<'b>(&self, image: &'b MetadataImage) -> View<'b>
    where
        'a: 'b,
    {
        View { image, config: self.config }
    }

    fn with_broker_layers<T>(&self, read: impl FnOnce(BrokerLayers<'_>) -> T) -> T {
        let broker = self.image.config(&ConfigResource::broker(self.config.node));
        let cluster_default = self.image.config(&ConfigResource::all_brokers());
        read(BrokerLayers {
            broker: &broker,
            cluster_default: &cluster_default,
            file: &self.file(),
        })
    }

    fn file(&self) -> EffectiveFile<'a> {
        self.image.effective_file(self.config.node, &self.config.file)
    }

    /// A key of the broker that has a number.
    fn broker_number(&self, key: &str) -> i64 {
        debug_assert!(BrokerConfig::KEYS.contains(&key), "{key} is said to have no effect");
        let found = self.with_broker_layers(|layers| layers.find(key));
        found.value.and_then(|value| value.as_integer()).expect("the key has a number by default")
    }

    /// A key of the broker that is true or false.
    fn broker_flag(&self, key: &str) -> bool {
        debug_assert!(BrokerConfig::KEYS.contains(&key), "{key} is said to have no effect");
        let found = self.with_broker_layers(|layers| layers.find(key));
        found.value.is_some_and(|value| value.to_property() == "true")
    }

    fn topic_config(&self, topic: &str, key: &str) -> Option<Value> {
        let overrides = self.image.config(&ConfigResource::topic(topic));
        self.with_broker_layers(|broker| TopicLayers { topic: &overrides, broker }.find(key).value)
    }
}
