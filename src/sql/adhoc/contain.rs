//! Turns a panic inside DataFusion into the query's error.

use std::{any::Any, future::poll_fn, panic::resume_unwind, pin::Pin, task::Poll};

use datafusion::common::runtime::{JoinSetTracer, set_join_set_tracer};
use futures::{FutureExt as _, future::BoxFuture};
use ottla_core::base::contain_panic;

use crate::model::{Error, Result};

/// Enough for the deepest statement that `parse` accepts, without optimization. Only the pages
/// that a query touches use memory.
pub(super) const STACK_BYTES: usize = 64 << 20;

type Erased = Box<dyn Any + Send>;

/// Polls `future`, and turns its panic into an error.
pub(super) async fn contained<F: Future + ?Sized>(mut future: Pin<Box<F>>) -> Result<F::Output> {
    poll_fn(|context| match contain_panic(|| future.as_mut().poll(context)) {
        Ok(polled) => polled.map(Ok),
        Err(panic) => Poll::Ready(Err(Error::fatal(panic).context("the ad-hoc query failed"))),
    })
    .await
}

/// Does the same for the tasks that DataFusion spawns. The first call takes effect.
pub(super) fn contain_tasks() {
    let _ = set_join_set_tracer(&Container);
}

struct Container;

/// `resume_unwind` skips the hook that aborts the process. The task's reader then fails.
impl JoinSetTracer for Container {
    fn trace_future(&self, future: BoxFuture<'static, Erased>) -> BoxFuture<'static, Erased> {
        let unwind = |error: Error| resume_unwind(Box::new(error.message));
        contained(future).map(move |result| result.unwrap_or_else(unwind)).boxed()
    }

    fn trace_block(
        &self,
        block: Box<dyn FnOnce() -> Erased + Send>,
    ) -> Box<dyn FnOnce() -> Erased + Send> {
        Box::new(|| {
            contain_panic(block).unwrap_or_else(|it| resume_unwind(Box::new(it.to_string())))
        })
    }
}
