//! `log`: looks into segments on disk, without a node.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use clap::Subcommand;
use ottla_client::{RawBatch, batches};
use ottla_core::protocol::batch::Record;
use ottla_log::inspect_files;
use serde::{Serialize, Serializer};

use super::replicas;
use crate::{
    common::{
        failure::Failure,
        output::{Out, progress, warn},
    },
    records::record_format::{RecordJson, escaped},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Log {
    /// Print the record batches in log segments
    Dump {
        /// Segment (.log) file, or a directory to search for segments
        path: PathBuf,
        /// Also print each record
        #[arg(long)]
        records: bool,
    },
    /// Check the lengths, CRCs, offsets and records of segments, or compare replicas with --cluster
    Verify {
        /// Segment (.log) file, or a directory to search for segments
        #[arg(required_unless_present = "cluster", conflicts_with = "cluster")]
        path: Option<PathBuf>,
        /// Compare the committed batches of each partition across the log directories given with
        /// --dir
        #[arg(long, requires = "dirs")]
        cluster: bool,
        /// Log directory of a node, preferably a stopped one (repeatable)
        #[arg(long = "dir", value_name = "DIR", requires = "cluster")]
        dirs: Vec<PathBuf>,
    },
}

pub(crate) fn run(command: Log, out: &mut Out) -> Result<(), Failure> {
    match command {
        Log::Dump { path, records } => dump(&path, records, out),
        Log::Verify { path: Some(path), .. } => verify(&path, out),
        Log::Verify { path: None, dirs, .. } => {
            dirs.iter().for_each(|dir| warn_of_journal(dir));
            replicas::verify(&dirs, out)
        }
    }
}

/// The segments at or below `path`, in order.
pub(crate) fn segments(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    let failed = |source: io::Error| Failure::File { path: path.to_owned(), source };
    if fs::metadata(path).map_err(failed)?.is_file() {
        return Ok(vec![path.to_owned()]);
    }
    let mut found = Vec::new();
    for entry in fs::read_dir(path).map_err(failed)? {
        let entry = entry.map_err(failed)?.path();
        if entry.is_dir() {
            found.extend(segments(&entry)?);
        } else if is_segment(&entry) {
            found.push(entry);
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// Like [`segments`], for a path that the user expects to contain some.
fn named_segments(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    let found = segments(path)?;
    if found.is_empty() {
        warn(&format!("{} contains no log segments", path.display()));
    }
    warn_of_journal(path);
    Ok(found)
}

/// The log directory that `path` is, or is in, if it has a journal. A clean shutdown removes that.
fn journaled_directory(path: &Path) -> Option<PathBuf> {
    let has_journal = |dir: &&Path| {
        ["ottla-journal.0", "ottla-journal.1"].iter().any(|name| dir.join(name).exists())
    };
    path.canonicalize().ok()?.ancestors().take(3).find(has_journal).map(Path::to_owned)
}

fn warn_of_journal(path: &Path) {
    if let Some(directory) = journaled_directory(path) {
        warn(&format!(
            "the node of {} is running or has crashed, so its newest records may be only in the \
             journal; to read them here, let the node start and then stop it cleanly",
            directory.display()
        ));
    }
}

/// Whether a file is named as a segment: 20 digits. The metadata store has `.log` files too.
fn is_segment(path: &Path) -> bool {
    let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
    let is_log = path.extension().is_some_and(|extension| extension == "log");
    is_log && stem.len() == 20 && stem.bytes().all(|byte| byte.is_ascii_digit())
}

fn read(path: &Path) -> Result<Bytes, Failure> {
    fs::read(path).map(Bytes::from).map_err(|source| Failure::File { path: path.into(), source })
}

#[derive(Serialize)]
struct BatchRow {
    position: usize,
    base_offset: i64,
    last_offset: i64,
    count: i32,
    leader_epoch: i32,
    producer_id: i64,
    producer_epoch: i16,
    base_sequence: i32,
    codec: &'static str,
    transactional: bool,
    control: bool,
    max_timestamp_ms: i64,
    size_bytes: usize,
    valid: bool,
    #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "records_json")]
    records: Vec<Record>,
}

fn records_json<S: Serializer>(records: &[Record], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(records.iter().map(RecordJson::from))
}

fn row(batch: &RawBatch, position: usize, with_records: bool) -> Result<BatchRow, Failure> {
    let header = batch.header().ok();
    let is_control = header.is_some_and(|header| header.is_control());
    let records = if with_records && !is_control { batch.raw_records()? } else { Vec::new() };
    Ok(BatchRow {
        position,
        base_offset: batch.base_offset,
        last_offset: batch.last_offset,
        count: batch.count,
        leader_epoch: header.map_or(-1, |header| header.leader_epoch.0),
        producer_id: header.map_or(-1, |header| header.producer_id.0),
        producer_epoch: header.map_or(-1, |header| header.producer_epoch.0),
        base_sequence: header.map_or(-1, |header| header.base_sequence),
        codec: header.map_or("?", |header| header.compression.name()),
        transactional: header.is_some_and(|header| header.is_transactional()),
        control: is_control,
        max_timestamp_ms: header.map_or(-1, |header| header.max_timestamp_ms),
        size_bytes: batch.bytes.len(),
        valid: batch.verify().is_ok(),
        records,
    })
}

fn dump(path: &Path, records: bool, out: &mut Out) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Segment {
        file: PathBuf,
        size_bytes: usize,
        batches: Vec<BatchRow>,
    }
    let mut dumped = Vec::new();
    for file in named_segments(path)? {
        if out.is_closed() {
            break;
        }
        let bytes = read(&file)?;
        let size_bytes = bytes.len();
        let mut position = 0;
        let mut rows = Vec::new();
        for batch in batches(bytes) {
            rows.push(row(&batch, position, records)?);
            position += batch.bytes.len();
        }
        if position < size_bytes {
            warn(&format!(
                "{}: the {} bytes from position {position} are not a valid batch and are not shown",
                file.display(),
                size_bytes - position
            ));
        }
        let segment = Segment { file, size_bytes, batches: rows };
        if out.is_json() {
            dumped.push(segment);
            continue;
        }
        out.note(&format!("{} ({} bytes)", segment.file.display(), segment.size_bytes))?;
        let columns = [
            "position",
            "base",
            "last",
            "count",
            "epoch",
            "producer",
            "p.epoch",
            "sequence",
            "codec",
            "max timestamp",
            "bytes",
            "crc",
        ];
        out.rows(&segment.batches, &columns, |row| {
            vec![
                row.position.to_string(),
                row.base_offset.to_string(),
                row.last_offset.to_string(),
                row.count.to_string(),
                row.leader_epoch.to_string(),
                row.producer_id.to_string(),
                row.producer_epoch.to_string(),
                row.base_sequence.to_string(),
                row.codec.to_owned(),
                row.max_timestamp_ms.to_string(),
                row.size_bytes.to_string(),
                if row.valid { "ok" } else { "INVALID" }.to_owned(),
            ]
        })?;
        for record in segment.batches.iter().flat_map(|batch| &batch.records) {
            out.note(&format!(
                "  offset {} timestamp {} key {} value {}",
                record.offset.0,
                record.timestamp_ms,
                escaped(record.key.as_deref()),
                escaped(record.value.as_deref())
            ))?;
        }
    }
    if out.is_json() { out.json(&dumped) } else { Ok(()) }
}

#[derive(Default, Serialize)]
struct Checked {
    file: PathBuf,
    batches: usize,
    records: u64,
    size_bytes: usize,
    problems: Vec<String>,
}

fn verify(path: &Path, out: &mut Out) -> Result<(), Failure> {
    let files = named_segments(path)?;
    let bar = progress(Some(files.len() as u64), "segments");
    let mut checked = Vec::new();
    let mut found =
        inspect_files(path).map_err(|source| Failure::File { path: path.into(), source })?;
    for file in files {
        let interrupted_at = found.interrupted.remove(&file);
        let mut segment = check(file, interrupted_at);
        segment.problems.extend(found.problems.remove(&segment.file).unwrap_or_default());
        checked.push(segment);
        bar.inc(1);
    }
    let others = found.problems.into_iter();
    checked.extend(others.map(|(file, problems)| Checked { file, problems, ..Checked::default() }));
    bar.finish_and_clear();
    let problems = checked.iter().map(|segment| segment.problems.len()).sum();
    out.rows(&checked, &["segment", "batches", "records", "bytes", "problems"], |row| {
        vec![
            row.file.display().to_string(),
            row.batches.to_string(),
            row.records.to_string(),
            row.size_bytes.to_string(),
            if row.problems.is_empty() { "-".to_owned() } else { row.problems.join("; ") },
        ]
    })?;
    if problems == 0 { Ok(()) } else { Err(Failure::Problems(problems)) }
}

/// `rest` follows the last intact batch of a segment that is not known to be flushed.
fn describe_interruption(position: u64, rest: &[u8]) -> String {
    const BLOCK_BYTES: usize = 4_096;
    let bytes = rest.len();
    if bytes < BLOCK_BYTES && rest.iter().all(|byte| *byte == 0) {
        return format!(
            "it ends in {bytes} bytes of zeros at position {position}, which is normal if the node \
             is running or has not shut down cleanly"
        );
    }
    format!(
        "the write at position {position} is incomplete, so the last {bytes} bytes were not checked. \
         If the node has not shut down cleanly, its next start recovers the log. If it is running \
         and a second check names the same position, the file is damaged: check that another \
         replica is in sync, or else copy the log's directory, and then restart the node"
    )
}

/// Checks each batch of a segment, up to a write that a crash has interrupted.
fn check(file: PathBuf, interrupted_at: Option<u64>) -> Checked {
    let mut bytes = match fs::read(&file) {
        Ok(bytes) => Bytes::from(bytes),
        Err(error) => {
            let problems = vec![format!("cannot read it: {error}")];
            return Checked { file, problems, ..Checked::default() };
        }
    };
    let size_bytes = bytes.len();
    if let Some(position) = interrupted_at {
        let rest = bytes.get(position as usize..).unwrap_or_default();
        warn(&format!("{}: {}", file.display(), describe_interruption(position, rest)));
        bytes.truncate(position as usize);
    }
    let end = bytes.len();
    let mut problems = Vec::new();
    let (mut count, mut records, mut position) = (0, 0u64, 0);
    // A segment's name is the lowest offset that it may hold.
    let named = file.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| stem.parse().ok());
    let mut next_offset: i64 = named.unwrap_or(0);
    for batch in batches(bytes) {
        if batch.base_offset < next_offset {
            problems.push(format!(
                "position {position}: base offset {}, expected at least {next_offset}",
                batch.base_offset
            ));
        }
        let read = batch.verify().and_then(|header| {
            if !header.is_control() {
                batch.raw_records()?;
            }
            Ok(())
        });
        if let Err(error) = read {
            problems.push(format!("position {position}: {error}"));
        }
        next_offset = batch.last_offset + 1;
        position += batch.bytes.len();
        count += 1;
        records += u64::try_from(batch.count).unwrap_or(0);
    }
    if position < end {
        problems.push(format!(
            "position {position}: {} trailing bytes are not a valid batch",
            end - position
        ));
    }
    Checked { file, batches: count, records, size_bytes, problems }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segments_are_looked_into() {
        let root = tempfile::tempdir().unwrap();
        let segment = root.path().join("t-0").join("00000000000000000007.log");
        for file in ["t-0/00000000000000000007.log", "t-0/00000000000000000007.index"]
            .into_iter()
            .chain(["quorum/000004.log", "t-0/00000000000000000007.log.12.torn"])
        {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, b"").unwrap();
        }
        assert_eq!(segments(root.path()).unwrap(), [segment]);
    }

    #[test]
    fn a_journal_is_found_from_its_directory_a_log_and_a_segment() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        let segment = root.join("t-0/00000000000000000000.log");
        fs::create_dir(root.join("t-0")).unwrap();
        fs::write(&segment, b"").unwrap();
        assert_eq!(journaled_directory(&segment), None);
        fs::write(root.join("ottla-journal.1"), b"").unwrap();
        for path in segment.ancestors().take(3) {
            assert_eq!(journaled_directory(path).as_ref(), Some(&root));
        }
    }

    #[test]
    fn padding_is_told_from_unchecked_bytes() {
        assert!(describe_interruption(96, &[0; 4_000]).contains("which is normal"));
        for rest in [&[0; 4_096][..], &[0, 0, 1]] {
            let unchecked = format!("the last {} bytes were not checked", rest.len());
            assert!(describe_interruption(96, rest).contains(&unchecked));
        }
    }
}
