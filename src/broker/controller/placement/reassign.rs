//! AlterPartitionReassignments: partitions move to other brokers while they are served (KIP-455).
//!
//! A reassignment first adds the new replicas to the partition, behind which those stay that shall
//! go. Once every replica that stays is in sync, the change that brings that about, whichever it is,
//! also takes the others out (see `election`). Until then it can be cancelled, or replaced by
//! another. If nothing is to be added and all that stay are in sync, it ends with the change that
//! begins it.
//!
//! What an earlier reassignment was adding and a later one does not name is removed like any other
//! replica, at the end: it may be the only one in sync.
//!
//! A reassignment that a user requests pins the partition; see `pins`.
//!
//! References: KIP-455, KIP-860 (whether the number of replicas may change).

use kafka_protocol::{
    ResponseError,
    messages::{
        AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId,
        alter_partition_reassignments_response::{
            ReassignablePartitionResponse, ReassignableTopicResponse,
        },
    },
};
use ottla_core::{
    base::{NodeId, PartitionIndex, TopicPartition},
    protocol::pins::{Action, TAG},
};
use ottla_metadata::{Partition, Pin, Record, records::TopicGrowthRecord};

use crate::{
    Decision, View,
    brokers::may_lead,
    draft::{Draft, Refusal, wire},
    leadership::election::{Change, Rules},
    placement::pins::{self, Cause},
    topics::named_replicas,
};

/// Who holds a partition, and how that is being changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Assignment {
    /// All that hold it: those that stay, in their order, then those that go.
    pub(crate) replicas: Vec<NodeId>,
    /// Of those that stay, the new ones.
    pub(crate) adding: Vec<NodeId>,
    /// Those that go.
    pub(crate) removing: Vec<NodeId>,
    /// The balancer began it.
    pub(crate) is_balancing: bool,
}

impl Assignment {
    /// As it is.
    pub(crate) fn of(partition: &Partition) -> Self {
        Self {
            replicas: partition.replicas.to_vec(),
            adding: partition.adding_replicas.to_vec(),
            removing: partition.removing_replicas.to_vec(),
            is_balancing: partition.is_balancing,
        }
    }

    /// On the way to `target`.
    ///
    /// Differs from Kafka: a replica that an earlier reassignment is still adding counts as added
    /// by this one if it stays, so that a cancellation takes it out again; and one that it was
    /// removing is not removed if it stays now.
    fn toward(partition: &Partition, target: Vec<NodeId>) -> Self {
        let is_new = |node: &NodeId| {
            !partition.replicas.contains(node) || partition.adding_replicas.contains(node)
        };
        let leaves = |node: &NodeId| !target.contains(node);
        let mut adding: Vec<NodeId> = target.iter().copied().filter(is_new).collect();
        let mut removing: Vec<NodeId> = partition.replicas.iter().copied().filter(leaves).collect();
        adding.sort_unstable();
        removing.sort_unstable();
        let mut replicas = target;
        replicas.extend(&removing);
        Self { replicas, adding, removing, is_balancing: false }
    }

    /// The assignment after a cancellation: the added replicas go, and those being removed stay.
    ///
    /// Differs from Kafka: a partition that was pinned before also gets its replica order back.
    fn reverted(partition: &Partition, pin: Option<&Pin>) -> Self {
        let stays = |node: &NodeId| !partition.adding_replicas.contains(node);
        let replicas = match pin.filter(|pin| !pin.previous_replicas.is_empty()) {
            Some(pin) => pin.previous_replicas.to_vec(),
            None => partition.replicas.iter().copied().filter(stays).collect(),
        };
        Self { replicas, adding: Vec::new(), removing: Vec::new(), is_balancing: false }
    }

    /// Those of `nodes` that are replicas.
    pub(crate) fn keeping(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        nodes.iter().copied().filter(|node| self.replicas.contains(node)).collect()
    }

    /// Ends the reassignment if all that stay are in `isr`, which those that go then leave as well.
    pub(crate) fn complete(&mut self, isr: &mut Vec<NodeId>) {
        let stays = |node: &NodeId| !self.removing.contains(node);
        let is_over = self.replicas.iter().filter(|node| stays(node)).all(|n| isr.contains(n));
        if (self.adding.is_empty() && self.removing.is_empty()) || !is_over {
            return;
        }
        isr.retain(stays);
        self.replicas.retain(|node| !self.removing.contains(node));
        self.adding.clear();
        self.removing.clear();
        self.is_balancing = false;
    }
}

pub(crate) fn alter(
    view: &View<'_>,
    request: &AlterPartitionReassignmentsRequest,
) -> Decision<AlterPartitionReassignmentsResponse> {
    let mut draft = Draft::new(view.image);
    let may_resize = request.allow_replication_factor_change;
    let response = AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(may_resize);
    let action = request.unknown_tagged_fields.get(&TAG).map(|value| Action::decode(value));
    if action == Some(None) {
        let message = "The controller does not support this pin action. Upgrade every node.";
        let response = response.with_error_code(ResponseError::InvalidRequest.code());
        return Decision::answer(response.with_error_message(Some(message.into())));
    }
    let options = Options { may_resize, action: action.flatten() };
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|wanted| {
            let index = PartitionIndex(wanted.partition_index);
            let replicas = wanted.replicas.as_deref();
            let result = alter_one(view, &mut draft, &topic.name, index, replicas, options);
            let (code, message) = wire(&result);
            ReassignablePartitionResponse::default()
                .with_partition_index(index.0)
                .with_error_code(code)
                .with_error_message(message)
        });
        ReassignableTopicResponse::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    let response = response.with_error_message(None).with_responses(topics.collect());
    draft.decide(response)
}

/// The settings of a request that apply to all its partitions.
#[derive(Debug, Clone, Copy)]
struct Options {
    may_resize: bool,
    /// `None` for an explicit reassignment, the only kind that Kafka's clients send.
    action: Option<Action>,
}

fn alter_one(
    view: &View<'_>,
    draft: &mut Draft,
    topic: &str,
    index: PartitionIndex,
    replicas: Option<&[BrokerId]>,
    options: Options,
) -> Result<(), Refusal> {
    let unknown = |what: String| Refusal::new(ResponseError::UnknownTopicOrPartition, what);
    // As it is after what was decided before: a partition may be named twice.
    let image = draft.image().clone();
    let found = image.topic_by_name(topic);
    let found = found.ok_or_else(|| unknown(format!("Unable to find a topic named {topic}.")))?;
    let partition = found
        .partition(index)
        .ok_or_else(|| unknown(format!("Unable to find partition {topic}:{index}.")))?;
    let at = TopicPartition { topic: found.id, partition: index };
    let cause = match (options.action, replicas) {
        (Some(Action::Pin), _) => return pins::set(draft, at, true),
        (Some(Action::Unpin), _) => return pins::set(draft, at, false),
        (_, None) => Cause::Cancellation,
        (None, Some(_)) => Cause::Explicit,
        // The partition was pinned after the client made its plan.
        (Some(Action::Rebalance), Some(_)) if image.is_pinned(at) => {
            return Err(Refusal::new(
                ResponseError::PolicyViolation,
                format!(
                    "Partition {topic}:{index} is pinned. To rebalance it, first run 'ottla topic \
                     unpin {topic}:{index}'."
                ),
            ));
        }
        (Some(Action::Rebalance | Action::Drain), Some(_)) => Cause::Planned,
    };
    let mut rules = view.at(&image).rules(topic);
    let mut isr = partition.isr.to_vec();
    let assignment = match replicas {
        None => {
            let assignment = cancelled(partition, image.pin(at))?;
            isr = assignment.keeping(&isr);
            let eligible = assignment.keeping(&partition.eligible_leader_replicas);
            let mut left = isr.iter().chain(&eligible);
            // Whoever leads and goes deletes what it has, and others may not come back.
            let goes_on = match partition.leader {
                Some(_) => left.any(|node| may_lead(&image, partition, *node)),
                None => left.next().is_some(),
            };
            if !goes_on && !rules.unclean {
                return Err(Refusal::new(
                    ResponseError::InvalidReplicaAssignment,
                    format!(
                        "The reassignment of {topic}:{index} cannot be cancelled: only the \
                         replicas being added are in sync, and unclean leader election is \
                         disabled. Let it complete, or set unclean.leader.election.enable for the \
                         topic."
                    ),
                ));
            }
            assignment
        }
        Some(replicas) => {
            let target = named_replicas(&image, replicas)?;
            let count = partition.target_replicas().count();
            if !options.may_resize && target.len() != count {
                return Err(Refusal::new(
                    ResponseError::InvalidReplicationFactor,
                    format!("The replication factor is changed from {count} to {}", target.len()),
                ));
            }
            // To move a partition is no reason to lose what it holds.
            rules.unclean = false;
            Assignment::toward(partition, target)
        }
    };
    assign(draft, at, assignment, isr, rules, cause)?;
    // The balancer must not add the replicas again that a user has removed.
    if found.grows && replicas.is_some_and(|it| it.len() < partition.target_replicas().count()) {
        draft.add(vec![TopicGrowthRecord { topic_id: found.id.into(), grows: false }.into()])?;
    }
    Ok(())
}

/// Has the balancer begin to move a partition to `target`, whose brokers are known.
pub(crate) fn begin(
    view: &View<'_>,
    draft: &mut Draft,
    at: TopicPartition,
    target: Vec<NodeId>,
) -> Result<(), Refusal> {
    let image = draft.image().clone();
    let (Some(topic), Some(partition)) = (image.topic(at.topic), image.partition(at)) else {
        return Err(ResponseError::UnknownTopicOrPartition.into());
    };
    let rules = Rules { unclean: false, ..view.at(&image).rules(&topic.name) };
    let mut assignment = Assignment::toward(partition, target);
    assignment.is_balancing = !assignment.adding.is_empty();
    assign(draft, at, assignment, partition.isr.to_vec(), rules, Cause::Planned)
}

/// Cancels a move of the balancer, unless that would remove the leader's replica.
pub(crate) fn cancel(
    view: &View<'_>,
    draft: &mut Draft,
    at: TopicPartition,
) -> Result<(), Refusal> {
    let image = draft.image().clone();
    let (Some(topic), Some(partition)) = (image.topic(at.topic), image.partition(at)) else {
        return Err(ResponseError::UnknownTopicOrPartition.into());
    };
    let assignment = cancelled(partition, image.pin(at))?;
    let isr = assignment.keeping(&partition.isr);
    let keeps_leading = |leader| isr.contains(&leader) && may_lead(&image, partition, leader);
    if !partition.leader.is_some_and(keeps_leading) {
        return Err(ResponseError::InvalidReplicaAssignment.into());
    }
    let rules = Rules { unclean: false, ..view.at(&image).rules(&topic.name) };
    assign(draft, at, assignment, isr, rules, Cause::Cancellation)
}

fn assign(
    draft: &mut Draft,
    at: TopicPartition,
    assignment: Assignment,
    isr: Vec<NodeId>,
    rules: Rules,
    cause: Cause,
) -> Result<(), Refusal> {
    let image = draft.image().clone();
    let partition = image.partition(at).ok_or(ResponseError::UnknownTopicOrPartition)?;
    let assignment = Some(assignment);
    let change = Change { isr, assignment, ..Change::of(at, partition, &image, rules) };
    let change = change.build();
    let mut after = Partition::clone(partition);
    if let Some(change) = &change {
        after.change(change);
    }
    let pin = pins::after_change(&image, at, &after, cause);
    draft.add(change.map(Record::from).into_iter().chain(pin).collect())
}

fn cancelled(partition: &Partition, pin: Option<&Pin>) -> Result<Assignment, Refusal> {
    if partition.is_reassigning() {
        return Ok(Assignment::reverted(partition, pin));
    }
    Err(Refusal::new(
        ResponseError::NoReassignmentInProgress,
        "No partition reassignment is in progress.",
    ))
}
