//! Runs the checks inside a node, for the console.
//!
//! The console reaches nodes over the cluster listener, which proves nothing about their advertised
//! addresses. It therefore omits the `addresses` check.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use clap::ValueEnum as _;
use ottla_client::{Client, ClientError, ClientSecurity, Connect};
use ottla_console::tools::{HealthFinding, HealthReport, SkippedChecks};

use super::{
    diagnose,
    diagnosis::{Check, Diagnosis, Fault, Finding, Severity, Skip, Status, name},
    facts::{Contact, Gap, Node},
    gather, print,
};

/// The most objects of an entry, and the most entries for one ID.
const SHOWN_MAX: usize = 10;
const SKIPS_MAX: usize = 50;

pub(crate) async fn report(
    client: &Client,
    connect: Arc<dyn Connect>,
    limit: Duration,
) -> Result<HealthReport, ClientError> {
    let mut facts = gather::facts(client, &ClientSecurity::default(), connect, limit).await?;
    facts.nodes.iter_mut().for_each(explain_missing_contact);
    let checks = Check::value_variants().iter().copied();
    let checks: Vec<_> = checks.filter(|check| *check != Check::Addresses).collect();
    let mut diagnosis = diagnose(&facts, &checks);
    // "This machine" is one of the nodes, whose skew has its own finding.
    diagnosis.findings.retain(|it| it.id != Fault::ClockSkew || it.object != "cluster");
    Ok(summarize(&diagnosis, &checks))
}

/// Replaces the gaps that blame the node's advertised address.
fn explain_missing_contact(node: &mut Node) {
    let gap = match &node.contact {
        Contact::Reached | Contact::NotAdvertised => return,
        Contact::Unreachable(_) if node.fenced => {
            Gap::new("the node is offline", "start the node, then check again")
        }
        Contact::Unreachable(error) => Gap::new(
            format!("the console cannot reach the node over the cluster listener: {error}"),
            "check that the node is running, and that the nodes reach each other over UDP",
        ),
        Contact::Misdirected(other) => Gap::new(
            format!("the node advertises the same address as {other}"),
            "give each node its own address in advertised.listeners",
        ),
    };
    node.directories = Err(gap.clone());
    node.report = Err(gap.clone());
    node.clock = Err(gap.clone());
    node.tiering = Err(gap.clone());
    node.settings = Err(gap.clone());
    node.features = Err(gap);
}

fn summarize(diagnosis: &Diagnosis, checks: &[Check]) -> HealthReport {
    let (mut findings, mut omitted_findings) = (Vec::new(), 0);
    for same_id in diagnosis.findings.chunk_by(|a, b| a.id == b.id) {
        let mut entries = Vec::<HealthFinding>::new();
        for Finding { id, severity, object, cause, next, .. } in same_id {
            let known = entries.iter().position(|it| it.cause == *cause && it.next == *next);
            if let Some(entry) = known.and_then(|index| entries.get_mut(index)) {
                entry.object_count += 1;
                entry.objects.extend((entry.object_count <= SHOWN_MAX).then(|| object.clone()));
            } else if entries.len() < SHOWN_MAX {
                entries.push(HealthFinding {
                    id: name(id),
                    severity: if *severity == Severity::Error { "error" } else { "warning" },
                    objects: vec![object.clone()],
                    object_count: 1,
                    cause: cause.clone(),
                    next: next.clone(),
                });
            } else {
                omitted_findings += 1;
            }
        }
        findings.append(&mut entries);
    }
    let status = match diagnosis.verdict().status() {
        Status::Healthy => "healthy",
        Status::Warnings => "warnings",
        Status::Incomplete => "incomplete",
        Status::Errors => "errors",
    };
    let (checks, skipped) = (print::results(diagnosis, checks), skipped(&diagnosis.skipped));
    HealthReport { status, checks, findings, omitted_findings, skipped }
}

fn skipped(skips: &[Skip]) -> Vec<SkippedChecks> {
    let mut entries = BTreeMap::<(&str, &str), (BTreeSet<Check>, BTreeSet<&str>)>::new();
    for Skip { check, object, reason, next } in skips {
        let (checks, objects) = entries.entry((reason, next)).or_default();
        checks.insert(*check);
        objects.insert(object);
    }
    let entries = entries.into_iter().take(SKIPS_MAX);
    let entries = entries.map(|((reason, next), (checks, objects))| SkippedChecks {
        checks: checks.iter().map(name).collect(),
        objects: objects.iter().take(SHOWN_MAX).map(|&object| object.to_owned()).collect(),
        object_count: objects.len(),
        reason: reason.to_owned(),
        // The console has no such flag.
        next: next.replace(gather::OR_RAISE_TIMEOUT, ""),
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_bounded_and_counts_what_it_omits() {
        let mut diagnosis = Diagnosis::default();
        for topic in 0..25 {
            diagnosis.report(Fault::MinIsrLow, &format!("topic {topic}"), "same", "next");
        }
        for topic in 0..25 {
            diagnosis.report(Fault::MinIsrHigh, "topic t", format!("cause {topic}"), "next");
        }
        let report = summarize(&diagnosis, &[Check::Settings]);
        assert_eq!((report.status, report.checks["settings"]), ("warnings", "warnings"));
        assert_eq!((report.findings[0].objects.len(), report.findings[0].object_count), (10, 25));
        assert_eq!((report.findings.len(), report.omitted_findings), (11, 15));
    }

    #[test]
    fn the_console_can_remove_the_timeout_flag() {
        assert!(crate::common::failure::CHECK_CLUSTER.ends_with(gather::OR_RAISE_TIMEOUT));
    }
}
