//! The command that breaks simulated nodes.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs,
    ops::Range,
    path::{Path, PathBuf},
    process::{Child, ExitStatus, Output, Stdio},
    sync::mpsc,
    thread,
};

use anyhow::{Context as _, bail, ensure};
use chaos::{
    history::{self, TransactionSummary},
    load::Workload,
    report::Report,
    scenario::Scenario,
    sim::{
        self, SimConfig,
        cluster::{self, ClusterConfig, Outcome},
    },
};
use clap::Args;
use parking_lot::Mutex;

use crate::{
    COULD_NOT_RUN, Place, REPORTS,
    commands::{
        children,
        suite::{fault, named_scenario, random_scenario, show_counts, validate},
    },
    show, unless_ended,
};

#[derive(Args, Clone)]
pub(crate) struct SimArgs {
    /// Name of a built-in scenario (see `chaos scenarios`), or a scenario file [default: random
    /// faults]
    scenario: Option<String>,
    /// Clients that run during the faults
    #[arg(long, value_enum, default_value_t = Workload::Records)]
    workload: Workload,
    /// Number of seeds to run, each in its own process
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of seeds to run in parallel
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Number of nodes; all are voters. With one node, the only faults are crashes
    #[arg(long, default_value_t = 3)]
    nodes: u32,
    /// Number of replicas per partition
    #[arg(long, default_value_t = 3)]
    replication_factor: i16,
    /// Flush each write to disk before acknowledging it
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    flush: bool,
    /// Records produced per second, by the default workload on a cluster. From about 500, nodes use
    /// their write buffers [default: 100]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Duration of the random faults, in simulated seconds; 30 for the registry, and 10 for the
    /// other workloads besides records
    #[arg(long, default_value_t = 20.0)]
    #[arg(default_value_ifs([
        ("workload", "transactions", "10"),
        ("workload", "registry", "30"),
        ("workload", "queue", "10"),
        ("workload", "tiered", "10"),
    ]))]
    seconds: f64,
    /// Average number of random faults per minute; 10 for the registry, and 30 for the other
    /// workloads besides records
    #[arg(long, default_value_t = 20.0)]
    #[arg(default_value_ifs([
        ("workload", "transactions", "30"),
        ("workload", "registry", "10"),
        ("workload", "queue", "30"),
        ("workload", "tiered", "30"),
    ]))]
    per_minute: f64,
    /// Types of random fault, comma-separated, or `all` [default: depends on the workload]
    #[arg(long, value_delimiter = ',', value_parser = fault)]
    fault: Vec<String>,
    /// Number of crashes, with --nodes 1
    #[arg(long, default_value_t = 6)]
    crashes: u32,
    /// Print every event, including packets
    #[arg(long)]
    trace: bool,
    /// File for the minimised scenario that reproduces the first failing seed [default:
    /// `fewest.toml` beside its report]
    #[arg(long, value_name = "FILE")]
    shrink: Option<PathBuf>,
    /// Directory for the report of every run, which `scripts/chaos` summarises. By default only
    /// failed runs are kept, in ./chaos-reports
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Run one seed in this process; a panic aborts it
    #[arg(long, hide = true)]
    here: bool,
}

/// Of how many anomalies the operations are shown that prove them.
const SHOWN: usize = 2;
/// As many lines are reported of what a run said last that ended by itself.
const LAST_LINES: usize = 20;

/// Runs simulated nodes.
pub(crate) fn run(args: &SimArgs) -> anyhow::Result<bool> {
    if args.seeds == 0 {
        bail!("--seeds must be at least 1");
    }
    if args.nodes == 1 && args.workload != Workload::Records {
        bail!("the {} workload needs a simulated cluster; pass --nodes 3", args.workload.name());
    }
    if args.rate.is_some() && (args.nodes == 1 || args.workload != Workload::Records) {
        bail!("--rate applies only to the default workload on several nodes; remove it");
    }
    let place = Place::new(None)?;
    let (args, at) = (args.clone(), place.path);
    unless_ended(move || match (args.here, args.nodes) {
        (true, 1) => alone(&args),
        (true, _) => once(&args, &at),
        (false, _) => all(&args, &at),
    })?
}

/// One seed of a node that is alone.
fn alone(args: &SimArgs) -> anyhow::Result<bool> {
    let (seed, crashes, keep_trace) = (args.seed, args.crashes, args.trace);
    let report = sim::run(SimConfig { seed, crashes, keep_trace })?;
    for line in report.trace.lines() {
        println!("{line}");
    }
    println!("seed {seed}: {:?}, {:?} in {:?}", report.summary, report.trace, report.took);
    show(&report.anomalies);
    if let Some(broken) = &report.broken {
        println!("  run aborted: {broken}");
    }
    Ok(report.holds())
}

/// One seed of a cluster, with certificates in the directory `pki`.
fn once(args: &SimArgs, pki: &Path) -> anyhow::Result<bool> {
    let outcome = cluster::run_at_rate(&config(args, args.seed)?, args.workload, args.rate, pki)?;
    tell(args, &outcome)?;
    Ok(outcome.report.holds())
}

fn config(args: &SimArgs, seed: u64) -> anyhow::Result<ClusterConfig> {
    let scenario = match &args.scenario {
        Some(name) => named_scenario(name)?,
        None => random_scenario(args.workload, &args.fault, args.seconds, args.per_minute, seed),
    };
    validate(&scenario, args.workload, args.nodes, args.replication_factor)?;
    Ok(ClusterConfig {
        seed,
        nodes: args.nodes,
        replication_factor: args.replication_factor,
        flush: args.flush,
        scenario,
        keep_trace: args.trace,
        repeat: repeat(args, seed),
    })
}

/// Writes to a file the fewest steps that still show what went wrong, and runs them once more.
fn shorten(args: &SimArgs, file: &Path, scratch: &Path) -> anyhow::Result<()> {
    let write = |scenario: &Scenario| {
        let text = toml::to_string(scenario)?;
        fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
    };
    let again = SimArgs {
        scenario: Some(file.display().to_string()),
        dir: None,
        fault: Vec::new(),
        ..args.clone()
    };
    let shortest = config(args, args.seed)?.scenario.shrink(|shorter| {
        println!("  minimising: trying {} steps", shorter.steps.len());
        write(shorter)?;
        let status = start(&again, args.seed, Stdio::null, scratch)?.wait()?;
        ensure!(!could_not_run(status), "cannot run scenario {}", file.display());
        Ok(!status.success())
    })?;
    write(&shortest)?;
    println!("minimised scenario, saved in {}:", file.display());
    start(&again, args.seed, Stdio::inherit, scratch)?.wait()?;
    println!("reproduce with: {}", repeat(&again, args.seed));
    Ok(())
}

/// Where in `dir` is kept what came of a run.
fn place_of(dir: &Path, scenario: &Scenario, nodes: u32, seed: u64) -> PathBuf {
    dir.join(format!("{}-{nodes}-simulated-seed-{seed}", scenario.name))
}

/// Keeps the report of a run, and where something does not hold, a page that proves it.
fn keep(dir: &Path, Outcome { report, ops, .. }: &Outcome) -> anyhow::Result<()> {
    let dir = place_of(dir, &report.scenario, report.nodes, report.seed);
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    fs::write(dir.join("report.json"), serde_json::to_vec(report)?)?;
    if !report.holds() {
        fs::write(dir.join("report.html"), report.to_html(ops))?;
        history::write_ops(&dir.join("history.jsonl"), ops)?;
    }
    Ok(())
}

/// Runs a seed once more in which something does not hold, and keeps all that happens.
fn keep_trace(dir: &Path, args: &SimArgs, seed: u64, scratch: &Path) -> anyhow::Result<()> {
    let again = SimArgs { trace: true, dir: Some(dir.to_owned()), ..args.clone() };
    let output = children::output(start(&again, seed, Stdio::piped, scratch)?)?;
    let dir = place_of(dir, &config(args, seed)?.scenario, args.nodes, seed);
    fs::write(dir.join("trace.txt"), output.stdout)
        .with_context(|| format!("cannot write to {}", dir.display()))?;
    println!("  report, history and trace: {}", dir.display());
    Ok(())
}

/// Prints what came of a run, and keeps its report if that is asked for.
fn tell(args: &SimArgs, outcome: &Outcome) -> anyhow::Result<()> {
    let Outcome { report, ops, trace } = outcome;
    for line in trace.lines() {
        println!("{line}");
    }
    let Report { seed, summary, seconds, longest_gap_ms, .. } = report;
    println!("seed {seed}: {summary:?}, longest gap {longest_gap_ms} ms, {trace:?} in {seconds} s");
    show_counts(ops);
    for left_out in &report.left_out {
        println!("  skipped: {left_out}");
    }
    if !report.holds() {
        for event in &report.events {
            println!("  {} ms: {}, node {:?}", event.from_ms, event.what, event.nodes);
        }
    }
    show(&report.anomalies);
    for id in report.anomalies.iter().take(SHOWN).flat_map(|anomaly| &anomaly.proof) {
        if let Some(op) = ops.get(*id) {
            println!("  operation {id}: {op:?}");
        }
    }
    args.dir.as_ref().map_or(Ok(()), |dir| keep(dir, outcome))
}

/// All seeds. Each in a process of its own: when a node crashes, tokio drops its tasks in an order
/// that depends on how many tasks the process has had; and a panic ends the process. What they leave
/// behind then is in the directory `scratch`.
fn all(args: &SimArgs, scratch: &Path) -> anyhow::Result<bool> {
    // What is wrong with the scenario is so with each seed.
    config(args, args.seed)?;
    let kept = args.dir.clone().unwrap_or_else(|| REPORTS.into());
    let mut failed = Vec::new();
    let mut first_broken = None;
    let mut total = TransactionSummary::default();
    let mut report = |seed: u64, output: Output| -> anyhow::Result<()> {
        if matches!(output.status.code(), Some(0 | 1)) || could_not_run(output.status) {
            let printed = String::from_utf8_lossy(&output.stdout);
            print!("{printed}");
            total += printed.lines().find_map(|line| line.parse().ok()).unwrap_or_default();
        } else if args.nodes > 1 {
            let args = SimArgs { dir: Some(kept.clone()), ..args.clone() };
            tell(&args, &cluster::broken_off(&config(&args, seed)?, last_words(&output)))?;
        }
        if !output.status.success() {
            eprint!("{}", String::from_utf8_lossy(&output.stderr));
            if args.nodes > 1 && !could_not_run(output.status) {
                keep_trace(&kept, args, seed, scratch)?;
                first_broken.get_or_insert(seed);
            }
            println!("seed {seed} fails; reproduce with: {}", repeat(args, seed));
            failed.push(seed);
        }
        Ok(())
    };
    let start_seed = |seed| start(args, seed, Stdio::piped, scratch);
    in_parallel(
        args.seed..args.seed.saturating_add(args.seeds),
        args.jobs,
        start_seed,
        &mut report,
    )?;
    if let Some(seed) = first_broken {
        let beside = place_of(&kept, &config(args, seed)?.scenario, args.nodes, seed);
        let file = args.shrink.clone().unwrap_or_else(|| beside.join("fewest.toml"));
        shorten(&SimArgs { seed, ..args.clone() }, &file, scratch)?;
    }
    let (seeds, held) = (args.seeds, args.seeds - failed.len() as u64);
    if args.workload == Workload::Transactions {
        println!("all seeds: {total}");
    }
    println!("{held} of {seeds} seeds passed");
    Ok(failed.is_empty())
}

/// Runs the seeds with `jobs` processes at all times, and reports them in the order of the seeds.
pub(crate) fn in_parallel(
    seeds: Range<u64>,
    jobs: usize,
    start: impl Fn(u64) -> anyhow::Result<Child> + Sync,
    mut report: impl FnMut(u64, Output) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (first, count) = (seeds.start, seeds.end - seeds.start);
    let seeds = Mutex::new(seeds);
    let next_seed = || seeds.lock().next();
    let run = |seed| {
        let child = start(seed)?;
        children::output(child).context("cannot wait for a simulation process")
    };
    thread::scope(|scope| {
        let (finished, outputs) = mpsc::sync_channel(0);
        for _ in 0..count.min(jobs.max(1) as u64) {
            let finished = finished.clone();
            scope.spawn(move || {
                while let Some(seed) = next_seed()
                    && finished.send((seed, run(seed))).is_ok()
                {}
            });
        }
        drop(finished);
        let (mut early, mut due) = (BTreeMap::new(), first);
        for (seed, output) in outputs {
            early.insert(seed, output?);
            while let Some(output) = early.remove(&due) {
                report(due, output)?;
                due += 1;
            }
        }
        Ok(())
    })
}

/// Whether a run of one seed said so. One that a panic ended did not.
fn could_not_run(status: ExitStatus) -> bool {
    status.code() == Some(i32::from(COULD_NOT_RUN))
}

/// How a run ended by itself, and what it said then.
fn last_words(Output { status, stderr, .. }: &Output) -> String {
    let said = String::from_utf8_lossy(stderr);
    let lines: Vec<_> = said.lines().collect();
    let last = lines[lines.len().saturating_sub(LAST_LINES)..].join("\n");
    format!("the simulation exited unexpectedly ({status}): {last}")
}

/// A run of one seed, in a process of its own, whose temporary files are in `scratch`.
fn start(
    args: &SimArgs,
    seed: u64,
    output: fn() -> Stdio,
    scratch: &Path,
) -> anyhow::Result<Child> {
    let dir = args.dir.iter().flat_map(|dir| [OsStr::new("--dir"), dir.as_os_str()]);
    let mut command = children::this_program()?;
    command
        .args(["sim", "--here"])
        .args(options(args, seed))
        .args(args.trace.then_some("--trace"))
        .args(dir)
        .env("TMPDIR", scratch)
        .stdout(output())
        .stderr(output());
    children::start(&mut command).context("cannot start a simulation process")
}

fn repeat(args: &SimArgs, seed: u64) -> String {
    format!("cargo run --profile sim -p chaos -- sim {}", options(args, seed).join(" "))
}

/// What runs one seed of these.
fn options(args: &SimArgs, seed: u64) -> Vec<String> {
    let mut options: Vec<String> = args.scenario.iter().cloned().collect();
    let values = [
        ("seed", seed.to_string()),
        ("nodes", args.nodes.to_string()),
        ("replication-factor", args.replication_factor.to_string()),
        ("flush", args.flush.to_string()),
        ("rate", args.rate.map(|rate| rate.to_string()).unwrap_or_default()),
        ("seconds", args.seconds.to_string()),
        ("per-minute", args.per_minute.to_string()),
        ("fault", args.fault.join(",")),
        ("crashes", args.crashes.to_string()),
    ];
    for (name, value) in values.into_iter().filter(|(_, value)| !value.is_empty()) {
        options.extend([format!("--{name}"), value]);
    }
    if args.workload != Workload::Records {
        options.extend(["--workload", args.workload.name()].map(str::to_owned));
    }
    options
}
