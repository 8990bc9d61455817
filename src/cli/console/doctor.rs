//! The checks of `ottla doctor` for the console.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_client::{Client, ClientError, Connect};
use ottla_console::tools::{Doctor, HealthReport, ReplicaProblem, TopicDamage};

use crate::{
    cluster::doctor,
    common::admin_error::AdminError,
    topic::damage::{
        problem::{self, Problem},
        request,
    },
};

#[derive(Debug)]
pub(super) struct Checks;

impl Doctor for Checks {
    fn diagnose<'a>(
        &'a self,
        client: &'a Client,
        connect: Arc<dyn Connect>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<HealthReport, ClientError>> {
        Box::pin(doctor::in_node::report(client, connect, limit))
    }

    fn damage<'a>(
        &'a self,
        client: &'a Client,
        topic: &'a str,
        limit: Duration,
    ) -> BoxFuture<'a, Result<TopicDamage, ClientError>> {
        Box::pin(async move {
            let mut damage = TopicDamage { checked: true, ..TopicDamage::default() };
            match request::problems(client, Some(topic), limit).await? {
                Some(report) => {
                    damage.problems = problem::all(&report).into_iter().map(row).collect();
                    damage.warnings = problem::omissions(&report);
                }
                None => damage.warnings.push(AdminError::NoDamageReport.to_string()),
            }
            Ok(damage)
        })
    }
}

fn row(Problem { topic, partition, node, kind, detail }: Problem<'_>) -> ReplicaProblem {
    let mut row = ReplicaProblem::default();
    (row.partition, row.node, row.status) = (partition, node, kind.label());
    row.severity = if kind.needs_operator() { "error" } else { "warning" };
    (row.detail, row.next) = (detail, kind.next_step(topic, partition));
    row
}
