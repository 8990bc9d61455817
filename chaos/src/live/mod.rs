//! The live driver: the one run loop for every scenario that uses real processes.
//!
//! [`run`] bootstraps the cluster, starts the scenario's workload, runs its steps and checks, and
//! shuts the nodes down. A new scenario implements [`LiveScenario`]. It can reuse the [`Records`]
//! workload and the replica checks; a new workload belongs beside them in this module.

mod checks;
mod records;

pub(crate) use self::{
    checks::{compare, in_sync},
    records::{Records, TOPIC, create_topic, default_load, join_clients},
};
use crate::nodes::{Nodes, NodesError};

/// The steps and checks of one scenario. The driver calls the methods in the order listed.
pub(crate) trait LiveScenario {
    /// The result of a run, including any violated guarantees.
    type Report;
    /// Why a run could not finish.
    type Error: From<NodesError>;

    /// The nodes that the scenario was started with.
    fn nodes(&mut self) -> &mut Nodes;

    /// Injects the faults while the workload runs.
    async fn steps(&mut self, progress: &mut impl FnMut(String)) -> Result<(), Self::Error>;

    /// Stops the workload and runs the checks that need a running cluster.
    async fn check_running(&mut self, progress: &mut impl FnMut(String))
    -> Result<(), Self::Error>;

    /// Checks the data directories after all nodes have shut down.
    async fn check_stopped(&mut self) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Called only if an earlier phase failed. Returning `Ok` produces a report anyway.
    fn aborted(
        &mut self,
        error: Self::Error,
        _progress: &mut impl FnMut(String),
    ) -> Result<(), Self::Error> {
        Err(error)
    }

    /// Checks the recorded history and builds the report.
    async fn report(self) -> Result<Self::Report, Self::Error>;
}

/// Starts nodes 1 to `voters` as a new cluster, and waits until they have elected a leader.
pub(crate) async fn bootstrap(nodes: &mut Nodes, voters: u32) -> Result<(), NodesError> {
    let voters: Vec<u32> = (1..=voters).collect();
    for node in &voters {
        nodes.start(*node, &voters)?;
    }
    nodes.bootstrap(&voters).await?;
    if let Some(seeds) = nodes.later_seeds.take() {
        nodes.leader().await?;
        nodes.stop_all().await?;
        nodes.set("ottla.seeds", &seeds);
        voters.iter().try_for_each(|node| nodes.start(*node, &voters))?;
    }
    nodes.leader().await.map(drop)
}

/// Runs a scenario on a new cluster whose voters are nodes 1 to `voters`.
///
/// `start` receives the nodes once they have elected a leader, and starts the workload. No node
/// outlives the call, even if it fails or is cancelled.
pub(crate) async fn run<S: LiveScenario, F: Future<Output = Result<S, S::Error>>>(
    mut nodes: Nodes,
    voters: u32,
    start: impl FnOnce(Nodes) -> F,
    mut progress: impl FnMut(String),
) -> Result<S::Report, S::Error> {
    bootstrap(&mut nodes, voters).await?;
    let mut scenario = start(nodes).await?;
    let phases = async {
        scenario.steps(&mut progress).await?;
        scenario.check_running(&mut progress).await?;
        progress("stopping the nodes".to_owned());
        scenario.nodes().stop_all().await?;
        scenario.check_stopped().await
    };
    if let Err(error) = phases.await {
        // Keeps the contents of the disks for inspection.
        scenario.nodes().abandon().await;
        scenario.aborted(error, &mut progress)?;
    }
    scenario.report().await
}
