//! Reads how tables are stored, and determines whether a table's new file has new values.
//!
//! PostgreSQL keeps no record of that statement, but each kind leaves traces in the catalog:
//!
//! | Statement | TOAST table | Rows of `pg_attribute` | Next file number |
//! |---|---|---|---|
//! | `ALTER TABLE` that computes values | New | Written for those columns | Skips two |
//! | `VACUUM FULL`, `CLUSTER` | The same | Written last, to clear missing values | Skips two |
//! | `TRUNCATE` | The same | Unchanged | Consecutive |
//!
//! The two skipped numbers are the row types of a transient table. If the traces of several
//! statements could also be those of a rewrite, it counts as one.

use std::collections::BTreeMap;

use ottla_connect_api::Result;
use serde::{Deserialize, Serialize};

use crate::postgres::{
    catalog::{json_list, parse},
    connection::Connection,
};

/// What the ledger remembers of a table's storage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredFootprint", into = "StoredFootprint")]
pub(super) struct Footprint {
    /// `relfilenode`, or zero if that is unknown.
    pub file: u32,
    toast: u32,
    tablespace: u32,
    /// The transactions that have written the rows of its columns.
    writers: Vec<u32>,
    /// The number and the digest of each column with a missing value (`atthasmissing`).
    missing: Vec<(i16, i32)>,
}

/// The last element is unused, but release 0.5.0 requires it.
type StoredFootprint = (u32, u32, u32, Vec<u32>, Vec<(i16, i32)>, bool);

impl From<StoredFootprint> for Footprint {
    fn from((file, toast, tablespace, writers, missing, _): StoredFootprint) -> Self {
        Self { file, toast, tablespace, writers, missing }
    }
}

impl From<Footprint> for StoredFootprint {
    fn from(it: Footprint) -> Self {
        (it.file, it.toast, it.tablespace, it.writers, it.missing, false)
    }
}

/// A row of `pg_attribute`.
#[derive(Debug, Clone, Deserialize)]
struct Definition {
    number: i16,
    name: String,
    writer: u32,
    /// Includes the OID of its default, which `ALTER COLUMN … TYPE` creates again.
    digest: i32,
    has_missing: bool,
    /// Whether an unchanged digest shows that only its missing value was cleared: it has a default,
    /// or it was written after the table's new file.
    is_digest_conclusive: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Storage {
    pub footprint: Footprint,
    /// Whether its TOAST table or an index has one of the next two file numbers.
    has_consecutive_files: bool,
    /// All columns, unless the table has its first file.
    columns: Vec<Definition>,
}

impl Storage {
    /// The columns whose values may be new.
    pub(super) fn rewritten_since(&self, known: &Footprint) -> Vec<&str> {
        let now = &self.footprint;
        let is_truncated = self.has_consecutive_files && known.tablespace == now.tablespace;
        let has_same_toast = known.toast != 0 && known.toast == now.toast;
        if [0, now.file].contains(&known.file) || is_truncated || has_same_toast {
            return Vec::new();
        }
        let is_altered = |column: &&Definition| {
            let is_cleared = column.is_digest_conclusive
                && known.missing.contains(&(column.number, column.digest));
            !known.writers.contains(&column.writer) && !is_cleared
        };
        self.columns.iter().filter(is_altered).map(|it| &*it.name).collect()
    }
}

/// Returns the storage of each table `c` that meets the condition, by OID.
pub(super) async fn read(
    connection: &mut Connection,
    condition: &str,
) -> Result<BTreeMap<u32, Storage>> {
    let sql = format!(
        "SELECT c.oid, c.relfilenode, c.reltoastrelid, c.reltablespace,
            EXISTS (SELECT FROM pg_class x WHERE x.oid = ANY (indexes || c.reltoastrelid)
                       AND x.relfilenode::int8 - c.relfilenode::int8 IN (1, 2)),
            (SELECT json_agg(DISTINCT a.xmin::text::int8) FROM pg_attribute a
             WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped),
            (SELECT json_agg(json_build_array(attnum, attname, a.xmin::text::int8,
                        hashtext(concat_ws(',', attname, atttypid, atttypmod, attnotnull, d.oid)),
                        atthasmissing,
                        atthasdef OR EXISTS (
                            SELECT FROM pg_class x WHERE x.oid = ANY (indexes || c.oid)
                               AND x.xmin = a.xmin AND x.cmin::text::int8 < a.cmin::text::int8))
                    ORDER BY attnum)
             FROM pg_attribute a LEFT JOIN pg_attrdef d ON (adrelid, adnum) = (attrelid, attnum)
             WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
               AND (atthasmissing OR c.relfilenode <> c.oid))
         FROM pg_class c, LATERAL (SELECT ARRAY(
             SELECT indexrelid FROM pg_index WHERE indrelid = c.oid ORDER BY 1)) own (indexes)
         WHERE {condition}"
    );
    let mut found = BTreeMap::new();
    for [oid, file, toast, tablespace, rest @ ..] in connection.query::<7>(&sql).await? {
        let [is_consecutive, writers, columns] = rest;
        let columns: Vec<Definition> = json_list(&columns)?;
        let missing = columns.iter().filter(|column| column.has_missing);
        let footprint = Footprint {
            file: parse(&file)?,
            toast: parse(&toast)?,
            tablespace: parse(&tablespace)?,
            writers: json_list(&writers)?,
            missing: missing.map(|column| (column.number, column.digest)).collect(),
        };
        let storage = Storage { footprint, has_consecutive_files: is_consecutive == "t", columns };
        found.insert(parse(&oid)?, storage);
    }
    Ok(found)
}
