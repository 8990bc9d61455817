//! The audit writer: moves queued events to the node's log or the audit topic.
//!
//! An event stays in the backlog until the topic's leader has committed it, so it survives a leader
//! change and may be written twice. It is also logged if that takes too long, if the backlog is full,
//! or if the writer stops first.

use std::{collections::VecDeque, time::Duration};

use futures::{
    FutureExt as _,
    future::{BoxFuture, Fuse, FusedFuture as _},
};
use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use ottla_access::audit::{Audit, Record};
use ottla_cluster::view::{DynamicConfig, Published};
use ottla_core::{
    base::{Clock, LogLimit, NodeId},
    config::{AuditConfig, AuditDestination},
};
use ottla_metadata::{AUDIT_TOPIC, ConfigResource};
use tokio::{
    sync::{mpsc, oneshot},
    task::{JoinSet, coop},
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::{info, warn};

use super::audit_topic::{AuditTopic, TopicRecord, WriteError};

/// An event that is not in the topic after this long is logged too.
const FALLBACK_AFTER: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// How long a flush waits for the topic.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The backlog's bound. Only applied changes may use its second half.
const BACKLOG_MAX_BYTES: usize = 32 << 20;
/// A batch is complete once its values reach this size.
const BATCH_BYTES: usize = 256 << 10;

enum Command {
    Attach(AuditTopic),
    Flush(oneshot::Sender<()>),
}

/// Controls the writer task.
#[derive(Debug)]
pub struct AuditWriter(mpsc::Sender<Command>);

impl AuditWriter {
    /// Spawns the writer, which runs until it is aborted. Its metrics use the current recorder.
    pub fn spawn(audit: &Audit, node: NodeId, clock: &dyn Clock, tasks: &mut JoinSet<()>) -> Self {
        describe_counter!(
            "ottla_audit_fallback_events_total",
            "Audit events that were logged because the audit topic was unavailable."
        );
        describe_gauge!(
            "ottla_audit_backlog_events",
            "Audit events that are waiting to be written to the audit topic."
        );
        audit.set_has_writer(true);
        let writer = Writer {
            audit: audit.clone(),
            node,
            started_ms: clock.wall_ms(),
            sequence: 0,
            topic: None,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            overdue: 0,
            warnings: LogLimit::default(),
            fallback_events: counter!("ottla_audit_fallback_events_total"),
            backlog_events: gauge!("ottla_audit_backlog_events"),
        };
        let (sender, commands) = mpsc::channel(1);
        tasks.spawn(writer.run(commands));
        Self(sender)
    }

    /// Gives the writer access to the topic, once the node has joined a cluster.
    pub async fn attach(&self, topic: AuditTopic) {
        let _ = self.0.send(Command::Attach(topic)).await;
    }

    /// Waits until all events so far are written, including the counts of repeats, or until
    /// [`FLUSH_TIMEOUT`].
    pub async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        let flush = async {
            let _ = self.0.send(Command::Flush(done)).await;
            flushed.await
        };
        // The writer logs the remaining events when it stops.
        let _ = timeout(FLUSH_TIMEOUT, flush).await;
    }
}

/// Enables the default destination when a dynamic change adds a secured listener. For a
/// controller-only node, the listeners of the brokers count.
pub async fn follow_listeners(audit: Audit, config: DynamicConfig, published: Published) {
    if config.node().is_controller_only() {
        published.wait_until(|image| image.has_secured_listener()).await;
        return audit.enable_by_default();
    }
    let mut changes = config.subscribe();
    loop {
        let image = published.image();
        let broker = image.config_map(&ConfigResource::broker(config.node_id()));
        let cluster_default = image.config_map(&ConfigResource::all_brokers());
        drop(image);
        if AuditConfig::is_on_by_default(config.node().layers(&broker, &cluster_default)) {
            return audit.enable_by_default();
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

struct Waiting {
    record: Record,
    sequence: u64,
    log_at: Instant,
    is_logged: bool,
}

/// A write in flight. It yields the number of committed events.
type Write = Fuse<BoxFuture<'static, Result<usize, WriteError>>>;

struct Writer {
    audit: Audit,
    node: NodeId,
    /// Distinguishes the event IDs of this incarnation.
    started_ms: i64,
    sequence: u64,
    topic: Option<AuditTopic>,
    /// Includes the events of the write in flight.
    backlog: VecDeque<Waiting>,
    backlog_bytes: usize,
    /// The number of events at the front of the backlog that have passed their `log_at`.
    overdue: usize,
    warnings: LogLimit,
    fallback_events: Counter,
    backlog_events: Gauge,
}

impl Writer {
    async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let mut write: Write = Fuse::terminated();
        let mut flush: Option<oneshot::Sender<()>> = None;
        loop {
            for record in self.audit.take(flush.is_some()) {
                self.accept(record);
                coop::consume_budget().await;
            }
            while self.next_fallback().is_some_and(|at| at <= Instant::now()) {
                self.log_next_overdue();
                coop::consume_budget().await;
            }
            self.backlog_events.set(self.backlog.len() as f64);
            if self.backlog.is_empty() {
                if let Some(done) = flush.take() {
                    let _ = done.send(());
                }
            } else if write.is_terminated() {
                write = self.start_write();
            }
            let deadline = self.next_fallback().into_iter().chain(self.audit.next_deadline()).min();
            tokio::select! {
                biased;
                result = &mut write, if !write.is_terminated() => {
                    // Retries cannot succeed, so a shutdown need not wait for them.
                    if matches!(result, Err(WriteError::NameIsTaken)) {
                        flush = None;
                    }
                    self.handle_written(result);
                }
                Some(command) = commands.recv() => match command {
                    Command::Attach(topic) => self.topic = Some(topic),
                    Command::Flush(done) => flush = Some(done),
                },
                () = self.audit.recorded() => {}
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
            }
        }
    }

    /// Logs a new event, adds it to the backlog, or both.
    fn accept(&mut self, record: Record) {
        let entry = &*record.entry;
        if self.audit.destination_of(entry.kind) != AuditDestination::Topic {
            return record.log();
        }
        // A change to the audit topic, such as a short retention, could erase its own record.
        let is_self_referring =
            entry.is_applied_change() && entry.resource.strip_prefix("topic:") == Some(AUDIT_TOPIC);
        let is_logged = entry.is_failed_login() || is_self_referring;
        let max_bytes = BACKLOG_MAX_BYTES / if entry.is_applied_change() { 1 } else { 2 };
        let bytes = entry.size_bytes();
        let fits = self.backlog_bytes + bytes <= max_bytes;
        if is_logged || !fits {
            record.log();
        }
        if !fits {
            return self.fallback_events.increment(1);
        }
        self.backlog_bytes += bytes;
        self.sequence += 1;
        let log_at = Instant::now() + FALLBACK_AFTER;
        self.backlog.push_back(Waiting { record, sequence: self.sequence, log_at, is_logged });
    }

    fn next_fallback(&self) -> Option<Instant> {
        self.backlog.get(self.overdue).map(|waiting| waiting.log_at)
    }

    fn log_next_overdue(&mut self) {
        let waiting = &self.backlog[self.overdue];
        if !waiting.is_logged {
            waiting.record.log();
        }
        self.overdue += 1;
        self.fallback_events.increment(1);
    }

    /// Starts to write the front of the backlog, if the topic is attached.
    fn start_write(&self) -> Write {
        let Some(topic) = self.topic.clone() else { return Fuse::terminated() };
        let (mut records, mut bytes) = (Vec::new(), 0);
        for Waiting { record, sequence, .. } in &self.backlog {
            let key = format!("{}-{}-{sequence}", self.node, self.started_ms);
            let value = record.to_json(self.node, &key);
            bytes += value.len();
            records.push(TopicRecord { timestamp_ms: record.time_ms, key, value });
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        let write = async move {
            let count = records.len();
            let result = topic.write(records).await;
            if result.is_err() {
                sleep(RETRY_BACKOFF).await;
            }
            result.map(|()| count)
        };
        write.boxed().fuse()
    }

    fn handle_written(&mut self, result: Result<usize, WriteError>) {
        match result {
            Ok(count) => {
                for waiting in self.backlog.drain(..count) {
                    self.backlog_bytes -= waiting.record.entry.size_bytes();
                }
                if (1..=count).contains(&self.overdue) {
                    info!("the audit topic is available again");
                }
                self.overdue = self.overdue.saturating_sub(count);
            }
            // A short failure, such as a leader change, needs no attention.
            Err(error) if self.overdue > 0 && self.warnings.permits().is_some() => {
                warn!(%error, "cannot write to {AUDIT_TOPIC}; logging audit events until it recovers");
            }
            Err(_) => {}
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        while self.overdue < self.backlog.len() {
            self.log_next_overdue();
        }
        self.audit.set_has_writer(false);
        self.audit.take(true).iter().for_each(Record::log);
    }
}
