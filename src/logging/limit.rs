//! Limits each statement that logs a warning, so that no client or peer can fill the log.
//!
//! A statement has a burst, for the warnings of a start or of one fault in many partitions. Errors and
//! audit events are never limited here.

use std::{
    fmt,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tracing::{Event, Level, Subscriber, callsite::Identifier};
use tracing_subscriber::{
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    registry::LookupSpan,
};

use crate::{AUDIT_CHANGE, AUDIT_EVENT, notice};

pub(crate) const BURST: u32 = 100;
/// A statement regains one line of its burst in this time.
const INTERVAL: Duration = Duration::from_secs(10);

/// The token bucket of one statement.
struct Bucket {
    /// When the whole burst is available again.
    full_at: Instant,
    suppressed: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Admission {
    Write,
    /// The limit is reached, or it has suppressed this many lines since the previous one.
    WriteWithNotice(u64),
    Suppress,
}

impl Bucket {
    fn admit(&mut self, now: Instant) -> Admission {
        let limit = now + INTERVAL * BURST;
        let full_at = self.full_at.max(now) + INTERVAL;
        if full_at > limit {
            self.suppressed += 1;
            return Admission::Suppress;
        }
        self.full_at = full_at;
        match std::mem::take(&mut self.suppressed) {
            0 if full_at + INTERVAL <= limit => Admission::Write,
            suppressed => Admission::WriteWithNotice(suppressed),
        }
    }
}

/// Wraps the format of events. It writes nothing for a suppressed one.
pub(crate) struct Limited<F> {
    format: F,
    is_json: bool,
    /// One entry for each statement that has warned, of a few hundred in the program.
    buckets: Mutex<Vec<(Identifier, Bucket)>>,
}

impl<F> Limited<F> {
    pub(crate) fn new(format: F, is_json: bool) -> Self {
        Self { format, is_json, buckets: Mutex::default() }
    }

    fn admit(&self, event: &Event<'_>) -> Admission {
        let metadata = event.metadata();
        if *metadata.level() != Level::WARN || matches!(metadata.name(), AUDIT_CHANGE | AUDIT_EVENT)
        {
            return Admission::Write;
        }
        let (statement, now) = (metadata.callsite(), Instant::now());
        let mut buckets = self.buckets.lock();
        let at = buckets.iter().position(|(known, _)| *known == statement).unwrap_or(buckets.len());
        if at == buckets.len() {
            buckets.push((statement, Bucket { full_at: now, suppressed: 0 }));
        }
        buckets[at].1.admit(now)
    }
}

impl<S, N, F> FormatEvent<S, N> for Limited<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut output: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        const MESSAGE: &str = "the previous warning repeats, and is limited to one line in 10 s";
        match self.admit(event) {
            Admission::Write => self.format.format_event(context, output, event),
            Admission::WriteWithNotice(suppressed) => {
                self.format.format_event(context, output.by_ref(), event)?;
                output.write_str(&notice(self.is_json, MESSAGE, &[("suppressed", suppressed)]))
            }
            Admission::Suppress => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_regains_its_burst_and_reports_what_it_suppressed() {
        let start = Instant::now();
        let mut bucket = Bucket { full_at: start, suppressed: 0 };
        for now in [start, start + INTERVAL * 10 * BURST] {
            for _ in 1..BURST {
                assert_eq!(bucket.admit(now), Admission::Write);
            }
            assert_eq!(bucket.admit(now), Admission::WriteWithNotice(0));
            assert_eq!(bucket.admit(now), Admission::Suppress);
            assert_eq!(bucket.admit(now + INTERVAL / 2), Admission::Suppress);
            assert_eq!(bucket.admit(now + INTERVAL), Admission::WriteWithNotice(2));
        }
    }
}
