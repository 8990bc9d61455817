//! `doctor`: checks a running cluster and the hosts of its nodes.
//!
//! `gather` does all I/O and returns `Facts`. The checks in `cluster`, `damage`, `hosts`,
//! `limits`, `links`, `settings`, `tiering` and `zones` are pure functions of those facts.
//!
//! Invariant: a check that lacks a fact records a skip, so it never passes by omission.

mod cluster;
mod controllers;
mod damage;
mod diagnosis;
mod differences;
mod facts;
mod gather;
mod hosts;
pub(crate) mod in_node;
mod leader_zones;
mod limits;
mod links;
mod print;
mod settings;
mod slow_nodes;
pub(crate) mod state_topics;
#[cfg(test)]
mod tests;
mod tiering;
mod zones;

use std::{sync::Arc, time::Duration};

use clap::{Args, ValueEnum as _};
use ottla_client::{Client, ClientSecurity, TcpConnect};

pub(crate) use self::diagnosis::Verdict;
use self::{
    diagnosis::{Check, Diagnosis, Fault, Status},
    facts::{Facts, Gap},
};
use crate::{
    Shared,
    common::{failure::Failure, output::Out},
};

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Report only these checks, separated by commas
    #[arg(long, value_enum, value_delimiter = ',', value_name = "CHECK")]
    only: Vec<Check>,
    /// Accept the findings with these ids, separated by commas
    #[arg(long, value_enum, value_delimiter = ',', value_name = "ID", hide_possible_values = true)]
    ignore: Vec<Fault>,
}

pub(crate) async fn run(args: DoctorArgs, shared: &Shared, out: &mut Out) -> Result<(), Failure> {
    let checks = Check::value_variants().iter().copied();
    let checks: Vec<_> =
        checks.filter(|it| args.only.is_empty() || args.only.contains(it)).collect();
    let client = shared.client()?;
    let (settings, connect) = (shared.settings()?, Arc::new(TcpConnect));
    let facts = match gather::facts(&client, &settings.security, connect, shared.timeout).await {
        Ok(facts) => facts,
        Err(error) => {
            if out.is_json() {
                let mut diagnosis = Diagnosis::default();
                for check in &checks {
                    diagnosis.skip(*check, "cluster", &Gap::from(error.clone()));
                }
                out.json(&print::Json::new(&diagnosis, &checks))?;
            }
            let missing = "no check could run".to_owned();
            return Err(Failure::Incomplete { missing, cause: Some(error) });
        }
    };
    let mut diagnosis = diagnose(&facts, &checks);
    diagnosis.ignore(&args.ignore);
    if out.is_json() {
        out.json(&print::Json::new(&diagnosis, &checks))?;
    } else {
        let text = print::text(&diagnosis, checks.len(), facts.nodes.len());
        out.write(|writer| writer.write_all(text.as_bytes()))?;
    }
    let verdict = diagnosis.verdict();
    if verdict.status() == Status::Healthy { Ok(()) } else { Err(Failure::Doctor(verdict)) }
}

/// The result of all checks, as text and as JSON.
pub(crate) async fn report(
    client: &Client,
    security: &ClientSecurity,
    limit: Duration,
) -> Result<(String, serde_json::Value), Failure> {
    let facts = gather::facts(client, security, Arc::new(TcpConnect), limit).await?;
    let checks = Check::value_variants();
    let diagnosis = diagnose(&facts, checks);
    let json = serde_json::to_value(print::Json::new(&diagnosis, checks))?;
    Ok((print::text(&diagnosis, checks.len(), facts.nodes.len()), json))
}

/// Runs `checks`. The findings are sorted with errors first.
fn diagnose(facts: &Facts, checks: &[Check]) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    for check in checks {
        let run: fn(&Facts, &mut Diagnosis) = match check {
            Check::Quorum => cluster::quorum,
            Check::Nodes => cluster::nodes,
            Check::Addresses => cluster::addresses,
            Check::Partitions => cluster::partitions,
            Check::Disks => hosts::disks,
            Check::Files => hosts::files,
            Check::Udp => hosts::udp,
            Check::Clocks => hosts::clocks,
            Check::Certificates => hosts::certificates,
            Check::Settings => settings::check,
            Check::Upgrade => cluster::upgrade,
            Check::Links => links::check,
            Check::Damage => damage::check,
            Check::Limits => limits::check,
            Check::Tiering => tiering::check,
            Check::Zones => zones::check,
        };
        run(facts, &mut diagnosis);
    }
    diagnosis.findings.sort_by_key(|finding| (finding.severity, finding.id));
    diagnosis
}
