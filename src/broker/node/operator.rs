//! The operator endpoint's routes for the cluster and its voters.
//!
//! | Request | Response |
//! |---|---|
//! | `GET /cluster` | This node's status: whether it is a member, and which node leads |
//! | `GET /cluster/status` | The same, with each broker's metrics, any quorum problem and warnings |
//! | `POST /cluster/bootstrap` `{"voters":[1,2,3]}` | Bootstraps the cluster |
//! | `GET /quorum` | The quorum as its leader sees it |
//! | `POST /quorum/voters` `{"change":"add","node":4}` | Adds or removes a voter, or transfers the leadership |
//!
//! An error is `{"error": …}`, with 409 for a rejected change and 503 if no leader responded. A body
//! must be declared as JSON, so that a web page cannot send one even to an unsecured node.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};

use axum::{
    Extension, Json,
    extract::{Query, State},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::MethodFilter,
};
use ottla_cluster::{
    Cluster, FoundingSummary, NodeSummary, QuorumSummary, VotersChange, VotersError,
};
use ottla_core::{
    base::{DirectoryId, NodeId},
    http::{Access, AuditNote, Guard, HttpError, Routes},
};
use ottla_observability::http::Right;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;

use super::endpoint::{STARTING, SecurityState};

/// How long the leader may take if the request sets no timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_TIMEOUT: Duration = Duration::from_secs(3600);

/// The parts of a node that the operator endpoint uses, added as the node starts. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Operator {
    cluster: Arc<OnceLock<Arc<Cluster>>>,
    pub(super) security: SecurityState,
    /// `None` if the application that embeds the node owns the log.
    pub(super) log_level: Option<ottla_observability::LogLevel>,
}

/// A change of the voters that an operator asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VotersRequest {
    /// What to do.
    pub change: VotersChangeRequest,
    /// Whom it is about.
    pub node: u32,
    /// The node's directory, where two may be meant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// How long it may take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
}

/// See [`VotersRequest::change`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VotersChangeRequest {
    /// A learner becomes a voter.
    Add,
    /// A voter becomes a learner, and is not promoted again by itself.
    Remove,
    /// A voter becomes the leader.
    Lead,
}

/// A founding that an operator asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapRequest {
    /// The first voters.
    pub voters: BTreeSet<u32>,
}

#[derive(Debug, Default, Deserialize)]
struct TimeoutQuery {
    timeout_ms: Option<u64>,
}

fn deadline(timeout_ms: Option<u64>) -> Instant {
    Instant::now() + timeout_ms.map_or(DEFAULT_TIMEOUT, Duration::from_millis).min(MAX_TIMEOUT)
}

impl Operator {
    pub(super) fn serve(&self, cluster: Arc<Cluster>) {
        drop(self.cluster.set(cluster));
    }

    /// The node's part in its cluster, once the node knows its identity.
    #[must_use]
    pub fn cluster(&self) -> Option<Arc<Cluster>> {
        self.cluster.get().cloned()
    }

    fn ready(&self) -> Result<Arc<Cluster>, HttpError> {
        self.cluster().ok_or_else(|| HttpError::unavailable(STARTING))
    }

    pub(super) fn add_routes<G: Guard<Right = Right>>(&self, routes: Routes<G, Self>) -> Routes<G> {
        use Access::Needs;
        routes
            .route(MethodFilter::GET, "/cluster", Needs(Right::Read), summary)
            .route(MethodFilter::GET, "/cluster/status", Needs(Right::Read), status)
            .route(MethodFilter::POST, "/cluster/bootstrap", Needs(Right::Bootstrap), bootstrap)
            .route(MethodFilter::GET, "/quorum", Needs(Right::Read), describe)
            .route(MethodFilter::POST, "/quorum/voters", Needs(Right::ChangeVoters), change_voters)
            .with_state(self.clone())
    }
}

async fn summary(State(operator): State<Operator>) -> Result<Response, HttpError> {
    let cluster = operator.ready()?;
    Ok(Json(NodeSummary::of(&cluster.local)).into_response())
}

async fn status(
    State(operator): State<Operator>,
    Query(query): Query<TimeoutQuery>,
) -> Result<Response, HttpError> {
    let cluster = operator.ready()?;
    Ok(Json(cluster.status(deadline(query.timeout_ms)).await).into_response())
}

async fn bootstrap(
    State(operator): State<Operator>,
    Extension(note): Extension<AuditNote>,
    Json(request): Json<BootstrapRequest>,
) -> Result<Response, HttpError> {
    note.set(format!("bootstrap with the voters {:?}", Vec::from_iter(&request.voters)));
    let voters = request.voters.into_iter().map(NodeId).collect();
    let founded = operator.ready()?.formation.bootstrap(&voters).await;
    let founded = founded.map_err(|error| HttpError::new(StatusCode::CONFLICT, error))?;
    Ok(Json(FoundingSummary::from(founded)).into_response())
}

async fn describe(
    State(operator): State<Operator>,
    Query(query): Query<TimeoutQuery>,
) -> Result<Response, HttpError> {
    let cluster = operator.ready()?;
    let described = cluster.members.describe(deadline(query.timeout_ms)).await;
    let described = described.map_err(HttpError::unavailable)?;
    Ok(Json(QuorumSummary::from(&described)).into_response())
}

async fn change_voters(
    State(operator): State<Operator>,
    Extension(note): Extension<AuditNote>,
    Json(request): Json<VotersRequest>,
) -> Result<Response, HttpError> {
    let directory = request.directory.as_deref().map(str::parse::<DirectoryId>).transpose();
    let directory = directory.map_err(|error| HttpError::new(StatusCode::BAD_REQUEST, error))?;
    let (change, description) = match request.change {
        VotersChangeRequest::Add => (VotersChange::Add, "add voter"),
        VotersChangeRequest::Remove => (VotersChange::Remove, "remove voter"),
        VotersChangeRequest::Lead => (VotersChange::Lead, "transfer the leadership to voter"),
    };
    note.set(format!("{description} {}", request.node));
    let (cluster, node) = (operator.ready()?, NodeId(request.node));
    let deadline = deadline(request.timeout_ms);
    match cluster.members.change_voters(change, node, directory, deadline).await {
        Ok(()) => Ok(Json(json!({})).into_response()),
        Err(error @ VotersError::Refused(_)) => Err(HttpError::new(StatusCode::CONFLICT, error)),
        Err(VotersError::Leader(error)) => Err(HttpError::unavailable(error)),
    }
}
