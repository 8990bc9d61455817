//! Runs the statements of one request, with its user, properties and variables.

use std::{
    fmt::{self, Write as _},
    sync::Arc,
    time::Duration,
};

use ottla_core::security::Operation;
use ottla_service::ForwardedLogin;

use super::{
    Activity, CommandStatus, Outcome, Shared, access::Access, connectors::ConnectorOutcome,
    properties::Properties, state::State, within,
};
use crate::{
    adhoc,
    model::{
        Error, MATCH_KSQLDB, Position, Result,
        ast::{Create, Statement},
        limits::STATEMENT_BYTES,
    },
    planner::Planner,
    runtime::ErrorReport,
    syntax::{self, AnyStatement, Piece, Types, Variables},
};

/// How long a request waits for the command that it names.
const SEQUENCE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_VARIABLES: usize = 1000;
/// The size of all variables together. A `DEFINE` can repeat the value of an earlier one.
const VARIABLE_BYTES: usize = 4 << 20;
/// The statements of one request that return a result.
const MAX_RESULTS: usize = 1000;
/// The size of a request's results at which it runs no further statement, and the limit of a
/// listing of descriptions.
const RESULT_BYTES: usize = 32 << 20;

/// A user with property overrides and variables. `SET` and `DEFINE` last as long as it does.
pub(crate) struct Session {
    pub(super) shared: Arc<Shared>,
    pub(super) access: Arc<Access>,
    pub(super) overrides: Properties,
    pub(super) variables: Variables,
    /// About the latest query.
    pub(super) warnings: adhoc::Warnings,
    pub(super) errors: parking_lot::Mutex<ErrorReport>,
    pub(super) login: ForwardedLogin,
    /// Closes when the client disconnects.
    pub(super) client: Option<tokio::sync::watch::Receiver<()>>,
}

#[derive(Debug)]
pub(crate) struct Executed {
    pub statement: String,
    pub outcome: Outcome,
}

/// The result of any statement.
#[derive(Debug)]
pub(crate) enum Answer {
    Sql(Executed, Activity),
    Connector { statement: String, outcome: ConnectorOutcome },
}

/// The first statement of a request that failed.
#[derive(Debug)]
pub(crate) struct Failed {
    pub error: Error,
    pub statement: String,
    /// Whether it failed only because it is a query, which needs [`Session::query`].
    pub is_query: bool,
    /// The earlier statements, which stay in effect.
    pub executed: Vec<Executed>,
}

/// The text that a statement was parsed from.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    /// With variables substituted.
    pub(super) text: &'a str,
    pub(super) position: Position,
    pub(super) types: &'a Types,
}

impl Failed {
    pub(super) fn new(error: Error, statement: &str) -> Self {
        Self { error, statement: statement.to_owned(), is_query: false, executed: Vec::new() }
    }

    pub(super) fn at(error: Error, piece: &Piece) -> Self {
        Self::new(error.at(piece.position), &piece.text)
    }
}

pub(super) const fn is_query(statement: &Statement) -> bool {
    matches!(statement, Statement::Query(_) | Statement::AdHoc | Statement::Print { .. })
}

impl Session {
    pub(super) fn new(shared: Arc<Shared>, access: Arc<Access>) -> Self {
        Self {
            shared,
            access,
            overrides: Properties::default(),
            variables: Variables::new(),
            warnings: Arc::default(),
            errors: parking_lot::Mutex::default(),
            login: ForwardedLogin::default(),
            client: None,
        }
    }

    pub(crate) fn set_property(&mut self, key: &str, value: Option<&str>) -> Result<()> {
        match value {
            Some(value) => self.overrides.set_override(key, value, &self.shared.defaults),
            None => self.overrides.unset(key),
        }
    }

    pub(crate) fn define(&mut self, name: &str, value: Option<&str>) -> Result<()> {
        define(&mut self.variables, name, value)
    }

    /// Waits until this server has carried out the command with this sequence number.
    pub(crate) async fn wait_for(&self, sequence: u64) -> Result<()> {
        let mut reconciled = self.shared.reconciled.subscribe();
        let reached = async { Ok(reconciled.wait_for(|count| *count > sequence).await.is_ok()) };
        let action = format!("waiting for command {sequence}");
        within(SEQUENCE_TIMEOUT, &action, reached).await.map(drop)
    }

    /// Like [`answer`](Self::answer), without the results of connector statements.
    #[cfg(test)]
    pub(crate) async fn execute(&mut self, text: &str) -> Result<Vec<Executed>, Failed> {
        let mut answers = Vec::new();
        let result = self.answer(text, &mut answers).await;
        let executed = answers.into_iter().map(|answer| match answer {
            Answer::Sql(executed, _) => executed,
            Answer::Connector { statement, .. } => Executed { statement, outcome: Outcome::Done },
        });
        match result {
            Ok(()) => Ok(executed.collect()),
            Err(failed) => Err(Failed { executed: executed.collect(), ..failed }),
        }
    }

    /// Runs statements in order, until one fails. `answers` then has the results of the earlier ones.
    /// After a syntax error, none has run. Do not cancel it, because a statement may have several
    /// effects.
    pub(crate) async fn answer(
        &mut self,
        text: &str,
        answers: &mut Vec<Answer>,
    ) -> Result<(), Failed> {
        let shared = Arc::clone(&self.shared);
        shared.threads.run(Box::pin(self.answer_in_place(text, answers))).await
    }

    /// Sets the login that connector statements forward.
    pub(crate) fn set_login(&mut self, mut login: ForwardedLogin) {
        if let Some(header) = &mut login.authorization {
            header.set_sensitive(true);
        }
        self.login = login;
    }

    async fn answer_in_place(
        &mut self,
        text: &str,
        answers: &mut Vec<Answer>,
    ) -> Result<(), Failed> {
        let pieces = syntax::split(text).map_err(|error| Failed::new(error, text))?;
        let state = self.shared.commands.recent().await;
        self.check_syntax(&pieces, state.catalog.types.clone())?;
        let mut size = ResultSize::default();
        for piece in &pieces {
            size.check(answers).map_err(|error| Failed::at(error, piece))?;
            match self.execute_one(piece).await.map_err(|error| Failed::at(error, piece))? {
                Answer::Sql(Executed { outcome: Outcome::Done, .. }, _) => {}
                answer => answers.push(answer),
            }
        }
        Ok(())
    }

    /// The latest commands, oldest first: the user's own, or all for an administrator.
    pub(crate) async fn commands(&self) -> Result<Vec<CommandStatus>> {
        let state = self.shared.commands.recent().await;
        let sees_all = self.access.is_administrator().await?;
        let visible = (state.history.iter())
            .filter(|entry| sees_all || entry.0.principal == self.access.user.principal);
        Ok(visible.map(|entry| entry.1.clone()).collect())
    }

    /// Checks the right to read the metrics, which name the queries of all users.
    pub(crate) async fn require_monitor(&self) -> Result<()> {
        if self.access.may_on_cluster(Operation::Describe).await? {
            return Ok(());
        }
        Err(Error::forbidden(format!("{} needs DESCRIBE on the cluster", self.access.user)))
    }

    /// The server's properties with the session's overrides.
    pub(super) fn properties(&self) -> Properties {
        self.shared.defaults.overlaid(&self.overrides)
    }

    pub(super) fn planner(&self) -> Planner<'static> {
        Planner::new(self.properties().semantics())
    }

    /// The properties of a new source, or of one that replaces another.
    pub(super) fn properties_for(&self, state: &State, create: &Create) -> Result<Properties> {
        let name = &create.name.text;
        let old =
            state.catalog.sources.get(name).filter(|_| create.or_replace && !create.if_not_exists);
        let Some(old) = old else { return Ok(self.properties()) };
        let kept = old.matches_ksqldb();
        if self.overrides.matches_ksqldb() == Some(!kept) {
            let message = format!(
                "{name} was created with {MATCH_KSQLDB}={kept}, which its keys and state depend \
                 on; UNSET the property, or drop {name} and create it again"
            );
            return Err(Error::statement(message).at(create.name.position));
        }
        let query = state.creating_query(name).map(|query| &query.definition.properties);
        Ok(self.shared.defaults.clone().inheriting(kept, query).overlaid(&self.overrides))
    }

    /// Returns the warnings about the query that was started last.
    pub(crate) fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut *self.warnings.lock())
    }

    /// Returns the count of the query that was started last, which grows while that query runs.
    pub(crate) fn take_skipped(&mut self) -> ErrorReport {
        std::mem::take(self.errors.get_mut())
    }

    pub(crate) fn reports_skipped_as_error(&self) -> bool {
        self.properties().reports_skipped_as_error()
    }

    /// Parses every statement with the variables and types that the earlier ones would define.
    fn check_syntax(&self, pieces: &[Piece], mut types: Types) -> Result<(), Failed> {
        use AnyStatement::Sql;
        let (mut variables, mut results, mut bytes) = (self.variables.clone(), 0, 0);
        for piece in pieces {
            let failed = |error| Failed::at(error, piece);
            let (statement, text) = syntax::parse_any(piece, &variables, &types).map_err(failed)?;
            count_text(&mut bytes, &text).map_err(failed)?;
            match statement {
                Sql(Statement::Define { name, value }) => {
                    define(&mut variables, &name, value.as_deref()).map_err(failed)?;
                    continue;
                }
                Sql(Statement::Set { .. } | Statement::InsertValues { .. }) => continue,
                Sql(Statement::CreateType { name, sql_type, .. }) => {
                    types.entry(name.text).or_insert(sql_type);
                }
                Sql(Statement::DropType { name, .. }) => drop(types.remove(&name.text)),
                Sql(statement) if is_query(&statement) => {
                    let message =
                        "SELECT and PRINT return rows; send each to /query-stream or /query";
                    return Err(Failed { is_query: true, ..failed(Error::statement(message)) });
                }
                _ => {}
            }
            results += 1;
            if results > MAX_RESULTS {
                let message = format!("a request can have {MAX_RESULTS} statements; split it");
                return Err(failed(Error::statement(message)));
            }
        }
        Ok(())
    }

    async fn execute_one(&mut self, piece: &Piece) -> Result<Answer> {
        let state = self.shared.commands.state();
        let types = &state.catalog.types;
        let (statement, text) = match syntax::parse_any(piece, &self.variables, types)? {
            (AnyStatement::Sql(statement), text) => (statement, text),
            (AnyStatement::Connector(statement), text) => {
                let outcome = self.connector(&state, &statement, piece.position).await?;
                return Ok(Answer::Connector { statement: text, outcome });
            }
        };
        let origin = Origin { text: &text, position: piece.position, types };
        let outcome = match &statement {
            Statement::Set { key, value } => {
                self.set_property(key, value.as_deref()).map(|()| Outcome::Done)
            }
            Statement::Define { name, value } => {
                self.define(name, value.as_deref()).map(|()| Outcome::Done)
            }
            Statement::InsertValues { target, columns, rows } => {
                self.insert_values(&state, target, columns, rows).await.map(|()| Outcome::Done)
            }
            Statement::Show { what, is_extended } => self.show(&state, *what, *is_extended).await,
            Statement::Describe { name, is_extended } => {
                self.describe(&state, name, *is_extended).await
            }
            Statement::DescribeAll { kind, is_extended } => {
                self.describe_all(&state, *kind, *is_extended).await
            }
            Statement::Assert(assertion) => self.assert(assertion).await,
            Statement::DescribeFunction(name) => super::describe::function(name),
            Statement::ExplainQuery(id) => self.explain_query(&state, id).await,
            Statement::Explain(explained, text) => {
                self.explain(&state, explained, Origin { text, ..origin }).await
            }
            _ => self.change(&statement, origin).await.map(Outcome::Command),
        }?;
        let activity = self.activity(&outcome).await;
        Ok(Answer::Sql(Executed { statement: text, outcome }, activity))
    }
}

/// Estimates the size of a request's results from their debug form, which has every text in them.
#[derive(Default)]
pub(super) struct ResultSize {
    bytes: usize,
    counted: usize,
}

impl ResultSize {
    /// Counts an entry of a listing. `instead` is the statement that returns one entry.
    pub(super) fn admit<T: fmt::Debug>(&mut self, entry: T, instead: &str) -> Result<T> {
        write!(self, "{entry:?}").map(|()| entry).map_err(|_| {
            Error::statement(format!(
                "the listing exceeds {RESULT_BYTES} bytes; use {instead} for each entry"
            ))
        })
    }

    fn check(&mut self, executed: &[Answer]) -> Result<()> {
        let added = &executed[std::mem::replace(&mut self.counted, executed.len())..];
        added.iter().try_for_each(|result| write!(self, "{result:?}")).map_err(|_| {
            Error::statement(format!(
                "the results of the earlier statements exceed {RESULT_BYTES} bytes; send this and \
                 the later statements in another request"
            ))
        })
    }
}

impl fmt::Write for ResultSize {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.bytes += text.len();
        if self.bytes > RESULT_BYTES { Err(fmt::Error) } else { Ok(()) }
    }
}

/// Adds a statement, with its variables substituted, to the size of its request.
pub(super) fn count_text(bytes: &mut usize, text: &str) -> Result<()> {
    *bytes += text.len();
    if *bytes > STATEMENT_BYTES {
        return Err(Error::statement(format!(
            "with its variables substituted, the SQL text exceeds the limit of {STATEMENT_BYTES} \
             bytes; send smaller requests"
        )));
    }
    Ok(())
}

fn define(variables: &mut Variables, name: &str, value: Option<&str>) -> Result<()> {
    variables.retain(|known, _| !known.eq_ignore_ascii_case(name));
    let Some(value) = value else { return Ok(()) };
    let bytes: usize = variables.values().map(String::len).sum();
    if variables.len() >= MAX_VARIABLES || bytes + value.len() > VARIABLE_BYTES {
        return Err(Error::statement(format!(
            "a request can define {MAX_VARIABLES} variables with {VARIABLE_BYTES} bytes together; \
             UNDEFINE some"
        )));
    }
    variables.insert(name.to_owned(), value.to_owned());
    Ok(())
}
