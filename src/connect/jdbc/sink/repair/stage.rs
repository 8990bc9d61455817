//! The staging table of a repair, which has only the records' columns and their key. No I/O.
//!
//! A column whose type the sink may not change has the copy's type. Staging then rejects the values
//! that the copy would alter, and publishing converts nothing.

use ottla_connect_api::Result;

use crate::{
    session::Dialect,
    sink::{
        options::Options,
        table::{Column, Table, TableName},
    },
};

pub(in crate::sink) struct Stage {
    pub(in crate::sink) name: TableName,
    /// `None` if the repair creates it.
    pub(super) copy: Option<Table>,
    /// Whether the sink may change the copy's key and types.
    pub(in crate::sink) may_reshape: bool,
    /// The key of the problem that describes doubtful staged rows.
    pub(in crate::sink) problem: String,
}

impl Stage {
    /// The copy's column for a field. Fails if the copy lacks it, and cannot gain it.
    pub(in crate::sink) fn column(
        &self,
        field: &str,
        is_key: bool,
        options: &Options,
    ) -> Result<Option<&Column>> {
        let Some(copy) = &self.copy else { return Ok(None) };
        match copy.position(field, options) {
            Some(index) => Ok(Some(&copy.columns[index])),
            None if self.may_reshape || options.adds_columns && !is_key => Ok(None),
            None => Err(copy.missing_column(field, is_key, options)),
        }
    }

    /// The statement that gives `staging` the types that the copy has now, if it lacks any.
    pub(super) fn follow_copy(&self, staging: &Table, options: &Options) -> Option<String> {
        let retype = |(name, staged): (&String, &Column)| {
            let own = self.column(name, false, options).ok()??;
            let (column, kind) = (&staged.sql, &own.declared);
            (self.keeps_type(own) && *kind != staged.declared).then(|| match options.dialect() {
                Dialect::Postgres => format!("ALTER {column} TYPE {kind}"),
                Dialect::MySql => format!("MODIFY {column} {kind}"),
            })
        };
        let clauses: Vec<_> = staging.columns.iter().filter_map(retype).collect();
        (!clauses.is_empty()).then(|| format!("ALTER TABLE {} {}", self.name, clauses.join(", ")))
    }

    /// Whether a user has chosen the type of the copy's `column`.
    pub(in crate::sink) fn keeps_type(&self, column: &Column) -> bool {
        !self.may_reshape || column.kind.is_none() || column.type_name == "jsonb"
    }
}
