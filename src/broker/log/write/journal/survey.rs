//! Finds the journal's intact frames, and decides which of them are safe to replay. Only reads.
//!
//! Synced frames are missing if a later frame is intact, or if a file ends before its [`Anchor`], its
//! successor's header or its `receipts` state. Missing frames without receipts are a *gap*: they may
//! have had entries for any log.

use std::{collections::BTreeMap, io, ops::Range, sync::Arc};

use ottla_core::base::{Offset, TopicId};

use super::{
    ALL_SEGMENTS, Anchor, FILES,
    format::{
        BLOCK_BYTES, Entry, FRAME_HEADER_BYTES, Header, decode_entry, decode_frame_header,
        frame_bytes,
    },
    receipts::{Receipts, Summary},
};
use crate::fs::dir::{Dir, File, Open, is_media_error};

/// A failed read can take seconds, so the rest of a file counts as lost after this many.
const READ_ERRORS_MAX: u32 = 32;

/// The location of an intact frame.
pub(super) struct Frame {
    pub(super) slot: usize,
    pub(super) position: u64,
    file: Arc<dyn File>,
    salt: u64,
}

impl Frame {
    /// Reads the entries into `buffer`. `None` if the frame is not intact.
    pub(super) fn read<'a>(&self, buffer: &'a mut Vec<u8>) -> io::Result<Option<Vec<Entry<'a>>>> {
        let mut header = [0; FRAME_HEADER_BYTES];
        let is_whole = self.file.read_at(self.position, &mut header)? == header.len();
        let decoded = decode_frame_header(&header, self.salt).filter(|_| is_whole);
        let Some((len_bytes, crc)) = decoded else { return Ok(None) };
        buffer.resize(len_bytes, 0);
        let read = self.file.read_at(self.position + FRAME_HEADER_BYTES as u64, buffer)?;
        if read != len_bytes || crc_fast::crc32_iscsi(buffer) != crc {
            return Ok(None);
        }
        let mut rest = &buffer[..];
        Ok(std::iter::from_fn(|| (!rest.is_empty()).then(|| decode_entry(&mut rest))).collect())
    }
}

/// A frame that was synced.
pub(super) enum Surveyed {
    Intact(Frame),
    /// Only its receipt remains.
    Lost(Vec<Summary>),
}

/// The pass over one file.
struct Scan {
    slot: usize,
    anchor: Anchor,
    receipts: Receipts,
    /// Whether no acknowledged frame can follow the last receipt.
    has_all_receipts: bool,
    /// The number of discard entries so far that the anchor counts.
    discards: u64,
}

/// The index of a frame in [`Survey::frames`], and of an entry in that frame.
pub(super) type Sequence = (usize, usize);

/// What the journal's files contain.
#[derive(Default)]
pub(crate) struct Survey {
    /// The logs with entries, except those whose entries are all cancelled.
    pub(crate) logs: BTreeMap<String, TopicId>,
    /// Oldest first.
    pub(super) frames: Vec<Surveyed>,
    /// The index of the first frame after the last gap.
    pub(super) last_gap: Option<usize>,
    /// The position and cause of each file's first damage, by slot.
    pub(super) damage: BTreeMap<usize, (u64, &'static str)>,
    /// The slot and position of a last frame that is either torn or damaged.
    pub(super) incomplete: Option<(usize, u64)>,
    /// The slots whose files exist, oldest first.
    pub(super) existing: Vec<usize>,
    /// Frames before this index may have been cancelled by a discard entry that is lost.
    first_safe: usize,
    discards: BTreeMap<String, Vec<(Sequence, Offset)>>,
}

impl Survey {
    /// Reads the files that `anchors` name; others hold nothing that is needed. A directory
    /// without a state has no anchors, and the files' headers are trusted.
    pub(super) fn read(dir: &dyn Dir, anchors: Option<[Option<Anchor>; 2]>) -> io::Result<Self> {
        let mut survey = Self::default();
        let mut sources = Vec::new();
        let mut has_lost_header = false;
        for (slot, name) in FILES.into_iter().enumerate() {
            let (file, exists) = match dir.open(name, Open::Existing) {
                Ok(file) => (Some(file), true),
                Err(error) if error.kind() == io::ErrorKind::NotFound => (None, false),
                Err(error) if is_media_error(&error) => (None, true),
                Err(error) => return Err(error),
            };
            let header = file.as_deref().and_then(read_header);
            let anchor = match anchors {
                Some(anchors) => anchors[slot],
                None => header.flatten().map(|header| Anchor::new(header.generation, header.salt)),
            };
            let is_lost = anchors.is_none() && exists && header.is_none();
            has_lost_header |= is_lost;
            let header = header.flatten();
            if is_lost
                || anchor
                    .is_some_and(|anchor| header.is_none_or(|header| header.salt != anchor.salt))
            {
                let cause = match exists {
                    true => "the header is damaged or outdated",
                    false => "the file is missing",
                };
                survey.damage.insert(slot, (0, cause));
            }
            sources.push((slot, exists, file, header, anchor));
        }
        sources.sort_by_key(|(.., anchor)| anchor.map(|anchor| anchor.generation));
        // Without anchors, only the newer file's header records how far the older one reached.
        if let [(.., Some(older)), (.., Some(newer), _)] = &mut sources[..]
            && anchors.is_none()
        {
            older.end = newer.previous_bytes;
        }
        let cache_id = dir.cache_id();
        let newest = sources.last().map(|(slot, ..)| *slot);
        for (slot, exists, file, _, anchor) in sources {
            survey.existing.extend(exists.then_some(slot));
            let Some(anchor) = anchor else { continue };
            let receipts = Receipts::read(dir, slot, anchor.salt);
            // The anchor of a retired file has its final length.
            let is_retired = anchors.is_some() && Some(slot) != newest;
            let has_all_receipts =
                is_retired || (receipts.is_terminated && anchor.is_cached(cache_id));
            let scan = Scan { slot, anchor, receipts, has_all_receipts, discards: 0 };
            survey.scan(scan, file.as_ref())?;
        }
        if has_lost_header {
            survey.last_gap = Some(survey.frames.len());
        }
        if anchors.is_none() {
            survey.first_safe = survey.last_gap.unwrap_or(0);
        }
        Ok(survey)
    }

    fn scan(&mut self, mut scan: Scan, file: Option<&Arc<dyn File>>) -> io::Result<()> {
        let Scan { slot, anchor, .. } = scan;
        let len_bytes = file.map_or(Ok(0), |file| file.len_bytes())?;
        let (mut position, mut end) = (BLOCK_BYTES as u64, BLOCK_BYTES as u64);
        let mut buffer = Vec::new();
        let mut errors = 0;
        let mut is_end_unreadable = false;
        while let Some(file) = file.filter(|_| position < len_bytes && errors < READ_ERRORS_MAX) {
            let frame = Frame { slot, position, file: Arc::clone(file), salt: anchor.salt };
            let read = frame.read(&mut buffer);
            errors += u32::from(read.is_err());
            is_end_unreadable |= read.is_err() && (position == end || errors == READ_ERRORS_MAX);
            // The scan continues at the next block. A later intact frame proves that this one was
            // synced and then damaged, because only the last frame can be torn.
            let Ok(Some(entries)) = read else {
                position += BLOCK_BYTES as u64;
                continue;
            };
            if position != end {
                self.add_missing(&mut scan, end..position);
            }
            for (index, entry) in entries.into_iter().enumerate() {
                match entry {
                    Entry::Append(place, _) => self.add_append(place.log, place.topic_id),
                    Entry::Discard { log, below } => {
                        self.add_discard(&mut scan, (position, index), log, below);
                    }
                }
            }
            self.frames.push(Surveyed::Intact(frame));
            position += frame_bytes(buffer.len()) as u64;
            end = position;
            is_end_unreadable = false;
        }
        let is_partial = file.is_some_and(|file| starts_frame(&**file, end, anchor.salt));
        // If a block without a frame remains, the file has lost only its unused part.
        let is_truncated = len_bytes < scan.receipts.journal_bytes
            && (is_partial || len_bytes < end + BLOCK_BYTES as u64);
        let synced = anchor.end.max(scan.receipts.end());
        if end < synced || is_end_unreadable || is_truncated {
            let known_end = if scan.has_all_receipts { synced } else { u64::MAX };
            self.add_missing(&mut scan, end..known_end.max(end));
        } else if is_partial {
            self.incomplete = Some((slot, end));
        }
        // A discard entry is lost. It may have cancelled any entry before the gap, and replaying
        // such an entry would write old bytes over newer ones.
        if scan.discards < anchor.discards {
            self.first_safe = self.last_gap.unwrap_or(self.frames.len());
        }
        Ok(())
    }

    /// Replaces the missing frames in `bytes` by their receipts. The others are a gap.
    fn add_missing(&mut self, scan: &mut Scan, bytes: Range<u64>) {
        let cause = "synced entries are damaged or missing";
        self.damage.entry(scan.slot).or_insert((bytes.start, cause));
        let is_gap = scan.receipts.end() < bytes.end;
        for (position, summaries) in scan.receipts.take(bytes).collect::<Vec<_>>() {
            for (index, summary) in summaries.iter().enumerate() {
                match summary {
                    Summary::Append { log, topic_id, .. } => self.add_append(log, *topic_id),
                    Summary::Discard { log, below } => {
                        self.add_discard(scan, (position, index), log, *below);
                    }
                }
            }
            self.frames.push(Surveyed::Lost(summaries));
        }
        if is_gap {
            self.last_gap = Some(self.frames.len());
        }
    }

    fn add_append(&mut self, log: &str, topic_id: TopicId) {
        if self.logs.get(log) != Some(&topic_id) {
            self.logs.insert(log.to_owned(), topic_id);
        }
    }

    /// Adds the entry at `index` of the next frame, which is at `position`.
    fn add_discard(
        &mut self,
        scan: &mut Scan,
        (position, index): (u64, usize),
        log: &str,
        below: Offset,
    ) {
        scan.discards += u64::from(position < scan.anchor.end);
        let of_log = self.discards.entry(log.to_owned()).or_default();
        // The new entry cancels everything that an earlier one with at most the same bound does.
        of_log.retain(|(_, earlier)| *earlier > below);
        of_log.push(((self.frames.len(), index), below));
        if below == ALL_SEGMENTS {
            self.logs.remove(log);
        }
    }

    /// Whether it is certain that no later discard entry cancels an append to the segment with `offset`.
    pub(super) fn is_valid(&self, sequence: Sequence, log: &str, offset: Offset) -> bool {
        let mut discards = self.discards.get(log).into_iter().flatten();
        sequence.0 >= self.first_safe
            && !discards.any(|(later, below)| *later > sequence && offset < *below)
    }
}

pub(super) fn starts_frame(file: &dyn File, position: u64, salt: u64) -> bool {
    let mut found = [0; size_of::<u64>()];
    file.read_at(position, &mut found).is_ok() && found == salt.to_be_bytes()
}

/// `None` if the header is damaged, and `Some(None)` for a free file.
fn read_header(file: &dyn File) -> Option<Option<Header>> {
    let mut block = vec![0; BLOCK_BYTES];
    let read = file.read_at(0, &mut block).ok()?;
    Header::decode(&block[..read]).ok()
}

/// Each damaged journal file with its problem.
pub(crate) fn inspect(
    dir: &dyn Dir,
    anchors: Option<[Option<Anchor>; 2]>,
) -> io::Result<Vec<(String, String)>> {
    let damage = Survey::read(dir, anchors)?.damage.into_iter();
    Ok(damage
        .map(|(slot, (at, cause))| (FILES[slot].into(), format!("byte {at}: {cause}")))
        .collect())
}
