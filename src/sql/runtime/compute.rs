//! The threads that process records, apart from those that send heartbeats and serve HTTP.
//!
//! A job may block, for example on a slow client. It then keeps its thread but releases its core,
//! so it does not delay other queries.

use std::{pin::pin, sync::Arc};

use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use ottla_core::base::{Blocking, contain_panic};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    task::JoinHandle,
};

use crate::model::{Error, Result};

/// Threads start on demand. Each query has at most one job for each core.
const MAX_THREADS: usize = 4096;

#[derive(Clone)]
pub(super) struct Compute {
    pool: Blocking,
    cores: Arc<Semaphore>,
    parallelism: usize,
}

impl Compute {
    pub(super) fn new(parallelism: usize) -> Result<Self> {
        let parallelism = parallelism.clamp(1, MAX_THREADS);
        let first = Blocking::threads("sql-task", 1, 1)
            .map_err(|error| Error::fatal(format_args!("cannot start a thread: {error}")))?;
        let pool = first.sibling("sql-task", MAX_THREADS);
        Ok(Self { pool, cores: Arc::new(Semaphore::new(parallelism)), parallelism })
    }

    /// Runs `job` when a core is free. Dropping the future does not stop a job that has started.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Worker) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let core = Arc::clone(&self.cores).acquire_owned().await.ok();
        self.start(core, job).await
    }

    /// Runs a short job without waiting for a core.
    pub(super) async fn run_now<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Worker) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.start(None, job).await
    }

    /// Runs `job` on the selected items in parallel, and returns whether there were any. It reorders
    /// `items`. After an error or a cancellation, some items are missing.
    pub(super) async fn for_each<T: Send + 'static>(
        &self,
        items: &mut Vec<T>,
        is_selected: impl FnMut(&mut T) -> bool + Send,
        job: impl Fn(&mut T, &mut Worker) -> Result<()> + Clone + Send + 'static,
    ) -> Result<bool> {
        let selected: Vec<T> = items.extract_if(.., is_selected).collect();
        let has_run = !selected.is_empty();
        let mut running = FuturesUnordered::new();
        for mut item in selected {
            if running.len() >= self.parallelism {
                items.extend(running.next().await.transpose()?);
            }
            let job = job.clone();
            running.push(self.run(move |worker| job(&mut item, worker).map(|()| item)));
        }
        while let Some(item) = running.next().await {
            items.push(item?);
        }
        Ok(has_run)
    }

    async fn start<T: Send + 'static>(
        &self,
        core: Option<OwnedSemaphorePermit>,
        job: impl FnOnce(&mut Worker) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (reply, result) = oneshot::channel();
        let mut worker = Worker { runtime: Handle::current(), core };
        self.pool.spawn(move || {
            let outcome = contain_panic(|| job(&mut worker));
            drop(worker);
            // The query may have been cancelled.
            drop(reply.send(outcome));
        });
        match result.await {
            Ok(Ok(result)) => result,
            Ok(Err(panic)) => Err(Error::fatal(format_args!("a task panicked: {panic}"))),
            Err(_) => Err(Error::retriable("the server is shutting down")),
        }
    }
}

/// The context of a running job.
pub(super) struct Worker {
    runtime: Handle,
    core: Option<OwnedSemaphorePermit>,
}

impl Worker {
    /// Completes `future` on this thread. It costs little if the future is ready.
    pub(super) fn wait<F: Future>(&mut self, future: F) -> F::Output {
        let mut future = pin!(future);
        if let Some(output) = future.as_mut().now_or_never() {
            return output;
        }
        self.without_core(future)
    }

    /// Lets the jobs that wait for a core run first.
    pub(super) fn yield_core(&mut self) {
        self.without_core(async {});
    }

    fn without_core<F: Future>(&mut self, future: F) -> F::Output {
        let cores = self.core.take().map(|core| Arc::clone(core.semaphore()));
        let output = self.runtime.block_on(future);
        self.core = cores.and_then(|cores| self.runtime.block_on(cores.acquire_owned()).ok());
        output
    }
}

/// An async task that is aborted when this handle is dropped.
pub(super) struct Background<T = ()>(pub(super) JoinHandle<T>);

impl<T: Send + 'static> Background<T> {
    pub(super) fn spawn(future: impl Future<Output = T> + Send + 'static) -> Self {
        Self(tokio::spawn(future))
    }
}

impl<T> Drop for Background<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
