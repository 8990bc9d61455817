//! `apply` and `export`: topics, configs, ACLs and quotas as a file.
//!
//! `file` and `state` read the two sides, `plan` compares them, `validate`, `conflicts`, `rights`
//! and `dry_run` consult the cluster, and `execute` changes it.
//!
//! Invariants: nothing changes while the plan has a problem. Nothing is deleted without `--prune`.
//! An exported file has an empty plan.

mod conflicts;
mod document;
mod dry_run;
mod error;
mod execute;
pub(super) mod export;
mod file;
mod model;
mod owners;
mod plan;
mod print;
mod rights;
mod state;
#[cfg(test)]
mod tests;
mod validate;
mod yaml;

use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use clap::{Args, ValueEnum, builder::NonEmptyStringValueParser};
use ottla_client::{Client, ConfigChange};
use ottla_core::{base::text::decode_file, config::Scope};
use serde::Serialize;

pub(super) use self::error::ApplyError;
use self::{
    error::Problem,
    file::Declared,
    model::{Holder, Prefix},
    plan::{Plan, Request},
    state::State,
};
use super::{
    cluster::config::{warn_of_settings, warn_of_unused},
    common::{
        failure::Failure,
        output::{Out, warn},
        units,
    },
};

const FILE_MAX_BYTES: u64 = 64 << 20;

#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    /// YAML or JSON file, as 'ottla export' writes it; - reads standard input
    #[arg(short, long)]
    file: PathBuf,
    /// Apply the changes
    #[arg(long, group = "mode")]
    execute: bool,
    /// Only validate and show the changes (the default)
    #[arg(long, group = "mode", alias = "plan")]
    dry_run: bool,
    /// Exit with 1 if the cluster differs from the file; needs only read access
    #[arg(long, group = "mode")]
    check: bool,
    #[command(flatten)]
    options: Options,
    /// Accept ACL changes that remove your own right to change ACLs
    #[arg(long)]
    allow_lockout: bool,
    /// Limit the traffic per node for a higher replication factor, in bytes per second
    #[arg(long, value_name = "RATE", value_parser = units::rate)]
    throttle: Option<u64>,
}

/// The options that affect the plan.
#[derive(Debug, Default, Args)]
struct Options {
    /// Delete what the file omits, for these kinds, separated by commas
    #[arg(long, value_enum, value_delimiter = ',', value_name = "KIND")]
    prune: Vec<Prunable>,
    /// Manage only the topics, groups and ACL resources whose names start with this text
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Also set the sensitive configs that already have a value, which the cluster hides
    #[arg(long, conflicts_with = "check")]
    update_secrets: bool,
}

impl Options {
    fn prefix(&self) -> Prefix<'_> {
        Prefix(self.prefix.as_deref())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum Prunable {
    Topics,
    Configs,
    Acls,
    Quotas,
}

impl Prunable {
    const fn noun(self) -> &'static str {
        match self {
            Self::Topics => "topic",
            Self::Configs => "config",
            Self::Acls => "ACL",
            Self::Quotas => "quota",
        }
    }
}

pub(super) async fn run(args: ApplyArgs, client: &Client, out: &mut Out) -> Result<(), Failure> {
    if args.throttle == Some(0) {
        return Err(Failure::usage("--throttle must be greater than 0"));
    }
    let text = read(&args.file).map_err(|error| vec![Problem::new(None, error)]);
    let mut plan = match text.and_then(|text| file::parse(&text)) {
        Ok(declared) => prepare(&args, &declared, client).await?,
        Err(problems) => Plan { problems, ..Plan::default() },
    };
    if !plan.problems.is_empty() {
        // The changes are not shown, because a misspelt key may have a secret as its value.
        plan.steps.clear();
        plan.problems.sort_by_key(|problem| problem.line);
        plan.problems.dedup_by(|one, other| one.line == other.line && one.message == other.message);
        print::json(&plan, "invalid", out)?;
        let file = match args.file.to_string_lossy() {
            name if name == "-" => "standard input".to_owned(),
            name => name.into_owned(),
        };
        return Err(ApplyError::Invalid { file, problems: plan.problems }.into());
    }
    for warning in &plan.warnings {
        warn(warning);
    }
    print::text(&plan, out)?;
    if plan.steps.is_empty() {
        print::json(&plan, "unchanged", out)?;
        return out.note("No changes: the cluster matches the file.");
    }
    if args.check {
        print::json(&plan, "planned", out)?;
        return Err(ApplyError::Drift(plan.changes().count()).into());
    }
    if args.dry_run || !args.execute {
        warn_of_configs(client, &plan).await;
        print::json(&plan, "planned", out)?;
        return out.note(&print::dry_run(&plan));
    }
    let outcome = execute::run(client, &mut plan, args.throttle).await;
    print::json(&plan, if outcome.is_ok() { "applied" } else { "failed" }, out)?;
    outcome?;
    warn_of_configs(client, &plan).await;
    out.note(&print::applied(&plan, args.throttle.is_some()))
}

fn read(path: &Path) -> io::Result<String> {
    let (mut bytes, limit) = (Vec::new(), FILE_MAX_BYTES + 1);
    if path == "-" {
        io::stdin().take(limit).read_to_end(&mut bytes)?;
    } else {
        File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    }
    if bytes.len() as u64 == limit {
        return Err(io::Error::other("the file is larger than 64 MiB; split it"));
    }
    decode_file(&bytes)
}

async fn prepare(args: &ApplyArgs, declared: &Declared, client: &Client) -> Result<Plan, Failure> {
    let state = State::read(client, &declared.sections, args.options.prefix()).await?;
    let mut plan = Plan::new(declared, &state, &args.options);
    // The cluster validates a request only for a caller who may make it.
    if !args.check {
        let over_budget = validate::run(client, &mut plan).await?;
        if plan.problems.is_empty() {
            conflicts::check(client, &state, &mut plan).await?;
        }
        rights::check_current(client, &mut plan).await?;
        if plan.problems.is_empty() && !plan.steps.is_empty() {
            dry_run::run(client, &mut plan, over_budget).await?;
        }
        if plan.problems.is_empty() && !args.allow_lockout {
            rights::check_lockout(client, declared, &mut plan).await?;
        }
    }
    Ok(plan)
}

/// Prints the warnings of `ottla config set`.
async fn warn_of_configs(client: &Client, plan: &Plan) {
    for step in &plan.steps {
        match &step.request {
            Request::CreateTopic(topic) => warn_of_unused(Scope::Topic, &topic.configs),
            // A group's dead-letter topic may not exist until the plan is applied.
            Request::AlterConfigs(Holder::Group(_), _) if step.changes[0].result == "planned" => {}
            Request::AlterConfigs(holder, changes) => {
                let settings = changes.iter().filter_map(|change| match change {
                    ConfigChange::Set(key, value) => Some((key.clone(), value.clone())),
                    _ => None,
                });
                warn_of_settings(client, &holder.resource(), &settings.collect::<Vec<_>>()).await;
            }
            _ => {}
        }
    }
}
