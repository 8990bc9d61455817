//! The checks of `ottla doctor`.

use std::{collections::BTreeMap, fmt::Debug, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_client::{Client, ClientError, Connect};
use serde::Serialize;

/// The checks of `ottla doctor`.
pub trait Doctor: Debug + Send + Sync {
    /// Runs every check that does not depend on a client's network path. `connect` reaches each
    /// node as the user of `client`, and `limit` bounds the inspection of a node.
    fn diagnose<'a>(
        &'a self,
        client: &'a Client,
        connect: Arc<dyn Connect>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<HealthReport, ClientError>>;

    /// The problems that `ottla topic damage` lists for a topic. By default, nothing is checked.
    fn damage<'a>(
        &'a self,
        _client: &'a Client,
        _topic: &'a str,
        _limit: Duration,
    ) -> BoxFuture<'a, Result<TopicDamage, ClientError>> {
        Box::pin(async { Ok(TopicDamage::default()) })
    }
}

#[derive(Debug, Clone, Default, Serialize)]
pub struct TopicDamage {
    /// False if the caller may not request the report.
    pub checked: bool,
    pub problems: Vec<ReplicaProblem>,
    /// What the report does not cover.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Default, Serialize)]
pub struct ReplicaProblem {
    pub partition: i32,
    /// `None` if it concerns the whole partition.
    pub node: Option<u32>,
    pub status: &'static str,
    /// `error` if it needs an operator, otherwise `warning`.
    pub severity: &'static str,
    pub detail: String,
    pub next: String,
}

#[derive(Debug, Clone, Serialize)]
pub struct HealthReport {
    /// `healthy`, `warnings`, `incomplete` or `errors`.
    pub status: &'static str,
    /// The result of each check: `passed`, `skipped`, `warnings` or `errors`.
    pub checks: BTreeMap<String, &'static str>,
    /// Errors come first, and causes before their effects.
    pub findings: Vec<HealthFinding>,
    /// The findings that are not listed, because many others have the same ID.
    pub omitted_findings: usize,
    pub skipped: Vec<SkippedChecks>,
}

/// Findings that differ only in their object.
#[derive(Debug, Clone, Serialize)]
pub struct HealthFinding {
    pub id: String,
    /// `error` or `warning`.
    pub severity: &'static str,
    /// The first objects: `cluster`, `node ID` or `topic NAME`.
    pub objects: Vec<String>,
    pub object_count: usize,
    pub cause: String,
    pub next: String,
}

/// Checks that could not run for the same reason.
#[derive(Debug, Clone, Serialize)]
pub struct SkippedChecks {
    pub checks: Vec<String>,
    pub objects: Vec<String>,
    pub object_count: usize,
    pub reason: String,
    pub next: String,
}
