//! Commits a sink's offsets to its group, each with its topic's stamp and its leader epoch.

use ottla_client::{Client, ClientError, Committed, GroupMetadata, Partition, WireError};
use ottla_connect_api::{History, Report, Result, SinkOffsets, TaskId};
use ottla_service::topic_log::client_error;

use super::{
    inputs::{refresh_topics, unless_deleted},
    member::Member,
    subscription::Subscription,
};

pub(super) struct Committer {
    task: TaskId,
    client: Client,
    history: History,
    report: Report,
    /// False once the broker has rejected a stamp as too large.
    writes_stamps: bool,
}

impl Committer {
    pub(super) const fn new(
        task: TaskId,
        client: Client,
        history: History,
        report: Report,
    ) -> Self {
        Self { task, client, history, report, writes_stamps: true }
    }

    /// Returns the offsets that it has committed, or `None` if a rebalance has prevented that. The next
    /// poll then reports the rebalance, and the next owner repeats these records.
    pub(super) async fn commit(
        &mut self,
        consumer: &mut Member,
        subscription: &Subscription,
        mut offsets: SinkOffsets,
    ) -> Result<Option<SinkOffsets>> {
        // A commit names its topics, and one may have been created again during a slow write.
        refresh_topics(&self.client, offsets.keys()).await?;
        let client = self.client.clone();
        let result = loop {
            offsets.retain(|partition, _| client.view().topic(&partition.topic).is_some());
            offsets
                .keys()
                .try_for_each(|partition| subscription.check_identity(&partition.topic))?;
            let Some(member) = consumer.group_metadata() else { return Ok(None) };
            let partitions = Vec::from_iter(offsets.keys());
            let commit = self.send(&member, subscription, &offsets);
            if let Some(result) = unless_deleted(&client, &partitions, commit).await {
                break result;
            }
        };
        let Err(error) = result else { return Ok(Some(offsets)) };
        match error.wire() {
            Some(
                WireError::RebalanceInProgress
                | WireError::IllegalGeneration
                | WireError::UnknownMemberId,
            ) => {
                tracing::info!(task = %self.task, %error, "a rebalance prevented a commit");
                Ok(None)
            }
            _ => Err(client_error(&error).context("cannot commit offsets")),
        }
    }

    /// Commits `offsets` with their stamps, or without them if the broker allows too little metadata.
    async fn send(
        &mut self,
        member: &GroupMetadata,
        subscription: &Subscription,
        offsets: &SinkOffsets,
    ) -> Result<(), ClientError> {
        loop {
            let stamped = |(partition, offset): (&Partition, &i64)| {
                let stamp = subscription.stamp(&partition.topic).filter(|_| self.writes_stamps);
                let metadata = stamp.map(|stamp| stamp.metadata()).unwrap_or_default();
                let leader_epoch = self.history.position(partition, *offset).epoch.unwrap_or(-1);
                (partition.clone(), Committed { offset: *offset, leader_epoch, metadata })
            };
            let request = offsets.iter().map(stamped).collect();
            let result = self.client.commit_as(member, &request).await;
            let error = result.as_ref().err().and_then(ClientError::wire);
            if !self.writes_stamps || error != Some(WireError::OffsetMetadataTooLarge) {
                return result;
            }
            self.writes_stamps = false;
            self.report.set_problem(
                "offset_metadata",
                "the broker rejects a topic ID in an offset's metadata, so the sink can skip \
                 records if a topic is deleted and created again during a commit. Raise the \
                 broker's offset.metadata.max.bytes to at least 128, and restart the task",
            );
        }
    }
}
