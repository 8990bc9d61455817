//! `/query`, `/query-stream` and `/close-query`.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    Extension,
    body::Body,
    extract::State,
    http::{HeaderMap, HeaderName, HeaderValue, Version, header, request::Parts},
    response::{AppendHeaders, IntoResponse as _},
};
use bytes::Bytes;
use futures::{StreamExt as _, stream, stream::BoxStream};
use hyper::body::Frame;
use ottla_core::{
    base::error_text::BEFORE_QUERY_WARNING,
    http::{Caller, Peer},
};
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use super::{
    App, DELIMITED, JSON, KSQL_JSON,
    error::{ApiError, Reply},
    request::{self, Statements},
};
use crate::{
    adhoc::SKIPPED_AS_ERROR,
    engine::{Batch, Ending, ErrorReport, QueryKind, ResultRow, Rows},
    format,
    model::{Column, Error, Result, Value},
};

/// The size at which a chunk of several rows is sent.
const CHUNK_BYTES: usize = 64 << 10;
/// How much of a finite query's result the response waits for, and for how long after the first row.
const OPENING_BYTES: usize = 1 << 20;
const OPENING_TIMEOUT: Duration = Duration::from_secs(1);

/// The form of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// One line for the header, and one with an array for each row.
    Delimited,
    /// The same items in one array.
    Array,
    /// An array of `{"header": …}`, `{"row": …}` and `{"finalMessage": …}`, with one on each line.
    Messages,
    /// The lines of `PRINT`.
    Text,
}

/// Turns the items of a query into the chunks of a response.
pub(super) struct Writer {
    shape: Shape,
    columns: Vec<Column>,
    /// A client may parse each HTTP/2 frame as one item, as `ksqldb-client` does.
    has_chunk_per_item: bool,
    buffer: Vec<u8>,
    chunks: Vec<Bytes>,
    items: u64,
    skipped: ErrorReport,
    /// The count in the response's header, if only an error can tell the client of a higher one.
    reported: Option<u64>,
}

/// Over HTTP/2, ksqlDB responds to this route as it does to `/query-stream`.
pub(super) async fn query(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    head: Parts,
    body: Body,
) -> Reply {
    if head.version == Version::HTTP_2 {
        return query_stream(State(app), Extension(caller), head, body).await;
    }
    let kind = request::negotiate(&head.headers, &[JSON, KSQL_JSON, DELIMITED])?;
    let shape = if kind == DELIMITED { Shape::Delimited } else { Shape::Messages };
    respond(&app, &caller, &head, body, kind, shape).await
}

pub(super) async fn query_stream(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    head: Parts,
    body: Body,
) -> Reply {
    let kind = request::negotiate(&head.headers, &[DELIMITED, JSON, KSQL_JSON])?;
    let shape = match kind {
        DELIMITED => Shape::Delimited,
        JSON => Shape::Array,
        _ => Shape::Messages,
    };
    respond(&app, &caller, &head, body, kind, shape).await
}

pub(super) async fn close_query(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Reply {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Close {
        query_id: String,
    }
    let Close { query_id } = request::read(body).await?;
    app.engine.session(&caller.identity).await?.close_query(&query_id).await?;
    Ok(request::json(&headers, &json!({})))
}

/// Completes when the listener of a request stops.
pub(super) fn listener_stopped(head: &Parts) -> impl Future<Output = Error> + Send + use<> {
    let peer: Option<Arc<Peer>> = Peer::of(&head.extensions).ok();
    async move {
        match peer {
            Some(peer) => peer.server_stopped().await,
            None => std::future::pending().await,
        }
        Error::retriable("the server is stopping; send the request to another server")
    }
}

async fn respond(
    app: &App,
    caller: &Caller,
    head: &Parts,
    body: Body,
    mut kind: &'static str,
    mut shape: Shape,
) -> Reply {
    let (text, mut session) = request::read::<Statements>(body).await?.open(app, caller).await?;
    let mut rows = session.query(&text, shape == Shape::Messages).await?;
    if rows.kind == QueryKind::Print && shape != Shape::Array {
        kind = if shape == Shape::Messages { "text/plain; charset=utf-8" } else { kind };
        shape = Shape::Text;
    }
    let mut writer = Writer::new(shape, &rows, head.version == Version::HTTP_2);
    let skipped = session.take_skipped();
    writer.skipped = skipped.clone();
    // A query with an end reports an early failure in the response's status.
    let first = match rows.kind {
        QueryKind::Pull | QueryKind::AdHoc => rows.batches.next().await.transpose()?,
        _ => None,
    };
    let (mut has_ended, stopped) =
        (first.is_some_and(|it| writer.write(Ok(it))), listener_stopped(head));
    // Only the messages have a place for skipped records, and few clients read trailers.
    if matches!(rows.kind, QueryKind::Pull | QueryKind::AdHoc) && shape != Shape::Messages {
        let deadline = Instant::now() + OPENING_TIMEOUT;
        while !has_ended
            && writer.bytes() < OPENING_BYTES
            && let Ok(Some(item)) = timeout_at(deadline, rows.batches.next()).await
        {
            has_ended = writer.write(item);
        }
    }
    let reads_trailers = (head.headers.get_all(header::TE).iter())
        .flat_map(|value| value.to_str().unwrap_or_default().split(','))
        .any(|coding| coding.trim().eq_ignore_ascii_case("trailers"));
    if rows.kind == QueryKind::AdHoc && !reads_trailers && session.reports_skipped_as_error() {
        writer.reported = Some(skipped.total());
    }
    let opening = writer.take();
    let remainder = (!has_ended).then(|| (writer, rows.batches, Box::pin(stopped)));
    let remainder = stream::unfold(remainder, |state| async {
        let (mut writer, mut batches, mut stopped) = state?;
        let item = tokio::select! {
            biased;
            error = &mut stopped => Err(error),
            item = batches.next() => item?,
        };
        let has_ended = writer.write(item);
        Some((stream::iter(writer.take()), (!has_ended).then_some((writer, batches, stopped))))
    });
    let has_trailer = rows.kind != QueryKind::Print && !has_ended;
    // A client of ksqlDB may reject an unknown field in the body.
    let warnings = session.take_warnings().into_iter().chain(skipped.summary(has_ended));
    let trailer = has_trailer.then(|| (header::TRAILER, HeaderValue::from_static("warning")));
    let headers = AppendHeaders(warnings.filter_map(|text| warning(&text)).chain(trailer));
    let chunks = stream::iter(opening).chain(remainder.flatten()).boxed();
    let body =
        Body::new(RowsBody { chunks: chunks.fuse(), skipped: has_trailer.then_some(skipped) });
    Ok(([(header::CONTENT_TYPE, kind)], headers, body).into_response())
}

/// The text may have the name of a field, so everything but printable ASCII is escaped.
fn warning(text: &str) -> Option<(HeaderName, HeaderValue)> {
    let mut quoted = String::new();
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            ' '..='~' => quoted.push(character),
            _ => quoted.extend(['\\'].into_iter().chain(character.escape_unicode())),
        }
    }
    Some((header::WARNING, format!("299 - \"{quoted}\"").try_into().ok()?))
}

/// The chunks of a response, and then a trailer if the query has skipped records.
struct RowsBody {
    chunks: stream::Fuse<BoxStream<'static, Bytes>>,
    skipped: Option<ErrorReport>,
}

impl hyper::body::Body for RowsBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.chunks.poll_next_unpin(context).map(|chunk| {
            let trailer = || {
                let warning = warning(&self.skipped.take()?.summary(true)?)?;
                Some(Frame::trailers(HeaderMap::from_iter([warning])))
            };
            chunk.map(Frame::data).or_else(trailer).map(Ok)
        })
    }
}

impl Writer {
    /// Writes the header.
    pub(super) fn new(shape: Shape, rows: &Rows, is_http2: bool) -> Self {
        let mut writer = Self {
            shape,
            columns: rows.columns.clone(),
            has_chunk_per_item: is_http2 && shape == Shape::Delimited,
            buffer: Vec::new(),
            chunks: Vec::new(),
            items: 0,
            skipped: ErrorReport::default(),
            reported: None,
        };
        let header = match shape {
            Shape::Text => return writer,
            Shape::Messages => {
                let column = |column: &Column| {
                    let role = if rows.keys.contains(&column.name) { " KEY" } else { "" };
                    format!("`{}` {}{role}", column.name.replace('`', "``"), column.sql_type)
                };
                let schema = Vec::from_iter(rows.columns.iter().map(column)).join(", ");
                json!({ "header": { "queryId": rows.id, "schema": schema } }).to_string()
            }
            Shape::Delimited | Shape::Array => {
                // Clients close every query that has an ID, and only these can be closed.
                let is_closable = matches!(rows.kind, QueryKind::Push | QueryKind::Print);
                let id = json!(is_closable.then_some(&rows.id));
                let names = json!(Vec::from_iter(rows.columns.iter().map(|it| &it.name)));
                let types = rows.columns.iter().map(|it| it.sql_type.to_string());
                let types = json!(Vec::from_iter(types));
                format!(r#"{{"queryId":{id},"columnNames":{names},"columnTypes":{types}}}"#)
            }
        };
        writer.text_item(&header);
        writer
    }

    /// Returns whether the response has ended.
    pub(super) fn write(&mut self, item: Result<Batch>) -> bool {
        let last = match (item, self.shape) {
            (Ok(Batch::Rows(rows)), _) => {
                rows.iter().for_each(|row| self.row(row));
                return false;
            }
            (Ok(Batch::End(ending)), Shape::Messages) => {
                let ending = match ending {
                    Ending::LimitReached => "Limit Reached",
                    Ending::Complete => "Query Completed",
                };
                let warning =
                    self.skipped.summary(true).map(|it| format!("{BEFORE_QUERY_WARNING}{it}"));
                let message = format!("{ending}{}", warning.unwrap_or_default());
                Some(json!({ "finalMessage": message }))
            }
            (Ok(Batch::End(_)), _) => self.unreported().map(|error| ApiError::from(error).body),
            (Err(error), Shape::Messages) => {
                Some(json!({ "errorMessage": ApiError::from(error).body }))
            }
            (Err(error), _) => Some(ApiError::from(error).body),
        };
        match (last, self.shape) {
            (Some(last), Shape::Messages) => self.buffer.extend(format!("{last}]\n").bytes()),
            (last, shape) => {
                if let Some(last) = last {
                    self.text_item(&last.to_string());
                }
                if shape == Shape::Array {
                    self.buffer.push(b']');
                }
            }
        }
        true
    }

    /// The chunks that were written since the last call.
    pub(super) fn take(&mut self) -> Vec<Bytes> {
        self.finish_chunk();
        std::mem::take(&mut self.chunks)
    }

    /// The error for records that the query skipped after the response's header was sent.
    fn unreported(&self) -> Option<Error> {
        self.reported.filter(|count| *count < self.skipped.total())?;
        Some(Error::statement(format!(
            "the query has sent all its rows, but {}. For a warning instead of this error, accept \
             {KSQL_JSON}, or set {SKIPPED_AS_ERROR} to false and read the trailer",
            self.skipped.summary(true)?
        )))
    }

    fn bytes(&self) -> usize {
        self.buffer.len() + self.chunks.iter().map(Bytes::len).sum::<usize>()
    }

    fn row(&mut self, row: &ResultRow) {
        self.open_item();
        let out = &mut self.buffer;
        match (self.shape, row.values.as_slice()) {
            (Shape::Text, [Value::String(line)]) => out.extend_from_slice(line.as_bytes()),
            (Shape::Messages, values) => {
                out.extend_from_slice(br#"{"row":{"columns":"#);
                format::json::write_row(out, &self.columns, values);
                if row.is_tombstone {
                    out.extend_from_slice(br#","tombstone":true"#);
                }
                out.extend_from_slice(b"}}");
            }
            (_, values) => format::json::write_row(out, &self.columns, values),
        }
        self.close_item();
    }

    fn text_item(&mut self, text: &str) {
        self.open_item();
        self.buffer.extend_from_slice(text.as_bytes());
        self.close_item();
    }

    fn open_item(&mut self) {
        match (self.shape, self.items) {
            (Shape::Array | Shape::Messages, 0) => self.buffer.push(b'['),
            (Shape::Array, _) => self.buffer.push(b','),
            _ => {}
        }
        self.items += 1;
    }

    /// A message is followed by its comma, so that a client that reads lines gets it immediately.
    fn close_item(&mut self) {
        match self.shape {
            Shape::Delimited | Shape::Text => self.buffer.push(b'\n'),
            Shape::Messages => self.buffer.extend_from_slice(b",\n"),
            Shape::Array => {}
        }
        if self.has_chunk_per_item || self.buffer.len() >= CHUNK_BYTES {
            self.finish_chunk();
        }
    }

    fn finish_chunk(&mut self) {
        if !self.buffer.is_empty() {
            self.chunks.push(std::mem::take(&mut self.buffer).into());
        }
    }
}
