//! Plans and follows reassignments and drains.

use std::{fmt::Debug, sync::Arc};

use futures::future::BoxFuture;
use ottla_client::{Client, Reassignment};
use ottla_core::service::Host;
use serde::{Deserialize, Serialize};

use crate::ApiError;

/// The most partitions that one plan lists or starts.
pub const PLAN_MOVES_MAX: usize = 2_000;

type Pending<'a, T> = BoxFuture<'a, Result<T, ApiError>>;

/// Plans and follows reassignments and drains.
pub trait Placement: Debug + Send + Sync {
    /// Plans reassignments. Changes nothing.
    fn plan(&self, context: PlacementContext, request: PlanRequest) -> Pending<'_, MovePlan>;

    /// Plans the moves that give each partition of `topics` this many replicas. Changes nothing.
    fn plan_replication_factor(
        &self,
        context: PlacementContext,
        topics: Vec<String>,
        factor: usize,
    ) -> Pending<'_, MovePlan> {
        drop((context, topics, factor));
        let message = "this console cannot change a replication factor; use 'ottla topic alter'";
        Box::pin(std::future::ready(Err(ApiError::not_found(message))))
    }

    /// Starts exactly these moves, or none if an assignment differs from its `from`.
    fn execute(&self, client: Client, request: ExecutePlan) -> Pending<'_, MoveOutcome>;

    /// The running reassignments, with their sizes and blockers.
    fn progress(&self, client: Client) -> Pending<'_, Vec<MoveProgress>>;

    /// Removes all replication throttles, unless a reassignment is in progress.
    fn remove_throttles(&self, client: Client) -> Pending<'_, ()>;

    /// Plans the drain of a node. Changes nothing.
    fn plan_drain(&self, context: PlacementContext, node: i32) -> Pending<'_, MovePlan>;

    /// Marks the node as draining, and moves its replicas in the background.
    fn start_drain(
        &self,
        context: PlacementContext,
        node: i32,
        throttle_bytes_per_second: Option<u64>,
    ) -> Pending<'_, ()>;

    fn drain_progress(&self, context: PlacementContext, node: i32) -> Pending<'_, DrainProgress>;

    /// Removes the mark, and cancels the reassignments that move replicas off the node.
    fn cancel_drain(&self, client: Client, node: i32) -> Pending<'_, MoveOutcome>;

    /// Cancels the background work. Marks, running reassignments and throttles remain.
    fn stop(&self);
}

/// Logs why background work has stopped, because no request is left to receive the error.
pub fn log_placement_failure(message: &str) {
    tracing::warn!("{message}");
}

/// The caller's client, and the node whose blocking threads run the planner.
#[derive(Debug, Clone)]
pub struct PlacementContext {
    pub client: Client,
    pub host: Arc<dyn Host>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlanRequest {
    pub mode: PlanMode,
    /// Empty for all topics, which only a rebalance accepts.
    #[serde(default)]
    pub topics: Vec<String>,
    #[serde(default)]
    pub nodes: Vec<i32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlanMode {
    /// The balancer's plan.
    Rebalance,
    /// Spreads the replicas over `nodes`, and keeps each replication factor.
    Spread,
    /// Makes `nodes` the replica list of every partition.
    Exact,
}

#[derive(Debug, Default, Serialize)]
pub struct MovePlan {
    /// At most [`PLAN_MOVES_MAX`].
    pub moves: Vec<PlannedMove>,
    /// The number of moves, including those that are not listed.
    pub total: usize,
    /// Whether the moves should pin their partitions, so that the balancer does not undo them.
    pub pin: bool,
    /// Why the plan cannot be executed.
    pub blockers: Vec<String>,
    pub warnings: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedMove {
    pub topic: String,
    pub partition: i32,
    pub from: Vec<i32>,
    pub to: Vec<i32>,
    /// What the new replicas copy in total. Execution ignores it.
    #[serde(default)]
    pub copy_bytes: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExecutePlan {
    pub moves: Vec<PlannedMove>,
    pub pin: bool,
    #[serde(default)]
    pub throttle_bytes_per_second: Option<u64>,
}

/// The result of starting or cancelling reassignments.
#[derive(Debug, Default, Serialize)]
pub struct MoveOutcome {
    pub succeeded: usize,
    /// One message for each partition that the controller rejected.
    pub errors: Vec<String>,
}

impl MoveOutcome {
    #[must_use]
    pub fn of(outcomes: &ottla_client::PerElement<()>) -> Self {
        let errors = outcomes.iter().filter_map(|(_, outcome)| outcome.as_ref().err());
        let errors: Vec<_> = errors.map(ToString::to_string).collect();
        Self { succeeded: outcomes.len() - errors.len(), errors }
    }
}

#[derive(Debug, Serialize)]
pub struct MoveProgress {
    pub topic: String,
    pub partition: i32,
    pub from: Vec<i32>,
    pub to: Vec<i32>,
    /// The size of the smallest new replica.
    pub copied_bytes: Option<u64>,
    pub total_bytes: Option<u64>,
    pub blocker: Option<String>,
}

impl From<&Reassignment> for MoveProgress {
    fn from(running: &Reassignment) -> Self {
        let original = running.replicas.iter().filter(|node| !running.adding.contains(node));
        Self {
            topic: running.partition.topic.to_string(),
            partition: running.partition.partition,
            from: original.copied().collect(),
            to: running.target(),
            copied_bytes: None,
            total_bytes: None,
            blocker: None,
        }
    }
}

#[derive(Debug, Serialize)]
pub struct DrainProgress {
    /// `None` if the node does not respond, because only it reports its mark.
    pub is_draining: Option<bool>,
    pub replicas_left: usize,
    /// The running reassignments that move replicas off the node, at most [`PLAN_MOVES_MAX`].
    pub moves: Vec<MoveProgress>,
    pub blockers: Vec<String>,
}
