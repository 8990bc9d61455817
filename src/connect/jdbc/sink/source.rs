//! Identifies the source table of a record. No I/O.

use std::borrow::Cow;

use ottla_connect_api::{Error, Record, Result};
use serde::{Deserialize, Serialize};

use super::change;

/// The names in a change event's `source`. A stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Source<'a> {
    db: Option<Cow<'a, str>>,
    /// MySQL has none.
    schema: Option<Cow<'a, str>>,
    table: Option<Cow<'a, str>>,
}

impl<'a> Source<'a> {
    /// `None` unless the record is a change event.
    pub(super) fn of(record: &'a Record) -> Option<Self> {
        let [db, schema, table] = change::source_names(record)?.map(|it| it.map(Cow::Borrowed));
        Some(Self { db, schema, table })
    }

    /// Takes the last two parts of a table's or a topic's name as the table and its schema or database.
    pub(super) fn guess(name: &'a str) -> Self {
        let mut parts = name.rsplit('.').map(Cow::Borrowed);
        let (table, schema) = (parts.next(), parts.next());
        Self { db: schema.clone(), schema, table }
    }

    pub(super) fn into_owned(self) -> Source<'static> {
        let [db, schema, table] =
            [self.db, self.schema, self.table].map(|it| it.map(|name| name.into_owned().into()));
        Source { db, schema, table }
    }

    /// As a repair's markers name the table.
    pub(super) fn name(&self) -> String {
        let parts = [self.schema.as_deref().or(self.db.as_deref()), self.table.as_deref()];
        Vec::from_iter(parts.into_iter().flatten()).join(".")
    }
}

/// Replaces the variables `${source.…}` in a table's name.
pub(super) fn substitute(mut table: String, source: Option<&Source<'_>>) -> Result<String> {
    let values =
        source.map_or([None; 3], |it| [&it.db, &it.schema, &it.table].map(Option::as_deref));
    let variables = ["${source.db}", "${source.schema}", "${source.table}"];
    for (variable, value) in variables.into_iter().zip(values) {
        if table.contains(variable) {
            let value = value.ok_or_else(|| {
                Error::data(format!("the table's name needs {variable}, which the record lacks"))
            })?;
            // A dot would let the record choose the schema.
            table = table.replace(variable, &value.replace('.', "_"));
        }
    }
    Ok(table)
}

/// Whether a record belongs to the source table `table`, whose markers are in its topic. Only a topic
/// with exactly the rows of one table gets markers, so a record without a `source` does.
pub(super) fn belongs_to(source: Option<&Source<'_>>, table: &str) -> bool {
    source.is_none_or(|source| source.name() == table)
}

/// The advice to repair a table. The records do not name their connector.
pub(super) fn resync(table: &str) -> String {
    format!("run: ottla connect resync CAPTURE {}", ottla_core::base::shell_word(table))
}
