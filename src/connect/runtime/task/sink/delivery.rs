//! Converts a sink's records, and passes them to the sink or to the dead-letter topic.
//!
//! Invariant: the dead letter of a record that does not convert is durable before the sink receives a
//! later record, because a sink may track its own offsets.

use std::{collections::BTreeMap, sync::Arc};

use ottla_client::{Client, ConsumedRecord, Partition};
use ottla_connect_api::{
    Error, History, Lossy, LossyModes, Mark, Marker, Origin, Part, Rejected, Result, Route,
    SinkConnector, SinkRecord, SinkTask,
};
use ottla_data::capture::MERGED_HEADER;
use ottla_service::topic_log::client_error;
use tokio::sync::mpsc;

use super::{
    dead_letters::DeadLetters, epochs::RunCluster, failures::Failures, gaps::Gap, inputs::TopicIds,
    member::Member, pauses::Pauses, progress::Progress, repairs::Repairs,
};
use crate::task::{
    pipeline::{Failure, Pipeline, SKIPPED_RECORD, Stage},
    supervisor::Run,
};

/// The serialized size at which staged records are passed to the sink.
const MAX_PUT_BYTES: usize = 4 << 20;
const GAP: &str = "the sink skipped offsets, because the log no longer had its position. Raise the \
    topic's retention";
const GAP_IN_COPY: &str = "the sink skipped offsets, because the log no longer had its position. If a \
    capture with ottla.exact.copy writes the topic, 'ottla connect resync CAPTURE TABLE' replaces the \
    table. Raise the topic's retention";

/// The records that have been read since the last `put`.
#[derive(Default)]
struct Staged {
    records: Vec<SinkRecord>,
    /// Their serialized form, if the connector has a dead-letter topic.
    originals: BTreeMap<Origin, ConsumedRecord>,
    /// The first of `records`, if it is a repair's marker.
    marker: Option<Origin>,
    /// Includes the records that were dropped.
    count: usize,
    bytes: usize,
    /// The offsets that `auto.offset.reset` has passed over.
    gaps: Vec<Gap>,
}

pub(super) struct Delivery {
    run: Arc<Run>,
    class: &'static str,
    /// See [`SinkConnector::isolates_topics`].
    pub(super) isolates_topics: bool,
    pub(super) task: Box<dyn SinkTask>,
    pub(super) pipeline: Pipeline,
    dead_letters: Option<DeadLetters>,
    /// Has the partitions that the sink has open.
    pub(super) progress: Progress,
    pub(super) history: History,
    repairs: Repairs,
    staged: Staged,
}

impl Delivery {
    pub(super) async fn start(
        run: &Arc<Run>,
        connector: &dyn SinkConnector,
        client: &Client,
    ) -> Result<Self> {
        let pipeline = Pipeline::for_sink(run, connector)?;
        let report = pipeline.report.clone();
        let cluster = Arc::new(RunCluster { client: client.clone(), run: Arc::clone(run) });
        let history = History::new(cluster, run.reporter.id.to_string(), report.clone());
        Ok(Self {
            run: Arc::clone(run),
            class: connector.classes().first().copied().unwrap_or_default(),
            isolates_topics: connector.isolates_topics(&run.config),
            pipeline,
            dead_letters: DeadLetters::open(run, client).await?,
            task: connector.start(run.context(), history.clone()).await?,
            progress: Progress::default(),
            history,
            repairs: Repairs::new(connector.on_repair(&run.config), report),
            staged: Staged::default(),
        })
    }

    pub(super) const fn has_staged(&self) -> bool {
        self.staged.count > 0
    }

    pub(super) const fn is_full(&self, max_records: usize) -> bool {
        self.staged.count >= max_records || self.staged.bytes >= MAX_PUT_BYTES
    }

    pub(super) fn take_commit_request(&mut self) -> bool {
        let is_marker_staged = self.staged.marker.is_some();
        !is_marker_staged && std::mem::take(&mut self.repairs.is_commit_due)
            || self.task.wants_commit()
    }

    pub(super) fn replaces_tables(&self) -> bool {
        self.repairs.replaces_tables()
    }

    pub(super) fn is_repairable(&mut self, topic: &Arc<str>, all: &TopicIds) -> bool {
        self.repairs.replaces_tables()
            && matches!(self.pipeline.route_markers(topic, all.keys()), Route::To(_))
    }

    /// Passes offsets that the log no longer has. Unless a user has accepted that, it is a problem.
    pub(super) fn pass_gap(&mut self, gap: Gap, is_accepted: bool) {
        let (partition, count) = (&gap.0, gap.1.end.abs_diff(gap.1.start));
        self.pipeline.report.add_skipped("offset_out_of_range", count);
        self.progress.stage(partition, gap.1.end);
        self.repairs.note_loss(partition);
        self.staged.gaps.extend((!is_accepted).then_some(gap));
    }

    /// Converts a record. The inner error means that it has failed, and may not be skipped.
    pub(super) async fn stage(
        &mut self,
        partition: &Partition,
        (consumed, marker, has_invalid_header_name): (ConsumedRecord, Option<Marker>, bool),
        topics: &TopicIds,
        pauses: &Pauses,
    ) -> Result<Result<()>> {
        let origin = Origin { partition: partition.clone(), offset: consumed.offset };
        let parts = [consumed.key.as_deref(), consumed.value.as_deref()];
        let bytes = parts.into_iter().flatten().map(<[u8]>::len).sum::<usize>();
        let next = consumed.offset + 1;
        self.history.note(partition, Mark::new(consumed.offset, consumed.timestamp_ms, parts));
        let checked = if has_invalid_header_name {
            let modes = LossyModes::new(self.run.config.raw());
            modes.require(Lossy::ReplaceText, "the name of a header is not UTF-8")
        } else {
            Ok(())
        };
        let converted = match (marker, checked) {
            (Some(marker), _) if consumed.headers.iter().any(|it| *it.name == *MERGED_HEADER) => {
                self.repairs.receive_notice(&origin, &marker);
                // The next record depends on the stored problem.
                self.run.store_losses().await?;
                Ok(None)
            }
            (Some(marker), _) => {
                let route = self.pipeline.route_markers(&partition.topic, topics.keys());
                let record = self.repairs.receive(&origin, &marker, route);
                self.staged.marker = record.is_some().then(|| origin.clone());
                Ok(record)
            }
            (None, Ok(())) => self.pipeline.incoming(partition, &consumed).await,
            (None, Err(error)) => {
                Err(Failure { stage: Stage::Converter(Part::Header), class: "", error })
            }
        };
        match converted {
            Ok(Some(mut record)) => {
                self.repairs.mark_if_partial(partition, &mut record);
                if self.dead_letters.is_some() {
                    self.staged.originals.insert(origin.clone(), consumed);
                }
                self.staged.records.push(SinkRecord { origin, record });
                self.staged.bytes += bytes;
            }
            Ok(None) => {}
            Err(failure) => {
                if let Err(error) = self.skip(&origin, Some(&consumed), failure, pauses).await? {
                    return Ok(Err(error));
                }
            }
        }
        self.staged.count += 1;
        self.progress.stage(partition, next);
        tokio::task::coop::consume_budget().await;
        Ok(Ok(()))
    }

    /// Sends a failed record to the dead-letter topic. The inner error means that the record may not
    /// be skipped, and the outer one that its dead letter failed.
    async fn skip(
        &mut self,
        origin: &Origin,
        original: Option<&ConsumedRecord>,
        failure: Failure,
        pauses: &Pauses,
    ) -> Result<Result<()>> {
        let record = format!("the record at offset {} of {}", origin.offset, origin.partition);
        // The first attempt has written its dead letter.
        let is_retry = !self.pipeline.tolerates_errors
            && pauses.failed_offset(&origin.partition) == Some(origin.offset);
        let dead_letters = self.dead_letters.as_mut().filter(|_| !is_retry);
        if let (Some(dead_letters), Error::Data(_)) = (dead_letters, &failure.error) {
            let original = original.ok_or_else(|| {
                Error::fatal(format!("the sink rejected {record} too late; report this bug"))
            })?;
            dead_letters.send(&origin.partition, original, &failure).await?;
        }
        let problem =
            self.dead_letters.is_none().then(|| self.skip_problem(&origin.partition.topic));
        let tolerated = self.pipeline.tolerate(failure, &record, problem.as_deref());
        match (&tolerated, problem) {
            (Ok(()), None) => self.repairs.note_dead_letter(origin),
            _ => self.repairs.note_loss(&origin.partition),
        }
        Ok(tolerated)
    }

    /// The key of the problem of skipped records. A repair cures those of only one topic.
    fn skip_problem(&self, topic: &str) -> String {
        match self.repairs.replaces_tables() {
            true => format!("{SKIPPED_RECORD} {topic}"),
            false => SKIPPED_RECORD.to_owned(),
        }
    }

    /// Follows a commit. Withdraws the losses of the topics whose tables the sink has since replaced.
    pub(super) async fn resolve_cured(&mut self, client: &Client) -> Result<()> {
        let count = |topic: &str| client.view().topic(topic).map_or(0, |it| it.partitions.len());
        while let Some(partitions) = self.repairs.take_cured(&self.progress, count) {
            partitions.iter().for_each(|partition| self.history.resolve_ranges(partition));
            let problem = self.skip_problem(&partitions[0].topic);
            self.pipeline.resolve_skips(&problem);
            // The next owner may raise the same problems.
            self.run.store_losses().await?;
        }
        Ok(())
    }

    /// Fails the topic of a record that may not be skipped. Returns the error if it fails the task.
    pub(super) fn fail_topic(
        &mut self,
        origin: Origin,
        error: Error,
        topics: &TopicIds,
        failures: &mut Failures,
    ) -> Result<()> {
        if !(self.isolates_topics && matches!(error, Error::Data(_))) {
            return Err(error);
        }
        let is_repairable = self.is_repairable(&origin.partition.topic, topics);
        failures.add(origin, &error, is_repairable);
        Ok(())
    }

    /// Passes the staged records to the sink, and returns whether there were any. The inner error is
    /// that of a record which fails the task.
    pub(super) async fn put(
        &mut self,
        consumer: &mut Member,
        topics: &TopicIds,
        failures: &mut Failures,
    ) -> Result<Result<bool>> {
        self.flush_dead_letters().await?;
        let Staged { records, originals, marker, bytes, gaps, .. } =
            std::mem::take(&mut self.staged);
        let problem = if self.replaces_tables() { GAP_IN_COPY } else { GAP };
        self.history.report_ranges("gap", problem, gaps);
        let count = records.len();
        let mut accepted = count - usize::from(marker.is_some());
        let mut unwritten = Some(records);
        while let Some(records) = unwritten {
            self.run.store_losses().await?;
            let rejected = self.call_put(records, consumer).await?;
            failures.collect(self.task.take_failed_topics());
            accepted = accepted.saturating_sub(rejected.len());
            for Rejected { origin, error } in rejected {
                let skipped = if marker.as_ref() == Some(&origin) {
                    // Without the marker, the copy would keep the rows that the repair is to delete.
                    Err(error.context("the sink cannot repair its table"))
                } else {
                    let failure = Failure { stage: Stage::Put, class: self.class, error };
                    self.skip(&origin, originals.get(&origin), failure, &failures.pauses).await?
                };
                if let Err(error) = skipped {
                    // The sink may have stopped at this record, so none of its topic is consumed.
                    self.progress.unstage(&origin.partition.topic);
                    if let Err(error) = self.fail_topic(origin, error, topics, failures) {
                        return self.flush_dead_letters().await.map(|()| Err(error));
                    }
                }
            }
            self.flush_dead_letters().await?;
            unwritten = self.task.take_unwritten();
        }
        self.progress.consume_staged();
        self.history.trim();
        self.run.reporter.counters.add_records(accepted, bytes);
        Ok(Ok(count > 0))
    }

    /// Responds to the sink's ownership checks while it writes.
    async fn call_put(
        &mut self,
        records: Vec<SinkRecord>,
        consumer: &mut Member,
    ) -> Result<Vec<Rejected>> {
        let (sender, mut checks) = mpsc::channel(1);
        self.task.use_ownership(sender);
        let respond = async {
            while let Some(check) = checks.recv().await {
                drop(check.send(match consumer.confirm_assignment().await {
                    Ok(true) => Ok(()),
                    Ok(false) => Err(Error::retriable("the task has lost its partitions")),
                    Err(error) => Err(client_error(&error).context("cannot reach the group")),
                }));
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            result = self.task.put(records, self.pipeline.tolerates_errors) => result,
            never = respond => never,
        }
    }

    async fn flush_dead_letters(&mut self) -> Result<()> {
        match &mut self.dead_letters {
            Some(dead_letters) => dead_letters.flush().await,
            None => Ok(()),
        }
    }

    pub(super) async fn close(&mut self, partitions: &[Partition]) -> Result<()> {
        self.staged.records.retain(|record| !partitions.contains(&record.origin.partition));
        self.staged.marker.take_if(|origin| partitions.contains(&origin.partition));
        self.progress.remove(partitions);
        self.repairs.forget(partitions);
        self.history.forget(partitions);
        self.task.close(partitions).await
    }
}
