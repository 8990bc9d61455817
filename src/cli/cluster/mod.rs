//! `cluster`: bootstrap, status. `quorum`: describe and change the voters.

pub(super) mod can_stop;
pub(super) mod config;
pub(super) mod config_check;
pub(super) mod connection;
pub(super) mod control;
pub(super) mod dead_letters;
pub(super) mod directories;
pub(super) mod doctor;
pub(super) mod feature;
pub(super) mod node;
pub(super) mod restore;
pub(super) mod unregister;

use std::{collections::BTreeSet, time::Duration};

use clap::{Args, Subcommand};
use ottla_cluster::{
    BrokerState, BrokerSummary, ClusterSummary, FoundingSummary, LagFigures, MemberRole,
    MemberSummary, MovesSummary, NodeFigures,
};
use ottla_node::{BootstrapRequest, VotersChangeRequest, VotersRequest};
use tokio::time::{Instant, sleep};

use self::{
    control::Control,
    restore::{RestoreCluster, Unfence},
};
use super::{
    Shared,
    common::{
        failure::Failure,
        operator::{Endpoint, OperatorArgs, OperatorError},
        output::{EVERY, Out, label, progress, tell, warn},
    },
    server::recover::{self, RecoverArgs},
};

/// How often the progress of a voter change is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) const PEER_LEGEND: &str =
    "PEER is the internal Raft ID, assigned in the order of joining. Commands take the NODE.";

#[derive(Debug, Subcommand)]
pub(super) enum Cluster {
    /// Bootstrap a new cluster by choosing its initial voters; run once, against any node
    Bootstrap {
        #[command(flatten)]
        operator: OperatorArgs,
        /// Node IDs of the initial voters: one, three or five
        #[arg(long, required = true, value_delimiter = ',', value_name = "ID,...")]
        voters: Vec<u32>,
    },
    /// Show cluster health, and each node's replicas, leaders and replication lag; exits with 3 if there is no quorum
    Status {
        #[command(flatten)]
        operator: OperatorArgs,
    },
    /// Rebuild a cluster that lost every disk from its object store; run on one empty, stopped node
    Restore(RestoreCluster),
    /// Return the object store to the cluster that a mistaken restore has fenced, if the restored node was never started
    Unfence(Unfence),
}

#[derive(Debug, Subcommand)]
pub(super) enum Quorum {
    /// Show the metadata quorum's voters and learners, and their lag; PEER is a member's internal
    /// Raft ID, which can differ from its node ID
    Describe {
        #[command(flatten)]
        operator: OperatorArgs,
    },
    /// Promote a learner to voter once it has caught up
    AddVoter(Voter),
    /// Demote a voter to learner; the node remains a broker
    RemoveVoter(Voter),
    /// Transfer quorum leadership to a voter
    TransferLeader(Voter),
    /// Rebuild the quorum from one stopped node after a majority of voters is permanently lost
    Recover(RecoverArgs),
}

#[derive(Debug, Args)]
pub(super) struct Voter {
    /// Node ID
    node: u32,
    /// Directory ID, if the node has had more than one; see 'ottla quorum describe'
    #[arg(long, value_name = "ID")]
    directory: Option<String>,
    #[command(flatten)]
    operator: OperatorArgs,
}

pub(super) async fn run(command: Cluster, shared: &Shared, out: &mut Out) -> Result<(), Failure> {
    match command {
        Cluster::Bootstrap { operator, voters } => {
            bootstrap(&operator.endpoint(shared).await?, &voters, shared.timeout, out).await
        }
        Cluster::Status { operator } => {
            status(&Control::connect(&operator, shared).await?, shared.timeout, out).await
        }
        Cluster::Restore(args) => restore::cluster(&args, out).await,
        Cluster::Unfence(args) => restore::unfence(&args, out).await,
    }
}

pub(super) async fn run_quorum(
    command: Quorum,
    shared: &Shared,
    out: &mut Out,
) -> Result<(), Failure> {
    match command {
        Quorum::Describe { operator } => {
            describe(&Control::connect(&operator, shared).await?, shared.timeout, out).await
        }
        Quorum::Recover(args) => recover::run(&args, out).await,
        Quorum::AddVoter(voter) => {
            change(voter, VotersChangeRequest::Add, "is a voter", shared, out).await
        }
        Quorum::RemoveVoter(voter) => {
            change(voter, VotersChangeRequest::Remove, "is no voter", shared, out).await
        }
        Quorum::TransferLeader(voter) => {
            change(voter, VotersChangeRequest::Lead, "leads the quorum", shared, out).await
        }
    }
}

async fn bootstrap(
    operator: &Endpoint,
    voters: &[u32],
    timeout: Duration,
    out: &mut Out,
) -> Result<(), Failure> {
    let named: BTreeSet<u32> = voters.iter().copied().collect();
    if named.len() < voters.len() {
        return Err(Failure::usage("--voters contains a duplicate node ID"));
    }
    if named.len().is_multiple_of(2) {
        let text =
            "warning: an even number of voters tolerates no more failures than one voter fewer";
        eprintln_people(out, text)?;
    }
    let request = BootstrapRequest { voters: named };
    let founded: FoundingSummary = operator.post("/cluster/bootstrap", &request, timeout).await?;
    if out.is_json() {
        return out.json(&founded);
    }
    let FoundingSummary { cluster_id, voters, unconfirmed, leader } = founded;
    out.note(&format!("bootstrapped cluster {cluster_id} with voters {}", listed(&voters)))?;
    if !unconfirmed.is_empty() {
        let unconfirmed = listed(&unconfirmed);
        out.note(&format!("voters {unconfirmed} have not confirmed yet; no action is needed"))?;
    }
    match leader {
        Some(leader) => out.note(&format!("node {leader} is the metadata quorum leader")),
        None => out.note("no quorum leader yet: check 'ottla cluster status' and the node logs"),
    }
}

fn listed(nodes: &[u32]) -> String {
    nodes.iter().map(u32::to_string).collect::<Vec<_>>().join(", ")
}

fn eprintln_people(out: &Out, text: &str) -> Result<(), Failure> {
    use std::io::Write as _;
    if !out.is_json() {
        writeln!(std::io::stderr(), "{text}")?;
    }
    Ok(())
}

async fn status(control: &Control, timeout: Duration, out: &mut Out) -> Result<(), Failure> {
    let status = control.status(timeout).await?;
    let summary = &status.summary;
    if out.is_json() {
        out.json(&status)?;
    } else {
        standing(summary, out)?;
        if !summary.nodes.is_empty() {
            out.note("")?;
            nodes(&summary.nodes, out)?;
        }
        let warnings = status.warnings.iter().map(|warning| format!("Warning: {warning}."));
        for line in remarks(summary).into_iter().chain(warnings) {
            out.note(&line)?;
        }
    }
    if summary.standing.leader.is_some() {
        return Ok(());
    }
    let problem = status.problem.as_deref().unwrap_or("no quorum leader is known: see /readyz");
    Err(OperatorError::NoQuorum(problem.into()).into())
}

fn standing(summary: &ClusterSummary, out: &mut Out) -> Result<(), Failure> {
    let dash = || "-".to_owned();
    let columns = [
        "node",
        "member",
        "cluster",
        "leader",
        "applied",
        "brokers",
        "partitions",
        "leaderless",
        "under-replicated",
        "under-min-isr",
    ];
    let figures = summary.nodes.iter().filter_map(|node| node.figures.as_ref());
    let under_min_isr: u64 = figures.map(|figures| figures.under_min_isr).sum();
    out.rows(&[&summary.standing], &columns, |one| {
        let brokers = match one.data.fenced {
            0 => one.data.brokers.to_string(),
            fenced => format!("{}, {fenced} fenced", one.data.brokers),
        };
        vec![
            one.node.to_string(),
            if one.member { "yes" } else { "no" }.to_owned(),
            one.cluster_id.clone().unwrap_or_else(dash),
            one.leader.map_or_else(dash, |leader| leader.to_string()),
            one.applied.to_string(),
            brokers,
            one.data.partitions.to_string(),
            one.data.leaderless.to_string(),
            one.data.under_replicated.to_string(),
            under_min_isr.to_string(),
        ]
    })
}

/// What each node holds, how far it is behind, and what the way to the others has cost it.
fn nodes(nodes: &[BrokerSummary], out: &mut Out) -> Result<(), Failure> {
    let columns = [
        "node",
        "state",
        "replicas",
        "offline",
        "leaders",
        "bytes",
        "lag records",
        "lag bytes",
        "lag s",
        "isr shrinks",
        "isr expands",
        "sent",
        "received",
        "cpu s",
    ];
    out.rows(nodes, &columns, |one| {
        let said = |figure: fn(&NodeFigures) -> u64| {
            let figure = one.figures.as_ref().map(figure);
            figure.map_or_else(|| "-".to_owned(), |figure| figure.to_string())
        };
        let cpu = one.figures.as_ref().map(|figures| seconds(figures.cluster_cpu_ms));
        let LagFigures { records, bytes, time_ms, .. } = one.lag;
        vec![
            one.node.to_string(),
            label(one.state.name()).to_owned(),
            said(|node| node.replicas),
            said(|node| node.offline_replicas),
            said(|node| node.leaders),
            said(|node| node.bytes),
            records.to_string(),
            bytes.to_string(),
            seconds(time_ms),
            said(|node| node.isr_shrinks),
            said(|node| node.isr_expands),
            said(|node| node.sent_bytes),
            said(|node| node.received_bytes),
            cpu.unwrap_or_else(|| "-".to_owned()),
        ]
    })
}

/// What an operator should know besides.
fn remarks(summary: &ClusterSummary) -> Vec<String> {
    let mut remarks = Vec::new();
    let MovesSummary { running, waiting, by_balancer } = summary.standing.data.moves;
    let figures = summary.nodes.iter().filter_map(|node| node.figures.as_ref());
    let planned: u64 = figures.filter_map(|figures| figures.planned_moves).sum();
    if running + waiting > 0 || planned > 0 {
        remarks.push(format!(
            "Reassignments: {running} running, {waiting} waiting for an offline node or log \
             directory. The balancer started {by_balancer} of them and has planned {planned} \
             more. See 'ottla topic reassign --verify'."
        ));
    }
    let silent = summary.nodes.iter().filter(|node| node.state == BrokerState::Silent);
    let silent: Vec<u32> = silent.map(|node| node.node).collect();
    if !silent.is_empty() {
        let silent = listed(&silent);
        remarks.push(format!("No response from node(s) {silent}: their metrics are missing."));
    }
    remarks
}

fn seconds(ms: u64) -> String {
    format!("{}.{}", ms / 1_000, ms % 1_000 / 100)
}

async fn describe(control: &Control, timeout: Duration, out: &mut Out) -> Result<(), Failure> {
    let described = control.quorum(timeout).await?;
    if out.is_json() {
        return out.json(&described);
    }
    out.note(&format!(
        "leader {}, term {}, committed {}{}",
        described.leader,
        described.term,
        described.committed,
        if described.changing { ", voter change in progress" } else { "" }
    ))?;
    let columns = ["node", "role", "peer", "log end", "lag", "active", "directory"];
    out.rows(&described.members, &columns, |one| {
        vec![
            one.node.to_string(),
            one.role.to_string(),
            one.peer.to_string(),
            one.log_end.to_string(),
            one.behind.to_string(),
            if one.active { "yes" } else { "no" }.to_owned(),
            one.directory.clone(),
        ]
    })?;
    out.legend(PEER_LEGEND)
}

async fn change(
    voter: Voter,
    change: VotersChangeRequest,
    outcome: &str,
    shared: &Shared,
    out: &mut Out,
) -> Result<(), Failure> {
    let Voter { node, directory, operator } = voter;
    let (control, timeout) = (Control::connect(&operator, shared).await?, shared.timeout);
    let timeout_ms = u64::try_from(timeout.as_millis()).ok();
    let request = VotersRequest { change, node, directory, timeout_ms };
    // If the status is unavailable, the change itself reports why.
    let zones =
        if change == VotersChangeRequest::Lead { None } else { control.zones(timeout).await };
    let (id, is_promotion) = (node.cast_signed(), change == VotersChangeRequest::Add);
    if let Some(risk) = zones.as_ref().and_then(|it| it.voter_change_warning(id, is_promotion)) {
        warn(risk);
    }
    let watching = async {
        // Only an addition may take its time: the learner has to catch up.
        if change == VotersChangeRequest::Add {
            watch(&control, node, timeout).await;
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        done = control.change_voters(&request, timeout) => done?,
        () = watching => {}
    }
    if out.is_json() {
        return out.json(&serde_json::json!({ "node": node, "outcome": outcome }));
    }
    let result = match change {
        VotersChangeRequest::Add => "is a voter",
        VotersChangeRequest::Remove => "is no longer a voter",
        VotersChangeRequest::Lead => "is the quorum leader",
    };
    out.note(&format!("node {node} {result}"))
}

/// Shows a learner's lag: in a progress bar on a terminal, otherwise in periodic lines.
async fn watch(control: &Control, node: u32, timeout: Duration) {
    let mut bar: Option<indicatif::ProgressBar> = None;
    let mut said = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let Ok(now) = control.quorum(timeout).await else { continue };
        let learner =
            now.members.iter().find(|one| one.node == node && one.role == MemberRole::Learner);
        let Some(learner) = learner else { continue };
        let bar = bar.get_or_insert_with(|| {
            progress(Some(now.committed), &format!("node {node} catching up"))
        });
        bar.set_length(now.committed);
        bar.set_position(learner.log_end.min(now.committed));
        if bar.is_hidden() && said.elapsed() >= EVERY {
            said = Instant::now();
            // Whoever has closed standard error wants to know nothing.
            let _ = tell(bar, &how_far(learner));
        }
    }
}

fn how_far(learner: &MemberSummary) -> String {
    let MemberSummary { node, behind, active, .. } = learner;
    let silent = if *active { "" } else { ", and has not responded recently" };
    format!("node {node} is {behind} entries behind{silent}")
}
