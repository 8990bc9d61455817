//! Writes the processing log. It is best-effort: entries above a rate limit are only counted.

use std::{
    ops::Range,
    sync::{Arc, LazyLock},
    time::Duration,
};

use metrics::{Counter, counter};
use ottla_client::{Client, Partition, Producer, ProducerConfig, Record};
use ottla_core::base::{Clock, LogLimit};
use parking_lot::Mutex;
use serde_json::json;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout},
};

use super::{Errors, SharedStatistics, compute::Background, statistics::Traffic};
use crate::model::{Error, Rejected, RejectedAt};

/// The columns of the processing log's stream. Its values are JSON, and it has no key.
pub(crate) const PROCESSING_LOG_COLUMNS: &str = "logger VARCHAR, level VARCHAR, time BIGINT, message \
    STRUCT<type INT, deserializationError STRUCT<target VARCHAR, errorMessage VARCHAR, recordB64 \
    VARCHAR, cause ARRAY<VARCHAR>, `topic` VARCHAR>, recordProcessingError STRUCT<errorMessage \
    VARCHAR, record VARCHAR, cause ARRAY<VARCHAR>>, productionError STRUCT<errorMessage VARCHAR>, \
    serializationError STRUCT<target VARCHAR, errorMessage VARCHAR, record VARCHAR, cause \
    ARRAY<VARCHAR>, `topic` VARCHAR>, kafkaStreamsThreadError STRUCT<errorMessage VARCHAR, \
    threadName VARCHAR, cause ARRAY<VARCHAR>>>";

/// The limit of each persistent query, and of all transient queries together.
const ENTRIES_PER_SECOND: u32 = 100;
/// Late and overtaken records are logged only below this limit, so that they displace no other error.
const FREQUENT_ENTRIES_PER_SECOND: u32 = 10;
const QUEUE_ENTRIES: usize = 1024;
const MESSAGE_BYTES: usize = 2048;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static LATE: LazyLock<Rejected> = LazyLock::new(|| {
    let message =
        "a record came too late for a window or a join, which skipped it; raise the GRACE PERIOD";
    processing(message, None)
});

enum Command {
    Write(Record),
    Flush(oneshot::Sender<()>),
}

pub(super) struct ProcessingLog {
    queue: mpsc::Sender<Command>,
    clock: Arc<dyn Clock>,
    transient_limit: Arc<Mutex<RateLimit>>,
    _writer: Background,
}

impl ProcessingLog {
    pub(super) fn new(client: Client, topic: String, clock: Arc<dyn Clock>) -> Self {
        let (queue, commands) = mpsc::channel(QUEUE_ENTRIES);
        let writer = Background::spawn(write(client, topic, commands));
        Self { queue, clock, transient_limit: Arc::default(), _writer: writer }
    }

    pub(super) fn persistent(&self, query: &str) -> Arc<Logger> {
        self.logger(query, query, Arc::default())
    }

    pub(super) fn transient(&self, query: &str) -> Arc<Logger> {
        self.logger(query, "transient", Arc::clone(&self.transient_limit))
    }

    pub(super) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        if self.queue.try_send(Command::Flush(done)).is_ok() {
            drop(timeout(FLUSH_TIMEOUT, flushed).await);
        }
    }

    fn logger(&self, query: &str, label: &str, limit: Arc<Mutex<RateLimit>>) -> Arc<Logger> {
        Arc::new(Logger {
            query: query.to_owned(),
            queue: self.queue.clone(),
            clock: Arc::clone(&self.clock),
            limit,
            statistics: SharedStatistics::default(),
            metric: counter!("ottla_sql_records_rejected_total", "query" => label.to_owned()),
            late: counter!("ottla_sql_records_late_total", "query" => label.to_owned()),
        })
    }
}

async fn write(client: Client, topic: String, mut commands: mpsc::Receiver<Command>) {
    let config = ProducerConfig { buffer_bytes: 1 << 20, ..ProducerConfig::default() };
    let (producer, warnings) = (Producer::new(client, config), LogLimit::default());
    let mut receipts = Vec::new();
    let mut batch = Vec::new();
    while commands.recv_many(&mut batch, QUEUE_ENTRIES).await > 0 {
        let (mut failure, mut flushes) = (None, Vec::new());
        for command in batch.drain(..) {
            match command {
                Command::Write(record) if failure.is_none() => {
                    match producer.send(&topic, None, record).await {
                        Ok(receipt) => receipts.push(receipt),
                        Err(error) => failure = Some(error),
                    }
                }
                Command::Write(_) => dropped(),
                Command::Flush(done) => flushes.push(done),
            }
        }
        for receipt in receipts.drain(..) {
            failure = receipt.delivered().await.err().or(failure);
        }
        if let Some(error) = failure.filter(|_| warnings.permits().is_some()) {
            tracing::warn!(%error, %topic, "cannot write the processing log");
        }
        // Dropping a sender wakes its caller.
        drop(flushes);
    }
}

fn dropped() {
    counter!("ottla_sql_processing_log_dropped_total").increment(1);
}

#[derive(Default)]
struct RateLimit {
    second: Option<Instant>,
    entries: u32,
}

impl RateLimit {
    fn permits(&mut self, now: Instant, limit: u32) -> bool {
        if self.second.is_none_or(|start| now - start >= Duration::from_secs(1)) {
            *self = Self { second: Some(now), entries: 0 };
        }
        let permits = self.entries < limit;
        self.entries += u32::from(permits);
        permits
    }
}

/// One query's access to the log. It never blocks.
pub(super) struct Logger {
    query: String,
    queue: mpsc::Sender<Command>,
    clock: Arc<dyn Clock>,
    limit: Arc<Mutex<RateLimit>>,
    pub(super) statistics: SharedStatistics,
    metric: Counter,
    late: Counter,
}

impl Logger {
    pub(super) fn reject(&self, rejected: &Rejected) {
        self.report(rejected, 1);
    }

    pub(super) fn count_late(&self) {
        self.late.increment(1);
        self.count(&LATE, 1, true, |errors| errors.late += 1);
        self.write(FREQUENT_ENTRIES_PER_SECOND, || rejection(&LATE));
    }

    pub(super) fn deleted(&self, partition: &Partition, offsets: Range<i64>) {
        let count = offsets.end.abs_diff(offsets.start);
        self.statistics.0.lock().errors.deleted += count;
        let message = format!(
            "skipped {count} offsets that were deleted before the query read them; raise the \
             topic's retention"
        );
        self.report(&processing(&message, Some((partition, offsets.start))), count);
    }

    pub(super) fn misplaced(&self, partition: &Partition, offset: i64) {
        self.statistics.0.lock().errors.misplaced += 1;
        let message = "a join can miss this record, because it expects its key in another \
                       partition; write all joined topics with Java's partitioner \
                       (partitioner=murmur2_random in librdkafka), or join a copy that CREATE … AS \
                       SELECT has written";
        self.report(&processing(message, Some((partition, offset))), 1);
    }

    pub(super) fn overtaken(&self, rows: u64) {
        self.statistics.0.lock().errors.overtaken += rows;
        let message = format!(
            "a join can have missed {rows} rows of a table, because repartitioning put them too far \
             behind later ones; join a copy of the table whose key needs no repartitioning"
        );
        self.report(&processing(&message, None), rows);
    }

    pub(super) fn joined_later_row(&self) {
        let message = "a join can have used a row that is later than the stream's record, because \
                       repartitioning put it before an earlier row; join a copy of the table whose \
                       key needs no repartitioning";
        let rejected = processing(message, None);
        self.metric.increment(1);
        self.count(&rejected, 1, false, |errors| errors.overtaken += 1);
        self.write(FREQUENT_ENTRIES_PER_SECOND, || rejection(&rejected));
    }

    pub(super) fn stalled(&self, stage: usize) {
        tracing::warn!(query = self.query, stage, "a join stopped waiting for a stalled stage");
        let message = format!(
            "a join can miss recent rows, because it stopped waiting for stage {stage}, which makes \
             no progress; check the query on every server"
        );
        self.reject(&processing(&message, None));
    }

    /// Logs an error that stopped the query, or one of its tasks.
    pub(super) fn fail(&self, error: &Error) {
        self.write(ENTRIES_PER_SECOND, || {
            let details =
                json!({"errorMessage": shorten(&error.message), "threadName": self.query, "cause": []});
            json!({"type": 4, "kafkaStreamsThreadError": details})
        });
    }

    fn report(&self, rejected: &Rejected, records: u64) {
        self.metric.increment(records);
        let is_skipped = rejected.at != RejectedAt::Processing;
        self.count(rejected, records, is_skipped, |errors| {
            if let Some((topic, ..)) = &rejected.origin {
                *errors.by_topic.entry(topic.clone()).or_default() += records;
            }
        });
        self.write(ENTRIES_PER_SECOND, || rejection(rejected));
    }

    fn count(
        &self,
        rejected: &Rejected,
        records: u64,
        is_skipped: bool,
        classify: impl FnOnce(&mut Errors),
    ) {
        let errors = &mut self.statistics.0.lock().errors;
        errors.all.add(Traffic { records, bytes: 0 }, self.clock.wall_ms());
        errors.causes.add(rejected, records, is_skipped);
        classify(errors);
    }

    fn write(&self, limit: u32, message: impl FnOnce() -> serde_json::Value) {
        if !self.limit.lock().permits(Instant::now(), limit) {
            return dropped();
        }
        let timestamp_ms = self.clock.wall_ms();
        let logger = format!("processing.{}", self.query);
        let entry =
            json!({"logger": logger, "level": "ERROR", "time": timestamp_ms, "message": message()});
        let record =
            Record { value: Some(entry.to_string().into()), timestamp_ms, ..Record::default() };
        if self.queue.try_send(Command::Write(record)).is_err() {
            dropped();
        }
    }
}

fn processing(message: &str, origin: Option<(&Partition, i64)>) -> Rejected {
    let origin = origin.map(|(from, offset)| (from.topic.to_string(), from.partition, offset));
    Rejected { at: RejectedAt::Processing, error: Error::data(message), origin }
}

fn shorten(message: &str) -> &str {
    &message[..message.floor_char_boundary(MESSAGE_BYTES)]
}

fn rejection(rejected: &Rejected) -> serde_json::Value {
    let message = shorten(&rejected.error.message);
    let topic = rejected.origin.as_ref().map(|(topic, ..)| topic);
    let cause = rejected.origin.iter().map(|(topic, partition, offset)| {
        format!("topic {topic}, partition {partition}, offset {offset}")
    });
    let cause: Vec<String> = cause.collect();
    let with_topic = json!({"errorMessage": message, "cause": cause, "topic": topic});
    match rejected.at {
        RejectedAt::Deserialization => json!({"type": 0, "deserializationError": with_topic}),
        RejectedAt::Processing => {
            json!({"type": 1, "recordProcessingError": {"errorMessage": message, "cause": cause}})
        }
        RejectedAt::Production => json!({"type": 2, "productionError": {"errorMessage": message}}),
        RejectedAt::Serialization => json!({"type": 3, "serializationError": with_topic}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_limit_applies_to_each_second() {
        let (mut limit, start) = (RateLimit::default(), Instant::now());
        let mut permitted = |ms| {
            (0..500)
                .filter(|_| limit.permits(start + Duration::from_millis(ms), ENTRIES_PER_SECOND))
                .count()
        };
        assert_eq!([0, 999, 1000].map(&mut permitted), [100, 0, 100]);
    }
}
