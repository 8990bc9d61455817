//! Writes the records that a sink fails on to `errors.deadletterqueue.topic.name` (KIP-298).

use std::sync::Arc;

use ottla_client::{Client, ConsumedRecord, Header, NewTopic, Partition, Producer, Record};
use ottla_connect_api::Result;
use ottla_service::topic_log;

use crate::task::{
    keys::DEAD_LETTER_TOPIC, overrides::ProducerSettings, pipeline::Failure,
    source::output::Writer, supervisor::Run,
};

const CONTEXT: &str = "cannot store a dead letter";

pub(super) struct DeadLetters {
    run: Arc<Run>,
    topic: Arc<str>,
    writer: Writer,
    unflushed: u64,
}

impl DeadLetters {
    /// Creates the topic unless it exists. `None` if the connector has no dead-letter topic.
    pub(super) async fn open(run: &Arc<Run>, client: &Client) -> Result<Option<Self>> {
        let Some(name) = run.config.get(DEAD_LETTER_TOPIC) else { return Ok(None) };
        let factor = run.config.number("errors.deadletterqueue.topic.replication.factor");
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(1),
            // Differs from Kafka, whose default of 3 fails on a smaller cluster.
            replication_factor: i16::try_from(factor).ok().filter(|factor| *factor > 0),
            configs: Vec::new(),
        };
        topic_log::create_if_missing(client, &topic).await?;
        let settings = ProducerSettings::new(run.config.raw())?;
        let writer = Writer::plain(Producer::new(client.clone(), settings.producer));
        Ok(Some(Self { run: Arc::clone(run), topic: name.into(), writer, unflushed: 0 }))
    }

    /// Sends the record's original bytes. It is durable after [`Self::flush`].
    pub(super) async fn send(
        &mut self,
        partition: &Partition,
        consumed: &ConsumedRecord,
        failure: &Failure,
    ) -> Result<()> {
        let ConsumedRecord { offset, mut timestamp_ms, key, value, mut headers } = consumed.clone();
        if self.run.config.flag("errors.deadletterqueue.context.headers.enable") {
            let (id, message) = (&self.run.reporter.id, self.run.redact(&failure.error));
            let class = "org.apache.kafka.connect.errors.DataException";
            let trace = format!("{class}: {message}");
            let context = [
                ("topic", partition.topic.to_string()),
                ("partition", partition.partition.to_string()),
                ("offset", offset.to_string()),
                ("connector.name", id.connector.clone()),
                ("task.id", id.task.to_string()),
                ("stage", failure.stage.name().to_owned()),
                ("class.name", failure.class.to_owned()),
                ("exception.class.name", class.to_owned()),
                ("exception.message", message),
                ("exception.stacktrace", trace),
            ];
            headers.extend(context.map(|(name, value)| Header {
                name: format!("__connect.errors.{name}").into(),
                value: Some(value.into()),
            }));
        }
        if timestamp_ms < 0 {
            timestamp_ms = self.run.runtime.0.environment.clock.wall_ms();
        }
        let record = Record { key, value, headers, timestamp_ms };
        self.unflushed += 1;
        let sent = self.writer.send(Arc::clone(&self.topic), None, record).await;
        sent.map_err(|error| error.context(CONTEXT))
    }

    pub(super) async fn flush(&mut self) -> Result<()> {
        self.writer.commit().await.map_err(|error| error.context(CONTEXT))?;
        self.run.reporter.counters.dead_letters.increment(std::mem::take(&mut self.unflushed));
        Ok(())
    }
}
