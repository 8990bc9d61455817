//! One attempt to repair every damaged range of a replica.
//!
//! Invariant: offsets are given up only if an operator confirmed them and every assigned replica and
//! the bucket lack them. The others then copy the result, so the replicas end up identical.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use ottla_cluster::{ReplicaCallError, ReplicaRequest, ReplicaResponse, WantedRange};
use ottla_core::{
    base::{BlockingStopped, DamageBug, NodeId, Offset, TopicPartition},
    protocol::batch::Batch,
};
use ottla_log::{Damage, LiveRecords, Patch, PatchError, Surveys};
use ottla_replication::{
    FetchError, Partition,
    repair::{Offer, Offers, Step, subtract},
};
use ottla_tiering::bucket::{BucketError, ErrorKind};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::{
    Outcome, Repair, Shared,
    live::{Scanned, Scanner},
    stored::{Found, Stored},
};

const OFFER_TIMEOUT: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two requests for offers during the grace period.
const PAUSE: Duration = Duration::from_millis(200);

/// Why a range is still damaged.
#[derive(Debug, thiserror::Error)]
pub(super) enum RepairError {
    #[error("no replica has an intact copy of offsets {first} to {last}")]
    NoCopy { first: Offset, last: Offset },
    #[error(
        "no reachable replica has offsets {first} to {last}, but node {peer} may have them \
         ({cause}); bring it back, or reassign the partition without it if it is permanently lost"
    )]
    PeerUnavailable { first: Offset, last: Offset, peer: NodeId, cause: Box<PeerFailure> },
    #[error(
        "no replica has offsets {first} to {last}, but the object store may have them ({cause}); \
         restore this node's access to it"
    )]
    StoreUnavailable { first: Offset, last: Offset, cause: BucketError },
    #[error(
        "no replica has offsets {first} to {last}. The object store has an outdated or damaged copy \
         that could bring deleted keys back, so it is not used; to read its records, copy the bucket \
         to another prefix and restore a cluster from that, before you accept the loss"
    )]
    UnusableCopy { first: Offset, last: Offset },
    #[error("the affected offsets have changed; run the command again to review them")]
    Unconfirmed,
    #[error("it has no online replica of the partition")]
    NoReplica,
    #[error(transparent)]
    Patch(#[from] PatchError),
    #[error("cannot raise the log start offset: {0}")]
    Delete(#[from] FetchError),
    #[error(transparent)]
    Stopped(#[from] BlockingStopped),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PeerFailure {
    #[error(transparent)]
    Call(#[from] ReplicaCallError),
    #[error("its copy does not fit this log: {0}")]
    Invalid(#[from] Damage),
}

pub(super) struct Round<'a> {
    repair: &'a Repair,
    surveys: &'a Arc<Surveys>,
    partition: Arc<Partition>,
    /// Until then, the round waits for a peer to offer what is missing.
    grace_end: Instant,
    accepts_loss: bool,
}

/// The responses of the peers to a request for one range.
#[derive(Default)]
struct Survey {
    offers: Offers,
    failures: BTreeMap<NodeId, PeerFailure>,
}

/// The bucket as a source for one range.
struct Source<'a> {
    /// `None` if the topic is not uploaded, or the bucket's batches have turned out not to fit.
    stored: Option<Stored<'a>>,
    copy: CopyUse,
}

/// How the copy of a compacted log is used.
enum CopyUse {
    /// It must have exactly the batches that the segment had.
    Exact,
    /// It supplies its live records, which the last scan has found.
    Live(Option<Arc<LiveRecords>>),
    Unusable,
}

/// What the bucket has supplied of the first offsets of a range, up to `end`.
enum Download {
    Copied { end: Offset },
    Missing { end: Offset },
    Failed(BucketError),
}

impl Round<'_> {
    /// Runs a round, which may give up offsets within `confirmed`.
    pub(super) async fn run(
        shared: Arc<Shared>,
        id: TopicPartition,
        grace: Duration,
        confirmed: Option<Vec<Range<Offset>>>,
    ) -> Outcome {
        let repair = &shared.repair;
        let partition =
            repair.partitions.lookup(id).filter(|partition| !partition.storage().is_offline());
        let partition = partition.ok_or(RepairError::NoReplica)?;
        let damaged = partition.log().segments().damaged_ranges();
        let (grace_end, accepts_loss) = (Instant::now() + grace, confirmed.is_some());
        let round = Round { repair, surveys: &shared.surveys, partition, grace_end, accepts_loss };
        let (mut lost, mut failure) = (Vec::new(), None);
        if let Some(confirmed) = confirmed {
            let conflict = round.partition.state().conflict();
            let mut affected = damaged.iter().map(|range| &range.offsets).chain(&conflict);
            if affected.any(|range| !subtract(range, &confirmed).is_empty()) {
                return Err(RepairError::Unconfirmed);
            }
            if let Some(conflict) = conflict.and_then(|_| round.partition.accept_conflict()) {
                // The truncation changes the damaged ranges. Later rounds repair what is left.
                round.record_loss(&conflict);
                return Ok(vec![conflict]);
            }
        }
        for range in damaged {
            // A deletion may have shortened or removed the range.
            while let Some(left) = round.damage_within(&range.offsets) {
                let source = |copy| Source { stored: Stored::of(repair, &round.partition), copy };
                let mut result = round.repair_range(left.clone(), source(CopyUse::Exact)).await;
                if matches!(result, Err(RepairError::Patch(PatchError::Differs))) {
                    result = round.repair_range(left, source(CopyUse::Live(None))).await;
                }
                match result {
                    Ok(None) => continue,
                    Ok(Some(more)) => lost.extend(more),
                    Err(error) => failure = failure.or(Some(error)),
                }
                break;
            }
        }
        failure.map_or(Ok(lost), Err)
    }

    fn damage_within(&self, range: &Range<Offset>) -> Option<Range<Offset>> {
        let damaged = self.partition.log().segments().damaged_ranges().into_iter();
        damaged.map(|it| it.offsets).find(|it| range.contains(&it.start))
    }

    /// Returns the lost offsets, or `None` after it raised the log start offset instead.
    async fn repair_range(
        &self,
        range: Range<Offset>,
        source: Source<'_>,
    ) -> Result<Option<Vec<Range<Offset>>>, RepairError> {
        let (log, now_ms) = (self.partition.log(), self.repair.clock.wall_ms());
        let (first, last) = (range.start, range.end.plus(-1));
        let pool = &self.partition.io().background;
        let mut patch = Some(pool.run(move || Patch::begin(&log, range, now_ms)).await??);
        let filled = self.fill(&mut patch, source).await;
        // Dropping a patch removes its files, so that blocks too.
        let is_complete = matches!(filled, Ok(Some(_)));
        pool.run(move || patch.filter(|_| is_complete).map(Patch::commit).transpose()).await??;
        let Some(lost) = filled? else { return Ok(None) };
        lost.iter().for_each(|range| self.record_loss(range));
        if lost.is_empty() {
            self.repair.metrics.repairs.increment(1);
            info!(log = self.partition.log().name(), %first, %last, "repaired a damaged range");
        }
        Ok(Some(lost))
    }

    /// Appends what the patch lacks. The result is that of [`Self::repair_range`].
    async fn fill(
        &self,
        patch: &mut Option<Patch>,
        mut source: Source<'_>,
    ) -> Result<Option<Vec<Range<Offset>>>, RepairError> {
        let mut left = self.with_patch(patch, |patch| Ok(patch.missing())).await?;
        if DamageBug::RepairStopsEarly.is_planted() {
            left.end = left.start.plus(left.end.since(left.start) / 2);
        }
        let mut lost = Vec::new();
        if left.is_empty() {
            return Ok(Some(lost));
        }
        let mut survey = self.survey(&left).await?;
        while !left.is_empty() {
            match survey.offers.next_step(&left) {
                Step::Copy { peer, end } => match self.copy(patch, peer, left.start..end).await? {
                    Ok(next) => left.start = next,
                    Err(failure) => {
                        survey.offers.0.remove(&peer);
                        survey.failures.insert(peer, failure);
                    }
                },
                Step::Delete { end } => {
                    let partition = Arc::clone(&self.partition);
                    let delete = move || partition.adopt_log_start(end);
                    self.partition.io().background.run(delete).await??;
                    let log = self.partition.log();
                    info!(log = log.name(), start = %end, "a peer has deleted the damaged records");
                    return Ok(None);
                }
                Step::Missing { end } => {
                    let (end, outage) =
                        match self.download(patch, &mut source, left.start..end).await? {
                            Download::Copied { end } => {
                                left.start = end;
                                continue;
                            }
                            Download::Missing { end } => (end, None),
                            Download::Failed(cause) => (end, Some(cause)),
                        };
                    if Instant::now() < self.grace_end {
                        sleep(PAUSE).await;
                        survey = self.survey(&left).await?;
                        continue;
                    }
                    let (first, last) = (left.start, end.plus(-1));
                    if let Some((peer, cause)) = survey.failures.pop_first() {
                        let cause = Box::new(cause);
                        return Err(RepairError::PeerUnavailable { first, last, peer, cause });
                    }
                    if let Some(cause) = outage {
                        return Err(RepairError::StoreUnavailable { first, last, cause });
                    }
                    if !self.accepts_loss {
                        return Err(match source.copy {
                            CopyUse::Unusable => RepairError::UnusableCopy { first, last },
                            _ => RepairError::NoCopy { first, last },
                        });
                    }
                    lost.extend(self.with_patch(patch, move |it| it.salvage(first..end)).await?);
                    left.start = end;
                }
            }
        }
        Ok(Some(lost))
    }

    /// Copies one chunk, and returns the offset at which to continue. After the inner error, another
    /// peer can be tried.
    async fn copy(
        &self,
        patch: &mut Option<Patch>,
        peer: NodeId,
        range: Range<Offset>,
    ) -> Result<Result<Offset, PeerFailure>, RepairError> {
        let (batches, next) = match self.read(peer, range).await {
            Ok(chunk) => chunk,
            Err(failure) => return Ok(Err(failure.into())),
        };
        match self.with_patch(patch, move |patch| patch.append(&batches)).await {
            Err(RepairError::Patch(PatchError::Invalid(damage))) => Ok(Err(damage.into())),
            appended => appended.map(|()| Ok(next)),
        }
    }

    /// Copies the first offsets of `range` from the bucket.
    async fn download(
        &self,
        patch: &mut Option<Patch>,
        source: &mut Source<'_>,
        range: Range<Offset>,
    ) -> Result<Download, RepairError> {
        let missing = Download::Missing { end: range.end };
        let Some(stored) = &mut source.stored else { return Ok(missing) };
        // A slow store must not keep the replica out of service for longer than a slow peer does.
        let is_paused = self.repair.partitions.is_repairing(self.partition.id());
        let timeout = if is_paused { OFFER_TIMEOUT } else { READ_TIMEOUT };
        let (mut batches, mut end, is_copy) = match stored.read(range.clone(), timeout).await {
            Ok(Found::Batches { batches, end, is_copy }) => (batches, end, is_copy),
            Ok(Found::Nothing { end }) => return Ok(Download::Missing { end }),
            Err(cause) => return Ok(Download::Failed(cause)),
        };
        self.repair.metrics.copied_bytes.increment(batches.iter().map(|it| it.len() as u64).sum());
        let mut append = if is_copy { Patch::append_copy } else { Patch::append };
        if let CopyUse::Live(known) = &mut source.copy
            && is_copy
        {
            let live = match known.take().filter(|live| range.start < live.end) {
                Some(live) => live,
                None => match self.scan(stored, range, is_paused).await? {
                    Scanned::Live(live) => Arc::new(live),
                    Scanned::Failed(cause) => return Ok(Download::Failed(cause)),
                    Scanned::Unprovable => {
                        *source = Source { stored: None, copy: CopyUse::Unusable };
                        return Ok(missing);
                    }
                },
            };
            (*known, end, append) = (Some(Arc::clone(&live)), end.min(live.end), Patch::append);
            let filter = move || live.filter_all(batches);
            batches =
                self.partition.io().background.run(filter).await?.map_err(PatchError::from)?;
        }
        match self.with_patch(patch, move |patch| append(patch, &batches)).await {
            Err(RepairError::Patch(error @ PatchError::Invalid(_))) => {
                warn!(log = self.partition.log().name(), %error, "a repair ignores the bucket");
                source.stored = None;
                Ok(missing)
            }
            appended => appended.map(|()| Download::Copied { end }),
        }
    }

    /// While the replica is out of service, the whole scan gets the time of one read.
    async fn scan(
        &self,
        stored: &mut Stored<'_>,
        range: Range<Offset>,
        is_paused: bool,
    ) -> Result<Scanned, RepairError> {
        let (partition, now_ms, end) =
            (&*self.partition, self.repair.clock.wall_ms(), stored.end());
        let scanner = Scanner { partition, surveys: self.surveys, now_ms, timeout: READ_TIMEOUT };
        let scan = scanner.scan(stored, range, end);
        if !is_paused || self.accepts_loss {
            return scan.await;
        }
        timeout(OFFER_TIMEOUT, scan).await.unwrap_or_else(|_| {
            let cause =
                "the scan of its copy timed out, and a later round allows more time".to_owned();
            Ok(Scanned::Failed(BucketError::new(ErrorKind::Unavailable, cause)))
        })
    }

    /// Runs `job` on the directory's threads. The slot is empty afterwards only if they have stopped.
    async fn with_patch<T: Send + 'static>(
        &self,
        slot: &mut Option<Patch>,
        job: impl FnOnce(&mut Patch) -> Result<T, PatchError> + Send + 'static,
    ) -> Result<T, RepairError> {
        let mut patch = slot.take().ok_or(BlockingStopped)?;
        let job = move || (job(&mut patch), patch);
        let (result, patch) = self.partition.io().background.run(job).await?;
        *slot = Some(patch);
        Ok(result?)
    }

    async fn survey(&self, range: &Range<Offset>) -> Result<Survey, RepairError> {
        let image = self.repair.published.image();
        let state = image.partition(self.partition.id()).ok_or(RepairError::NoReplica)?;
        // A damaged peer first reads its segment. A retry finds the result, but an operator waits.
        let deadline =
            Instant::now() + if self.accepts_loss { READ_TIMEOUT } else { OFFER_TIMEOUT };
        let mut calls = Vec::new();
        for &peer in state.replicas.iter().filter(|peer| **peer != self.repair.node) {
            let request = ReplicaRequest::Offer(self.wanted(range.clone()));
            let call = self.repair.replica_calls.call(peer, request, deadline);
            calls.push(async move { (peer, call.await) });
        }
        let mut survey = Survey::default();
        for (peer, response) in join_all(calls).await {
            if let Ok(ReplicaResponse::Offer { deleted_below, intact }) = response {
                survey.offers.0.insert(peer, Offer { deleted_below, intact });
            } else {
                let failure = response.err().unwrap_or(ReplicaCallError::malformed(peer));
                survey.failures.insert(peer, failure.into());
            }
        }
        Ok(survey)
    }

    /// The first batches of `range` on `peer`, and the offset at which to continue.
    async fn read(
        &self,
        peer: NodeId,
        range: Range<Offset>,
    ) -> Result<(Vec<Bytes>, Offset), ReplicaCallError> {
        let request = ReplicaRequest::Read(self.wanted(range.clone()));
        let call = self.repair.replica_calls.call(peer, request, Instant::now() + READ_TIMEOUT);
        let (mut records, next) = match call.await? {
            ReplicaResponse::Batches { records, next }
                if range.start < next && next <= range.end =>
            {
                (records, next)
            }
            _ => return Err(ReplicaCallError::malformed(peer)),
        };
        self.repair.metrics.copied_bytes.increment(records.len() as u64);
        let mut batches = Vec::new();
        while !records.is_empty() {
            let batch = Batch::split_from(&mut records);
            batches.push(batch.map_err(|_| ReplicaCallError::malformed(peer))?.bytes().clone());
        }
        Ok((batches, next))
    }

    fn wanted(&self, offsets: Range<Offset>) -> WantedRange {
        let history = self.partition.history(offsets.start);
        WantedRange { id: self.partition.id(), offsets, history }
    }

    fn record_loss(&self, range: &Range<Offset>) {
        self.repair.metrics.lost_offsets.increment(range.end.since(range.start).unsigned_abs());
        let (log, first, last) = (self.partition.log(), range.start, range.end.plus(-1));
        warn!(log = log.name(), %first, %last, "gave up records, as an operator confirmed");
    }
}
