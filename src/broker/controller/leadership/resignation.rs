//! The one rule by which a faulty replica resigns, whatever its fault.
//!
//! The leadership moves to a *successor*: an ISR member that the replica has named, or else any other
//! member. The successors become the ISR only if enough of them are available. Otherwise the ISR
//! stays, and the replica can lead again if they fail.
//!
//! Invariant: a resignation adds no replica to the ISR, leaves no partition leaderless, and never
//! shrinks the ISR below `min.insync.replicas`.
//!
//! Differs from Kafka, whose leaders cannot resign.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use ottla_core::base::NodeId;
use ottla_metadata::{
    MetadataImage, MinIsr, Partition, ResignRequest, ResignResponse, Resignation, ResignationCause,
    records::LeaderChange,
};
use tracing::info;

use super::{election::Change, isr::check_leader};
use crate::{
    Decision, View,
    brokers::{RulesByTopic, may_lead, registered},
    draft::Draft,
};

pub(crate) fn decide(view: &View<'_>, request: &ResignRequest) -> Decision<ResignResponse> {
    let node = match registered(view.image, request.broker_id, request.broker_epoch) {
        Ok(broker) => broker.id,
        Err(error) => {
            let error_code = error.code().into();
            return Decision::answer(ResignResponse { error_code, error_codes: Vec::new() });
        }
    };
    let mut draft = Draft::new(view.image);
    let mut rules = RulesByTopic::default();
    let mut error_codes = Vec::with_capacity(request.resignations.len());
    let mut accepted = BTreeMap::<ResignationCause, usize>::new();
    for resignation in &request.resignations {
        let outcome = resign(view, &mut draft, &mut rules, node, resignation);
        if outcome.is_ok() {
            *accepted.entry(resignation.cause()).or_default() += 1;
        }
        error_codes.push(outcome.err().map_or(0, |error| error.code().into()));
    }
    for (cause, partitions) in accepted {
        info!(%node, ?cause, partitions, "replicas of a node resign");
    }
    draft.decide(ResignResponse { error_code: 0, error_codes })
}

/// Adds the change for one resignation of `node`, whose broker epoch the caller has checked.
pub(super) fn resign(
    view: &View<'_>,
    draft: &mut Draft,
    rules: &mut RulesByTopic,
    node: NodeId,
    resignation: &Resignation,
) -> Result<(), ResponseError> {
    let at = resignation.at();
    let image = draft.image();
    let topic = image.topic(at.topic).ok_or(ResponseError::UnknownTopicId)?;
    let partition = topic.partition(at.partition).ok_or(ResponseError::UnknownTopicOrPartition)?;
    if let Some(epochs) = resignation.epochs {
        check_leader(partition, node, epochs)?;
    }
    let successors = successors(image, partition, node, resignation)?;
    let available = successors.iter().filter(|other| may_lead(image, partition, **other)).count();
    if available == 0 {
        return Err(ResponseError::IneligibleReplica);
    }

    let rules = rules.of(view, at.topic);
    let needed = members_needed(partition, rules.min_isr, resignation.cause());
    let mut change = Change { barred: Some(node), ..Change::of(at, partition, image, rules) };
    if available >= needed {
        change.isr = successors;
    } else {
        // The ISR keeps members that were not named, and the election must not choose those.
        change.preferred = resignation.successors.first().copied().map(NodeId);
    }
    // Nothing changes if a follower resigns and the ISR needs it.
    if let Some(mut record) = change.build() {
        // A new leader epoch ends a follower's subscription, so that the leader does not add it back.
        let leader = partition.leader.map(|leader| leader.0);
        record.leader.get_or_insert(LeaderChange { leader });
        draft.add_alone(record);
    }
    Ok(())
}

/// The ISR members that may take over from `node`.
fn successors(
    image: &MetadataImage,
    partition: &Partition,
    node: NodeId,
    resignation: &Resignation,
) -> Result<Vec<NodeId>, ResponseError> {
    if !partition.isr.contains(&node) {
        return Err(ResponseError::InvalidRequest);
    }
    let others: Vec<_> = partition.isr.iter().copied().filter(|other| *other != node).collect();
    if resignation.successors.is_empty() {
        return Ok(others);
    }
    let named: Vec<_> = resignation.successors.iter().copied().map(NodeId).collect();
    // The counts differ if a node is named twice, or is not one of the others.
    let members = others.iter().filter(|other| named.contains(other)).count();
    // A choice of successors can remove other members, so only the current leader may make it.
    if resignation.epochs.is_none() || members != named.len() {
        return Err(ResponseError::InvalidRequest);
    }
    // The leader has counted on each of them, and must choose again without one that has failed.
    if !named.iter().all(|successor| may_lead(image, partition, *successor)) {
        return Err(ResponseError::IneligibleReplica);
    }
    Ok(named)
}

/// The fewest available members that the ISR must have without the replica.
fn members_needed(partition: &Partition, min_isr: MinIsr, cause: ResignationCause) -> usize {
    let min_isr = min_isr.of(partition);
    // A damaged log is no spare copy, so it stays only if writes need it. Its acknowledgements are
    // still valid then, because any damage is below its log end.
    if cause == ResignationCause::Repair {
        return min_isr;
    }
    // Any other replica is intact, and leaves only a quorum behind. A single successor is none.
    let settled = partition.replicas.len().saturating_sub(partition.adding_replicas.len());
    min_isr.max(settled / 2 + 1).max(2)
}
