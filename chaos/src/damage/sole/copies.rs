//! Finds the copies of each batch in a node's files, and which of them an injury destroyed.
//!
//! It shares no code with the node's recovery: it parses only undamaged files, and then compares bytes.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use ottla_client::batches;

use crate::damage::{
    Files,
    files::{FileKind, is_ignored, kind_of},
    injury::on_other_disk,
};

// The journal's format; see src/broker/log/write/journal/journal.md.
const BLOCK_BYTES: usize = 4096;
const SALT: Range<usize> = 20..28;
const FRAME_HEADER_BYTES: usize = 16;
const APPEND: u8 = 1;
const TOPIC_ID_BYTES: usize = 16;

/// Offsets by the name of their log.
pub(super) type Offsets = BTreeMap<String, BTreeSet<i64>>;

/// The bytes under one checksum: a batch in a segment, or a frame in the journal.
pub(super) struct Extent<'a> {
    pub(super) path: &'a str,
    pub(super) is_frame: bool,
    pub(super) position: usize,
    bytes: &'a [u8],
    batches: Vec<Batch<'a>>,
}

struct Batch<'a> {
    log: &'a str,
    offsets: Range<i64>,
    /// The base offset of its segment, and its place in that file.
    base: i64,
    bytes: Range<usize>,
}

/// The batches in `data`, which belongs at `position` of a segment.
fn parse<'a>((log, base): (&'a str, i64), mut position: usize, data: &[u8]) -> Vec<Batch<'a>> {
    let found = batches(data.to_vec().into()).map(|batch| {
        let bytes = position..position + batch.bytes.len();
        position = bytes.end;
        Batch { log, offsets: batch.base_offset..batch.last_offset + 1, base, bytes }
    });
    found.collect()
}

/// The log and the base offset, if `path` is a segment.
fn segment(path: &str) -> Option<(&str, i64)> {
    let (log, name) = path.split_once('/')?.1.split_once('/')?;
    Some((log, name.strip_suffix(".log")?.parse().ok()?))
}

/// The log and offsets of each batch that belongs in these bytes of the segment at `path`.
pub(super) fn placed_in(
    files: &Files,
    path: &str,
    bytes: Range<usize>,
) -> Vec<(String, Range<i64>)> {
    let all = extents(files).into_iter().flat_map(|extent| extent.batches);
    all.filter(|it| segment(path) == Some((it.log, it.base)))
        .filter(|it| it.bytes.start < bytes.end && bytes.start < it.bytes.end)
        .map(|it| (it.log.to_owned(), it.offsets))
        .collect()
}

impl Extent<'_> {
    pub(super) fn is_in(&self, files: &Files) -> bool {
        self.is_at(files, self.path)
    }

    /// Whether its partition has it in the other log directory.
    pub(super) fn is_moved(&self, files: &Files) -> bool {
        !self.is_frame && self.is_at(files, &on_other_disk(self.path))
    }

    fn is_at(&self, files: &Files, path: &str) -> bool {
        let rest = files.get(path).and_then(|content| content.get(self.position..));
        rest.is_some_and(|rest| rest.starts_with(self.bytes))
    }
}

/// The extents of undamaged files, in each file's order.
pub(super) fn extents(files: &Files) -> Vec<Extent<'_>> {
    let mut extents = Vec::new();
    for (path, content) in files.iter().filter(|(path, _)| !is_ignored(path)) {
        match kind_of(path) {
            Some(FileKind::Journal) => {
                let blocks = (BLOCK_BYTES..content.len()).step_by(BLOCK_BYTES);
                extents.extend(blocks.filter_map(|position| frame(path, content, position)));
            }
            Some(FileKind::ClosedSegment) => {
                let Some(segment) = segment(path) else { continue };
                for batch in parse(segment, 0, content) {
                    let (position, bytes) = (batch.bytes.start, &content[batch.bytes.clone()]);
                    extents.push(Extent {
                        path,
                        is_frame: false,
                        position,
                        bytes,
                        batches: vec![batch],
                    });
                }
            }
            _ => {}
        }
    }
    extents
}

/// Identifies one use of a journal file. `None` if the file is free.
pub(super) fn salt(journal: &[u8]) -> Option<&[u8]> {
    journal.get(SALT).filter(|salt| *salt != [0; 8])
}

fn length(bytes: &[u8]) -> Option<usize> {
    Some(u32::from_be_bytes(*bytes.first_chunk()?) as usize)
}

fn frame<'a>(path: &'a str, journal: &'a [u8], position: usize) -> Option<Extent<'a>> {
    let entries_bytes = length(journal[position..].strip_prefix(salt(journal)?)?)?;
    let bytes = journal[position..].get(..FRAME_HEADER_BYTES + entries_bytes)?;
    let (mut entries, mut found) = (&bytes[FRAME_HEADER_BYTES..], Vec::new());
    while let [APPEND, name_bytes, rest @ ..] = entries {
        let (log, rest) = rest.split_at_checked(usize::from(*name_bytes))?;
        let (base, rest) = rest.get(TOPIC_ID_BYTES..)?.split_first_chunk::<8>()?;
        let segment = (str::from_utf8(log).ok()?, i64::from_be_bytes(*base));
        let (data, next) = rest.get(8..)?.split_at_checked(length(&rest[4..])?)?;
        found.extend(parse(segment, length(rest)?, data));
        entries = next;
    }
    Some(Extent { path, is_frame: true, position, bytes, batches: found })
}

/// What the last receipt of a journal file states: the end of its frames, and its length. Zeros if
/// there is none. A receipt counts only if it is unchanged in `remaining`.
pub(super) fn last_receipt(journal: &str, files: &Files, remaining: &Files) -> [usize; 2] {
    let path = journal.replace("ottla-journal", "ottla-receipts");
    let mut position = 0;
    let next = || {
        let rest = files.get(&path)?.get(position..)?;
        let body_bytes = length(rest.strip_prefix(salt(files.get(journal)?)?)?)?;
        let receipt = rest.get(..FRAME_HEADER_BYTES + body_bytes)?;
        remaining.get(&path)?.get(position..)?.strip_prefix(receipt)?;
        position += receipt.len();
        let fields = receipt[FRAME_HEADER_BYTES..].as_chunks().0.first_chunk::<2>()?;
        Some(fields.map(|field| u64::from_be_bytes(field) as usize))
    };
    std::iter::from_fn(next).last().unwrap_or_default()
}

/// The offsets that any of the extents has.
pub(super) fn offsets<'a>(extents: impl IntoIterator<Item = &'a Extent<'a>>) -> Offsets {
    let mut offsets = Offsets::new();
    for Batch { log, offsets: range, .. } in extents.into_iter().flat_map(|extent| &extent.batches)
    {
        offsets.entry((*log).to_owned()).or_default().extend(range.clone());
    }
    offsets
}

/// Omits the logs that have no offset left.
pub(super) fn without(mut offsets: Offsets, others: &Offsets) -> Offsets {
    offsets.retain(|log, offsets| {
        if let Some(others) = others.get(log) {
            offsets.retain(|offset| !others.contains(offset));
        }
        !offsets.is_empty()
    });
    offsets
}

/// The offsets that the journal has and the segments lack.
pub(super) fn only_in_journal(files: &Files) -> Offsets {
    let (frames, batches): (Vec<_>, Vec<_>) =
        extents(files).into_iter().partition(|it| it.is_frame);
    without(offsets(&frames), &offsets(&batches))
}
