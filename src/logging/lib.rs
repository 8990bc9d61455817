//! Standard error and standard output of a node, a connector worker and a SQL server.
//!
//! A write blocks for as long as its pipe is not read. Each stream therefore has a bounded queue
//! and a thread of its own, and only [`flush`] waits for the reader. Once the log has started, a
//! server must not write to either stream in another way.

#![expect(clippy::disallowed_methods, reason = "waits for a real reader, and is never simulated")]

mod captured;
mod escape;
mod limit;
mod queue;
#[cfg(test)]
mod tests;

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::{self, IsTerminal as _, Write as _},
    panic,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::{
    Layer,
    fmt::{
        self, MakeWriter,
        format::Writer,
        time::{FormatTime as _, SystemTime},
    },
    registry::LookupSpan,
};

pub use self::{captured::CapturedLogs, escape::EscapedFields};
use self::{
    escape::{Escaped, EscapedJson},
    limit::Limited,
    queue::{Class, Queue},
};

/// The `name` of the audit event for an applied change.
pub const AUDIT_CHANGE: &str = "audit change";
/// The `name` of every other audit event.
pub const AUDIT_EVENT: &str = "audit event";
/// The name and the help text of the metric for [`dropped_lines`].
pub const DROPPED_METRIC: (&str, &str) =
    ("ottla_logging_dropped_lines_total", "Log lines that standard error did not accept in time.");

/// The steps of a flush: the classes that each step drops, and how long it then waits.
const FLUSH_STEPS: [(&[Class], Duration); 3] = [
    (&[], Duration::from_secs(2)),
    (&[Class::Ordinary], Duration::from_secs(1)),
    (
        &[Class::Ordinary, Class::AuditEvent, Class::AuditChange, Class::Error],
        Duration::from_secs(2),
    ),
];
/// How long text for standard output waits for the log lines that precede it.
const ORDER_TIMEOUT: Duration = Duration::from_secs(1);

static STDERR: OnceLock<Arc<Queue>> = OnceLock::new();
static STDOUT: OnceLock<Arc<Queue>> = OnceLock::new();
static IS_JSON: AtomicBool = AtomicBool::new(false);
static IS_FLUSHED: AtomicBool = AtomicBool::new(false);

/// Covers a panic of the main thread, and a program that embeds a server and calls no [`flush`].
/// With glibc, `exit` runs the thread-local destructors of the calling thread.
struct FlushAtExit;

impl Drop for FlushAtExit {
    fn drop(&mut self) {
        if !IS_FLUSHED.load(Relaxed) {
            flush();
        }
    }
}

/// Starts the thread that writes to standard error, unless it runs already.
pub fn start() {
    thread_local!(static AT_EXIT: FlushAtExit = const { FlushAtExit });
    STDERR.get_or_init(|| {
        AT_EXIT.with(|_| ());
        // These writes bypass the standard library's lock of the stream.
        Queue::spawn("ottla-stderr", |bytes| Ok(rustix::io::write(io::stderr(), bytes)?))
    });
}

/// Starts the log, and returns the layer that formats each event as one line for `writer`.
pub fn layer<S, W>(is_json: bool, writer: W) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    start();
    IS_JSON.store(is_json, Relaxed);
    let lines = fmt::layer().with_writer(writer);
    if is_json {
        let lines = lines.json().flatten_event(true);
        lines.map_event_format(|format| Limited::new(EscapedJson(format), true)).boxed()
    } else {
        let lines = lines.fmt_fields(EscapedFields).with_ansi(io::stderr().is_terminal());
        lines.map_event_format(|format| Limited::new(format, false)).boxed()
    }
}

/// A warning about the log itself. An event could be filtered, limited or dropped.
fn notice(is_json: bool, message: &str, counts: &[(&str, u64)]) -> String {
    let (mut time, target) = (String::new(), env!("CARGO_CRATE_NAME"));
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    let field = |(name, count): &(&str, u64)| {
        if is_json { format!("\"{name}\":{count},") } else { format!(" {name}={count}") }
    };
    let fields: String = counts.iter().map(field).collect();
    if is_json {
        format!(
            "{{\"timestamp\":\"{time}\",\"level\":\"WARN\",\"message\":\"{message}\",\
             {fields}\"target\":\"{target}\"}}\n"
        )
    } else {
        format!("{time}  WARN {target}: {message}{fields}\n")
    }
}

/// The writer for [`layer`] that queues lines for standard error.
#[derive(Debug, Clone, Copy)]
pub struct Stderr(Class);

impl Stderr {
    pub const QUEUE: Self = Self(Class::Ordinary);
}

impl MakeWriter<'_> for Stderr {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self(match event.name() {
            AUDIT_CHANGE => Class::AuditChange,
            AUDIT_EVENT => Class::AuditEvent,
            _ if *event.level() == Level::ERROR => Class::Error,
            _ => Class::Ordinary,
        })
    }
}

/// tracing-subscriber passes each formatted event to one `write_all`.
impl io::Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match STDERR.get() {
            Some(queue) => drop(queue.push(self.0, line)),
            None => io::stderr().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Queues whole lines behind the log. Writes them directly in a command that has started no log.
pub fn print_error(text: &str) {
    // There is nowhere to report a failure to write to standard error.
    drop(Stderr(Class::Error).write_all(text.as_bytes()));
}

/// Queues a server's announcement for standard output.
pub fn announce(text: &str) {
    let write = |bytes: &[u8]| {
        // A script that has read the announcement expects the log of the startup to be complete.
        if let Some(log) = STDERR.get() {
            log.wait_for(log.mark(), Instant::now() + ORDER_TIMEOUT);
        }
        Ok(rustix::io::write(io::stdout(), bytes)?)
    };
    STDOUT.get_or_init(|| Queue::spawn("ottla-stdout", write)).push(Class::Output, text.as_bytes());
}

/// Waits up to five seconds for the queued lines, before the process exits.
///
/// A slow reader loses the backlog, so that the last errors still reach it. Returns `false` if
/// audit lines are lost and the log could not report that.
pub fn flush() -> bool {
    IS_FLUSHED.store(true, Relaxed);
    let output_deadline = Instant::now() + FLUSH_STEPS[0].1;
    let is_accounted = STDERR.get().is_none_or(|log| log.flush(&FLUSH_STEPS));
    if let Some(output) = STDOUT.get() {
        output.wait_for(output.mark(), output_deadline);
    }
    is_accounted
}

/// Reports panics through the queue once the log has started. `is_fatal` is whether an abort follows.
pub fn report_panics(is_fatal: bool) {
    let report_directly = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if STDERR.get().is_none() {
            return report_directly(info);
        }
        let (thread, backtrace) = (thread::current(), Backtrace::capture());
        let name = thread.name().unwrap_or("<unnamed>");
        let place = info.location().map(ToString::to_string).unwrap_or_default();
        // The message may quote a client.
        let message = info.payload_as_str().unwrap_or("no message");
        let mut text = format!("thread '{name}' panicked at {place}: {}\n", Escaped(message));
        if backtrace.status() == BacktraceStatus::Captured {
            text += &format!("stack backtrace:\n{backtrace}");
        }
        print_error(&text);
        // `core::panicking` starts its message like this if it cannot unwind, and then aborts.
        if is_fatal || message.starts_with("panic in a ") {
            flush();
        }
    }));
}

/// The number of dropped lines for each value of the metric's label `kind`.
#[must_use]
pub fn dropped_lines() -> [(&'static str, u64); 2] {
    let dropped = STDERR.get().map(|log| log.dropped()).unwrap_or_default();
    [("audit", dropped.audit), ("other", dropped.lines - dropped.audit)]
}

/// Copies [`dropped_lines`] to the global recorder, before a scrape.
pub fn record_metrics() {
    let (name, help) = DROPPED_METRIC;
    metrics::describe_counter!(name, help);
    for (kind, count) in dropped_lines() {
        metrics::counter!(name, "kind" => kind).absolute(count);
    }
}
