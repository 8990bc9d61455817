//! A bounded queue of lines, and the thread that writes them.
//!
//! Invariants:
//! - `push` never waits for a write, because the thread writes without the lock.
//! - Lines are written in the order in which they were pushed.
//! - Every line is written or counted as dropped, and the stream reports the count when it can.
//! - A class that exceeds its bound drops its own oldest lines. A flood therefore displaces
//!   neither another class nor the error with which the process exits.

use std::{
    collections::VecDeque,
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The bound of each [`Class`].
pub(crate) const MAX_BYTES: [usize; 5] = [4 << 20, 1 << 20, 8 << 20, 16 << 20, 1 << 20];
/// The newest lines show why the process exits. Other threads may log a few after a fatal error.
const LAST_LINES: usize = 4;
/// A reader that stays too slow must not spend its time on reports of dropped lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    Ordinary,
    /// Lines at level ERROR, panics, and the error of `main`.
    Error,
    AuditEvent,
    AuditChange,
    /// Text for standard output, and the empty marks of a flush.
    Output,
}

impl Class {
    const fn is_audit(self) -> bool {
        matches!(self, Self::AuditEvent | Self::AuditChange)
    }
}

struct Line {
    sequence: u64,
    class: Class,
    text: Box<[u8]>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dropped {
    pub(crate) lines: u64,
    /// The part of `lines` that were audit lines.
    pub(crate) audit: u64,
}

#[derive(Default)]
struct State {
    lines: [VecDeque<Line>; MAX_BYTES.len()],
    bytes: [usize; MAX_BYTES.len()],
    /// The sequence numbers of the last line that was pushed, and of the last that was written.
    pushed: u64,
    written: u64,
    /// The audit lines that were neither written nor included in a written report.
    unaccounted: u64,
    dropped: Dropped,
}

impl State {
    fn pop(&mut self, class: Class) -> Option<Line> {
        let line = self.lines[class as usize].pop_front()?;
        self.bytes[class as usize] -= size_of::<Line>() + line.text.len();
        Some(line)
    }

    fn pop_oldest(&mut self) -> Option<Line> {
        let oldest = self.lines.iter().filter_map(VecDeque::front).min_by_key(|line| line.sequence);
        self.pop(oldest?.class)
    }

    fn count_drop(&mut self, class: Class) {
        self.dropped.lines += u64::from(class != Class::Output);
        self.dropped.audit += u64::from(class.is_audit());
    }

    fn drop_oldest(&mut self, class: Class) {
        self.pop(class);
        self.count_drop(class);
    }
}

#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    pushed: Condvar,
    written: Condvar,
}

impl Queue {
    /// Starts a thread that passes the lines to `write`, which behaves like `write(2)`.
    pub(crate) fn spawn(
        name: &str,
        write: impl FnMut(&[u8]) -> io::Result<usize> + Send + 'static,
    ) -> Arc<Self> {
        let queue = Arc::new(Self::default());
        let (shared, stream) = (Arc::clone(&queue), Stream { write, is_mid_line: false });
        let spawned = thread::Builder::new().name(name.into()).spawn(move || shared.run(stream));
        spawned.expect("cannot start the thread that writes the log");
        queue
    }

    /// Returns the line's sequence number.
    pub(crate) fn push(&self, class: Class, text: &[u8]) -> u64 {
        let (index, bytes) = (class as usize, size_of::<Line>() + text.len());
        if bytes > MAX_BYTES[index] {
            let mut state = self.state.lock();
            state.unaccounted += u64::from(class.is_audit());
            state.count_drop(class);
            drop(state);
            return self.mark();
        }
        let text = text.into();
        let mut state = self.state.lock();
        while state.bytes[index] + bytes > MAX_BYTES[index] {
            state.drop_oldest(class);
        }
        state.pushed += 1;
        let sequence = state.pushed;
        state.lines[index].push_back(Line { sequence, class, text });
        state.bytes[index] += bytes;
        state.unaccounted += u64::from(class.is_audit());
        drop(state);
        self.pushed.notify_one();
        sequence
    }

    /// Pushes an empty line, which the report of any dropped lines precedes.
    pub(crate) fn mark(&self) -> u64 {
        self.push(Class::Output, b"")
    }

    /// Returns whether the thread has passed `mark` by the deadline.
    pub(crate) fn wait_for(&self, mark: u64, deadline: Instant) -> bool {
        let mut state = self.state.lock();
        self.written.wait_while_until(&mut state, |state| state.written < mark, deadline);
        state.written >= mark
    }

    /// Takes `steps` until the lines so far are written. Returns whether every audit line is
    /// written or reported as dropped.
    pub(crate) fn flush(&self, steps: &[(&[Class], Duration)]) -> bool {
        let mark = self.mark();
        for (classes, timeout) in steps {
            let mut state = self.state.lock();
            for &class in *classes {
                let count = state.lines[class as usize].partition_point(|it| it.sequence < mark);
                // The last errors always stay, and other last lines until errors have to go.
                let keeps = class == Class::Error || !classes.contains(&Class::Error);
                let kept = if keeps { LAST_LINES } else { 0 };
                (kept..count).for_each(|_| state.drop_oldest(class));
            }
            drop(state);
            if self.wait_for(mark, Instant::now() + *timeout) {
                break;
            }
        }
        self.state.lock().unaccounted == 0
    }

    pub(crate) fn dropped(&self) -> Dropped {
        self.state.lock().dropped
    }

    fn run(&self, mut stream: Stream<impl FnMut(&[u8]) -> io::Result<usize>>) {
        let (mut reported, mut report_at) = (Dropped::default(), Instant::now());
        let mut state = self.state.lock();
        loop {
            let Some(Line { sequence, class, text }) = state.pop_oldest() else {
                self.pushed.wait(&mut state);
                continue;
            };
            let dropped = state.dropped;
            let may_be_last = sequence == state.pushed || class == Class::Output;
            if dropped != reported && (may_be_last || Instant::now() >= report_at) {
                let (lines, audit) =
                    (dropped.lines - reported.lines, dropped.audit - reported.audit);
                if MutexGuard::unlocked(&mut state, || {
                    stream.write(report(lines, audit).as_bytes())
                }) {
                    state.unaccounted -= audit;
                    (reported, report_at) = (dropped, Instant::now() + REPORT_INTERVAL);
                }
            }
            if MutexGuard::unlocked(&mut state, || stream.write(&text)) {
                state.unaccounted -= u64::from(class.is_audit());
            } else {
                state.count_drop(class);
            }
            state.written = sequence;
            self.written.notify_all();
        }
    }
}

struct Stream<W> {
    write: W,
    /// Whether a failure, such as a full disk, has left part of a line.
    is_mid_line: bool,
}

impl<W: FnMut(&[u8]) -> io::Result<usize>> Stream<W> {
    /// Returns whether all of `text` was written.
    fn write(&mut self, mut text: &[u8]) -> bool {
        if std::mem::take(&mut self.is_mid_line) && !self.write(b"\n") {
            self.is_mid_line = true;
            return false;
        }
        while !text.is_empty() {
            match (self.write)(text).map_err(|error| error.kind()) {
                Ok(count @ 1..) => (text, self.is_mid_line) = (&text[count..], count < text.len()),
                // Any process that shares the pipe or the terminal can make it non-blocking.
                Err(io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                    thread::sleep(RETRY_BACKOFF);
                }
                // Rust ignores SIGPIPE, so a pipe whose reader has exited returns EPIPE.
                Ok(0) | Err(_) => return false,
            }
        }
        true
    }
}

/// The line that reports dropped lines.
fn report(lines: u64, audit: u64) -> String {
    const MESSAGE: &str = "dropped log lines; check the reader of standard error";
    let counts = [("lines", lines), ("audit_lines", audit)];
    crate::notice(crate::IS_JSON.load(Relaxed), MESSAGE, &counts)
}
