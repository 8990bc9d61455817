//! How the rest of the node asks the group coordinator.

use std::{sync::Arc, time::Duration};

use kafka_protocol::messages::TopicName;
use ottla_core::{base::PartitionIndex, security::Principal};
use tracing::warn;

use super::{CommittedOffsets, Config, GroupShard, Request, Response};
use crate::coordinator::{Failure, Runtime};

/// How long a SyncGroup, or a JoinGroup beyond its rebalance timeout, may wait for its group: far
/// longer than the group's own timers let it. It ends waits of requests whose group is stuck.
const PARKED_WAIT: Duration = Duration::from_secs(1_800);

/// The pause before a request about deleted topics is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The group coordinator of this node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Groups {
    runtime: Runtime<GroupShard>,
    config: Arc<Config>,
    sender: Option<Principal>,
}

impl Groups {
    /// A coordinator over the shards of `runtime`.
    #[must_use]
    pub fn new(runtime: Runtime<GroupShard>, config: Arc<Config>) -> Self {
        Self { runtime, config, sender: None }
    }

    /// A handle whose requests are charged to `principal`.
    pub fn on_behalf_of(&self, principal: Principal) -> Self {
        Self { sender: Some(principal), ..self.clone() }
    }

    pub const fn runtime(&self) -> &Runtime<GroupShard> {
        &self.runtime
    }

    /// What it is configured with.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The node stops.
    pub fn shut_down(&self) {
        self.runtime.shut_down();
    }

    /// The partition that keeps `group_id`.
    ///
    /// # Errors
    /// `CoordinatorNotAvailable` while there is no offsets topic.
    pub fn partition_for(&self, group_id: &str) -> Result<PartitionIndex, Failure> {
        self.runtime.partition_for(group_id)
    }

    /// The partitions of the offsets topic that this node leads.
    #[must_use]
    pub fn led(&self) -> Vec<PartitionIndex> {
        self.runtime.partitions()
    }

    /// Puts `request` to the shard of `group_id`.
    ///
    /// # Errors
    /// Those that a response is made of elsewhere, since this has none of its own: the coordinator
    /// is elsewhere, is loading, or could not write.
    pub async fn call(&self, group_id: &str, request: Request) -> Result<Response, Failure> {
        let partition = self.partition_for(group_id)?;
        self.call_partition(partition, request).await
    }

    /// Puts `request` to the shard of `partition`.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn call_partition(
        &self,
        partition: PartitionIndex,
        request: Request,
    ) -> Result<Response, Failure> {
        let wait = self.wait_for(&request);
        self.runtime.call_as(self.sender.clone(), partition, request, wait).await
    }

    /// The names under which `partition` has offsets of topics that this node's image lacks. Waits
    /// for its shard to load. Empty if another node leads it.
    pub async fn stale_topics(&self, partition: PartitionIndex) -> Vec<TopicName> {
        loop {
            match self.call_partition(partition, Request::Committed).await {
                Ok(Response::Committed(offsets)) => {
                    let names = offsets.stale_topics().into_iter();
                    return names.map(|name| super::wire(name).into()).collect();
                }
                Err(_) if self.led().contains(&partition) => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                _ => return Vec::new(),
            }
        }
    }

    /// Deletes the offsets of deleted topics with these names from the shard of `partition`. After a
    /// failure, it retries the names for which `is_gone` holds.
    pub async fn delete_stale_offsets(
        &self,
        partition: PartitionIndex,
        mut topics: Vec<TopicName>,
        is_gone: impl Fn(&TopicName) -> bool,
    ) {
        while !topics.is_empty() {
            match self.call_partition(partition, Request::TopicsDeleted(topics.clone())).await {
                Ok(_) => return,
                Err(_) if !self.led().contains(&partition) => return,
                Err(error) => {
                    warn!(%partition, %error, "cannot remove the committed offsets of deleted topics");
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            topics.retain(&is_gone);
        }
    }

    /// What the groups of every shard that is led here and loaded have committed.
    pub async fn committed_offsets(&self) -> Vec<CommittedOffsets> {
        let mut committed = Vec::new();
        for partition in self.led() {
            let answer = self.call_partition(partition, Request::Committed).await;
            if let Ok(Response::Committed(offsets)) = answer {
                committed.push(offsets);
            }
        }
        committed
    }

    fn wait_for(&self, request: &Request) -> Duration {
        match request {
            Request::Join { request, .. } => {
                PARKED_WAIT.max(super::millis(request.rebalance_timeout_ms))
                    + self.config.commit_timeout
            }
            Request::Sync(_) => PARKED_WAIT,
            _ => self.config.commit_timeout,
        }
    }
}
