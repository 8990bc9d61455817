//! Notices that a partition's log was rewritten below a sink's offset, by leader epoch (KIP-320).
//!
//! A restore or an unclean election keeps a topic's ID, and gives old offsets to new records in a
//! higher leader epoch. A sink that stores its own offsets therefore stores each as a [`Position`],
//! and passes it to [`History::check`] before it relies on it. A restore of the nodes' files also
//! reuses epochs, which only a position's [`Mark`] shows. Invariants:
//!
//! - A position's epoch is never below that of the record before its offset. The epoch therefore ends
//!   below that offset only if the log has lost the record.
//! - A position's mark is of a record below its offset. Compaction and retention remove records, but
//!   never put another at the same offset, so only a rewrite contradicts a mark.
//! - A sink skips records only between its group's offset, which is restored with the log, and its own.
//!   Unless a mark confirms the last of them, the run reports that it cannot verify them.
//! - A run receives records from a new leader only if that leader has every position that the run has
//!   read or checked.

mod mark;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod model;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
};

use futures::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use ottla_client::Partition;
use parking_lot::Mutex;

pub use self::mark::Mark;
use super::{Error, Report, Result};

/// The ranges of offsets that are remembered for a partition. A lower offset gets no epoch.
const MAX_RANGES: usize = 256;
/// The marks of a partition that are remembered after the sink has received their records.
const MAX_MARKS: usize = 256;
/// Each check of a mark holds one batch in memory.
const CONCURRENT_MARKS: usize = 16;
/// The most partitions in one problem, so that its message is not truncated.
const MAX_LISTED: usize = 50;

const REWRITTEN: &str = "the log was rewritten, as by a restore or an unclean election, and the \
    sink reads the listed offsets again. The lost records remain in its destination, unless a new one \
    has the same key, as with keys that are made from offsets. If producers ran first after a restore \
    of the nodes' files, the sink may also have skipped new records below these offsets";
const LOST_POSITION: &str = "the log did not lead to the sink's offsets, so the sink lacks any new \
    records below them. Stop the connector, and set the first offsets that it has not stored with \
    'ottla connect offsets'";
const UNVERIFIED: &str = "the sink's destination already has the listed offsets, but the sink cannot \
    verify that they still have the same records. That is harmless after a crash or an upgrade, and a \
    restart of the task clears it. After a restore, the sink skips new records: stop the connector, and \
    set the first offsets that it has not stored with 'ottla connect offsets'";
const RESET: &str = "the group's offsets were beyond the end of the log, as after a restore, so \
    auto.offset.reset has moved the sink. If it lacks records, stop the connector, and set its offsets \
    with 'ottla connect offsets'. A restart of the task clears this";

/// The next offset to consume, and the leader epoch of the records before it. An offset that a user
/// has set, or that release 0.4.0 has stored, has no epoch and no mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub offset: i64,
    pub epoch: Option<i32>,
    pub mark: Option<Mark>,
}

impl From<i64> for Position {
    fn from(offset: i64) -> Self {
        Self { offset, epoch: None, mark: None }
    }
}

pub type Positions = BTreeMap<Partition, Position>;

/// A leader's response to OffsetForLeaderEpoch.
pub struct EpochEnd {
    /// The epoch of the leader that has responded.
    pub leader_epoch: i32,
    /// The end of the largest epoch up to the requested one, unless the log has no epoch that high.
    pub end: Option<Position>,
}

pub trait Cluster: Send + Sync {
    fn id(&self) -> Option<Arc<str>>;

    /// Finds where each position's epoch ends, or the current one for a position without any. It
    /// omits a partition that does not exist, or whose broker has no epochs.
    fn epoch_ends<'a>(
        &'a self,
        positions: &'a Positions,
    ) -> BoxFuture<'a, Result<BTreeMap<Partition, EpochEnd>>>;

    /// Whether the log has the mark's record, or starts after it and so has none that the sink could
    /// skip. `None` if compaction has removed the record.
    fn confirms<'a>(
        &'a self,
        partition: &'a Partition,
        mark: Mark,
    ) -> BoxFuture<'a, Result<Option<bool>>>;

    /// Whether the log has these offsets, and only transaction markers and aborted records at them.
    fn has_no_records<'a>(
        &'a self,
        partition: &'a Partition,
        offsets: Range<i64>,
    ) -> BoxFuture<'a, Result<bool>>;

    /// Returns once the losses that the run has reported are durable.
    fn store_losses(&self) -> BoxFuture<'_, Result<()>>;
}

/// What one run knows of a partition's log.
#[derive(Default)]
struct Known {
    /// The start and the leader epoch of each range of offsets, by its end.
    ranges: BTreeMap<i64, (i64, i32)>,
    /// A leader epoch in which the log had all of `ranges`.
    checked_in: Option<i32>,
    /// The latest records that the run has read, in order. These marks are not sealed.
    read: VecDeque<Mark>,
    /// The marks of the positions that the run has checked.
    checked: BTreeSet<Mark>,
    /// The group's position when the run opened the partition.
    group: Option<Position>,
}

impl Known {
    fn add(&mut self, mut start: i64, end: i64, epoch: i32) {
        if let Some(&(earlier, _)) = self.ranges.get(&start).filter(|range| range.1 == epoch) {
            self.ranges.remove(&start);
            start = earlier;
        }
        if self.ranges.get(&end).is_none_or(|range| range.0 >= start) {
            self.ranges.insert(end, (start, epoch));
        }
        if self.ranges.len() > MAX_RANGES {
            self.ranges.pop_first();
        }
    }

    fn furthest(&self) -> Option<Position> {
        let (end, (_, epoch)) = self.ranges.last_key_value()?;
        Some(Position { epoch: Some(*epoch), ..(*end).into() })
    }

    fn mark_below(&self, offset: i64, cluster_id: Option<&str>) -> Option<Mark> {
        let read = self.read.range(..self.read.partition_point(|mark| mark.offset < offset));
        let checked = self.checked.iter().rfind(|mark| mark.offset < offset);
        read.last().map(|mark| mark.sealed(cluster_id)).max(checked.copied())
    }
}

/// The leader epochs of the records that one run of a sink task reads. Clones share them. The default
/// has no cluster, and accepts every position.
#[derive(Clone, Default)]
pub struct History {
    cluster: Option<Arc<dyn Cluster>>,
    /// For the log.
    task: String,
    report: Report,
    known: Arc<Mutex<BTreeMap<Partition, Known>>>,
}

impl History {
    pub fn new(cluster: Arc<dyn Cluster>, task: String, report: Report) -> Self {
        Self { cluster: Some(cluster), task, report, known: Arc::default() }
    }

    /// Returns once the losses that the run has reported are durable.
    pub async fn store_losses(&self) -> Result<()> {
        match &self.cluster {
            Some(cluster) => cluster.store_losses().await,
            None => Ok(()),
        }
    }

    /// What a sink stores for `offset`.
    pub fn position(&self, partition: &Partition, offset: i64) -> Position {
        let cluster_id = self.cluster.as_ref().and_then(|cluster| cluster.id());
        let known = self.known.lock();
        let Some(known) = known.get(partition) else { return offset.into() };
        let range = known.ranges.range(offset..).find(|(_, (start, _))| *start < offset);
        Position {
            offset,
            epoch: range.map(|(_, (_, epoch))| *epoch),
            mark: known.mark_below(offset, cluster_id.as_deref()),
        }
    }

    /// Like [`Self::check`], for the group's positions. It precedes the check of the sink's own.
    pub async fn check_group(&self, mut group: Positions) -> Result<Positions> {
        for (partition, position) in &group {
            self.known.lock().entry(partition.clone()).or_default().group = Some(*position);
        }
        group.retain(|_, position| position.epoch.is_some());
        self.check(&group).await
    }

    fn group(&self, partition: &Partition) -> Position {
        self.known.lock().get(partition).and_then(|known| known.group).unwrap_or_else(|| 0.into())
    }

    /// Returns where the log was rewritten, for each stored position that it no longer has. The sink
    /// must replace those positions, and so store the records from there on. It fails if the log has
    /// lost records, and does not show which.
    pub async fn check(&self, stored: &Positions) -> Result<Positions> {
        let Some(cluster) = &self.cluster else { return Ok(Positions::new()) };
        // Epochs rise with offsets, so the group's is valid for any offset up to its own.
        let with_epoch = |(partition, own): (&Partition, &Position)| {
            let group = self.group(partition);
            let epoch = own.epoch.or(group.epoch.filter(|_| own.offset <= group.offset));
            (partition.clone(), Position { epoch, ..*own })
        };
        let stored = &Positions::from_iter(stored.iter().map(with_epoch));
        let ends = cluster.epoch_ends(stored).await?;
        let survivor = |(partition, stored): (&Partition, &Position)| {
            let valid = ends.get(partition).map_or(Some(*stored), |end| surviving(*stored, end));
            Some((partition.clone(), valid?))
        };
        let mut valid: Positions = stored.iter().filter_map(survivor).collect();
        let checks = Vec::from_iter(valid.iter().map(|it| self.confirms(it.0, it.1.mark)));
        let results: Vec<_> = stream::iter(checks).buffered(CONCURRENT_MARKS).try_collect().await?;
        let mut unverified = Vec::new();
        for ((partition, own), is_same) in valid.clone().into_iter().zip(results) {
            let skipped = self.group(&partition).offset..own.offset;
            let is_rewound = own.offset < stored[&partition].offset;
            if is_same == Some(false) {
                valid.remove(&partition);
            } else if !skipped.is_empty() && !is_rewound {
                // A transactional source's marker follows its last record.
                let confirmed = own.mark.filter(|_| is_same == Some(true));
                let is_verified = match confirmed.map(|mark| mark.offset + 1..own.offset) {
                    Some(rest) => {
                        rest.is_empty() || cluster.has_no_records(&partition, rest).await?
                    }
                    None => false,
                };
                unverified.extend((!is_verified).then_some((partition, skipped)));
            }
        }
        let lost = Vec::from_iter(stored.iter().filter(|it| !valid.contains_key(it.0)));
        if !lost.is_empty() {
            let error =
                self.report_lost(lost.iter().map(|it| (it.0.clone(), it.1.offset)).collect());
            cluster.store_losses().await?;
            return Err(error);
        }
        for (partition, valid) in &valid {
            let mut known = self.known.lock();
            let known = known.entry(partition.clone()).or_default();
            known.checked_in = known.checked_in.or(ends.get(partition).map(|end| end.leader_epoch));
            known.checked.extend(valid.mark);
            if let Some(epoch) = valid.epoch {
                known.add(valid.offset - 1, valid.offset, epoch);
            }
        }
        // This also happens without a loss, so it does not outlast the run.
        for (key, problem) in self.describe("unverified", UNVERIFIED, unverified) {
            self.report.set_problem(&key, problem);
        }
        valid.retain(|partition, valid| valid.offset < stored[partition].offset);
        if !valid.is_empty() {
            let ranges = valid.iter().map(|(it, to)| (it.clone(), to.offset..stored[it].offset));
            self.report_ranges("rewritten", REWRITTEN, ranges.collect());
            // No later run would find the rewrite in a position that the sink has replaced.
            cluster.store_losses().await?;
        }
        Ok(valid)
    }

    /// See [`Cluster::confirms`]. A run checks each mark once.
    async fn confirms(&self, partition: &Partition, mark: Option<Mark>) -> Result<Option<bool>> {
        let Some((cluster, mark)) = self.cluster.as_ref().zip(mark) else { return Ok(None) };
        let is_checked =
            self.known.lock().get(partition).is_some_and(|it| it.checked.contains(&mark));
        if is_checked { Ok(Some(true)) } else { cluster.confirms(partition, mark).await }
    }

    /// Reports ranges of offsets that the sink has lost or skipped.
    pub fn report_ranges(&self, kind: &str, text: &str, ranges: Vec<(Partition, Range<i64>)>) {
        for (key, problem) in self.describe(kind, text, ranges) {
            self.report.set_past_problem(&key, problem);
        }
    }

    /// Withdraws the problems of skipped and rewritten offsets whose lists start with this partition.
    pub fn resolve_ranges(&self, partition: &Partition) {
        for kind in ["gap", "rewritten"] {
            self.report.resolve_past_problem(&format!("{kind} {partition}"));
        }
    }

    /// Reports that the log ends before the group's offset. A user may have set that offset.
    pub fn report_reset(&self, partition: &Partition, offset: i64) {
        for (key, problem) in
            self.describe("reset", RESET, vec![(partition.clone(), offset..offset)])
        {
            self.report.set_problem(&key, problem);
        }
    }

    /// Reports offsets that the log does not lead to, and returns the error for the task. The problem
    /// outlasts a restart, after which the log may have grown past them.
    pub fn report_lost(&self, offsets: Vec<(Partition, i64)>) -> Error {
        let (partition, offset) = &offsets[0];
        let error = Error::fatal(format!(
            "the log of {partition} does not lead to the sink's offset {offset}, so it was truncated or \
             rolled back, or the offset is beyond its end; stop the connector, and set the first offset \
             that it has not stored with 'ottla connect offsets'"
        ));
        let offsets = offsets.into_iter().map(|(partition, it)| (partition, it..it));
        self.report_ranges("position", LOST_POSITION, offsets.collect());
        error
    }

    /// Logs the ranges, and returns the problems that list them. An empty range stands for its start.
    /// A problem's key names its first partition, so that tasks do not replace each other's lists.
    fn describe(
        &self,
        kind: &str,
        text: &str,
        mut ranges: Vec<(Partition, Range<i64>)>,
    ) -> Vec<(String, String)> {
        ranges.sort_by(|a, b| a.0.cmp(&b.0));
        let item = |(partition, range): &(Partition, Range<i64>)| {
            let detail = match range.is_empty() {
                true => format!("offset {}", range.start),
                false => format!("offsets {} to {}", range.start, range.end - 1),
            };
            tracing::warn!(task = self.task, %partition, kind, detail, "the sink may have lost data");
            format!("{} ({detail})", partition.partition)
        };
        let problem = |listed: &[(Partition, Range<i64>)]| {
            let (first, list) = (&listed[0].0, Vec::from_iter(listed.iter().map(item)).join(", "));
            let problem = format!("in topic '{}', {text}. Partitions: {list}", first.topic);
            (format!("{kind} {first}"), problem)
        };
        let topics = ranges.chunk_by(|a, b| a.0.topic == b.0.topic);
        topics.flat_map(|topic| topic.chunks(MAX_LISTED)).map(problem).collect()
    }

    /// Receives each record after [`Self::read`], and before the sink does.
    pub fn note(&self, partition: &Partition, mark: Mark) {
        if let Some(known) = self.known.lock().get_mut(partition) {
            known.read.push_back(mark);
        }
    }

    /// Call it when the sink has received all noted records.
    pub fn trim(&self) {
        for Known { read, .. } in self.known.lock().values_mut() {
            read.drain(..read.len().saturating_sub(MAX_MARKS));
            read.shrink_to(2 * MAX_MARKS);
        }
    }

    /// Receives the end offset and the epoch of each batch that a leader has returned for `from`,
    /// before the sink receives their records. After an error, a new run checks its positions.
    pub async fn read(
        &self,
        partition: &Partition,
        leader_epoch: i32,
        mut from: i64,
        batches: Vec<(i64, i32)>,
    ) -> Result<()> {
        let unchecked = (self.known.lock().get(partition))
            .filter(|known| known.checked_in != Some(leader_epoch))
            .and_then(Known::furthest);
        if let Some(furthest) = unchecked
            && let Some(cluster) = &self.cluster
            && let Some(end) =
                cluster.epoch_ends(&[(partition.clone(), furthest)].into()).await?.get(partition)
            && let valid = surviving(furthest, end)
                .ok_or_else(|| self.report_lost(vec![(partition.clone(), furthest.offset)]))?
            && valid.offset < furthest.offset
        {
            // The next run finds nothing if no stored offset has passed the rewrite.
            let lost = (partition.clone(), valid.offset..furthest.offset);
            self.report_ranges("rewritten", REWRITTEN, vec![lost]);
            return Err(Error::retriable(format!(
                "the log of {partition} was rewritten below offset {}, so the task restarts",
                furthest.offset
            )));
        }
        let mut known = self.known.lock();
        let known = known.entry(partition.clone()).or_default();
        known.checked_in = Some(leader_epoch);
        for (end, epoch) in batches {
            // A broker without epochs returns whatever the producer has written.
            if (0..=leader_epoch).contains(&epoch) {
                known.add(from, end, epoch);
            }
            from = end;
        }
        Ok(())
    }

    pub fn forget(&self, partitions: &[Partition]) {
        self.known.lock().retain(|partition, _| !partitions.contains(partition));
    }
}

/// The furthest position up to `stored` that the log has according to its epochs, if they show it.
fn surviving(stored: Position, response: &EpochEnd) -> Option<Position> {
    match (stored.epoch, response.end) {
        (_, Some(end)) if end.offset >= stored.offset => {
            Some(Position { epoch: stored.epoch.or(end.epoch), ..stored })
        }
        (Some(_), Some(end)) => {
            Some(Position { mark: stored.mark.filter(|mark| mark.offset < end.offset), ..end })
        }
        (None, None) => Some(stored),
        (None, Some(_)) | (Some(_), None) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{model::Log, *};

    fn at(offset: i64, epoch: Option<i32>) -> Positions {
        [(Partition::new("t", 0), Position { offset, epoch, mark: None })].into()
    }

    #[tokio::test]
    async fn a_stored_position_is_kept_rewound_or_rejected() {
        let log = Log::new(20);
        log.rewrite(5);
        for (stored, rewound) in [
            (at(5, Some(0)), Some(Positions::new())),
            (at(10, Some(0)), Some(at(5, Some(0)))),
            (at(10, Some(1)), Some(Positions::new())),
            (at(10, Some(2)), None),
            (at(20, None), Some(Positions::new())),
            (at(21, None), None),
        ] {
            let history = log.history();
            history.check_group(at(20, None)).await.unwrap();
            assert_eq!(history.check(&stored).await.ok(), rewound, "{stored:?}");
            let is_reported = !history.report.problems().is_empty();
            assert_eq!(is_reported, rewound.is_none_or(|it| !it.is_empty()));
        }
    }

    #[tokio::test]
    async fn a_mark_shows_a_restore_that_reuses_the_epoch() {
        let (log, partition) = (Log::new(2000), Partition::new("t", 0));
        let history = log.history();
        log.read(&history, &partition, 0..1000).await.unwrap();
        let stored = Positions::from([(partition.clone(), history.position(&partition, 7))]);
        history.trim();
        assert_eq!(history.position(&partition, 1000).mark.unwrap().offset, 999);
        assert_eq!(history.position(&partition, 7).mark, None);

        log.restore(7);
        let history = log.history();
        assert_eq!(history.check(&stored).await, Ok(Positions::new()));
        assert_eq!(history.position(&partition, 7), stored[&partition]);
        log.restore(6);
        let history = log.history();
        assert!(matches!(history.check(&stored).await, Err(Error::Fatal(_))));
        assert!(history.report.problems()["position t-0"].ends_with("Partitions: 0 (offset 7)"));
    }

    #[tokio::test]
    async fn the_problems_list_every_rewritten_partition() {
        let log = Log::new(20);
        log.rewrite(5);
        let position = Position { epoch: Some(0), ..10.into() };
        let history = log.history();
        history
            .check(&(0..60).map(|it| (Partition::new("t", it), position)).collect())
            .await
            .unwrap();
        let problems = history.report.problems().into_values();
        assert_eq!(
            Vec::from_iter(problems.map(|it| it.matches("(offsets 5 to 9)").count())),
            [50, 10]
        );
    }

    #[tokio::test]
    async fn only_an_offset_that_was_read_or_checked_has_an_epoch() {
        let (log, partition) = (Log::new(20), Partition::new("t", 0));
        log.rewrite(8);
        let history = log.history();
        history.check(&at(2, Some(0))).await.unwrap();
        log.read(&history, &partition, 6..10).await.unwrap();
        history.check(&at(7, Some(0))).await.unwrap();
        let epochs = [1, 2, 4, 6, 7, 8, 9, 10, 11].map(|it| history.position(&partition, it).epoch);
        assert_eq!(epochs.map(|it| it.unwrap_or(-1)), [-1, 0, -1, -1, 0, 0, 1, 1, -1]);
    }

    #[tokio::test]
    async fn a_run_survives_an_election_but_not_a_rewrite_below_any_of_its_positions() {
        let (log, partition) = (Log::new(20), Partition::new("t", 0));
        let history = log.history();
        // One table is ahead of the consumer, and its offset is from release 0.4.0.
        history.check(&at(10, None)).await.unwrap();
        log.rewrite(10);
        log.read(&history, &partition, 0..2).await.unwrap();
        log.rewrite(9);
        assert!(matches!(log.read(&history, &partition, 2..4).await, Err(Error::Retriable(_))));
        assert!(history.report.problems()["rewritten t-0"].ends_with("0 (offsets 9 to 9)"));
    }

    #[tokio::test]
    async fn an_offset_without_an_epoch_takes_that_of_a_group_that_has_reached_it() {
        let log = Log::new(20);
        log.rewrite(5);
        for (group, own, rewound) in [
            (at(10, Some(0)), 10, at(5, Some(0))),
            (at(10, Some(0)), 8, at(5, Some(0))),
            (at(10, Some(1)), 10, Positions::new()),
            (at(3, Some(0)), 10, Positions::new()),
        ] {
            let history = log.history();
            history.check_group(group).await.unwrap();
            assert_eq!(history.check(&at(own, None)).await, Ok(rewound));
        }
    }

    #[tokio::test]
    async fn a_run_reports_the_offsets_that_it_skips_without_proof() {
        let (log, partition) = (Log::new(20), Partition::new("t", 0));
        log.compact(11);
        for (group, own, mark, expected) in [
            (Some(5), 10, Some(9), None),
            (Some(10), 10, None, None),
            (Some(12), 12, Some(11), None),
            (None, 0, None, None),
            (Some(5), 12, Some(10), None),
            (Some(5), 10, None, Some("5 to 9")),
            (Some(5), 10, Some(4), Some("5 to 9")),
            (Some(5), 12, Some(11), Some("5 to 11")),
            (None, 10, None, Some("0 to 9")),
        ] {
            let history = log.history();
            history.check_group(group.map(|it| at(it, Some(0))).unwrap_or_default()).await.unwrap();
            let own = Position { mark: mark.map(|it| log.mark(it)), ..own.into() };
            let stored = Positions::from([(partition.clone(), own)]);
            assert_eq!(history.check(&stored).await, Ok(Positions::new()));
            let problem = history.report.current_problems().remove("unverified t-0");
            let list = problem.map(|it| it.split_once("Partitions: ").unwrap().1.to_owned());
            assert_eq!(list, expected.map(|it| format!("0 (offsets {it})")), "{group:?} {own:?}");
            assert!(history.report.take_loss_changes().raised.is_empty());
        }
    }
}
