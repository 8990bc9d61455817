//! The `damage` command: damaged files on real or simulated nodes.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Output, Stdio},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use chaos::{
    check::Anomaly,
    damage::{self, Cell, Plan},
    kill,
};
use clap::{Args, ValueEnum};
use tokio::time::Instant;

use crate::{
    Place,
    commands::{children, simulate::in_parallel},
    unless_ended, until_ended,
};

#[derive(Args, Clone)]
pub(crate) struct DamageArgs {
    /// Simulate the cluster instead of starting real processes; a seed replays a run exactly
    #[arg(long)]
    sim: bool,
    /// Number of seeds to run, each with random damage or with the cell
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Run seeds against real processes for this many minutes
    #[arg(long, conflicts_with_all = ["sim", "seeds", "table"], value_parser = clap::value_parser!(u32).range(1..))]
    minutes: Option<u32>,
    /// Apply this damage: FILE:DAMAGE[+FILE:DAMAGE...]/ROLE/STOP[/running]
    #[arg(long)]
    cell: Option<Cell>,
    /// Apply the random damage to a single busy node, whose partitions have one replica
    #[arg(long, conflicts_with_all = ["cell", "table"])]
    sole: bool,
    /// Run the table of file kind, damage, role and stop
    #[arg(long, value_enum, conflicts_with_all = ["cell", "seeds"])]
    table: Option<Table>,
    /// Run only the table's runs whose name contains this text
    #[arg(long, requires = "table", value_name = "TEXT")]
    only: Option<String>,
    /// Print the table's runs instead of running them
    #[arg(long, requires = "table")]
    list: bool,
    /// Number of simulations to run in parallel
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Print every event of the simulation
    #[arg(long, requires = "sim")]
    trace: bool,
    /// Directory for the data and logs of real nodes, which are kept if a run fails [default: a
    /// temporary directory]
    #[arg(long, value_name = "DIR", conflicts_with = "sim")]
    dir: Option<PathBuf>,
    /// Simulate one seed in this process; a panic aborts it
    #[arg(long, hide = true, requires = "sim")]
    here: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Table {
    /// A few runs that include every file kind, damage, role and stop
    Covering,
    /// Every combination
    Full,
}

/// The run of one cluster.
#[derive(Clone)]
struct Run {
    is_simulated: bool,
    is_sole: bool,
    seed: u64,
    cell: Option<Cell>,
}

impl Run {
    fn plan(&self) -> Plan {
        match self.cell.clone() {
            Some(cell) => Plan::of_cell(cell, self.seed),
            None if self.is_sole => Plan::random_sole(self.seed),
            None => Plan::random(self.seed, self.is_simulated),
        }
    }

    /// The arguments that repeat it.
    fn words(&self) -> String {
        let mode = if self.is_simulated { " --sim" } else { "" };
        let cell = self.cell.as_ref().map(|cell| format!(" --cell {cell}")).unwrap_or_default();
        let role = if self.is_sole { " --sole" } else { "" };
        format!("damage{mode}{role} --seed {}{cell}", self.seed)
    }
}

/// The runs that the arguments select.
struct Runs {
    args: DamageArgs,
    table: Option<Vec<Run>>,
}

impl Runs {
    fn new(args: DamageArgs) -> Self {
        let table = args.table.map(|table| {
            let cells = match table {
                Table::Covering => damage::covering_cells(),
                Table::Full => damage::table(args.sim),
            };
            let text = args.only.as_deref().unwrap_or_default();
            let selected = (0..).zip(cells).filter(|(_, cell)| cell.to_string().contains(text));
            selected.map(|(index, cell)| args.run(index, Some(cell))).collect()
        });
        Self { args, table }
    }

    fn count(&self) -> u64 {
        let seeds = if self.args.minutes.is_some() { u64::MAX } else { self.args.seeds };
        self.table.as_ref().map_or(seeds, |table| table.len() as u64)
    }

    fn at(&self, index: u64) -> Run {
        match &self.table {
            Some(table) => table[index as usize].clone(),
            None => self.args.run(index, self.args.cell.clone()),
        }
    }
}

impl DamageArgs {
    const fn run(&self, index: u64, cell: Option<Cell>) -> Run {
        Run {
            is_simulated: self.sim,
            is_sole: self.sole,
            seed: self.seed.wrapping_add(index),
            cell,
        }
    }
}

/// Returns whether every run passed.
pub(crate) fn run(args: DamageArgs) -> anyhow::Result<bool> {
    let runs = Runs::new(args);
    ensure!(runs.count() > 0, "no run matches --only; see `chaos damage --table full --list`");
    if runs.args.list {
        (0..runs.count()).for_each(|index| println!("chaos {}", runs.at(index).words()));
        return Ok(true);
    }
    let (count, failed) = if runs.args.sim {
        let scratch = Place::new(None)?;
        let at = scratch.path;
        if runs.args.here {
            return unless_ended(move || simulate_here(&runs, &at))?;
        }
        (runs.count(), unless_ended(move || simulate_all(&runs, &at))??)
    } else {
        run_all_live(&runs)?
    };
    failed.iter().for_each(|run| println!("failed; reproduce with: chaos {}", run.words()));
    println!("{} of {count} runs passed", count - failed.len() as u64);
    Ok(failed.is_empty())
}

fn print_line(line: &str) {
    println!("{line}");
}

/// Returns the number of runs, and those that failed.
fn run_all_live(runs: &Runs) -> anyhow::Result<(u64, Vec<Run>)> {
    let (binary, started) = (kill::binary()?, Instant::now());
    let length = runs.args.minutes.map(|minutes| Duration::from_secs(60) * minutes);
    let (mut count, mut failed) = (0, Vec::new());
    while count < runs.count() && length.is_none_or(|length| started.elapsed() < length) {
        let run = runs.at(count);
        count += 1;
        println!("{}", run.words());
        let (plan, place) = (run.plan(), Place::new(runs.args.dir.as_deref())?);
        let directory = std::path::absolute(place.path.join(format!("damage-seed-{}", run.seed)))?;
        ensure!(!directory.exists(), "{} exists; remove it or change --dir", directory.display());
        fs::create_dir(&directory)?;
        let result = until_ended(damage::run_live(&plan, &binary, &directory, print_line))?;
        let has_passed = result.as_ref().is_ok_and(|anomalies| show(&plan, anomalies));
        if has_passed {
            fs::remove_dir_all(&directory)?;
        } else {
            failed.push(run);
        }
        place.keep_unless(has_passed);
        result?;
    }
    Ok((count, failed))
}

fn simulate_here(runs: &Runs, pki: &Path) -> anyhow::Result<bool> {
    let plan = runs.at(0).plan();
    let (anomalies, trace) = damage::simulate(&plan, pki, runs.args.trace, print_line)?;
    trace.lines().iter().for_each(|line| print_line(line));
    Ok(show(&plan, &anomalies))
}

/// Runs each simulation in its own process, as `chaos sim` does. Returns those that failed.
fn simulate_all(runs: &Runs, scratch: &Path) -> anyhow::Result<Vec<Run>> {
    let start = |index| -> anyhow::Result<Child> {
        let mut command = children::this_program()?;
        command
            .args(runs.at(index).words().split(' '))
            .arg("--here")
            .args(runs.args.trace.then_some("--trace"))
            .env("TMPDIR", scratch)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        children::start(&mut command).context("cannot start a simulation process")
    };
    let (mut failed, mut applied, mut skipped) = (Vec::new(), 0, 0);
    let report = |index, Output { status, stdout, stderr }| {
        let (run, errors) = (runs.at(index), String::from_utf8_lossy(&stderr));
        ensure!(status.code() != Some(crate::COULD_NOT_RUN.into()), "{}: {errors}", run.words());
        println!("{} {}", if status.success() { "ok" } else { "FAIL" }, run.words());
        let output = String::from_utf8_lossy(&stdout);
        applied += output.matches(" s: damaged node ").count();
        skipped += output.matches(" s: skipped: ").count();
        if !status.success() || runs.args.trace || runs.count() == 1 {
            print!("{output}{errors}");
        }
        failed.extend((!status.success()).then_some(run));
        Ok(())
    };
    in_parallel(0..runs.count(), runs.args.jobs, start, report)?;
    if !runs.args.trace {
        println!("{applied} faults applied, {skipped} skipped");
    }
    Ok(failed)
}

/// Prints the anomalies, and returns whether there are none.
fn show(plan: &Plan, anomalies: &[Anomaly]) -> bool {
    for anomaly in anomalies {
        let cell = anomaly.partition.and_then(|partition| plan.cell_of(partition));
        let cell = cell.map(|cell| format!(" (cell {cell})")).unwrap_or_default();
        println!("{ANOMALY_PREFIX}{anomaly}{cell}");
    }
    anomalies.is_empty()
}

/// Precedes each anomaly in the output.
pub(crate) const ANOMALY_PREFIX: &str = "  anomaly ";
