//! Collects log lines, so that a test can check them.

use std::{io, sync::Arc};

use parking_lot::Mutex;
use tracing::{
    Dispatch,
    subscriber::{DefaultGuard, NoSubscriber, set_default},
};
use tracing_subscriber::{EnvFilter, fmt::MakeWriter};

#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl io::Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Lines {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

/// Collects what is logged on this thread as long as it lives.
pub struct CapturedLogs {
    lines: Lines,
    _guard: DefaultGuard,
    /// While only one dispatcher exists, `tracing` lets the first thread that reaches a log statement
    /// decide for all threads whether it is enabled. That may be another test's thread.
    _second_dispatcher: Dispatch,
}

impl CapturedLogs {
    /// Collects the warnings and errors of the modules whose paths start with `module`.
    pub fn warnings_of(module: &str) -> Self {
        Self::of(module, tracing::Level::WARN)
    }

    /// Collects the lines of `module` at `level` or above.
    pub fn of(module: &str, level: tracing::Level) -> Self {
        let lines = Lines::default();
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(EnvFilter::new(format!("off,{module}={level}")))
            .with_ansi(false)
            .without_time()
            .with_writer(lines.clone())
            .finish();
        let second = Dispatch::new(NoSubscriber::default());
        Self { lines, _guard: set_default(subscriber), _second_dispatcher: second }
    }

    /// The lines so far.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.lines.0.lock()).into_owned()
    }
}
