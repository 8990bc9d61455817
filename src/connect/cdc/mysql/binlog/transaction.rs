//! The events that start and end transactions, and statements.

use std::fmt;

use bytes::Bytes;

use super::{
    compression::inflate,
    cursor::{Cursor, name},
    gtid::{Gtid, read_tag},
};
use crate::values::to_hex;

/// The start of a transaction or of a statement that commits on its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GtidEvent {
    /// `None` if MySQL runs without GTIDs.
    pub gtid: Option<Gtid>,
    /// When the first server committed the transaction. MariaDB does not log it.
    pub commit_us: Option<i64>,
    /// When the server that wrote this binlog committed it.
    pub immediate_commit_us: Option<i64>,
    /// Whether the event stands for `BEGIN`, which MariaDB does not log.
    pub begins: bool,
    /// The XA transaction that MariaDB prepares or completes.
    pub xid: Option<Xid>,
}

impl GtidEvent {
    pub(super) fn mysql(mut cursor: Cursor<'_>, is_anonymous: bool) -> Option<Self> {
        const HAS_ORIGINAL: u64 = 1 << 55;
        cursor.take(1)?;
        let gtid =
            Gtid::MySql { source: cursor.array()?, tag: String::new(), number: cursor.u64()? };
        let mut event = Self { gtid: (!is_anonymous).then_some(gtid), ..Self::default() };
        // The logical clock precedes the times, and MySQL 5.7 ends with it.
        if let Some(immediate) = cursor.take(17).and_then(|_| cursor.uint(7)) {
            let original =
                if immediate & HAS_ORIGINAL == 0 { immediate } else { cursor.uint(7)? };
            event.immediate_commit_us = time(immediate & !HAS_ORIGINAL);
            event.commit_us = time(original);
        }
        Some(event)
    }

    /// Reads numbered fields, of which those with a default value may be absent.
    pub(super) fn tagged(mut cursor: Cursor<'_>) -> Option<Self> {
        let (mut source, mut tag, mut numbers) = ([0; 16], String::new(), [None; 8]);
        // The format's version, the size, and the last field that a reader must know.
        cursor.serialized().filter(|version| *version == 1)?;
        cursor.serialized().and(cursor.serialized())?;
        while !cursor.is_empty() {
            match cursor.serialized()? {
                1 => {
                    for byte in &mut source {
                        *byte = cursor.serialized()?.try_into().ok()?;
                    }
                }
                3 => tag = read_tag(&mut cursor)?,
                field @ ..8 => numbers[field as usize] = Some(cursor.serialized()?),
                _ => break,
            }
        }
        let [_, _, number, _, _, _, immediate, original] = numbers;
        Some(Self {
            // The lowest bit is the sign.
            gtid: Some(Gtid::MySql { source, tag, number: number? >> 1 }),
            commit_us: original.or(immediate).and_then(time),
            immediate_commit_us: immediate.and_then(time),
            ..Self::default()
        })
    }

    pub(super) fn mariadb(mut cursor: Cursor<'_>, server: u32) -> Option<Self> {
        const STANDALONE: u8 = 1;
        const GROUP_COMMIT_ID: u8 = 2;
        const PREPARED_OR_COMPLETED_XA: u8 = 64 | 128;
        let (sequence, domain, flags) = (cursor.u64()?, cursor.u32()?, cursor.u8()?);
        if flags & GROUP_COMMIT_ID != 0 {
            cursor.take(8)?;
        }
        let has_xid = flags & PREPARED_OR_COMPLETED_XA != 0;
        Some(Self {
            gtid: Some(Gtid::MariaDb { domain, server, sequence }),
            begins: flags & STANDALONE == 0,
            xid: if has_xid { Some(Xid::read(cursor, 1)?) } else { None },
            ..Self::default()
        })
    }
}

/// A source that does not log the time leaves a zero.
fn time(micros: u64) -> Option<i64> {
    micros.try_into().ok().filter(|micros| *micros != 0)
}

/// The name of an XA transaction.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Xid {
    pub format: u32,
    pub gtrid: Vec<u8>,
    pub bqual: Vec<u8>,
}

impl Xid {
    /// Each of the two lengths has `width` bytes.
    pub(super) fn read(mut cursor: Cursor<'_>, width: usize) -> Option<Self> {
        let (format, first, second) = (cursor.u32()?, cursor.uint(width)?, cursor.uint(width)?);
        let gtrid = cursor.take(first.try_into().ok()?)?.to_vec();
        Some(Self { format, gtrid, bqual: cursor.take(second.try_into().ok()?)?.to_vec() })
    }
}

/// As the servers write it in `XA COMMIT`.
impl fmt::Display for Xid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "X'{}',X'{}',{}", to_hex(&self.gtrid), to_hex(&self.bqual), self.format)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Query {
    pub thread: u32,
    /// The session's default database, or empty.
    pub database: String,
    pub sql: Bytes,
    pub error_code: u16,
    pub sql_mode: u64,
    /// The collation of `sql`.
    pub collation: Option<u16>,
}

impl Query {
    pub(super) fn read(body: &Bytes, is_compressed: bool) -> Option<Self> {
        let mut cursor = Cursor(body);
        let (thread, _seconds, name_bytes) = (cursor.u32()?, cursor.u32()?, cursor.u8()?);
        let mut query = Self { thread, error_code: cursor.u16()?, ..Self::default() };
        let mut variables = Cursor(cursor.prefixed(2)?);
        // The character sets follow only these variables, and later ones have no common framing.
        while let Some(code) = variables.u8() {
            match code {
                0 | 3 => _ = variables.take(4)?,
                1 => query.sql_mode = variables.u64()?,
                6 => _ = variables.prefixed(1)?,
                _ => {
                    query.collation = variables.u16().filter(|_| code == 4);
                    break;
                }
            }
        }
        query.database = name(cursor.take(name_bytes.into())?);
        cursor.take(1)?;
        query.sql =
            if is_compressed { inflate(cursor.0)?.into() } else { body.slice_ref(cursor.0) };
        Some(query)
    }
}
