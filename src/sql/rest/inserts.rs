//! `/inserts-stream`: rows in the request's body, and their acknowledgements in the response's.
//!
//! One task reads and sends the rows while the response waits for their results, in order. The queue
//! between them is bounded, so a client that does not read its acknowledgements is not read either.

use std::convert::Infallible;

use axum::{
    Extension,
    body::{Body, BodyDataStream},
    extract::State,
    http::{StatusCode, header, request::Parts},
    response::IntoResponse as _,
};
use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use ottla_core::http::{AuditNote, Caller};
use serde::Deserialize;
use tokio::sync::mpsc;

use super::{
    App, DELIMITED, JSON, KSQL_JSON,
    error::{ApiError, Reply},
    request,
    rows::listener_stopped,
};
use crate::{
    engine::{Inserter, Pending},
    format,
    model::Error,
};

const LINE_BYTES: usize = 1 << 20;
/// The rows that were sent and not acknowledged yet.
const IN_FLIGHT_ROWS: usize = 4096;
const ACKS_PER_CHUNK: usize = 512;

type Sent = Result<Pending, ApiError>;

/// The lines of a body that are not blank.
pub(super) struct Lines {
    chunks: Option<BodyDataStream>,
    buffer: BytesMut,
    /// The start of `buffer` that has no line break.
    searched: usize,
}

/// The response.
struct Acks {
    sent: mpsc::Receiver<Sent>,
    is_array: bool,
    sequence: u64,
}

pub(super) async fn stream(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Extension(note): Extension<AuditNote>,
    head: Parts,
    body: Body,
) -> Reply {
    #[derive(Deserialize)]
    struct Arguments {
        target: String,
    }
    let kind = request::negotiate(&head.headers, &[DELIMITED, JSON, KSQL_JSON])?;
    let mut lines = Lines::new(body);
    let Arguments { target } = request::parse(&lines.next().await?.unwrap_or_default())?;
    let session = app.engine.session(&caller.identity).await?;
    let (inserter, ended) = session.insert_stream(&target).await?;
    note.set(format!("opened an insert stream into {target}"));
    let (sender, sent) = mpsc::channel(IN_FLIGHT_ROWS);
    let stopped = listener_stopped(&head);
    tokio::spawn(async move {
        let failure = tokio::select! {
            sent = send_rows(lines, inserter, &sender) => sent.err(),
            error = ended => Some(error.into()),
            error = stopped => Some(error.into()),
            () = sender.closed() => None,
        };
        if let Some(failure) = failure {
            drop(sender.send(Err(failure)).await);
        }
    });
    let acks = Acks { sent, is_array: kind != DELIMITED, sequence: 0 };
    let chunks = stream::unfold(Some(acks), |acks| async {
        let mut acks = acks?;
        let (chunk, has_ended) = acks.next().await;
        Some((Ok::<_, Infallible>(chunk), (!has_ended).then_some(acks)))
    });
    Ok(([(header::CONTENT_TYPE, kind)], Body::from_stream(chunks)).into_response())
}

/// Sends rows until the body ends or one is invalid.
async fn send_rows(
    mut lines: Lines,
    mut inserter: Inserter,
    sender: &mpsc::Sender<Sent>,
) -> Result<(), ApiError> {
    while let Some(line) = lines.next().await? {
        // Reserving first ensures that every row that is written gets its acknowledgement.
        let Ok(permit) = sender.reserve().await else { break };
        let row = format::json::read_row(&line, inserter.columns());
        let row = row.map_err(|error| Error::statement(error.message))?;
        permit.send(Ok(inserter.send(row).await?));
    }
    Ok(())
}

impl Lines {
    pub(super) fn new(body: Body) -> Self {
        Self { chunks: Some(body.into_data_stream()), buffer: BytesMut::new(), searched: 0 }
    }

    /// The last line needs no line break.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        loop {
            let found = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n');
            let length = found.map_or(self.buffer.len(), |index| self.searched + index + 1);
            if length > LINE_BYTES {
                let message = format!("a row is larger than {LINE_BYTES} bytes");
                return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
            }
            if let (None, Some(chunks)) = (found, &mut self.chunks) {
                self.searched = length;
                match chunks.next().await.transpose().map_err(request::unreadable)? {
                    Some(chunk) => self.buffer.extend_from_slice(&chunk),
                    None => self.chunks = None,
                }
                continue;
            }
            self.searched = 0;
            let line = self.buffer.split_to(length).freeze();
            if !line.trim_ascii().is_empty() {
                return Ok(Some(line));
            }
            if line.is_empty() {
                return Ok(None);
            }
        }
    }
}

impl Acks {
    /// The next chunk, and whether it is the last. An error ends the response.
    async fn next(&mut self) -> (String, bool) {
        let (mut batch, mut chunk) = (Vec::new(), String::new());
        let mut has_ended = self.sent.recv_many(&mut batch, ACKS_PER_CHUNK).await == 0;
        if self.is_array && self.sequence == 0 {
            chunk.push('[');
        }
        for sent in batch {
            let written = match sent {
                Ok(pending) => pending.written().await.map_err(ApiError::from),
                Err(error) => Err(error),
            };
            if self.is_array && self.sequence > 0 {
                chunk.push(',');
            }
            has_ended = written.is_err();
            chunk.push_str(&match written {
                Ok(()) => format!(r#"{{"status":"ok","seq":{}}}"#, self.sequence),
                Err(ApiError { mut body, .. }) => {
                    body["status"] = "error".into();
                    body["seq"] = self.sequence.into();
                    body.to_string()
                }
            });
            if !self.is_array {
                chunk.push('\n');
            }
            self.sequence += 1;
            if has_ended {
                break;
            }
        }
        if self.is_array && has_ended {
            chunk.push(']');
        }
        (chunk, has_ended)
    }
}
