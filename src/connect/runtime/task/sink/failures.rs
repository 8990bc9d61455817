//! A sink's failed topics. They are paused, scanned and retried as [`Pauses`] decides, and shown in the
//! task's status.
//!
//! A task whose topics have all failed is `FAILED`, but stays in its group. A repair, or the correction
//! of the cause, therefore cures it without a restart.

use std::{collections::BTreeMap, sync::Arc};

use ottla_client::{BatchError, Fetched, Partition};
use ottla_connect_api::{Error, FailedTopic, Marker, Origin, Phase, Report, Result, SinkOffsets};
use tokio::time::Instant;

use super::{
    gaps,
    pauses::{FailedAt, Pauses, TopicFailure},
    progress::Progress,
    to_consumed, unreadable,
};
use crate::task::supervisor::Run;

pub(super) struct Failures {
    run: Arc<Run>,
    report: Report,
    /// The topics that are about to be paused.
    pub(super) new: BTreeMap<Arc<str>, TopicFailure>,
    pub(super) pauses: Pauses,
    /// The keys of the problems that show `pauses`.
    shown: Vec<String>,
    /// Whether a gap awaited its acceptance at the last check.
    was_blocked: bool,
}

impl Failures {
    pub(super) fn new(run: Arc<Run>, report: Report) -> Self {
        let (new, pauses, shown) = Default::default();
        Self { run, report, new, pauses, shown, was_blocked: false }
    }

    /// Takes the failures of the sink's last call.
    pub(super) fn collect(&mut self, failed: Vec<FailedTopic>) {
        for FailedTopic { topic, error } in failed {
            self.new.entry(topic).or_insert(TopicFailure { error, at: FailedAt::Pending });
        }
    }

    /// Fails the topic of `origin`, and adds the ways past that offset to `error`.
    pub(super) fn add(&mut self, origin: Origin, error: &Error, is_repairable: bool) {
        let topic = Arc::clone(&origin.partition.topic);
        let remedy = match (is_repairable, matches!(error, Error::Data(_))) {
            (true, true) => {
                "; correct the cause. If a capture with ottla.exact.copy writes the topic, 'ottla \
                 connect resync CAPTURE TABLE' replaces the table instead. For any other topic, set \
                 errors.tolerance=all to skip such records"
            }
            (true, false) => {
                "; if a capture with ottla.exact.copy writes the topic, 'ottla connect resync CAPTURE \
                 TABLE' replaces the table"
            }
            (false, true) => {
                "; correct the cause, or set errors.tolerance=all to skip such records"
            }
            (false, false) => "",
        };
        let (error, at) = (Error::fatal(format!("{error}{remedy}")), FailedAt::Record(origin));
        self.new.entry(topic).or_insert(TopicFailure { error, at });
    }

    /// Pauses the next failed topic that is open. Returns its partitions, with where their scan starts.
    pub(super) fn pause_next(&mut self, progress: &Progress) -> Option<SinkOffsets> {
        self.new.retain(|topic, _| !progress.pending(topic).is_empty());
        let (topic, failure) = self.new.pop_first()?;
        let (task, error) = (&self.run.reporter.id, self.run.redact(&failure.error));
        tracing::error!(%task, %topic, %error, "pausing a topic that has failed");
        self.run.reporter.counters.add_error();
        let pending = progress.pending(&topic);
        Some(self.pauses.handle_failure(topic, failure, pending, Instant::now()))
    }

    /// See [`Pauses::awaits_commit`].
    pub(super) fn awaits_commit(&self, progress: &Progress) -> bool {
        !self.pauses.is_empty() && self.pauses.awaits_commit(&progress.consumed())
    }

    /// See [`Pauses::take_due`].
    pub(super) fn take_due(&mut self) -> SinkOffsets {
        if self.pauses.is_empty() {
            return SinkOffsets::new();
        }
        let is_blocked = self.run.reporter.is_blocked();
        if std::mem::replace(&mut self.was_blocked, is_blocked) && !is_blocked {
            self.pauses.handle_acceptance(Instant::now());
        }
        self.pauses.take_due(Instant::now())
    }

    /// Searches a fetch of a paused topic for a repair.
    pub(super) fn scan(&mut self, fetched: &Fetched) -> Result<()> {
        let partition = &fetched.partition;
        if let Some(last) = fetched.batches().last() {
            let begin = find_begins(fetched).map_err(unreadable(partition))?.pop();
            self.pauses.handle_scan(partition, last.last_offset + 1, begin, Instant::now());
        }
        Ok(())
    }

    /// Passes the offsets that a retry has skipped, once the log confirms the marker after them.
    pub(super) fn stage_skip(&mut self, fetched: &Fetched, progress: &mut Progress) -> Result<()> {
        let partition = &fetched.partition;
        let Some(begin) = self.pauses.take_skip(partition) else { return Ok(()) };
        if !find_begins(fetched).map_err(unreadable(partition))?.contains(&begin) {
            return Err(Error::retriable(format!(
                "the log of {partition} no longer has the repair at offset {begin}, so the task restarts"
            )));
        }
        tracing::info!(task = %self.run.reporter.id, %partition, begin, "resuming at a repair");
        gaps::resolve_expired(&self.report, &partition.topic);
        progress.stage(partition, begin);
        Ok(())
    }

    /// Shows each failed topic as a problem, or as the task's error if no other topic works.
    pub(super) fn report_status(&mut self, progress: &Progress, has_progress: bool) {
        let is_working = |partition: &Partition| !self.pauses.has_failed(&partition.topic);
        let is_failed = !self.pauses.is_empty() && !progress.partitions().iter().any(is_working);
        let (report, mut errors, mut shown) = (&self.report, Vec::new(), Vec::new());
        for (Origin { partition: Partition { topic, partition }, offset }, error) in
            self.pauses.failures()
        {
            let place = format!("{} {offset} of partition {partition}", paused_text(&topic));
            if is_failed {
                errors.push(format!("{place}: {error}"));
            } else {
                let key = format!("paused {topic}");
                report
                    .set_problem(&key, format!("{place}, and the other topics continue: {error}"));
                shown.push(key);
            }
        }
        self.run.reporter.counters.set_paused_topics(errors.len() + shown.len());
        let ended = self.shown.iter().filter(|key| !shown.contains(key));
        ended.for_each(|key| report.clear_problem(key));
        self.shown = shown;
        if is_failed {
            self.run.report_failure(&Error::fatal(errors.join("\n")));
        } else if has_progress {
            self.run.report_progress();
        } else {
            self.run.report_idle();
        }
    }
}

/// What a task's trace has for a paused topic. Other workers know of the pause only from that.
pub(crate) fn paused_text(topic: &str) -> String {
    format!("topic '{topic}' is paused at offset")
}

/// The offsets of the `Begin` markers. It holds one decompressed batch at a time, and converts nothing.
fn find_begins(fetched: &Fetched) -> Result<Vec<i64>, BatchError> {
    let mut begins = Vec::new();
    for batch in fetched.visible_batches()? {
        let records = batch.raw_records()?.into_iter();
        for record in records.filter(|it| it.value.is_none() && it.offset.0 >= fetched.from) {
            let (record, _) = to_consumed(record);
            if Marker::from_consumed(&record).is_some_and(|marker| marker.phase == Phase::Begin) {
                begins.push(record.offset);
            }
        }
    }
    Ok(begins)
}
