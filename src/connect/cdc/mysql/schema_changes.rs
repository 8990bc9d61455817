//! Builds the records of the schema change topic.
//!
//! A table's structure comes from the catalog, so it is the present one even for an older
//! statement.

use std::sync::Arc;

use ottla_connect_api::{Data, Field, Record, Result, Schema, SchemaRef, Type, Value};
use ottla_connect_database::mysql::{Client, Row, quote_identifier, quote_literal, quote_table};

use super::{
    envelope::Emitter,
    stream::{Action, Ddl, Name},
    types::{Catalog, Column},
};
use crate::values::{named, optional, required};

/// One record, without its source block.
pub(super) struct SchemaChange {
    database: String,
    table: Option<String>,
    ddl: String,
    changes: Vec<Value>,
}

impl SchemaChange {
    fn of_database(database: &str, ddl: String) -> Self {
        Self { database: database.to_owned(), table: None, ddl, changes: Vec::new() }
    }

    async fn of_table(
        client: &mut Client,
        catalog: &mut Catalog,
        name: &Name,
        action: &Action,
        ddl: String,
    ) -> Result<Self> {
        let id = format!("\"{}\".\"{}\"", name.database, name.table);
        let kind = match action {
            Action::Create => "CREATE",
            Action::Drop => "DROP",
            _ => "ALTER",
        };
        let structure =
            if kind == "DROP" { Value::Null } else { describe(client, catalog, name).await? };
        let changes = vec![Value::Struct(vec![kind.into(), Value::from(&*id), structure])];
        Ok(Self { database: name.database.clone(), table: Some(name.table.clone()), ddl, changes })
    }

    /// The records of a streamed statement.
    pub(super) async fn streamed(
        client: &mut Client,
        catalog: &mut Catalog,
        emitter: &Emitter,
        ddl: &Ddl,
        sql: &str,
    ) -> Result<Vec<Self>> {
        let (settings, mut all) = (&emitter.settings, Vec::new());
        match ddl {
            Ddl::Database { name, .. } if settings.emits_ddl_of(name, None) => {
                all.push(Self::of_database(name, sql.to_owned()));
            }
            Ddl::Database { .. } => {}
            Ddl::Tables(changes) => {
                let has_record =
                    |it: &Action| !matches!(it, Action::Truncate | Action::Column { .. });
                for (name, action) in changes.iter().filter(|(_, it)| has_record(it)) {
                    let is_renamed =
                        |(_, it): &(Name, Action)| *it == Action::RenameFrom(name.clone());
                    let is_former =
                        matches!(action, Action::Alter(_)) && changes.iter().any(is_renamed);
                    if !is_former && settings.emits_ddl_of(&name.database, Some(&name.table)) {
                        all.push(
                            Self::of_table(client, catalog, name, action, sql.to_owned()).await?,
                        );
                    }
                }
            }
        }
        Ok(all)
    }

    /// The statements that create the tables from scratch. `is_initial` adds their databases.
    pub(super) async fn snapshot(
        client: &mut Client,
        tables: &[&Name],
        is_initial: bool,
    ) -> Result<Vec<Self>> {
        let (mut all, catalog) = (Vec::new(), &mut Catalog::default());
        if is_initial {
            let sql = "SELECT CONCAT('SET character_set_server=', @@character_set_server,
                                     ', collation_server=', @@collation_server)";
            all.push(Self::of_database("", client.query_value(sql).await?.unwrap_or_default()));
        }
        for name in tables {
            let ddl = format!("DROP TABLE IF EXISTS {}", quote_table(&name.database, &name.table)?);
            all.push(Self::of_table(client, catalog, name, &Action::Drop, ddl).await?);
        }
        let mut tables = tables.to_vec();
        tables.sort_by_key(|name| &name.database);
        for names in tables.chunk_by(|a, b| a.database == b.database) {
            let database = &names[0].database;
            if is_initial {
                let sql = format!(
                    "SELECT CONCAT(' CHARSET ', DEFAULT_CHARACTER_SET_NAME, ' COLLATE ',
                                   DEFAULT_COLLATION_NAME)
                     FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = {}",
                    quote_literal(database)
                );
                let (options, name) =
                    (client.query_value(&sql).await?, quote_identifier(database)?);
                let create = format!("CREATE DATABASE {name}{}", options.unwrap_or_default());
                let statements =
                    [format!("DROP DATABASE IF EXISTS {name}"), create, format!("USE {name}")];
                all.extend(statements.map(|ddl| Self::of_database(database, ddl)));
            }
            for name in names {
                let sql = format!("SHOW CREATE TABLE {}", quote_table(database, &name.table)?);
                let rows = client.query(&sql).await.map_err(|it| {
                    super::server::retry_if_dropped(it).context(format_args!(
                        "include.schema.changes needs the definition of {}",
                        name.id()
                    ))
                })?;
                let ddl = rows.first().map(|row| row.string(1)).unwrap_or_default();
                all.push(Self::of_table(client, catalog, name, &Action::Create, ddl).await?);
            }
        }
        Ok(all)
    }
}

/// Returns null if the table no longer exists, or the user may not see it.
async fn describe(client: &mut Client, catalog: &mut Catalog, name: &Name) -> Result<Value> {
    let (database, table) = (quote_literal(&name.database), quote_literal(&name.table));
    let from = |view| {
        format!(
            "FROM information_schema.{view} WHERE TABLE_SCHEMA = {database}
             AND TABLE_NAME = {table}"
        )
    };
    let sql = format!(
        "SELECT COLUMN_NAME, DATA_TYPE, COLUMN_TYPE, CHARACTER_SET_NAME, ORDINAL_POSITION,
                IS_NULLABLE, EXTRA {} ORDER BY ORDINAL_POSITION",
        from("COLUMNS")
    );
    let is_mariadb = client.server().is_mariadb();
    let Some(definition) = catalog.table(client, &name.database, &name.table).await? else {
        return Ok(Value::Null);
    };
    let rows = client.query(&sql).await?;
    let columns = rows.iter().map(|row| column(row, &definition.columns, is_mariadb)).collect();
    let sql = format!("SELECT SUBSTRING_INDEX(TABLE_COLLATION, '_', 1) {}", from("TABLES"));
    let charset = client.query_value(&sql).await?.as_deref().map_or(Value::Null, Value::from);
    let key = definition.key.iter().map(|at| Value::from(&*definition.columns[*at].name)).collect();
    Ok(Value::Struct(vec![charset, Value::Array(key), Value::Array(columns), Value::Null]))
}

fn column(row: &Row, all: &[Column], is_mariadb: bool) -> Value {
    let [name, kind, full] = [0, 1, 2].map(|index| row.string(index));
    let (arguments, suffix) =
        full.split_once('(').and_then(|(_, rest)| rest.rsplit_once(')')).unwrap_or(("", &full));
    let modifiers = ["unsigned", "zerofill"].into_iter().filter(|it| suffix.contains(it));
    let type_name =
        [&*kind].into_iter().chain(modifiers).collect::<Vec<_>>().join(" ").to_uppercase();
    let number = |at| arguments.split(',').nth(at).and_then(|it| it.parse().ok());
    let labels = arguments.strip_prefix('\'').and_then(|it| it.strip_suffix('\''));
    let labels: Option<Vec<_>> =
        labels.map(|it| it.split("','").map(|it| Value::from(&*format!("'{it}'"))).collect());
    let length = match &labels {
        Some(labels) if kind == "set" => (2 * labels.len() - 1).try_into().ok(),
        Some(_) => Some(1),
        None => number(0),
    };
    let default = all.iter().find(|it| it.name == name).and_then(Column::default_expression);
    let extra = row.string(6);
    // As in Debezium, whose parser for MySQL counts ON UPDATE too.
    let is_counter =
        extra.contains("auto_increment") || (!is_mariadb && extra.contains("on update"));
    Value::Struct(vec![
        Value::from(&*name),
        Value::Int32(jdbc_type(&kind)),
        Value::Null,
        Value::from(&*type_name),
        Value::from(&*type_name),
        row.text(3).map_or(Value::Null, Value::from),
        length.map_or(Value::Null, Value::Int32),
        number(1).map_or(Value::Null, Value::Int32),
        Value::Int32(row.parse(4).unwrap_or_default()),
        Value::Boolean(row.text(5) == Some("YES")),
        Value::Boolean(is_counter),
        Value::Boolean(is_counter),
        Value::Null,
        default.as_deref().map_or(Value::Null, Value::from),
        labels.map_or(Value::Null, Value::Array),
    ])
}

/// The number in `java.sql.Types`.
fn jdbc_type(name: &str) -> i32 {
    match name {
        "bit" => -7,
        "tinyint" => -6,
        "bigint" => -5,
        "varbinary" => -3,
        "binary" => -2,
        "char" | "enum" | "set" => 1,
        "decimal" => 3,
        "mediumint" | "int" | "year" => 4,
        "smallint" => 5,
        "float" => 6,
        "double" => 8,
        "varchar" | "tinytext" | "text" | "mediumtext" | "longtext" => 12,
        "date" => 91,
        "time" => 92,
        "datetime" => 93,
        "tinyblob" | "blob" | "mediumblob" | "longblob" => 2004,
        "timestamp" => 2014,
        _ => 1111,
    }
}

/// The topic and its schemas.
pub(super) struct SchemaTopic {
    topic: Arc<str>,
    key: SchemaRef,
    value: SchemaRef,
}

impl SchemaTopic {
    pub(super) fn new(emitter: &Emitter) -> Self {
        let schema = |fields, name: &str| named(Type::Struct(fields), &format!("connector.{name}"));
        let list = |schema: Schema| Type::Array(schema.into());
        let (text, number) =
            (|name| optional(name, Type::String), |name| optional(name, Type::Int32));
        let column = vec![
            required("name", Type::String),
            required("jdbcType", Type::Int32),
            number("nativeType"),
            required("typeName", Type::String),
            text("typeExpression"),
            text("charsetName"),
            number("length"),
            number("scale"),
            required("position", Type::Int32),
            optional("optional", Type::Boolean),
            optional("autoIncremented", Type::Boolean),
            optional("generated", Type::Boolean),
            text("comment"),
            text("defaultValueExpression"),
            optional("enumValues", list(Schema::new(Type::String))),
        ];
        let table = vec![
            text("defaultCharsetName"),
            optional("primaryKeyColumnNames", list(Schema::new(Type::String))),
            required("columns", list(schema(column, "schema.Column"))),
            text("comment"),
        ];
        let change = vec![
            required("type", Type::String),
            required("id", Type::String),
            Field::new("table", schema(table, "schema.Table").with_optional(true)),
        ];
        let value = vec![
            Field::new("source", emitter.source_schema.clone()),
            required("ts_ms", Type::Int64),
            text("databaseName"),
            text("schemaName"),
            text("ddl"),
            required("tableChanges", list(schema(change, "schema.Change"))),
        ];
        let (connector, key) =
            (emitter.settings.connector, vec![required("databaseName", Type::String)]);
        Self {
            topic: (*emitter.settings.prefix).into(),
            key: schema(key, &format!("{connector}.SchemaChangeKey")).into(),
            value: schema(value, &format!("{connector}.SchemaChangeValue")).into(),
        }
    }

    pub(super) fn emit(&self, emitter: &mut Emitter, change: SchemaChange) {
        let SchemaChange { database, table, ddl, changes } = change;
        let (database, table) =
            (Value::from(&*database), table.as_deref().map_or(Value::Null, Value::from));
        let value = vec![
            emitter.source([database.clone(), table]),
            Value::Int64(emitter.output.now_ms),
            database.clone(),
            Value::Null,
            Value::from(&*ddl),
            Value::Array(changes),
        ];
        emitter.output.records.push(Record {
            topic: self.topic.clone(),
            partition: Some(0),
            key: Data::new(self.key.clone(), Value::Struct(vec![database])),
            value: Data::new(self.value.clone(), Value::Struct(value)),
            headers: emitter.output.headers.clone(),
            ..Record::default()
        });
    }
}
