//! Reads columns, keys and character sets from the server.

use std::collections::BTreeMap;

use ottla_connect_api::{Error, Result};
use ottla_connect_database::mysql::{Client, Row, quote_literal, quote_table};

use super::{
    charset::Charset,
    column::{CatalogRow, Column},
};
use crate::mysql::binlog::{Storage, TableMap};

/// The errors for an unknown database, a table without a privilege, and an unknown table.
const NO_TABLE: [u16; 3] = [1049, 1142, 1146];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Definition {
    pub columns: Vec<Column>,
    /// The indexes of the columns of the first unique key that has no nullable column.
    pub key: Vec<usize>,
    /// The same for any unique key, if the catalog has described the table.
    pub unique: Vec<usize>,
    /// Whether table maps lack `key`, because the server does not use it as a primary key.
    is_key_unmapped: bool,
}

/// Keeps the server's collations and character sets, which never change.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// The name of each collation's character set.
    collations: BTreeMap<u64, String>,
    charsets: BTreeMap<String, Charset>,
}

impl Catalog {
    /// Describes a table as it is now. `None` if it does not exist, or the user cannot see it.
    pub(crate) async fn table(
        &mut self,
        client: &mut Client,
        database: &str,
        table: &str,
    ) -> Result<Option<Definition>> {
        // The binlog has a DDL statement before its commit is visible. This query comes first
        // because it waits for that statement's metadata lock, which MySQL's information_schema
        // does not. It also lists the keys in the table's order.
        let sql = format!("SHOW INDEX FROM {}", quote_table(database, table)?);
        let parts = match client.query(&sql).await {
            Err(failure) if failure.code().is_some_and(|code| NO_TABLE.contains(&code)) => {
                return Ok(None);
            }
            parts => parts?,
        };
        let query = format!(
            "SELECT COLUMN_NAME, COLUMN_TYPE, IS_NULLABLE, COLUMN_DEFAULT, EXTRA, CHARACTER_SET_NAME \
             FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {} \
             ORDER BY ORDINAL_POSITION",
            quote_literal(database),
            quote_literal(table)
        );
        let (mut columns, mut virtual_columns) = (Vec::new(), Vec::new());
        for row in client.query(&query).await? {
            let charset = self.charset(client, row.text(5).unwrap_or("binary")).await?;
            let (column_type, extra) = (row.string(1), row.string(4));
            virtual_columns.extend(extra.contains("VIRTUAL").then_some(columns.len()));
            let row = CatalogRow {
                name: row.string(0),
                column_type: &column_type,
                is_optional: row.text(2) == Some("YES"),
                default: row.bytes(3),
                extra: &extra,
            };
            columns.push(Column::from_catalog(row, charset, client.server().is_mariadb()));
        }
        Ok((!columns.is_empty()).then(|| with_keys(columns, &parts, &virtual_columns)))
    }

    /// Describes a table as it was when the server logged `map`, with one column for each cell.
    pub(crate) async fn mapped(
        &mut self,
        client: &mut Client,
        map: &TableMap,
    ) -> Result<Definition> {
        map.check_types()?;
        let current = self.table(client, &map.database, &map.table).await?;
        let Definition { columns: current, key, is_key_unmapped, .. } = current.unwrap_or_default();
        let mut columns = Vec::with_capacity(map.columns.len());
        for mapped in &map.columns {
            let charset = match mapped.collation {
                Some(collation) => self.charset_of(client, collation).await?,
                None => Charset::binary(),
            };
            let column =
                Column::from_map(mapped, charset, current.iter().find(|it| it.name == mapped.name));
            let is_old = matches!(
                mapped.storage,
                Storage::OldTime | Storage::OldDateTime | Storage::OldTimestamp
            );
            if is_old && column.length().is_some() {
                return Err(Error::fatal(format!(
                    "the column {} of {1}.{2} has the time format of MariaDB 5.3, which the binlog \
                     does not describe; set mysql56_temporal_format=ON, run ALTER TABLE {1}.{2} \
                     FORCE, and take a new snapshot",
                    column.name, map.database, map.table
                )));
            }
            columns.push(column);
        }
        // A key that the map should have, but lacks, was added later.
        let find = |index: &usize| {
            columns.iter().position(|it| it.name == current[*index].name && !it.is_optional)
        };
        let unmapped = key.iter().map(find).collect::<Option<_>>();
        let unmapped = unmapped.filter(|_| is_key_unmapped && map.key.is_empty());
        let key = unmapped.unwrap_or_else(|| map.key.clone());
        Ok(Definition { columns, key, ..Definition::default() })
    }

    /// Decodes text in the character set of a collation.
    pub(crate) async fn decode(
        &mut self,
        client: &mut Client,
        collation: u64,
        text: &[u8],
    ) -> Result<String> {
        Ok(self.charset_of(client, collation).await?.decode(text).0.into_owned())
    }

    async fn charset_of(&mut self, client: &mut Client, collation: u64) -> Result<Charset> {
        if !self.collations.contains_key(&collation) {
            // Newer collations of MariaDB serve several character sets, with an ID for each.
            let server = client.server();
            let has_shared = server.is_mariadb() && server.version >= (10, 10, 0);
            let table =
                if has_shared { "COLLATION_CHARACTER_SET_APPLICABILITY" } else { "COLLATIONS" };
            let rows = client
                .query(&format!("SELECT ID, CHARACTER_SET_NAME FROM information_schema.{table}"))
                .await?;
            self.collations =
                rows.iter().filter_map(|row| Some((row.parse(0)?, row.string(1)))).collect();
        }
        let name = self.collations.get(&collation).cloned().ok_or_else(|| {
            Error::fatal(format!(
                "the binlog has text with the collation {collation}, which the server does not \
                 list; install the collation, or take a new snapshot"
            ))
        })?;
        self.charset(client, &name).await
    }

    async fn charset(&mut self, client: &mut Client, name: &str) -> Result<Charset> {
        if let Some(charset) = self.charsets.get(name) {
            return Ok(charset.clone());
        }
        let unusable = || {
            Error::fatal(format!(
                "the server does not describe the character set '{name}'; convert its columns to utf8mb4"
            ))
        };
        let query = format!(
            "SELECT MAXLEN FROM information_schema.CHARACTER_SETS WHERE CHARACTER_SET_NAME = {}",
            quote_literal(name)
        );
        let max_bytes = client.query_value(&query).await?.and_then(|bytes| bytes.parse().ok());
        let is_identifier = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let max_bytes = max_bytes.filter(|_| is_identifier).ok_or_else(unusable)?;
        let charset = match Charset::builtin(name, max_bytes) {
            Some(charset) => charset,
            None => {
                let mut codes = Vec::new();
                for query in Charset::table_queries(name, max_bytes) {
                    client.start_query(&query).await?;
                    while let Some(row) = client.next_row().await? {
                        codes.push(code(&row).ok_or_else(unusable)?);
                    }
                }
                Charset::with_table(name, max_bytes, codes)
            }
        };
        self.charsets.insert(name.to_owned(), charset.clone());
        Ok(charset)
    }
}

fn code(row: &Row) -> Option<(u32, char)> {
    let character = row.text(1).and_then(|hex| u32::from_str_radix(hex, 16).ok());
    Some((row.parse(0)?, character.and_then(char::from_u32).unwrap_or('?')))
}

/// `parts` has a row of `SHOW INDEX` for each column of each key. An expression has no name.
fn with_keys(columns: Vec<Column>, parts: &[Row], virtual_columns: &[usize]) -> Definition {
    let find =
        |part: &Row| columns.iter().position(|column| Some(column.name.as_str()) == part.text(4));
    let keys = parts.chunk_by(|left, right| left.bytes(2) == right.bytes(2));
    let unique: Vec<(Vec<_>, _)> = (keys.filter(|key| key[0].text(1) == Some("0")))
        .filter_map(|key| Some((key.iter().map(find).collect::<Option<_>>()?, key)))
        .collect();
    let required = unique.iter().find(|(key, _)| key.iter().all(|at| !columns[*at].is_optional));
    let (key, parts) = required.cloned().unwrap_or_default();
    // A prefix, or MariaDB's hash of a long value.
    let is_partial = |part: &Row| part.text(7).is_some() || part.text(10) == Some("HASH");
    Definition {
        is_key_unmapped: parts.iter().any(is_partial)
            || key.iter().any(|at| virtual_columns.contains(at)),
        unique: required.or(unique.first()).map(|(key, _)| key.clone()).unwrap_or_default(),
        key,
        columns,
    }
}
