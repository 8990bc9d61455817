//! `audit`: prints recent events from the audit topic, and optionally follows it.

use std::{collections::VecDeque, ops::Range, time::Duration};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use ottla_client::{
    Client, ConsumedRecord, Consumer, ConsumerConfig, OffsetSpec, Partition, WireError, retrying,
};
use ottla_metadata::AUDIT_TOPIC;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::common::{
    failure::Failure,
    output::{Out, warn},
    partitions, times,
};

/// How long a fetch waits at the end of the topic.
const POLL: Duration = Duration::from_millis(200);
/// The search for recent events reads backwards in windows that double within this range of offsets.
const WINDOWS: Range<i64> = 1_000..64_000;

#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// Print at most this many recent events
    #[arg(short = 'n', long, default_value_t = 100, value_name = "COUNT")]
    limit: usize,
    /// Keep printing new events until interrupted
    #[arg(short, long)]
    follow: bool,
    /// Only events at or after this time (epoch milliseconds, or 2026-01-31T12:00:00Z)
    #[arg(long, value_name = "TIME", value_parser = times::timestamp_ms)]
    from_timestamp: Option<i64>,
    /// Only events of this principal; a plain name means User:NAME
    #[arg(long)]
    principal: Option<String>,
    /// Only events of these kinds, separated by commas
    #[arg(long, value_enum, value_delimiter = ',')]
    kind: Vec<Kind>,
    /// Print each event as one line of JSON, like --output json
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// Successful and failed logins
    Login,
    /// Operations that the authorizer denied
    Denial,
    /// Admin changes
    Change,
    /// Reads for a masked view of the console
    Masked,
}

/// The fields that are filtered on or printed as text.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Event {
    time: String,
    node: u32,
    kind: String,
    outcome: String,
    principal: String,
    address: String,
    action: String,
    resource: String,
    detail: String,
    error: String,
    count: u64,
}

impl Event {
    /// One line for a terminal. Clients chose some of the text, so control characters are escaped.
    fn line(&self) -> String {
        let Self { time, node, kind, outcome, action, resource, detail, error, count, .. } = self;
        let [principal, address] =
            [&self.principal, &self.address].map(|text| if text.is_empty() { "-" } else { text });
        let mut line = format!(
            "{time}  node {node}  {kind:<6}  {outcome:<7}  {principal:<16}  {address:<15}  {action}"
        );
        let count = if *count > 1 { format!("({count} times)") } else { String::new() };
        for part in [resource, detail, error, &count].into_iter().filter(|part| !part.is_empty()) {
            line.extend(["  ", part]);
        }
        let mut escaped = String::with_capacity(line.len());
        for character in line.chars() {
            match character {
                '"' | '\'' | '\\' => escaped.push(character),
                _ => escaped.extend(character.escape_debug()),
            }
        }
        escaped
    }
}

impl AuditArgs {
    /// The output line of a record, if it passes the filters.
    fn line(&self, record: &ConsumedRecord) -> Option<Bytes> {
        let value = record.value.clone().unwrap_or_default();
        let parsed = serde_json::from_slice::<Event>(&value).ok();
        let Some(event) = parsed.filter(|_| !value.contains(&b'\n')) else {
            warn(&format!("skipping offset {}, which is not an audit event", record.offset));
            return None;
        };
        let is_principal = |wanted: &String| {
            event.principal == *wanted || event.principal.strip_prefix("User:") == Some(wanted)
        };
        let is_kind = |kind| self.kind.contains(&kind);
        let is_wanted = self.principal.as_ref().is_none_or(is_principal)
            && (self.kind.is_empty() || Kind::from_str(&event.kind, false).is_ok_and(is_kind))
            && self.from_timestamp.is_none_or(|from_ms| record.timestamp_ms >= from_ms);
        is_wanted.then(|| if self.json { value } else { event.line().into() })
    }
}

pub(crate) async fn run(
    mut args: AuditArgs,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    args.json |= out.is_json();
    let is_new = await_topic(client, args.follow).await?;
    let partition = Partition::new(AUDIT_TOPIC, 0);
    let offset = async |spec| {
        let found = partitions::offsets(client, std::slice::from_ref(&partition), spec).await?;
        Ok::<_, Failure>(found.get(&partition).copied())
    };
    let first = offset(args.from_timestamp.map_or(OffsetSpec::Earliest, OffsetSpec::Timestamp));
    let first = first.await?;
    // All events of a topic that appeared while following are new.
    let end = if is_new { 0 } else { offset(OffsetSpec::Latest).await?.unwrap_or(0) };
    let config =
        ConsumerConfig { max_wait: POLL, reset: Some(OffsetSpec::Earliest), ..Default::default() };
    let mut reader = Reader {
        consumer: Consumer::new(client.clone(), config),
        partition,
        args: &args,
        timeout: client.config().operation_timeout,
    };
    print(out, reader.recent(first.unwrap_or(end)..end).await?)?;
    if !args.follow {
        return Ok(());
    }
    reader.consumer.assign([(reader.partition.clone(), end)]);
    while !out.is_closed() {
        if let Some(fetched) = reader.consumer.poll(POLL).await? {
            print(out, fetched.records()?.iter().filter_map(|record| args.line(record)))?;
        }
    }
    Ok(())
}

/// Checks that the topic exists, or waits for it if `follow` is set. Returns whether it waited.
async fn await_topic(client: &Client, follow: bool) -> Result<bool, Failure> {
    let mut has_waited = false;
    loop {
        match retrying!(client, client.deadline(), async { client.topic(AUDIT_TOPIC).await }) {
            Ok(_) => return Ok(has_waited),
            Err(error) if error.wire() != Some(WireError::UnknownTopicOrPartition) => {
                return Err(error.into());
            }
            Err(_) if !follow => return Err(Failure::NoAuditTopic),
            Err(_) if has_waited => sleep(POLL).await,
            Err(_) => {
                warn(&format!("topic {AUDIT_TOPIC} does not exist; waiting for the first event"));
                has_waited = true;
            }
        }
    }
}

fn print(out: &mut Out, lines: impl IntoIterator<Item = Bytes>) -> Result<(), Failure> {
    out.write(|writer| {
        let mut lines = lines.into_iter();
        lines.try_for_each(|line| writer.write_all(&line).and_then(|()| writeln!(writer)))
    })
}

struct Reader<'a> {
    consumer: Consumer,
    partition: Partition,
    args: &'a AuditArgs,
    /// How long the partition may be unreadable.
    timeout: Duration,
}

impl Reader<'_> {
    /// The lines of the last matching events in `offsets`, oldest first.
    async fn recent(&mut self, offsets: Range<i64>) -> Result<VecDeque<Bytes>, Failure> {
        let (mut lines, mut end, mut window) = (VecDeque::new(), offsets.end, WINDOWS.start);
        while lines.len() < self.args.limit && end > offsets.start {
            let start = offsets.start.max(end - window);
            let mut earlier = self.last(start..end, self.args.limit - lines.len()).await?;
            earlier.append(&mut lines);
            (lines, end, window) = (earlier, start, WINDOWS.end.min(window * 2));
        }
        Ok(lines)
    }

    /// Reads `offsets` and returns the lines of the last `limit` matching events.
    async fn last(
        &mut self,
        offsets: Range<i64>,
        limit: usize,
    ) -> Result<VecDeque<Bytes>, Failure> {
        self.consumer.assign([(self.partition.clone(), offsets.start)]);
        let (mut lines, mut progress_at) = (VecDeque::new(), Instant::now());
        while self.consumer.has_ready()
            || self.consumer.positions().values().any(|position| *position < offsets.end)
        {
            if let Some(fetched) = self.consumer.poll(POLL).await? {
                let records = fetched.records()?;
                let within = records.iter().filter(|record| offsets.contains(&record.offset));
                lines.extend(within.filter_map(|record| self.args.line(record)));
                lines.drain(..lines.len().saturating_sub(limit));
                progress_at = Instant::now();
            } else if progress_at.elapsed() >= self.timeout {
                return Err(Failure::Incomplete {
                    missing: format!("topic {AUDIT_TOPIC} was not read to its end"),
                    cause: self.consumer.fetch_error().cloned(),
                });
            }
        }
        Ok(lines)
    }
}
