//! The `zones` command: real or simulated clusters in three zones.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{self, Child, Stdio},
};

use anyhow::{Context as _, ensure};
use chaos::{
    kill,
    zones::{self, Options, Plan, Report},
};
use clap::Args;

use crate::{
    COULD_NOT_RUN, Output, Place,
    commands::{children, seeds::Seeds, simulate::in_parallel},
    unless_ended, until_ended,
};

#[derive(Args)]
pub(crate) struct ZonesArgs {
    /// Simulate the cluster instead of starting real processes; a seed replays a run exactly
    #[arg(long)]
    sim: bool,
    #[command(flatten)]
    seeds: Seeds,
    #[command(flatten)]
    options: Options,
    /// Number of simulations to run in parallel
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Print every event of the simulation
    #[arg(long, requires = "sim", conflicts_with = "output")]
    trace: bool,
    /// Directory that keeps the data and logs of real nodes [default: a temporary directory that is
    /// kept if a run fails]
    #[arg(long, value_name = "DIR", conflicts_with = "sim")]
    dir: Option<PathBuf>,
    /// Output format; JSON has one line per seed, with the cost of each node
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
    /// Simulate one seed in this process; a panic aborts it
    #[arg(long, hide = true, requires = "sim")]
    here: bool,
}

impl ZonesArgs {
    fn plan(&self, seed: u64) -> anyhow::Result<Plan> {
        Plan::new(&self.options, seed, self.sim)
    }

    /// Prints a report, and returns whether its run passed.
    fn show(&self, report: &Report) -> anyhow::Result<bool> {
        match self.output {
            Output::Text => println!("{report}"),
            Output::Json => println!("{}", serde_json::to_string(report)?),
        }
        Ok(report.has_passed())
    }
}

/// Returns whether every seed passed.
pub(crate) fn run(args: ZonesArgs) -> anyhow::Result<bool> {
    let (seeds, output) = (args.seeds.count, args.output);
    let failed = if args.sim {
        let scratch = Place::new(None)?;
        let at = scratch.path;
        if args.here {
            return unless_ended(move || simulate_here(&args, &at))?;
        }
        unless_ended(move || simulate_all(&args, &at))??
    } else {
        run_all_live(&args)?
    };
    for plan in &failed {
        eprintln!("failed; reproduce with: chaos {}", plan.arguments().join(" "));
    }
    if output == Output::Text {
        println!("{} of {seeds} seeds passed", seeds - failed.len() as u64);
    }
    Ok(failed.is_empty())
}

fn print_progress(line: &str) {
    eprintln!("{line}");
}

/// Returns the plans that failed.
fn run_all_live(args: &ZonesArgs) -> anyhow::Result<Vec<Plan>> {
    let binary = kill::binary()?;
    let mut failed = Vec::new();
    for seed in args.seeds.range()? {
        let (plan, place) = (args.plan(seed)?, Place::new(args.dir.as_deref())?);
        let directory = std::path::absolute(place.path.join(format!("zones-seed-{seed}")))?;
        ensure!(!directory.exists(), "{} exists; remove it or change --dir", directory.display());
        fs::create_dir(&directory)?;
        let result = until_ended(zones::run_live(&plan, &binary, &directory, print_progress))?;
        place.keep_unless(result.as_ref().is_ok_and(Report::has_passed));
        if !args.show(&result?)? {
            failed.push(plan);
        }
    }
    Ok(failed)
}

fn simulate_here(args: &ZonesArgs, pki: &Path) -> anyhow::Result<bool> {
    let (report, trace) =
        zones::simulate(&args.plan(args.seeds.first)?, pki, args.trace, print_progress)?;
    trace.lines().iter().for_each(|line| println!("{line}"));
    args.show(&report)
}

/// Runs each seed in its own process, as `chaos sim` does. Returns the plans that failed.
fn simulate_all(args: &ZonesArgs, scratch: &Path) -> anyhow::Result<Vec<Plan>> {
    let start = |seed| -> anyhow::Result<Child> {
        let mut command = children::this_program()?;
        command
            .args(args.plan(seed)?.arguments())
            .arg("--here")
            .args(args.trace.then_some("--trace"))
            .args((args.output == Output::Json).then_some("--output=json"))
            .env("TMPDIR", scratch)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        children::start(&mut command).context("cannot start a simulation process")
    };
    let mut failed = Vec::new();
    in_parallel(args.seeds.range()?, args.jobs, start, |seed, output| {
        let process::Output { status, stdout, stderr } = output;
        let timeline = String::from_utf8_lossy(&stderr);
        ensure!(status.code() != Some(COULD_NOT_RUN.into()), "seed {seed}: {timeline}");
        if !status.success() {
            eprintln!("{timeline}seed {seed}: {status}");
            failed.push(args.plan(seed)?);
        } else if args.seeds.count == 1 {
            eprint!("{timeline}");
        }
        print!("{}", String::from_utf8_lossy(&stdout));
        Ok(())
    })?;
    Ok(failed)
}
