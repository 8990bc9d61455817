//! Delivers actions in concurrent bulk requests, in order for each document.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, Ordering},
};

use futures::future::join_all;
use ottla_connect_api::{Config, Error, OwnershipChecks, Result};
use reqwest::Method;
use tokio::sync::oneshot;

use super::{
    action::Action,
    client::Client,
    lane::{Inserts, Lane, Request},
    response::{Outcome, Reply},
    upserts::Upserts,
};

/// Fewer actions are not worth a request of their own.
const MIN_LANE_ACTIONS: usize = 200;

pub(super) struct Bulk {
    pub(super) ownership: Option<OwnershipChecks>,
    is_upsert: bool,
    path: String,
    max_actions: usize,
    max_bytes: usize,
    max_lanes: usize,
}

impl Bulk {
    pub(super) fn new(config: &Config, requires_alias: bool) -> Self {
        let alias = if requires_alias { "&require_alias=true" } else { "" };
        let is_upsert = config.choice("write.method") == "upsert";
        let revisions =
            if is_upsert { ",items.*._seq_no,items.*._primary_term,items.*._version" } else { "" };
        Self {
            ownership: None,
            is_upsert,
            path: format!(
                "_bulk?filter_path=items.*.status,items.*.result,items.*.error.type,items.*.error.reason,items.*.error.index{revisions}{alias}"
            ),
            max_actions: config.count("batch.size"),
            max_bytes: config.number("bulk.size.bytes").try_into().unwrap_or(usize::MAX),
            max_lanes: config.count("max.in.flight.requests"),
        }
    }

    /// Returns the outcome of each action. The only failures among them are rejected documents. With
    /// `stops_at_rejection`, no request starts after the first one.
    pub(super) async fn deliver(
        &self,
        client: &Client,
        actions: &[Action],
        stops_at_rejection: bool,
    ) -> Result<Vec<Option<Outcome>>> {
        let count =
            actions.len().div_ceil(self.max_actions.min(MIN_LANE_ACTIONS)).min(self.max_lanes);
        let mut outcomes = vec![None; actions.len()];
        let mut lanes = Vec::from_iter((0..count).map(|_| VecDeque::new()));
        for (action, outcome) in actions.iter().zip(&mut outcomes) {
            lanes[(action.document % count as u64) as usize].push_back((action, outcome));
        }
        // A request is never abandoned because another lane failed: it could overtake its repetition.
        let is_stopped = AtomicBool::new(false);
        let mut runs = Vec::new();
        for slots in lanes {
            let lane: Box<dyn Lane> = if self.is_upsert {
                Box::new(Upserts::new(slots))
            } else {
                Box::new(Inserts::new(slots))
            };
            runs.push(self.run_lane(client, lane, stops_at_rejection, &is_stopped));
        }
        join_all(runs).await.into_iter().collect::<Result<()>>()?;
        Ok(outcomes)
    }

    async fn run_lane(
        &self,
        client: &Client,
        mut lane: Box<dyn Lane + '_>,
        stops_at_rejection: bool,
        is_stopped: &AtomicBool,
    ) -> Result<()> {
        let stop = |error| {
            is_stopped.store(true, Ordering::Relaxed);
            error
        };
        let (mut retries, mut max_actions) = (client.retries(), self.max_actions);
        while lane.remaining() > 0 && !is_stopped.load(Ordering::Relaxed) {
            let mut request = Request::new(max_actions, self.max_bytes);
            lane.fill(&mut request);
            let Request { operations, body, .. } = request;
            let count = operations.len();
            self.confirm_ownership().await.map_err(stop)?;
            let replies = match client.send(&Method::POST, &self.path, Some(body.into())).await {
                Ok(response) if response.status.is_success() => {
                    response.replies(&operations).map_err(stop)?
                }
                Ok(response) => match response.document_error() {
                    // Halving finds the document, or a size that the server accepts.
                    Some(_) if count > 1 => {
                        max_actions = count / 2;
                        continue;
                    }
                    error => {
                        vec![Reply::from(error.unwrap_or_else(|| response.error())); count]
                    }
                },
                Err(error) => vec![Reply::from(error); count],
            };
            if stops_at_rejection
                && replies.iter().any(|it| matches!(it.outcome, Outcome::Failed(Error::Data(_))))
            {
                is_stopped.store(true, Ordering::Relaxed);
            }
            let before = lane.remaining();
            let transient = lane.settle(replies).map_err(stop)?;
            if lane.remaining() < before {
                (retries, max_actions) =
                    (client.retries(), max_actions.saturating_mul(2).min(self.max_actions));
            }
            if let Some(error) = transient
                && !retries.wait().await
            {
                return Err(stop(error));
            }
        }
        Ok(())
    }

    /// Fails if the task has stalled, and another one may have written newer records.
    async fn confirm_ownership(&self) -> Result<()> {
        let Some(checks) = &self.ownership else { return Ok(()) };
        let (check, response) = oneshot::channel();
        drop(checks.send(check).await);
        response.await.map_err(|_| Error::retriable("the task is stopping"))?
    }
}
