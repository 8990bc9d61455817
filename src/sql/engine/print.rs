//! `PRINT`: a topic's records as lines of text, with their formats detected.

use std::{collections::VecDeque, time::Duration};

use futures::{StreamExt as _, stream};
use ottla_client::{
    BatchError, ConsumedRecord, Consumer, ConsumerConfig, OffsetSpec, Partition, RawBatch,
};
use ottla_service::security::Clients as _;

use super::{
    QueryKind, ResultRow, Rows, Session, access::Needs, client_error, connect_error,
    query::random_id, session::Origin, topics, transient::Supervision,
};
use crate::{
    format::{Part, Printer, read_records},
    model::{Column, Error, Result, SqlType, ast::Name},
};

const POLL: Duration = Duration::from_secs(10);

struct Printing {
    topic: String,
    consumer: Consumer,
    /// Fetched, but not yet decompressed. Each batch has its partition and the first offset to print.
    batches: VecDeque<(i32, i64, RawBatch)>,
    keys: Printer,
    values: Printer,
    /// The formats that were last reported.
    formats: [String; 2],
    interval: u64,
    seen: u64,
    remaining: Option<u64>,
}

impl Session {
    pub(super) async fn print(
        &self,
        name: &Name,
        from_beginning: bool,
        interval: Option<u64>,
        limit: Option<u64>,
        origin: Origin<'_>,
    ) -> Result<Rows> {
        let slot = self.shared.transients.admit(QueryKind::Print)?;
        let topic = &name.text;
        let described = async {
            topics::check_name(topic)?;
            self.access.existing_topic(topic).await
        };
        let layout = described.await.map_err(|error| error.at(name.position))?;
        let grant = self.access.grant(Needs { reads: vec![topic.clone()], writes: None }).await?;
        let client = grant.client("ottla-sql-print").await.map_err(connect_error)?;
        let start = if from_beginning { OffsetSpec::Earliest } else { OffsetSpec::Latest };
        let partition = |index| (Partition::new(topic.as_str(), index), start);
        let starts =
            client.list_offsets(&Vec::from_iter((0..layout.partitions()).map(partition))).await;
        let starts = starts.map_err(|error| client_error(&error).context(action(topic)))?;
        let config = ConsumerConfig {
            read_committed: true,
            reset: Some(OffsetSpec::Earliest),
            max_bytes: 1 << 20,
            ..ConsumerConfig::default()
        };
        let mut consumer = Consumer::new(client, config);
        consumer.assign(starts.into_iter().map(|(partition, at)| (partition, at.unwrap_or(0))));
        let registry = &self.registry();
        let printing = Printing {
            topic: topic.clone(),
            consumer,
            batches: VecDeque::new(),
            keys: Printer::new(topic, Part::Key, registry),
            values: Printer::new(topic, Part::Value, registry),
            formats: Default::default(),
            interval: interval.unwrap_or(1).max(1),
            seen: 0,
            remaining: limit,
        };
        let batches = stream::unfold(printing, |mut printing| async move {
            if printing.remaining == Some(0) {
                return None;
            }
            Some((printing.next().await, printing))
        });
        let id = format!("print_{}", random_id());
        let listing = Some(self.listing(&id, origin, Vec::new()));
        let supervision = Supervision { slot, grant, listing, limit: None };
        Ok(Rows {
            id,
            kind: QueryKind::Print,
            columns: vec![Column::new("LINE", SqlType::String)],
            keys: Vec::new(),
            batches: self.shared.transients.supervise(batches.boxed(), supervision),
        })
    }
}

impl Printing {
    /// The lines of one batch. A whole fetch can be thousands of times larger when decompressed.
    async fn next(&mut self) -> Result<Vec<ResultRow>> {
        tokio::task::coop::consume_budget().await;
        let corrupt = |error: BatchError| Error::fatal(error).context(action(&self.topic));
        if self.batches.is_empty() {
            let polled = self.consumer.poll(POLL).await;
            let polled =
                polled.map_err(|error| client_error(&error).context(action(&self.topic)))?;
            let Some(fetched) = polled else { return Ok(Vec::new()) };
            let (partition, from) = (fetched.partition.partition, fetched.from);
            let batches = fetched.visible_batches().map_err(corrupt)?;
            self.batches.extend(batches.into_iter().map(|batch| (partition, from, batch)));
        }
        let mut lines = Vec::new();
        let Some((partition, from, batch)) = self.batches.pop_front() else {
            return Ok(Vec::new());
        };
        let records = read_records(&batch).map_err(corrupt)?;
        for record in records.into_iter().filter(|record| record.offset >= from) {
            if self.remaining == Some(0) {
                break;
            }
            if self.seen.is_multiple_of(self.interval) {
                self.print(partition, &record, &mut lines).await;
                self.remaining = self.remaining.map(|count| count - 1);
            }
            self.seen += 1;
        }
        let row =
            |line: String| ResultRow { values: vec![line.as_str().into()], is_tombstone: false };
        Ok(lines.into_iter().map(row).collect())
    }

    async fn print(&mut self, partition: i32, record: &ConsumedRecord, lines: &mut Vec<String>) {
        let [key_id, value_id] =
            [Part::Key, Part::Value].map(|it| it.schema_header(&record.headers));
        let key = self.keys.print(record.key.as_ref(), key_id).await;
        let value = self.values.print(record.value.as_ref(), value_id).await;
        let current = [("Key", self.keys.formats()), ("Value", self.values.formats())];
        for ((part, formats), reported) in current.into_iter().zip(&mut self.formats) {
            if formats != *reported {
                lines.push(format!("{part} format: {formats}"));
                *reported = formats;
            }
        }
        let time = jiff::Timestamp::from_millisecond(record.timestamp_ms).ok();
        let time = time.filter(|_| record.timestamp_ms >= 0).map_or_else(
            || "N/A".to_owned(),
            |time| time.strftime("%Y/%m/%d %H:%M:%S%.3f Z").to_string(),
        );
        lines.push(format!("rowtime: {time}, key: {key}, value: {value}, partition: {partition}"));
    }
}

fn action(topic: &str) -> String {
    format!("cannot read topic '{topic}'")
}
