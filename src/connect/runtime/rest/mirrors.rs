//! The endpoints for mirrors of database tables: a config's tables, a capture's snapshot and backlog,
//! and the comparison of a sink's tables with their source. Kafka Connect has none of them.
//!
//! A comparison outlasts any request, so it runs in the background of the leader. The caller repeats
//! its request until the result exists, and the comparison ends if no request follows.

use std::{collections::BTreeMap, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use axum::{Json, http::StatusCode, response::IntoResponse as _};
use futures::FutureExt as _;
use ottla_connect_api::{
    CapturedTable, ComparisonOptions, ComparisonRequest, Config, ConnectorKind, Environment, Error,
    Preparer as _, Progress, RunState, SinkTables,
};
use ottla_core::security::CallerIdentity;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};

use super::{
    ApiError, Reply,
    call::Call,
    configs::{Posted, find},
};
use crate::{
    distributed::{ConnectorInfo, Herder},
    task::{self, Checked, DetachedConnector, DetachedPair},
};

const TABLES_TIMEOUT: Duration = Duration::from_secs(30);
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request waits for the result of its comparison.
const RESULT_WAIT: Duration = Duration::from_secs(1);
/// How long a comparison, or its result, outlasts its last request.
const LEASE: Duration = Duration::from_secs(30);
const RUNNING_MAX: usize = 2;
/// With those whose results are kept.
const COMPARISONS_MAX: usize = 100;

/// Identifies a comparison. Only a caller with the same groups has passed the checks of its start.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    caller: CallerIdentity,
    sink: String,
    id: String,
}

/// The comparisons of this worker.
#[derive(Clone, Default)]
pub(crate) struct Comparisons(Arc<Mutex<BTreeMap<Key, Arc<Job>>>>);

struct Job {
    progress: Progress,
    requested_at: Mutex<Instant>,
    result: watch::Sender<Option<Result<Value, String>>>,
}

impl Job {
    async fn abandoned(&self) {
        loop {
            let deadline = *self.requested_at.lock() + LEASE;
            if Instant::now() >= deadline {
                return;
            }
            sleep_until(deadline).await;
        }
    }
}

/// Lists the tables that a capture's config reads, or that an Iceberg sink's config writes.
pub(super) async fn tables(call: Call) -> Reply {
    let (app, values) = (&call.app, Posted::parse(call.object()?)?.values);
    let name = &*values.get("name").cloned().unwrap_or_default();
    let mut previous = find(&app.herder().await?, name).await?.map(|info| info.config);
    if let Some(stored) = &previous
        && !app.security.is_authentic(name, stored).await.map_err(ApiError::unavailable)?
    {
        previous = None;
    }
    let submission = app.security.submit(values, previous.as_ref());
    let invalid = |message: &str| ApiError::bad_request(submission.redactor.apply(message));
    let Checked { kind, config, validation, .. } =
        task::check(&app.catalog, &app.environment, app.exactly_once, &submission.resolved);
    let problem = submission.errors.first().or(validation.errors.first());
    let (Some(kind), Some(config), None) = (kind, config, problem) else {
        return Err(invalid(problem.map_or("the config is invalid", |it| &it.message)));
    };
    let listed = async {
        match kind.capture() {
            Some(capture) => {
                let mut tables = capture.tables(&config, &app.environment).await?;
                for table in tables.iter_mut().filter(|it| it.obstacle.is_none()) {
                    table.obstacle = case_conflict(&table.fields);
                }
                Ok(tables.iter().map(with_columns).collect())
            }
            None => sink_tables(&kind, &config, &app.environment)?.describe(name).await,
        }
    };
    match timeout(TABLES_TIMEOUT, listed).await {
        Ok(Ok(tables)) => Ok(Json(json!({ "tables": tables })).into_response()),
        Ok(Err(error)) => Err(invalid(&error.to_string())),
        Err(_) => Err(invalid(
            "listing the tables timed out after 30 s; check that the worker can reach the hosts in \
             the config",
        )),
    }
}

fn sink_tables(
    kind: &ConnectorKind,
    config: &Config,
    environment: &Environment,
) -> Result<Box<dyn SinkTables>, Error> {
    let tables = match kind {
        ConnectorKind::Sink(sink) => sink.tables(config, environment),
        ConnectorKind::Source(_) => None,
    };
    tables.unwrap_or_else(|| Err(Error::fatal("the connector is not an Iceberg sink")))
}

fn with_columns(table: &CapturedTable) -> Value {
    let column =
        |(name, is_hidden): &(String, bool)| json!({ "name": name, "is_hidden": is_hidden });
    let mut described = json!(table);
    described["columns"] = table.fields.iter().map(column).collect();
    described
}

/// The sink cannot store columns whose names differ only in case. A hidden one may be excluded.
fn case_conflict(fields: &[(String, bool)]) -> Option<String> {
    let mut seen = BTreeMap::new();
    fields.iter().filter(|(_, is_hidden)| !is_hidden).find_map(|(name, _)| {
        let other = seen.insert(name.to_lowercase(), name)?;
        Some(format!(
            "has the columns {other} and {name}, which differ only in case; rename one, or exclude \
             it in the capture's column.exclude.list with a pattern that starts with (?-i)"
        ))
    })
}

async fn detach(
    call: &Call,
    herder: &Herder,
    info: &ConnectorInfo,
) -> Result<DetachedConnector, ApiError> {
    let ConnectorInfo { name, config, .. } = info;
    let prepared = call.app.security.prepare(name, config).await.map_err(rejection)?;
    let redact = Arc::clone(&prepared.redact);
    DetachedConnector::new(herder.runtime(), name, prepared)
        .map_err(|error| ApiError::bad_request(redact(&format!("connector {name}: {error}"))))
}

fn rejection(error: Error) -> ApiError {
    match error {
        Error::Retriable(_) => ApiError::unavailable(error),
        _ => ApiError::bad_request(error),
    }
}

/// Whether a capture's topics have the rows of all its tables.
pub(super) async fn snapshot(call: Call) -> Reply {
    let herder = call.app.herder().await?;
    let mut source = detach(&call, &herder, &herder.connector(call.name()).await?).await?;
    let offsets = source.offsets().await;
    let capture = source.capture().map_err(rejection)?;
    let is_complete = offsets.and_then(|it| capture.is_snapshot_complete(source.config(), &it));
    let is_complete =
        is_complete.map_err(|error| ApiError::unavailable(source.redact(&error.to_string())))?;
    Ok(Json(json!({ "complete": is_complete })).into_response())
}

/// How much of its database's log a capture has yet to read.
pub(super) async fn backlog(call: Call) -> Reply {
    let herder = call.app.herder().await?;
    let mut source = detach(&call, &herder, &herder.connector(call.name()).await?).await?;
    source.capture().map_err(rejection)?;
    let read = async {
        let offsets = source.offsets().await?;
        let backlog = source.capture()?.backlog(source.config(), source.environment(), &offsets);
        backlog.await
    };
    let bytes = timeout(BACKLOG_TIMEOUT, Box::pin(read)).await;
    let bytes = bytes.unwrap_or_else(|_| Err(Error::retriable("the database did not respond")));
    let bytes = bytes.map_err(|error| ApiError::bad_request(source.redact(&error.to_string())))?;
    Ok(Json(json!({ "bytes": bytes })).into_response())
}

/// Starts the comparison with this ID unless it exists, and returns its progress or its result.
pub(super) async fn compare(call: Call) -> Reply {
    let call = &call;
    call.on_leader(|herder| async move {
        let (sink, id) = (call.name().to_owned(), call.segment("id").to_owned());
        let key = Key { caller: call.caller.clone(), sink, id };
        let known = call.app.comparisons.0.lock().get(&key).cloned();
        let job = match known {
            Some(job) => job,
            None => Box::pin(start(call, &herder, key)).await?,
        };
        *job.requested_at.lock() = Instant::now();
        drop(timeout(RESULT_WAIT, job.result.subscribe().wait_for(Option::is_some)).await);
        let tables = job.result.borrow().clone().transpose().map_err(ApiError::bad_request)?;
        let (current, rows) = job.progress.read();
        Ok(Json(json!({ "current": current, "rows": rows, "tables": tables })).into_response())
    })
    .await
}

/// The one capture that writes to a topic of the sink.
async fn find_source(herder: &Herder, sink: &ConnectorInfo) -> Result<ConnectorInfo, ApiError> {
    let mut sources = herder.connectors().await?;
    sources.retain(|it| {
        it.config.properties.contains_key("database.hostname")
            && it.topics.iter().any(|topic| sink.topics.contains(topic))
    });
    let count = sources.len();
    sources.pop().filter(|_| count == 1).ok_or_else(|| {
        ApiError::bad_request(format!(
            "{count} captures are known to write the topics of connector {}; name its source",
            sink.name
        ))
    })
}

async fn start(call: &Call, herder: &Herder, key: Key) -> Result<Arc<Job>, ApiError> {
    let options: ComparisonOptions = serde_json::from_value(call.object()?.into())
        .map_err(|error| ApiError::bad_request(format!("the body is malformed: {error}")))?;
    let sink_info = herder.connector(call.name()).await?;
    let sink = detach(call, herder, &sink_info).await?;
    let sink_tables = sink_tables(&sink.kind, sink.config(), sink.environment());
    let sink_tables =
        sink_tables.map_err(|error| ApiError::bad_request(sink.redact(&error.to_string())))?;
    if !sink_tables.is_mirror() {
        return Err(ApiError::bad_request(
            "the sink appends every record, so its tables are no copy of a source; compare a sink \
             with ottla.mirror.enabled=true",
        ));
    }
    let source_info = match &options.source {
        Some(name) => herder.connector(name).await?,
        None => find_source(herder, &sink_info).await?,
    };
    let source = detach(call, herder, &source_info).await?;
    let pins = herder.pins(&source_info.name).await?;
    source.capture().map_err(rejection)?;
    let clients = call.app.security.clients_of(&call.caller).await.map_err(rejection)?;
    let traces = sink_info.tasks.iter().filter_map(|task| task.status.trace.clone()).collect();
    let pair = DetachedPair::new(source, pins, sink, traces, &*clients).await.map_err(rejection)?;
    let is_halted =
        |state| matches!(state, RunState::Paused | RunState::Stopped | RunState::Failed);
    let [is_source_halted, is_sink_halted] = [&source_info, &sink_info].map(|info| {
        is_halted(info.status.state) || info.tasks.iter().any(|task| is_halted(task.status.state))
    });

    let job = Arc::new(Job {
        progress: Progress::default(),
        requested_at: Mutex::new(Instant::now()),
        result: watch::Sender::new(None),
    });
    let comparisons = call.app.comparisons.clone();
    {
        let mut all = comparisons.0.lock();
        if let Some(concurrent) = all.get(&key) {
            return Ok(Arc::clone(concurrent));
        }
        let running = all.values().filter(|job| job.result.borrow().is_none()).count();
        if running >= RUNNING_MAX || all.len() >= COMPARISONS_MAX {
            let message = format!(
                "the workers run at most {RUNNING_MAX} comparisons at a time; try again later"
            );
            return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, message));
        }
        all.insert(key.clone(), Arc::clone(&job));
    }
    let progress = job.progress.clone();
    let request = ComparisonRequest {
        pair: Box::new(pair),
        options,
        is_source_halted,
        is_sink_halted,
        progress,
    };
    let own = Arc::clone(&job);
    tokio::spawn(async move {
        let result = tokio::select! {
            result = AssertUnwindSafe(sink_tables.compare(request)).catch_unwind() => match result {
                Ok(tables) => tables,
                Err(_) => Err("the comparison panicked; please report it as a bug".to_owned()),
            },
            error = clients.revoked() => Err(error.to_string()),
            () = own.abandoned() => Err("the comparison was abandoned; start it again".to_owned()),
        };
        own.result.send_replace(Some(result));
        own.abandoned().await;
        comparisons.0.lock().remove(&key);
    });
    Ok(job)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_comparison_is_abandoned_one_lease_after_its_last_request() {
        let (start, result) = (Instant::now(), watch::Sender::new(None));
        let job = Job { progress: Progress::default(), requested_at: Mutex::new(start), result };
        tokio::join!(job.abandoned(), async {
            sleep_until(start + LEASE / 2).await;
            *job.requested_at.lock() = Instant::now();
        });
        assert_eq!(start.elapsed(), LEASE / 2 + LEASE);
    }
}
