//! The child's end of the socket, through which it reads the cluster.

use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    ops::Range,
    os::unix::net::UnixStream,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use async_trait::async_trait;
use bytes::Bytes;
use ottla_client::{Partition, RawBatch};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use super::protocol::{self, Call, FromChild, Reply};
use crate::{
    adhoc::reader::Extent,
    format::{SubjectNeed, SubjectRights},
    model::{Error, Result},
};

/// The topics that the query's user may read. Clones share the socket.
#[derive(Clone)]
pub(in crate::adhoc) struct Cluster(Arc<Shared>);

struct Shared {
    writer: Mutex<UnixStream>,
    next_id: AtomicU64,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<(Reply, Bytes)>>>,
}

impl Cluster {
    pub(super) fn new(writer: UnixStream) -> Self {
        let (writer, waiting) = (Mutex::new(writer), Mutex::default());
        Self(Arc::new(Shared { writer, next_id: AtomicU64::new(0), waiting }))
    }

    /// Blocks while the server does not read, which is the query's back-pressure.
    pub(super) fn send(&self, message: &FromChild, body: &[u8]) -> Result<()> {
        let write = || {
            let head = protocol::head(message, body.len())?;
            let mut writer = self.0.writer.lock();
            writer.write_all(&head)?;
            writer.write_all(body)
        };
        write().map_err(|_: io::Error| disconnected())
    }

    /// Passes replies to their callers until the socket closes.
    pub(super) fn receive(&self, reader: &mut impl io::Read) {
        while let Ok((reply, body)) = protocol::read_frame::<Reply>(reader) {
            if let Some(caller) = self.0.waiting.lock().remove(&reply.id) {
                drop(caller.send((reply, body.into())));
            }
        }
    }

    /// The topics that the user may describe. An error names `wanted`.
    pub(in crate::adhoc) async fn topic_names(&self, wanted: &str) -> Result<Vec<String>> {
        Ok(self.call(Call::Topics { wanted: wanted.to_owned() }).await?.0)
    }

    /// The records up to the last stable offsets, for each partition that has any.
    pub(in crate::adhoc) async fn extents(&self, topic: &str) -> Result<Vec<Extent>> {
        let (ranges, _): (Vec<(i32, Range<i64>)>, _) =
            self.call(Call::Extents { topic: topic.to_owned() }).await?;
        let topic: Arc<str> = topic.into();
        let extent = |(partition, range)| (Partition::new(Arc::clone(&topic), partition), range);
        Ok(ranges.into_iter().map(extent).collect())
    }

    /// The first committed offset at or after a time, for those partitions of one topic that have one.
    pub(in crate::adhoc) async fn offsets_at(
        &self,
        partitions: &[Partition],
        timestamp_ms: i64,
    ) -> Result<BTreeMap<Partition, i64>> {
        let Some(Partition { topic, .. }) = partitions.first() else { return Ok(BTreeMap::new()) };
        let partitions = partitions.iter().map(|it| it.partition).collect();
        let call = Call::OffsetsAt { topic: topic.to_string(), partitions, timestamp_ms };
        let (offsets, _): (Vec<(i32, i64)>, _) = self.call(call).await?;
        let entry = |(partition, offset)| (Partition::new(Arc::clone(topic), partition), offset);
        Ok(offsets.into_iter().map(entry).collect())
    }

    /// The next committed batches of `range`, and the offset after them, unless they complete it.
    pub(in crate::adhoc) async fn fetch(
        &self,
        partition: &Partition,
        range: Range<i64>,
    ) -> Result<(Vec<RawBatch>, Option<i64>)> {
        let (topic, partition) = (partition.topic.to_string(), partition.partition);
        let (next, body) = self.call(Call::Fetch { topic, partition, range }).await?;
        Ok((ottla_client::batches(body).collect(), next))
    }

    async fn call<T: DeserializeOwned>(&self, call: Call) -> Result<(T, Bytes)> {
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        let (caller, reply) = oneshot::channel();
        self.0.waiting.lock().insert(id, caller);
        self.send(&FromChild::Call(id, call), &[])?;
        let (reply, body) = reply.await.map_err(|_| disconnected())?;
        let result = reply.result.map_err(|failure| failure.0)?;
        Ok((serde_json::from_value(result).map_err(Error::fatal)?, body))
    }
}

#[async_trait]
impl SubjectRights for Cluster {
    async fn are_enforced(&self) -> Result<bool> {
        Ok(self.call(Call::AreRightsEnforced).await?.0)
    }

    async fn authorize(&self, need: &SubjectNeed) -> Result<()> {
        let SubjectNeed { operation, subjects, object } = need.clone();
        let call = Call::Authorize { operation: operation.code(), subjects, object };
        self.call(call).await.map(|((), _)| ())
    }
}

fn disconnected() -> Error {
    Error::retriable("the server has stopped the query")
}
