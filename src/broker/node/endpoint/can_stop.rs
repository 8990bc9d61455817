//! `GET /node/can-stop`: the verdict of [`ottla_cluster::can_stop`] as a status and as
//! JSON.
//!
//! 200 means that the node can stop, 503 that it cannot yet, and 409 that waiting is useless.

use std::{sync::Arc, time::Duration};

use axum::{
    Extension, Json,
    extract::{Query, State, rejection::QueryRejection},
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::MethodFilter,
};
use ottla_cluster::can_stop::{POLL_INTERVAL, Request};
use ottla_core::{
    base::NodeId,
    http::{Access, Caller, HttpError, Routes},
};
use ottla_observability::http::Right;
use serde::Deserialize;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until},
};

use super::{NodeGuard, STARTING};
use crate::Operator;

const WAIT_MAX_MS: u64 = 600_000;
/// A check keeps its connection, and health probes must still get one.
const CHECKS_MAX: usize = 16;

#[derive(Clone)]
pub(super) struct StopCheck {
    node: NodeId,
    operator: Operator,
    guard: Arc<NodeGuard>,
    checks: Arc<Semaphore>,
}

/// A misspelled `node` must not silently select this node.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Parameters {
    node: Option<u32>,
    after: Option<u32>,
    #[serde(default)]
    accept_downtime: bool,
    #[serde(default)]
    wait_ms: u64,
}

impl StopCheck {
    pub(super) fn new(node: NodeId, operator: Operator, guard: Arc<NodeGuard>) -> Self {
        Self { node, operator, guard, checks: Arc::new(Semaphore::new(CHECKS_MAX)) }
    }

    pub(super) fn add_route<S>(self, routes: Routes<NodeGuard, Self>) -> Routes<NodeGuard, S> {
        let access = Access::Needs(Right::Read);
        routes.route(MethodFilter::GET, "/node/can-stop", access, check).with_state(self)
    }
}

async fn check(
    State(state): State<StopCheck>,
    Extension(caller): Extension<Caller>,
    parameters: Result<Query<Parameters>, QueryRejection>,
) -> Result<Response, HttpError> {
    let invalid = |message: String| HttpError::new(StatusCode::BAD_REQUEST, message);
    let Query(Parameters { node, after, accept_downtime, wait_ms }) =
        parameters.map_err(|error| invalid(error.body_text()))?;
    if node.is_some() && after.is_some() {
        return Err(invalid("pass either node or after".to_owned()));
    }
    if wait_ms > WAIT_MAX_MS {
        let message = format!("wait_ms exceeds {WAIT_MAX_MS}; repeat the request to wait longer");
        return Err(invalid(message));
    }
    let Ok(_permit) = state.checks.try_acquire() else {
        let message = format!("{CHECKS_MAX} checks are already in progress; try again later");
        return Err(HttpError::new(StatusCode::TOO_MANY_REQUESTS, message));
    };
    let request = Request {
        node: node.or(after).unwrap_or(state.node.0),
        after: after.is_some(),
        accept_downtime,
        timeout_ms: None,
    };
    let deadline = Instant::now() + Duration::from_millis(wait_ms);
    loop {
        let is_visible = |topic: &str| state.guard.may_describe_topic(&caller, topic);
        let verdict = match state.operator.cluster() {
            Some(cluster) => Some(cluster.health.can_stop(request, is_visible).await),
            None => None,
        };
        let verdict =
            verdict.transpose().map_err(|error| HttpError::new(StatusCode::NOT_FOUND, error))?;
        let is_final = verdict.as_ref().is_some_and(|verdict| verdict.is_final());
        if is_final || Instant::now() >= deadline {
            let verdict = verdict.ok_or_else(|| HttpError::unavailable(STARTING))?;
            let status = match (verdict.safe, is_final) {
                (true, _) => StatusCode::OK,
                (false, true) => StatusCode::CONFLICT,
                (false, false) => StatusCode::SERVICE_UNAVAILABLE,
            };
            return Ok((status, Json(verdict)).into_response());
        }
        sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)).await;
    }
}
