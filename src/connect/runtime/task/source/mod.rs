//! Runs a source task as three concurrent stages: poll, convert and write.
//!
//! Batches pass through the stages whole and in order. A stage that fails closes its queues: the
//! later stages commit the batches before the failure, and the earlier ones stop. An exact capture
//! can continue without the table of a [rejected record](rejections).
//!
//! Invariants: the plugin's `committed` receives only offsets whose commit was acknowledged. The
//! losses that a batch has passed are stored before its offsets.

mod boundary;
pub(super) mod offsets;
pub(super) mod output;
mod outputs;
mod rejections;
mod repairs;
#[cfg(test)]
mod tests;
mod topics;

use std::{mem::take, sync::Arc, time::Duration};

use ottla_client::{Producer, TransactionConfig, TransactionalProducer};
use ottla_connect_api::{
    BadRecord, Error, OutputTopics, Result, SourceBatch, SourceConnector, SourceOffsets,
    SourceTask, TaskContext, TaskId,
};
use ottla_service::topic_log::transaction_error;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{Instant, timeout_at},
};

use self::{
    boundary::{Boundary, Uncommitted},
    offsets::OffsetStore,
    output::{ClusterOutput, Output, Writer},
    outputs::Outputs,
    rejections::Rejections,
    repairs::{Brackets, MarkerRouter, RoutedMarker},
    topics::Topics,
};
use super::{
    keys,
    overrides::ProducerSettings,
    pipeline::{Failure, Outgoing, Pipeline, SKIPPED_RECORD, Stage, with_advice},
    supervisor::{Exit, Run, Spawned},
};

/// The serialized records that may wait for the writer. One larger batch may wait alone.
const QUEUE_BYTES: usize = 4 << 20;
const QUEUE_BATCHES: usize = 256;

enum Item {
    Record(Outgoing),
    Marker(RoutedMarker),
}

/// A serialized batch.
struct Converted {
    records: Vec<Item>,
    offsets: SourceOffsets,
    is_inside_transaction: bool,
    _queued: Option<OwnedSemaphorePermit>,
}

/// Committed offsets that the plugin has not received yet.
type Acknowledged = Arc<Mutex<SourceOffsets>>;

/// Kafka's transactional ID of a source task.
pub(super) fn transactional_id(group_id: &str, id: &TaskId) -> String {
    format!("{group_id}-{id}")
}

pub(super) async fn run(run: &Arc<Run>, connector: &dyn SourceConnector) -> Result<Exit> {
    let is_transactional =
        run.runtime.0.settings.exactly_once && connector.supports_exactly_once(&run.config);
    let boundary = Boundary::new(run, is_transactional);
    let mut pipeline = Pipeline::new(run)?;
    let settings = ProducerSettings::new(run.config.raw())?;
    let max_record_bytes = settings.producer.request_bytes;
    let start = async {
        let outputs = OutputTopics::default();
        let Some((output, rejections, offsets)) =
            connect(run, settings, boundary, is_transactional, &mut pipeline, &outputs).await?
        else {
            return Ok::<_, Error>(None);
        };
        let cluster = run.runtime.cluster_name().await?;
        let task =
            connector.start(cluster, TaskContext { outputs, ..run.context() }, offsets).await?;
        Ok(Some((output, rejections, task)))
    };
    let Some(started) = run.unless_interrupted(start).await else { return Ok(Exit::Interrupted) };
    let Some((output, rejections, task)) = started? else { return Ok(Exit::Superseded) };
    // The first status shows what the start has found.
    run.store_losses().await?;
    run.report_started();
    stream(run, task, pipeline, rejections, output, boundary, max_record_bytes).await?;
    Ok(Exit::Interrupted)
}

/// Creates the producer and reads the offsets. `None` if the task is no longer current.
///
/// The order is that of KIP-618: only after earlier producers are fenced are the offsets final.
async fn connect(
    run: &Run,
    settings: ProducerSettings,
    boundary: Boundary,
    is_transactional: bool,
    pipeline: &mut Pipeline,
    shared: &OutputTopics,
) -> Result<Option<(ClusterOutput, Rejections, SourceOffsets)>> {
    let (id, host) = (&run.reporter.id, &run.reporter.host);
    let client = run.prepared.clients.client(&format!("connector-producer-{id}")).await?;
    let mut store = OffsetStore::new(&run.runtime, &id.connector, run.config.raw(), &client);
    store.create_topics().await?;
    let writer = if is_transactional {
        // A task that was fenced must not fence its successor.
        if !run.is_first && !host.is_current(id).await? {
            return Ok(None);
        }
        let name = transactional_id(&run.runtime.0.settings.group_id, id);
        let mut config = TransactionConfig::new(&name);
        config.timeout = settings.transaction_timeout.unwrap_or(boundary.transaction_timeout());
        config.producer = settings.producer;
        let producer =
            TransactionalProducer::init(client.clone(), config).await.map_err(|error| {
                transaction_error(&error)
                    .context(format!("cannot use the transactional ID '{name}'"))
            })?;
        if !host.is_current(id).await? {
            return Ok(None);
        }
        Writer::transactional(producer)
    } else {
        Writer::plain(Producer::new(client.clone(), settings.producer))
    };
    let offsets = store.load().await?;
    let (losses, report) = (run.reporter.store.clone(), pipeline.report.clone());
    let brackets = Brackets::new(&id.connector, report.clone());
    let mut outputs = Outputs::load(client.clone(), losses, report, !offsets.is_empty()).await?;
    let mut rejections = Rejections::default();
    if run.runtime.kind(run.config.raw())?.exact_capture(run.config.raw()).is_some() {
        let deleted = outputs.share(shared.clone()).await?;
        Box::pin(repairs::find_tables(run, pipeline, deleted, shared)).await?;
        rejections = Rejections::for_capture(shared.clone(), client.clone());
    }
    let topics = Topics::new(client, &run.config, outputs)?;
    Ok(Some((ClusterOutput::new(writer, topics, brackets, store), rejections, offsets)))
}

/// Moves records from `task` to `output`, until the task is interrupted or a stage fails.
async fn stream(
    run: &Arc<Run>,
    mut task: Box<dyn SourceTask>,
    pipeline: Pipeline,
    rejections: Rejections,
    output: impl Output,
    boundary: Boundary,
    max_record_bytes: usize,
) -> Result<()> {
    let (polled, to_convert) = mpsc::channel(1);
    let (converted, to_write) = mpsc::channel(QUEUE_BATCHES);
    let (acknowledged, outputs) = (Acknowledged::default(), rejections.outputs.clone());
    let converter = Spawned::new(convert(
        Arc::clone(run),
        pipeline,
        rejections,
        max_record_bytes,
        to_convert,
        converted,
    ));
    let writer =
        Spawned::new(write(Arc::clone(run), output, boundary, to_write, Arc::clone(&acknowledged)));

    let polling = poll(run, &mut *task, polled, &acknowledged).await;
    let writing = writer.join().await.and_then(|result| result);
    // After the writer has failed, the converter may be retrying a record that nothing would write.
    let rest = match writing {
        Ok(()) => converter.join().await.and_then(|result| result),
        failed => failed,
    };
    match polling {
        Ok(()) => {
            let delivered = deliver(&mut *task, &acknowledged).await;
            task.stop().await;
            rest.and(delivered)
        }
        Err(error) => rest.and(Err(rejections::first_cause(&outputs, error))),
    }
}

async fn poll(
    run: &Run,
    task: &mut dyn SourceTask,
    batches: mpsc::Sender<SourceBatch>,
    acknowledged: &Acknowledged,
) -> Result<()> {
    // Reserving first keeps at most two unconverted batches in memory.
    while let Some(Ok(slot)) = run.unless_interrupted(batches.reserve()).await {
        deliver(task, acknowledged).await?;
        slot.send(task.poll().await?);
    }
    Ok(())
}

async fn deliver(task: &mut dyn SourceTask, acknowledged: &Acknowledged) -> Result<()> {
    let offsets = take(&mut *acknowledged.lock());
    if offsets.is_empty() { Ok(()) } else { task.committed(&offsets).await }
}

async fn convert(
    run: Arc<Run>,
    mut pipeline: Pipeline,
    mut rejections: Rejections,
    max_record_bytes: usize,
    mut batches: mpsc::Receiver<SourceBatch>,
    converted: mpsc::Sender<Converted>,
) -> Result<()> {
    let queue = Arc::new(Semaphore::new(QUEUE_BYTES));
    let mut router = MarkerRouter::default();
    let work = async {
        // They collect several batches while a rejection awaits its confirmation.
        let (mut records, mut bytes, mut offsets) = (Vec::new(), 0_usize, SourceOffsets::new());
        while let Some(batch) = batches.recv().await {
            rejections.confirm(&batch.withheld);
            for BadRecord { description, error } in batch.bad_records {
                let failure = Failure { stage: Stage::Poll, class: "", error };
                pipeline
                    .tolerate(failure, &description, Some(SKIPPED_RECORD))
                    .map_err(with_advice)?;
            }
            let now_ms = run.runtime.0.environment.clock.wall_ms();
            records.reserve(batch.records.len());
            for mut record in batch.records {
                if rejections.discards(&record.topic) {
                    continue;
                }
                let topic = Arc::clone(&record.topic);
                if let Some(marker) = record.marker() {
                    let routed = router.handle_marker(&run, &mut pipeline, topic, marker).await?;
                    records.extend(routed.into_iter().map(Item::Marker));
                    continue;
                }
                if repairs::is_truncate(&record) {
                    repairs::mark_if_merged(&run, &mut pipeline, &mut record).await?;
                }
                let outgoing = pipeline.outgoing(record, now_ms).await;
                match outgoing.and_then(|it| it.map(|it| check(it, max_record_bytes)).transpose()) {
                    Ok(Some(outgoing)) => {
                        bytes += outgoing.record.size_bytes() + size_of::<Outgoing>();
                        records.extend(router.take_begin(&topic).map(Item::Marker));
                        records.push(Item::Record(outgoing));
                    }
                    Ok(None) => {}
                    Err(failure) => {
                        let record = format!("a record for '{topic}'");
                        if let Err(error) =
                            pipeline.tolerate(failure, &record, Some(SKIPPED_RECORD))
                        {
                            drop(router.take_begin(&topic));
                            Box::pin(rejections.reject(&run, &mut pipeline, topic, error)).await?;
                        }
                    }
                }
                // Converters rarely wait, and the writer may be queued on this thread.
                tokio::task::coop::consume_budget().await;
            }
            offsets.extend(batch.offsets);
            if rejections.awaits_confirmation() {
                continue;
            }
            let permits = u32::try_from(take(&mut bytes).min(QUEUE_BYTES)).unwrap_or(u32::MAX);
            let _queued = Arc::clone(&queue).acquire_many_owned(permits).await.ok();
            let batch = Converted {
                records: take(&mut records),
                offsets: take(&mut offsets),
                is_inside_transaction: batch.is_inside_transaction,
                _queued,
            };
            if converted.send(batch).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    tokio::select! {
        biased;
        () = converted.closed() => Ok(()),
        result = work => result,
    }
}

/// Rejects a record that the producer or the broker would reject.
fn check(outgoing: Outgoing, max_record_bytes: usize) -> Result<Outgoing, Failure> {
    let size = outgoing.record.size_bytes();
    let problem = if size > max_record_bytes {
        format!(
            "the record has {size} bytes, more than the limit of {max_record_bytes}; raise \
             producer.override.max.request.size and the topic's max.message.bytes"
        )
    } else if let Err(rule) = keys::topic(&outgoing.topic) {
        format!("the topic name is invalid: {rule}")
    } else if outgoing.record.timestamp_ms < 0 || outgoing.partition.is_some_and(|it| it < 0) {
        "the record's timestamp or partition is negative".to_owned()
    } else {
        return Ok(outgoing);
    };
    Err(Failure { stage: Stage::Produce, class: "", error: Error::Data(problem) })
}

async fn write(
    run: Arc<Run>,
    mut output: impl Output,
    boundary: Boundary,
    mut batches: mpsc::Receiver<Converted>,
    acknowledged: Acknowledged,
) -> Result<()> {
    let mut uncommitted = Uncommitted::new(boundary);
    let work = async {
        loop {
            let wake = uncommitted.deadline();
            let wake = wake.unwrap_or_else(|| Instant::now() + Duration::from_secs(1));
            let mut is_last = false;
            match timeout_at(wake, batches.recv()).await {
                Ok(Some(batch)) => {
                    let has_records = !batch.records.is_empty();
                    let now = Instant::now();
                    send(&run, &mut output, batch.records).await?;
                    uncommitted.add(has_records, batch.offsets, batch.is_inside_transaction, now);
                    if !has_records {
                        run.report_idle();
                    }
                }
                Ok(None) => is_last = true,
                Err(_) => output.check()?,
            }
            let due = if is_last {
                uncommitted.take_final()
            } else {
                uncommitted.take_due(Instant::now(), !batches.is_empty())
            };
            if let Some(offsets) = due {
                run.store_losses().await?;
                output.commit(&offsets).await?;
                acknowledged.lock().extend(offsets);
                run.report_progress();
            }
            if is_last {
                return Ok(());
            }
        }
    };
    let result = work.await;
    drop(batches);
    output.close().await;
    result
}

async fn send(run: &Run, output: &mut impl Output, records: Vec<Item>) -> Result<()> {
    let (mut count, mut bytes, mut last_topic) = (0, 0, None);
    for item in records {
        let outgoing = match item {
            Item::Record(outgoing) => outgoing,
            Item::Marker(marker) => {
                output.send_marker(marker).await?;
                continue;
            }
        };
        count += 1;
        let ottla_client::Record { key, value, .. } = &outgoing.record;
        bytes += key.iter().chain(value).map(|field| field.len()).sum::<usize>();
        if last_topic.as_ref() != Some(&outgoing.topic) {
            run.reporter.topic_used(&outgoing.topic);
            last_topic = Some(Arc::clone(&outgoing.topic));
        }
        output.send(outgoing).await?;
    }
    run.reporter.counters.add_records(count, bytes);
    output.check()
}
