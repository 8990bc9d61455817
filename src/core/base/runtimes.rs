//! The async runtimes of a node: one for control and one for data.
//!
//! Raft, the controller and broker heartbeats run on the control runtime, so that busy or blocked
//! data workers cannot cause an election or get the broker fenced. The simulation and embedded nodes
//! run everything on one runtime.

use std::{future, panic::resume_unwind};

use tokio::{runtime::Handle, task::JoinSet};

/// The kind of work that a task does, which selects its runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// Work on which leadership and leases depend. It must not take a partition's lock or wait for a
    /// log directory.
    Control,
    /// Everything else.
    Data,
}

/// Spawns tasks by their [`Workload`]. The default uses the caller's runtime for both.
#[derive(Debug, Clone, Default)]
pub struct Runtimes(Option<Separate>);

#[derive(Debug, Clone)]
struct Separate {
    control: Handle,
    data: Handle,
}

impl Runtimes {
    /// Two runtimes. Both must outlive the node.
    #[must_use]
    pub const fn separate(control: Handle, data: Handle) -> Self {
        Self(Some(Separate { control, data }))
    }

    /// The runtime for `workload`, or `None` if there is only one runtime.
    #[must_use]
    pub fn handle(&self, workload: Workload) -> Option<&Handle> {
        self.0.as_ref().map(|separate| match workload {
            Workload::Control => &separate.control,
            Workload::Data => &separate.data,
        })
    }

    /// Spawns `task` into `tasks`, on the runtime for `workload`.
    pub fn spawn(
        &self,
        workload: Workload,
        tasks: &mut JoinSet<()>,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        match self.handle(workload) {
            Some(runtime) => tasks.spawn_on(task, runtime),
            None => tasks.spawn(task),
        };
    }

    /// Runs `work` on the runtime for `workload`; so do the tasks that it spawns. Dropping the future
    /// cancels the work. If that runtime shuts down first, the future never completes.
    pub async fn run<T: Send + 'static>(
        &self,
        workload: Workload,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let Some(runtime) = self.handle(workload) else { return work.await };
        let mut task = JoinSet::new();
        task.spawn_on(work, runtime);
        match task.join_next().await {
            Some(Ok(output)) => output,
            Some(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
            _ => future::pending().await,
        }
    }
}
