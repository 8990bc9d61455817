//! Gray failures: a node half fails, and the cluster must keep serving meanwhile.
//!
//! A gray run is an ordinary real or simulated run, in which [`run`] takes the place of the
//! scenario's steps. A scenario without steps selects cases of `gray-cases.toml` by its name:
//! `gray/CASE` or `gray/CASE+CASE`.

mod course;
mod log_pipe;
mod pinned;

use std::{collections::BTreeMap, io};

use serde::Deserialize;

pub(crate) use self::{
    course::{Stage, await_brokers, run},
    log_pipe::LogPipe,
};
use crate::scenario::{Fault, Scenario};

const CASES: &str = include_str!("../../gray-cases.toml");

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Target {
    /// A partition leader that is not the controller.
    Broker,
    Controller,
    /// Every node alike, so none counts as the faulty one.
    All,
}

/// Faults, and the bounds that must hold while they last.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Case {
    faults: Vec<(Target, Fault)>,
    /// The least size of the cluster, if three nodes are too few.
    nodes: Option<u32>,
    seconds: u64,
    /// Whether the faults come and go.
    flaps: bool,
    /// The longest time in which a client may make no progress on a partition.
    stall_seconds: u64,
    /// How soon writes must have their usual latency again, if they must.
    recovery_seconds: Option<u64>,
    /// Whether the fault does no harm until the node next uses that disk, so that recovery counts
    /// from the first slow writes.
    is_latent: bool,
    /// The most changes per partition.
    isr_changes: usize,
    leader_changes: usize,
    /// How often the quorum may lose its leader.
    controller_losses: usize,
}

impl Default for Case {
    fn default() -> Self {
        Self {
            faults: Vec::new(),
            nodes: None,
            seconds: 30,
            flaps: false,
            // Three seconds to replace the node, and five for its clients to leave it.
            stall_seconds: 8,
            recovery_seconds: None,
            is_latent: false,
            isr_changes: 6,
            leader_changes: 4,
            controller_losses: 2,
        }
    }
}

/// The cases that run at the same time.
#[derive(Debug, Clone)]
pub(crate) struct Plan(Vec<Case>);

impl Plan {
    /// `None` for an ordinary scenario.
    pub(crate) fn of(scenario: &Scenario, nodes: u32) -> io::Result<Option<Self>> {
        let names = scenario.name.strip_prefix("gray/").filter(|_| scenario.steps.is_empty());
        let Some(names) = names else { return Ok(None) };
        let all: BTreeMap<String, Case> = toml::from_str(CASES).map_err(io::Error::other)?;
        let mut cases = Vec::new();
        for name in names.split('+') {
            let case = all.get(name).filter(|case| nodes >= case.nodes.unwrap_or(3));
            cases.push(case.cloned().ok_or_else(|| {
                let message = format!("no case {name} for {nodes} nodes; see `chaos gray --list`");
                io::Error::new(io::ErrorKind::InvalidInput, message)
            })?);
        }
        Ok(Some(Self(cases)))
    }

    pub(crate) fn faults(&self) -> impl Iterator<Item = Fault> {
        self.0.iter().flat_map(|case| &case.faults).map(|(_, fault)| *fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(name: &str, nodes: u32) -> io::Result<Option<Plan>> {
        let (name, description) = (name.to_owned(), String::new());
        Plan::of(&Scenario { name, description, seconds: 0.0, steps: Vec::new() }, nodes)
    }

    #[test]
    fn every_case_has_a_fault_that_outlasts_its_bound() {
        for (name, case) in toml::from_str::<BTreeMap<String, Case>>(CASES).unwrap() {
            assert!(!case.faults.is_empty() && case.seconds >= 2 * case.stall_seconds, "{name}");
        }
    }

    #[test]
    fn a_name_selects_cases_and_an_unknown_one_is_rejected() {
        assert!(plan("random", 3).unwrap().is_none());
        let pair = plan("gray/starved-cpu+host-off", 3).unwrap().unwrap();
        assert_eq!(pair.faults().collect::<Vec<_>>(), [Fault::StarvedCpu, Fault::HostOff]);
        assert!(plan("gray/starved", 3).is_err());
        assert!(plan("gray/cut-from-followers", 3).is_err());
    }
}
