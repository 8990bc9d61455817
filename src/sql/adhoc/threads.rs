//! The threads of one query.
//!
//! DataFusion can compute for minutes without yielding, so its runtime has no sockets or timers. The
//! requests to the Schema Registry belong to a second runtime, even if one of its threads starts them.

use std::{future::poll_fn, pin::Pin, thread};

use ottla_core::base::contain_panic;
use tokio::runtime::{Builder, Handle};

use super::contain::{STACK_BYTES, contained};
use crate::model::{Error, Result};

pub(super) const NAME: &str = "sql-adhoc";

fn workers(parallelism: usize) -> usize {
    parallelism.clamp(1, thread::available_parallelism().map_or(1, usize::from))
}

/// The stacks of the thread that calls [`run`] and of its workers.
pub(super) fn stack_bytes(parallelism: usize) -> usize {
    (1 + workers(parallelism)) * STACK_BYTES
}

/// Runs `query` on this thread, and the tasks that it spawns on at most `parallelism` more. `query`
/// gets the runtime for [`with_io`]. `report` gets its result before the wait for those tasks, which
/// may be inside a slow function.
pub(super) fn run(
    parallelism: usize,
    query: impl AsyncFnOnce(Handle) -> Result<()>,
    report: impl FnOnce(Result<()>),
) {
    let mut compute = Builder::new_multi_thread();
    compute.worker_threads(workers(parallelism)).thread_name(NAME).thread_stack_size(STACK_BYTES);
    let mut io = Builder::new_multi_thread();
    io.worker_threads(1).thread_name("sql-adhoc-io").enable_io().enable_time();
    // Tokio panics if it cannot start a worker.
    match contain_panic(|| Ok::<_, std::io::Error>((compute.build()?, io.build()?))) {
        Ok(Ok((compute, io))) => {
            report(compute.block_on(contained(Box::pin(query(io.handle().clone())))).flatten());
            drop(compute);
        }
        Ok(Err(error)) => report(Err(cannot_start(error))),
        Err(panic) => report(Err(cannot_start(panic))),
    }
}

/// Polls `future` on this thread, but gives its sockets, timers and tasks to `io`.
pub(super) async fn with_io<F: Future>(io: &Handle, mut future: Pin<Box<F>>) -> F::Output {
    poll_fn(|context| {
        let _entered = io.enter();
        future.as_mut().poll(context)
    })
    .await
}

fn cannot_start(cause: impl std::fmt::Display) -> Error {
    Error::retriable(format!(
        "cannot start the query's threads: {cause}; check the server's limits on memory and tasks"
    ))
}
