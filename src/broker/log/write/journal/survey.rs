//! Finds the journal's intact frames, and decides which of them are safe to replay. Only reads.
//!
//! A *gap* is a place where synced frames are missing. It shows as a later intact frame, or as a file
//! that ends before its [`Anchor`] or its successor's header says.

use std::{collections::BTreeMap, io, sync::Arc};

use super::{
    Anchor, FILES,
    format::{
        BLOCK_BYTES, Entry, FRAME_HEADER_BYTES, Header, Place, decode_entry, decode_frame_header,
        frame_bytes,
    },
};
use crate::{
    base::Offset,
    log::fs::dir::{Dir, File, Open, is_media_error},
};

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

/// The index of a frame in [`Survey::frames`], and of an entry in that frame.
pub(super) type Sequence = (usize, usize);

/// What the journal's files contain.
#[derive(Default)]
pub(super) struct Survey {
    /// Oldest first.
    pub(super) frames: Vec<Frame>,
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
    /// Reads the files that `anchors` name; others hold nothing that is needed. A directory below
    /// metadata level 4 has no anchors, and the files' headers are trusted.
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
            if is_lost || anchor.is_some_and(|one| header.is_none_or(|it| it.salt != one.salt)) {
                let cause = match exists {
                    true => "the header is damaged or outdated",
                    false => "the file is missing",
                };
                survey.damage.insert(slot, (0, cause));
            }
            sources.push((slot, exists, file, header, anchor));
        }
        sources.sort_by_key(|(.., anchor)| anchor.map(|anchor| anchor.generation));
        if let [(.., Some(older)), (.., Some(newer), _)] = &mut sources[..]
            && anchors.is_none()
        {
            older.end = newer.previous_bytes;
        }
        for (slot, exists, file, _, anchor) in sources {
            survey.existing.extend(exists.then_some(slot));
            if let Some(anchor) = anchor {
                survey.scan(slot, file.as_ref(), anchor)?;
            }
        }
        if has_lost_header {
            survey.last_gap = Some(survey.frames.len());
        }
        if anchors.is_none() {
            survey.first_safe = survey.last_gap.unwrap_or(0);
        }
        Ok(survey)
    }

    fn scan(
        &mut self,
        slot: usize,
        file: Option<&Arc<dyn File>>,
        anchor: Anchor,
    ) -> io::Result<()> {
        let len_bytes = file.map_or(Ok(0), |file| file.len_bytes())?;
        let (mut position, mut end) = (BLOCK_BYTES as u64, BLOCK_BYTES as u64);
        let (mut buffer, mut discards, mut errors) = (Vec::new(), 0, 0);
        let mut is_end_unreadable = false;
        while let Some(file) = file.filter(|_| position < len_bytes && errors < READ_ERRORS_MAX) {
            let frame = Frame { slot, position, file: Arc::clone(file), salt: anchor.salt };
            let read = frame.read(&mut buffer);
            errors += u32::from(read.is_err());
            is_end_unreadable |= read.is_err() && (position == end || errors == READ_ERRORS_MAX);
            let Ok(Some(entries)) = read else {
                position += BLOCK_BYTES as u64;
                continue;
            };
            if position != end {
                self.add_gap(slot, end);
            }
            for (index, entry) in entries.into_iter().enumerate() {
                let Entry::Discard { log, below } = entry else { continue };
                discards += u64::from(position < anchor.end);
                let of_log = self.discards.entry(log.to_owned()).or_default();
                of_log.retain(|(_, earlier)| *earlier > below);
                of_log.push(((self.frames.len(), index), below));
            }
            self.frames.push(frame);
            position += frame_bytes(buffer.len()) as u64;
            (end, is_end_unreadable) = (position, false);
        }
        if end < anchor.end || is_end_unreadable {
            self.add_gap(slot, end);
        } else if file.is_some_and(|file| starts_frame(&**file, end, anchor.salt)) {
            self.incomplete = Some((slot, end));
        }
        if discards < anchor.discards {
            self.first_safe = self.last_gap.unwrap_or(self.frames.len());
        }
        Ok(())
    }

    fn add_gap(&mut self, slot: usize, position: u64) {
        self.last_gap = Some(self.frames.len());
        self.damage.entry(slot).or_insert((position, "synced entries are damaged or missing"));
    }

    /// Whether it is certain that no later discard entry cancels this append entry.
    pub(super) fn is_valid(&self, sequence: Sequence, place: &Place<'_>) -> bool {
        let mut discards = self.discards.get(place.log).into_iter().flatten();
        sequence.0 >= self.first_safe
            && !discards.any(|(later, below)| *later > sequence && place.base < *below)
    }
}

fn starts_frame(file: &dyn File, position: u64, salt: u64) -> bool {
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
pub(in crate::log) fn inspect(
    dir: &dyn Dir,
    anchors: Option<[Option<Anchor>; 2]>,
) -> io::Result<Vec<(String, String)>> {
    let damage = Survey::read(dir, anchors)?.damage.into_iter();
    Ok(damage
        .map(|(slot, (at, cause))| (FILES[slot].into(), format!("byte {at}: {cause}")))
        .collect())
}
