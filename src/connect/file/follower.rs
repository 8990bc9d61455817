//! Reads the lines of a log in order, across its rotations.
//!
//! One file is read at a time, so that one offset describes the progress. If lines may be missing,
//! the report has a problem.

use std::{fs::File, io, os::unix::fs::MetadataExt, sync::Arc, time::Duration};

use ottla_connect_api::{BadRecord, Config, Error, Lossy, LossyModes, Report, Result, Sandbox};
use tokio::time::Instant;

use super::{
    confined::ConfinedPath,
    encoding::{self, Encoding, Line},
    offset::Offset,
    reader::{Reader, is_same_file},
    rotation::{self, Doubt, Next},
};

pub(super) const MAX_LINE_KEY: &str = "ottla.max.line.bytes";
pub(super) const GRACE_KEY: &str = "ottla.rotation.grace.ms";
/// The keys of the problems that lines may be missing.
const GAP: &str = "gap";
const DOUBT: &str = "doubt";
/// The key of the problem that the new file waits, and after how long beyond the grace period.
const STALL: &str = "stall";
const STALL_AFTER: Duration = Duration::from_secs(60);
/// The key of the problem that the last line has had no terminator for as long.
const INCOMPLETE: &str = "incomplete";
/// The key of the problem that the file may not be in UTF-8.
const AMBIGUOUS: &str = "encoding";

pub(super) type Lines = Vec<Result<Arc<str>, BadRecord>>;

/// The time after a rotation in which the old file is still followed.
#[derive(Clone, Copy)]
struct Grace {
    /// Since when the new file has data.
    waiting_since: Option<Instant>,
    quiet_since: Instant,
}

pub(super) struct Follower {
    /// The configured path, which may lead through symbolic links.
    file: String,
    path: ConfinedPath,
    sandbox: Arc<Sandbox>,
    encoding: Option<Encoding>,
    lossy: LossyModes,
    batch_size: usize,
    max_line_bytes: usize,
    grace_period: Duration,
    /// Where to resume while there is no reader.
    offset: Offset,
    reader: Option<Reader>,
    grace: Option<Grace>,
    /// The file before the reader's, and how much of it was read.
    previous: Option<(File, u64)>,
    /// When the task last read new bytes, or started.
    grown_at: Instant,
    report: Report,
}

impl Follower {
    pub(super) fn new(
        config: &Config,
        sandbox: Arc<Sandbox>,
        offset: Offset,
        report: Report,
    ) -> Result<Self> {
        Ok(Self {
            file: config.text("file").to_owned(),
            path: ConfinedPath::new(config, &sandbox)?,
            sandbox,
            encoding: Encoding::named(config.choice(encoding::KEY)),
            lossy: LossyModes::new(config.raw()),
            batch_size: config.count("batch.size"),
            max_line_bytes: config.count(MAX_LINE_KEY),
            grace_period: config.millis(GRACE_KEY),
            offset,
            reader: None,
            grace: None,
            previous: None,
            grown_at: Instant::now(),
            report,
        })
    }

    /// Where to resume after the lines that were returned.
    pub(super) fn offset(&self) -> Offset {
        self.reader.as_ref().map_or(self.offset, Reader::offset)
    }

    /// Returns the next lines, if any. After an error the follower must not be used again.
    pub(super) fn read_lines(&mut self) -> Result<Lines> {
        self.check_previous();
        let mut lines = Vec::new();
        let reader = match self.reader.take() {
            Some(reader) => Some(reader),
            None => self.resume()?,
        };
        let Some(mut reader) = reader else { return Ok(lines) };
        loop {
            let position = reader.position();
            self.take_lines(&mut reader, &mut lines)?;
            if reader.position() > position {
                break;
            }
            match reader.fill().map_err(|error| self.failed(&error))? {
                Some(0) => {
                    if let Some(next) = self.next_file(&reader)? {
                        self.finish(reader, &mut lines)?;
                        reader = next;
                    }
                    self.check_last_line(&reader)?;
                    break;
                }
                Some(_) => {
                    self.grown_at = Instant::now();
                    self.report.clear_problem(INCOMPLETE);
                    self.extend_grace();
                }
                None => {
                    if position > 0 {
                        tracing::info!("{} was truncated or rewritten", self.path);
                    }
                    (self.offset, self.grace) = (reader.offset(), None);
                    self.reader = self.resume()?;
                    return Ok(lines);
                }
            }
        }
        self.reader = Some(reader);
        Ok(lines)
    }

    /// Opens the file that the offset refers to, or else the first one after it.
    fn resume(&mut self) -> Result<Option<Reader>> {
        self.follow_links();
        let Offset { position, fingerprint } = self.offset;
        let next = match fingerprint {
            Some(fingerprint) => {
                rotation::resume(&self.path, &self.sandbox, position, fingerprint)?
            }
            None => rotation::open(&self.path)?.map(|it| self.seek(it, position)).transpose()?,
        };
        let Some(Next { reader, has_gap, doubt }) = next else { return Ok(None) };
        self.report_doubt(doubt);
        if has_gap {
            self.report_gap(format!(
                "{} was truncated or replaced, and its directory has no uncompressed copy of the \
                 file that was read up to position {position}. Any later lines of that file are \
                 missing, and reading continues at the start of the next one. Keep the last \
                 rotated file in the directory, as logrotate's delaycompress does",
                self.path
            ));
        }
        Ok(Some(reader))
    }

    /// Without a fingerprint, a position belongs to this file if a line starts there.
    fn seek(&self, mut reader: Reader, position: u64) -> Result<Next> {
        let encoding = self.encoding_of(&reader)?;
        // Release 0.2.0 could stop in the middle of a UTF-16 terminator.
        let position = position.next_multiple_of(encoding.unit_bytes() as u64);
        let failed = |error| self.failed(&error);
        let is_valid = reader.seek(position).map_err(failed)?
            && ([0, reader.metadata.len()].contains(&position)
                || encoding.ends_with_terminator(reader.consumed()));
        if !is_valid {
            reader.seek(0).map_err(failed)?;
        }
        let doubt = (is_valid && position > 0).then_some(Doubt::NoFingerprint);
        Ok(Next { reader, has_gap: !is_valid, doubt })
    }

    /// Moves complete lines from the reader's buffer to `lines`.
    fn take_lines(&self, reader: &mut Reader, lines: &mut Lines) -> Result<()> {
        // After a truncation, a writer without O_APPEND continues at its old position. The hole
        // before that reads as zeros.
        if reader.head().starts_with(&[0; 4]) && reader.consumed().iter().all(|byte| *byte == 0) {
            reader.consume(reader.unread().iter().take_while(|byte| **byte == 0).count());
        }
        let encoding = self.encoding_of(reader)?;
        self.check_encoding(reader, encoding);
        if encoding.splits_terminator(reader.consumed(), reader.unread()) {
            reader.consume(encoding.unit_bytes());
        }
        while lines.len() < self.batch_size {
            let Line { bytes, terminator } = encoding.first_line(reader.unread());
            if bytes > self.max_line_bytes && lines.is_empty() {
                return Err(Error::fatal(format!(
                    "the line at position {} of {} is longer than {} bytes; raise {MAX_LINE_KEY}, \
                     or move the connector's offset past the line",
                    reader.position(),
                    self.path,
                    self.max_line_bytes
                )));
            }
            let Some(terminator) = terminator.filter(|_| bytes <= self.max_line_bytes) else {
                break;
            };
            lines.push(self.decode(reader, encoding, bytes));
            reader.consume(bytes + terminator);
        }
        Ok(())
    }

    fn decode(
        &self,
        reader: &Reader,
        encoding: Encoding,
        bytes: usize,
    ) -> Result<Arc<str>, BadRecord> {
        let (text, is_exact) = encoding.decode(&reader.unread()[..bytes]);
        if !is_exact {
            let cause = format!("the line is not valid in its encoding; check {}", encoding::KEY);
            self.lossy.require(Lossy::ReplaceText, cause).map_err(|error| BadRecord {
                description: format!("the line at position {} of {}", reader.position(), self.path),
                error,
            })?;
        }
        // Files that were concatenated have a mark at the start of each part.
        Ok(text.strip_prefix('\u{feff}').unwrap_or(&text).into())
    }

    /// Reports a file that is read as UTF-8 only by default, and is plausible as UTF-16 too.
    fn check_encoding(&self, reader: &Reader, used: Encoding) {
        let is_assumed = self.encoding.is_none() && used == Encoding::Utf8;
        if is_assumed && let Some(name) = Encoding::alternative(reader.head()) {
            let message = format!(
                "the file {} is read as UTF-8 with NUL bytes, but may be in {name} without a byte \
                 order mark; set {} to UTF-8, or to {name} and reset the connector's offset",
                self.path,
                encoding::KEY
            );
            self.report.set_problem(AMBIGUOUS, message);
        } else {
            self.report.clear_problem(AMBIGUOUS);
        }
    }

    fn encoding_of(&self, reader: &Reader) -> Result<Encoding> {
        Encoding::detect(reader.head(), self.encoding)
            .map_err(|reason| Error::fatal(format!("the file {} {reason}", self.path)))
    }

    /// At the end of a file, returns the next one if the log was rotated and the grace has passed.
    fn next_file(&mut self, reader: &Reader) -> Result<Option<Reader>> {
        self.follow_links();
        let current = self.path.open_to_read()?.map(|file| file.metadata()).transpose();
        let current = current.map_err(|error| self.failed(&error))?;
        if current.as_ref().is_some_and(|current| is_same_file(current, &reader.metadata)) {
            self.end_grace();
            return Ok(None);
        }
        let now = Instant::now();
        let grace = self.grace.get_or_insert(Grace { waiting_since: None, quiet_since: now });
        if grace.waiting_since.is_none() && current.is_some_and(|current| current.len() > 0) {
            *grace = Grace { waiting_since: Some(now), quiet_since: now };
        }
        if now - grace.quiet_since < self.grace_period {
            return Ok(None);
        }
        grace.quiet_since = now;
        let Some(next) = rotation::after(&self.path, &self.sandbox, &reader.file)? else {
            return Ok(None);
        };
        self.report_doubt(next.doubt);
        if next.has_gap {
            self.report_gap(format!(
                "{} was rotated again before it was read, and a rotated file was compressed. Its \
                 lines are missing. Rotate less often, or compress later",
                self.path
            ));
        }
        Ok(Some(next.reader))
    }

    /// Reports a line that waits for its terminator, as in a file that an editor saved without one.
    fn check_last_line(&self, reader: &Reader) -> Result<()> {
        if self.grown_at.elapsed() < STALL_AFTER || !self.has_incomplete_line(reader)? {
            self.report.clear_problem(INCOMPLETE);
            return Ok(());
        }
        let message = format!(
            "the last line of {}, at position {}, has no line break and is not sent yet. Append \
             one, or make the writer flush whole lines",
            self.path,
            reader.position()
        );
        self.report.set_problem(INCOMPLETE, message);
        Ok(())
    }

    /// Whether there are unread bytes besides a byte order mark.
    fn has_incomplete_line(&self, reader: &Reader) -> Result<bool> {
        let start = &reader.unread()[..reader.unread().len().min(4)];
        let (text, _) = self.encoding_of(reader)?.decode(start);
        Ok(!text.is_empty() && text != "\u{feff}")
    }

    fn extend_grace(&mut self) {
        let Some(grace) = &mut self.grace else { return };
        grace.quiet_since = Instant::now();
        if grace.waiting_since.is_some_and(|at| at.elapsed() > self.grace_period + STALL_AFTER) {
            let message = format!(
                "{} was rotated, but the old file still grows, so the new one is not read yet. \
                 Make every writer reopen the file",
                self.path
            );
            self.report.set_problem(STALL, message);
        }
    }

    fn end_grace(&mut self) {
        self.grace = None;
        self.report.clear_problem(STALL);
    }

    /// Leaves a rotated file. No terminator will follow its last line.
    fn finish(&mut self, reader: Reader, lines: &mut Lines) -> Result<()> {
        let rest = reader.unread().len();
        if self.has_incomplete_line(&reader)? {
            lines.push(self.decode(&reader, self.encoding_of(&reader)?, rest));
        }
        tracing::info!("{} was rotated; reading the next file", self.path);
        self.end_grace();
        let end = reader.position() + rest as u64;
        self.previous = Some((reader.file, end));
        Ok(())
    }

    /// Reports lines that were appended to the previous file too late.
    fn check_previous(&mut self) {
        let Some((file, end)) = self.previous.take() else { return };
        // A file that another host has deleted fails with ESTALE.
        let Ok(metadata) = file.metadata() else { return };
        if metadata.len() > end {
            self.report_gap(format!(
                "the file that {} was rotated to grew after the task had left it, so its last \
                 lines are missing. Make every writer reopen the file, or raise {GRACE_KEY}",
                self.path
            ));
        }
        // An open file that was deleted would keep its disk space.
        self.previous = (metadata.nlink() > 0).then_some((file, metadata.len()));
    }

    /// A rotation may point a link to a new file. If the sandbox rejects it, the old path stays.
    fn follow_links(&mut self) {
        match ConfinedPath::resolve(&self.file, &self.sandbox) {
            Ok(path) => {
                self.path = path;
                self.report.clear_problem("path");
            }
            Err(error) => self.report.set_problem("path", error.to_string()),
        }
    }

    fn report_doubt(&self, doubt: Option<Doubt>) {
        let (path, position) = (&self.path, self.offset.position);
        let advice = "To read them, stop the connector and reset its offsets";
        let message = match doubt {
            None => return,
            Some(Doubt::NoFingerprint) => format!(
                "the offset does not identify its file, so reading continued at position \
                 {position} of {path}. If that file was rotated after the offset was stored, its \
                 earlier lines are missing. {advice}"
            ),
            Some(Doubt::SameStart) => format!(
                "{path} was replaced or copied, but starts like the file that was read up to \
                 position {position}, so reading continued there. If it is a new file, its earlier \
                 lines are missing. {advice}"
            ),
            Some(Doubt::Copy { name, lines }) => {
                self.report.add_skipped("possible_copy", lines);
                format!(
                    "{name} was skipped as a copy, because it equals the start of the file before \
                     it. If it is not a copy, its {lines} lines are missing. Rotate less often, \
                     and keep the last two rotated files uncompressed"
                )
            }
        };
        self.report.set_past_problem(DOUBT, message);
    }

    fn report_gap(&self, message: String) {
        self.report.set_past_problem(GAP, message);
    }

    fn failed(&self, error: &io::Error) -> Error {
        self.path.error("read", error)
    }
}
