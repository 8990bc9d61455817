//! Describes tables from `information_schema`, and verifies their foreign keys.

use std::{sync::Arc, time::Duration};

use indexmap::IndexMap;
use ottla_connect_api::{Error, Result};
use ottla_connect_database::mysql::{quote_identifier, quote_literal, quote_table};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::values;
use crate::{
    mysql::Session,
    session::{Fault, TextRow},
    sink::{
        foreign_keys::dependencies::{Dependencies, Referrer},
        locks,
        table::{Column, Generation, MARK, Table, TableName},
        widening::Kind,
    },
};

const SYSTEM_DATABASES: [&str; 4] = ["information_schema", "mysql", "performance_schema", "sys"];
/// How long the list of foreign keys is used at least. MariaDB opens every table to produce it.
const FOREIGN_KEY_AGE: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 5 });

struct ForeignKey {
    name: String,
    /// Qualified, without quotes.
    child_name: String,
    /// Quoted and qualified.
    child: String,
    parent: String,
    /// The child's and the parent's.
    columns: Vec<(String, String)>,
    on_delete: String,
    on_update: String,
}

impl ForeignKey {
    fn referrer(&self) -> Result<Referrer> {
        let mut equal = Vec::new();
        for (own, other) in &self.columns {
            equal.push(format!("c.{} = t.{}", quote_identifier(own)?, quote_identifier(other)?));
        }
        let is_action = |rule: &str| rule == "CASCADE" || rule.starts_with("SET");
        let (child, equal) = (&self.child, equal.join(" AND "));
        Ok(Referrer {
            child: locks::key(&[child]),
            child_name: self.child_name.clone(),
            condition: format!("EXISTS (SELECT 1 FROM {child} c WHERE {equal})"),
            has_delete_action: is_action(&self.on_delete),
            has_update_action: is_action(&self.on_update),
            is_in_key: true,
        })
    }
}

/// The server's foreign keys, and when they expire.
#[derive(Default)]
pub(in crate::sink) struct Catalog(Mutex<Option<(Arc<[ForeignKey]>, Instant)>>);

impl Catalog {
    pub(in crate::sink) async fn describe(
        &self,
        session: &Session,
        name: &TableName,
    ) -> Result<Option<Table>, Fault> {
        if SYSTEM_DATABASES.contains(&&*name.schema.to_ascii_lowercase()) {
            return Err(name.system_table().into());
        }
        let (schema, table) = (quote_literal(&name.schema), quote_literal(&name.table));
        let is_own = format!("table_schema = {schema} AND table_name = {table}");
        let sql = format!(
            "SELECT table_schema, table_name, engine,
                    engine IN (SELECT engine FROM information_schema.engines WHERE transactions = 'YES'),
                    (SELECT count(*) FROM information_schema.triggers
                     WHERE event_object_schema = {schema} AND event_object_table = {table}),
                    floor(unix_timestamp(create_time)), table_comment
             FROM information_schema.tables WHERE {is_own}"
        );
        let Some(facts) = session.query(&sql).await?.pop() else { return Ok(None) };
        let engine = facts.text(2);
        if !engine.is_empty() && facts.number(3) != Some(1) {
            return Err(Fault::from(Error::fatal(format!(
                "its engine {engine} has no transactions, so a failed batch would be written in \
                 part; run: ALTER TABLE {name} ENGINE = InnoDB"
            ))));
        }
        let sql = format!(
            "SELECT column_name, column_type, is_nullable = 'NO' AND column_default IS NULL, extra,
                    collation_name, is_nullable = 'NO'
             FROM information_schema.columns WHERE {is_own} ORDER BY ordinal_position"
        );
        let rows = session.query(&sql).await?;
        let columns = rows.iter().map(|row| Ok((row.text(0).to_owned(), column(row)?)));
        let columns = columns.collect::<Result<IndexMap<_, _>>>()?;

        let mut dependencies = Dependencies::default();
        // A view has no engine.
        dependencies.is_view = engine.is_empty();
        dependencies.runs_code = dependencies.is_view || facts.number(4) != Some(0);
        let sql = format!(
            "SELECT index_name, column_name, sub_part FROM information_schema.statistics
             WHERE {is_own} AND non_unique = 0 ORDER BY index_name, seq_in_index"
        );
        for index in session.query(&sql).await?.chunk_by(|a, b| a.text(0) == b.text(0)) {
            // A part without a column is an expression.
            let is_partial = index.iter().any(|it| it.text(1).is_empty() || it.number(2).is_some());
            let columns = Vec::from_iter(index.iter().map(|it| it.text(1).to_owned()));
            if index[0].text(0) == "PRIMARY" && !is_partial {
                dependencies.primary_key.clone_from(&columns);
            }
            dependencies.add_unique(columns, is_partial);
        }
        let own = quote_table(facts.text(0), facts.text(1))?;
        for key in &*self.foreign_keys(session).await? {
            let (is_child, is_parent) = (key.child == own, key.parent == own);
            if is_child || is_parent {
                let (child_columns, parent_columns) = key.columns.iter().cloned().unzip();
                dependencies.add_foreign_key(
                    &key.name,
                    key.referrer()?,
                    key.on_delete == "CASCADE",
                    is_child.then_some(child_columns),
                    is_parent.then_some(parent_columns),
                );
            }
        }
        Ok(Some(Table {
            name: name.clone(),
            id: locks::key(&[&own]),
            identity: facts.number(5).unwrap_or(0),
            is_marked: facts.text(6).starts_with(MARK),
            columns,
            dependencies,
        }))
    }

    /// Whether the foreign keys from and to `tables` hold. The locks last until the commit.
    pub(in crate::sink) async fn holds(
        &self,
        session: &Session,
        tables: &[String],
    ) -> Result<bool, Fault> {
        let is_named = |name: &str| tables.iter().any(|table| table.eq_ignore_ascii_case(name));
        let keys = self.foreign_keys(session).await?;
        for ForeignKey { child, parent, columns, .. } in &*keys {
            if !is_named(child) && !is_named(parent) {
                continue;
            }
            let (mut is_set, mut is_equal) = (String::new(), String::new());
            for (own, other) in columns {
                let (own, other) = (quote_identifier(own)?, quote_identifier(other)?);
                is_set += &format!("c.{own} IS NOT NULL AND ");
                is_equal += &format!(" AND p.{other} = c.{own}");
            }
            let sql = format!(
                "SELECT 1 FROM {child} c WHERE {is_set} NOT EXISTS \
                 (SELECT 1 FROM {parent} p WHERE true {is_equal} LOCK IN SHARE MODE) \
                 LIMIT 1 LOCK IN SHARE MODE"
            );
            if !session.query(&sql).await?.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Empty if the session does not check them.
    async fn foreign_keys(&self, session: &Session) -> Result<Arc<[ForeignKey]>, Fault> {
        const SQL: &str = "
            SELECT k.table_schema, k.table_name, k.constraint_name, k.referenced_table_schema,
                   k.referenced_table_name, k.column_name, k.referenced_column_name, r.delete_rule,
                   r.update_rule
            FROM information_schema.key_column_usage k
            LEFT JOIN information_schema.referential_constraints r
              ON r.constraint_schema = k.constraint_schema AND r.table_name = k.table_name
             AND r.constraint_name = k.constraint_name
            WHERE k.referenced_table_name IS NOT NULL ORDER BY 1, 2, 3, k.ordinal_position";
        let (cached, started) = (self.0.lock().clone(), Instant::now());
        match cached {
            _ if !session.checks_foreign_keys => return Ok(Arc::default()),
            Some((keys, expiry)) if started < expiry => return Ok(keys),
            _ => {}
        }
        let rows = session.query(SQL).await?;
        let parse = |parts: &[TextRow]| {
            let (first, owned) = (&parts[0], str::to_owned);
            let child = quote_table(first.text(0), first.text(1))?;
            Ok(ForeignKey {
                name: format!("{} of {child}", first.text(2)),
                parent: quote_table(first.text(3), first.text(4))?,
                child_name: format!("{}.{}", first.text(0), first.text(1)),
                child,
                columns: parts.iter().map(|it| (owned(it.text(5)), owned(it.text(6)))).collect(),
                on_delete: owned(first.text(7)),
                on_update: owned(first.text(8)),
            })
        };
        let keys = rows.chunk_by(|a, b| (0..3).all(|index| a.text(index) == b.text(index)));
        let keys: Arc<[ForeignKey]> = keys.map(parse).collect::<Result<Vec<_>>>()?.into();
        // On a server with many tables, the query takes at most a twentieth of the time.
        let age = FOREIGN_KEY_AGE.max(started.elapsed() * if cfg!(test) { 0 } else { 20 });
        *self.0.lock() = Some((Arc::clone(&keys), started + age));
        Ok(keys)
    }
}

/// A warning if the server hides triggers in `database` from the user. MariaDB shows them to writers.
pub(in crate::sink) async fn check_triggers(
    session: &Session,
    database: &str,
) -> Result<Option<String>, Fault> {
    let all_tables = format!("{}.*", quote_identifier(database)?);
    let shows_triggers = |grant: &TextRow| {
        let (privileges, object) = grant.text(0).split_once(" ON ").unwrap_or_default();
        (privileges.contains("TRIGGER") || privileges.contains("ALL PRIVILEGES"))
            && (object.starts_with("*.*") || object.replace("\\_", "_").starts_with(&all_tables))
    };
    if session.server.is_mariadb() || session.query("SHOW GRANTS").await?.iter().any(shows_triggers)
    {
        return Ok(None);
    }
    Ok(Some(format!(
        "the sink may not see a table's triggers, which could then miss a record or fire twice; \
         grant the user TRIGGER ON {all_tables}"
    )))
}

fn column(row: &TextRow) -> Result<Column> {
    let (extra, collation) = (row.text(3), row.text(4));
    let generation = if extra.contains("auto_increment") {
        Generation::Sequence
    } else if extra.contains(" GENERATED") {
        Generation::Expression
    } else {
        Generation::None
    };
    let column = values::column(quote_identifier(row.text(0))?, row.text(1));
    let kind = column.type_name.as_str();
    let is_exact_string = kind == "varchar" && values::EXACT_COLLATIONS.contains(&collation);
    Ok(Column {
        declared: match collation {
            "" => column.type_sql.clone(),
            _ => format!("{} COLLATE {collation}", column.type_sql),
        },
        kind: Kind::of_mysql(&column, is_exact_string).filter(|_| !extra.contains("on update")),
        is_not_null: row.number(5) == Some(1),
        is_required: row.number(2) == Some(1) && generation == Generation::None,
        has_exact_text: is_exact_string
            || kind.ends_with("int") && !kind.ends_with("point")
            || ["varbinary", "date"].contains(&kind),
        generation,
        ..column
    })
}
