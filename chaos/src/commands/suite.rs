//! The commands around scenarios.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail};
use chaos::{
    check::{self, Anomaly},
    history::{self, Op, RegistrySummary, TransactionSummary, What},
    kill,
    load::{Clients, Workload},
    network::NetworkKind,
    report::Report,
    run::{self, RunConfig},
    scenario::{Fault, Mix, Scenario},
};
use clap::{Args, ValueEnum};
use tracing_subscriber::EnvFilter;

use crate::{Output, Place, REPORTS, until_ended};

#[derive(Args)]
pub(crate) struct RunArgs {
    /// Name of a built-in scenario (see `chaos scenarios`), or a scenario file
    #[arg(required_unless_present = "random")]
    scenario: Option<String>,
    /// Inject random faults, chosen by the seed, instead of a scenario
    #[arg(long, conflicts_with = "scenario")]
    random: bool,
    /// Clients that run during the faults
    #[arg(long, value_enum, default_value_t = Workload::Records)]
    workload: Workload,
    /// Duration of the random faults, in seconds
    #[arg(long, default_value_t = 60.0, requires = "random")]
    seconds: f64,
    /// Average number of random faults per minute
    #[arg(long, default_value_t = 20.0, requires = "random")]
    per_minute: f64,
    /// Types of random fault, comma-separated, or `all` [default: depends on the workload]
    #[arg(long, value_delimiter = ',', value_parser = fault, requires = "random")]
    fault: Vec<String>,
    /// Random seed for the fault targets and the workload
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of nodes; all are voters
    #[arg(long, default_value_t = 3)]
    nodes: u32,
    /// Number of replicas per partition
    #[arg(long, default_value_t = 3)]
    replication_factor: i16,
    /// Flush each write to disk before acknowledging it
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    flush: bool,
    /// Records produced per second, without waiting for earlier acknowledgements
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Network between the nodes [default: namespaces if available, otherwise proxy]
    #[arg(long, value_enum)]
    network: Option<Joined>,
    /// Client library for the workload
    #[arg(long, value_enum, default_value_t = Client::Both)]
    client: Client,
    /// Start the nodes with this older `ottla` binary; the `change-version` fault switches versions
    #[arg(long, value_name = "PATH")]
    old_binary: Option<PathBuf>,
    /// Empty directory for the report, history, node data and logs. By default the report goes to
    /// ./chaos-reports; if the run fails, everything is kept in a temporary directory
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Joined {
    /// A network namespace for each node; needs root and /dev/net/tun
    Namespaces,
    /// A proxy on loopback
    Proxy,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Client {
    /// Ottla's Rust client
    Own,
    /// librdkafka, which many Kafka clients are built on
    Librdkafka,
    /// Both, in one consumer group
    Both,
}

/// Stands for every fault that there is.
const ALL: &str = "all";

/// Whether there is a fault of that name.
pub(crate) fn fault(name: &str) -> Result<String, String> {
    if name == ALL || Fault::names().contains(&name) {
        return Ok(name.to_owned());
    }
    Err(format!("unknown fault; use one of {}, or {ALL}", Fault::names().join(", ")))
}

/// Prints the scenarios that come along.
pub(crate) fn list() -> bool {
    for Scenario { name, description, seconds, .. } in Scenario::named() {
        println!("{name:<16} {seconds:>3} s  {description}");
    }
    true
}

/// Holds a recorded history to the rules.
pub(crate) fn check(file: &Path) -> anyhow::Result<bool> {
    let ops = history::read_ops(file)?;
    println!("{:?}", history::Summary::of(&ops));
    show_counts(&ops);
    let anomalies = judge(&ops)?;
    for anomaly in &anomalies {
        println!("  {anomaly}");
    }
    Ok(anomalies.is_empty())
}

/// Prints the counts of transactions, registry requests, queued records and remote reads, if the
/// history has any.
pub(crate) fn show_counts(ops: &[Op]) {
    let summary = TransactionSummary::of(ops);
    if summary != TransactionSummary::default() {
        println!("  {summary}");
    }
    let summary = RegistrySummary::of(ops);
    if summary != RegistrySummary::default() {
        println!("  {summary}");
    }
    if let Some(summary) = check::queue_summary(ops).or_else(|| check::tiered_summary(ops)) {
        println!("  {summary}");
    }
}

/// What contradicts the rules; an error where nothing does, but the run broke off.
fn judge(ops: &[Op]) -> anyhow::Result<Vec<Anomaly>> {
    let mut anomalies = check::check(ops);
    let broke_off = ops.iter().find_map(|op| match &op.what {
        What::BrokenOff { reason } => Some(reason),
        _ => None,
    });
    match broke_off {
        None => anomalies.extend(check::unread(ops, &BTreeSet::new())),
        Some(reason) if anomalies.is_empty() => {
            bail!(
                "cannot check for lost writes, because the run aborted before its final read: {reason}"
            );
        }
        Some(_) => {}
    }
    Ok(anomalies)
}

/// Prints a recorded history as EDN.
pub(crate) fn edn(file: &Path) -> anyhow::Result<bool> {
    let ops = history::read_ops(file)?;
    history::write_edn(io::BufWriter::new(io::stdout().lock()), &ops)
        .context("cannot write to standard output")?;
    Ok(true)
}

/// Writes a run's page anew.
pub(crate) fn page(dir: &Path) -> anyhow::Result<bool> {
    let json = dir.join("report.json");
    let text = fs::read(&json).with_context(|| format!("cannot read {}", json.display()))?;
    let report: Report = serde_json::from_slice(&text)
        .with_context(|| format!("{} is not a valid chaos report", json.display()))?;
    let ops = history::read_ops(&dir.join("history.jsonl"))?;
    fs::write(dir.join("report.html"), report.to_html(&ops))?;
    Ok(true)
}

/// Does a scenario to a cluster.
pub(crate) fn run(args: RunArgs) -> anyhow::Result<bool> {
    let log = tracing_subscriber::fmt().with_writer(io::stderr);
    // Whoever asked a disk may be killed before it is answered.
    let quiet = "fuser=off".parse().context("a directive of our own")?;
    let directives = std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_default();
    let filter = EnvFilter::new(ottla_core::base::log_targets::to_targets(&directives));
    log.with_env_filter(filter.add_directive(quiet)).init();
    let scenario = scenario(&args)?;
    validate(&scenario, args.workload, args.nodes, args.replication_factor)?;
    if args.workload == Workload::Tiered && args.network == Some(Joined::Namespaces) {
        bail!("nodes in namespaces cannot reach the tiered workload's store; remove --network");
    }
    if args.workload != Workload::Records && args.client == Client::Librdkafka {
        bail!("the {} workload does not use librdkafka; remove --client", args.workload.name());
    }
    let place = Place::new(args.dir.as_deref())?;
    // Nodes that enter a mount namespace are not where this program is.
    let directory = place.path.canonicalize()?;
    if fs::read_dir(&directory)?.next().is_some() {
        bail!("{} is not empty: name a new directory with --dir", directory.display());
    }
    let config = RunConfig {
        binary: kill::binary()?,
        directory: directory.clone(),
        old_binary: args.old_binary.clone(),
        nodes: args.nodes,
        replication_factor: args.replication_factor,
        flush: args.flush,
        rate: args.rate,
        network: args.network.map(|network| match network {
            Joined::Namespaces => NetworkKind::Namespaces,
            Joined::Proxy => NetworkKind::Proxy,
        }),
        clients: match args.client {
            Client::Own => Clients::Own,
            Client::Librdkafka => Clients::Librdkafka,
            Client::Both => Clients::Both,
        },
        repeat: repeat(&args, &scenario),
        scenario,
        seed: args.seed,
    };
    let progress = |line: String| match args.output {
        Output::Text => println!("{line}"),
        Output::Json => {}
    };
    let outcome = match until_ended(run::run(&config, args.workload, progress))? {
        Ok(outcome) => outcome,
        Err(error) => {
            place.keep();
            return Err(error).with_context(|| format!("run failed; see {}", directory.display()));
        }
    };
    let report = &outcome.report;
    history::write_ops(&directory.join("history.jsonl"), &outcome.ops)?;
    let kept = if args.dir.is_none() && report.holds() {
        let name = &report.scenario.name;
        Path::new(REPORTS).join(format!("{name}-{}-nodes-seed-{}", report.nodes, report.seed))
    } else {
        directory
    };
    fs::create_dir_all(&kept).with_context(|| format!("cannot create {}", kept.display()))?;
    fs::write(kept.join("report.html"), report.to_html(&outcome.ops))?;
    fs::write(kept.join("report.json"), serde_json::to_vec_pretty(report)?)?;
    match args.output {
        Output::Text => show(report, &outcome.ops),
        Output::Json => println!("{}", serde_json::to_string_pretty(report)?),
    }
    if !report.holds() {
        place.keep();
    }
    eprintln!("report: {}", kept.join("report.html").display());
    Ok(report.holds())
}

fn scenario(args: &RunArgs) -> anyhow::Result<Scenario> {
    if let Some(name) = &args.scenario {
        return named_scenario(name);
    }
    Ok(random_scenario(args.workload, &args.fault, args.seconds, args.per_minute, args.seed))
}

/// The default faults of the other workloads: kills, pauses, partitions and power cuts.
const COORDINATION_FAULTS: [Fault; 10] = [
    Fault::Kill,
    Fault::Kill,
    Fault::Stop,
    Fault::Pause,
    Fault::Cut,
    Fault::CutIn,
    Fault::CutOut,
    Fault::CutFromNodes,
    Fault::PowerCut { torn: false },
    Fault::PowerCut { torn: true },
];

/// Random faults of the types in `names`, or of the workload's default types.
pub(crate) fn random_scenario(
    workload: Workload,
    names: &[String],
    seconds: f64,
    per_minute: f64,
    seed: u64,
) -> Scenario {
    let mut mix = Mix { seconds, per_minute, faults: chosen_faults(names), seed };
    if workload == Workload::Records {
        return Scenario::random(&mix);
    }
    if names.is_empty() {
        mix.faults = COORDINATION_FAULTS.to_vec();
        if workload == Workload::Tiered {
            // A new replica starts at the leader's local log.
            mix.faults.extend([Fault::Wipe; 2]);
        }
    } else if names.iter().any(|name| name == ALL) {
        mix.faults.retain(|fault| *fault != Fault::ChangeVersion);
    }
    // The registry replaces its writer only after a group session of 6 s has expired.
    if workload == Workload::Registry { Scenario::prolonged(&mix) } else { Scenario::dense(&mix) }
}

/// Rejects a scenario that is invalid or that the workload cannot run.
pub(crate) fn validate(
    scenario: &Scenario,
    workload: Workload,
    nodes: u32,
    replication_factor: i16,
) -> anyhow::Result<()> {
    if workload == Workload::Tiered && (nodes < 3 || replication_factor < 3) {
        bail!(
            "the tiered workload writes while a node is down; set --nodes and --replication-factor \
             to at least 3"
        );
    }
    if let Some(problem) = scenario.problem() {
        bail!(problem);
    }
    if workload != Workload::Records && scenario.has(Fault::ChangeVersion) {
        bail!(
            "scenario {} starts on an older version, which lacks this workload's features; remove its \
             change-version faults or use --workload records",
            scenario.name
        );
    }
    Ok(())
}

/// The faults of these names; those that are drawn by lot where there are none.
fn chosen_faults(names: &[String]) -> Vec<Fault> {
    if names.is_empty() {
        return Fault::ALL.to_vec();
    }
    let wanted = |fault: &Fault| names.iter().any(|name| name == ALL || name == fault.name());
    Fault::ALL.into_iter().chain(Fault::NAMED_ONLY).filter(wanted).collect()
}

/// A scenario that comes along, or is in a file.
pub(crate) fn named_scenario(name: &str) -> anyhow::Result<Scenario> {
    if let Some(scenario) = Scenario::named().find(|scenario| scenario.name == *name) {
        return Ok(scenario);
    }
    let text = fs::read_to_string(name).with_context(|| {
        format!("{name} is not a built-in scenario or a readable file; see `chaos scenarios`")
    })?;
    toml::from_str(&text).with_context(|| format!("{name} is not a valid scenario file"))
}

/// The command that does the same again, with nodes of the same source.
fn repeat(args: &RunArgs, scenario: &Scenario) -> String {
    let mut command =
        format!("cargo build -p ottla -p chaos && cargo run -p chaos -- run --seed {}", args.seed);
    match &args.scenario {
        Some(name) => command.push_str(&format!(" {name}")),
        None => {
            let (seconds, per_minute) = (scenario.seconds, args.per_minute);
            command.push_str(&format!(" --random --seconds {seconds} --per-minute {per_minute}"));
        }
    }
    if args.workload != Workload::Records {
        command.push_str(&format!(" --workload {}", args.workload.name()));
    }
    if !args.fault.is_empty() {
        command.push_str(&format!(" --fault {}", args.fault.join(",")));
    }
    if let Some(old) = &args.old_binary {
        command.push_str(&format!(" --old-binary {}", old.display()));
    }
    match args.network {
        Some(Joined::Namespaces) => command.push_str(" --network namespaces"),
        Some(Joined::Proxy) => command.push_str(" --network proxy"),
        None => {}
    }
    let RunArgs { nodes, replication_factor, flush, rate, .. } = args;
    match args.client {
        Client::Own => command.push_str(" --client own"),
        Client::Librdkafka => command.push_str(" --client librdkafka"),
        Client::Both => {}
    }
    command
        + &format!(
            " --nodes {nodes} --replication-factor {replication_factor} --flush {flush} --rate {rate}"
        )
}

fn show(report: &Report, ops: &[Op]) {
    println!("{:?}", report.summary);
    show_counts(ops);
    let after = |ms: Option<u64>| ms.map_or_else(|| "never".to_owned(), |ms| format!("{ms} ms"));
    println!(
        "longest write gap in any partition: {} ms; recovery after the last fault: all partitions \
         writable: {}, all replicas in sync: {}",
        report.longest_gap_ms,
        after(report.written_after_ms),
        after(report.in_sync_after_ms)
    );
    for left_out in &report.left_out {
        println!("skipped: {left_out}");
    }
    for anomaly in report.anomalies.iter().take(20) {
        println!("  {anomaly}");
    }
    if report.holds() {
        println!("all guarantees held");
    } else {
        println!("{} anomalies; reproduce with: {}", report.anomalies.len(), report.repeat);
    }
}

#[cfg(test)]
mod tests {
    use chaos::history::{History, Outcome};

    use super::*;

    #[test]
    fn a_run_that_broke_off_shows_what_clients_saw_and_no_loss() {
        let mut history = History::default();
        let (op, _) = history.send(1, 0);
        history.sent(op, Outcome::Acknowledged(0));
        assert!(!judge(history.ops()).unwrap().is_empty());
        history.did(0, What::BrokenOff { reason: "node 1 ended".to_owned() });
        let refused = judge(history.ops()).unwrap_err().to_string();
        assert!(refused.contains("node 1 ended"), "{refused}");
        let (op, _) = history.send(2, 0);
        history.sent(op, Outcome::Acknowledged(0));
        let kinds: Vec<_> =
            judge(history.ops()).unwrap().into_iter().map(|anomaly| anomaly.kind).collect();
        assert_eq!(kinds, [check::Kind::Disagreement]);
    }
}
