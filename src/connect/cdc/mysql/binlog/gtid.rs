//! The global transaction IDs of both servers, and sets of them.

use std::{collections::BTreeMap, fmt, ops::Range, str::FromStr};

use ottla_connect_api::Error;
use uuid::Uuid;

use super::cursor::{Cursor, name};

const MAX_TAG_BYTES: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Gtid {
    /// The tag is empty in an untagged GTID.
    MySql {
        source: [u8; 16],
        tag: String,
        number: u64,
    },
    MariaDb {
        domain: u32,
        server: u32,
        sequence: u64,
    },
}

impl fmt::Display for Gtid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MySql { source, tag, number } => {
                let separator = if tag.is_empty() { "" } else { ":" };
                write!(f, "{}{separator}{tag}:{number}", Uuid::from_bytes(*source))
            }
            Self::MariaDb { domain, server, sequence } => write!(f, "{domain}-{server}-{sequence}"),
        }
    }
}

impl FromStr for Gtid {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = || match text.trim().rsplit_once(':') {
            Some((rest, number)) => {
                let (source, tag) = rest.split_once(':').unwrap_or((rest, ""));
                let source = Uuid::try_parse(source).ok()?.into_bytes();
                Some(Self::MySql { source, tag: parse_tag(tag)?, number: number.parse().ok()? })
            }
            None => {
                let (domain, server, sequence) = parse_mariadb(text.trim())?;
                Some(Self::MariaDb { domain, server, sequence })
            }
        };
        parse().ok_or_else(|| invalid(text))
    }
}

fn invalid(text: &str) -> Error {
    Error::fatal(format!(
        "'{text:.200}' has an invalid GTID; use MySQL's UUID:1-5 or MariaDB's DOMAIN-SERVER-SEQUENCE"
    ))
}

fn parse_mariadb(text: &str) -> Option<(u32, u32, u64)> {
    let (domain, rest) = text.split_once('-')?;
    let (server, sequence) = rest.split_once('-')?;
    Some((domain.parse().ok()?, server.parse().ok()?, sequence.parse().ok()?))
}

fn parse_tag(text: &str) -> Option<String> {
    let is_valid = text.len() <= MAX_TAG_BYTES
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && !text.starts_with(|c: char| c.is_ascii_digit());
    is_valid.then(|| text.to_ascii_lowercase())
}

pub(super) fn read_tag(cursor: &mut Cursor<'_>) -> Option<String> {
    let length = cursor.serialized()?.try_into().ok()?;
    parse_tag(&name(cursor.take(length)?))
}

/// A source's UUID and a tag.
type Origin = ([u8; 16], String);

/// MySQL's set of transactions, or MariaDB's position: the last transaction of each domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GtidSet {
    /// Each list is sorted and not empty, and its ranges do not touch.
    ranges: BTreeMap<Origin, Vec<Range<u64>>>,
    /// The server and the sequence number, by domain.
    domains: BTreeMap<u32, (u32, u64)>,
}

impl GtidSet {
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.domains.is_empty()
    }

    pub(crate) fn add(&mut self, gtid: &Gtid) {
        match gtid {
            Gtid::MySql { source, tag, number } => {
                self.insert((*source, tag.clone()), *number..number.saturating_add(1));
            }
            Gtid::MariaDb { domain, server, sequence } => {
                self.domains.insert(*domain, (*server, *sequence));
            }
        }
    }

    fn insert(&mut self, origin: Origin, mut new: Range<u64>) {
        if new.is_empty() {
            return;
        }
        let ranges = self.ranges.entry(origin).or_default();
        let first = ranges.partition_point(|range| range.end < new.start);
        let end = ranges.partition_point(|range| range.start <= new.end);
        if first < end {
            new = new.start.min(ranges[first].start)..new.end.max(ranges[end - 1].end);
        }
        ranges.splice(first..end, [new]);
    }

    fn advance(&mut self, domain: u32, server: u32, sequence: u64) {
        if !self.has_reached(domain, sequence) {
            self.domains.insert(domain, (server, sequence));
        }
    }

    fn has_reached(&self, domain: u32, sequence: u64) -> bool {
        self.domains.get(&domain).is_some_and(|(_, last)| *last >= sequence)
    }

    #[cfg(test)]
    pub(crate) fn contains(&self, gtid: &Gtid) -> bool {
        match gtid {
            Gtid::MySql { source, tag, number } => (self.ranges.get(&(*source, tag.clone())))
                .is_some_and(|ranges| ranges.iter().any(|range| range.contains(number))),
            Gtid::MariaDb { domain, sequence, .. } => self.has_reached(*domain, *sequence),
        }
    }

    pub(crate) fn is_subset(&self, other: &Self) -> bool {
        self.subtract(other).is_empty()
    }

    pub(crate) fn union(&mut self, other: &Self) {
        for (origin, ranges) in &other.ranges {
            ranges.iter().for_each(|range| self.insert(origin.clone(), range.clone()));
        }
        for (domain, (server, sequence)) in &other.domains {
            self.advance(*domain, *server, *sequence);
        }
    }

    /// What `other` lacks. For MariaDB, these are the domains in which it is behind.
    pub(crate) fn subtract(&self, other: &Self) -> Self {
        let mut rest = Self { domains: self.domains.clone(), ..Self::default() };
        rest.domains.retain(|domain, (_, sequence)| !other.has_reached(*domain, *sequence));
        for (origin, ranges) in &self.ranges {
            let holes = other.ranges.get(origin).map_or(&[][..], Vec::as_slice);
            for Range { mut start, end } in ranges.iter().cloned() {
                let first = holes.partition_point(|hole| hole.end <= start);
                for hole in holes[first..].iter().take_while(|hole| hole.start < end) {
                    rest.insert(origin.clone(), start..hole.start);
                    start = hole.end;
                }
                rest.insert(origin.clone(), start..end);
            }
        }
        rest
    }

    /// Keeps the source UUIDs or the domains whose text `accepts` accepts.
    pub(crate) fn retain_sources(&mut self, mut accepts: impl FnMut(&str) -> bool) {
        self.ranges.retain(|(source, _), _| accepts(&Uuid::from_bytes(*source).to_string()));
        self.domains.retain(|domain, _| accepts(&domain.to_string()));
    }

    /// MySQL's binary form, which has tags only if the set needs them.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let has_tags = self.ranges.keys().any(|(_, tag)| !tag.is_empty());
        let count = self.ranges.len() as u64;
        let mut bytes = Vec::new();
        bytes.extend((if has_tags { 1 << 56 | count << 8 | 1 } else { count }).to_le_bytes());
        for ((source, tag), ranges) in &self.ranges {
            bytes.extend(source);
            if has_tags {
                bytes.push((tag.len() as u8) << 1);
                bytes.extend(tag.as_bytes());
            }
            bytes.extend((ranges.len() as u64).to_le_bytes());
            bytes
                .extend(ranges.iter().flat_map(|it| [it.start, it.end]).flat_map(u64::to_le_bytes));
        }
        bytes
    }

    pub(super) fn decode(mut cursor: Cursor<'_>) -> Option<Self> {
        let (head, mut set) = (cursor.u64()?, Self::default());
        let (has_tags, count) = match head >> 56 {
            0 => (false, head),
            1 => (true, head << 8 >> 16),
            _ => return None,
        };
        for _ in 0..count {
            let source = cursor.array()?;
            let tag = if has_tags { read_tag(&mut cursor)? } else { String::new() };
            for _ in 0..cursor.u64()? {
                set.insert((source, tag.clone()), cursor.u64()?..cursor.u64()?);
            }
        }
        Some(set)
    }

    /// Reads MariaDB's list, in which a domain's latest GTID is its last.
    pub(super) fn decode_list(mut cursor: Cursor<'_>) -> Option<Self> {
        let mut set = Self::default();
        // The upper four bits are flags.
        for _ in 0..cursor.u32()? & 0x0fff_ffff {
            set.domains.insert(cursor.u32()?, (cursor.u32()?, cursor.u64()?));
        }
        Some(set)
    }

    fn parse_entry(&mut self, entry: &str) -> Option<()> {
        let Some((source, parts)) = entry.split_once(':') else {
            let (domain, server, sequence) = parse_mariadb(entry)?;
            self.advance(domain, server, sequence);
            return Some(());
        };
        let mut origin = (Uuid::try_parse(source.trim()).ok()?.into_bytes(), String::new());
        for part in parts.split(':').map(str::trim) {
            if part.starts_with(|c: char| c.is_ascii_digit()) {
                let (first, last) = part.split_once('-').unwrap_or((part, part));
                let range = first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?;
                self.insert(origin.clone(), Some(range).filter(|range| !range.is_empty())?);
            } else {
                origin.1 = parse_tag(part).filter(|tag| !tag.is_empty())?;
            }
        }
        Some(())
    }
}

impl FromStr for GtidSet {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let mut set = Self::default();
        for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            set.parse_entry(entry).ok_or_else(|| invalid(entry))?;
        }
        Ok(set)
    }
}

impl fmt::Display for GtidSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut separator, mut previous) = ("", None);
        for ((source, tag), ranges) in &self.ranges {
            if previous.replace(source) != Some(source) {
                write!(
                    f,
                    "{}{}",
                    std::mem::replace(&mut separator, ","),
                    Uuid::from_bytes(*source)
                )?;
            }
            if !tag.is_empty() {
                write!(f, ":{tag}")?;
            }
            // Debezium writes a single transaction as a range too.
            ranges.iter().try_for_each(|range| write!(f, ":{}-{}", range.start, range.end - 1))?;
        }
        self.domains.iter().try_for_each(|(domain, (server, sequence))| {
            write!(f, "{}{domain}-{server}-{sequence}", std::mem::replace(&mut separator, ","))
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::btree_set, prelude::*};

    use super::*;

    const A: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    fn set(text: &str) -> GtidSet {
        text.parse().unwrap()
    }

    #[test]
    fn text_and_binary_forms_round_trip() {
        let tagged = set(&format!("{A}:7:1-3:4:Blue:2,\n{A}:9-10"));
        assert_eq!(tagged.to_string(), format!("{A}:1-4:7-7:9-10:blue:2-2"));
        for one in [tagged, set(&format!("{A}:1-5")), set("")] {
            assert_eq!(GtidSet::decode(Cursor(&one.encode())), Some(one));
        }
        for text in [format!("{A}:5"), format!("{A}:blue:5"), "0-1-5".to_owned()] {
            assert_eq!(text.parse::<Gtid>().unwrap().to_string(), text);
        }
        for text in ["x:1", "0-1", &format!("{A}:5-2"), &format!("{A}:"), &format!("{A}:a-b:1")] {
            assert!(text.parse::<GtidSet>().is_err(), "{text}");
        }
    }

    #[test]
    fn mariadb_compares_each_domain() {
        let position = set("1-7-3, 0-1-5, 0-2-4");
        assert_eq!(position.to_string(), "0-1-5,1-7-3");
        assert!(set("0-2-5").is_subset(&position) && !set("2-1-1").is_subset(&position));
        assert_eq!(position.subtract(&set("0-1-9,1-7-2")), set("1-7-3"));
        assert!(!position.contains(&"1-7-4".parse().unwrap()));
    }

    proptest! {
        #[test]
        fn operations_agree_with_plain_sets(a in btree_set(1..40_u64, 0..30), b in btree_set(1..40_u64, 0..30)) {
            let gtid = |number| Gtid::MySql { source: [1; 16], tag: String::new(), number };
            let build = |numbers: &std::collections::BTreeSet<u64>| {
                let mut set = GtidSet::default();
                numbers.iter().rev().for_each(|number| set.add(&gtid(*number)));
                set
            };
            let (mut left, right) = (build(&a), build(&b));
            prop_assert!((0..41).all(|number| left.contains(&gtid(number)) == a.contains(&number)));
            prop_assert_eq!(left.subtract(&right), build(&(&a - &b)));
            prop_assert_eq!(left.is_subset(&right), a.is_subset(&b));
            left.union(&right);
            prop_assert_eq!(left, build(&(&a | &b)));
        }
    }
}
