//! Plans how the copy gets the columns, types and key of a staging table. No I/O.

use ottla_connect_api::Result;

use super::stage::Stage;
use crate::{
    session::Dialect,
    sink::{
        evolution,
        options::Options,
        table::{Column, Generation, Table},
        widening,
    },
};

#[derive(Default)]
pub(super) struct Reshape {
    /// The clauses of `ALTER TABLE`, without those for the primary key.
    pub(super) clauses: Vec<String>,
    /// The new primary key's columns, if no row of the copy can be matched with a staged one.
    pub(super) new_key: Option<String>,
    /// The quoted names of the columns whose values do not convert to their new type.
    pub(super) cleared: Vec<String>,
    pub(super) changes_type: bool,
}

impl Reshape {
    /// `with_nulls` has the names of the staged columns that have a null.
    pub(super) fn new(
        stage: &Stage,
        copy: &Table,
        staging: &Table,
        with_nulls: &[&str],
        options: &Options,
    ) -> Result<Self> {
        let (key, dialect) = (staging.dependencies.unique_columns(), options.dialect());
        let (mut plan, mut copy_key, mut staged) = (Self::default(), Vec::new(), Vec::new());
        for (name, new) in &staging.columns {
            let is_key = key.contains(name.as_str());
            let Some(old) = stage.column(name, is_key, options)? else {
                plan.clauses.push(format!("ADD {} {}", new.sql, new.declared));
                continue;
            };
            staged.push(&old.sql);
            let is_retyped = !stage.keeps_type(old)
                && old.generation == Generation::None
                && !widening::holds(old, new);
            let converts = !is_retyped || widening::holds(new, old);
            if is_retyped {
                plan.changes_type = true;
                plan.clauses.push(retype(old, new, converts, dialect));
            } else if stage.may_reshape && old.is_not_null && with_nulls.contains(&name.as_str()) {
                plan.clauses.push(evolution::make_nullable(old, dialect));
            }
            if !converts {
                plan.cleared.push(old.sql.clone());
            } else if is_key {
                let position = copy.position(name, options);
                copy_key.extend(position.and_then(|at| Some(&**copy.columns.get_index(at)?.0)));
            }
        }
        if !stage.may_reshape {
            return Ok(plan);
        }
        let unwritten = copy.columns.values().filter(|column| {
            column.is_required
                && column.generation == Generation::None
                && !staged.contains(&&column.sql)
        });
        plan.clauses.extend(unwritten.map(|column| evolution::make_nullable(column, dialect)));
        if copy_key.len() < key.len() || !copy.dependencies.has_unique_on(&copy_key) {
            let columns = staging.columns.iter().filter(|(name, _)| key.contains(name.as_str()));
            plan.new_key = Some(Vec::from_iter(columns.map(|(_, column)| &*column.sql)).join(", "));
        }
        Ok(plan)
    }

    /// Whether the copy loses values before it gets the staged ones.
    pub(super) const fn is_destructive(&self) -> bool {
        self.new_key.is_some() || !self.cleared.is_empty()
    }
}

fn retype(old: &Column, new: &Column, converts: bool, dialect: Dialect) -> String {
    let (column, kind) = (&old.sql, &new.declared);
    // Only the key of a staging table is NOT NULL.
    let is_key = new.is_not_null;
    if dialect == Dialect::MySql {
        return format!("MODIFY {column} {kind}{}", if is_key { " NOT NULL" } else { "" });
    }
    let mut clause = match converts {
        true => format!("ALTER {column} TYPE {kind}"),
        false => format!("ALTER {column} DROP DEFAULT, ALTER {column} TYPE {kind} USING NULL"),
    };
    if !is_key {
        clause = format!("{}, {clause}", evolution::make_nullable(old, dialect));
    }
    clause
}
