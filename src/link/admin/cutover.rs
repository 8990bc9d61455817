//! The steps that a promotion and a failover share: making topics writable, and the report.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_client::Client;
use ottla_core::{
    base::TopicId,
    link::{
        Change, LinkId, MirrorState, MirrorTopic, Phase,
        admin::{AdminError, Cutover, CutoverPartition, PartitionStatus, Problem, TopicStatus},
    },
};
use tokio::time::{Instant, timeout_at};

use super::{
    Admin, SOURCE, Selection, ends::SourceEnds, problem, share_of, some_of, topic_problem,
};

/// The time that the last reading of the source may take.
const LAST_READING_TIMEOUT: Duration = Duration::from_secs(3);

impl Selection {
    /// The selected topics that no cutover has started for.
    pub(super) fn mirroring(&self) -> Self {
        let topics = self.topics.iter().filter(|topic| topic.state == MirrorState::Mirroring);
        Self { link: Arc::clone(&self.link), topics: topics.cloned().collect() }
    }

    pub(super) fn ids(&self) -> Vec<TopicId> {
        self.topics.iter().map(|topic| topic.id).collect()
    }

    /// Whether an earlier command started the cutover of everything that `names` select.
    pub(super) fn is_cut_over(&self, names: &[String]) -> bool {
        self.mirroring().topics.is_empty() && (self.link.is_cut_over || !names.is_empty())
    }
}

/// What is known about the partitions of a cutover.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// The leaders' reports from before the cutover, after which they forget the source.
    pub(super) reported: BTreeMap<(TopicId, i32), PartitionStatus>,
    pub(super) source: SourceEnds,
    pub(super) offsets_synced_ms: Option<i64>,
    pub(super) blockers: Vec<Problem>,
    pub(super) warnings: Vec<Problem>,
}

impl Evidence {
    pub(super) fn set_reported(&mut self, topics: &[Arc<MirrorTopic>], statuses: &[TopicStatus]) {
        for (topic, status) in topics.iter().zip(statuses) {
            for partition in &status.partitions {
                let known = self.reported.entry((topic.id, partition.partition)).or_default();
                let earlier = std::mem::replace(known, partition.clone());
                // A new leader does not know what its predecessor missed.
                known.skipped_offsets = known.skipped_offsets.take().or(earlier.skipped_offsets);
            }
        }
    }

    /// Warns of the offsets that the topic's leaders could not copy.
    fn omissions(&self, topic: &MirrorTopic) -> Option<Problem> {
        let mut skipped = Vec::new();
        for ((_, index), status) in self.reported.range((topic.id, 0)..=(topic.id, i32::MAX)) {
            if let Some(offsets) = &status.skipped_offsets {
                let last = offsets.end.saturating_sub(1);
                skipped.push(format!("{index} (offsets {} to {last})", offsets.start));
            }
        }
        (!skipped.is_empty()).then(|| {
            let message = format!(
                "partition(s) {} skipped records that the source deleted before they were copied, \
                 so consumers of this cluster never received them",
                some_of(&skipped)
            );
            topic_problem(&topic.name, message)
        })
    }

    fn add_last_reading(&mut self, last: SourceEnds) {
        self.source.ends.extend(last.ends);
        self.source.read_ms = last.read_ms;
        let new = last.problems.into_iter().filter(|one| !self.source.problems.contains(one));
        self.warnings.extend(new);
    }

    pub(super) fn into_report(mut self, topics: &[Arc<MirrorTopic>]) -> Cutover {
        let mut partitions = Vec::new();
        for topic in topics {
            let at_source = self.source.ends.range((topic.id, 0)..=(topic.id, i32::MAX)).count();
            let indexes = (0..).take(topic.partitions.len().max(at_source));
            partitions.extend(indexes.map(|index| self.partition(topic, index)));
            self.warnings.extend(self.omissions(topic));
        }
        let Self { offsets_synced_ms, blockers, warnings, .. } = self;
        Cutover { partitions, offsets_synced_ms, blockers, warnings }
    }

    fn partition(&self, topic: &MirrorTopic, index: i32) -> CutoverPartition {
        let unknown = PartitionStatus::default();
        let reported = self.reported.get(&(topic.id, index)).unwrap_or(&unknown);
        let (is_writable, copied_end, aborted_transactions) =
            match topic.partitions.get(index as usize).map(|partition| partition.phase) {
                Some(Phase::Writable { copied_end, aborted_transactions, .. }) => {
                    (true, Some(copied_end.0), aborted_transactions)
                }
                Some(_) => (false, reported.end_offset, reported.open_transactions),
                // Only the source has this partition.
                None => (false, Some(0), 0),
            };
        let (source_end, source_seen_ms) = match self.source.ends.get(&(topic.id, index)) {
            Some(end) => (Some(end.high_watermark), Some(self.source.read_ms)),
            None => (reported.source_end_offset, reported.source_seen_ms),
        };
        let missing = |(source, copied): (i64, i64)| source.max(copied).abs_diff(copied);
        CutoverPartition {
            topic: topic.name.to_string(),
            partition: index,
            is_writable,
            copied_end_offset: copied_end,
            source_end_offset: source_end,
            source_seen_ms,
            missing_offsets: source_end.zip(copied_end).map(missing),
            aborted_transactions,
        }
    }
}

impl Admin {
    /// Promotes the topics, waits until they are writable, and reads the source once more.
    pub(super) async fn cut_over(
        &self,
        link: LinkId,
        names: &[String],
        source: Option<&Client>,
        mut evidence: Evidence,
        deadline: Instant,
    ) -> Result<Cutover, AdminError> {
        let before = self.select(link, names)?;
        if !before.is_cut_over(names) {
            let topics = (!names.is_empty()).then(|| before.mirroring().ids());
            self.change(Change::Promote { link, topics }, deadline).await?;
        }
        let reserve =
            share_of(deadline, LAST_READING_TIMEOUT).saturating_duration_since(Instant::now());
        let is_writable = |links: &_| {
            let is_promoted = |topic: &Arc<MirrorTopic>| topic.state == MirrorState::Promoted;
            Selection::new(links, link, names)
                .ok()
                .is_none_or(|it| it.topics.iter().all(is_promoted))
        };
        // The report shows the partitions that are not writable in time.
        drop(
            timeout_at(deadline - reserve, self.environment.node.links().wait_for(is_writable))
                .await,
        );

        let mut topics = self.select(link, names)?.topics;
        let all = topics.clone();
        // The source may have moved on long ago for a topic that an earlier command promoted.
        let earlier = before.topics.iter().filter(|topic| topic.state != MirrorState::Mirroring);
        let earlier: BTreeSet<_> = earlier.map(|topic| topic.id).collect();
        topics.retain(|topic| !earlier.contains(&topic.id));
        if let Some(source) = source {
            let until = deadline.min(Instant::now() + LAST_READING_TIMEOUT);
            match self.source_ends(source, &topics, until).await {
                Ok(last) => evidence.add_last_reading(last),
                Err(error) => evidence.warnings.push(problem(
                    SOURCE,
                    format!("cannot check whether it accepted records during the cutover: {error}"),
                )),
            }
        }
        Ok(evidence.into_report(&all))
    }
}

/// The warning of a command that finds its work done.
pub(super) fn already_cut_over() -> Evidence {
    let message = "an earlier command promoted these topics, so the source was not checked";
    Evidence { warnings: vec![problem("link", message)], ..Evidence::default() }
}

#[cfg(test)]
mod tests {
    use super::{super::ends::End, *};
    use crate::admin::tests::fixtures::*;

    #[test]
    fn the_newest_source_end_decides_what_is_missing() {
        let topic = Arc::new(promoted(mirror(1, "orders", 3), 10));
        let mut evidence = Evidence::default();
        for index in 0..2 {
            let (source_end_offset, source_seen_ms) = (Some(12), Some(1));
            let status =
                PartitionStatus { source_end_offset, source_seen_ms, ..Default::default() };
            evidence.reported.insert((topic.id, index), status);
        }
        let end = End { log_start_offset: 0, high_watermark: 15, has_open_transaction: false };
        let ends = [((topic.id, 0), end)].into();
        evidence.add_last_reading(SourceEnds { ends, problems: Vec::new(), read_ms: 2 });
        let partitions = evidence.into_report(&[topic]).partitions;
        let found: Vec<_> =
            partitions.iter().map(|it| (it.missing_offsets, it.source_seen_ms)).collect();
        assert_eq!(found, [(Some(5), Some(2)), (Some(2), Some(1)), (None, None)]);
    }

    #[test]
    fn a_partition_that_only_the_source_has_is_missing_entirely() {
        let topic = Arc::new(promoted(mirror(1, "orders", 1), 10));
        let end = End { log_start_offset: 0, high_watermark: 4, has_open_transaction: false };
        let mut evidence = Evidence::default();
        evidence.source.ends = [((topic.id, 0), end), ((topic.id, 1), end)].into();
        let partitions = evidence.into_report(&[topic]).partitions;
        let found: Vec<_> =
            partitions.iter().map(|it| (it.is_writable, it.missing_offsets)).collect();
        assert_eq!(found, [(true, Some(0)), (false, Some(4))]);
    }

    #[test]
    fn skips_are_warnings_even_if_the_leader_changes_meanwhile() {
        let topics = [Arc::new(mirror(1, "orders", 2))];
        let mut evidence = Evidence::default();
        for skipped_offsets in [Some(3..8), None] {
            let affected = PartitionStatus { partition: 1, skipped_offsets, ..Default::default() };
            let status = TopicStatus {
                name: "orders".to_owned(),
                source_name: "orders".to_owned(),
                state: MirrorState::Mirroring,
                partitions: vec![PartitionStatus::default(), affected],
            };
            evidence.set_reported(&topics, &[status]);
        }
        let warnings = evidence.into_report(&topics).warnings;
        let [skipped] = &*warnings else { panic!("{warnings:?}") };
        assert_eq!(skipped.subject, "topic orders");
        assert!(skipped.message.starts_with("partition(s) 1 (offsets 3 to 7) skipped"));
    }
}
