//! Finds the files that a log was rotated to: the one that an offset refers to, and the later ones.
//!
//! A rotation either renames the log and creates a new one, or copies and truncates it. The first
//! is recognized by the inode, the second by the checksum. Only the log's directory is searched.
//!
//! Two files can start with the same bytes. If neither their contents nor their times show whether
//! one is a copy of the other, the result has a [`Doubt`].

use std::{
    fs::{File, Metadata},
    io,
    os::unix::fs::MetadataExt,
};

use ottla_connect_api::{Result, Sandbox};

use super::{
    confined::ConfinedPath,
    offset::Fingerprint,
    reader::{Reader, is_same_file, lines_in_prefix, nanos},
};

const SEPARATORS: [char; 3] = ['.', '-', '_'];

/// How a name derives from the log's. The files of one rotation scheme have equal patterns.
#[derive(Debug, PartialEq, Eq)]
struct Pattern {
    /// Whether the addition follows the whole name, as in `app.log.1`, unlike `app-1.log`.
    is_suffix: bool,
    /// The addition, with `0` for each number.
    addition: String,
}

impl Pattern {
    fn of(name: &str, log: &str) -> Option<Self> {
        let suffix = name.strip_prefix(log);
        let infix = || {
            let (stem, extension) = log.split_at(log.rfind('.')?);
            name.strip_prefix(stem)?.strip_suffix(extension)
        };
        let text = suffix.or_else(infix).filter(|text| text.starts_with(SEPARATORS))?;
        let mut addition = String::new();
        for character in text.chars() {
            match character {
                '0'..='9' if addition.ends_with('0') => {}
                '0'..='9' => addition.push('0'),
                other => addition.push(other),
            }
        }
        Some(Self { is_suffix: suffix.is_some(), addition })
    }

    /// Whether the name alone shows an uncompressed, rotated file. `app-2.log` may be another log.
    fn is_numbered(&self) -> bool {
        self.is_suffix && self.addition.chars().all(|it| it == '0' || SEPARATORS.contains(&it))
    }
}

struct Sibling {
    path: ConfinedPath,
    pattern: Option<Pattern>,
    metadata: Metadata,
}

impl Sibling {
    /// `None` if it has been renamed or deleted since the listing.
    fn open(&self) -> Result<Option<Reader>> {
        Ok(open(&self.path)?.filter(|reader| is_same_file(&reader.metadata, &self.metadata)))
    }

    fn open_listed(&self) -> Result<Reader> {
        self.open()?.ok_or_else(|| self.path.error("open", &io::ErrorKind::NotFound.into()))
    }
}

/// Orders files by their creation, or by their last change if the file system does not record that.
fn age(metadata: &Metadata) -> (Option<u64>, Option<u64>) {
    let modified = nanos(metadata.modified());
    (nanos(metadata.created()).or(modified), modified)
}

pub(super) fn open(path: &ConfinedPath) -> Result<Option<Reader>> {
    let reader = path.open_to_read()?.map(Reader::new).transpose();
    reader.map_err(|error| path.error("read", &error))
}

/// Where reading continues.
pub(super) struct Next {
    pub(super) reader: Reader,
    /// Whether lines before it may be missing.
    pub(super) has_gap: bool,
    pub(super) doubt: Option<Doubt>,
}

/// An assumption that skips lines if it is wrong.
pub(super) enum Doubt {
    /// An offset without a fingerprint refers to the current file.
    NoFingerprint,
    /// The file that an offset refers to was moved or copied, and not replaced by a similar one.
    SameStart,
    /// This rotated file is a copy of the finished one.
    Copy { name: String, lines: u64 },
}

/// Lists the rotated files, and the file with the inode `wanted` under any name, oldest first.
fn list(log: &ConfinedPath, sandbox: &Sandbox, wanted: u64) -> Result<Vec<Sibling>> {
    let name = log.name();
    let is_relevant = |other: &str, inode| inode == wanted || Pattern::of(other, &name).is_some();
    let sibling = |(path, metadata): (ConfinedPath, Metadata)| Sibling {
        pattern: Pattern::of(&path.name(), &name),
        path,
        metadata,
    };
    let mut siblings: Vec<_> =
        log.siblings(sandbox, is_relevant)?.into_iter().map(sibling).collect();
    siblings.sort_by_key(|sibling| age(&sibling.metadata));
    Ok(siblings)
}

/// Finds the file that had `fingerprint` at `position`. `None` while there is nothing to read.
pub(super) fn resume(
    log: &ConfinedPath,
    sandbox: &Sandbox,
    position: u64,
    fingerprint: Fingerprint,
) -> Result<Option<Next>> {
    let Fingerprint { inode, checksum, modified_ns } = fingerprint;
    let failed = |error| log.error("read", &error);
    let matches = |reader: &mut Reader| {
        Result::<_>::Ok(reader.seek(position).map_err(failed)? && reader.checksum() == checksum)
    };
    let found = |reader| Ok(Some(Next { reader, has_gap: false, doubt: None }));
    let mut current = open(log)?;
    let has_contents = current.as_mut().map_or(Ok(false), matches)?;
    let has_inode = current.as_ref().is_some_and(|it| it.metadata.ino() == inode);
    let siblings = match list(log, sandbox, inode) {
        // The log may be readable in a directory that is not.
        Err(_) if has_inode && has_contents && position > 0 => Vec::new(),
        listed => listed?,
    };
    let mut later = siblings.iter().filter(|sibling| {
        sibling.pattern.as_ref().is_some_and(Pattern::is_numbered)
            && nanos(sibling.metadata.created()) > Some(modified_ns)
    });
    for renamed in siblings.iter().filter(|it| !has_inode && it.metadata.ino() == inode) {
        let mut reader = renamed.open_listed()?;
        // A new file, such as a compressed one, may have received the inode of a deleted one.
        let is_reused = position == 0 && nanos(reader.metadata.created()) > Some(modified_ns);
        if matches(&mut reader)? && !is_reused {
            return found(reader);
        }
    }
    // At position 0 the checksum matches every file.
    if position > 0 {
        if let Some(reader) = current.take_if(|_| has_contents) {
            // A new file may have received the inode of a deleted one.
            let is_new = !has_inode
                || nanos(reader.metadata.created()) > Some(modified_ns)
                    && nanos(reader.metadata.modified()) != Some(modified_ns);
            let mut doubt = is_new.then_some(Doubt::SameStart);
            // The log may have been rotated by copying, and have started with the same lines again.
            for copy in later {
                let Ok(Some(mut copy)) = copy.open() else { continue };
                if matches(&mut copy)? {
                    if is_new
                        || lines_in_prefix(&copy.file, &reader.file).map_err(failed)?.is_none()
                    {
                        return found(copy);
                    }
                    doubt = Some(Doubt::SameStart);
                }
            }
            return Ok(Some(Next { reader, has_gap: false, doubt }));
        }
        for copy in siblings.iter().rev().filter(|it| it.metadata.len() >= position) {
            // A file that cannot be read ends as a reported gap.
            if let Ok(Some(mut reader)) = copy.open()
                && matches(&mut reader)?
            {
                return found(reader);
            }
        }
    }
    let reader = match later.next() {
        Some(later) => Some(later.open_listed()?),
        None => open(log)?,
    };
    Ok(reader.map(|reader| Next { reader, has_gap: position > 0 || !has_inode, doubt: None }))
}

/// The number of lines in `sibling`, if it can be a copy of `file`, which has since been removed.
fn lines_in_copy(sibling: &Reader, file: &File) -> io::Result<Option<u64>> {
    // The removal was the last change of the inode, and a copy was complete before it.
    let (removed, copy) = (file.metadata()?, &sibling.metadata);
    if (copy.mtime(), copy.mtime_nsec()) > (removed.ctime(), removed.ctime_nsec()) {
        return Ok(None);
    }
    lines_in_prefix(&sibling.file, file)
}

/// Finds the file after the finished `file`, which the log's path no longer names. `None` while
/// the log is missing or empty, because its writer may then still have the old file open.
pub(super) fn after(log: &ConfinedPath, sandbox: &Sandbox, file: &File) -> Result<Option<Next>> {
    let finished = &file.metadata().map_err(|error| log.error("read", &error))?;
    // Opened before the listing, so that a rotation in between cannot hide a file.
    let current = open(log)?;
    let siblings = list(log, sandbox, finished.ino())?;
    let own = siblings.iter().find(|it| is_same_file(&it.metadata, finished));
    let is_same_scheme = |pattern: &Pattern| match own {
        Some(own) => own.pattern.as_ref() == Some(pattern),
        None => pattern.is_numbered(),
    };
    let is_later = |sibling: &&Sibling| match own {
        Some(_) => age(&sibling.metadata) > age(finished),
        // Compression creates a file, but keeps the time of the last change.
        None => age(&sibling.metadata).1 > age(finished).1,
    };
    let mut later = siblings.iter().filter(is_later);
    let is_readable = |it: &&Sibling| it.pattern.as_ref().is_some_and(is_same_scheme);
    let mut readable = later.clone().filter(is_readable);
    let mut next = readable.next();
    // A move by copying, such as logrotate's `renamecopy`, makes the finished file look newer.
    let mut doubt = None;
    if let Some(first) = next.filter(|_| own.is_none())
        && let Some(lines) =
            lines_in_copy(&first.open_listed()?, file).map_err(|error| log.error("read", &error))?
    {
        // A file that was created after the current log was never the log itself.
        let created = |metadata: &Metadata| nanos(metadata.created());
        let times =
            current.as_ref().and_then(|it| created(&it.metadata).zip(created(&first.metadata)));
        let is_certain = lines == 0 || times.is_some_and(|(log, copy)| log <= copy);
        doubt = (!is_certain).then(|| Doubt::Copy { name: first.path.to_string(), lines });
        next = readable.next();
    }
    let has_gap = own.is_none()
        && later.any(|it| it.pattern.as_ref().is_some_and(|it| it.is_suffix) && !is_readable(&it));
    let reader = match next {
        Some(next) => Some(next.open_listed()?),
        None => current.filter(|current| current.metadata.len() > 0),
    };
    Ok(reader.map(|reader| Next { reader, has_gap, doubt }))
}
