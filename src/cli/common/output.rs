//! Prints results to standard output, and warnings and progress to standard error.
//!
//! A failed write fails the command. A closed pipe does not: further output is discarded, so that
//! the command still finishes its work and exits with its own status.
//!
//! Clients choose the names that commands print, so everything except [`Out::write`] and JSON is
//! escaped here. Only a caller that puts a name into text with several lines needs [`printable`].

use std::{
    io::{self, BufWriter, IsTerminal as _, Write},
    os::fd::AsFd,
    time::Duration,
};

use clap::ValueEnum;
use comfy_table::{CellAlignment, ContentArrangement, Table, presets};
use rustix::io::Errno;
use serde::Serialize;

use super::failure::Failure;

/// How often it is said how far something is, where no bar shows it.
pub(crate) const EVERY: Duration = Duration::from_secs(10);

/// How results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text and tables
    Table,
    /// JSON for scripts
    Json,
}

/// Writes at least one byte of `bytes`, which must not be empty, and returns the count.
///
/// Unlike `io::Stdout`, this has no buffer and does not hide `EBADF`.
pub(crate) fn write_some(output: impl AsFd, bytes: &[u8]) -> io::Result<usize> {
    loop {
        match rustix::io::write(&output, bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Err(Errno::INTR) => {}
            // The parent process made the descriptor non-blocking, and the reader is behind.
            Err(Errno::AGAIN) => std::thread::sleep(Duration::from_millis(1)),
            written => return Ok(written?),
        }
    }
}

/// Unbuffered standard output that discards everything once its reader has exited.
#[derive(Debug, Default)]
struct Stdout {
    closed: bool,
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.closed && !bytes.is_empty() {
            match write_some(io::stdout(), bytes) {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => self.closed = true,
                written => return written,
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Standard output.
#[derive(Debug)]
pub(crate) struct Out {
    writer: BufWriter<Stdout>,
    pub(crate) format: Format,
}

impl Out {
    pub(crate) fn new(format: Format) -> Self {
        Self { writer: BufWriter::with_capacity(64 << 10, Stdout::default()), format }
    }

    /// An output that prints nothing.
    pub(crate) fn discarding() -> Self {
        Self { writer: BufWriter::new(Stdout { closed: true }), format: Format::Table }
    }

    pub(crate) fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    /// Whether the reader has exited. A command that only prints can then stop early.
    pub(crate) fn is_closed(&self) -> bool {
        self.writer.get_ref().closed
    }

    /// Runs `print` and flushes what it wrote.
    pub(crate) fn write(
        &mut self,
        print: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), Failure> {
        print(&mut self.writer).and_then(|()| self.writer.flush()).map_err(Failure::Output)
    }

    /// Prints one line, unless the format is JSON.
    pub(crate) fn note(&mut self, line: &str) -> Result<(), Failure> {
        self.text(&printable(line))
    }

    /// Like [`Out::note`], after an empty line.
    pub(crate) fn paragraph(&mut self, line: &str) -> Result<(), Failure> {
        self.text(&format!("\n{}", printable(line)))
    }

    /// Like [`Out::note`], but keeps line breaks and tabs.
    pub(crate) fn text(&mut self, text: &str) -> Result<(), Failure> {
        if self.is_json() {
            return Ok(());
        }
        self.write(|writer| writeln!(writer, "{}", printable_text(text)))
    }

    /// Explains the table above it. Only a terminal gets this, because scripts parse tables.
    pub(crate) fn legend(&mut self, text: &str) -> Result<(), Failure> {
        if io::stdout().is_terminal() { self.paragraph(text) } else { Ok(()) }
    }

    pub(crate) fn json(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        let text = serde_json::to_vec_pretty(value)?;
        self.write(|writer| writer.write_all(&text).and_then(|()| writeln!(writer)))
    }

    /// `rows` as JSON, or as a table by `cells`.
    pub(crate) fn rows<T: Serialize>(
        &mut self,
        rows: &[T],
        columns: &[&str],
        cells: impl Fn(&T) -> Vec<String>,
    ) -> Result<(), Failure> {
        if self.is_json() {
            return self.json(&rows);
        }
        let cells: Vec<_> = rows.iter().map(cells).collect();
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        table.set_content_arrangement(ContentArrangement::Disabled);
        table.set_header(columns.iter().map(|column| column.to_uppercase()));
        let numeric = |text: &String| text == "-" || text.parse::<f64>().is_ok();
        for row in &cells {
            table.add_row(row.iter().map(|cell| printable(cell)));
        }
        for column in 0..columns.len() {
            if !cells.is_empty()
                && cells.iter().all(|row| row.get(column).is_some_and(numeric))
                && let Some(column) = table.column_mut(column)
            {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        self.write(|writer| {
            table.lines().try_for_each(|line| writeln!(writer, "{}", line.trim_end()))
        })
    }
}

/// A bar, or a spinner where the end is unknown, on standard error where that is a terminal.
pub(crate) fn progress(total: Option<u64>, what: &str) -> indicatif::ProgressBar {
    let bar = indicatif::ProgressBar::with_draw_target(
        total,
        indicatif::ProgressDrawTarget::stderr_with_hz(5),
    );
    let template = if total.is_some() {
        "{msg} {wide_bar} {human_pos}/{human_len} {eta}"
    } else {
        "{spinner} {msg} {human_pos} {elapsed}"
    };
    if let Ok(style) = indicatif::ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.set_message(printable(what));
    bar
}

/// A line on standard error, beside the bar if there is one.
pub(crate) fn tell(bar: &indicatif::ProgressBar, line: &str) -> io::Result<()> {
    ignore_closed_pipe(bar.suspend(|| writeln!(io::stderr(), "{}", printable(line))))
}

/// Prints a warning of one line to standard error, in every output format.
pub(crate) fn warn(line: &str) {
    warn_text(&printable(line));
}

/// Like [`warn`], but keeps line breaks and tabs.
pub(crate) fn warn_text(text: &str) {
    ottla_logging::print_error(&format!("warning: {}\n", printable_text(text)));
}

/// Treats a write to a pipe whose reader has exited as a success.
pub(crate) fn ignore_closed_pipe(result: io::Result<()>) -> io::Result<()> {
    result.or_else(
        |error| if error.kind() == io::ErrorKind::BrokenPipe { Ok(()) } else { Err(error) },
    )
}

/// The table text for a state or result. JSON output keeps the value that scripts match on.
pub(crate) fn label(value: &str) -> &str {
    match value {
        "there" => "online",
        "away" => "fenced",
        "silent" => "unresponsive",
        "begun" | "moves" => "started",
        "absent" => "not found",
        other => other,
    }
}

/// The items, separated by commas.
pub(crate) fn join<T: ToString>(items: &[T]) -> String {
    items.iter().map(T::to_string).collect::<Vec<_>>().join(",")
}

/// The value, or a dash.
pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// A row for [`Out::rows`].
pub(crate) fn cells<const N: usize>(texts: [&str; N]) -> Vec<String> {
    texts.map(str::to_owned).into()
}

/// Escapes the control characters that a terminal acts on, except those in `kept`.
fn escape(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        // These reverse the text that follows them, also in other columns.
        let is_bidirectional =
            matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if is_bidirectional || character.is_control() && !kept.contains(&character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// `text` with its line breaks and tabs, and other control characters escaped.
pub(crate) fn printable_text(text: &str) -> String {
    escape(text, &['\n', '\t'])
}

/// `text` as one line, with all control characters escaped. A second call changes nothing.
pub(crate) fn printable(text: &str) -> String {
    escape(text, &[])
}

/// The same, but it keeps line breaks and indents each further line.
pub(crate) fn printable_lines(text: &str) -> String {
    let lines = text.trim_end().lines().map(|line| printable(&line.replace('\t', "  ")));
    lines.collect::<Vec<_>>().join("\n  ")
}
