//! Finds the tables that a config selects.

use std::{collections::BTreeMap, fmt};

use ottla_connect_api::{Error, Problem, Result, SourcePartition};
use regex::Regex;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::options::Options;
use crate::{
    DEFAULT_PROGRESS_TABLE,
    connection::not_data,
    session::{Dialect, Fault, Session},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Table {
    pub(super) schema: String,
    pub(super) name: String,
}

impl Table {
    /// The names by which a config or an offset may refer to the table.
    fn spellings(&self, options: &Options) -> [String; 3] {
        let database = options.database.name();
        [self.to_string(), format!("{database}.{self}"), self.name.clone()]
    }

    fn is_in(&self, names: &[&str], options: &Options) -> bool {
        self.spellings(options).iter().any(|spelling| names.contains(&spelling.as_str()))
    }

    pub(super) fn matches(&self, pattern: &Regex, options: &Options) -> bool {
        self.spellings(options).iter().any(|spelling| pattern.is_match(spelling))
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema, self.name)
    }
}

/// What is read into one topic.
#[derive(Debug, Clone)]
pub(super) enum Input {
    Table(Table),
    Query(String),
}

impl Input {
    pub(super) fn topic(&self, options: &Options) -> String {
        let prefix = options.config.text("topic.prefix");
        match self {
            Self::Table(table) => format!("{prefix}{}", table.name),
            Self::Query(_) => prefix.to_owned(),
        }
    }

    /// The partitions under which an offset may be stored. New offsets use the first.
    pub(super) fn partitions(&self, options: &Options) -> Vec<SourcePartition> {
        let partitions = match self {
            Self::Table(table) => {
                let [qualified, with_database, bare] = table.spellings(options);
                vec![
                    json!({"protocol": "1", "table": qualified}),
                    json!({"protocol": "1", "table": with_database}),
                    json!({"table": bare}),
                ]
            }
            Self::Query(_) => vec![json!({"query": "query"})],
        };
        partitions.iter().map(SourcePartition::new).collect()
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Table(table) => write!(f, "table {table}"),
            Self::Query(_) => f.write_str("the query"),
        }
    }
}

/// Selects each table's schema and name, and whether it is read without its qualified name.
fn list_query(options: &Options) -> Result<String> {
    let (config, dialect) = (&options.config, options.database.dialect());
    let patterns = ["schema.pattern", "catalog.pattern"].map(|key| config.get(key));
    let [schemas, databases] =
        patterns.map(|it| dialect.literal(it.unwrap_or("%")).map_err(not_data));
    let (schemas, databases, kinds) = (schemas?, databases?, options.relation_kinds.join("', '"));
    Ok(match dialect {
        Dialect::Postgres => format!(
            "SELECT n.nspname, c.relname, 1
             FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
             WHERE c.relkind::text IN ('{kinds}') AND n.nspname LIKE {schemas}
               AND current_database() LIKE {databases}
               AND n.nspname !~ '^pg_' AND n.nspname <> 'information_schema'"
        ),
        Dialect::MySql => format!(
            "SELECT table_schema, table_name, {} OR DATABASE() IS NULL OR table_schema = DATABASE()
             FROM information_schema.tables
             WHERE CASE table_type WHEN 'VIEW' THEN 'v' WHEN 'SEQUENCE' THEN 's' ELSE 'r' END IN ('{kinds}')
               AND table_schema LIKE {schemas} AND table_schema LIKE {databases}
               AND table_schema NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')",
            patterns != [None, None]
        ),
    })
}

/// Lists the selected tables in a stable order. Fails if two of them would share a topic.
pub(super) async fn list(client: &Session, options: &Options) -> Result<Vec<Table>> {
    let config = &options.config;
    let failed = |fault: Fault| not_data(fault.error).context("cannot list the tables");
    let (whitelist, blacklist) = (config.list("table.whitelist"), config.list("table.blacklist"));
    let mut by_name = BTreeMap::new();
    for row in client.query(&list_query(options)?).await.map_err(failed)? {
        let table = Table { schema: row.text(0).to_owned(), name: row.text(1).to_owned() };
        if row.number(2) != Some(1) && !whitelist.contains(&table.to_string().as_str()) {
            continue;
        }
        let matches = |patterns: &[Regex]| patterns.iter().any(|one| table.matches(one, options));
        let is_selected = (table.is_in(&whitelist, options)
            || whitelist.is_empty() && !table.name.starts_with(DEFAULT_PROGRESS_TABLE))
            && (options.includes.is_empty() || matches(&options.includes))
            && !table.is_in(&blacklist, options)
            && !matches(&options.excludes);
        if is_selected && let Some(other) = by_name.insert(table.name.clone(), table.clone()) {
            return Err(Error::fatal(format!(
                "the tables {other} and {table} would share a topic; select one with \
                 schema.pattern or a qualified name"
            )));
        }
    }
    Ok(by_name.into_values().collect())
}

/// Reports the entries of the table lists that select none of `tables`.
pub(super) fn missing(tables: &[Table], options: &Options) -> Vec<Problem> {
    let advice = "check its name, schema.pattern and table.types";
    let mut problems = Vec::new();
    for name in options.config.list("table.whitelist") {
        if !tables.iter().any(|table| table.is_in(&[name], options)) {
            let message = format!("the table {name} does not exist; {advice}");
            problems.push(Problem::new("table.whitelist", message));
        }
    }
    if tables.is_empty() && !options.includes.is_empty() {
        problems.push(Problem::new("table.include.list", format!("no table matches; {advice}")));
    }
    problems
}
