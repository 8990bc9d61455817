//! Real processes for [`crate::gray`].

use std::sync::Arc;

use ottla_client::TcpConnect;

use super::{Run, RunError};
use crate::{
    drive::Driver,
    gray::{self, Plan, Stage},
    network::buffers,
    nodes::{Nodes, NodesError},
    scenario::Fault,
};

/// As after the loss of a rack.
const DEAD_SEEDS: u32 = 10;

/// Sets up what the faults need, before any of the `count` nodes starts.
pub(super) fn prepare(faults: &[Fault], nodes: &mut Nodes, count: u32) -> Result<(), NodesError> {
    if faults.contains(&Fault::UnreadLog) {
        nodes.pipe_logs()?;
    }
    let network = nodes.network().filter(|network| network.has_arp());
    if let Some(network) = network.filter(|_| faults.contains(&Fault::DeadSeeds)) {
        // The further addresses are in the suite's own subnet, where no host has them.
        let places = (1..=count + DEAD_SEEDS).map(|node| network.place(node));
        let seeds: Vec<_> = places.map(|seed| format!("{}:{}", seed.told, seed.cluster)).collect();
        nodes.later_seeds = Some(seeds.join(","));
    }
    Ok(())
}

impl Run<'_> {
    pub(super) async fn run_gray(
        &mut self,
        plan: &Plan,
        progress: &mut impl FnMut(String),
    ) -> Result<(), RunError> {
        let nodes = &self.cluster.nodes;
        if nodes.metrics(1).await.is_some_and(|metrics| buffers::are_unlimited(&metrics)) {
            let reason = "default socket buffers: the node ignores LD_PRELOAD; link it dynamically";
            self.done.left_out.push(reason.to_owned());
        }
        let addresses = (1..=self.config.nodes).map(|node| nodes.kafka_address(node)).collect();
        let (load, history) = (&self.load, &self.history);
        let stage = Stage { addresses, connect: Arc::new(TcpConnect), load, history };
        let shared = Arc::clone(history);
        let driver =
            Driver::new(&mut self.cluster, shared, &mut self.rng, &mut self.done, progress);
        let verdict = gray::run(plan, driver, stage).await?;
        self.anomalies.extend(verdict.anomalies);
        self.figures.longest_stall = verdict.longest_stall;
        Ok(())
    }
}
