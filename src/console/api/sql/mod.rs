//! The routes for SQL, each of which calls a fixed path of a SQL server.
//!
//! The node checks no right itself: the server authorizes each statement as the caller.

mod run;

use axum::{
    Json,
    extract::FromRequestParts,
    http::{Method, request::Parts},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::Api;
use crate::{
    ApiError,
    call::{Call, Params, Segment, Slot, confirm},
    ksql,
    upstream::{Request, Sender, bad_gateway},
};

type Reply = Result<Json<Value>, ApiError>;

pub(super) fn routes(api: Api) -> Api {
    api.get("/sql/sources", sources)
        .post("/sql/statements", run::run)
        .get("/sql/queries", queries)
        .delete("/sql/queries/{query}", terminate)
        .post("/sql/queries/{query}/pause", pause)
        .post("/sql/queries/{query}/resume", resume)
        .described_by(include_str!("openapi.json"))
}

/// A caller of the SQL servers.
#[derive(Debug)]
struct Sql {
    call: Call,
    sender: Sender,
}

impl FromRequestParts<Slot> for Sql {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, slot: &Slot) -> Result<Self, ApiError> {
        let call = Call::from_request_parts(head, slot).await?;
        Ok(Self { call, sender: Sender::from_request_parts(head, slot).await? })
    }
}

impl Sql {
    async fn send<T: DeserializeOwned>(&self, request: Request<'_>) -> Result<T, ApiError> {
        let shared = &self.call.shared;
        parse(&shared.sql_servers.send(shared.host.blocking(), &self.sender, request).await?)
    }

    async fn control(&self, verb: &str, id: &str) -> Reply {
        let body = json!({ "ksql": format!("{verb} {};", ksql::quote(id)) });
        self.send::<Value>(Request::new(Method::POST, "/ksql", Some(&body))).await?;
        Ok(Json(json!({ "id": id })))
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body).map_err(|_| {
        let message = "the response is not in ksqlDB's format: check ottla.console.sql.urls";
        bad_gateway(message.to_owned())
    })
}

async fn sources(sql: Sql) -> Reply {
    if !sql.call.shared.sql_servers.is_configured() {
        return Ok(Json(json!({ "is_configured": false, "sources": [] })));
    }
    let body = json!({ "ksql": ksql::SOURCES });
    let request = Request { is_read: true, ..Request::new(Method::POST, "/ksql", Some(&body)) };
    let entities: Vec<Value> = sql.send(request).await?;
    Ok(Json(json!({ "is_configured": true, "sources": ksql::sources(&entities) })))
}

#[derive(Debug, Deserialize, Serialize)]
struct Query {
    id: String,
    kind: String,
    state: String,
    statement: String,
    group: Option<String>,
    lag: Option<i64>,
    records: u64,
    errors: u64,
    error: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Queries {
    queries: Vec<Query>,
}

async fn queries(sql: Sql) -> Result<Json<Queries>, ApiError> {
    sql.send(Request::new(Method::GET, "/queries", None)).await.map(Json)
}

#[derive(Debug, Deserialize)]
struct Confirmation {
    confirm: Option<String>,
}

async fn terminate(
    sql: Sql,
    Segment(id): Segment<String>,
    Params(given): Params<Confirmation>,
) -> Reply {
    confirm(&id, given.confirm.as_deref())?;
    sql.control("TERMINATE", &id).await
}

async fn pause(sql: Sql, Segment(id): Segment<String>) -> Reply {
    sql.control("PAUSE", &id).await
}

async fn resume(sql: Sql, Segment(id): Segment<String>) -> Reply {
    sql.control("RESUME", &id).await
}
