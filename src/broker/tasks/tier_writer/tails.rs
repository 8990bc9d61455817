//! Stores the tails of the copies that this node leads, in one object per round.
//!
//! Nothing waits for a round. If it fails or is late, each archiver uploads its own records in time.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use ottla_log::{ExportCursor, ExportRequest};
use ottla_tiering::{
    bucket::{Bucket, BucketError, Claimed, Condition, ErrorKind},
    tier::{self, Batcher, Manifest, ObjectId, TAILS, Tail, Tails},
};
use rand::RngExt;
use tokio::time::{self, Instant};
use tracing::{debug, warn};

use super::{Shared, TierWriter, requests::read_chunk};

/// How often the tails of other leaders, and the batches of other nodes, are checked.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// How long a shorter backup interval may take to apply.
const SETTINGS_POLL: Duration = Duration::from_secs(5);
const CONCURRENT_READS: usize = 8;

struct Rounds<'a> {
    writer: &'a TierWriter,
    shared: &'a Shared,
}

/// Never returns.
pub(super) async fn run(writer: &TierWriter, shared: &Shared) {
    let (rounds, mut batcher) = (Rounds { writer, shared }, Batcher::default());
    let (mut started, mut swept) = (Instant::now(), Instant::now());
    loop {
        let interval = Duration::from_millis(Batcher::round_ms(&shared.settings.load().remote));
        let remaining = interval.min(SWEEP_INTERVAL).saturating_sub(started.elapsed());
        time::sleep(remaining.min(SETTINGS_POLL)).await;
        if remaining > SETTINGS_POLL {
            continue;
        }
        started = Instant::now();
        let Ok(claimed) = shared.remote.claimed() else { continue };
        rounds.collect(&mut batcher, claimed.generation).await;
        let stored = rounds.report("upload", rounds.store(&mut batcher, &claimed).await).flatten();
        rounds.report("delete", rounds.delete(&mut batcher, &claimed, stored.as_deref()).await);
        if swept.elapsed() >= SWEEP_INTERVAL {
            swept = started;
            rounds.report("load", rounds.sweep(&mut batcher, &*claimed.bucket).await);
        }
    }
}

impl Rounds<'_> {
    fn report<T>(
        &self,
        operation: &'static str,
        result: Result<T, impl std::error::Error>,
    ) -> Option<T> {
        let report = |error: &_| {
            self.shared.metrics.count_error(operation);
            if let Some(more) = self.shared.warnings.permits() {
                warn!(operation, %error, more, "batching the tails of copies failed, and will retry");
            }
        };
        result.inspect_err(report).ok()
    }

    async fn collect(&self, batcher: &mut Batcher, generation: u64) {
        for (_, status) in self.shared.statuses.all() {
            let Some(manifest) = status.manifest else { continue };
            batcher.tails.settle(manifest.place, Some(&manifest));
            if let Some(max_bytes) = status.tail_bytes_max
                && manifest.writer.generation == generation
                && let Some(tail) = self.read(&batcher.tails, &manifest, max_bytes).await
            {
                batcher.add(tail);
            }
        }
    }

    /// The partition's tail, if it has grown.
    async fn read(&self, held: &Tails, manifest: &Manifest, max_bytes: u64) -> Option<Tail> {
        let (shared, place, writer) = (self.shared, manifest.place, manifest.writer);
        let partition = self.writer.partitions.lookup(place.id)?;
        let from = manifest.end_offset;
        // The size is an estimate, so only a much larger range is skipped unread.
        let is_large = partition.log().segments().bytes_from(from) > 4 * max_bytes;
        if is_large || partition.state().known_high_watermark() <= from {
            return None;
        }
        // The time is after the first record's commit, and before any that is left out.
        let (now_ms, end) = (shared.now().wall_ms, partition.state().known_high_watermark());
        if held.reaches(manifest, end) {
            return None;
        }
        let request = ExportRequest {
            offsets: from..end,
            max_bytes: u32::try_from(max_bytes).ok()?,
            is_copy: true,
            now_ms,
            // The shared ones are for large uploads.
            buffers: Arc::default(),
        };
        let object = ObjectId { writer, random: shared.random.lock().random() };
        let (log, key, cursor) =
            (Arc::clone(&partition), shared.key.clone(), ExportCursor::default());
        let read = move || read_chunk(&log, writer.leader_epoch, object, &request, &cursor, &key);
        let read = partition.io().background.run(read).await.ok()?;
        // The archiver's own upload reports an error that lasts.
        let (sealed, _) = read.inspect_err(|error| debug!(%place, %error, "no tail")).ok()?;
        Tail::new(manifest, &sealed, end, max_bytes)
    }

    /// The part of a batch's name that identifies this node.
    fn writer_name(&self, claimed: &Claimed) -> String {
        format!("{}-{}", claimed.generation, self.writer.node.node_id)
    }

    /// Returns the key of the new batch, if one was needed.
    async fn store(
        &self,
        batcher: &mut Batcher,
        claimed: &Claimed,
    ) -> Result<Option<String>, BucketError> {
        let (shared, mut new_key) = (self.shared, None);
        if let Some(bytes) = batcher.next_write() {
            let random: u64 = shared.random.lock().random();
            let key = format!("{TAILS}/{}-{random:016x}", self.writer_name(claimed));
            let stored = self.put(&*claimed.bucket, &key, bytes).await;
            batcher.handle_write(key.clone(), stored.is_ok());
            stored?;
            new_key = Some(key);
        }
        shared.statuses.report_tails(|manifest| batcher.saved(manifest));
        Ok(new_key)
    }

    /// Verifies the new batch, because the former one is deleted next.
    async fn put(
        &self,
        bucket: &dyn Bucket,
        key: &str,
        bytes: bytes::Bytes,
    ) -> Result<(), BucketError> {
        let size = bytes.len() as u64;
        let mut slot = self.shared.limits.upload(size, true, &self.shared.settings).await;
        slot.charge(size);
        bucket.put(key, vec![bytes.clone()], Condition::Always).await?;
        if bucket.get(key, None).await?.bytes != bytes {
            let message = format!("the object store has changed the bytes of '{key}'");
            return Err(BucketError::new(ErrorKind::Unavailable, message));
        }
        Ok(())
    }

    async fn delete(
        &self,
        batcher: &mut Batcher,
        claimed: &Claimed,
        stored: Option<&str>,
    ) -> Result<(), BucketError> {
        while let Some(key) = batcher.next_deletion() {
            let is_emptied = tier::retire_batch(&*claimed.bucket, &key, stored).await?;
            batcher.handle_deleted(&key);
            if is_emptied && tier::writer_of(&key) == Some(self.writer_name(claimed).as_str()) {
                batcher.handle_own_emptied(key);
            }
        }
        Ok(())
    }

    /// Drops obsolete tails. The active controller's node also adopts the batches that have stayed.
    async fn sweep(&self, batcher: &mut Batcher, bucket: &dyn Bucket) -> Result<(), BucketError> {
        self.settle(&mut batcher.tails, bucket).await;
        if !self.writer.quorum.status().is_leader() {
            return Ok(());
        }
        let listing = tier::list_batches(bucket).await?;
        for key in batcher.handle_listing(listing.clone()) {
            match tier::load_batch(bucket, &key).await {
                // It would only be emptied again.
                Ok(Some(tails))
                    if tails.places().is_empty() && tier::is_last_batch(&key, &listing) => {}
                Ok(Some(mut tails)) => {
                    self.settle(&mut tails, bucket).await;
                    batcher.adopt(key, tails);
                }
                Ok(None) => {}
                Err(tier::LoadError::Bucket(error)) => return Err(error),
                Err(error) => {
                    self.shared.metrics.count_error("load");
                    warn!(%error, "a damaged batch of tails would stop a restore; delete it");
                }
            }
        }
        Ok(())
    }

    /// Compares the tails with the manifests in the bucket, unless the next round has those anyway.
    async fn settle(&self, tails: &mut Tails, bucket: &dyn Bucket) {
        let mut reads = Vec::new();
        for place in tails.places() {
            let own = self.shared.statuses.get(place.id).and_then(|status| status.manifest);
            match own.filter(|manifest| manifest.place == place) {
                Some(manifest) => tails.settle(place, Some(&manifest)),
                None => reads.push(async move {
                    let _permit = self.shared.limits.request().await;
                    (place, tier::load_manifest(bucket, place).await)
                }),
            }
        }
        let mut reads = stream::iter(reads).buffer_unordered(CONCURRENT_READS);
        while let Some((place, loaded)) = reads.next().await {
            let (image, topic) = (self.writer.published.image(), place.id.topic);
            // An operator can put the lost manifest of a live topic back.
            let is_live =
                image.topic(topic).is_some() && !image.is_beyond_restore(topic, place.incarnation);
            match self.report("load", loaded) {
                Some(Some((manifest, _))) => tails.settle(place, Some(&manifest)),
                Some(None) if !is_live => tails.settle(place, None),
                _ => {}
            }
        }
    }
}
