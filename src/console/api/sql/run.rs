//! Runs the editor's text, and streams its results as JSON Lines.
//!
//! The response drives the requests to the server. So nothing runs before the node has admitted the
//! stream, a slow browser slows its query down, and a disconnect cancels the query.

use std::{convert::Infallible, time::Duration};

use axum::{
    Json,
    body::Body,
    http::{Method, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use futures::{StreamExt as _, future::ready, stream};
use ottla_client::http::read_body;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{sync::mpsc, time::timeout};

use super::{Sql, parse};
use crate::{
    ApiError,
    call::Input,
    ksql::{self, Action, Block, Column, Item, Position, Rejection, Results, Variables},
    outbound::root_cause,
    upstream::{RESPONSE_BYTES, Request},
};

/// The server's limit. It also applies to the values and names that variables expand to.
const TEXT_BYTES: usize = 1 << 20;
/// The rows of a result that has an end.
const ROWS: usize = 1_000;
const VALUE_CHARS: usize = 2_000;
/// For statements, and for the first row of a query that has an end.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// After this, a silent query sends an empty line, which reveals a lost connection.
const HEARTBEAT: Duration = Duration::from_secs(10);

/// It has no `Debug`, because a statement may hold a user's data.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Run {
    sql: String,
    #[serde(default)]
    from_beginning: bool,
    #[serde(default)]
    confirm: String,
}

#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Event {
    Text { text: String },
    Columns { columns: Vec<Column>, is_live: bool },
    Row { values: Vec<Option<String>>, is_deleted: bool },
    Error { message: String, position: Option<Position> },
    End { is_truncated: bool },
}

impl Event {
    fn error(message: impl ToString) -> Self {
        Self::Error { message: message.to_string(), position: None }
    }

    fn rejected(rejection: &Rejection) -> Self {
        Self::Error { message: rejection.message().to_owned(), position: rejection.position() }
    }

    fn row(values: impl Iterator<Item = Option<String>>, is_deleted: bool) -> Self {
        let shorten = |text: String| match text.char_indices().nth(VALUE_CHARS) {
            Some((end, _)) => format!("{}…", &text[..end]),
            None => text,
        };
        Self::Row { values: values.map(|value| value.map(shorten)).collect(), is_deleted }
    }

    fn untyped_columns(names: &[&str], is_live: bool) -> Self {
        let column = |name: &&str| Column { name: (*name).to_owned(), sql_type: String::new() };
        Self::Columns { columns: names.iter().map(column).collect(), is_live }
    }
}

/// The requests for one text. Both keep its positions.
#[derive(Debug, Default, PartialEq, Eq)]
struct Plan {
    statements: Option<String>,
    /// With the `SET` and `DEFINE` statements before it, and whether it is live.
    query: Option<(String, bool)>,
    /// The names of what the text drops or terminates.
    destroyed: Vec<String>,
}

fn plan(text: &str) -> Result<Plan, ApiError> {
    let too_large = || ApiError::bad_request("the text or its variables exceed 1 MiB: split it");
    if text.len() > TEXT_BYTES {
        return Err(too_large());
    }
    let (mut plan, mut variables, mut expanded) = (Plan::default(), Variables::new(), 0);
    let (mut session, mut copied, mut changes_end) = (String::new(), 0, None);
    let blank = |c: char| if matches!(c, '\r' | '\n') { c } else { ' ' };
    for statement in ksql::split(text) {
        if plan.query.is_some() {
            return Err(ApiError::bad_request(
                "a SELECT or PRINT must be the last statement: select one statement to run only it",
            ));
        }
        let (action, end) = (statement.action(&variables), statement.offset + statement.text.len());
        if matches!(action, Action::Query { .. } | Action::Set { .. } | Action::Define { .. }) {
            session.extend(text[copied..statement.offset].chars().map(blank));
            session.push_str(statement.text);
            copied = end;
        } else {
            changes_end = Some(end);
        }
        match action {
            Action::Query { is_live } => plan.query = Some((std::mem::take(&mut session), is_live)),
            Action::Define { name, value: Some(value) } => {
                expanded += value.len();
                variables.insert(name, value);
            }
            Action::Define { name, value: None } => drop(variables.remove(&name)),
            Action::Set { key, value } => expanded += key.len() + value.map_or(0, |it| it.len()),
            Action::RunScript(_) => {
                return Err(ApiError::bad_request("RUN SCRIPT reads a file: use 'ottla sql'"));
            }
            Action::Destroy(name) => {
                expanded += name.len();
                plan.destroyed.push(name);
            }
            Action::ShowVariables | Action::Other => {}
        }
        if expanded > TEXT_BYTES {
            return Err(too_large());
        }
    }
    let end = if plan.query.is_some() { changes_end } else { Some(text.len()) };
    plan.statements = end.map(|end| text[..end].to_owned());
    Ok(plan)
}

pub(super) async fn run(sql: Sql, Input(run): Input<Run>) -> Result<Response, ApiError> {
    let plan = plan(&run.sql)?;
    let names = plan.destroyed.join(", ");
    if !plan.destroyed.is_empty() && run.confirm != names {
        let error = format!("this cannot be undone: set `confirm` to {names:?} to proceed");
        let body = Json(json!({ "error": error, "confirm": names }));
        return Ok((StatusCode::PRECONDITION_REQUIRED, body).into_response());
    }
    let (chunks, mut receiver) = mpsc::channel(1);
    let reset = if run.from_beginning { "earliest" } else { "latest" };
    let mut execution = Execution { sql, chunks, reset, sequence: -1 };
    let driver = stream::once(async move {
        let last = execution.execute(plan).await.unwrap_or_else(|error| error);
        execution.emit(&[last]).await;
    });
    let received = stream::poll_fn(move |context| receiver.poll_recv(context));
    let chunks = stream::select(received, driver.filter_map(|()| ready(None)));
    let body = Body::from_stream(chunks.map(Ok::<Vec<u8>, Infallible>));
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

struct Execution {
    sql: Sql,
    chunks: mpsc::Sender<Vec<u8>>,
    reset: &'static str,
    /// Of the latest command, for which another server must wait.
    sequence: i64,
}

impl Execution {
    /// Returns the last event, which is the error after a failure.
    async fn execute(&mut self, plan: Plan) -> Result<Event, Event> {
        if let Some(text) = plan.statements {
            let body = read(self.open("/ksql", &text, false).await?).await?;
            let entities: Vec<Value> = parse(&body).map_err(Event::error)?;
            self.show(&entities).await;
        }
        let Some((text, is_live)) = plan.query else {
            return Ok(Event::End { is_truncated: false });
        };
        let mut results = Results::new(self.open("/query-stream", &text, true).await?);
        for warning in results.warnings() {
            self.emit(&[Event::Text { text: format!("Warning: {warning}") }]).await;
        }
        let last = self.relay(&mut results, is_live).await;
        if let Some(skipped) = results.skipped() {
            self.emit(&[Event::Text { text: format!("Warning: {skipped}") }]).await;
        }
        last
    }

    /// Emits a query's results, and returns the last event.
    async fn relay(&mut self, results: &mut Results, is_live: bool) -> Result<Event, Event> {
        let (mut has_columns, mut rows) = (false, 0);
        loop {
            let items = timeout(HEARTBEAT, results.read()).await.unwrap_or(Ok(Some(Vec::new())));
            let Some(items) = items.map_err(Event::error)? else {
                return Ok(Event::End { is_truncated: false });
            };
            let (mut events, mut last) = (Vec::new(), None);
            for item in items {
                match item {
                    Item::Columns(columns) => events.push(Event::Columns { columns, is_live }),
                    Item::Row { .. } if !is_live && rows == ROWS => {
                        last = Some(Event::End { is_truncated: true });
                    }
                    Item::Row { values, is_deleted } => {
                        rows += 1;
                        events.push(Event::row(values.iter().map(|it| ksql::text(it)), is_deleted));
                    }
                    Item::Line(line) => {
                        if !std::mem::replace(&mut has_columns, true) {
                            events.push(Event::untyped_columns(&["RECORD"], is_live));
                        }
                        events.push(Event::row([Some(line)].into_iter(), false));
                    }
                    Item::Failed(rejection) => last = Some(Event::rejected(&rejection)),
                }
            }
            self.emit(&events).await;
            if let Some(last) = last {
                return Ok(last);
            }
        }
    }

    /// Returns a successful response.
    async fn open(
        &mut self,
        path: &str,
        text: &str,
        is_read: bool,
    ) -> Result<reqwest::Response, Event> {
        let body = json!({
            "ksql": text,
            "streamsProperties": { "auto.offset.reset": self.reset },
            "commandSequenceNumber": self.sequence,
        });
        let request = Request::new(Method::POST, path, Some(&body));
        let request = Request { is_read, accept: ksql::ROWS_TYPE, ..request };
        let shared = &self.sql.call.shared;
        let opening = shared.sql_servers.open(shared.host.blocking(), &self.sql.sender, request);
        let response = timeout(START_TIMEOUT, opening).await.map_err(|_| timed_out())?;
        let response = response.map_err(Event::error)?;
        if response.status().is_success() {
            return Ok(response);
        }
        let rejection: Rejection = parse(&read(response).await?).map_err(Event::error)?;
        self.show(&rejection.entities).await;
        Err(Event::rejected(&rejection))
    }

    async fn show(&mut self, entities: &[Value]) {
        for entity in entities {
            self.sequence =
                self.sequence.max(entity["commandSequenceNumber"].as_i64().unwrap_or(-1));
            let mut events = Vec::new();
            for block in ksql::blocks(entity) {
                match block {
                    Block::Text(text) => events.push(Event::Text { text }),
                    Block::Table { columns, rows } => {
                        events.push(Event::untyped_columns(&columns, false));
                        let rows = rows.into_iter().map(|row| row.into_iter().map(Some));
                        events.extend(rows.map(|values| Event::row(values, false)));
                    }
                }
            }
            self.emit(&events).await;
        }
    }

    /// Without events, it sends an empty line.
    async fn emit(&self, events: &[Event]) {
        let lines = events.iter().filter_map(|event| serde_json::to_string(event).ok());
        let chunk = Vec::from_iter(lines).join("\n") + "\n";
        // The receiver is dropped only together with this future.
        drop(self.chunks.send(chunk.into_bytes()).await);
    }
}

async fn read(mut response: reqwest::Response) -> Result<Vec<u8>, Event> {
    let body = timeout(START_TIMEOUT, read_body(&mut response, RESPONSE_BYTES)).await;
    let body = body.map_err(|_| timed_out())?.map_err(|error| {
        let cause = root_cause(&error);
        Event::error(format!("the SQL server's response is incomplete ({cause}): check the state"))
    })?;
    body.ok_or_else(|| Event::error("the result is too large for the console: use 'ottla sql'"))
}

fn timed_out() -> Event {
    let seconds = START_TIMEOUT.as_secs();
    Event::error(format!(
        "the SQL server did not respond within {seconds} s: a change may have been applied, so \
         check the current state"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_keeps_its_position_and_its_variables_but_repeats_no_change() {
        let text = "DEFINE t = 'old';\nDROP TABLE ${t}; SELECT é\nFROM s EMIT CHANGES;";
        let query = "DEFINE t = 'old';\n                 SELECT é\nFROM s EMIT CHANGES;";
        let expected = Plan {
            statements: Some("DEFINE t = 'old';\nDROP TABLE ${t};".to_owned()),
            query: Some((query.to_owned(), true)),
            destroyed: vec!["OLD".to_owned()],
        };
        assert_eq!(plan(text).unwrap(), expected);
        assert_eq!(plan("SET 'a' = 'b'; SELECT 1").unwrap().statements, None);
        let with_returns = plan(&text.replace('\n', "\r")).unwrap();
        assert_eq!(with_returns.query, Some((query.replace('\n', "\r"), true)));
        assert_eq!(plan("-- a\rDROP TABLE t;").unwrap().destroyed, ["T"]);
        assert!(plan("SELECT 1; DROP TABLE t;").is_err());
        let doubling = "DEFINE a = '${a}${a}';".repeat(40);
        assert!(plan(&doubling).unwrap_err().to_string().contains("1 MiB"));
    }
}
