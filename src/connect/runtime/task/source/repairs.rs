//! Decides where a capture's repair [markers](Marker) go, and whether they may be written.
//!
//! Invariant: a topic receives a table's markers only if it has all rows of that table and no others.
//! An `End` goes to exactly the partitions that have its `Begin`. A repair without markers is an
//! ordinary snapshot, and leaves a problem until a later one has them. A truncate in any other topic
//! gets a header, so that its readers do not delete the rows of other tables.
//!
//! A `Begin` is written only with its topic's next record or its `End`. An attempt that fails at its
//! first row, as each does while the registry rejects a schema, therefore makes no reader wait.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_connect_api::{
    CapturedTable, Error, Marker, OutputTopics, Phase, Record, Report, Result, Route, headers,
};
use ottla_core::base::shell_word;
use tokio::time::timeout;

use crate::task::{keys, pipeline::Pipeline, supervisor::Run};

/// The list can wait for a statement that waits for the snapshot, which waits for this stage.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct RoutedMarker {
    pub(super) topic: Arc<str>,
    pub(super) marker: Marker,
    pub(super) timestamp_ms: i64,
}

/// Routes markers as the transforms route their tables' rows.
#[derive(Default)]
pub(super) struct MarkerRouter {
    /// The route of each unfinished repair, by the source's topic.
    open: BTreeMap<Arc<str>, Route>,
    /// Each `Begin` that no record has followed yet, by the source's topic.
    unwritten: BTreeMap<Arc<str>, RoutedMarker>,
}

impl MarkerRouter {
    /// Returns the markers to write now.
    pub(super) async fn handle_marker(
        &mut self,
        run: &Run,
        pipeline: &mut Pipeline,
        topic: Arc<str>,
        marker: Marker,
    ) -> Result<Vec<RoutedMarker>> {
        let begin = self.take_begin(&topic);
        let Some(routed) = self.route(run, pipeline, Arc::clone(&topic), marker).await? else {
            return Ok(Vec::new());
        };
        if routed.marker.phase == Phase::Begin {
            self.unwritten.insert(topic, routed);
            return Ok(Vec::new());
        }
        Ok(begin.into_iter().chain([routed]).collect())
    }

    /// The marker that must precede the topic's next record.
    pub(super) fn take_begin(&mut self, topic: &str) -> Option<RoutedMarker> {
        self.unwritten.remove(topic)
    }

    async fn route(
        &mut self,
        run: &Run,
        pipeline: &mut Pipeline,
        topic: Arc<str>,
        marker: Marker,
    ) -> Result<Option<RoutedMarker>> {
        let mut route = match (marker.phase, self.open.remove(&topic)) {
            (Phase::End, Some(route)) => route,
            _ => route_table(run, pipeline, &topic).await?,
        };
        let id = &run.reporter.id;
        // Captures of several shards may share a topic, and one of them has only its own rows.
        if let Route::To(routed) = &route
            && let Some(other) = run.reporter.host.other_source(id, routed)
        {
            let cause = format!(
                "connector {other} also writes to topic '{routed}'. Give each connector its own topics"
            );
            report_unmarked(&pipeline.report, &id.connector, &marker, &cause);
            route = Route::Dropped;
        }
        if marker.phase == Phase::Begin {
            self.open.insert(topic, route.clone());
        }
        match route {
            // The rows of an invalid topic are bad records.
            Route::To(topic) if keys::topic(&topic).is_ok() => {
                let timestamp_ms = run.runtime.0.environment.clock.wall_ms();
                return Ok(Some(RoutedMarker { topic, marker, timestamp_ms }));
            }
            Route::To(_) | Route::Dropped => {}
            Route::Mixed => report_unmarked(
                &pipeline.report,
                &id.connector,
                &marker,
                "the transforms do not give the table one topic of its own. Change them",
            ),
        }
        Ok(None)
    }
}

/// Where the transforms send the rows of the table whose topic is `topic`.
async fn route_table(run: &Run, pipeline: &mut Pipeline, topic: &Arc<str>) -> Result<Route> {
    if !pipeline.has_routers(topic) {
        return Ok(pipeline.route_markers(topic, []));
    }
    let tables = Box::pin(captured_tables(run)).await?;
    Ok(pipeline.route_markers(topic, &topics_of(&tables)))
}

/// Like [`route_table`], but also [`Route::Mixed`] if another connector writes to the same topic.
pub(super) async fn exclusive_route(
    run: &Run,
    pipeline: &mut Pipeline,
    topic: &Arc<str>,
) -> Result<Route> {
    let (id, host) = (&run.reporter.id, &run.reporter.host);
    Ok(match route_table(run, pipeline, topic).await? {
        Route::To(routed) if host.other_source(id, &routed).is_some() => Route::Mixed,
        route => route,
    })
}

pub(super) fn is_truncate(Record { key, value, .. }: &Record) -> bool {
    let operation = || value.value.field(value.schema.as_deref(), "op");
    key.value.is_null() && operation().is_some_and(|(_, code)| code.as_str() == Some("t"))
}

/// Marks a truncate whose topic does not have exactly the rows of its table.
pub(super) async fn mark_if_merged(
    run: &Run,
    pipeline: &mut Pipeline,
    truncate: &mut Record,
) -> Result<()> {
    if exclusive_route(run, pipeline, &truncate.topic).await? == Route::Mixed {
        truncate.headers.push(headers::merged());
    }
    Ok(())
}

/// Adds each of the `deleted` topics to `outputs` if a repair of one table would write all of it again.
pub(super) async fn find_tables(
    run: &Run,
    pipeline: &mut Pipeline,
    deleted: &BTreeSet<String>,
    outputs: &OutputTopics,
) -> Result<()> {
    if deleted.is_empty() {
        return Ok(());
    }
    let tables = captured_tables(run).await?;
    let topics = topics_of(&tables);
    for (table, topic) in tables.into_iter().zip(&topics).filter(|(it, _)| !it.key.is_empty()) {
        // Comparing a route with all others takes long, so only a deleted topic gets that far.
        if let Route::To(routed) = pipeline.route_markers(topic, [])
            && deleted.contains(&*routed)
            && topics.iter().filter(|other| *other == topic).count() == 1
            && pipeline.route_markers(topic, &topics) != Route::Mixed
            && run.reporter.host.other_source(&run.reporter.id, &routed).is_none()
        {
            outputs.add_deleted(routed.to_string(), table.name);
        }
    }
    Ok(())
}

/// Before the transforms.
fn topics_of(tables: &[CapturedTable]) -> Vec<Arc<str>> {
    tables.iter().map(|table| table.topic.as_str().into()).collect()
}

async fn captured_tables(run: &Run) -> Result<Vec<CapturedTable>> {
    let Some(capture) = run.runtime.kind(run.config.raw())?.capture() else {
        return Ok(Vec::new());
    };
    let tables = timeout(LIST_TIMEOUT, capture.tables(&run.config, &run.runtime.0.environment));
    let tables = tables.await.unwrap_or_else(|_| Err(Error::retriable("the query timed out")));
    tables.map_err(|error| error.context("cannot list the captured tables"))
}

/// Compares the topic of each repair at its two markers. No I/O.
pub(super) struct Brackets {
    connector: String,
    report: Report,
    /// The argument of [`admit`](Self::admit) for each unfinished repair, by topic.
    open: BTreeMap<Arc<str>, Option<i32>>,
}

impl Brackets {
    pub(super) fn new(connector: &str, report: Report) -> Self {
        Self { connector: connector.to_owned(), report, open: BTreeMap::new() }
    }

    /// Returns how many partitions receive `marker`. `partitions` is `None` for a compacted topic.
    pub(super) fn admit(
        &mut self,
        topic: &Arc<str>,
        marker: &Marker,
        partitions: Option<i32>,
    ) -> Result<i32> {
        if marker.phase == Phase::Begin {
            self.open.insert(Arc::clone(topic), partitions);
        } else if self.open.remove(topic).is_some_and(|at_begin| at_begin != partitions) {
            return Err(Error::retriable(format!(
                "the partitions or the cleanup.policy of topic '{topic}' changed during the repair of \
                 {}, so the task repeats it",
                marker.table
            )));
        } else if partitions.is_some() {
            self.report.resolve_past_problem(&problem_key(marker));
        } else {
            let cause = format!("topic '{topic}' is compacted. Set its cleanup.policy=delete");
            report_unmarked(&self.report, &self.connector, marker, &cause);
        }
        Ok(partitions.unwrap_or(0))
    }
}

fn problem_key(marker: &Marker) -> String {
    format!("unmarked repair {}", marker.table)
}

/// `cause` ends with the first step of its remedy.
fn report_unmarked(report: &Report, connector: &str, marker: &Marker, cause: &str) {
    let problem = format!(
        "copies of {} may keep rows that were deleted before {}. The snapshot of that time cannot \
         replace them, because {cause} and run 'ottla connect resync {} {}', or delete those rows",
        marker.table,
        marker.time(),
        shell_word(connector),
        shell_word(&marker.table),
    );
    report.set_past_problem(&problem_key(marker), problem);
}
