//! Runs a query in a child process, and supervises that process from the server.
//!
//! The child is the server's own program. It parses, plans, decodes and computes. It has no
//! credentials for the brokers: the server reads for it, with the user's client.
//!
//! Invariants:
//! - A query's slot is free only after its process has been reaped.
//! - The child exits when its socket closes, so it cannot outlive the server.
//! - The rows end without an error only if the child has reported success.
//! - The server holds a bounded part of a query's input and result.
//!
//! | module | side | job |
//! |---|---|---|
//! | `protocol` | both | the messages and their frames |
//! | `launch` | server | starts and reaps the child, and explains its death |
//! | `calls` | server | reads topics and checks rights for the child |
//! | `child` | child | runs the query |
//! | `cluster` | child | sends those calls |
//! | `memory` | both | the operating system's limits |

mod calls;
mod child;
mod cluster;
mod launch;
mod memory;
mod protocol;
#[cfg(test)]
mod tests;

use std::{io, sync::Arc};

use futures::{StreamExt as _, stream};
use tokio::{
    io::{AsyncReadExt as _, BufReader},
    net::{UnixStream, unix::OwnedReadHalf},
    sync::{mpsc, oneshot},
    task::JoinSet,
};

pub use self::child::exit_if_child;
use self::{
    calls::Calls,
    launch::Runner,
    memory::Admission,
    protocol::{FromChild, Job},
};
pub(super) use self::{cluster::Cluster, launch::CHILD_ARGUMENTS};
use super::{Choices, Request, Response, Warnings};
use crate::{
    encoding::Reader,
    model::{Column, Error, Result, Row},
};

const READ_BUFFER_BYTES: usize = 64 << 10;

enum Output {
    Columns(Vec<Column>),
    Rows(Vec<Row>, Admission),
}

/// Starts the query, and returns when its columns are known. It stops when the caller drops this
/// future or the rows, or fails when `interrupted` completes, even if its rows are not being read.
/// `arguments` are those of its process.
pub(super) async fn start(
    arguments: &'static [&'static str],
    request: Request,
    choices: Choices,
    warnings: Warnings,
    slot: impl Send + 'static,
    interrupted: impl Future<Output = Error> + Send + 'static,
) -> Result<Response> {
    let (sender, mut outputs) = mpsc::channel(1);
    let (ended, end) = oneshot::channel();
    tokio::spawn(async move {
        let result = supervise(arguments, request, choices, warnings, sender, interrupted).await;
        drop(slot);
        drop(ended.send(result));
    });
    let end = async { end.await.unwrap_or_else(|_| Err(lost())) };
    let Some(Output::Columns(columns)) = outputs.recv().await else {
        return Err(end.await.err().unwrap_or_else(lost));
    };
    let rows = stream::try_unfold((outputs, end, None), |(mut outputs, end, previous)| async {
        // The caller has converted the previous rows by now.
        drop::<Option<Admission>>(previous);
        match outputs.recv().await {
            Some(Output::Rows(rows, admission)) => {
                Ok(Some((rows, (outputs, end, Some(admission)))))
            }
            Some(Output::Columns(_)) => Err(lost()),
            None => end.await.map(|()| None),
        }
    });
    Ok(Response { columns, rows: rows.boxed() })
}

/// Returns after the child has stopped.
async fn supervise(
    arguments: &'static [&'static str],
    request: Request,
    choices: Choices,
    warnings: Warnings,
    sender: mpsc::Sender<Output>,
    interrupted: impl Future<Output = Error>,
) -> Result<()> {
    let (runner, socket) = Runner::start(arguments, request.limits).map_err(|error| {
        Error::retriable(format!(
            "cannot start the query's process: {error}; check the server's limits on processes, \
             files and memory"
        ))
    })?;
    let result = tokio::select! {
        biased;
        error = interrupted => Ok(Err(error)),
        () = sender.closed() => Ok(Ok(())),
        result = converse(socket, request, choices, &warnings, &sender) => result,
    };
    match result {
        Ok(result) => {
            runner.stop().await;
            result
        }
        Err(error) => Err(runner.explain(&error).await),
    }
}

/// The outer error means that the child broke off.
async fn converse(
    socket: UnixStream,
    request: Request,
    choices: Choices,
    warnings: &Warnings,
    sender: &mpsc::Sender<Output>,
) -> io::Result<Result<()>> {
    let (reader, writer) = socket.into_split();
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, reader);
    let calls = Arc::new(Calls::new(request.client.clone(), request.registry.rights(), writer));
    calls.send(&Job::new(&request, choices), &[]).await?;
    let mut running = JoinSet::new();
    loop {
        let (message, body_bytes) = protocol::read_head(&mut reader).await?;
        let output = match message {
            FromChild::Call(id, call) => {
                while let Some(finished) = running.try_join_next() {
                    finished?;
                }
                running.spawn(Arc::clone(&calls).serve(id, call));
                continue;
            }
            FromChild::Rejected(rejected) => {
                (request.on_rejected)(rejected);
                continue;
            }
            FromChild::Warnings(added) => {
                warnings.lock().extend(added);
                continue;
            }
            FromChild::Columns(nodes) => Output::Columns(protocol::columns(nodes)?),
            FromChild::Rows { cost } => {
                // While the previous rows are unread, these stay in the child.
                drop(sender.reserve().await);
                let admission = match Admission::new(cost.max(body_bytes), request.limits) {
                    Ok(admission) => admission,
                    Err(error) => return Ok(Err(error)),
                };
                Output::Rows(read_rows(&mut reader, body_bytes).await?, admission)
            }
            FromChild::End(failure) => return Ok(failure.map_or(Ok(()), |it| Err(it.0))),
        };
        drop(sender.send(output).await);
    }
}

async fn read_rows(reader: &mut BufReader<OwnedReadHalf>, bytes: usize) -> io::Result<Vec<Row>> {
    let mut body = vec![0; bytes];
    reader.read_exact(&mut body).await?;
    let (mut body, mut rows) = (Reader::new(&body), Vec::new());
    while !body.rest().is_empty() {
        rows.push(body.row().map_err(|_| protocol::invalid("a row does not decode"))?);
    }
    Ok(rows)
}

fn lost() -> Error {
    Error::retriable("the query has stopped without a result; run it again")
}
