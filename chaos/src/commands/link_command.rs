//! The `link` command: two clusters with a cluster link, real or simulated.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::{Child, Output, Stdio},
};

use anyhow::{Context as _, ensure};
use chaos::{
    kill,
    link::{self, Ending, LinkConfig, Report},
};
use clap::Args;

use crate::{
    Place,
    commands::{children, seeds::Seeds, simulate::in_parallel},
    show, unless_ended, until_ended,
};

#[derive(Args, Clone)]
pub(crate) struct LinkArgs {
    /// Simulate the clusters instead of starting real processes; a seed replays a run exactly
    #[arg(long)]
    sim: bool,
    #[command(flatten)]
    seeds: Seeds,
    /// Number of simulated seeds to run in parallel
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Duration of the first round of faults, in seconds; later rounds take half as long
    #[arg(long, default_value_t = 10.0, value_parser = seconds)]
    seconds: f64,
    /// How the clients move to the mirror [default: promote for even seeds, failback for odd ones]
    #[arg(long, value_enum)]
    ending: Option<Ending>,
    /// Print every event of the simulation
    #[arg(long, requires = "sim")]
    trace: bool,
    /// Directory for each run's `link.json`, and for the data and logs of real nodes [default: a
    /// temporary directory that is kept if real nodes fail]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Simulate one seed in this process; a panic aborts it
    #[arg(long, hide = true, requires = "sim")]
    here: bool,
}

fn seconds(text: &str) -> Result<f64, String> {
    let seconds = text.parse().ok().filter(|seconds| (2.0..=300.0).contains(seconds));
    seconds.ok_or_else(|| "expected 2 to 300 seconds".to_owned())
}

impl LinkArgs {
    fn config(&self, seed: u64) -> LinkConfig {
        LinkConfig::new(seed, self.seconds, self.ending)
    }

    /// The arguments that run one seed.
    fn words(&self, seed: u64) -> String {
        let mode = if self.sim { " --sim" } else { "" };
        let ending = self.config(seed).ending.name();
        format!("link{mode} --seed {seed} --seconds {} --ending {ending}", self.seconds)
    }
}

/// Returns whether every seed passed.
pub(crate) fn run(args: &LinkArgs) -> anyhow::Result<bool> {
    let failed = if args.sim {
        let scratch = Place::new(None)?;
        let (args, at) = (args.clone(), scratch.path);
        if args.here {
            return unless_ended(move || simulate_here(&args, &at))?;
        }
        unless_ended(move || simulate_all(&args, &at))??
    } else {
        run_all_live(args)?
    };
    for seed in &failed {
        println!("seed {seed} fails; reproduce with: chaos {}", args.words(*seed));
    }
    println!("{} of {} seeds passed", args.seeds.count - failed.len() as u64, args.seeds.count);
    Ok(failed.is_empty())
}

/// The report of a seed within `--dir`.
pub(crate) fn report_file(dir: &Path, is_simulated: bool, seed: u64) -> PathBuf {
    run_directory(dir, is_simulated, seed).join("link.json")
}

fn run_directory(dir: &Path, is_simulated: bool, seed: u64) -> PathBuf {
    dir.join(format!("link-{}seed-{seed}", if is_simulated { "simulated-" } else { "" }))
}

/// Returns the seeds that failed.
fn run_all_live(args: &LinkArgs) -> anyhow::Result<Vec<u64>> {
    let binary = kill::binary()?;
    let mut failed = Vec::new();
    for seed in args.seeds.range()? {
        let place = Place::new(args.dir.as_deref())?;
        let directory = run_directory(&place.path, false, seed);
        ensure!(!directory.exists(), "{} exists; remove it or change --dir", directory.display());
        let run = link::run_live(args.config(seed), &binary, &directory, |line| println!("{line}"));
        let report = match until_ended(run)? {
            Ok(report) => report,
            Err(error) => {
                return Err(error).context(format!("run failed; see {}", place.keep().display()));
            }
        };
        println!("seed {seed}, {}: {:?}", args.config(seed).ending.name(), report.counts);
        show_failure(&report);
        save(&report, &report_file(&place.path, false, seed))?;
        if !place.keep_unless(report.anomalies.is_empty()) {
            failed.push(seed);
        }
    }
    Ok(failed)
}

fn simulate_here(args: &LinkArgs, pki: &Path) -> anyhow::Result<bool> {
    let config = args.config(args.seeds.first);
    let (report, trace) = link::simulate(config, pki, args.trace)?;
    trace.lines().iter().for_each(|line| println!("{line}"));
    println!("seed {}, {}: {:?}, {trace:?}", args.seeds.first, config.ending.name(), report.counts);
    if !report.anomalies.is_empty() {
        report.timeline.iter().for_each(|line| println!("  {line}"));
    }
    show_failure(&report);
    if let Some(dir) = &args.dir {
        save(&report, &report_file(dir, true, args.seeds.first))?;
    }
    Ok(report.anomalies.is_empty())
}

/// Runs each seed in its own process, as `chaos sim` does. Returns the seeds that failed.
fn simulate_all(args: &LinkArgs, scratch: &Path) -> anyhow::Result<Vec<u64>> {
    let start = |seed| -> anyhow::Result<Child> {
        let mut command = children::this_program()?;
        command
            .args(args.words(seed).split(' '))
            .arg("--here")
            .args(args.trace.then_some("--trace"))
            .args(args.dir.iter().flat_map(|dir| [OsStr::new("--dir"), dir.as_os_str()]))
            .env("TMPDIR", scratch)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        children::start(&mut command).context("cannot start a simulation process")
    };
    let mut failed = Vec::new();
    in_parallel(
        args.seeds.range()?,
        args.jobs,
        start,
        |seed, Output { status, stdout, stderr }| {
            print!("{}", String::from_utf8_lossy(&stdout));
            let errors = String::from_utf8_lossy(&stderr);
            ensure!(status.code() != Some(crate::COULD_NOT_RUN.into()), "seed {seed}: {errors}");
            if !status.success() {
                eprintln!("{errors}seed {seed}: {status}");
                failed.push(seed);
            }
            Ok(())
        },
    )?;
    Ok(failed)
}

/// Prints the link's last status, its cutover reports and the anomalies of a failed run.
fn show_failure(report: &Report) {
    if report.anomalies.is_empty() {
        return;
    }
    if let Some(status) = &report.status {
        println!(
            "  link {} is {:?}; problems: {:?}",
            status.spec.name, status.state, status.problems
        );
        for topic in &status.topics {
            topic.partitions.iter().for_each(|it| println!("    {}: {it:?}", topic.name));
        }
    }
    report.cutovers.iter().for_each(|cutover| println!("  {cutover:?}"));
    show(&report.anomalies);
}

fn save(report: &Report, file: &Path) -> anyhow::Result<()> {
    let json = serde_json::to_vec_pretty(report)?;
    let written =
        file.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(file, json));
    written.with_context(|| format!("cannot write {}", file.display()))
}
