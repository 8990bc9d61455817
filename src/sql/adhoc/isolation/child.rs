//! The process of one query.
//!
//! Its first thread only reads the socket, so it notices the server's end while the query computes.

use std::{
    collections::BTreeMap,
    env,
    io::{self, BufReader, Write as _},
    mem,
    os::{fd::AsFd as _, unix::net::UnixStream},
    process,
    sync::Arc,
    thread,
};

use futures::TryStreamExt as _;
use rustix::process::{DumpableBehavior, Resource, Rlimit, set_dumpable_behavior, setrlimit};
use tokio::runtime::Handle;

use super::{
    cluster::Cluster,
    launch::MARKER,
    memory,
    protocol::{self, Failure, FromChild, Job},
};
use crate::{
    adhoc::{Response, Task, Warnings, attempts, contain::STACK_BYTES, threads},
    encoding,
    format::{Registry, json},
    model::{Catalog, Column, Position, Result, Row, row_size},
};

/// The cost at which a frame takes no further row.
const FRAME_COST: usize = 8 << 20;
/// An error may quote a value of any size.
const ERROR_BYTES: usize = 64 << 10;

/// If a server has started this process for an ad-hoc query, runs that query and exits. `main` must
/// call this first.
pub fn exit_if_child() {
    if env::var_os(MARKER).is_none() {
        return;
    }
    let Err(error) = run() else { process::exit(0) };
    let _ = writeln!(io::stderr(), "cannot run an ad-hoc query: {error}");
    process::exit(1);
}

/// Returns when the server closes the socket.
fn run() -> io::Result<()> {
    rustix::thread::set_name(c"ottla-sql-adhoc")?;
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let cluster = Cluster::new(socket.try_clone()?);
    let mut reader = BufReader::new(socket);
    let (job, _): (Job, _) = protocol::read_frame(&mut reader)?;
    // A core pattern that is a pipe ignores the limit. This makes /proc/PID read-only for the
    // server, which has set the OOM score by now.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    memory::confine(job.limits)?;
    let server = cluster.clone();
    let query = move || {
        let limits = job.limits;
        threads::run(
            limits.parallelism,
            async |io| send_results(job, &server, io).await,
            |result| {
                let failure = result.err().map(|mut error| {
                    if memory::is_exhaustion(&error) {
                        error = memory::exceeded(limits);
                    }
                    error.message.truncate(error.message.floor_char_boundary(ERROR_BYTES));
                    Failure(error)
                });
                drop(server.send(&FromChild::End(failure), &[]));
            },
        );
    };
    thread::Builder::new().name(threads::NAME.into()).stack_size(STACK_BYTES).spawn(query)?;
    cluster.receive(&mut reader);
    Ok(())
}

async fn send_results(job: Job, server: &Cluster, io: Handle) -> Result<()> {
    let Job { text, position: (line, column), sources, registry, limits, choices } = job;
    let sources = sources.into_iter().map(|(name, source)| (name, Arc::new(source))).collect();
    let registry = registry.map(Registry::new).transpose()?.unwrap_or_default();
    let log = server.clone();
    let task = Task {
        text,
        position: Position { line, column },
        catalog: Catalog { sources, types: BTreeMap::new() },
        client: server.clone(),
        registry: registry.with_rights(Arc::new(server.clone())),
        limits,
        on_rejected: Arc::new(move |rejected| drop(log.send(&FromChild::Rejected(rejected), &[]))),
    };
    let warnings = Warnings::default();
    // An error response has no warnings, but a function's other meaning may be the cause.
    let explain = |error| attempts::with_hint(error, warnings.lock().first().cloned());
    let response = attempts::run(task, choices, Arc::clone(&warnings), io).await;
    let Response { columns, mut rows } = response.map_err(explain)?;
    let all = warnings.lock().clone();
    server.send(&FromChild::Warnings(all), &[])?;
    server.send(&FromChild::Columns(protocol::nodes(&columns)?), &[])?;
    while let Some(batch) = rows.try_next().await.map_err(explain)? {
        send_rows(server, &columns, batch)?;
    }
    Ok(())
}

/// The server holds a frame's body, its decoded rows, and their JSON in a buffer that doubles.
fn send_rows(server: &Cluster, columns: &[Column], rows: Vec<Row>) -> Result<()> {
    let (mut body, mut text, mut cost) = (Vec::new(), Vec::new(), 0);
    let mut rows = rows.into_iter();
    while let Some(row) = rows.next() {
        // No estimate would do, because JSON repeats a struct's names for each of its values.
        text.clear();
        json::write_row(&mut text, columns, &row);
        let start = body.len();
        encoding::write_row(&row, &mut body);
        cost += size_of::<Row>() + row_size(&row) + (body.len() - start).max(2 * text.len());
        if cost >= FRAME_COST || rows.len() == 0 {
            server.send(&FromChild::Rows { cost: mem::take(&mut cost) }, &body)?;
            body.clear();
        }
    }
    Ok(())
}
