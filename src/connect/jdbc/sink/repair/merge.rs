//! The statements that give a table the rows of a staging table. No I/O.
//!
//! They change only what differs, so a row that stays keeps the columns that a user has added.
//! Renaming the staging table would lose the copy's grants, views and indexes, and PostgreSQL's
//! `TRUNCATE` would show older snapshots an empty table.

use crate::{
    session::Dialect,
    sink::{
        options::Options,
        table::{Column, Generation, Table},
    },
};

/// A column of the copy with its staged one.
struct Pair<'a> {
    copy: &'a Column,
    staged: &'a Column,
    is_key: bool,
    /// Whether a unique index of the copy has it.
    is_unique: bool,
}

pub(super) struct Merge<'a> {
    copy: &'a Table,
    staging: &'a Table,
    pairs: Vec<Pair<'a>>,
    dialect: Dialect,
}

impl<'a> Merge<'a> {
    /// `copy` has every column of `staging`.
    pub(super) fn new(copy: &'a Table, staging: &'a Table, options: &Options) -> Self {
        let (key, unique) =
            (staging.dependencies.unique_columns(), copy.dependencies.unique_columns());
        let pair = |(name, staged): (&String, &'a Column)| {
            let (own_name, column) = copy.columns.get_index(copy.position(name, options)?)?;
            let (is_key, is_unique) = (key.contains(&**name), unique.contains(&**own_name));
            Some(Pair { copy: column, staged, is_key, is_unique })
        };
        let pairs = staging.columns.iter().filter_map(pair).collect();
        Self { copy, staging, pairs, dialect: options.dialect() }
    }

    /// Deletes the rows that are not staged, and those whose identity no update can set. With
    /// `frees_uniques`, it also deletes those whose unique values change, as when two rows swap them.
    pub(super) fn delete(&self, frees_uniques: bool) -> String {
        // MariaDB has no alias in this statement.
        let copy = self.copy.name.to_string();
        let (alias, own) = self.dialect.choose((" t", "t"), ("", &*copy));
        let mut is_kept = self.has_key(own);
        for Pair { copy, staged, .. } in self.pairs.iter().filter(|pair| {
            let is_fixed = match pair.copy.generation {
                Generation::Identity => true,
                Generation::Expression => false,
                Generation::None | Generation::Sequence => frees_uniques && pair.is_unique,
            };
            is_fixed && !pair.is_key
        }) {
            let equals = self.dialect.choose("IS NOT DISTINCT FROM", "<=>");
            is_kept += &format!(" AND {own}.{} {equals} s.{}", copy.sql, staged.sql);
        }
        format!(
            "DELETE FROM {}{alias} WHERE NOT EXISTS (SELECT 1 FROM {} s WHERE {is_kept})",
            self.copy.target(),
            self.staging.name
        )
    }

    pub(super) fn update(&self) -> Option<String> {
        // An equal key may have another spelling.
        let is_assigned = |pair: &&Pair<'_>| {
            matches!(pair.copy.generation, Generation::None | Generation::Sequence)
                && !(pair.is_key && pair.copy.has_exact_text)
        };
        let assigned: Vec<_> = self.pairs.iter().filter(is_assigned).collect();
        if assigned.is_empty() {
            return None;
        }
        let list = |part: &dyn Fn(&str, &str) -> String| {
            Vec::from_iter(assigned.iter().map(|it| part(&it.copy.sql, &it.staged.sql))).join(", ")
        };
        let (copy, staging, has_key) = (self.copy.target(), &self.staging.name, self.has_key("t"));
        Some(match self.dialect {
            // Every type has a text, but not every type has an equality.
            Dialect::Postgres => format!(
                "UPDATE {copy} t SET {} FROM {staging} s WHERE {has_key} \
                 AND ROW({})::text <> ROW({})::text",
                list(&|own, new| format!("{own} = s.{new}")),
                list(&|own, _| format!("t.{own}")),
                list(&|_, new| format!("s.{new}")),
            ),
            // The server does not write a row that stays the same.
            Dialect::MySql => format!(
                "UPDATE {copy} t JOIN {staging} s ON {has_key} SET {}",
                list(&|own, new| format!("t.{own} = s.{new}"))
            ),
        })
    }

    pub(super) fn insert(&self) -> String {
        let stored =
            self.pairs.iter().filter(|pair| pair.copy.generation != Generation::Expression);
        let (names, values): (Vec<_>, Vec<_>) =
            stored.map(|pair| (&*pair.copy.sql, format!("s.{}", pair.staged.sql))).unzip();
        let is_missing = Vec::from_iter(self.key().map(|it| format!("t.{} IS NULL", it.copy.sql)));
        format!(
            "INSERT INTO {} ({}){} SELECT {} FROM {} s LEFT JOIN {} t ON {} WHERE {}",
            self.copy.name,
            names.join(", "),
            self.dialect.choose(" OVERRIDING SYSTEM VALUE", ""),
            values.join(", "),
            self.staging.name,
            self.copy.target(),
            self.has_key("t"),
            is_missing.join(" AND ")
        )
    }

    fn key(&self) -> impl Iterator<Item = &Pair<'a>> {
        self.pairs.iter().filter(|pair| pair.is_key)
    }

    fn has_key(&self, own: &str) -> String {
        let equal = self.key().map(|it| format!("{own}.{} = s.{}", it.copy.sql, it.staged.sql));
        Vec::from_iter(equal).join(" AND ")
    }
}
