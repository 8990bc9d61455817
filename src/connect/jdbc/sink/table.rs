//! Names and describes destination tables.

use std::fmt;

use indexmap::IndexMap;
use ottla_connect_api::{Error, Result};
use ottla_connect_database::postgres::{Client, classify, quote_identifier, quote_table};
use tokio_postgres::Statement;

use super::{
    foreign_keys::dependencies::{self, Dependencies},
    locks, mysql,
    options::Options,
    widening::Kind,
};
use crate::session::{Dialect, Fault, Session};

/// The comment of a table that the sink has created. A stored format.
pub(super) const MARK: &str = "Created by Ottla Connect";

/// A quoted name, with its schema unless the `search_path` decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TableName {
    sql: String,
    /// Unquoted. The schema is empty if the `search_path` decides.
    pub(super) schema: String,
    pub(super) table: String,
    /// Without the schema, so that every spelling of a table has the same lock.
    pub(super) lock: i64,
}

impl TableName {
    /// Parses `table`, `schema.table` or `database.schema.table`. MySQL's schemas are databases.
    pub(super) fn parse(name: &str, options: &Options) -> Result<Self> {
        let name = options.fold(name);
        let (dialect, database) = (options.dialect(), options.fold(options.database.name()));
        let (schema, table) = match (dialect, &name.split('.').collect::<Vec<_>>()[..]) {
            (Dialect::Postgres, [table]) => (None, *table),
            (Dialect::MySql, [table]) if !database.is_empty() => (Some(&*database), *table),
            (Dialect::MySql, [_]) => {
                return Err(Error::fatal(format!(
                    "{name:?} has no database; name one in connection.url"
                )));
            }
            (_, [schema, table]) => (Some(*schema), *table),
            (Dialect::Postgres, [first, schema, table]) if *first == database => {
                (Some(*schema), *table)
            }
            _ => {
                return Err(Error::fatal(format!(
                    "{name:?} is not a table of this database; set {}, or rename the topic with \
                     the RegexRouter transform",
                    options.keys.table
                )));
            }
        };
        Ok(Self {
            sql: schema.map_or_else(|| dialect.identifier(table), |it| dialect.table(it, table))?,
            schema: schema.unwrap_or_default().to_owned(),
            table: table.to_owned(),
            lock: locks::key(&["table", table]),
        })
    }

    pub(super) fn system_table(&self) -> Error {
        Error::fatal(format!("{self} is a system table; choose another name"))
    }

    /// Creates one of the sink's own tables if it is missing. It does not end a transaction.
    pub(super) async fn create(&self, session: &Session, columns: &str) -> Result<(), Fault> {
        let create = format!("CREATE TABLE IF NOT EXISTS {self} {columns}");
        match session {
            Session::Postgres(_) => {
                session
                    .execute(&format!("SELECT pg_advisory_xact_lock({}); {create}", self.lock))
                    .await
            }
            Session::MySql(session) => session.define_aside(&create).await,
        }
    }

    /// Whether one of the sink's own tables exists and the user has the `privileges` on it.
    pub(super) async fn allows(
        &self,
        session: &Session,
        privileges: &[&str],
    ) -> Result<bool, Fault> {
        if session.dialect() == Dialect::Postgres {
            let table = format!("to_regclass({})", session.dialect().literal(&self.sql)?);
            let has =
                |privilege: &&str| format!(" AND has_table_privilege({table}, '{privilege}')");
            let sql = format!(
                "SELECT 1 WHERE {table} IS NOT NULL{}",
                privileges.iter().map(has).collect::<String>()
            );
            return Ok(session.number(&sql).await?.is_some());
        }
        // MySQL has no function for this, and its catalog omits the privileges of roles.
        for privilege in privileges.iter().chain(privileges.is_empty().then_some(&"SELECT")) {
            let probe = match *privilege {
                "INSERT" => format!("INSERT INTO {self} SELECT * FROM {self}"),
                "UPDATE" => format!("UPDATE {self} SET connector = connector"),
                "DELETE" => format!("DELETE FROM {self}"),
                _ => format!("SELECT 1 FROM {self}"),
            };
            match session.execute(&format!("{probe} WHERE false")).await {
                Ok(()) => {}
                Err(fault) if matches!(fault.error, Error::Retriable(_)) => return Err(fault),
                Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }

    pub(super) fn missing(&self, options: &Options) -> Error {
        let setting = options.keys.create;
        Error::fatal(format!("the table {self} does not exist; create it, or set {setting}"))
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sql)
    }
}

/// Who computes a column's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Generation {
    None,
    /// A sequence, if an insert gives no value.
    Sequence,
    /// `GENERATED ALWAYS AS IDENTITY`: an insert may give a value, but an update may not.
    Identity,
    Expression,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Column {
    /// The quoted name.
    pub(super) sql: String,
    /// The type below any domains, such as `varchar` or `_int4`.
    pub(super) type_name: String,
    /// That type, quoted and without a length. An explicit cast to `varchar(n)`, or to a domain
    /// over it, would truncate a value that the assignment rejects. In MySQL, the whole type.
    pub(super) type_sql: String,
    /// The whole type with its collation, as a definition has it.
    pub(super) declared: String,
    /// The type's modifier, or the scale of `money`.
    pub(super) modifier: i32,
    /// `None` if the sink creates no column of this type.
    pub(super) kind: Option<Kind>,
    pub(super) is_not_null: bool,
    /// Whether an insert must give a value.
    pub(super) is_required: bool,
    pub(super) generation: Generation,
    /// Whether two values are equal only if their text is.
    pub(super) has_exact_text: bool,
}

impl Column {
    /// Whether an update can set it.
    pub(super) const fn is_assignable(&self) -> bool {
        matches!(self.generation, Generation::None | Generation::Sequence)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) name: TableName,
    /// The same for every spelling of its name.
    pub(super) id: i64,
    /// Changes if the table is created again, and in MySQL also if it is rebuilt.
    pub(super) identity: i64,
    /// Whether its comment starts with [`MARK`].
    pub(super) is_marked: bool,
    pub(super) columns: IndexMap<String, Column>,
    pub(super) dependencies: Dependencies,
}

/// What a session keeps to describe tables.
pub(super) enum Catalog {
    Postgres(Queries),
    MySql(mysql::catalog::Catalog),
}

impl Catalog {
    pub(super) async fn prepare(session: &Session) -> Result<Self> {
        Ok(match session {
            Session::Postgres(client) => Self::Postgres(Queries::prepare(client).await?),
            Session::MySql(_) => Self::MySql(mysql::catalog::Catalog::default()),
        })
    }

    /// Returns `None` if the table does not exist.
    pub(super) async fn describe(
        &self,
        session: &Session,
        name: &TableName,
    ) -> Result<Option<Table>> {
        match (self, session) {
            (Self::Postgres(queries), Session::Postgres(client)) => {
                queries.describe(client, name).await
            }
            (Self::MySql(catalog), Session::MySql(session)) => {
                (catalog.describe(session, name).await)
                    .map_err(|fault| fault.error.context(format_args!("cannot use table {name}")))
            }
            _ => Err(Error::fatal("the catalog belongs to another session")),
        }
    }
}

/// PostgreSQL's prepared queries. Planning them costs more than running them.
pub(super) struct Queries {
    columns: Statement,
    dependencies: Statement,
}

impl Queries {
    async fn prepare(client: &Client) -> Result<Self> {
        // The outer joins yield one row for a table without columns. The subqueries make the server
        // keep one plan, which uses indexes.
        const COLUMNS: &str = "
            SELECT c.relnamespace::regnamespace::text, c.oid, a.attname::text, t.nspname::text,
                   t.typname::text,
                   CASE WHEN t.typname IN ('money', '_money') THEN scale(0::money::numeric)
                        ELSE t.modifier END,
                   a.attnotnull AND NOT a.atthasdef AND a.attidentity = '',
                   CASE WHEN a.attgenerated <> '' THEN 'expression'
                        WHEN a.attidentity = 'a' THEN 'identity'
                        WHEN a.attidentity = 'd' OR a.atthasdef AND EXISTS (
                            SELECT FROM pg_attrdef WHERE adrelid = c.oid AND adnum = a.attnum
                              AND pg_get_expr(adbin, adrelid) LIKE '%nextval(%') THEN 'sequence'
                        ELSE '' END,
                   l.collisdeterministic IS NOT FALSE, a.attnotnull, a.atttypid = t.oid,
                   format_type(a.atttypid, a.atttypmod) || CASE WHEN l.collname <> 'default'
                       THEN format(' COLLATE %s.%I', l.collnamespace::regnamespace, l.collname)
                       ELSE '' END,
                   (SELECT description FROM pg_description
                    WHERE objoid = c.oid AND classoid = c.tableoid AND objsubid = 0)
            FROM pg_class c
            LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
            LEFT JOIN pg_collation l ON l.oid = a.attcollation
            LEFT JOIN LATERAL (
                WITH RECURSIVE chain AS (
                    SELECT oid, typname, typnamespace, typbasetype, typtypmod,
                           a.atttypmod AS modifier
                    FROM pg_type WHERE oid = a.atttypid
                    UNION ALL
                    SELECT base.oid, base.typname, base.typnamespace, base.typbasetype,
                           base.typtypmod, greatest(chain.modifier, chain.typtypmod)
                    FROM chain,
                         LATERAL (SELECT * FROM pg_type WHERE oid = chain.typbasetype LIMIT 1) base)
                SELECT chain.oid, nspname, typname, modifier
                FROM chain JOIN pg_namespace n ON n.oid = typnamespace
                WHERE typbasetype = 0) t ON true
            WHERE c.oid = (SELECT to_regclass($1)) ORDER BY a.attnum";
        let prepared = tokio::try_join!(client.prepare(COLUMNS), client.prepare(dependencies::SQL));
        let (columns, dependencies) =
            prepared.map_err(|error| classify(&error).context("cannot read the catalog"))?;
        Ok(Self { columns, dependencies })
    }

    async fn describe(&self, client: &Client, name: &TableName) -> Result<Option<Table>> {
        let failed = |error| classify(&error).context(format_args!("cannot describe table {name}"));
        let (rows, dependencies) =
            tokio::try_join!(async { client.query(&self.columns, &[&name.sql]).await }, async {
                client.query(&self.dependencies, &[&name.sql]).await
            },)
            .map_err(failed)?;
        let Some(first) = rows.first() else { return Ok(None) };
        if ["pg_catalog", "information_schema"].contains(&first.try_get(0).map_err(failed)?) {
            return Err(name.system_table());
        }
        let mut columns = IndexMap::new();
        for row in &rows {
            let Some(column) = row.try_get::<_, Option<String>>(2).map_err(failed)? else { break };
            let type_name: &str = row.try_get(4).map_err(failed)?;
            let is_exact = ["int2", "int4", "int8", "uuid", "text", "varchar", "bytea", "date"];
            let modifier = row.try_get(5).map_err(failed)?;
            let is_base_type: bool = row.try_get(10).map_err(failed)?;
            let description = Column {
                sql: quote_identifier(&column)?,
                type_name: type_name.to_owned(),
                type_sql: quote_table(row.try_get(3).map_err(failed)?, type_name)?,
                declared: row.try_get(11).map_err(failed)?,
                modifier,
                kind: Kind::of_postgres(type_name).filter(|_| is_base_type && modifier < 0),
                is_not_null: row.try_get(9).map_err(failed)?,
                is_required: row.try_get(6).map_err(failed)?,
                generation: match row.try_get(7).map_err(failed)? {
                    "expression" => Generation::Expression,
                    "identity" => Generation::Identity,
                    "sequence" => Generation::Sequence,
                    _ => Generation::None,
                },
                has_exact_text: is_exact.contains(&type_name) && row.try_get(8).map_err(failed)?,
            };
            columns.insert(column, description);
        }
        let id = first.try_get::<_, u32>(1).map_err(failed)?.into();
        let comment: Option<&str> = first.try_get(12).map_err(failed)?;
        Ok(Some(Table {
            name: name.clone(),
            id,
            identity: id,
            is_marked: comment.is_some_and(|comment| comment.starts_with(MARK)),
            columns,
            dependencies: Dependencies::new(&dependencies).map_err(failed)?,
        }))
    }
}

impl Table {
    /// Identifies it together with its partitions.
    pub(super) fn root(&self) -> i64 {
        self.dependencies.root.unwrap_or(self.id)
    }

    /// Whether it has a foreign key to `parent`.
    pub(super) fn refers_to(&self, parent: &Self) -> bool {
        parent.dependencies.referrers.iter().any(|key| [self.id, self.root()].contains(&key.child))
    }

    /// The columns that an insert can set, other than those at `indexes`.
    pub(super) fn columns_besides(&self, indexes: &[usize]) -> impl Iterator<Item = &Column> {
        let others =
            self.columns.values().enumerate().filter(|(index, _)| !indexes.contains(index));
        others.map(|(_, column)| column).filter(|it| it.generation != Generation::Expression)
    }

    /// The index of a field's column.
    pub(super) fn position(&self, field: &str, options: &Options) -> Option<usize> {
        self.columns.get_index_of(field).or_else(|| match options.dialect() {
            Dialect::Postgres => self.columns.get_index_of(&*options.fold(field)),
            Dialect::MySql => {
                let lower = |name| str::chars(name).flat_map(char::to_lowercase);
                self.columns.keys().position(|name| lower(name.as_str()).eq(lower(field)))
            }
        })
    }

    /// The name for a statement that finds rows. It leaves out inheritance children, unless a
    /// trigger or a rule may store the table's rows in them.
    pub(super) fn target(&self) -> String {
        let Dependencies { has_children, runs_code, .. } = self.dependencies;
        format!("{}{}", if has_children && !runs_code { "ONLY " } else { "" }, self.name)
    }

    /// The keys of the problems about rows that lack a column's value.
    pub(super) fn column_problems(&self) -> impl Iterator<Item = String> {
        self.columns.values().flat_map(|Column { sql, .. }| {
            ["backfill", "unavailable"].map(|kind| format!("{kind} {}.{sql}", self.name))
        })
    }

    pub(super) fn missing_column(&self, field: &str, is_key: bool, options: &Options) -> Error {
        let advice = match is_key {
            true => format!("give it the key of the records, or check {}", options.keys.key_fields),
            false => format!("add it, or set {}", options.keys.evolve),
        };
        match options.dialect().identifier(field) {
            Ok(column) => {
                Error::data(format!("the table {} has no column {column}; {advice}", self.name))
            }
            Err(error) => error,
        }
    }
}
