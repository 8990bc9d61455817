//! `/ksql`, and the routes that report on commands and queries.

use std::sync::Arc;

use axum::{
    Extension,
    body::Body,
    extract::{Path, State},
    http::{HeaderMap, StatusCode, header},
};
use ottla_core::http::{AuditNote, Caller, Peer};
use ottla_service::ForwardedLogin;
use serde_json::{Map, Value, json};

use super::{
    App, entities,
    error::{ApiError, Reply},
    request::{self, Statements},
};
use crate::engine::{Activity, Answer, Executed, Outcome};

pub(super) async fn execute(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Extension(note): Extension<AuditNote>,
    Extension(peer): Extension<Arc<Peer>>,
    headers: HeaderMap,
    body: Body,
) -> Reply {
    let (text, mut session) = request::read::<Statements>(body).await?.open(&app, &caller).await?;
    let authorization = headers.get(header::AUTHORIZATION).cloned();
    session.set_login(ForwardedLogin { authorization, has_certificate: peer.has_certificate() });
    // A disconnect must not stop a statement between its effects. It stops only an ad-hoc EXPLAIN.
    let _connected = session.watch_client();
    let execution = tokio::spawn(async move {
        let mut answers = Vec::new();
        (session.answer(&text, &mut answers).await, answers)
    });
    let Ok((result, answers)) = execution.await else { return Ok(super::panicked()) };
    note.set(changes(&answers));
    let entities: Value = answers.into_iter().filter_map(entity).collect();
    let Err(failed) = result else { return Ok(request::json(&headers, &entities)) };
    let mut error = ApiError::from(failed);
    error.body["entities"] = entities;
    Err(error)
}

fn entity(answer: Answer) -> Option<Value> {
    let (statement, outcome) = match answer {
        Answer::Sql(executed, activity) => return entities::entity(&executed, &activity),
        Answer::Connector { statement, outcome } => (statement, outcome),
    };
    let mut entity = outcome.fields;
    entity["@type"] = outcome.kind.into();
    entity["statementText"] = statement.into();
    entity["warnings"] = outcome.warnings.iter().map(|it| json!({ "message": it })).collect();
    if let Some(sources) = outcome.sources {
        let description = |outcome| {
            let executed = Executed { statement: String::new(), outcome };
            let mut described = entities::entity(&executed, &Activity::default())?;
            Some(described["sourceDescription"].take())
        };
        entity["sources"] = sources.into_iter().filter_map(description).collect();
    }
    Some(entity)
}

/// The IDs of the commands. A statement's text can hold a user's data.
fn changes(answers: &[Answer]) -> String {
    let ids = answers.iter().filter_map(|answer| match answer {
        Answer::Sql(Executed { outcome: Outcome::Command(status), .. }, _)
            if !status.is_skipped =>
        {
            Some(status.id.as_str())
        }
        Answer::Sql(..) => None,
        Answer::Connector { outcome, .. } => outcome.change.as_deref(),
    });
    Vec::from_iter(ids).join(" ")
}

pub(super) async fn statuses(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Reply {
    let commands = app.engine.session(&caller.identity).await?.commands().await?;
    let statuses: Map<_, _> = commands.into_iter().map(|it| (it.id, "SUCCESS".into())).collect();
    Ok(request::json(&headers, &json!({ "commandStatuses": statuses })))
}

/// A name in the ID may be given with or without its backquotes.
pub(super) async fn status(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Reply {
    let commands = app.engine.session(&caller.identity).await?.commands().await?;
    let found = commands.iter().rfind(|it| it.id == id || it.id.replace('`', "") == id);
    let status = found.ok_or_else(|| {
        let message = format!("there is no recent command {id}; GET /status lists them");
        ApiError::new(StatusCode::NOT_FOUND, message)
    })?;
    Ok(request::json(&headers, &entities::command_status(status)))
}

pub(super) async fn queries(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Reply {
    let queries = app.engine.session(&caller.identity).await?.queries().await?;
    let queries: Value = queries.iter().map(entities::query_summary).collect();
    Ok(request::json(&headers, &json!({ "queries": queries })))
}

pub(super) async fn is_valid_property(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Reply {
    let mut session = app.engine.session(&caller.identity).await?;
    session.set_property(&key, None).map_err(ApiError::bad_request)?;
    Ok(request::json(&headers, &true.into()))
}
