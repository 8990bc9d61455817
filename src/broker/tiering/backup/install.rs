//! Installs a partition's history from the bucket into the log of one replica.
//!
//! The log starts after the latest chunk that has the producer state at its end, and the later chunks
//! are downloaded. That is normally none for a tiered partition, and all for a copy. Markers for the
//! open transactions and any [`Corrections`] follow.
//!
//! After a quorum recovery, a replica keeps a log that has the bucket's history instead.
//!
//! Invariants:
//! - An attempt starts by emptying the log, so it can be interrupted anywhere and repeated.
//! - The log reaches the manifest's end, so no offset that the manifest lists is assigned again.
//! - It also reaches the end to which the groups are lowered, so none of them skips a new record.
//! - The appended batches depend only on the bucket and the leader epoch. Two replicas that install
//!   the same partition therefore have the same log.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use ottla_coordinators::coordinator::Record;
use ottla_core::{
    base::{LeaderEpoch, Offset, TopicPartition},
    link::Phase,
    protocol::batch::{Batch, BatchBuilder, BatchOptions, Batches, Marker, NewRecord},
};
use ottla_log::{
    AbortedTxn, Append, AppendError, Arrivals, EpochStart, History, Log, MirrorEpochs, Origin,
    Writer, checkpoint_log_starts,
};
use ottla_metadata::{ConfigResource, MetadataImage, Topic, restore::OnDamage};
use tokio::sync::{Mutex, OnceCell};
use tracing::warn;

use super::{
    Error, Keys,
    catalog::{Ends, LatestEnds},
    corrections::Corrections,
    retry,
    survey::{fence, load},
    tails,
};
use crate::{
    bucket::{Bucket, Condition, put_and_confirm},
    tier::{self, Chunk, Footer, LoadError, Manifest, Part, Place, Scan, Tails, TopicInfo},
};

/// About the most that one request downloads.
const DOWNLOAD_BYTES: u64 = 4 << 20;
/// A batch of corrections ends with the record that reaches this size.
const BATCH_BYTES: usize = 64 << 10;

/// The replica whose log is written.
pub trait Replica: Sync {
    /// The log, only to read.
    fn current_log(&self) -> Arc<Log>;

    /// Runs `job` as the log's only writer. Returns `None` if the log may not be changed.
    fn change<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Arc<Log>) -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send;
}

/// One attempt to install a partition.
pub struct Installation<'a, R> {
    pub bucket: &'a dyn Bucket,
    pub keys: &'a Keys,
    pub ends: &'a LatestEnds,
    pub replica: &'a R,
    pub image: &'a MetadataImage,
    pub at: TopicPartition,
    pub now_ms: i64,
    /// The offsets that were skipped because of damage, each with the reason.
    pub lost: Vec<(Range<Offset>, String)>,
}

/// What follows the downloaded batches.
struct Closing {
    start: Offset,
    end: Offset,
    /// The leader epoch of the record before `end`.
    last_epoch: LeaderEpoch,
    /// `None` to abort every open transaction. Otherwise those that are not listed are committed.
    aborted: Option<Vec<AbortedTxn>>,
    /// False for a mirror, whose source will supply the markers.
    ends_transactions: bool,
    corrections: Vec<Record>,
    timestamp_ms: i64,
}

impl<R: Replica> Installation<'_, R> {
    /// After a quorum recovery: whether the replica can lead with the log that it has.
    pub async fn may_keep_log(&mut self, tails: &OnceCell<Tails>) -> Result<bool, Error> {
        let log = self.replica.current_log();
        match self.compare(&log, tails).await {
            Ok(may_keep) => Ok(may_keep),
            Err(error) if !self.accepts_loss() => Err(error),
            // Its chunks are better than nothing.
            Err(Error::Damaged(_)) if log.log_end_offset() == Offset::ZERO => Ok(false),
            Err(error) => {
                self.lost.push((log.log_end_offset()..Offset(i64::MAX), error.to_string()));
                Ok(true)
            }
        }
    }

    /// Returns once the log is complete and durable.
    pub async fn run(&mut self) -> Result<(), Error> {
        let (image, at) = (self.image, self.at);
        let (topic, partition) =
            image.topic(at.topic).zip(image.partition(at)).ok_or(Error::Interrupted)?;
        let (generation, leader_epoch) = (image.remote_generation(), partition.leader_epoch);
        // A quorum recovery has no stored ends, and leaves the groups as they are.
        let (place, is_recovery) = (self.place(), image.is_comparing(at));
        let how = Append {
            origin: Origin::Replication,
            leader_epoch,
            log_append_time_ms: None,
            now_ms: self.now_ms,
        };
        let mirror = image.links().mirrors.get(&at.topic);
        let mirror = mirror.and_then(|mirror| mirror.partitions.get(at.partition.0 as usize));
        let is_copying = mirror.is_some_and(|mirror| mirror.phase == Phase::Copying);
        // A mirror gets the same records again from its source.
        let least_end = if is_copying || is_recovery {
            Offset::ZERO
        } else {
            self.ends.of(self.bucket, generation, at).await?
        };
        let mut fenced = fence(self.bucket, place, generation, Some(leader_epoch)).await;
        if let Err(Error::Damaged(reason)) = &fenced
            && self.accepts_loss()
            && image.is_tiered(&topic.name)
            && self.rebuild(topic, reason).await?
        {
            fenced = fence(self.bucket, place, generation, Some(leader_epoch)).await;
        }
        let fenced = match fenced {
            Ok(None) if least_end > Offset::ZERO => Err(Error::missing_manifest(place)),
            fenced => fenced,
        };
        let all = Offset::ZERO..if least_end > Offset::ZERO { least_end } else { Offset(i64::MAX) };
        let Some(manifest) = self.tolerate(all, fenced)?.flatten() else {
            return self.change(move |log| empty(log, least_end, how)).await;
        };
        if manifest.end_offset < least_end {
            let (key, end) = (place.manifest_key(), manifest.end_offset);
            let reason = format!(
                "the object {key} ends at offset {end}, but its partition had uploaded records up \
                 to {least_end}, so it may be an older version; if it is the newest, an interrupted \
                 upload or an unclean election left those records out"
            );
            self.tolerate::<()>(end..least_end, Err(Error::Damaged(reason)))?;
        }

        let (history, chunks) = self.find_start(&manifest, leader_epoch).await?;
        self.change(move |log| log.install_history(&history).map_err(Into::into)).await?;
        let mut corrections = Corrections::for_topic(&topic.name).filter(|_| !is_recovery);
        for chunk in &chunks {
            self.download(&manifest, chunk, how, &mut corrections).await?;
        }

        let timestamp_ms = manifest.written_ms;
        let mut records = Vec::new();
        if let Some(corrections) = corrections {
            let since = chunks.last().map_or(generation, |last| last.object.writer.generation);
            let ends = Ends::require(self.bucket, generation, since).await?;
            records = corrections.finish(image, &ends, timestamp_ms);
        }
        let closing = Closing {
            start: manifest.start_offset,
            end: manifest.end_offset.max(least_end),
            last_epoch: manifest.epochs.last().map_or(LeaderEpoch(0), |last| last.epoch),
            aborted: self.outcomes(&manifest).await?,
            ends_transactions: !is_copying,
            corrections: records,
            timestamp_ms,
        };
        let close = move |log: &Arc<Log>| {
            // The markers must not restart the retention of the last segment.
            log.arrivals().expect(Arrivals::at(Offset::ZERO..Offset(i64::MAX), timestamp_ms));
            let closed = closing.apply(log, how);
            log.arrivals().expect(Arrivals::default());
            closed
        };
        self.change(close).await
    }

    /// If the log lacks records, also adds a copy's tail to its manifest, for [`Self::run`].
    async fn compare(&self, log: &Log, tails: &OnceCell<Tails>) -> Result<bool, Error> {
        let (bucket, place) = (self.bucket, self.place());
        let epoch = self.image.partition(self.at).ok_or(Error::Interrupted)?.leader_epoch;
        let Some((manifest, _)) = retry(|| load(bucket, place)).await? else { return Ok(true) };
        if !manifest.is_copy {
            return Ok(has_history(log, &manifest, epoch));
        }
        let tails = tails.get_or_try_init(|| tails::load(bucket, |_| true)).await?;
        let mut whole = tails::add(bucket, tails, manifest.clone(), None).await?;
        // The tail may be from a later leader than the manifest.
        whole.writer =
            whole.chunks.last().map_or(whole.writer, |it| it.object.writer.max(whole.writer));
        if has_history(log, &whole, epoch) {
            return Ok(true);
        }
        tails::add(bucket, tails, manifest, Some(self.image.remote_generation())).await?;
        Ok(false)
    }

    fn place(&self) -> Place {
        Place { id: self.at, incarnation: self.image.remote_incarnation(self.at.topic) }
    }

    fn accepts_loss(&self) -> bool {
        self.image.on_damage(self.at) == Some(OnDamage::Skip)
    }

    /// Replaces a lost manifest with one of its chunks. Returns false if there are none to use.
    async fn rebuild(&mut self, topic: &Topic, reason: &str) -> Result<bool, Error> {
        let (bucket, place, now_ms) = (self.bucket, self.place(), self.now_ms);
        let when = match retry(|| tier::read_manifest(bucket, place)).await? {
            None => Condition::Absent,
            Some((Err(_), version)) => Condition::Matches(version),
            Some((Ok(_), _)) => return Ok(true),
        };
        let scan = Mutex::new(Scan::default());
        let listed = retry(|| async { scan.lock().await.run(bucket, place, now_ms).await }).await?;
        let Some(found) = tier::rebuild_without_log(&listed, place) else { return Ok(false) };
        let writer = found.writer;
        let mut manifest = found.rebuilt(writer, writer.generation, now_ms);
        let replicas = self.image.partition(self.at).map_or(1, |it| it.replicas.len());
        manifest.topic = TopicInfo {
            name: topic.name.to_string(),
            partitions: topic.partitions.len() as u32,
            replication_factor: replicas as u32,
            configs: self
                .image
                .config_map(&ConfigResource::topic(&topic.name))
                .into_iter()
                .collect(),
        };
        let (key, bytes) = (place.manifest_key(), manifest.encode());
        // If another installer was faster, its manifest counts.
        retry(|| put_and_confirm(bucket, &key, bytes.clone(), when.clone())).await?;
        let (start, end) = (manifest.start_offset, manifest.end_offset);
        warn!(
            key, reason, %start, %end,
            "rebuilt a manifest from its chunks; records that were deleted may be back"
        );
        if start > Offset::ZERO {
            let reason = format!("{reason}; these records had expired, or have no usable chunks");
            self.lost.push((Offset::ZERO..start, reason));
        }
        Ok(true)
    }

    async fn change(
        &self,
        job: impl FnOnce(&Arc<Log>) -> Result<(), AppendError> + Send + 'static,
    ) -> Result<(), Error> {
        Ok(self.replica.change(job).await.ok_or(Error::Interrupted)??)
    }

    /// Returns `None` for damage whose loss an operator has accepted.
    fn tolerate<T>(
        &mut self,
        offsets: Range<Offset>,
        result: Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        match result {
            Err(Error::Damaged(reason)) if self.accepts_loss() => {
                let loss = (offsets, reason);
                if !self.lost.contains(&loss) {
                    self.lost.push(loss);
                }
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    async fn chunks(&mut self, manifest: &Manifest, part: Part<'_>) -> Result<Vec<Chunk>, Error> {
        let page = match part {
            Part::Chunk(chunk) => return Ok(vec![*chunk]),
            Part::Page(page) => page,
        };
        let bucket = self.bucket;
        let chunks = retry(|| tier::load_page(bucket, manifest.place, page)).await;
        let mut chunks = self.tolerate(page.offsets(), chunks)?.unwrap_or_default();
        chunks.retain(|chunk| chunk.end_offset > manifest.start_offset);
        Ok(chunks)
    }

    async fn footer(
        &mut self,
        manifest: &Manifest,
        chunk: &Chunk,
    ) -> Result<Option<Footer>, Error> {
        let bucket = self.bucket;
        let footer = retry(|| tier::load_footer(bucket, manifest.place, chunk)).await;
        self.tolerate(chunk.offsets(), footer)
    }

    /// The history to install, and the chunks to download after it.
    async fn find_start(
        &mut self,
        manifest: &Manifest,
        leader_epoch: LeaderEpoch,
    ) -> Result<(History, Vec<Chunk>), Error> {
        let start = manifest.start_offset;
        let (mut end, mut producers, mut later) = (start, Bytes::new(), Vec::new());
        let parts: Vec<_> = manifest.parts_from(start).rev().collect();
        'search: for part in parts {
            for chunk in self.chunks(manifest, part).await?.into_iter().rev() {
                // The state in a truncated chunk is that of a later offset.
                if !manifest.is_copy
                    && let Some(footer) = self.footer(manifest, &chunk).await?
                    && footer.end_offset == chunk.end_offset
                {
                    (end, producers) = (chunk.end_offset, footer.producers);
                    break 'search;
                }
                later.push(chunk);
            }
        }
        later.reverse();
        // Unless the metadata says otherwise, the topic is no mirror from now on.
        let mirrored_below = manifest.mirrored_below.min(leader_epoch);
        let mirror = MirrorEpochs { mirrored_below, truncated_in: manifest.truncated_in };
        let history = History::new(start, end, &manifest.epochs, &producers, mirror);
        let history = history.map_err(|damage| {
            Error::Damaged(format!("the producer state at offset {end} is invalid: {damage}"))
        })?;
        Ok((history.with_incarnation(manifest.place.incarnation), later))
    }

    async fn download(
        &mut self,
        manifest: &Manifest,
        chunk: &Chunk,
        how: Append,
        corrections: &mut Option<Corrections>,
    ) -> Result<(), Error> {
        let key = self.keys.for_copies().iter().find(|key| key.id() == manifest.key_id);
        if key.is_none() && manifest.key_id != 0 {
            return Err(Error::WrongKey(manifest.place.to_string()));
        }
        let Some(footer) = self.footer(manifest, chunk).await? else { return Ok(()) };
        let wanted = chunk.start_offset.max(manifest.start_offset)..chunk.end_offset;
        let blocks = &footer.blocks[footer.block_at(wanted.start)..];
        let mut blocks = &blocks[..blocks.partition_point(|block| block.start_offset < wanted.end)];
        // An accepted loss is limited to the damaged blocks.
        let limit = if self.accepts_loss() { 1 } else { DOWNLOAD_BYTES };
        while let Some(first) = blocks.first() {
            let count = blocks.partition_point(|block| block.position < first.position + limit);
            let (run, bucket) = (&blocks[..count], self.bucket);
            blocks = &blocks[count..];
            let bytes = retry(|| tier::load_blocks(bucket, manifest.place, chunk, run)).await;
            let bytes = bytes.and_then(|bytes| {
                let Some(key) = key else { return Ok(bytes) };
                footer.decrypt(key, run, bytes).map_err(|source| {
                    LoadError::Damaged { key: chunk.object.chunk_key(manifest.place), source }
                        .into()
                })
            });
            let offsets = first.start_offset..run[count - 1].end_offset;
            let Some(bytes) = self.tolerate(offsets, bytes)? else { continue };
            let (wanted, mut moved) = (wanted.clone(), corrections.take());
            let arrivals = Arrivals::at(Offset::ZERO..chunk.end_offset, chunk.newest_ms);
            let job = move |log: &Arc<Log>| {
                log.arrivals().expect(arrivals);
                append(log, bytes, &wanted, how, &mut moved).map(|()| moved)
            };
            *corrections = self.replica.change(job).await.ok_or(Error::Interrupted)??;
        }
        Ok(())
    }

    /// See [`Closing::aborted`]. A tiered partition uploads only decided transactions, although the
    /// markers may come later. A copy can also have undecided ones.
    async fn outcomes(&mut self, manifest: &Manifest) -> Result<Option<Vec<AbortedTxn>>, Error> {
        let is_decided = !manifest.is_copy && manifest.stable_offset == manifest.end_offset;
        let Some(part) = manifest.parts().next_back().filter(|_| is_decided) else {
            return Ok(None);
        };
        let Some(chunk) = self.chunks(manifest, part).await?.pop() else { return Ok(None) };
        let footer = self.footer(manifest, &chunk).await?;
        Ok(footer.map(|footer| manifest.aborted(&chunk, &footer, chunk.offsets())))
    }
}

/// Whether a leader with this log would leave the manifest's records and outcomes as they are, or has
/// a later history. Records of the `current` leader epoch were written without a leader.
fn has_history(log: &Log, manifest: &Manifest, current: LeaderEpoch) -> bool {
    let (epochs, end) = (log.epochs().all(), log.log_end_offset());
    let is_later = |it: &EpochStart| {
        it.start_offset < end && manifest.writer.leader_epoch < it.epoch && it.epoch < current
    };
    let diverges = manifest.diverges_at(&epochs, end);
    // After the manifest's end, only markers matter.
    let is_stable = manifest.is_copy
        || log
            .producers()
            .first_unstable_offset(end)
            .is_none_or(|first| first >= manifest.stable_offset);
    epochs.iter().any(is_later)
        || log.mirror_epochs().truncated_in
            > manifest.truncated_in.max(manifest.writer.leader_epoch)
        || is_stable && diverges.is_none_or(|at| at >= manifest.end_offset)
}

/// Leaves a log without records, which continues at `end`. Blocks.
fn empty(log: &Arc<Log>, end: Offset, how: Append) -> Result<(), AppendError> {
    if log.log_end_offset().max(end) == Offset::ZERO {
        return Ok(());
    }
    // The groups' offsets stay in range, as far as one segment can span them.
    let start = end.plus(-i64::from(i32::MAX)).max(Offset::ZERO);
    log.truncate_fully_and_start_at(start)?;
    let closing = Closing {
        start,
        end,
        last_epoch: LeaderEpoch(0),
        aborted: None,
        ends_transactions: false,
        corrections: Vec::new(),
        timestamp_ms: -1,
    };
    closing.apply(log, how)
}

/// Appends those of the batches that overlap `wanted`. Blocks.
fn append(
    log: &Log,
    bytes: Bytes,
    wanted: &Range<Offset>,
    how: Append,
    corrections: &mut Option<Corrections>,
) -> Result<(), Error> {
    log.admit(Writer::Replica, bytes.len()).map_err(AppendError::from)?;
    let mut batches = Batches::parse_stored(bytes).map_err(|error| {
        Error::Damaged(format!("a batch after offset {} is invalid: {error}", wanted.start))
    })?;
    let end = log.log_end_offset();
    batches.retain(|it| it.last_offset() >= wanted.start.max(end) && it.base_offset() < wanted.end);
    let Some(first) = batches.first() else { return Ok(()) };
    // DeleteRecords can leave the log start offset inside the first batch.
    if first.base_offset() < end && log.log_start_offset() == end {
        log.truncate_fully_and_start_at(first.base_offset()).map_err(AppendError::from)?;
    }
    if let Some(corrections) = corrections {
        batches.iter().try_for_each(|batch| corrections.replay(batch))?;
    }
    let batches: Vec<_> = batches.iter().map(Batch::bytes).cloned().collect();
    log.append(&batches, how)?;
    Ok(())
}

impl Closing {
    /// Blocks.
    fn apply(self, log: &Arc<Log>, how: Append) -> Result<(), AppendError> {
        let append = |batch: &[u8], base: Offset, epoch: LeaderEpoch| {
            // A batch's CRC does not cover these two fields.
            let mut batch = batch.to_vec();
            batch[..8].copy_from_slice(&base.0.to_be_bytes());
            batch[12..16].copy_from_slice(&epoch.0.to_be_bytes());
            log.append(&[batch.into()], how).map(drop)
        };
        let build = |batch: BatchBuilder| batch.build().expect("only compression can fail");
        if log.log_end_offset() < self.end {
            // Compaction or an accepted loss has removed the last records.
            let epoch = self.last_epoch.max(log.epochs().latest().unwrap_or(LeaderEpoch::NONE));
            let empty = build(BatchBuilder::new(BatchOptions::default()));
            append(empty.bytes(), self.end.plus(-1), epoch)?;
        }
        let producers = if self.ends_transactions { log.producers().active() } else { Vec::new() };
        for producer in producers {
            let Some(first_offset) = producer.txn_first_offset else { continue };
            let is_this = |txn: &AbortedTxn| {
                txn.producer_id == producer.producer_id && txn.last_offset >= first_offset
            };
            let marker = Marker {
                producer_id: producer.producer_id,
                producer_epoch: producer.epoch,
                committed: self.aborted.as_ref().is_some_and(|all| !all.iter().any(is_this)),
                coordinator_epoch: producer.coordinator_epoch.max(0),
                transaction_version: 0,
            };
            append(&marker.batch(self.timestamp_ms), log.log_end_offset(), how.leader_epoch)?;
        }
        let mut records = self.corrections.iter().peekable();
        while records.peek().is_some() {
            let mut batch = BatchBuilder::new(BatchOptions::default());
            while let Some(record) = records.next_if(|_| batch.size_bytes() < BATCH_BYTES) {
                let (key, value) = (Some(&record.key[..]), record.value.as_deref());
                batch.push(&NewRecord {
                    timestamp_ms: self.timestamp_ms,
                    key,
                    value,
                    headers: &[],
                });
            }
            append(build(batch).bytes(), log.log_end_offset(), how.leader_epoch)?;
        }
        log.flush()?;
        if log.log_start_offset() < self.start {
            log.raise_start(self.start);
            checkpoint_log_starts(std::slice::from_ref(log)).into_iter().try_for_each(|it| it)?;
        }
        Ok(())
    }
}
