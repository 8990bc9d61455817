//! Compares the tables of a mirror with the database tables that a capture reads.
//!
//! This module finds which tables belong together, and decides on the verdicts. `pass` reads both
//! sides once, and has the argument for why a difference is no change in flight.
//!
//! Invariant: a table is equal only if at least one row was compared, and no key was left out.
//! Whatever else a comparison leaves out is in the table's notes.

mod pass;
mod tally;

use std::time::Duration;

use indexmap::IndexMap;
use ottla_connect_api::{
    CapturedTable, ComparisonOptions, ComparisonRequest, ConnectorPair, Data, Error, Progress,
    Result, SinkRecord,
};
use serde::Serialize;

use self::{
    pass::Pass,
    tally::{Focus, Kind},
};
use super::sink::Tables;

/// How long a pass waits for the capture. Equal tables need no wait, so the first one is brief. The
/// others cover the default `offset.flush.interval.ms` and `status.update.interval.ms`.
const WAITS: [Duration; 3] =
    [Duration::from_secs(1), Duration::from_secs(90), Duration::from_secs(90)];
const MAX_LISTED_KEYS: usize = 1000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Equal,
    /// Equal apart from the keys in flight.
    Consistent,
    Empty,
    /// The sink does not mirror the source's table.
    Skipped,
    Different,
    #[default]
    Undecided,
}

#[derive(Serialize)]
struct Difference {
    kind: Kind,
    key: String,
    columns: Vec<String>,
}

#[derive(Default, Serialize)]
pub(super) struct TableResult {
    sources: Vec<String>,
    iceberg_table: Option<String>,
    result: Verdict,
    compared: u64,
    in_flight: usize,
    missing: u64,
    extra: u64,
    different: u64,
    keys: Vec<Difference>,
    notes: Vec<String>,
}

/// A table of the database, and where its rows go.
#[derive(Clone)]
struct Source {
    table: CapturedTable,
    topic: String,
    targets: Vec<String>,
}

struct Comparison {
    pair: Box<dyn ConnectorPair>,
    sink_tables: Tables,
    options: ComparisonOptions,
    is_source_halted: bool,
    is_sink_halted: bool,
    progress: Progress,
}

/// No text in the result has a secret of either connector.
pub(super) async fn run(
    sink_tables: Tables,
    request: ComparisonRequest,
) -> Result<Vec<TableResult>, String> {
    let ComparisonRequest { pair, options, is_source_halted, is_sink_halted, progress } = request;
    let mut comparison =
        Comparison { pair, sink_tables, options, is_source_halted, is_sink_halted, progress };
    let results = comparison.compare_all().await;
    let redact = |text: &str| comparison.pair.redact(text);
    let mut results = results.map_err(|error| redact(&error.to_string()))?;
    results.iter_mut().flat_map(|it| &mut it.notes).for_each(|note| *note = redact(note));
    Ok(results)
}

impl Comparison {
    async fn compare_all(&mut self) -> Result<Vec<TableResult>> {
        let tables = self.pair.source_tables().await?;
        let listed = self.sink_tables.listed().into_iter().map(|name| (name, Vec::new()));
        let (mut groups, mut unmatched) =
            (IndexMap::<_, Vec<Source>>::from_iter(listed), Vec::new());
        for table in tables {
            let sources = vec![table.name.clone()];
            let (result, note) = match self.route(table).await {
                Ok(source) if !source.targets.is_empty() => {
                    for target in &source.targets {
                        groups.entry(target.clone()).or_default().push(source.clone());
                    }
                    continue;
                }
                Ok(_) => (Verdict::Skipped, "none of its rows was found to reach the sink".into()),
                Err(error) => (Verdict::Undecided, error.to_string()),
            };
            unmatched.push(TableResult {
                sources,
                result,
                notes: vec![note],
                ..Default::default()
            });
        }
        let named = |(name, sources): (&String, &Vec<Source>)| TableResult {
            sources: sources.iter().map(|it| it.table.name.clone()).collect(),
            iceberg_table: Some(name.clone()),
            ..TableResult::default()
        };
        let mut results = Vec::from_iter(groups.iter().map(named).chain(unmatched));
        let has = |it: &TableResult, name: &str| {
            it.sources.iter().chain(&it.iceberg_table).any(|it| it == name)
        };
        let wanted = &self.options.tables;
        if let Some(name) = wanted.iter().find(|name| !results.iter().any(|it| has(it, name))) {
            return Err(Error::fatal(format!(
                "neither connector has a table '{name:.200}'; write it as SCHEMA.TABLE or \
                 NAMESPACE.TABLE"
            )));
        }
        results.retain(|it| wanted.is_empty() || wanted.iter().any(|name| has(it, name)));
        for result in &mut results {
            let Some(name) = result.iceberg_table.clone() else { continue };
            self.progress.start_table(&name);
            if let Err(error) = Box::pin(self.compare(&name, &groups[&name], result)).await {
                result.notes.push(error.to_string());
            }
        }
        Ok(results)
    }

    /// `None` if the tables have no rows, and otherwise the first record of their first batch that
    /// the sink would receive.
    async fn sample(&mut self, tables: &[String]) -> Result<Option<Option<SinkRecord>>> {
        let mut reading = self.pair.read_tables(tables).await?;
        let records = loop {
            match reading.next().await? {
                (records, _) if !records.is_empty() => break records,
                (_, true) => return Ok(None),
                (_, false) => {}
            }
        };
        for record in records {
            if let Some(record) = self.pair.deliver(record).await? {
                return Ok(Some(Some(record)));
            }
        }
        Ok(Some(None))
    }

    async fn route(&mut self, table: CapturedTable) -> Result<Source> {
        let mut sample = None;
        if self.pair.has_transforms() || self.sink_tables.routes_by_value() {
            sample = self.sample(std::slice::from_ref(&table.name)).await?.flatten();
        }
        let (topic, value) = sample.map_or_else(
            || (table.topic.clone(), Data::default()),
            |it| (it.origin.partition.topic.to_string(), it.record.value),
        );
        let is_consumed = self.pair.is_consumed(&topic);
        let targets =
            if is_consumed { self.sink_tables.targets(&topic, &value)? } else { Vec::new() };
        Ok(Source { table, topic, targets })
    }

    /// After an error, the result is undecided.
    async fn compare(
        &mut self,
        name: &str,
        sources: &[Source],
        result: &mut TableResult,
    ) -> Result<()> {
        if sources.is_empty() {
            return Err(Error::fatal(
                "no row of a captured table was found to reach this table. If its source was renamed \
                 or dropped, restore it, or run 'ottla connect mirror' with --remove-table. \
                 Otherwise, check the capture's table.include.list, its user's grants and the \
                 sink's routing",
            ));
        }
        let mut focus = Focus::all();
        for (attempt, wait) in WAITS.into_iter().enumerate() {
            let wait = if self.is_source_halted { Duration::ZERO } else { wait };
            let Some(pass) = Pass::run(self, name, sources, focus, wait).await? else {
                if self.sample(&result.sources).await?.is_some() {
                    let cause =
                        if self.is_sink_halted { ", and the sink is not running" } else { "" };
                    return Err(Error::fatal(format!(
                        "the source has rows, but the Iceberg table does not exist{cause}"
                    )));
                }
                result.result = Verdict::Empty;
                let note = "the source has no rows, and its first row creates the Iceberg table";
                result.notes.push(note.into());
                return Ok(());
            };
            let is_listed = pass.tally.is_complete()
                || attempt > 0 && pass.tally.differences().next().is_some()
                || attempt + 1 == WAITS.len();
            if pass.is_equal() || (if pass.is_captured { is_listed } else { attempt > 0 }) {
                return self.decide(pass, sources, result);
            }
            focus = if pass.is_captured || !pass.tally.is_complete() {
                pass.tally.into_focus()
            } else {
                Focus::all()
            };
        }
        Ok(())
    }

    fn decide(&self, mut pass: Pass, sources: &[Source], result: &mut TableResult) -> Result<()> {
        (result.compared, result.in_flight) = (pass.tally.compared, pass.in_flight);
        result.notes = std::mem::take(&mut pass.notes);
        result.result = match (result.compared, result.in_flight) {
            _ if !pass.is_equal() && !pass.is_captured => {
                return Err(Error::fatal(
                    "rows differ, but the capture has not reached the state that was compared; check \
                     its status",
                ));
            }
            _ if !pass.is_equal() => Verdict::Different,
            (0, 0) => Verdict::Empty,
            (_, 0) => Verdict::Equal,
            (0, _) => return Err(Error::fatal("every key has a change in flight")),
            _ if self.is_sink_halted => {
                return Err(Error::fatal("the other rows are equal, but the sink is not running"));
            }
            _ if sources.iter().any(|source| self.pair.is_paused(&source.topic)) => {
                return Err(Error::fatal(
                    "the other rows are equal, but the sink has paused the topic; check its status",
                ));
            }
            _ => Verdict::Consistent,
        };
        let mut differences = Vec::from_iter(pass.tally.differences());
        differences.sort_unstable();
        let count = |kind| differences.iter().filter(|it| it.0 == kind).count() as u64;
        result.missing = count(Kind::Missing) + pass.keyless;
        (result.extra, result.different) = (count(Kind::Extra), count(Kind::Different));
        if !pass.tally.is_complete() {
            result
                .notes
                .push("too many rows differ to count, so the counts are lower bounds".into());
        }
        let listed = self.options.max_keys.min(MAX_LISTED_KEYS);
        if differences.len() > listed {
            result.notes.push(format!("{} more keys are not listed", differences.len() - listed));
        }
        let describe = |(kind, key, leaves): (Kind, &[u8], Vec<usize>)| Difference {
            kind,
            key: pass.describe_key(key),
            // A row that does not fit differs even in its key, and a note has the cause.
            columns: (leaves
                .iter()
                .filter(|_| !leaves.iter().any(|it| pass.key.numbers.contains(it))))
            .map(|leaf| pass.key.leaves[*leaf].path.to_string())
            .collect(),
        };
        result.keys = differences.into_iter().take(listed).map(describe).collect();
        Ok(())
    }
}
