//! Performs the actions of an archiver or a follower on the bucket and on the log.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ottla_core::base::{BlockingStopped, LeaderEpoch, Offset};
use ottla_log::{CompactionPause, ExportCursor, ExportRequest, LogError, MirrorEpochs};
use ottla_replication::{FetchError, Partition};
use ottla_tiering::{
    bucket::{BucketError, ClaimError, Condition, ErrorKind, SharedBucket, Version, probe_as},
    tier::{
        self, Action, Chunk, ChunkBuilder, Depth, Failing, Fence, FormatError, Key, LoadError,
        ObjectId, Outcome, Place, Scan, Sealed, Trailer, Upload,
    },
};
use rand::RngExt as _;
use tokio::time;
use tracing::{debug, warn};

use super::{local::Local, settings::TopicSettings, verify::verify_chunk};

/// How many deletions of one partition are in flight.
pub(super) const CONCURRENT_DELETIONS: usize = 8;
/// How long retention waits for the ISR. The log start offset stays raised afterwards.
const RAISE_TIMEOUT: Duration = Duration::from_secs(30);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a replacement checks whether a compaction has ended.
const PAUSE_POLL: Duration = Duration::from_millis(100);
/// Added to an estimate of the remaining bytes, because records differ in size.
const ESTIMATE_MARGIN_BYTES: u64 = 1 << 20;
/// A conflict is a failure from this many in a row on. A single one is usual during a failover.
const CONFLICTS_MAX: u32 = 3;
/// How many objects the scrub of evicted records reads in one turn, each with two requests.
const SCRUB_TURN_OBJECTS: u64 = 16;

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Probe(#[from] ClaimError),
    #[error("{0}")]
    DamagedManifest(LoadError, Version),
    #[error("cannot write the lost manifest again until the metadata quorum responds")]
    NoQuorum,
    #[error(transparent)]
    Partition(#[from] FetchError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("cannot build a chunk: {0}")]
    Format(#[from] FormatError),
    /// The next decision sees the change.
    #[error("the partition has changed meanwhile")]
    Outdated,
}

impl From<BlockingStopped> for Failure {
    fn from(_: BlockingStopped) -> Self {
        Self::Outdated
    }
}

/// The state that one leadership keeps between actions.
pub(super) struct Requests {
    place: Place,
    fence: Fence,
    /// The producer state at the end of the last upload.
    cursor: Option<ExportCursor>,
    pause: Option<CompactionPause>,
    pub(super) failures: Vec<Failing>,
    /// The conflicts since the last commit.
    conflicts: u32,
    /// The objects that are left in the scrub's turn.
    scrub_credit: u64,
    /// The last chunk that was logged as damaged.
    damaged: Option<ObjectId>,
    /// The footers that were read for a rebuild of the manifest.
    scan: Scan,
}

impl Requests {
    pub(super) fn new(place: Place, fence: Fence) -> Self {
        Self {
            place,
            fence,
            cursor: None,
            pause: None,
            failures: Vec::new(),
            conflicts: 0,
            scrub_credit: 0,
            damaged: None,
            scan: Scan::default(),
        }
    }

    pub(super) fn resume_compaction(&mut self) {
        self.pause = None;
    }

    fn bucket(&self, local: &Local) -> Result<SharedBucket, Failure> {
        let claimed = local.shared.remote.claimed()?;
        let is_current = claimed.generation == self.fence.generation;
        is_current.then_some(claimed.bucket).ok_or(Failure::Outdated)
    }

    fn check_leading(&self, local: &Local) -> Result<(), Failure> {
        let leads = local.partition.state().leader_epoch() == Some(self.fence.leader_epoch);
        (leads && local.is_wanted()).then_some(()).ok_or(Failure::Outdated)
    }

    pub(super) async fn perform(
        &mut self,
        local: &Local,
        action: Action<Version>,
        settings: &TopicSettings,
    ) -> Outcome<Version> {
        let operation = match action {
            Action::LoadManifest | Action::LoadPage(_) | Action::ConfirmLeadership => "load",
            Action::Upload(_) | Action::PauseCompaction | Action::Wait(_) => "upload",
            Action::PutPage { .. } | Action::Commit { .. } | Action::FindAborts(_) => "commit",
            Action::RaiseStart(_) | Action::Delete(_) => "delete",
            Action::Verify { .. } => "verify",
            Action::FindChunk | Action::ListChunks | Action::TakeOver => "load",
            Action::Probe => "probe",
            Action::Evict(_) => "evict",
        };
        // Its success does not show that the rest of the operation works.
        let is_preparation = matches!(
            action,
            Action::PauseCompaction
                | Action::PutPage { .. }
                | Action::FindAborts(_)
                | Action::RaiseStart(_)
        );
        let result = self.try_perform(local, action, settings).await;
        let is_conflict =
            matches!(&result, Err(Failure::Bucket(it)) if it.kind == ErrorKind::Conflict);
        self.conflicts = match &result {
            Ok(Outcome::Committed(_)) => 0,
            _ => self.conflicts.saturating_add(is_conflict.into()),
        };
        match result {
            Ok(outcome) => {
                self.failures.retain(|it| is_preparation || it.operation != operation);
                outcome
            }
            Err(_) if is_conflict && self.conflicts < CONFLICTS_MAX => Outcome::Unknown,
            Err(
                error @ (Failure::Outdated
                | Failure::Partition(
                    FetchError::NotLeader
                    | FetchError::Log(LogError::Closed(_) | LogError::OffsetOutOfRange { .. }),
                )),
            ) => {
                debug!(place = %self.place, operation, %error, "an action is outdated");
                Outcome::Failed
            }
            Err(error) => {
                local.report(operation, &error);
                self.record(operation, &error);
                match error {
                    _ if is_conflict => Outcome::Unknown,
                    Failure::Bucket(error) if error.kind == ErrorKind::Unknown => Outcome::Unknown,
                    Failure::DamagedManifest(_, version) => Outcome::DamagedManifest(version),
                    Failure::Load(error) if error.is_damage() => Outcome::Damaged,
                    _ => Outcome::Failed,
                }
            }
        }
    }

    /// For an archiver that needs none of its failed reads and writes any more, so that no success
    /// would end their reports.
    pub(super) fn forget_obsolete_failures(&mut self) {
        self.failures.retain(|it| it.operation == "delete");
    }

    fn record(&mut self, operation: &'static str, error: &Failure) {
        let former = self.failures.extract_if(.., |it| it.operation == operation).next();
        self.failures.push(Failing {
            operation,
            attempts: former.map_or(1, |it| it.attempts.saturating_add(1)),
            error: error.to_string(),
        });
    }

    async fn try_perform(
        &mut self,
        local: &Local,
        action: Action<Version>,
        settings: &TopicSettings,
    ) -> Result<Outcome<Version>, Failure> {
        let (place, limits) = (self.place, &local.shared.limits);
        Ok(match action {
            Action::LoadManifest => {
                let _permit = limits.request().await;
                Outcome::Manifest(match tier::read_manifest(&*self.bucket(local)?, place).await? {
                    Some((Ok(manifest), version)) => Some((Box::new(manifest), version)),
                    // A newer release's manifest must not be replaced.
                    Some((
                        Err(error @ LoadError::Damaged { source: FormatError::Version(_), .. }),
                        _,
                    )) => {
                        return Err(error.into());
                    }
                    Some((Err(error), version)) => {
                        return Err(Failure::DamagedManifest(error, version));
                    }
                    None => None,
                })
            }
            Action::ConfirmLeadership => {
                self.confirm_leadership(local).await?;
                self.scan = Scan::default();
                local.shared.metrics.rewritten_manifests.increment(1);
                warn!(
                    log = local.partition.log().name(),
                    key = place.manifest_key(),
                    "the manifest is missing, damaged or rolled back, so its leader writes it \
                     again; check what else changes the bucket"
                );
                Outcome::Done
            }
            Action::LoadPage(page) => {
                let _permit = limits.request().await;
                match tier::load_page(&*self.bucket(local)?, place, &page).await {
                    Err(LoadError::Bucket(error)) if error.kind == ErrorKind::Missing => {
                        Outcome::Absent
                    }
                    chunks => Outcome::Page(chunks?),
                }
            }
            Action::Upload(upload) => Box::pin(self.upload(local, upload, settings)).await?,
            Action::Verify { chunk, offsets, depth } => {
                Box::pin(self.verify(local, &chunk, offsets, depth)).await?
            }
            Action::FindChunk => {
                let _permit = limits.request().await;
                let chunks = self.bucket(local)?.list(&format!("{place}/chunks"), 1).await?;
                if chunks.is_empty() { Outcome::Absent } else { Outcome::Done }
            }
            Action::ListChunks => Box::pin(self.list_chunks(local)).await?,
            Action::Probe => {
                let (_permit, random) =
                    (limits.request().await, local.shared.random.lock().random());
                probe_as(&*self.bucket(local)?, random).await?;
                Outcome::Done
            }
            Action::PutPage { key, bytes } => {
                self.put(local, &key, bytes, Condition::Always).await?;
                Outcome::Done
            }
            Action::Commit { bytes, expected } => {
                let when = expected.map_or(Condition::Absent, Condition::Matches);
                Outcome::Committed(self.put(local, &place.manifest_key(), bytes, when).await?)
            }
            Action::FindAborts(at) => {
                let log = local.partition.log();
                let find = move || log.aborted_transactions(at.max(log.local_start_offset()), at);
                let aborted = local.partition.io().background.run(find).await??;
                self.check_leading(local)?;
                Outcome::Aborts(aborted)
            }
            Action::RaiseStart(to) => self.raise_start(local, to, settings).await?,
            Action::PauseCompaction => loop {
                self.pause = CompactionPause::begin(&local.partition.log());
                if self.pause.is_some() {
                    break Outcome::Done;
                }
                self.check_leading(local)?;
                time::sleep(PAUSE_POLL).await;
            },
            Action::Delete(keys) => {
                self.delete(local, keys).await?;
                Outcome::Done
            }
            Action::Evict(_) | Action::TakeOver | Action::Wait(_) => {
                unreachable!("the role's loop performs these, because they need its snapshot")
            }
        })
    }

    async fn verify(
        &mut self,
        local: &Local,
        chunk: &Chunk,
        offsets: Range<Offset>,
        depth: Depth,
    ) -> Result<Outcome<Version>, Failure> {
        let (shared, is_paced) = (&local.shared, depth == Depth::PacedDownload);
        if is_paced && self.scrub_credit == 0 {
            let rate = shared.settings.load().scrub_requests_per_second;
            self.scrub_credit = SCRUB_TURN_OBJECTS;
            let now_ms = shared.now().monotonic_ms;
            let start_ms = shared.limits.reserve_scrub(2 * SCRUB_TURN_OBJECTS, rate, now_ms);
            return Ok(Outcome::Throttled(start_ms));
        }
        self.scrub_credit -= u64::from(is_paced);
        let verified = verify_chunk(shared, self.place, chunk, offsets, depth).await;
        // Unlike the warnings about failed steps, this has no rate limit, so the log names each object.
        if let Err(error) = &verified
            && error.is_damage()
            && self.check_leading(local).is_ok()
            && self.damaged.replace(chunk.object) != Some(chunk.object)
        {
            warn!(
                log = local.partition.log().name(), offsets = ?chunk.offsets(), %error,
                "an object is damaged or missing; a replica that has its records uploads them again"
            );
        }
        verified?;
        shared.metrics.scrubbed_objects.increment(is_paced.into());
        Ok(Outcome::Done)
    }

    async fn list_chunks(&mut self, local: &Local) -> Result<Outcome<Version>, Failure> {
        let (_permit, bucket) = (local.shared.limits.request().await, self.bucket(local)?);
        let mut scan = std::mem::take(&mut self.scan);
        let deposed = async {
            while self.check_leading(local).is_ok() {
                time::sleep(PAUSE_POLL).await;
            }
        };
        let listed = tokio::select! {
            biased;
            listed = scan.run(&*bucket, self.place, local.shared.now().wall_ms) => listed,
            () = deposed => return Err(Failure::Outdated),
        };
        self.scan = scan;
        Ok(Outcome::Chunks(listed?))
    }

    /// Unlike [`Self::check_leading`], fails on a deposed leader that has not learned of its successor.
    async fn confirm_leadership(&self, local: &Local) -> Result<(), Failure> {
        let (shared, id) = (&local.shared, self.place.id);
        let read = time::timeout(CONFIRM_TIMEOUT, shared.quorum.read_index()).await;
        read.ok().and_then(Result::ok).ok_or(Failure::NoQuorum)?;
        let (image, claimed) = (shared.quorum.image(), shared.remote.claimed()?);
        let is_current = claimed.generation == self.fence.generation
            && image.remote_incarnation(id.topic) == self.place.incarnation
            && image.partition(id).is_some_and(|it| it.leader_epoch == self.fence.leader_epoch);
        if !is_current {
            return Err(Failure::Outdated);
        }
        let _permit = shared.limits.request().await;
        Ok(claimed.confirm().await?)
    }

    async fn put(
        &self,
        local: &Local,
        key: &str,
        bytes: Bytes,
        when: Condition,
    ) -> Result<Version, Failure> {
        let _permit = local.shared.limits.request().await;
        Ok(self.bucket(local)?.put(key, vec![bytes], when).await?)
    }

    async fn delete(&self, local: &Local, keys: Vec<String>) -> Result<(), Failure> {
        let delete = |key: String| async move {
            let _permit = local.shared.limits.request().await;
            self.bucket(local)?.delete(&key).await?;
            local.shared.metrics.deleted_objects.increment(1);
            Ok::<_, Failure>(())
        };
        stream::iter(keys).map(delete).buffer_unordered(CONCURRENT_DELETIONS).try_collect().await
    }

    /// Tries once to delete the objects that an ended leadership never committed.
    pub(super) async fn discard(&self, local: &Local, keys: Vec<String>) {
        if let Err(error) = self.delete(local, keys).await {
            debug!(place = %self.place, %error, "cannot delete uncommitted objects");
        }
    }

    async fn raise_start(
        &self,
        local: &Local,
        to: Offset,
        settings: &TopicSettings,
    ) -> Result<Outcome<Version>, Failure> {
        let (log, now_ms) = (local.partition.log(), local.shared.now().wall_ms);
        if let Some(retention_ms) = settings.policy.total.ms {
            // A segment of an earlier release may be newer than its headers claim.
            let is_unchanged = move || {
                let ages = || {
                    log.segments().describe(now_ms).into_iter().filter(|it| it.offsets.end <= to)
                };
                let before: Vec<_> = ages().collect();
                log.confirm_timestamps(now_ms, retention_ms, to).map(|()| ages().eq(before))
            };
            if !local.partition.io().background.run(is_unchanged).await?? {
                return Err(Failure::Outdated);
            }
        }
        let raise = local.partition.raise_log_start(self.fence.leader_epoch, to);
        time::timeout(RAISE_TIMEOUT, raise).await.or(Err(Failure::Outdated))??;
        Ok(Outcome::Done)
    }

    async fn upload(
        &mut self,
        local: &Local,
        mut upload: Upload,
        settings: &TopicSettings,
    ) -> Result<Outcome<Version>, Failure> {
        let shared = &local.shared;
        let remaining = local.partition.log().segments().bytes_from(upload.offsets.start);
        upload.max_bytes = upload.max_bytes.min(remaining + remaining / 4 + ESTIMATE_MARGIN_BYTES);
        let mut slot =
            shared.limits.upload(upload.max_bytes, settings.is_urgent, &shared.settings).await;
        self.check_leading(local)?;
        let bucket = self.bucket(local)?;
        // A log that has moved to another directory is not the one whose compaction is paused.
        if self.pause.as_ref().is_some_and(|pause| !pause.holds(&local.partition.log())) {
            return Err(Failure::Outdated);
        }
        if self.cursor.is_none() && !upload.is_copy {
            self.cursor = self.stored_cursor(local, &bucket, upload.offsets.start).await;
        }
        let (key, must_be_dense) = (upload.object.chunk_key(self.place), upload.must_be_dense);
        let (partition, cursor) =
            (Arc::clone(&local.partition), self.cursor.clone().unwrap_or_default());
        let (epoch, now_ms) = (self.fence.leader_epoch, shared.now().wall_ms);
        let cipher = shared.key.clone();
        let request = ExportRequest {
            offsets: upload.offsets,
            max_bytes: u32::try_from(upload.max_bytes).unwrap_or(u32::MAX),
            is_copy: upload.is_copy,
            now_ms,
            buffers: Arc::clone(&shared.buffers),
        };
        let read = move || read_chunk(&partition, epoch, upload.object, &request, &cursor, &cipher);
        let (sealed, cursor) = local.partition.io().background.run(read).await??;
        if must_be_dense && !sealed.is_dense {
            return Ok(Outcome::Sparse);
        }
        slot.charge(sealed.chunk.bytes);
        bucket.put(&key, sealed.body.clone(), Condition::Always).await?;
        sealed.body.into_iter().for_each(|part| shared.buffers.put(part));
        shared.metrics.uploaded_bytes.increment(sealed.chunk.bytes);
        shared.metrics.uploaded_chunks.increment(1);
        self.cursor = Some(cursor);
        Ok(Outcome::Uploaded(sealed.chunk))
    }

    /// The producer state in the footer of the chunk that ends at `at`. Without it, the log replays
    /// up to a whole segment.
    async fn stored_cursor(
        &self,
        local: &Local,
        bucket: &SharedBucket,
        at: Offset,
    ) -> Option<ExportCursor> {
        let manifest =
            local.shared.statuses.get(self.place.id)?.manifest.filter(|it| !it.is_copy)?;
        let chunk = tier::find_chunk(&**bucket, &manifest, at.plus(-1)).await.ok()??;
        let footer = tier::load_footer(&**bucket, self.place, &chunk).await.ok()?;
        let (mirrored_below, truncated_in) = (manifest.mirrored_below, manifest.truncated_in);
        let mirror = MirrorEpochs { mirrored_below, truncated_in };
        // The manifest may have recorded a mirror's promotion after that chunk.
        let is_usable = footer.end_offset == at && mirrored_below == LeaderEpoch::NONE;
        let last_epoch = footer.epochs.last().filter(|_| is_usable)?.epoch;
        ExportCursor::resume(at, last_epoch, &footer.producers, mirror).ok()
    }
}

/// Reads, verifies and indexes the batches of an upload, and encrypts those of a copy. Blocks.
pub(super) fn read_chunk(
    partition: &Partition,
    epoch: LeaderEpoch,
    object: ObjectId,
    request: &ExportRequest,
    cursor: &ExportCursor,
    key: &Key,
) -> Result<(Sealed, ExportCursor), Failure> {
    let exported = partition.export(epoch, request, cursor)?.ok_or(Failure::Outdated)?;
    let mut builder = ChunkBuilder::new(partition.id(), exported.offsets.start);
    builder.push(exported.batches)?;
    builder.set_arrival(exported.arrived_ms);
    if request.is_copy {
        builder.encrypt(key);
    }
    let producers = if request.is_copy { Bytes::new() } else { exported.producers };
    let trailer =
        Trailer { end_offset: exported.offsets.end, aborted: exported.aborted, producers };
    let mut sealed = builder.finish(object, trailer, request.now_ms)?;
    sealed.chunk.newest_ms = sealed.chunk.newest_ms.max(exported.newest_ms);
    Ok((sealed, exported.cursor))
}
