//! The command line of the chaos suite. Exits with 0 where everything holds, 1 where not.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "the output of a command")]

mod bugs;
mod children;
mod simulate;
mod suite;

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::ExitCode,
    thread,
    time::Duration,
};

use anyhow::Context as _;
use chaos::{
    check::Anomaly,
    grow::{self, GrowConfig},
    hangup,
    kill::{self, KillConfig},
    quorum::{
        self, QuorumConfig, Report,
        learner::{self, Latency, Memory},
        lost,
    },
    replicas::{self, Fault, Length, ReplicasConfig},
};
use clap::{Args, Parser, Subcommand, ValueEnum};
use tempfile::TempDir;
use tokio::{
    signal::{
        ctrl_c,
        unix::{SignalKind, signal},
    },
    sync::oneshot,
};

/// Breaks Ottla nodes and checks that nothing acknowledged is lost
#[derive(Parser)]
#[command(name = "chaos", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// A cluster of real processes and clients that work, to which a scenario is done
    Run(suite::RunArgs),
    /// The scenarios that come along
    Scenarios,
    /// Plants mistakes in real nodes, one after the other, and says how many runs find each
    Bugs(bugs::BugsArgs),
    /// Holds a recorded history to the rules again
    Check {
        /// The history of a run, `history.jsonl`
        file: PathBuf,
    },
    /// Writes the page of a run anew, from its `report.json` and `history.jsonl`
    Page {
        /// Where the run kept them
        dir: PathBuf,
    },
    /// Whole nodes in a simulation, under faults that a seed repeats
    Sim(simulate::SimArgs),
    /// A real process, killed again and again
    Kill(KillArgs),
    /// Real nodes of a cluster, whose quorum's leader is killed or paused, or whose voters change
    Quorum(QuorumArgs),
    /// Real nodes, of which a learner was away for many records and catches up by a snapshot
    Learner(LearnerArgs),
    /// Real nodes that lose the majority of their voters, and what is recovered from the survivor
    Lost(LostArgs),
    /// Real nodes that replicate records, killed, paused, or stopped and started again
    Replicas(ReplicasArgs),
    /// Real nodes under load, to which an empty one is added that gets its share
    Grow(GrowArgs),
}

#[derive(Args)]
struct KillArgs {
    /// How often the node is killed
    #[arg(long, default_value_t = 20)]
    rounds: u32,
    /// Decides the load and the times of the kills
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Where to keep the node's data and output; a temporary directory where none
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(Args)]
struct QuorumArgs {
    /// How many nodes, all of them voters
    #[arg(long, default_value_t = 3)]
    nodes: u32,
    /// How often the leader is killed or paused, by turns
    #[arg(long, default_value_t = 50)]
    rounds: u32,
    /// Grow from one voter to three and five, and shrink to three others, instead
    #[arg(long, conflicts_with_all = ["nodes", "rounds"])]
    grow: bool,
    /// Decides the load, and when and for how long a leader is away
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// How to print what came of it
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

#[derive(Args)]
struct LearnerArgs {
    /// How many records of metadata the learner misses; fewer than 20,000 need no snapshot
    #[arg(long, default_value_t = 1_000_000)]
    records: u64,
    /// How often it catches up, all but the first time with an empty disk; a disk that stalls for a
    /// moment decides the 99th percent of one time
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Decides the pauses of clients
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// How to print what came of it
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

#[derive(Args)]
struct LostArgs {
    /// Decides the pauses of clients
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// How to print what came of it
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

#[derive(Args)]
struct ReplicasArgs {
    /// How many nodes, all of them voters
    #[arg(long, default_value_t = 3)]
    nodes: u32,
    /// How many of them hold each partition
    #[arg(long, default_value_t = 3)]
    replication_factor: i16,
    /// How often something is done to a node
    #[arg(long, default_value_t = 20)]
    rounds: u32,
    /// Go on for that long instead
    #[arg(long, conflicts_with = "rounds")]
    minutes: Option<u64>,
    /// Decides the load, and what is done to whom and when
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// What is done
    #[arg(long, value_enum, default_value_t = Faults::All)]
    fault: Faults,
    /// Where to keep the nodes' data and output; a temporary directory where none
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// How to print what came of it
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

#[derive(Args)]
struct GrowArgs {
    /// How much lies on each of the first nodes, in MiB
    #[arg(long, default_value_t = 512)]
    mib: u64,
    /// The balancer's throttle: how many bytes a second a node takes of what moves
    #[arg(long, default_value_t = 8 << 20, value_name = "BYTES")]
    throttle: u64,
    /// How many records a second are written meanwhile
    #[arg(long, default_value_t = 200)]
    rate: u32,
    /// For how many seconds writes are measured before and after
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Decides the load
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// How to print what came of it
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Faults {
    Kill,
    Pause,
    Stop,
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Output {
    Text,
    Json,
}

/// The exit code where nothing is known of the promises; 1 says that one was broken.
const COULD_NOT_RUN: u8 = 2;

fn main() -> ExitCode {
    ottla::base::abort_on_panic();
    match run(Cli::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(COULD_NOT_RUN)
        }
    }
}

/// Whether every promise held.
fn run(command: Command) -> anyhow::Result<bool> {
    Ok(match command {
        Command::Run(args) => suite::run(args)?,
        Command::Scenarios => suite::list(),
        Command::Bugs(args) => bugs::run(args)?,
        Command::Check { file } => suite::check(&file)?,
        Command::Page { dir } => suite::page(&dir)?,
        Command::Sim(args) => simulate::run(&args)?,
        Command::Kill(args) => kill(&args)?,
        Command::Quorum(args) => quorum(&args)?,
        Command::Learner(args) => learner(&args)?,
        Command::Lost(args) => lost(&args)?,
        Command::Replicas(args) => replicas(&args)?,
        Command::Grow(args) => grow(&args)?,
    })
}

/// Where reports are kept unless somebody names a directory, as `scripts/chaos` has it.
const REPORTS: &str = "chaos-reports";

/// Where a run keeps its files: in a directory that was named, or else in one that is removed unless
/// it is kept.
struct Place {
    path: PathBuf,
    temporary: Option<TempDir>,
}

impl Place {
    fn new(named: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = named else {
            let temporary = tempfile::Builder::new().prefix("ottla-chaos-").tempdir()?;
            return Ok(Self { path: temporary.path().to_owned(), temporary: Some(temporary) });
        };
        fs::create_dir_all(path).with_context(|| format!("cannot make {}", path.display()))?;
        Ok(Self { path: path.to_owned(), temporary: None })
    }

    fn keep(self) -> PathBuf {
        self.temporary.map_or(self.path, TempDir::keep)
    }

    /// Keeps the directory if the run failed. Returns `passed`.
    fn keep_unless(self, passed: bool) -> bool {
        if !passed {
            eprintln!("node data and logs are kept in {}", self.keep().display());
        }
        passed
    }
}

fn kill(args: &KillArgs) -> anyhow::Result<bool> {
    let KillArgs { rounds, seed, .. } = *args;
    let running = async |binary, directory, progress: &mut dyn FnMut(String)| {
        let config = KillConfig { binary, directory, rounds, seed };
        kill::run(&config, |round, acknowledged| {
            progress(format!("round {round} of {rounds}: {acknowledged} records acknowledged"));
        })
        .await
    };
    let (report, place) = run_live(args.dir.as_deref(), Output::Text, running)?;
    println!("{:?}", report.summary);
    show(&report.anomalies);
    Ok(place.keep_unless(report.anomalies.is_empty()))
}

fn quorum(args: &QuorumArgs) -> anyhow::Result<bool> {
    let QuorumArgs { nodes, rounds, seed, .. } = *args;
    on_nodes(None, args.output, async |binary, directory, progress| {
        let config = QuorumConfig { binary, directory, nodes, rounds, seed };
        match args.grow {
            true => quorum::grow(&config, progress).await,
            false => quorum::break_leaders(&config, progress).await,
        }
    })
}

fn learner(args: &LearnerArgs) -> anyhow::Result<bool> {
    on_nodes(None, args.output, async |binary, directory, progress| {
        let LearnerArgs { rounds, seed, .. } = *args;
        let config = QuorumConfig { binary, directory, nodes: 4, rounds, seed };
        learner::run(&config, args.records, progress).await
    })
}

fn grow(args: &GrowArgs) -> anyhow::Result<bool> {
    on_nodes(None, args.output, async |binary, directory, progress| {
        let config = GrowConfig {
            binary,
            directory,
            ballast_mib: args.mib,
            throttle_bytes_per_second: args.throttle,
            records_per_second: args.rate,
            usual: Duration::from_secs(args.seconds),
            seed: args.seed,
        };
        grow::run(&config, progress).await
    })
}

fn lost(args: &LostArgs) -> anyhow::Result<bool> {
    on_nodes(None, args.output, async |binary, directory, progress| {
        let config = QuorumConfig { binary, directory, nodes: 4, rounds: 1, seed: args.seed };
        lost::run(&config, progress).await
    })
}

/// The report of a live scenario.
trait Shown: serde::Serialize {
    /// Prints the measurements as text.
    fn show(&self);
    /// The failed checks.
    fn broken(&self) -> &[String];
}

/// Runs a live scenario in `dir`, or in a temporary directory that is kept after an error.
fn run_live<R, E: std::error::Error + Send + Sync + 'static>(
    dir: Option<&Path>,
    output: Output,
    run: impl AsyncFnOnce(PathBuf, PathBuf, &mut dyn FnMut(String)) -> Result<R, E>,
) -> anyhow::Result<(R, Place)> {
    let place = Place::new(dir)?;
    let mut progress = |line| {
        if output == Output::Text {
            println!("{line}");
        }
    };
    match until_ended(run(kill::binary()?, place.path.clone(), &mut progress))? {
        Ok(report) => Ok((report, place)),
        Err(error) => Err(error).context(format!("run failed; see {}", place.keep().display())),
    }
}

/// Runs a live scenario and prints its report. Returns whether every check passed.
fn on_nodes<R: Shown, E: std::error::Error + Send + Sync + 'static>(
    dir: Option<&Path>,
    output: Output,
    run: impl AsyncFnOnce(PathBuf, PathBuf, &mut dyn FnMut(String)) -> Result<R, E>,
) -> anyhow::Result<bool> {
    let (report, place) = run_live(dir, output, run)?;
    match output {
        Output::Text => {
            report.show();
            report.broken().iter().take(20).for_each(|broken| println!("  {broken}"));
        }
        Output::Json => println!("{}", serde_json::to_string_pretty(&report)?),
    }
    Ok(place.keep_unless(report.broken().is_empty()))
}

/// Runs it unless this program is told to end. The nodes end with what runs them.
fn until_ended<T>(running: impl Future<Output = T>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            report = running => Ok(report),
            _ = ctrl_c() => Err(anyhow::anyhow!("interrupted")),
            _ = terminate.recv() => Err(anyhow::anyhow!("terminated")),
            _ = hung_up() => Err(anyhow::anyhow!("hung up")),
        }
    })
}

/// Waits for SIGHUP, unless this program was begun to ignore it: waiting would undo what `nohup` does.
async fn hung_up() -> io::Result<()> {
    if hangup::is_in("SigIgn", rustix::process::getpid()) {
        return std::future::pending().await;
    }
    signal(SignalKind::hangup())?.recv().await;
    Ok(())
}

/// The same for what blocks. It goes on until this program ends, so it must hold no file that is to
/// be removed. What it has started is ended.
fn unless_ended<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> anyhow::Result<T> {
    let ended = until_ended(async {
        let (done, is_done) = oneshot::channel();
        thread::spawn(move || done.send(work()));
        is_done.await
    });
    if ended.is_err() {
        children::end();
    }
    ended?.context("it broke off")
}

fn replicas(args: &ReplicasArgs) -> anyhow::Result<bool> {
    let faults = match args.fault {
        Faults::Kill => vec![Fault::Kill],
        Faults::Pause => vec![Fault::Pause],
        Faults::Stop => vec![Fault::Stop],
        Faults::All => vec![Fault::Kill, Fault::Pause, Fault::Stop],
    };
    let length = args.minutes.map_or(Length::Rounds(args.rounds), |minutes| {
        Length::For(Duration::from_secs(60 * minutes))
    });
    let ReplicasArgs { nodes, replication_factor, seed, .. } = *args;
    on_nodes(args.dir.as_deref(), args.output, async |binary, directory, progress| {
        let config =
            ReplicasConfig { binary, directory, nodes, replication_factor, length, faults, seed };
        replicas::run(&config, progress).await
    })
}

impl Shown for replicas::Report {
    fn broken(&self) -> &[String] {
        &self.broken
    }

    fn show(&self) {
        println!("{:?}, {} batches compared", self.summary, self.compared_batches);
        println!("without faults: gaps of up to {} ms", self.usual_gap_ms);
        let figures = [
            ("leader killed: written again after", self.kill),
            ("leader paused: written again after", self.pause),
            ("stopped and started: longest gap", self.stop),
            ("the same without what the disk stalled:", self.stop_alone),
        ];
        for (what, figures) in figures {
            let Some(figures) = figures else { continue };
            println!(
                "{what} {} ms at the median, {} ms at p99, {} ms at worst, of {}",
                figures.median_ms, figures.p99_ms, figures.worst_ms, figures.count
            );
        }
    }
}

impl Shown for Report {
    fn broken(&self) -> &[String] {
        &self.broken
    }

    fn show(&self) {
        let Self { created, deleted, unknown, refused, .. } = self;
        println!(
            "{created} topics created, {deleted} deleted; {unknown} unknown, refused {refused:?}"
        );
        let gaps = [("killed", self.kill, self.kill_all), ("paused", self.pause, self.pause_all)];
        for (what, any, all) in gaps {
            for (through, figures) in [("any", any), ("each", all)] {
                let Some(figures) = figures else { continue };
                println!(
                    "leader {what} {} times: a change is acknowledged through {through} other \
                     node after {} ms at the median, {} ms at p99, {} ms at worst",
                    figures.count, figures.median_ms, figures.p99_ms, figures.worst_ms
                );
            }
        }
        if let Some(worst) = self.steps.iter().max_by_key(|step| step.gap_ms) {
            println!("longest gap: {} ms ({})", worst.gap_ms, worst.what);
        }
    }
}

impl Shown for learner::Report {
    fn broken(&self) -> &[String] {
        &self.missed
    }

    fn show(&self) {
        println!(
            "{} records in {} entries, written in {} ms; caught up by a snapshot in {} ms",
            self.records, self.entries, self.written_ms, self.caught_up_ms
        );
        for (when, latency) in [("usually", self.usual), ("meanwhile", self.meanwhile)] {
            let Latency { count, median_us, p99_us } = latency;
            println!(
                "changes {when}: {median_us} µs at the median, {p99_us} µs at p99, of {count}"
            );
        }
        for Memory { node, idle_mib, most_mib } in &self.memory {
            println!("node {node}: {idle_mib} MiB idle, {most_mib} MiB at most");
        }
    }
}

impl Shown for grow::Report {
    fn broken(&self) -> &[String] {
        &self.missed
    }

    fn show(&self) {
        self.before.iter().for_each(|share| println!("before: {share}"));
        self.after.iter().for_each(|share| println!("after: {share}"));
        println!(
            "even after {} ms; {} bytes moved to the new node, {} at most in any second, of {} \
             that may",
            self.took_ms,
            self.throttled_bytes,
            self.most_bytes_per_second,
            self.throttle_bytes_per_second
        );
        for (when, latency) in
            [("usually", self.usual), ("meanwhile", self.meanwhile), ("then", self.afterwards)]
        {
            println!("writes {when}: {latency}");
        }
        println!("nodes taken for dead that were not: {}", self.false_alarms);
        println!("{:?}, {} batches compared", self.summary, self.compared_batches);
    }
}

impl Shown for lost::Report {
    fn broken(&self) -> &[String] {
        &self.broken
    }

    fn show(&self) {
        println!("{}\n{}", self.refused_alive, self.refused_unconfirmed);
        println!(
            "{} topics kept, the first change {} ms after the survivor's start",
            self.kept, self.recovered_ms
        );
    }
}

fn show(anomalies: &[Anomaly]) {
    for anomaly in anomalies.iter().take(10) {
        println!("  {anomaly}");
    }
    if anomalies.len() > 10 {
        println!("  and {} more", anomalies.len() - 10);
    }
}
