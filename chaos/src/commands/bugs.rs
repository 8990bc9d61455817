//! Checks that the suite detects planted bugs, one at a time.
//!
//! A node has a bug if it is built with the `planted-bugs` feature and `OTTLA_PLANTED_BUG` names the
//! bug. Replication bugs run in real nodes, and all others in the simulation. Each
//! run is a separate process, whose nodes inherit the variable.

use std::{collections::BTreeSet, fs, path::Path, process::Stdio};

use anyhow::{Context as _, bail};
use chaos::{
    check::{Anomaly, Kind},
    load::Workload,
};
use clap::Args;

use crate::{
    commands::{children, damage_command::ANOMALY_PREFIX, link_command},
    unless_ended,
};

#[derive(Args)]
pub(crate) struct BugsArgs {
    /// Plant only the bug with this name
    #[arg(long)]
    bug: Option<String>,
    /// Workload whose bugs to plant; all but `records` run in the simulation
    #[arg(long, value_enum, default_value_t = Workload::Records)]
    workload: Workload,
    /// Plant the bugs of cluster links instead, in the simulation
    #[arg(long, conflicts_with = "workload")]
    link: bool,
    /// Plant the bugs of damage repair instead, in the simulation
    #[arg(long, conflicts_with_all = ["workload", "link"])]
    damage: bool,
    /// Plant the bugs of half-failed nodes instead, in the simulation
    #[arg(long, conflicts_with_all = ["workload", "link", "damage"])]
    gray: bool,
    /// Maximum number of runs per bug
    #[arg(long, default_value_t = 10)]
    runs: u64,
    /// Seed of the first run
    #[arg(long, default_value_t = 0)]
    seed: u64,
}

/// What nodes are told, the scenario that should show it, and how many records are written per second.
const PLANTED: [(&str, &str, u32); 6] = [
    // The suite's disks take no write to a file while it is synced: rarely written ones are those that
    // have acknowledged more than they hold.
    ("acknowledge-before-flush", "power-cut-slow-disk", 10),
    ("acknowledge-before-journal-sync", "power-cut-slow-disk", 10),
    ("skip-truncation", "leader-cut-off", 1_000),
    ("ignore-leader-epoch", "leader-cut-off", 1_000),
    ("grow-isr-early", "late-replica", 1_000),
    ("serve-past-high-watermark", "leader-cut-off", 1_000),
];

/// The bugs that the default workload must find in the simulation, whose small journal is reused
/// within a run. Each comes with the anomalies that reveal it. A partition whose replicas have all
/// lost records is unavailable.
const SIMULATED: [(&str, &[Kind]); 1] =
    [("sync-without-write-buffer", &[Kind::LostWrite, Kind::LostRead, Kind::Unavailable])];

/// A bug of release 0.4.0 whose code no longer exists. Its name stays valid for scripts.
const RETIRED: &str = "rewrite-block-without-records";

/// The same for the transactional workload.
const TRANSACTIONAL: [(&str, &[Kind]); 4] = [
    ("stable-offset-off-by-one", &[Kind::AbortedRead, Kind::UncommittedRead, Kind::ReadCycle]),
    (
        "drop-marker-after-failover",
        &[
            Kind::HangingTransaction,
            Kind::TornTransaction,
            Kind::LostTransaction,
            Kind::AbortedRead,
        ],
    ),
    ("commit-offsets-on-abort", &[Kind::TornOffsets]),
    ("assign-before-revocation", &[Kind::TwoOwners]),
];

/// The same for the registry workload.
const REGISTRY: [(&str, &[Kind]); 3] = [
    ("registry-writer-skips-catch-up", &[Kind::IdReused, Kind::SchemaChanged, Kind::LostSchema]),
    ("registry-acknowledge-before-marker", &[Kind::StaleRead]),
    ("registry-read-without-barrier", &[Kind::StaleRead]),
];

/// The same for the queue workload.
const QUEUE: [(&str, &[Kind]); 2] = [
    ("share-confirm-before-commit", &[Kind::ProcessedTwice, Kind::LostRead]),
    ("share-gaps-are-finished", &[Kind::GroupSkip]),
];

/// The same for the tiered workload. Nodes verify what they read, so a wrong bucket shows as records
/// that the final read cannot reach. Only the archiver's simulation finds `tier-unknown-is-failed`,
/// because a node uploads the deleted chunk again before it evicts the records.
const TIERED: [(&str, &[Kind]); 3] = [
    ("tier-evict-unverified", &[Kind::LostWrite, Kind::LostTransaction]),
    ("tier-skip-reconciliation", &[Kind::LostWrite, Kind::Disagreement]),
    ("tier-count-twice", &[Kind::LostWrite]),
];

/// The same for `chaos link`.
const LINK: [(&str, &[Kind]); 2] = [
    ("link-skip-abort", &[Kind::HangingTransaction]),
    ("link-drop-control-batches", &[Kind::Diverged]),
];

/// The bugs that `chaos damage` must find, each with a cell that reaches the faulty code.
const DAMAGE: [(&str, &str); 4] = [
    ("elect-first-report", "partition:remove/leader/all-killed"),
    ("missing-is-deleted", "oldest-segment:remove/leader/clean"),
    ("serve-unverified", "closed-segment:flip/leader/clean"),
    ("repair-stops-early", "closed-segment:remove/follower/clean"),
];

/// Every violation of liveness is [`Kind::Unavailable`], so only its message identifies it.
const STALL: &str = "stalled for";
const LATENCY: &str = "the median write takes";
const ISR_CHANGES: &str = "the ISR changed";
const ELECTIONS: &str = "the quorum lost its leader";

/// The bugs that `chaos gray` must find, each with its case and the violations that reveal it.
const GRAY: [(&str, &str, &[&str]); 6] = [
    ("slow-return-without-backoff", "flapping-disk", &[ISR_CHANGES]),
    ("replaced-node-keeps-serving", "hung-metadata-sync", &[STALL]),
    ("cut-leader-never-resigns", "cut-from-followers", &[STALL]),
    ("hung-leader-never-resigns", "hung-data-write", &[STALL, LATENCY]),
    ("timeouts-ignore-delays", "saturated-everywhere", &[ELECTIONS]),
    ("slow-metadata-disk-counts-as-hung", "slow-metadata-sync", &[ISR_CHANGES]),
];

/// What a node logs when it enables a bug.
const CONFESSION: &str = "an injected bug is enabled";

/// Plants each until a run finds it, and prints a table of them. False where one is not found.
pub(crate) fn run(args: BugsArgs) -> anyhow::Result<bool> {
    let scratch = tempfile::Builder::new().prefix("ottla-chaos-bugs-").tempdir()?;
    let at = scratch.path().to_owned();
    unless_ended(move || all(&args, &at))?
}

fn all(args: &BugsArgs, scratch: &Path) -> anyhow::Result<bool> {
    let wanted = |name: &str| args.bug.as_deref().is_none_or(|bug| bug == name);
    let in_simulation: Option<&[(&str, &[Kind])]> = match args.workload {
        _ if args.link => Some(&LINK),
        Workload::Transactions => Some(&TRANSACTIONAL),
        Workload::Registry => Some(&REGISTRY),
        Workload::Queue => Some(&QUEUE),
        Workload::Tiered => Some(&TIERED),
        _ => None,
    };
    let known: Vec<_> = match in_simulation {
        _ if args.damage => DAMAGE.map(|(name, _)| name).to_vec(),
        _ if args.gray => GRAY.map(|(name, ..)| name).to_vec(),
        Some(bugs) => bugs.iter().map(|(name, _)| *name).collect(),
        None => [&PLANTED.map(|it| it.0)[..], &SIMULATED.map(|it| it.0)].concat(),
    };
    if !known.iter().any(|name| wanted(name)) {
        if wanted(RETIRED) {
            println!("{RETIRED} was skipped, because segments get no direct writes");
            return Ok(true);
        }
        bail!(
            "unknown bug; use one of {}, another --workload, --link, --damage or --gray",
            known.join(", ")
        );
    }
    println!("{:<34} {:>4}  found as", "bug", "runs");
    let mut all_found = true;
    for (index, bug) in known.into_iter().enumerate().filter(|(_, name)| wanted(name)) {
        let mut found = None;
        for run in 1..=args.runs {
            let seed = args.seed + run - 1;
            let (kinds, place) = if args.damage {
                (damaged(bug, DAMAGE[index].1, seed, scratch)?, format!("seed {seed}"))
            } else if args.gray {
                let (_, case, violations) = GRAY[index];
                (half_failed(bug, case, violations, seed, scratch)?, format!("{case}, seed {seed}"))
            } else if let Some(bugs) = in_simulation {
                (simulated(args, bug, bugs[index].1, seed, scratch)?, format!("seed {seed}"))
            } else if let Some((_, kinds)) = SIMULATED.iter().find(|(name, _)| *name == bug) {
                (simulated(args, bug, kinds, seed, scratch)?, format!("seed {seed}"))
            } else {
                let (_, scenario, rate) = PLANTED[index];
                (one(bug, scenario, rate, seed, scratch)?, scenario.to_owned())
            };
            if !kinds.is_empty() {
                found = Some((run, kinds, place));
                break;
            }
        }
        match found {
            Some((runs, kinds, place)) => {
                let kinds: Vec<_> = kinds.iter().map(ToString::to_string).collect();
                println!("{bug:<34} {runs:>4}  {} in {place}", kinds.join(", "));
            }
            None => {
                println!("{bug:<34} {:>4}  not found", args.runs);
                all_found = false;
            }
        }
    }
    Ok(all_found)
}

/// The kinds of anomalies among `expected` that one simulated seed finds.
fn simulated(
    args: &BugsArgs,
    bug: &str,
    expected: &[Kind],
    seed: u64,
    scratch: &Path,
) -> anyhow::Result<Vec<Kind>> {
    let directory = tempfile::tempdir_in(scratch)?;
    let mut command = children::this_program()?;
    let report = if args.link {
        // Only a failover has open transactions to abort.
        command.args(["link", "--sim", "--ending", "failback"]);
        link_command::report_file(directory.path(), true, seed)
    } else if args.workload == Workload::Records {
        // Only busy nodes use write buffers, and another replica hides the loss unless all lose power.
        command.args(["sim", "blackout", "--rate", "600"]);
        directory.path().join(format!("blackout-3-simulated-seed-{seed}/report.json"))
    } else {
        command.args(["sim", "--workload", args.workload.name()]);
        directory.path().join(format!("random-3-simulated-seed-{seed}/report.json"))
    };
    command
        .args(["--here", "--trace", "--seed", &seed.to_string(), "--dir"])
        .arg(directory.path())
        .env("OTTLA_PLANTED_BUG", bug)
        .env("TMPDIR", scratch)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let child = children::output(children::start(&mut command)?)?;
    let errors = String::from_utf8_lossy(&child.stderr);
    let mut kinds =
        found(&report).with_context(|| format!("{bug} with seed {seed}: {}", errors.trim()))?;
    check_enabled(bug, &String::from_utf8_lossy(&child.stdout))?;
    kinds.retain(|kind| expected.contains(kind));
    Ok(kinds)
}

fn check_enabled(bug: &str, trace: &str) -> anyhow::Result<()> {
    if !trace.contains(CONFESSION) {
        bail!(
            "the simulated nodes did not enable the planted bug {bug}: build the suite with `cargo \
             build -p ottla -p chaos --features ottla/planted-bugs`"
        );
    }
    Ok(())
}

/// The kinds of anomalies in one seed of a cell. Any kind counts, because other safeguards turn
/// some losses into an outage, but the same seed must pass without the bug.
fn damaged(bug: &str, cell: &str, seed: u64, scratch: &Path) -> anyhow::Result<Vec<Kind>> {
    let words = format!("damage --sim --seed {seed} --cell {cell}");
    let run = |bug: Option<&str>| {
        let mut command = children::this_program()?;
        command
            .args(words.split(' '))
            .args(["--here", "--trace"])
            .envs(bug.map(|bug| ("OTTLA_PLANTED_BUG", bug)))
            .env("TMPDIR", scratch)
            .stdout(Stdio::piped());
        anyhow::Ok(children::output(children::start(&mut command)?)?)
    };
    let planted = run(Some(bug))?;
    let output = String::from_utf8_lossy(&planted.stdout);
    let kind_in = |line: &str| {
        let (name, _) = line.strip_prefix(ANOMALY_PREFIX)?.split_once(':')?;
        serde_json::from_value(name.into()).ok()
    };
    let mut kinds: BTreeSet<Kind> = output.lines().filter_map(kind_in).collect();
    match planted.status.code() {
        Some(_) => check_enabled(bug, &output)?,
        // An assertion aborted the simulation.
        None => kinds.extend([Kind::NodeFailed]),
    }
    if !kinds.is_empty() && !run(None)?.status.success() {
        bail!("`chaos {words}` also fails without a planted bug");
    }
    Ok(kinds.into_iter().collect())
}

/// The kinds of the `expected` violations in one seed of a gray case. The same seed must pass
/// without the bug.
fn half_failed(
    bug: &str,
    case: &str,
    expected: &[&str],
    seed: u64,
    scratch: &Path,
) -> anyhow::Result<Vec<Kind>> {
    let directory = tempfile::tempdir_in(scratch)?;
    let words = format!("gray {case} --sim --seed {seed}");
    let run = |bug: Option<&str>| {
        let mut command = children::this_program()?;
        command
            .args(words.split(' '))
            .args(["--here", "--trace", "--dir"])
            .arg(directory.path())
            .envs(bug.map(|bug| ("OTTLA_PLANTED_BUG", bug)))
            .env("TMPDIR", scratch)
            .stdout(Stdio::piped());
        anyhow::Ok(children::output(children::start(&mut command)?)?)
    };
    let planted = run(Some(bug))?;
    if !matches!(planted.status.code(), Some(0 | 1)) {
        bail!("`chaos {words}` reached no verdict with {bug}: {}", planted.status);
    }
    check_enabled(bug, &String::from_utf8_lossy(&planted.stdout))?;
    let mut kinds = BTreeSet::new();
    // Only a failed run leaves a report.
    for entry in fs::read_dir(directory.path())? {
        let report: Verdict =
            serde_json::from_slice(&fs::read(entry?.path().join("report.json"))?)?;
        for anomaly in report.anomalies {
            if expected.iter().any(|phrase| anomaly.says.contains(*phrase)) {
                kinds.insert(anomaly.kind);
            }
        }
    }
    if !kinds.is_empty() && !run(None)?.status.success() {
        bail!("`chaos {words}` also fails without a planted bug");
    }
    Ok(kinds.into_iter().collect())
}

/// The kinds of anomalies that one live run finds.
fn one(
    bug: &str,
    scenario: &str,
    rate: u32,
    seed: u64,
    scratch: &Path,
) -> anyhow::Result<Vec<Kind>> {
    let directory = tempfile::tempdir_in(scratch)?;
    // The run kills its nodes when it receives SIGTERM.
    let mut command = children::this_program()?;
    command
        .args(["run", scenario, "--seed", &seed.to_string(), "--rate", &rate.to_string()])
        .args(["--output", "json", "--dir"])
        .arg(directory.path())
        .env("OTTLA_PLANTED_BUG", bug)
        .env("TMPDIR", scratch)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let child = children::output(children::start(&mut command)?)?;
    let said = fs::read_to_string(directory.path().join("node-1.log")).unwrap_or_default();
    if !said.contains(CONFESSION) {
        bail!(
            "the nodes did not enable the planted bug {bug}: build them with `cargo build -p ottla -p \
             chaos --features ottla/planted-bugs`; error output: {}",
            String::from_utf8_lossy(&child.stderr).trim()
        );
    }
    let mut kinds = found(&directory.path().join("report.json")).with_context(|| {
        format!("{scenario} with seed {seed}: {}", String::from_utf8_lossy(&child.stderr).trim())
    })?;
    // A busy machine can cause these without a bug. A client that has given up records no longer
    // tracks them, so it may also write duplicates.
    let gave_up = kinds.contains(&Kind::GivenUp);
    kinds.retain(|kind| match kind {
        Kind::Unavailable | Kind::Unread | Kind::GivenUp => false,
        Kind::Duplicate => !gave_up,
        _ => true,
    });
    Ok(kinds)
}

/// The part that all reports have in common.
#[derive(serde::Deserialize)]
struct Verdict {
    anomalies: Vec<Anomaly>,
}

fn found(report: &Path) -> anyhow::Result<Vec<Kind>> {
    let report: Verdict = serde_json::from_slice(&fs::read(report)?)?;
    let mut kinds: Vec<Kind> = report.anomalies.iter().map(|anomaly| anomaly.kind).collect();
    kinds.sort_unstable();
    kinds.dedup();
    Ok(kinds)
}
