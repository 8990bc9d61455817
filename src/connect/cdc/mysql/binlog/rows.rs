//! The events with row images, and how they split into cells.

use bytes::Bytes;
use ottla_connect_api::{Error, Result};

use super::{
    compression::inflate,
    cursor::Cursor,
    table_map::{TableMap, Width},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowsKind {
    Insert,
    Update,
    Delete,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rows {
    pub table_id: u64,
    pub kind: RowsKind,
    pub is_statement_end: bool,
    columns: usize,
    has_all_columns: bool,
    has_partial_json: bool,
    images: Bytes,
}

impl Rows {
    /// `code` is the event's type.
    pub(super) fn read(code: u8, body: &Bytes) -> Option<Self> {
        const PARTIAL_UPDATE: u8 = 39;
        // Each version has three consecutive types.
        let (first, has_extra_data, is_compressed) = match code {
            23..=25 => (23, false, false),
            30..=32 => (30, true, false),
            166..=168 => (166, false, true),
            169..=171 => (169, true, true),
            PARTIAL_UPDATE => (PARTIAL_UPDATE - 1, true, false),
            _ => return None,
        };
        let kind =
            [RowsKind::Insert, RowsKind::Update, RowsKind::Delete][usize::from(code - first)];
        let mut cursor = Cursor(body);
        let (table_id, flags) = (cursor.uint(6)?, cursor.u16()?);
        if has_extra_data {
            let length = cursor.u16()?.checked_sub(2)?;
            cursor.take(length.into())?;
        }
        let columns = cursor.count()?;
        let mut is_full = || {
            let present = cursor.take(columns.div_ceil(8))?;
            Some((0..columns).all(|index| is_set(present, index)))
        };
        let has_all_columns = is_full()? & (kind != RowsKind::Update || is_full()?);
        Some(Self {
            table_id,
            kind,
            is_statement_end: flags & 1 != 0,
            columns,
            has_all_columns,
            has_partial_json: code == PARTIAL_UPDATE,
            images: if is_compressed {
                inflate(cursor.0)?.into()
            } else {
                body.slice_ref(cursor.0)
            },
        })
    }

    /// Whether the event only ends a statement. It then has no table map.
    pub(crate) const fn is_empty(&self) -> bool {
        self.images.is_empty() && self.has_all_columns
    }

    /// Fails unless the images have the whole value of each column.
    pub(crate) fn reader<'a>(&'a self, map: &'a TableMap) -> Result<RowReader<'a>> {
        self.reader_at(map, 0)
    }

    /// Continues at a reader's [position](RowReader::position).
    pub(crate) fn reader_at<'a>(
        &'a self,
        map: &'a TableMap,
        position: usize,
    ) -> Result<RowReader<'a>> {
        map.check_types()?;
        let stop = |cause: &str, setting: &str| {
            Err(Error::fatal(format!(
                "the binlog has {cause} of {}.{}; run SET GLOBAL {setting}, keep it in the \
                 server's configuration, reconnect the writers, and take a new snapshot",
                map.database, map.table
            )))
        };
        if !self.has_all_columns {
            return stop("a change without all columns", "binlog_row_image = 'FULL'");
        }
        if self.has_partial_json {
            return stop("a partial JSON update", "binlog_row_value_options = ''");
        }
        let rest = self.images.get(position..).filter(|_| self.columns == map.widths.len());
        Ok(RowReader {
            rest: Cursor(rest.ok_or_else(|| mismatch(map))?),
            size: self.images.len(),
            map,
        })
    }
}

#[inline]
fn is_set(bitmap: &[u8], index: usize) -> bool {
    bitmap[index / 8] >> (index % 8) & 1 == 1
}

fn mismatch(map: &TableMap) -> Error {
    Error::fatal(format!(
        "a row of {}.{} in the binlog does not match its table map; check the file with \
         mysqlbinlog, and take a new snapshot",
        map.database, map.table
    ))
}

/// The images of an event. An update has two for each row: before, and then after.
#[derive(Debug)]
pub(crate) struct RowReader<'a> {
    rest: Cursor<'a>,
    size: usize,
    map: &'a TableMap,
}

impl<'a> RowReader<'a> {
    pub(crate) const fn position(&self) -> usize {
        self.size - self.rest.0.len()
    }

    /// Replaces `cells` with the next image, in which `None` is NULL. False after the last one.
    pub(crate) fn next(&mut self, cells: &mut Vec<Option<&'a [u8]>>) -> Result<bool> {
        cells.clear();
        if self.rest.is_empty() {
            return Ok(false);
        }
        self.split(cells).map(|()| true).ok_or_else(|| mismatch(self.map))
    }

    fn split(&mut self, cells: &mut Vec<Option<&'a [u8]>>) -> Option<()> {
        let nulls = self.rest.take(self.map.widths.len().div_ceil(8))?;
        for (index, width) in self.map.widths.iter().enumerate() {
            cells.push(match *width {
                _ if is_set(nulls, index) => None,
                Width::Fixed(bytes) => Some(self.rest.take(bytes)?),
                Width::Prefixed(bytes) => Some(self.rest.prefixed(bytes)?),
            });
        }
        Some(())
    }
}
