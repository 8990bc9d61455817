//! Receipts: a record of each synced frame, outside the journal and without the frame's data.
//!
//! A journal cannot show that its newest frames are gone, or which logs a lost frame had. Its receipts
//! can. src/broker/log/write/journal/journal.md has their format.
//!
//! Invariants:
//! - A receipt is written after its frame is synced, so every receipt that survives is true.
//! - It is written before the frame is acknowledged, but no commit waits for its sync. The receipts
//!   are therefore complete after a crash of the process, and may lag after a power failure.

use std::{
    io::{self, IoSlice},
    ops::Range,
    sync::Arc,
};

use bytes::{Buf as _, BufMut as _};
use ottla_core::base::{HashMap, Offset, TopicId};
use uuid::Uuid;

use super::format::{BLOCK_BYTES, FRAME_HEADER_BYTES, decode_frame_header, frame_header};
use crate::fs::dir::{Dir, File, Open, read_exact_at};

/// The receipts of each journal file, in the root of the log directory.
pub(crate) const FILES: [&str; 2] = ["ottla-receipts.0", "ottla-receipts.1"];

const NAME: u8 = 1;
const DISCARD: u8 = 2;
const END: u8 = 3;

/// A journal entry without its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Summary {
    /// The log became durable up to `end`.
    Append {
        log: Arc<str>,
        topic_id: TopicId,
        end: Offset,
    },
    Discard {
        log: Arc<str>,
        below: Offset,
    },
}

/// Follows the newest receipt, so that a truncated file does not pass for a complete one.
const fn terminator(salt: u64) -> [u8; 8] {
    (!salt).to_be_bytes()
}

/// Writes the receipts of one generation.
#[derive(Debug)]
pub(super) struct ReceiptWriter {
    pub(super) file: Arc<dyn File>,
    /// The position of the terminator.
    pub(super) end: u64,
    /// The value of `end` at the last sync.
    pub(super) synced: u64,
    /// The logs that were named so far. Later receipts use only their numbers.
    numbers: HashMap<(Arc<str>, TopicId), u32>,
    buffer: Vec<u8>,
}

impl ReceiptWriter {
    pub(super) fn create(dir: &dyn Dir, slot: usize) -> io::Result<Self> {
        let file = dir.open(FILES[slot], Open::Truncated)?;
        Ok(Self { file, end: 0, synced: 0, numbers: HashMap::default(), buffer: Vec::new() })
    }

    /// Records a frame that ends at `frame_end`, in a journal file of `journal_bytes`. The writer must
    /// not be used after an error.
    pub(super) fn write(
        &mut self,
        salt: u64,
        (frame_end, journal_bytes): (u64, u64),
        summaries: Vec<Summary>,
    ) -> io::Result<()> {
        let body = &mut self.buffer;
        body.clear();
        body.put_u64(frame_end);
        body.put_u64(journal_bytes);
        for summary in summaries {
            match summary {
                Summary::Append { log, topic_id, end } => {
                    let next = self.numbers.len() as u32;
                    let number = self.numbers.entry((log, topic_id)).or_insert_with_key(|key| {
                        put_name(body, NAME, &key.0);
                        body.put_slice(topic_id.0.as_bytes());
                        next
                    });
                    body.put_u8(END);
                    body.put_u32(*number);
                    body.put_i64(end.0);
                }
                Summary::Discard { log, below } => {
                    put_name(body, DISCARD, &log);
                    body.put_i64(below.0);
                }
            }
        }
        let header = frame_header(salt, body);
        let position = self.end;
        self.end += (header.len() + body.len()) as u64;
        // The terminator is outside the CRC and beyond `end`, so the next receipt overwrites it.
        body.put_slice(&terminator(salt));
        self.file.write_at(position, &mut [IoSlice::new(&header), IoSlice::new(body)])
    }
}

fn put_name(body: &mut Vec<u8>, kind: u8, log: &str) {
    body.put_slice(&[kind, u8::try_from(log.len()).expect("a log's name is a file name")]);
    body.put_slice(log.as_bytes());
}

/// The receipts of one generation, up to the first that is not intact.
#[derive(Debug, Default)]
pub(super) struct Receipts {
    /// The bytes and entries of each frame, without a gap from the first.
    frames: Vec<(Range<u64>, Vec<Summary>)>,
    /// The journal file was synced with at least this length.
    pub(super) journal_bytes: u64,
    /// Whether the terminator follows the last receipt.
    pub(super) is_terminated: bool,
}

impl Receipts {
    /// A file that is missing or unreadable has no receipts. Replay then assumes the worst of a gap.
    pub(super) fn read(dir: &dyn Dir, slot: usize, salt: u64) -> Self {
        let mut receipts = Self::default();
        let Ok(file) = dir.open(FILES[slot], Open::Existing) else { return receipts };
        let mut position = 0;
        let mut logs = Vec::new();
        while let Some(body) = read_body(&*file, position, salt)
            && receipts.decode(&body, &mut logs).is_some()
        {
            position += (FRAME_HEADER_BYTES + body.len()) as u64;
        }
        let mut last = [0; 8];
        receipts.is_terminated =
            read_exact_at(&*file, position, &mut last).is_ok() && last == terminator(salt);
        receipts
    }

    /// The position after the last frame that has a receipt.
    pub(super) fn end(&self) -> u64 {
        self.frames.last().map_or(BLOCK_BYTES as u64, |(bytes, _)| bytes.end)
    }

    /// Takes the entries of the frames that start within `bytes`, each frame's with its position.
    pub(super) fn take(&mut self, bytes: Range<u64>) -> impl Iterator<Item = (u64, Vec<Summary>)> {
        let first = self.frames.partition_point(|(frame, _)| frame.start < bytes.start);
        self.frames[first..]
            .iter_mut()
            .take_while(move |(frame, _)| frame.start < bytes.end)
            .map(|(frame, summaries)| (frame.start, std::mem::take(summaries)))
    }

    fn decode(&mut self, mut body: &[u8], logs: &mut Vec<(Arc<str>, TopicId)>) -> Option<()> {
        let (end, journal_bytes) = (body.try_get_u64().ok()?, body.try_get_u64().ok()?);
        let mut summaries = Vec::new();
        while let Ok(kind) = body.try_get_u8() {
            match kind {
                NAME => {
                    let log = take_name(&mut body)?;
                    logs.push((log, TopicId(Uuid::from_u128(body.try_get_u128().ok()?))));
                }
                DISCARD => {
                    let (log, below) = (take_name(&mut body)?, Offset(body.try_get_i64().ok()?));
                    summaries.push(Summary::Discard { log, below });
                }
                END => {
                    let (log, topic_id) = logs.get(body.try_get_u32().ok()? as usize)?.clone();
                    let end = Offset(body.try_get_i64().ok()?);
                    summaries.push(Summary::Append { log, topic_id, end });
                }
                _ => return None,
            }
        }
        self.frames.push((self.end()..end, summaries));
        self.journal_bytes = journal_bytes;
        Some(())
    }
}

fn read_body(file: &dyn File, position: u64, salt: u64) -> Option<Vec<u8>> {
    let mut header = [0; FRAME_HEADER_BYTES];
    read_exact_at(file, position, &mut header).ok()?;
    let (len_bytes, crc) = decode_frame_header(&header, salt)?;
    let mut body = vec![0; len_bytes];
    read_exact_at(file, position + FRAME_HEADER_BYTES as u64, &mut body).ok()?;
    (crc_fast::crc32_iscsi(&body) == crc).then_some(body)
}

fn take_name(body: &mut &[u8]) -> Option<Arc<str>> {
    let len_bytes = usize::from(body.try_get_u8().ok()?);
    str::from_utf8(body.split_off(..len_bytes)?).ok().map(Arc::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SimDir, fs::dir::read_all};

    const FIXTURE: &str = "../../../tests/release/fixtures/metadata-version-5-receipts.txt";
    const SALT: u64 = 0x0102_0304_0506_0708;

    #[test]
    fn the_format_of_level_5_is_written_and_read() {
        let text = std::fs::read_to_string(FIXTURE).unwrap();
        let digits: String = text.split_whitespace().collect();
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        let fixture: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect();
        let topic_id = TopicId(Uuid::from_u128(7));
        let append =
            |log: &str, end| Summary::Append { log: log.into(), topic_id, end: Offset(end) };
        let frames = [
            (4_096, vec![append("t-0", 1), append("t-1", 2)]),
            (8_192, vec![Summary::Discard { log: "t-0".into(), below: Offset(i64::MAX) }]),
            (12_288, vec![append("t-1", 5)]),
        ];
        let dir = SimDir::new();
        let mut writer = ReceiptWriter::create(&dir, 0).unwrap();
        for (position, summaries) in frames.clone() {
            writer.write(SALT, (position + 4_096, 32_768), summaries).unwrap();
        }
        assert_eq!(read_all(&dir, FILES[0]).unwrap(), fixture);

        let mut read = Receipts::read(&dir, 0, SALT);
        assert_eq!((read.end(), read.journal_bytes, read.is_terminated), (16_384, 32_768, true));
        assert_eq!(read.take(0..u64::MAX).collect::<Vec<_>>(), frames);
        assert_eq!(Receipts::read(&dir, 0, SALT + 1).frames, []);
        for len in (0..fixture.len()).rev() {
            dir.truncate(FILES[0], len);
            assert!(!Receipts::read(&dir, 0, SALT).is_terminated, "{len} bytes");
        }
    }
}
