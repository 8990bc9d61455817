//! Streams the rows of a query in the current transaction.

use std::pin::Pin;

use futures::StreamExt as _;
use ottla_connect_api::Error;
use ottla_connect_database::mysql;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow, SimpleQueryStream};

use crate::session::{Fault, Session};

const NAME: &str = "ottla_rows";
/// The rows of one FETCH. They are streamed, so this does not determine the worker's memory.
const FETCH_ROWS: u64 = 5000;

pub(super) enum Row {
    Postgres(SimpleQueryRow),
    MySql(mysql::Row),
}

impl Row {
    /// The text of each column, or its bytes if it is one of MySQL's binary types.
    pub(super) fn values(&self) -> Vec<Option<&[u8]>> {
        match self {
            Self::Postgres(row) => {
                (0..row.len()).map(|at| row.try_get(at).ok()?.map(str::as_bytes)).collect()
            }
            Self::MySql(row) => row.values().collect(),
        }
    }
}

#[derive(Default)]
pub(super) struct Cursor {
    fetch: Option<Pin<Box<SimpleQueryStream>>>,
    statement: Option<mysql::Statement>,
}

impl Cursor {
    pub(super) async fn open(session: &Session, sql: &str) -> Result<Self, Fault> {
        let mut cursor = Self::default();
        match session {
            Session::Postgres(client) => {
                let sql = format!("DECLARE {NAME} NO SCROLL CURSOR FOR {sql}");
                client.execute_typed(&sql, &[]).await?;
            }
            // Unless the statement is prepared, the server rounds a FLOAT to six digits.
            Session::MySql(session) => {
                let mut client = session.client.lock().await;
                let statement = cursor.statement.insert(client.prepare(sql).await?);
                client.start_prepared(statement, &[]).await?;
            }
        }
        Ok(cursor)
    }

    pub(super) async fn next_row(&mut self, session: &Session) -> Result<Option<Row>, Fault> {
        let client = match session {
            Session::Postgres(client) => client,
            Session::MySql(session) => {
                let mut client = session.client.lock().await;
                let row = client.next_row().await?;
                if let Some(statement) = self.statement.take_if(|_| row.is_none()) {
                    client.close(statement).await?;
                }
                return Ok(row.map(Row::MySql));
            }
        };
        loop {
            let fetch = match &mut self.fetch {
                Some(fetch) => fetch,
                idle => {
                    let sql = format!("FETCH {FETCH_ROWS} FROM {NAME}");
                    idle.insert(Box::pin(client.simple_query_raw(&sql).await?))
                }
            };
            match fetch.next().await.transpose()? {
                Some(SimpleQueryMessage::Row(row)) => return Ok(Some(Row::Postgres(row))),
                Some(SimpleQueryMessage::CommandComplete(rows)) => {
                    self.fetch = None;
                    if rows < FETCH_ROWS {
                        return Ok(None);
                    }
                }
                Some(_) => {}
                None => return Err(Error::retriable("the server did not complete a FETCH").into()),
            }
        }
    }
}
