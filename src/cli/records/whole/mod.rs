//! Whole records as JSON Lines, which `consume --records` prints and `produce --records` reads.
//!
//! Invariant: a record keeps its key, value, headers, timestamp and partition unless an option
//! changes them. A record that the target topic cannot keep that way is rejected before it is sent.

mod error;
mod line;
mod marker;
mod target;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use clap::Args;
use ottla_client::{Client, Header, Record, TopicView};
use ottla_core::{
    base::{Clock as _, SystemClock},
    protocol::batch::HEADER_BYTES,
};
use ottla_schema::wire::Part;

pub(crate) use self::{
    error::RecordError,
    marker::{END_LINE, ExportStart},
};
use self::{
    line::{Form, Line, Parsed, RawHeader},
    target::Target,
};
use super::{lines::LineError, produce::Entry};
use crate::{
    common::{failure::Failure, output::warn},
    schema::Encoders,
};

#[derive(Debug, Args)]
#[group(skip)]
pub(super) struct WholeArgs {
    /// Read whole records as JSON Lines, as 'ottla consume --records' prints them, and keep their
    /// keys, headers, timestamps and partitions
    #[arg(long, conflicts_with_all = ["key", "key_separator", "empty_is_null", "raw"])]
    pub(super) records: bool,
    /// With --records, choose each partition by the key, for a topic with another partition count
    #[arg(long, conflicts_with = "partition")]
    repartition: bool,
    /// With --records, give each record the current time
    #[arg(long)]
    new_timestamps: bool,
    /// With --records, remove the headers of this name, or of this prefix if it ends in an asterisk
    /// (repeatable)
    #[arg(long, value_name = "NAME")]
    drop_header: Vec<String>,
}

impl WholeArgs {
    /// Clap would waive `requires` if an option that conflicts with `--records` is given.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let given = [
            (self.repartition, "--repartition"),
            (self.new_timestamps, "--new-timestamps"),
            (!self.drop_header.is_empty(), "--drop-header"),
        ];
        match given.iter().find(|(is_given, _)| *is_given && !self.records) {
            Some((_, name)) => Err(Failure::usage(format!("{name} requires --records"))),
            None => Ok(()),
        }
    }

    fn drops(&self, name: &[u8]) -> bool {
        self.drop_header.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix.as_bytes()),
            None => name == pattern.as_bytes(),
        })
    }
}

/// The longest line of a record of this size. A byte can take six characters, plus its Base64.
pub(super) const fn line_limit(record_bytes: usize) -> usize {
    record_bytes.saturating_mul(8).saturating_add(4096)
}

/// Whether `consume` printed this line as JSON.
pub(super) fn is_exported(line: &[u8]) -> bool {
    let has = |part: &[u8]| line.windows(part.len()).any(|window| window == part);
    line.starts_with(b"{\"export_start\":")
        || (line.starts_with(b"{\"topic\":") && has(b",\"offset\":") && has(b",\"timestamp_ms\":"))
}

/// Turns the lines of one input into records for one topic.
pub(super) struct Reader<'a> {
    args: &'a WholeArgs,
    /// The value of `--partition`.
    partition: Option<i32>,
    target: Target,
    lines_read: u64,
    /// The first line of an export whose end has not been read.
    open_export: Option<u64>,
    /// The latest offset of each partition in the console's export.
    console_offsets: BTreeMap<i32, i64>,
    /// Each warning is printed only for the first line that it applies to.
    warned: BTreeSet<&'static str>,
}

impl<'a> Reader<'a> {
    pub(super) async fn new(
        args: &'a WholeArgs,
        client: &Client,
        topic: &TopicView,
        partition: Option<i32>,
        is_compressed: bool,
    ) -> Self {
        let mut target = Target::describe(client, topic).await;
        if is_compressed {
            // The limit applies after compression.
            target.max_message_bytes = None;
        }
        if let Some(error) = target.config_error.as_ref().filter(|_| !args.new_timestamps) {
            warn(&format!("cannot check whether the topic keeps the records' timestamps: {error}"));
        }
        let (console_offsets, warned) = (BTreeMap::new(), BTreeSet::new());
        Self { args, partition, target, lines_read: 0, open_export: None, console_offsets, warned }
    }

    /// The record in the next line, if it has one, with `added` after its own headers.
    pub(super) fn read(
        &mut self,
        line: &[u8],
        added: &[Header],
        encoders: &mut Encoders,
    ) -> Result<Option<Entry>, LineError> {
        self.lines_read += 1;
        match line::parse(line)? {
            Line::Blank => {}
            Line::Start(start) => self.start(&start)?,
            Line::End => self.open_export = None,
            Line::Record(parsed) => return self.entry(parsed, added, encoders).map(Some),
        }
        Ok(None)
    }

    /// Handles the end of the input. The reader can then read it again, without the same warnings.
    pub(super) fn finish(&mut self) -> Result<(), RecordError> {
        // Even the export of an empty topic has its marker lines.
        if std::mem::take(&mut self.lines_read) == 0 {
            return Err(RecordError::Empty);
        }
        self.console_offsets.clear();
        self.open_export.map_or(Ok(()), |line| Err(RecordError::Truncated(line)))
    }

    fn start(&mut self, start: &ExportStart) -> Result<(), RecordError> {
        if let Some(line) = self.open_export {
            return Err(RecordError::Truncated(line));
        }
        self.open_export = start.has_end.then_some(self.lines_read);
        let (source_count, count) = (start.partitions, self.target.partitions);
        if self.args.repartition || self.partition.is_some() || source_count == count {
            return Ok(());
        }
        if source_count > count {
            return Err(RecordError::FewerPartitions { source_count, count });
        }
        self.warn_once(
            "the target has more partitions than the source, so producers may send a key to \
             another partition than its copied records; --repartition avoids that",
        );
        Ok(())
    }

    fn entry(
        &mut self,
        parsed: Parsed,
        added: &[Header],
        encoders: &mut Encoders,
    ) -> Result<Entry, LineError> {
        self.check_source(&parsed, encoders)?;
        let partition = self.choose_partition(&parsed)?;
        let timestamp_ms = self.choose_timestamp(parsed.timestamp_ms)?;
        let Parsed { key, value, mut headers, .. } = parsed;
        // A schema ID header describes the bytes that it was written with.
        let is_stale =
            |name: &[u8]| Part::of_header(name).is_some_and(|part| encoders.encodes(part));
        headers.retain(|(name, _)| !self.args.drops(name) && !is_stale(&name[..]));
        let mut header_names = Vec::new();
        if headers.iter().any(|(name, _)| str::from_utf8(name).is_err()) {
            header_names.extend(headers.iter().map(|(name, _)| name.clone()));
        }
        let header = |(name, value): RawHeader| Header {
            name: String::from_utf8_lossy(&name).into(),
            value,
        };
        let headers = headers.into_iter().map(header).chain(added.iter().cloned()).collect();
        let record = Record { key: key.bytes, value: value.bytes, headers, timestamp_ms };
        let record = encoders.encode(record, self.lines_read)?;

        let header_values = record.headers.iter().filter_map(|header| header.value.as_ref());
        let bytes: usize =
            record.key.iter().chain(&record.value).chain(header_values).map(Bytes::len).sum();
        // The broker would reject it only after later records have been sent.
        if let Some(limit) = self.target.max_message_bytes.filter(|it| HEADER_BYTES + bytes > *it) {
            return Err(RecordError::TooLarge(limit).into());
        }
        Ok(Entry { record, header_names, partition, bytes })
    }

    /// Rejects or reports what the line lacks of the original record and of its order.
    fn check_source(&mut self, parsed: &Parsed, encoders: &Encoders) -> Result<(), RecordError> {
        let Parsed { key, value, headers, .. } = parsed;
        for (part, name, form) in [(Part::Key, "key", key.form), (Part::Value, "value", value.form)]
        {
            match form {
                Form::Decoded if !encoders.encodes(part) => return Err(RecordError::Decoded(name)),
                Form::OneLineJson => self.warn_once(
                    "the console exports JSON without its line breaks and outer spaces; 'ottla \
                     consume --records' keeps every byte",
                ),
                _ => {}
            }
        }
        if parsed.may_have_changed_headers {
            self.warn_once(
                "a header may differ from the original, because the console exports binary names \
                 in hex and JSON on one line; 'ottla consume --records' keeps every byte",
            );
        }
        if let Some((partition, offset)) = parsed.partition.zip(parsed.console_offset)
            && self.console_offsets.insert(partition, offset).is_some_and(|last| last > offset)
        {
            return Err(RecordError::Reversed(partition));
        }
        let is_empty = key.bytes.is_none() && value.bytes.is_none();
        if is_empty && headers.iter().any(|(name, _)| name.starts_with(b"__dlq.errors.")) {
            self.warn_once(
                "the dead letter has no key and no value, and is written that way; its headers \
                 locate the original record",
            );
        }
        Ok(())
    }

    /// `None` leaves the choice to the producer.
    fn choose_partition(&self, parsed: &Parsed) -> Result<Option<i32>, RecordError> {
        let (None, Some(partition)) = (self.partition, parsed.partition) else {
            return Ok(self.partition);
        };
        let count = self.target.partitions;
        let wrapped = partition.rem_euclid(i32::try_from(count.max(1)).unwrap_or(i32::MAX));
        if self.args.repartition {
            // The keyless records of a partition stay together, and so in order.
            Ok(parsed.key.bytes.is_none().then_some(wrapped))
        } else if wrapped == partition {
            Ok(Some(partition))
        } else {
            Err(RecordError::UnknownPartition { partition, count })
        }
    }

    fn choose_timestamp(&self, own_ms: Option<i64>) -> Result<i64, RecordError> {
        let now_ms = SystemClock.wall_ms();
        let Some(own_ms) = own_ms.filter(|_| !self.args.new_timestamps) else { return Ok(now_ms) };
        if self.target.uses_append_time {
            return Err(RecordError::LogAppendTime);
        }
        Ok(own_ms)
    }

    fn warn_once(&mut self, warning: &'static str) {
        if self.warned.insert(warning) {
            warn(&format!("line {}: {warning}", self.lines_read));
        }
    }
}
