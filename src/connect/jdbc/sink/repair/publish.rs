//! Replaces the rows of a copy with the staged ones.
//!
//! Invariant: a reader sees all of the old rows or all of the new ones, whatever the age of its snapshot.
//! PostgreSQL alters the copy in the transaction of the rows. MySQL commits each definition, so it fills
//! a new table and renames that if the copy must lose values. Every step can be repeated after a crash.

use ottla_connect_api::{Error, Result};

use super::{Scratch, merge::Merge, reshape::Reshape, stage::Stage};
use crate::{
    session::{Cause, Dialect, Fault, Session},
    sink::{
        evolution,
        foreign_keys::integrity,
        freeze,
        options::Options,
        problems::Found,
        table::{Catalog, Generation, Table, TableName},
    },
};

pub(super) struct Publisher<'a> {
    pub(super) client: &'a Session,
    pub(super) catalog: &'a Catalog,
    pub(super) options: &'a Options,
    pub(super) name: &'a TableName,
    pub(super) stage: &'a Stage,
    pub(super) scratch: &'a Scratch,
    /// `None` if the snapshot is empty.
    pub(super) staging: Option<&'a Table>,
    /// False if the copy may have rows that the repair does not cover.
    pub(super) may_delete: bool,
    pub(super) may_suspend: bool,
}

/// Which rows the copy has once it has the staged columns.
#[derive(PartialEq, Eq)]
enum Rows {
    Old,
    /// The old ones, with a changed type.
    Rewritten,
    New,
}

impl Publisher<'_> {
    /// Leaves the transaction open, also after an error. Returns the copy, unless it is missing and
    /// has no rows.
    pub(super) async fn write(&self, problems: &mut Found) -> Result<Option<Table>> {
        let Self { client, name, .. } = *self;
        if client.dialect() == Dialect::Postgres {
            client.execute("BEGIN").await?;
        }
        let rows = match (self.staging, &self.stage.copy) {
            (Some(staging), Some(copy)) => self.reshape(copy, staging).await?,
            (Some(staging), None) => self.create(staging).await?,
            (None, _) => Rows::Old,
        };
        if client.dialect() == Dialect::MySql {
            client.execute("BEGIN").await?;
        }
        let copy = self.catalog.describe(client, name).await?;
        match &copy {
            Some(copy) if rows != Rows::New => {
                self.replace_rows(copy, problems).await?;
                if rows == Rows::Rewritten {
                    freeze::reload(client, copy).await?;
                }
            }
            None if self.staging.is_some() => return Err(name.missing(self.options)),
            _ => {}
        }
        Ok(copy)
    }

    async fn create(&self, staging: &Table) -> Result<Rows> {
        let Self { client, name, scratch, .. } = *self;
        if !self.may_delete {
            return Err(Error::fatal(
                "it was dropped, and a new one would lack the rows of its other writers; restore it",
            ));
        }
        if client.dialect() == Dialect::Postgres {
            let create = format!("CREATE TABLE {name} (LIKE {} INCLUDING ALL)", staging.name);
            client.execute(&format!("{create}; {}", evolution::mark(name))).await?;
            return Ok(Rows::Old);
        }
        self.create_next_like(&staging.name).await?;
        self.fill_next(staging).await?;
        client.execute(&format!("RENAME TABLE {} TO {name}", scratch.next)).await?;
        Ok(Rows::New)
    }

    /// Gives the copy the staged columns and key.
    async fn reshape(&self, copy: &Table, staging: &Table) -> Result<Rows> {
        let Self { client, name, stage, options, .. } = *self;
        let mut with_nulls = Vec::new();
        for (field, column) in &staging.columns {
            let own = copy.position(field, options).map(|index| &copy.columns[index]);
            let sql =
                format!("SELECT 1 FROM {} WHERE {} IS NULL LIMIT 1", staging.name, column.sql);
            if own.is_some_and(|own| own.is_not_null) && client.number(&sql).await?.is_some() {
                with_nulls.push(field.as_str());
            }
        }
        let plan = Reshape::new(stage, copy, staging, &with_nulls, options)?;
        if plan.is_destructive() && !self.may_delete {
            return Err(Error::fatal(
                "it needs another key or type, but also has the rows of other writers; alter it",
            ));
        }
        if plan.is_destructive() && client.dialect() == Dialect::MySql {
            self.rebuild(copy, staging, plan).await?;
            return Ok(Rows::New);
        }
        let Reshape { mut clauses, new_key, changes_type, .. } = plan;
        if changes_type {
            freeze::check(copy, &clauses, client.dialect())?;
        }
        if let Some(key) = new_key {
            if copy.dependencies.is_referenced {
                return Err(Error::fatal(
                    "its key has changed, but foreign keys refer to it; drop those, or alter it",
                ));
            }
            let old_key = format!(
                "SELECT quote_ident(conname) FROM pg_constraint WHERE conrelid = {} AND contype = 'p'",
                copy.id
            );
            client.execute(&format!("DELETE FROM {}", copy.target())).await?;
            for row in client.query(&old_key).await? {
                let constraint = row.text(0);
                client.execute(&format!("ALTER TABLE {name} DROP CONSTRAINT {constraint}")).await?;
            }
            clauses.push(format!("ADD PRIMARY KEY ({key})"));
        }
        if !clauses.is_empty() {
            client.execute(&format!("ALTER TABLE {name} {}", clauses.join(", "))).await?;
        }
        Ok(if changes_type { Rows::Rewritten } else { Rows::Old })
    }

    /// Only on MySQL.
    async fn rebuild(&self, copy: &Table, staging: &Table, plan: Reshape) -> Result<()> {
        let Self { client, name, scratch: Scratch { next, previous, .. }, .. } = *self;
        let Reshape { mut clauses, new_key, cleared, .. } = plan;
        let dialect = client.dialect();
        let (schema, table) = (dialect.literal(&name.schema)?, dialect.literal(&name.table)?);
        // The catalog omits the foreign keys that the session does not check.
        let foreign_key = format!(
            "SELECT 1 FROM information_schema.key_column_usage WHERE referenced_table_name IS NOT NULL \
             AND (table_schema = {schema} AND table_name = {table} \
             OR referenced_table_schema = {schema} AND referenced_table_name = {table}) LIMIT 1"
        );
        if copy.dependencies.runs_code || client.number(&foreign_key).await?.is_some() {
            return Err(Error::fatal(
                "its key or a type has changed, and a new table would lack its triggers and foreign \
                 keys; drop those, or alter it",
            ));
        }
        self.create_next_like(name).await?;
        if let Some(key) = &new_key {
            let old_key = format!("SHOW KEYS FROM {next} WHERE key_name = 'PRIMARY'");
            if !client.query(&old_key).await?.is_empty() {
                clauses.insert(0, "DROP PRIMARY KEY".to_owned());
            }
            clauses.push(format!("ADD PRIMARY KEY ({key})"));
        }
        client.execute(&format!("ALTER TABLE {next} {}", clauses.join(", "))).await?;
        if new_key.is_none() {
            let kept = copy.columns.values().filter(|column| {
                column.generation != Generation::Expression && !cleared.contains(&column.sql)
            });
            let kept = Vec::from_iter(kept.map(|column| &*column.sql)).join(", ");
            client
                .execute(&format!("INSERT INTO {next} ({kept}) SELECT {kept} FROM {name}"))
                .await?;
        }
        self.fill_next(staging).await?;
        Ok(client.execute(&format!("RENAME TABLE {name} TO {previous}, {next} TO {name}")).await?)
    }

    async fn create_next_like(&self, model: &TableName) -> Result<(), Fault> {
        let Scratch { next, previous, .. } = self.scratch;
        self.client.execute(&format!("DROP TABLE IF EXISTS {next}, {previous}")).await?;
        self.client.execute(&format!("CREATE TABLE {next} LIKE {model}")).await
    }

    async fn fill_next(&self, staging: &Table) -> Result<()> {
        let name = &self.scratch.next;
        let next = self.catalog.describe(self.client, name).await?;
        let next = next.ok_or_else(|| Error::retriable(format!("table {name} was dropped")))?;
        self.client.execute("BEGIN").await?;
        self.merge(&next, staging, true).await?;
        self.client.execute("COMMIT").await?;
        // A snapshot from before that commit would show the table empty or half filled. InnoDB fails
        // such a reader instead if the table was rebuilt since.
        Ok(self.client.execute(&format!("ALTER TABLE {name} FORCE")).await?)
    }

    /// The source's own cascades arrive in the topics of the other tables, so the destination's
    /// foreign keys are suspended if possible.
    async fn replace_rows(&self, copy: &Table, problems: &mut Found) -> Result<()> {
        let Self { client, catalog, name, .. } = *self;
        let (dependencies, dialect) = (&copy.dependencies, client.dialect());
        let is_suspended =
            self.may_suspend && dependencies.has_foreign_key && !dependencies.intercepts_writes;
        if is_suspended {
            client.execute(integrity::suspend(dialect)).await?;
        } else if dependencies.has_deferrable {
            client.execute("SET CONSTRAINTS ALL DEFERRED").await?;
        }
        let may_cascade = dependencies.has_delete_action && !is_suspended;
        let stale = self.staging.map_or_else(
            || format!("DELETE FROM {}", copy.target()),
            |staging| Merge::new(copy, staging, self.options).delete(false),
        );
        let any_stale = format!("{} LIMIT 1", stale.replacen("DELETE", "SELECT 1", 1));
        if self.may_delete && may_cascade && client.number(&any_stale).await?.is_some() {
            let message = format!(
                "a repair deleted rows from table {name}, and the foreign keys {} may have deleted or \
                 changed rows that should stay; copy their tables again",
                dependencies.actions.join(", ")
            );
            problems.insert(format!("cascade {name}"), message);
        }
        let result = match self.staging {
            Some(staging) => self.merge(copy, staging, !may_cascade).await,
            None if self.may_delete => client.execute(&stale).await,
            None => Ok(()),
        };
        // MySQL's setting outlasts a rollback.
        if is_suspended && (result.is_ok() || dialect == Dialect::MySql) {
            client.execute(integrity::resume(dialect)).await?;
        }
        match result {
            Err(Fault { error, cause: Cause::ForeignKey }) if !self.may_suspend => {
                Err(integrity::suggest_grant(&error, self.options))
            }
            Err(fault) => Err(fault.error),
            Ok(()) if is_suspended => {
                integrity::verify_repair(client, catalog, copy, problems).await
            }
            Ok(()) => Ok(()),
        }
    }

    /// If the updates conflict in a unique index and `may_reinsert` is set, it deletes and inserts the
    /// rows whose unique values change.
    async fn merge(&self, copy: &Table, staging: &Table, may_reinsert: bool) -> Result<(), Fault> {
        let (client, merge) = (self.client, Merge::new(copy, staging, self.options));
        if client.dialect() == Dialect::Postgres {
            client.execute(&format!("ANALYZE {}", staging.name)).await?;
        }
        if self.may_delete {
            client.execute(&merge.delete(false)).await?;
        }
        if let Some(update) = merge.update() {
            client.execute("SAVEPOINT updates").await?;
            match client.execute(&update).await {
                Err(fault) if fault.cause == Cause::Conflict && may_reinsert && self.may_delete => {
                    client.execute("ROLLBACK TO SAVEPOINT updates").await?;
                    client.execute(&merge.delete(true)).await?;
                    client.execute(&update).await?;
                }
                result => result?,
            }
        }
        client.execute(&merge.insert()).await
    }
}
