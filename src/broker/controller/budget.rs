//! Rejects the topics, ACLs, users, quotas, configs and tokens that exceed a memory budget.
//!
//! Every node holds this metadata, so the controller applies its own limits to all of them. Deletions,
//! reassignments and the internal topics are never rejected.

use std::collections::BTreeMap;

use ottla_core::{
    base::{NodeId, error_text::BEFORE_BUDGET_KEY},
    config::BudgetConfig,
    protocol::StrBytes,
    security::Principal,
};
use ottla_limits::budget::{Budgets, Exceeded, Kind, Need, Owner, Sender};
use ottla_metadata::{
    ConfigResource, ConfigResourceType, MetadataImage, Record, is_internal,
    records::OwnerRecord,
    usage::{PARTITION_BYTES, REPLICA_BYTES, Resize, TOPIC_BYTES},
};

use super::{Controller, Refusal, Response, View};

/// The limits that a client's changes must stay within.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub(super) metadata: u64,
    partitions: u64,
    /// Owns the topics and group configs that the request creates.
    pub(super) creator: Option<Owner>,
}

impl From<Exceeded> for Refusal {
    fn from(error: Exceeded) -> Self {
        Self::new(Exceeded::CODE, error.to_string())
    }
}

impl Limits {
    pub(super) fn of(view: &View<'_>) -> Self {
        let config = view.with_broker_layers(BudgetConfig::resolve);
        Self {
            metadata: Kind::Metadata.limit(&config),
            partitions: Kind::Partitions.limit(&config),
            creator: None,
        }
    }

    /// The owner to store after the records of one element of a request, which has one resource.
    pub(super) fn claim(self, image: &MetadataImage, records: &[Record]) -> Option<OwnerRecord> {
        let creator = self.creator?;
        let group = i32::from(ConfigResourceType::Group.wire());
        let resource = records.iter().find_map(|record| match record {
            Record::Topic(topic) if !is_internal(&topic.name) => {
                Some(ConfigResource::topic(&topic.name))
            }
            Record::Config(config) if config.resource_type == group && config.value.is_some() => {
                Some(ConfigResource::group(&config.resource_name))
            }
            _ => None,
        })?;
        // An existing owner is repeated, because the records may first remove the group's last config.
        Some(OwnerRecord { owner: image.owner(&resource).unwrap_or(creator), resource })
    }

    /// Checks the records of one element of a request. The last one may set the owner.
    pub(super) fn admit(self, image: &MetadataImage, records: &[Record]) -> Result<(), Exceeded> {
        let claimant = match records.last() {
            Some(Record::Owner(record)) => Some(record.owner),
            _ => None,
        };
        let is_exempt =
            |record: &Record| matches!(record, Record::Topic(topic) if is_internal(&topic.name));
        if records.iter().any(is_exempt) {
            return Ok(());
        }
        self.admit_partitions(image, records, claimant)?;
        // An operator must be able to raise a budget that is used up.
        let is_budget_key = |record: &Record| match record {
            Record::Config(config) => BudgetConfig::KEYS.contains(&config.name.as_str()),
            _ => false,
        };
        let resizes = records.iter().filter(|record| !is_budget_key(record));
        let mut totals = BTreeMap::<Owner, (u64, u64)>::new();
        for Resize { owner, before, after } in resizes.filter_map(|it| image.resize_by(it)) {
            let total = totals.entry(claimant.unwrap_or(owner)).or_default();
            *total = (total.0 + before, total.1 + after);
        }
        let fits = |(owner, (before, after)): (Owner, (u64, u64))| {
            let need = if before == 0 { Need::New } else { Need::Growth };
            after.saturating_sub(before) <= image.usage().available(self.metadata, owner, need)
        };
        if totals.into_iter().all(fits) { Ok(()) } else { Err(Exceeded(Kind::Metadata)) }
    }

    fn admit_partitions(
        self,
        image: &MetadataImage,
        records: &[Record],
        claimant: Option<Owner>,
    ) -> Result<(), Exceeded> {
        let mut existing = None;
        let (mut everywhere, mut by_node) = (0, BTreeMap::<NodeId, u64>::new());
        for record in records {
            match record {
                Record::Topic(_) => everywhere += TOPIC_BYTES,
                Record::Partition(partition) => {
                    existing = image.topic(partition.topic_id.into());
                    everywhere += PARTITION_BYTES;
                    for node in &partition.replicas {
                        *by_node.entry(NodeId(*node)).or_default() += REPLICA_BYTES;
                    }
                }
                _ => {}
            }
        }
        let owner = claimant.or_else(|| image.owner(&ConfigResource::topic(&existing?.name)));
        let fits = |(node, bytes): (NodeId, u64)| {
            let (usage, owner) = (image.partition_usage(node), owner.unwrap_or_default());
            everywhere + bytes <= usage.available(self.partitions, owner, Need::New)
        };
        if by_node.into_iter().all(fits) { Ok(()) } else { Err(Exceeded(Kind::Partitions)) }
    }
}

impl Controller {
    /// Counts and logs this controller's rejections in `budgets`.
    pub fn reporting_to(mut self, budgets: Budgets) -> Self {
        self.budgets = budgets;
        self
    }

    /// Reports it if a budget has rejected a part of a client's request. Decisions have no side
    /// effects, so this reads the response.
    pub(super) fn report_rejection(&self, principal: &Principal, response: &Response) {
        let (object, kind) = match response {
            Response::CreateTopics(it) => {
                ("CreateTopics", exceeded(&it.topics, |it| &it.error_message))
            }
            Response::CreatePartitions(it) => {
                ("CreatePartitions", exceeded(&it.results, |it| &it.error_message))
            }
            Response::AlterConfigs(it) => {
                ("AlterConfigs", exceeded(&it.responses, |it| &it.error_message))
            }
            Response::IncrementalAlterConfigs(it) => {
                ("IncrementalAlterConfigs", exceeded(&it.responses, |it| &it.error_message))
            }
            Response::CreateAcls(it) => {
                ("CreateAcls", exceeded(&it.results, |it| &it.error_message))
            }
            Response::AlterClientQuotas(it) => {
                ("AlterClientQuotas", exceeded(&it.entries, |it| &it.error_message))
            }
            Response::AlterUserScramCredentials(it) => {
                ("AlterUserScramCredentials", exceeded(&it.results, |it| &it.error_message))
            }
            Response::DelegationToken(it) => {
                ("CreateDelegationToken", it.is_over_budget.then_some(Kind::Metadata))
            }
            _ => return,
        };
        if let Some(kind) = kind {
            self.budgets.of(kind).reject(&Sender::new(principal.clone()), object);
        }
    }
}

/// The first budget that one of the error messages tells the client to raise.
fn exceeded<T>(results: &[T], message: fn(&T) -> &Option<StrBytes>) -> Option<Kind> {
    results.iter().flat_map(message).find_map(|message| {
        let key = message.rsplit_once(BEFORE_BUDGET_KEY)?.1;
        Kind::ALL.into_iter().find(|kind| kind.key() == key)
    })
}
