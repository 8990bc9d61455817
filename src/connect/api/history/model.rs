//! A log that can be rewritten, for tests and simulations. All partitions have the same one.

use super::*;

#[derive(Debug, Clone)]
pub struct Log {
    end: i64,
    /// The start offset of each leader epoch. A rewrite lowers those above it.
    starts: Arc<Mutex<Vec<i64>>>,
    /// Where each rewrite or restore has started.
    replaced: Arc<Mutex<Vec<i64>>>,
    compacted: Arc<Mutex<BTreeSet<i64>>>,
}

impl Log {
    pub fn new(end: i64) -> Self {
        let (replaced, compacted) = Default::default();
        Self { end, starts: Arc::new(vec![0].into()), replaced, compacted }
    }

    /// The history of a new run.
    pub fn history(&self) -> History {
        History::new(Arc::new(self.clone()), String::new(), Report::default())
    }

    /// A new leader replaces the records from `offset` on.
    pub fn rewrite(&self, offset: i64) {
        let mut starts = self.starts.lock();
        starts.iter_mut().for_each(|start| *start = offset.min(*start));
        starts.push(offset);
        self.restore(offset);
    }

    /// Replaces the records from `offset` on, in the same epochs.
    pub fn restore(&self, offset: i64) {
        self.replaced.lock().push(offset);
    }

    /// Removes a record, as far as a mark can tell.
    pub fn compact(&self, offset: i64) {
        self.compacted.lock().insert(offset);
    }

    pub(super) fn mark(&self, offset: i64) -> Mark {
        let count = self.replaced.lock().iter().filter(|start| **start <= offset).count();
        Mark { offset, digest: count as i64 }
    }

    pub fn epoch_of(&self, offset: i64) -> i32 {
        self.starts.lock().partition_point(|start| *start <= offset) as i32 - 1
    }

    /// Where an epoch ends, unless it has not started.
    pub fn end_of(&self, epoch: i32) -> Option<i64> {
        self.starts.lock().iter().copied().chain([self.end]).nth(epoch as usize + 1)
    }

    /// Fetches as the runtime does, and returns each record's offset and epoch.
    pub async fn read(
        &self,
        history: &History,
        partition: &Partition,
        offsets: Range<i64>,
    ) -> Result<Vec<(i64, i32)>> {
        let records = Vec::from_iter(offsets.clone().map(|it| (it, self.epoch_of(it))));
        let batches = records.iter().map(|(offset, epoch)| (offset + 1, *epoch)).collect();
        history.read(partition, self.epoch_of(i64::MAX), offsets.start, batches).await?;
        offsets.for_each(|offset| history.note(partition, self.mark(offset)));
        Ok(records)
    }
}

impl Cluster for Log {
    fn id(&self) -> Option<Arc<str>> {
        None
    }

    fn epoch_ends<'a>(
        &'a self,
        positions: &'a Positions,
    ) -> BoxFuture<'a, Result<BTreeMap<Partition, EpochEnd>>> {
        let leader_epoch = self.epoch_of(i64::MAX);
        let ends = positions.iter().map(|(partition, position)| {
            let epoch = position.epoch.unwrap_or(leader_epoch);
            let end =
                self.end_of(epoch).map(|offset| Position { epoch: Some(epoch), ..offset.into() });
            (partition.clone(), EpochEnd { leader_epoch, end })
        });
        Box::pin(std::future::ready(Ok(ends.collect())))
    }

    fn confirms<'a>(&'a self, _: &'a Partition, mark: Mark) -> BoxFuture<'a, Result<Option<bool>>> {
        let exists = !self.compacted.lock().contains(&mark.offset);
        Box::pin(std::future::ready(Ok(exists.then(|| self.mark(mark.offset) == mark))))
    }

    fn has_no_records<'a>(
        &'a self,
        _: &'a Partition,
        mut offsets: Range<i64>,
    ) -> BoxFuture<'a, Result<bool>> {
        let compacted = self.compacted.lock();
        Box::pin(std::future::ready(Ok(offsets.all(|offset| compacted.contains(&offset)))))
    }

    fn store_losses(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }
}
