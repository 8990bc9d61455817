//! `produce`: writes one record per input line.
//!
//! At the first failure the command stops reading, waits for the records in flight, and reports the
//! outcome of every line.

use std::{collections::VecDeque, fs::File, io, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use clap::{Args, ValueEnum, builder::NonEmptyStringValueParser};
use futures::FutureExt as _;
use ottla_client::{
    Acks, ClientError, Compression, Header, Producer, ProducerConfig, Receipt, Record,
    TransactionConfig, retrying,
};
use ottla_core::base::{Clock as _, SystemClock};
use ottla_schema::wire::Part;

use super::{
    lines::{LineError, Lines},
    produce_report::Report,
    produce_transaction,
    whole::{self, Reader, WholeArgs},
};
use crate::{
    Shared,
    common::{
        failure::Failure,
        output::{Out, progress, warn},
        partitions,
        signals::StopSignals,
        times, units,
    },
    schema::{EncodeArgs, Encoders},
    topic::key_value,
};

#[derive(Debug, Args)]
pub(crate) struct ProduceArgs {
    /// Topic to produce to
    topic: String,
    /// Partition to produce to (default: chosen by key, or per batch for records without a key)
    #[arg(short, long)]
    partition: Option<i32>,
    /// Separator between the key and the value in each line; escapes: \t, \0, \xNN and \\ (default:
    /// records have no key)
    #[arg(short, long, value_name = "TEXT", value_parser = Separator::parse)]
    key_separator: Option<Separator>,
    /// Key for every record
    #[arg(long, conflicts_with = "key_separator")]
    key: Option<String>,
    /// Header for every record (repeatable)
    #[arg(short = 'H', long, value_name = "NAME=VALUE", value_parser = key_value)]
    header: Vec<(String, String)>,
    /// Send empty values as null (tombstones)
    #[arg(long)]
    empty_is_null: bool,
    /// Compression codec
    #[arg(short, long, value_enum, default_value_t = Codec::None)]
    compression: Codec,
    /// Acknowledgements required for each write
    #[arg(long, value_enum, default_value_t = AcksArg::All)]
    acks: AcksArg,
    /// Time to wait for more records before sending a batch
    #[arg(long, default_value = "5ms", value_parser = times::duration)]
    linger: Duration,
    /// Batch size limit in bytes, such as 65536 or 64KiB
    #[arg(long, default_value_t = 64 << 10, value_parser = units::size::<usize>)]
    batch_bytes: usize,
    /// Read this file instead of standard input
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// Keep every byte except line feeds: do not drop a BOM or the CR of CRLF, or decode UTF-16
    #[arg(long)]
    raw: bool,
    /// Size limit of one record in bytes, at most 1 GiB; the topic's max.message.bytes also applies
    /// (with --records, the default is 64MiB)
    #[arg(
        long,
        default_value_t = 1 << 20,
        default_value_if("records", "true", "64MiB"),
        value_name = "BYTES",
        value_parser = record_limit
    )]
    max_record_bytes: u32,
    /// Write the whole input in one transaction, and fence other producers with this ID
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    transactional_id: Option<String>,
    /// Time after which the coordinator aborts the transaction; at most transaction.max.timeout.ms
    #[arg(
        long,
        default_value = "60s",
        value_name = "DURATION",
        value_parser = times::duration,
        requires = "transactional_id"
    )]
    transaction_timeout: Duration,
    #[command(flatten)]
    whole: WholeArgs,
    #[command(flatten)]
    schemas: EncodeArgs,
    #[arg(skip)]
    pub(crate) parser: Option<Box<dyn LineParser>>,
}

/// A line format that replaces the options for keys, headers and schemas.
pub(crate) trait LineParser: std::fmt::Debug + Send + Sync {
    fn parse(&self, line: Bytes) -> Result<Record, LineError>;
}

/// The bytes between a key and its value. Never empty.
#[derive(Debug, Clone)]
struct Separator(Vec<u8>);

impl Separator {
    /// A backslash that starts no escape stands for itself.
    fn parse(text: &str) -> Result<Self, String> {
        let hex = |digit: &u8| char::from(*digit).to_digit(16).map(|value| value as u8);
        let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
        while let Some(first) = rest.first() {
            let (byte, length) = match rest {
                [b'\\', b't', ..] => (b'\t', 2),
                [b'\\', b'n', ..] => (b'\n', 2),
                [b'\\', b'0', ..] => (0, 2),
                [b'\\', b'\\', ..] => (b'\\', 2),
                [b'\\', b'x', high, low, ..] => {
                    hex(high).zip(hex(low)).map_or((*first, 1), |(high, low)| (high << 4 | low, 4))
                }
                _ => (*first, 1),
            };
            bytes.push(byte);
            rest = &rest[length..];
        }
        if bytes.is_empty() || bytes.contains(&b'\n') {
            return Err("the separator must not be empty or contain a line feed".to_owned());
        }
        Ok(Self(bytes))
    }

    /// Splits `line` into key and value at the first separator.
    fn split(&self, line: &Bytes) -> Result<(Bytes, Bytes), LineError> {
        match line.windows(self.0.len()).position(|window| window == self.0) {
            Some(at) => Ok((line.slice(..at), line.slice(at + self.0.len()..))),
            None => Err(self.missing_from(line)),
        }
    }

    fn missing_from(&self, line: &[u8]) -> LineError {
        let separator = String::from_utf8_lossy(&self.0).escape_debug().to_string();
        if line.is_empty() {
            return LineError::Empty { separator };
        }
        let start = String::from_utf8_lossy(&line[..line.len().min(60)]).into_owned();
        LineError::NoSeparator { separator, start }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Self {
        match codec {
            Codec::None => Self::None,
            Codec::Gzip => Self::Gzip,
            Codec::Snappy => Self::Snappy,
            Codec::Lz4 => Self::Lz4,
            Codec::Zstd => Self::Zstd,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum AcksArg {
    /// Wait for all in-sync replicas
    All,
    /// Wait for the leader only
    #[value(name = "1", alias = "leader")]
    Leader,
    /// Do not wait for an acknowledgement
    #[value(name = "0", alias = "none")]
    None,
}

impl From<AcksArg> for Acks {
    fn from(acks: AcksArg) -> Self {
        match acks {
            AcksArg::All => Self::All,
            AcksArg::Leader => Self::Leader,
            AcksArg::None => Self::None,
        }
    }
}

/// How far the input may run ahead of the oldest unacknowledged line.
const MAX_IN_FLIGHT: usize = 10_000;

/// The receipts of the lines that were sent, in input order, each with [`Entry::bytes`] and
/// [`Input::position`].
#[derive(Default)]
struct InFlight(VecDeque<(Receipt, usize, Option<u64>)>);

impl InFlight {
    /// Waits for the outcome of the oldest line and adds it to `report`. Cancel-safe.
    async fn settle_oldest(&mut self, report: &mut Report) {
        let Some((receipt, bytes, line)) = self.0.front_mut() else { return };
        report.skip_to(*line);
        match receipt.outcome().await {
            Ok(_) => report.written(*bytes),
            Err(error) => report.failed(error),
        }
        self.0.pop_front();
    }

    /// Settles all lines without waiting. Those without an outcome count as unknown.
    fn abandon(&mut self, signal: &'static str, report: &mut Report) {
        while !self.0.is_empty() {
            // The task's cooperative budget would hide outcomes that are ready.
            if tokio::task::unconstrained(self.settle_oldest(report)).now_or_never().is_none() {
                report.abandoned(signal);
                self.0.pop_front();
            }
        }
    }
}

fn record_limit(text: &str) -> Result<u32, String> {
    let bytes = units::size::<u64>(text)?;
    let bytes = u32::try_from(bytes).ok().filter(|bytes| (1..=1 << 30).contains(bytes));
    bytes.ok_or_else(|| "expected a size between 1 byte and 1GiB".to_owned())
}

pub(crate) async fn run(args: ProduceArgs, shared: &Shared, out: &mut Out) -> Result<(), Failure> {
    args.whole.check()?;
    let client = &shared.client()?;
    if args.transactional_id.is_some() && args.acks != AcksArg::All {
        return Err(Failure::usage("--transactional-id requires --acks all"));
    }
    let limit_bytes = args.max_record_bytes as usize;
    let defaults = ProducerConfig::default();
    // Without idempotence, a later request could overtake one that is retried.
    let is_serial = args.whole.records && args.acks != AcksArg::All;
    let config = ProducerConfig {
        in_flight: if is_serial { 1 } else { defaults.in_flight },
        acks: args.acks.into(),
        compression: args.compression.into(),
        linger: args.linger,
        batch_bytes: args.batch_bytes,
        request_bytes: limit_bytes,
        buffer_bytes: defaults.buffer_bytes.max(limit_bytes),
        delivery_timeout: client.config().operation_timeout,
        ..defaults
    };
    // The producer would wait for a missing topic or partition until the delivery timeout.
    let topic = retrying!(client, client.deadline(), async { client.topic(&args.topic).await })?;
    partitions::select(&topic, args.partition.as_slice())?;
    let has_keys = args.key.is_some() || args.key_separator.is_some() || args.whole.records;
    let encoders = args.schemas.load(shared, &args.topic, has_keys, &args.header).await?;
    let mut input = Input::new(&args, open(&args)?, encoders);
    if args.whole.records {
        let is_compressed = args.compression != Codec::None;
        let reader = Reader::new(&args.whole, client, &topic, args.partition, is_compressed);
        input.reader = Some(reader.await);
        input.check_file().await.map_err(|cause| Failure::NotCommitted { cause: cause.into() })?;
    }
    if let Some(id) = &args.transactional_id {
        let mut transaction = TransactionConfig::new(id);
        (transaction.timeout, transaction.producer) = (args.transaction_timeout, config);
        return produce_transaction::run(transaction, &args.topic, &mut input, client, out).await;
    }
    send_input(&Producer::new(client.clone(), config), input, out).await
}

fn open(args: &ProduceArgs) -> Result<Lines, Failure> {
    let record_bytes = args.max_record_bytes as usize;
    let limit_bytes =
        if args.whole.records { whole::line_limit(record_bytes) } else { record_bytes };
    let Some(path) = &args.file else {
        return Ok(Lines::spawn(io::stdin(), args.raw, limit_bytes)?);
    };
    let file = File::open(path).map_err(|source| Failure::File { path: path.clone(), source })?;
    Ok(Lines::spawn(file, args.raw, limit_bytes)?)
}

/// Sends the input without a transaction, and reports the outcome of every line.
async fn send_input(
    producer: &Producer,
    mut input: Input<'_>,
    out: &mut Out,
) -> Result<(), Failure> {
    let args = input.args;
    let mut signals = StopSignals::install()?;
    let (mut in_flight, mut report) = (InFlight::default(), Report::default());

    let bar = progress(None, "records");
    let send_all = async {
        while !report.has_failed() {
            let next = tokio::select! {
                biased;
                () = in_flight.settle_oldest(&mut report), if !in_flight.0.is_empty() => continue,
                next = input.next(), if in_flight.0.len() < MAX_IN_FLIGHT => next,
            };
            let Some(entry) = next.map_err(|error| Some(error.into()))? else {
                return Ok(());
            };
            let Entry { record, header_names, partition, bytes } = entry;
            let sent =
                producer.send_with_header_names(&args.topic, partition, record, &header_names);
            let receipt = sent.await.map_err(|error| Some(send_failure(error)))?;
            in_flight.0.push_back((receipt, bytes, input.position));
            bar.inc(1);
        }
        Err(None)
    };
    let read: Result<(), Option<Failure>> = tokio::select! {
        biased;
        signal = signals.next() => Err(Some(Failure::Interrupted(signal))),
        read = send_all => read,
    };
    let settle_all = async {
        producer.flush().await;
        while !in_flight.0.is_empty() {
            in_flight.settle_oldest(&mut report).await;
        }
    };
    tokio::select! {
        () = settle_all => {}
        signal = signals.next() => in_flight.abandon(signal, &mut report),
    }
    bar.finish_and_clear();
    if let Err(cause) = read {
        report.skip_to(input.position);
        report.stopped_reading(cause);
    }
    input.print_warnings();
    report.finish(&args.topic, args.acks.into(), out)
}

pub(crate) fn send_failure(error: ClientError) -> Failure {
    match error {
        ClientError::RecordTooLarge { limit_bytes, .. } => {
            LineError::TooLong { limit_bytes }.into()
        }
        other => other.into(),
    }
}

type Check = fn(&[u8]) -> bool;

/// Signs that a text file is not what the user thinks. The bytes are still sent unchanged.
const SUSPICIOUS: [(Check, &str); 4] = [
    (|line| str::from_utf8(line).is_err(), "is not valid UTF-8"),
    (|line| line.contains(&b'\r'), "contains a CR, which does not end a line without an LF"),
    (|line| line.starts_with(b"\xef\xbb\xbf"), "starts with a byte order mark"),
    (whole::is_exported, "is output of 'ottla consume', which --records would unpack"),
];

/// A record of the input.
pub(crate) struct Entry {
    pub(super) record: Record,
    /// The exact names of the record's first headers. Empty if all are UTF-8.
    pub(super) header_names: Vec<Bytes>,
    pub(super) partition: Option<i32>,
    /// The size of the line or, with `--records`, of the key, the value and the headers' values.
    pub(super) bytes: usize,
}

/// Turns lines into records.
pub(crate) struct Input<'a> {
    args: &'a ProduceArgs,
    lines: Lines,
    encoders: Encoders,
    headers: Vec<Header>,
    line_number: u64,
    /// Present with `--records`.
    reader: Option<Reader<'a>>,
    /// The line of the latest record or error. Only `--records` needs it, because it skips lines.
    position: Option<u64>,
    /// Whether a keyed or JSON input had an empty line. That is an error unless only empty lines
    /// follow.
    after_empty_line: bool,
    /// For each entry of [`SUSPICIOUS`], a warning about the first line that matches.
    warnings: [Option<String>; SUSPICIOUS.len()],
}

impl<'a> Input<'a> {
    fn new(args: &'a ProduceArgs, lines: Lines, encoders: Encoders) -> Self {
        let header = |(name, value): &(String, String)| Header {
            name: Arc::from(name.as_str()),
            value: Some(value.clone().into()),
        };
        let (headers, warnings) = (args.header.iter().map(header).collect(), Default::default());
        Self {
            args,
            lines,
            encoders,
            headers,
            line_number: 0,
            reader: None,
            position: None,
            after_empty_line: false,
            warnings,
        }
    }

    /// Reads a regular file to its end and opens it again, so that a bad file writes nothing.
    async fn check_file(&mut self) -> Result<(), Failure> {
        if self.args.file.as_ref().is_some_and(|path| path.is_file()) {
            while self.next_or_located_error().await?.is_some() {}
            (self.lines, self.line_number, self.position) = (open(self.args)?, 0, None);
        }
        Ok(())
    }

    /// Like [`Self::next`], for a caller that has no [`Report`] to name the line.
    pub(super) async fn next_or_located_error(&mut self) -> Result<Option<Entry>, Failure> {
        let next = self.next().await.map_err(Failure::Line);
        next.map_err(|cause| match self.position {
            Some(line) => Failure::AtLine { line, cause: Box::new(cause) },
            None => cause,
        })
    }

    /// The next record, or `None` at the end of the input. Cancel-safe.
    async fn next(&mut self) -> Result<Option<Entry>, LineError> {
        let Some(reader) = &mut self.reader else { return self.next_text().await };
        let limit_bytes = self.args.max_record_bytes as usize;
        loop {
            self.position = Some(self.line_number + 1);
            let line = match self.lines.next().await {
                Err(LineError::TooLong { .. }) => return Err(LineError::TooLong { limit_bytes }),
                line => line?,
            };
            let Some(line) = line else {
                reader.finish()?;
                return Ok(None);
            };
            self.line_number += 1;
            if let Some(entry) = reader.read(&line, &self.headers, &mut self.encoders)? {
                if entry.record.size_bytes() > limit_bytes {
                    return Err(LineError::TooLong { limit_bytes });
                }
                return Ok(Some(entry));
            }
        }
    }

    async fn next_text(&mut self) -> Result<Option<Entry>, LineError> {
        let args = self.args;
        loop {
            let line = self.lines.next().await;
            let has_content = !line.as_ref().is_ok_and(|l| l.as_ref().is_none_or(Bytes::is_empty));
            if self.after_empty_line && has_content {
                return Err(match &args.key_separator {
                    Some(separator) => separator.missing_from(b""),
                    None => LineError::Invalid { part: "value", cause: "is empty".to_owned() },
                });
            }
            let Some(line) = line? else { return Ok(None) };
            self.line_number += 1;
            let (partition, bytes) = (args.partition, line.len());
            if let Some(parser) = &args.parser {
                let record = parser.parse(line)?;
                return Ok(Some(Entry { record, header_names: Vec::new(), partition, bytes }));
            }
            let needs_json = self.encoders.encodes(Part::Value) && !args.empty_is_null;
            if line.is_empty() && (needs_json || args.key_separator.is_some()) {
                self.after_empty_line = true;
                continue;
            }
            let (key, value) = match &args.key_separator {
                None => (args.key.clone().map(Bytes::from), line.clone()),
                Some(separator) => separator.split(&line).map(|(key, value)| (Some(key), value))?,
            };
            if !args.raw {
                self.inspect(&line);
            }
            let value = if args.empty_is_null && value.is_empty() { None } else { Some(value) };
            let (headers, timestamp_ms) = (self.headers.clone(), SystemClock.wall_ms());
            let record = Record { key, value, headers, timestamp_ms };
            let record = self.encoders.encode(record, self.line_number)?;
            return Ok(Some(Entry { record, header_names: Vec::new(), partition, bytes }));
        }
    }

    pub(crate) fn print_warnings(&self) {
        self.warnings.iter().flatten().for_each(|warning| warn(warning));
    }

    fn inspect(&mut self, line: &[u8]) {
        for ((matches, problem), warning) in SUSPICIOUS.iter().zip(&mut self.warnings) {
            if warning.is_none() && matches(line) {
                *warning = Some(format!(
                    "line {} {problem}; such lines are sent unchanged (--raw hides this warning)",
                    self.line_number
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_separator_may_contain_escapes() {
        for (text, bytes) in [
            (r"\t", &b"\t"[..]),
            ("\t", b"\t"),
            (r"\0\x1f\xFF", b"\0\x1f\xff"),
            (r"\\t", br"\t"),
            (r"\", br"\"),
            (r"\|\xzz", br"\|\xzz"),
            ("\u{a7}:", b"\xc2\xa7:"),
        ] {
            assert_eq!(Separator::parse(text).unwrap().0, bytes, "{text}");
        }
        assert!(Separator::parse("").is_err() && Separator::parse(r"\n").is_err());
    }
}
