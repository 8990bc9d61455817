//! `Resume`: unpauses a link, retries its stopped partitions, and truncates them on request.

use std::{collections::BTreeSet, time::Duration};

use ottla_core::{
    base::{NodeId, Offset, PartitionIndex, TopicId},
    link::{
        Change, Link, LinkId,
        admin::{AdminError, ErrorKind, PartitionState, PartitionStatus, Tail, TopicStatus},
    },
};
use tokio::time::{Instant, sleep};

use super::{
    Admin, POLL_INTERVAL, Selection,
    peers::{Gathered, Query},
    share_of,
};

/// How long the partitions may take to compare their logs with the source.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);

impl Admin {
    pub(super) async fn resume(
        &self,
        link: &Link,
        names: &[String],
        truncate: bool,
        confirmed: Option<Vec<Tail>>,
        deadline: Instant,
    ) -> Result<(), AdminError> {
        // An unknown topic fails the command before anything changes.
        self.select(link.id, names)?;
        self.set_paused(link, false, deadline).await?;
        // Comparing again first means that nothing is truncated if the source has recovered or is
        // unreachable.
        let retried = self.gather(Query::Retry(link.id), deadline).await;
        let (selection, statuses) = self.verified(link.id, names, deadline).await?;
        let confirmed = confirmed.map(BTreeSet::from_iter);
        let mut changes = Vec::new();
        for (topic, status) in selection.topics.iter().zip(&statuses).filter(|_| truncate) {
            let offsets = truncations(topic.id, status, &retried, confirmed.as_ref())?;
            if !offsets.is_empty() {
                changes.push(Change::Truncate {
                    link: link.id,
                    topic: topic.id,
                    offsets,
                    leader_epoch: None,
                });
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        for change in changes {
            self.change(change, deadline).await?;
        }
        self.verified(link.id, names, deadline).await.map(drop)
    }

    /// Waits until each partition with a leader copies or is stopped, or the time is up.
    async fn verified(
        &self,
        link: LinkId,
        names: &[String],
        deadline: Instant,
    ) -> Result<(Selection, Vec<TopicStatus>), AdminError> {
        let until = share_of(deadline, VERIFY_TIMEOUT);
        let is_pending = |partition: &PartitionStatus| {
            use PartitionState::{Paused, Unknown, Verifying, Waiting};
            partition.leader.is_some()
                && matches!(partition.state, Verifying | Waiting | Paused | Unknown)
        };
        loop {
            sleep(POLL_INTERVAL).await;
            let gathered = self.gather(Query::Partitions(link), deadline).await;
            let selection = self.select(link, names)?;
            let statuses = self.topic_statuses(&selection, &gathered);
            if Instant::now() >= until
                || !statuses.iter().flat_map(|it| &it.partitions).any(is_pending)
            {
                return Ok((selection, statuses));
            }
        }
    }
}

/// The offsets at which to truncate the stopped partitions. Fails if a leader is missing from
/// `retried`, because its stop may predate the source's recovery.
fn truncations(
    id: TopicId,
    topic: &TopicStatus,
    retried: &Gathered,
    confirmed: Option<&BTreeSet<Tail>>,
) -> Result<Vec<(PartitionIndex, Offset)>, AdminError> {
    let mut offsets = Vec::new();
    for status in topic.partitions.iter().filter(|one| one.state == PartitionState::Stopped) {
        let (partition, Some(offset)) = (status.partition, status.truncate_at) else { continue };
        let tail = Tail { topic: topic.name.clone(), partition, offset };
        if confirmed.is_some_and(|tails| !tails.contains(&tail)) {
            continue;
        }
        let has_retried = |node| retried.partitions.contains_key(&(id, partition, NodeId(node)));
        if !status.leader.is_some_and(has_retried) {
            let message = format!(
                "the leader of {}-{partition} did not confirm that it compared its log with the \
                 source again, so nothing was truncated; run the command again",
                topic.name
            );
            return Err(AdminError::new(ErrorKind::Unavailable, message));
        }
        offsets.push((PartitionIndex(partition), Offset(offset)));
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use ottla_core::link::MirrorState;

    use super::*;
    use crate::admin::tests::fixtures::topic_id;

    /// The partitions to truncate. Partitions 0 to 2 are stopped at offset 7, and node 1 leads them.
    fn truncated(retried_by: u32, confirmed: Option<&[(i32, i64)]>) -> Result<Vec<i32>, ErrorKind> {
        let stopped = |partition| PartitionStatus {
            partition,
            leader: Some(1),
            state: PartitionState::Stopped,
            truncate_at: Some(7),
            ..PartitionStatus::default()
        };
        let topic = TopicStatus {
            name: "orders".to_owned(),
            source_name: "orders".to_owned(),
            state: MirrorState::Mirroring,
            partitions: (0..3).map(stopped).collect(),
        };
        let report = |index| ((topic_id(1), index, NodeId(retried_by)), PartitionStatus::default());
        let retried = Gathered { partitions: (0..3).map(report).collect(), ..Gathered::default() };
        let tail = |&(partition, offset): &_| Tail { topic: topic.name.clone(), partition, offset };
        let confirmed = confirmed.map(|tails| tails.iter().map(tail).collect());
        let offsets = truncations(topic_id(1), &topic, &retried, confirmed.as_ref());
        Ok(offsets.map_err(|error| error.kind)?.iter().map(|(index, _)| index.0).collect())
    }

    #[test]
    fn a_leader_that_missed_the_retry_prevents_the_truncation() {
        assert_eq!(truncated(1, None), Ok(vec![0, 1, 2]));
        assert_eq!(truncated(2, None), Err(ErrorKind::Unavailable));
    }

    #[test]
    fn a_confirmation_covers_only_the_listed_partitions_and_offsets() {
        assert_eq!(truncated(1, Some(&[(0, 7), (1, 9)])), Ok(vec![0]));
        assert_eq!(truncated(1, Some(&[])), Ok(Vec::new()));
    }
}
