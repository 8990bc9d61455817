//! Reads the keys, values and paths that dead letters carry.

use std::sync::Arc;

use bytes::Bytes;
use metrics::{Counter, counter, describe_counter};
use ottla_coordinators::share::{ShareKey, StateError};
use ottla_core::{
    base::{LogLimit, Offset},
    protocol::{
        ResponseError,
        batch::{Batch, Batches, RecordLimits},
    },
};
use ottla_replication::{FetchError, Isolation, Partition, PartitionRead, ReadRequest, Source};
use tracing::warn;

use super::{DeadLetters, read_error, skips::Path};

/// One step reads this much of the log, and stops once it has copied this much.
const STEP_BYTES: u32 = 1 << 20;
/// The largest key and value that are copied. A batch must fit in a frame of the cluster plane.
const MAX_COPY_BYTES: usize = 3 << 20;

/// One dead letter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Letter {
    pub(super) offset: i64,
    pub(super) range: DeadLetters,
    pub(super) content: Content,
    pub(super) path: Path,
}

impl Letter {
    pub(super) fn new(offset: i64, range: DeadLetters) -> Self {
        Self { offset, range, content: Content::NotWanted, path: Path::default() }
    }

    pub(super) const fn has_key(&self) -> bool {
        matches!(self.content, Content::Copied { key: Some(_), .. })
    }
}

/// What a dead letter has of its record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Content {
    NotWanted,
    Copied { key: Option<Bytes>, value: Option<Bytes> },
    Omitted(Omission),
}

impl Content {
    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::Copied { key, value } => key.iter().chain(value).map(Bytes::len).sum(),
            _ => 0,
        }
    }
}

/// Why a dead letter lacks the copy that its group wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Omission {
    /// Retention or compaction removed the record.
    Removed,
    /// Its batch cannot be decoded.
    Unreadable,
    TooLarge,
    /// The dead-letter topic rejected the copy, for example by schema validation.
    Invalid,
}

impl Omission {
    const NAMES: [&str; 4] = ["removed", "unreadable", "too_large", "invalid"];

    pub(super) const fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }
}

/// Counts and logs the omissions of a node.
pub(super) struct Omissions {
    counters: [Counter; 4],
    log_limit: LogLimit,
}

impl Omissions {
    pub(super) fn new() -> Self {
        describe_counter!(
            "ottla_share_dead_letter_copies_omitted_total",
            "Dead letters that were written without the copy of their record, by reason"
        );
        let counters = Omission::NAMES.map(
            |reason| counter!("ottla_share_dead_letter_copies_omitted_total", "reason" => reason),
        );
        Self { counters, log_limit: LogLimit::default() }
    }

    pub(super) fn report(&self, key: &ShareKey, topic: &str, letter: &Letter) {
        let Content::Omitted(omission) = letter.content else { return };
        self.counters[omission as usize].increment(1);
        if let Some(suppressed) = self.log_limit.permits() {
            warn!(
                group = ?key.group, topic, partition = %key.partition, offset = letter.offset,
                reason = omission.name(), suppressed,
                "wrote a dead letter without its key and value; its headers locate the record"
            );
        }
    }
}

const fn request(from: Offset) -> ReadRequest {
    let (isolation, source) = (Isolation::ReadUncommitted, Source::Leader);
    ReadRequest { from, max_bytes: STEP_BYTES, at_least_one: true, isolation, source }
}

/// The batches for [`read`] if the first letter's record is evicted.
pub(super) async fn download(
    partition: &Arc<Partition>,
    first: &Letter,
) -> Option<Result<PartitionRead, FetchError>> {
    let from = Some(Offset(first.offset)).filter(|from| partition.storage().is_evicted(*from))?;
    Some(Arc::clone(partition).fetch_remote(request(from), true).await)
}

/// Sets the content and path of some of the first `letters`, which have rising offsets. Returns their
/// number, which is at least 1. Blocks.
pub(super) fn read(
    partition: &Partition,
    downloaded: Option<Result<PartitionRead, FetchError>>,
    letters: &mut [Letter],
) -> Result<usize, StateError> {
    let (from, start) = (Offset(letters[0].offset), partition.log().log_start_offset());
    if from < start {
        return Ok(omit_before(letters, start.0, Omission::Removed));
    }
    let fetched = downloaded.unwrap_or_else(|| partition.fetch_blocking(request(from)));
    let fetched = fetched.map_err(|error| read_error(&error))?;
    let Some(slice) = fetched.records else {
        if from >= fetched.offsets.high_watermark {
            return Err(ResponseError::OffsetNotAvailable.into());
        }
        return Ok(omit_before(letters, from.0 + 1, Omission::Removed));
    };
    let storage = |cause: String| StateError::new(ResponseError::KafkaStorageError, cause);
    let mut bytes = vec![0; slice.len_bytes() as usize];
    slice.read_at(0, &mut bytes).map_err(|error| storage(error.to_string()))?;
    let batches =
        Batches::parse_stored(bytes.into()).map_err(|error| storage(error.to_string()))?;
    match copy(partition.topic(), &batches, letters) {
        0 => Err(storage(format!("the log returned no batch for offset {from}"))),
        count => Ok(count),
    }
}

/// Like [`read`], from consecutive batches that start with the first letter's, or the next one.
fn copy(topic: &str, batches: &[Batch], letters: &mut [Letter]) -> usize {
    let (mut done, mut copied_bytes) = (0, 0);
    for batch in batches {
        done += omit_before(&mut letters[done..], batch.base_offset().0, Omission::Removed);
        let end = batch.last_offset().0 + 1;
        if letters.get(done).is_none_or(|letter| letter.offset >= end) {
            continue;
        }
        let mut missing = Omission::Removed;
        let records = batch.records(RecordLimits::default());
        if records.is_err() {
            missing = Omission::Unreadable;
        }
        for record in records.into_iter().flatten().take_while(|_| !batch.is_control()) {
            let Ok(record) = record else {
                missing = Omission::Unreadable;
                break;
            };
            done += omit_before(&mut letters[done..], record.offset.0, Omission::Removed);
            let Some(letter) = letters.get_mut(done) else { return done };
            if letter.offset != record.offset.0 {
                continue;
            }
            letter.path = Path::read(topic, record.headers.iter());
            let bytes: usize = record.key.iter().chain(&record.value).map(Bytes::len).sum();
            letter.content = if bytes > MAX_COPY_BYTES {
                Content::Omitted(Omission::TooLarge)
            } else {
                // A slice would keep the whole decompressed batch in memory.
                let [key, value] = [record.key, record.value]
                    .map(|part| part.map(|part| Bytes::copy_from_slice(&part)));
                Content::Copied { key, value }
            };
            (done, copied_bytes) = (done + 1, copied_bytes + bytes);
            if copied_bytes >= STEP_BYTES as usize {
                return done;
            }
        }
        done += omit_before(&mut letters[done..], end, missing);
    }
    done
}

/// Marks the letters before `end`, and returns their number.
fn omit_before(letters: &mut [Letter], end: i64, omission: Omission) -> usize {
    let count = letters.iter().take_while(|letter| letter.offset < end).count();
    for letter in &mut letters[..count] {
        letter.content = Content::Omitted(omission);
    }
    count
}

#[cfg(test)]
mod tests {
    use ottla_core::protocol::{
        batch::{BatchBuilder, BatchOptions, NewRecord},
        compression::{Codec, Compression},
    };

    use super::*;

    fn batch(records: &[(i64, &[u8])]) -> Batch {
        let codec = Codec { compression: Compression::Lz4, level: None };
        let options =
            BatchOptions { base_offset: Offset(records[0].0), codec, ..Default::default() };
        let mut batch = BatchBuilder::new(options);
        for &(offset, value) in records {
            let record = NewRecord { timestamp_ms: 0, key: None, value: Some(value), headers: &[] };
            batch.push_at(Offset(offset), &record);
        }
        batch.build().unwrap()
    }

    #[test]
    fn a_copy_is_omitted_if_its_record_is_gone_or_too_large() {
        let range =
            DeadLetters { first_offset: 0, last_offset: 0, delivery_count: 1, is_rejected: true };
        let mut letters = [1, 3, 4, 6, 8, 9].map(|offset| Letter::new(offset, range));
        let large = vec![0; MAX_COPY_BYTES + 1];
        let batches = [batch(&[(2, b"a"), (3, b"b"), (5, b"c")]), batch(&[(8, &large), (9, b"d")])];
        assert_eq!(copy("t", &batches, &mut letters), 5);
        assert_eq!(copy("t", &batches[1..], &mut letters[5..]), 1);
        let copied = |value| Content::Copied { key: None, value: Some(Bytes::from_static(value)) };
        let gone = || Content::Omitted(Omission::Removed);
        let large = Content::Omitted(Omission::TooLarge);
        let expected = [gone(), copied(b"b"), gone(), gone(), large, copied(b"d")];
        assert_eq!(letters.map(|letter| letter.content), expected);
    }
}
