//! `connect resync`: makes an exact capture replace the copies of some tables with a new snapshot.
//!
//! The request is a number in the capture's config, so it outlasts a restart and a paused capture.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IsTerminal as _, Write as _},
    time::SystemTime,
};

use clap::Args;
use ottla_core::base::{java_regex, shell_word};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    ConnectError,
    client::{ConnectClient, Name},
    input::Config,
    mirror::held_tables,
    print_result,
    report::Status,
    routing::routed_topic,
    tables::{self, Found},
};
use crate::common::{
    failure::Failure,
    output::{Out, cells, or_dash, printable, warn},
};

/// A key of the capture and of the Iceberg sink.
pub(super) const EXACT_COPY: &str = "ottla.exact.copy";
const CONSEQUENCE: &str = "A resync replaces each copy with the present rows of its source. If the \
                           source has lost rows, the copy loses them too.";

#[derive(Debug, Args)]
pub(super) struct ResyncArgs {
    /// Name of a capture with ottla.exact.copy=true
    #[arg(value_name = "CONNECTOR")]
    name: Name,
    /// Tables, with their schema unless their name is unique
    #[arg(value_name = "TABLE", required_unless_present = "held")]
    tables: Vec<String>,
    /// Also resync every held table, as after a restore of the database
    #[arg(long)]
    held: bool,
    /// Show the plan without changing anything
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask for confirmation; required without a terminal
    #[arg(long)]
    yes: bool,
}

#[derive(Serialize)]
struct Table {
    table: String,
    /// The database's own estimate, which is 0 if it has none.
    estimated_rows: u64,
    /// After the capture's transforms. `None` if its config does not show the topic.
    topic: Option<String>,
    sinks: Vec<String>,
}

impl Table {
    /// `active` has the topics that the capture has written. A table without a known topic may be
    /// in any of them.
    fn new(found: &Found, config: &Config, active: &[String], sinks: &[Sink]) -> Self {
        let topic = routed_topic(config, &found.topic);
        let topics = topic.as_ref().map_or(active, std::slice::from_ref);
        let readers = sinks.iter().filter(|sink| topics.iter().any(|topic| sink.reads(topic)));
        let sinks = readers.map(|sink| sink.name.as_str().to_owned()).collect();
        Self { table: found.name.clone(), estimated_rows: found.rows, topic, sinks }
    }

    /// Why the resync may not replace the table's copies. `routes` has each captured table with its
    /// routed topic.
    fn warning(&self, routes: &[(&str, Option<String>)]) -> Option<String> {
        let table = &self.table;
        let Some(topic) = &self.topic else {
            return Some(format!(
                "the transforms choose the topic of {table} at run time, so the plan lists the \
                 sinks of all the capture's topics; if they route by the row or the time, the \
                 resync removes no deleted row from a copy"
            ));
        };
        let (other, _) = routes.iter().find(|(name, to)| name != table && *to == self.topic)?;
        Some(format!(
            "{table} shares the topic {topic} with {other}, so the resync removes no deleted row \
             from a copy; give each table its own topic"
        ))
    }
}

fn routes<'a>(config: &Config, found: &'a [Found]) -> Vec<(&'a str, Option<String>)> {
    found.iter().map(|table| (&*table.name, routed_topic(config, &table.topic))).collect()
}

pub(super) async fn run(
    args: ResyncArgs,
    workers: &ConnectClient,
    out: &mut Out,
) -> Result<(), Failure> {
    let capture = &args.name;
    let config: Config = workers.get(&capture.path("/config")).await?;
    check_exact(capture, &config)?;
    let found = tables::list(workers, &config).await?;
    let mut names = args.tables.clone();
    if args.held {
        let held = held_tables(&workers.get(&capture.path("/offsets")).await?);
        names.extend(held.into_iter().filter(|name| found.iter().any(|it| it.name == *name)));
    }
    if names.is_empty() {
        return Err(Failure::usage(format!(
            "connector {capture} holds no table; name the tables to resync"
        )));
    }
    let chosen = choose(capture, &names, &found)?;
    for Found { name, obstacle, .. } in &chosen {
        obstacle.iter().for_each(|obstacle| warn(&format!("{name} {obstacle}")));
    }
    let sinks = Sink::all(workers).await?;
    let routes = routes(&config, &found);
    let active = match routes.iter().any(|(_, topic)| topic.is_none()) {
        true => active_topics(capture, workers).await?,
        false => Vec::new(),
    };
    let tables = Vec::from_iter(chosen.iter().map(|it| Table::new(it, &config, &active, &sinks)));
    tables.iter().filter_map(|table| table.warning(&routes)).for_each(|warning| warn(&warning));
    if !out.is_json() {
        out.rows(&tables, &["table", "source-rows", "topic", "sinks"], |it| {
            let sinks = or_dash((!it.sinks.is_empty()).then(|| it.sinks.join(",")));
            cells([&it.table, &estimate(it.estimated_rows), &or_dash(it.topic.as_ref()), &sinks])
        })?;
    }
    let document = |result| json!({ "name": capture.as_str(), "result": result, "tables": tables });
    if args.dry_run {
        return match out.is_json() {
            true => out.json(&document("planned")),
            false => out.paragraph(&format!("{CONSEQUENCE} Dry run: nothing changed.")),
        };
    }
    confirm(args.yes)?;

    let status: Status = workers.get(&capture.path("/status")).await?;
    let changes = Config::from_iter(tables.iter().map(|it| request(&config, &it.table)));
    // Unlike PUT, this keeps a concurrent change of another key.
    workers.change(Method::PATCH, &capture.path("/config"), Some(json!(changes))).await?;
    let is_reader = |sink: &&Sink| {
        tables.iter().any(|it| it.sinks.iter().any(|name| name == sink.name.as_str()))
    };
    restart_failed(
        [capture].into_iter().chain(sinks.iter().filter(is_reader).map(|it| &it.name)),
        workers,
    )
    .await;
    if ["PAUSED", "STOPPED"].contains(&&*status.connector.state) {
        warn(&format!(
            "the capture is not running; the resync starts after 'ottla connect resume {}'",
            shell_word(capture.as_str())
        ));
    }
    if out.is_json() {
        return out.json(&document("resyncing"));
    }
    out.note("")?;
    print_result(capture, "resyncing", out)
}

pub(super) fn is_exact(config: &Config) -> bool {
    config.get(EXACT_COPY).is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
}

/// Only an exact capture marks a snapshot as the replacement of a table.
pub(super) fn check_exact(capture: &Name, config: &Config) -> Result<(), ConnectError> {
    if !config.contains_key("database.hostname") {
        return Err(ConnectError::NotCapture(capture.to_string()));
    }
    if is_exact(config) { Ok(()) } else { Err(ConnectError::NotExact(capture.to_string())) }
}

/// The captured tables with these names, each once.
fn choose<'a>(
    capture: &Name,
    names: &[String],
    found: &'a [Found],
) -> Result<Vec<&'a Found>, ConnectError> {
    let (mut chosen, mut faults) = (BTreeMap::new(), String::new());
    for name in names {
        let is_named = |table: &&Found| table.name.split_once('.').is_some_and(|it| it.1 == name);
        let matches = match found.iter().find(|table| table.name == *name) {
            Some(table) => vec![table],
            None => Vec::from_iter(found.iter().filter(is_named)),
        };
        let fault = match matches[..] {
            [table] => {
                chosen.insert(&table.name, table);
                continue;
            }
            [] => format!(
                "{name} is not among its tables; check the name and its case, the capture's \
                 table.include.list, and its user's grants"
            ),
            _ => {
                let names = Vec::from_iter(matches.iter().map(|table| &*table.name));
                format!("{name} is ambiguous; pass one of {}", names.join(", "))
            }
        };
        faults.extend(["\n  ", &printable(&fault)]);
    }
    if !faults.is_empty() {
        return Err(ConnectError::NotResynced { name: capture.to_string(), faults });
    }
    Ok(chosen.into_values().collect())
}

/// The key and the value that make a capture with this config resync a table. The value is the time,
/// but it always rises, because the capture ignores the number that it has last seen.
pub(super) fn request(config: &Config, table: &str) -> (String, String) {
    let key = format!("ottla.resync.{table}");
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |it| it.as_millis());
    let last = config.get(&key).and_then(|it| it.trim().parse::<u64>().ok());
    let number = last.map_or(now_ms, |last| now_ms.max(u128::from(last) + 1));
    (key, number.to_string())
}

/// A database's count of rows, which is 0 until it has analyzed the table.
pub(super) fn estimate(rows: u64) -> String {
    if rows == 0 { "0 or unknown".to_owned() } else { format!("about {rows}") }
}

/// Fails unless the user agrees to the plan, or has passed `--yes`.
pub(super) fn confirm(is_confirmed: bool) -> Result<(), Failure> {
    if is_confirmed {
        return Ok(());
    }
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(Failure::usage(
            "a resync replaces the copy, which may be the last good one; check the plan with \
             --dry-run, and confirm with --yes",
        ));
    }
    write!(io::stderr(), "\n{CONSEQUENCE}\nReplace the copies? [y/N] ")?;
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    let is_yes = matches!(line.trim().to_ascii_lowercase().as_str(), "y" | "yes");
    if is_yes { Ok(()) } else { Err(ConnectError::Declined.into()) }
}

/// The resync is already stored, so a failure is only a warning. Repeating the command would take
/// a second snapshot.
pub(super) async fn restart_failed(
    connectors: impl IntoIterator<Item = &Name>,
    workers: &ConnectClient,
) {
    for name in connectors {
        let path = name.path("/restart?includeTasks=true&onlyFailed=true");
        if let Err(error) = workers.change(Method::POST, &path, None).await {
            warn(&format!(
                "cannot restart the failed tasks of {name}: {error}; run 'ottla connect restart {} \
                 --only-failed'",
                shell_word(name.as_str())
            ));
        }
    }
}

async fn active_topics(name: &Name, workers: &ConnectClient) -> Result<Vec<String>, ConnectError> {
    #[derive(Deserialize)]
    struct Active {
        topics: BTreeSet<String>,
    }
    let found: BTreeMap<String, Active> = workers.get(&name.path("/topics")).await?;
    Ok(found.into_values().flat_map(|it| it.topics).collect())
}

pub(super) struct Sink {
    pub(super) name: Name,
    config: Config,
}

impl Sink {
    pub(super) async fn all(workers: &ConnectClient) -> Result<Vec<Self>, ConnectError> {
        #[derive(Deserialize)]
        struct Expanded {
            info: Info,
        }
        #[derive(Deserialize)]
        struct Info {
            #[serde(rename = "type")]
            kind: String,
            config: Config,
        }
        let all: BTreeMap<String, Expanded> = workers.get("/connectors?expand=info").await?;
        let sinks = all.into_iter().filter(|(_, it)| it.info.kind == "sink");
        Ok(sinks
            .filter_map(|(name, it)| {
                Some(Self { name: name.parse().ok()?, config: it.info.config })
            })
            .collect())
    }

    pub(super) fn reads(&self, topic: &str) -> bool {
        let text = |key| self.config.get(key).map_or("", |it| it.trim());
        text("topics").split(',').any(|it| it.trim() == topic)
            || java_regex::whole(text("topics.regex")).is_ok_and(|it| it.is_match(topic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(key: &str, value: &str) -> Config {
        Config::from([(key.to_owned(), value.to_owned())])
    }

    #[test]
    fn a_table_is_chosen_by_its_full_or_its_unique_name() {
        let found = ["a.t", "b.t", "a.u"].map(|it| Found { name: it.into(), ..Found::default() });
        let choose = |names: &[&str]| {
            let names = Vec::from_iter(names.iter().map(|it| (*it).to_owned()));
            let chosen = choose(&"c".parse().unwrap(), &names, &found);
            chosen.map(|all| Vec::from_iter(all.iter().map(|it| it.name.clone())))
        };
        assert_eq!(choose(&["u", "b.t", "a.u"]).unwrap(), ["a.u", "b.t"]);
        let error = choose(&["t", "u", "U"]).unwrap_err().to_string();
        assert!(error.contains("one of a.t, b.t") && error.contains("U is not among"), "{error}");
    }

    #[test]
    fn a_request_exceeds_the_last_one_even_if_the_clock_is_behind() {
        let future = 1_u64 << 60;
        let (key, number) = request(&config("ottla.resync.a.t", &future.to_string()), "a.t");
        assert_eq!((&*key, number), ("ottla.resync.a.t", (future + 1).to_string()));
        let (_, first) = request(&Config::new(), "a.t");
        assert_ne!(request(&config(&key, &first), "a.t").1, first);
    }

    #[test]
    fn the_plan_has_the_routed_topic_and_only_its_sinks() {
        let table = |name: &str| Found {
            name: name.into(),
            topic: format!("m.{name}"),
            ..Found::default()
        };
        let found = ["a.t", "a.u", "b.u"].map(table);
        let sinks = ["m.a.t", "t", "u"]
            .map(|topic| Sink { name: topic.parse().unwrap(), config: config("topics", topic) });
        let plan = |class: &str, table: &Found| {
            let keys = [
                ("", "r"),
                (".r.type", class),
                (".r.regex", r".*\.(.*)"),
                (".r.replacement", "$1"),
            ];
            let config = Config::from(
                keys.map(|(key, value)| (format!("transforms{key}"), value.to_owned())),
            );
            let planned = Table::new(table, &config, &["t", "u"].map(str::to_owned), &sinks);
            let warning = planned.warning(&routes(&config, &found)).unwrap_or_default();
            format!("{} {} {warning}", or_dash(planned.topic), planned.sinks.join(","))
        };
        assert_eq!(plan("ExtractNewRecordState", &found[0]), "m.a.t m.a.t ");
        assert_eq!(plan("RegexRouter", &found[0]), "t t ");
        assert!(plan("RegexRouter", &found[1]).starts_with("u u a.u shares the topic u with b.u"));
        assert!(plan("TimestampRouter", &found[0]).starts_with("- t,u the transforms choose"));
    }

    #[test]
    fn a_sink_reads_its_listed_and_its_matching_topics() {
        for (key, value) in [("topics", "x, s.a.t"), ("topics.regex", r"s\.a\..")] {
            let sink = Sink { name: "sink".parse().unwrap(), config: config(key, value) };
            assert_eq!(["s.a.t", "s.a.tt"].map(|it| sink.reads(it)), [true, false], "{key}");
        }
    }
}
