//! Bootstraps a cluster from `ottla.bootstrap.voters`, without a command.
//!
//! `attempt` makes the decisions. This module sends its requests, which are those of a manual
//! bootstrap. A failed attempt changes nothing, and the next poll of the seeds starts another.

mod attempt;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use futures::future::join_all;
use ottla_core::{
    base::{ClusterId, NodeId},
    config::Address,
};
use ottla_quorum::{Bootstrap, Origin};
use tokio::time::Instant;
use tracing::{info, warn};

use self::attempt::{Attempt, Survey, Wait, list};
pub(crate) use self::attempt::{Unused, check_proposal};
use super::formation::{Blocker, RESPONSE_TIMEOUT, Seed};
use crate::{
    Cluster,
    wire::{Answer, Ask, Found, Inquire, Promise, Standing},
};

impl Cluster {
    /// This node's statement that it is unused. `None` until it has found its store empty.
    pub(crate) fn unused(&self) -> Option<Unused> {
        let voters = self.0.bootstrap_voters.get()?.clone();
        let is_unused = self.0.used_directory.get().is_none() && self.quorum().is_none();
        is_unused.then(|| Unused { directory_id: self.member().directory_id, voters })
    }

    /// Makes one attempt, given the responses of the seeds and of the nodes that connect to this one.
    /// Returns `None` if the setting is absent, or if the blocker also rules out a manual bootstrap:
    /// a used directory or a silent seed.
    pub(crate) async fn try_self_bootstrap(
        &self,
        seeds: &[(Address, Seed)],
        callers: &[Seed],
    ) -> Option<Result<Origin, Blocker>> {
        let own = self.unused().filter(|own| !own.voters.is_empty())?;
        let survey = self.survey_voters(&own, seeds, callers).await;
        let cluster_id = self.0.config.cluster_id.unwrap_or_else(|| ClusterId(self.new_id()));
        let (cause, needs_repair) =
            match Attempt::start(self.node_id(), &own.voters, cluster_id, &survey) {
                Ok(attempt) => match self.run_attempt(attempt).await {
                    Ok(bootstrap) => return Some(Ok(Origin::Bootstrap(bootstrap))),
                    Err(cause) => (cause, false),
                },
                Err(Wait::SilentSeed) => return None,
                Err(wait) => {
                    let needs_repair =
                        matches!(wait, Wait::Duplicate(_) | Wait::OtherVoters { .. });
                    (wait.to_string(), needs_repair)
                }
            };
        let voters = list(&own.voters);
        let text = format!("waiting to bootstrap with ottla.bootstrap.voters={voters}: {cause}");
        Some(Err(Blocker::of_setup(text, needs_repair)))
    }

    async fn survey_voters(
        &self,
        own: &Unused,
        seeds: &[(Address, Seed)],
        callers: &[Seed],
    ) -> Survey {
        let report = |standing: &Standing| standing.unused.as_ref()?.read();
        let has_silent_seed = seeds.iter().any(|(_, seed)| matches!(seed, Seed::Silent(_)));
        let mut reports = vec![(self.node_id(), Some(own.clone()))];
        for seed in seeds.iter().map(|(_, seed)| seed).chain(callers) {
            if let Seed::Node(peer, standing) = seed {
                reports.push((peer.node_id, report(standing)));
            }
        }
        if has_silent_seed {
            return Survey { has_silent_seed, reports };
        }
        // A seed's name may stand for several nodes, of which a poll reaches one. Dialing by node id
        // tries all its addresses.
        let found: BTreeSet<NodeId> = reports.iter().map(|(node, _)| *node).collect();
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let mut requests = Vec::new();
        for &node in own.voters.difference(&found) {
            let request = self.ask(node, Ask::Inquire(Inquire {}), deadline);
            requests.push(async move { (node, request.await) });
        }
        for (node, response) in join_all(requests).await {
            if let Ok(Answer::Standing(standing)) = response {
                reports.push((node, report(&standing)));
            }
        }
        Survey { has_silent_seed, reports }
    }

    /// Collects the reservations and names the voters, this node last: it stops polling once named.
    async fn run_attempt(&self, mut attempt: Attempt) -> Result<Bootstrap, String> {
        let id = self.new_id();
        let found = Found::new(id, attempt.proposal());
        let promise = Promise { founding: found.founding.clone(), proposal: Some(found.clone()) };
        let nodes = attempt.pending().clone();
        let mut rejections = Vec::new();
        for (node, result) in self.request_all(nodes, &Ask::Promise(promise)).await {
            match result {
                Ok(()) => attempt.handle_grant(node),
                Err(cause) => rejections.push(format!("node {node} is not ready: {cause}")),
            }
        }
        let bootstrap = attempt.committed().ok_or_else(|| rejections.join("; "))?.clone();

        let mut others: BTreeSet<_> = bootstrap.voters.values().map(|one| one.node_id).collect();
        let (cluster_id, voters) = (bootstrap.cluster_id, list(&others));
        info!(%cluster_id, voters, "all initial voters are unused; bootstrapping the cluster");
        others.remove(&self.node_id());
        for (node, result) in self.request_all(others, &Ask::Found(found)).await {
            if let Err(cause) = result {
                warn!(%node, cause, "an initial voter did not confirm the bootstrap");
            }
        }
        self.0.formation.name(id.as_bytes(), bootstrap.clone()).map_err(str::to_owned)?;
        Ok(bootstrap)
    }

    async fn request_all(
        &self,
        nodes: BTreeSet<NodeId>,
        request: &Ask,
    ) -> Vec<(NodeId, Result<(), String>)> {
        let mut requests = Vec::new();
        for node in nodes {
            requests.push(async move { (node, self.ask_to_found(node, request.clone()).await) });
        }
        join_all(requests).await
    }
}
