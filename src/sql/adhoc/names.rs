//! Makes unquoted names case-insensitive, although DataFusion compares names exactly.
//!
//! Names that differ only in case form a class, and the query uses one spelling for each class,
//! both in its text and in its tables' schemas. The exception is names that must stay distinct,
//! such as `id` and `ID` in one table.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::ast::Ident;

use super::{parse::Outline, tables::Table};
use crate::model::{Field, SqlType};

/// The spelling that an unquoted name means: the upper-case one, the lower-case one or the first.
pub(super) fn preferred<'a>(spellings: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    spellings.into_iter().min_by_key(|it| (*it != it.to_uppercase(), *it != it.to_lowercase()))
}

#[derive(Default)]
struct Class {
    /// In order of appearance.
    spellings: Vec<String>,
    /// Those that occur beside another spelling, and are never renamed there.
    distinct: BTreeSet<String>,
}

/// The classes, by upper-case name.
#[derive(Default)]
pub(super) struct Names(BTreeMap<String, Class>);

impl Names {
    /// Renames the tables and their columns to the query's spellings.
    pub(super) fn new(tables: &mut [Table], outline: &Outline) -> Self {
        let mut names = Self::default();
        each_group(tables, &mut |group| names.add(group));
        // These are the columns that DataFusion creates for series and for `VALUES`.
        let is_numbered = |name: &&String| {
            name.strip_prefix("COLUMN").is_some_and(|number| number.parse::<u16>().is_ok())
        };
        let generated = outline.folded.iter().filter(is_numbered).map(|name| name.to_lowercase());
        for mut name in generated.chain(outline.has_table_function.then(|| "value".to_owned())) {
            names.add(&[&mut name]);
        }
        // An unquoted name can refer to a quoted alias.
        for name in &outline.quoted {
            let class = || Class { spellings: vec![name.clone()], ..Class::default() };
            names.0.entry(name.to_uppercase()).or_insert_with(class);
        }
        each_group(tables, &mut |group| {
            let conflicts = conflicts(group);
            for name in group.iter_mut().filter(|name| !conflicts.contains(&name.to_uppercase())) {
                **name = names.unquoted(name);
            }
        });
        names
    }

    fn add(&mut self, group: &[&mut String]) {
        let conflicts = conflicts(group);
        for name in group {
            let class = self.0.entry(name.to_uppercase()).or_default();
            if !class.spellings.contains(name) {
                class.spellings.push((*name).clone());
            }
            if conflicts.contains(&name.to_uppercase()) {
                class.distinct.insert((*name).clone());
            }
        }
    }

    /// A name without a class, such as an alias, becomes upper case as in ksqlDB.
    pub(super) fn unquoted(&self, name: &str) -> String {
        let folded = name.to_uppercase();
        let spelling = self.0.get(&folded).and_then(|class| {
            let first = class.spellings.first().map(String::as_str);
            preferred(class.distinct.iter().map(String::as_str)).or(first)
        });
        spelling.map_or(folded, str::to_owned)
    }

    pub(super) fn spelling(&self, ident: &Ident) -> String {
        let name = &ident.value;
        let is_renamed =
            |class: &Class| class.spellings.contains(name) && !class.distinct.contains(name);
        if ident.quote_style.is_none() || self.0.get(&name.to_uppercase()).is_some_and(is_renamed) {
            self.unquoted(name)
        } else {
            name.clone()
        }
    }
}

/// The upper-case names that occur more than once.
fn conflicts(group: &[&mut String]) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    group.iter().map(|name| name.to_uppercase()).filter(|it| !seen.insert(it.clone())).collect()
}

/// Visits each set of names that must stay distinct: the columns of a table, the fields of a struct,
/// and last the tables, whose spelling is not visible in a result.
fn each_group(tables: &mut [Table], visit: &mut dyn FnMut(&mut [&mut String])) {
    for table in &mut *tables {
        each_struct(&mut table.columns, visit);
    }
    visit(&mut tables.iter_mut().map(|table| &mut table.name).collect::<Vec<_>>());
}

fn each_struct(fields: &mut [Field], visit: &mut dyn FnMut(&mut [&mut String])) {
    visit(&mut fields.iter_mut().map(|field| &mut field.name).collect::<Vec<_>>());
    for field in fields {
        let mut inner = &mut field.sql_type;
        while let SqlType::Array(element) | SqlType::Map(_, element) = inner {
            inner = element;
        }
        if let SqlType::Struct(fields) = inner {
            each_struct(fields, visit);
        }
    }
}
