//! Decodes the replication stream and version 1 of the `pgoutput` protocol. No I/O.
//!
//! Reference: "Streaming Replication Protocol" and "Logical Replication Message Formats" in
//! PostgreSQL's manual.

use ottla_connect_api::{Error, Result};

use super::position::Lsn;

/// 2000-01-01, from which the protocol counts, in microseconds since the Unix epoch.
pub(super) const POSTGRES_EPOCH_US: i64 = 946_684_800_000_000;

/// A column's value in a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cell<'a> {
    Null,
    /// A TOAST value that an update did not change, and that the WAL does not contain.
    Unchanged,
    Text(&'a str),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Attribute {
    pub name: String,
    pub type_oid: u32,
    pub modifier: i32,
    /// Whether the column is in the replica identity.
    pub is_identity: bool,
}

/// A table as it was when the following changes were made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Relation {
    pub oid: u32,
    pub schema: String,
    pub name: String,
    /// Whether the replica identity is the primary key.
    pub has_default_identity: bool,
    pub attributes: Vec<Attribute>,
}

/// A row before a change.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct OldRow<'a> {
    pub cells: Vec<Cell<'a>>,
    /// If false, the columns outside the replica identity are null.
    pub is_full: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum RowChange<'a> {
    Insert(Vec<Cell<'a>>),
    Update(Option<OldRow<'a>>, Vec<Cell<'a>>),
    Delete(OldRow<'a>),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message<'a> {
    Keepalive {
        wal_end: Lsn,
        wants_reply: bool,
    },
    Begin {
        lsn: Lsn,
        commit_lsn: Lsn,
        time_us: i64,
        xid: u32,
    },
    Commit {
        end_lsn: Lsn,
    },
    Origin {
        name: &'a str,
        lsn: Lsn,
    },
    Relation(Relation),
    Row {
        lsn: Lsn,
        table: u32,
        change: RowChange<'a>,
    },
    Truncate {
        lsn: Lsn,
        tables: Vec<u32>,
    },
    /// A call of `pg_logical_emit_message`.
    Logical {
        lsn: Lsn,
        is_transactional: bool,
        prefix: &'a str,
        content: &'a [u8],
    },
    Type,
}

/// Decodes the body of a CopyData message.
pub(super) fn decode(body: &[u8]) -> Result<Message<'_>> {
    Reader(body).message().ok_or_else(malformed)
}

/// Decodes the body of a DataRow message.
pub(super) fn data_row(body: &[u8]) -> Result<Vec<Cell<'_>>> {
    let is_null = |reader: &Reader<'_>| reader.0.starts_with(&[0xFF; 4]);
    let cells = Reader(body).list(|reader| {
        if is_null(reader) { reader.u32().map(|_| Cell::Null) } else { reader.text() }
    });
    cells.ok_or_else(malformed)
}

pub(super) fn malformed() -> Error {
    Error::fatal(
        "PostgreSQL sent a malformed or unexpected message; check that database.hostname and \
         database.port name the server itself, not a connection pooler",
    )
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn message(&mut self) -> Option<Message<'a>> {
        let (kind, lsn) = (self.u8()?, self.lsn()?);
        if kind == b'k' {
            self.take::<8>()?;
            return Some(Message::Keepalive { wal_end: lsn, wants_reply: self.u8()? != 0 });
        }
        self.take::<16>().filter(|_| kind == b'w')?;
        Some(match self.u8()? {
            b'B' => Message::Begin {
                lsn,
                commit_lsn: self.lsn()?,
                time_us: i64::from_be_bytes(self.take()?).saturating_add(POSTGRES_EPOCH_US),
                xid: self.u32()?,
            },
            b'C' => {
                self.take::<9>()?;
                Message::Commit { end_lsn: self.lsn()? }
            }
            b'O' => Message::Origin { lsn: self.lsn()?, name: self.name()? },
            b'R' => Message::Relation(self.relation()?),
            b'M' => Message::Logical {
                is_transactional: self.u8()? & 1 == 1,
                lsn: self.lsn()?,
                prefix: self.name()?,
                content: self.bytes()?,
            },
            b'Y' => Message::Type,
            b'T' => {
                let (count, _options) = (self.u32()?, self.u8()?);
                let tables = (0..count).map(|_| self.u32()).collect::<Option<_>>()?;
                Message::Truncate { lsn, tables }
            }
            kind => Message::Row { lsn, table: self.u32()?, change: self.row_change(kind)? },
        })
    }

    fn relation(&mut self) -> Option<Relation> {
        Some(Relation {
            oid: self.u32()?,
            schema: self.name()?.to_owned(),
            name: self.name()?.to_owned(),
            has_default_identity: self.u8()? == b'd',
            attributes: self.list(|reader| {
                Some(Attribute {
                    is_identity: reader.u8()? & 1 == 1,
                    name: reader.name()?.to_owned(),
                    type_oid: reader.u32()?,
                    modifier: reader.u32()?.cast_signed(),
                })
            })?,
        })
    }

    fn row_change(&mut self, kind: u8) -> Option<RowChange<'a>> {
        let (tag, cells) = self.tuple()?;
        let is_full = tag == b'O';
        match (kind, tag) {
            (b'I', b'N') => Some(RowChange::Insert(cells)),
            (b'U', b'N') => Some(RowChange::Update(None, cells)),
            (b'U', b'K' | b'O') => {
                Some(RowChange::Update(Some(OldRow { cells, is_full }), self.tuple()?.1))
            }
            (b'D', b'K' | b'O') => Some(RowChange::Delete(OldRow { cells, is_full })),
            _ => None,
        }
    }

    fn tuple(&mut self) -> Option<(u8, Vec<Cell<'a>>)> {
        let tag = self.u8()?;
        let cells = self.list(|reader| match reader.u8()? {
            b'n' => Some(Cell::Null),
            b'u' => Some(Cell::Unchanged),
            b't' => reader.text(),
            _ => None,
        });
        Some((tag, cells?))
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let count = usize::from(u16::from_be_bytes(self.take()?));
        let mut items = Vec::with_capacity(count.min(self.0.len()));
        for _ in 0..count {
            items.push(item(self)?);
        }
        Some(items)
    }

    fn text(&mut self) -> Option<Cell<'a>> {
        str::from_utf8(self.bytes()?).ok().map(Cell::Text)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.u32()?).ok()?;
        self.0.split_off(..length)
    }

    fn name(&mut self) -> Option<&'a str> {
        let length = self.0.iter().position(|byte| *byte == 0)?;
        str::from_utf8(&self.0.split_off(..=length)?[..length]).ok()
    }

    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    fn u8(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_be_bytes)
    }

    fn lsn(&mut self) -> Option<Lsn> {
        self.take().map(u64::from_be_bytes).map(Lsn)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn xlog_data(payload: &[u8]) -> Vec<u8> {
        [b"w", &9_u64.to_be_bytes()[..], &[0; 16], payload].concat()
    }

    #[test]
    fn decodes_an_update_and_rejects_each_truncation() {
        let body = xlog_data(b"U\0\0\0\x07K\0\x02t\0\0\0\x011nN\0\x02t\0\0\0\x012u");
        let old = OldRow { cells: vec![Cell::Text("1"), Cell::Null], is_full: false };
        let change = RowChange::Update(Some(old), vec![Cell::Text("2"), Cell::Unchanged]);
        assert_eq!(decode(&body), Ok(Message::Row { lsn: Lsn(9), table: 7, change }));
        assert!((0..body.len()).all(|length| decode(&body[..length]).is_err()));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(kind in "[BCMORYTIUD]", rest: Vec<u8>) {
            let is_keepalive = matches!(
                decode(&xlog_data(&[kind.as_bytes(), &rest].concat())),
                Ok(Message::Keepalive { .. })
            );
            prop_assert!(!is_keepalive);
            prop_assert!(data_row(&rest).unwrap_or_default().len() <= rest.len());
        }
    }
}
