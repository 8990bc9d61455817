//! Serves the calls of a query's process, with the client and the rights of the query's user.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    ops::Range,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt as _;
use ottla_client::{Client, Consumer, ConsumerConfig, OffsetSpec, Partition, retrying};
use ottla_core::security::Operation;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncWriteExt as _, BufWriter},
    net::unix::OwnedWriteHalf,
    sync::Semaphore,
    time::Instant,
};

use super::protocol::{self, Call, Failure, Reply};
use crate::{
    adhoc::{
        errors::{corrupt, from_client},
        reader::FETCH_BYTES,
    },
    format::{SubjectNeed, SubjectRights},
    model::{Error, Result},
};

/// A query's concurrent calls, and its idle consumers. Each holds about two fetches.
const CONCURRENCY: usize = 8;
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const WRITE_BUFFER_BYTES: usize = 64 << 10;

pub(super) struct Calls {
    client: Client,
    rights: Option<Arc<dyn SubjectRights>>,
    writer: tokio::sync::Mutex<BufWriter<OwnedWriteHalf>>,
    permits: Semaphore,
    /// The least recently used is first.
    idle: Mutex<VecDeque<Idle>>,
}

struct Idle {
    consumer: Consumer,
    /// The partition and the offset that it prefetches, unless its range is complete.
    next: Option<(Partition, i64)>,
}

impl Calls {
    pub(super) fn new(
        client: Client,
        rights: Option<Arc<dyn SubjectRights>>,
        writer: OwnedWriteHalf,
    ) -> Self {
        let writer = BufWriter::with_capacity(WRITE_BUFFER_BYTES, writer).into();
        Self {
            client,
            rights,
            writer,
            permits: Semaphore::new(CONCURRENCY),
            idle: Mutex::default(),
        }
    }

    pub(super) async fn send(&self, message: &impl Serialize, body: &[Bytes]) -> io::Result<()> {
        let head = protocol::head(message, body.iter().map(Bytes::len).sum())?;
        let mut writer = self.writer.lock().await;
        writer.write_all(&head).await?;
        for part in body {
            writer.write_all(part).await?;
        }
        writer.flush().await
    }

    pub(super) async fn serve(self: Arc<Self>, id: u64, call: Call) {
        let (_permit, mut body) = (self.permits.acquire().await, Vec::new());
        // Without a reply, the child would wait forever.
        let result =
            std::panic::AssertUnwindSafe(self.result(call, &mut body)).catch_unwind().await;
        let result = result.unwrap_or_else(|_| Err(Error::fatal("the query's reader panicked")));
        // The supervisor notices a closed socket when it reads.
        drop(self.send(&Reply { id, result: result.map_err(Failure) }, &body).await);
    }

    async fn result(&self, call: Call, body: &mut Vec<Bytes>) -> Result<Value> {
        let client = &self.client;
        Ok(match call {
            Call::Topics { wanted } => {
                retrying!(client, client.deadline(), client.refresh_all())
                    .map_err(|error| from_client(&error, &wanted))?;
                client.view().topics.keys().map(|topic| &**topic).collect()
            }
            Call::Extents { topic } => json!(self.extents(&topic).await?),
            Call::OffsetsAt { topic, partitions, timestamp_ms } => {
                let spec = OffsetSpec::Timestamp(timestamp_ms);
                json!(Vec::from_iter(self.offsets(&topic, &partitions, spec).await?))
            }
            Call::Fetch { topic, partition, range } => {
                json!(self.fetch(Partition::new(topic, partition), range, body).await?)
            }
            Call::AreRightsEnforced => match &self.rights {
                Some(rights) => rights.are_enforced().await?.into(),
                None => false.into(),
            },
            Call::Authorize { operation, subjects, object } => {
                let (Some(rights), Some(operation)) =
                    (&self.rights, Operation::from_code(operation))
                else {
                    return Err(Error::forbidden(format!("cannot check the rights on {object}")));
                };
                rights.authorize(&SubjectNeed { operation, subjects, object }).await?;
                Value::Null
            }
        })
    }

    async fn extents(&self, topic: &str) -> Result<Vec<(i32, Range<i64>)>> {
        let client = &self.client;
        let view = retrying!(client, client.deadline(), client.refresh(&[topic], false));
        view.map_err(|error| from_client(&error, topic))?;
        let view = client.topic(topic).await.map_err(|error| from_client(&error, topic))?;
        let partitions = Vec::from_iter(view.partitions.iter().map(|it| it.partition));
        let starts = self.offsets(topic, &partitions, OffsetSpec::Earliest).await?;
        let ends = self.offsets(topic, &partitions, OffsetSpec::Latest).await?;
        let extent = |partition: i32| {
            let range = *starts.get(&partition)?..*ends.get(&partition)?;
            (!range.is_empty()).then_some((partition, range))
        };
        Ok(partitions.into_iter().filter_map(extent).collect())
    }

    /// Lists offsets with `read_committed`, and omits the partitions that have none.
    async fn offsets(
        &self,
        topic: &str,
        partitions: &[i32],
        spec: OffsetSpec,
    ) -> Result<BTreeMap<i32, i64>> {
        let specs = Vec::from_iter(partitions.iter().map(|it| (Partition::new(topic, *it), spec)));
        let offsets = self.client.list_stable_offsets(&specs).await;
        let offsets = offsets.map_err(|error| from_client(&error, topic))?.into_iter();
        Ok(offsets.filter_map(|(partition, offset)| Some((partition.partition, offset?))).collect())
    }

    /// Appends the next committed batches of `range`, and returns the offset after them, unless they
    /// complete it.
    async fn fetch(
        &self,
        partition: Partition,
        range: Range<i64>,
        body: &mut Vec<Bytes>,
    ) -> Result<Option<i64>> {
        let mut consumer = self.consumer_at(&partition, range.start);
        let has_reached_end = |consumer: &Consumer| {
            let position = consumer.positions().get(&partition);
            !consumer.has_ready() && position.is_none_or(|position| *position >= range.end)
        };
        let (deadline, mut next) = (Instant::now() + STALL_TIMEOUT, range.start);
        while !has_reached_end(&consumer) {
            // A short wait, because an offset reset can also move the position to the end.
            let fetched = consumer.poll(Duration::from_millis(100)).await;
            if let Some(fetched) = fetched.map_err(|error| from_client(&error, &partition.topic))?
                && let Some(last) = fetched.batches().last()
            {
                let batches = fetched.visible_batches().map_err(|it| corrupt(&partition, &it))?;
                let batches = batches.into_iter().filter(|batch| batch.base_offset < range.end);
                body.extend(batches.map(|batch| batch.bytes));
                next = last.last_offset + 1;
                break;
            }
            if Instant::now() >= deadline {
                let cause = consumer.fetch_error().map(ToString::to_string);
                let cause =
                    cause.as_deref().unwrap_or("its log is shorter than when the query began");
                return Err(Error::retriable(format!("timed out reading {partition}: {cause}")));
            }
        }
        let next = (next < range.end && !has_reached_end(&consumer)).then_some(next);
        let mut idle = self.idle.lock();
        idle.push_back(Idle { consumer, next: next.map(|next| (partition, next)) });
        if idle.len() > CONCURRENCY {
            idle.pop_front();
        }
        Ok(next)
    }

    /// Prefers the consumer that has read up to `offset`, and then one without a range.
    fn consumer_at(&self, partition: &Partition, offset: i64) -> Consumer {
        let take = |next: Option<(Partition, i64)>| {
            let mut idle = self.idle.lock();
            let index = idle.iter().position(|it| it.next == next)?;
            Some(idle.remove(index)?.consumer)
        };
        if let Some(consumer) = take(Some((partition.clone(), offset))) {
            return consumer;
        }
        let config = ConsumerConfig {
            read_committed: true,
            // Retention may delete records during the scan.
            reset: Some(OffsetSpec::Earliest),
            // The records exist, so only a prefetch beyond the end would wait.
            max_wait: Duration::from_millis(5),
            max_bytes: FETCH_BYTES as i32,
            ..ConsumerConfig::default()
        };
        let mut consumer = take(None).unwrap_or_else(|| Consumer::new(self.client.clone(), config));
        consumer.assign([(partition.clone(), offset)]);
        consumer
    }
}
