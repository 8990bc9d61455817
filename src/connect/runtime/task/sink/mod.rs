//! Runs a sink task: consumes in a group, converts, calls the sink, and commits its offsets.
//!
//! The runner only sequences the task's [`Assignment`], its [`Delivery`] and its [`Failures`].
//!
//! Invariants: `History` checks each fetch before the sink receives its records. `Progress` limits every
//! commit. After the sink or the dead-letter topic has returned an error, nothing is committed. A topic
//! that has failed is paused before the next `put`, so any `put` can end its fetch.

mod assignment;
mod commits;
mod dead_letters;
mod delivery;
mod epochs;
mod failures;
mod gaps;
mod incarnations;
mod inputs;
mod member;
mod pauses;
mod progress;
mod repairs;
mod subscription;

use std::{borrow::Cow, sync::Arc, time::Duration};

use ottla_client::{BatchError, ConsumedRecord, ConsumerEvent, Fetched, Header, Partition};
use ottla_connect_api::{Error, Marker, Origin, Phase, Result, SinkConnector};
use ottla_core::protocol::batch;
use tokio::time::Instant;

#[cfg(test)]
pub(super) use self::epochs::confirms;
pub(crate) use self::failures::paused_text;
use self::{assignment::Assignment, delivery::Delivery, failures::Failures};
pub(super) use self::{epochs::add_epochs, incarnations::Incarnations, inputs::Inputs};
use super::{
    overrides::ConsumerSettings,
    pipeline::with_advice,
    supervisor::{Exit, Run, contain_panic},
};

/// The longest time between two calls to `put`.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(run: &Arc<Run>, connector: &dyn SinkConnector) -> Result<Exit> {
    let Some(runner) = run.unless_interrupted(Runner::start(run, connector)).await else {
        return Ok(Exit::Interrupted);
    };
    let mut runner = runner?;
    run.report_started();
    let result = contain_panic(runner.consume()).await;
    drop(runner.delivery.task);
    runner.assignment.consumer.leave().await;
    result.map(|()| Exit::Interrupted)
}

struct Runner {
    run: Arc<Run>,
    delivery: Delivery,
    assignment: Assignment,
    failures: Failures,
    put_at: Instant,
}

impl Runner {
    async fn start(run: &Arc<Run>, connector: &dyn SinkConnector) -> Result<Self> {
        let id = &run.reporter.id;
        let settings = ConsumerSettings::new(&id.connector, run.config.raw())?;
        let client = run.prepared.clients.client(&format!("connector-consumer-{id}")).await?;
        let delivery = Delivery::start(run, connector, &client).await?;
        let assignment = Assignment::new(run, client, settings, &delivery)?;
        let failures = Failures::new(Arc::clone(run), delivery.pipeline.report.clone());
        let put_at = Instant::now() + IDLE_INTERVAL;
        Ok(Self { run: Arc::clone(run), delivery, assignment, failures, put_at })
    }

    async fn consume(&mut self) -> Result<()> {
        let run = Arc::clone(&self.run);
        loop {
            let Assignment { subscription, consumer, .. } = &mut self.assignment;
            if subscription.is_search_due(consumer.fetch_error().is_some())
                && let Some(topics) = subscription.search().await?
            {
                self.release().await?;
                self.assignment.subscribe(topics).await?;
            }
            let wait = self.put_at.saturating_duration_since(Instant::now());
            // A poll without a wait would not drive the fetches.
            let poll = self.assignment.consumer.poll_event(wait.max(Duration::from_millis(10)));
            let Some(event) = run.unless_interrupted(poll).await else { break };
            match event.map_err(|error| self.assignment.consumer_error(&error))? {
                Some(ConsumerEvent::Records(fetched)) => self.stage(&fetched).await?,
                Some(ConsumerEvent::Assigned(partitions)) => self.open(partitions).await?,
                Some(ConsumerEvent::Revoked(_)) => self.release().await?,
                Some(ConsumerEvent::Lost(partitions)) => self.abandon(&partitions).await?,
                _ => {}
            }
            let is_complete = self.delivery.has_staged() && !self.assignment.consumer.has_ready();
            if is_complete || Instant::now() >= self.put_at {
                self.stage_quiet_gaps().await?;
                self.put().await?;
            }
            self.commit_if_due().await?;
            self.retry_due().await?;
        }
        self.release().await
    }

    async fn open(&mut self, partitions: Vec<Partition>) -> Result<()> {
        if partitions.is_empty() {
            return Ok(());
        }
        self.assignment.open(partitions, &mut self.delivery, &mut self.failures).await?;
        self.pause_failed().await
    }

    /// Converts fetched records, and passes them to the sink whenever enough are staged.
    async fn stage(&mut self, fetched: &Fetched) -> Result<()> {
        let (partition, topic) = (&fetched.partition, &fetched.partition.topic);
        self.assignment.subscription.check_identity(topic)?;
        if self.failures.pauses.is_paused(topic) {
            let is_scanned = self.delivery.is_repairable(topic, self.assignment.subscription.ids());
            return if is_scanned { self.failures.scan(fetched) } else { Ok(()) };
        }
        self.run.reporter.topic_used(topic);
        let ends =
            fetched.batches().map(|it| Ok((it.last_offset + 1, it.header()?.leader_epoch.0)));
        let ends = ends.collect::<Result<_, _>>().map_err(unreadable(partition))?;
        let Delivery { history, progress, .. } = &mut self.delivery;
        history.read(partition, fetched.leader_epoch, fetched.from, ends).await?;
        self.failures.stage_skip(fetched, progress)?;
        progress.check_order(partition, fetched.from, history)?;
        self.stage_gap(partition, fetched.from).await?;
        let failed_offset = self.failures.pauses.failed_offset(partition);
        let mut is_recreated = gaps::is_recreated(&self.delivery.pipeline.report, topic);
        // One batch at a time, which bounds the memory for decompression.
        for batch in fetched.visible_batches().map_err(unreadable(partition))? {
            let records = batch.raw_records().map_err(unreadable(partition))?;
            for record in records.into_iter().filter(|record| record.offset.0 >= fetched.from) {
                let (record, has_invalid_name) = to_consumed(record);
                let (offset, marker) = (record.offset, Marker::from_consumed(&record));
                if std::mem::take(&mut is_recreated) {
                    let origin = Origin { partition: partition.clone(), offset };
                    self.enter_recreated(origin, marker.as_ref()).await?;
                }
                // No record of a failed `put` is consumed, so each retry would repeat its neighbours.
                let has_failed = failed_offset == Some(offset);
                // Whether a rejected record belongs to a repair depends on its side of the marker.
                if has_failed || marker.is_some() {
                    self.put_staged().await?;
                }
                if self.failures.pauses.is_paused(topic) {
                    return Ok(());
                }
                let (topics, pauses) = (self.assignment.subscription.ids(), &self.failures.pauses);
                let read = (record, marker, has_invalid_name);
                if let Err(error) = self.delivery.stage(partition, read, topics, pauses).await? {
                    self.stop_at(Origin { partition: partition.clone(), offset }, error).await?;
                }
                if has_failed || self.delivery.is_full(self.assignment.settings.max_poll_records) {
                    self.put().await?;
                    self.commit_if_due().await?;
                    if self.run.is_interrupted() {
                        return Ok(());
                    }
                }
            }
        }
        // Past transaction markers and aborted records, so that the group's lag reaches zero.
        if let Some(last) = fetched.batches().last() {
            self.delivery.progress.stage(partition, last.last_offset + 1);
        }
        Ok(())
    }

    /// Precedes the first record of a topic that was created again. Only a repair's `Begin` makes up
    /// for the old topic's records, so any other record pauses the topic.
    async fn enter_recreated(&mut self, origin: Origin, marker: Option<&Marker>) -> Result<()> {
        let (report, topic) = (self.delivery.pipeline.report.clone(), &origin.partition.topic);
        let topics = self.assignment.subscription.ids();
        let is_repairable = self.delivery.is_repairable(topic, topics);
        if is_repairable && marker.is_some_and(|marker| marker.phase == Phase::Begin) {
            gaps::resolve_deleted(&report, topic);
            // The next fetch must not find the problem still stored.
            return self.run.store_losses().await;
        }
        match gaps::stop_at_recreated(&report, [&**topic], topics) {
            Err(error) if self.delivery.isolates_topics => {
                self.put().await?;
                self.failures.add(origin, &error, is_repairable);
                self.pause_failed().await
            }
            outcome => outcome,
        }
    }

    /// Passes the offsets up to `to` that the log no longer has, or stops the task before them.
    async fn stage_gap(&mut self, partition: &Partition, to: i64) -> Result<()> {
        let Some(offsets) = self.delivery.progress.gap(partition, to) else { return Ok(()) };
        let (report, gap) = (self.delivery.pipeline.report.clone(), (partition.clone(), offsets));
        let is_accepted = gaps::is_accepted(&report, &gap, self.assignment.subscription.ids());
        // The group has passed markers and dropped records that a sink's own offset has not.
        let is_committed = self.delivery.progress.is_committed(partition, to);
        if is_accepted || is_committed || self.assignment.settings.skips_gaps {
            self.delivery.pass_gap(gap, is_accepted);
            return Ok(());
        }
        // The next run must start at the gap, because its first offset identifies it.
        self.put().await?;
        self.commit_last().await?;
        self.pause_failed().await?;
        if self.failures.pauses.is_paused(&partition.topic) {
            return Ok(());
        }
        let Self { assignment: Assignment { client, subscription, .. }, delivery, .. } = self;
        let mut all = gaps::find_all(client, &delivery.progress, gap.clone()).await?;
        all.retain(|(other, _)| !delivery.isolates_topics || other.topic == partition.topic);
        match gaps::stop_at_expired(&report, &all, subscription.ids()) {
            Err(error) if delivery.isolates_topics => {
                let is_repairable = delivery.is_repairable(&partition.topic, subscription.ids());
                let origin = Origin { partition: gap.0, offset: gap.1.start };
                self.failures.add(origin, &error, is_repairable);
                self.pause_failed().await
            }
            result => result.map(|()| delivery.pass_gap(gap, true)),
        }
    }

    /// Finds the resets that no record has followed. Otherwise, the consumer is ahead only by the
    /// fetches that it holds, or by the rest of one that an interruption has left out.
    async fn stage_quiet_gaps(&mut self) -> Result<()> {
        if self.assignment.consumer.has_ready() || self.run.is_interrupted() {
            return Ok(());
        }
        for (partition, position) in self.assignment.consumer.positions().clone() {
            // A sink may store its own offset only with a record, and so meet a gap at each start.
            let is_committed = self.delivery.progress.is_committed(&partition, position);
            if !is_committed && !self.failures.pauses.is_skipping(&partition) {
                self.stage_gap(&partition, position).await?;
            }
        }
        Ok(())
    }

    /// Passes the records before one that may not be skipped, and then fails its topic or the task.
    async fn stop_at(&mut self, origin: Origin, error: Error) -> Result<()> {
        self.put().await?;
        let topics = self.assignment.subscription.ids();
        match self.delivery.fail_topic(origin, error, topics, &mut self.failures) {
            Ok(()) => self.pause_failed().await,
            Err(error) => self.commit_last().await.and(Err(with_advice(error))),
        }
    }

    async fn put_staged(&mut self) -> Result<()> {
        if self.delivery.has_staged() { self.put().await } else { Ok(()) }
    }

    async fn put(&mut self) -> Result<()> {
        let Assignment { consumer, subscription, .. } = &mut self.assignment;
        let put = self.delivery.put(consumer, subscription.ids(), &mut self.failures);
        let has_records = match put.await? {
            Ok(has_records) => has_records,
            Err(error) => return self.commit_last().await.and(Err(with_advice(error))),
        };
        self.put_at = Instant::now() + IDLE_INTERVAL;
        self.pause_failed().await?;
        if self.failures.awaits_commit(&self.delivery.progress) {
            self.commit_last().await?;
            self.pause_failed().await?;
        }
        self.failures.report_status(&self.delivery.progress, has_records);
        Ok(())
    }

    async fn commit_if_due(&mut self) -> Result<()> {
        if self.delivery.take_commit_request() || Instant::now() >= self.assignment.commit_at {
            self.assignment.commit(&mut self.delivery, &mut self.failures).await?;
            self.pause_failed().await?;
        }
        Ok(())
    }

    async fn commit_last(&mut self) -> Result<()> {
        self.delivery.task.expect_last_commit();
        self.assignment.commit(&mut self.delivery, &mut self.failures).await
    }

    /// Commits what the sink has stored, and then closes the topics that have failed.
    async fn pause_failed(&mut self) -> Result<()> {
        if self.failures.new.is_empty() {
            return Ok(());
        }
        self.commit_last().await?;
        while let Some(scans) = self.failures.pause_next(&self.delivery.progress) {
            self.delivery.close(&Vec::from_iter(scans.keys().cloned())).await?;
            self.assignment.seek(&scans);
        }
        self.failures.report_status(&self.delivery.progress, false);
        Ok(())
    }

    async fn retry_due(&mut self) -> Result<()> {
        let due = self.failures.take_due();
        // `open` starts at the consumer's position if the group has no offset.
        self.assignment.seek(&due);
        self.open(due.into_keys().collect()).await
    }

    /// Commits, and gives up all partitions, as each rebalance of a classic group requires.
    async fn release(&mut self) -> Result<()> {
        self.put_staged().await?;
        if !self.delivery.progress.partitions().is_empty() {
            self.commit_last().await?;
        }
        self.abandon(&self.delivery.progress.partitions()).await
    }

    /// Gives up the assignment without a commit. The next owner of a failed topic retries it.
    async fn abandon(&mut self, partitions: &[Partition]) -> Result<()> {
        self.failures.new.clear();
        let pauses = std::mem::take(&mut self.failures.pauses);
        let is_open = |partition: &&Partition| !pauses.is_paused(&partition.topic);
        let open = Vec::from_iter(partitions.iter().filter(is_open).cloned());
        if open.is_empty() { Ok(()) } else { self.delivery.close(&open).await }
    }
}

/// Also returns whether the name of a header is not UTF-8.
fn to_consumed(record: batch::Record) -> (ConsumedRecord, bool) {
    let mut has_invalid_name = false;
    let headers = record.headers.iter().map(|(name, value)| {
        let name = String::from_utf8_lossy(&name);
        has_invalid_name |= matches!(name, Cow::Owned(_));
        Header { name: name.into(), value }
    });
    let record = ConsumedRecord {
        offset: record.offset.0,
        timestamp_ms: record.timestamp_ms,
        headers: headers.collect(),
        key: record.key,
        value: record.value,
    };
    (record, has_invalid_name)
}

fn unreadable(partition: &Partition) -> impl Fn(BatchError) -> Error {
    move |error| Error::fatal(format!("cannot read partition {partition}: {error}"))
}
