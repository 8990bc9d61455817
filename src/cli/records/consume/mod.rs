//! `consume`: prints records, and commits for a group only those that were printed.
//!
//! The consumer commits inside `poll` (periodically and before a rebalance) and in `close`. Each
//! fetch is fully written before the next `poll`, and unprinted records are taken back before
//! `close`. With `--commit-skipped`, a commit also passes the records that a search left out, but
//! never an unprinted match. A share group acknowledges single records instead; see [`share`].

mod release;
pub(super) mod select;
mod share;

use std::{collections::BTreeMap, fs::File, io, os::fd::AsFd as _, sync::Arc, time::Duration};

use clap::{Args, ValueEnum};
use ottla_client::{
    Assignor, Client, Consumer, ConsumerConfig, Fetched, GroupConfig, OffsetSpec, Partition,
    WireError, retrying,
};
use ottla_core::protocol::batch::Record;
use tokio::time::Instant;

use self::select::{SelectArgs, Selector};
use super::{
    printer::{Page, Printer},
    record_format::{Piece, RecordFormat},
    tail,
    whole::{END_LINE, ExportStart},
};
use crate::{
    Shared,
    common::{
        failure::Failure,
        output::{Out, warn},
        partitions,
        signals::StopSignals,
        times,
    },
    schema::{DecodeArgs, Decoder},
};

/// How often the exit conditions are checked while no records arrive.
const POLL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct ConsumeArgs {
    /// Topic to consume from
    topic: String,
    /// Partitions to consume, separated by commas (default: all)
    #[arg(short, long, value_delimiter = ',', conflicts_with = "group")]
    partition: Vec<i32>,
    #[command(flatten)]
    start: Start,
    /// Join this consumer group and commit the offsets of printed records
    #[arg(short, long)]
    group: Option<String>,
    /// Partition assignment strategy: range or roundrobin
    #[arg(long, default_value = "range", requires = "group", value_parser = assignor)]
    assignor: Assignor,
    #[command(flatten)]
    share: share::ShareArgs,
    /// Exit after printing this many records
    #[arg(short = 'n', long, alias = "max-messages", value_name = "COUNT")]
    max_records: Option<u64>,
    /// Exit at the end offsets that the partitions had when the command started
    #[arg(long, conflicts_with = "group")]
    until_end: bool,
    /// With --last, keep printing new records until interrupted
    #[arg(long, requires = "last", conflicts_with = "until_end")]
    follow: bool,
    /// Exit once all assigned partitions are read to their end and no record has arrived for this
    /// long
    #[arg(long, value_parser = times::duration, value_name = "DURATION")]
    idle_timeout: Option<Duration>,
    /// Record format: %t topic, %p partition, %o offset, %T timestamp, %k key, %v value, %h
    /// headers, %d delivery count in a share group; escapes: %%, \n, \t, \0 and \\
    #[arg(short, long, default_value = "%v\\n")]
    format: String,
    /// Print whole records as JSON Lines for 'ottla produce --records', between lines that mark the
    /// start and the end; the default isolation level is then read_committed
    #[arg(long, conflicts_with_all = ["format", "share_group"])]
    records: bool,
    /// Which records of transactions to print
    #[arg(
        long,
        value_enum,
        value_name = "LEVEL",
        default_value_t = Isolation::ReadUncommitted,
        default_value_if("records", "true", "read_committed")
    )]
    isolation_level: Isolation,
    /// Short for --isolation-level read_committed
    #[arg(long, conflicts_with = "isolation_level")]
    read_committed: bool,
    #[command(flatten)]
    select: SelectArgs,
    #[command(flatten)]
    schemas: DecodeArgs,
    #[arg(skip)]
    pub(crate) formatter: Option<Arc<dyn Formatter>>,
}

/// A record format that replaces `--format` and decoding, except in a share group.
pub(crate) trait Formatter: std::fmt::Debug + Send + Sync {
    /// Appends `records`, which are part of `fetched`. Returns the offset of each, and its end
    /// position in `bytes`.
    fn write(
        &self,
        fetched: &Fetched,
        records: &[Record],
        bytes: &mut Vec<u8>,
    ) -> Result<Vec<(i64, usize)>, Failure>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Isolation {
    /// Include the records of open and aborted transactions
    #[value(alias = "read-uncommitted")]
    ReadUncommitted,
    /// Skip aborted transactions, and wait for open ones
    #[value(alias = "read-committed")]
    ReadCommitted,
}

#[derive(Debug, Args)]
#[group(multiple = false)]
struct Start {
    /// Start at the earliest offset; with --group, only for partitions without a committed offset
    #[arg(long)]
    from_beginning: bool,
    /// Start at this offset
    #[arg(long, conflicts_with = "group", value_name = "OFFSET")]
    offset: Option<i64>,
    /// Start at the first record at or after this time (epoch milliseconds, epoch seconds such
    /// as 1769860800s, or 2026-01-31T12:00:00Z)
    #[arg(long, conflicts_with = "group", value_name = "TIME", value_parser = times::timestamp_ms)]
    from_timestamp: Option<i64>,
    /// Start at the first record that is at most this old, such as 15m, 2h or 7d
    #[arg(long, conflicts_with = "group", value_name = "DURATION", value_parser = times::age)]
    since: Option<Duration>,
    /// Print the newest COUNT records of the selected partitions together, then exit
    #[arg(
        long,
        conflicts_with = "group",
        value_name = "COUNT",
        value_parser = clap::value_parser!(u32).range(..=tail::MAX_COUNT)
    )]
    last: Option<u32>,
}

fn assignor(text: &str) -> Result<Assignor, String> {
    match text {
        "range" => Ok(Assignor::Range),
        "roundrobin" => Ok(Assignor::RoundRobin),
        _ => Err("expected range or roundrobin".to_owned()),
    }
}

pub(crate) async fn run(mut args: ConsumeArgs, shared: &Shared, out: &Out) -> Result<(), Failure> {
    let pieces = Piece::parse(&args.format).map_err(Failure::usage)?;
    share::check(&args, &pieces)?;
    let mut selector = Selector::new(&args)?;
    let (client, mut decoder) = (&shared.client()?, args.schemas.decoder(shared)?);
    args.until_end |= args.start.last.is_some() && !args.follow;
    let is_json = out.is_json() || args.records;
    let format = if is_json { RecordFormat::Json } else { RecordFormat::Template(pieces) };
    let stdout = io::stdout().as_fd().try_clone_to_owned().map(File::from);
    let mut printer = stdout.and_then(Printer::new).map_err(Failure::Output)?;
    if let Some(group) = &args.share.share_group {
        return share::run(group, &args, client, format, decoder, printer).await;
    }
    let export = describe_export(&args, client).await?;
    let must_finish = export.as_ref().is_some_and(|export| export.has_end);
    let (mut consumer, ends) = start(&args, client, &mut selector, &mut decoder).await?;
    let mut signals = StopSignals::install()?;

    let reader_exited = printer.closed();
    let mut session = Session {
        args: &args,
        format,
        selector,
        decoder,
        ends,
        remaining: args.max_records.unwrap_or(u64::MAX),
        timeout: client.config().operation_timeout,
    };
    let printed = tokio::select! {
        biased;
        signal = signals.next() => {
            if must_finish { Err(Failure::Interrupted(signal)) } else { Ok(()) }
        }
        () = reader_exited => Ok(()),
        printed = session.print_with_markers(export, &mut consumer, &mut printer) => match printed {
            Err(Failure::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            printed => printed,
        },
    };
    printer.stop().await;
    let printed = printed.and(session.decoder.map_or(Ok(()), Decoder::finish));
    let Some(group) = &args.group else { return printed };

    for (partition, offset) in printer.unprinted(consumer.assignments()).await {
        consumer.take_back(&partition, offset);
    }
    let closed = tokio::select! {
        closed = consumer.close() => closed.map_err(Failure::Client),
        signal = signals.next() => Err(Failure::Interrupted(signal)),
    };
    let closed =
        closed.map_err(|cause| Failure::Commit { group: group.clone(), cause: cause.into() });
    if let (Err(_), Err(also)) = (&printed, &closed) {
        warn(&also.to_string());
    }
    printed.and(closed)
}

/// The first line of the output with `--records`.
async fn describe_export(
    args: &ConsumeArgs,
    client: &Client,
) -> Result<Option<ExportStart>, Failure> {
    if !args.records {
        return Ok(None);
    }
    let topic = retrying!(client, client.deadline(), async { client.topic(&args.topic).await })?;
    let has_end = args.until_end || args.max_records.is_some() || args.idle_timeout.is_some();
    Ok(Some(ExportStart { topic: args.topic.clone(), partitions: topic.partitions.len(), has_end }))
}

async fn warn_if_missing(topic: &str, client: &Client) {
    if let Err(error) = client.topic(topic).await
        && error.wire() == Some(WireError::UnknownTopicOrPartition)
    {
        warn(&format!("topic {topic} does not exist; waiting for it to be created"));
    }
}

/// Creates the consumer. With `--until-end`, also returns the end offsets.
async fn start(
    args: &ConsumeArgs,
    client: &Client,
    selector: &mut Selector,
    decoder: &mut Option<Decoder>,
) -> Result<(Consumer, BTreeMap<Partition, i64>), Failure> {
    let Start { from_beginning, offset, from_timestamp, since, last } = args.start;
    let from_timestamp = from_timestamp.or_else(|| since.map(times::ago_ms));
    let reset = if from_beginning { OffsetSpec::Earliest } else { OffsetSpec::Latest };
    let defaults = ConsumerConfig::default();
    let read_committed = args.read_committed || args.isolation_level == Isolation::ReadCommitted;
    // A reset would hide from a copy that retention has deleted records ahead of it.
    let may_reset = offset.is_none() && (!args.records || args.group.is_some());
    let config = ConsumerConfig {
        read_committed,
        reset: may_reset.then_some(reset),
        // Only an empty fetch response proves that a partition is idle.
        max_wait: defaults.max_wait.min(args.idle_timeout.unwrap_or(Duration::MAX)),
        ..defaults
    };
    let mut consumer = Consumer::new(client.clone(), config);
    if let Some(group) = &args.group {
        warn_if_missing(&args.topic, client).await;
        let group = GroupConfig { assignor: args.assignor, ..GroupConfig::new(group) };
        consumer.subscribe(&[&args.topic], group);
        return Ok((consumer, BTreeMap::new()));
    }

    let topic = retrying!(client, client.deadline(), async { client.topic(&args.topic).await })?;
    let partitions = partitions::select(&topic, &args.partition)?;
    let list = async |spec| partitions::offsets(client, &partitions, spec).await;
    let mut found = match from_timestamp {
        Some(timestamp_ms) => list(OffsetSpec::Timestamp(timestamp_ms)).await?,
        None if from_beginning || offset.is_some() || last.is_some() => {
            list(OffsetSpec::Earliest).await?
        }
        None => BTreeMap::new(),
    };
    let high_watermarks = list(OffsetSpec::Latest).await?;
    let mut ends = high_watermarks.clone();
    if read_committed {
        let specs: Vec<_> = partitions.iter().map(|it| (it.clone(), OffsetSpec::Latest)).collect();
        let stable = client.list_stable_offsets(&specs).await?;
        ends.extend(stable.into_iter().filter_map(|(partition, end)| Some((partition, end?))));
    }
    let is_held_back =
        |partition: &&Partition| ends.get(*partition) < high_watermarks.get(*partition);
    if args.records
        && args.until_end
        && let Some(partition) = partitions.iter().find(is_held_back)
    {
        warn(&format!(
            "{partition} has an open transaction, and its later records are not printed; 'ottla \
             txn list' shows the open transactions"
        ));
    }
    if let Some(count) = last {
        let ranges = found.into_iter().filter_map(|(partition, start)| {
            let end = *ends.get(&partition)?;
            Some((partition, start..end))
        });
        let (ranges, count) = (ranges.collect(), count as usize);
        found = tail::starts(client, ranges, count, read_committed, selector, decoder).await?;
    }
    let mut positions = Vec::new();
    for partition in partitions.iter().cloned() {
        let end = ends.get(&partition).copied().unwrap_or(0);
        // A time after the newest record means the end.
        let start = found.get(&partition).copied().unwrap_or(end);
        // An offset inside an open transaction is valid, although it cannot be read yet.
        let end = high_watermarks.get(&partition).map_or(end, |watermark| end.max(*watermark));
        if let Some(offset) = offset.filter(|offset| !(start..=end).contains(offset)) {
            return Err(Failure::OffsetOutOfRange { partition, offset, start, end });
        }
        positions.push((partition, offset.unwrap_or(start)));
    }
    if args.until_end && !from_beginning && offset.or(from_timestamp).is_none() && last.is_none() {
        warn("--until-end prints nothing without a start such as --from-beginning or --since");
    }
    consumer.assign(positions);
    Ok((consumer, if args.until_end { ends } else { BTreeMap::new() }))
}

struct Session<'a> {
    args: &'a ConsumeArgs,
    format: RecordFormat,
    selector: Selector,
    decoder: Option<Decoder>,
    /// Empty without `--until-end`.
    ends: BTreeMap<Partition, i64>,
    /// How many more records may be printed.
    remaining: u64,
    /// How long an unreadable partition may delay the exit.
    timeout: Duration,
}

impl Session<'_> {
    /// Like [`Self::print_all`], between the first and the last line of `export` if there is one.
    async fn print_with_markers(
        &mut self,
        export: Option<ExportStart>,
        consumer: &mut Consumer,
        printer: &mut Printer,
    ) -> Result<(), Failure> {
        let Some(export) = export else { return self.print_all(consumer, printer).await };
        printer.print_text(&export.to_line()).await.map_err(Failure::Output)?;
        self.print_all(consumer, printer).await?;
        printer.print_text(END_LINE).await.map_err(Failure::Output)
    }

    /// Prints records until an exit condition holds.
    async fn print_all(
        &mut self,
        consumer: &mut Consumer,
        printer: &mut Printer,
    ) -> Result<(), Failure> {
        let (mut idle_since, mut healthy_at) = (Instant::now(), Instant::now());
        while self.remaining > 0 && !self.is_at_end(consumer) {
            let assignment = consumer.assignments();
            let polled = consumer.poll(POLL).await?;
            let is_active = polled.is_some() || consumer.assignments() != assignment;
            if let Some(fetched) = polled {
                let page = self.format_page(&fetched, consumer).await?;
                if !page.records.is_empty() {
                    printer.print(page).await.map_err(Failure::Output)?;
                }
            }
            if is_active {
                (idle_since, healthy_at) = (Instant::now(), Instant::now());
                continue;
            }
            let is_idle = self.args.idle_timeout.is_some_and(|idle| idle_since.elapsed() >= idle);
            if consumer.is_caught_up() {
                if is_idle {
                    return Ok(());
                }
                healthy_at = Instant::now();
            } else if (is_idle || self.args.until_end) && healthy_at.elapsed() >= self.timeout {
                return Err(Failure::Incomplete {
                    missing: format!("topic {} was not read to its end", self.args.topic),
                    cause: consumer.fetch_error().cloned(),
                });
            }
        }
        Ok(())
    }

    fn is_at_end(&self, consumer: &Consumer) -> bool {
        let positions = consumer.positions();
        self.args.until_end
            && !consumer.has_ready()
            && self.ends.iter().all(|(p, end)| positions.get(p).is_none_or(|at| at >= end))
    }

    /// Formats the records that are to be printed, and takes back those after the limit or the end. After an error or a
    /// cancellation, the whole fetch is taken back.
    async fn format_page(
        &mut self,
        fetched: &Fetched,
        consumer: &mut Consumer,
    ) -> Result<Page, Failure> {
        let partition = &fetched.partition;
        let after_fetch = consumer.delivered().get(partition).copied().unwrap_or(fetched.from);
        consumer.take_back(partition, fetched.from);
        let end = self.ends.get(partition).copied().unwrap_or(i64::MAX);
        let (mut wanted, mut next) = (Vec::new(), after_fetch);
        for record in fetched.raw_records()? {
            if record.offset.0 >= end || wanted.len() as u64 == self.remaining {
                next = record.offset.0;
                break;
            }
            if self.selector.selects(&record, &mut self.decoder).await? {
                wanted.push(record);
            }
        }
        if let Some(decoder) = &mut self.decoder {
            decoder.load(&wanted).await?;
        }
        let (mut bytes, mut records) = (Vec::new(), Vec::new());
        if let Some(formatter) = &self.args.formatter {
            records = formatter.write(fetched, &wanted, &mut bytes)?;
        } else {
            for record in &wanted {
                let decoded =
                    self.decoder.as_mut().map(|decoder| decoder.decode(partition, record));
                self.format.write(
                    partition,
                    record,
                    None,
                    decoded.filter(|_| !self.args.records).unwrap_or_default(),
                    &mut bytes,
                )?;
                records.push((record.offset.0, bytes.len()));
            }
        }
        self.remaining -= wanted.len() as u64;
        consumer.take_back(partition, next);
        let assignment = consumer.assignments();
        Ok(Page { partition: partition.clone(), assignment, bytes, records })
    }
}
