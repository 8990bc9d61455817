//! Runs statements one at a time, and keeps the properties and variables between them.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use ottla_console::ksql::{self, Action, Item, Statement, Variables};
use serde_json::{Value, json};

use super::{SqlError, client::SqlClient, table};
use crate::common::{
    failure::Failure,
    output::{Out, warn},
};

const SCRIPT_BYTES: u64 = 256 << 20;
/// How deeply scripts may run other scripts.
const SCRIPT_DEPTH: usize = 8;

/// SQL text, and the file that it was read from.
pub(super) struct Script {
    pub(super) text: String,
    pub(super) path: Option<PathBuf>,
}

impl Script {
    pub(super) const fn typed(text: String) -> Self {
        Self { text, path: None }
    }

    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let text = File::open(path).and_then(read);
        let text = text.map_err(|source| Failure::File { path: path.to_owned(), source })?;
        Ok(Self { text, path: Some(path.to_owned()) })
    }
}

/// Reads UTF-8 text, without its byte order mark.
pub(super) fn read(input: impl Read) -> io::Result<String> {
    let mut text = String::new();
    if input.take(SCRIPT_BYTES + 1).read_to_string(&mut text)? as u64 > SCRIPT_BYTES {
        let message = format!("the script exceeds {} MiB; split it", SCRIPT_BYTES >> 20);
        return Err(io::Error::other(message));
    }
    if text.starts_with('\u{feff}') {
        text.remove(0);
    }
    Ok(text)
}

pub(super) struct Session {
    pub(super) client: SqlClient,
    pub(super) variables: Variables,
    /// Whether a person reads the output, who also gets hints and row counts.
    pub(super) is_interactive: bool,
    properties: BTreeMap<String, String>,
    /// Of the latest command. A server waits for it, so that a failover loses no definition.
    sequence: i64,
}

impl Session {
    pub(super) fn new(client: SqlClient) -> Self {
        let (variables, properties) = (Variables::new(), BTreeMap::new());
        Self { client, variables, is_interactive: false, properties, sequence: -1 }
    }

    pub(super) fn set(&mut self, key: &str, value: Option<String>) {
        // Both spellings name the same property.
        let key = key.strip_prefix("ksql.streams.").unwrap_or(key);
        match value {
            Some(value) => self.properties.insert(key.to_owned(), value),
            None => self.properties.remove(key),
        };
    }

    /// Stops at the first statement that fails.
    pub(super) async fn run(&mut self, script: &Script, out: &mut Out) -> Result<(), Failure> {
        self.run_nested(script, 0, out).await
    }

    async fn run_nested(
        &mut self,
        script: &Script,
        depth: usize,
        out: &mut Out,
    ) -> Result<(), Failure> {
        for statement in ksql::split(&script.text) {
            self.run_one(statement, depth, out).await.map_err(|failure| match failure {
                Failure::Sql(error) => error.locate(script, statement.offset).into(),
                other => other,
            })?;
        }
        Ok(())
    }

    async fn run_one(
        &mut self,
        statement: Statement<'_>,
        depth: usize,
        out: &mut Out,
    ) -> Result<(), Failure> {
        match statement.action(&self.variables) {
            Action::Query { is_live } => self.query(statement.text, is_live, out).await?,
            Action::Set { key, value } => {
                // The server checks the key and the value.
                self.client.execute(&self.body(statement.text), true).await?;
                self.set(&key, value);
            }
            Action::Define { name, value: Some(value) } => {
                // The server limits the size of all variables.
                self.client.execute(&self.body(statement.text), true).await?;
                self.variables.insert(name, value);
            }
            Action::Define { name, value: None } => drop(self.variables.remove(&name)),
            Action::ShowVariables => {
                let variables = self.variables.iter();
                let variables = variables.map(|(name, it)| json!({ "name": name, "value": it }));
                let entity =
                    json!({ "@type": "variables", "variables": Vec::from_iter(variables) });
                table::print_entity(&entity, out)?;
            }
            Action::RunScript(_) if depth == SCRIPT_DEPTH => {
                return Err(Failure::usage(format!(
                    "RUN SCRIPT is nested more than {SCRIPT_DEPTH} times; check whether a script \
                     runs itself"
                )));
            }
            Action::RunScript(path) => {
                let script = Script::open(Path::new(&path))?;
                Box::pin(self.run_nested(&script, depth + 1, out)).await?;
            }
            Action::Destroy(_) | Action::Other => {
                let verb = statement.text.split_whitespace().next().unwrap_or_default();
                let is_read =
                    ["SHOW", "LIST", "DESCRIBE", "EXPLAIN"].contains(&&*verb.to_uppercase());
                for entity in self.client.execute(&self.body(statement.text), is_read).await? {
                    let sequence = entity["commandSequenceNumber"].as_i64();
                    self.sequence = self.sequence.max(sequence.unwrap_or(-1));
                    table::print_entity(&entity, out)?;
                }
            }
        }
        Ok(())
    }

    async fn query(&self, text: &str, is_live: bool, out: &mut Out) -> Result<(), Failure> {
        let mut results = self.client.query(&self.body(text)).await?;
        for warning in results.warnings() {
            warn(&warning);
        }
        if self.is_interactive && is_live {
            out.note("Press Ctrl-C to stop.")?;
        }
        let mut rows = table::Rows::new(out.is_json());
        let ending = 'reading: loop {
            let items = match results.read().await {
                Ok(Some(items)) => items,
                Ok(None) => break Ok(()),
                Err(error) => break Err(SqlError::from(error)),
            };
            for item in items {
                match item {
                    Item::Columns(columns) => rows.start(columns),
                    Item::Row { values, is_deleted } => rows.push(&values, is_deleted),
                    Item::Line(line) => rows.push_line(&line),
                    Item::Failed(rejection) => break 'reading Err(rejection.into()),
                }
            }
            if is_live || rows.is_full() {
                rows.flush(out)?;
            }
            if out.is_closed() {
                return Ok(());
            }
        };
        rows.flush(out)?;
        if let Some(skipped) = results.skipped() {
            warn(skipped);
        }
        ending?;
        rows.finish(self.is_interactive, out)
    }

    fn body(&self, text: &str) -> Value {
        json!({
            "ksql": text,
            "streamsProperties": self.properties,
            "sessionVariables": self.variables,
            "commandSequenceNumber": self.sequence,
        })
    }
}
