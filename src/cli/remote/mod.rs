//! `remote check`: tests an object store before a cluster relies on it.

use std::{path::PathBuf, pin::pin};

use clap::{Args, Subcommand};
use ottla_core::config::{REMOTE_URL, Sources};
use ottla_node::{
    ProcessError,
    remote_check::{Check, Outcome, Report},
};

use super::{
    common::{
        failure::Failure,
        output::{Out, cells, progress, warn},
        signals::StopSignals,
    },
    server::serve::Overrides,
};

#[derive(Debug, Subcommand)]
pub(super) enum Remote {
    /// Test an object store's rights, conditional writes, ranges, listings, checksums and latency;
    /// safe on a running cluster's prefix
    Check(CheckArgs),
}

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// The store, as in ottla.remote.url (default: that key's value)
    url: Option<String>,
    /// A node's configuration file, for the credentials (default: only variables and overrides)
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
}

pub(super) async fn run(Remote::Check(args): Remote, out: &mut Out) -> Result<(), Failure> {
    let check = open(args)?;
    check.warning().into_iter().for_each(warn);
    let (mut signals, mut interruption) = (StopSignals::install()?, None);
    let (mut run, spinner) = (pin!(check.run()), progress(None, "checking the object store"));
    let report = loop {
        let signal = tokio::select! {
            report = &mut run => break report,
            signal = signals.next() => signal,
        };
        spinner.finish_and_clear();
        if interruption.replace(signal).is_some() {
            warn(&format!("objects may remain at {}*; delete them", check.scratch_prefix()));
            return Err(Failure::Interrupted(signal));
        }
        check.stop();
        warn("removing the scratch objects after the current check; interrupt again to leave them");
    };
    spinner.finish_and_clear();
    print(&report, out)?;
    let failed: Vec<_> = report.checks.iter().filter(|it| it.is_failed()).collect();
    match interruption {
        Some(signal) => Err(Failure::Interrupted(signal)),
        None if failed.is_empty() => Ok(()),
        None => Err(Failure::StoreCheck {
            failed: failed.len(),
            unreachable: failed.iter().all(|it| it.is_unavailable),
        }),
    }
}

fn open(args: CheckArgs) -> Result<Check, Failure> {
    let mut sources = Sources::of_process(args.config.as_deref());
    sources.overrides = args.overrides.overrides;
    sources.overrides.extend(args.url.map(|url| (REMOTE_URL.to_owned(), url)));
    let loaded = sources.load().or_else(|_| {
        // A node requires an ID, which the check does not use.
        sources.generated.insert("node.id".to_owned(), "0".to_owned());
        sources.load().map_err(ProcessError::from)
    })?;
    let check = Check::open(&loaded.config).map_err(|error| Failure::usage(error.to_string()))?;
    check.ok_or_else(|| Failure::usage(format!("pass a URL, or a --config file with {REMOTE_URL}")))
}

fn print(report: &Report, out: &mut Out) -> Result<(), Failure> {
    if out.is_json() {
        return out.json(report);
    }
    out.rows(&report.checks, &["check", "result", "ms", "detail"], |it| {
        // An error is too long for the table.
        let detail = match &it.code {
            Some(code) => code,
            None if it.is_failed() => "see below",
            None => &it.detail,
        };
        cells([it.check, it.result, &it.duration_ms.to_string(), detail])
    })?;
    for Outcome { check, detail, next, .. } in &report.checks {
        if let Some(next) = next {
            out.paragraph(&format!("{check}: {detail}"))?;
            out.note(&format!("  next: {next}"))?;
        }
    }
    Ok(())
}
