//! Makes a starting join wait for the records that its repartitioned inputs have yet to receive.
//!
//! A repartition topic looks caught up while the stage before it still reads its backlog. A stream
//! would then be joined with a table that is only partly loaded. The earlier stage may run on
//! another server, so its progress is read from the group's committed offsets.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use ottla_client::{Client, OffsetSpec, Partition};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    active::Environment, compute::Background, errors::During as _, fetcher::Arrivals, metadata,
};
use crate::model::{Result, plan::Input};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the earlier stages may commit nothing, in addition to their commit interval.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

type Offsets = BTreeMap<Partition, i64>;

/// The offsets at which a repartition topic has all of the backlog, once they are known.
#[derive(Clone, Default)]
pub(super) struct Backlog(Arc<OnceLock<Offsets>>);

impl Backlog {
    /// Starts to follow the stages that feed the repartition topic of `stage`.
    pub(super) fn watch(
        environment: &Environment<'_>,
        stage: usize,
        arrivals: &Arc<Arrivals>,
    ) -> Result<(Self, Background)> {
        let Environment { context, query, layout, .. } = environment;
        let (mut pending, mut inputs) = (vec![stage], Vec::new());
        while let Some(stage) = pending.pop() {
            for input in &query.topology.stages[stage].inputs {
                if let Input::Shuffle { stage, .. } = input {
                    pending.push(*stage);
                }
            }
            let topics = &layout.stages[stage].inputs;
            let reads_only_sources = topics.iter().all(|topic| layout.sources.contains(topic));
            let partitions = topics.iter().flat_map(metadata::Topic::all_partitions).collect();
            inputs.push((partitions, reads_only_sources));
        }
        let mut watcher = Watcher {
            client: context.shared.client(&context.names.group)?,
            group: context.names.group.clone(),
            stall_timeout: STALL_TIMEOUT + query.settings.commit_interval,
            deadline: Instant::now(),
        };
        let output = layout.stages[stage].output.all_partitions().collect();
        let (backlog, arrivals, id) = (Self::default(), Arc::clone(arrivals), query.id.clone());
        let ends = Arc::clone(&backlog.0);
        let task = Background::spawn(async move {
            let found = watcher.ends(inputs, output).await.unwrap_or_else(|| {
                tracing::warn!(query = id, stage, "a join stopped waiting for a stalled stage");
                Offsets::new()
            });
            ends.get_or_init(|| found);
            arrivals.notify();
        });
        Ok((backlog, task))
    }

    /// Whether `partition` has or may get records of the backlog from `position` on.
    pub(super) fn remains(&self, partition: &Partition, position: i64) -> bool {
        self.0.get().is_none_or(|ends| ends.get(partition).is_some_and(|end| position < *end))
    }
}

struct Watcher {
    client: Client,
    group: String,
    stall_timeout: Duration,
    deadline: Instant,
}

impl Watcher {
    /// `inputs` has each stage before those that feed it. `None` if a stage has stalled.
    async fn ends(
        &mut self,
        inputs: Vec<(Vec<Partition>, bool)>,
        output: Vec<Partition>,
    ) -> Option<Offsets> {
        self.deadline = Instant::now() + self.stall_timeout;
        for (partitions, is_stable) in inputs.into_iter().rev() {
            let ends = self.list(&partitions, is_stable).await?;
            self.await_commits(&partitions, &ends).await?;
        }
        // The last stable offset could still precede the transaction that was just committed.
        self.list(&output, false).await
    }

    async fn list(&self, partitions: &[Partition], is_stable: bool) -> Option<Offsets> {
        let (client, spec) = (&self.client, OffsetSpec::Latest);
        self.retry(|| metadata::offsets(client, partitions.to_vec(), spec, is_stable)).await
    }

    async fn await_commits(&mut self, partitions: &[Partition], ends: &Offsets) -> Option<()> {
        let mut least = i64::MAX;
        loop {
            let (client, group) = (&self.client, &self.group);
            let fetch = || async move {
                client.committed(group, Some(partitions)).await.during("fetch the query's offsets")
            };
            let committed = self.retry(fetch).await?;
            let lag = ends.iter().map(|(partition, end)| {
                end.saturating_sub(committed.get(partition).map_or(0, |it| it.offset)).max(0)
            });
            let lag = lag.fold(0, i64::saturating_add);
            if lag < least {
                (least, self.deadline) = (lag, Instant::now() + self.stall_timeout);
            }
            if lag == 0 {
                return Some(());
            }
            timeout_at(self.deadline, sleep(POLL_INTERVAL)).await.ok()?;
        }
    }

    async fn retry<T, F: Future<Output = Result<T>>>(&self, request: impl Fn() -> F) -> Option<T> {
        loop {
            match timeout_at(self.deadline, request()).await.ok()? {
                Ok(response) => return Some(response),
                Err(error) => tracing::debug!(%error, "cannot read the progress of a stage"),
            }
            timeout_at(self.deadline, sleep(POLL_INTERVAL)).await.ok()?;
        }
    }
}
