//! One read in progress: gets its manifest, pages, footers and blocks through the cache.
//!
//! A read runs in attempts. It starts again, holding nothing, after it has waited for a permit, and
//! once with a current manifest after an error that a stale one can cause.

use std::{iter, ops::Range, sync::Arc};

use bytes::Bytes;
use ottla_core::{base::Offset, protocol::batch::Header};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

use super::{
    ReadError, Replica, TierReader,
    cache::{BACKOFF, Head, InFlight, LogState, Value},
    download::{Job, Purpose},
};
use crate::tier::{Chunk, Footer, FormatError, LoadError, Manifest, PageRef, Part};

/// What a read does if it misses the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    CacheOnly,
    Fetch,
    Lookup,
}

/// Why an attempt has ended without a result.
#[derive(Debug)]
pub(super) enum Stop {
    NoPermit,
    Failed(ReadError),
}

impl From<ReadError> for Stop {
    fn from(error: ReadError) -> Self {
        Self::Failed(error)
    }
}

/// An item that is cached or being downloaded.
pub(super) enum Requested {
    Cached(Value),
    InFlight(InFlight),
}

impl Requested {
    async fn value(self) -> Result<Value, ReadError> {
        match self {
            Self::Cached(value) => Ok(value),
            Self::InFlight(download) => download.await.map_err(|_| ReadError::Stopped)?,
        }
    }

    pub(super) async fn block(self) -> Result<Bytes, ReadError> {
        let Value::Block(bytes) = self.value().await? else { unreachable!("{KINDS}") };
        Ok(bytes)
    }
}

const KINDS: &str = "a key determines the kind of its value";

/// See the module.
pub(super) struct Reading<'a> {
    pub(super) reader: &'a TierReader,
    pub(super) replica: &'a Replica,
    mode: Mode,
    permit: Option<Arc<OwnedSemaphorePermit>>,
    started: Instant,
    needs_current_manifest: bool,
}

impl<'a> Reading<'a> {
    pub(super) fn new(reader: &'a TierReader, replica: &'a Replica, mode: Mode) -> Self {
        let started = Instant::now();
        Self { reader, replica, mode, permit: None, started, needs_current_manifest: false }
    }

    /// The result of the read, or `None` once the next attempt can start.
    pub(super) async fn conclude<T>(
        &mut self,
        outcome: Result<T, Stop>,
    ) -> Option<Result<T, ReadError>> {
        let error = match outcome {
            Ok(value) => return Some(Ok(value)),
            Err(Stop::Failed(error)) => error,
            Err(Stop::NoPermit) => {
                let permit = Arc::clone(&self.reader.permits).acquire_owned().await;
                self.permit = Some(Arc::new(permit.expect("it is never closed")));
                return None;
            }
        };
        let may_be_stale = error.is_permanent();
        if may_be_stale && !std::mem::replace(&mut self.needs_current_manifest, true) {
            return None;
        }
        self.reader.shared.metrics.report(self.replica, &error);
        Some(Err(error))
    }

    /// Looks the job's first item up. Unless it is cached and `is_usable`, downloads it.
    fn request(
        &mut self,
        job: &Job,
        is_usable: impl Fn(&Value) -> bool,
    ) -> Result<Requested, Stop> {
        let (reader, place) = (self.reader, self.replica.place);
        let (cache, key) = (&reader.shared.cache, (place, job.item(0)));
        loop {
            if let Some(value) = cache.get(key).transpose()?.filter(&is_usable) {
                return Ok(Requested::Cached(value));
            }
            let purpose = match self.mode {
                Mode::CacheOnly => return Err(ReadError::NotCached.into()),
                Mode::Fetch => Purpose::Fetch,
                Mode::Lookup => Purpose::Lookup,
            };
            let permit = self.permit()?;
            let download =
                cache.in_flight(key).or_else(|| reader.start(place, job, purpose, permit));
            if let Some(download) = download {
                return Ok(Requested::InFlight(download));
            }
        }
    }

    fn permit(&mut self) -> Result<Arc<OwnedSemaphorePermit>, Stop> {
        if let Some(permit) = &self.permit {
            return Ok(Arc::clone(permit));
        }
        self.reader.shared.metrics.waits.increment(1);
        let permit = Arc::clone(&self.reader.permits).try_acquire_owned();
        let permit = Arc::new(permit.map_err(|_| Stop::NoPermit)?);
        Ok(Arc::clone(self.permit.insert(permit)))
    }

    fn log_state(&self) -> LogState {
        (self.replica.epochs.last().map(|last| last.epoch), self.replica.evicted.end)
    }

    /// The manifest, if it is one of a tiered partition. A loaded one must be `is_recent`.
    async fn head(
        &mut self,
        is_recent: impl Fn(&Head) -> bool,
    ) -> Result<Option<Arc<Manifest>>, Stop> {
        let archived = self.reader.shared.environment.manifest(self.replica.place);
        if let Some(manifest) = archived.filter(|_| !self.needs_current_manifest) {
            return Ok(Some(manifest).filter(|manifest| !manifest.is_copy));
        }
        let job = Job::Manifest(self.log_state());
        let is_usable = |value: &Value| matches!(value, Value::Manifest(head) if is_recent(head));
        loop {
            // A download that was already in flight may be too old as well.
            let value = self.request(&job, is_usable)?.value().await?;
            if let Value::Manifest(head) = value
                && is_recent(&head)
            {
                return Ok(head.manifest.filter(|manifest| !manifest.is_copy));
            }
        }
    }

    /// A manifest for reading from `offset` on. An old one is as good as the current one while it
    /// agrees with the log and its objects exist.
    pub(super) async fn manifest(&mut self, offset: Offset) -> Result<Arc<Manifest>, Stop> {
        let (state, started, needs_current) =
            (self.log_state(), self.started, self.needs_current_manifest);
        let is_recent = move |head: &Head| {
            !needs_current || head.requested_for == state && head.loaded_at + BACKOFF > started
        };
        Ok(self.head(is_recent).await?.ok_or(ReadError::Gap(offset))?)
    }

    pub(super) async fn uploaded_end(&mut self) -> Result<Option<Offset>, Stop> {
        let started = self.started;
        let manifest = self.head(move |head| head.loaded_at >= started).await?;
        Ok(manifest.and_then(|manifest| {
            let end = self.divergence(&manifest).unwrap_or(manifest.end_offset);
            Some(end.min(manifest.end_offset)).filter(|end| *end > manifest.start_offset)
        }))
    }

    /// The first offset at which the manifest describes another log than the replica's.
    pub(super) fn divergence(&self, manifest: &Manifest) -> Option<Offset> {
        manifest.diverges_at(&self.replica.epochs, self.replica.log_end_offset)
    }

    pub(super) async fn page(&mut self, page: &PageRef) -> Result<Arc<[Chunk]>, Stop> {
        let value = self.request(&Job::Page(*page), |_| true)?.value().await?;
        let Value::Page(chunks) = value else { unreachable!("{KINDS}") };
        Ok(chunks)
    }

    pub(super) async fn chunk_at(
        &mut self,
        manifest: &Manifest,
        offset: Offset,
    ) -> Result<Chunk, Stop> {
        let chunk = match manifest.find(offset) {
            None => None,
            Some(Part::Chunk(chunk)) => Some(*chunk),
            Some(Part::Page(page)) => chunk_in(&self.page(page).await?, offset),
        };
        Ok(chunk.ok_or(ReadError::Gap(offset))?)
    }

    pub(super) async fn footer(&mut self, chunk: &Chunk) -> Result<Arc<Footer>, Stop> {
        let value = self.request(&Job::Footer(*chunk), |_| true)?.value().await?;
        let Value::Footer(footer) = value else { unreachable!("{KINDS}") };
        Ok(footer)
    }

    /// Requests the first of these blocks. If it must be downloaded, so are the others.
    pub(super) fn blocks(
        &mut self,
        chunk: &Chunk,
        footer: &Arc<Footer>,
        indexes: Range<usize>,
    ) -> Result<Requested, Stop> {
        self.request(&Job::Blocks(chunk.object, Arc::clone(footer), indexes), |_| true)
    }

    /// The headers of a block's batches, with their positions.
    pub(super) fn headers(
        &self,
        chunk: &Chunk,
        block: &Bytes,
    ) -> impl Iterator<Item = Result<(Header, Range<usize>), ReadError>> {
        let mut position = 0;
        iter::from_fn(move || {
            let rest = block.get(position..).filter(|rest| !rest.is_empty())?;
            let header = Header::parse(rest).ok().filter(|it| it.size_bytes() <= rest.len());
            let start = position;
            position = header.map_or(block.len(), |header| start + header.size_bytes());
            Some(header.map(|it| (it, start..position)).ok_or_else(|| self.invalid_batch(chunk)))
        })
    }

    pub(super) fn invalid_batch(&self, chunk: &Chunk) -> ReadError {
        let key = chunk.object.chunk_key(self.replica.place);
        LoadError::Damaged { key, source: FormatError::Invalid("batch") }.into()
    }

    /// Fails if the replica's log has another batch at these offsets.
    pub(super) fn confirm(&self, header: &Header) -> Result<(), ReadError> {
        let first = header.base_offset.max(self.replica.evicted.start);
        let mut known = [first, header.last_offset()].into_iter();
        if known.any(|at| self.replica.epoch_at(at).is_some_and(|it| it != header.leader_epoch)) {
            return Err(ReadError::Diverged(first));
        }
        Ok(())
    }
}

pub(super) fn chunk_in(chunks: &[Chunk], offset: Offset) -> Option<Chunk> {
    let chunk = chunks.get(chunks.partition_point(|chunk| chunk.end_offset <= offset))?;
    (chunk.start_offset <= offset).then_some(*chunk)
}
