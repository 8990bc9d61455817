//! Recognizes sequential readers, and downloads what they will read next.
//!
//! A reader is known only by its position, so it needs no session. Its window grows with what it
//! has read. All windows together take at most half of the cache's blocks.

use std::{ops::Range, sync::Arc};

use ottla_core::base::Offset;
use tokio::time::Instant;

use super::{
    by_offset::covering,
    cache::{UNREAD_LIFETIME, Value},
    download::{Job, Purpose},
    reading::{Reading, chunk_in},
};
use crate::tier::{Chunk, Footer, Manifest, Part, Place};

const WINDOW_MIN_BYTES: u64 = 1 << 20;
const WINDOW_MAX_BYTES: u64 = 128 << 20;
/// The most that one request reads ahead. A store charges for each request, and may have to decode
/// more than the range, so this is larger than a download that a fetch waits for.
const DOWNLOAD_MAX_BYTES: u64 = 16 << 20;
/// A window is this many times what its reader has read.
const WINDOW_GROWTH: u64 = 4;
const WINDOW_MAX_CHUNKS: usize = 32;
const STREAMS_MAX: usize = 1_024;

#[derive(Debug)]
struct Stream {
    place: Place,
    /// The offsets of its last read, which it may repeat.
    offsets: Range<Offset>,
    last_bytes: u64,
    /// The size of its earlier reads.
    earlier_bytes: u64,
    read_at: Instant,
}

impl Stream {
    fn continues_at(&self, place: Place, from: Offset) -> bool {
        (self.offsets.start..=self.offsets.end).contains(&from) && self.place == place
    }

    fn bytes_before(&self, from: Offset) -> u64 {
        self.earlier_bytes + if from > self.offsets.start { self.last_bytes } else { 0 }
    }
}

/// The recent readers.
#[derive(Debug, Default)]
pub(super) struct Streams(Vec<Stream>);

impl Streams {
    /// Records a read that has returned `offsets`.
    pub(super) fn advance(&mut self, place: Place, offsets: Range<Offset>, bytes: u32) {
        let (from, read_at) = (offsets.start, Instant::now());
        self.0.retain(|stream| read_at < stream.read_at + UNREAD_LIFETIME);
        let known = self.0.iter().position(|stream| stream.continues_at(place, from));
        let earlier_bytes = known.map_or(0, |at| self.0.remove(at).bytes_before(from));
        if self.0.len() == STREAMS_MAX {
            self.0.remove(0);
        }
        self.0.push(Stream { place, offsets, last_bytes: bytes.into(), earlier_bytes, read_at });
    }

    /// How far to read ahead of `from`, if the sequential readers share `budget` bytes.
    fn window(&self, place: Place, from: Offset, budget: u64) -> u64 {
        let known = self.0.iter().find(|stream| stream.continues_at(place, from));
        let Some(stream) = known.filter(|stream| stream.bytes_before(from) > 0) else { return 0 };
        let others = self.0.iter().filter(|it| it.earlier_bytes > 0 && !std::ptr::eq(*it, stream));
        let wanted = stream.bytes_before(from).saturating_mul(WINDOW_GROWTH);
        wanted.clamp(WINDOW_MIN_BYTES, WINDOW_MAX_BYTES).min(budget / (others.count() as u64 + 1))
    }
}

impl Reading<'_> {
    /// Starts the downloads that are missing in the window of a reader at `from`. Never waits: what
    /// needs an index that is not cached yet is left to the reader's next read.
    pub(super) fn read_ahead(&self, manifest: &Manifest, from: Offset) {
        let (reader, place) = (self.reader, self.replica.place);
        let window =
            reader.streams.lock().window(place, from, reader.shared.cache.block_capacity() / 2);
        if window == 0 {
            return;
        }
        let config = reader.config();
        // A throttled reader's next block must not queue behind many that it needs later.
        let window = window.min(config.fetch_bytes_per_second.unsigned_abs());
        let mut ahead = Ahead {
            reading: self,
            download_bytes: reader.fit_to_cache(DOWNLOAD_MAX_BYTES.min(window / 4)),
            left_bytes: window,
            max_downloads: config.max_downloads.unsigned_abs() as usize,
        };
        let mut offset = from;
        for _ in 0..WINDOW_MAX_CHUNKS {
            if ahead.left_bytes == 0 || offset >= self.replica.evicted.end {
                return;
            }
            let Some(chunk) = ahead.chunk_at(manifest, offset) else { return };
            match ahead.index(&Job::Footer(chunk)) {
                Some(Value::Footer(footer)) => ahead.blocks(&chunk, &footer, offset),
                _ => ahead.left_bytes = ahead.left_bytes.saturating_sub(chunk.bytes),
            }
            offset = chunk.end_offset;
        }
    }
}

/// One pass over a reader's window.
struct Ahead<'a> {
    reading: &'a Reading<'a>,
    download_bytes: u64,
    left_bytes: u64,
    max_downloads: usize,
}

impl Ahead<'_> {
    fn chunk_at(&self, manifest: &Manifest, offset: Offset) -> Option<Chunk> {
        match manifest.find(offset)? {
            Part::Chunk(chunk) => Some(*chunk),
            Part::Page(page) => match self.index(&Job::Page(*page))? {
                Value::Page(chunks) => chunk_in(&chunks, offset),
                _ => None,
            },
        }
    }

    /// A page or a footer, if it is cached. Otherwise starts its download.
    fn index(&self, job: &Job) -> Option<Value> {
        let key = (self.reading.replica.place, job.item(0));
        let cached = self.reading.reader.shared.cache.get(key);
        if cached.is_none() {
            self.start(job);
        }
        cached?.ok()
    }

    fn blocks(&mut self, chunk: &Chunk, footer: &Arc<Footer>, from: Offset) {
        let Reading { reader, replica, .. } = *self.reading;
        let end = chunk.end_offset.min(replica.evicted.end);
        let last = footer.blocks.partition_point(|block| block.start_offset < end);
        for index in footer.block_at(from)..last {
            let indexes = covering(&footer.blocks, index..last, self.download_bytes);
            let blocks = &footer.blocks;
            let bytes = blocks[indexes.end - 1].range().end - blocks[index].position;
            let job = Job::Blocks(chunk.object, Arc::clone(footer), indexes);
            if reader.shared.cache.expect((replica.place, job.item(0))) {
                if bytes > self.left_bytes {
                    // The window moves on until a whole download fits, so requests stay large.
                    self.left_bytes = 0;
                    return;
                }
                self.start(&job);
            }
            self.left_bytes = self.left_bytes.saturating_sub(blocks[index].bytes.into());
            if self.left_bytes == 0 {
                return;
            }
        }
    }

    /// Uses only spare capacity, so that a read that misses the cache does not queue behind it.
    fn start(&self, job: &Job) {
        let Reading { reader, replica, .. } = *self.reading;
        if reader.pending_downloads() < self.max_downloads
            && reader.permits.available_permits() > reader.max_pending_reads / 2
            && let Ok(permit) = Arc::clone(&reader.permits).try_acquire_owned()
        {
            drop(reader.start(replica.place, job, Purpose::ReadAhead, Arc::new(permit)));
        }
    }
}
