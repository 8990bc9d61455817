//! The endpoints that describe and control existing connectors.

use std::{collections::BTreeSet, time::Duration};

use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use futures::future::join_all;
use jiff::Timestamp;
use ottla_connect_api::{Loss, Review, Status, TargetState, TaskId};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{ApiError, App, Reply, VERSION, call::Call, configs::find, error::if_unknown, plugins};
use crate::{
    distributed::{ConnectorInfo, TaskInfo},
    task::{OffsetEntry, TaskMetrics},
};

/// How long a request for metrics waits for another worker.
const METRICS_TIMEOUT: Duration = Duration::from_secs(2);

fn ok(body: Value) -> Reply {
    Ok(Json(body).into_response())
}

fn kind(app: &App, info: &ConnectorInfo) -> &'static str {
    let class = info.config.properties.get("connector.class");
    class
        .and_then(|class| app.catalog.connector(class.trim()))
        .map_or("unknown", plugins::kind_name)
}

pub(super) fn info_json(app: &App, info: &ConnectorInfo) -> Value {
    let tasks: Vec<_> = info.tasks.iter().map(|task| &task.id).collect();
    let config = &info.config.properties;
    json!({ "name": info.name, "config": config, "tasks": tasks, "type": kind(app, info) })
}

fn state_json(status: &Status) -> Value {
    let mut state = json!(status);
    state["version"] = json!(VERSION);
    state
}

fn task_json(task: &TaskInfo) -> Value {
    let mut state = state_json(&task.status);
    state["id"] = json!(task.id.task);
    state
}

fn status_json(app: &App, info: &ConnectorInfo) -> Value {
    let mut state = state_json(&info.status);
    let retained = app.security.retained_defaults(&info.config);
    if !retained.is_empty() {
        state["retained_defaults"] = json!(retained);
    }
    let tasks = Value::from_iter(info.tasks.iter().map(task_json));
    json!({ "name": info.name, "connector": state, "tasks": tasks, "type": kind(app, info) })
}

impl Call {
    async fn connector(&self) -> Result<ConnectorInfo, ApiError> {
        Ok(self.app.herder().await?.connector(self.name()).await?)
    }

    fn task(&self) -> Result<TaskId, ApiError> {
        let task =
            self.segment("task").parse().map_err(|_| ApiError::plain(StatusCode::NOT_FOUND))?;
        Ok(TaskId { connector: self.name().to_owned(), task })
    }
}

pub(super) async fn list(call: Call) -> Reply {
    let all = call.app.herder().await?.connectors().await?;
    let expansions: BTreeSet<_> = call.parameters("expand").collect();
    if expansions.is_empty() {
        return ok(all.into_iter().map(|info| info.name).collect());
    }
    let expand = |info: &ConnectorInfo| {
        let mut parts = Map::new();
        if expansions.contains("status") {
            parts.insert("status".to_owned(), status_json(&call.app, info));
        }
        if expansions.contains("info") {
            parts.insert("info".to_owned(), info_json(&call.app, info));
        }
        (info.name.clone(), parts)
    };
    ok(all.iter().map(expand).collect())
}

pub(super) async fn describe(call: Call) -> Reply {
    ok(info_json(&call.app, &call.connector().await?))
}

pub(super) async fn config(call: Call) -> Reply {
    ok(json!(call.connector().await?.config.properties))
}

pub(super) async fn status(call: Call) -> Reply {
    let unknown = if_unknown(format!("No status found for connector {}", call.name()));
    let info = call.app.herder().await?.connector(call.name()).await.map_err(unknown)?;
    ok(status_json(&call.app, &info))
}

pub(super) async fn tasks(call: Call) -> Reply {
    let info = call.connector().await?;
    let redactor = call.app.security.redactor(&info.name, &info.config);
    let describe = |mut task: TaskInfo| {
        // A task's own keys may be derived from a resolved reference.
        for (key, value) in &mut task.config {
            if info.config.properties.get(key) != Some(value) {
                *value = redactor.apply(value);
            }
        }
        json!({ "id": task.id, "config": task.config })
    };
    ok(info.tasks.iter().cloned().map(describe).collect())
}

pub(super) async fn task_status(call: Call) -> Reply {
    let id = call.task()?;
    let tasks = find(&call.app.herder().await?, call.name()).await?.map(|info| info.tasks);
    let task = tasks.iter().flatten().find(|task| task.id == id);
    ok(task_json(
        task.ok_or_else(|| ApiError::not_found(format!("No status found for task {id}")))?,
    ))
}

pub(super) async fn topics(call: Call) -> Reply {
    let info = find(&call.app.herder().await?, call.name()).await?;
    ok(json!({ call.name(): { "topics": info.map(|info| info.topics).unwrap_or_default() } }))
}

pub(super) async fn reset_topics(call: Call) -> Reply {
    call.app.herder().await?.reset_topics(call.name()).await?;
    Ok(StatusCode::ACCEPTED.into_response())
}

/// Kafka Connect has no such path.
pub(super) async fn forget_topic(call: Call) -> Reply {
    call.app.herder().await?.forget_topic(call.name(), call.segment("topic")).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The problems about lost data. Kafka Connect has no such path.
pub(super) async fn problems(call: Call) -> Reply {
    let losses = call.app.herder().await?.losses(call.name()).await?;
    let describe = |(id, loss): (&String, &Loss)| {
        let time = loss.time_ms.and_then(|ms| Timestamp::from_millisecond(ms).ok());
        let time = time.map(|time| format!("{time:.0}"));
        json!({ "id": id, "time": time, "task": loss.task, "stops_task": loss.stops_task(), "message": loss.text() })
    };
    ok(json!({ "problems": Value::from_iter(losses.iter().map(describe)) }))
}

/// Dismisses the problem in the path, or all of them.
pub(super) async fn dismiss(call: Call) -> Reply {
    let (herder, name) = (call.app.herder().await?, call.name());
    let (losses, id) = (herder.losses(name).await?, Some(call.segment("id")));
    let id = id.filter(|id| !id.is_empty());
    if let Some(id) = id.filter(|id| !losses.contains_key(*id)) {
        let message = format!("connector {name} has no problem {id}; list its problems again");
        return Err(ApiError::not_found(message));
    }
    herder.dismiss(name, id).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The changes of pinned columns that await an approval. Kafka Connect has no such path.
pub(super) async fn review(call: Call) -> Reply {
    ok(json!(Review::new(&call.app.herder().await?.pins(call.name()).await?)))
}

pub(super) async fn approve(call: Call) -> Reply {
    call.check_groups()?;
    let (name, digest) = (call.name(), call.segment("digest"));
    call.on_leader(|herder| async move {
        herder.approve(name, digest).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    })
    .await
}

pub(super) async fn delete(call: Call) -> Reply {
    let name = call.name();
    call.on_leader(|herder| async move {
        herder.delete(name).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    })
    .await
}

async fn set_target(call: Call, target: TargetState, status: StatusCode) -> Reply {
    let name = call.name();
    call.on_leader(|herder| async move {
        let unknown = if_unknown(format!("Unknown connector {name}"));
        herder.set_target_state(name, target).await.map_err(unknown)?;
        Ok(status.into_response())
    })
    .await
}

pub(super) async fn pause(call: Call) -> Reply {
    set_target(call, TargetState::Paused, StatusCode::ACCEPTED).await
}

pub(super) async fn resume(call: Call) -> Reply {
    call.check_groups()?;
    set_target(call, TargetState::Started, StatusCode::ACCEPTED).await
}

pub(super) async fn stop(call: Call) -> Reply {
    set_target(call, TargetState::Stopped, StatusCode::NO_CONTENT).await
}

/// KIP-745.
pub(super) async fn restart(call: Call) -> Reply {
    call.check_groups()?;
    let [tasks, only_failed] = ["includeTasks", "onlyFailed"].map(|it| call.flag(it) == Some(true));
    let (app, name) = (&call.app, call.name());
    call.on_leader(|herder| async move {
        let unknown = if_unknown(format!("Unknown connector: {name}"));
        let info = herder.restart_connector(name, tasks, only_failed).await.map_err(unknown)?;
        Ok(match tasks || only_failed {
            true => (StatusCode::ACCEPTED, Json(status_json(app, &info))).into_response(),
            false => StatusCode::NO_CONTENT.into_response(),
        })
    })
    .await
}

pub(super) async fn restart_task(call: Call) -> Reply {
    call.check_groups()?;
    let id = &call.task()?;
    call.on_leader(|herder| async move {
        let unknown = if_unknown(format!("Unknown connector: {}", id.connector));
        herder.restart_task(id).await.map_err(unknown)?;
        Ok(StatusCode::NO_CONTENT.into_response())
    })
    .await
}

/// KIP-875.
pub(super) async fn offsets(call: Call) -> Reply {
    ok(json!({ "offsets": call.app.herder().await?.offsets(call.name()).await? }))
}

fn offsets_changed(how: &str, dismissed: usize) -> Response {
    let mut message = format!("The offsets for this connector have been {how} successfully");
    if dismissed > 0 {
        message += &format!(". This has also dismissed its problems about lost data ({dismissed})");
    }
    Json(json!({ "message": message })).into_response()
}

pub(super) async fn alter_offsets(call: Call) -> Reply {
    call.check_groups()?;
    let entries = call.object()?.remove("offsets").unwrap_or_default();
    let entries: Option<Vec<OffsetEntry>> = serde_json::from_value(entries)
        .map_err(|error| ApiError::bad_request(format!("the offsets are malformed: {error}")))?;
    let entries = entries.filter(|entries| !entries.is_empty()).ok_or_else(|| {
        ApiError::bad_request(
            "Partitions / offsets need to be provided for an alter offsets request",
        )
    })?;
    let (name, entries) = (call.name(), &entries);
    call.on_leader(|herder| async move {
        herder.alter_offsets(name, entries).await?;
        Ok(offsets_changed("altered", 0))
    })
    .await
}

pub(super) async fn reset_offsets(call: Call) -> Reply {
    call.check_groups()?;
    let name = call.name();
    call.on_leader(|herder| async move {
        let dismissed = herder.losses(name).await?.len();
        herder.reset_offsets(name).await?;
        Ok(offsets_changed("reset", dismissed))
    })
    .await
}

/// Collects the tasks' metrics from their workers. A task whose worker does not respond is omitted.
pub(super) async fn metrics(call: Call) -> Reply {
    #[derive(Deserialize)]
    struct Body {
        tasks: Vec<TaskMetrics>,
    }
    let (call, herder) = (&call, &call.app.herder().await?);
    if call.is_forwarded {
        return ok(json!({ "tasks": herder.metrics(call.name()) }));
    }
    let info = call.connector().await?;
    let urls: BTreeSet<_> = info.tasks.iter().filter_map(|task| task.worker_url.clone()).collect();
    let collect = |url: String| async move {
        if url == call.app.url {
            return Some((url, herder.metrics(call.name())));
        }
        let received = call.send(&url, METRICS_TIMEOUT).await.ok()?;
        Some((url, serde_json::from_slice::<Body>(&received.body).ok()?.tasks))
    };
    let by_worker: Vec<_> =
        join_all(urls.into_iter().map(collect)).await.into_iter().flatten().collect();
    let describe = |task: &TaskInfo| {
        let (url, all) = by_worker.iter().find(|(url, _)| Some(url) == task.worker_url.as_ref())?;
        let mut metrics = json!(all.iter().find(|metrics| metrics.task == task.id.task)?);
        metrics["worker_id"] = json!(url.split_once("://")?.1);
        Some(metrics)
    };
    ok(json!({ "tasks": Value::from_iter(info.tasks.iter().filter_map(describe)) }))
}
