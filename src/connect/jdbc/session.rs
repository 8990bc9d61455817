//! A session on either database, for statements whose text the caller has adapted to its dialect.

use ottla_connect_api::{Error, Result};
use ottla_connect_database::{mysql::Failure, postgres};
use tokio_postgres::SimpleQueryMessage;

use super::mysql;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Postgres,
    /// Also MariaDB.
    MySql,
}

impl Dialect {
    pub(super) const fn choose<T: Copy>(self, postgres: T, mysql: T) -> T {
        match self {
            Self::Postgres => postgres,
            Self::MySql => mysql,
        }
    }

    pub(super) fn identifier(self, name: &str) -> Result<String> {
        match self {
            Self::Postgres => postgres::quote_identifier(name),
            Self::MySql => ottla_connect_database::mysql::quote_identifier(name),
        }
    }

    pub(super) fn table(self, schema: &str, name: &str) -> Result<String> {
        Ok(format!("{}.{}", self.identifier(schema)?, self.identifier(name)?))
    }

    pub(super) fn literal(self, text: &str) -> Result<String> {
        match self {
            Self::Postgres => postgres::quote_literal(text),
            Self::MySql => Ok(ottla_connect_database::mysql::quote_literal(text)),
        }
    }
}

/// A failed statement.
#[derive(Debug)]
pub(super) struct Fault {
    pub(super) error: Error,
    pub(super) cause: Cause,
}

/// The failures that a caller treats differently from their [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    MissingTable,
    MissingColumn,
    ExistingTable,
    /// A duplicate or reserved name, too many columns, or a type or default that is not allowed.
    InvalidColumns,
    ForeignKey,
    /// An `ON DELETE` action would reach rows that must stay. The sink finds this, not the server.
    DeleteAction,
    /// A later event shows that an action has reached such rows. The sink finds this too.
    WrongAction,
    /// A unique or exclusion constraint.
    Conflict,
    Unsupported,
    ReadOnly,
    LockTimeout,
    MissingSession,
    /// One of MySQL's global privileges.
    MissingPrivilege,
    Other,
}

impl From<tokio_postgres::Error> for Fault {
    fn from(error: tokio_postgres::Error) -> Self {
        let cause = match error.code().map_or("", |state| state.code()) {
            "42P01" => Cause::MissingTable,
            "42703" => Cause::MissingColumn,
            "42P07" | "42710" => Cause::ExistingTable,
            "42701" | "54011" => Cause::InvalidColumns,
            // From PostgreSQL 18, RESTRICT has its own code.
            "23503" | "23001" => Cause::ForeignKey,
            "23505" | "23P01" => Cause::Conflict,
            "0A000" => Cause::Unsupported,
            "25006" => Cause::ReadOnly,
            _ => Cause::Other,
        };
        Self { error: postgres::classify(&error), cause }
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        let cause = match failure.code().unwrap_or_default() {
            1146 => Cause::MissingTable,
            1054 => Cause::MissingColumn,
            1050 => Cause::ExistingTable,
            1060 | 1067 | 1070 | 1071 | 1117 | 1118 | 1166 => Cause::InvalidColumns,
            1216 | 1217 | 1451 | 1452 => Cause::ForeignKey,
            1062 | 1586 => Cause::Conflict,
            1792 => Cause::ReadOnly,
            1205 => Cause::LockTimeout,
            1227 => Cause::MissingPrivilege,
            1094 => Cause::MissingSession,
            _ => Cause::Other,
        };
        Self { error: failure.into(), cause }
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self { error, cause: Cause::Other }
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        fault.error
    }
}

/// A row as text, in which NULL is empty.
pub(super) struct TextRow(Vec<String>);

impl TextRow {
    pub(super) fn text(&self, index: usize) -> &str {
        self.0.get(index).map_or("", String::as_str)
    }

    pub(super) fn number(&self, index: usize) -> Option<i64> {
        self.text(index).parse().ok()
    }
}

pub(super) enum Session {
    Postgres(postgres::Client),
    MySql(Box<mysql::Session>),
}

impl Session {
    pub(super) const fn dialect(&self) -> Dialect {
        match self {
            Self::Postgres(_) => Dialect::Postgres,
            Self::MySql(_) => Dialect::MySql,
        }
    }

    /// A session on MySQL notices a lost connection only with its next statement.
    pub(super) fn is_closed(&self) -> bool {
        matches!(self, Self::Postgres(client) if client.is_closed())
    }

    pub(super) async fn execute(&self, sql: &str) -> Result<(), Fault> {
        self.query(sql).await.map(drop)
    }

    pub(super) async fn query(&self, sql: &str) -> Result<Vec<TextRow>, Fault> {
        match self {
            Self::Postgres(client) => {
                let convert = |message| {
                    let SimpleQueryMessage::Row(row) = message else { return None };
                    let text = |index| row.try_get(index).ok().flatten().unwrap_or("").to_owned();
                    Some(TextRow((0..row.len()).map(text).collect()))
                };
                Ok(client.simple_query(sql).await?.into_iter().filter_map(convert).collect())
            }
            Self::MySql(session) => session.query(sql).await,
        }
    }

    /// The number in the first column of the first row.
    pub(super) async fn number(&self, sql: &str) -> Result<Option<i64>, Fault> {
        Ok(self.query(sql).await?.first().and_then(|row| row.number(0)))
    }
}

impl From<&ottla_connect_database::mysql::Row> for TextRow {
    fn from(row: &ottla_connect_database::mysql::Row) -> Self {
        let text = |value: Option<&[u8]>| String::from_utf8_lossy(value.unwrap_or_default()).into();
        Self(row.values().map(text).collect())
    }
}
