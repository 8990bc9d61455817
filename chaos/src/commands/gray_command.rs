//! The `gray` command: nodes that half fail, real or simulated.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Stdio},
};

use anyhow::{Context as _, ensure};
use chaos::{
    history::{self, Op},
    kill,
    load::{Clients, Workload},
    report::Report,
    run::{self, RunConfig},
    scenario::Scenario,
    sim::cluster::{self, ClusterConfig},
};
use clap::Args;

use crate::{
    COULD_NOT_RUN, Place, REPORTS,
    commands::{children, seeds::Seeds, simulate::in_parallel},
    show, unless_ended, until_ended,
};

/// The library reads the faults and bounds. This command needs only the names and sizes.
const CASES: &str = include_str!("../../gray-cases.toml");
/// The simulation skips these cases, so `--pairs` spends no seed on them.
const LIVE_ONLY: [&str; 2] = ["dead-seeds", "unread-log"];
/// Low enough for unoptimised nodes on two cores to have a steady latency.
const LIVE_RECORDS_PER_SECOND: u32 = 200;

#[derive(Args)]
pub(crate) struct GrayArgs {
    /// Cases to run; `A+B` runs two at once [default: all]
    #[arg(value_name = "CASE")]
    cases: Vec<String>,
    /// Print the names of the cases
    #[arg(long, exclusive = true)]
    list: bool,
    /// Simulate the cluster instead of starting real processes; a seed replays a run exactly
    #[arg(long)]
    sim: bool,
    #[command(flatten)]
    seeds: Seeds,
    /// Run one pair of cases per seed, in rotation, instead of each case with every seed
    #[arg(long)]
    pairs: bool,
    /// Number of simulations to run in parallel
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Print every event of the simulation
    #[arg(long, requires = "sim")]
    trace: bool,
    /// Directory for the report and history of each failed run
    #[arg(long, value_name = "DIR", default_value = REPORTS)]
    dir: PathBuf,
    /// Simulate one seed in this process; a panic aborts it
    #[arg(long, hide = true, requires = "sim")]
    here: bool,
}

/// One seed of one case, or of several at once.
struct Job {
    name: String,
    seed: u64,
    nodes: u32,
    is_simulated: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Passed,
    Skipped,
    Failed,
}

impl Job {
    fn scenario(&self) -> Scenario {
        let (name, description) = (format!("gray/{}", self.name), "A node half fails".to_owned());
        Scenario { name, description, seconds: 0.0, steps: Vec::new() }
    }

    fn repeat(&self) -> String {
        let sim = if self.is_simulated { " --sim" } else { "" };
        format!("scripts/chaos gray {}{sim} --seed {}", self.name, self.seed)
    }

    /// A simulation's parent process also recognises a skipped run by this line.
    fn skipped_line(&self) -> String {
        format!("{}, seed {}: skipped", self.name, self.seed)
    }

    /// Prints the verdict, and keeps the report of a failed run.
    fn conclude(&self, report: &Report, ops: &[Op], dir: &Path) -> anyhow::Result<Verdict> {
        let Self { name, seed, .. } = self;
        let stall = format!("longest stall {:.1} s", report.longest_gap_ms as f64 / 1_000.0);
        match (report.holds(), report.events.is_empty()) {
            (true, true) => println!("{}", self.skipped_line()),
            (true, false) => println!("{name}, seed {seed}: passed, {stall}"),
            (false, _) => println!("{name}, seed {seed}: FAILED, {stall}"),
        }
        report.left_out.iter().for_each(|reason| println!("  skipped: {reason}"));
        if report.holds() {
            return Ok(if report.events.is_empty() { Verdict::Skipped } else { Verdict::Passed });
        }
        for event in &report.events {
            println!("  {} ms: {}, node {:?}", event.from_ms, event.what, event.nodes);
        }
        show(&report.anomalies);
        let kind = if self.is_simulated { "simulated" } else { "nodes" };
        let dir = dir.join(format!("gray-{name}-{}-{kind}-seed-{seed}", self.nodes));
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        fs::write(dir.join("report.json"), serde_json::to_vec(report)?)?;
        fs::write(dir.join("report.html"), report.to_html(ops))?;
        history::write_ops(&dir.join("history.jsonl"), ops)?;
        println!("  report: {}; reproduce with: {}", dir.display(), report.repeat);
        Ok(Verdict::Failed)
    }
}

/// Returns whether no run failed.
pub(crate) fn run(args: GrayArgs) -> anyhow::Result<bool> {
    let table: toml::Table = toml::from_str(CASES)?;
    if args.list {
        table.keys().for_each(|name| println!("{name}"));
        return Ok(true);
    }
    let jobs = jobs(&args, &table)?;
    let verdicts = if args.sim {
        let scratch = Place::new(None)?;
        let at = scratch.path;
        if args.here {
            let verdict = unless_ended(move || simulate_here(&args, &jobs[0], &at))??;
            return Ok(verdict != Verdict::Failed);
        }
        unless_ended(move || simulate_all(&args, &jobs, &at))??
    } else {
        jobs.iter().map(|job| run_live(&args, job)).collect::<anyhow::Result<Vec<_>>>()?
    };
    summarize(&verdicts)
}

/// Returns whether no run failed, or an error if none injected a fault.
fn summarize(verdicts: &[Verdict]) -> anyhow::Result<bool> {
    let count = |wanted: Verdict| verdicts.iter().filter(|verdict| **verdict == wanted).count();
    let (failed, skipped) = (count(Verdict::Failed), count(Verdict::Skipped));
    ensure!(
        skipped < verdicts.len(),
        "nothing was tested, because no run could inject its faults; provide what the `skipped` \
         lines name, or choose other cases"
    );
    println!("{failed} of {} runs failed, {skipped} skipped", verdicts.len());
    Ok(failed == 0)
}

fn jobs(args: &GrayArgs, table: &toml::Table) -> anyhow::Result<Vec<Job>> {
    let all: Vec<&str> = table.keys().map(String::as_str).collect();
    let mut eligible = all.clone();
    if args.sim && args.pairs {
        eligible.retain(|case| !LIVE_ONLY.contains(case));
    }
    let named: Vec<&str> = args.cases.iter().map(String::as_str).collect();
    let cases = if named.is_empty() { &eligible } else { &named };
    let job = |name: String, seed: u64| -> anyhow::Result<Job> {
        let parts = name.split('+').count();
        ensure!(parts <= 2, "{name}: at most two cases run at once; remove one, or --pairs");
        let mut nodes = 3;
        for part in name.split('+') {
            let unknown = || format!("unknown case {part}; use one of {}", all.join(", "));
            let least = table.get(part).with_context(unknown)?.get("nodes");
            nodes = least.and_then(toml::Value::as_integer).unwrap_or(0).max(nodes);
        }
        Ok(Job { name, seed, nodes: u32::try_from(nodes)?, is_simulated: args.sim })
    };
    // Rejects a misspelt case even if no seed chooses it.
    for case in cases {
        job((*case).to_owned(), 0)?;
    }
    let seeds = args.seeds.range()?;
    if args.pairs {
        return seeds.map(|seed| job(pair(cases, &eligible, seed), seed)).collect();
    }
    let runs = cases.iter().flat_map(|case| seeds.clone().map(move |seed| (*case, seed)));
    runs.map(|(case, seed)| job(case.to_owned(), seed)).collect()
}

/// Consecutive seeds rotate over `cases`, and each round moves on to every case's next partner.
/// The pair depends only on the seed, so several processes can split a range of seeds.
fn pair(cases: &[&str], partners: &[&str], seed: u64) -> String {
    let (round, index) = (seed / cases.len() as u64, seed % cases.len() as u64);
    let case = cases[index as usize];
    let own = partners.iter().position(|partner| *partner == case).unwrap_or(0);
    let distance = 1 + (round % (partners.len() as u64 - 1)) as usize;
    format!("{case}+{}", partners[(own + distance) % partners.len()])
}

fn run_live(args: &GrayArgs, job: &Job) -> anyhow::Result<Verdict> {
    let place = Place::new(None)?;
    let config = RunConfig {
        binary: kill::binary()?,
        directory: place.path.canonicalize()?,
        nodes: job.nodes,
        replication_factor: 3,
        flush: true,
        rate: LIVE_RECORDS_PER_SECOND,
        network: None,
        clients: Clients::Both,
        old_binary: None,
        scenario: job.scenario(),
        seed: job.seed,
        repeat: job.repeat(),
    };
    let verdict =
        match until_ended(run::run(&config, Workload::Records, |line| eprintln!("  {line}")))? {
            Ok(outcome) => job.conclude(&outcome.report, &outcome.ops, &args.dir)?,
            // Dead seeds can keep the cluster from forming, and the other cases should still run.
            Err(error) => {
                let error = anyhow::Error::from(error);
                println!("{}, seed {}: FAILED to run: {error:#}", job.name, job.seed);
                Verdict::Failed
            }
        };
    place.keep_unless(verdict != Verdict::Failed);
    Ok(verdict)
}

fn simulate_here(args: &GrayArgs, job: &Job, pki: &Path) -> anyhow::Result<Verdict> {
    let config = ClusterConfig {
        seed: job.seed,
        nodes: job.nodes,
        replication_factor: 3,
        flush: true,
        scenario: job.scenario(),
        keep_trace: args.trace,
        repeat: job.repeat(),
    };
    let outcome = cluster::run(&config, pki)?;
    outcome.trace.lines().iter().for_each(|line| println!("{line}"));
    job.conclude(&outcome.report, &outcome.ops, &args.dir)
}

/// Runs each job in its own process, as `chaos sim` does.
fn simulate_all(args: &GrayArgs, jobs: &[Job], scratch: &Path) -> anyhow::Result<Vec<Verdict>> {
    let start = |index: u64| -> anyhow::Result<Child> {
        let Job { name, seed, .. } = &jobs[index as usize];
        let mut command = children::this_program()?;
        command
            .args(["gray", name.as_str(), "--sim", "--here", "--seed"])
            .arg(seed.to_string())
            .arg("--dir")
            .arg(&args.dir)
            .args(args.trace.then_some("--trace"))
            .env("TMPDIR", scratch)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        children::start(&mut command).context("cannot start a simulation process")
    };
    let mut verdicts = Vec::new();
    in_parallel(0..jobs.len() as u64, args.jobs, start, |index, output| {
        let (job, status) = (&jobs[index as usize], output.status);
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(status.code() != Some(COULD_NOT_RUN.into()), "{}: {errors}", job.repeat());
        let printed = String::from_utf8_lossy(&output.stdout);
        print!("{printed}");
        if !matches!(status.code(), Some(0 | 1)) {
            println!("{}, seed {}: FAILED, {status}\n{errors}", job.name, job.seed);
        }
        verdicts.push(match (status.success(), printed.contains(&job.skipped_line())) {
            (true, true) => Verdict::Skipped,
            (true, false) => Verdict::Passed,
            (false, _) => Verdict::Failed,
        });
        Ok(())
    })?;
    Ok(verdicts)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn seeds_cover_every_pair_before_one_repeats() {
        let cases = ["a", "b", "c", "d"];
        let names: Vec<String> = (0..12).map(|seed| pair(&cases, &cases, seed)).collect();
        assert_eq!(names[..6], ["a+b", "b+c", "c+d", "d+a", "a+c", "b+d"]);
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), 12);
        assert_eq!(
            [0, 1, 2, 3].map(|seed| pair(&["c"], &cases, seed)),
            ["c+d", "c+a", "c+b", "c+d"]
        );
    }

    #[test]
    fn skipping_every_run_is_an_error() {
        assert!(summarize(&[Verdict::Skipped, Verdict::Skipped]).is_err());
        assert!(summarize(&[Verdict::Skipped, Verdict::Passed]).unwrap());
        assert!(!summarize(&[Verdict::Skipped, Verdict::Failed]).unwrap());
    }
}
