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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{
        Options, Prunable,
        export::Export,
        file,
        model::{Holder, Section},
        plan::Plan,
        state::{Layout, State},
    };

    /// The state of a cluster that has exactly what `text` declares.
    fn state_of(text: &str) -> State {
        let (declared, mut state) = (file::parse(text).unwrap(), State::default());
        let mut configs: Vec<_> =
            declared.configs.into_iter().map(|(holder, own)| (holder, own.value)).collect();
        state.owners.find_services(&declared.topics.keys().map(String::as_str).collect());
        for (name, topic) in declared.topics {
            state.topics.insert(name.clone(), Layout { partitions: 1, factor: Some(1) });
            configs.push((Holder::Topic(name), topic.configs));
        }
        for (holder, own) in configs {
            let values = own.into_iter().map(|(key, text)| (key, Some(text.value)));
            state.configs.insert(holder, Ok(values.collect()));
        }
        for (entity, limits) in declared.quotas {
            state.quotas.insert(
                entity,
                limits.value.into_iter().map(|(key, one)| (key, one.value)).collect(),
            );
        }
        state.acls = Some(declared.acls.into_keys().collect());
        state
    }

    /// The changes with every kind of `--prune`.
    fn changes(text: &str, state: &State) -> Vec<String> {
        let prune = vec![Prunable::Topics, Prunable::Configs, Prunable::Acls, Prunable::Quotas];
        let declared = file::parse(text).unwrap_or_else(|problems| panic!("{problems:?}\n{text}"));
        let plan = Plan::new(&declared, state, &Options { prune, ..Options::default() });
        assert!(plan.problems.is_empty(), "{:?}\n{text}", plan.problems);
        plan.changes()
            .map(|one| format!("{} {}", one.action, one.key.as_ref().unwrap_or(&one.name)))
            .collect()
    }

    #[test]
    fn any_name_survives_an_export() {
        let long = "n".repeat(2_000);
        for name in [
            "null",
            "~",
            "no",
            "true",
            "007",
            "-1",
            "1.10",
            "*",
            "<<",
            "a: b",
            "a:",
            "a #b",
            "- a",
            " a ",
            "a,b",
            "\"'\\",
            "a\nb\t",
            "\u{85}\u{2028}\u{a0}\u{201c}",
            "caf\u{e9}\u{1f600}",
            "${env:A}",
            long.as_str(),
        ] {
            let text = serde_json::json!({
                "groups": { name: { "errors.deadletterqueue.topic.name": name } },
                "acls": [{ "principal": format!("User:{name}"), "operations": "write", "group": name, "host": "a-name" }],
                "quotas": [{ "default_user": true, "client_id": name, "request_percentage": 0.1 }],
            });
            let state = state_of(&text.to_string());
            let export = Export::new(&state, &BTreeSet::from(Section::ALL));
            for text in [export.yaml(), serde_json::to_string_pretty(&export.document).unwrap()] {
                assert_eq!(changes(&text, &state), [""; 0], "{text}");
            }
        }
    }

    #[test]
    fn json_may_escape_a_character_as_a_surrogate_pair() {
        let name = |text: &str| {
            let document = super::yaml::parse(text)?;
            Ok::<_, super::error::Problem>(document.map("")?["name"].text("")?.to_owned())
        };
        for escaped in [r"a-\ud842\udfb7", r"\u00e9\uD83D\uDE00\ud83d\ude00\n", r"\\ud842\\udfb7\/"]
        {
            let expected: String = serde_json::from_str(&format!("\"{escaped}\"")).unwrap();
            assert_eq!(name(&format!("{{\n\t\"name\": \"{escaped}\"\n}}")).unwrap(), expected);
        }
        assert_eq!(name(r"name: '\ud842\udfb7'").unwrap(), r"\ud842\udfb7");
        assert!(name(r#"{"name": "\ud842"}"#).is_err());
    }

    #[test]
    fn pruning_keeps_what_has_another_owner() {
        let mut state = state_of(
            "
topics:
  {__consumer_offsets: {}, _schemas: {}, c-configs: {}, c-offsets: {}, c-status: {}, job-status: {},
   app-x-changelog: {}, shop.a: {}, other.a: {}, copy: {},
   listed: {configs: {retention.ms: 1, flush.ms: 1}}}
cluster: {min.insync.replicas: 2, log.retention.ms: 1}
brokers:
  1: {ottla.broker.drain: true, leader.replication.throttled.rate: 1, listeners: 'A://:1'}
acls:
  - {principal: shop, operations: all, topic: shop., prefixed: true}
  - {principal: a, operations: read, topic: copy}
quotas:
  - {user: shop, ottla.partition.limit: 5, producer_byte_rate: 1}
  - {user: a, consumer_byte_rate: 1}
",
        );
        state.owners.tenants.insert("shop".to_owned());
        state.owners.mirrors.extend(["copy", "listed"].map(str::to_owned));
        assert_eq!(
            changes(
                "{topics: {listed: {}}, cluster: {}, brokers: {}, acls: [], quotas: []}",
                &state
            ),
            [
                "unset log.retention.ms",
                "unset flush.ms",
                "delete job-status",
                "delete other.a",
                "unset consumer_byte_rate"
            ]
        );
        assert_eq!(
            changes(&Export::new(&state, &BTreeSet::from(Section::ALL)).yaml(), &state),
            [""; 0]
        );
    }

    #[test]
    fn denials_are_created_first_and_the_acls_of_the_cluster_change_last() {
        let text = |user: &str| {
            let entry = |rest| format!("- {{principal: {user}, operations: alter, {rest}}}\n");
            let entries = ["cluster: true", "topic: a", "topic: b, deny: true"].map(entry).concat();
            format!("topics: {{}}\nquotas: []\nacls:\n{entries}")
        };
        let planned = changes(&text("new"), &state_of(&text("old")));
        let order: Vec<_> = planned.iter().map(|one| one.split(" ALTER").next().unwrap()).collect();
        assert_eq!(order[..4], ["create DENY", "create ALLOW", "delete ALLOW", "delete DENY"]);
        assert_eq!(order[4..], ["create ALLOW", "delete ALLOW"]);
        assert!(planned[4..].iter().all(|one| one.contains("CLUSTER")), "{planned:?}");
    }

    #[test]
    fn a_topic_overrides_the_keys_that_it_merges() {
        let text =
            "topics:\n  a: &a {partitions: 2, replication_factor: 3}\n  b: {partitions: 4, <<: *a}";
        let topic = &file::parse(text).unwrap().topics["b"];
        assert_eq!((topic.partitions.unwrap().value, topic.factor.unwrap().value), (4, 3));
    }

    #[test]
    fn a_malformed_file_is_rejected_with_its_line() {
        let nested = format!("topics: {}{}", "[".repeat(40), "]".repeat(40));
        let large =
            format!("a: &a {}\nb: [{}]", "x".repeat(1 << 20), "{<<: {a: *a}, a: 1},".repeat(300));
        for (text, line, part) in [
            ("# nothing", 1, "empty"),
            ("topics: {}\ntopic: {}", 2, "unknown key 'topic'"),
            ("topics:\n  a:\n  b:\n  a:", 4, "already on line 2"),
            ("topics:\n  a:\n  partitions: 3", 3, "NAME: VALUE"),
            ("topics:\n  a:\n    partitions: 1.5", 3, "positive whole number"),
            ("topics:\n  a:\n    retention.ms: 1", 3, "configs"),
            ("topics:\n  a:\0\n  b:", 2, "NUL"),
            ("topics: {}\n---\nacls: []", 3, "second document"),
            ("topics:\n  a: !include a.yaml", 2, "tags"),
            ("cluster:\n  log.retention.ms:", 2, "no value"),
            ("cluster:\n  log.retention.ms: 1GiB", 2, "log.retention.ms must be"),
            ("brokers:\n  01: {}\n  1: {}", 3, "already on line 2"),
            ("acls:\n- principal: \u{201c}a\u{201d}", 2, "U+201C"),
            ("acls:\n- principal: a\n  topic: *\n", 3, "write * as"),
            ("acls:\n- principal: a\n  topic: t\n  operations: [reed]", 4, "unknown operation"),
            ("acls:\n- {principal: a, operations: all, cluster: false}", 2, "one type of resource"),
            ("acls:\n- &a {principal: a, operations: all, topic: t}\n- *a", 3, "already on line 2"),
            ("quotas:\n- user:\n  request_percentage: 1", 2, "no value"),
            ("quotas:\n- ip: 10.0.0.1\n  request_percentage: 1", 3, "not a quota of this entity"),
            (nested.as_str(), 1, "too deeply"),
            (large.as_str(), 2, "expands"),
        ] {
            let problem = file::parse(text).unwrap_err().remove(0);
            assert!(
                problem.line == Some(line) && problem.message.contains(part),
                "{text:.99}: {problem:?}"
            );
        }
    }
}
